//! Decides what a failing check does with vipd, and names the cases in which another host serves than
//! with keepalived. keepalived compares priorities that include the weights. vipd compares the
//! weights of the failing checks first, and then the priorities.

use std::cmp::Reverse;

use vipd_core::parts::health::takeover::TakeoverPolicy;
use vipd_data::status::rank::Rank;
use vipd_formats::types::Priority;

use crate::notes::Notes;

use super::host::Host;
use super::instance::Instance;
use super::merge::Group;
use super::scripts::Found;
use super::tracking::Track;
use super::users::DefaultUser;

/// Of each host, all combinations of so many checks are compared.
const MAX_COMPARED: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    Require,
    /// `Require` until the migration is finished, and then `Disqualify`.
    RequireForNow,
    Disqualify,
    Score(u32),
}

/// The group of a check.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    pub(super) hosts: &'a [Host],
    pub(super) group: &'a Group<'a>,
    /// Whether any of its checks [`is_stopper`].
    pub(super) has_stopper: bool,
}

/// Whether this is a script that has a weight, and stops keepalived.
pub(super) fn is_stopper(track: &Track, found: &Found) -> bool {
    let has_weight = track.weight().is_some_and(|weight| weight != 0);
    has_weight && matches!(found, Found::Stops(_) | Found::Controls)
}

/// What a failure does with vipd; `None` if the check is left out.
pub(super) fn effect(
    Setting { hosts, group, has_stopper }: Setting<'_>,
    member: &Instance,
    track: &Track,
    found: &Found,
    notes: &mut Notes,
) -> Option<Effect> {
    let name = &track.id.1;
    let Some(weight) = track.weight().map(i32::abs) else {
        let text = "vipd has no `reverse`. Write a script that fails when this host must not serve";
        notes.left_out(&track.at, format!("{name}: {text}"));
        return None;
    };
    if matches!(found, Found::Useless) {
        return None;
    }
    if weight == 0 {
        return Some(Effect::Require);
    }
    if is_stopper(track, found) {
        return Some(of_stopping(hosts, group, track, notes));
    }

    let score = Effect::Score(weight.unsigned_abs());
    let Some(why) = why_ineffective(group, member, weight) else { return Some(score) };

    // A backup on which only this check fails must still replace a holder that would have stopped keepalived.
    let (effect, result) = if has_stopper {
        (score, "gives way to one on which it passes")
    } else {
        (Effect::Disqualify, "serves only if no other can. As a backup, it reports FAULT")
    };
    let text = format!(
        "{}: with keepalived, a failure of {name} did not move the address: {why}. With vipd, a host \
         on which it fails {result}. To keep the old behaviour, give the check `effect = \"warn\"`",
        group.name
    );
    notes.mistake(&track.at, text);
    Some(effect)
}

/// The effect of a script that has a weight and stops keepalived. When it timed out, it was killed before it
/// could stop anything, so a slow application never took the address from all hosts.
fn of_stopping(hosts: &[Host], group: &Group<'_>, track: &Track, notes: &mut Notes) -> Effect {
    // Such a keepalived takes over at once only if the holder leaves. It serves while the script is slow.
    let waits = |member: Option<&Instance>| {
        member.is_some_and(|member| member.nopreempt || member.preempt_delay > 0)
    };
    if hosts.iter().zip(&group.members).any(|(host, member)| !host.is_node && waits(*member)) {
        return Effect::Require;
    }
    let (effect, since, remedy) = if group.members.iter().copied().any(waits) {
        (
            Effect::RequireForNow,
            "after `vipctl migrate --finish`, ",
            "use `vipctl edit` before that, and delete the comment behind its",
        )
    } else {
        (Effect::Disqualify, "", "give the check")
    };

    let text = format!(
        "{}: a host on which it fails or times out gives way to one on which it passes. If it fails on \
         all hosts, {since}one still serves, whereas keepalived had stopped everywhere. If such a host \
         must not serve, as the replica of a database, {remedy} `effect = \"require\"`",
        track.id.1
    );
    notes.changed(&track.at, text);
    effect
}

/// If keepalived ignores a script on one host for lack of its user, it probably does on a host whose users
/// cannot be seen. So its weight must not make that host the preferred one.
pub(super) fn without_doubtful_bonus(hosts: &mut [Host], notes: &mut Notes) {
    if !hosts.iter().any(|host| matches!(host.user, DefaultUser::Missing { .. })) {
        return;
    }

    for host in hosts.iter_mut().filter(|host| matches!(host.user, DefaultUser::Unseen { .. })) {
        for track in host.instances.iter_mut().flat_map(|instance| &mut instance.watched.tracks) {
            let Some(tracker) = &mut track.tracker else { continue };
            if tracker.has_default_user && tracker.weight > 0 {
                // A failure costs the same, but success adds nothing.
                tracker.weight = -tracker.weight;
                let text = format!(
                    "{}: its weight is not added to the priority of {}, because keepalived ignores the \
                     script on another host, and probably there, too",
                    track.id.1, host.name
                );
                notes.changed(&track.at, text);
            }
        }
    }
}

/// Why the weights of an instance never moved the address from the best host to the next one.
fn why_ineffective(group: &Group<'_>, member: &Instance, weight: i32) -> Option<String> {
    let members = group.members.iter().flatten();
    let mut ranked: Vec<_> = members.map(|member| (priority(member, &[]), *member)).collect();
    ranked.sort_by_key(|(priority, _)| Reverse(*priority));
    let [(first, _), (second, next), ..] = ranked[..] else { return None };
    let gap = first - second;
    let all: i32 = member.watched.tracks.iter().filter_map(Track::weight).map(i32::abs).sum();
    if next.nopreempt {
        Some("the other host has nopreempt".to_owned())
    } else if all <= gap {
        Some(format!("its weight is {weight}, but the priorities differ by {gap}"))
    } else {
        None
    }
}

/// The priority that keepalived advertises while some checks fail.
fn priority(instance: &Instance, failing: &[&Track]) -> i32 {
    let counted = |track: &Track| {
        let fails = failing.iter().any(|other| other.id == track.id);
        track.weight().filter(|weight| (*weight < 0) == fails)
    };
    let sum: i32 = instance.watched.tracks.iter().filter_map(counted).sum();
    if sum == 0 {
        instance.priority.into()
    } else {
        (i32::from(instance.priority) + sum).clamp(1, 254)
    }
}

/// A check that costs points on one host.
pub(super) struct Scored<'a> {
    pub(super) host: &'a str,
    pub(super) track: &'a Track,
}

/// A host on which some checks fail.
struct Case<'a> {
    host: &'a str,
    member: &'a Instance,
    failing: Vec<&'a Track>,
    /// The priority with keepalived, and the rank with vipd.
    priority: i32,
    rank: Rank,
}

/// Names one case in which keepalived and vipd disagree whether a backup replaces a living holder.
pub(super) fn compare(hosts: &[Host], group: &Group<'_>, scored: &[Scored<'_>], notes: &mut Notes) {
    let Some(first) = scored.first() else { return };
    let preempt_after = (!group.common.nopreempt).then_some(std::time::Duration::ZERO);
    let policy = TakeoverPolicy { stickiness: 0, preempt_after };
    let cases = cases(hosts, group, scored);
    let pairs = cases.iter().flat_map(|holder| cases.iter().map(move |backup| (holder, backup)));
    let mut pairs = pairs.filter(|(holder, backup)| {
        holder.host != backup.host && holder.failing.len() + backup.failing.len() > 0
    });
    let example = pairs.find_map(|(holder, backup)| {
        let was = !backup.member.nopreempt && backup.priority > holder.priority;
        let is = policy.advantage(backup.rank, holder.rank).is_some();
        let change = if is { "now takes" } else { "no longer takes" };
        (was != is).then(|| {
            let (to, from) = (backup.host, holder.host);
            let (here, there) = (holder.describe(), backup.describe());
            format!(" For example, {to} {change} the address from {from} while {here} and {there}.")
        })
    });
    let has_many =
        |host: &Host| scored.iter().filter(|s| s.host == host.name).count() > MAX_COMPARED;
    if example.is_some() || hosts.iter().any(has_many) || group.common.sync.is_some() {
        let text = format!(
            "{}: vipd prefers the host whose failing checks weigh least, whatever the priorities are.{} \
             `stickiness` in the group sets by how much the holder's checks may weigh more",
            group.name,
            example.unwrap_or_default()
        );
        notes.changed(&first.track.at, text);
    }
}

/// Each node with each combination of its failing checks.
fn cases<'a>(hosts: &'a [Host], group: &'a Group<'_>, scored: &[Scored<'a>]) -> Vec<Case<'a>> {
    let mut cases = Vec::new();
    for ((host, member), configured) in hosts.iter().zip(&group.members).zip(&group.priorities) {
        let Some(member) = member.filter(|_| host.is_node) else { continue };
        let own = scored.iter().filter(|one| one.host == host.name).map(|one| one.track);
        let own: Vec<_> = own.take(MAX_COMPARED).collect();
        for combination in 0..1_u32 << own.len() {
            let failing = own.iter().enumerate().filter(|(bit, _)| combination >> bit & 1 == 1);
            let failing: Vec<_> = failing.map(|(_, track)| *track).collect();
            let penalty: i32 =
                failing.iter().filter_map(|track| track.weight()).map(i32::abs).sum();
            let penalty = u8::try_from(penalty).unwrap_or(u8::MAX).min(Rank::LAST_RESORT);
            let (priority, rank) =
                (priority(member, &failing), Rank::new(Priority(*configured), penalty));
            cases.push(Case { host: &host.name, member, failing, priority, rank });
        }
    }
    cases
}

impl Case<'_> {
    fn describe(&self) -> String {
        let names: Vec<_> = self.failing.iter().map(|track| track.id.1.as_str()).collect();
        match names[..] {
            [] => format!("no check fails on {}", self.host),
            [name] => format!("{name} fails on {}", self.host),
            _ => format!("{} fail on {}", names.join(" and "), self.host),
        }
    }
}
