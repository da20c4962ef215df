//! The deadlines of the slots, in memory that the BPF programs read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use vipd_formats::config::VirtualMac;
use vipd_formats::types::Instant;

use super::bpf::Memory;

/// The words of a slot, as in `struct slot` of the BPF program: deadline, two halves of the owner,
/// and its virtual router.
pub(super) const WORDS: usize = 4;
/// A bit in the word of the virtual router.
const HAS_DRAIN: u64 = 1 << 8;

/// The deadlines of all slots. Clones share the same slots.
///
/// Setting a deadline is one write of eight bytes, which neither blocks nor fails, so the core
/// thread can do it. Only one thread at a time may claim and release slots.
#[derive(Clone, Debug)]
pub struct Slots(Arc<Memory>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) owner: u128,
    pub(super) deadline: Instant,
}

impl Slots {
    pub(super) fn new(memory: Memory) -> Self {
        Self(Arc::new(memory))
    }

    /// Lets frames pass until `deadline`. A deadline further away than
    /// [`MAX_OPEN`](super::MAX_OPEN) keeps the slot closed until it is near enough.
    pub fn open_until(&self, slot: u16, deadline: Instant) {
        if let Some(word) = self.word(slot, 0) {
            word.store(deadline.nanos(), Ordering::SeqCst);
        }
    }

    /// Gives the addresses of a slot the virtual MAC addresses of the router of `mac`, on its
    /// interface; or takes them away.
    pub fn set_virtual_mac(&self, slot: u16, mac: Option<VirtualMac>) {
        let router = mac.map_or(0, |mac| u64::from(mac.link) << 32 | u64::from(mac.vrid.get()));
        if let Some(word) = self.word(slot, 3) {
            word.store(router | word.load(Ordering::SeqCst) & HAS_DRAIN, Ordering::SeqCst);
        }
    }

    /// Says whether the programs must look for a [drain](super::Drains) for the frames of a slot.
    pub fn set_has_drain(&self, slot: u16, has_drain: bool) {
        let Some(word) = self.word(slot, 3) else { return };
        if has_drain {
            word.fetch_or(HAS_DRAIN, Ordering::SeqCst);
        } else {
            word.fetch_and(!HAS_DRAIN, Ordering::SeqCst);
        }
    }

    /// Whether they do.
    pub fn has_drain(&self, slot: u16) -> bool {
        self.word(slot, 3).is_some_and(|word| word.load(Ordering::SeqCst) & HAS_DRAIN != 0)
    }

    /// Lets no more frames pass.
    pub fn shut(&self, slot: u16) {
        self.open_until(slot, Instant::BOOT);
    }

    /// Closes all slots.
    pub fn shut_all(&self) {
        self.all().for_each(|(slot, _)| self.shut(slot));
    }

    /// Until when frames pass; [`Instant::BOOT`] if there is no such slot.
    pub fn deadline(&self, slot: u16) -> Instant {
        let word = self.word(slot, 0);
        word.map_or(Instant::BOOT, |word| Instant::from_nanos(word.load(Ordering::SeqCst)))
    }

    /// The slot's owner, if it has one.
    pub fn owner(&self, slot: u16) -> Option<u128> {
        let half = |nth| Some(u128::from(self.word(slot, nth)?.load(Ordering::SeqCst)));
        let owner = half(1)? | half(2)? << 64;
        (owner != 0).then_some(owner)
    }

    /// Returns the slot of `owner`, with its current deadline, or a free slot, closed.
    ///
    /// A slot with a future deadline is never given to another owner. `None` if all slots are in
    /// use, and for the invalid owner 0.
    pub fn claim(&self, owner: u128, now: Instant) -> Option<u16> {
        let slot = choose(self.all().map(|(_, slot)| slot), owner, now)?;
        let slot = u16::try_from(slot).ok()?;
        if self.owner(slot) != Some(owner) {
            self.shut(slot);
            self.set_owner(slot, owner);
        }
        Some(slot)
    }

    /// Closes `slot` and makes it free. No address in the gate may have this slot any more.
    pub fn release(&self, slot: u16) {
        self.shut(slot);
        self.set_owner(slot, 0);
    }

    /// Releases all slots whose deadline has passed and whose owner is not in `owners`. They belong
    /// to an earlier daemon with another configuration.
    ///
    /// Its addresses may still have these slots. So call
    /// [`Gate::set_addresses`](super::Gate::set_addresses) before opening a slot that was claimed
    /// after this.
    pub fn retain(&self, owners: &BTreeSet<u128>, now: Instant) {
        let over = |slot: &Slot| slot.deadline <= now && !owners.contains(&slot.owner);
        self.all().filter(|(_, slot)| over(slot)).for_each(|(number, _)| self.set_owner(number, 0));
    }

    /// All slots, with their content.
    pub(super) fn all(&self) -> impl Iterator<Item = (u16, Slot)> {
        let count = u16::try_from(self.0.words().len() / WORDS).unwrap_or(u16::MAX);
        (0..count).map(|number| {
            let owner = self.owner(number).unwrap_or(0);
            (number, Slot { owner, deadline: self.deadline(number) })
        })
    }

    fn set_owner(&self, slot: u16, owner: u128) {
        let halves = [1, 2].map(|nth| self.word(slot, nth));
        let [Some(low), Some(high)] = halves else { return };
        low.store(u64::try_from(owner & u128::from(u64::MAX)).unwrap_or(0), Ordering::SeqCst);
        high.store(u64::try_from(owner >> 64).unwrap_or(0), Ordering::SeqCst);
    }

    fn word(&self, slot: u16, nth: usize) -> Option<&AtomicU64> {
        self.0.words().get(usize::from(slot) * WORDS + nth)
    }
}

/// Chooses the slot for `owner`: its own one, or the first without an owner and with a past
/// deadline.
fn choose(slots: impl Iterator<Item = Slot>, owner: u128, now: Instant) -> Option<usize> {
    if owner == 0 {
        return None;
    }
    let mut free = None;
    for (number, slot) in slots.enumerate() {
        if slot.owner == owner {
            return Some(number);
        }
        if slot.owner == 0 && slot.deadline <= now && free.is_none() {
            free = Some(number);
        }
    }
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(1000);

    fn slot(owner: u128, deadline: u64) -> Slot {
        Slot { owner, deadline: Instant::from_nanos(deadline) }
    }

    fn chosen(slots: &[Slot], owner: u128) -> Option<usize> {
        choose(slots.iter().copied(), owner, NOW)
    }

    #[test]
    fn an_owner_gets_its_slot_again() {
        assert_eq!(chosen(&[slot(0, 0), slot(7, 2000), slot(0, 0)], 7), Some(1));
        assert_eq!(chosen(&[slot(0, 0), slot(7, 0)], 7), Some(1));
    }

    #[test]
    fn a_slot_with_a_future_deadline_is_not_given_to_another_owner() {
        assert_eq!(chosen(&[slot(0, 1001), slot(0, 1000)], 7), Some(1));
        assert_eq!(chosen(&[slot(0, 1001)], 7), None);
        assert_eq!(chosen(&[slot(8, 2000)], 7), None);
    }

    #[test]
    fn a_slot_keeps_its_owner_after_its_deadline() {
        assert_eq!(chosen(&[slot(8, 0), slot(9, 10)], 7), None);
    }

    #[test]
    fn owner_zero_gets_no_slot() {
        assert_eq!(chosen(&[slot(0, 0)], 0), None);
    }
}
