//! What the [`Sign`] of a check means for this host.

use std::time::Duration;

use vipd_formats::config::{Effect, Probe};
use vipd_formats::types::Instant;

use super::check::{CheckState, Health};
use super::progress::Sign;
use super::standing::{Standing, judge_check};

/// For how long a host must have had no server while another one had some. When the servers change
/// their roles, the proxies notice that some seconds apart.
const SERVERS_COMPARED_FOR: Duration = Duration::from_secs(10);
/// A backup takes a port for gone this much later than the holder. Otherwise it would be the better host
/// for a moment when both give the port up.
const BACKUP_PORT_DELAY: Duration = Duration::from_secs(3);

impl CheckState {
    /// Since when the check has shown this sign.
    pub(crate) fn shows(&self, sign: Sign) -> Option<Instant> {
        (self.sign == Some(sign)).then_some(self.sign_since)
    }

    fn disqualifies(&self) -> bool {
        matches!(self.effect, Effect::Disqualify | Effect::Require)
    }

    /// From when a backup takes the check for outdated, if no other host has its port.
    fn outdated_from(&self) -> Option<Instant> {
        let has_default_meaning = self.effect == Effect::Disqualify
            && !self.restarts_proxy()
            && !self.tie.is_holder_only();
        // A crowded proxy passes this check, unless it also lacks the port.
        let has_other_clients =
            matches!(self.sign, Some(Sign::PortGone | Sign::Slow | Sign::Full | Sign::Stalled));
        let lacks_port = self.verdict == Some(false)
            && matches!(self.probe(), Probe::Progress(_))
            && has_other_clients;

        if !has_default_meaning || !lacks_port {
            return None;
        }
        // A port that returns on another host is a new port, and moves nothing.
        if self.is_port_given_up {
            return Some(Instant::BOOT);
        }
        if self.passes_elsewhere {
            None
        } else {
            Some(self.passed_elsewhere_at + BACKUP_PORT_DELAY)
        }
    }

    /// Since when another host has had a server up, and this one has had none.
    fn behind_since(&self) -> Option<Instant> {
        let since = self.shows(Sign::NoServerUp)?.max(self.server_elsewhere_since?);
        self.disqualifies().then_some(since)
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

    /// Another host also says that its port has gone from every host.
    pub(crate) fn confirm_gone_ports(&mut self) {
        for check in &mut self.checks {
            check.is_port_given_up |= check.is_outdated;
        }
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
            check.fails()
                || matches!(
                    check.probe(),
                    Probe::Progress(_) | Probe::Haproxy { backend: None, .. }
                )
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

    /// Takes since when each check has found a server up on another host, and compares the hosts.
    /// Returns whether this host's penalty may have changed.
    pub(crate) fn compare_servers(
        &mut self,
        now: Instant,
        elsewhere: impl Fn(&str) -> Option<Instant>,
    ) -> bool {
        let mut has_changed = false;
        for check in self.checks.iter_mut().filter(|check| check.sign.is_some()) {
            check.server_elsewhere_since = elsewhere(&check.name);

            let lacks = check.behind_since().is_some_and(|at| now >= at + SERVERS_COMPARED_FOR);
            has_changed |= lacks != check.lacks_servers;
            check.lacks_servers = lacks;
        }
        has_changed
    }

    /// Since when this host has had no server, if it is unfit because only other hosts reach one.
    pub(crate) fn lacks_servers_since(&self) -> Option<Instant> {
        self.checks.iter().filter(|check| check.lacks_servers).map(|check| check.sign_since).min()
    }

    /// Whether it will be, if nothing changes.
    pub(super) fn may_lack_servers(&self) -> bool {
        self.checks.iter().any(|check| check.behind_since().is_some())
    }
}
