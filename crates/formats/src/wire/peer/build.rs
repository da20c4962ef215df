//! Which version of vipd the other voters run. Operators see that, and are warned of one that is too old.
//!
//! A voter asks each new run of a peer until it knows, and then nothing more is sent. The question
//! is a datagram of its own kind.
//!
//! ```text
//! flags 1 (bit 0: asks), length 1, version, length 1, commit
//! ```
//!
//! Other flags and further bytes are ignored, so that a later version can say more.

use std::time::Duration;

use super::codec::{Input, Malformed};
use super::decisions::{self, Text};
use crate::types::Instant;

/// The most bytes of a version, and of a commit.
const LONGEST: usize = 40;
const ASKS: u8 = 1;

/// How many questions follow each other quickly.
const QUESTIONS: u8 = 4;
/// The least time between these questions.
const PAUSE: Duration = Duration::from_millis(250);
/// The time between later questions, which help if all of the first were lost.
const LONG_PAUSE: Duration = Duration::from_secs(10);

/// A build of vipd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Build {
    /// Such as `1.2.3`.
    pub version: Text<LONGEST>,
    /// The short hash of its commit, or `unknown`.
    pub commit: Text<LONGEST>,
}

/// What a voter says about its build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuildMessage {
    /// The sender's build.
    pub build: Build,
    /// Whether the receiver must answer with its own.
    pub asks: bool,
}

/// Appends the bytes of `message` to `out`.
pub fn encode(message: &BuildMessage, out: &mut Vec<u8>) {
    out.push(if message.asks { ASKS } else { 0 });
    decisions::put_text(&message.build.version, out);
    decisions::put_text(&message.build.commit, out);
}

/// Decodes a message.
///
/// # Errors
/// The `bytes` end too early, or a text is not one word of printable ASCII.
pub fn decode(bytes: &[u8]) -> Result<BuildMessage, Malformed> {
    let mut input = Input::new(bytes);
    let asks = input.u8()? & ASKS != 0;
    let build = Build { version: word(&mut input)?, commit: word(&mut input)? };
    Ok(BuildMessage { build, asks })
}

fn word(input: &mut Input<'_>) -> Result<Text<LONGEST>, Malformed> {
    let length = input.u8()?;
    let text = decisions::text::<LONGEST>(input, length)?;
    let is_word = length > 0 && text.as_str().bytes().all(|byte| byte.is_ascii_graphic());
    if is_word { Ok(text) } else { Err(Malformed::Text) }
}

/// What is known about the build of one run of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerBuild {
    told: Option<Build>,
    questions: u8,
    ask_at: Instant,
}

impl PeerBuild {
    /// The peer was just heard. Returns whether to ask it now. So a peer that is away is not asked.
    pub fn heard(&mut self, now: Instant) -> bool {
        let is_due = self.told.is_none() && now >= self.ask_at;
        if is_due {
            self.questions = self.questions.saturating_add(1);
            self.ask_at = now + if self.questions <= QUESTIONS { PAUSE } else { LONG_PAUSE };
        }
        is_due
    }

    /// The peer has named its build.
    pub fn told(&mut self, build: Build) {
        self.told = Some(build);
    }

    /// `None` while it is being asked.
    pub fn known(&self) -> Option<Build> {
        self.told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: &[u8] = b"\x01\x050.2.0\x070123abc";

    fn build() -> Build {
        Build { version: Text::new("0.2.0"), commit: Text::new("0123abc") }
    }

    /// The number of questions to a peer that is heard every 50 ms for `seconds`.
    fn questions(peer: &mut PeerBuild, seconds: u64) -> usize {
        let at = |n| Instant::BOOT + Duration::from_millis(50 * n);
        (0..20 * seconds).filter(|n| peer.heard(at(*n))).count()
    }

    #[test]
    fn the_bytes_of_a_message_stay_and_a_later_version_may_add_to_them() {
        let (message, mut bytes) = (BuildMessage { build: build(), asks: true }, Vec::new());
        encode(&message, &mut bytes);
        assert_eq!(bytes, BYTES);
        assert_eq!(decode(BYTES), Ok(message));
        assert_eq!(decode(&[&[0xff], &BYTES[1..], b"more"].concat()), Ok(message));
    }

    #[test]
    fn a_cut_message_and_a_text_that_is_no_word_are_refused() {
        for end in 0..BYTES.len() {
            assert_eq!(decode(&BYTES[..end]), Err(Malformed::Short));
        }
        for bad in [&b"\x00\x00\x01a"[..], b"\x00\x01\x1b\x01a", b"\x00\x01a\x03a b", b"\x00\x29"] {
            assert_eq!(decode(bad), Err(Malformed::Text), "{bad:?}");
        }
    }

    #[test]
    fn a_peer_that_has_answered_is_not_asked_again() {
        let mut peer = PeerBuild::default();
        assert!(peer.heard(Instant::BOOT));
        assert_eq!(peer.known(), None);
        peer.told(build());
        assert_eq!(questions(&mut peer, 60), 0);
        assert_eq!(peer.known(), Some(build()));
    }

    #[test]
    fn a_peer_that_never_answers_is_rarely_asked() {
        let mut peer = PeerBuild::default();
        assert_eq!(questions(&mut peer, 60), 10);
        assert_eq!(peer.known(), None);
        peer.told(build());
        assert_eq!(peer.known(), Some(build()));
    }
}
