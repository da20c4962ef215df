//! The format of a datagram (header, body, tag), and the body of a handshake.
//!
//! ```text
//! magic 2, version 1, kind 1, key id 4, cluster 8, from 8, to 8, session 4, counter 8,
//! body, tag 16 over everything before it
//! ```

use super::Dropped;
use super::keys::{KeyId, Keyring, Nonce, Seal, TAG};
use crate::types::{Incarnation, NameId, VoterIx};

/// The longest datagram, in bytes. With the headers of IPv6 and UDP it fits into the 1280 bytes
/// that every IPv6 link carries, with some room for tunnels.
pub const MAX_DATAGRAM: usize = 1200;

/// Bytes before the body.
pub(super) const HEADER: usize = 44;
/// The most bytes a body can have.
pub(super) const ROOM: usize = MAX_DATAGRAM - HEADER - TAG;

const MAGIC: [u8; 2] = [0xb1, 0x7d];
/// Rises with every change that earlier versions cannot read.
const VERSION: u8 = 2;

/// The kind of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Starts a handshake with a challenge.
    Hello = 1,
    /// Answers a challenge.
    Answer = 2,
    /// Empty: confirms a session.
    Ready = 3,
    /// A message in a session.
    Data = 4,
    /// A list of client connections in a session.
    Connections = 5,
    /// A message about the record in a session.
    Record = 6,
    /// The version of the sender, in a session.
    Build = 7,
}

/// The header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// `None` for an unknown kind.
    pub(super) kind: Option<Kind>,
    pub(super) key: KeyId,
    pub(super) cluster: [u8; 8],
    pub(super) from: NameId,
    pub(super) to: NameId,
    /// The session; zero in a handshake.
    pub(super) session: u32,
    /// Rises with every datagram of a session, and with every handshake.
    pub(super) counter: u64,
}

impl Header {
    /// The header of `datagram`; `None` if this is another protocol.
    pub(super) fn read(datagram: &[u8]) -> Option<Self> {
        if !(HEADER + TAG..=MAX_DATAGRAM).contains(&datagram.len()) {
            return None;
        }
        let (magic, rest) = datagram.split_first_chunk()?;
        let ([version, kind], rest) = rest.split_first_chunk()?;
        if (*magic, *version) != (MAGIC, VERSION) {
            return None;
        }
        let kind = match kind {
            1 => Some(Kind::Hello),
            2 => Some(Kind::Answer),
            3 => Some(Kind::Ready),
            4 => Some(Kind::Data),
            5 => Some(Kind::Connections),
            6 => Some(Kind::Record),
            7 => Some(Kind::Build),
            _ => None,
        };
        let (key, rest) = rest.split_first_chunk()?;
        let (cluster, rest) = rest.split_first_chunk()?;
        let (from, rest) = rest.split_first_chunk()?;
        let (to, rest) = rest.split_first_chunk()?;
        let (session, rest) = rest.split_first_chunk()?;
        let (counter, _) = rest.split_first_chunk()?;
        Some(Self {
            kind,
            key: KeyId(u32::from_be_bytes(*key)),
            cluster: *cluster,
            from: NameId(u64::from_be_bytes(*from)),
            to: NameId(u64::from_be_bytes(*to)),
            session: u32::from_be_bytes(*session),
            counter: u64::from_be_bytes(*counter),
        })
    }

    /// Appends the header to `out`.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(MAGIC);
        out.extend([VERSION, self.kind.map_or(0, |kind| kind as u8)]);
        out.extend(self.key.0.to_be_bytes());
        out.extend(self.cluster);
        out.extend(self.from.0.to_be_bytes());
        out.extend(self.to.0.to_be_bytes());
        out.extend(self.session.to_be_bytes());
        out.extend(self.counter.to_be_bytes());
    }
}

/// Why a datagram without a valid header is dropped.
pub(super) fn unreadable(datagram: &[u8]) -> Dropped {
    match datagram.strip_prefix(&MAGIC) {
        Some([version, ..]) if *version != VERSION => Dropped::OtherVersion,
        _ => Dropped::NotOurs,
    }
}

/// Appends the tag to the datagram that begins at `start`.
pub(super) fn close(seal: &Seal, start: usize, out: &mut Vec<u8>) {
    let tag = seal.tag(out.get(start..).unwrap_or_default());
    out.extend(tag);
}

/// The body, if the tag is right.
pub(super) fn body<'a>(seal: &Seal, datagram: &'a [u8]) -> Option<&'a [u8]> {
    let (text, tag) = datagram.split_last_chunk()?;
    if seal.is_tag(text, tag) { text.get(HEADER..) } else { None }
}

/// The body of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Handshake {
    /// The sender's run.
    pub(super) run: Incarnation,
    /// The sender's challenge.
    pub(super) nonce: Nonce,
    /// The voters of the sender's file. Its messages refer to them by their position.
    pub(super) names: Vec<NameId>,
    /// The sender's keys, newest first.
    pub(super) keys: Vec<KeyId>,
    /// In an answer: the challenge that it answers.
    pub(super) echo: Option<Echo>,
}

/// The challenge that an answer returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Echo {
    /// The run of the receiver.
    pub(super) run: Incarnation,
    /// The receiver's challenge.
    pub(super) nonce: Nonce,
    /// The sender has the session, so no further answer is needed.
    pub(super) is_last: bool,
}

impl Handshake {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.run.0.to_be_bytes());
        out.extend(self.nonce);
        if let Some(echo) = self.echo {
            out.extend(echo.run.0.to_be_bytes());
            out.extend(echo.nonce);
            out.push(echo.is_last.into());
        }
        out.push(u8::try_from(self.names.len()).unwrap_or(u8::MAX));
        out.extend(self.names.iter().flat_map(|name| name.0.to_be_bytes()));
        out.extend(self.keys.iter().take(Keyring::MOST).flat_map(|key| key.0.to_be_bytes()));
    }

    /// `None` if the bytes are not exactly a handshake, with an echo if `is_answer`.
    pub(super) fn read(body: &[u8], is_answer: bool) -> Option<Self> {
        let (run, rest) = body.split_first_chunk()?;
        let (nonce, mut rest) = rest.split_first_chunk()?;
        let mut echo = None;
        if is_answer {
            let (run, after) = rest.split_first_chunk()?;
            let (nonce, after) = after.split_first_chunk()?;
            let (is_last, after) = after.split_first()?;
            let is_last = match is_last {
                0 => false,
                1 => true,
                _ => return None,
            };
            let run = Incarnation(u128::from_be_bytes(*run));
            echo = Some(Echo { run, nonce: *nonce, is_last });
            rest = after;
        }
        let (count, rest) = rest.split_first()?;
        let count = Some(usize::from(*count)).filter(|count| *count <= VoterIx::MOST)?;
        let (names, rest) = rest.split_at_checked(8 * count)?;
        let (keys, left) = rest.as_chunks();
        if !left.is_empty() || !(1..=Keyring::MOST).contains(&keys.len()) {
            return None;
        }
        Some(Self {
            run: Incarnation(u128::from_be_bytes(*run)),
            nonce: *nonce,
            names: names.as_chunks().0.iter().map(|n| NameId(u64::from_be_bytes(*n))).collect(),
            keys: keys.iter().map(|key| KeyId(u32::from_be_bytes(*key))).collect(),
            echo,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_header_is_decoded_as_it_was_encoded(
            kind in 0..7_usize,
            cluster in any::<[u8; 8]>(),
            (key, session, counter) in any::<(u32, u32, u64)>(),
            (from, to) in any::<(u64, u64)>(),
        ) {
            let kinds = [
                None,
                Some(Kind::Hello),
                Some(Kind::Answer),
                Some(Kind::Ready),
                Some(Kind::Data),
                Some(Kind::Connections),
                Some(Kind::Record),
            ];
            let (from, to) = (NameId(from), NameId(to));
            let header =
                Header { kind: kinds[kind], key: KeyId(key), cluster, from, to, session, counter };
            let mut bytes = Vec::new();
            header.write(&mut bytes);
            prop_assert_eq!(bytes.len(), HEADER);
            bytes.extend([0; TAG]);
            prop_assert_eq!(Header::read(&bytes), Some(header));
            prop_assert_eq!(Header::read(&bytes[1..]), None);
            bytes.resize(MAX_DATAGRAM, 0);
            prop_assert_eq!(Header::read(&bytes), Some(header));
            bytes.push(0);
            prop_assert_eq!(Header::read(&bytes), None);
        }

        #[test]
        fn a_handshake_is_decoded_as_it_was_encoded(
            (run, nonce) in any::<(u128, Nonce)>(),
            echo in prop::option::of(any::<(u128, Nonce, bool)>()),
            names in prop::collection::vec(any::<u64>().prop_map(NameId), 0..=VoterIx::MOST),
            keys in prop::collection::vec(any::<u32>().prop_map(KeyId), 1..=Keyring::MOST),
            any in prop::collection::vec(any::<u8>(), 0..120),
        ) {
            let echo = echo.map(|(run, nonce, is_last)| Echo { run: Incarnation(run), nonce, is_last });
            let handshake = Handshake { run: Incarnation(run), nonce, names, keys, echo };
            let mut bytes = Vec::new();
            handshake.write(&mut bytes);
            prop_assert_eq!(Handshake::read(&bytes, echo.is_some()), Some(handshake));
            bytes.push(0);
            prop_assert_eq!(Handshake::read(&bytes, echo.is_some()), None);
            for is_answer in [false, true] {
                if let Some(handshake) = Handshake::read(&any, is_answer) {
                    let mut again = Vec::new();
                    handshake.write(&mut again);
                    prop_assert_eq!(&again, &any);
                }
            }
        }
    }
}
