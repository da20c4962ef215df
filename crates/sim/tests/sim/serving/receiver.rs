//! The person who reads the alerts, and the rules for what they may be told.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::status::Note;
use vipd_formats::config::{Hook, HookKind};
use vipd_formats::types::Instant;

use super::rules::{Excuse, Rule};
use super::{Outcome, S, Story, WATCH_INTERVAL};

/// A mail server tries its queue again this long after its network has returned.
const QUEUE_RUN: Duration = Duration::from_secs(45);
/// An alarm may be about something that has ended this long ago.
const ALARM_DELAY: Duration = Duration::from_secs(10);
/// The end of flapping is told after a whole period of ten minutes without an alarm.
const SETTLED_AFTER: Duration = Duration::from_mins(22);

#[derive(Debug, Default)]
pub(super) struct Receiver {
    /// A mail server accepts every alert, also on a host without a network.
    gets_mail: bool,
    /// The hosts that it does not answer.
    pub(super) refuses: [bool; 3],
    pub(super) received: Vec<Note>,
    /// The mails in the queue of each host, and when that host last could not send.
    queues: [(Vec<Note>, Instant); 3],
    sent: Vec<Sent>,
    /// How many of those were judged.
    judged: usize,
    /// When at least some clients were not served.
    outages: Vec<RangeInclusive<Instant>>,
    /// When the clients went to another host.
    moves: Vec<Instant>,
    /// When a host has woken from a pause.
    wakings: Vec<Instant>,
    is_paused: [bool; 3],
}

/// A message that has left vipd. The times are those of the world.
#[derive(Debug)]
struct Sent {
    sender: usize,
    raised_at: Instant,
    /// Not known of a mail that has waited in a queue.
    received_at: Option<Instant>,
    kind: &'static str,
    text: String,
}

impl Receiver {
    pub(super) fn last_move(&self) -> Option<Instant> {
        self.moves.last().copied()
    }

    /// The kinds of all messages so far, as a pager gets them.
    pub(super) fn kinds(&self) -> Vec<&'static str> {
        self.sent.iter().map(|one| one.kind).collect()
    }

    /// The earliest time that a message can be about: shortly before its sender's last all-clear.
    fn incident_began(&self, message: usize) -> Instant {
        let is_all_clear_of_sender = |earlier: &&Sent| {
            earlier.sender == self.sent[message].sender && is_all_clear(&earlier.text)
        };
        match self.sent[..message].iter().rfind(is_all_clear_of_sender) {
            Some(all_clear) => all_clear.raised_at.before(3 * ALARM_DELAY),
            // Nobody is served at first.
            None => Instant::BOOT + 11 * S,
        }
    }

    /// The mail that will be the last word, because it waits on a host without a network.
    pub(super) fn last_queued(&self, host: usize) -> Option<&Note> {
        self.queues[host].0.last()
    }

    fn had_outage(&self, from: Instant, to: Instant) -> bool {
        self.outages.iter().any(|outage| *outage.start() <= to && *outage.end() >= from)
    }
}

fn is_all_clear(text: &str) -> bool {
    text.starts_with("OK") || text.starts_with("SERVED AGAIN, now OK")
}

impl Story {
    pub(super) fn use_mail(&mut self) {
        self.receiver.gets_mail = true;
        let script = HookKind::Run { argv: vec![Hook::MAIL.to_owned()], user: None };
        Arc::make_mut(&mut self.world.config).hooks[0].what = script;
    }

    fn reaches_receiver(&self, host: usize) -> bool {
        self.world.is_connected(host) && !self.receiver.refuses[host]
    }

    pub(super) fn receive(
        &mut self,
        host: usize,
        alert: Note,
        kind: &'static str,
    ) -> Result<(), String> {
        assert!(kind != "resolved" || is_all_clear(&alert.text), "{alert:?}");

        let is_reached = self.reaches_receiver(host);
        if !is_reached && !self.receiver.gets_mail {
            return Err("no answer".to_owned());
        }

        let raised_at = self.world.now.before(self.world.local(host).since(alert.at));
        let received_at = is_reached.then_some(self.world.now);
        let text = alert.text.clone();
        self.receiver.sent.push(Sent { sender: host, raised_at, received_at, kind, text });

        if is_reached {
            // The script for mail empties the queue first.
            if alert.text.starts_with("OK") || alert.text.starts_with("SERVED AGAIN") {
                self.receiver.received.append(&mut self.receiver.queues[host].0);
            }
            self.receiver.received.push(alert);
        } else {
            self.receiver.queues[host].0.push(alert);
        }
        Ok(())
    }

    /// Delivers the mails that have waited, and records the outages.
    pub(super) fn run_receiver(&mut self) {
        let now = self.world.now;
        for host in 0..3 {
            let is_paused = self.world.is_paused(host);
            if std::mem::replace(&mut self.receiver.is_paused[host], is_paused) && !is_paused {
                self.receiver.wakings.push(now);
            }

            let is_reached = self.reaches_receiver(host);
            let (queue, failed_at) = &mut self.receiver.queues[host];
            if !is_reached {
                *failed_at = now;
            } else if now >= *failed_at + QUEUE_RUN {
                self.receiver.received.append(queue);
            }
        }

        self.receiver.moves.resize(self.world.service().moves, now);
        if self.are_clients_served() && self.world.service().overload.is_none() {
            return;
        }
        match self.receiver.outages.last_mut() {
            Some(last) if now <= *last.end() + WATCH_INTERVAL => *last = *last.start()..=now,
            _ => self.receiver.outages.push(now..=now),
        }
    }

    /// Judges the alerts since the last call.
    pub(super) fn demand_true_alarms(&mut self) -> Outcome {
        let judged = std::mem::replace(&mut self.receiver.judged, self.receiver.sent.len());
        for ix in judged..self.receiver.sent.len() {
            let Sent { raised_at: at, received_at, text, .. } = &self.receiver.sent[ix];
            let title = text.split(':').next().unwrap_or_default();
            let speaks_of_past = text.contains("was DOWN") || title.starts_with("SERVED AGAIN");

            if title == "FAILOVER" {
                let is_recent = |then: &Instant| (at.before(3 * ALARM_DELAY)..=*at).contains(then);
                // The clients of a host that has taken over without a network arrive with its message.
                let on_its_way = *at..=received_at.unwrap_or(self.world.now);
                let mut moves = self.receiver.moves.iter();
                let is_true = moves.any(|then| is_recent(then) || on_its_way.contains(then));
                let has_just_woken =
                    self.receiver.wakings.iter().any(|woke| is_recent(&woke.before(S)));
                if !is_true && has_just_woken {
                    self.excuses.insert(Excuse::JustWoken);
                    continue;
                }
                self.demand(Rule::TrueAlarm, is_true, || format!("raised at {at:?}: {text:?}"))?;
            }

            let since = if title.contains("DOWN") {
                at.before(ALARM_DELAY)
            } else if speaks_of_past {
                self.receiver.incident_began(ix)
            } else {
                continue;
            };

            let is_true = self.receiver.had_outage(since, *at + WATCH_INTERVAL);
            let mut all = self.receiver.sent.iter();
            if !is_true && all.any(|one| one.raised_at >= since && one.text.contains("TWO HOSTS")) {
                self.excuses.insert(Excuse::TwoHolders);
                continue;
            }
            self.demand(Rule::TrueAlarm, is_true, || format!("raised at {at:?}: {text:?}"))?;
        }
        Ok(())
    }

    /// Call this when every status is OK.
    pub(super) fn demand_all_clear(&mut self) -> Outcome {
        self.run(QUEUE_RUN)?;
        let end = self.world.now + SETTLED_AFTER;
        while let Some(last) = self.receiver.sent.last().filter(|last| last.kind != "resolved") {
            self.demand(Rule::LastWord, self.world.now < end, || format!("{last:?}"))?;
            self.run(5 * S)?;
        }

        if self.receiver.received.last().is_some_and(|last| !is_all_clear(&last.text)) {
            self.excuses.insert(Excuse::LateMail);
        }
        self.demand_true_alarms()
    }
}
