//! Whether anybody has reached this host since it took the group.
//!
//! A port that falls silent is a fault, because the backups have seen it open. One that was never open to
//! them may well be open to the clients, as behind a CDN. So a holder gives way for it only if no client
//! has come either, and a ready backup has the port that this host lacks. No such set-up explains a missing
//! answer to ARP, once another holder has answered on that network.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::{Action, CLIENT_WATCH_TIME};
use vipd_formats::types::{Instant, Voters};
use vipd_formats::wire::peer::client_probe::{Finding, Reach, Sighting};
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::peer::notice::Reply;

use crate::controllers::health::PeerHealth;
use crate::host::Host;
use crate::parts::question::INTERVAL;

use super::reports::{self, LIFETIME, Seen};
use super::{ClientProbe, GroupProbe, MAX_SAMPLE, Networks, comparison, layout, ready_backups};

/// For how long everything must speak against the holder. The ports are asked again within this time.
const CONFIRMED_AFTER: Duration = Duration::from_secs(5);
/// So many groups are watched from the takeover on, and as many others while something speaks against them.
const MAX_WATCHED: usize = 8;

/// What nobody has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unreached {
    Port(u16),
    /// Not even by ARP or neighbour discovery.
    Address(IpAddr),
}

/// How the watched port replies at the hosts' own addresses.
#[derive(Clone, Copy, Debug)]
struct OwnAddresses {
    of_holder: Option<Reply>,
    accepts_on_ready_backup: bool,
    /// The holder's proxy does not listen for the floating address, and that of a ready backup does.
    lacks_listener: bool,
}

/// One time as the holder.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    /// When it began, and the port that was watched then.
    began: Option<(Instant, Option<u16>)>,
    /// A client or a backup has got through, or that cannot be ruled out.
    may_be_reached: bool,
    /// The same for a client, on any port. A backup proves nothing about ARP: it knows this host's card anyway.
    may_have_client: bool,
    watched_until: Instant,
    /// What the backups get on the floating addresses, by the hash of each name, with the time of receipt.
    replies: BTreeMap<u64, (Reply, Instant)>,
    unreached_since: Option<Instant>,
}

impl Tenure {
    /// Takes since when this host holds the group, if it does.
    fn follow(&mut self, held_since: Option<Instant>, port: Option<u16>) {
        if self.began.map(|(since, _)| since) != held_since {
            *self = Self { began: held_since.map(|since| (since, port)), ..Self::default() };
        }
        // Nobody has watched the port of a new file since the takeover.
        self.may_be_reached |= self.began.is_some_and(|(_, first)| first != port);
    }

    pub(super) fn record_client(&mut self) {
        self.may_have_client = true;
        self.may_be_reached = true;
    }

    pub(super) fn record_other_client(&mut self) {
        self.may_have_client = true;
    }

    pub(super) fn record_reply(&mut self, now: Instant, backup: u64, reply: Reply) {
        self.may_be_reached |= reply == Reply::Accepted;
        self.replies.insert(backup, (reply, now));
    }

    fn is_unreached(&self) -> bool {
        self.began.is_some() && !self.may_be_reached
    }

    /// Whether to watch for a client from now on. A watch begins before the last one has ended.
    fn take_watch(&mut self, now: Instant) -> bool {
        let is_due = self.began.is_some() && now >= self.watched_until;
        if is_due {
            self.watched_until = now + CLIENT_WATCH_TIME.saturating_sub(INTERVAL);
        }
        is_due
    }

    /// Whether the watched port is closed by a fault of this host, which a ready backup does not have.
    fn lacks_port(&self, now: Instant, own: OwnAddresses) -> bool {
        let current = self.replies.values().filter(|(_, at)| now <= *at + LIFETIME);

        // A firewall that names only the floating address probably has the same rule on every host.
        let is_own_fault = match current.map(|(reply, _)| *reply).max() {
            Some(Reply::Refused) => own.lacks_listener || own.of_holder != Some(Reply::Accepted),
            Some(Reply::Nothing) => own.of_holder == Some(Reply::Nothing),
            Some(Reply::Accepted) | None => false,
        };
        self.is_unreached() && own.accepts_on_ready_backup && is_own_fault
    }

    /// Takes whether everything speaks against this holder. Returns since when it holds the group, if it is
    /// time to give way.
    fn judge(&mut self, now: Instant, is_suspected: bool) -> Option<Instant> {
        self.unreached_since = is_suspected.then(|| self.unreached_since.unwrap_or(now));
        let is_confirmed = now >= self.unreached_since? + CONFIRMED_AFTER;
        self.began.filter(|_| is_confirmed).map(|(since, _)| since)
    }
}

impl GroupProbe {
    /// An address that answered ARP under an earlier holder, and that no backup finds on this one.
    fn unfound_address(&self, networks: &Networks, sightings: &[Seen<'_>]) -> Option<IpAddr> {
        // A backup without a third machine has a working link if this host reaches it there.
        let is_reached = |node: &str| {
            let mut all = self.interfaces.iter().map(|index| networks.get(index));
            all.all(|network| network.and_then(|one| one.reaches(name_hash(node))) == Some(true))
        };
        let misses_it = |seen: &&Seen<'_>| {
            let Sighting { finding, reach, address, .. } = seen.sighting;
            let can_judge = finding == Finding::NeverAnswered
                || (finding == Finding::Alone && is_reached(seen.node));
            can_judge && reach == Reach::Nothing && self.lookout.has_found(address)
        };

        let is_found = |seen: &Seen<'_>| seen.sighting.reach > Reach::Nothing;
        let is_disputed = self.tenure.may_have_client || sightings.iter().any(is_found);
        sightings.iter().find(misses_it).filter(|_| !is_disputed).map(|seen| seen.sighting.address)
    }

    /// Whether the watched port is closed on this holder, unlike on one of the `ready` backups.
    fn lacks_port(&self, host: &Host, now: Instant, port: u16, ready: Voters) -> bool {
        let reply = |node: u64| self.comparison.reply(node, port);
        let ready = ready.iter().map(|node| name_hash(&host.voter_name(node)));
        let better: Vec<_> = ready.filter(|node| reply(*node) == Some(Reply::Accepted)).collect();

        let listens = |node: &u64| self.comparison.has_port(*node, port);
        let own = OwnAddresses {
            of_holder: reply(name_hash(host.name())),
            accepts_on_ready_backup: !better.is_empty(),
            lacks_listener: !self.comparison.has_own_port(port) && better.iter().any(listens),
        };
        self.tenure.lacks_port(now, own)
    }
}

impl ClientProbe {
    /// Watches for the first client of each group that this host has taken, and gives way if none can come.
    pub(super) fn review_tenures(
        &mut self,
        host: &Host,
        health: &PeerHealth,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        let me = name_hash(host.name());
        let mut suspects = 0;
        for (place, (id, probe)) in self.groups.iter_mut().enumerate() {
            let Some(group) = host.groups().get(id).filter(|group| group.pair.has_peers()) else {
                continue;
            };
            probe.tenure.follow(group.is_active().then(|| group.since()), probe.lookout.port());
            if !group.is_active() {
                continue;
            }

            // Any other check may ask a program that serves only the loopback address.
            let is_for_clients = |port: &u16| {
                probe.comparison.has_own_port(*port)
                    || comparison::expected_port(host, group).is_some()
            };
            let port = probe.lookout.port().filter(is_for_clients);
            let addresses: Vec<_> = layout::addresses(host, *id).map(|(ip, _)| ip).collect();
            if addresses.len() > MAX_SAMPLE {
                continue;
            }

            let sightings = self.reports.with(None, now, probe.lookout.group(), me);
            let must_stay = group.is_in_maintenance()
                || group.restarts_for_takeover()
                || group.health.may_be_overloaded()
                || reports::gets_further(&sightings, Reach::Ip)
                || (place >= MAX_WATCHED && suspects >= MAX_WATCHED);
            let ready =
                if must_stay { Voters::NONE } else { ready_backups(host, health, now, group) };

            let unfound = probe.unfound_address(&self.networks, &sightings).map(Unreached::Address);
            let closed = || port.filter(|port| probe.lacks_port(host, now, *port, ready));
            let unreached = if ready == Voters::NONE {
                None
            } else {
                unfound.or_else(|| closed().map(Unreached::Port))
            };
            suspects += usize::from(unreached.is_some());

            // Among several addresses, it matters later which of them have clients.
            let is_watched = |ip: &&IpAddr| {
                unreached.is_some()
                    || probe.tenure.is_unreached()
                    || (addresses.len() > 1 && !probe.reachability.is_used(**ip))
            };
            let watched: Vec<_> = addresses.iter().filter(is_watched).collect();
            let is_worthwhile = unreached.is_some() || (port.is_some() && place < MAX_WATCHED);
            if is_worthwhile && !watched.is_empty() && probe.tenure.take_watch(now) {
                let port = probe.lookout.port().unwrap_or(0);
                out.extend(
                    watched.into_iter().map(|ip| Action::FindClient(*id, (*ip, port).into())),
                );
            }

            if let Some((since, what)) = probe.tenure.judge(now, unreached.is_some()).zip(unreached)
            {
                probe.reachability.give_way(now, what, since);
            }
        }
    }
}
