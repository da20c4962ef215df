//! The kernel's counters of TCP connections. To list the connections, the kernel walks its whole hash
//! table, however empty that is. The counters tell at a fraction of that cost whether any came or went.

use std::path::Path;

use crate::system::file;

/// Two equal readings mean that no client has connected in between, and that as many connections exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpCounters {
    accepted: u64,
    established: u64,
    /// IPv4 packets that were passed on, among them those for containers.
    forwarded: u64,
}

impl TcpCounters {
    /// Reads those of this network namespace, for IPv4 and IPv6 together. This does not wait.
    pub fn read() -> Option<Self> {
        Self::parse(&file::read_text(Path::new("/proc/net/snmp"), 64 << 10).ok()?)
    }

    /// Each protocol has a line with names, and one with their values.
    fn parse(text: &str) -> Option<Self> {
        let value = |protocol: &str, wanted: &str| {
            let mut lines = text.lines().filter(|line| line.starts_with(protocol));
            let mut all = lines.next()?.split(' ').zip(lines.next()?.split(' '));
            all.find(|(name, _)| *name == wanted)?.1.parse().ok()
        };
        Some(Self {
            accepted: value("Tcp:", "PassiveOpens")?,
            established: value("Tcp:", "CurrEstab")?,
            forwarded: value("Ip:", "ForwDatagrams")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_values_are_found_by_their_names() {
        let text = "Ip: PassiveOpens ForwDatagrams\nIp: 1 9\n\
                    Tcp: MaxConn PassiveOpens CurrEstab\nTcp: -1 70 3\n";
        assert_eq!(
            TcpCounters::parse(text),
            Some(TcpCounters { accepted: 70, established: 3, forwarded: 9 })
        );
        assert_eq!(TcpCounters::parse(text.trim_end_matches(" 3\n")), None);
    }

    #[test]
    fn a_client_that_connects_changes_them() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let before = TcpCounters::read().unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        drop(listener.accept().unwrap());
        assert!(TcpCounters::read().unwrap().accepted > before.accepted);
    }
}
