//! Repeats the tests of what only a takeover would start: hooks, and proxies that run on the holder alone.
//! A host that fails them is not ready, but a holder keeps its addresses.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use vipd_data::message;
use vipd_data::status::Condition;
use vipd_formats::config::{Config, ProxyKind, Run};
use vipd_linux::lock;
use vipd_linux::process::root::list::List;
use vipd_linux::process::spawn;
use vipd_linux::proxy::why_not_startable;
use vipd_linux::system::clock;

use crate::preflight::programs;

use super::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(20);

/// What is known about the proxies and the file. The hooks keep their own results.
#[derive(Default)]
pub(crate) struct Readiness(Mutex<Vec<Condition>>);

impl Readiness {
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        lock(&self.0).clone()
    }

    /// Tests at once, after each reload, and regularly. It never ends.
    pub(crate) async fn watch(&self, shared: &Shared) {
        let mut in_force = shared.in_force.subscribe();
        loop {
            let whole = Arc::clone(&in_force.borrow_and_update().config);
            let config = Arc::new(whole.on_host(&shared.node));
            let repeat = async {
                prepare_users(&config, true);
                loop {
                    let mut found = test_proxies(&config).await;
                    found.extend(missing_hook(&whole, &shared.node));
                    self.store(found);

                    clock::next_period(INTERVAL).await;
                    prepare_users(&config, false);
                    shared.events.hooks.check_scripts(&config).await;
                }
            };
            tokio::select! {
                () = repeat => {}
                _ = in_force.changed() => {}
            }
        }
    }

    fn store(&self, mut found: Vec<Condition>) {
        let mut known = lock(&self.0);
        for new in &mut found {
            new.since = known.iter().find(|old| old.text == new.text).unwrap_or(new).since;
        }
        *known = found;
    }
}

async fn test_proxies(config: &Config) -> Vec<Condition> {
    let mut found = Vec::new();
    for group in &config.groups {
        if let Some(proxy) = group.proxy.as_ref().filter(|proxy| proxy.run == Run::Active) {
            let only = std::slice::from_ref(&group.name);
            found.extend(obstacle(&proxy.what).await.map(|condition| condition.for_groups(only)));
        }
    }
    found
}

/// A warning if only this node lacks a hook for `active`. `config` is the whole file.
fn missing_hook(config: &Config, node: &str) -> Option<Condition> {
    let groups = config.groups_without_start_hook(config.find_node(node)?);
    let names: Vec<_> = groups.iter().map(|group| group.name.clone()).collect();
    let condition = || Condition::new(clock::now(), message::Host::NoStartHook { node });
    (!names.is_empty()).then(|| condition().for_groups(&names))
}

/// Keeps the users of all scripts known, also in root's process for them.
fn prepare_users(config: &Config, has_reloaded: bool) {
    let users: BTreeSet<_> = config.scripts_with_user().into_iter().map(|one| one.user).collect();
    for user in users {
        tokio::spawn(spawn::prepare_user(user, has_reloaded));
    }
}

/// Why a proxy could not be started. A test that cannot run has not failed.
async fn obstacle(proxy: &ProxyKind) -> Option<Condition> {
    let (what, why, step) = match proxy.clone() {
        ProxyKind::Unit(unit) => {
            let list = tokio::task::spawn_blocking(List::read).await.ok()?;
            let why = why_not_startable(&unit, &list).await?;
            let step = format!("To repair it, {}", why.remedy(&unit));
            (unit, why.to_string(), step)
        }
        ProxyKind::Command { argv, .. } => {
            let program = argv.first()?.clone();
            let look = move || programs::why_not_executable(&program);
            let why = tokio::task::spawn_blocking(look).await.ok()??;
            ("the proxy".to_owned(), why, "Install it on this host".to_owned())
        }
    };
    let fact = message::Host::CannotStart { what: &what, why: &why, step: &step };
    Some(Condition::new(clock::now(), fact))
}
