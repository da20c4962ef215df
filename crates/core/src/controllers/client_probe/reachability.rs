//! What follows for this host: whether it counts as unfit for a group, and whether it may preempt.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use vipd_data::event::CLIENT_WATCH_TIME;
use vipd_data::message;
use vipd_data::status::Standing;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::client_probe::{Finding, Reach, Sighting};

use crate::group::Group;
use crate::parts::health::check::CheckState;
use crate::parts::health::fitness::{ClientFault, ClientLimits, Hold};
use crate::parts::question::{INTERVAL, PATIENCE, RETRY};

use super::reports::{self, Seen};
use super::tenure::Unreached;

/// For how long a host stays unfit after a fault, while another holder answers. Whether it is
/// repaired cannot be seen without the address. The pause doubles with each relapse.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 5;
/// A fault after this time is no relapse.
const FORGOTTEN: Duration = Duration::from_hours(1);
/// For how long this host must reach nobody while others do, before it counts as cut off. When a
/// switch fails for all, their reports take a moment to say so.
const MIN_ISOLATION: Duration = Duration::from_secs(2);
/// For how long a holder has been silent, at least, when a backup first reports the loss.
const REPORTED_AFTER: Duration = RETRY.saturating_mul(6);
/// With patient times, a check finds a full proxy up to this much later than the probe can.
const CHECK_TIME: Duration = Duration::from_millis(1500);
/// With each report a backup asks again. If it gets an answer, it says so within this time.
const RETRACTION: Duration = Duration::from_millis(200);
/// For how long open connections count as served after one of them was in use.
const SERVED_FOR: Duration = Duration::from_secs(30);

/// This host on the networks of a group.
#[derive(Debug, Default)]
pub(super) struct Situation<'a> {
    /// An interface on which no machine answers, and whether another node reaches one there.
    pub(super) isolated: Option<(&'a str, bool)>,
    /// An interface on which the other nodes do not hear this one, or on which that is not known yet.
    pub(super) unheard: Option<&'a str>,
    /// For how long the group tolerates a silence.
    pub(super) patience: Duration,
    /// The service's port has fallen silent on all other nodes.
    pub(super) is_port_closed_elsewhere: bool,
    /// It accepts their connections at the own address of this host.
    pub(super) accepts_at_own_address: bool,
    /// A backup misses an answer of this holder, and one works.
    pub(super) has_working_backup: bool,
}

/// The backups agreed that this host did not answer.
#[derive(Debug)]
struct Fault {
    found: ClientFault,
    reach: Reach,
    ends_at: Instant,
}

/// The backups agree that this holder does not answer, but it may only have paused.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    since: Instant,
    /// When it becomes a fault. That is set by a report that arrives after the patience has ended.
    certain_at: Option<Instant>,
}

/// Nothing has shown that the last fault is repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    /// The own address of this host has accepted connections throughout that fault.
    OfFloatingAddress,
    OfHost,
}

/// Where an address has had clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    OtherPorts,
    /// On the service's port.
    Port,
}

#[derive(Debug, Default)]
pub(super) struct Reachability {
    suspicion: Option<Suspicion>,
    /// The backups agree that this holder answers, but not on the service's port.
    lacks_port: bool,
    /// An address whose port is silent for a backup, and may still be open to clients.
    silent: Option<IpAddr>,
    /// The same address, if only its port is silent, and it was open without a client, unlike another one.
    unused: Option<IpAddr>,
    /// The addresses that have had a client on this host.
    used: BTreeMap<IpAddr, Use>,
    /// The backups have reached the port on all addresses since this host took over, so clients could, too.
    was_open: bool,
    watched_until: Instant,
    /// The addresses that have had a new client since their port fell silent.
    with_clients: BTreeSet<IpAddr>,
    /// Those whose open connections are still served since then, and until when that counts.
    served: BTreeMap<IpAddr, Instant>,
    /// The silent address, if it is one of them and no backup is ready.
    kept: Option<IpAddr>,
    fault: Option<Fault>,
    /// When the last fault began, and how many came shortly before it.
    last_fault: Option<(Instant, u32)>,
    doubt: Option<Doubt>,
    /// The last fault was one of the whole link, so its repair can be seen.
    was_isolated: bool,
    isolated_since: Option<Instant>,
    cut_off: Option<ClientFault>,
    /// Earlier reports may be about the time before this host had all its addresses, or about a pause.
    trusted_from: Instant,
}

impl Reachability {
    /// Whether this host reaches nobody on a network on which other nodes do.
    pub(super) fn is_cut_off(&self) -> bool {
        self.cut_off.is_some()
    }

    /// Whether it matters now if the other nodes answer on the service's port.
    pub(super) fn needs_comparison(&self) -> bool {
        self.lacks_port && self.fault.is_none()
    }

    /// An address whose port is silent for the backups, but not for all clients.
    pub(super) fn open_to_clients(&self) -> Option<IpAddr> {
        self.with_new_client().or(self.kept)
    }

    fn with_new_client(&self) -> Option<IpAddr> {
        self.silent.filter(|address| self.with_clients.contains(address))
    }

    /// An address whose silence harms nobody, while a move would cut the clients of the others.
    pub(super) fn unused(&self) -> Option<IpAddr> {
        self.unused
    }

    pub(super) fn is_used(&self, address: IpAddr) -> bool {
        self.used.get(&address) == Some(&Use::Port)
    }

    /// A first client during a silence is no sign that others have been shut out.
    pub(super) fn record_use(&mut self, address: IpAddr, found: Use) {
        if self.unused != Some(address) {
            let known = self.used.entry(address).or_insert(found);
            *known = found.max(*known);
        }
    }

    /// Where to watch for a new client from now on. If the address has had none on the service's `port`, it
    /// matters whether it still gets those of any other, which is port 0.
    pub(super) fn take_watch(&mut self, now: Instant, port: u16) -> Option<SocketAddr> {
        if now < self.watched_until || self.with_new_client().is_some() {
            return None;
        }

        let address = self.silent?;
        self.watched_until = now + CLIENT_WATCH_TIME;
        let has_other_clients = self.used.values().any(|found| *found == Use::Port);
        let is_for_others = has_other_clients && self.used.get(&address) == Some(&Use::OtherPorts);
        Some((address, if is_for_others && self.was_open { 0 } else { port }).into())
    }

    pub(super) fn record_client(&mut self, address: IpAddr) {
        self.with_clients.insert(address);
    }

    pub(super) fn record_served(&mut self, now: Instant, address: IpAddr) {
        self.served.insert(address, now + SERVED_FOR);
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.suspicion?.certain_at
    }

    /// A pause has ended. Findings count again when everybody has had the time to ask anew.
    pub(super) fn distrust(&mut self, now: Instant) {
        self.trusted_from = now + INTERVAL + PATIENCE;
        self.suspicion = None;
        self.isolated_since = None;
    }

    /// An operator says that this host is repaired.
    pub(super) fn forgive(&mut self) {
        self.end_fault();
        self.last_fault = None;
    }

    fn end_fault(&mut self) {
        self.fault = None;
        self.doubt = None;
    }

    /// Takes the sightings of the current holder, which may be this host.
    pub(super) fn update(
        &mut self,
        now: Instant,
        (group, port): (&Group, Option<u16>),
        sightings: &[Seen<'_>],
        situation: &Situation<'_>,
    ) -> ClientLimits {
        self.lacks_port = false;
        self.silent = None;
        self.unused = None;
        self.kept = None;
        self.served.retain(|_, until| now < *until);
        if !group.is_active() || reports::gets_further(sightings, Reach::Ip) {
            self.with_clients.clear();
            self.served.clear();
            self.watched_until = now;
        }

        self.was_open =
            group.is_active() && (self.was_open || reports::gets_further(sightings, Reach::Ip));

        if group.is_active() {
            self.judge_as_holder(now, (group, port), sightings, situation);
        } else {
            self.suspicion = None;
        }
        self.follow_link(now, group, situation);

        let pause = self.pause();
        if let Some(fault) = &mut self.fault {
            if !situation.accepts_at_own_address {
                self.doubt = Some(Doubt::OfHost);
            }

            // While the next holder does not answer either, all hosts may share the cause. Then each
            // is tried only once.
            let is_silent = sightings.iter().any(|seen| seen.sighting.finding.is_silent());
            if is_silent && !reports::gets_further(sightings, fault.reach) {
                fault.ends_at = now + pause;
            }
        }
        self.fault.take_if(|fault| now >= fault.ends_at);

        let unheard = situation.unheard.map(|name| Hold::Unheard(name.to_owned()));
        let is_port_gone = self.lacks_port && situation.is_port_closed_elsewhere;
        ClientLimits {
            flaw: if is_port_gone { Some(Standing::PortGone) } else { None },
            fault: self.fault.as_ref().map(|fault| &fault.found).or(self.cut_off.as_ref()).cloned(),
            hold: if self.doubt.is_some() { Some(Hold::InDoubt) } else { unheard },
            has_failed_address: self.doubt == Some(Doubt::OfFloatingAddress),
            ..ClientLimits::default()
        }
    }

    fn pause(&self) -> Duration {
        FIRST_PAUSE * (1 << self.last_fault.map_or(0, |(_, relapses)| relapses.min(MAX_DOUBLINGS)))
    }

    fn judge_as_holder(
        &mut self,
        now: Instant,
        (group, port): (&Group, Option<u16>),
        sightings: &[Seen<'_>],
        situation: &Situation<'_>,
    ) {
        let patience = situation.patience;
        let suspicion = self.suspicion.take();
        self.trusted_from = self.trusted_from.max(group.since() + PATIENCE);
        if !group.addresses.all_present() {
            self.trusted_from = now + INTERVAL + PATIENCE;
        }

        // The backups may have a file with other addresses.
        let counts = |seen: &&Seen<'_>| {
            seen.sighting.finding != Finding::Lost
                || (seen.at >= self.trusted_from && group.addresses.has(seen.sighting.address))
        };
        let sightings: Vec<_> = sightings.iter().filter(counts).copied().collect();
        let loss = reports::agreed_loss(&sightings);

        // A full proxy also leaves the probe's SYN unanswered. Its check shows that, and sees it end.
        let checks = group.health.checks();
        let is_starting = checks.iter().any(CheckState::is_idle) || group.restarts_for_takeover();
        let is_busy = is_starting || group.health.may_be_overloaded();
        if port.is_some() && !is_busy && !reports::gets_further(&sightings, Reach::Ip) {
            let mut all = loss.into_iter().chain(sightings.iter().map(|seen| seen.sighting));
            let lacks_answer =
                |one: &Sighting| one.finding.is_silent() && one.reach >= Reach::Neighbour;
            let silent = all.find(lacks_answer);
            self.silent = silent.map(|one| one.address);

            // A move would cut those connections, and their clients might fare worse afterwards.
            let is_served = |address: &IpAddr| self.served.contains_key(address);
            self.kept = self.silent.filter(|one| is_served(one) && !situation.has_working_backup);

            let has_clients = self.used.keys().any(|address| group.addresses.has(*address));
            let is_unused = |one: &Sighting| {
                self.was_open && one.reach == Reach::Ip && !self.used.contains_key(&one.address)
            };
            self.unused = silent.filter(|one| has_clients && is_unused(one)).map(|one| one.address);
        }

        let reach = self.fault.as_ref().map_or(Reach::Neighbour, |fault| fault.reach);
        let is_answered = loss.is_none() && reports::gets_further(&sightings, reach);
        if is_answered || self.open_to_clients().is_some() || self.unused.is_some() {
            return self.end_fault();
        }
        let Some(loss) = loss else { return };

        let is_seen_here = loss.reach >= Reach::Neighbour && is_busy;
        self.lacks_port = loss.reach == Reach::Ip && port.is_some() && !is_seen_here;
        let is_shared = situation.is_port_closed_elsewhere || checks.iter().any(|k| k.is_outdated);
        let is_explained = is_seen_here || (self.lacks_port && is_shared);
        if self.fault.is_some() || group.is_in_maintenance() || is_explained {
            return;
        }

        let judges = sightings.iter().filter(|seen| seen.sighting.finding == Finding::Lost);
        let Suspicion { since, mut certain_at } =
            suspicion.unwrap_or(Suspicion { since: now, certain_at: None });
        let for_checks = if self.lacks_port { patience.min(CHECK_TIME) } else { Duration::ZERO };
        let rest = patience.saturating_sub(REPORTED_AFTER) + for_checks;
        if certain_at.is_none() && judges.clone().any(|seen| seen.at >= since + rest) {
            certain_at = Some(now + RETRACTION);
        }
        if certain_at.is_none_or(|at| now < at) {
            self.suspicion = Some(Suspicion { since, certain_at });
            return;
        }

        let judges: Vec<_> = judges.map(|seen| seen.node).collect();
        let why = message::client_fault(loss, port, &judges);
        let standing =
            if loss.reach == Reach::Ip { Standing::PortUnanswered } else { Standing::CutOff };
        let found =
            ClientFault { why, standing, down_since: since.before(PATIENCE + INTERVAL / 2) };
        self.begin_fault(now, found, loss.reach);
    }

    /// Nobody has reached this host since it took the group.
    pub(super) fn give_way(&mut self, now: Instant, what: Unreached, since: Instant) {
        if self.fault.is_none() {
            let (why, standing, reach) = match what {
                Unreached::Port(port) => {
                    (message::never_reached(port), Standing::PortUnanswered, Reach::Ip)
                }
                Unreached::Address(ip) => {
                    (message::never_found(ip), Standing::CutOff, Reach::Nothing)
                }
            };
            self.begin_fault(now, ClientFault { why, standing, down_since: since }, reach);
        }
    }

    fn begin_fault(&mut self, now: Instant, found: ClientFault, reach: Reach) {
        let relapse = self.last_fault.filter(|(at, _)| now < *at + FORGOTTEN);
        self.last_fault = Some((now, relapse.map_or(0, |(_, relapses)| relapses + 1)));

        self.fault = Some(Fault { found, reach, ends_at: now + self.pause() });
        self.doubt = Some(Doubt::OfFloatingAddress);
        self.was_isolated = false;
    }

    fn follow_link(&mut self, now: Instant, group: &Group, situation: &Situation<'_>) {
        self.was_isolated |= situation.isolated.is_some();
        if self.was_isolated && situation.isolated.is_none() && situation.unheard.is_none() {
            // A holder waits until the backups get answers again.
            self.was_isolated = false;
            if !group.is_active() {
                self.end_fault();
            }
        }
        let Some((interface, true)) = situation.isolated else {
            self.isolated_since = None;
            self.cut_off = None;
            return;
        };
        let since = *self.isolated_since.get_or_insert(now);
        // Only the backups judge a holder.
        let patience = MIN_ISOLATION.max(situation.patience + INTERVAL);
        if now >= since + patience && !group.is_active() && self.cut_off.is_none() {
            let why = message::cut_off(interface);
            self.cut_off = Some(ClientFault { why, standing: Standing::CutOff, down_since: since });
        }
    }
}
