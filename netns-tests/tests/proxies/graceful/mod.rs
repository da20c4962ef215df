//! `vipctl move --graceful` and `vipctl standby --graceful`, as clients and operators see them.

mod automatic;
mod command;
mod faults;
mod masses;
mod traffic;

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, TcpStream};
use std::time::Duration;

use nix::sys::signal::Signal;

use netns_tests::load_balancers::assert_contains;
use netns_tests::netns::run_in;
use netns_tests::peer::backend::Backend;
use netns_tests::peer::vipd::binary;
use netns_tests::session::{Activity, Database, Session};
use netns_tests::three_nodes::{Kind, PATIENT_LEASE, ThreeNodes};
use netns_tests::{Error, Host, Proc, Result, Stamp, http, wait_until};

use crate::common::{GROUP, SECOND, VIP, VIP6_NET, v6};

const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 0, 0x85);
const ADDRESSES: [IpAddr; 2] = [IpAddr::V4(VIP), IpAddr::V6(VIP6)];
/// The ports of the [`Database`] of each host, and of the web server that tells its name.
const DATABASE: u16 = 5000;
const WEB: u16 = 80;
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the hosts of a drain wait for each other.
const SILENCE: Duration = Duration::from_secs(10);
/// A time for a drain that no test reaches.
const LONG: &str = "10m";

/// The clusters of `vipctl init`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    Lease,
    Pair,
}

/// Hosts that serve an address of each family, which is to move from number `old` to number `new`.
struct Site {
    old: usize,
    new: usize,
    config: String,
    _servers: Vec<(Database, Backend)>,
    nodes: ThreeNodes,
}

impl Site {
    /// `keys` are appended to the group.
    fn start(label: &str, layout: Layout, keys: &str) -> Result<Self> {
        let kind = if layout == Layout::Lease { Kind::Lease } else { Kind::Vrrp };
        let mut nodes = ThreeNodes::new(&format!("graceful-{label}"), kind)?;
        let config = match layout {
            Layout::Lease => nodes.builder().lease(PATIENT_LEASE),
            Layout::Pair => {
                nodes.builder_of(&[0, 1]).safety(None).map_groups(|group| group.interval(SECOND))
            }
        };
        nodes.hosts.truncate(config.nodes.len());
        let config = config
            .map_nodes(|n, node| node.address6(&format!("fd00:34::{}", 132 + n)))
            .map_groups(|group| group.address(VIP6_NET).keys(keys))
            .text();
        nodes.client.ip(&format!("addr add {}/64 dev eth0 nodad\n", v6(200)))?;
        let mut servers = Vec::new();
        for (n, host) in (132..).zip(&nodes.hosts) {
            host.ip(&format!("addr add {}/64 dev eth0 nodad\n", v6(n)))?;
            servers.push((Database::start(host, DATABASE)?, Backend::start(host, WEB)?));
        }
        let count = nodes.hosts.len();
        (0..count).try_for_each(|n| nodes.start_with(n, &config))?;
        if keys.contains("preempt = true") {
            // Any host may be the first holder, but only the preferred one keeps the address.
            wait_until("the address on hap1", TIMEOUT, || Ok(nodes.wait_holder(TIMEOUT)? == 0))?;
        }
        let old = nodes.wait_ready()?;
        for n in 0..count {
            nodes.ctl(n, &["wait"])?;
        }
        let site = Self { old, new: (old + 1) % count, config, _servers: servers, nodes };
        site.wait_served_by(old)?;
        Ok(site)
    }

    fn name(&self, n: usize) -> String {
        self.nodes.hosts[n].name().to_owned()
    }

    /// Opens a connection to each address.
    fn connect(&self) -> Result<Vec<Connection>> {
        ADDRESSES.iter().map(|ip| Connection::open(&self.nodes.client, *ip, DATABASE)).collect()
    }

    /// Starts a client of each activity for each address.
    fn sessions(&self) -> Result<Vec<Session>> {
        let open =
            |ip, activity| Session::open(&self.nodes.client, (ip, DATABASE).into(), activity);
        ADDRESSES.iter().flat_map(|ip| Activity::ALL.map(|activity| open(*ip, activity))).collect()
    }

    /// Whether host number `n` gets the new connections to both addresses.
    fn is_served_by(&self, n: usize) -> Result<bool> {
        for ip in ADDRESSES {
            if http::get(&self.nodes.client, (ip, WEB).into(), TIMEOUT / 2)? != self.name(n) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn wait_served_by(&self, n: usize) -> Result<Stamp> {
        wait_until(&format!("answers of {}", self.name(n)), TIMEOUT, || self.is_served_by(n))
    }

    /// Starts `vipctl` on host number `n`, and returns once it shows the connections that are left.
    fn begin(&mut self, n: usize, arguments: &[&str]) -> Result<Proc> {
        let program = binary("vipctl")?.display().to_string();
        let runtime = self.nodes.vipd(n).runtime().display().to_string();
        let argv = [&[program.as_str(), "--runtime-dir", runtime.as_str()], arguments].concat();
        let name = format!("vipctl-{}", Stamp::now().nanos());
        let mut command = self.nodes.hosts[n].spawn(&name, &argv)?;
        wait_until("a command that waits", TIMEOUT, || {
            Ok(!command.is_running()
                || command.log().contains("is finishing") && command.handles(Signal::SIGINT))
        })?;
        assert!(command.is_running(), "{}", command.log());
        Ok(command)
    }

    /// The same for the move to the new host.
    fn begin_move(&mut self, n: usize) -> Result<Proc> {
        self.begin(n, &["move", GROUP, &self.name(self.new), "--graceful", LONG])
    }

    /// Waits until every host shows that the old one has `count` connections left.
    fn wait_left(&mut self, count: usize) -> Result {
        let old = self.name(self.old);
        for n in 0..self.nodes.hosts.len() {
            let vipd = self.nodes.vipd(n);
            wait_until(&format!("a drain with {count} connection(s)"), TIMEOUT, || {
                let drain = vipd.group(GROUP)?["drain"].take();
                Ok(drain["phase"] == "draining"
                    && drain["node"] == old
                    && drain["connections"] == count)
            })
            .inspect_err(|_| println!("{}", vipd.group(GROUP).unwrap_or_default()["drain"]))?;
        }
        Ok(())
    }

    fn wait_only_holder(&self, n: usize) -> Result {
        wait_until("one host with the address", TIMEOUT, || Ok(self.nodes.holders()? == [n]))
            .map(drop)
    }

    /// Asserts that the command succeeds without a cut, and that the old host drops the address.
    fn assert_finishes(&self, command: Proc) -> Result {
        assert_exit(command, 0, "vipd reset none")?;
        self.wait_only_holder(self.new)
    }

    /// Ends vipd on host number `n` as for an upgrade.
    fn quit(&mut self, n: usize) -> Result {
        let process = &mut self.nodes.vipd(n).process;
        process.signal(Signal::SIGQUIT)?;
        process.wait(TIMEOUT).map(drop)
    }
}

/// A connection to a [`Database`] that is idle between two pings.
struct Connection(TcpStream);

impl Connection {
    fn open(client: &Host, ip: IpAddr, port: u16) -> Result<Self> {
        let connection = Self(run_in(client.namespace(), || {
            TcpStream::connect_timeout(&(ip, port).into(), TIMEOUT).map_err(Error::io("connect"))
        })?);
        connection.ping()?;
        Ok(connection)
    }

    fn ping(&self) -> Result {
        let mut stream = &self.0;
        let failed = Error::io(format!("ping on {stream:?}"));
        stream
            .set_read_timeout(Some(TIMEOUT))
            .and_then(|()| stream.write_all(b"ping\n"))
            .and_then(|()| stream.read_exact(&mut [0; 5]))
            .map_err(failed)
    }
}

#[track_caller]
fn assert_work(connections: &[Connection]) {
    for connection in connections {
        connection.ping().expect("the connection works");
    }
}

#[track_caller]
fn assert_open(sessions: &[Session]) {
    for session in sessions {
        assert_eq!(session.end(), None, "{session:?}");
    }
}

/// Waits until all clients are reset, and returns when the last one was.
fn wait_reset(sessions: &[Session]) -> Result<Stamp> {
    wait_until("the end of every connection", TIMEOUT, || {
        Ok(sessions.iter().all(|session| session.end().is_some()))
    })
    .inspect_err(|_| println!("{sessions:?}"))?;
    let ends = sessions.iter().filter_map(Session::end);
    assert!(ends.clone().all(|end| end.reset), "{sessions:?}");
    Ok(ends.map(|end| end.at).max().unwrap_or_default())
}

fn nft(host: &Host, commands: &str) -> Result {
    let output = host.run(&["nft", commands])?;
    assert!(output.status.success(), "{commands}: {output:?}");
    Ok(())
}

fn assert_exit(mut command: Proc, status: i32, text: &str) -> Result {
    assert_eq!(command.wait(TIMEOUT)?.code(), Some(status), "{}", command.log());
    assert_contains(&command.log(), &[text]);
    Ok(())
}
