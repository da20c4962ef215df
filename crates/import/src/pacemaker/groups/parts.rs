//! Converts the primitives of a group: addresses, routes, services and pings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use vipd_formats::types::Family;

use crate::notes::Notes;
use crate::pacemaker::resources::{Kind, Primitive, Resource};
use crate::pacemaker::xml::{milliseconds, score};
use crate::plan::{Content, Names, Plan, Table, quoted, time};

/// Options of a resource that are used for its whole group, or not at all.
const KNOWN_META: &str = "clone-max clone-node-max globally-unique interleave is-managed notify ordered target-role description";

/// The most targets of `ping` that become checks.
const MAX_PINGS: usize = 16;

/// Collects what the groups have in common.
pub(super) struct Builder<'p> {
    pub(super) plan: &'p mut Plan,
    pub(super) checks: Vec<Table>,
    check_names: Names,
    vrids: BTreeSet<u8>,
    /// The units that are the proxy of a group.
    proxies: BTreeSet<String>,
}

fn unit<'a>(primitive: &'a Primitive<'_>) -> Option<&'a str> {
    if let Kind::Service(unit) = &primitive.kind { Some(unit) } else { None }
}

impl<'p> Builder<'p> {
    pub(super) fn new(plan: &'p mut Plan) -> Self {
        let (vrids, proxies) = (BTreeSet::new(), BTreeSet::new());
        Self { plan, checks: Vec::new(), check_names: Names::default(), vrids, proxies }
    }

    /// Gives a group its primitives, and the clones that it needs.
    pub(super) fn fill(
        &mut self,
        group: &mut Table,
        (own, clones): (&[&Primitive<'_>], &[&Resource<'_>]),
        notes: &mut Notes,
    ) {
        let of_kind =
            |kind: Kind| own.iter().copied().filter(move |primitive| primitive.kind == kind);
        let addresses: Vec<_> = of_kind(Kind::Address).map(|p| address(p, notes)).collect();
        // Other clusters on the link have other addresses, so this is likely to be free.
        let first = addresses
            .first()
            .and_then(|first| first.text("address")?.split('/').next()?.parse().ok());
        let last_byte = first.map_or(1, |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.octets()[3],
            IpAddr::V6(ip) => ip.octets()[15],
        });
        let vrid = (last_byte.max(1)..=255).chain(1..=255).find(|vrid| self.vrids.insert(*vrid));
        group.set_some("vrid", vrid);
        let routes = of_kind(Kind::Route).map(|p| route(p, notes)).collect();
        group.lists.extend([("addresses", addresses), ("routes", routes)]);
        let shared: Vec<_> = clones.iter().flat_map(|clone| &clone.primitives).collect();
        for primitive in own.iter().chain(&shared) {
            report(primitive, notes);
        }
        let last_address = own.iter().rposition(|p| p.kind == Kind::Address).unwrap_or(0);
        for service in own[..last_address].iter().filter(|p| unit(p).is_some()) {
            let text = "vipd adds the addresses first and then starts this service, so clients are \
                        refused while it starts";
            notes.changed(&service.at, format!("{}: {text}", service.id));
        }
        let active: Vec<_> = own.iter().copied().filter(|p| unit(p).is_some()).collect();
        if let Some(last) = active.last() {
            self.chain(&active, notes);
            self.proxy(group, last, true, notes);
        }
        for service in shared.into_iter().filter(|p| unit(p).is_some()) {
            let name = unit(service).unwrap_or_default();
            if group.get("proxy").is_none() && !self.proxies.contains(name) {
                self.proxy(group, service, false, notes);
            } else {
                self.add_check(group, service, ("unit", name));
                if !self.proxies.contains(name) {
                    self.enable(service, notes);
                }
            }
        }
    }

    fn proxy(
        &mut self,
        group: &mut Table,
        service: &Primitive<'_>,
        is_active: bool,
        notes: &mut Notes,
    ) {
        let name = unit(service).unwrap_or_default();
        self.proxies.insert(name.to_owned());
        let mut proxy = BTreeMap::from([("unit", toml::Value::from(name))]);
        if is_active {
            proxy.insert("run", "active".into());
        }
        for (operation, key) in [("start", "start-timeout"), ("stop", "stop-timeout")] {
            proxy.extend(
                service
                    .timeouts
                    .get(operation)
                    .map(|ms| (key, time((*ms).clamp(100, 3_600_000)).into())),
            );
        }
        // To Pacemaker, 0 means never. So does its default.
        let threshold =
            service.meta.get("migration-threshold").map(score).filter(|n| (1..=1000).contains(n));
        let threshold = if leaves_at_once(service) { Some(1) } else { threshold };
        proxy.insert("migration-threshold", threshold.unwrap_or(1000).into());
        let expiry =
            service.meta.get("failure-timeout").and_then(milliseconds).filter(|ms| *ms > 0);
        let expiry = expiry.or(threshold.map(|_| u64::MAX)).map(|ms| ms.clamp(1000, 86_400_000));
        proxy.extend(expiry.map(|ms| ("failure-expiry", time(ms).into())));
        if expiry == Some(86_400_000) {
            notes.changed(
                &service.at,
                format!("{}: vipd forgets a failure after a day", service.id),
            );
        }
        group.set("proxy", proxy);
    }

    /// A group has one proxy. So systemd starts and stops each service with the one after it.
    fn chain(&mut self, services: &[&Primitive<'_>], notes: &mut Notes) {
        let units: Vec<_> = services.iter().filter_map(|service| unit(service)).collect();
        for (pair, service) in units.windows(2).zip(&services[1..]) {
            let (before, name) = (pair[0], pair[1]);
            let text =
                format!("[Unit]\nBindsTo={before}\nAfter={before}\nPropagatesStopTo={before}\n");
            let file = format!("{}.conf", Names::default().like(name));
            let path = self.plan.add_file(&file, Content::ToInstall(text.into()));
            let target = quoted(&format!("/etc/systemd/system/{name}.d/vipd.conf"));
            self.plan.add_step(
                format!("On every host, let {name} start, fail and stop with {before}"),
                &[
                    &format!("install -D -m 644 {} {target}", quoted(&path)),
                    "systemctl daemon-reload",
                ],
            );
            let text = format!(
                "{}: vipd manages {before} through {name}, which needs systemd 249",
                service.id
            );
            notes.changed(&service.at, text);
        }
    }

    fn add_check(
        &mut self,
        group: &Table,
        of: &Primitive<'_>,
        (key, target): (&str, &str),
    ) -> &mut Table {
        let mut check = Table::new(&of.at, of.id);
        check.set("name", self.check_names.like(of.id));
        check.set(key, target);
        check.set("groups", Vec::from_iter(group.text("name")));
        self.checks.push_mut(check)
    }

    /// Converts `ocf:pacemaker:ping`. `is_mandatory` is whether a host without answers must not serve.
    pub(super) fn ping(
        &mut self,
        group: &Table,
        ping: &Primitive<'_>,
        is_mandatory: bool,
        notes: &mut Notes,
    ) {
        let mut parameters = ping.parameters.clone();
        let (_, list) = parameters.take("host_list", notes).unwrap_or_default();
        let wait = parameters.take("dampen", notes).and_then(|(_, value)| milliseconds(value));
        parameters.skip("attempts debug multiplier name pidfile timeout", notes);
        parameters.report_rest(ping.id, notes);
        let hosts: Vec<_> = list.split_whitespace().take(MAX_PINGS).collect();
        if list.split_whitespace().count() > MAX_PINGS {
            notes.changed(&ping.at, format!("{}: vipd pings only the first 16 targets", ping.id));
        }
        for host in &hosts {
            let check = self.add_check(group, ping, ("ping", host));
            check.set_some("effect", (hosts.len() > 1 || !is_mandatory).then_some("score"));
            check.set("fast-interval", "1s");
            check.set("timeout", "1s");
            check.set(
                "fall",
                u32::try_from(wait.unwrap_or(5000) / 2000).unwrap_or(100).clamp(2, 100),
            );
        }
        let text = "vipd prefers the host that reaches most targets. If no host reaches any, the address stays";
        notes.changed(&ping.at, format!("{}: {text}", ping.id));
    }

    fn enable(&mut self, service: &Primitive<'_>, notes: &mut Notes) {
        let name = unit(service).unwrap_or_default();
        let command = format!("systemctl enable --now {}", quoted(name));
        self.plan.add_step(
            format!("On every host, after Pacemaker has stopped, start {name}"),
            &[&command],
        );
        notes.changed(
            &service.at,
            format!(
                "{}: systemd runs {name} on every host, and vipd does not restart it",
                service.id
            ),
        );
    }

    /// Reports a resource that no address depends on.
    pub(super) fn without_address(&mut self, resource: &Resource<'_>, notes: &mut Notes) {
        let is_idle =
            |primitive: &Primitive<'_>| [Kind::Ping, Kind::NotNeeded].contains(&primitive.kind);
        if resource.primitives.iter().all(is_idle) && !resource.is_special {
            return notes.not_needed(&resource.at, resource.id);
        }
        match resource.obstacle() {
            None if resource.is_clone => {
                resource
                    .primitives
                    .iter()
                    .filter(|p| unit(p).is_some())
                    .for_each(|p| self.enable(p, notes));
            }
            why => {
                let why = why.unwrap_or_else(|| {
                    "vipd runs a service on one host only beside an address".to_owned()
                });
                notes.block_left_out(
                    &resource.at,
                    format!("{} must stay in Pacemaker: {why}", resource.id),
                );
            }
        }
    }
}

/// Whether Pacemaker moved a resource at its first failure.
fn leaves_at_once(primitive: &Primitive<'_>) -> bool {
    primitive.on_fail.as_ref().is_some_and(|(_, action)| ["standby", "fence"].contains(action))
}

fn report_on_fail(primitive: &Primitive<'_>, notes: &mut Notes) {
    let Some((at, action)) = &primitive.on_fail else { return };
    let instead = match (*action, unit(primitive)) {
        ("restart", _) => return notes.converted(at, "on-fail"),
        (_, None) => {
            "vipd restores an address or a route that is missing, and moves the group if it cannot"
        }
        (_, Some(_)) if leaves_at_once(primitive) => {
            "the first failure of a group's proxy moves the address, but vipd neither fences the host \
             nor puts it into standby"
        }
        (_, Some(_)) => {
            "vipd restarts a failed proxy, and moves the address after `migration-threshold` failures"
        }
    };
    notes.changed(at, format!("{}: on-fail={action}: {instead}", primitive.id));
}

/// Reports the options of a primitive, and the parameters of a service.
fn report(primitive: &Primitive<'_>, notes: &mut Notes) {
    let Primitive { id, at, class, agent, .. } = primitive;
    let mut meta = primitive.meta.clone();
    meta.skip(KNOWN_META, notes);
    for name in ["resource-stickiness", "migration-threshold", "failure-timeout"] {
        meta.take(name, notes);
    }
    meta.report_rest(id, notes);
    report_on_fail(primitive, notes);
    match unit(primitive) {
        Some(name) if *class != "systemd" => {
            let text = format!(
                "{id}: vipd runs {name} instead of {class}:{agent}. Check that this unit exists, and has the same configuration"
            );
            notes.changed(at, text);
            primitive.parameters.report_rest(id, notes);
        }
        Some(_) => notes.converted(at, "systemd"),
        None if primitive.kind == Kind::NotNeeded => notes.not_needed(at, agent),
        None => notes.converted(at, agent),
    }
}

fn address(primitive: &Primitive<'_>, notes: &mut Notes) -> Table {
    let mut parameters = primitive.parameters.clone();
    let mut take = |name| {
        parameters.take(name, notes).map(|(_, value)| value).filter(|value| !value.is_empty())
    };
    let ip = take("ip").or_else(|| take("ipv6addr")).unwrap_or_default();
    // Without a length, the agent takes that of the host's own network. There vipd needs none.
    let bits = ip.parse().map_or(32, |ip| Family::of(ip).bits()).to_string();
    let length = take("cidr_netmask").or_else(|| take("netmask")).map_or(bits, |mask| {
        mask.parse::<Ipv4Addr>()
            .map_or(mask.to_owned(), |mask| mask.to_bits().count_ones().to_string())
    });
    let (nic, label) = (take("nic"), take("iflabel"));
    let mut table = Table::new(&primitive.at, primitive.id);
    table.set("address", format!("{ip}/{length}"));
    table.set_some("interface", nic.and_then(|nic| nic.split(':').next()));
    let label = nic.zip(label).map(|(nic, label)| format!("{nic}:{label}"));
    table.set_some("label", label.or(nic.filter(|nic| nic.contains(':')).map(str::to_owned)));
    if nic.is_none() && primitive.parameters.get("iflabel").is_some() {
        notes.changed(
            &primitive.at,
            format!("{}: without `nic`, vipd gives the address no label", primitive.id),
        );
    }
    parameters.skip("arp_bg arp_count arp_count_refresh arp_interval arp_sender broadcast flush_routes nodad run_arping send_arp_opts", notes);
    parameters.report_rest(primitive.id, notes);
    table
}

fn route(primitive: &Primitive<'_>, notes: &mut Notes) -> Table {
    let (mut parameters, mut table) =
        (primitive.parameters.clone(), Table::new(&primitive.at, primitive.id));
    for (name, key) in [
        ("destination", "to"),
        ("gateway", "via"),
        ("device", "interface"),
        ("source", "source"),
        ("table", "table"),
    ] {
        let value =
            parameters.take(name, notes).map(|(_, value)| value).filter(|value| !value.is_empty());
        table.set_some(
            key,
            value.map(|value| value.parse::<u32>().map_or(toml::Value::from(value), Into::into)),
        );
    }
    parameters.skip("family", notes);
    parameters.report_rest(primitive.id, notes);
    table
}
