//! Whether the network cards of a successor could pass packets on. An operator may change that at any time,
//! so each preparation asks anew.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::{IfIndex, Instant};

use crate::group::Group;

/// For how long an answer counts, and how soon a missing one is asked for again.
const LIFETIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LargeReceive {
    Off,
    Awaited,
    On,
}

/// What is known of each interface, and since when.
#[derive(Debug, Default)]
pub(super) struct Offloads(BTreeMap<IfIndex, (Instant, LargeReceive)>);

impl Offloads {
    /// The worst of the interfaces of a group. Asks about those of which nothing is known.
    pub(super) fn of(
        &mut self,
        now: Instant,
        group: &Group,
        out: &mut Vec<Action>,
    ) -> LargeReceive {
        self.0.retain(|_, (since, _)| now < *since + LIFETIME);

        let mut worst = LargeReceive::Off;
        for slot in group.addresses.slots().iter().filter(|slot| !slot.retired) {
            let (_, known) = self.0.entry(slot.spec.index).or_insert_with(|| {
                out.push(Action::FindLargeReceive(slot.spec.index));
                (now, LargeReceive::Awaited)
            });
            worst = worst.max(*known);
        }
        worst
    }

    pub(super) fn record(&mut self, now: Instant, interface: IfIndex, is_on: bool) {
        self.0.insert(interface, (now, if is_on { LargeReceive::On } else { LargeReceive::Off }));
    }
}
