//! What the [`Sign`] of a check means for this host.

use std::time::Duration;

use vipd_data::progress::Sign;
use vipd_data::status::Standing;
use vipd_formats::config::{Effect, Probe};
use vipd_formats::types::Instant;

use super::check::{CheckState, Health, PEER_REPORT_TIME};
use super::standing::judge_check;

/// A backup takes a port for gone this much later than the holder. Otherwise it would be the better host
/// for a moment when both give the port up.
const BACKUP_PORT_DELAY: Duration = Duration::from_secs(3);

impl CheckState {
    pub(super) fn lets_clients_wait(&self) -> bool {
        matches!(self.sign, Some(Sign::Slow | Sign::Full | Sign::Stalled))
    }

    /// Whether the check passes only because the proxy does not hang, and shows nothing of the database.
    fn waits_for_database(&self) -> bool {
        let waits = self.sign.is_some_and(Sign::leaves_check_waiting);
        waits && matches!(self.probe(), Probe::Postgresql(_))
    }

    /// Whether the database takes no clients, and may still have the role that the check asks for.
    pub(crate) fn finds_refusal(&self) -> bool {
        self.sign == Some(Sign::DatabaseRefuses) && self.verdict != Some(false)
    }

    pub(crate) fn watches_port(&self) -> bool {
        matches!(self.probe(), Probe::Progress(what) if what.port.is_some())
    }

    pub(super) fn disqualifies(&self) -> bool {
        matches!(self.effect, Effect::Disqualify | Effect::Require)
    }

    /// From when a backup takes the check for outdated, if no other host has its port.
    fn outdated_from(&self) -> Option<Instant> {
        let has_default_meaning = self.effect == Effect::Disqualify
            && !self.restarts_proxy()
            && !self.tie.is_holder_only();
        // A crowded proxy passes this check, unless it also lacks the port.
        let has_other_clients = self.sign == Some(Sign::PortGone) || self.lets_clients_wait();
        let lacks_port = self.verdict == Some(false) && self.watches_port() && has_other_clients;

        let is_gone = has_default_meaning && lacks_port && !self.passes_elsewhere;
        is_gone.then_some(self.passed_elsewhere_at + BACKUP_PORT_DELAY)
    }
}

impl Health {
    /// Finds the checks whose port has gone from every host, while the proxy serves other ports.
    /// Returns those that were not known yet.
    pub(crate) fn review_ports(&mut self, now: Instant, is_holder: bool) -> Vec<CheckState> {
        let mut new = Vec::new();
        for check in &mut self.checks {
            let was_outdated = check.is_outdated;
            check.is_outdated = check.outdated_from().is_some_and(|at| is_holder || now >= at);
            if check.is_outdated && !was_outdated {
                new.push(check.clone());
            }
        }
        new
    }

    /// When [`Health::review_ports`] may decide otherwise.
    pub(crate) fn port_review_at(&self) -> Option<Instant> {
        self.checks.iter().filter(|k| !k.is_outdated).filter_map(CheckState::outdated_from).min()
    }

    /// The check for which a hung proxy is restarted once the addresses have left it. There is none
    /// if the file says what to do about the failure.
    pub(crate) fn hang(&self) -> Option<&CheckState> {
        // Of the two checks that `init` writes, chance decides which one fails first.
        let has_say = |check: &&CheckState| {
            check.fails() || check.counts_servers() || matches!(check.probe(), Probe::Progress(_))
        };
        if self.checks.iter().filter(has_say).any(|check| check.config.restart_proxy == Some(false))
        {
            return None;
        }
        if self.failing_with_restart().next().is_some() {
            return None;
        }

        let mut hung = self.checks.iter().filter(|check| judge_check(check) == Standing::Hung);
        hung.find(|check| check.config.restart_proxy.is_none() && check.tie.may_kill_hung())
    }

    pub(crate) fn waits_for_database(&self) -> bool {
        self.ranking().any(CheckState::waits_for_database)
    }

    /// Whether clients would fare better here than on an unfit host whose proxy runs, as this one's does.
    /// A check that fails on both counts for neither, and the watched port and the servers count more
    /// than any other check.
    pub(crate) fn is_better_than(
        &self,
        now: Instant,
        other: Standing,
        fails_there: impl Fn(&CheckState) -> bool,
    ) -> bool {
        // The same failure may end a moment later on the other host.
        let has_passed = |check: &&CheckState| {
            let is_certain = now >= check.since + self.recovery_spread() + PEER_REPORT_TIME;
            check.verdict == Some(true) && is_certain && !check.waits_for_database()
        };
        let passing = self.checks.iter().filter(|check| check.disqualifies()).filter(has_passed);
        let its_faults: Vec<_> = passing.filter(|check| fails_there(check)).collect();
        let own_faults: Vec<_> = self.failing().filter(|check| !fails_there(check)).collect();

        let lacks_port = |failing: &[&CheckState]| failing.iter().any(|check| check.watches_port());
        if other > Standing::CheckFailing || lacks_port(&its_faults) {
            return !lacks_port(&own_faults);
        }
        own_faults.is_empty() && !its_faults.is_empty()
    }
}
