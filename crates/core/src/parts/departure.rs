//! Whether this host drains when it gives the group away. `controllers::drain` prepares that with the
//! other nodes, and ends it.

use vipd_data::status::reason::Reason;
use vipd_formats::config::Graceful;

/// How far the preparation of a drain is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// None has a result, so an automatic move has to wait.
    Missing,
    /// The successors have agreed.
    Drain,
    /// A drain was refused, so the move is a plain one.
    Plain,
    /// This host of a pair was draining, and serves again because the new holder is silent. If it
    /// gives way to that one, the drain goes on.
    Resume,
}

/// How a holder leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leaving {
    Drain,
    AtOnce,
    /// The move is planned, but `graceful` has no effect for this reason.
    CannotDrain(&'static str),
}

#[derive(Debug)]
pub(crate) struct Departure {
    graceful: Graceful,
    clearance: Clearance,
    /// The group stops because its host shuts down, which is no emergency.
    is_shutdown: bool,
}

impl Departure {
    pub(crate) fn new(graceful: Graceful) -> Self {
        Self { graceful, clearance: Clearance::Missing, is_shutdown: false }
    }

    pub(crate) fn is_automatic(&self) -> bool {
        matches!(self.graceful, Graceful::On(_))
    }

    pub(crate) fn is_shutdown(&self) -> bool {
        self.is_shutdown
    }

    pub(crate) fn begin_shutdown(&mut self) {
        self.is_shutdown = true;
    }

    pub(crate) fn configure(&mut self, graceful: Graceful) {
        self.graceful = graceful;
    }

    /// The time of an automatic drain.
    pub(crate) fn seconds(&self) -> Option<u32> {
        self.graceful.seconds()
    }

    /// Whether moves drain by themselves, and the preparation has no result yet.
    pub(crate) fn awaits_clearance(&self) -> bool {
        self.is_automatic() && !matches!(self.clearance, Clearance::Drain | Clearance::Plain)
    }

    /// Returns whether the clearance has changed.
    pub(crate) fn set_clearance(&mut self, clearance: Clearance) -> bool {
        std::mem::replace(&mut self.clearance, clearance) != clearance
    }

    /// Decides how the holder stops serving, and uses up the clearance. A host that no longer `works`
    /// drains only by order.
    pub(crate) fn leave(&mut self, why: &Reason, works: bool) -> Leaving {
        let is_ordered =
            matches!(why, Reason::Ordered { .. } | Reason::Forbidden(_) | Reason::Together(_));
        let is_outranked = matches!(why, Reason::Outranked { .. });
        let is_planned = is_ordered || (works && (is_outranked || self.is_shutdown));

        let drains = match std::mem::replace(&mut self.clearance, Clearance::Missing) {
            Clearance::Drain => is_planned,
            Clearance::Resume => is_planned || is_outranked,
            Clearance::Missing | Clearance::Plain => false,
        };
        if drains {
            Leaving::Drain
        } else if is_planned && let Graceful::Ineffective(why) = self.graceful {
            Leaving::CannotDrain(why)
        } else {
            Leaving::AtOnce
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_drains_once_and_only_if_the_host_works() {
        for (works, expected) in [(true, Leaving::Drain), (false, Leaving::AtOnce)] {
            let mut departure = Departure::new(Graceful::Off);
            departure.begin_shutdown();
            departure.set_clearance(Clearance::Drain);

            assert_eq!(departure.leave(&Reason::Stopping, works), expected);
            assert_eq!(departure.leave(&Reason::Stopping, works), Leaving::AtOnce);
        }
    }
}
