//! One virtual router of one family: the timers and comparisons of RFC 9568 §6.4.
//!
//! The [group](crate::group) has the state, as all its elections change state together. An election
//! evaluates adverts and the group decides. With one family this is the state machine of the RFC.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::status::rank::Rank;
use vipd_formats::config::Checksum;
use vipd_formats::types::{Centis, Family, Instant, Priority, Version};
use vipd_formats::wire::vrrp::{Advert, Flavour, ParseError, Template};

/// The minimum time between two adverts sent in answer to other routers. It limits how far a flood
/// of adverts is amplified.
const MIN_ANSWER_GAP: Duration = Duration::from_millis(10);

/// One virtual router of one family on this node.
#[derive(Debug)]
pub(crate) struct Election {
    pub(crate) family: Family,
    /// The addresses in our adverts, in their order.
    pub(crate) addresses: Vec<IpAddr>,
    /// The prepared bytes of our adverts.
    pub(crate) template: Template,
    pub(crate) version: Version,
    /// Our own `Advertisement_Interval`.
    pub(crate) interval: Centis,
    /// `Active_Adver_Interval`: our own interval until another router's was learned.
    pub(crate) learned: Centis,
    pub(crate) heard: Option<Heard>,
    pub(crate) counters: Counters,
    checksum: Checksum,
    /// The checksum type of the last accepted advert. Initially the type that keepalived and FRR
    /// send.
    heard_flavour: Flavour,
    timer: Timer,
    answered_rival_at: Option<Instant>,
}

/// The last accepted advert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    pub(crate) from: IpAddr,
    pub(crate) priority: Priority,
    pub(crate) at: Instant,
}

/// The timer that is running. The RFC has two, but never both at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    Off,
    /// `Active_Down_Timer`. The deadline is computed from the effective priority, so a change of
    /// the priority needs no restart of the timer.
    Down {
        from: Instant,
        only_skew: bool,
    },
    /// A node of a pair knows that nobody serves, and waits for nothing.
    Expired {
        at: Instant,
    },
    /// `Adver_Timer`.
    Advert {
        at: Instant,
    },
}

/// How the sender of an advert compares with this node, which is Active (RFC 9568 §6.4.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rival {
    /// It is better: become Backup.
    Better,
    /// It is worse: advertise at once, so that it gives up.
    Worse,
}

impl Election {
    pub(crate) fn new(
        family: Family,
        version: Version,
        interval: Centis,
        checksum: Checksum,
        addresses: Vec<IpAddr>,
        template: Template,
    ) -> Self {
        Self {
            family,
            addresses,
            template,
            version,
            interval,
            learned: interval,
            heard: None,
            counters: Counters::default(),
            checksum,
            heard_flavour: Flavour::Pseudo,
            timer: Timer::Off,
            answered_rival_at: None,
        }
    }

    /// Stores and counts an accepted advert.
    pub(crate) fn record_advert(&mut self, now: Instant, from: IpAddr, advert: &Advert<'_>) {
        self.heard = Some(Heard { from, priority: advert.priority, at: now });
        self.count_advert(advert);
    }

    pub(crate) fn count_advert(&mut self, advert: &Advert<'_>) {
        self.counters.received += 1;
        if advert.priority == Priority::RELEASE {
            self.counters.released += 1;
        }
        if advert.interval != self.learned {
            self.counters.interval_mismatches += 1;
        }
        self.heard_flavour = advert.flavour;
    }

    /// The last advert of another router than `from`, if that router's next advert is not overdue.
    /// Such a router is Active already, so a late priority 0 from `from` must not start an
    /// election.
    pub(crate) fn successor_of(&self, now: Instant, from: IpAddr) -> Option<Heard> {
        let due = |heard: &Heard| heard.at + self.learned.duration();
        let others = self.heard.filter(|h| h.from != from && h.priority != Priority::RELEASE);
        others.filter(|heard| now <= due(heard))
    }

    /// `Active_Down_Timer := Active_Down_Interval`: after an advert, or when this node becomes
    /// Backup (§6.4.1, §6.4.2).
    pub(crate) fn start_down_timer(&mut self, now: Instant, interval: Centis) {
        self.learned = interval;
        self.timer = Timer::Down { from: now, only_skew: false };
    }

    /// `Active_Down_Timer := Skew_Time`: the Active router gave up (§6.4.2).
    pub(crate) fn start_skew_timer(&mut self, now: Instant) {
        if !matches!(self.timer, Timer::Expired { .. }) {
            self.timer = Timer::Down { from: now, only_skew: true };
        }
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.timer = Timer::Expired { at: now };
    }

    /// The signs of the Active router after `at` have turned out to be worthless.
    pub(crate) fn backdate_down_timer(&mut self, at: Instant) {
        if let Timer::Down { from, only_skew: false } = &mut self.timer {
            *from = at.min(*from);
        }
    }

    /// Shortens a running `Active_Down_Timer` to `Skew_Time`, to take over from the Active router.
    pub(crate) fn shorten_down_timer(&mut self, now: Instant) {
        if let Timer::Down { only_skew: false, .. } = self.timer {
            self.start_skew_timer(now);
        }
    }

    /// `Adver_Timer := Advertisement_Interval` (§6.4.3).
    pub(crate) fn start_advert_timer(&mut self, now: Instant) {
        self.timer = Timer::Advert { at: now + self.interval.duration() };
    }

    /// Schedules the next advert one interval after the last one was due, so that delays do not add
    /// up.
    pub(crate) fn schedule_next_advert(&mut self, now: Instant) {
        if let Timer::Advert { at } = self.timer {
            let next = at + self.interval.duration();
            self.timer = Timer::Advert {
                at: if next > now { next } else { now + self.interval.duration() },
            };
        }
    }

    pub(crate) fn stop(&mut self) {
        self.timer = Timer::Off;
    }

    /// When the Active router will have been silent for `Active_Down_Interval`.
    pub(crate) fn down_at(&self, own: Priority) -> Option<Instant> {
        match self.timer {
            Timer::Down { from, only_skew: true } => {
                Some(from + self.learned.skew(self.version, own))
            }
            Timer::Down { from, only_skew: false } => {
                Some(from + self.learned.down_interval(self.version, own))
            }
            Timer::Expired { at } => Some(at),
            Timer::Off | Timer::Advert { .. } => None,
        }
    }

    pub(crate) fn advert_at(&self) -> Option<Instant> {
        match self.timer {
            Timer::Advert { at } => Some(at),
            Timer::Off | Timer::Down { .. } | Timer::Expired { .. } => None,
        }
    }

    /// Compares this node with the sender of an advert. If the ranks are equal, the higher address
    /// wins, compared as an unsigned number in network order (§6.4.3).
    pub(crate) fn compare(own: Rank, source: Option<IpAddr>, from: IpAddr, theirs: Rank) -> Rival {
        if theirs > own || (theirs == own && source.is_some_and(|own| from > own)) {
            Rival::Better
        } else {
            Rival::Worse
        }
    }

    /// Whether an advert may be sent now in answer to another router's. If the last answer is too
    /// recent, the next regular advert is sent earlier instead.
    pub(crate) fn may_answer_rival(&mut self, now: Instant) -> bool {
        let from = self.answered_rival_at.map(|at| at + MIN_ANSWER_GAP).filter(|from| now < *from);
        match (from, &mut self.timer) {
            (None, _) => self.answered_rival_at = Some(now),
            (Some(from), Timer::Advert { at }) => *at = from.min(*at),
            (Some(_), _) => {}
        }
        from.is_none()
    }

    /// The checksum type to send. `auto` sends keepalived's type until a router is heard that sends
    /// the other one. A Backup sends nothing that could be detected, and would log each advert with
    /// a wrong checksum.
    pub(crate) fn flavour(&self) -> Flavour {
        match (self.version, self.family, self.checksum) {
            (Version::V2, ..) | (Version::V3, Family::V4, Checksum::Rfc9568) => Flavour::Plain,
            (Version::V3, Family::V6, _) | (Version::V3, Family::V4, Checksum::Pseudo) => {
                Flavour::Pseudo
            }
            (Version::V3, Family::V4, Checksum::Auto) => self.heard_flavour,
        }
    }

    /// Changes what is advertised.
    pub(crate) fn configure(
        &mut self,
        interval: Centis,
        checksum: Checksum,
        addresses: Vec<IpAddr>,
        template: Template,
    ) {
        if self.learned == self.interval {
            self.learned = interval;
        }
        self.interval = interval;
        self.checksum = checksum;
        self.addresses = addresses;
        self.template = template;
    }
}

/// Counters since the start, with one for each check of received packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) received: u64,
    /// Adverts sent, with priority 0 included. An advert to several unicast peers counts once.
    pub(crate) sent: u64,
    /// Accepted adverts with priority 0.
    pub(crate) released: u64,
    /// Sent adverts with priority 0.
    pub(crate) releases_sent: u64,
    /// How often this node became Active.
    pub(crate) activations: u64,
    /// Version 3: accepted adverts with another interval than the one learned before.
    pub(crate) interval_mismatches: u64,
    /// Version 2: adverts dropped because of their interval (RFC 3768 §7.1).
    pub(crate) interval_discards: u64,
    /// Accepted adverts with another address list than ours.
    pub(crate) list_mismatches: u64,
    /// Packets dropped because the sender is not configured, or because of unicast instead of
    /// multicast or the reverse.
    pub(crate) transport_errors: u64,
    /// Packets dropped because their source is our own address.
    pub(crate) own_source: u64,
    /// Packets dropped by [`vipd_formats::wire::vrrp::parse`], by the check that failed.
    pub(crate) parse: [u64; ParseError::ALL_NAMES.len()],
}

impl Counters {
    /// All counters by name. Those that RFC 8347 defines have its names.
    pub(crate) fn named(&self) -> Vec<(String, u64)> {
        let fixed = [
            ("advertisements-received", self.received),
            ("advertisements-sent", self.sent),
            ("priority-zero-packets-received", self.released),
            ("priority-zero-packets-sent", self.releases_sent),
            ("active-transitions", self.activations),
            ("interval-mismatches", self.interval_mismatches),
            ("interval-discards", self.interval_discards),
            ("address-list-mismatches", self.list_mismatches),
            ("transport-errors", self.transport_errors),
            ("own-source-packets", self.own_source),
        ];
        let parse = ParseError::ALL_NAMES.iter().copied().zip(self.parse);
        fixed.into_iter().chain(parse).map(|(name, n)| (name.to_owned(), n)).collect()
    }
}
