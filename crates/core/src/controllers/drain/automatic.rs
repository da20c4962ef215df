//! The drains that a holder prepares by itself: before it hands over to a better node, and when its
//! host shuts down.

use std::time::Duration;

use vipd_data::event::drain::LONGEST_IN_SHUTDOWN;
use vipd_data::event::range::{GroupRange, within};
use vipd_data::message;
use vipd_formats::types::{GroupId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::drain::{DrainOrder, DrainPhase};
use vipd_formats::wire::peer::name_hash;

use crate::group::Group;
use crate::host::Host;
use crate::parts::departure::Clearance;

use super::{Drain, Drains, Step};

/// For how long after a refusal the group may move without a drain.
const REFUSAL_COUNTS: Duration = Duration::from_secs(3);
/// The result of a drain stays in the status at least this long, so that its command can read it.
const RESULT_SHOWN: Duration = Duration::from_secs(1);

impl Drains {
    /// This host shuts down.
    pub(crate) fn begin_shutdown(&mut self, now: Instant) {
        self.shutdown_at.get_or_insert(now);
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown_at.is_some()
    }

    /// Whether this host shuts down, and has nothing left to wait for.
    pub(crate) fn may_stop(&self, host: &Host, now: Instant) -> bool {
        let Some(began) = self.shutdown_at else { return false };
        let has_left = |group: &Group| group.departure.is_shutdown() && !group.is_draining();
        let has_time = host.groups().values().any(|group| now < shutdown_end(began, group));

        // If the successor has died during the drain, the last host needs the vote of this one.
        let may_be_needed = host.lease().is_some_and(|lease| lease.has_doubtful_voter(now));
        host.groups().values().all(has_left) && !(may_be_needed && has_time)
    }

    /// Prepares a drain for each handover that waits for one.
    pub(super) fn prepare_handovers(&mut self, touched: &GroupRange, step: &mut Step<'_>) {
        let mut waiting = Vec::new();
        for (id, group) in step.host.groups().range(within(touched)) {
            if group.awaits_drain()
                && let Some(successor) = chosen_successor(step.host, group)
            {
                waiting.push((*id, successor));
            }
        }

        for (id, successor) in waiting {
            self.prepare(id, Voters::NONE.with(successor), step);
        }
    }

    /// Stops each group that need not wait for a drain, and prepares one for the others. Returns
    /// whether a group has changed.
    pub(super) fn continue_shutdown(&mut self, began: Instant, step: &mut Step<'_>) -> bool {
        let mut has_changed = false;
        for id in step.host.groups().keys().copied().collect::<Vec<_>>() {
            let group = &step.host.groups()[&id];
            if group.departure.is_shutdown() {
                continue;
            }

            let ends_at = shutdown_end(began, group);
            let successors = step.host.fit_successors(step.now, group);
            let skipped_because = if !group.awaits_drain() {
                None
            } else if successors == Voters::NONE {
                Some("this host shuts down, and no other healthy host can serve")
            } else if step.now >= ends_at {
                Some("this host shuts down, and the time ran out before a drain could begin")
            } else {
                self.prepare(id, successors, step);
                continue;
            };

            if let Some(progress) = self.latest.get_mut(&id).and_then(|own| own.progress.as_mut()) {
                // A drain that is under way keeps its time, which an operator may have ordered.
                let latest_end =
                    if group.is_draining() { began + LONGEST_IN_SHUTDOWN } else { ends_at };
                progress.ends_by = Some(latest_end);
            }
            step.host.with_group(id, step.out, |group, out| {
                if let Some(why) = skipped_because {
                    let fact = message::DrainSkipped { group: &group.config.name, why };
                    group.note(step.now, fact, out);
                }
                group.stop_for_shutdown(step.now, out);
            });
            has_changed = true;
        }
        has_changed
    }

    /// Prepares the drains of a group and of its partners. One that is under way has to end first.
    fn prepare(&mut self, id: GroupId, successors: Voters, step: &mut Step<'_>) {
        for id in held_together(step.host, id) {
            if let Some(known) = self.latest.get_mut(&id) {
                if let Some(progress) = &mut known.progress {
                    progress.preparation.keep_only(successors);
                }
                let is_being_reported = step.now < known.since + RESULT_SHOWN;
                if !known.state.phase.is_over()
                    || is_being_reported
                    || known.is_just_refused(step.now)
                {
                    continue;
                }
            }

            let group = &step.host.groups()[&id];
            let Some(seconds) = group.departure.seconds() else { continue };
            let number = name_hash(&format!("{:?} {:?} {id:?}", step.host.run(), step.now));
            self.begin(id, number, DrainOrder { successors, seconds, is_automatic: true }, step);
        }
    }

    /// Tells each group how far its preparation is. Returns whether that has changed for any.
    pub(super) fn give_clearances(&self, step: &mut Step<'_>) -> bool {
        let is_preparing = |id: &GroupId| {
            self.latest.get(id).is_some_and(|drain| drain.state.phase == DrainPhase::Preparing)
        };

        let mut has_changed = false;
        for (id, drain) in &self.latest {
            let mut clearance = drain.clearance(step.now);
            // Its partners would follow at once.
            if clearance != Clearance::Missing
                && held_together(step.host, *id).iter().any(is_preparing)
            {
                clearance = Clearance::Missing;
            }
            step.host.with_group(*id, step.out, |group, _| {
                has_changed |= group.set_clearance(clearance);
            });
        }
        has_changed
    }
}

impl Drain {
    fn clearance(&self, now: Instant) -> Clearance {
        if self.progress.is_none() {
            Clearance::Missing
        } else if self.state.phase == DrainPhase::Ready {
            Clearance::Drain
        } else if self.state.phase == DrainPhase::Draining {
            Clearance::Resume
        } else if self.is_just_refused(now) {
            Clearance::Plain
        } else {
            Clearance::Missing
        }
    }

    fn is_just_refused(&self, now: Instant) -> bool {
        let is_own_automatic = self.progress.is_some() && self.details.is_automatic;
        is_own_automatic
            && self.state.phase == DrainPhase::Refused
            && now < self.since + REFUSAL_COUNTS
    }
}

/// When the drain of a group must end, in a shutdown that `began` then.
fn shutdown_end(began: Instant, group: &Group) -> Instant {
    began + group.config.graceful.min(LONGEST_IN_SHUTDOWN)
}

/// A group and its partners, as far as this host holds them.
fn held_together(host: &Host, id: GroupId) -> Vec<GroupId> {
    let Some(group) = host.groups().get(&id).filter(|group| group.is_active()) else {
        return Vec::new();
    };
    if group.config.sync.is_none() {
        return vec![id];
    }

    let is_partner = |other: &&Group| other.is_active() && other.config.sync == group.config.sync;
    host.groups().values().filter(is_partner).map(|partner| partner.id).collect()
}

/// The node to which this holder would hand over now, if it did not wait for a drain.
fn chosen_successor(host: &Host, group: &Group) -> Option<VoterIx> {
    if group.is_leased() {
        host.lease()?.drain_for(host.place(group.id)?)
    } else {
        group.pair.pending.drain_for()
    }
}
