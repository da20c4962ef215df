//! Decides which alerts a group raises, from the first sign of trouble until all is well again.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::notice::Notice;
use vipd_data::status::moves::Move;
use vipd_data::status::{Cause, Name, Role, Severity};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::fact::Fact;

use crate::rollout::witness::heard_nodes;
use crate::verdict::{HostState, State};

use super::alert::{Alert, Kind, News};
use super::concerns::{self, Concern, TOGETHER, Urgency};
use super::crash;
use super::flapping::{self, Trouble};
use super::lasting::LastingVerdict;
use super::poll::Poll;
use super::repairs::Repairs;
use super::sight::Sight;
use super::start::Start;
use super::times::{CALM, FLAP_WINDOW, LONG_OUTAGE};
use super::words;

/// After a boot, the network and the other hosts may need this long.
const BOOT_TIME: Duration = Duration::from_mins(1);
/// A host that learns of a move later than this was away, and leaves the alert to the others.
const RECENT_MOVE: Duration = Duration::from_secs(15);
/// How often an alarm about one trouble may come within [`FLAP_WINDOW`] before the group flaps.
const REPEATS: usize = 2;
/// The end of a warning is repeated until its notice has expired on the other hosts.
const RETRACTION_POLLS: u8 = 6;
/// An alert that is raised this long after an outage began is not the one that calls it flapping.
const AFTER_FLAPPING: Duration = Duration::from_secs(10);
/// The same for a host that is cut off, which proves nothing about the clients.
const LONG_BLINDNESS: Duration = Duration::from_mins(1);

/// If the host that raised an alarm has forgotten it, the others try for this long to send the all-clear.
const ALL_CLEAR_TIME: Duration = Duration::from_mins(30);
/// This long after a takeover, a host knows whether it still hears any host or reaches any machine.
const PROBE_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Incident {
    /// When the monitor began, until it has seen a holder.
    new_since: Option<Instant>,
    /// Earlier moves are no news.
    moves_from: Instant,
    /// The same for crashes of the holder's proxy.
    crashes_from: Instant,
    /// What is wrong now, and since when.
    concerns: Vec<(Concern, Instant)>,
    /// Since when nothing is wrong.
    calm_since: Option<Instant>,
    /// Since when the group is OK, and no other host has a warning either.
    well_since: Option<Instant>,
    /// For how many more polls the others are told that this host no longer has a warning.
    retraction_left: u8,
    open: Option<Open>,
    /// The alarms within [`FLAP_WINDOW`], including those that were held back.
    alarms: Vec<(Trouble, Instant)>,
    /// Those of their troubles that have come too often.
    repeated: Vec<Trouble>,
    /// The cause of the last alarm about such a trouble.
    repeated_cause: String,
    /// When the next summary is due, while the group flaps.
    summary_at: Option<Instant>,
    /// Whether the alert DOWN was sent for the outage that is under way.
    is_down_sent: bool,
    /// Whether an alert about flapping has mentioned that outage.
    is_down_mentioned: bool,
    cut_off: CutOffAlarm,
    start: Start,
    /// Whether checks of this host have failed without a break since before an operator kept it from serving.
    pub(super) has_failed_in_service: bool,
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
    /// The keys of the concerns that an alarm has covered.
    told: BTreeSet<String>,
    /// Those of them whose alarm was held back, so that nobody waits for their end.
    held_back: BTreeSet<String>,
    repairs: Repairs,
    /// When an outage last ended. The alert for that also stands for what ends with it.
    served_at: Option<Instant>,
}

impl Incident {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            new_since: Some(now),
            moves_from: now,
            crashes_from: now,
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
        self.repeated.retain(|trouble| self.alarms.iter().any(|(alarm, _)| alarm == trouble));
        self.has_failed_in_service = poll
            .failing_checks()
            .any(|check| poll.has_failed_in_service || check.severity >= Severity::Warn);
        self.follow_concerns(poll);

        // A move that this host has missed is left to the others. Its own is news if a client turns up.
        if !verdict.is_sure(poll.now) && poll.details.role != Role::Active {
            self.moves_from = poll.now;
        }

        let mut untold: Vec<_> = self.concerns.iter().map(|(concern, _)| concern.clone()).collect();
        untold.retain(|concern| !self.was_told(concern));
        let told = self.open.as_ref().map(|open| open.told.clone()).unwrap_or_default();

        let found = match (poll.sight(), verdict.down_since()) {
            (Sight::Blind, _) => self.while_blind(poll, verdict),
            (Sight::Awaited, _) => return None,
            (Sight::Clear, _) if !verdict.is_sure(poll.now) => return None,
            (Sight::Clear, Some(since)) => self.while_down(poll, verdict, since),
            (Sight::Clear, None) if poll.group.state == State::NotServed => None,
            (Sight::Clear, None) => self.while_served(poll, verdict),
        };
        let found = found.and_then(|(news, since)| Some((self.damp(poll, news, told)?, since)));
        let (news, since) =
            found.or_else(|| self.long_outage(poll, verdict)).or_else(|| self.summary(poll.now))?;

        self.is_down_sent |= news.kind() == Kind::Down;
        self.is_down_mentioned |=
            news.kind() == Kind::Flapping && poll.group.state == State::NotServed;
        if matches!(news, News::CutOff) {
            self.cut_off = CutOffAlarm::Sent;
        }

        let covered: Vec<_> = untold.into_iter().filter(|concern| self.was_told(concern)).collect();
        Some(words::alert(poll, &news, since, &covered))
    }

    /// Whether people were told of the concern with this key, and not yet of its end.
    pub(super) fn has_told(&self, key: &str) -> bool {
        self.open.as_ref().is_some_and(|open| open.told.contains(key))
    }

    /// The notice that keeps the other hosts from saying that all is well. The warning need not have been told
    /// in this boot.
    pub(super) fn warning_notice(&mut self, poll: &Poll<'_>) -> Option<Notice> {
        let counts = |concern: &&Concern| {
            // The others see for themselves whether a host that they hear is ready.
            let is_obvious = concern.is_of_whole_host() && !poll.is_gone(&concern.host);
            !is_obvious && (concern.urgency != Urgency::Reminder || self.was_told(concern))
        };
        let first = self.concerns.iter().map(|(concern, _)| concern).find(counts);
        let warning = first.map(|concern| concern.what.as_str()).or_else(|| poll.excused_failure());

        // A notice outlives its last repetition, so the end of a warning must be said, too.
        if warning.is_some() {
            self.retraction_left = RETRACTION_POLLS;
        } else {
            self.retraction_left = self.retraction_left.checked_sub(1)?;
        }

        let notice = Notice::new(Fact::Warns { group: &poll.group.name }, Instant::BOOT);
        Some(Notice { detail: warning.unwrap_or_default().to_owned(), ..notice })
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
        let well_for = poll.now.since(self.well_since?);
        let is_due = (2 * CALM..ALL_CLEAR_TIME).contains(&well_for) && !self.is_open();
        let is_node = poll.details.role != Role::VotesOnly;
        (is_due && is_node).then(|| words::alert(poll, &News::Settled, poll.now, &[]))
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
                    known.key() == concern.key() && known.urgency == concern.urgency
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
        let is_served = poll.group.state != State::NotServed;
        if has_concern || misses_host || !is_served || awaits_checks(poll) {
            self.calm_since = None;
        } else {
            self.calm_since.get_or_insert(poll.now);
        }

        let is_well = poll.group.state == State::Ok && !poll.has_distant_warning();
        if is_well && self.calm_since.is_some() {
            self.well_since.get_or_insert(poll.now);
        } else {
            self.well_since = None;
        }

        self.follow_repairs(poll, before);

        // If such a concern returns, it is news again.
        if let Some(Open { told, repairs, last_alarm, .. }) = &mut self.open
            && poll.now >= *last_alarm + CALM
            && (has_concern || self.summary_at.is_some())
        {
            let stands = |key: &String| self.concerns.iter().any(|(now, _)| now.key() == *key);
            told.retain(|key| stands(key) || repairs.contains(key));
        }
    }

    /// `before` has the concerns of the last poll.
    fn follow_repairs(&mut self, poll: &Poll<'_>, before: Vec<(Concern, Instant)>) {
        let Some(open) = &mut self.open else { return };

        let ends_with_outage =
            open.is_down || open.served_at.is_some_and(|at| poll.now < at + CALM);
        for (concern, _) in before {
            let key = concern.key();
            if open.told.contains(&key) && !open.repairs.contains(&key) && !ends_with_outage {
                open.repairs.add(poll.now, concern);
            }
        }
        open.repairs.update(poll, &self.concerns);
        open.held_back.retain(|key| open.told.contains(key));
    }

    fn was_told(&self, concern: &Concern) -> bool {
        self.has_told(&concern.key())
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
    fn while_down(
        &mut self,
        poll: &Poll<'_>,
        verdict: &LastingVerdict,
        since: Instant,
    ) -> Option<(News<'static>, Instant)> {
        // The end of the outage tells a move, but not that the database has another primary.
        if !poll.follows_primary {
            self.moves_from = poll.now;
        }
        // A host that is cut off for the second time still has its verdict from the first.
        let is_certain = poll.group.state == State::NotServed && !verdict.is_outage_in_doubt();
        if !self.may_raise_outage(poll) || !is_certain {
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
            let is_calm =
                self.calm_since.is_some() && !self.is_open() && !poll.has_distant_warning();
            if !is_calm {
                self.raise(now, now);
            }
            return Some((News::Restarted { is_calm }, poll.status.started));
        }

        let moved = poll.details.moved.as_ref().filter(|moved| self.is_new(poll, moved));
        if let Some(moved) = moved.filter(|_| poll.follows_primary) {
            return self.after_failover(poll, moved);
        }

        if let Some(open) = self.open.as_mut().filter(|open| open.is_down) {
            let (outage, alarm) = (verdict.last_outage(), open.last_alarm);
            self.crashes_from = now;
            open.is_down = false;
            open.outage += outage;
            open.served_at = Some(now);
            if poll.group.state == State::Ok {
                // The backups have had the same failure, and only wait for their recovery delay.
                self.concerns.clear();
                self.calm_since.get_or_insert(now);
            }
            if self.calm_since.is_some() && self.summary_at.is_none() && !poll.has_distant_warning()
            {
                return self.resolve();
            }
            self.raise(now, now);
            return Some((News::Served { outage }, alarm));
        }

        if let Some(moved) = moved {
            return self.after_failover(poll, moved);
        }
        if let Some(crash) = crash::due(poll, self.crashes_from) {
            self.crashes_from = now;
            self.raise(now, crash.at);
            return Some((News::Crash(crash), crash.at));
        }
        if let Some(warning) = self.due_warning(now) {
            return Some(warning);
        }

        let Some(calm_since) = self.calm_since.filter(|_| self.summary_at.is_none()) else {
            return self.due_repairs(now);
        };
        if now < calm_since + CALM {
            return None;
        }
        if poll.has_distant_warning() {
            // The all-clear is left to whichever host sees the end of that.
            let (ended, since) = self.open.take()?.repairs.take_ended(now)?;
            return Some((News::Repaired(ended), since));
        }
        self.resolve()
    }

    /// The concerns that have ended beside one that was told and stands.
    fn due_repairs(&mut self, now: Instant) -> Option<(News<'static>, Instant)> {
        let flaps = self.summary_at.is_some();
        if !flaps && !self.concerns.iter().any(|(concern, _)| self.was_told(concern)) {
            return None;
        }

        let open = self.open.as_mut()?;
        let (mut ended, since) = open.repairs.take_due(now)?;
        for concern in &ended {
            open.told.remove(&concern.key());
        }

        // The all-clear may then be far off, and whoever has heard of a lost host must not search for it.
        if flaps {
            ended.retain(|one| one.is_of_lost_host() && !open.held_back.contains(&one.key()));
        }
        (!ended.is_empty()).then_some((News::Repaired(ended), since))
    }

    fn is_new(&self, poll: &Poll<'_>, moved: &Move) -> bool {
        if moved.since <= self.moves_from {
            return false;
        }

        let is_recent = poll.now < moved.since + RECENT_MOVE;
        if poll.follows_primary {
            // The new primary may take clients only much later.
            let has_changed = moved.from.as_ref().is_some_and(|from| *from != moved.to);
            return has_changed && (is_recent || poll.details.role == Role::Active);
        }
        moved.is_failover() && is_recent
    }

    fn after_failover<'a>(
        &mut self,
        poll: &Poll<'_>,
        moved: &'a Move,
    ) -> Option<(News<'a>, Instant)> {
        let now = poll.now;
        // Without a lease, a backup also takes over when it is cut off itself.
        let may_be_cut_off = poll.details.lease.is_none() && moved.cause == Cause::HostSilent;
        let lacks_evidence = now < moved.since + PROBE_TIME || poll.details.evidence.is_isolated;
        if may_be_cut_off && lacks_evidence {
            return None;
        }
        self.moves_from = now;

        let gap = Duration::from_millis(moved.gap_ms.unwrap_or(0));
        let outage_alarm =
            self.open.as_ref().filter(|open| open.is_down).map(|open| open.last_alarm);
        let open = self.raise(now, moved.since.before(gap));
        open.told.extend(moved.from.iter().flat_map(|name| concerns::of_lost_host(name)));
        // The hosts tell by this time whether one of them has reported the end of that outage.
        open.last_alarm = outage_alarm.unwrap_or(now);

        // After a pause, the messages that have waited make a move seem newer than it is.
        let is_misdated = poll.has_condition(&Name::Stalled) && poll.details.role != Role::Active;
        let since = if is_misdated { now.before(FLAP_WINDOW) } else { moved.since };
        let news =
            if poll.follows_primary { News::NewPrimary(moved) } else { News::Failover(moved) };
        Some((news, since))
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
        self.raise(now, since).told.extend(all.iter().map(Concern::key));
        Some((News::Warning(all), since))
    }

    /// Opens an incident, or adds to the open one. The alarm describes all that is wrong now.
    fn raise(&mut self, now: Instant, since: Instant) -> &mut Open {
        self.calm_since = None;
        let open = self.open.get_or_insert_with(|| Open { since, ..Open::default() });
        open.last_alarm = now;

        let covered =
            self.concerns.iter().filter(|(concern, _)| !concern.urgency.needs_own_alert());
        open.told.extend(covered.map(|(concern, _)| concern.key()));
        open
    }

    fn resolve(&mut self) -> Option<(News<'static>, Instant)> {
        let Open { since, last_alarm, outage, repairs, .. } = self.open.take()?;
        let after = self.calm_since?.since(since);
        Some((News::Resolved { after, outage, ended: repairs.into_concerns() }, last_alarm))
    }

    /// Holds back an alarm that keeps repeating, and the end of an outage that nobody has heard of. `told` has
    /// the keys of the concerns that were told before this news.
    fn damp<'a>(
        &mut self,
        poll: &Poll<'_>,
        news: News<'a>,
        told: BTreeSet<String>,
    ) -> Option<News<'a>> {
        if matches!(news.kind(), Kind::Served | Kind::Resolved) {
            let was_heard_of = self.end_outage();
            if !was_heard_of && matches!(news, News::Served { .. }) {
                self.hold_back(&news, told);
                return None;
            }
        }

        let Some(trouble) = flapping::trouble(poll, &news) else { return Some(news) };
        let earlier = self.alarms.iter().filter(|(alarm, _)| *alarm == trouble).count();
        self.alarms.push((trouble, poll.now));
        if earlier < REPEATS {
            return Some(news);
        }

        if !self.repeated.contains(&trouble) {
            self.repeated.push(trouble);
        }
        self.repeated_cause = words::repeated_cause(poll, &news);
        if self.summary_at.is_some() {
            self.hold_back(&news, told);
            return None;
        }
        Some(self.flapping(poll.now))
    }

    /// Nobody hears this news, so whatever else it would have covered is still to be told.
    fn hold_back(&mut self, news: &News<'_>, told: BTreeSet<String>) {
        let Some(open) = &mut self.open else { return };
        open.told = told;

        let News::Warning(all) = news else { return };
        let is_same = |one: &&Concern| one.host == all[0].host && one.name == all[0].name;
        for concern in self.concerns.iter().map(|(concern, _)| concern).filter(is_same) {
            if open.told.insert(concern.key()) {
                open.held_back.insert(concern.key());
            }
        }
    }

    /// Says what keeps coming back, and begins the time until the next summary.
    fn flapping(&mut self, now: Instant) -> News<'static> {
        self.summary_at = Some(now + FLAP_WINDOW);
        if let Some(open) = &mut self.open {
            // The alert quotes what is wrong now.
            open.held_back.clear();
        }

        let alarms = self.alarms.iter().filter(|(alarm, _)| self.repeated.contains(alarm)).count();
        News::Flapping { alarms, cause: self.repeated_cause.clone() }
    }

    /// Returns whether people have heard of the outage.
    fn end_outage(&mut self) -> bool {
        let was_heard_of = self.is_down_sent || self.is_down_mentioned;
        self.is_down_sent = false;
        self.is_down_mentioned = false;
        was_heard_of
    }

    /// An outage that was taken for flapping, and has not ended.
    fn long_outage(
        &self,
        poll: &Poll<'_>,
        verdict: &LastingVerdict,
    ) -> Option<(News<'static>, Instant)> {
        if poll.sight() == Sight::Blind {
            let since = verdict.blind_since()?;
            let goes_on =
                self.cut_off == CutOffAlarm::HeldBack && poll.now >= since + LONG_BLINDNESS;
            return goes_on.then_some((News::CutOff, since + LONG_BLINDNESS / 2));
        }

        let since = verdict.down_since()?;
        let was_held_back = self.open.as_ref()?.is_down && !self.is_down_sent;
        let goes_on = poll.now >= since + LONG_OUTAGE && poll.group.state == State::NotServed;
        (was_held_back && goes_on).then_some((News::Down, since + AFTER_FLAPPING))
    }

    /// The summary of a group that flaps, if one is due.
    fn summary(&mut self, now: Instant) -> Option<(News<'static>, Instant)> {
        let due = self.summary_at.take_if(|at| now >= *at)?;
        if self.repeated.is_empty() {
            // What is still wrong is reported as usual, and so is the end of the incident.
            let open = self.open.as_mut()?;
            open.told.clear();
            open.repairs = Repairs::default();
            return None;
        }

        Some((self.flapping(now), due))
    }
}

/// Whether a host has just started a check, and so cannot know yet whether an earlier warning still holds.
fn awaits_checks(poll: &Poll<'_>) -> bool {
    let mut checks = poll.details.candidates.iter().flat_map(|node| &node.checks);
    checks.any(|check| check.is_awaited() && poll.now < check.since + BOOT_TIME)
}
