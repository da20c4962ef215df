//! What is left to do after `--finish`: the lines that `vipctl init` would have written, and the checks
//! and hooks that they replace.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::config::{
    Check, Config, Effect, Group, Hook, On, Probe, Product, Proxy, ProxyKind, Run,
};
use vipd_import::shell::effects::Commands;

use crate::ctl::doctor::new_checks::NewChecks;
use crate::ctl::doctor::proposals::propose;
use crate::ctl::doctor::scripts::{against_drain, read_script};
use crate::ctl::doctor::service::Service;
use crate::ctl::init::GRACEFUL;
use crate::ctl::init::watch::{blind_spots, candidates, installed, proxy_line};
use crate::preflight::Diagnosis;

use super::units::Unit;

/// A group without a `proxy`, and the service of this host that its clients reach.
struct Served<'a> {
    group: &'a Group,
    service: &'a Service,
    address: IpAddr,
    run: Run,
}

impl Served<'_> {
    fn unit(&self) -> &str {
        &self.service.unit
    }
}

/// The checks and hooks that do what vipd will do.
#[derive(Default)]
struct Replaced {
    /// The names of those that can go.
    checks: Vec<String>,
    hooks: Vec<String>,
    /// A line for each of them.
    deletions: Vec<String>,
    /// A line for each script that must be read or edited.
    edits: Vec<String>,
    /// Whether a hook starts or stops a proxy, which then may not run on a backup.
    has_managed_proxy: bool,
    /// The units whose program a script starts without systemd.
    started_outside: BTreeSet<String>,
}

/// The text for the user, which is empty if nothing is left to do.
pub(super) async fn advice(config: &Config) -> String {
    let services = installed().await;
    let served = served_groups(config, &services);
    let replaced = replaced(config, &served);
    let future = future_file(config, &served, &replaced);

    let mut out = String::new();
    if !served.is_empty() {
        out += &steps(config, &future, &served, &replaced).await;
    }

    let unserved: Vec<_> =
        future.groups.iter().filter(|group| !has_proxy(&future, group)).collect();
    if !unserved.is_empty() {
        let names: Vec<_> = unserved.iter().map(|group| group.name.as_str()).collect();
        let _ = writeln!(
            out,
            "\nNo proxy for {} was found on this host, so vipd restarts none, and only your own checks \
             would notice a failure. proxies.md shows how to add one.",
            names.join(" and ")
        );
    }
    out + &remaining_cuts(&future, &served)
}

/// The tables of the `progress` checks that the file can get as it is, without a `proxy`.
pub(super) async fn checks_for_hang(config: &Config) -> Vec<String> {
    let services = installed().await;
    let mut checks = NewChecks::for_file(config);
    for one in served_groups(config, &services) {
        let is_wanted = depends_on_service(config, &one) && !notices_hang(config, one.group);
        if is_wanted && runs_throughout(config, &one).await {
            let mut proposals = propose(one.service, one.address).await;
            proposals.retain(|check| matches!(check.probe, Probe::Progress(_)));
            checks.add(one.group, proposals);
        }
    }
    checks.tables()
}

/// A proxy that binds all addresses also listens on those of a group whose clients never use it. So among
/// several groups, only a check of the service shows that.
fn depends_on_service(config: &Config, one: &Served<'_>) -> bool {
    let is_of_service = |check: &Check| {
        let commands = Commands::of_check(check, read_script);
        watches(check, one.unit()) || commands.looks_for(one.unit()) || commands.manages(one.unit())
    };
    config.groups.len() == 1 || config.checks_of(&one.group.name).any(is_of_service)
}

fn watches(check: &Check, unit: &str) -> bool {
    matches!(&check.what, Probe::Unit(watched) if watched == unit)
}

fn notices_hang(config: &Config, group: &Group) -> bool {
    let mut counting = config.checks_of(&group.name).filter(|check| check.effect != Effect::Warn);
    counting.any(|check| matches!(check.what, Probe::Progress(_)))
}

/// Whether a service runs whatever the role of its host is. Otherwise its check would fail on a backup, or
/// just after each takeover.
async fn runs_throughout(config: &Config, one: &Served<'_>) -> bool {
    let unit = one.unit();
    let is_disabled = Unit::read(unit).await.is_ok_and(|unit| unit.is_disabled);
    let mut hooks = config.hooks.iter().map(|hook| Commands::of_hook(hook, read_script));
    let follows_role = hooks
        .any(|hook| hook.stops(unit) || hook.restarts(unit) || (is_disabled && hook.starts(unit)));

    one.run == Run::Always && one.service.is_running && !follows_role
}

fn has_proxy(config: &Config, group: &Group) -> bool {
    config.kept_together(group).any(|partner| partner.proxy.is_some())
}

fn served_groups<'a>(config: &'a Config, services: &'a [Service]) -> Vec<Served<'a>> {
    let hooks: Vec<_> =
        config.hooks.iter().map(|hook| Commands::of_hook(hook, read_script)).collect();
    let checks: Vec<_> =
        config.checks.iter().map(|check| Commands::of_check(check, read_script)).collect();
    // On a backup, a notify script may have stopped the service. A check may have started it outside its unit.
    let is_started = |service: &Service| {
        hooks.iter().any(|hook| hook.starts(&service.unit))
            || checks.iter().any(|check| check.starts_outside(&service.unit))
    };

    let mut all: Vec<Served<'_>> = Vec::new();
    for group in config.groups.iter().filter(|group| group.proxy.is_none()) {
        let mut addresses = group.addresses.iter().filter(|address| !address.derived);
        let found = addresses.find_map(|address| {
            let address = address.ip;
            let is_reached = |service: &&Service| {
                let is_used =
                    (service.is_running && service.has_clients(address)) || is_started(service);
                is_used && service.why_unreachable(address).is_none()
            };
            let reached: Vec<_> = services.iter().filter(is_reached).collect();
            let best = candidates(reached.iter().copied(), address);
            // `init` passes over a service that does not run.
            let choice = if best.is_empty() { reached } else { best };
            let [service] = *choice.as_slice() else { return None };
            let is_exclusive = service.needs(address) || may_need_one_host(config, &service.unit);
            let run = if is_exclusive { Run::Active } else { Run::Always };
            Some(Served { group, service, address, run })
        });

        all.extend(found.filter(|new| !would_conflict(config, &all, new)));
    }
    all
}

/// Whether notify scripts keep a service off the backups, and may have a reason. A proxy can run on every
/// host, but a server of DHCP, for example, cannot.
fn may_need_one_host(config: &Config, unit: &str) -> bool {
    let is_no_proxy =
        matches!(Product::named(unit), Product::Dns | Product::Database | Product::Unknown);
    let mut of_backup = config.hooks.iter().filter(|hook| hook.is_own_script_for(&[On::Backup]));
    is_no_proxy && of_backup.any(|hook| Commands::of_hook(hook, read_script).stops(unit))
}

/// A unit that runs only on a holder can belong to only one group.
fn would_conflict(config: &Config, earlier: &[Served<'_>], new: &Served<'_>) -> bool {
    let written = config.groups.iter().filter_map(|group| group.proxy.as_ref());
    let written = written.filter(|proxy| proxy.unit() == Some(new.unit())).map(|proxy| proxy.run);
    let planned = earlier.iter().filter(|other| other.unit() == new.unit()).map(|one| one.run);
    written.chain(planned).any(|run| run == Run::Active || new.run == Run::Active)
}

fn replaced(config: &Config, served: &[Served<'_>]) -> Replaced {
    let units: BTreeSet<_> = served.iter().map(Served::unit).collect();
    let mut found = Replaced::default();
    for check in &config.checks {
        // A group that gets no proxy still needs its check.
        let is_covered = |unit: &str| {
            let mut groups = config.groups.iter().filter(|group| check.is_about(&group.name));
            groups.all(|group| gets_unit(config, served, group, unit))
        };
        for unit in units.iter().filter(|unit| is_covered(unit)) {
            found.add_check(check, unit);
        }
    }

    let is_notify_script =
        |hook: &&Hook| hook.is_own_script_for(&[On::Active, On::Backup, On::Fault, On::Stop]);
    for hook in config.hooks.iter().filter(is_notify_script) {
        found.add_hook(hook, &units, edits_come_last(served));
    }

    let scripts = Commands::of_file(config, read_script);
    let outside = units.iter().filter(|unit| scripts.iter().any(|one| one.starts_outside(unit)));
    found.started_outside = outside.map(|unit| (*unit).to_owned()).collect();
    found
}

/// Until the new file is in force, only the scripts start a proxy that runs only on the holder.
fn edits_come_last(served: &[Served<'_>]) -> bool {
    served.iter().any(|one| one.run == Run::Active)
}

/// Whether the group, or one that moves with it, has this unit as its proxy or gets it.
fn gets_unit(config: &Config, served: &[Served<'_>], group: &Group, unit: &str) -> bool {
    config.kept_together(group).any(|partner| {
        partner.proxy.as_ref().and_then(Proxy::unit) == Some(unit)
            || served.iter().any(|one| one.group.name == partner.name && one.unit() == unit)
    })
}

impl Replaced {
    fn add_check(&mut self, check: &Check, unit: &str) {
        let (name, commands) = (&check.name, Commands::of_check(check, read_script));
        let is_of_unit = watches(check, unit);

        if is_of_unit || commands.looks_for(unit) {
            let is_all = is_of_unit || commands.is_only_about(unit);
            let caution = if is_all { "" } else { ". Keep it if it also tests something else" };
            self.deletions
                .push(format!("the check {name}, which looks for the process of {unit}{caution}"));
            self.checks.push(name.clone());
        }
        if commands.manages(unit) {
            let place = commands.place().unwrap_or("the command");
            self.edits.push(format!("{place} of the check {name} starts or stops {unit}"));
        }
    }

    fn add_hook(&mut self, hook: &Hook, units: &BTreeSet<&str>, edits_come_last: bool) {
        let (name, commands) = (&hook.name, Commands::of_hook(hook, read_script));
        let place = format!("{} of the hook {name}", commands.place().unwrap_or("the command"));
        let is_of_package = hook.what.target().starts_with("/usr/lib/vipd/");

        let managed = units.iter().find(|unit| commands.manages(unit));
        self.has_managed_proxy |= managed.is_some();
        match managed {
            Some(unit) if commands.is_only_about(unit) => {
                self.deletions.push(format!("the hook {name}, which starts or stops {unit}"));
                self.hooks.push(name.clone());
            }
            Some(unit) if edits_come_last => {
                let script = commands.place().unwrap_or("its command");
                self.deletions.push(format!(
                    "the hook {name}, if {script} does nothing but start or stop {unit}"
                ));
                self.edits.push(format!(
                    "{place} starts or stops {unit}, unless you have deleted that hook"
                ));
            }
            Some(unit) => self.edits.push(format!(
                "{place} starts or stops {unit}. If it does nothing else, delete that hook instead"
            )),
            None if is_of_package => {}
            None => self.edits.push(format!("{place} seems to have none, but read it to be sure")),
        }
    }
}

/// The file as the steps leave it, as far as that decides about `graceful`.
fn future_file(config: &Config, served: &[Served<'_>], replaced: &Replaced) -> Config {
    let mut future = config.clone();
    future.checks.retain(|check| !replaced.checks.contains(&check.name));
    future.hooks.retain(|hook| !replaced.hooks.contains(&hook.name));
    for group in &mut future.groups {
        let Some(one) = served.iter().find(|one| one.group.name == group.name) else { continue };
        group.proxy = Some(Proxy {
            what: ProxyKind::Unit(one.unit().to_owned()),
            run: one.run,
            config: None,
            start_timeout: Duration::ZERO,
            stop_timeout: Duration::ZERO,
            migration_threshold: 1,
            failure_expiry: Duration::ZERO,
        });
    }
    future
}

/// Whether the steps give a group `graceful`. That has an effect only if its partners have it, too.
fn gets_graceful(future: &Config, served: &[Served<'_>], name: &str) -> bool {
    let Some(group) = future.groups.iter().find(|group| group.name == name) else { return false };
    let is_served = |group: &Group| served.iter().any(|one| one.group.name == group.name);
    let will_drain = |group: &Group| {
        !group.graceful.is_zero() || (is_served(group) && future.should_drain(group))
    };
    group.graceful.is_zero() && future.kept_together(group).all(will_drain)
}

async fn steps(
    config: &Config,
    future: &Config,
    served: &[Served<'_>],
    replaced: &Replaced,
) -> String {
    let mut steps = vec!["Run `sudo vipctl edit`.".to_owned()];
    let (mut checks, mut remarks) = (NewChecks::for_file(config), BTreeSet::new());
    for one in served {
        let mut lines = vec![proxy_line(one.service, one.run)];
        if gets_graceful(future, served, &one.group.name) {
            lines.push(GRACEFUL.to_owned());
        }
        let place = format!("In its [[group]] {0}, add below `name = \"{0}\"`:", one.group.name);
        steps.push(with_lines(&place, &lines.join("\n")));

        let proposals = propose(one.service, one.address).await;
        if one.run == Run::Active && !one.service.needs(one.address) {
            remarks.insert(format!(
                "Your scripts seem to stop {0} on a backup, so these steps run it only on the holder. If it may \
                 run on every host, leave `run = \"active\"` out, and enable {0} instead of disabling it.",
                one.unit()
            ));
        }
        if gets_graceful(future, served, &one.group.name) {
            for Diagnosis { text, fix, .. } in against_drain(future, one.group) {
                remarks.insert(format!("note: {text}, unless you {}.", fix.unwrap_or_default()));
            }
        }
        remarks.extend(blind_spots(one.service, one.address, &proposals));
        checks.add(one.group, proposals);
    }

    let tables = checks.tables();
    if !tables.is_empty() {
        steps.push(with_lines("Add at its end:", &tables.join("\n\n")));
    }
    if !replaced.deletions.is_empty() {
        steps.push(with_list("Delete from it what these lines replace:", &replaced.deletions));
    }
    steps.push("Save the file, leave the editor, and confirm the change.".to_owned());
    let steps =
        unit_steps(served, replaced).await.into_iter().chain(around_edit(steps, served, replaced));

    let units: BTreeSet<_> = served.iter().map(Served::unit).collect();
    let is_blind = served.iter().any(|one| !notices_hang(config, one.group));
    let hang = if is_blind { ", and only your own checks would notice a hang" } else { "" };
    let mut out = format!(
        "\nvipd does not restart {}{hang}. These steps change \
         that. The change of the file cuts the connections, and a pair serves nobody for up to 4 s, so do them all at a quiet \
         time. Leave out a group whose clients do not use the proxy.\n\n",
        Vec::from_iter(units).join(" and ")
    );
    out.extend((1..).zip(steps).map(|(number, step)| format!("{number}. {step}\n")));
    out.extend(remarks.iter().map(|remark| format!("\n{remark}\n")));
    out
}

/// The scripts and the new file, in an order that never leaves a holder without its proxy.
fn around_edit(mut steps: Vec<String>, served: &[Served<'_>], replaced: &Replaced) -> Vec<String> {
    const EDIT: &str = "On every host, take the commands that start, stop or restart the proxy out of your \
                        scripts, or they work against vipd. Keep a copy, because keepalived needs them if you \
                        go back:";

    let mut edits = Vec::new();
    if !replaced.edits.is_empty() {
        edits.push(with_list(EDIT, &replaced.edits));
    }
    edits.extend(replaced.started_outside.iter().map(|unit| {
        format!(
            "A script starts the program of {unit} outside that unit, where vipd cannot manage it. On every host \
             where it runs although `systemctl is-active {unit}` fails, end it, and run `sudo systemctl start {unit}`."
        )
    }));
    let place = if edits_come_last(served) { steps.len() } else { 0 };
    steps.splice(place..place, edits);

    steps.push("Run `sudo vipctl doctor` on each host.".to_owned());
    steps
}

/// A proxy should run and start at boot, unless it runs only on the holder.
async fn unit_steps(served: &[Served<'_>], replaced: &Replaced) -> BTreeSet<String> {
    let mut steps = BTreeSet::new();
    for one in served {
        let name = one.unit();
        let is_disabled = Unit::read(name).await.is_ok_and(|unit| unit.is_disabled);
        let verb = match one.run {
            Run::Active => "disable",
            Run::Always if is_disabled || replaced.has_managed_proxy => "enable --now",
            Run::Always => continue,
        };
        steps.insert(format!("On every host, run `sudo systemctl {verb} {name}`."));
    }
    steps
}

/// A step with lines for the file. They are not indented, so that they can be pasted.
fn with_lines(text: &str, lines: &str) -> String {
    format!("{text}\n\n{lines}\n")
}

fn with_list(text: &str, items: &[String]) -> String {
    items.iter().fold(text.to_owned(), |out, item| format!("{out}\n   - {item}."))
}

/// Names the groups whose connections a reboot will still cut.
fn remaining_cuts(future: &Config, served: &[Served<'_>]) -> String {
    let is_cut =
        |group: &&Group| group.graceful.is_zero() && !gets_graceful(future, served, &group.name);
    let mut out = String::new();
    for group in future.groups.iter().filter(is_cut) {
        let advice = match future.why_not_recommend_drain(group) {
            None => format!(
                "To let them finish, add `{GRACEFUL}` to it with `vipctl edit`, unless its clients open a \
                 second connection, as in FTP"
            ),
            Some(why) => format!("The key `graceful` does not suit it: {why}"),
        };
        let _ = writeln!(
            out,
            "\nA reboot still cuts the connections of the group {}. {advice}.",
            group.name
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_is_to_be_deleted_while_the_file_is_open() {
        let file = "cluster = { name = 'c' }\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
                    [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
                    [[hook]]\nrun = ['/bin/sh', '-c', 'date; systemctl stop dnsmasq']\non = ['backup']\n";
        let (config, _) = vipd_formats::config::parse(file).unwrap();
        for edits_come_last in [true, false] {
            let mut found = Replaced::default();
            found.add_hook(&config.hooks[0], &["dnsmasq.service"].into(), edits_come_last);

            assert_eq!(found.deletions.concat().contains("does nothing but"), edits_come_last);
            assert_eq!(found.edits.concat().contains("delete that hook instead"), !edits_come_last);
        }
    }

    #[test]
    fn only_a_service_that_is_no_proxy_and_that_a_script_stops_stays_off_the_backups() {
        for (on, verb, unit, expected) in [
            ("backup", "stop", "dnsmasq.service", true),
            ("fault", "stop", "dnsmasq.service", false),
            ("backup", "restart", "dnsmasq.service", false),
            ("backup", "stop", "haproxy.service", false),
        ] {
            let file = format!(
                "cluster = {{ name = 'c' }}\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
                 [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
                 [[hook]]\nrun = ['/usr/bin/systemctl', '{verb}', '{unit}']\non = ['{on}']\n"
            );
            let (config, _) = vipd_formats::config::parse(&file).unwrap();
            assert_eq!(may_need_one_host(&config, unit), expected, "{on}: {verb} {unit}");
        }
    }
}
