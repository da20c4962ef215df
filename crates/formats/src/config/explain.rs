//! Explains what a file means. `vipctl check` shows the text.

use std::time::Duration;

use crate::types::{Family, Priority, is_link_local};

use super::value::show;
use super::{
    BgpPeer, Check, Config, Effect, Group, Hook, HookKind, Probe, Product, Proxy, ProxyKind, Run,
    Safety, Style, Tls, Transport,
};

impl Config {
    /// Explains the configuration, line by line.
    pub fn meaning(&self) -> Vec<String> {
        let names: Vec<_> = self.nodes.iter().map(|n| n.name.as_str()).collect();
        let mut out = vec![format!("cluster {}: {}", self.cluster, names.join(", "))];
        if self.needs_lease() {
            out.push(String::new());
            self.explain_lease(&mut out);
        }
        if self.has_devices() {
            out.push(String::new());
            self.explain_fencing(&mut out);
        }
        for group in &self.groups {
            out.push(String::new());
            self.group(group, &mut out);
        }
        if !self.checks.is_empty() {
            out.push(String::new());
        }
        out.extend(self.checks.iter().map(|one| check(self, one)));
        if !self.hooks.is_empty() {
            out.push(String::new());
        }
        out.extend(self.hooks.iter().map(hook));
        if let Some(sessions) = &self.sessions {
            let servers: Vec<_> = sessions.servers.iter().map(ToString::to_string).collect();
            out.push(String::new());
            out.push(format!(
                "sessions of a dead host are ended by {} on {}{}",
                sessions.user,
                servers.join(", "),
                if sessions.tls == Tls::Off { "" } else { ", over TLS" }
            ));
        }
        if let Some(watchdog) = &self.watchdog {
            out.push(String::new());
            out.push(format!(
                "watchdog {}: resets the host after {} without a keepalive from vipd",
                watchdog.device.display(),
                show(watchdog.timeout)
            ));
            out.extend(self.reset_after().map(|after| {
                format!(
                    "  a holder that is cut off resets itself; the others treat it as off after {} \
                     s",
                    // With a reserve for the clocks.
                    (after + self.lease.silence_limit()).as_secs() + 2
                )
            }));
        }
        out
    }

    fn safety(&self, group: &Group) -> &'static str {
        let is_pair = self.nodes.len() == 2 && self.has_channel() && group.routers.is_empty();
        match group.safety {
            Safety::Vrrp if is_pair => {
                "vrrp, as a pair: if the two nodes lose all contact, both hold the addresses"
            }
            Safety::Vrrp => {
                "vrrp: if the network between the nodes fails, two of them may hold the addresses"
            }
            Safety::Lease => {
                "lease: a node holds the addresses only while a majority of the voters grants it"
            }
            Safety::LeaseFence => {
                "lease+fence: as lease, and a lost holder is replaced only after it has been powered \
                 off"
            }
        }
    }

    fn explain_lease(&self, out: &mut Vec<String>) {
        let lease = &self.lease;
        let voters: Vec<_> = self
            .voters()
            .map(|v| if v.witness { format!("{} (a witness)", v.name) } else { v.name.to_owned() })
            .collect();
        let spare = voters.len() - self.majority();
        out.push(if voters.len() == 2 {
            // The checks accept two voters only if both are nodes.
            "lease: with two nodes, the holder continues alone; the other takes over with the \
             holder's vote, or after fencing it"
                .to_owned()
        } else {
            format!(
                "lease: {} of {} voters must agree, so {spare} can fail",
                self.majority(),
                voters.len(),
            )
        });
        out.push(format!("  voters        {}", voters.join(", ")));
        if let Some(timeout) = self.voter_timeout.filter(|_| voters.len() > 2) {
            out.push(format!("  silent host   keeps its vote for {}", show(timeout)));
        }
        out.push(format!(
            "  renewal       every {}, so a pause of up to {} changes nothing",
            show(lease.renewal_interval()),
            show(Duration::from_millis(
                u64::try_from(lease.longest_delay().as_millis()).unwrap_or(0)
            ))
        ));
        out.push(format!(
            "  term          the holder serves for at most {} after its last renewal",
            show(lease.term)
        ));
        out.push(format!(
            "  vote          lasts {}, including {} for frames in a queue",
            show(lease.vote),
            show(lease.queue())
        ));
        out.push(format!(
            "  distance      votes count only if they arrive within {} (round trip)",
            show(lease.longest_answer())
        ));
    }

    fn explain_fencing(&self, out: &mut Vec<String>) {
        let fencing = &self.fencing;
        let when: Vec<_> = fencing.when.iter().map(|w| w.name()).collect();
        out.push(match when.as_slice() {
            [] => "fencing: only by command of an operator".to_owned(),
            when => format!("fencing: {} for {}", fencing.action.name(), when.join(", ")),
        });
        for node in &self.nodes {
            let mut levels: Vec<(u8, Vec<&str>)> = Vec::new();
            let mut devices: Vec<_> = node.fence.iter().collect();
            devices.sort_by_key(|d| d.level);
            for device in devices {
                match levels.last_mut() {
                    Some((level, agents)) if *level == device.level => agents.push(&device.agent),
                    _ => levels.push((device.level, vec![&device.agent])),
                }
            }
            let levels: Vec<_> = levels.iter().map(|(_, a)| a.join(" and ")).collect();
            let by = match levels.as_slice() {
                [] => "nothing can cut its power".to_owned(),
                levels => format!("by {}", levels.join(", then ")),
            };
            out.push(format!("  {:<13} {by}", node.name));
        }
        let check =
            fencing.check.map_or_else(|| "never".to_owned(), |t| format!("every {}", show(t)));
        out.push(format!("  {:<13} vipd asks every device for its status {check}", "check"));
    }

    /// How clients find the holder.
    fn group_heading(&self, group: &Group, out: &mut Vec<String>) {
        if let Some(attach) = &group.attach {
            out.push(format!("group {}: attached by {}", group.name, attach.path().display()));
            out.push(
                "  cloud         each move also takes the time that the cloud needs".to_owned(),
            );
            if attach.nat {
                out.push(
                    "  not gated     an old holder answers until the cloud has followed".to_owned(),
                );
            }
            return;
        }
        if let Some(bgp) = self.bgp.as_ref().filter(|_| group.bgp) {
            out.push(format!("group {}: announced by BGP from AS {}", group.name, bgp.asn));
            for (ix, node) in self.nodes.iter().enumerate() {
                let peers: Vec<_> = self.bgp_peers(ix).iter().map(bgp_peer).collect();
                let own =
                    node.bgp_as.map(|asn| format!("from its own AS {asn} ")).unwrap_or_default();
                out.push(format!("  {:<13} {own}to {}", node.name, peers.join(", ")));
            }
            return;
        }
        out.push(format!(
            "group {}: virtual router {}, version {}, an advert every {} by {}",
            group.name,
            group.vrid,
            group.version,
            show(group.interval.duration()),
            match group.transport {
                Transport::Multicast => "multicast",
                Transport::Unicast { .. } => "unicast",
            }
        ));
    }

    /// How long clients wait if a dead holder is replaced `after` some time.
    fn failover(&self, group: &Group, after: &str, out: &mut Vec<String>) {
        let replaced = format!("a dead holder is replaced {after}");
        let planned = "a planned move takes milliseconds";
        let bgp = self.bgp.as_ref().filter(|_| group.bgp);
        if let Some(wait) = self.longest_bgp_wait().filter(|_| group.bgp) {
            out.push(format!(
                "  failover      clients may wait for the BGP hold time of {}; {planned}",
                show(wait)
            ));
            out.push(format!(
                "  hold time     {replaced}, but routers keep its route, because the nodes or their \
                 routers have different AS numbers"
            ));
        } else {
            out.push(format!("  failover      {replaced}; {planned}"));
            out.extend(bgp.map(|bgp| {
                format!(
                    "  hold time     clients wait up to {} if a router does not compare the MEDs of \
                     both holders, or falls silent",
                    show(bgp.hold_time)
                )
            }));
        }
        if self.has_routing_daemon(group) {
            out.push(
                "  power loss    if a routing daemon on the hosts announces the addresses without \
                 BFD, clients may wait for its hold time"
                    .to_owned(),
            );
        }
    }

    fn group(&self, group: &Group, out: &mut Vec<String>) {
        self.group_heading(group, out);
        let mut order: Vec<_> = self.nodes.iter().zip(&group.priorities).collect();
        order.sort_by_key(|(_, p)| std::cmp::Reverse(**p));
        let ranked: Vec<_> = order.iter().map(|(n, p)| format!("{} ({p})", n.name)).collect();
        out.push(format!("  preferred     {}", ranked.join(", then ")));
        out.push(format!("  preemption    {}", preemption(group)));
        if let super::Graceful::On(time) = self.graceful(group) {
            out.push(format!("  planned moves open connections have {} to finish", show(time)));
        }
        addresses(group, out);
        out.push(format!("  safety        {}", self.safety(group)));
        if let Some((_, best_backup)) = order.get(1) {
            let after = match group.safety {
                Safety::Vrrp => silence(group, **best_backup),
                Safety::Lease => {
                    format!(
                        "about {} ms after its failure",
                        whole_ms(self.lease.average_failover())
                    )
                }
                Safety::LeaseFence => format!(
                    "when it has been silent for {} and its power is off",
                    show(self.lease.silence_limit())
                ),
            };
            self.failover(group, &after, out);
        }
        if !group.routers.is_empty() {
            let names: Vec<_> =
                group.routers.iter().map(|r| format!("{} ({})", r.name, r.address)).collect();
            out.push(format!("  other routers {}", names.join(", ")));
        }
        out.push(format!(
            "  proxy         {}",
            group.proxy.as_ref().map_or_else(|| "none".to_owned(), proxy)
        ));
        let routes = group.routes.iter().map(ToString::to_string);
        let routing = routes.chain(group.rules.iter().map(ToString::to_string));
        for (i, words) in routing.enumerate() {
            out.push(format!("  {:<13} {words}", if i == 0 { "routing" } else { "" }));
        }
    }
}

fn bgp_peer(peer: &BgpPeer) -> String {
    let source = peer.source.map(|ip| format!(" from {ip}")).unwrap_or_default();
    format!("{} (AS {}){source}", peer.address.ip(), peer.asn)
}

fn check(config: &Config, check: &Check) -> String {
    let groups = (!check.groups.is_empty()).then(|| check.groups.join(", "));
    let effect = match (check.effect, groups) {
        (Effect::Disqualify, groups) => {
            let held = groups.as_deref().unwrap_or("the address");
            format!("a healthy host takes over {held}")
        }
        (Effect::Score(weight), None) => format!("the node gets a penalty of {weight}"),
        (Effect::Score(weight), Some(groups)) => {
            format!("the node gets a penalty of {weight} in {groups}")
        }
        (Effect::Require | Effect::Role, groups) => {
            let held = groups.as_deref().unwrap_or("a group");
            format!("the node must not hold {held}, even if no other one can")
        }
        (Effect::Warn, _) => "vipd only warns".to_owned(),
    };
    if check.effect == Effect::Role {
        return format!(
            "check {}: {}, every {}; if the server has another role, {effect}{}",
            check.name,
            check.what.describe(),
            show(check.interval),
            super::local::only_on(&check.nodes)
        );
    }
    let looks = match check.fall {
        1 => "one failure".to_owned(),
        n => format!("{n} failures in a row"),
    };
    let hung = show(check.hung_after_patience(config.check_patience(check)));
    let failure = if may_wait_in_proxy(config, check) {
        "5s in which the proxy turns it away".to_owned()
    } else {
        format!("{looks} or {hung} without an answer")
    };
    format!(
        "check {}: {}, every {}; after {failure}, {effect}{}",
        check.name,
        check.what.describe(),
        show(check.interval),
        super::local::only_on(&check.nodes)
    )
}

fn may_wait_in_proxy(config: &Config, check: &Check) -> bool {
    let groups = config.groups.iter().filter(|group| check.is_about(&group.name));
    let mut proxies = groups.filter_map(|group| group.proxy.as_ref());
    let has_unit =
        proxies.any(|proxy| proxy.unit().is_some() && proxy.product() != Product::Database);

    let is_strict = check.effect == Effect::Require || check.restart_proxy == Some(true);
    let is_local = check.what.target().is_some_and(|to| to.ip().is_loopback());
    matches!(check.what, Probe::Postgresql(_)) && has_unit && is_local && !is_strict
}

fn hook(hook: &Hook) -> String {
    let input = match (&hook.what, hook.style) {
        (HookKind::Post { .. }, _) => "by HTTP POST",
        (HookKind::Run { .. }, Style::Vipd) => "with JSON on its input and VIPD_* variables",
        (HookKind::Run { .. }, Style::Keepalived { .. }) => "as a keepalived notify script",
        (HookKind::Run { .. }, Style::Pacemaker) => "as a Pacemaker alert agent",
    };
    let groups = if hook.groups.is_empty() { "every group".into() } else { hook.groups.join(", ") };
    let alerts = if hook.on == [super::On::Alert] { "alerts about " } else { "" };
    format!(
        "hook {}: {} is called for {alerts}{groups} {input}, for at most {}{}",
        hook.name,
        hook.what.target(),
        show(hook.timeout),
        super::local::only_on(&hook.nodes)
    )
}

fn preemption(group: &Group) -> String {
    if !group.preempt {
        "off: a healthy holder keeps the addresses".to_owned()
    } else if group.preempt_delay.is_zero() {
        "on: a healthy node of higher priority takes the addresses at once".to_owned()
    } else {
        format!(
            "on: a healthy node of higher priority takes over after {}",
            show(group.preempt_delay)
        )
    }
}

fn silence(group: &Group, backup: Priority) -> String {
    let down = group.interval.down_interval(group.version, backup);
    format!("{} ms after its last advert", whole_ms(down))
}

fn whole_ms(t: Duration) -> u128 {
    t.as_nanos().div_ceil(1_000_000)
}

fn addresses(group: &Group, out: &mut Vec<String>) {
    const SHOWN: usize = 8;
    let device = group.interface.as_deref().unwrap_or("the interface of the node's address");
    let by_network = format!("the interface in its network, else on {device}");
    for (i, a) in group.addresses.iter().enumerate().take(SHOWN) {
        let title = if i == 0 { "addresses" } else { "" };
        let place = a.interface.as_deref();
        let place = place.unwrap_or(if is_link_local(a.ip) { device } else { &by_network });
        let mut line = format!("  {title:<13} {}/{} on {place}", a.ip, a.prefix);
        if a.derived {
            line.push_str(", derived from the VRID");
        }
        out.push(line);
    }
    if let Some(more) = group.addresses.len().checked_sub(SHOWN).filter(|n| *n > 0) {
        out.push(format!("  {:<13} and {more} more", ""));
    }
    for mac in group.virtual_macs() {
        out.push(format!("  {:<13} {} has the virtual MAC address {}", "", mac.family, mac.mac()));
    }
    for family in group.families() {
        let of = group.addresses.iter().filter(|a| Family::of(a.ip) == family);
        let quiet = of.filter(|a| !a.advertise).count();
        if quiet > 0 {
            out.push(format!("  {:<13} {quiet} {family} addresses are not in the adverts", ""));
        }
    }
}

fn proxy(proxy: &Proxy) -> String {
    let what = match &proxy.what {
        ProxyKind::Unit(unit) => unit.as_str(),
        ProxyKind::Command { argv, .. } => argv.first().map_or("", String::as_str),
    };
    let when = match proxy.run {
        Run::Always => "on every node",
        Run::Active => "only on the holder",
    };
    format!(
        "{what} {when}; the addresses move after {} within {}",
        failures(proxy.migration_threshold),
        show(proxy.failure_expiry)
    )
}

fn failures(count: u32) -> String {
    if count == 1 { "a single failure".to_owned() } else { format!("{count} failures") }
}
