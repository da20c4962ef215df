//! Affinity between groups: `sync` keeps groups on the same host, `spread` keeps them on different
//! hosts. Groups with the same `sync` are partners.
//!
//! In plain VRRP partners behave like the two families of one group. They take over when the last
//! of their elections finds no Active router, and give up when one of them hears a better router.
//!
//! With leases each partner has its own lease. The host that holds one of them is the only one to
//! ask for the others. When it gives one away, it gives them all away. If partners are held by
//! different hosts all the same, the others move to the holder of the first one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::types::{FilePlace, GroupId, Instant, VoterIx};

use super::Node;
use super::event::Action;
use super::group::{Availability, Group, Partners};
use super::rank::Rank;
use super::why;

/// Groups that belong on the same host (`sync`), or on different hosts.
#[derive(Debug)]
pub(super) struct AffinityRule {
    sync: bool,
    /// The groups, by their index in the configuration.
    places: Vec<FilePlace>,
    /// Since when partners are held by different hosts, while this node is not the one to keep
    /// them.
    split_since: Option<Instant>,
}

impl AffinityRule {
    fn others(&self, place: FilePlace) -> impl Iterator<Item = FilePlace> + '_ {
        self.places.iter().copied().filter(move |other| *other != place)
    }
}

impl Node {
    /// Reads from the configuration which groups belong on the same host or on different hosts.
    pub(super) fn load_affinity_rules(&mut self) {
        let mut named: BTreeMap<(bool, &str), Vec<FilePlace>> = BTreeMap::new();
        for (place, group) in FilePlace::all().zip(&self.config.groups) {
            for (sync, name) in [(true, &group.sync), (false, &group.spread)] {
                if let Some(name) = name {
                    named.entry((sync, name)).or_default().push(place);
                }
            }
        }
        let several = named.into_iter().filter(|(_, places)| places.len() > 1);
        self.affinity_rules = several
            .map(|((sync, _), places)| AffinityRule { sync, places, split_since: None })
            .collect();
        for group in self.groups.values_mut() {
            group.affinity.clear();
        }
    }

    fn placed(&self, place: FilePlace) -> Option<&Group> {
        self.groups.get(self.order.get(place.index())?)
    }

    fn placed_mut(&mut self, place: FilePlace) -> Option<&mut Group> {
        self.groups.get_mut(self.order.get(place.index())?)
    }

    /// For each group, its partners and the groups to keep apart from it.
    pub(super) fn affinity_maps(&self) -> [BTreeMap<FilePlace, Vec<FilePlace>>; 2] {
        [true, false].map(|sync| {
            let rules = self.affinity_rules.iter().filter(|rule| rule.sync == sync);
            let all =
                rules.flat_map(|rule| rule.places.iter().map(|p| (*p, rule.others(*p).collect())));
            all.collect()
        })
    }

    /// The names of the group's partners.
    pub(super) fn partner_names(&self, place: FilePlace) -> String {
        let others = self.affinity_rules.iter().filter(|t| t.sync && t.places.contains(&place));
        let names = others.flat_map(|rule| rule.others(place)).filter_map(|p| self.placed(p));
        names.map(|g| g.config.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Tells each group that the step changed how its partners are, and releases groups that must
    /// not be held without them. Extends `touched` to all groups of a rule.
    pub(super) fn update_affinity(
        &mut self,
        now: Instant,
        touched: &mut RangeInclusive<GroupId>,
        out: &mut Vec<Action>,
    ) {
        let mut rules = std::mem::take(&mut self.affinity_rules);
        for rule in &mut rules {
            let ids = rule.places.iter().filter_map(|p| self.order.get(p.index()).copied());
            let ids: Vec<_> = ids.collect();
            if !ids.iter().any(|id| touched.contains(id)) {
                continue;
            }
            let (first, last) = ids.iter().fold((*touched.start(), *touched.end()), |hull, id| {
                (hull.0.min(*id), hull.1.max(*id))
            });
            *touched = first..=last;
            if rule.sync {
                self.apply_affinity(now, rule, out);
                self.detect_split(now, rule);
            } else {
                self.count_conflicts(now, rule);
            }
        }
        self.affinity_rules = rules;
    }

    // ---- same host ----

    fn apply_affinity(&mut self, now: Instant, rule: &AffinityRule, out: &mut Vec<Action>) {
        for place in &rule.places {
            let id = self.order[place.index()];
            if self.groups.get(&id).is_some_and(Group::is_leased) {
                self.show_holder(now, *place, id, out);
            }
        }
        let members: Vec<_> =
            rule.places.iter().filter_map(|p| Some((*p, self.placed(*p)?))).collect();
        let held = members.iter().any(|(_, g)| g.availability() == Availability::Held);
        let summaries: Vec<_> = members
            .iter()
            .map(|(place, group)| {
                let others = members.iter().filter(|(other, _)| other != place).map(|(_, g)| *g);
                let mut lost =
                    others.clone().filter(|g| group.is_active() && g.is_lost_to_other_router(now));
                let lost = lost.next().map(describe_absence);
                (*place, summarize(&others, held), lost)
            })
            .collect();
        for (place, partners, lost) in summaries {
            let id = self.order[place.index()];
            self.with_group(id, out, |group, out| {
                group.apply_partners(now, partners, lost.as_deref(), out);
            });
        }
    }

    /// Moves the partners of a group to the node that the group moves to.
    pub(super) fn move_partners(
        &mut self,
        now: Instant,
        place: FilePlace,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        let rules = self.affinity_rules.iter().filter(|t| t.sync && t.places.contains(&place));
        let others: Vec<_> = rules.flat_map(|rule| rule.others(place)).collect();
        for other in others {
            if self.lease.as_mut().is_some_and(|lease| lease.follow_to(now, other, to)) {
                self.update_lease(now, other, self.order[other.index()], out);
            }
        }
    }

    /// Notes since when this node holds a partner while another node holds the first of them.
    fn detect_split(&self, now: Instant, rule: &mut AffinityRule) {
        let Some(lease) = &self.lease else { return };
        let holder = |place: FilePlace| match lease.held_until(now, place) {
            Some(_) => Some(lease.me()),
            None => lease.holder(now, place).map(|(voter, _)| voter),
        };
        let first = rule.places.iter().find_map(|place| holder(*place));
        let here = rule.places.iter().any(|place| lease.held_until(now, *place).is_some());
        let is_split = here && first.is_some_and(|first| first != lease.me());
        rule.split_since = is_split.then(|| rule.split_since.unwrap_or(now));
    }

    /// If the partners have been on different hosts for longer than a report takes, moves the group
    /// at `place` to the holder of the first one.
    pub(super) fn rejoin_partners(&mut self, now: Instant, place: FilePlace) {
        let Some(lease) = &mut self.lease else { return };
        let limit = lease.silence_limit();
        let is_overdue =
            |rule: &&AffinityRule| rule.split_since.is_some_and(|since| now >= since + limit);
        let mut rules = self.affinity_rules.iter().filter(|t| t.sync && t.places.contains(&place));
        if let Some(rule) = rules.find(is_overdue)
            && let Some((first, _)) = rule.places.iter().find_map(|p| lease.holder(now, *p))
        {
            lease.follow_to(now, place, first);
        }
    }

    // ---- different hosts ----

    /// The groups on `node` that should be kept apart from `group`: how many, and their names.
    pub(super) fn anti_affinity_conflicts(
        &self,
        now: Instant,
        group: &Group,
        node: &str,
    ) -> Option<(usize, String)> {
        let spread = group.config.spread.as_ref()?;
        let others = self.order.iter().filter_map(|id| self.groups.get(id));
        let others =
            others.filter(|g| g.id != group.id && g.config.spread.as_ref() == Some(spread));
        let has = |g: &&Group| self.active_node(now, g).as_deref() == Some(node);
        let names: Vec<_> = others.filter(has).map(|g| g.config.name.as_str()).collect();
        (!names.is_empty()).then(|| (names.len(), names.join(", ")))
    }

    /// Counts the conflicts of groups in plain VRRP, from the adverts of the other routers.
    fn count_conflicts(&mut self, now: Instant, rule: &AffinityRule) {
        for place in &rule.places {
            let others: Vec<_> = rule.others(*place).filter_map(|p| self.placed(p)).collect();
            let conflicts =
                others.iter().filter(|g| g.availability() == Availability::Held).count();
            let mut conflicts_by_router: Vec<(IpAddr, usize)> = Vec::new();
            for ip in others.iter().flat_map(|g| g.advertisers(now)).map(|heard| heard.from) {
                match conflicts_by_router.iter_mut().find(|(of, _)| *of == ip) {
                    Some((_, n)) => *n += 1,
                    None => conflicts_by_router.push((ip, 1)),
                }
            }
            let before = |own: &Group| others.iter().filter(|g| g.moves_before(own, now)).count();
            let before = self.placed(*place).filter(|g| !g.is_active()).map_or(0, before);
            if let Some(group) = self.placed_mut(*place).filter(|g| !g.is_leased()) {
                group.affinity.set_conflicts(conflicts + before, conflicts_by_router);
            }
        }
    }
}

fn describe_absence(group: &Group) -> String {
    format!("{}, which {}", group.config.name, group.absence_reason())
}

/// Why a group lowers the rank of its partners on this host.
fn describe_penalty(group: &Group, penalty: u8) -> String {
    let name = &group.config.name;
    if !group.is_fit() {
        format!("{name}, which cannot be served here: {}", why::unfit_reason(group))
    } else if group.has_failed_too_often() {
        format!("{name}, whose proxy has failed too often here")
    } else if let Some(check) = group.health.checks().iter().find(|k| k.is_unknown()) {
        format!("{name}, as check {} gives no result here: {}", check.name, check.found)
    } else if penalty >= Rank::LAST_RESORT {
        format!("{name}, which has only just recovered here")
    } else {
        format!("{name}, whose failing checks cost {penalty} points here")
    }
}

/// Summarizes the state of a group's partners.
fn summarize<'a>(others: &(impl Iterator<Item = &'a Group> + Clone), held: bool) -> Partners {
    let worst = others.clone().max_by_key(|g| g.own_penalty(held));
    let gone = others.clone().find(|g| g.availability() == Availability::Unavailable);
    let missing = || {
        others
            .clone()
            .find(|g| matches!(g.availability(), Availability::NotReady | Availability::Releasing))
    };
    let blocker = gone.or_else(missing);
    Partners {
        penalty: worst.map_or(0, |g| g.own_penalty(held)),
        worst: worst.map(|g| describe_penalty(g, g.own_penalty(held)).into()),
        blocker: blocker.map(describe_absence),
        must_release: gone.is_some(),
        silent_at: others.clone().filter_map(Group::silent_at).max(),
        unconfirmed: others.clone().any(|g| !g.health.is_confirmed()),
    }
}
