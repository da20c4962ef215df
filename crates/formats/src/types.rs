//! Types that every layer uses: units, identifiers, times. PURE.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU8;
use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// Whether it is an IPv6 link-local address.
pub fn is_link_local(ip: impl Into<IpAddr>) -> bool {
    matches!(ip.into(), IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// Nanoseconds since boot, by the raw clock of the hardware. Negative for what happened before the
/// boot, such as the last move of a group to another host.
///
/// This clock never jumps, and no time service adjusts it. It includes the time that the host was
/// suspended, so no deadline passes unnoticed.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Instant(i64);

impl Instant {
    /// The moment of boot.
    pub const BOOT: Self = Self(0);

    /// The moment `nanos` nanoseconds after boot.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(if nanos > i64::MAX.cast_unsigned() { i64::MAX } else { nanos.cast_signed() })
    }

    /// Nanoseconds since boot; zero for a moment before it.
    pub const fn nanos(self) -> u64 {
        if self.0 < 0 { 0 } else { self.0.cast_unsigned() }
    }

    /// Time from `earlier` to `self`; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(Self(self.0.saturating_sub(earlier.0)).nanos())
    }

    /// The moment `ago` earlier.
    #[must_use]
    pub fn before(self, ago: Duration) -> Self {
        Self(self.0.saturating_sub(i64::try_from(ago.as_nanos()).unwrap_or(i64::MAX)))
    }

    /// The first multiple of `period` after this moment. Periodic work that is due then shares its
    /// wake-up with all other work of the same period, and of its multiples.
    #[must_use]
    pub fn next_multiple(self, period: Duration) -> Self {
        let period = u64::try_from(period.as_nanos()).unwrap_or(u64::MAX).max(1);
        Self::from_nanos((self.nanos() / period + 1).saturating_mul(period))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(d.as_nanos()).unwrap_or(i64::MAX)))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, d: Duration) {
        *self = *self + d;
    }
}

impl Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

/// Declares a type that is nothing but a number, and must not be mixed up with others.
macro_rules! number_type {
    ($(#[$doc:meta])* $name:ident($number:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(transparent)]
        pub struct $name(pub $number);
    };
}

/// A virtual router identifier, 1 to 255 (RFC 9568 §5.2.3).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct VrId(NonZeroU8);

impl VrId {
    /// `None` for zero, which no virtual router may have.
    pub const fn new(n: u8) -> Option<Self> {
        match NonZeroU8::new(n) {
            Some(n) => Some(Self(n)),
            None => None,
        }
    }

    /// The number on the wire.
    pub const fn get(self) -> u8 {
        self.0.get()
    }
}

impl Default for VrId {
    fn default() -> Self {
        Self(NonZeroU8::MIN)
    }
}

impl fmt::Display for VrId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A VRRP priority as it is on the wire (RFC 9568 §5.2.4).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Priority(pub u8);

impl Priority {
    /// An Active router sends this when it gives up.
    pub const RELEASE: Self = Self(0);
    /// The lowest priority of a router that takes part. Unhealthy nodes use it.
    pub const LEAST: Self = Self(1);
    /// The default of a Backup router.
    pub const DEFAULT: Self = Self(100);
    /// The owner of the addresses.
    pub const OWNER: Self = Self(255);
}

impl Default for Priority {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl fmt::Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version of the protocol.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(into = "u8", try_from = "u8")]
pub enum Version {
    /// RFC 3768, IPv4 only, whole seconds.
    V2,
    /// RFC 9568, centiseconds.
    #[default]
    V3,
}

impl From<Version> for u8 {
    fn from(v: Version) -> Self {
        match v {
            Version::V2 => 2,
            Version::V3 => 3,
        }
    }
}

impl TryFrom<u8> for Version {
    type Error = &'static str;
    fn try_from(n: u8) -> Result<Self, Self::Error> {
        match n {
            2 => Ok(Self::V2),
            3 => Ok(Self::V3),
            _ => Err("version 2 or 3"),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        u8::from(*self).fmt(f)
    }
}

/// An address family; each has a virtual router of its own (RFC 9568 §1).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// The family of `ip`.
    pub const fn of(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// The length of its addresses, in bits.
    pub const fn bits(self) -> u8 {
        match self {
            Self::V4 => 32,
            Self::V6 => 128,
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        })
    }
}

/// An advertisement interval in centiseconds, the unit of the version 3 wire (RFC 9568 §5.2.7).
///
/// Never zero. Version 3 carries up to [`Centis::MAX_V3`]; version 2 carries whole seconds up
/// to 255.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(transparent)]
pub struct Centis(u16);

impl Centis {
    /// Largest interval the 12-bit field of version 3 can carry: 40.95 s.
    pub(crate) const MAX_V3: Self = Self(0x0fff);
    /// Largest interval of version 2: 255 s (RFC 3768 §5.3.7).
    pub(crate) const MAX_V2: Self = Self(25_500);
    /// 100 ms, the interval of `vipctl init --fast`.
    pub(crate) const FAST: Self = Self(10);
    /// 1 s, the default of the RFCs.
    pub const SECOND: Self = Self(100);

    /// `None` for zero and for more than version 2 could carry.
    pub const fn new(n: u16) -> Option<Self> {
        if n == 0 || n > Self::MAX_V2.0 { None } else { Some(Self(n)) }
    }

    /// Centiseconds.
    pub const fn get(self) -> u16 {
        self.0
    }

    /// The same interval as a [`Duration`].
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0 as u64 * 10)
    }

    /// `Skew_Time` to the microsecond: `(256 - priority) * interval / 256` in version 3
    /// (RFC 9568 §6.1), of one second in version 2 (RFC 3768 §6.1).
    pub fn skew(self, version: Version, priority: Priority) -> Duration {
        let of = match version {
            Version::V2 => Duration::from_secs(1),
            Version::V3 => self.duration(),
        };
        of * (256 - u32::from(priority.0)) / 256
    }

    /// `Active_Down_Interval`: `3 * interval + skew` (RFC 9568 §6.1).
    pub fn down_interval(self, version: Version, priority: Priority) -> Duration {
        3 * self.duration() + self.skew(version, priority)
    }
}

impl fmt::Display for Centis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.duration())
    }
}

number_type! {
    /// The kernel's number of a network interface; never zero.
    IfIndex(u32)
}

impl fmt::Display for IfIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An Ethernet address.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// The broadcast address.
    pub const BROADCAST: Self = Self([0xff; 6]);
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (ix, byte) in self.0.iter().enumerate() {
            write!(f, "{}{byte:02x}", if ix == 0 { "" } else { ":" })?;
        }
        Ok(())
    }
}

number_type! {
    /// Identifies the kernel gate to which a lease is bound. It is random and made together with the
    /// gate, which outlives the daemon. So a restarted daemon that finds its gate can resume the lease.
    /// A clone of the machine makes a gate of its own, and cannot.
    GateId(u128)
}

number_type! {
    /// Identifies a run of the daemon: random bits made at its start.
    Incarnation(u128)
}

/// Identifies a group on one host for one run of vipd. A reload does not change it, and a removed
/// group keeps it until its addresses are gone.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(transparent)]
pub struct GroupId(pub u16);

impl GroupId {
    /// The id of the first group.
    pub const FIRST: Self = Self(0);
    /// The group of an address that belongs to no group. It is the highest id.
    pub const NONE: Self = Self(u16::MAX);

    /// The id of the group that is created after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Declares a type for the positions in one kind of list.
macro_rules! index_type {
    ($(#[$doc:meta])* $name:ident($number:ty)) => {
        number_type! { $(#[$doc])* $name($number) }

        impl $name {
            /// Stands for an item that is not in the list. It is the highest position.
            pub const UNKNOWN: Self = Self(<$number>::MAX);

            /// The position with this index; [`Self::UNKNOWN`] if no list is that long.
            pub fn from_index(index: usize) -> Self {
                index.try_into().map_or(Self::UNKNOWN, Self)
            }

            /// All positions in order, to be zipped with the list.
            pub fn all() -> impl Iterator<Item = Self> + Clone {
                (0..<$number>::MAX).map(Self)
            }

            /// As an index.
            pub const fn index(self) -> usize {
                self.0 as usize
            }
        }
    };
}

index_type! {
    /// The position of a group in the configuration. A reload can change it.
    FilePlace(u16)
}

index_type! {
    /// The position of an address among those that a group has or is still removing.
    AddressIx(u16)
}

index_type! {
    /// The position of a fence device among those of its node.
    DeviceIx(u16)
}

index_type! {
    /// The position of a host in the configuration: nodes in the order of the file, then witnesses.
    /// So for a node it is also the position among the nodes.
    VoterIx(u8)
}

impl VoterIx {
    /// The most voters of a cluster: a set of them has 32 bits.
    pub const MOST: usize = 32;
}

/// A set of voters.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(transparent)]
pub struct Voters(pub u32);

impl Voters {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// The first `count` voters.
    pub const fn first(count: usize) -> Self {
        if count >= VoterIx::MOST { Self(u32::MAX) } else { Self((1 << count) - 1) }
    }

    /// Whether `voter` is in the set.
    pub const fn has(self, voter: VoterIx) -> bool {
        voter.0 < 32 && self.0 & (1 << voter.0) != 0
    }

    /// The set with `voter`.
    #[must_use]
    pub const fn with(self, voter: VoterIx) -> Self {
        if voter.0 < 32 { Self(self.0 | 1 << voter.0) } else { self }
    }

    /// The set without `voter`.
    #[must_use]
    pub const fn without(self, voter: VoterIx) -> Self {
        if voter.0 < 32 { Self(self.0 & !(1 << voter.0)) } else { self }
    }

    /// The voters that are in one of the sets.
    #[must_use]
    pub const fn union(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// The voters that are in both sets.
    #[must_use]
    pub const fn intersection(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    /// How many voters are in the set.
    pub const fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The voters in the set, in order.
    pub fn iter(self) -> impl Iterator<Item = VoterIx> {
        (0..32).map(VoterIx).filter(move |v| self.has(*v))
    }
}

impl FromIterator<VoterIx> for Voters {
    fn from_iter<I: IntoIterator<Item = VoterIx>>(voters: I) -> Self {
        voters.into_iter().fold(Self::NONE, Self::with)
    }
}

number_type! {
    /// Identifies a voter by its name, also between hosts with different files: a hash of the name.
    NameId(u64)
}

impl NameId {
    /// Different names for `count` voters.
    pub fn numbered(count: usize) -> Vec<Self> {
        (0..).map(Self).take(count).collect()
    }
}

number_type! {
    /// Identifies what a vote is for, usually a list of addresses. It is a hash, so hosts with
    /// different files have the same id for the same list.
    ListId(u64)
}

impl ListId {
    /// No list.
    pub const NONE: Self = Self(0);
}

number_type! {
    /// A hash of who votes, and for how long. Two votes count together only if they have the same.
    Digest(u128)
}

/// An enum whose values are words in the configuration or in JSON.
pub trait Named: Copy {
    /// The word for this value.
    fn word(self) -> &'static str;

    /// The value with this word.
    fn from_word(word: &str) -> Option<Self>;
}

/// Implements [`Named`] from one list, so that reading and writing cannot differ.
#[macro_export]
macro_rules! named {
    ($type:ty { $($word:literal => $variant:ident $({ $($fields:tt)+ })?),+ $(,)? }) => {
        impl $crate::types::Named for $type {
            fn word(self) -> &'static str {
                match self {
                    $( Self::$variant $({ $($fields)+ })? => $word, )+
                }
            }

            fn from_word(word: &str) -> Option<Self> {
                match word {
                    $( $word => Some(Self::$variant $({ $($fields)+ })?), )+
                    _ => None,
                }
            }
        }
    };
}
pub use named;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_keeps_the_order_of_priorities_at_ten_milliseconds() {
        let one = Centis::new(1).unwrap();
        let skews: Vec<_> = (1..=254).map(|p| one.skew(Version::V3, Priority(p))).collect();
        assert!(skews.windows(2).all(|w| w[0] > w[1]));
        assert_eq!(one.skew(Version::V3, Priority(254)), Duration::from_nanos(78_125));
    }

    #[test]
    fn version_2_skews_by_a_second_whatever_the_interval() {
        let three = Centis::new(300).unwrap();
        assert_eq!(
            three.down_interval(Version::V2, Priority(156)),
            Duration::from_micros(9_390_625)
        );
        assert_eq!(
            three.down_interval(Version::V3, Priority(156)),
            Duration::from_micros(10_171_875)
        );
    }

    #[test]
    fn an_interval_is_never_zero() {
        assert_eq!(Centis::new(0), None);
        assert_eq!(Centis::new(25_501), None);
        assert_eq!(Centis::new(1).unwrap().duration(), Duration::from_millis(10));
    }
}
