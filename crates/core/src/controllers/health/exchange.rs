//! Brings the offers of one node to the others. The text may be long and seldom changes, so each report only
//! names it, and whoever lacks it fetches it.

use vipd_formats::types::Instant;
use vipd_formats::wire::offer::Offers;
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::peer::offer::{OfferEntry, Piece};

use super::LIFETIME;

/// So many bytes are sent for one question. They fit into any receive buffer, and delay no vote.
const WINDOW: usize = 56 * Piece::LONGEST;
/// A longer text is not fetched. That takes some hundred thousand servers.
const LONGEST: usize = 8 << 20;

/// What this node offers.
#[derive(Debug, Default)]
pub(super) struct Published {
    offers: Option<Offers>,
    text: String,
    hash: u64,
}

impl Published {
    /// The entry for a report.
    pub(super) fn announce(&mut self, offers: Offers) -> OfferEntry {
        if self.offers.as_ref() != Some(&offers) {
            self.text = offers.write();
            self.hash = name_hash(&self.text);
        }
        self.offers = Some(offers);
        OfferEntry::Current { hash: self.hash, length: number(self.text.len()) }
    }

    /// The window that begins at `offset`. There is none of an outdated text.
    pub(super) fn answer(&self, hash: u64, offset: u32) -> impl Iterator<Item = OfferEntry> {
        let rest = self.text.as_bytes().get(offset as usize..).filter(|_| hash == self.hash);
        let pieces = rest.unwrap_or_default().chunks(Piece::LONGEST).take(WINDOW / Piece::LONGEST);

        let offsets = (offset as usize..).step_by(Piece::LONGEST).map(number);
        pieces.zip(offsets).map(move |(bytes, offset)| OfferEntry::Part {
            hash,
            offset,
            piece: Piece::new(bytes),
        })
    }
}

/// What another node offers.
#[derive(Debug, Default)]
pub(super) struct Fetched {
    announced_at: Option<Instant>,
    /// The last whole text, with its hash and the last time at which it was current.
    known: Option<(u64, Offers, Instant)>,
    download: Option<Download>,
}

#[derive(Debug)]
struct Download {
    hash: u64,
    length: usize,
    bytes: Vec<u8>,
}

impl Download {
    fn question(&self) -> OfferEntry {
        OfferEntry::Ask { hash: self.hash, offset: number(self.bytes.len()) }
    }
}

impl Fetched {
    pub(super) fn is_announced(&self, now: Instant) -> bool {
        self.announced_at.is_some_and(|at| now <= at + LIFETIME)
    }

    pub(super) fn offers(&self, now: Instant) -> Option<&Offers> {
        let (_, offers, current_at) = self.known.as_ref()?;
        (now <= *current_at + LIFETIME).then_some(offers)
    }

    /// Takes the name of the current text, and returns the question for what is missing of it. So each
    /// report also makes up for a lost datagram.
    pub(super) fn on_current(
        &mut self,
        now: Instant,
        hash: u64,
        length: u32,
    ) -> Option<OfferEntry> {
        self.announced_at = Some(now);
        self.download.take_if(|download| download.hash != hash);
        if let Some((_, _, current_at)) = self.known.as_mut().filter(|(known, ..)| *known == hash) {
            *current_at = now;
            return None;
        }

        let length = Some(length as usize).filter(|length| *length <= LONGEST)?;
        Some(self.download.get_or_insert(Download { hash, length, bytes: Vec::new() }).question())
    }

    /// Takes a piece, and returns the question for the next window if that is due.
    pub(super) fn on_part(
        &mut self,
        now: Instant,
        hash: u64,
        offset: u32,
        piece: &Piece,
    ) -> Option<OfferEntry> {
        let is_next = |download: &&mut Download| {
            download.hash == hash && download.bytes.len() == offset as usize
        };
        let download = self.download.as_mut().filter(is_next)?;
        download.bytes.extend(piece.bytes());
        if download.bytes.len() < download.length {
            // After a loss, a window may have begun anywhere. It then overlaps the next one, which is harmless.
            return (download.bytes.len() % WINDOW == 0).then(|| download.question());
        }

        let text = String::from_utf8(self.download.take()?.bytes).ok()?;
        let offers = Offers::read(&text).filter(|_| name_hash(&text) == hash)?;
        self.known = Some((hash, offers, now));
        None
    }
}

fn number(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;

    use vipd_formats::wire::offer::Backend;

    use super::*;

    #[test]
    fn a_long_offer_arrives_whole_although_entries_are_lost() {
        let backends = (0..3000).map(|n| (format!("größe{n}"), Backend::default())).collect();
        let offers = Offers {
            backends: [("admin".to_owned(), Arc::new(backends))].into(),
            ..Offers::default()
        };
        let (mut sender, mut receiver, now) =
            (Published::default(), Fetched::default(), Instant::BOOT);

        let (mut reports, mut sent) = (0, 0);
        while receiver.offers(now).is_none() {
            let mut queue = VecDeque::from([sender.announce(offers.clone())]);
            reports += 1;
            while let Some(entry) = queue.pop_front() {
                sent += 1;
                match entry {
                    _ if sent == 100 || sent == 300 => {}
                    OfferEntry::Current { hash, length } => {
                        queue.extend(receiver.on_current(now, hash, length));
                    }
                    OfferEntry::Ask { hash, offset } => queue.extend(sender.answer(hash, offset)),
                    OfferEntry::Part { hash, offset, piece } => {
                        queue.extend(receiver.on_part(now, hash, offset, &piece));
                    }
                }
            }
            assert!(reports <= 3);
        }

        assert_eq!(receiver.offers(now), Some(&offers));
        assert_eq!(receiver.offers(now + 2 * LIFETIME), None);
    }
}
