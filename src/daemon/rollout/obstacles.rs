//! Finds out whether this host could use a configuration, before it is applied.

use std::path::Path;
use std::sync::Arc;

use crate::config::{Config, Group, HookKind, Probe, ProxyKind};
use crate::daemon::setup::load::unusable_secrets;
use crate::io::process::root::list::List;
use crate::io::process::spawn;
use crate::io::proxy::may_manage;
use crate::io::state::passwords;
use crate::io::system::image;

use super::exchange::on_disk;

/// The systemd units of proxies that vipd starts and stops.
pub(crate) fn units(config: &Config) -> impl Iterator<Item = &str> {
    let mut units: Vec<_> = config
        .groups
        .iter()
        .filter_map(|group| match &group.proxy.as_ref()?.what {
            ProxyKind::Unit(unit) => Some(unit.as_str()),
            ProxyKind::Command { .. } => None,
        })
        .collect();
    units.sort_unstable();
    units.dedup();
    units.into_iter()
}

/// Why the node `me` of `config` could not serve on this host: a file, an interface, an address or
/// a right is missing.
pub(crate) async fn obstacles(config: Arc<Config>, me: usize) -> Vec<String> {
    let whole = Arc::clone(&config);
    let files = on_disk(move || Ok(unusable_files(&whole, me))).await;
    let mut found = files.unwrap_or_else(|| vec!["the disk does not answer".to_owned()]);
    let config = &config.on_node(me);
    let mut named: Vec<_> = config.groups.iter().flat_map(Group::named_interfaces).collect();
    named.sort_unstable();
    named.dedup();
    let is_missing = |name: &&str| nix::net::if_::if_nametoindex(*name).is_err();
    found.extend(named.into_iter().filter(is_missing).map(|name| format!("no interface {name}")));
    let own = config.nodes.get(me).map(|node| node.address);
    let own = own.filter(|ip| !crate::io::net::vrf::is_own(*ip));
    found.extend(own.map(|ip| format!("it does not have its address {ip}")));
    for unit in units(config) {
        let why = may_manage(unit).await.err();
        found.extend(
            why.map(|why| format!("vipd cannot start or stop {unit}: {why}; {}", why.remedy(unit))),
        );
    }
    if image::is_inside() && config.checks.iter().any(|check| matches!(check.what, Probe::Unit(_)))
    {
        found
            .push("a container cannot run a `unit` check: test the service by its port".to_owned());
    }
    found
}

/// The secrets and programs that the node `me` could not use. This reads the disk, which may hang.
fn unusable_files(config: &Config, me: usize) -> Vec<String> {
    let mut found = Vec::from_iter(unusable_secrets(config).or_else(|| unusable_login(config, me)));
    let config = &config.on_node(me);
    let is_missing = |program: &&str| Path::new(program).try_exists().is_ok_and(|exists| !exists);
    let missing = programs(config).filter(is_missing);
    found.extend(missing.map(|program| format!("there is no program {program}")));
    let agents = config.groups.iter().flat_map(|group| &group.attach);
    found.extend(agents.filter_map(|agent| crate::io::attach::check_agent(agent).err()));
    let needed = config.scripts_with_user().into_iter().filter(|s| spawn::is_out_of_reach(&s.user));
    found.extend(List::refusals(needed).iter().map(|why| format!("a script cannot run: {why}")));
    found
}

/// Why the node `me` could not log in to its cloud or its routers.
fn unusable_login(config: &Config, me: usize) -> Option<String> {
    let agents = config.groups.iter().flat_map(|group| &group.attach);
    let tokens =
        agents.flat_map(|agent| &agent.secrets).map(|secret| passwords::read(secret).err());
    let files = config.bgp_peers(me).into_iter().filter_map(|peer| peer.password_file);
    let why = tokens.chain(files.map(|file| passwords::read_file(&file).err())).flatten().next()?;
    Some(format!("{why}; `vipctl check FILE` there says what to do"))
}

/// The programs that vipd runs itself: checks, hooks and proxies.
fn programs(config: &Config) -> impl Iterator<Item = &str> {
    let checks = config.checks.iter().filter_map(|check| {
        let Probe::Run { argv, .. } = &check.what else { return None };
        argv.first()
    });
    let hooks = config.hooks.iter().filter_map(|hook| match &hook.what {
        HookKind::Run { argv, .. } => argv.first(),
        HookKind::Post { .. } => None,
    });
    let proxies = config.groups.iter().filter_map(|group| match &group.proxy.as_ref()?.what {
        ProxyKind::Command { argv, .. } => argv.first(),
        ProxyKind::Unit(_) => None,
    });
    checks.chain(hooks).chain(proxies).map(String::as_str)
}
