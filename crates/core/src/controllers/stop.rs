//! How this run of the daemon ends. A stop releases everything. A restart leaves everything to the
//! next run.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_data::status::reason::Reason;
use vipd_formats::config::ProxyKind;
use vipd_formats::types::Instant;

use crate::controllers::lease::gate_state::GateState;
use crate::group::Group;
use crate::host::Host;
use crate::parts::vrrp::anomalies::ANOMALY_LIFETIME;

/// How long a stop may take in addition to the stop timeouts of the proxies.
const STOP_LIMIT: Duration = Duration::from_secs(6);
/// How long a restart may take with plain VRRP.
const PLAIN_RESTART: Duration = Duration::from_millis(600);
/// How long a restart waits at least for the longer leases. Busy voters answer late.
const RENEWAL_LIMIT: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    phase: Phase,
    /// When this process last found that it had not run, and for how long.
    stalled: Option<(Instant, Duration)>,
    /// When decisions of operators last changed.
    decided_at: Instant,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    /// The leases are renewed once more for the next run.
    Restarting {
        since: Instant,
    },
    Stopping {
        by: Instant,
    },
    Exited,
}

impl Lifecycle {
    /// Whether vipd is stopping or has ended.
    pub(crate) fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Stopping { .. } | Phase::Exited)
    }

    pub(crate) fn is_restarting(&self) -> bool {
        matches!(self.phase, Phase::Restarting { .. })
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.phase == Phase::Exited
    }

    /// Whether vipd is stopping, and all groups are released.
    pub(crate) fn may_exit(&self, host: &Host) -> bool {
        matches!(self.phase, Phase::Stopping { .. })
            && host.groups().values().all(Group::is_stopped)
    }

    pub(crate) fn is_stop_overdue(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Stopping { by } if now >= by)
    }

    pub(crate) fn exit(&mut self, out: &mut Vec<Action>) {
        out.push(Action::Exit { left: self.is_restarting() });
        self.phase = Phase::Exited;
    }

    pub(crate) fn condition(&self, now: Instant) -> Option<Condition> {
        let (at, late) = self.stalled.filter(|(at, _)| now <= *at + ANOMALY_LIFETIME)?;
        Some(Condition::new(at, message::Lifecycle::Stalled(late)))
    }

    /// The end of a maintenance, or a required check that passes, can make a timer due that ran out
    /// long before. That is no stall.
    pub(crate) fn record_decision(&mut self, now: Instant) {
        self.decided_at = now;
    }

    /// Detects from a late tick that this process did not run. Peers may have taken over meanwhile.
    pub(crate) fn notice_stall(
        &mut self,
        host: &Host,
        now: Instant,
        due: Option<Instant>,
        out: &mut Vec<Action>,
    ) {
        // An election without a winner also makes timers due that ran out long before.
        let elections = host.groups().values().filter_map(|g| g.health.election_failed_at());
        let decided_at = elections.fold(self.decided_at, Instant::max);
        let Some(late) = due.map(|due| now.since(due.max(decided_at))) else { return };
        // A long lease is there to ride out pauses, so only one that nearly ends it is reported.
        let terms = host.config().lease;
        let lease =
            (terms.renew * 2).max(terms.longest_delay().saturating_sub(terms.quick_interval()));
        let patience = |g: &Group| match g.config.interval.duration() {
            _ if g.is_leased() => lease,
            long if long >= Duration::from_secs(1) => 2 * long,
            short => short,
        };
        let shortest = host.groups().values().map(patience).min();
        if shortest.is_none_or(|interval| late < interval) {
            return;
        }
        let news = self.stalled.is_none_or(|(at, _)| now > at + ANOMALY_LIFETIME);
        self.stalled = Some((now, late));
        if news {
            out.push(Action::note(now, message::Lifecycle::Stalled(late)));
        }
    }

    pub(crate) fn stop(&mut self, host: &mut Host, now: Instant, out: &mut Vec<Action>) {
        if self.is_ending() {
            return;
        }
        let proxies = host.groups().values().filter_map(|g| g.config.proxy.as_ref());
        let longest = proxies.map(|p| p.stop_timeout).max().unwrap_or_default();

        // With strict votes, a stop may also wait a term for a change of the voters.
        let strict = host.lease().filter(|lease| lease.has_strict_groups());
        let term = strict.map(|lease| lease.terms().term).unwrap_or_default();
        self.phase = Phase::Stopping { by: now + STOP_LIMIT + longest.max(term) };
        host.each_group(out, |group, out| group.stop_for_good(now, Reason::Stopping, out));
    }

    /// Leaves everything as it is for the next run of this daemon. There may be none, for example
    /// after a change to an invalid file. Then the gates close by themselves. Without a gate both
    /// this host and the next holder would serve the addresses, so everything is released instead.
    /// The same happens if a BGP `router` would send no clients here meanwhile.
    pub(crate) fn prepare_restart(
        &mut self,
        host: &mut Host,
        gate: &GateState,
        router: Option<IpAddr>,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        if self.phase != Phase::Running {
            return;
        }
        if let Some(why) = gate.problem() {
            out.push(Action::note(now, message::Lifecycle::RestartWithoutGate { why }));
            return self.stop(host, now, out);
        }
        if has_commands(host) {
            out.push(Action::note(now, message::Lifecycle::RestartWithCommand));
            return self.stop(host, now, out);
        }
        if let Some(router) = router {
            out.push(Action::note(now, message::Lifecycle::RestartDropsRoutes { router }));
            return self.stop(host, now, out);
        }
        // The next run needs time to start.
        self.phase = Phase::Restarting { since: now };
        host.each_group(out, |group, out| group.prepare_restart(now, PLAIN_RESTART, out));
        host.with_lease(out, |lease, out| lease.renew_for_restart(now, out));
    }

    /// Exits once all leases and lifetimes are renewed, or the time for that is over.
    pub(crate) fn finish_restart(
        &mut self,
        host: &Host,
        now: Instant,
        awaits_kernel: bool,
        out: &mut Vec<Action>,
    ) {
        let Phase::Restarting { since } = self.phase else { return };
        let renewed = host.lease().is_none_or(|lease| lease.is_renewed(since));
        if renewed && !awaits_kernel || now >= since + renewal_limit(host) {
            out.push(Action::note(now, message::Lifecycle::Restart));
            self.exit(out);
        }
    }

    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        match self.phase {
            Phase::Restarting { since } => Some(since + renewal_limit(host)),
            Phase::Stopping { by } => Some(by),
            Phase::Running | Phase::Exited => None,
        }
    }
}

fn renewal_limit(host: &Host) -> Duration {
    host.config().lease.renew.max(RENEWAL_LIMIT)
}

/// Whether any proxy is a command, in the configuration in force. A waiting one does not count.
fn has_commands(host: &Host) -> bool {
    let all = host.groups().values().map(|g| &g.config);
    let mut proxies = all.chain(&host.config().groups).filter_map(|g| g.proxy.as_ref());
    proxies.any(|p| matches!(p.what, ProxyKind::Command { .. }))
}
