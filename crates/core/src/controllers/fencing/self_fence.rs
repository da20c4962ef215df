//! When this host must be reset because it cannot release an address or stop a proxy.
//!
//! This requires an armed watchdog: it resets the host even if nothing else on it works, and the
//! other nodes were told to rely on that. The decision is final, as another node may already rely
//! on it.

use std::time::Duration;

use vipd_data::event::range::{GroupRange, within};
use vipd_data::event::{Action, Watchdog};
use vipd_data::message::{self, ResetReason};
use vipd_data::status::reason::Reason;
use vipd_data::status::{Condition, Role, WatchdogStatus};
use vipd_formats::config::TICK;
use vipd_formats::types::{Instant, VoterIx, Voters};

use crate::group::Group;
use crate::host::Host;

/// How long a host that was cut off must hear a majority, and be heard by it, before no node can be
/// waiting for its reset any more.
const RECONNECTED: Duration = Duration::from_secs(1);

/// The watchdog and the decision to reset this host.
#[derive(Debug)]
pub(crate) struct SelfFence {
    watchdog: Watchdog,
    since: Instant,
    reset: Option<ResetDecision>,
    /// Until when this host was allowed to serve groups that the others take over only after its
    /// reset.
    served_until: Option<Instant>,
    /// Since when this host hears a majority and is heard by it.
    connected_since: Option<Instant>,
    /// When it resets itself if it stays cut off.
    due: Option<Instant>,
}

#[derive(Debug)]
struct ResetDecision {
    why: ResetReason,
    since: Instant,
    /// When the host has been reset at the latest.
    by: Instant,
}

/// What this host still has of a group that it has released.
#[allow(clippy::struct_excessive_bools, reason = "facts that are independent of each other")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leftovers {
    /// Addresses that the kernel did not remove in time.
    pub(crate) addresses: bool,
    /// A proxy that did not stop in time, not even when killed.
    pub(crate) proxy: bool,
    /// Whether other nodes could hold the group.
    pub(crate) others: bool,
    /// Whether one of them is known to hold it.
    pub(crate) held: bool,
    /// Whether this host takes part in the election, so it would know about a holder.
    pub(crate) listens: bool,
}

impl Leftovers {
    /// Whether the host must be reset. A proxy is stopped only for another holder. An address
    /// disturbs another holder; if this host does not listen, there may be one.
    pub(crate) fn require_reset(self) -> bool {
        self.others && (self.proxy || (self.addresses && (self.held || !self.listens)))
    }
}

impl SelfFence {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            watchdog: Watchdog::Absent,
            since: now,
            reset: None,
            served_until: None,
            connected_since: None,
            due: None,
        }
    }

    /// The next deadline.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due.filter(|_| self.can_reset())
    }

    /// The time after which the host is reset without a keepalive from vipd.
    pub(crate) fn armed(&self) -> Option<Duration> {
        match &self.watchdog {
            Watchdog::Armed(armed) => Some(Duration::from_micros(armed.timeout_us)),
            Watchdog::Absent | Watchdog::Failed(_) => None,
        }
    }

    pub(crate) fn is_reset_decided(&self) -> bool {
        self.reset.is_some()
    }

    pub(crate) fn status(&self) -> Option<WatchdogStatus> {
        let Watchdog::Armed(armed) = &self.watchdog else { return None };
        Some(WatchdogStatus { resets_by: self.reset.as_ref().map(|c| c.by), ..armed.clone() })
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = Condition> {
        let missing = match &self.watchdog {
            Watchdog::Failed(why) => {
                Some(Condition::new(self.since, message::Watchdog::Missing { why }))
            }
            Watchdog::Absent | Watchdog::Armed(_) => None,
        };
        let reset = self
            .reset
            .as_ref()
            .map(|c| Condition::new(c.since, message::Watchdog::ResetPending(&c.why)));
        missing.into_iter().chain(reset)
    }

    pub(crate) fn on_watchdog(
        &mut self,
        host: &mut Host,
        now: Instant,
        watchdog: Watchdog,
        out: &mut Vec<Action>,
    ) {
        if self.watchdog == watchdog {
            return;
        }
        let mut note = |fact| out.push(Action::note(now, fact));
        match &watchdog {
            Watchdog::Armed(armed) => {
                note(message::Watchdog::Armed(armed));
                if armed.nowayout {
                    note(message::Watchdog::NoWayOut(armed));
                }
                if armed.reset_before {
                    note(message::Watchdog::CausedBoot(armed));
                }
            }
            Watchdog::Failed(why) => note(message::Watchdog::Missing { why }),
            Watchdog::Absent => note(message::Watchdog::Disarmed),
        }
        self.watchdog = watchdog;
        self.since = now;
        self.announce_watchdog(host);
    }

    /// Tells the other voters, with the next message, how soon this host is reset if it is cut off.
    pub(crate) fn announce_watchdog(&self, host: &mut Host) {
        let armed = self.armed().and_then(|_| host.config().reset_after());
        if let Some(lease) = host.lease_mut() {
            lease.set_watchdog(armed);
        }
    }

    /// Why this host must be reset now: it cannot release a group, or it was cut off.
    pub(crate) fn update(
        &mut self,
        host: &Host,
        now: Instant,
        touched: &GroupRange,
    ) -> Option<ResetReason> {
        if !self.can_reset() {
            return None;
        }
        let groups = host.groups().range(within(touched)).map(|(_, g)| g);
        let stuck =
            groups.filter(|g| g.is_stuck()).find(|g| leftovers(host, now, g).require_reset());
        stuck.map(|group| reset_reason(host, now, group)).or_else(|| self.cut_off_reason(host, now))
    }

    fn can_reset(&self) -> bool {
        self.armed().is_some() && !self.is_reset_decided()
    }

    /// Why this host must reset itself after it was cut off: it served a group of `lease+fence`,
    /// and the others may be waiting for the reset.
    fn cut_off_reason(&mut self, host: &Host, now: Instant) -> Option<ResetReason> {
        let limit = host.config().cut_off_limit();
        let (Some(limit), Some(lease)) = (limit, host.lease()) else {
            (self.served_until, self.due) = (None, None);
            return None;
        };
        let holds = lease.strict_groups().filter_map(|place| lease.held_until(now, place)).max();
        let hears = |voter: &VoterIx| {
            let peer = &lease.peers()[voter.index()];
            *voter == lease.me() || peer.hears(lease.me())
        };
        let connected = lease.heard(now).iter().filter(hears).fold(Voters::NONE, Voters::with);
        let connected = lease.is_majority(connected);

        self.connected_since = connected.then(|| self.connected_since.unwrap_or(now));
        // A host that was just cut off still believes for a moment that it is heard.
        let since =
            self.connected_since.zip(self.served_until).map(|(since, until)| since.max(until));
        if holds.is_some() {
            self.served_until = holds;
        } else if since.is_some_and(|since| now >= since + RECONNECTED) {
            self.served_until = None;
        }
        let over = self.served_until.map(|until| until + limit);
        self.due = over.filter(|over| *over > now);
        // Voters that were stopped cleanly have announced it, so they do not count as a majority
        // against this host.
        let away = lease
            .silent_voters(now)
            .filter(|voter| lease.heard_at(*voter).is_some() || !lease.was_heard(*voter));
        let away = away.fold(Voters::NONE, Voters::with);
        let lost = holds.is_none() && !connected && lease.is_majority(away);
        over.filter(|over| now >= *over && lost).map(|_| ResetReason::CutOff(limit))
    }

    /// Why this host must be reset after a stop has taken too long.
    pub(crate) fn after_failed_stop(&self, host: &Host) -> Option<ResetReason> {
        let group = host.groups().values().find(|g| !g.is_stopped() && g.has_others())?;
        self.can_reset().then(|| ResetReason::StopTimedOut { group: group.config.name.clone() })
    }

    /// Makes the reset final, and stops all groups.
    pub(crate) fn decide_reset(
        &mut self,
        host: &mut Host,
        now: Instant,
        why: ResetReason,
        out: &mut Vec<Action>,
    ) {
        let by = now + self.armed().unwrap_or_default() + TICK;
        let at_once = matches!(&self.watchdog, Watchdog::Armed(armed) if armed.reboots);
        let fact = if at_once {
            message::Watchdog::Reboots(&why)
        } else {
            message::Watchdog::ResetsWithin(&why, by.since(now))
        };
        out.push(Action::note(now, fact));
        self.reset = Some(ResetDecision { why, since: now, by });
        // Release what can still be released.
        host.each_group(out, |group, out| group.stop_for_good(now, Reason::Resetting, out));
    }
}

fn leftovers(host: &Host, now: Instant, group: &Group) -> Leftovers {
    Leftovers {
        addresses: group.addresses.are_stuck(),
        proxy: group.proxy_stuck().is_some(),
        others: group.has_others(),
        held: other_holder(host, now, group).is_some(),
        listens: group.lifecycle.role() == Role::Backup,
    }
}

fn other_holder(host: &Host, now: Instant, group: &Group) -> Option<String> {
    let holder = host.active_node(now, group)?;
    Some(holder).filter(|name| *name != host.name())
}

fn reset_reason(host: &Host, now: Instant, group: &Group) -> ResetReason {
    let name = group.config.name.clone();
    match group.proxy_stuck() {
        Some((proxy, why)) => ResetReason::ProxyStuck { group: name, proxy, why: why.into() },
        None => ResetReason::AddressesStuck { group: name, holder: other_holder(host, now, group) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leftovers_that_disturb_another_node_require_a_reset() {
        // addresses, proxy, others, held, listens
        let rows = [
            ("nothing left", [false, false, true, true, true], false),
            ("addresses, and another node holds the group", [true, false, true, true, true], true),
            ("addresses, and no node holds the group", [true, false, true, false, true], false),
            (
                "addresses, and this host would not hear a holder",
                [true, false, true, false, false],
                true,
            ),
            ("a proxy", [false, true, true, false, true], true),
            ("both", [true, true, true, true, true], true),
            ("a proxy, and no other node", [false, true, false, false, true], false),
            ("addresses, and no other node", [true, false, false, false, false], false),
        ];
        for (name, [addresses, proxy, others, held, listens], expected) in rows {
            let leftovers = Leftovers { addresses, proxy, others, held, listens };
            assert_eq!(leftovers.require_reset(), expected, "{name}");
        }
    }
}
