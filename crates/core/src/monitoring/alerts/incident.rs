//! Decides which alerts a group raises, from the first sign of trouble until all is well again.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;

use crate::commands::rollout::witness::heard_nodes;
use crate::monitoring::status::moves::Move;
use crate::monitoring::status::{Name, Role};
use crate::monitoring::verdict::State;
use crate::node::event::decisions::name_hash;

use super::concerns::{self, Concern, MINOR, Urgency};
use super::delivery::{Alert, Kind};
use super::lasting::LastingVerdict;
use super::{Look, words};

/// After a boot, the network and the other hosts may need this long.
const BOOT_TIME: Duration = Duration::from_mins(1);
/// A host that learns of a move later than this was away, and leaves the alert to the others.
const RECENT_MOVE: Duration = Duration::from_secs(15);
/// For how long nothing must be wrong before an incident ends.
const CALM: Duration = Duration::from_secs(10);
/// A group flaps if it raises the same alarm for the third time within this time.
pub(super) const FLAP_WINDOW: Duration = Duration::from_mins(10);
const REPEATS: usize = 2;
/// An outage of this length is no flapping, and is always reported.
pub(super) const LONG_OUTAGE: Duration = Duration::from_mins(1);

/// What an alert is about.
#[derive(Clone, Copy, Debug)]
pub(super) enum News<'a> {
    Down,
    Failover(&'a Move),
    /// With the hash of its subject.
    Warning(u64),
    /// Clients are served again, but something else is still wrong.
    Served {
        outage: Duration,
    },
    Resolved {
        after: Duration,
        outage: Duration,
    },
    Flapping {
        alarms: usize,
    },
}

impl News<'_> {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Down => Kind::Down,
            Self::Failover(_) => Kind::Failover,
            Self::Warning(_) => Kind::Warning,
            Self::Served { .. } => Kind::Served,
            Self::Resolved { .. } => Kind::Resolved,
            Self::Flapping { .. } => Kind::Flapping,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incident {
    /// When the monitor began, until it has seen a holder.
    new_since: Option<Instant>,
    /// Earlier moves are no news.
    moves_from: Instant,
    /// What is wrong now, and since when.
    concerns: Vec<(Concern, Instant)>,
    /// Since when nothing is wrong.
    calm_since: Option<Instant>,
    open: Option<Open>,
    /// The alarms within [`FLAP_WINDOW`], including those that were held back. Warnings have their subject.
    alarms: Vec<((Kind, Option<u64>), Instant)>,
    /// When the next summary is due, while the group flaps.
    summary_at: Option<Instant>,
    /// Whether the alert DOWN was sent for the outage that is under way.
    is_down_sent: bool,
}

/// An incident that people have heard of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Open {
    since: Instant,
    last_alarm: Instant,
    is_down: bool,
    /// For how long the group was DOWN in all.
    outage: Duration,
    /// The subjects of the concerns that an alarm has covered.
    told: BTreeSet<String>,
}

impl Incident {
    pub(super) fn new(now: Instant) -> Self {
        Self { new_since: Some(now), moves_from: now, ..Self::default() }
    }

    pub(super) fn update(&mut self, look: &Look<'_>, verdict: &LastingVerdict) -> Option<Alert> {
        let has_joined = look.group.holder.is_some() && !look.summary.is_cut_off();
        if has_joined && self.new_since.take().is_some() {
            self.moves_from = look.now;
        }
        self.alarms.retain(|(_, at)| look.now < *at + FLAP_WINDOW);
        self.follow_concerns(look);

        let found = match verdict.down_since() {
            Some(since) => self.while_down(look, since),
            None if look.group.state == State::NotServed => None,
            None => self.while_served(look, verdict),
        };
        let found = found.and_then(|(news, since)| Some((self.damp(look.now, news)?, since)));
        let (news, since) =
            found.or_else(|| self.long_outage(look, verdict)).or_else(|| self.summary(look.now))?;

        self.is_down_sent |= news.kind() == Kind::Down;

        Some(words::alert(look, news, since))
    }

    fn follow_concerns(&mut self, look: &Look<'_>) {
        let before = std::mem::take(&mut self.concerns);
        // A witness knows too little about the nodes, and they report for themselves.
        if look.details.role != Role::VotesOnly {
            for concern in concerns::all(look) {
                let known = before.iter().find(|(known, _)| *known == concern);
                self.concerns.push((concern, known.map_or(look.now, |(_, since)| *since)));
            }
        }

        let mut subjects = self.concerns.iter().map(|(concern, _)| concern.subject.as_str());
        let has_concern = subjects.any(|subject| subject != MINOR || self.was_told(MINOR));
        if has_concern || look.group.state == State::NotServed {
            self.calm_since = None;
        } else {
            self.calm_since.get_or_insert(look.now);
        }

        // If such a concern returns, it is news again.
        if let Some(open) = &mut self.open
            && look.now >= open.last_alarm + CALM
            && (has_concern || self.summary_at.is_some())
        {
            open.told.retain(|told| {
                told == MINOR || self.concerns.iter().any(|(concern, _)| concern.subject == *told)
            });
        }
    }

    fn was_told(&self, subject: &str) -> bool {
        self.open.as_ref().is_some_and(|open| open.told.contains(subject))
    }

    /// Returns news, and since when they are true.
    fn while_down(&mut self, look: &Look<'_>, since: Instant) -> Option<(News<'static>, Instant)> {
        self.moves_from = look.now;

        let is_installed = look.status.voting.as_ref().is_none_or(|voting| voting.settled);
        let grace = if is_installed { BOOT_TIME } else { Urgency::Low.delay() };
        let is_starting = self.new_since.is_some_and(|start| look.now < start + grace);

        let hears_node = heard_nodes(look.status).next().is_some();
        let is_left_to_nodes = look.details.role == Role::VotesOnly && hears_node;

        let is_told = self.open.as_ref().is_some_and(|open| open.is_down);
        if is_starting || is_left_to_nodes || is_told || look.group.state != State::NotServed {
            return None;
        }
        self.raise(look.now, since).is_down = true;
        Some((News::Down, since))
    }

    fn while_served<'a>(
        &mut self,
        look: &Look<'a>,
        verdict: &LastingVerdict,
    ) -> Option<(News<'a>, Instant)> {
        let now = look.now;
        if let Some(open) = self.open.as_mut().filter(|open| open.is_down) {
            let (outage, alarm) = (verdict.last_outage(), open.last_alarm);
            open.is_down = false;
            open.outage += outage;
            if self.calm_since.is_some() && self.summary_at.is_none() {
                return self.resolve();
            }
            self.raise(now, now);
            return Some((News::Served { outage }, alarm));
        }

        if let Some(moved) = &look.details.moved
            && moved.since > self.moves_from
            && now < moved.since + RECENT_MOVE
            && moved.is_failover()
        {
            self.moves_from = now;
            let gap = Duration::from_millis(moved.gap_ms.unwrap_or(0));
            self.raise(now, moved.since.before(gap)).told.extend(moved.from.clone());

            // After a pause, the messages that have waited make a move seem newer than it is.
            let was_paused = look.status.conditions.iter().any(|c| c.name == Name::Stalled);
            let is_misdated = was_paused && look.details.role != Role::Active;
            let since = if is_misdated { now.before(FLAP_WINDOW) } else { moved.since };
            return Some((News::Failover(moved), since));
        }

        let is_due = |(concern, since): &&(Concern, Instant)| {
            now >= *since + concern.urgency.delay() && !self.was_told(&concern.subject)
        };
        if let Some((concern, since)) = self.concerns.iter().find(is_due).cloned() {
            let news = News::Warning(name_hash(&concern.subject));
            self.raise(now, since).told.insert(concern.subject);
            return Some((news, since));
        }

        if now < self.calm_since? + CALM || self.summary_at.is_some() {
            return None;
        }
        self.resolve()
    }

    /// Opens an incident, or adds to the open one. The alarm describes all that is wrong now.
    fn raise(&mut self, now: Instant, since: Instant) -> &mut Open {
        self.calm_since = None;
        let open = self.open.get_or_insert_with(|| Open { since, ..Open::default() });
        open.last_alarm = now;

        let subjects = self.concerns.iter().map(|(concern, _)| &concern.subject);
        open.told.extend(subjects.filter(|subject| *subject != MINOR).cloned());
        open
    }

    fn resolve(&mut self) -> Option<(News<'static>, Instant)> {
        let Open { since, last_alarm, outage, .. } = self.open.take()?;
        let after = self.calm_since?.since(since);
        Some((News::Resolved { after, outage }, last_alarm))
    }

    /// Holds back an alarm that keeps repeating, and the news of its end.
    fn damp<'a>(&mut self, now: Instant, news: News<'a>) -> Option<News<'a>> {
        let has_repeated =
            |alarm| self.alarms.iter().filter(|(earlier, _)| *earlier == alarm).count() >= REPEATS;
        let flaps = self.summary_at.is_some();
        let was_down_sent = std::mem::take(&mut self.is_down_sent);

        let alarm = match news {
            News::Served { outage } => {
                // It should not be the last word before an outage that is held back.
                let may_mislead = flaps && has_repeated((Kind::Down, None)) && outage < LONG_OUTAGE;
                return (was_down_sent && !may_mislead).then_some(news);
            }
            News::Resolved { .. } | News::Flapping { .. } => return Some(news),
            News::Down | News::Failover(_) => (news.kind(), None),
            News::Warning(subject) => (Kind::Warning, Some(subject)),
        };
        let repeats = has_repeated(alarm);
        self.alarms.push((alarm, now));

        if !repeats {
            return Some(news);
        }
        if flaps {
            return None;
        }
        self.summary_at = Some(now + FLAP_WINDOW);
        Some(News::Flapping { alarms: self.alarms.len() })
    }

    /// An outage that was taken for flapping, and has not ended.
    fn long_outage(
        &self,
        look: &Look<'_>,
        verdict: &LastingVerdict,
    ) -> Option<(News<'static>, Instant)> {
        let since = verdict.down_since()?;
        let was_held_back = self.open.as_ref()?.is_down && !self.is_down_sent;
        let goes_on = look.now >= since + LONG_OUTAGE && look.group.state == State::NotServed;
        (was_held_back && goes_on).then_some((News::Down, since + LONG_OUTAGE / 2))
    }

    /// The summary of a group that flaps, if one is due.
    fn summary(&mut self, now: Instant) -> Option<(News<'static>, Instant)> {
        let due = self.summary_at.take_if(|at| now >= *at)?;
        if self.alarms.is_empty() {
            // What is still wrong is reported as usual, and so is the end of the incident.
            self.open.as_mut()?.told.clear();
            return None;
        }

        self.summary_at = Some(now + FLAP_WINDOW);
        Some((News::Flapping { alarms: self.alarms.len() }, due))
    }
}
