//! The secret that the voters share, and the keys that are derived from it.
//!
//! The file has one key per line, newest first, in hexadecimal; `#` starts a comment. Messages with
//! any of these keys are accepted, so a new key can be added on one host after the other.
//!
//! No error, `Debug` output or identifier contains a byte of a key. The states of keys are wiped
//! when they are dropped (the `zeroize` features of `hmac` and `sha2`), and so is the text that is
//! read here.

use std::fmt;

use hkdf::Hkdf;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::wire::text::{LookAlike, NotUtf8, bytes_without_mark, is_utf16};

use crate::types::{Incarnation, NameId};

/// The fewest bytes of a key, so that nobody can guess it.
pub(crate) const MIN_KEY: usize = 16;
/// The most bytes of a key: the block size of the hash.
pub(crate) const MAX_KEY: usize = 64;
/// The bytes of a tag. Half of the hash leaves a forger one chance in 2^128.
pub(crate) const TAG: usize = 16;

/// Identifies a key. It is derived from the key, so keys need no numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyId(pub u32);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// A mistake in a file of keys, with its line, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum KeyError {
    /// Neither hexadecimal digits nor a comment, or half a byte.
    #[error("line {line}: a key is an even number of hexadecimal digits")]
    NotHex {
        /// The line.
        line: usize,
    },
    /// A character that came with the key when it was copied.
    #[error("line {line} has {found}: delete it")]
    Character {
        /// The line.
        line: usize,
        /// The character.
        found: LookAlike,
    },
    /// The file is in UTF-16.
    #[error("{}", NotUtf8::Utf16)]
    Utf16,
    /// Fewer than [`MIN_KEY`] bytes.
    #[error("line {line}: the key has {bytes} bytes; at least {MIN_KEY} are needed")]
    TooShort {
        /// The line.
        line: usize,
        /// The length of the key.
        bytes: usize,
    },
    /// More than [`MAX_KEY`] bytes.
    #[error("line {line}: the key has {bytes} bytes; at most {MAX_KEY} are possible")]
    TooLong {
        /// The line.
        line: usize,
        /// The length of the key.
        bytes: usize,
    },
    /// One byte repeated: an example, not a secret.
    #[error("line {line}: the key is one byte repeated, which is no secret")]
    Repeated {
        /// The line.
        line: usize,
    },
    /// A key that is in the file already, or has the same identifier.
    #[error("line {line}: the same key is in line {first}; remove one of them")]
    Twice {
        /// The line.
        line: usize,
        /// The line of the first one.
        first: usize,
    },
    /// More than [`Keyring::MOST`].
    #[error("line {line}: there are more than {} keys", Keyring::MOST)]
    TooMany {
        /// The line of the first key that is too many.
        line: usize,
    },
    /// The file has no key.
    #[error("there is no key")]
    Empty,
}

/// The keys of a file, newest first; never empty.
#[derive(Clone)]
pub struct Keyring(Vec<Key>);

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

impl Keyring {
    /// The most keys of a file. Two are enough to replace one; a handshake lists all of them.
    pub const MOST: usize = 8;

    /// Reads the text of a file.
    ///
    /// # Errors
    /// The first mistake. It does not contain a byte of a key.
    pub fn parse(file: &[u8]) -> Result<Self, KeyError> {
        if is_utf16(file) {
            return Err(KeyError::Utf16);
        }
        let file = bytes_without_mark(file);
        // The vector never grows, because that would leave copies of keys in memory.
        let mut keys = Vec::with_capacity(Self::MOST);
        let mut lines = [0; Self::MOST];
        for (line, text) in (1..).zip(file.split(|byte| *byte == b'\n')) {
            let code = text.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii();
            if code.is_empty() {
                continue;
            }
            let key = Key::parse(code, line)?;
            let same = keys.iter().position(|other: &Key| other.id == key.id);
            if let Some(first) = same.and_then(|at| lines.get(at)) {
                return Err(KeyError::Twice { line, first: *first });
            }
            let place = lines.get_mut(keys.len()).ok_or(KeyError::TooMany { line })?;
            *place = line;
            keys.push(key);
        }
        if keys.is_empty() { Err(KeyError::Empty) } else { Ok(Self(keys)) }
    }

    /// The identifiers of the keys, newest first.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|key| key.id)
    }

    /// The keys for encrypted connections between the hosts of a cluster, newest first.
    pub fn transfer_keys(&self, cluster: &str) -> Vec<TransferKey> {
        let cluster = Cluster::new(cluster);
        let derived = |key: &Key| TransferKey {
            id: key.id,
            secret: Zeroizing::new(derive(&key.root, &[b"transfer", &cluster.0])),
        };
        self.0.iter().map(derived).collect()
    }

    pub(super) fn keys(&self) -> &[Key] {
        &self.0
    }

    /// The key with which a run makes its challenges.
    pub(super) fn nonces(&self, run: Incarnation) -> Seal {
        let newest = self.0.first().expect("a ring has a key");
        Seal::new(derive(&newest.root, &[b"nonces", &run.0.to_be_bytes()]))
    }
}

/// A key that both ends of an encrypted connection know.
#[derive(Clone)]
pub struct TransferKey {
    /// Tells the other end which of its keys is meant. It is not secret.
    pub id: KeyId,
    /// The key itself.
    pub secret: Zeroizing<[u8; 32]>,
}

impl fmt::Debug for TransferKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

/// One key, kept as a state from which other keys are derived.
#[derive(Clone)]
pub(super) struct Key {
    pub(super) id: KeyId,
    root: Hkdf<Sha256>,
}

impl Key {
    fn parse(code: &[u8], line: usize) -> Result<Self, KeyError> {
        let bytes = code.len() / 2;
        if let Some((_, found)) = code.utf8_chunks().find_map(|part| LookAlike::find(part.valid()))
        {
            return Err(KeyError::Character { line, found });
        }
        if code.len() % 2 == 1 || !code.iter().all(u8::is_ascii_hexdigit) {
            return Err(KeyError::NotHex { line });
        }
        if bytes < MIN_KEY {
            return Err(KeyError::TooShort { line, bytes });
        }
        if bytes > MAX_KEY {
            return Err(KeyError::TooLong { line, bytes });
        }
        let mut key = Zeroizing::new([0; MAX_KEY]);
        for (to, digits) in key.iter_mut().zip(code.chunks_exact(2)) {
            *to = digits.iter().fold(0, |byte, digit| byte << 4 | value(*digit));
        }
        let key = key.get(..bytes).unwrap_or_default();
        if key.iter().all(|byte| Some(byte) == key.first()) {
            return Err(KeyError::Repeated { line });
        }
        let root = Hkdf::new(Some(b"vipd/1"), key);
        let id = KeyId(u32::from_be_bytes(derive(&root, &[b"key id"])));
        Ok(Self { id, root })
    }

    /// Seals handshakes from one voter to another. It is bound to the direction, so that nothing
    /// can be reflected to its sender.
    pub(super) fn handshake(&self, cluster: &Cluster, from: NameId, to: NameId) -> Seal {
        let (from, to) = (from.0.to_be_bytes(), to.0.to_be_bytes());
        Seal::new(derive(&self.root, &[b"greeting", &cluster.0, &from, &to]))
    }

    /// Seals what one end of a session sends. It is bound to the direction, to both runs, and to a
    /// fresh challenge of each.
    pub(super) fn session(&self, cluster: &Cluster, from: &End, to: &End) -> Seal {
        Seal::new(derive(&self.root, &[b"session", &cluster.0, &from.bytes(), &to.bytes()]))
    }
}

fn value(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        b'A'..=b'F' => digit - b'A' + 10,
        _ => 0,
    }
}

/// No first part is the start of another one, and the parts after it have a fixed length.
fn derive<const N: usize>(root: &Hkdf<Sha256>, info: &[&[u8]]) -> [u8; N] {
    let mut derived = [0; N];
    root.expand_multi_info(info, &mut derived).expect("HKDF-SHA256 gives up to 8160 bytes");
    derived
}

/// The hash of a cluster's name. Derived keys are bound to the whole hash; datagrams carry its
/// start, which is not secret. So clusters with the same keys do not mix, and clusters with the
/// same name have different keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cluster([u8; 32]);

impl Cluster {
    pub(super) fn new(name: &str) -> Self {
        Self(Sha256::new().chain_update(b"vipd/1 cluster").chain_update(name).finalize().into())
    }

    /// The part that datagrams carry.
    pub(super) fn id(&self) -> [u8; 8] {
        *self.0.first_chunk().expect("a hash has 32 bytes")
    }
}

/// A number that is never used again, and that only its maker can predict.
pub(super) type Nonce = [u8; 16];

/// One end of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) voter: NameId,
    pub(super) run: Incarnation,
    pub(super) nonce: Nonce,
}

impl End {
    pub(super) fn bytes(&self) -> [u8; 40] {
        let parts = [&self.voter.0.to_be_bytes()[..], &self.run.0.to_be_bytes(), &self.nonce];
        let mut all = [0; 40];
        for (to, byte) in all.iter_mut().zip(parts.into_iter().flatten()) {
            *to = *byte;
        }
        all
    }
}

/// HMAC-SHA256 with its key, truncated to [`TAG`] bytes.
#[derive(Clone)]
pub(super) struct Seal(Hmac<Sha256>);

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal")
    }
}

impl Seal {
    fn new(key: [u8; 32]) -> Self {
        let key = Zeroizing::new(key);
        Self(Hmac::new_from_slice(&*key).expect("HMAC takes keys of any length"))
    }

    pub(super) fn tag(&self, bytes: &[u8]) -> [u8; TAG] {
        let whole = self.0.clone().chain_update(bytes).finalize().into_bytes();
        let mut tag = [0; TAG];
        for (to, from) in tag.iter_mut().zip(whole) {
            *to = from;
        }
        tag
    }

    /// Whether `tag` is right for `bytes`, in constant time.
    pub(super) fn is_tag(&self, bytes: &[u8], tag: &[u8; TAG]) -> bool {
        self.0.clone().chain_update(bytes).verify_truncated_left(tag).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const A: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
    const B: &str = "FFeeddccbbaa99887766554433221100";

    fn parse(text: &str) -> Result<Keyring, KeyError> {
        Keyring::parse(text.as_bytes())
    }

    fn ids(text: &str) -> Vec<KeyId> {
        parse(text).unwrap().ids().collect()
    }

    #[test]
    fn a_file_may_have_comments_blank_lines_and_letters_of_either_case() {
        let text = format!("# made today\n\n  {A}  # new\r\n\t\n{B}\n");
        assert_eq!(ids(&text), [ids(A), ids(B)].concat());
        assert_eq!(ids(B), ids(&B.to_lowercase()));
        assert_ne!(ids(A), ids(B));
    }

    #[test]
    fn an_error_does_not_show_the_key() {
        let line = 2;
        let long = A.repeat(2) + "00";
        let rows = [
            ("abc", KeyError::NotHex { line }),
            ("0x00112233445566778899aabbccddeeff", KeyError::NotHex { line }),
            ("00112233445566778899aabbccddee", KeyError::TooShort { line, bytes: 15 }),
            (&long, KeyError::TooLong { line, bytes: 65 }),
            ("00000000000000000000000000000000", KeyError::Repeated { line }),
            (B, KeyError::Twice { line, first: 1 }),
        ];
        for (text, expected) in rows {
            let error = parse(&format!("{B}\n{text}\n")).unwrap_err();
            assert_eq!(error, expected, "{text}");
            assert!(!error.to_string().contains(text), "{error}");
        }
        assert_eq!(parse("# nothing\n").unwrap_err(), KeyError::Empty);
        let many: Vec<_> = (0..9).map(|n| format!("{n:032x}a1")).collect();
        assert_eq!(parse(&many.join("\n")).unwrap_err(), KeyError::TooMany { line: 9 });
    }

    #[test]
    fn a_long_key_is_not_cut_off() {
        let long = A.repeat(2);
        assert_ne!(ids(&long), ids(A));
        assert_ne!(ids(&long), ids(&(long.clone()[..126].to_owned() + "1e")));
    }

    #[test]
    fn debug_shows_no_key_and_states_are_wiped() {
        fn wiped<T: zeroize::ZeroizeOnDrop>() {}
        // An `Hmac` consists of two of these, but does not have the trait itself.
        wiped::<Sha256>();
        let shown = format!("{:?}", parse(&format!("{A}\n{B}")).unwrap());
        assert_eq!(shown, format!("[{:?}, {:?}]", ids(A)[0], ids(B)[0]));
    }

    /// Compares with HKDF and HMAC, computed step by step from RFC 5869 and RFC 2104.
    #[test]
    fn derivation_is_hkdf() {
        let hmac = |key: &[u8], parts: &[&[u8]]| -> [u8; 32] {
            let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
            for part in parts {
                mac.update(part);
            }
            mac.finalize().into_bytes().into()
        };
        let ring = parse(A).unwrap();
        let key: Vec<u8> = (0..32).collect();
        let root = hmac(b"vipd/1", &[&key]);
        let id = hmac(&root, &[b"key id", &[1]]);
        assert_eq!(ids(A), [KeyId(u32::from_be_bytes(*id.first_chunk().unwrap()))]);
        let cluster = Cluster::new("lb");
        let handshake = hmac(&root, &[b"greeting", &cluster.0, &[0; 7], &[3], &[0; 7], &[5], &[1]]);
        let seal = ring.keys()[0].handshake(&cluster, NameId(3), NameId(5));
        assert_eq!(seal.tag(b"text"), hmac(&handshake, &[b"text"])[..TAG]);
    }

    #[test]
    fn every_part_of_the_context_makes_another_key() {
        let ring = parse(&format!("{A}\n{B}")).unwrap();
        let [a, b] = ring.keys() else { panic!("two keys") };
        let (lb, other) = (Cluster::new("lb"), Cluster::new("lb2"));
        let end = |voter, run, nonce| End {
            voter: NameId(voter),
            run: Incarnation(run),
            nonce: [nonce; 16],
        };
        let (here, there) = (end(1, 1, 1), end(2, 2, 2));
        let tags = [
            a.session(&lb, &here, &there),
            b.session(&lb, &here, &there),
            a.session(&other, &here, &there),
            a.session(&lb, &there, &here),
            a.session(&lb, &end(3, 1, 1), &there),
            a.session(&lb, &end(1, 3, 1), &there),
            a.session(&lb, &end(1, 1, 3), &there),
            a.session(&lb, &here, &end(2, 2, 3)),
            a.session(&lb, &here, &end(2, 3, 2)),
            a.handshake(&lb, NameId(1), NameId(2)),
            a.handshake(&lb, NameId(2), NameId(1)),
            a.handshake(&other, NameId(1), NameId(2)),
            b.handshake(&lb, NameId(1), NameId(2)),
            ring.nonces(Incarnation(1)),
        ]
        .map(|seal| seal.tag(b"the same"));
        let different: std::collections::BTreeSet<_> = tags.iter().collect();
        assert_eq!(different.len(), tags.len());
    }

    proptest! {
        #[test]
        fn no_file_causes_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Keyring::parse(&bytes);
        }

        #[test]
        fn no_text_of_digits_causes_a_panic(text in "[0-9a-f #\n]{0,300}") {
            if let Ok(ring) = parse(&text) {
                prop_assert!((1..=Keyring::MOST).contains(&ring.ids().count()));
            }
        }
    }
}
