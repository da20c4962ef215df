//! Finds fence devices that say "off" for a node that runs. Their "off" proves nothing until they
//! have said "on".

use std::collections::{BTreeMap, BTreeSet};

use vipd_formats::types::{DeviceIx, Instant};

use super::ECHO;

/// What the devices of one node have said about its power.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    broken: BTreeSet<DeviceIx>,
    /// When this run last found a broken one.
    found_at: Option<Instant>,
    /// For each device whose last answer was "off": when it was asked, and when it answered.
    said_off: BTreeMap<DeviceIx, (Instant, Instant)>,
}

impl Trust {
    /// Takes over the devices that an earlier run found broken.
    pub(crate) fn restore(&mut self, broken: &[DeviceIx]) {
        self.broken.extend(broken);
    }

    /// The devices whose "off" proves nothing.
    pub(crate) fn broken(&self) -> &BTreeSet<DeviceIx> {
        &self.broken
    }

    /// A device says that the node has power. Returns whether it counted as broken until now.
    pub(crate) fn said_on(&mut self, device: DeviceIx) -> bool {
        self.said_off.remove(&device);
        self.broken.remove(&device)
    }

    /// A device that was `asked` earlier says that the node has no power.
    pub(crate) fn said_off(&mut self, now: Instant, device: DeviceIx, asked: Instant) {
        self.said_off.insert(device, (asked, now));
    }

    /// One run of vipd on the node was first heard at `started`, and last at `heard`. No run outlives
    /// a power cut. Returns the devices that this proves broken.
    pub(crate) fn node_ran(&mut self, started: Instant, heard: Instant) -> Vec<DeviceIx> {
        let is_false = |_: &DeviceIx, (asked, answered): &mut (Instant, Instant)| {
            started < *asked && heard > *answered + ECHO
        };
        let wrong = self.said_off.extract_if(.., is_false).map(|(device, _)| device);
        let found: Vec<_> = wrong.filter(|device| self.broken.insert(*device)).collect();
        if !found.is_empty() {
            self.found_at = Some(heard);
        }
        found
    }

    /// When this run last found a broken device.
    pub(crate) fn found_at(&self) -> Option<Instant> {
        self.found_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn a_device_is_broken_only_if_one_run_is_heard_before_and_after_its_off() {
        let (mut trust, device) = (Trust::default(), DeviceIx(0));
        trust.said_off(at(12), device, at(10));
        assert_eq!(trust.node_ran(at(1), at(13)), [], "sent before the power was cut");
        assert_eq!(trust.node_ran(at(11), at(60)), [], "it has booted since");
        assert_eq!(trust.node_ran(at(1), at(14)), [device]);
        assert_eq!(trust.found_at(), Some(at(14)));
        trust.said_off(at(72), device, at(70));
        assert_eq!(trust.node_ran(at(1), at(74)), [], "it is reported once");
        assert!(trust.broken().contains(&device));
        assert!(trust.said_on(device) && trust.broken().is_empty());
    }
}
