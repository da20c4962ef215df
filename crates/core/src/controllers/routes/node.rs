//! Which routes and rules this node needs, and what it reports about them.

use std::collections::{BTreeMap, BTreeSet};

use vipd_data::event::Action;
use vipd_data::event::range::{GroupRange, within};
use vipd_data::event::routing::{Entry, Report, Trouble, Wanted};
use vipd_data::message;
use vipd_data::status::{Condition, RoutingState, RoutingStatus};
use vipd_formats::config;
use vipd_formats::types::{GroupId, IfIndex, Instant};

use crate::group::Group;
use crate::host::Host;

/// The routes and rules that were requested, and their reported state.
#[derive(Debug, Default)]
pub(crate) struct Routing {
    /// Groups whose addresses were added and not released since.
    on: BTreeSet<GroupId>,
    /// The last request; `None` before the first.
    wanted: Option<Wanted>,
    report: Report,
    /// Since when an entry has a problem.
    since: BTreeMap<Entry, Instant>,
}

/// A configured route or rule, and its entry on this host if that is known.
struct Planned {
    words: String,
    interface: Option<String>,
    entry: Option<Entry>,
}

impl Routing {
    /// Requests the needed routes and rules if they have changed.
    pub(crate) fn update(&mut self, host: &Host, touched: &GroupRange, out: &mut Vec<Action>) {
        let concerned = |(id, group): (&GroupId, &Group)| {
            has_any(host, group) && group.addresses.wanted() || self.on.contains(id)
        };
        let first = self.wanted.is_none();
        if host.links.is_resyncing()
            || !(first || host.groups().range(within(touched)).any(concerned))
        {
            return;
        }
        let mut wanted = Wanted::new();
        for (id, group) in host.groups() {
            let addresses = &group.addresses;
            if !addresses.wanted() || !has_any(host, group) {
                self.on.remove(id);
            } else if addresses.settled() {
                self.on.insert(*id);
            } else if first {
                // Wait until the addresses are settled: an earlier run may have left routes that
                // are needed then.
                return;
            }
            if self.on.contains(id) {
                let routes = host.interfaces.routes(*id).iter();
                let routes = routes.filter(|(route, _)| source_is_here(group, route));
                let here = routes.filter_map(|(route, index)| route_entry(route, *index));
                let here = here.chain(group.config.rules.iter().map(Entry::of_rule));
                wanted.extend(here.map(|entry| (entry, group.config.restore_limit)));
            }
        }
        if self.wanted.as_ref() != Some(&wanted) {
            self.wanted = Some(wanted.clone());
            out.push(Action::SetRoutes(wanted));
        }
    }

    /// Takes a report about the kernel's routes and rules.
    pub(crate) fn on_report(
        &mut self,
        host: &Host,
        now: Instant,
        report: Report,
        out: &mut Vec<Action>,
    ) {
        let was = std::mem::take(&mut self.report);
        for (entry, entry_state) in &report.entries {
            let before = was.state(entry).unwrap_or_default();
            let (group, words) = owner(host, entry);
            let mut note = |fact| out.push(Action::group_note(now, group.as_deref(), fact));
            if entry_state.restored > before.restored {
                note(message::Route::Restored(&words));
            }
            match (before.trouble, entry_state.trouble) {
                (None, Some(Trouble::Refused(why))) => note(message::Route::Refused(&words, why)),
                (None | Some(Trouble::Refused(_)), Some(Trouble::Contended)) => {
                    note(message::Route::Contended(&words));
                }
                (Some(_), None) if entry_state.here => note(message::Route::Arrived(&words)),
                _ => {}
            }
        }
        for (entry, why) in &report.stuck {
            if !was.stuck.iter().any(|(other, _)| other == entry) {
                out.push(Action::note(now, message::Route::Stuck(&owner(host, entry).1, *why)));
            }
        }
        if !report.removed_leftovers.is_empty() {
            let all: Vec<_> =
                report.removed_leftovers.iter().map(|entry| owner(host, entry).1).collect();
            out.push(Action::note(now, message::Route::Leftovers(&all)));
        }
        let bad = report.entries.iter().filter(|(_, entry_state)| entry_state.trouble.is_some());
        let bad = bad.map(|(entry, _)| entry).chain(report.stuck.iter().map(|(entry, _)| entry));
        let since = bad.map(|entry| {
            let before = self.since.get(entry).copied();
            (entry.clone(), before.unwrap_or(now))
        });
        self.since = since.collect();
        self.report = report;
    }

    /// The state of a group's routes and rules.
    pub(crate) fn status(&self, host: &Host, group: &Group) -> Vec<RoutingStatus> {
        let status = |planned: Planned| {
            let wanted = self.wanted.as_ref();
            let entry = planned.entry.filter(|e| wanted.is_some_and(|w| w.contains_key(e)));
            let entry_state = entry.as_ref().and_then(|entry| self.report.state(entry));
            let state = match (entry_state, entry) {
                (Some(entry_state), _) if entry_state.here => RoutingState::Present,
                (Some(entry_state), _) if entry_state.trouble.is_some() => RoutingState::Failed,
                (_, Some(_)) => RoutingState::Adding,
                (_, None) => RoutingState::Absent,
            };
            RoutingStatus {
                what: planned.words,
                interface: planned.interface,
                state,
                restored: entry_state.map_or(0, |entry_state| entry_state.restored),
            }
        };
        planned(host, group).into_iter().map(status).collect()
    }

    /// The problems with a group's routes and rules.
    pub(crate) fn conditions(&self, host: &Host, group: &Group) -> Vec<Condition> {
        let since = |entry: &Entry| self.since.get(entry).copied().unwrap_or(group.since());
        let bad = |planned: Planned| {
            let entry = planned.entry?;
            let entry_state = self.report.state(&entry)?;
            let fact = match entry_state.trouble? {
                Trouble::Refused(why) => message::Route::Refused(&planned.words, why),
                Trouble::Contended => message::Route::Contended(&planned.words),
            };
            Some(Condition::new(since(&entry), fact))
        };
        planned(host, group).into_iter().filter_map(bad).collect()
    }

    /// Entries that could not be removed.
    pub(crate) fn stuck_conditions(&self, host: &Host) -> Vec<Condition> {
        let stuck = self.report.stuck.iter().map(|(entry, why)| {
            let since = self.since.get(entry).copied().unwrap_or(host.started());
            Condition::new(since, message::Route::Stuck(&owner(host, entry).1, *why))
        });
        stuck.collect()
    }
}

/// The group of an entry and its name for people.
fn owner(host: &Host, entry: &Entry) -> (Option<String>, String) {
    let identity = entry.identity();
    let of = |group: &Group| {
        let mut all = planned(host, group).into_iter();
        all.find(|p| p.entry.as_ref().is_some_and(|e| e.identity() == identity))
    };
    let found = host.groups().values().find_map(|g| Some((g.config.name.clone(), of(g)?)));
    match found {
        Some((name, planned)) => (Some(name), planned.words),
        None => (None, entry.to_string()),
    }
}

/// `None` while the interface of a route is missing. The host does not serve then.
fn route_entry(route: &config::Route, index: IfIndex) -> Option<Entry> {
    (!route.kind.is_unicast() || index != IfIndex(0)).then(|| Entry::of_route(route, index))
}

fn planned(host: &Host, group: &Group) -> Vec<Planned> {
    let routes = host.interfaces.routes(group.id).iter().map(|(route, index)| {
        let name = host.links.get(*index).map(|link| link.name.to_string());
        Planned {
            words: format!("route {route}"),
            interface: name.or_else(|| route.interface.clone()),
            entry: route_entry(route, *index),
        }
    });
    let rules = group.config.rules.iter().map(|rule| Planned {
        words: rule.to_string(),
        interface: rule.interface.clone(),
        entry: Some(Entry::of_rule(rule)),
    });
    routes.chain(rules).collect()
}

fn has_any(host: &Host, group: &Group) -> bool {
    !host.interfaces.routes(group.id).is_empty() || !group.config.rules.is_empty()
}

/// The kernel refuses a route before it has the source address.
fn source_is_here(group: &Group, route: &config::Route) -> bool {
    route.source.is_none_or(|ip| group.addresses.has(ip))
}
