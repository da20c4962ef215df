//! Finds what has changed since the migration, so that keepalived would serve beside vipd, or not at all.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_formats::config::{Config, Effect, Group, Node, Run, Transport};
use vipd_import::shell::effects::Commands;

use crate::ctl::doctor::scripts::read_script;
use crate::ctl::doctor::service::Service;
use crate::ctl::init::watch;
use crate::ctl::peers::{Peers, Port};

use super::record::Record;
use super::units::{State, Unit};

const ALL_AT_ONCE: &str =
    "stop vipd on all hosts, and then repeat this command on each with --force";

/// The two files that an undo compares, on the host with this name.
pub(super) struct Files<'a> {
    /// The result of the migration, which says what keepalived does.
    pub(super) converted: &'a Config,
    pub(super) installed: &'a Config,
    pub(super) host: &'a str,
}

impl Files<'_> {
    /// Each obstacle, with the way to remove it.
    pub(super) async fn obstacles(&self, record: &Record, is_vipd_running: bool) -> Vec<String> {
        let mut found = self.of_hosts();
        found.extend(self.of_addresses());
        found.extend(self.of_proxies(record).await);
        found.extend(self.of_ipv6().await);

        if self.installed.needs_lease() && !is_vipd_running {
            found.push(
                "The hosts use a lease, and keepalived would serve beside its holder. vipd does not run \
                 here, so this host cannot end the lease. Run this command first on a host where vipd runs, \
                 or stop vipd on all hosts. Then repeat it here with --force"
                    .to_owned(),
            );
        }
        found
    }

    /// The failures that would move nothing while this host runs keepalived, and others still run vipd.
    pub(super) fn risks_beside_vipd(&self) -> Vec<String> {
        let Self { converted, installed, host } = self;
        let own = converted.on_host(host);

        let mut found = Vec::new();
        for was in &own.groups {
            let Some(is) = installed.groups.iter().find(|is| is.name == was.name) else { continue };
            let name = &was.name;
            let has_weight =
                own.checks_of(name).any(|check| matches!(check.effect, Effect::Score(_)));
            let only_gives_way = is.proxy.is_some()
                || installed.checks_of(name).any(|check| check.effect == Effect::Disqualify);

            if was.preempt && !is.preempt && has_weight {
                found.push(format!(
                    "`preempt` was removed from {name}, so vipd may not replace a keepalived whose script \
                     fails and only lowers its priority. Take the other hosts back soon, or put \
                     `preempt = true` back with `vipctl edit` on one of them"
                ));
            } else if !was.preempt && only_gives_way {
                found.push(format!(
                    "if keepalived has `nopreempt` for {name}, it does not replace a vipd whose check or \
                     proxy fails. Take the other hosts back soon"
                ));
            } else if !was.preempt_delay.is_zero() && only_gives_way {
                found.push(format!(
                    "keepalived replaces a vipd whose check or proxy fails only after the `preempt_delay` of \
                     {name}. Take the other hosts back soon"
                ));
            }
        }
        found
    }

    /// The groups that keepalived on this host takes from a healthy holder.
    pub(super) fn preferred_groups(&self) -> Vec<&Group> {
        let Some(me) = self.converted.find_node(self.host) else { return Vec::new() };
        let is_preferred = |group: &&Group| {
            let rivals = group.priorities.iter().filter(|other| **other >= group.priorities[me]);
            group.preempt && rivals.count() == 1
        };
        self.converted.groups.iter().filter(is_preferred).collect()
    }

    /// The other hosts that run vipd, or may do so.
    pub(super) async fn others_with_vipd(&self) -> Vec<String> {
        let peers = Peers::ask(self.installed, self.host).await;
        let others = [peers.with(Port::Open), peers.with(Port::Unreachable)].concat();
        others.into_iter().map(str::to_owned).collect()
    }

    fn of_hosts(&self) -> Vec<String> {
        let Self { converted, installed, host } = self;
        let routers = converted.groups.iter().flat_map(|group| &group.routers);
        let nodes = converted.nodes.iter().map(|node| node.address);
        let known: Vec<IpAddr> = nodes.chain(routers.map(|router| router.address)).collect();
        let has_unicast =
            converted.groups.iter().any(|group| group.transport != Transport::Multicast);

        let mut found = Vec::new();
        for Node { name, address, .. } in
            installed.nodes.iter().filter(|node| !known.contains(&node.address))
        {
            if converted.node_ix(name).is_none() {
                found.push(format!(
                    "{name} has joined since the migration, so it has no keepalived, and could serve beside \
                     the others. First run `vipctl node remove {name}`"
                ));
            } else if has_unicast {
                found.push(format!(
                    "{name} now has the address {address}, to which keepalived sends no adverts, so two hosts \
                     would serve. Correct `unicast_peer` in keepalived's files, {ALL_AT_ONCE}"
                ));
            }
        }

        let own = converted.find_node(host).map(|ix| &converted.nodes[ix]);
        let is_in_file = |own: &Node| {
            installed.nodes.iter().any(|node| node.name == own.name || node.address == own.address)
        };
        if has_unicast && own.is_some_and(|own| !is_in_file(own)) {
            found.push(format!(
                "This host was removed from the cluster, so vipd sends it no adverts, and two hosts would \
                 serve. To go back, {ALL_AT_ONCE}"
            ));
        }
        found
    }

    fn of_addresses(&self) -> Vec<String> {
        let Self { converted, installed, .. } = self;
        let ips = |group: &Group| group.addresses.iter().map(|a| a.ip).collect::<Vec<_>>();
        let is_changed = |was: &&Group| {
            let mut same = installed.groups.iter().filter(|is| ips(is) == ips(was));
            same.all(|is| was.ignores_adverts_of(is))
        };

        let mut found = Vec::new();
        for Group { name, .. } in converted.groups.iter().filter(is_changed) {
            found.push(format!(
                "The addresses or the adverts of {name} have changed since the migration, so keepalived would \
                 serve beside vipd. Take that change back with `vipctl edit`. Or make it in keepalived's \
                 files, too, {ALL_AT_ONCE}"
            ));
        }
        if !found.is_empty() {
            return found;
        }

        let known = converted.written_addresses();
        for ip in installed.written_addresses().difference(&known) {
            found.push(format!(
                "{ip} was added since the migration, so keepalived would not serve it. Remove its group with \
                 `vipctl edit`. Or add it to keepalived's files, {ALL_AT_ONCE}"
            ));
        }
        found
    }

    /// The proxies that would not run with keepalived.
    async fn of_proxies(&self, record: &Record) -> Vec<String> {
        let old = self.converted.on_host(self.host);
        let scripts = Commands::of_file(&old, read_script);
        let original = Commands::of_file(&old, |path| record.script(self.host, path));

        let (mut found, mut units) = (Vec::new(), BTreeMap::new());
        for group in &self.installed.groups {
            let Some(proxy) = &group.proxy else { continue };
            let Some(unit) = proxy.unit() else {
                found.push(format!(
                    "The proxy of {} is a `command`, which ends with vipd, so clients would be refused. \
                     First let it run as a unit, and name that in `proxy`",
                    group.name
                ));
                continue;
            };

            units.insert(unit.to_owned(), proxy.run);
        }

        // The scripts may have been edited before the file got its `proxy`.
        for Service { unit, .. } in watch::installed().await {
            if original.iter().any(|script| script.starts(&unit)) {
                units.entry(unit).or_insert(Run::Always);
            }
        }

        let mut paths = scripts.iter().flat_map(Commands::scripts);
        let are_as_recorded = paths.all(|path| read_script(path) == record.script(self.host, path));
        for (name, run) in units {
            // A test that cannot run has not failed.
            let Ok(unit) = Unit::read(&name).await else { continue };
            // A script that has been deleted is not among the paths.
            let may_have_lost_start =
                !are_as_recorded || original.iter().any(|script| script.starts(&name));
            found.extend(without_starter(&name, run, &unit, &scripts, may_have_lost_start));
        }
        found
    }

    /// keepalived drops adverts with a link-local address that its own file lacks.
    async fn of_ipv6(&self) -> Option<String> {
        let differs = |group: &&Group| {
            let mut ipv6 = group.addresses.iter().filter(|a| a.advertise && a.ip.is_ipv6());
            ipv6.clone().any(|a| a.derived) && ipv6.any(|a| !a.derived)
        };
        let group = self.converted.groups.iter().find(differs)?;

        let others = self.others_with_vipd().await;
        (!others.is_empty()).then(|| {
            format!(
                "keepalived would ignore the IPv6 adverts that vipd on {} sends for {}, so two hosts would \
                 serve. Stop vipd on all other hosts, and then repeat this command with --force, first here \
                 and then there",
                others.join(" and "),
                group.name
            )
        })
    }
}

/// Why a unit would not run when keepalived, with these scripts, makes this host the holder.
fn without_starter(
    unit: &str,
    run: Run,
    state: &Unit,
    scripts: &[Commands],
    may_have_lost_start: bool,
) -> Option<String> {
    const PUT_BACK: &str = "Put the command that starts it back into keepalived's notify script";
    if scripts.iter().any(|script| script.starts(unit)) {
        return None;
    }

    if may_have_lost_start && scripts.iter().any(|script| script.stops(unit)) {
        Some(format!(
            "keepalived's scripts stop {unit}, but none seems to start it, so clients would be refused. \
             {PUT_BACK}"
        ))
    } else if run == Run::Active {
        Some(format!(
            "vipd stops {unit} when it leaves, and none of keepalived's scripts seems to start it, so clients \
             would be refused. {PUT_BACK}. If it never had one, remove `run = \"active\"` with `vipctl edit`, \
             and run `systemctl enable {unit}` on every host"
        ))
    } else if state.is_disabled || state.state == State::Stopped {
        Some(format!(
            "Nothing would start {unit}, so clients would be refused, at the latest after the next boot. Run \
             `systemctl enable --now {unit}`"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIR: &str = "cluster = { name = 'lb' }
        [[node]]\nname = 'lb1'\naddress = '192.0.2.1'
        [[node]]\nname = 'lb2'\naddress = '192.0.2.2'
        [[group]]\nname = 'web'\nvrid = 85\nsafety = 'vrrp'\naddresses = ['192.0.2.85/24']\n";
    const UNICAST: &str = "transport = 'unicast'\n";
    const THIRD: &str = "[[node]]\nname = 'lb3'\naddress = '192.0.2.3'\n";

    fn obstacles(converted: &str, installed: &str) -> String {
        let parse = |text| vipd_formats::config::parse(text).unwrap().0;
        let files =
            Files { converted: &parse(converted), installed: &parse(installed), host: "lb2" };
        [files.of_hosts(), files.of_addresses()].concat().join("\n")
    }

    #[test]
    fn a_host_or_an_address_that_keepalived_does_not_know_is_an_obstacle() {
        let unicast = format!("{PAIR}{UNICAST}");
        let further =
            "[[group]]\nname = 'mail'\nvrid = 86\nsafety = 'vrrp'\naddresses = ['192.0.2.86/24']";
        for (converted, installed, expected) in [
            (&*unicast, format!("{unicast}{THIRD}"), "`vipctl node remove lb3`"),
            (&unicast, unicast.replace("2.1'", "2.9'"), "lb1 now has the address 192.0.2.9"),
            (
                &format!("{unicast}{THIRD}"),
                unicast.replace("lb2", "lb3").replace("2.2'", "2.3'"),
                "was removed",
            ),
            (PAIR, format!("{PAIR}{further}"), "192.0.2.86 was added"),
            (PAIR, PAIR.replace("vrid = 85", "vrid = 86"), "adverts of web have changed"),
        ] {
            let found = obstacles(converted, &installed);
            assert!(found.contains(expected) && found.lines().count() == 1, "{expected}: {found}");
        }
    }

    #[test]
    fn only_a_failure_that_would_move_nothing_half_way_back_is_named() {
        const PREEMPT: &str = "preempt = true\n";
        const CHECK: &str = "[[check]]\nrun = ['/bin/true']\n";
        let weighted = format!("{CHECK}effect = 'score'\nweight = 2\n");
        let required = format!("{CHECK}effect = 'require'\n");

        for (converted, installed, expected) in [
            (format!("{PREEMPT}{weighted}"), String::new(), Some("`preempt` was removed from web")),
            (format!("{PREEMPT}{weighted}"), PREEMPT.to_owned(), None),
            (format!("{PREEMPT}{required}"), String::new(), None),
            (CHECK.to_owned(), CHECK.to_owned(), Some("`nopreempt` for web")),
            (
                format!("{PREEMPT}preempt-delay = '30s'\n"),
                CHECK.to_owned(),
                Some("`preempt_delay`"),
            ),
            (required.clone(), required.clone(), None),
        ] {
            let parse = |more| vipd_formats::config::parse(&format!("{PAIR}{more}")).unwrap().0;
            let files =
                Files { converted: &parse(&converted), installed: &parse(&installed), host: "lb2" };
            let found = files.risks_beside_vipd().concat();
            assert!(
                expected.map_or(found.is_empty(), |part| found.contains(part)),
                "{converted}: {found}"
            );
        }
    }

    #[test]
    fn a_stop_without_a_start_is_an_obstacle_only_if_a_script_has_changed() {
        let hook = "[[hook]]\nrun = ['/usr/bin/systemctl', 'stop', 'haproxy']\non = ['stop']\n";
        let (config, _) = vipd_formats::config::parse(&format!("{PAIR}{hook}")).unwrap();
        let (scripts, mut unit) = (Commands::of_file(&config, |_| None), Unit::default());
        unit.state = State::Running;

        let is_refused = |changed| {
            without_starter("haproxy.service", Run::Always, &unit, &scripts, changed).is_some()
        };
        assert_eq!([true, false].map(is_refused), [true, false]);
    }

    #[test]
    fn changes_that_do_not_concern_keepalived_are_no_obstacle() {
        let unicast = format!("{PAIR}{UNICAST}");
        for (converted, installed) in [
            (PAIR, PAIR.replace("2.1'", "2.9'")),
            (PAIR, format!("{PAIR}preempt = true\n")),
            (&unicast, unicast.replace("lb2", "web2")),
            (&format!("{unicast}{THIRD}"), unicast.clone()),
            (
                &format!("{unicast}routers = [{{ address = '192.0.2.3' }}]\n"),
                format!("{unicast}{THIRD}"),
            ),
        ] {
            assert_eq!(obstacles(converted, &installed), "", "{installed}");
        }
    }
}
