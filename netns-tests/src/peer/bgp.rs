//! FRR, BIRD and GoBGP as BGP routers, with the settings of `docs/guides/bgp.md`.

use std::net::IpAddr;
use std::time::Duration;

use crate::{Host, Proc, Result, wait_until};

/// The password of all sessions.
pub const PASSWORD: &str = "s3cret-of-bgp";

/// Copies the best routes of the family `$1` into the kernel. GoBGP 3.10 cannot use the zebra of FRR 8.4.
const COPY_ROUTES: &str = r#"gobgp monitor global rib --current --json -a "$1" |
    jq --unbuffered -r '.[] | if .withdrawal then "route del \(.nlri.prefix)"
        else "route replace \(.nlri.prefix) via \(.attrs[].nexthop // empty)" end' |
    ip -force -batch -"#;

/// A routing daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Router {
    /// FRR's zebra and bgpd.
    Frr,
    /// BIRD 2.
    Bird,
    /// GoBGP, which has no graceful restart by default.
    GoBgp,
}

/// The settings of a routing daemon.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Its AS number.
    pub asn: u32,
    /// The last byte of its identifier.
    pub id: usize,
    /// The address and AS number of each neighbour that connects to it, and whose routes it takes.
    pub below: Vec<(IpAddr, u32)>,
    /// The same for those to which it connects, and passes its routes on.
    pub above: Vec<(IpAddr, u32)>,
    /// For FRR: the neighbours that BFD watches.
    pub bfd: Vec<IpAddr>,
    /// For FRR: further lines of `router bgp`.
    pub frr_lines: String,
}

impl Router {
    /// Starts it on `host`. It puts the routes of its neighbours into the kernel.
    pub fn start(self, host: &Host, settings: &Settings) -> Result<Vec<Proc>> {
        match self {
            Self::Frr => frr(host, settings),
            Self::Bird => bird(host, settings),
            Self::GoBgp => gobgp(host, settings),
        }
    }
}

/// The lines that put `line` into the address family of `ip`, for FRR.
pub(crate) fn in_family(ip: IpAddr, line: &str) -> String {
    let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
    format!(" address-family {family} unicast\n  {line}\n exit-address-family\n")
}

fn frr(host: &Host, settings: &Settings) -> Result<Vec<Proc>> {
    let Settings { asn, id, below, above, bfd, frr_lines } = settings;
    let mut text = format!(
        "router bgp {asn}\n bgp router-id 10.9.9.{id}\n no bgp ebgp-requires-policy\n \
         no bgp default ipv4-unicast\n bgp log-neighbor-changes\n{frr_lines}\n"
    );
    for (ip, theirs) in below.iter().chain(above) {
        text += &format!(
            " neighbor {ip} remote-as {theirs}\n neighbor {ip} password {PASSWORD}\n \
             neighbor {ip} timers connect 1\n"
        );
        if bfd.contains(ip) {
            text += &format!(" neighbor {ip} bfd\n");
        }
        text += &in_family(*ip, &format!("neighbor {ip} activate"));
    }
    let (bgpd, zebra, dir) = super::frr::with_zebra(host, "bgpd", &text)?;
    let mut all = vec![bgpd, zebra];
    if !bfd.is_empty() {
        all.push(super::frr::daemon(host, "bfdd", "/dev/null".as_ref(), &dir)?);
    }
    Ok(all)
}

fn bird(host: &Host, settings: &Settings) -> Result<Vec<Proc>> {
    let Settings { asn, id, below, above, .. } = settings;
    let mut text = format!("log stderr all;\nrouter id 10.9.9.{id};\nprotocol device {{}}\n");
    for family in ["ipv4", "ipv6"] {
        text += &format!("protocol kernel {{ merge paths; {family} {{ export all; }}; }}\n");
    }
    for (neighbours, start, export) in
        [(below, "passive", "none"), (above, "connect delay time 1", "all")]
    {
        for (ip, theirs) in neighbours {
            text += &format!(
                "protocol bgp {{ local as {asn}; neighbor {ip} as {theirs}; direct; {start};\n\
                 password \"{PASSWORD}\"; error wait time 1, 5;\n\
                 ipv4 {{ import all; export {export}; }}; ipv6 {{ import all; export {export}; }}; }}\n"
            );
        }
    }
    let [file, socket] = [host.write("bird.conf", &text)?, host.dir().join("bird.ctl")]
        .map(|p| p.display().to_string());
    Ok(vec![host.spawn("bird", &["bird", "-f", "-c", &file, "-s", &socket])?])
}

fn gobgp(host: &Host, settings: &Settings) -> Result<Vec<Proc>> {
    let Settings { asn, id, below, above, .. } = settings;
    let mut text = format!("[global.config]\nas = {asn}\nrouter-id = '10.9.9.{id}'\n");
    for (neighbours, is_passive) in [(below, true), (above, false)] {
        for (ip, theirs) in neighbours {
            text += &format!(
                "[[neighbors]]\n[neighbors.config]\nneighbor-address = '{ip}'\npeer-as = {theirs}\n\
                 auth-password = '{PASSWORD}'\n[neighbors.timers.config]\nconnect-retry = 1\n\
                 [neighbors.transport.config]\npassive-mode = {is_passive}\n"
            );
        }
    }
    let file = host.write("gobgpd.toml", &text)?.display().to_string();
    let mut all = vec![host.spawn("gobgpd", &["gobgpd", "--pprof-disable", "-p", "-f", &file])?];
    wait_until("GoBGP", Duration::from_secs(30), || {
        Ok(host.run(&["gobgp", "global", "rib"])?.status.success())
    })?;
    for family in ["ipv4", "ipv6"] {
        all.push(host.spawn(family, &["sh", "-c", COPY_ROUTES, "sh", family])?);
    }
    Ok(all)
}
