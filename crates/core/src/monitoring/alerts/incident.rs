//! Decides which alerts a group raises, from the first sign of trouble until all is well again.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::name_hash;

use crate::commands::rollout::witness::heard_nodes;
use crate::monitoring::status::moves::Move;
use crate::monitoring::status::{Cause, Name, Role};
use crate::monitoring::verdict::{HostState, State};

use super::concerns::{self, Concern, Urgency};
use super::delivery::{Alert, Kind};
use super::lasting::LastingVerdict;
use super::sight::Sight;
use super::start::Start;
use super::{Poll, words};

/// After a boot, the network and the other hosts may need this long.
const BOOT_TIME: Duration = Duration::from_mins(1);
/// A host that learns of a move later than this was away, and leaves the alert to the others.
const RECENT_MOVE: Duration = Duration::from_secs(15);
/// Minor warnings that begin within this time probably have one cause.
const TOGETHER: Duration = Duration::from_secs(30);
/// For how long nothing must be wrong before an incident ends.
pub(super) const CALM: Duration = Duration::from_secs(10);
/// A group flaps if it raises the same alarm for the third time within this time.
pub(super) const FLAP_WINDOW: Duration = Duration::from_mins(10);
const REPEATS: usize = 2;
/// An outage of this length is no flapping, and is always reported.
pub(super) const LONG_OUTAGE: Duration = Duration::from_mins(1);

/// If the host that raised an alarm has forgotten it, the others try for this long to send the all-clear.
const ALL_CLEAR_TIME: Duration = Duration::from_mins(30);
/// This long after a takeover, a host knows whether it still hears any host or reaches any machine.
const PROBE_TIME: Duration = Duration::from_secs(4);

/// What an alert is about.
#[derive(Debug)]
pub(super) enum News<'a> {
    Down,
    /// This host cannot know whether clients are served.
    CutOff,
    Failover(&'a Move),
    /// There is at least one concern.
    Warning(Vec<Concern>),
    /// A host serves after a time in which none did, and this one did not run.
    Restarted {
        is_calm: bool,
    },
    /// The end of an incident that this host has not followed.
    Settled,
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
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Down => Kind::Down,
            Self::Failover(_) => Kind::Failover,
            Self::CutOff | Self::Warning(_) => Kind::Warning,
            Self::Served { .. } | Self::Restarted { is_calm: false } => Kind::Served,
            Self::Resolved { .. } | Self::Restarted { is_calm: true } | Self::Settled => {
                Kind::Resolved
            }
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
    #[serde(default)]
    cut_off: CutOffAlarm,
    #[serde(default)]
    start: Start,
}

/// The alarm for the time in which this host cannot know whether clients are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum CutOffAlarm {
    #[default]
    None,
    /// It was raised, and left to the summaries of a group that flaps.
    HeldBack,
    Sent,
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
        Self {
            new_since: Some(now),
            moves_from: now,
            start: Start::AwaitsHolder,
            ..Self::default()
        }
    }

    pub(super) fn update(&mut self, poll: &Poll<'_>, verdict: &LastingVerdict) -> Option<Alert> {
        let has_joined = poll.group.holder.is_some() && !poll.summary.is_cut_off();
        if has_joined && self.new_since.take().is_some() {
            self.moves_from = poll.now;
        }
        self.alarms.retain(|(_, at)| poll.now < *at + FLAP_WINDOW);
        self.follow_concerns(poll);

        // A move that this host has missed is left to the others. Its own is news if a client turns up.
        if !verdict.is_sure(poll.now) && poll.details.role != Role::Active {
            self.moves_from = poll.now;
        }

        let found = match (poll.sight(), verdict.down_since()) {
            (Sight::Blind, _) => self.while_blind(poll, verdict),
            (Sight::Awaited, _) => return None,
            (Sight::Clear, _) if !verdict.is_sure(poll.now) => return None,
            (Sight::Clear, Some(since)) => self.while_down(poll, since),
            (Sight::Clear, None) if poll.group.state == State::NotServed => None,
            (Sight::Clear, None) => self.while_served(poll, verdict),
        };
        let found = found.and_then(|(news, since)| Some((self.damp(poll.now, news)?, since)));
        let (news, since) =
            found.or_else(|| self.long_outage(poll, verdict)).or_else(|| self.summary(poll.now))?;

        self.is_down_sent |= news.kind() == Kind::Down;
        if matches!(news, News::CutOff) {
            self.cut_off = CutOffAlarm::Sent;
        }
        Some(words::alert(poll, &news, since))
    }

    /// Whether this host will send the all-clear for something.
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some() || self.summary_at.is_some()
    }

    /// Nobody was told that the group flaps, so the next alarm must not be held back.
    pub(super) fn end_flapping(&mut self) {
        self.summary_at = None;
    }

    /// The all-clear for an alarm that no host remembers raising, if all is well.
    pub(super) fn all_clear(&self, poll: &Poll<'_>) -> Option<Alert> {
        let calm_for = poll.now.since(self.calm_since?);
        let is_due = (2 * CALM..ALL_CLEAR_TIME).contains(&calm_for) && !self.is_open();
        let is_well = poll.group.state == State::Ok && poll.details.role != Role::VotesOnly;
        (is_due && is_well).then(|| words::alert(poll, &News::Settled, poll.now))
    }

    /// The alert of a node that has stopped, if it leaves nobody to serve or to say so.
    pub(super) fn alert_at_stop(&self, poll: &Poll<'_>, verdict: &LastingVerdict) -> Option<Alert> {
        let holder = verdict.last_holder()?;
        let is_last = poll.other_nodes().all(|node| node.state.is_gone());

        let has_stopped = |name: &str| {
            let mut others = poll.other_nodes();
            name == poll.status.node
                || others.any(|node| node.name == name && node.state == HostState::Stopped)
        };
        let has_evidence = poll.unheard_nodes().next().is_none()
            || (has_stopped(holder) && verdict.is_sure(poll.now));

        let is_told = self.is_down_sent && poll.group.holder.is_none();
        (is_last && has_evidence && !is_told).then(|| words::last(poll))
    }

    fn follow_concerns(&mut self, poll: &Poll<'_>) {
        let before = std::mem::take(&mut self.concerns);
        // A witness knows too little about the nodes, and they report for themselves.
        if poll.details.role != Role::VotesOnly {
            for concern in concerns::all(poll) {
                let known = before.iter().find(|(known, _)| {
                    (&known.subject, known.urgency) == (&concern.subject, concern.urgency)
                });
                self.concerns.push((concern, known.map_or(poll.now, |(_, since)| *since)));
            }
        }

        // What nobody has heard of yet does not hold up the end of other trouble.
        let counts =
            |concern: &Concern| !concern.urgency.needs_own_alert() || self.was_told(concern);
        let has_concern = self.concerns.iter().any(|(concern, _)| counts(concern));
        // No node would follow the all-clear of a witness with another one when a missing host is back.
        let is_missing = |state: HostState| state.is_gone() || state == HostState::NotReady;
        let misses_host = poll.details.role == Role::VotesOnly
            && poll.summary.hosts.iter().any(|host| is_missing(host.state));
        if has_concern || misses_host || poll.group.state == State::NotServed {
            self.calm_since = None;
        } else {
            self.calm_since.get_or_insert(poll.now);
        }

        // If such a concern returns, it is news again.
        if let Some(open) = &mut self.open
            && poll.now >= open.last_alarm + CALM
            && (has_concern || self.summary_at.is_some())
        {
            open.told.retain(|told| self.concerns.iter().any(|(now, _)| now.subject == *told));
        }
    }

    fn was_told(&self, concern: &Concern) -> bool {
        self.open.as_ref().is_some_and(|open| open.told.contains(&concern.subject))
    }

    /// Whether it is this host's turn to say that it sees no holder.
    fn may_raise_outage(&self, poll: &Poll<'_>) -> bool {
        let is_installed = poll.status.voting.as_ref().is_none_or(|voting| voting.settled);
        let grace = if is_installed { BOOT_TIME } else { Urgency::Low.delay() };
        let is_starting = self.new_since.is_some_and(|start| poll.now < start + grace);

        let hears_node = heard_nodes(poll.status).next().is_some();
        let is_left_to_nodes = poll.details.role == Role::VotesOnly && hears_node;

        let is_told = self.open.as_ref().is_some_and(|open| open.is_down);
        !is_starting && !is_left_to_nodes && !is_told
    }

    /// Returns news, and since when they are true.
    fn while_down(&mut self, poll: &Poll<'_>, since: Instant) -> Option<(News<'static>, Instant)> {
        self.moves_from = poll.now;
        if !self.may_raise_outage(poll) || poll.group.state != State::NotServed {
            return None;
        }

        self.start = Start::Over;
        self.raise(poll.now, since).is_down = true;
        Some((News::Down, since))
    }

    fn while_blind(
        &mut self,
        poll: &Poll<'_>,
        verdict: &LastingVerdict,
    ) -> Option<(News<'static>, Instant)> {
        let since = verdict.blind_since()?;
        if self.cut_off != CutOffAlarm::None || !self.may_raise_outage(poll) {
            return None;
        }

        // The others may be serving, so the end of this will not prove an outage.
        self.start = Start::Over;
        self.cut_off = CutOffAlarm::HeldBack;
        self.raise(poll.now, since);
        Some((News::CutOff, since))
    }

    fn while_served<'a>(
        &mut self,
        poll: &Poll<'a>,
        verdict: &LastingVerdict,
    ) -> Option<(News<'a>, Instant)> {
        let now = poll.now;
        self.cut_off = CutOffAlarm::None;
        if self.start.take_ended_outage(poll) {
            let is_calm = self.calm_since.is_some() && !self.is_open();
            if !is_calm {
                self.raise(now, now);
            }
            return Some((News::Restarted { is_calm }, poll.status.started));
        }

        if let Some(open) = self.open.as_mut().filter(|open| open.is_down) {
            let (outage, alarm) = (verdict.last_outage(), open.last_alarm);
            open.is_down = false;
            open.outage += outage;
            if poll.group.state == State::Ok {
                // The backups have had the same failure, and only wait for their recovery delay.
                self.concerns.clear();
                self.calm_since.get_or_insert(now);
            }
            if self.calm_since.is_some() && self.summary_at.is_none() {
                return self.resolve();
            }
            self.raise(now, now);
            return Some((News::Served { outage }, alarm));
        }

        if let Some(moved) = poll.details.moved.as_ref().filter(|moved| self.is_new(now, moved)) {
            return self.after_failover(poll, moved);
        }
        if let Some(warning) = self.due_warning(now) {
            return Some(warning);
        }

        if now < self.calm_since? + CALM || self.summary_at.is_some() {
            return None;
        }
        self.resolve()
    }

    fn is_new(&self, now: Instant, moved: &Move) -> bool {
        moved.is_failover() && moved.since > self.moves_from && now < moved.since + RECENT_MOVE
    }

    fn after_failover<'a>(
        &mut self,
        poll: &Poll<'_>,
        moved: &'a Move,
    ) -> Option<(News<'a>, Instant)> {
        let now = poll.now;
        // Without a lease, a backup also takes over when it is cut off itself.
        let may_be_cut_off = poll.details.lease.is_none() && moved.cause == Cause::HostSilent;
        if may_be_cut_off && now < moved.since + PROBE_TIME {
            return None;
        }
        self.moves_from = now;

        // In a switchover, the old primary is healthy, and only has another role now.
        let mut replicas = poll.details.candidates.iter().filter(|node| node.awaits_role);
        let was_given_up = matches!(moved.cause, Cause::Unfit | Cause::Health);
        if was_given_up && replicas.any(|node| Some(&node.node) == moved.from.as_ref()) {
            return None;
        }

        let gap = Duration::from_millis(moved.gap_ms.unwrap_or(0));
        let old_holder = moved.from.iter().flat_map(|name| concerns::of_lost_host(name));
        self.raise(now, moved.since.before(gap)).told.extend(old_holder);

        // After a pause, the messages that have waited make a move seem newer than it is.
        let is_misdated = poll.has_condition(&Name::Stalled) && poll.details.role != Role::Active;
        let since = if is_misdated { now.before(FLAP_WINDOW) } else { moved.since };
        Some((News::Failover(moved), since))
    }

    /// A concern that has lasted, with those that have begun at about the same time.
    fn due_warning(&mut self, now: Instant) -> Option<(News<'static>, Instant)> {
        let due_at = |at: Instant| {
            let untold = self.concerns.iter().filter(|(concern, _)| !self.was_told(concern));
            untold.filter(move |(concern, since)| at >= *since + concern.urgency.delay())
        };
        let (first, since) = due_at(now).next()?.clone();

        let mut all = vec![first];
        if all[0].urgency.needs_own_alert() {
            let others = due_at(now + TOGETHER).map(|(concern, _)| concern.clone());
            all = others.filter(|concern| concern.urgency.needs_own_alert()).collect();
        }
        self.raise(now, since).told.extend(all.iter().map(|concern| concern.subject.clone()));
        Some((News::Warning(all), since))
    }

    /// Opens an incident, or adds to the open one. The alarm describes all that is wrong now.
    fn raise(&mut self, now: Instant, since: Instant) -> &mut Open {
        self.calm_since = None;
        let open = self.open.get_or_insert_with(|| Open { since, ..Open::default() });
        open.last_alarm = now;

        let covered =
            self.concerns.iter().filter(|(concern, _)| !concern.urgency.needs_own_alert());
        open.told.extend(covered.map(|(concern, _)| concern.subject.clone()));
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

        let alarm = match &news {
            &News::Served { outage } => {
                // It should not be the last word before an outage that is held back.
                let may_mislead = flaps && has_repeated((Kind::Down, None)) && outage < LONG_OUTAGE;
                return (was_down_sent && !may_mislead).then_some(news);
            }
            News::Resolved { .. }
            | News::Restarted { .. }
            | News::Settled
            | News::Flapping { .. } => {
                return Some(news);
            }
            News::Down | News::CutOff | News::Failover(_) => (news.kind(), None),
            News::Warning(all) => (Kind::Warning, Some(name_hash(&all[0].subject))),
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
        poll: &Poll<'_>,
        verdict: &LastingVerdict,
    ) -> Option<(News<'static>, Instant)> {
        if poll.sight() == Sight::Blind {
            let since = verdict.blind_since()?;
            let goes_on = self.cut_off == CutOffAlarm::HeldBack && poll.now >= since + LONG_OUTAGE;
            return goes_on.then_some((News::CutOff, since + LONG_OUTAGE / 2));
        }

        let since = verdict.down_since()?;
        let was_held_back = self.open.as_ref()?.is_down && !self.is_down_sent;
        let goes_on = poll.now >= since + LONG_OUTAGE && poll.group.state == State::NotServed;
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
