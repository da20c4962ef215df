//! FRR and BIRD as BGP routers, with the settings of `docs/guides/bgp.md`.

use std::net::IpAddr;

use crate::{Host, Proc, Result};

/// The password of all sessions.
pub const PASSWORD: &str = "s3cret-of-bgp";

/// A routing daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Router {
    /// FRR's zebra and bgpd.
    Frr,
    /// BIRD 2.
    Bird,
}

impl Router {
    /// Starts it on `host` with the AS number `own`, for neighbours with the number `theirs`. It puts
    /// their routes into the kernel.
    pub fn start(
        self,
        host: &Host,
        (own, theirs): (u32, u32),
        neighbours: &[IpAddr],
    ) -> Result<Vec<Proc>> {
        if self == Self::Frr {
            return frr(host, (own, theirs), neighbours, "");
        }
        let mut text = "log stderr all;\nrouter id 10.9.9.1;\nprotocol device {}\n".to_owned();
        for family in ["ipv4", "ipv6"] {
            text += &format!("protocol kernel {{ merge paths; {family} {{ export all; }}; }}\n");
        }
        for ip in neighbours {
            text += &format!(
                "protocol bgp {{ local as {own}; neighbor {ip} as {theirs}; direct; passive;\n\
                 password \"{PASSWORD}\"; error wait time 1, 5;\n\
                 ipv4 {{ import all; export none; }}; ipv6 {{ import all; export none; }}; }}\n"
            );
        }
        let [file, socket] = [host.write("bird.conf", &text)?, host.dir().join("bird.ctl")]
            .map(|p| p.display().to_string());
        Ok(vec![host.spawn("bird", &["bird", "-f", "-c", &file, "-s", &socket])?])
    }
}

/// Starts FRR with `more` in each address family.
pub(crate) fn frr(
    host: &Host,
    (own, theirs): (u32, u32),
    neighbours: &[IpAddr],
    more: &str,
) -> Result<Vec<Proc>> {
    let mut text = format!(
        "router bgp {own}\n no bgp ebgp-requires-policy\n no bgp default ipv4-unicast\n \
         bgp log-neighbor-changes\n timers bgp 1 3\n"
    );
    for ip in neighbours {
        let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
        text += &format!(
            " neighbor {ip} remote-as {theirs}\n neighbor {ip} password {PASSWORD}\n \
             neighbor {ip} timers connect 1\n \
             address-family {family} unicast\n  neighbor {ip} activate\n  {more}\n exit-address-family\n"
        );
    }
    let (bgpd, zebra, _) = super::frr::with_zebra(host, "bgpd", &text)?;
    Ok(vec![bgpd, zebra])
}
