//! Another node or router on a link, and whether it answers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::PeerKind;
use vipd_formats::config::Config;
use vipd_formats::types::{Family, IfIndex, Instant, Mac, VoterIx, is_link_local};
use vipd_formats::wire::peer::name_hash;

use super::arp::{self, ArpBudget, Request, Subject};

/// How many adverts go out per probe while a peer answers. A peer that missed enough adverts to
/// take over has also missed a probe.
const ADVERTS_PER_PROBE: u8 = 3;

/// After this many unanswered probes a peer is considered unreachable.
const MAX_UNANSWERED: u8 = 2;

/// How often a peer that has never answered is probed.
const UNKNOWN_PEER_INTERVAL: Duration = Duration::from_secs(1);

/// How long the state of a peer is valid without probes. This is longer than any interval.
const LIFETIME: Duration = Duration::from_mins(5);

/// Another node or router.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) ip: IpAddr,
    pub(crate) kind: PeerKind,
    /// The addresses of a node on other networks, from the configuration.
    pub(crate) paths: Vec<IpAddr>,
    /// The addresses from which a node advertises on other networks, by its own report.
    pub(crate) sources: Vec<IpAddr>,
    pub(crate) last_advert: Option<Instant>,
    /// Whether it answers, and since when; `None` until the first answer or enough unanswered
    /// probes.
    pub(crate) reachable: Option<(bool, Instant)>,
    /// The time of its last answer.
    pub(crate) answered: Option<Instant>,
    /// Whether a message of its vipd has arrived since the start.
    pub(crate) has_sent: bool,
    mac: Option<Mac>,
    pub(crate) probed_at: Option<Instant>,
    unanswered: u8,
    adverts_since_probe: u8,
}

/// How an answer, or a missing answer, changed the state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    None,
    /// It answered for the first time.
    Found,
    /// It answered, but had missed a probe.
    MissedOnce,
    /// It answers again after it was unreachable.
    Returned,
    /// It no longer answers.
    Lost,
}

impl Peer {
    pub(crate) fn new(name: String, ip: IpAddr, kind: PeerKind) -> Self {
        Self {
            name,
            ip,
            kind,
            paths: Vec::new(),
            sources: Vec::new(),
            last_advert: None,
            reachable: None,
            answered: None,
            has_sent: false,
            mac: None,
            probed_at: None,
            unanswered: 0,
            adverts_since_probe: 0,
        }
    }

    /// Whether this is one of its addresses.
    pub(crate) fn has_address(&self, ip: IpAddr) -> bool {
        self.ip == ip || self.paths.contains(&ip) || self.sources.contains(&ip)
    }

    /// The addresses from which it advertises on other networks.
    pub(crate) fn further_addresses(&self) -> Vec<IpAddr> {
        let all: BTreeSet<_> = self.paths.iter().chain(&self.sources).copied().collect();
        all.into_iter().filter(|ip| !is_link_local(*ip)).collect()
    }

    /// Whether this is its hardware address.
    pub(crate) fn has(&self, mac: Mac) -> bool {
        self.mac == Some(mac)
    }

    /// Whether its hardware address is known.
    pub(crate) fn is_located(&self) -> bool {
        self.mac.is_some()
    }

    /// Sends a probe if one is due. Called with each advert of a holder on the interface.
    pub(crate) fn probe(
        &mut self,
        now: Instant,
        ifindex: IfIndex,
        source: IpAddr,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) -> Change {
        if Family::of(source) != Family::of(self.ip) {
            return Change::None;
        }
        if self.probed_at.is_some_and(|at| now > at + LIFETIME) {
            self.forget();
        }
        self.adverts_since_probe = self.adverts_since_probe.saturating_add(1);
        if self.unanswered == 0
            && self.probed_at.is_some()
            && self.adverts_since_probe < ADVERTS_PER_PROBE
        {
            return Change::None;
        }
        if self.mac.is_none() && self.probed_at.is_some_and(|at| now < at + UNKNOWN_PEER_INTERVAL) {
            return Change::None;
        }
        // A replaced network card answers only a broadcast or multicast question.
        let mac = self.mac.filter(|_| self.unanswered <= MAX_UNANSWERED);
        let (target, host) = (self.ip, Some(name_hash(&self.name)));
        let request = Request { ifindex, source, target, mac, host, subject: Subject::Machine };
        let sent = arp.ask(now, request, out);
        self.probed_at = Some(now);
        self.adverts_since_probe = 0;
        self.unanswered = arp::count_attempt(self.unanswered, sent);
        if sent.is_some_and(|sent| !sent.lacks_arp) {
            // A firewall may drop the pings.
            return Change::None;
        }
        if self.unanswered <= MAX_UNANSWERED || self.reachable.is_some_and(|(r, _)| !r) {
            return Change::None;
        }
        let change = if self.reachable.is_some() { Change::Lost } else { Change::None };
        self.reachable = Some((false, now));
        change
    }

    /// Takes an answer.
    pub(crate) fn answered(&mut self, now: Instant, mac: Mac) -> Change {
        self.mac = Some(mac);
        self.answered = Some(now);
        let missed = self.unanswered > 1;
        self.unanswered = 0;
        match self.reachable {
            Some((true, _)) if missed => Change::MissedOnce,
            Some((true, _)) => Change::None,
            Some((false, _)) => {
                self.reachable = Some((true, now));
                Change::Returned
            }
            None => {
                self.reachable = Some((true, now));
                Change::Found
            }
        }
    }

    /// Forgets the state after a long time without probes.
    fn forget(&mut self) {
        self.reachable = None;
        self.probed_at = None;
        self.unanswered = 0;
    }
}

/// All other nodes, by their own addresses, and the routers of all groups.
pub(crate) fn peers(config: &Config, me: VoterIx) -> Vec<Peer> {
    let nodes =
        config.nodes.iter().enumerate().filter(|(ix, _)| *ix != me.index()).flat_map(|(_, n)| {
            let addresses = [Some(n.address), n.address6.map(IpAddr::V6)];
            let sources = config.groups.iter().filter_map(|group| group.sources.get(&n.name));
            let paths: BTreeSet<_> = n.paths.iter().chain(sources).copied().collect();
            let peer = move |ip| (n.name.clone(), ip, PeerKind::Node, paths.clone());
            addresses.into_iter().flatten().map(peer)
        });
    let routers = config.groups.iter().flat_map(|g| &g.routers);
    let routers = routers.map(|r| (r.name.clone(), r.address, PeerKind::Router, BTreeSet::new()));
    let mut peers: Vec<Peer> = Vec::new();
    for (name, ip, kind, paths) in nodes.chain(routers) {
        if !peers.iter().any(|p| p.ip == ip) {
            let mut peer = Peer::new(name, ip, kind);
            peer.paths = paths.into_iter().collect();
            peers.push(peer);
        }
    }
    peers
}

/// Keeps the state of peers that stay.
pub(crate) fn merge(old: Vec<Peer>, mut new: Vec<Peer>) -> Vec<Peer> {
    for was in old {
        if let Some(is) = new.iter_mut().find(|p| p.ip == was.ip && p.name == was.name) {
            // A router may have become a node.
            let (kind, paths) = (is.kind, std::mem::take(&mut is.paths));
            *is = was;
            (is.kind, is.paths) = (kind, paths);
        }
    }
    new
}
