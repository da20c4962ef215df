//! What this node tells the others about its health.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::progress::Sign;
use vipd_data::status::answer::Answer;
use vipd_formats::config::Effect;
use vipd_formats::types::{Instant, Named as _};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::health::{CheckHealth, ProxyHealth};
use vipd_formats::wire::peer::{Payload, name_hash};

use crate::controllers::lease::gate_state::GateState;
use crate::controllers::lease::obstacle::own_obstacle;
use crate::group::{Group, why};
use crate::host::Host;
use crate::parts::health::check::CheckState;
use crate::parts::health::servers::Shortage;

use super::replication;

/// The maximum number of entries of each kind in a message. Those that fail come first.
const MAX_ENTRIES: usize = 24;
/// A host that has just started, or whose role has just changed, is not reported as broken.
const MIN_TROUBLE_TIME: Duration = Duration::from_secs(2);

pub(super) fn entries(host: &Host, gate: &GateState, now: Instant) -> Vec<Payload> {
    let groups = || host.groups().values().filter(|group| !group.is_retired());

    // These come first: whoever has any part of this report takes a missing answer for a yes.
    let mut all = answers(host, now);

    let mut proxies: Vec<_> = groups().filter_map(|group| proxy_health(now, group)).collect();
    proxies.sort_by_key(|proxy| Reverse(proxy.count));
    all.extend(proxies.into_iter().take(MAX_ENTRIES).map(Payload::ProxyHealth));

    let mut troubles: Vec<_> =
        groups().map(|group| (group, trouble(host, gate, now, group))).collect();
    troubles.sort_by_key(|(_, trouble)| trouble.is_none());
    for (group, trouble) in troubles.into_iter().take(MAX_ENTRIES) {
        let can_serve = trouble.is_none();
        let (why, since) = trouble.unwrap_or((String::new(), now));
        all.push(Fact::CanServe { group: &group.config.name }.entry(
            Some(can_serve),
            now.since(since),
            &why,
        ));
    }

    let mut standings: Vec<_> = groups().map(|group| (group, group.standing())).collect();
    standings.sort_by_key(|(_, standing)| Reverse(*standing));
    for (group, standing) in standings.into_iter().take(MAX_ENTRIES) {
        let last_change = group
            .health
            .checks()
            .iter()
            .map(|check| check.sign_since.max(check.servers.since))
            .max();
        let age = now.since(last_change.unwrap_or(now));
        let fact = Fact::Standing { group: &group.config.name };
        all.push(fact.entry(Some(!standing.is_unfit()), age, standing.word()));
    }

    // Groups may share a check, which is sent once.
    let views = host.groups().values().flat_map(|group| group.health.checks());
    let checks: BTreeMap<_, _> = views.map(|k| ((k.verdict == Some(true), &k.name), k)).collect();
    all.extend(checks.values().take(MAX_ENTRIES).map(|check| check_entry(now, check)));
    all.extend(checks.values().flat_map(|check| sign_entries(now, check)).take(MAX_ENTRIES));
    all.extend(
        checks.values().flat_map(|check| replication::entries(host, check)).take(MAX_ENTRIES),
    );

    let new = checks.values().filter(|check| host.new_checks.contains(&check.name));
    let entry = |check: &str| Fact::NewCheck { check }.entry(Some(false), Duration::ZERO, "");
    all.extend(new.take(MAX_ENTRIES).map(|check| entry(&check.name)));

    all.extend(groups().filter_map(|group| conflict_entry(host, now, group)).take(MAX_ENTRIES));
    all
}

/// Whether this node could take over each group. A missing answer is a yes, so with many groups the oldest of
/// those are left out. The others keep an earlier answer until it expires.
pub(super) fn answers(host: &Host, now: Instant) -> Vec<Payload> {
    let groups = host.groups().values();
    let mut groups: Vec<_> =
        groups.filter(|group| group.pair.has_peers() && !group.is_retired()).collect();
    let is_plain_yes = |group: &Group| {
        *group.readiness.answer() == Answer::Yes && group.readiness.untested.is_none()
    };
    groups.sort_by_key(|group| (is_plain_yes(group), Reverse(group.readiness.since())));

    let entry = |group: &Group| {
        let (verdict, unmet) = group.readiness.answer().write();
        let text =
            group.readiness.untested.clone().filter(|_| verdict == Some(true)).unwrap_or(unmet);
        Fact::Ready { group: &group.config.name }.entry(
            verdict,
            now.since(group.readiness.since()),
            &text,
        )
    };
    let needed = groups.partition_point(|group| !is_plain_yes(group));
    groups.into_iter().take(needed.max(MAX_ENTRIES)).map(entry).collect()
}

fn proxy_health(now: Instant, group: &Group) -> Option<ProxyHealth> {
    let proxy = group.proxy.as_ref()?;
    Some(ProxyHealth {
        group: name_hash(&group.config.name),
        state: proxy.state().kind(),
        count: u16::try_from(proxy.failure_count()).unwrap_or(u16::MAX),
        ago: proxy.last_failure_age(now).unwrap_or_default(),
        words: Text::new(proxy.last_failure().unwrap_or_default()),
    })
}

fn check_entry(now: Instant, check: &CheckState) -> Payload {
    Payload::CheckHealth(CheckHealth {
        check: name_hash(&check.name),
        verdict: check.verdict,
        since: now.since(check.since),
        words: Text::new(check.failure_text()),
    })
}

fn sign_entries(now: Instant, state: &CheckState) -> Vec<Payload> {
    let check = &*state.name;
    let age = now.since(state.sign_since);
    if state.sign == Some(Sign::Full) {
        return vec![Fact::Full { check }.entry(Some(false), age, &state.found)];
    }
    if state.effect == Effect::Role {
        let is_refused = state.finds_refusal();
        let why = if is_refused { &*state.found } else { "" };
        return vec![Fact::TakesClients { check }.entry(Some(!is_refused), age, why)];
    }
    if !state.counts_servers() {
        return Vec::new();
    }

    let servers = &state.servers;
    let cause = if servers.shortage() == Some(Shortage::TakenOut) { Fact::TAKEN_OUT } else { "" };
    vec![Fact::Servers { check }.entry(servers.has_any, now.since(servers.since), cause)]
}

/// Why this node cannot serve a group, and since when. An operator's decision is no trouble, and
/// neither is what keeps every node from serving: all of them would refer to each other.
fn trouble(
    host: &Host,
    gate: &GateState,
    now: Instant,
    group: &Group,
) -> Option<(String, Instant)> {
    if group.forbidden().is_some() || group.is_in_maintenance() {
        return None;
    }
    if let Some(since) = group.fitness.unfit_since {
        return Some((why::unfit_reason(group), since));
    }
    if let Some(check) = group.health.unknown_role().or(group.unmet_requirement())
        && check.is_unknown()
    {
        return Some((check.describe_failure(), check.since));
    }
    if let Some(why) = group.lifecycle.not_ready().filter(|why| host.links.is_link_fault(why)) {
        return Some((why.to_string(), group.since()));
    }

    let proxy = group.proxy.as_ref().and_then(why::proxy_down);
    let not_ready = || group.lifecycle.not_ready().map(ToString::to_string);
    let lease = host.lease().filter(|_| group.is_leased() && !group.is_active());
    let obstacle = || own_obstacle(gate, now, lease?);
    let why = proxy.or_else(not_ready).or_else(obstacle)?;
    Some((why, group.since())).filter(|(_, since)| now >= *since + MIN_TROUBLE_TIME)
}

/// Another node that serves too knows that itself.
fn conflict_entry(host: &Host, now: Instant, group: &Group) -> Option<Payload> {
    let (seen, mac) = group.conflict(now)?;
    let is_stranger = !host.peers.iter().any(|peer| peer.has(mac));

    let fact = Fact::Conflict { group: &group.config.name };
    let text = format!("{mac} also answers for {}", seen.from);
    is_stranger.then(|| fact.entry(Some(false), now.since(seen.since), &text))
}
