//! Affinity between groups: `sync` keeps groups on the same host, `spread` keeps them on different
//! hosts. Groups with the same `sync` are partners.
//!
//! In plain VRRP partners behave like the two families of one group. They take over when the last
//! of their elections finds no Active router, and give up when one of them hears a better router.
//!
//! With leases each partner has its own lease. The host that holds one of them is the only one to
//! ask for the others. When it gives one away, it gives them all away. If partners are held by
//! different hosts all the same, the others move to the holder of the first one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_data::event::range::{EVERY_GROUP, GroupRange, range_of};
use vipd_data::status::rank::Rank;
use vipd_formats::types::{FilePlace, Instant};

use crate::group::{Availability, Group, Partners, why};
use crate::host::Host;

/// Groups that belong on the same host (`sync`), or on different hosts.
#[derive(Debug)]
struct AffinityRule {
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

/// All rules of the configuration.
#[derive(Debug, Default)]
pub(crate) struct Affinity {
    rules: Vec<AffinityRule>,
}

impl Affinity {
    /// Reads from the configuration which groups belong on the same host or on different hosts.
    pub(crate) fn load(&mut self, host: &mut Host) {
        let mut named: BTreeMap<(bool, &str), Vec<FilePlace>> = BTreeMap::new();
        for (place, group) in FilePlace::all().zip(&host.config().groups) {
            for (sync, name) in [(true, &group.sync), (false, &group.spread)] {
                if let Some(name) = name {
                    named.entry((sync, name)).or_default().push(place);
                }
            }
        }
        let several = named.into_iter().filter(|(_, places)| places.len() > 1);
        self.rules = several
            .map(|((sync, _), places)| AffinityRule { sync, places, split_since: None })
            .collect();
        for group in host.groups_mut(&EVERY_GROUP) {
            group.affinity.clear();
        }
    }

    /// For each group, its partners and the groups to keep apart from it.
    pub(crate) fn maps(&self) -> [BTreeMap<FilePlace, Vec<FilePlace>>; 2] {
        [true, false].map(|sync| {
            let rules = self.rules.iter().filter(|rule| rule.sync == sync);
            let all =
                rules.flat_map(|rule| rule.places.iter().map(|p| (*p, rule.others(*p).collect())));
            all.collect()
        })
    }

    /// The names of the group's partners.
    pub(crate) fn partner_names(&self, host: &Host, place: FilePlace) -> String {
        let names = self.partners(place).filter_map(|p| host.group_at(p));
        names.map(|g| g.config.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    pub(crate) fn partners(&self, place: FilePlace) -> impl Iterator<Item = FilePlace> {
        let rules = self.rules.iter().filter(move |rule| rule.sync && rule.places.contains(&place));
        rules.flat_map(move |rule| rule.others(place))
    }

    /// The numbers of the rules about a changed group, each with the partners that it has. Extends
    /// `touched` to all groups of these rules.
    pub(crate) fn touched_rules(
        &self,
        host: &Host,
        touched: &mut GroupRange,
    ) -> Vec<(usize, Vec<FilePlace>)> {
        let mut found = Vec::new();
        for (number, rule) in self.rules.iter().enumerate() {
            let ids = rule.places.iter().filter_map(|place| host.order().get(place.index()));
            if ids.clone().any(|id| touched.contains(id)) {
                *touched = range_of(ids.chain([touched.start(), touched.end()]));
                found.push((number, if rule.sync { rule.places.clone() } else { Vec::new() }));
            }
        }
        found
    }

    /// Tells each group of a rule how the others are, and releases groups that must not be held
    /// without their partners.
    pub(crate) fn apply(
        &mut self,
        host: &mut Host,
        now: Instant,
        rule: usize,
        out: &mut Vec<Action>,
    ) {
        let rule = &mut self.rules[rule];
        if rule.sync {
            apply_affinity(host, now, rule, out);
            detect_split(host, now, rule);
        } else {
            count_conflicts(host, now, rule);
        }
    }

    /// If the partners have been on different hosts for longer than a report takes, moves the group
    /// at `place` to the holder of the first one.
    pub(crate) fn rejoin_partners(&self, host: &mut Host, now: Instant, place: FilePlace) {
        let Some(lease) = host.lease_mut() else { return };
        let limit = lease.silence_limit();
        let is_overdue =
            |rule: &&AffinityRule| rule.split_since.is_some_and(|since| now >= since + limit);
        let mut rules = self.rules.iter().filter(|t| t.sync && t.places.contains(&place));
        if let Some(rule) = rules.find(is_overdue)
            && let Some((first, _)) = rule.places.iter().find_map(|p| lease.holder(now, *p))
        {
            lease.follow_to(now, place, first);
        }
    }
}

fn apply_affinity(host: &mut Host, now: Instant, rule: &AffinityRule, out: &mut Vec<Action>) {
    let members: Vec<_> =
        rule.places.iter().filter_map(|p| Some((*p, host.group_at(*p)?))).collect();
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
        let id = host.order()[place.index()];
        host.with_group(id, out, |group, out| {
            group.apply_partners(now, partners, lost.as_deref(), out);
        });
    }
}

/// Notes since when this node holds a partner while another node holds the first of them.
fn detect_split(host: &Host, now: Instant, rule: &mut AffinityRule) {
    let Some(lease) = host.lease() else { return };
    let holder = |place: FilePlace| match lease.held_until(now, place) {
        Some(_) => Some(lease.me()),
        None => lease.holder(now, place).map(|(voter, _)| voter),
    };
    let first = rule.places.iter().find_map(|place| holder(*place));
    let here = rule.places.iter().any(|place| lease.held_until(now, *place).is_some());
    let is_split = here && first.is_some_and(|first| first != lease.me());
    rule.split_since = is_split.then(|| rule.split_since.unwrap_or(now));
}

/// The groups on `node` that should be kept apart from `group`: how many, and their names.
pub(crate) fn anti_affinity_conflicts(
    host: &Host,
    now: Instant,
    group: &Group,
    node: &str,
) -> Option<(usize, String)> {
    let spread = group.config.spread.as_ref()?;
    let others = host.order().iter().filter_map(|id| host.groups().get(id));
    let others = others.filter(|g| g.id != group.id && g.config.spread.as_ref() == Some(spread));
    let has = |g: &&Group| host.active_node(now, g).as_deref() == Some(node);
    let names: Vec<_> = others.filter(has).map(|g| g.config.name.as_str()).collect();
    (!names.is_empty()).then(|| (names.len(), names.join(", ")))
}

/// Counts the conflicts of groups in plain VRRP, from the adverts of the other routers.
fn count_conflicts(host: &mut Host, now: Instant, rule: &AffinityRule) {
    for place in &rule.places {
        let others: Vec<_> = rule.others(*place).filter_map(|p| host.group_at(p)).collect();
        let conflicts = others.iter().filter(|g| g.availability() == Availability::Held).count();
        let mut conflicts_by_router: Vec<(IpAddr, usize)> = Vec::new();
        let routers =
            |g: &&Group| g.advertisers(now).map(|heard| heard.from).collect::<BTreeSet<_>>();
        for ip in others.iter().flat_map(routers) {
            match conflicts_by_router.iter_mut().find(|(of, _)| *of == ip) {
                Some((_, n)) => *n += 1,
                None => conflicts_by_router.push((ip, 1)),
            }
        }
        let before = |own: &Group| others.iter().filter(|g| g.moves_before(own, now)).count();
        let before = host.group_at(*place).filter(|g| !g.is_active()).map_or(0, before);
        if let Some(group) = host.group_at_mut(*place).filter(|g| !g.is_leased()) {
            group.affinity.set_conflicts(conflicts + before, conflicts_by_router);
        }
    }
}

fn describe_absence(group: &Group) -> String {
    format!("{}, which {}", group.config.name, why::absence_reason(group))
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
    } else if group.readiness.is_chosen_last {
        format!("{name}, for which this host is not ready")
    } else if penalty >= Rank::LAST_RESORT || group.health.points() == 0 {
        format!("{name}, which has only just recovered here")
    } else {
        format!("{name}, which has a penalty of {penalty} for failing checks here")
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
        braked: worst.map(|group| group.fitness.own_braked_nodes()).unwrap_or_default(),
        blocker: blocker.map(describe_absence),
        must_release: gone.is_some(),
        silent_at: others.clone().filter_map(Group::silent_at).max(),
        unconfirmed: others.clone().any(|g| !g.health.is_confirmed()),
    }
}
