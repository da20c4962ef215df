//! The formats of text values, such as addresses and times. They are parsed here and nowhere else.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::Net;
use crate::types::{Family, is_link_local};
use crate::wire::bgp::Community;

/// Why a text does not have the required format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    /// What is wrong. It is shown beside the text.
    pub(super) why: String,
    /// What to write instead, as TOML.
    pub(super) write: Option<String>,
}

impl Refusal {
    fn new(why: impl Into<String>) -> Self {
        Self { why: why.into(), write: None }
    }

    fn write(why: impl Into<String>, instead: impl AsRef<str>) -> Self {
        Self { why: why.into(), write: Some(format!("\"{}\"", instead.as_ref())) }
    }
}

fn body(written: &str) -> Result<(), Refusal> {
    let Err(why) = super::Body::parse(written) else { return Ok(()) };
    let json = r#"'{"text": "${text}"}'"#;
    Err(Refusal { why, write: super::Body::is_json(written).then(|| json.to_owned()) })
}

/// A format: its name, its check, and a pattern for editors.
#[derive(Debug)]
pub(crate) struct Form {
    /// The name with its article: `an IP address`.
    pub(super) what: &'static str,
    /// Refuses text that does not have the format.
    pub(super) check: fn(&str) -> Result<(), Refusal>,
    /// A regular expression for the JSON schema.
    pub(super) pattern: Option<&'static str>,
    /// Whether a refused value may be a secret.
    pub(super) hide: bool,
}

const fn form(
    what: &'static str,
    check: fn(&str) -> Result<(), Refusal>,
    pattern: Option<&'static str>,
) -> Form {
    Form { what, check, pattern, hide: false }
}

pub(super) static NAME: Form = form(
    "made of letters, digits, `.`, `_` and `-`",
    |s| name(s, 64),
    Some("^[A-Za-z0-9._-]{1,64}$"),
);
pub(super) static HOST: Form = form("a host name", host, Some("^[A-Za-z0-9.-]{1,253}$"));
pub(super) static INTERFACE: Form =
    form("the name of a network interface", interface, Some("^[^/:\\s]{1,15}$"));
pub(super) static LABEL: Form = form("an interface label", label, Some("^[^/\\s]{1,15}$"));
pub(super) static UNIT: Form =
    form("the name of a systemd unit", unit, Some("^[^/\\s]+\\.service$"));
pub(super) static ANY_UNIT: Form =
    form("the name of a systemd unit", any_unit, Some("^[^/\\s]+\\.[a-z]+$"));
pub(super) static USER: Form = form("a user name", user, Some("^[A-Za-z_][A-Za-z0-9_.-]*$"));
pub(super) static PATH: Form = form("an absolute path", path, Some("^/"));
pub(super) static SECRET: Form =
    Form { what: "the path of a file", check: path, pattern: Some("^/"), hide: true };
pub(super) static AGENT: Form =
    form("the name of a fence agent, or its path", agent, Some("^(/.*|[A-Za-z0-9._-]+)$"));
pub(super) static CLOUD_AGENT: Form =
    form("\"aws\", \"hetzner\" or the path of an agent", cloud_agent, Some("^(/.*|aws|hetzner)$"));
pub(super) static ROUTER_IP: Form =
    form("an IP address without prefix length", router_ip, Some("^[0-9a-fA-F.:]+$"));
pub(super) static COMMUNITY: Form = form(
    "a BGP community",
    |s| community(s).map(drop),
    Some("^(no-export|no-advertise|[0-9]+(:[0-9]+){1,2})$"),
);
pub(super) static CREDENTIAL: Form =
    Form { what: "the name of a credential", check: credential, pattern: None, hide: true };
pub(super) static WORD: Form = form("a string", word, None);
pub(super) static URL: Form = Form {
    what: "an http or https URL",
    check: url,
    pattern: Some("^https?://[^/\\s@]+"),
    hide: true,
};
pub(super) static BODY: Form = form("JSON or a text, with `${text}` in it", body, None);
pub(super) static SOCKET: Form = form(
    "an IP address and a port",
    |s| socket(s).map(drop),
    Some("^([0-9.]+|\\[[0-9a-fA-F.:]+\\]):[0-9]{1,5}$"),
);
pub(super) static NODE_IP: Form =
    form("an IP address without prefix length", |s| node_ip(s).map(drop), Some("^[0-9a-fA-F.:]+$"));
pub(super) static VOTER_IP: Form = form(
    "an IP address without prefix length",
    |s| voter_ip(s).map(drop),
    Some("^[0-9a-fA-F.:]+$"),
);
pub(super) static LISTEN: Form =
    form("an IP address", |s| listen(s).map(drop), Some("^[0-9a-fA-F.:]+$"));
pub(super) static NODE_IP6: Form = form(
    "an IPv6 address without prefix length",
    |s| node_ip6(s).map(drop),
    Some("^[0-9a-fA-F.:]+$"),
);
pub(super) static VIRTUAL: Form = form(
    "an IP address with its prefix length",
    |s| cidr(s).map(drop),
    Some("^[0-9a-fA-F.:]+/[0-9]{1,3}$"),
);
pub(super) static NETWORK: Form = form(
    "an IP address or network",
    |s| network(s).map(drop),
    Some("^[0-9a-fA-F.:]+(/[0-9]{1,3})?$"),
);
pub(super) static DESTINATION: Form = form(
    "an IP address, a network or \"default\"",
    |s| if s == "default" { Ok(()) } else { network(s).map(drop) },
    Some("^(default|[0-9a-fA-F.:]+(/[0-9]{1,3})?)$"),
);
pub(super) static LINK_LOCAL: Form =
    form("an IPv6 link-local address", |s| link_local(s).map(drop), Some("^[fF][eE][89aAbB]"));

fn name(s: &str, max: usize) -> Result<(), Refusal> {
    let ok = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if s.is_empty() {
        Err(Refusal::new("is empty"))
    } else if s.len() > max {
        Err(Refusal::new(format!("has {} characters, more than {max}", s.len())))
    } else if let Some(bad) = s.chars().find(|c| !ok(*c)) {
        let instead = s.replace(|c| !ok(c), "-");
        Err(Refusal::write(format!("{bad:?} is not allowed"), instead))
    } else {
        Ok(())
    }
}

/// Whether a node may have this name. Such a name is also safe as the name of a file.
pub fn is_host_name(s: &str) -> bool {
    host(s).is_ok()
}

fn host(s: &str) -> Result<(), Refusal> {
    name(s, 253)?;
    if s.contains('_') {
        return Err(Refusal::write("a host name cannot contain `_`", s.replace('_', "-")));
    }
    if s.split('.').any(str::is_empty) {
        return Err(Refusal::new("has an empty part beside a dot"));
    }
    if s.parse::<IpAddr>().is_ok() {
        return Err(Refusal::new("this is an address; write what `hostname` prints on that host"));
    }
    Ok(())
}

fn interface(s: &str) -> Result<(), Refusal> {
    if s.is_empty() || s == "." || s == ".." {
        return Err(Refusal::new("no interface can have this name"));
    }
    if let Some((device, _)) = s.split_once(':') {
        return Err(Refusal::write(
            "this is a label; the interface is what comes before `:`",
            device,
        ));
    }
    if let Some(bad) = s.chars().find(|c| *c == '/' || c.is_whitespace() || c.is_control()) {
        return Err(Refusal::new(format!("no interface has {bad:?} in its name")));
    }
    if s.len() > 15 {
        return Err(Refusal::new(format!("{} bytes, but the kernel allows only 15", s.len())));
    }
    Ok(())
}

fn label(s: &str) -> Result<(), Refusal> {
    if s.is_empty() {
        Err(Refusal::new("is empty"))
    } else if let Some(bad) = s.chars().find(|c| c.is_whitespace() || c.is_control()) {
        Err(Refusal::new(format!("{bad:?} is not allowed in a label")))
    } else if s.len() > 15 {
        Err(Refusal::new(format!("{} bytes, but the kernel allows only 15", s.len())))
    } else {
        Ok(())
    }
}

fn unit(s: &str) -> Result<(), Refusal> {
    const OTHERS: [&str; 7] =
        [".socket", ".target", ".timer", ".mount", ".path", ".slice", ".scope"];
    if s.is_empty() || s.contains('/') || s.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err(Refusal::new("write the name of the unit, not a path: `haproxy.service`"));
    }
    if let Some(suffix) = OTHERS.iter().find(|o| s.ends_with(**o)) {
        return Err(Refusal::new(format!("a `{suffix}` unit has no process to watch")));
    }
    match s.strip_suffix(".service") {
        None => Err(Refusal::write("lacks the suffix `.service`", format!("{s}.service"))),
        Some("") => Err(Refusal::new("has only a suffix")),
        Some(stem) if stem.ends_with('@') => {
            Err(Refusal::new("this is a template; write an instance of it: `haproxy@main.service`"))
        }
        Some(_) => Ok(()),
    }
}

/// A unit of any type that has a state.
fn any_unit(s: &str) -> Result<(), Refusal> {
    const SUFFIXES: [&str; 9] = [
        ".service", ".socket", ".target", ".timer", ".mount", ".path", ".slice", ".scope",
        ".device",
    ];
    if s.is_empty() || s.contains('/') || s.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err(Refusal::new("write the name of the unit, not a path: `haproxy.service`"));
    }
    match SUFFIXES.iter().find_map(|suffix| s.strip_suffix(suffix)) {
        None => Err(Refusal::write("lacks its suffix", format!("{s}.service"))),
        Some("") => Err(Refusal::new("has only a suffix")),
        Some(stem) if stem.ends_with('@') => {
            Err(Refusal::new("this is a template; write an instance of it: `haproxy@main.service`"))
        }
        Some(_) => Ok(()),
    }
}

fn user(s: &str) -> Result<(), Refusal> {
    if s.is_empty() || s.contains(':') || s.chars().any(char::is_whitespace) {
        return Err(Refusal::new("write only the user name; the system knows its group"));
    }
    name(s, 64)
}

fn path(s: &str) -> Result<(), Refusal> {
    if s.starts_with('/') && !s.contains('\0') {
        return Ok(());
    }
    Err(Refusal::new("must begin with `/`"))
}

fn agent(s: &str) -> Result<(), Refusal> {
    if s.starts_with('/') {
        return path(s);
    }
    if let Some(kind) = s.strip_prefix("stonith:") {
        return Err(Refusal::write("write only the name of the agent", kind));
    }
    if s.contains('/') {
        return Err(Refusal::new("must be a name in /usr/sbin, or a path that begins with `/`"));
    }
    if s == "." || s == ".." {
        return Err(Refusal::new("no program has this name"));
    }
    name(s, 64)
}

fn cloud_agent(s: &str) -> Result<(), Refusal> {
    match s.strip_prefix("ocf:").and_then(|name| name.split_once(':')) {
        Some((provider, name)) => Err(Refusal::write(
            "this is its name in Pacemaker",
            format!("/usr/lib/ocf/resource.d/{provider}/{name}"),
        )),
        None if matches!(s, "aws" | "hetzner") => Ok(()),
        None => {
            path(s).map_err(|_| Refusal::new("vipd has no such agent, and a path begins with `/`"))
        }
    }
}

fn router_ip(s: &str) -> Result<(), Refusal> {
    if ip(s).is_ok_and(|ip| ip.is_loopback()) { Ok(()) } else { voter_ip(s).map(drop) }
}

/// Parses a standard or a large BGP community.
pub(super) fn community(s: &str) -> Result<Community, Refusal> {
    let number = |part: &str| part.parse().ok().filter(|_| !part.starts_with('+'));
    let numbers: Option<Vec<u32>> = s.split(':').map(number).collect();
    match (s, numbers.as_deref()) {
        ("no-export", _) => Ok(Community::Standard([0xffff, 0xff01])),
        ("no-advertise", _) => Ok(Community::Standard([0xffff, 0xff02])),
        (_, Some(&[asn, first, second])) => Ok(Community::Large([asn, first, second])),
        (_, Some(&[asn, value])) => match (asn.try_into(), value.try_into()) {
            (Ok(asn), Ok(value)) => Ok(Community::Standard([asn, value])),
            _ => {
                Err(Refusal::new("a number above 65535 needs a large community, with three parts"))
            }
        },
        _ => Err(Refusal::new(
            "write two or three numbers with `:` between them, `no-export` or `no-advertise`",
        )),
    }
}

fn credential(s: &str) -> Result<(), Refusal> {
    if s.contains('/') || s == "." || s == ".." {
        return Err(Refusal::new("write the NAME in `LoadCredential=NAME:...`, not a path"));
    }
    name(s, 255)
}

/// Checks the value of an agent's parameter.
pub(super) fn line(s: &str) -> Result<(), Refusal> {
    match s.chars().find(|c| c.is_control()) {
        Some(bad) => {
            Err(Refusal::new(format!("contains {bad:?}, but an agent reads only one line")))
        }
        None => Ok(()),
    }
}

fn word(s: &str) -> Result<(), Refusal> {
    if s.contains('\0') { Err(Refusal::new("contains a NUL byte")) } else { Ok(()) }
}

/// Checks the URL of a check or a webhook. A refused value is never shown, because it may contain a
/// password.
fn url(s: &str) -> Result<(), Refusal> {
    let rest = s.strip_prefix("http://").or_else(|| s.strip_prefix("https://"));
    let rest = rest.ok_or_else(|| Refusal::new("begins with neither `http://` nor `https://`"))?;
    let (host, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if host.contains('@') {
        return Err(Refusal::new("contains a user or password; use `token-file` for a token"));
    }
    if host.is_empty() || host.starts_with(':') {
        return Err(Refusal::new("has no host"));
    }
    if !s.chars().all(|c| c.is_ascii_graphic()) || s.contains('#') || s.len() > 2048 {
        return Err(Refusal::new("contains invalid characters, or is too long"));
    }
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    if let Some(bad) = path.matches(['<', '>', '`']).chain(query.matches(['<', '>', '"'])).next() {
        let code = bad.bytes().next().unwrap_or_default();
        return Err(Refusal::new(format!("contains {bad}, which a URL writes as %{code:02X}")));
    }
    host_and_port(host)
}

/// Checks the part of a URL between its scheme and its path.
fn host_and_port(s: &str) -> Result<(), Refusal> {
    let (host, number) = s.rsplit_once(':').filter(|_| !s.ends_with(']')).unwrap_or((s, ""));
    let is_name = |s: &str| name(s, 254).is_ok();
    let is_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(six) => {
            let (ip, zone) = six.split_once('%').map_or((six, None), |(ip, z)| (ip, Some(z)));
            ip.parse::<Ipv6Addr>().is_ok() && zone.is_none_or(is_name)
        }
        None => is_name(host),
    };
    if !is_valid {
        return Err(Refusal::new("its host is no name, IPv4 address or IPv6 address in brackets"));
    }
    if number.is_empty() { Ok(()) } else { port(number).map(drop) }
}

fn port(s: &str) -> Result<u16, Refusal> {
    let port = s.parse().ok().filter(|port| *port != 0 && !s.starts_with('+'));
    port.ok_or_else(|| Refusal::new("a port is a number from 1 to 65535"))
}

/// Parses the address of a host.
fn node_ip(s: &str) -> Result<IpAddr, Refusal> {
    if let Some((ip, _)) = s.split_once('/').filter(|(ip, _)| ip.parse::<IpAddr>().is_ok()) {
        return Err(Refusal::write("write the address without a prefix length", ip));
    }
    let ip = ip(s)?;
    usable(ip)?;
    Ok(ip)
}

/// Parses the address and port of a service. Usually that is a loopback address.
pub(super) fn socket(s: &str) -> Result<SocketAddr, Refusal> {
    let (host, number) = match s.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port),
        Some(_) if s.parse::<Ipv6Addr>().is_ok() => {
            return Err(Refusal::new(format!("lacks its port: `[{s}]:5432`")));
        }
        Some(_) | None => return Err(Refusal::new("lacks its port: `127.0.0.1:5432`")),
    };
    let port = port(number)?;
    if host == "localhost" {
        return Err(Refusal::write(
            "this is a name; write the address",
            format!("127.0.0.1:{port}"),
        ));
    }
    let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    match ip(bare)? {
        ip if ip.is_unspecified() || ip.is_multicast() => {
            Err(Refusal::new("no host can be reached at this address"))
        }
        ip => Ok(SocketAddr::new(ip, port)),
    }
}

/// Parses an address that can be reached without naming an interface.
fn voter_ip(s: &str) -> Result<IpAddr, Refusal> {
    match node_ip(s)? {
        ip if is_link_local(ip) => Err(Refusal::new(
            "link-local addresses do not work here; write the global or unique-local one",
        )),
        ip => Ok(ip),
    }
}

/// Parses an address to listen on, which may be unspecified.
fn listen(s: &str) -> Result<IpAddr, Refusal> {
    match ip(s)? {
        ip if ip.is_multicast() => Err(Refusal::new("a multicast address accepts no connections")),
        ip => Ok(ip),
    }
}

/// Parses an IPv6 address of a host.
fn node_ip6(s: &str) -> Result<Ipv6Addr, Refusal> {
    match node_ip(s)? {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => Err(Refusal::new(
            "the kernel chooses link-local addresses; write the global or unique-local one",
        )),
        IpAddr::V6(ip) => Ok(ip),
        IpAddr::V4(_) => Err(Refusal::new("this is an IPv4 address; write it in `address`")),
    }
}

/// Parses a virtual address with its prefix length.
pub(super) fn cidr(s: &str) -> Result<(IpAddr, u8), Refusal> {
    let Some((address, length)) = s.split_once('/') else {
        let ip = ip(s)?;
        let why = "lacks the prefix length of its subnet";
        return Err(Refusal::write(why, format!("{ip}/{}", Family::of(ip).bits())));
    };
    let ip = ip(address).map_err(|refusal| Refusal {
        write: refusal.write.map(|w| format!("{}/{length}\"", w.trim_end_matches('"'))),
        ..refusal
    })?;
    if length == "0" {
        return Err(Refusal::new("prefix length 0 includes all addresses"));
    }
    let prefix = prefix(ip, length, 1)?;
    usable(ip)?;
    not_the_subnet(ip, prefix)?;
    Ok((ip, prefix))
}

/// Parses a network. An address alone is a network of one: 192.168.34.85 is 192.168.34.85/32.
pub(super) fn network(s: &str) -> Result<Net, Refusal> {
    let (address, length) = s.split_once('/').map_or((s, None), |(a, l)| (a, Some(l)));
    let ip = ip(address)?;
    let prefix = match length {
        None if ip.is_unspecified() => {
            return Err(Refusal::write("lacks the prefix length", format!("{ip}/0")));
        }
        None => Family::of(ip).bits(),
        Some(length) => prefix(ip, length, 0)?,
    };
    let Net { ip: first, .. } = Net::of(ip, prefix);
    if first != ip {
        let why = format!("this is an address in the network, which begins at {first}");
        return Err(Refusal::write(why, format!("{first}/{prefix}")));
    }
    if ip.is_multicast() {
        return Err(Refusal::new("multicast"));
    }
    Ok(Net { ip, prefix })
}

/// Parses a prefix length of at least `least`, without a sign or leading zeros.
fn prefix(ip: IpAddr, length: &str, least: u8) -> Result<u8, Refusal> {
    let max = Family::of(ip).bits();
    let plain = !length.starts_with('+') && (length == "0" || !length.starts_with('0'));
    if let Ok(n) = length.parse()
        && plain
        && (least..=max).contains(&n)
    {
        return Ok(n);
    }
    if let Ok(mask) = length.parse::<Ipv4Addr>().map(u32::from)
        && mask.leading_ones() == mask.count_ones()
    {
        let instead = format!("{ip}/{}", mask.count_ones());
        return Err(Refusal::write("this is a netmask; write a prefix length", instead));
    }
    Err(Refusal::new(format!("the prefix length must be from {least} to {max}")))
}

fn not_the_subnet(ip: IpAddr, prefix: u8) -> Result<(), Refusal> {
    match ip {
        IpAddr::V4(ip) if prefix < 31 => {
            let host = u32::from(ip) & (u32::MAX >> prefix);
            if host == 0 {
                Err(Refusal::new(format!("the address of the subnet /{prefix}, not of a host")))
            } else if host == u32::MAX >> prefix {
                Err(Refusal::new(format!("the broadcast address of its subnet /{prefix}")))
            } else {
                Ok(())
            }
        }
        IpAddr::V6(ip) if prefix < 127 && u128::from(ip) & (u128::MAX >> prefix) == 0 => {
            Err(Refusal::new(format!("the anycast address of all routers in its subnet /{prefix}")))
        }
        IpAddr::V4(_) | IpAddr::V6(_) => Ok(()),
    }
}

/// Parses the link-local address of a virtual router. The prefix length 64 is optional.
fn link_local(s: &str) -> Result<Ipv6Addr, Refusal> {
    match ip(s.strip_suffix("/64").unwrap_or(s))? {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => Ok(ip),
        IpAddr::V6(_) | IpAddr::V4(_) => Err(Refusal::new("not in fe80::/10")),
    }
}

fn ip(s: &str) -> Result<IpAddr, Refusal> {
    if let Ok(ip) = s.parse::<IpAddr>() {
        return match ip {
            IpAddr::V6(six) => match six.to_ipv4_mapped() {
                Some(four) => {
                    Err(Refusal::write("an IPv4 address in IPv6 notation", four.to_string()))
                }
                None => Ok(ip),
            },
            IpAddr::V4(_) => Ok(ip),
        };
    }
    if s.contains('%') {
        return Err(Refusal::new(
            "write it without `%` and the zone; the interface has its own key",
        ));
    }
    let stripped: Vec<_> = s.split('.').map(|n| n.trim_start_matches('0')).collect();
    let stripped: Vec<_> = stripped.iter().map(|n| if n.is_empty() { "0" } else { n }).collect();
    if let Ok(ip) = stripped.join(".").parse::<Ipv4Addr>() {
        return Err(Refusal::write(
            "has leading zeros, which some programs read as octal",
            ip.to_string(),
        ));
    }
    if s.trim() != s {
        return Err(Refusal::write("has spaces around it", s.trim()));
    }
    if s.chars().any(|c| c.is_ascii_alphabetic()) && !s.contains(':') {
        return Err(Refusal::new(
            "this is a name; write the address, because a failover must not wait for DNS",
        ));
    }
    Err(Refusal::new("neither an IPv4 nor an IPv6 address"))
}

fn usable(ip: IpAddr) -> Result<(), Refusal> {
    let broadcast = ip == IpAddr::V4(Ipv4Addr::BROADCAST);
    if ip.is_unspecified() {
        Err(Refusal::new("the unspecified address"))
    } else if ip.is_loopback() {
        Err(Refusal::new("a loopback address, which no other host can reach"))
    } else if ip.is_multicast() {
        Err(Refusal::new("a multicast address"))
    } else if broadcast {
        Err(Refusal::new("the broadcast address"))
    } else {
        Ok(())
    }
}

/// Parses a time: decimal digits and a unit.
pub(super) fn time(s: &str) -> Result<Duration, Refusal> {
    let digits = s.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(s.len());
    let (number, unit) = s.split_at(digits);
    let nanos: u64 = match unit {
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "" if !number.is_empty() => {
            return Err(Refusal::write("lacks its unit: ms, s, m or h", format!("{number}s")));
        }
        other => {
            let tidy = tidy_unit(other).filter(|_| !number.is_empty());
            return Err(match tidy {
                Some(unit) => Refusal::write(
                    "must be a number with a unit: ms, s, m or h",
                    format!("{number}{unit}"),
                ),
                None => Refusal::new("must be a number with a unit: ms, s, m or h"),
            });
        }
    };
    let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
    let all_digits = |d: &str| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit());
    if !all_digits(whole) || !all_digits(part) || part.len() > 9 {
        return Err(Refusal::new(format!("`{number}` is not a number")));
    }
    let scale = 10_u64.pow(u32::try_from(part.len()).unwrap_or(9));
    let total = whole.parse::<u64>().ok().and_then(|w| w.checked_mul(nanos)).and_then(|w| {
        let part = u128::from(part.parse::<u64>().ok()?) * u128::from(nanos) / u128::from(scale);
        w.checked_add(u64::try_from(part).ok()?)
    });
    total.map(Duration::from_nanos).ok_or_else(|| Refusal::new("is too long"))
}

fn tidy_unit(unit: &str) -> Option<&'static str> {
    match unit.trim().to_ascii_lowercase().as_str() {
        "ms" | "msec" | "millis" | "milliseconds" => Some("ms"),
        "s" | "sec" | "secs" | "second" | "seconds" => Some("s"),
        "m" | "min" | "mins" | "minute" | "minutes" => Some("m"),
        "h" | "hour" | "hours" => Some("h"),
        _ => None,
    }
}

/// Why the content of a `password-file` cannot be used. The message never shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// It is empty, or only a newline.
    #[error("the password file is empty")]
    Empty,
    /// It is longer than the field of the advert (RFC 2338 §5.3.6.1).
    #[error("the password has {0} bytes, but version 2 allows at most 8")]
    TooLong(usize),
    /// A NUL byte would end the password.
    #[error("the password contains a NUL byte")]
    Nul,
}

/// Converts the content of a password file into the simple-text password of version 2, padded with
/// NULs. A byte order mark, and white space at the end, are ignored.
///
/// # Errors
/// If it is empty, contains a NUL byte, or is longer than 8 bytes.
pub fn password(bytes: &[u8]) -> Result<[u8; 8], PasswordError> {
    let bytes = crate::wire::text::bytes_without_mark(bytes);
    let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    let bytes = bytes.strip_suffix(b"\r").unwrap_or(bytes);

    // keepalived cuts a longer password after eight bytes, of which the last may be a blank.
    let bytes = if bytes.len() == 8 { bytes } else { bytes.trim_ascii_end() };
    if bytes.is_empty() {
        return Err(PasswordError::Empty);
    }
    if bytes.contains(&0) {
        return Err(PasswordError::Nul);
    }
    let mut out = [0; 8];
    match out.get_mut(..bytes.len()) {
        Some(field) => field.copy_from_slice(bytes),
        None => return Err(PasswordError::TooLong(bytes.len())),
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times() {
        let ok = [
            ("0ms", 0),
            ("10ms", 10_000),
            ("0.5s", 500_000),
            ("1.1s", 1_100_000),
            ("2m", 120_000_000),
            ("1h", 3_600_000_000),
        ];
        for (text, micros) in ok {
            assert_eq!(time(text), Ok(Duration::from_micros(micros)), "{text}");
        }
        for bad in ["", "5", "5us", "s", ".s", "1.s", "1..2s", "-1s", "1e3s", "9999999999999h"] {
            assert!(time(bad).is_err(), "{bad}");
        }
        assert_eq!(time("5 sec").unwrap_err().write.as_deref(), Some("\"5s\""));
    }

    #[test]
    fn virtual_addresses() {
        for ok in ["192.168.34.85/24", "10.0.0.0/31", "10.0.0.0/32", "2001:db8::5/64", "::5/128"] {
            assert!(cidr(ok).is_ok(), "{ok}");
        }
        for bad in [
            "192.168.34.0/24",
            "192.168.34.255/24",
            "192.168.34.85/33",
            "192.168.34.85/0",
            "192.168.34.85/024",
            "127.0.0.1/8",
            "224.0.0.18/32",
            "0.0.0.0/32",
            "255.255.255.255/32",
            "::1/128",
            "ff02::12/128",
            "2001:db8::/64",
            "::ffff:10.0.0.1/128",
            "fe80::1%eth0/64",
        ] {
            assert!(cidr(bad).is_err(), "{bad}");
        }
        let netmask = cidr("192.168.34.85/255.255.255.0").unwrap_err();
        assert_eq!(netmask.write.as_deref(), Some("\"192.168.34.85/24\""));
        let zeros = cidr("192.168.034.085/24").unwrap_err();
        assert_eq!(zeros.write.as_deref(), Some("\"192.168.34.85/24\""));
    }

    #[test]
    fn a_password_is_never_cut() {
        assert_eq!(password(b"12345678\n"), Ok(*b"12345678"));
        assert_eq!(password(b"abc"), Ok(*b"abc\0\0\0\0\0"));
        assert_eq!(password(b"123456789"), Err(PasswordError::TooLong(9)));
        assert_eq!(password(b"\n"), Err(PasswordError::Empty));
        assert_eq!(password(b"a\0b"), Err(PasswordError::Nul));
    }
}
