//! Finds mistakes in the configuration files of proxies, and where they listen. PURE: the caller
//! reads the files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::diag::{Diagnostic, Span};
use super::{Check, Config, Effect, Group, Probe, Run, Subject};

impl Config {
    /// The HAProxy configurations to check with [`haproxy`], each with the addresses that may be
    /// missing when that proxy starts.
    pub fn proxy_files(&self) -> Vec<(&std::path::Path, Vec<IpAddr>)> {
        let addresses: Vec<_> =
            self.groups.iter().flat_map(|g| &g.addresses).map(|a| a.ip).collect();
        let mut files: Vec<(&std::path::Path, Vec<IpAddr>)> = Vec::new();
        for (group, proxy) in self.groups.iter().filter_map(|g| Some((g, g.proxy.as_ref()?))) {
            let Some(path) = proxy.config.as_deref() else { continue };
            let of_holder = || self.kept_together(group).flat_map(|partner| &partner.addresses);
            let own = |ip: &IpAddr| of_holder().any(|a| a.ip == *ip);
            let absent = addresses.iter().copied().filter(|ip| match proxy.run {
                Run::Always => true,
                Run::Active => !own(ip),
            });
            match files.iter_mut().find(|(p, _)| *p == path) {
                Some((_, vips)) => vips.extend(absent),
                None => files.push((path, absent.collect())),
            }
        }
        files.retain(|(_, vips)| !vips.is_empty());
        files
    }

    /// The groups with a proxy that no check connects to. If it hangs, its host keeps the
    /// addresses.
    pub fn untested_proxies(&self) -> impl Iterator<Item = &Group> {
        let with_proxy = self.groups.iter().filter(|group| group.proxy.is_some());
        with_proxy.filter(|group| self.proxy_checks(group).next().is_none())
    }

    /// The groups whose proxy only `tcp` checks test. The kernel accepts their connections even while
    /// the proxy hangs.
    pub fn proxies_tested_by_tcp(&self) -> impl Iterator<Item = &Group> {
        let is_tcp = |check: &Check| matches!(check.what, Probe::Tcp(_));
        self.groups.iter().filter(move |group| {
            let checks = || self.proxy_checks(group);
            group.proxy.is_some() && checks().next().is_some() && checks().all(is_tcp)
        })
    }

    /// Whether a check tests the network of its host.
    pub fn has_network_check(&self) -> bool {
        self.checks.iter().any(|check| matches!(check.what.subject(), Subject::Network(_)))
    }

    fn proxy_checks<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Check> {
        self.checks_of(&group.name).filter(|check| {
            (check.effect != Effect::Warn || check.restart_proxy == Some(true))
                && matches!(
                    check.what.subject(),
                    Subject::Service(_) | Subject::Database { via_proxy: true }
                )
        })
    }
}

/// A socket file on which HAProxy takes commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminSocket {
    /// Its path.
    pub path: String,
    /// Whether the members of the group `haproxy` will be able to use it.
    pub is_for_group: bool,
}

/// The admin sockets in HAProxy's configuration.
pub fn haproxy_sockets(text: &str) -> Vec<AdminSocket> {
    let socket = |line| {
        let words = bare_words(line);
        let ["stats", "socket", path, options @ ..] = words.as_slice() else { return None };
        let path = path.trim_start_matches("unix@").to_owned();
        let value = |key| options.iter().copied().skip_while(|word| *word != key).nth(1);
        let mode = value("mode").and_then(|mode| u32::from_str_radix(mode, 8).ok());
        // Debian's directory passes its group on.
        let has_group = value("group").map_or(path.contains("/run/haproxy/"), |g| g == "haproxy");
        let is_for_group = has_group && mode.is_some_and(|mode| mode & 0o020 != 0);
        let is_plain = path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
        (path.starts_with('/') && is_plain).then_some(AdminSocket { path, is_for_group })
    };
    text.lines().filter_map(socket).collect()
}

/// The addresses from which HAProxy connects to its servers, and so also checks them.
pub fn haproxy_sources(text: &str) -> Vec<IpAddr> {
    let source = |line| {
        let words = bare_words(line);
        let options = match words.as_slice() {
            all @ ["source", ..] => all,
            ["default-server", options @ ..] | ["server" | "server-template", _, options @ ..] => {
                options
            }
            _ => return None,
        };

        let value = options.iter().skip_while(|word| **word != "source").nth(1)?;
        let address = value.rsplit('@').next()?;
        address.trim_matches(['[', ']']).parse().ok().or_else(|| bound(address))
    };
    text.lines().filter_map(source).collect()
}

/// The lowest limit of clients in HAProxy's configuration that the kernel does not show. The
/// `maxconn` of a frontend is also the length of its accept queue, unless `backlog` sets another.
pub fn haproxy_limit(text: &str) -> Option<usize> {
    let lines: Vec<_> = text.lines().map(bare_words).collect();
    let has_backlog = lines.iter().any(|line| line.contains(&"backlog"));

    let (mut limits, mut is_global) = (Vec::new(), false);
    for line in &lines {
        match line.as_slice() {
            ["global"] => is_global = true,
            ["defaults" | "frontend" | "listen" | "backend", ..] => is_global = false,
            ["maxconn" | "maxsslconn" | "bind", ..] if is_global || has_backlog => {
                let value = line.iter().skip_while(|word| !word.starts_with("max")).nth(1);
                // A variable could have any value.
                limits.extend(value.map(|value| value.parse().unwrap_or(1)));
            }
            _ => {}
        }
    }
    limits.into_iter().filter(|limit| *limit > 0).min()
}

/// The values of an option in a unit's `ExecStart=`. `environment` has one `NAME=VALUE` in each line,
/// or several as `systemctl show` prints them. The last one of a name counts.
pub fn option_values(command: &str, environment: &str, option: &str) -> Vec<String> {
    let variables: Vec<_> =
        environment.lines().flat_map(bare_words).filter_map(|word| word.split_once('=')).collect();

    let mut arguments = Vec::new();
    for word in command.split_whitespace() {
        let Some(name) = word.strip_prefix('$') else {
            arguments.push(word);
            continue;
        };
        let variable = variables.iter().rfind(|(known, _)| *known == name.trim_matches(['{', '}']));
        let value = variable.map_or("", |(_, value)| value.trim_matches(['"', '\'']));
        arguments.extend(value.split_whitespace());
    }

    let pairs = arguments.windows(2).filter(|pair| pair[0] == option);
    pairs.map(|pair| pair[1].to_owned()).collect()
}

/// Whether Unbound answers from the address that a client has asked, when it listens on all addresses.
pub fn unbound_keeps_source(text: &str) -> bool {
    text.lines().any(|line| bare_words(line).concat().ends_with("interface-automatic:yes"))
}

/// An address on which a service listens, by its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bind {
    /// The address and the port.
    pub address: SocketAddr,
    /// Whether the service itself talks to clients there. Otherwise it forwards every connection to
    /// the application, even an empty one.
    pub answers: bool,
    /// Whether the service can bind it on a host that does not have the address.
    pub is_transparent: bool,
    /// Whether it has only a page beside the service: statistics, or nginx's default site.
    pub is_side_page: bool,
}

/// The binds in HAProxy's configuration.
pub fn haproxy_binds(text: &str) -> Vec<Bind> {
    const SECTIONS: [&str; 6] =
        ["defaults", "frontend", "listen", "backend", "peers", "log-forward"];
    let lines: Vec<_> = text.lines().map(bare_words).filter(|words| !words.is_empty()).collect();
    let (mut found, mut default_mode) = (Vec::new(), None);
    let sections = lines.chunk_by(|_, next| !SECTIONS.iter().any(|name| next.starts_with(&[name])));
    for section in sections.clone() {
        let mode = section.iter().rfind(|line| line.starts_with(&["mode"])).and_then(|l| l.get(1));
        let is_side_page = has_only_figures(section, sections.clone());

        for line in section {
            match line.as_slice() {
                ["defaults", ..] => default_mode = mode,
                ["peers" | "log-forward", ..] => break,
                ["bind", addresses, options @ ..] => {
                    let has_handshake = options.iter().any(|o| ["ssl", "accept-proxy"].contains(o));
                    found.extend(addresses.split(',').filter_map(endpoint).map(|address| Bind {
                        address,
                        answers: has_handshake || mode.or(default_mode) == Some(&"http"),
                        is_transparent: options.contains(&"transparent"),
                        is_side_page,
                    }));
                }
                _ => {}
            }
        }
    }
    found
}

/// The backends to which each port in HAProxy's configuration may lead. A port is missing if a variable
/// chooses its backend.
pub fn haproxy_backends(text: &str) -> BTreeMap<u16, BTreeSet<&str>> {
    const SECTIONS: [&str; 6] = ["global", "peers", "defaults", "frontend", "listen", "backend"];
    let lines: Vec<_> = text.lines().map(bare_words).filter(|words| !words.is_empty()).collect();

    let (mut found, mut inherited) = (BTreeMap::<_, BTreeSet<_>>::new(), Vec::new());
    for section in lines.chunk_by(|_, next| !SECTIONS.contains(&next[0])) {
        if matches!(section[0][0], "global" | "peers") {
            for port in section.iter().filter_map(|line| port_of_haproxy_itself(line)) {
                found.entry(port).or_default();
            }
            continue;
        }

        let (mut ports, mut backends) = (Vec::new(), inherited.clone());
        for line in section {
            match line.as_slice() {
                ["listen" | "default_backend" | "use_backend", name, ..] => backends.push(*name),
                ["bind", addresses, ..] => ports.extend(addresses.split(',').filter_map(endpoint)),
                _ => {}
            }
        }

        for address in ports {
            found.entry(address.port()).or_default().extend(backends.iter().copied());
        }
        if section[0][0] == "defaults" {
            inherited = backends;
        }
    }

    found.retain(|_, backends| !backends.iter().any(|name| name.contains(['%', '$'])));
    found
}

/// The port on which HAProxy talks to its peers or to an operator, if this line has one.
fn port_of_haproxy_itself(line: &[&str]) -> Option<u16> {
    let (["peer" | "server", _, address, ..]
    | ["bind", address, ..]
    | ["stats", "socket", address, ..]) = line
    else {
        return None;
    };
    address.rsplit_once(':')?.1.parse().ok()
}

/// Whether a section of HAProxy and its backends have statistics or metrics, and no server.
fn has_only_figures<'a>(
    section: &'a [Vec<&'a str>],
    all: impl Iterator<Item = &'a [Vec<&'a str>]>,
) -> bool {
    let mut backends = Vec::new();
    for line in section {
        if let ["default_backend" | "use_backend", name, ..] = line.as_slice() {
            backends.push(*name);
        }
    }
    let is_used = |other: &&[Vec<&str>]| matches!(other[0].as_slice(), ["backend" | "listen", name, ..] if backends.contains(name));
    let used: Vec<_> = all.filter(is_used).collect();

    // A backend may be chosen by a variable, or be in a file that is not known.
    let are_all_known = backends.iter().all(|name| used.iter().any(|other| other[0][1] == *name));
    let lines = || section.iter().chain(used.iter().copied().flatten());
    let has_figures =
        lines().any(|line| line[0] == "stats" || line.contains(&"prometheus-exporter"));
    has_figures && are_all_known && !lines().any(|line| line[0].starts_with("server"))
}

/// The binds in nginx's configuration, from the words of all its statements.
pub fn nginx_binds(statements: &[Vec<String>]) -> Vec<Bind> {
    let (mut found, mut is_http) = (Vec::new(), true);
    let mut has_application = false;
    for statement in statements {
        match statement.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            [block @ ("http" | "stream" | "mail")] => is_http = *block == "http",
            ["listen", at, options @ ..]
                if !options.iter().any(|o| ["udp", "quic"].contains(o)) =>
            {
                let forms = [(*at).to_owned(), format!(":{at}"), format!("{at}:80")];
                let Some(address) = forms.iter().find_map(|form| endpoint(form)) else { continue };
                let answers =
                    is_http || options.iter().any(|o| ["ssl", "proxy_protocol"].contains(o));
                found.push(Bind { address, answers, is_transparent: false, is_side_page: is_http });
            }
            [directive, ..] if directive.ends_with("_pass") => has_application |= is_http,
            _ => {}
        }
    }

    // Beside a `stream` block, a site that forwards nothing is probably the one of the package.
    if has_application || found.iter().all(|bind| bind.is_side_page) {
        for bind in &mut found {
            bind.is_side_page = false;
        }
    }
    found
}

/// The binds in the configuration of `PgBouncer`, dnsmasq or Unbound, whose default port is `port`.
pub fn listed_binds(text: &str, mut port: u16) -> Vec<Bind> {
    let (mut hosts, mut is_transparent) = (Vec::new(), false);
    for line in without_comments(text) {
        let (key, value) = line.split_once(['=', ':']).unwrap_or((line, ""));
        match key.trim() {
            "listen_addr" | "listen-address" | "interface" => hosts.extend(value.split(',')),
            "listen_port" | "port" => port = value.trim().parse().unwrap_or(port),
            "bind-dynamic" | "ip-freebind" | "ip-transparent" => {
                is_transparent |= value.trim() != "no";
            }
            _ => {}
        }
    }
    let addresses =
        hosts.into_iter().flat_map(bare_words).filter_map(|host| match host.split_once('@') {
            Some((host, port)) => endpoint(&format!("{host}:{port}")),
            None => endpoint(&format!("{host}:{port}")),
        });
    addresses
        .map(|address| Bind { address, answers: true, is_transparent, is_side_page: false })
        .collect()
}

/// The pattern of the files that a line of Unbound or `PgBouncer` includes.
pub fn included(line: &str) -> Option<&str> {
    let [key, pattern] = *bare_words(line.split(';').next()?).as_slice() else { return None };
    ["include:", "include-toplevel:", "%include"].contains(&key).then_some(pattern)
}

/// Parses `address:port`. Of a range of ports, the first one counts.
fn endpoint(text: &str) -> Option<SocketAddr> {
    let (host, ports) = text.rsplit_once(':').filter(|_| !text.starts_with("quic"))?;
    let ip = match host {
        "" | "*" => Ipv4Addr::UNSPECIFIED.into(),
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => bound(text)?,
    };
    let port = ports.split('-').next()?.parse().ok().filter(|port| *port != 0)?;
    Some(SocketAddr::new(ip, port))
}

fn without_comments(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.split('#').next())
}

fn bare_words(line: &str) -> Vec<&str> {
    words(line, 0).into_iter().map(|(_, word)| word).collect()
}

/// Finds binds to one of `vips` without `transparent`. HAProxy does not start on a host without the
/// address, which is every node except the holder.
///
/// Binds to host names and environment variables are not recognised.
pub fn haproxy(text: &str, vips: &[IpAddr]) -> Vec<Diagnostic> {
    let mut found = Vec::new();
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        let words = words(line, start);
        start += line.len();
        let [(_, "bind"), (at, addresses), options @ ..] = words.as_slice() else { continue };
        if options.iter().any(|(_, o)| *o == "transparent") {
            continue;
        }
        let mut offset = at.start;
        for address in addresses.split(',') {
            let span = offset..offset + address.len();
            offset = span.end + 1;
            if let Some(ip) = bound(address).filter(|ip| vips.contains(ip)) {
                found.push(bind(span, ip, address));
            }
        }
    }
    found.into_iter().map(|d| d.fit(text)).collect()
}

fn bind(span: Span, ip: IpAddr, address: &str) -> Diagnostic {
    let d = Diagnostic::warning(span, format!("HAProxy binds to the virtual address {ip}"))
        .label("without `transparent`, HAProxy does not start on nodes without this address");
    let port = address.rsplit_once(':').map_or("", |(_, port)| port);
    d.help(format!(
        "write `bind {address} transparent` or `bind :{port}`; or set net.ipv4.ip_nonlocal_bind \
         (net.ipv6.ip_nonlocal_bind) to 1; or let HAProxy run only on the holder, with \
         `run = \"active\"` in `proxy`"
    ))
}

/// Parses the address in `[family@]address:port`.
fn bound(address: &str) -> Option<IpAddr> {
    let address = address.rsplit_once('@').map_or(address, |(_, a)| a);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

/// Splits a line into words with their spans, up to a comment and without quotes.
fn words(line: &str, start: usize) -> Vec<(Span, &str)> {
    let mut words = Vec::new();
    let mut from = None;
    let mut quote = None;
    let mut escaped = false;
    let mut push = |from: &mut Option<usize>, to: usize| {
        if let Some(begin) = from.take()
            && let Some(word) = line.get(begin..to)
        {
            let bare = word.trim_start_matches(['"', '\'']);
            let begin = begin + word.len() - bare.len();
            let bare = bare.trim_end_matches(['"', '\'']);
            words.push((start + begin..start + begin + bare.len(), bare));
        }
    };
    for (i, c) in line.char_indices() {
        if escaped {
            escaped = false;
            continue;
        }
        match (c, quote) {
            (c, Some(q)) if c == q => quote = None,
            ('#', None) => {
                push(&mut from, i);
                return words;
            }
            (c, None) if c.is_whitespace() => {
                push(&mut from, i);
                continue;
            }
            ('"' | '\'', None) => quote = Some(c),
            ('\\', None) => escaped = true,
            (_, Some(_) | None) => {}
        }
        from.get_or_insert(i);
    }
    push(&mut from, line.len());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_on_the_holder_may_bind_the_addresses_that_move_with_its_group() {
        let absent = |sync: &str| {
            let file = format!(
                "cluster = {{ name = 'lb' }}
                [[node]]\nname = 'hap1'\naddress = '192.0.2.1'
                [[group]]\nname = 'one'\nvrid = 85\naddresses = ['192.0.2.85/24']\n{sync}
                proxy = {{ unit = 'haproxy.service', run = 'active' }}
                [[group]]\nname = 'two'\nvrid = 86\naddresses = ['192.0.2.86/24']\n{sync}"
            );
            crate::config::parse(&file).unwrap().0.proxy_files().len()
        };
        assert_eq!((absent("sync = 'both'"), absent("")), (0, 1));
    }

    #[test]
    fn the_sources_of_haproxy_are_found() {
        let text = "defaults\n source 192.0.2.1\n # source 192.0.2.9\nbackend a\n balance source\n\
                    source ipv4@192.0.2.2:0 interface eth0\n default-server check source 192.0.2.3\n\
                    server source 192.0.2.9:80 source 192.0.2.4:2000-3000\n server b b:80 source 2001:db8::5";
        let found: Vec<_> = haproxy_sources(text).iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "2001:db8::5"]);
    }

    #[test]
    fn a_proxy_needs_a_check_that_connects_to_it() {
        let base = "cluster = { name = \"c\" }\n[[node]]\nname = \"a\"\naddress = \"192.0.2.1\"\n\
                    [[group]]\nname = \"lb\"\nvrid = 1\naddresses = [\"192.0.2.9/24\"]\n";
        let is_untested = |more: &str| {
            let (config, _) = crate::config::parse(&format!("{base}{more}")).unwrap();
            config.untested_proxies().next().is_some()
        };
        let proxy = "proxy = { unit = \"haproxy.service\" }\n[[check]]\n";
        assert!(!is_untested(""));
        assert!(is_untested("proxy = { unit = \"haproxy.service\" }\n"));
        assert!(is_untested(&format!("{proxy}ping = \"192.0.2.3\"")));
        assert!(is_untested(&format!("{proxy}tcp = \"127.0.0.1:80\"\neffect = \"warn\"")));
        assert!(!is_untested(&format!("{proxy}http = \"http://127.0.0.1/\"")));
    }

    #[test]
    fn statistics_and_a_default_site_are_not_the_service() {
        let side_pages = |binds: Vec<Bind>| -> Vec<u16> {
            binds.iter().filter(|bind| bind.is_side_page).map(|bind| bind.address.port()).collect()
        };
        let haproxy =
            "listen a\n bind :80\n stats enable\nlisten b\n bind :81\n stats enable\n server s h:1";
        assert_eq!(side_pages(haproxy_binds(haproxy)), [80]);
        let apart = "frontend a\n bind :80\n default_backend b\nbackend b\n stats enable";
        assert_eq!(side_pages(haproxy_binds(apart)), [80]);

        let stream = "stream; server; listen 5432; proxy_pass db";
        for (site, other, expected) in [
            ("root /www", stream, &[80][..]),
            ("proxy_pass app", stream, &[]),
            ("root /www", "", &[]),
        ] {
            let nginx = format!("http; server; listen 80; {site}; {other}");
            let words = |text: &str| text.split_whitespace().map(String::from).collect();
            let statements: Vec<_> = nginx.split(';').map(words).collect();
            assert_eq!(side_pages(nginx_binds(&statements)), expected, "{nginx}");
        }
    }

    #[test]
    fn binds_to_the_virtual_address_are_found() {
        let vips = ["192.168.34.85".parse().unwrap(), "2001:db8::85".parse().unwrap()];
        let bad = [
            "  bind 192.168.34.85:5000",
            "bind 192.168.34.85:5000 ssl crt /etc/x.pem",
            "bind ipv4@192.168.34.85:5000",
            "bind *:80,192.168.34.85:5000",
            "bind 2001:db8::85:5000",
            "bind [2001:db8::85]:5000",
            "bind '192.168.34.85:5000' # transparent",
        ];
        for line in bad {
            let found = haproxy(line, &vips);
            assert_eq!(found.len(), 1, "{line}");
            assert!(line[found[0].span.clone()].ends_with(":5000"), "{line}");
        }
        let good = [
            "bind 192.168.34.85:5000 transparent",
            "bind *:5000",
            "bind :5000",
            "bind 192.168.34.86:5000",
            "# bind 192.168.34.85:5000",
            "server s 192.168.34.85:5000",
            "bind ${VIP}:5000",
            "bind /run/x.sock",
            "bind",
            "bind \"unclosed",
        ];
        for line in good {
            assert_eq!(haproxy(line, &vips), [], "{line}");
        }
    }
}
