//! Makes a group of each set of resources that must be on one host and has an address.

mod parts;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vipd_formats::config::times::PATIENT_INTERVAL;

use crate::notes::Notes;
use crate::plan::{END_OF_BAN, Names, Plan, Table, ban};

use super::constraints::{Constraints, Location, Pair, Where};
use super::resources::{Kind, Primitive, Resource, Resources};
use super::xml::{INFINITY, is_true, score};
use parts::Builder;

/// The most sets of resources. Each needs a VRID.
const MAX_GROUPS: usize = 255;

/// What groups need to know about the cluster.
pub(super) struct Cluster<'a> {
    pub(super) nodes: &'a [String],
    /// Whether a resource may run on a node for which it has no score.
    pub(super) is_symmetric: bool,
    pub(super) fences: bool,
}

impl Cluster<'_> {
    pub(super) fn has_lease(&self) -> bool {
        self.fences || self.nodes.len() > 2
    }

    fn score_of(&self, node: &str, scores: &BTreeMap<&str, i64>) -> i64 {
        let usual = if self.is_symmetric { 0 } else { -INFINITY };
        scores.get(node).copied().unwrap_or(usual)
    }
}

/// Resources that must be on one host.
#[derive(Debug, Default)]
struct Set {
    /// Those that run on one host only.
    members: BTreeSet<usize>,
    /// The clones that they need, or that they start after.
    needed: BTreeSet<usize>,
}

/// Returns the groups, and then their checks.
pub(super) fn convert(
    resources: &Resources<'_>,
    constraints: &Constraints<'_>,
    cluster: &Cluster<'_>,
    plan: &mut Plan,
    notes: &mut Notes,
) -> Vec<(&'static str, Table)> {
    let (sets, set_of) = sets(resources, constraints);
    let mut builder = Builder::new(plan);
    let (mut names, mut groups, mut used) = (Names::default(), BTreeMap::new(), BTreeSet::new());
    let mut idle: Vec<_> = cluster.nodes.iter().collect();
    let with_address =
        |set: &Set| set.members.iter().any(|ix| resources.all[*ix].has(&Kind::Address));
    for (count, (id, set)) in sets.iter().filter(|(_, set)| with_address(set)).enumerate() {
        let of =
            |all: &BTreeSet<usize>| all.iter().map(|ix| &resources.all[*ix]).collect::<Vec<_>>();
        let (members, needed) = (of(&set.members), of(&set.needed));
        let Some(first) = members.iter().find(|resource| resource.has(&Kind::Address)) else {
            continue;
        };
        used.extend(&set.members);
        let obstacle = members.iter().chain(&needed).find_map(|resource| resource.obstacle());
        let limit =
            || "the import converts at most 255 groups, because each needs a VRID".to_owned();
        if let Some(why) = obstacle.or((count >= MAX_GROUPS).then(limit)) {
            for resource in &members {
                notes.block_left_out(
                    &resource.at,
                    format!("{} must stay in Pacemaker: {why}", resource.id),
                );
            }
            continue;
        }
        used.extend(&set.needed);
        report_followers(set, resources, &constraints.colocations, notes);
        notes.enter(&first.at);
        let mut group = Table::new(&first.at, first.id);
        group.set("name", names.like(first.id));
        let primitives = in_order(&members, &constraints.orders);
        builder.fill(&mut group, (&primitives, &needed), notes);
        group.set_some("safety", cluster.fences.then_some("lease+fence"));
        group.set_some("interval", (!cluster.has_lease()).then_some(PATIENT_INTERVAL));
        let locations = constraints
            .locations
            .iter()
            .filter(|l| set.members.contains(&l.resource) || set.needed.contains(&l.resource));
        let scores = scores(&group, locations, resources, (&mut builder, &mut used), notes);
        place(&mut group, &scores, &primitives, (cluster, builder.plan), notes);
        idle.retain(|node| cluster.score_of(node, &scores) == -INFINITY);
        groups.insert(*id, group);
    }
    if let Some(first) = groups.values().next() {
        advise_witnesses(&idle, cluster, first, notes);
    }
    report_limited_clones(resources, &constraints.locations, notes);
    colocate(&mut groups, &set_of, &constraints.colocations, notes);
    let rest = resources
        .all
        .iter()
        .enumerate()
        .filter(|(ix, r)| !used.contains(ix) && !r.has(&Kind::Fence));
    rest.for_each(|(_, resource)| builder.without_address(resource, notes));
    let checks = builder.checks.into_iter().map(|check| ("[[check]]", check));
    groups.into_values().map(|group| ("[[group]]", group)).chain(checks).collect()
}

/// Names the way to keep the `idle` nodes, which may hold no address, from serving for good.
fn advise_witnesses(idle: &[&String], cluster: &Cluster<'_>, group: &Table, notes: &mut Notes) {
    // With one node, a witness has nothing to decide.
    if cluster.nodes.len() - idle.len() < 2 {
        return;
    }

    for node in idle {
        let text = format!(
            "{node} may hold no address, but a ban does not last for ever. If it is only there to \
             vote, make it a witness instead, before you first start vipd: change its [[node]] to \
             [[witness]], keep only `name` and `address` there, and remove it from `priorities`. On \
             {node}, run `systemctl enable --now vipd-witness` in place of vipd, and skip its bans"
        );
        notes.changed(&group.at, text);
    }
}

/// Reports the clones that ran only beside an address, because vipd runs a clone everywhere.
fn report_followers(
    set: &Set,
    resources: &Resources<'_>,
    colocations: &[Pair<'_>],
    notes: &mut Notes,
) {
    for Pair { id, at, first, then, score } in colocations {
        if *score == INFINITY && set.members.contains(&first.0) && set.needed.contains(&then.0) {
            let text = format!(
                "{id}: {} ran only beside the address, but now runs on every host. If it must not, or \
                 cannot start without the address, add `run = \"active\"` to the `proxy`, and remove \
                 `graceful`",
                resources.all[then.0].id
            );
            notes.changed(at, text);
        }
    }
}

/// Joins the resources with a mandatory colocation. Returns the sets, and that of each resource.
fn sets(
    resources: &Resources<'_>,
    constraints: &Constraints<'_>,
) -> (BTreeMap<usize, Set>, Vec<usize>) {
    fn root(parents: &mut [usize], mut ix: usize) -> usize {
        while parents[ix] != ix {
            parents[ix] = parents[parents[ix]];
            ix = parents[ix];
        }
        ix
    }
    let mut parents: Vec<_> = (0..resources.all.len()).collect();
    let is_single = |ix: usize| !resources.all[ix].is_clone;
    let binding = || constraints.colocations.iter().filter(|pair| pair.score == INFINITY);
    for pair in binding().filter(|pair| is_single(pair.first.0) && is_single(pair.then.0)) {
        let (a, b) = (root(&mut parents, pair.first.0), root(&mut parents, pair.then.0));
        parents[a.max(b)] = a.min(b);
    }
    let set_of: Vec<_> = (0..parents.len()).map(|ix| root(&mut parents, ix)).collect();
    let mut sets = BTreeMap::<_, Set>::new();
    for ix in (0..set_of.len()).filter(|ix| is_single(*ix)) {
        sets.entry(set_of[ix]).or_default().members.insert(ix);
    }
    let both_ways =
        binding().flat_map(|pair| [(pair.first.0, pair.then.0), (pair.then.0, pair.first.0)]);
    let orders = constraints
        .orders
        .iter()
        .filter(|pair| pair.score == INFINITY)
        .map(|pair| (pair.first.0, pair.then.0));
    let orders = orders.filter(|(first, _)| resources.all[*first].obstacle().is_some());
    for (needed, by) in both_ways.filter(|(needed, _)| !is_single(*needed)).chain(orders) {
        if let Some(set) = sets.get_mut(&set_of[by]) {
            set.needed.insert(needed);
        }
    }
    (sets, set_of)
}

/// The primitives of a set, each after those that must start before it.
fn in_order<'a>(members: &[&'a Resource<'a>], orders: &[Pair<'_>]) -> Vec<&'a Primitive<'a>> {
    let has = |resource: &Resource<'_>, id| {
        resource.id == id || resource.primitives.iter().any(|p| p.id == id)
    };
    let (mut waiting, mut done) = (members.to_vec(), Vec::new());
    // A longer list has no use, so it stays as it is.
    while (1..=16).contains(&waiting.len()) {
        let is_next = |next: &&Resource<'_>| {
            let mut before =
                orders.iter().filter(|pair| has(next, pair.then.1) && !has(next, pair.first.1));
            !before.any(|pair| waiting.iter().any(|other| has(other, pair.first.1)))
        };
        done.push(waiting.remove(waiting.iter().position(is_next).unwrap_or(0)));
    }
    done.into_iter().chain(waiting).flat_map(|resource| &resource.primitives).collect()
}

/// Adds up the scores of each node. A rule about the result of `ping` becomes a check.
fn scores<'a>(
    group: &Table,
    locations: impl Iterator<Item = &'a Location<'a>>,
    resources: &Resources<'_>,
    (builder, used): (&mut Builder<'_>, &mut BTreeSet<usize>),
    notes: &mut Notes,
) -> BTreeMap<&'a str, i64> {
    let mut scores = BTreeMap::new();
    for Location { id, at, condition, score, .. } in locations {
        let sets = |p: &Primitive<'_>| {
            p.kind == Kind::Ping
                && matches!(condition, Where::Attribute(name) if *name == p.parameters.get("name").unwrap_or("pingd"))
        };
        if let Where::Node(name) = condition {
            let sum = scores.entry(*name).or_insert(0);
            *sum = if (*sum).min(*score) == -INFINITY {
                -INFINITY
            } else {
                (*sum + score).clamp(-INFINITY, INFINITY)
            };
            if id.starts_with("cli-") {
                notes.changed(at, format!("{id}: `pcs resource move` or `ban` left this behind. It was converted like any other location"));
            }
        } else if let Some((ix, ping)) = resources
            .all
            .iter()
            .enumerate()
            .find_map(|(ix, r)| Some((ix, r.primitives.iter().find(|p| sets(p))?)))
        {
            used.insert(ix);
            builder.ping(group, ping, *score == -INFINITY, notes);
        } else {
            notes.left_out(
                at,
                format!("{id}: vipd has no rules. Use a [[check]], or `priorities` in the group"),
            );
        }
    }
    scores
}

/// Sets the priorities and the preemption, from the scores of the nodes and the stickiness.
fn place(
    group: &mut Table,
    scores: &BTreeMap<&str, i64>,
    primitives: &[&Primitive<'_>],
    (cluster, plan): (&Cluster<'_>, &mut Plan),
    notes: &mut Notes,
) {
    let score_of = |node: &str| cluster.score_of(node, scores);
    let mut ranked: Vec<_> = cluster.nodes.iter().map(|node| (node, score_of(node))).collect();
    ranked.sort_by_key(|(_, score)| Reverse(*score));
    let name = group.text("name").unwrap_or_default().to_owned();
    for (node, _) in ranked.iter().filter(|(_, score)| *score == -INFINITY) {
        plan.add_step(
            format!(
                "When vipd runs, keep {name} away from {node}, as its location says. {END_OF_BAN}"
            ),
            &[&ban(&name, node)],
        );
    }
    if ranked.windows(2).any(|pair| pair[0].1 != pair[1].1) {
        let all = ranked
            .iter()
            .zip((1..=20).rev())
            .map(|((node, _), rank)| ((*node).clone(), (rank * 10).into()));
        group.set("priorities", all.collect::<toml::Table>());
    }
    let stickiness = primitives.iter().filter_map(|p| p.meta.get("resource-stickiness")).map(score);
    let stickiness = stickiness.sum::<i64>();
    let allowed: Vec<_> =
        ranked.iter().map(|(_, score)| *score).filter(|score| *score > -INFINITY).collect();
    let wins = |better: i64, worse: i64| {
        better > worse
            && (better == INFINITY && stickiness < INFINITY || better > worse + stickiness)
    };
    if let [best, second, ..] = allowed[..] {
        let preempts = wins(best, second);
        group.set_some("preempt", preempts.then_some(true));
        if allowed.windows(2).any(|pair| wins(pair[0], pair[1]) != preempts)
            || wins(best, allowed[allowed.len() - 1]) != preempts
        {
            let what =
                if preempts { "every better host takes it" } else { "it stays on a healthy host" };
            let text = format!(
                "{name}: with Pacemaker, its stickiness outweighed some scores and not others. With vipd, {what}"
            );
            notes.changed(&group.at, text);
        }
    }
    if primitives.iter().copied().any(is_at_rest) {
        notes.changed(
            &group.at,
            format!("{name}: it is stopped or unmanaged in Pacemaker, but vipd serves it"),
        );
    }
}

/// Whether Pacemaker does not start a primitive.
fn is_at_rest(primitive: &Primitive<'_>) -> bool {
    let role = primitive.meta.get("target-role");
    role.is_some_and(|role| role.eq_ignore_ascii_case("stopped"))
        || primitive.meta.get("is-managed").is_some_and(|value| !is_true(value))
}

/// Reports the clones that Pacemaker did not run on every host, because they now run there.
fn report_limited_clones(resources: &Resources<'_>, locations: &[Location<'_>], notes: &mut Notes) {
    let runs_everywhere = |resource: &Resource<'_>| {
        let has_service = resource.primitives.iter().any(|p| matches!(p.kind, Kind::Service(_)));
        resource.is_clone && has_service && resource.obstacle().is_none()
    };

    for clone in resources.all.iter().filter(|resource| runs_everywhere(resource)) {
        if clone.primitives.iter().any(is_at_rest) {
            let text = "it is stopped or unmanaged in Pacemaker, but now runs on every host";
            notes.changed(&clone.at, format!("{}: {text}", clone.id));
        }
    }

    for Location { id, at, resource, condition, score } in locations {
        let clone = &resources.all[*resource];
        if *score == -INFINITY && runs_everywhere(clone) {
            let hosts = if let Where::Node(name) = condition { name } else { "some hosts" };
            let text =
                format!("Pacemaker kept {} off {hosts}, but it now runs on every host", clone.id);
            notes.changed(at, format!("{id}: {text}"));
        }
    }
}

/// Converts the colocations between groups.
fn colocate(
    groups: &mut BTreeMap<usize, Table>,
    set_of: &[usize],
    colocations: &[Pair<'_>],
    notes: &mut Notes,
) {
    for Pair { id, at, first, then, score } in
        colocations.iter().filter(|pair| pair.score < INFINITY)
    {
        let both = [set_of[first.0], set_of[then.0]];
        if *score < 0 && both[0] != both[1] && both.iter().all(|set| groups.contains_key(set)) {
            let known = both.iter().find_map(|set| groups[set].text("spread")).map(str::to_owned);
            let name = known.unwrap_or_else(|| Names::default().like(id));
            for set in both {
                groups.entry(set).and_modify(|group| group.set("spread", name.as_str()));
            }
            if *score == -INFINITY {
                notes.changed(at, format!("{id}: the last healthy host serves both groups. Pacemaker stopped one of them"));
            }
        } else if both[0] != both[1] && both.iter().any(|set| groups.contains_key(set)) {
            notes.changed(at, format!("{id}: vipd ignores this colocation, which is only a preference or concerns no address"));
        }
    }
}
