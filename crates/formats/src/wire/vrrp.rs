//! VRRP adverts: RFC 9568 (version 3), RFC 3768 (version 2), RFC 2338 simple text (version 2).
//!
//! [`parse`] is the only way from bytes to an [`Advert`], [`Template::emit`] the only way back.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::types::{Centis, Family, Priority, Version, VrId};

use super::checksum::{fold, pseudo_header, sum};

/// The IP protocol number of VRRP (RFC 9568 §5.1.1.4).
pub const PROTOCOL: u8 = 112;
/// TTL and hop limit of every advert (RFC 9568 §5.1.1.3).
pub const HOPS: u8 = 255;

/// The only packet type there is (RFC 9568 §5.2.2).
const ADVERTISEMENT: u8 = 1;
/// Bytes before the addresses, the same in both versions.
const HEADER_LEN: usize = 8;
/// Authentication data after the addresses in version 2, also if there is none (RFC 3768 §5.3.10).
const AUTH_LEN: usize = 8;
/// The interval's bits in the word it shares with the Reserve nibble (RFC 9568 §5.2.6).
const INTERVAL_BITS: u16 = 0x0fff;

/// Which bytes the checksum of a version 3 IPv4 advert covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Flavour {
    /// The message only (RFC 9568 §5.2.8). Also every version 2 advert.
    Plain,
    /// The message after an IPv4 pseudo-header: keepalived's and FRR's default. Also every
    /// IPv6 advert.
    Pseudo,
}

/// The part of the IP header that matters for a received advert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Meta {
    /// Source address.
    pub src: IpAddr,
    /// Destination address.
    pub dst: IpAddr,
    /// TTL or hop limit as received.
    pub hops: u8,
}

/// What the receiver expects, from its configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Expect {
    /// The version configured for this virtual router.
    pub version: Version,
    /// The lowest accepted TTL or hop limit: 255 unless a unicast peer may be further away.
    pub min_hops: u8,
    /// The simple-text password of version 2 (RFC 2338 §5.3.6.1), NUL padded; `None` demands
    /// authentication type 0.
    pub password: Option<[u8; 8]>,
}

impl fmt::Debug for Expect {
    /// Shows that there is a password, but not which.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Expect")
            .field("version", &self.version)
            .field("min_hops", &self.min_hops)
            .field("password", &self.password.map(|_| ".."))
            .finish()
    }
}

/// A received advert that passed every check that needs no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advert<'a> {
    /// Virtual router.
    pub vrid: VrId,
    /// The sender's priority.
    pub priority: Priority,
    /// The sender's interval (`Max Advertise Interval`).
    pub interval: Centis,
    /// Which checksum verified; `Plain` if both do.
    pub flavour: Flavour,
    /// The advertised addresses, at least one.
    pub addresses: Addresses<'a>,
}

/// The addresses of an advert, as on the wire, all of one family (RFC 9568 §5.2.9).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Addresses<'a> {
    /// IPv4.
    V4(&'a [[u8; 4]]),
    /// IPv6.
    V6(&'a [[u8; 16]]),
}

impl<'a> Addresses<'a> {
    /// Cuts `list`, whose length is a multiple of an address, into addresses.
    fn of(family: Family, list: &'a [u8]) -> Self {
        match family {
            Family::V4 => Self::V4(list.as_chunks().0),
            Family::V6 => Self::V6(list.as_chunks().0),
        }
    }
}

impl<'a> Advert<'a> {
    /// The advertised addresses in the sender's order.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + Clone + 'a {
        let (v4, v6): (&[[u8; 4]], &[[u8; 16]]) = match self.addresses {
            Addresses::V4(list) => (list, &[]),
            Addresses::V6(list) => (&[], list),
        };
        v4.iter().copied().map(IpAddr::from).chain(v6.iter().copied().map(IpAddr::from))
    }

    /// How many addresses are advertised.
    pub fn count(&self) -> usize {
        match self.addresses {
            Addresses::V4(list) => list.len(),
            Addresses::V6(list) => list.len(),
        }
    }

    /// Whether the advertised addresses are `configured`, which has no duplicates, in any order
    /// (RFC 9568 §7.1 lets a receiver check; the same order is only recommended).
    pub fn same_addresses(&self, configured: &[IpAddr]) -> bool {
        self.addresses().eq(configured.iter().copied())
            || self.count() == configured.len()
                && configured.iter().all(|ip| self.addresses().any(|heard| heard == *ip))
    }

    /// Whether the first address is an IPv6 link-local one, as RFC 9568 §5.2.9 demands of IPv6.
    pub fn first_is_link_local(&self) -> bool {
        match self.addresses {
            Addresses::V4(_) => false,
            Addresses::V6(list) => {
                list.first().is_some_and(|ip| Ipv6Addr::from(*ip).is_unicast_link_local())
            }
        }
    }
}

/// Why a received payload is not a valid advert, in the order of the checks of RFC 9568 §7.1. Each
/// reason has a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// It came through more routers than allowed (RFC 9568 §5.1.1.3).
    #[error("TTL {got}, expected at least {expected}: not from this link")]
    Hops {
        /// As received.
        got: u8,
        /// The fewest accepted.
        expected: u8,
    },
    /// The version differs from the configured one, or is 2 over IPv6, which does not exist.
    #[error("version {got}, expected {expected}")]
    Version {
        /// The version heard.
        got: u8,
        /// The version configured, or 3 over IPv6.
        expected: Version,
    },
    /// Not an advertisement (RFC 9568 §5.2.2).
    #[error("packet type {got}, expected 1 (advertisement)")]
    Type {
        /// As received.
        got: u8,
    },
    /// It is shorter than its address count implies.
    #[error("{got} bytes, expected at least {expected}")]
    Length {
        /// Bytes received.
        got: usize,
        /// Bytes the header implies.
        expected: usize,
    },
    /// It is damaged, or has a checksum that this version and family do not use (RFC 9568 §5.2.8).
    #[error("checksum {got:#06x}, expected {expected:#06x}")]
    Checksum {
        /// As received.
        got: u16,
        /// As the RFC demands: with a pseudo-header in IPv6, without in IPv4.
        expected: u16,
    },
    /// No virtual router has number 0 (RFC 9568 §5.2.3).
    #[error("VRID 0, expected 1 to 255")]
    VrId,
    /// An advert without an address (RFC 9568 §5.2.5, erratum 8299).
    #[error("0 addresses, expected at least 1")]
    Count,
    /// With an interval of zero the Active router would time out at once (RFC 9568 §5.2.7, erratum
    /// 8301).
    #[error("interval 0, expected at least 1")]
    Interval,
    /// The authentication type differs from the configured one (RFC 3768 §7.1, RFC 2338 §7.1).
    #[error("authentication type {got}, expected {expected}")]
    AuthType {
        /// As received.
        got: u8,
        /// 0, or 1 where a password is configured.
        expected: u8,
    },
    /// The password differs from the configured one (RFC 2338 §7.1); neither is shown.
    #[error("wrong password, expected the configured one")]
    Auth,
}

impl ParseError {
    /// The counters' names in the style of RFC 8347, in the order of the checks.
    pub const ALL_NAMES: [&'static str; 10] = [
        "ip-ttl-errors",
        "version-errors",
        "invalid-type-errors",
        "packet-length-errors",
        "checksum-errors",
        "vrid-errors",
        "address-count-errors",
        "interval-errors",
        "auth-type-errors",
        "auth-errors",
    ];

    /// The index of its counter in an array beside [`ParseError::ALL_NAMES`].
    pub const fn index(self) -> usize {
        match self {
            Self::Hops { .. } => 0,
            Self::Version { .. } => 1,
            Self::Type { .. } => 2,
            Self::Length { .. } => 3,
            Self::Checksum { .. } => 4,
            Self::VrId => 5,
            Self::Count => 6,
            Self::Interval => 7,
            Self::AuthType { .. } => 8,
            Self::Auth => 9,
        }
    }

    /// Its counter's name.
    pub const fn name(self) -> &'static str {
        Self::ALL_NAMES[self.index()]
    }
}

/// Reads an advert from an IP payload.
///
/// Further bytes after the addresses are ignored, because short frames are padded.
///
/// # Errors
/// The first failed check, in the order of RFC 9568 §7.1.
pub fn parse<'a>(meta: &Meta, expect: &Expect, bytes: &'a [u8]) -> Result<Advert<'a>, ParseError> {
    if meta.hops < expect.min_hops {
        return Err(ParseError::Hops { got: meta.hops, expected: expect.min_hops });
    }
    let got = bytes.len();
    let family = Family::of(meta.src);
    let first = *bytes.first().ok_or(ParseError::Length { got, expected: HEADER_LEN })?;
    check_version(first >> 4, expect.version, family)?;
    if first & 0x0f != ADVERTISEMENT {
        return Err(ParseError::Type { got: first & 0x0f });
    }
    let &[_, vrid, priority, count, high, low, sum_high, sum_low, ..] = bytes else {
        return Err(ParseError::Length { got, expected: HEADER_LEN });
    };
    let list_end = HEADER_LEN + usize::from(count) * address_len(family);
    let expected = list_end + auth_len(expect.version);
    let (Some(message), Some(list)) = (bytes.get(..expected), bytes.get(HEADER_LEN..list_end))
    else {
        return Err(ParseError::Length { got, expected });
    };
    let carried = u16::from_be_bytes([sum_high, sum_low]);
    let flavour = verify(meta, expect.version, carried, message)?;
    let vrid = VrId::new(vrid).ok_or(ParseError::VrId)?;
    if count == 0 {
        return Err(ParseError::Count);
    }
    let interval = match expect.version {
        Version::V2 => u16::from(low) * 100,
        Version::V3 => u16::from_be_bytes([high, low]) & INTERVAL_BITS,
    };
    let interval = Centis::new(interval).ok_or(ParseError::Interval)?;
    if expect.version == Version::V2 {
        authenticate(expect.password, high, message.get(list_end..).unwrap_or_default())?;
    }
    let addresses = Addresses::of(family, list);
    Ok(Advert { vrid, priority: Priority(priority), interval, flavour, addresses })
}

/// The virtual router of a payload that was not checked yet; `None` if it has none.
pub fn peek_vrid(bytes: &[u8]) -> Option<VrId> {
    VrId::new(*bytes.get(1)?)
}

fn check_version(got: u8, expected: Version, family: Family) -> Result<(), ParseError> {
    if got != u8::from(expected) {
        return Err(ParseError::Version { got, expected });
    }
    match (expected, family) {
        (Version::V2, Family::V6) => Err(ParseError::Version { got, expected: Version::V3 }),
        (Version::V2 | Version::V3, Family::V4) | (Version::V3, Family::V6) => Ok(()),
    }
}

fn verify(
    meta: &Meta,
    version: Version,
    carried: u16,
    message: &[u8],
) -> Result<Flavour, ParseError> {
    let plain = sum(message);
    let pseudo = plain + pseudo_header(meta.src, meta.dst, PROTOCOL, message.len());
    let family = Family::of(meta.src);
    if family == Family::V4 && fold(plain) == 0xffff {
        return Ok(Flavour::Plain);
    }
    if version == Version::V3 && fold(pseudo) == 0xffff {
        return Ok(Flavour::Pseudo);
    }
    let standard = match family {
        Family::V4 => plain,
        Family::V6 => pseudo,
    };
    Err(ParseError::Checksum { got: carried, expected: !fold(standard - u32::from(carried)) })
}

/// Checks the authentication type and the password, in constant time.
fn authenticate(password: Option<[u8; 8]>, got: u8, data: &[u8]) -> Result<(), ParseError> {
    let expected = u8::from(password.is_some());
    if got != expected {
        return Err(ParseError::AuthType { got, expected });
    }
    let differs = |own: [u8; 8]| own.iter().zip(data).fold(0, |diff, (a, b)| diff | (a ^ b)) != 0;
    if password.is_some_and(differs) { Err(ParseError::Auth) } else { Ok(()) }
}

const fn address_len(family: Family) -> usize {
    match family {
        Family::V4 => 4,
        Family::V6 => 16,
    }
}

const fn auth_len(version: Version) -> usize {
    match version {
        Version::V2 => AUTH_LEN,
        Version::V3 => 0,
    }
}

/// Why no advert can express the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// An advert carries at least one address (RFC 9568 §5.2.5).
    #[error("0 addresses, expected at least 1")]
    Empty,
    /// The count has eight bits (RFC 9568 §5.2.5).
    #[error("{got} addresses, expected at most 255")]
    TooMany {
        /// How many were given.
        got: usize,
    },
    /// The families are separate virtual routers (RFC 9568 §5.2.9).
    #[error("{got} among addresses of {expected}")]
    MixedFamilies {
        /// The first address of another family.
        got: IpAddr,
        /// The family of the first address.
        expected: Family,
    },
    /// Version 2 is IPv4 only.
    #[error("version 2 with IPv6 addresses, expected version 3")]
    Version2WithIpv6,
    /// More than 12 bits in version 3 (RFC 9568 §5.2.7), no whole seconds in version 2
    /// (RFC 3768 §5.3.7).
    #[error("interval {got} does not fit an advert of version {version}")]
    Interval {
        /// As given.
        got: Centis,
        /// The version that cannot carry it.
        version: Version,
    },
    /// Version 3 has no authentication (RFC 9568 §9).
    #[error("a password with version 3, expected none")]
    PasswordInVersion3,
}

/// The adverts of one election without their priority and checksum, so that sending one is a copy.
#[derive(Clone, PartialEq, Eq)]
pub struct Template {
    version: Version,
    family: Family,
    vrid: VrId,
    count: u8,
    /// The two bytes between count and checksum.
    timing: [u8; 2],
    /// Addresses, then the authentication data of version 2.
    tail: Box<[u8]>,
    /// The sum of all bytes with priority and checksum zero.
    sum: u32,
}

impl fmt::Debug for Template {
    /// Leaves out the bytes, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Template")
            .field("version", &self.version)
            .field("family", &self.family)
            .field("vrid", &self.vrid)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

impl Template {
    /// An advert of `addresses` in the order given; in IPv6 the link-local one belongs first
    /// (RFC 9568 §5.2.9). A password makes it one of authentication type 1 (RFC 2338 §5.3.6.1).
    ///
    /// # Errors
    /// If the version cannot express it, or the addresses are none, too many or of both families.
    pub fn new(
        version: Version,
        vrid: VrId,
        interval: Centis,
        addresses: &[IpAddr],
        password: Option<[u8; 8]>,
    ) -> Result<Self, TemplateError> {
        let family = addresses.first().copied().map(Family::of).ok_or(TemplateError::Empty)?;
        let count = u8::try_from(addresses.len())
            .map_err(|_| TemplateError::TooMany { got: addresses.len() })?;
        if let Some(got) = addresses.iter().copied().find(|ip| Family::of(*ip) != family) {
            return Err(TemplateError::MixedFamilies { got, expected: family });
        }
        let timing = timing(version, family, interval, password)?;
        let mut tail = Vec::new();
        for ip in addresses {
            match ip {
                IpAddr::V4(ip) => tail.extend(ip.octets()),
                IpAddr::V6(ip) => tail.extend(ip.octets()),
            }
        }
        if version == Version::V2 {
            tail.extend(password.unwrap_or_default());
        }
        let mut template =
            Self { version, family, vrid, count, timing, tail: tail.into_boxed_slice(), sum: 0 };
        template.sum = sum(&template.header(Priority(0), 0)) + sum(&template.tail);
        Ok(template)
    }

    /// Appends one advert to `buf`. This allocates nothing if `buf` has room for [`Template::len`]
    /// bytes.
    ///
    /// `src` and `dst` are those of the IP header, and of the template's family. `flavour` only
    /// matters for version 3 over IPv4; the other combinations have one form each.
    pub fn emit(
        &self,
        priority: Priority,
        flavour: Flavour,
        src: IpAddr,
        dst: IpAddr,
        buf: &mut Vec<u8>,
    ) {
        let flavour = match (self.version, self.family) {
            (Version::V2, _) => Flavour::Plain,
            (Version::V3, Family::V4) => flavour,
            (Version::V3, Family::V6) => Flavour::Pseudo,
        };
        let plain = self.sum + (u32::from(priority.0) << 8);
        let sum = match flavour {
            Flavour::Plain => plain,
            Flavour::Pseudo => plain + pseudo_header(src, dst, PROTOCOL, self.len()),
        };
        buf.extend_from_slice(&self.header(priority, !fold(sum)));
        buf.extend_from_slice(&self.tail);
    }

    /// Bytes of an advert without its IP header; never zero.
    #[expect(clippy::len_without_is_empty, reason = "an advert is never empty")]
    pub fn len(&self) -> usize {
        HEADER_LEN + self.tail.len()
    }

    /// The address family, which decides the IP header.
    pub fn family(&self) -> Family {
        self.family
    }

    fn header(&self, priority: Priority, checksum: u16) -> [u8; HEADER_LEN] {
        let first = u8::from(self.version) << 4 | ADVERTISEMENT;
        let ([a, b], [c, d]) = (self.timing, checksum.to_be_bytes());
        [first, self.vrid.get(), priority.0, self.count, a, b, c, d]
    }
}

/// The two bytes between count and checksum: reserve and interval in version 3 (RFC 9568 §5.2.7),
/// authentication type and interval in version 2 (RFC 3768 §5.3.6).
fn timing(
    version: Version,
    family: Family,
    interval: Centis,
    password: Option<[u8; 8]>,
) -> Result<[u8; 2], TemplateError> {
    let unfit = TemplateError::Interval { got: interval, version };
    match (version, family) {
        (Version::V2, Family::V6) => Err(TemplateError::Version2WithIpv6),
        (Version::V2, Family::V4) if !interval.get().is_multiple_of(100) => Err(unfit),
        (Version::V2, Family::V4) => {
            let seconds = u8::try_from(interval.get() / 100).map_err(|_| unfit)?;
            Ok([u8::from(password.is_some()), seconds])
        }
        (Version::V3, _) if password.is_some() => Err(TemplateError::PasswordInVersion3),
        (Version::V3, _) if interval > Centis::MAX_V3 => Err(unfit),
        (Version::V3, _) => Ok(interval.get().to_be_bytes()),
    }
}

/// The most addresses that an advert can carry in a packet of `mtu` bytes, at most 255.
///
/// In IPv4 this leaves room for the authentication data of version 2.
pub fn max_addresses(family: Family, mtu: u32) -> u8 {
    let overhead = match family {
        Family::V4 => 20 + HEADER_LEN + AUTH_LEN,
        Family::V6 => 40 + HEADER_LEN,
    };
    let room = usize::try_from(mtu).unwrap_or(usize::MAX).saturating_sub(overhead);
    u8::try_from(room / address_len(family)).unwrap_or(u8::MAX)
}

/// 224.0.0.18 (RFC 9568 §5.1.1.2).
pub const MULTICAST_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);

/// `ff02::12` (RFC 9568 §5.1.2.2).
pub const MULTICAST_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    const SRC: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 11));
    const DST: IpAddr = IpAddr::V4(Ipv4Addr::new(224, 0, 0, 18));
    const SRC6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1));
    const DST6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12));
    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));
    const VIP6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100));
    const PASSWORD: [u8; 8] = *b"vipd1234";

    fn meta(src: IpAddr) -> Meta {
        Meta { src, dst: if src == SRC6 { DST6 } else { DST }, hops: HOPS }
    }

    fn expect(version: Version, password: Option<[u8; 8]>) -> Expect {
        Expect { version, min_hops: HOPS, password }
    }

    fn emitted(template: &Template, flavour: Flavour) -> Vec<u8> {
        let mut buf = Vec::new();
        let (src, dst) = match template.family() {
            Family::V4 => (SRC, DST),
            Family::V6 => (SRC6, DST6),
        };
        template.emit(Priority(200), flavour, src, dst, &mut buf);
        buf
    }

    fn template(version: Version, ips: &[IpAddr], password: Option<[u8; 8]>) -> Template {
        let (vrid, interval) = (VrId::new(7).unwrap(), Centis::new(100).unwrap());
        Template::new(version, vrid, interval, ips, password).unwrap()
    }

    /// Corrects the checksum after a change of `b`, up to `end`.
    fn resum(b: &mut [u8], end: usize, pseudo: u32) {
        b[6..8].fill(0);
        let checksum = !fold(sum(&b[..end]) + pseudo);
        b[6..8].copy_from_slice(&checksum.to_be_bytes());
    }

    type Break = fn(&mut Meta, &mut Vec<u8>);
    type Row = (&'static str, Break, Result<(), ParseError>);

    /// Each row breaks one thing in a good packet and names the expected error.
    fn check(good: &[u8], meta: Meta, expect: &Expect, rows: &[Row]) {
        assert!(parse(&meta, expect, good).is_ok());
        for (name, break_it, want) in rows {
            let (mut meta, mut bytes) = (meta, good.to_vec());
            break_it(&mut meta, &mut bytes);
            assert_eq!(parse(&meta, expect, &bytes).map(|_| ()), *want, "{name}");
        }
    }

    #[test]
    fn every_receive_check_of_version_3_rejects() {
        use ParseError as E;
        let rows: &[Row] = &[
            ("routed", |m, _| m.hops = 254, Err(E::Hops { got: 254, expected: 255 })),
            ("empty", |_, b| b.clear(), Err(E::Length { got: 0, expected: 8 })),
            ("version 2", |_, b| b[0] = 0x21, Err(E::Version { got: 2, expected: Version::V3 })),
            ("version 4", |_, b| b[0] = 0x41, Err(E::Version { got: 4, expected: Version::V3 })),
            ("type 2", |_, b| b[0] = 0x32, Err(E::Type { got: 2 })),
            ("type 0", |_, b| b[0] = 0x30, Err(E::Type { got: 0 })),
            ("no header", |_, b| b.truncate(7), Err(E::Length { got: 7, expected: 8 })),
            ("no address", |_, b| b.truncate(11), Err(E::Length { got: 11, expected: 12 })),
            ("count 2", |_, b| b[3] = 2, Err(E::Length { got: 12, expected: 16 })),
            ("checksum", |_, b| b[7] ^= 1, Err(E::Checksum { got: 0x442f, expected: 0x442e })),
            (
                "VRID 0",
                |_, b| {
                    b[1] = 0;
                    resum(b, 12, 0);
                },
                Err(E::VrId),
            ),
            (
                "count 0",
                |_, b| {
                    b[3] = 0;
                    resum(b, 8, 0);
                },
                Err(E::Count),
            ),
            (
                "interval 0, reserve set",
                |_, b| {
                    b[4..6].copy_from_slice(&[0xf0, 0]);
                    resum(b, 12, 0);
                },
                Err(E::Interval),
            ),
            ("padded", |_, b| b.extend([0xee; 28]), Ok(())),
            (
                "reserve nibble",
                |_, b| {
                    b[4] |= 0xf0;
                    resum(b, 12, 0);
                },
                Ok(()),
            ),
        ];
        let good = emitted(&template(Version::V3, &[VIP], None), Flavour::Plain);
        check(&good, meta(SRC), &expect(Version::V3, None), rows);
    }

    #[test]
    fn every_receive_check_of_version_2_rejects() {
        use ParseError as E;
        let rows: &[Row] = &[
            ("version 3", |_, b| b[0] = 0x31, Err(E::Version { got: 3, expected: Version::V2 })),
            ("over IPv6", |m, _| m.src = SRC6, Err(E::Version { got: 2, expected: Version::V3 })),
            ("no auth data", |_, b| b.truncate(12), Err(E::Length { got: 12, expected: 20 })),
            ("auth data cut", |_, b| b.truncate(19), Err(E::Length { got: 19, expected: 20 })),
            (
                "pseudo-header",
                |_, b| resum(b, 20, pseudo_header(SRC, DST, PROTOCOL, 20)),
                Err(E::Checksum { got: 0x65ba, expected: 0x085d }),
            ),
            (
                "interval 0",
                |_, b| {
                    b[5] = 0;
                    resum(b, 20, 0);
                },
                Err(E::Interval),
            ),
            (
                "no authentication",
                |_, b| {
                    b[4] = 0;
                    resum(b, 20, 0);
                },
                Err(E::AuthType { got: 0, expected: 1 }),
            ),
            (
                "AH",
                |_, b| {
                    b[4] = 2;
                    resum(b, 20, 0);
                },
                Err(E::AuthType { got: 2, expected: 1 }),
            ),
            (
                "first byte of the password",
                |_, b| {
                    b[12] ^= 0x80;
                    resum(b, 20, 0);
                },
                Err(E::Auth),
            ),
            (
                "last byte of the password",
                |_, b| {
                    b[19] ^= 1;
                    resum(b, 20, 0);
                },
                Err(E::Auth),
            ),
            ("padded", |_, b| b.extend([0xee; 6]), Ok(())),
        ];
        let good = emitted(&template(Version::V2, &[VIP], Some(PASSWORD)), Flavour::Pseudo);
        check(&good, meta(SRC), &expect(Version::V2, Some(PASSWORD)), rows);
        assert_eq!(
            parse(&meta(SRC), &expect(Version::V2, None), &good),
            Err(E::AuthType { got: 1, expected: 0 })
        );
    }

    #[test]
    fn every_receive_check_of_ipv6_rejects() {
        use ParseError as E;
        let rows: &[Row] = &[
            ("version 2", |_, b| b[0] = 0x21, Err(E::Version { got: 2, expected: Version::V3 })),
            ("half an address", |_, b| b.truncate(32), Err(E::Length { got: 32, expected: 40 })),
            (
                "no pseudo-header",
                |_, b| resum(b, 40, 0),
                Err(E::Checksum { got: 0x7850, expected: 0x7a21 }),
            ),
            (
                "another destination",
                |m, _| m.dst = SRC6,
                Err(E::Checksum { got: 0x7a21, expected: 0x7ab4 }),
            ),
            ("padded", |_, b| b.push(0), Ok(())),
        ];
        let ips = [Ipv6Addr::new(0xfe80, 0, 0, 0, 0x0200, 0x5eff, 0xfe00, 0x0207).into(), VIP6];
        let good = emitted(&template(Version::V3, &ips, None), Flavour::Plain);
        check(&good, meta(SRC6), &expect(Version::V3, None), rows);
    }

    #[test]
    fn version_2_over_ipv6_is_a_version_error() {
        let bytes = emitted(&template(Version::V2, &[VIP], None), Flavour::Plain);
        assert_eq!(
            parse(&meta(SRC6), &expect(Version::V2, None), &bytes),
            Err(ParseError::Version { got: 2, expected: Version::V3 })
        );
    }

    #[test]
    fn a_peer_may_be_allowed_to_be_further_away() {
        let bytes = emitted(&template(Version::V3, &[VIP], None), Flavour::Plain);
        let expect = Expect { min_hops: 250, ..expect(Version::V3, None) };
        let hops = |hops| parse(&Meta { hops, ..meta(SRC) }, &expect, &bytes).is_ok();
        assert!(hops(255) && hops(250) && !hops(249));
    }

    #[test]
    fn both_checksums_of_version_3_verify_and_are_told_apart() {
        for flavour in [Flavour::Plain, Flavour::Pseudo] {
            let bytes = emitted(&template(Version::V3, &[VIP], None), flavour);
            let advert = parse(&meta(SRC), &expect(Version::V3, None), &bytes).unwrap();
            assert_eq!(advert.flavour, flavour);
        }
    }

    #[test]
    fn a_list_is_compared_as_a_set() {
        let others = [VIP, SRC, DST];
        let bytes = emitted(&template(Version::V3, &others, None), Flavour::Plain);
        let advert = parse(&meta(SRC), &expect(Version::V3, None), &bytes).unwrap();
        assert!(advert.addresses().eq(others));
        assert!(advert.same_addresses(&others));
        assert!(advert.same_addresses(&[DST, VIP, SRC]));
        assert!(!advert.same_addresses(&[DST, VIP]), "one address is missing");
        assert!(!advert.same_addresses(&[DST, VIP, SRC, SRC6]), "one address too many");
        assert!(!advert.same_addresses(&[DST, VIP, SRC6]), "one address differs");
        assert!(!advert.first_is_link_local());
    }

    #[test]
    fn the_link_local_address_is_told_by_its_place() {
        let local = IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0x0200, 0x5eff, 0xfe00, 0x0207));
        assert_eq!(local.to_string(), "fe80::200:5eff:fe00:207");
        for (ips, first) in [([local, VIP6], true), ([VIP6, local], false)] {
            let bytes = emitted(&template(Version::V3, &ips, None), Flavour::Plain);
            let advert = parse(&meta(SRC6), &expect(Version::V3, None), &bytes).unwrap();
            assert_eq!(advert.first_is_link_local(), first);
        }
    }

    #[test]
    fn a_template_refuses_what_no_advert_can_say() {
        type Row<'a> = (&'a str, Version, u16, &'a [IpAddr], Option<[u8; 8]>, Option<E>);
        use TemplateError as E;
        use Version::{V2, V3};
        let many = [VIP; 256];
        let rows: &[Row<'_>] = &[
            ("all", V3, 4095, &many[..255], None, None),
            ("longest", V2, 25_500, &many[..255], Some(PASSWORD), None),
            ("none", V3, 100, &[], None, Some(E::Empty)),
            ("too many", V3, 100, &many, None, Some(E::TooMany { got: 256 })),
            (
                "mixed",
                V3,
                100,
                &[VIP, VIP6],
                None,
                Some(E::MixedFamilies { got: VIP6, expected: Family::V4 }),
            ),
            ("v2 with IPv6", V2, 100, &[VIP6], None, Some(E::Version2WithIpv6)),
            (
                "too long",
                V3,
                4096,
                &[VIP],
                None,
                Some(E::Interval { got: Centis::new(4096).unwrap(), version: V3 }),
            ),
            (
                "half a second",
                V2,
                150,
                &[VIP],
                None,
                Some(E::Interval { got: Centis::new(150).unwrap(), version: V2 }),
            ),
            ("password", V3, 100, &[VIP], Some(PASSWORD), Some(E::PasswordInVersion3)),
        ];
        for (name, version, interval, ips, password, want) in rows {
            let (vrid, interval) = (VrId::new(1).unwrap(), Centis::new(*interval).unwrap());
            let made = Template::new(*version, vrid, interval, ips, *password);
            assert_eq!(made.err(), *want, "{name}");
        }
    }

    #[test]
    fn an_advert_fits_the_mtu() {
        let rows = [
            (Family::V4, 0, 0),
            (Family::V4, 39, 0),
            (Family::V4, 40, 1),
            (Family::V4, 576, 135),
            (Family::V4, 1500, 255),
            (Family::V6, 63, 0),
            (Family::V6, 64, 1),
            (Family::V6, 1280, 77),
            (Family::V6, 1500, 90),
            (Family::V6, 9000, 255),
            (Family::V6, u32::MAX, 255),
        ];
        for (family, mtu, want) in rows {
            assert_eq!(max_addresses(family, mtu), want, "{family} {mtu}");
        }
    }

    #[test]
    fn every_error_has_a_counter_of_its_own_and_says_what_came() {
        use ParseError as E;
        let all = [
            E::Hops { got: 1, expected: 255 },
            E::Version { got: 2, expected: Version::V3 },
            E::Type { got: 2 },
            E::Length { got: 7, expected: 8 },
            E::Checksum { got: 0xab, expected: 0xcdef },
            E::VrId,
            E::Count,
            E::Interval,
            E::AuthType { got: 2, expected: 1 },
            E::Auth,
        ];
        assert!(all.iter().map(|e| e.index()).eq(0..E::ALL_NAMES.len()));
        assert!(all.iter().all(|e| e.to_string().contains("expected")));
        assert_eq!(all[2].to_string(), "packet type 2, expected 1 (advertisement)");
        assert_eq!(all[4].to_string(), "checksum 0x00ab, expected 0xcdef");
        assert_eq!(all[9].name(), "auth-errors");
    }

    #[test]
    fn no_password_is_shown() {
        let template = template(Version::V2, &[VIP], Some([b'x'; 8]));
        let shown = format!("{template:?}{:?}", expect(Version::V2, Some([b'x'; 8])));
        assert!(!shown.contains("120") && !shown.contains("xx"), "{shown}");
    }

    fn version_and_password() -> impl Strategy<Value = (Version, Option<[u8; 8]>)> {
        prop_oneof![
            Just((Version::V3, None)),
            any::<Option<[u8; 8]>>().prop_map(|p| (Version::V2, p))
        ]
    }

    fn addresses() -> impl Strategy<Value = Vec<IpAddr>> {
        let v4 = any::<[u8; 4]>().prop_map(IpAddr::from);
        let v6 = any::<[u8; 16]>().prop_map(IpAddr::from);
        prop_oneof![
            prop::collection::vec(v4, 1..=255),
            prop::collection::vec(v6, 1..=255),
            prop::collection::vec(any::<[u8; 4]>().prop_map(IpAddr::from), 1..=3),
        ]
    }

    proptest! {
        #[test]
        fn nothing_makes_it_panic(
            v4: bool, hops: u8, (version, password) in version_and_password(),
            mut bytes in prop::collection::vec(any::<u8>(), 0..600), sane: bool,
        ) {
            if let (true, [first, ..]) = (sane, &mut bytes[..]) {
                *first = u8::from(version) << 4 | ADVERTISEMENT;
            }
            let meta = Meta { hops, ..meta(if v4 { SRC } else { SRC6 }) };
            let expect = Expect { min_hops: 128, ..expect(version, password) };
            if let Err(ParseError::Checksum { expected, .. }) = parse(&meta, &expect, &bytes) {
                bytes[6..8].copy_from_slice(&expected.to_be_bytes());
                let again = parse(&meta, &expect, &bytes);
                prop_assert!(!matches!(again, Err(ParseError::Checksum { .. })), "{again:?}");
            }
            let _ = peek_vrid(&bytes);
        }

        #[test]
        fn what_is_emitted_is_what_is_parsed(
            (version, password) in version_and_password(), ips in addresses(), vrid in 1u8..,
            priority: u8, interval in 1u16..=255, pseudo: bool, src: [u8; 4],
            padding in prop::collection::vec(any::<u8>(), 0..40), flip: prop::sample::Index,
        ) {
            let v4 = ips[0].is_ipv4();
            let version = if v4 { version } else { Version::V3 };
            let password = password.filter(|_| version == Version::V2);
            let centis = if version == Version::V2 { interval * 100 } else { interval * 16 };
            let (vrid, interval) = (VrId::new(vrid).unwrap(), Centis::new(centis).unwrap());
            let template = Template::new(version, vrid, interval, &ips, password).unwrap();
            let meta = meta(if v4 { src.into() } else { SRC6 });
            let asked = if pseudo { Flavour::Pseudo } else { Flavour::Plain };
            let mut buf = Vec::new();
            template.emit(Priority(priority), asked, meta.src, meta.dst, &mut buf);
            prop_assert_eq!(buf.len(), template.len());
            prop_assert_eq!(peek_vrid(&buf), Some(vrid));
            buf.extend(&padding);
            let expect = expect(version, password);
            let advert = parse(&meta, &expect, &buf).unwrap();
            prop_assert_eq!((advert.vrid, advert.priority), (vrid, Priority(priority)));
            prop_assert_eq!(advert.interval, interval);
            prop_assert_eq!(advert.count(), ips.len());
            prop_assert!(advert.addresses().eq(ips.iter().copied()));
            prop_assert!(advert.same_addresses(&ips));
            let flavour = advert.flavour;

            // A lower count can leave a message with a right checksum by chance. A flipped bit can
            // turn one checksum into the other if the sum of the pseudo-header is a power of two.
            // No other flip is accepted.
            let bit = flip.index(template.len() * 8);
            prop_assume!(bit / 8 != 3);
            buf[bit / 8] ^= 1 << (bit % 8);
            let flipped = parse(&meta, &expect, &buf);
            prop_assert!(flipped.is_err() || flipped.unwrap().flavour != flavour);
        }
    }
}
