//! What a node of a pair knows about another one.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::status::rank::Rank;
use vipd_formats::config;
use vipd_formats::types::{Centis, Family, Instant, VoterIx};
use vipd_formats::wire::peer::intent::Intent;
use vipd_formats::wire::peer::pair::{Adverts, PairState};

use super::CONTACT_TIME;

/// A node sends its state at least once a second. After this time, the last one is outdated.
pub(crate) const SILENCE: Duration = Duration::from_secs(3);

/// A series of adverts or states without a long break.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Streak {
    pub(super) since: Instant,
    pub(super) last: Instant,
    ends_at: Instant,
}

impl Streak {
    /// Records a packet, after which the next one is due within `interval`.
    pub(super) fn record(&mut self, now: Instant, interval: Centis) {
        if !self.lasts(now) {
            self.since = now;
        }
        (self.last, self.ends_at) = (now, now + CONTACT_TIME.max(3 * interval.duration()));
    }

    pub(super) fn lasts(self, now: Instant) -> bool {
        now < self.ends_at
    }

    pub(super) fn length(self) -> Duration {
        self.last.since(self.since)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct PairPeer {
    pub(crate) node: VoterIx,
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    /// It runs, but sends no state.
    pub(crate) is_plain: bool,
    pub(super) last_state: Option<(Instant, PairState)>,
    /// Since when its states say the same about the messages and adverts of this node.
    pub(crate) reception_since: Instant,
    /// Its states as a holder.
    pub(super) holding: Streak,
    /// Its adverts for IPv4 and for IPv6.
    pub(super) adverts: [Streak; 2],
    /// The signs that it serves beside this node.
    pub(super) contest: Streak,
    /// It fails the client probe, and cannot be told so.
    pub(super) is_disproved: bool,
    /// `None` until its current run has sent one.
    pub(super) intent: Option<Intent>,
    pub(super) intent_at: Instant,
    /// The last state that it was sent.
    pub(super) sent: Option<PairState>,
}

impl PairPeer {
    pub(crate) fn new(node: VoterIx, config: &config::Node) -> Self {
        Self {
            node,
            name: config.name.clone(),
            address: config.address,
            is_plain: false,
            last_state: None,
            reception_since: Instant::BOOT,
            holding: Streak::default(),
            adverts: Default::default(),
            contest: Streak::default(),
            is_disproved: false,
            intent: None,
            intent_at: Instant::BOOT,
            sent: None,
        }
    }

    /// Whether it followed the rules for pairs when it was last heard.
    pub(crate) fn is_paired(&self) -> bool {
        self.last_state.is_some() && !self.is_plain
    }

    /// Its state, unless that is outdated.
    pub(crate) fn state(&self, now: Instant) -> Option<PairState> {
        let (at, state) = self.last_state?;
        (now < at + SILENCE).then_some(state)
    }

    /// When its last state arrived.
    pub(crate) fn heard_at(&self) -> Option<Instant> {
        self.last_state.map(|(at, _)| at)
    }

    pub(crate) fn rank(state: &PairState) -> Rank {
        Rank::reported(state.priority, state.effective).with_conflicts(state.conflicts.into())
    }

    pub(super) fn record_state(&mut self, now: Instant, state: PairState) {
        let reception = |state: PairState| (state.gets_messages, state.adverts);
        if self.state(now).map(reception) != Some(reception(state)) {
            self.reception_since = now;
        }
        self.last_state = Some((now, state));
        self.is_plain = false;

        self.is_disproved &= !state.gets_messages && state.role.has_addresses();
        if !state.role.has_addresses() {
            self.holding = Streak::default();
        } else if let Some(interval) = state.interval {
            self.holding.record(now, interval);
        }
    }

    pub(super) fn record_advert(&mut self, now: Instant, family: Family, interval: Centis) {
        let adverts = &mut self.adverts[usize::from(family == Family::V6)];
        adverts.record(now, interval);
        self.is_plain |= adverts.length() >= CONTACT_TIME && self.state(now).is_none();
    }

    pub(super) fn is_advertising(&self, now: Instant) -> bool {
        self.adverts.iter().any(|adverts| adverts.lasts(now))
    }

    pub(super) fn last_advert(&self) -> Instant {
        self.adverts[0].last.max(self.adverts[1].last)
    }

    /// Since when its states have arrived without its adverts of this family, if that is no coincidence.
    pub(crate) fn lacks_adverts_since(&self, now: Instant, family: Family) -> Option<Instant> {
        let adverts = self.adverts[usize::from(family == Family::V6)];
        let since = self.holding.since.max(adverts.last);
        let is_certain = self.holding.last >= since + SILENCE && !adverts.lasts(self.holding.last);
        (is_certain && self.holding.lasts(now)).then_some(since)
    }

    /// Whether its adverts of these families arrive.
    pub(super) fn reception(
        &self,
        now: Instant,
        mut families: impl Iterator<Item = Family>,
    ) -> Adverts {
        if families.any(|family| self.lacks_adverts_since(now, family).is_some()) {
            Adverts::Missing
        } else if self.is_advertising(now) {
            Adverts::Arrive
        } else {
            Adverts::Unknown
        }
    }

    /// Whether it asks for the group.
    pub(crate) fn wants(&self) -> bool {
        self.intent.is_some_and(|intent| intent.wants)
    }
}
