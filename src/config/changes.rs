//! Lists what a new file changes, key by key. This is the answer to a reload.
//!
//! Each struct is destructured completely, so the code does not compile if a new key is not
//! compared.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use super::walk::show;
use super::{
    Address, Announce, Check, Config, Effect, Fencing, Group, Hook, HttpServer, Lease, Node, Proxy,
    Sessions, Watchdog, Witness,
};

/// One difference between two files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The group that it concerns; `None` for the other tables.
    pub group: Option<String>,
    /// The key with its values, or what was added or removed.
    pub text: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(group) = &self.group {
            write!(f, "{group}: ")?;
        }
        f.write_str(&self.text)
    }
}

/// The differences of one table.
struct Table<'a> {
    all: &'a mut Vec<Change>,
    group: Option<String>,
    /// The text before each key.
    prefix: String,
}

impl Table<'_> {
    fn push(&mut self, text: &str) {
        let text = format!("{}{text}", self.prefix);
        self.all.push(Change { group: self.group.clone(), text });
    }

    /// Compares a key whose values are short enough to be shown.
    fn value<T: PartialEq + fmt::Display>(&mut self, key: &str, old: &T, new: &T) {
        if old != new {
            self.push(&format!("{key} {old} -> {new}"));
        }
    }

    fn time(&mut self, key: &str, old: Duration, new: Duration) {
        self.value(key, &show(old), &show(new));
    }

    /// Compares a key whose values are long or secret, and are not shown.
    fn other<T: PartialEq + ?Sized>(&mut self, key: &str, old: &T, new: &T) {
        if old != new {
            self.push(&format!("{key} changed"));
        }
    }

    /// Compares lists, and shows each entry that was added or removed.
    fn entries<T: PartialEq>(&mut self, old: &[T], new: &[T], text: impl Fn(&T) -> String) {
        for entry in new.iter().filter(|e| !old.contains(e)) {
            self.push(&format!("+ {}", text(entry)));
        }
        for entry in old.iter().filter(|e| !new.contains(e)) {
            self.push(&format!("- {}", text(entry)));
        }
    }
}

/// Lists the changes in `new`; empty if it means the same as `old`.
pub fn changes(old: &Config, new: &Config) -> Vec<Change> {
    let mut all = Vec::new();
    let Config {
        cluster,
        secret,
        port,
        lease,
        fixed_voters,
        nodes,
        witnesses,
        groups,
        fencing: fences,
        checks,
        hooks,
        sessions: ends,
        watchdog: resets,
        http: listens,
        hashes: _,
    } = new;
    let mut table = Table { all: &mut all, group: None, prefix: "cluster ".into() };
    table.value("name", &old.cluster, cluster);
    table.other("secret", &old.secret, secret);
    table.value("port", &old.port, port);
    // The other terms are derived from this one.
    let Lease { term, renew: _, vote: _, restart: _, quiet: _ } = lease;
    table.time("lease", old.lease.term, *term);
    table.other("voters", &old.fixed_voters, fixed_voters);
    named(&mut all, "node", (&old.nodes, nodes), |n| &n.name, node);
    named(&mut all, "witness", (&old.witnesses, witnesses), |w| &w.name, witness);
    let priorities = |config: &Config, group: &Group| -> Vec<_> {
        let names = config.nodes.iter().map(|n| n.name.clone());
        names.zip(group.priorities.iter().copied()).collect()
    };
    named(
        &mut all,
        "group",
        (&old.groups, groups),
        |g| &g.name,
        |was, is, table| {
            table.group = Some(is.name.clone());
            table.prefix.clear();
            let before = priorities(old, was);
            for (node, priority) in priorities(new, is) {
                if let Some((_, before)) = before.iter().find(|(name, _)| *name == node) {
                    table.value(&format!("priority of {node}"), before, &priority);
                }
            }
            group(was, is, table);
        },
    );
    let mut table = Table { all: &mut all, group: None, prefix: "fencing ".into() };
    fencing(&old.fencing, fences, &mut table);
    named(&mut all, "check", (&old.checks, checks), |c| &c.name, check);
    named(&mut all, "hook", (&old.hooks, hooks), |h| &h.name, hook);
    let mut table = Table { all: &mut all, group: None, prefix: String::new() };
    match (&old.sessions, ends) {
        (Some(old), Some(new)) => sessions(old, new, &mut table),
        (old, new) => table.other("sessions", old, new),
    }
    match (&old.watchdog, resets) {
        (Some(old), Some(new)) => watchdog(old, new, &mut table),
        (old, new) => table.other("watchdog", old, new),
    }
    match (&old.http, listens) {
        (Some(old), Some(new)) => http(old, new, &mut table),
        (old, new) => table.other("http", old, new),
    }
    all
}

/// Compares tables with names: which were added, changed or removed, and whether their order
/// changed.
fn named<T>(
    all: &mut Vec<Change>,
    kind: &str,
    (old, new): (&[T], &[T]),
    name: impl Fn(&T) -> &String,
    compare: impl Fn(&T, &T, &mut Table<'_>),
) {
    let at = |list: &[T], wanted: &T| list.iter().position(|t| name(t) == name(wanted));
    for is in new {
        if let Some(was) = at(old, is).and_then(|ix| old.get(ix)) {
            let prefix = format!("{kind} {}: ", name(is));
            compare(was, is, &mut Table { all, group: None, prefix });
        } else {
            let text = format!("+ {kind} {}", name(is));
            all.push(Change { group: None, text });
        }
    }
    for was in old.iter().filter(|was| at(new, was).is_none()) {
        all.push(Change { group: None, text: format!("- {kind} {}", name(was)) });
    }
    let places: Vec<_> = old.iter().filter_map(|was| at(new, was)).collect();
    if !places.is_sorted() {
        all.push(Change { group: None, text: format!("the order of the {kind} tables changed") });
    }
}

fn node(old: &Node, new: &Node, table: &mut Table<'_>) {
    // The priority is compared in each group.
    let Node { name: _, address, address6, paths, priority: _, fence } = new;
    table.value("address", &old.address, address);
    table.other("address6", &old.address6, address6);
    table.other("paths", &old.paths, paths);
    table.other("fence", &old.fence, fence);
}

fn witness(old: &Witness, new: &Witness, table: &mut Table<'_>) {
    let Witness { name: _, address, paths } = new;
    table.value("address", &old.address, address);
    table.other("paths", &old.paths, paths);
}

fn group(old: &Group, new: &Group, table: &mut Table<'_>) {
    let Group {
        name: _,
        safety,
        vrid,
        version,
        interface,
        interval,
        priorities: _,
        preempt,
        preempt_delay,
        start_delay,
        checksum,
        transport,
        routers,
        password_file,
        addresses,
        announce,
        sync,
        spread,
        stickiness,
        recovery_delay,
        restore_limit,
        proxy: serves,
        routes,
        rules,
    } = new;
    table.value("safety", &old.safety.name(), &safety.name());
    table.value("vrid", &old.vrid, vrid);
    table.value("version", &old.version, version);
    table.other("interface", &old.interface, interface);
    table.value("interval", &old.interval, interval);
    table.value("preempt", &old.preempt, preempt);
    table.time("preempt-delay", old.preempt_delay, *preempt_delay);
    table.time("start-delay", old.start_delay, *start_delay);
    table.other("checksum", &old.checksum, checksum);
    table.other("transport or min-ttl", &old.transport, transport);
    table.other("routers", &old.routers, routers);
    table.other("password-file", &old.password_file, password_file);
    // The virtual router's link-local address is set by its own key.
    let local = |a: &&Address| a.derived;
    table.other(
        "link-local",
        &old.addresses.iter().find(local).map(|a| a.ip),
        &addresses.iter().find(local).map(|a| a.ip),
    );
    virtual_addresses(&old.addresses, addresses, table);
    let Announce { schedule, refresh } = announce;
    table.other("announce.schedule", &old.announce.schedule, schedule);
    table.other("announce.refresh", &old.announce.refresh, refresh);
    table.other("sync", &old.sync, sync);
    table.other("spread", &old.spread, spread);
    table.value("stickiness", &old.stickiness, stickiness);
    table.other("recovery-delay", &old.recovery_delay, recovery_delay);
    table.value("restore-limit", &old.restore_limit, restore_limit);
    match (&old.proxy, serves) {
        (Some(old), Some(new)) => proxy(old, new, table),
        (old, new) => table.other("proxy", old, new),
    }
    table.entries(&old.routes, routes, |r| format!("route {r}"));
    table.entries(&old.rules, rules, ToString::to_string);
}

/// Compares by lookup, because there can be tens of thousands of addresses, and the lease must be
/// renewed meanwhile.
fn virtual_addresses(old: &[Address], new: &[Address], table: &mut Table<'_>) {
    let by_ip = |all: &[Address]| -> BTreeMap<IpAddr, Address> {
        all.iter().filter(|a| !a.derived).map(|a| (a.ip, a.clone())).collect()
    };
    let (old, new) = (by_ip(old), by_ip(new));
    for (ip, address) in new.iter().filter(|(ip, a)| old.get(ip) != Some(a)) {
        table.push(&format!("+ address {ip}/{}", address.prefix));
    }
    for (ip, address) in old.iter().filter(|(ip, a)| new.get(ip) != Some(a)) {
        table.push(&format!("- address {ip}/{}", address.prefix));
    }
}

fn proxy(old: &Proxy, new: &Proxy, table: &mut Table<'_>) {
    let Proxy {
        what,
        run,
        config,
        start_timeout,
        stop_timeout,
        migration_threshold,
        failure_expiry,
    } = new;
    table.other("proxy.unit, proxy.command or proxy.user", &old.what, what);
    table.other("proxy.run", &old.run, run);
    table.other("proxy.config", &old.config, config);
    table.time("proxy.start-timeout", old.start_timeout, *start_timeout);
    table.time("proxy.stop-timeout", old.stop_timeout, *stop_timeout);
    table.value("proxy.migration-threshold", &old.migration_threshold, migration_threshold);
    table.time("proxy.failure-expiry", old.failure_expiry, *failure_expiry);
}

fn fencing(old: &Fencing, new: &Fencing, table: &mut Table<'_>) {
    let Fencing { when, action, wait, head_start, random_delay, startup_wait, limit, check } = new;
    table.other("when", &old.when, when);
    table.value("action", &old.action.name(), &action.name());
    table.time("wait", old.wait, *wait);
    table.time("head-start", old.head_start, *head_start);
    table.time("random-delay", old.random_delay, *random_delay);
    table.time("startup-wait", old.startup_wait, *startup_wait);
    table.value("limit", &old.limit, limit);
    table.other("check", &old.check, check);
}

fn check(old: &Check, new: &Check, table: &mut Table<'_>) {
    let Check {
        name: _,
        what,
        effect,
        interval,
        fast_interval,
        timeout,
        rise,
        fall,
        restart_proxy,
        groups,
    } = new;
    if old.what != *what {
        table.push(&format!("now checks that {}", what.describe()));
    }
    match (old.effect, *effect) {
        (Effect::Score(old), Effect::Score(new)) => table.value("weight", &old, &new),
        (old, new) => table.other("effect", &old, &new),
    }
    table.time("interval", old.interval, *interval);
    table.time("fast-interval", old.fast_interval, *fast_interval);
    table.time("timeout", old.timeout, *timeout);
    table.value("rise", &old.rise, rise);
    table.value("fall", &old.fall, fall);
    table.value("restart-proxy", &old.restart_proxy, restart_proxy);
    table.other("groups", &old.groups, groups);
}

fn hook(old: &Hook, new: &Hook, table: &mut Table<'_>) {
    let Hook { name: _, what, style, on, groups, timeout, recipient } = new;
    table.other("run, url, user or token-file", &old.what, what);
    table.other("style", &old.style, style);
    table.other("on", &old.on, on);
    table.other("groups", &old.groups, groups);
    table.time("timeout", old.timeout, *timeout);
    table.other("recipient", &old.recipient, recipient);
}

fn sessions(old: &Sessions, new: &Sessions, table: &mut Table<'_>) {
    let Sessions { servers, user, database, password_file, tls } = new;
    table.other("sessions.servers", &old.servers, servers);
    table.value("sessions.user", &old.user, user);
    table.value("sessions.database", &old.database, database);
    table.other("sessions.password-file", &old.password_file, password_file);
    table.other("sessions.tls or sessions.ca", &old.tls, tls);
}

fn http(old: &HttpServer, new: &HttpServer, table: &mut Table<'_>) {
    let HttpServer { port, address, keepalived_names } = new;
    table.value("http.port", &old.port, port);
    table.other("http.address", &old.address, address);
    table.value("http.keepalived-names", &old.keepalived_names, keepalived_names);
}

fn watchdog(old: &Watchdog, new: &Watchdog, table: &mut Table<'_>) {
    let Watchdog { device, timeout, reboot, fence } = new;
    table.other("watchdog.device", &old.device, device);
    table.time("watchdog.timeout", old.timeout, *timeout);
    table.value("watchdog.reboot", &old.reboot, reboot);
    table.value("watchdog.fence", &old.fence, fence);
}
