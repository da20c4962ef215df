//! Explains for each node why it holds a group or not, and which node would be next. Uses the same
//! values and comparisons as the decisions themselves.

use std::cmp::Reverse;

use vipd_data::event::fencing::Phase;
use vipd_data::message::duration::format_in_sentence;
use vipd_data::message::words::{describe_failures, missing_proxy};
use vipd_data::status::rank::Rank;
use vipd_data::status::{CandidateStatus, NodeCheck, Standing};
use vipd_formats::config::Safety;
use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::peer::health::ProxyState;
use vipd_formats::wire::peer::pair::{PairRole, PairState};

use crate::controllers::affinity;
use crate::controllers::lease::loan;
use crate::controllers::lease::obstacle::{UNSETTLED, own_obstacle};
use crate::group::{Group, why};
use crate::host::presence;
use crate::parts::health::check::CheckState;
use crate::parts::health::new_checks::NewChecks;
use crate::parts::lease::Lease;
use crate::parts::pair::PairPeer;

use super::snapshot::View;

/// The state of one node for one group.
struct NodeState {
    node: VoterIx,
    holds: bool,
    /// `None` if the node cannot take part, or its rank is unknown.
    rank: Option<Rank>,
    against: Vec<String>,
    /// How often its proxy failed, when last, and how.
    failures: Option<(u32, Instant, String)>,
    checks: Vec<NodeCheck>,
}

impl View<'_> {
    /// The state of each node for a group, in the order of the file, and a sentence about what
    /// would happen if the holder failed now.
    pub(crate) fn explain_candidates(
        &self,
        now: Instant,
        group: &Group,
    ) -> (Vec<CandidateStatus>, String) {
        let all: Vec<_> = VoterIx::all()
            .take(self.host.config().nodes.len())
            .map(|n| self.state(now, group, n))
            .collect();
        // A router without vipd may have a higher priority, but a Backup does not report that.
        let next = next(&all).filter(|_| other_routers(now, group).is_empty());
        let decider = self.host.lease().filter(|_| group.is_leased()).and_then(Lease::sole_decider);
        let holder_decides = all.iter().any(|s| s.holds && decider.is_some_and(|d| d == s.node));
        let told = all.iter().map(|state| {
            let failures = state.failures.as_ref();
            let proxy = self.proxy_state(now, group, state.node);
            CandidateStatus {
                proxy: proxy.map(Into::into),
                standing: self.standing(now, group, state.node).map(Into::into),
                node: self.host.config().nodes[state.node.index()].name.clone(),
                me: state.node == self.host.me(),
                holds: state.holds,
                next: next == Some(state.node) && !holder_decides,
                is_ready_backup: !group.is_leased()
                    && !state.holds
                    && self.is_able_by_state(now, group, state.node)
                    && state.node != self.host.me()
                    && !self.lacks_role(now, group, state.node)
                    && self.is_ready_backup(now, group, state.node),
                awaits_role: self.awaits_role(now, group, state.node),
                readiness: Some(self.readiness(
                    now,
                    group,
                    state.node,
                    self.is_able(now, group, state) != Some(false),
                )),
                priority: state.rank.map(Rank::effective),
                penalty: state.rank.and_then(Rank::check_penalty),
                failures: failures.map_or(0, |(count, ..)| *count),
                failed_at: failures.map(|(_, at, _)| *at),
                last_failure: failures.map(|(.., last)| last.clone()),
                checks: state.checks.clone(),
                words: words(state, next, holder_decides),
            }
        });
        (told.collect(), self.outlook(now, group, &all, next))
    }

    pub(super) fn standing(&self, now: Instant, group: &Group, node: VoterIx) -> Option<Standing> {
        if node == self.host.me() {
            Some(group.standing())
        } else {
            self.peer_health.standing(now, node, &group.config.name)
        }
    }

    /// The state of a group's proxy on a node, as far as known.
    fn proxy_state(&self, now: Instant, group: &Group, node: VoterIx) -> Option<ProxyState> {
        match &group.proxy {
            Some(proxy) if node == self.host.me() => Some(proxy.state().kind()),
            Some(_) => self.peer_health.proxy(now, node, &group.config.name),
            None => None,
        }
    }

    /// How many more hosts can fail, whichever they are, before no host can serve the group. `None`
    /// if no host serves it now, or if that is not known.
    pub(crate) fn may_fail(&self, now: Instant, group: &Group) -> Option<usize> {
        self.host.active_node(now, group)?;
        if group.is_in_maintenance() {
            return Some(0);
        }
        // While a lease is awaited, some hosts may wait for it instead of taking over.
        if !other_routers(now, group).is_empty() || group.changes.awaits_lease() {
            return None;
        }
        let lease = self.host.lease().filter(|_| group.is_leased());
        let holder = self.host.node_ix(self.host.active_node(now, group).as_deref());
        let able = |node: VoterIx| {
            let state = self.state(now, group, node);
            let lacks_votes =
                lease.is_some_and(|lease| !lease.hears_majority_without(now, node, holder));
            if lacks_votes && !state.holds { Some(false) } else { self.is_able(now, group, &state) }
        };
        let able: Option<Vec<bool>> =
            VoterIx::all().take(self.host.config().nodes.len()).map(able).collect();
        let spare = able?.iter().filter(|able| **able).count().saturating_sub(1);
        // Borrowed votes are lost with the host that has them.
        let votes = lease.map(|lease| {
            let present = lease.votes_within_reach(now, holder.unwrap_or(lease.me()));
            let present = present.saturating_sub(lease.borrowed().count());
            present.saturating_sub(lease.majority())
        });
        Some(votes.map_or(spare, |votes| votes.min(spare)))
    }

    /// Whether the rank of a node lets it serve the group; `None` if that is not known. Every host must get
    /// the same answer, so this node counts itself as the others count it.
    fn is_able(&self, now: Instant, group: &Group, state: &NodeState) -> Option<bool> {
        let node = state.node;
        if state.holds || self.awaits_role(now, group, node) {
            return Some(true);
        }
        if let Some(rank) = state.rank {
            return Some(!rank.is_unfit() || self.is_only_recovering(now, group, state));
        }

        if group.is_leased() || node == self.host.me() {
            Some(false)
        } else if self.host.config().has_channel() {
            Some(self.is_ready_backup(now, group, node) && self.is_able_by_state(now, group, node))
        } else {
            // A Backup in plain VRRP sends nothing.
            self.answers(node)
        }
    }

    /// Whether a backup has the rank of an unfit host only because of its recovery delay. That is so
    /// without a key.
    fn is_only_recovering(&self, now: Instant, group: &Group, backup: &NodeState) -> bool {
        let passes = |check: &NodeCheck| check.verdict == Some(true);
        self.answer(now, group, backup.node).is_none()
            && self.standing(now, group, backup.node) == Some(Standing::Sound)
            && !group.affinity.has_partners()
            && backup.checks.iter().all(passes)
    }

    /// Whether the database server of a node has said that it lacks the role that the group follows.
    pub(super) fn lacks_role(&self, now: Instant, group: &Group, node: VoterIx) -> bool {
        self.host.config().role_checks(&group.config).any(|role| {
            if node == self.host.me() {
                let mut own = self.host.groups().values().filter_map(|g| g.health.get(&role.name));
                return own.any(|check| check.verdict == Some(false));
            }
            self.peer_health.check(now, node, &role.name).is_some_and(|check| check.fails())
        })
    }

    /// Whether only that keeps the node from taking over.
    fn awaits_role(&self, now: Instant, group: &Group, node: VoterIx) -> bool {
        if !self.lacks_role(now, group, node) {
            return false;
        }
        if node == self.host.me() {
            return group.is_fit()
                && group.lifecycle.not_ready().is_none()
                && group.forbidden().is_none();
        }
        self.is_ready_backup(now, group, node)
            && self.host.lease().is_none_or(|l| l.is_alive(now, node))
    }

    /// Whether another node is heard over the channel, and nothing keeps it from taking over.
    fn is_ready_backup(&self, now: Instant, group: &Group, node: VoterIx) -> bool {
        let name = &self.host.config().nodes[node.index()].name;
        self.is_running(now, node)
            && self.peer_health.trouble(now, node, &group.config.name).is_none()
            && self.operator.forbidden(now, &group.config.name, name).is_none()
    }

    /// The state that another node of a pair has sent, if its vipd still runs.
    fn pair_state(&self, now: Instant, group: &Group, node: VoterIx) -> Option<PairState> {
        if self.is_running(now, node) { group.pair.peer(node)?.state(now) } else { None }
    }

    fn is_able_by_state(&self, now: Instant, group: &Group, node: VoterIx) -> bool {
        self.pair_state(now, group, node).is_none_or(|state| {
            state.role != PairRole::Unable && !PairPeer::rank(&state).is_unfit()
        })
    }

    /// Whether another node's host answers the probes of this one.
    fn answers(&self, node: VoterIx) -> Option<bool> {
        let name = &self.host.config().nodes[node.index()].name;
        let peer = self.host.peers.iter().find(|peer| peer.name == *name)?;
        peer.reachable.filter(|_| presence::is_probing(self.host)).map(|(answers, _)| answers)
    }

    fn outlook(
        &self,
        now: Instant,
        group: &Group,
        all: &[NodeState],
        next: Option<VoterIx>,
    ) -> String {
        let routers = other_routers(now, group);
        if !routers.is_empty() {
            return format!(
                "routers without vipd take part in the election ({}). vipd does not know whether \
                 they would take over",
                routers.join(", ")
            );
        }
        let Some(holder) = all.iter().find(|s| s.holds) else {
            return "no holder is known".to_owned();
        };
        let name = |node: VoterIx| self.host.config().nodes[node.index()].name.as_str();
        let gone = name(holder.node);
        if group.is_in_maintenance() {
            return format!(
                "if {gone} died now, no host would take over, because the group is in maintenance"
            );
        }
        let Some(next) = next else {
            if all.iter().any(|state| self.awaits_role(now, group, state.node)) {
                return format!(
                    "if {gone} died now, the host whose database gets its role would take over"
                );
            }
            return match self.host.lease() {
                Some(_) if group.is_leased() => {
                    format!("if {gone} died now, no host could take over")
                }
                _ if group.pair.is_paired() => {
                    format!("if {gone} died now, no other host is known to be ready")
                }
                _ => format!(
                    "if {gone} died now, a Backup would take over; this node does not know which"
                ),
            };
        };
        let next = name(next);
        match self.host.lease().filter(|_| group.is_leased()) {
            None => {
                format!("if {gone} died now, {next} would take over when {gone}'s adverts stop")
            }
            Some(lease) => {
                let is_left = |v: &VoterIx| *v != holder.node && lease.has_vote(*v);
                let heard = lease.voters_without_disk(now).fold(lease.heard(now), Voters::without);
                let left = heard.iter().filter(is_left).count();
                if left < lease.majority() {
                    return format!(
                        "if {gone} died now, no host could take over: only {left} of the {} \
                         needed votes would be left",
                        lease.majority()
                    );
                }
                let vote = format_in_sentence(lease.terms().vote);
                let strict = group.config.safety == Safety::LeaseFence;
                let off =
                    if strict { format!(", once {gone} is verified off") } else { String::new() };
                format!("if {gone} died now, {next} would take over within about {vote}{off}")
            }
        }
    }

    fn state(&self, now: Instant, group: &Group, node: VoterIx) -> NodeState {
        let name = &self.host.config().nodes[node.index()].name;
        let mut state = NodeState {
            node,
            holds: false,
            rank: None,
            against: Vec::new(),
            failures: None,
            checks: Vec::new(),
        };
        state.against.extend(self.operator.forbidden(now, &group.config.name, name));
        if group.is_in_maintenance() && self.host.active_node(now, group).as_ref() != Some(name) {
            state.against.push("the group is in maintenance".to_owned());
        }
        let bar = self.cannot_win(now, group, node).or_else(|| self.power_cut(now, group, node));
        let is_barred = bar.is_some();
        state.against.extend(bar);
        if node == self.host.me() {
            own(now, group, &self.host.new_checks, &mut state);
        } else {
            self.other(now, group, &mut state);
        }
        state.rank = state.rank.filter(|_| !is_barred);
        state.against.extend(self.standing(now, group, node).and_then(flaw).map(str::to_owned));
        if state.against.is_empty() && !state.holds {
            let why = self.readiness(now, group, node, true).why;
            state.against.extend(Some(why).filter(|why| !why.is_empty()));
        }
        let proxy = group.proxy.as_ref().zip(self.proxy_state(now, group, node));
        state.against.extend(proxy.and_then(|(p, state)| missing_proxy(&p.config, state)));
        if let Some((conflicts, names)) =
            affinity::anti_affinity_conflicts(self.host, now, group, name)
        {
            state.rank = state.rank.map(|rank| rank.with_conflicts(conflicts));
            state.against.push(format!(
                "it already holds {names}, to be kept apart from this \
                                        group"
            ));
        }
        state
    }

    /// Why a node cannot get the group, even if it is healthy.
    fn cannot_win(&self, now: Instant, group: &Group, node: VoterIx) -> Option<String> {
        let lease = self.host.lease().filter(|_| group.is_leased() && !group.is_active())?;
        let is_free = self.host.active_node(now, group).is_none();
        let own = own_obstacle(self.gate, now, lease).filter(|_| node == self.host.me());
        let shared = || {
            let is_settled = lease.is_settled();
            if is_settled { self.why_votes_are_missing(now) } else { Some(UNSETTLED.to_owned()) }
        };
        if let Some(why) = own.or_else(|| shared().filter(|_| is_free)) {
            return Some(why);
        }
        (node == self.host.me() && lease.lent().is_some())
            .then(|| "its vote was lent to another host, which may still serve".to_owned())
    }

    /// Why a node that is heard may not begin to serve.
    fn power_cut(&self, now: Instant, group: &Group, node: VoterIx) -> Option<String> {
        let lease = self.host.lease()?;
        let is_heard = node == self.host.me() || lease.is_alive(now, node);
        let holds = self.host.node_ix(self.host.active_node(now, group).as_deref()) == Some(node);
        let is_barred = is_heard && !holds && group.is_leased() && lease.may_lose_power(now, node);
        is_barred.then(|| "its fence device is being switched".to_owned())
    }

    /// Why no node can take a free group, although this one hears a majority of the voters.
    pub(crate) fn why_votes_are_missing(&self, now: Instant) -> Option<String> {
        let lease = self.host.lease()?;
        let (votes, majority) = (lease.available_votes(now), lease.majority());
        if votes >= majority || !lease.reaches_majority(now) {
            return None;
        }
        let lent = loan::lost_loans(self.host, now).into_iter().next();
        Some(match lent {
            Some((by, to)) => format!("{by} gave its vote to {to}, which may still serve"),
            None => format!("only {votes} of the voters can vote now, and {majority} are needed"),
        })
    }

    fn other(&self, now: Instant, group: &Group, state: &mut NodeState) {
        let node = state.node;
        let failures = self.peer_health.failures(now, node, &group.config.name);
        state.failures =
            failures.map(|(count, ago, last)| (count, now.before(ago), last.to_owned()));
        state.checks = self.checks_on(now, node, group);
        let phase = self.fencing.phase(node).and_then(fenced);
        state.against.extend(phase.map(str::to_owned));
        match self.host.lease().filter(|_| group.is_leased()) {
            Some(lease) => self.voter(now, lease, group, state),
            None => self.rival(now, group, state),
        }
        state.against.extend(self.node_problems(now, node, group));
        state.against.dedup();
    }

    /// Another node's state for a leased group, from its reports.
    fn voter(&self, now: Instant, lease: &Lease, group: &Group, state: &mut NodeState) {
        let Some(place) = self.host.place(group.id) else { return };
        let voter = state.node;
        state.holds = lease.holder(now, place).is_some_and(|(by, _)| by == voter);
        let rank = lease.candidates(now, place).find(|(by, ..)| *by == voter);
        state.rank = rank.map(|(_, rank, _)| rank);
        if !lease.is_alive(now, voter) {
            let is_refused = self.refused.get(now, voter).is_some();
            let why = if is_refused { "its key or its file differs" } else { "it does not answer" };
            state.against.push(why.to_owned());
        } else if !state.holds && !lease.hears_majority(voter) {
            state.rank = None;
            state.against.push("it does not hear a majority of the voters".to_owned());
        } else if state.rank.is_none()
            && state.against.is_empty()
            && !self.lacks_role(now, group, voter)
        {
            let trouble = self.peer_health.trouble(now, state.node, &group.config.name);
            let why = trouble.map_or("it reports that it cannot take part", |trouble| trouble.text);
            state.against.push(why.to_owned());
        }
    }

    /// Another node's state for a plain VRRP group, from its adverts.
    fn rival(&self, now: Instant, group: &Group, state: &mut NodeState) {
        let name = &self.host.config().nodes[state.node.index()].name;
        state.holds = self.host.active_node(now, group).as_ref() == Some(name);
        let heard = group.router.elections().iter().filter_map(|e| e.heard);
        let own = heard
            .filter(|h| self.host.peers.iter().any(|p| p.has_address(h.from) && p.name == *name));
        let last = own.filter(|_| state.holds).max_by_key(|h| h.at);
        state.rank = last.map(|h| group.ranks_against(h.from, h.priority).1);
        let told = self.pair_state(now, group, state.node);
        if let Some(told) = told.filter(|told| told.role == PairRole::Backup && !state.holds) {
            state.rank = state.against.is_empty().then(|| PairPeer::rank(&told));
        } else if !state.holds && state.against.is_empty() {
            let trouble = self.peer_health.trouble(now, state.node, &group.config.name);
            let unknown = if told.is_some() {
                "it reports that it is not ready"
            } else if self.host.config().has_channel() && !self.is_running(now, state.node) {
                "no message comes from its vipd"
            } else {
                "a Backup in plain VRRP does not report its state"
            };
            state.against.push(trouble.map_or(unknown, |trouble| trouble.text).to_owned());
        }
    }
}

/// The routers without vipd that take part in the election of a plain VRRP group: those of the
/// configuration, and one that advertises without being there.
pub(crate) fn other_routers(now: Instant, group: &Group) -> Vec<String> {
    if group.is_leased() {
        return Vec::new();
    }
    let mut names: Vec<_> = group.config.routers.iter().map(|r| r.name.clone()).collect();
    names.extend(group.router.anomalies.foreign.recent(now).map(|seen| seen.from.to_string()));
    names.sort_unstable();
    names.dedup();
    names
}

fn own(now: Instant, group: &Group, new_checks: &NewChecks, state: &mut NodeState) {
    state.holds = group.is_active();
    if let Some(not_ready) = group.lifecycle.not_ready() {
        state.against.push(not_ready.to_string());
    } else if group.departure.is_shutdown() {
        state.against.push("this host is shutting down".to_owned());
    } else if let Some(check) = group.health.not_run().next() {
        state.against.push(format!("check {check} has not run yet"));
    } else if let Some(check) = group.unmet_requirement().filter(|_| group.is_fit()) {
        state.against.push(check.describe_failure());
    }
    if state.against.is_empty()
        && group.affinity.blocker().is_none()
        && group.unmet_requirement().is_none()
    {
        state.rank = Some(group.rank());
    }
    if !group.is_fit() {
        state.against.push(why::unfit_reason(group));
    }
    state.against.extend(why::affinity_reason(group));
    if let Some(proxy) = &group.proxy
        && let Some(ago) = proxy.last_failure_age(now)
    {
        let (count, last) = (proxy.failure_count(), proxy.last_failure());
        state.failures = Some((count, now.before(ago), last.unwrap_or_default().to_owned()));
        if proxy.is_fit() {
            state.against.push(describe_failures(&proxy.config, count, last));
        }
    }
    state.checks = group
        .health
        .checks()
        .iter()
        .filter(|k| !k.is_idle())
        .map(|k| NodeCheck {
            name: k.name.to_string(),
            verdict: k.verdict,
            since: k.since,
            found: k.failure_text().to_owned(),
            is_refused: k.finds_refusal(),
            is_new: new_checks.contains(&k.name),
        })
        .collect();
    let scores = group.health.failing_scores();
    state.against.extend(scores.map(CheckState::describe_failure));
    if group.fitness.flap_damping.recovers_at().is_some() && !group.is_active() {
        state
            .against
            .push("it has only just recovered, and does not preempt for a moment".to_owned());
    }
}

/// The next holder: the candidate with the best rank, and of equals the first in the file.
fn next(all: &[NodeState]) -> Option<VoterIx> {
    let could = all.iter().filter(|s| !s.holds).filter_map(|s| Some((s.rank?, Reverse(s.node))));
    could.max().map(|(_, node)| node.0)
}

fn words(state: &NodeState, next: Option<VoterIx>, holder_decides: bool) -> String {
    let against = state.against.join("; ");
    let penalty = state.rank.and_then(Rank::check_penalty).unwrap_or(0);
    let unfit = state.rank.is_some_and(Rank::is_unfit);
    let mut text = match (state.holds, state.rank) {
        (true, _) if unfit => {
            "holds it, though it cannot serve well: nobody better is known".to_owned()
        }
        (true, _) => "holds it".to_owned(),
        (false, Some(_)) if unfit => {
            "cannot serve well, and takes over only if no other host can".to_owned()
        }
        (false, Some(_)) if holder_decides => {
            "can take over only while the holder runs, which has the only vote".to_owned()
        }
        (false, Some(_)) if next == Some(state.node) => "would take over next".to_owned(),
        (false, Some(_)) if next.is_none() => {
            "could take over, unless another router has a higher priority".to_owned()
        }
        (false, Some(_)) => "eligible, but not the best candidate".to_owned(),
        (false, None) => "cannot take over".to_owned(),
    };
    if penalty > 0 {
        text = format!("{text} (penalty {penalty})");
    }
    if against.is_empty() { text } else { format!("{text}: {against}") }
}

/// Why a node that is not unfit is chosen last.
fn flaw(standing: Standing) -> Option<&'static str> {
    if standing == Standing::PortClosed {
        Some("a port of the proxy is closed there")
    } else if standing == Standing::NoRoute {
        Some("it has no default route")
    } else if standing.is_crowded() {
        Some("its proxy lets new clients wait")
    } else {
        None
    }
}

/// The state of a node's fencing, as a reason against it.
fn fenced(phase: &Phase) -> Option<&'static str> {
    match phase {
        Phase::Idle => None,
        Phase::Delayed { .. } | Phase::Asking { .. } => Some("it is lost and may be fenced"),
        Phase::Fencing { .. } => Some("it is being powered off"),
        Phase::Down { .. } => Some("it is off"),
        Phase::Failed { .. } => Some("it could not be fenced"),
        Phase::Limited { .. } => Some("it was fenced too often"),
    }
}
