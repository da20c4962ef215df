//! Finds mistakes in the configuration files of proxies. PURE: the caller reads the files.

use std::net::IpAddr;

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
            let own = |ip: &IpAddr| group.addresses.iter().any(|a| a.ip == *ip);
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

/// The first socket file on which HAProxy takes commands, by its configuration.
pub fn haproxy_socket(text: &str) -> Option<String> {
    text.lines().find_map(|line| {
        let words: Vec<_> = words(line, 0).into_iter().map(|(_, word)| word).collect();
        let ["stats", "socket", path, ..] = words.as_slice() else { return None };
        let path = path.strip_prefix("unix@").unwrap_or(path);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
        (path.starts_with('/') && path.chars().all(is_plain)).then(|| path.to_owned())
    })
}

/// The first port of this host on which clients reach HAProxy, by its configuration. Ports of the
/// statistics and of single addresses do not count.
pub fn haproxy_port(text: &str) -> Option<u16> {
    let (mut port, mut is_for_clients) = (None, false);
    for line in text.lines() {
        let words: Vec<_> = words(line, 0).into_iter().map(|(_, word)| word).collect();
        match words.as_slice() {
            [
                section @ ("frontend" | "listen" | "backend" | "defaults" | "peers" | "global"),
                ..,
            ] => {
                if is_for_clients && port.is_some() {
                    return port;
                }
                (port, is_for_clients) = (None, *section != "peers");
            }
            ["stats", ..] => is_for_clients = false,
            ["bind", addresses, ..] => {
                let all = addresses.split(',').filter_map(|address| address.rsplit_once(':'));
                let mut open = all.filter(|(ip, _)| ["", "*", "0.0.0.0", "127.0.0.1"].contains(ip));
                port = port.or_else(|| open.find_map(|(_, port)| port.parse().ok()));
            }
            _ => {}
        }
    }
    port.filter(|_| is_for_clients)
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
         (net.ipv6.ip_nonlocal_bind) to 1"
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
    fn the_port_of_the_clients_is_found() {
        let stats = "global\n stats socket /run/x\nlisten stats\n bind :8404\n stats enable\n";
        for (text, port) in [
            ("frontend a\n bind :5000\n bind :5001\n", Some(5000)),
            ("frontend a\n bind 192.0.2.1:80,*:443 ssl\nbackend b\n", Some(443)),
            ("frontend a\n bind 192.0.2.1:80\nfrontend b\n bind *:81\n", Some(81)),
            ("peers p\n bind :1024\n", None),
            ("", None),
        ] {
            assert_eq!(haproxy_port(&format!("{stats}{text}")), port, "{text}");
        }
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
