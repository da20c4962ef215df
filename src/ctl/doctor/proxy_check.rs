//! Finds services that no check tests.

use std::fmt::Write as _;

use vipd_formats::config::{Check, Config, Group, On, Probe};
use vipd_linux::net::sockdiag;
use vipd_linux::process::root::list::List;

use super::proposals::{Proposal, propose};
use super::proxy_files::ProxyFiles;
use super::service::Service;
use super::{Diagnosis, Verdict};

/// How to add a check where none was found that notices a hung proxy.
pub(crate) const ADVICE: &str = "\
[[check]]
# This is an example. Write the port of your service, and the kind of check that it
# answers: `web-server`, `http`, `dns`, `postgresql` or a script (`run`).
web-server = \"127.0.0.1:80\"";

/// A `proxy` or a check would work against scripts that start and stop the service.
const BESIDE_SCRIPTS: &str = "see \"After the migration\" in migrate.md, because the lines to add depend \
                              on whether your notify scripts start or stop the service";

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
pub async fn untested_proxy(config: &Config) -> Option<Diagnosis> {
    let mut groups: Vec<_> = config.untested_proxies().collect();
    let mut tests = "no check tests";
    if groups.is_empty() {
        (groups, tests) = (config.proxies_tested_by_tcp().collect(), "only `tcp` checks test");
    }
    let group = groups.first()?;
    let mut checks = checks_of(group).await?;
    if config.groups.len() > 1 {
        for check in &mut checks {
            let _ = write!(check, "\ngroups = [\"{}\"]", group.name);
        }
    }

    let lines = checks.join("\n");
    let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
    let text = format!(
        "{tests} the proxy of {}: if it hangs, its host keeps the address, and clients get no answer",
        names.join(" and ")
    );
    let fix = format!("add a check of the proxy to the file on all hosts, and reload:\n{lines}");
    Some(Diagnosis::new("check", Verdict::Warning, text).fix(fix))
}

/// The lines that let vipd watch a proxy that runs here, for the first group that has none.
pub(crate) async fn unmanaged_proxy(config: &Config) -> Option<String> {
    let group = config.groups.iter().find(|group| group.proxy.is_none())?;
    let address = group.addresses.first()?.ip;

    for unit in List::with_packaged().units() {
        let service = Service::named(unit).await;
        if !service.is_running || !service.has_clients(address) {
            continue;
        }

        let lack = format!(
            "vipd does not restart {unit}, and only your own checks would notice that it hangs"
        );
        if has_notify_script(config, group) {
            return Some(format!("{lack}. To change that, {BESIDE_SCRIPTS}.\n"));
        }

        let mut text = format!(
            "{lack}. Changing that cuts the connections once. If it serves the group {0}, add \
             `proxy = {{ unit = \"{unit}\" }}` to that group",
            group.name
        );
        let checks = propose(&service, address).await;
        text += if checks.is_empty() { ".\n" } else { ", and these lines to the file:\n" };
        for check in checks {
            let _ = writeln!(text, "\n[[check]]\n{}\ngroups = [\"{}\"]", check.keys, group.name);
        }
        return Some(text);
    }
    None
}

/// The lines of each check that `vipctl init` would write for the proxy of `group`.
async fn checks_of(group: &Group) -> Option<Vec<String>> {
    let proxy = group.proxy.as_ref()?;
    let proposals = if let Some(unit) = proxy.unit() {
        propose(&Service::named(unit).await, group.addresses.first()?.ip).await
    } else {
        let socket = ProxyFiles::of_haproxy(proxy.config.as_slice()).socket;
        socket.iter().map(|path| Proposal::haproxy(path)).collect()
    };

    let useful = proposals.iter().filter(|check| !matches!(check.probe, Probe::Tcp(_)));
    let lines: Vec<_> = useful.map(|check| format!("[[check]]\n{}", check.keys)).collect();
    Some(if lines.is_empty() { vec![ADVICE.to_owned()] } else { lines })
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
