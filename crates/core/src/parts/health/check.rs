//! Health checks: the verdicts of all checks become a penalty for this host.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_data::progress::{Replication, Sign};
use vipd_data::status::rank::Rank;
use vipd_formats::config::{self, Effect, Subject};
use vipd_formats::types::Instant;

use crate::parts::offer::SERVERS_SPREAD;

use super::election::Election;
use super::proxy_checks::ProxyTie;
use super::servers::Servers;

/// Hosts notice the end of a shared failure at least this far apart.
const MIN_RECOVERY_SPREAD: Duration = Duration::from_secs(1);
/// How long peers need to report that a check fails there too. Only then is a proxy restarted
/// because the check passes on another host.
pub(super) const PEER_REPORT_TIME: Duration = Duration::from_millis(500);
/// How long a check must have failed on a backup before its proxy is restarted, if the check passes
/// on no host.
const BACKUP_RESTART_DELAY: Duration = Duration::from_secs(10);

/// How long after an interruption of the network a failing check may be put down to it.
const LONGEST_EXCUSE: Duration = Duration::from_secs(10);

/// A group's view of one check on this host.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug)]
pub(crate) struct CheckState {
    pub(crate) name: Box<str>,
    pub(crate) effect: Effect,
    /// `None` before the first run, and while the latest runs have no result.
    pub(crate) verdict: Option<bool>,
    pub(crate) since: Instant,
    /// When a failure probably began: before the first failed run.
    pub(crate) down_since: Instant,
    pub(crate) found: Box<str>,
    pub(crate) sign: Option<Sign>,
    pub(crate) sign_since: Instant,
    /// What HAProxy has, if the check asks it about all of its servers.
    pub(crate) servers: Servers,
    /// What Patroni says besides the role, if the check asks it for the primary.
    pub(crate) replication: Option<Arc<Replication>>,
    pub(super) election: Election,
    /// When the last run began that has been reported as passed.
    pub(super) passed_at: Instant,
    /// The latest runs have got no answer.
    pub(super) is_silent: bool,
    /// It fails for a port that has gone from every host, and only warns. See [`Health::review_ports`].
    pub(crate) is_outdated: bool,
    /// What the check has to do with the proxy of the group.
    pub(super) tie: ProxyTie,
    pub(super) ran: bool,
    /// The proxy is being restarted because of this failure, so it does not count yet.
    awaits_restart: bool,
    /// That restart waits for the brake, and the failure counts meanwhile.
    is_restart_paused: bool,
    /// It failed while this host had no network, and does not count before this time.
    excused_until: Option<Instant>,
    /// It is new, and no failure counts before this time.
    rollout_ends_at: Option<Instant>,
    /// Another node reports that the check passes there.
    pub(crate) passes_elsewhere: bool,
    /// When that was last so.
    pub(super) passed_elsewhere_at: Instant,
    /// The settings of the check. If they change, its state is unknown again.
    pub(super) config: config::Check,
}

impl CheckState {
    /// Why the check fails or has no result; empty if it passes.
    pub(crate) fn failure_text(&self) -> &str {
        if self.verdict == Some(true) { "" } else { &self.found }
    }

    pub(crate) fn probe(&self) -> &config::Probe {
        &self.config.what
    }

    pub(super) fn set_sign(&mut self, now: Instant, sign: Option<Sign>) {
        if self.sign != sign {
            self.sign = sign;
            self.sign_since = now;
        }
    }

    /// What a built-in check requires. The daemon describes those that it runs.
    pub(crate) fn built_in(&self) -> &str {
        if let config::Probe::BuiltIn(what) = &self.config.what { what } else { "" }
    }

    /// Whether the check fails and the failure counts for the host's rank.
    fn is_counted(&self) -> bool {
        let is_being_repaired = self.awaits_restart && !self.is_restart_paused;
        self.fails() && !is_being_repaired && self.excused_until.is_none()
    }

    /// Whether the check fails, and not only because the file is outdated.
    pub(crate) fn fails(&self) -> bool {
        self.verdict == Some(false) && !self.is_outdated
    }

    pub(super) fn makes_unfit(&self) -> bool {
        matches!(self.effect, Effect::Disqualify | Effect::Require) && self.is_counted()
    }

    /// Whether the check has not passed yet in a boot, which is nothing to report.
    pub(crate) fn awaits_boot(&self) -> bool {
        self.verdict.is_none() && self.found.is_empty()
    }

    /// Whether the check has run, and the latest runs had no result.
    pub(crate) fn is_unknown(&self) -> bool {
        self.ran && self.verdict.is_none() && !self.is_idle()
    }

    /// Whether this host may serve only while the check passes.
    pub(super) fn is_required(&self) -> bool {
        matches!(self.effect, Effect::Require | Effect::Role)
    }

    /// If the check has failed because of this interruption, gives it the time to pass again.
    fn excuse(&mut self, interruption: &Range<Instant>) {
        let config::Check { interval, fast_interval, timeout, rise, .. } = self.config;
        let affected = interruption.start..interruption.end + fast_interval + timeout;
        if self.verdict == Some(false)
            && self.built_in().is_empty()
            && !self.is_required()
            && affected.contains(&self.since)
        {
            let recovery = ((interval + timeout) * (rise + 1)).min(LONGEST_EXCUSE);
            self.excused_until.get_or_insert(interruption.end + recovery);
        }
    }

    /// When a failure probably began, if the run that began at `last` has changed the verdict: in
    /// the middle of the interval before the first failed run.
    fn failure_start(&self, now: Instant, last: Instant) -> Instant {
        if !self.built_in().is_empty() {
            return now;
        }
        let config::Check { interval, fast_interval, fall, .. } = self.config;
        last.before((now.since(last) + fast_interval) * (fall.max(1) - 1) + interval / 2)
    }

    /// When the proxy, which has run since `started`, may be restarted because of this failure.
    ///
    /// The proxies must not restart on all hosts at once. If the cause is shared, such as a
    /// database that is down, a restart does not help, and clients lose their connections. So the
    /// holder's proxy is restarted only if the check passes on another host, which could take over.
    fn restart_at(&self, started: Instant, role: HostRole) -> Option<Instant> {
        let ready = started + self.startup_grace();
        match role {
            // It has passed since the start, and runs on no other host.
            _ if self.tie.is_holder_only() => Some(self.since).filter(|_| self.awaits_restart),
            HostRole::Only => Some(ready),
            _ if self.passes_elsewhere => {
                Some(ready.max(self.since + self.config.hung_after() + PEER_REPORT_TIME))
            }
            HostRole::Holder => None,
            HostRole::Backup => Some(ready.max(self.since + BACKUP_RESTART_DELAY)),
        }
    }

    /// How long after the proxy's start this check may fail: the time that it needs at most to
    /// change a failing verdict to a passing one.
    pub(crate) fn startup_grace(&self) -> Duration {
        (self.config.interval + self.config.timeout) * (self.config.rise + self.config.fall)
    }

    pub(crate) fn describe_failure(&self) -> String {
        let result = if self.verdict.is_some() { "fails" } else { "gives no result" };
        let is_electing = matches!(self.election, Election::Running { .. });
        let election = if is_electing { ", and Patroni's leader key has expired" } else { "" };
        format!("check {} {result}: {}{election}", self.name, self.found)
    }
}

fn unknown(now: Instant, check: &config::Check) -> CheckState {
    CheckState {
        name: check.name.as_str().into(),
        effect: check.effect,
        verdict: None,
        since: now,
        down_since: now,
        found: Box::default(),
        sign: None,
        sign_since: now,
        servers: Servers::default(),
        replication: None,
        election: Election::None,
        passed_at: Instant::BOOT,
        is_silent: false,
        is_outdated: false,
        tie: ProxyTie::default(),
        ran: false,
        awaits_restart: false,
        is_restart_paused: false,
        excused_until: None,
        rollout_ends_at: None,
        passes_elsewhere: false,
        passed_elsewhere_at: now,
        config: check.clone(),
    }
}

/// The role of this host, which decides whether its proxy may be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostRole {
    /// No other host could ever serve the group.
    Only,
    /// It holds the addresses.
    Holder,
    /// It does not hold the addresses.
    Backup,
}

/// The checks of one group on this host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    pub(super) checks: Vec<CheckState>,
    recheck: Option<Recheck>,
    /// When this host last had no network, as a holder.
    interruption: Option<Range<Instant>>,
    /// Clients would fare better on this backup than on the holder, although something is wrong here, too.
    pub(crate) is_holder_worse: bool,
}

/// A repeated run of the checks, because the holder is less healthy than this host. This host's
/// results may be as old as an interval, and the cause may affect both hosts. So all passing checks
/// must pass again before this host takes over.
#[derive(Clone, Debug)]
struct Recheck {
    since: Instant,
    /// The checks that have neither passed again nor reached a failing verdict.
    pending: Vec<Box<str>>,
}

impl Health {
    pub(crate) fn new(now: Instant, checks: &[config::Check]) -> Self {
        let mut health = Self::default();
        health.configure(now, checks);
        health
    }

    /// Changes the checks. Those with unchanged settings keep their state. Returns whether any has changed.
    pub(crate) fn configure(&mut self, now: Instant, checks: &[config::Check]) -> bool {
        if self.checks.iter().map(|check| &check.config).eq(checks) {
            return false;
        }
        let mut was = std::mem::take(&mut self.checks);
        let state = |check: &config::Check| {
            let old = was.iter().position(|k| k.config == *check);
            old.map_or_else(|| unknown(now, check), |ix| was.swap_remove(ix))
        };
        self.checks = checks.iter().map(state).collect();
        self.recheck = None;
        true
    }

    pub(crate) fn checks(&self) -> &[CheckState] {
        &self.checks
    }

    pub(crate) fn get(&self, name: &str) -> Option<&CheckState> {
        self.checks.iter().find(|check| &*check.name == name)
    }

    /// Since when the group waits for a run of this check: the first one, or one before a takeover.
    pub(crate) fn awaits(&self, name: &str) -> Option<Instant> {
        let recheck = self.recheck.as_ref().filter(|r| r.pending.iter().any(|is| &**is == name));
        recheck.map(|r| r.since).or_else(|| Some(self.get(name).filter(|k| !k.ran)?.since))
    }

    pub(crate) fn not_run(&self) -> impl Iterator<Item = &str> {
        self.checks.iter().filter(|k| !k.ran).map(|k| &*k.name)
    }

    /// The penalty for checks without a result. It counts only while this host does not hold the
    /// addresses: another host with known results is preferred, but the holder keeps them.
    pub(crate) fn unknown_penalty(&self) -> u8 {
        let cost = |k: &CheckState| match k.effect {
            Effect::Disqualify | Effect::Require | Effect::Role => Rank::LAST_RESORT,
            Effect::Score(weight) => weight,
            Effect::Warn => 0,
        };
        let unknown = self.checks.iter().filter(|k| k.is_unknown());
        unknown.map(cost).fold(0_u8, u8::saturating_add).min(Rank::LAST_RESORT)
    }

    /// Notes which checks pass on another node. Returns those for which that has changed, unless
    /// they pass here.
    pub(crate) fn set_passing_elsewhere(
        &mut self,
        now: Instant,
        passes: impl Fn(&str) -> bool,
    ) -> Vec<Box<str>> {
        let mut changed = Vec::new();
        for check in self.checks.iter_mut().filter(|k| k.built_in().is_empty()) {
            let has_passed = std::mem::replace(&mut check.passes_elsewhere, passes(&check.name));
            if has_passed {
                check.passed_elsewhere_at = now;
            }

            let matters = check.verdict == Some(false) || check.is_unknown();
            if has_passed != check.passes_elsewhere && matters {
                changed.push(check.name.clone());
            }
        }
        changed
    }

    /// The required checks that forbid this host to serve. A host that `holds` the group keeps it while
    /// a check has no result, unless another host has the role that is asked for, or is about to get it.
    pub(crate) fn unmet(&self, holds: bool) -> impl Iterator<Item = &CheckState> {
        self.checks.iter().filter(|k| k.is_required() && !k.is_idle()).filter(move |k| {
            let is_replaced = k.effect == Effect::Role && k.is_unknown() && k.passes_elsewhere;
            let is_electing = matches!(k.election, Election::Running { .. });
            let may_return = matches!(k.election, Election::Failed { .. });
            if holds {
                k.is_counted() || is_replaced || is_electing
            } else {
                k.verdict != Some(true) && !may_return
            }
        })
    }

    /// The check whose database server does not say which role it has.
    pub(crate) fn unknown_role(&self) -> Option<&CheckState> {
        self.checks.iter().find(|k| k.effect == Effect::Role && k.is_unknown())
    }

    /// The checks that can cause a penalty.
    pub(super) fn ranking(&self) -> impl Iterator<Item = &CheckState> {
        self.checks.iter().filter(|k| !matches!(k.effect, Effect::Warn | Effect::Role))
    }

    /// How much later than here the check that changed last may pass on another host, after the same
    /// failure.
    pub(crate) fn recovery_spread(&self) -> Duration {
        let Some(last) = self.ranking().max_by_key(|k| k.since) else { return Duration::ZERO };
        // A holder repeats a check when it hears that it passes here, but not a built-in one.
        let runs = if last.built_in().is_empty() { 1 } else { 2 };
        let is_of_servers = last.probe().subject() == Subject::Database { via_proxy: true };
        let minimum = if is_of_servers { SERVERS_SPREAD } else { MIN_RECOVERY_SPREAD };
        (runs * last.config.interval).max(minimum)
    }

    /// Whether a check has failed since about the time when this host took the group.
    pub(crate) fn fails_since(&self, taken: Instant) -> bool {
        self.ranking().any(|k| k.is_counted() && k.down_since <= taken + k.config.hung_after())
    }

    /// How long the slowest check needs to pass again.
    pub(crate) fn rise_time(&self) -> Duration {
        self.ranking().map(|k| k.config.interval * k.config.rise).max().unwrap_or_default()
    }

    /// How long another host may need to repeat its checks before it takes over.
    pub(crate) fn recheck_time(&self) -> Duration {
        self.ranking().map(|k| k.config.timeout).max().unwrap_or_default()
    }

    /// The failing checks that make the host unfit.
    pub(crate) fn failing(&self) -> impl Iterator<Item = &CheckState> {
        self.checks.iter().filter(|k| k.makes_unfit())
    }

    /// The failing checks that cost points.
    pub(crate) fn failing_scores(&self) -> impl Iterator<Item = &CheckState> {
        let scores = |k: &&CheckState| matches!(k.effect, Effect::Score(_));
        self.checks.iter().filter(scores).filter(|k| k.is_counted())
    }

    /// The points for failing checks with `effect = "score"`.
    pub(crate) fn points(&self) -> u8 {
        let weight = |k: &CheckState| if let Effect::Score(weight) = k.effect { weight } else { 0 };
        let sum = self.failing_scores().map(weight).fold(0_u8, u8::saturating_add);
        sum.min(Rank::UNFIT - 1)
    }

    /// How a result counts on this host; `None` if it does not count.
    ///
    /// A failed first run is no verdict yet. A host that does not hold the group takes it for one, so
    /// that it is ready quickly. A holder waits for the verdict, because it has clients to lose,
    /// unless a required check has got a clear answer.
    pub(crate) fn interpret(&self, result: &CheckResult, holds: bool) -> Option<CheckResult> {
        let check = self.get(&result.name)?;
        let is_early_failure =
            result.passed == Some(false) && result.verdict.is_none() && check.built_in().is_empty();
        if !is_early_failure {
            return Some(result.clone());
        }

        let forbids_serving = check.is_required() && result.silent_since.is_none();
        if holds && !forbids_serving {
            return None;
        }
        Some(CheckResult { verdict: Some(false), ..result.clone() })
    }

    /// Stores a result. If the verdict changed, returns the check, and whether this was its first
    /// run.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        result: &CheckResult,
    ) -> Option<(CheckState, bool)> {
        let check = self.checks.iter_mut().find(|k| k.name == result.name)?;

        // A check that has failed meanwhile is settled, too: the rank now shows its effect.
        let is_settled = |since| {
            result.verdict == Some(false) || (result.passed != Some(false) && result.began >= since)
        };
        if let Some(recheck) = &mut self.recheck
            && is_settled(recheck.since)
        {
            recheck.pending.retain(|name| *name != result.name);
        }

        let was_idle = check.is_idle();
        let started = check.since;
        if check.withholds(now, result) {
            return None;
        }

        let is_rising = check.verdict == Some(false)
            && result.verdict == Some(false)
            && result.passed == Some(true);
        // "The check fails" must not be followed by what a good run has found.
        if !is_rising {
            check.found.clone_from(&result.found);
            check.is_silent = result.silent_since.is_some();
        }
        check.set_sign(now, result.sign);
        check.servers.record(now, result);
        check.replication.clone_from(&result.replication);
        if result.passed == Some(true) {
            check.passed_at = result.began;
        }

        let first = !std::mem::replace(&mut check.ran, true) || was_idle;
        if check.is_outdated {
            // If the reason is another one now, clients were served until then.
            check.down_since = result.silent_since.unwrap_or(now);
        }
        if check.verdict == result.verdict && !first {
            return None;
        }

        // A restart may repair a check that has passed before. One that never passed counts at
        // once.
        check.awaits_restart = check.restarts_proxy()
            && (!first || check.tie.has_answered())
            && result.verdict == Some(false);
        check.verdict = result.verdict;
        check.since = now;
        check.down_since = if was_idle { started } else { check.failure_start(now, result.began) };
        if let Some(since) = result.silent_since {
            check.down_since = check.down_since.min(since.before(check.config.interval / 2));
        }

        let may_wait = check.verdict == Some(false) && !check.is_required();
        check.excused_until = check.rollout_ends_at.filter(|at| may_wait && now < *at);
        if let Some(interruption) = self.interruption.as_ref().filter(|_| !first) {
            check.excuse(interruption);
        }
        Some((check.clone(), first))
    }

    pub(crate) fn await_rollout(&mut self, name: &str, until: Option<Instant>) {
        if let Some(check) = self.checks.iter_mut().find(|check| *check.name == *name) {
            check.rollout_ends_at = until;
        }
    }

    /// This holder has had no network for some time. What its checks found then is old evidence.
    pub(crate) fn excuse_failures(&mut self, interruption: Range<Instant>) {
        self.checks.iter_mut().for_each(|check| check.excuse(&interruption));
        self.interruption = Some(interruption);
    }

    /// Ends the grace period of checks that failed while this host had no network.
    pub(crate) fn end_excuses(&mut self, now: Instant) {
        for check in &mut self.checks {
            check.excused_until.take_if(|until| now >= *until);
        }
    }

    pub(crate) fn excuses_end_at(&self) -> Option<Instant> {
        self.checks.iter().filter_map(|check| check.excused_until).min()
    }

    /// The failing check that requires a restart of the proxy now. `since` is when the proxy
    /// started.
    pub(crate) fn failure_to_restart_for(
        &self,
        now: Instant,
        since: Instant,
        role: HostRole,
    ) -> Option<&CheckState> {
        self.failing_with_restart().find(|k| k.restart_at(since, role).is_some_and(|at| now >= at))
    }

    /// When [`Health::failure_to_restart_for`] will return a check.
    pub(crate) fn restart_at(&self, since: Instant, role: HostRole) -> Option<Instant> {
        self.failing_with_restart().filter_map(|k| k.restart_at(since, role)).min()
    }

    /// Counts the failures for which this host's proxy will not be restarted, so that another host
    /// takes over.
    pub(crate) fn count_failures_without_restart(&mut self, role: HostRole) {
        let is_only = role == HostRole::Only;
        self.checks.iter_mut().for_each(|k| {
            k.awaits_restart &= is_only || k.passes_elsewhere || k.tie.is_holder_only();
        });
    }

    pub(super) fn failing_with_restart(&self) -> impl Iterator<Item = &CheckState> {
        let failing = self.checks.iter().filter(|k| k.verdict == Some(false));
        failing.filter(|k| k.restarts_proxy() && !k.is_restart_paused && k.excused_until.is_none())
    }

    /// A restart of the proxy cuts all connections as a move does, so it also waits for the brake.
    pub(crate) fn pause_restarts(&mut self, is_paused: bool) {
        self.checks.iter_mut().for_each(|check| check.is_restart_paused = is_paused);
    }

    /// Counts all failures, as the proxy will not be restarted.
    pub(crate) fn count_all_failures(&mut self) {
        self.checks.iter_mut().for_each(|k| k.awaits_restart = false);
    }

    /// Starts a repeated run of all passing checks if the holder's health is `worse`. Returns the
    /// checks to run at once.
    pub(crate) fn recheck(&mut self, now: Instant, worse: bool) -> Option<Vec<Box<str>>> {
        if !worse {
            self.recheck = None;
            return None;
        }
        if self.recheck.is_some() {
            return None;
        }
        let counts = |k: &&CheckState| k.effect != Effect::Warn && k.verdict == Some(true);
        let pending: Vec<_> = self.checks.iter().filter(counts).map(|k| k.name.clone()).collect();
        self.recheck = Some(Recheck { since: now, pending: pending.clone() });
        Some(pending).filter(|pending| !pending.is_empty())
    }

    /// Whether all checks that passed before have been repeated since a less healthy holder was
    /// seen, and the rank of this host shows every failure.
    pub(crate) fn is_confirmed(&self) -> bool {
        let is_hidden = |k: &CheckState| !k.ran || (k.fails() && !k.is_counted());
        self.recheck.as_ref().is_some_and(|c| c.pending.is_empty())
            && !self.ranking().any(is_hidden)
            && !self.may_lack_servers()
            && (self.is_holder_worse || !self.waits_for_database())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::health::standing::judge_check;
    use vipd_data::status::Standing::{self, CheckFailing, Sound};

    const S: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    fn standing(health: &Health) -> Standing {
        judge_check(&health.checks()[0])
    }

    #[test]
    fn a_check_without_a_result_lowers_the_rank_of_a_backup_only() {
        let mut health = hung(&[true]);
        assert_eq!(health.unknown_penalty(), 0);
        let result = CheckResult {
            name: "admin".into(),
            began: at(2),
            passed: None,
            verdict: None,
            found: "permission denied".into(),
            ..CheckResult::default()
        };
        health.record(at(2), &result);
        assert_eq!((standing(&health), health.unknown_penalty()), (Sound, Rank::LAST_RESORT));
        for role in [HostRole::Only, HostRole::Holder, HostRole::Backup] {
            assert_eq!(health.restart_at(at(0), role), None, "the proxy is not restarted");
        }
    }

    #[test]
    fn a_check_keeps_the_reason_of_its_failure_until_it_passes() {
        let mut health = hung(&[true, false]);
        for (verdict, shown) in [(false, "no answer"), (true, "it answers")] {
            let result = CheckResult {
                name: "admin".into(),
                began: at(3),
                passed: Some(true),
                verdict: Some(verdict),
                found: "it answers".into(),
                ..CheckResult::default()
            };
            health.record(at(3), &result);
            assert_eq!(&*health.checks()[0].found, shown);
        }
    }

    #[test]
    fn the_proxy_of_the_holder_is_restarted_only_if_another_host_could_serve() {
        let mut health = hung(&[true, false]);
        assert_eq!(health.restart_at(at(0), HostRole::Holder), None, "it may fail everywhere");
        assert_eq!(health.restart_at(at(0), HostRole::Backup), Some(at(2) + BACKUP_RESTART_DELAY));
        assert_eq!(health.set_passing_elsewhere(at(2), |name| name == "admin"), ["admin".into()]);
        assert_eq!(health.restart_at(at(0), HostRole::Holder), Some(at(6)));
        assert!(health.failure_to_restart_for(at(6), at(0), HostRole::Holder).is_some());
        // Meanwhile it fails there as well.
        assert_eq!(health.set_passing_elsewhere(at(2), |_| false), ["admin".into()]);
        assert!(health.failure_to_restart_for(at(60), at(0), HostRole::Holder).is_none());
        health.count_failures_without_restart(HostRole::Holder);
        assert_eq!(standing(&health), CheckFailing, "no restart, so the failure counts");
    }

    /// The health of a host with one check that restarts the proxy, after runs with these verdicts.
    fn hung(verdicts: &[bool]) -> Health {
        let check = config::Check {
            name: "admin".to_owned(),
            what: config::Probe::Unit("haproxy.service".to_owned()),
            effect: Effect::Disqualify,
            interval: S,
            fast_interval: S / 5,
            timeout: S / 2,
            rise: 2,
            fall: 2,
            restart_proxy: Some(true),
            groups: Vec::new(),
            nodes: Vec::new(),
        };
        let mut health = Health::new(at(0), &[check]);
        for (second, verdict) in (1..).zip(verdicts) {
            let name = "admin".into();
            let began = at(second);
            let found = "no answer".into();
            let passed = Some(*verdict);
            let verdict = Some(*verdict);
            let result =
                CheckResult { name, began, passed, verdict, found, ..CheckResult::default() };
            health.record(at(second), &result);
        }
        health
    }

    #[test]
    fn a_failure_does_not_count_while_a_restart_may_repair_it() {
        let mut health = hung(&[true, false]);
        assert_eq!(standing(&health), Sound);
        let only = HostRole::Only;
        assert!(
            health.failure_to_restart_for(at(2), at(0), only).is_none(),
            "the proxy has only just started"
        );
        assert_eq!(health.restart_at(at(0), only), Some(at(6)));
        assert!(health.failure_to_restart_for(at(6), at(0), only).is_some());
        health.count_all_failures();
        assert_eq!(standing(&health), CheckFailing);
        // Once the check passes no restart is needed, and its next failure leads to a restart
        // again.
        let health = hung(&[true, false, true]);
        assert!(health.failure_to_restart_for(at(9), at(0), only).is_none());
        assert_eq!(standing(&hung(&[true, false, true, false])), Sound);
    }

    #[test]
    fn a_check_that_has_never_passed_counts_at_once() {
        let health = hung(&[false]);
        assert_eq!(standing(&health), CheckFailing);
        assert!(
            health.failure_to_restart_for(at(6), at(0), HostRole::Only).is_some(),
            "a restart may still help"
        );
    }

    #[test]
    fn a_failure_counts_from_the_start_of_the_silence() {
        let mut health = hung(&[true]);
        let result = CheckResult {
            name: "admin".into(),
            began: at(13),
            passed: Some(false),
            verdict: Some(false),
            found: "no answer".into(),
            silent_since: Some(at(10)),
            ..CheckResult::default()
        };
        assert!(health.record(at(13), &result).unwrap().0.down_since < at(10));
    }
}
