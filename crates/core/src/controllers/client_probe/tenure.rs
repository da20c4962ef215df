//! Whether anybody has reached the watched port since this host took the group.
//!
//! A port that falls silent is a fault, because the backups have seen it open. One that was never open to
//! them may well be open to the clients, as behind a CDN. So a holder gives way for it only if no client
//! has come either, and a ready backup has the port that this host lacks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::{Action, CLIENT_WATCH_TIME};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::client_probe::Reach;
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::peer::notice::Reply;

use crate::controllers::health::PeerHealth;
use crate::host::Host;
use crate::parts::question::INTERVAL;

use super::reports::{self, LIFETIME};
use super::{ClientProbe, MAX_SAMPLE, comparison, layout, ready_backups};

/// For how long everything must speak against the holder. The ports are asked again within this time.
const CONFIRMED_AFTER: Duration = Duration::from_secs(5);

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
        self.may_be_reached = true;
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

    /// Returns since when nobody reaches this holder, if it is time to give way. `own` is `None` while
    /// it must stay anyway.
    fn judge(&mut self, now: Instant, own: Option<OwnAddresses>) -> Option<Instant> {
        self.replies.retain(|_, (_, at)| now <= *at + LIFETIME);
        let floating = self.replies.values().map(|(reply, _)| *reply).max();

        // A firewall that names only the floating address probably has the same rule on every host.
        let is_own_fault = |own: OwnAddresses| match floating {
            Some(Reply::Refused) => own.lacks_listener || own.of_holder != Some(Reply::Accepted),
            Some(Reply::Nothing) => own.of_holder == Some(Reply::Nothing),
            Some(Reply::Accepted) | None => false,
        };
        let is_worse = own.is_some_and(|own| own.accepts_on_ready_backup && is_own_fault(own));

        let is_unreached = self.is_unreached() && is_worse;
        self.unreached_since = is_unreached.then(|| self.unreached_since.unwrap_or(now));
        let is_confirmed = now >= self.unreached_since? + CONFIRMED_AFTER;
        self.began.filter(|_| is_confirmed).map(|(since, _)| since)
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
        for (id, probe) in self.groups.iter_mut().take(comparison::MAX_GROUPS) {
            let Some(group) = host.groups().get(id).filter(|group| group.pair.has_peers()) else {
                continue;
            };
            probe.tenure.follow(group.is_active().then(|| group.since()), probe.lookout.port());

            // Any other check may ask a program that serves only the loopback address.
            let is_for_clients = |port: &u16| {
                probe.comparison.has_own_port(*port)
                    || comparison::named_port(host, group).is_some()
            };
            let Some(port) = probe.lookout.port().filter(is_for_clients) else { continue };
            let addresses: Vec<_> = layout::addresses(host, *id).map(|(ip, _)| ip).collect();
            if addresses.len() > MAX_SAMPLE {
                continue;
            }

            // Among several addresses, it matters later which of them have clients.
            let is_unreached = probe.tenure.is_unreached();
            let is_watched = |ip: &&IpAddr| {
                is_unreached || (addresses.len() > 1 && !probe.reachability.is_used(**ip))
            };
            if probe.tenure.take_watch(now) {
                let watched = addresses.iter().filter(is_watched);
                out.extend(watched.map(|ip| Action::FindClient(*id, (*ip, port).into())));
            }
            if !is_unreached {
                continue;
            }

            let sightings = self.reports.with(None, now, probe.lookout.group(), me);
            let must_stay = group.is_in_maintenance()
                || group.restarts_for_takeover()
                || group.health.may_be_overloaded()
                || reports::gets_further(&sightings, Reach::Ip);

            let accepts = |node: &VoterIx| {
                probe.comparison.reply(name_hash(&host.voter_name(*node)), port) == Some(Reply::Accepted)
            };
            let better: Vec<_> = ready_backups(host, health, now, group).iter().filter(accepts).collect();
            let listens = |node: &VoterIx| {
                probe.comparison.has_port(name_hash(&host.voter_name(*node)), port)
            };
            let own = OwnAddresses {
                of_holder: probe.comparison.reply(me, port),
                accepts_on_ready_backup: !better.is_empty(),
                lacks_listener: !probe.comparison.has_own_port(port) && better.iter().any(listens),
            };
            if let Some(since) = probe.tenure.judge(now, Some(own).filter(|_| !must_stay)) {
                probe.reachability.give_way(now, port, since);
            }
        }
    }
}
