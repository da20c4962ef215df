//! Finds services that no check tests, or that differ between the holder and a backup.

use vipd_data::finding::Verdict;
use vipd_formats::config::{Check, Config, Effect, Group, On, Probe, Proxy, Run};
use vipd_formats::types::Family;
use vipd_linux::net::sockdiag;

use crate::preflight::Diagnosis;

use super::new_checks::NewChecks;
use super::proposals::{Proposal, propose};
use super::proxy_files::ProxyFiles;
use super::service::Service;

/// How to add a check where none was found that notices a hung proxy.
pub(crate) const ADVICE: &str = "\
[[check]]
# This is an example. Write the port of your service, and the kind of check that it
# answers: `web-server`, `http`, `dns`, `postgresql` or a script (`run`).
web-server = \"127.0.0.1:80\"";

/// A `proxy` or a check would work against scripts that start and stop the service.
const BESIDE_SCRIPTS: &str = "run `vipctl migrate --finish`, which prints the lines to add, and the notify \
                              scripts that they replace";

fn has_notify_script(config: &Config, group: &Group) -> bool {
    let mut hooks = config.hooks.iter().filter(|hook| hook.is_about(&group.name));
    hooks.any(|hook| hook.is_own_script_for(&[On::Active, On::Backup, On::Fault]))
}

/// A warning if a group has neither a proxy nor a check.
pub(super) fn nothing_watched(config: &Config) -> Option<Diagnosis> {
    let groups: Vec<_> = config.groups.iter().filter(|group| !config.watches(group)).collect();
    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    let text = format!(
        "nothing is watched for {}: if the service fails, its host keeps the address, and clients \
         get no answer",
        names.join(" and ")
    );
    let fix = if groups.iter().any(|group| has_notify_script(config, group)) {
        BESIDE_SCRIPTS
    } else {
        "give the group a `proxy`, such as `proxy = { unit = \"nginx.service\" }`, or add a `[[check]]`"
    };
    (!names.is_empty()).then(|| Diagnosis::new("check", Verdict::Warning, text).fix(fix))
}

/// A warning if a proxy could hang and go on holding the address.
pub(crate) async fn untested_proxy(config: &Config) -> Option<Diagnosis> {
    let mut groups: Vec<_> = config.untested_proxies().collect();
    let mut tests = "no check tests";
    if groups.is_empty() {
        (groups, tests) = (config.proxies_tested_by_tcp().collect(), "only `tcp` checks test");
    }
    if groups.is_empty() {
        return None;
    }

    let mut checks = NewChecks::for_file(config);
    for group in &groups {
        checks.add(group, checks_of(group).await);
    }
    let tables = checks.tables();
    let lines = if tables.is_empty() { ADVICE.to_owned() } else { tables.join("\n") };

    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    let text = format!(
        "{tests} the proxy of {}: if it hangs, its host keeps the address, and clients get no answer",
        names.join(" and ")
    );
    let fix = format!("add a check of the proxy to the file on all hosts, and reload:\n{lines}");
    Some(Diagnosis::new("check", Verdict::Warning, text).fix(fix))
}

/// Warnings for the proxies that run on every host, but would not work there as they do on the holder.
pub(super) async fn unlike_on_backups(config: &Config) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for group in &config.groups {
        let on_every_host = group.proxy.as_ref().filter(|proxy| proxy.run == Run::Always);
        let Some(unit) = on_every_host.and_then(Proxy::unit) else { continue };

        let service = Service::named(unit).await;
        found.extend(floating_source(config, group, &service));
        found.extend(single_addresses(config, group, &service));
    }
    found
}

fn floating_source(config: &Config, group: &Group, service: &Service) -> Option<Diagnosis> {
    let source = group
        .addresses
        .iter()
        .map(|address| address.ip)
        .find(|ip| service.files.sources.contains(ip))?;
    let counts = |check: &&Check| {
        matches!(check.what, Probe::Haproxy { .. }) && check.effect != Effect::Warn
    };
    let check = config.checks_of(&group.name).find(counts)?;

    let text = format!(
        "HAProxy has {source} as its `source`, so a backup reaches none of those servers. It is then never ready, \
         and may not replace a holder that fails a check"
    );
    let fix = format!("write `effect = \"warn\"` in the check {} with `vipctl edit`", check.name);
    Some(Diagnosis::new("proxy", Verdict::Warning, text).fix(fix))
}

fn single_addresses(config: &Config, group: &Group, service: &Service) -> Option<Diagnosis> {
    // A hook may restart the service once the address has arrived.
    if config.hooks.iter().any(|hook| hook.is_about(&group.name) && hook.may_start_service()) {
        return None;
    }

    let addresses: Vec<_> =
        group.addresses.iter().filter(|a| !a.derived).map(|address| address.ip).collect();
    let first = *addresses.first()?;
    let text = if addresses.iter().all(|ip| service.why_unreachable(*ip).is_some()) {
        service.why_unreachable(first)?
    } else if service.has_bound_by_chance(first) {
        format!(
            "{} listens on {first} only because this host had that address when it started, so clients would be \
             refused after a move",
            service.unit
        )
    } else {
        return None;
    };

    let fix = format!("let it listen on all addresses of {}, on every host", Family::of(first));
    Some(Diagnosis::new("proxy", Verdict::Warning, text).fix(fix))
}

/// The checks for a hang that `vipctl init` would write for the proxy of `group`.
async fn checks_of(group: &Group) -> Vec<Proposal> {
    let (Some(proxy), Some(address)) = (&group.proxy, group.addresses.first()) else {
        return Vec::new();
    };
    let mut proposals = if let Some(unit) = proxy.unit() {
        propose(&Service::named(unit).await, address.ip).await
    } else {
        let socket = ProxyFiles::of_haproxy(proxy.config.as_slice()).socket;
        socket.iter().map(|path| Proposal::haproxy(path)).collect()
    };

    proposals.retain(|check| !matches!(check.probe, Probe::Tcp(_)));
    proposals
}

/// A warning if the proxy has given up the `test-port` of a check.
pub(super) fn closed_test_port(check: &Check) -> Option<Diagnosis> {
    let Probe::Progress(what) = &check.what else { return None };
    let port = what.test_port?;
    if sockdiag::proxy::listeners().ok()?.iter().any(|listener| listener.address.port() == port) {
        return None;
    }

    let text = format!(
        "{}: nothing listens on its test-port {port}, so a hang of {} on a backup goes unnoticed",
        check.name, what.unit
    );
    Some(Diagnosis::new("check", Verdict::Warning, text).fix("write a port that the proxy has"))
}
