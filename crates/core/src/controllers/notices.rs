//! Carries [notices](Notice) between the hosts, without looking at them.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::notice::{Notice, PeerNotices};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::notice::NoticeEntry;
use vipd_formats::wire::peer::{Entry, Message, Payload};

use crate::host::Host;

/// How many notices this host sends, and how many it keeps of all others together.
const MAX_OWN: usize = 512;
const MAX_HEARD: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Notices {
    own: Vec<Notice>,
    /// By the host's name and the subject, with the time of receipt.
    heard: BTreeMap<(String, u64), (Notice, Instant)>,
}

impl Notices {
    /// Replaces the notices of this host, and sends them at once.
    pub(crate) fn publish(
        &mut self,
        host: &Host,
        now: Instant,
        own: Vec<Notice>,
        out: &mut Vec<Action>,
    ) {
        self.own = own;
        self.own.truncate(MAX_OWN);
        self.send(host, now, out);
    }

    pub(crate) fn send(&self, host: &Host, now: Instant, out: &mut Vec<Action>) {
        if !host.config().has_channel() {
            return;
        }

        for Notice { subject, since, detail } in &self.own {
            let age_ms = u64::try_from(now.since(*since).as_millis()).unwrap_or(u64::MAX);
            let fact = NoticeEntry::Fact { subject: *subject, age_ms, detail: Text::new(detail) };
            let entry = Entry::general(Payload::Notice(fact));

            let voters = VoterIx::all().take(host.config().voters().count());
            out.extend(voters.filter(|to| *to != host.me()).map(|to| Action::Send { to, entry }));
        }
    }

    pub(crate) fn receive(&mut self, host: &Host, now: Instant, from: VoterIx, message: &Message) {
        if self.heard.len() >= MAX_HEARD {
            self.heard.retain(|_, (_, at)| now <= *at + Notice::LIFETIME);
        }

        for entry in &message.entries {
            if let Payload::Notice(NoticeEntry::Fact { subject, age_ms, detail }) = entry.payload
                && self.heard.len() < MAX_HEARD
            {
                let since = now.before(Duration::from_millis(age_ms));
                let notice = Notice { subject, since, detail: detail.as_str().to_owned() };
                self.heard.insert((host.voter_name(from), subject), (notice, now));
            }
        }
    }

    pub(crate) fn current(&self, now: Instant) -> PeerNotices {
        let current = self.heard.iter().filter(|(_, (_, at))| now <= *at + Notice::LIFETIME);
        PeerNotices(
            current.map(|((host, _), (notice, _))| (host.clone(), notice.clone())).collect(),
        )
    }
}
