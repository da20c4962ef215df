//! The programs and settings that are compared.

use std::time::Duration;

/// The interval of adverts, unless a setting has another one.
pub(crate) const INTERVAL: Duration = Duration::from_millis(100);
/// The shortest interval that VRRP has.
pub(crate) const FAST_INTERVAL: Duration = Duration::from_millis(10);
/// The default interval of keepalived.
pub(crate) const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest lease that vipd accepts.
pub(crate) const SHORTEST_LEASE: Duration = Duration::from_millis(20);
/// A queue time that suits that lease in a lab.
pub(crate) const SHORT_QUEUE_TIME: Duration = Duration::from_millis(2);

/// A program with its timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    Keepalived,
    FastKeepalived,
    /// The defaults of keepalived: an advert a second, and no real-time priority. With thousands of
    /// addresses, a short interval makes them move back and forth, and the limit for real-time
    /// processes ends it in a reload.
    SlowKeepalived,
    Vrrp,
    Lease,
    ShortLease,
    /// The lease that `vipctl init` writes.
    PatientLease,
    /// Two hosts with the times that `vipctl init` writes.
    PatientPair,
}

impl Setting {
    /// The settings whose failover takes less than a second.
    pub(crate) const QUICK: [Self; 5] =
        [Self::Keepalived, Self::FastKeepalived, Self::Vrrp, Self::Lease, Self::ShortLease];
    /// The settings that outlast a pause of the holder.
    pub(crate) const PATIENT: [Self; 3] =
        [Self::SlowKeepalived, Self::PatientLease, Self::PatientPair];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Keepalived => "keepalived 100 ms",
            Self::FastKeepalived => "keepalived 10 ms",
            Self::SlowKeepalived => "keepalived 1 s",
            Self::Vrrp => "plain VRRP",
            Self::Lease => "fast lease",
            Self::ShortLease => "shortest lease",
            Self::PatientLease => "lease of 3 s",
            Self::PatientPair => "pair, 1 s",
        }
    }

    /// The setting of keepalived that this one is compared with.
    pub(crate) const fn peer(self) -> Self {
        match self {
            Self::Keepalived | Self::Vrrp | Self::Lease => Self::Keepalived,
            Self::FastKeepalived | Self::ShortLease => Self::FastKeepalived,
            Self::SlowKeepalived | Self::PatientLease | Self::PatientPair => Self::SlowKeepalived,
        }
    }

    /// The faults are spread over this time, which covers an advert or a renewal.
    pub(crate) fn period(self) -> Duration {
        if Self::PATIENT.contains(&self) { SLOW_INTERVAL } else { INTERVAL }
    }

    pub(crate) const fn hosts(self) -> usize {
        if matches!(self, Self::PatientPair) { 2 } else { 3 }
    }

    pub(crate) const fn has_lease(self) -> bool {
        matches!(self, Self::Lease | Self::ShortLease | Self::PatientLease)
    }

    pub(crate) const fn is_keepalived(self) -> bool {
        matches!(self, Self::Keepalived | Self::FastKeepalived | Self::SlowKeepalived)
    }
}

/// How much the hosts serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Size {
    pub(crate) groups: u8,
    /// The addresses of each group.
    pub(crate) addresses: u32,
}

impl Size {
    pub(crate) const ONE: Self = Self { groups: 1, addresses: 1 };

    /// The addresses of all groups.
    pub(crate) fn total(self) -> u32 {
        u32::from(self.groups) * self.addresses
    }
}
