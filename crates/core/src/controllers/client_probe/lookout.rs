//! A backup asks for the addresses of one group, or for a sample of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_formats::types::{Family, IfIndex, Instant, is_link_local};
use vipd_formats::wire::client_probe::Answer;
use vipd_formats::wire::peer::client_probe::{ClosedAddress, Finding, Reach, Sighting};
use vipd_formats::wire::peer::notice::Reply;

use crate::host::Host;
use crate::parts::addresses::links::arp::ArpBudget;
use crate::parts::pair::HolderAnswer;
use crate::parts::question::RETRY;

use super::Networks;
use super::address::{Refusal, Target, WatchedAddress};
use super::ports::Ports;
use super::reports::Seen;

#[derive(Debug)]
pub(super) struct Lookout {
    /// The hash of the group's name.
    group: u64,
    ports: Ports,
    /// The hash of the holder's name, if that is another host.
    holder: Option<u64>,
    /// The first address of the group.
    first: Option<IpAddr>,
    /// The address of the service in each family.
    of_service: [Option<IpAddr>; 2],
    /// What it means if those two refuse. Further ones may have other services.
    refusal: Refusal,
    addresses: BTreeMap<IpAddr, WatchedAddress>,
    /// Those whose silence the holder puts up with, because they have no clients. They must not hide another.
    unused: BTreeSet<IpAddr>,
    /// The addresses of this round, with their interfaces.
    sample: Vec<(IpAddr, IfIndex)>,
    /// Where the next sample begins.
    next: usize,
    asked_at: Instant,
    /// An answer may have changed the finding.
    has_news: bool,
    /// What this host found last, and since when.
    sighting: Option<(Sighting, Instant)>,
    /// An address whose port is closed although the sighting does not say so, and since when.
    closed: Option<(ClosedAddress, Instant)>,
}

impl Lookout {
    pub(super) fn new(group: u64, port: Option<u16>) -> Self {
        Self {
            group,
            ports: Ports::new(port),
            holder: None,
            first: None,
            of_service: [None; 2],
            refusal: Refusal::Answer,
            addresses: BTreeMap::new(),
            unused: BTreeSet::new(),
            sample: Vec::new(),
            next: 0,
            asked_at: Instant::BOOT,
            has_news: false,
            sighting: None,
            closed: None,
        }
    }

    pub(super) fn group(&self) -> u64 {
        self.group
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.ports.service()
    }

    /// What this host has found.
    pub(super) fn own<'a>(&self, host: &'a Host, now: Instant) -> Option<Seen<'a>> {
        self.sighting.map(|(sighting, since)| Seen { node: host.name(), sighting, since, at: now })
    }

    pub(super) fn holder_answer(&self) -> HolderAnswer {
        let Some((sighting, _)) = self.sighting else { return HolderAnswer::Unknown };
        let needed = if self.port().is_some() { Reach::Port } else { Reach::Ip };
        match sighting.finding {
            Finding::CannotAsk | Finding::Waiting => HolderAnswer::Unknown,
            Finding::Answered if sighting.reach >= needed => HolderAnswer::Full,
            Finding::Answered => HolderAnswer::Partial,
            Finding::CutOff | Finding::NeverAnswered | Finding::Alone => HolderAnswer::Missing,
            Finding::Lost => HolderAnswer::Lost,
        }
    }

    /// The holder, and its best reply on the service's port of any address, once all have been tried.
    pub(super) fn floating_reply(&self) -> Option<(u64, Reply)> {
        let asked = self.sample.iter().filter_map(|(ip, _)| self.addresses.get(ip));
        let best = asked.clone().filter_map(WatchedAddress::reply).max()?;

        let is_complete = asked.clone().all(|address| address.reply().is_some());
        (best == Reply::Accepted || is_complete).then_some((self.holder?, best))
    }

    /// Whether another host, as the holder, has ever answered ARP or neighbour discovery for this address.
    pub(super) fn has_found(&self, ip: IpAddr) -> bool {
        self.addresses.get(&ip).is_some_and(WatchedAddress::was_found)
    }

    /// Whether an answer of the holder is overdue or missing.
    pub(super) fn has_doubt(&self) -> bool {
        self.has_late_answer() || self.sighting.is_some_and(|(seen, _)| seen.finding.is_silent())
    }

    fn has_late_answer(&self) -> bool {
        let mut asked = self.sample.iter().filter_map(|(ip, _)| self.addresses.get(ip));
        asked.any(WatchedAddress::is_in_doubt)
    }

    /// Whether a round may be left out: the holder has answered, or there is none to ask.
    pub(super) fn may_rest(&self) -> bool {
        let has_answered = self.sighting.is_some_and(|(seen, _)| seen.finding == Finding::Answered);
        self.holder.is_none() || has_answered && !self.sample.is_empty()
    }

    /// Takes the settings of a new file.
    pub(super) fn configure(&mut self, port: Option<u16>, has: impl Fn(&IpAddr) -> bool) {
        if self.ports.service() != port {
            self.ports = Ports::new(port);
            self.addresses.clear();
        }
        self.addresses.retain(|ip, _| has(ip));
        self.sample.clear();
    }

    pub(super) fn record_unused(&mut self, address: IpAddr) {
        if self.addresses.contains_key(&address) {
            self.unused.insert(address);
        }
    }

    pub(super) fn set_refusal(&mut self, refusal: Refusal) {
        self.refusal = refusal;
    }

    fn refusal(&self, ip: IpAddr) -> Refusal {
        if self.of_service.contains(&Some(ip)) { self.refusal } else { Refusal::Answer }
    }

    pub(super) fn closed(&self) -> Option<(ClosedAddress, Instant)> {
        self.closed
    }

    /// Looks for an address on which clients get errors while the service runs. `is_offered`: the holder says
    /// that it listens on the service's port for clients.
    pub(super) fn review_closed(&mut self, now: Instant, is_running: bool, is_offered: bool) {
        let found = self.holder.filter(|_| is_running).and_then(|holder| {
            let refusing = self.addresses.iter().find(|(_, address)| address.has_closed());
            let silent = || self.shut_family(holder).filter(|_| is_offered);
            let address = refusing.map(|(ip, _)| *ip).or_else(silent)?;
            Some(ClosedAddress { group: self.group, holder, address, refuses: refusing.is_some() })
        });

        let same = self.closed.filter(|(before, _)| Some(*before) == found);
        self.closed = same.or(found.map(|closed| (closed, now)));
    }

    /// An address of a family in which the service's port is silent, while it is open in the other one.
    fn shut_family(&self, holder: u64) -> Option<IpAddr> {
        let all = self.addresses.iter().filter(|(ip, _)| !is_link_local(**ip));
        let (open, _) = all.clone().find(|(_, address)| address.is_open_on(holder))?;

        let mut others = all.filter(|(ip, _)| Family::of(**ip) != Family::of(*open));
        let (first, _) = others.clone().next()?;
        others.all(|(_, address)| address.is_shut()).then_some(*first)
    }

    fn is_missed(&self, ip: IpAddr) -> bool {
        self.closed.is_some_and(|(closed, _)| Family::of(closed.address) == Family::of(ip))
    }

    /// The first address of this family on which the service's port has ever accepted, or else the first.
    fn service_address(&self, all: &[(IpAddr, IfIndex)], family: Family) -> Option<IpAddr> {
        let mut candidates = all.iter().map(|(ip, _)| *ip).filter(|ip| Family::of(*ip) == family);
        let has_accepted =
            |ip: &IpAddr| self.addresses.get(ip).is_some_and(WatchedAddress::has_accepted);
        candidates.clone().find(has_accepted).or_else(|| candidates.next())
    }

    /// Whether the holder accepts on an address of this family in the sample.
    fn accepts_on(&self, family: Family) -> bool {
        let asked = self.sample.iter().filter(|(ip, _)| Family::of(*ip) == family);
        asked.filter_map(|(ip, _)| self.addresses.get(ip)).any(WatchedAddress::accepts)
    }

    /// Takes who holds the group. Returns whether that has changed.
    pub(super) fn set_holder(&mut self, holder: Option<u64>) -> bool {
        let is_new = std::mem::replace(&mut self.holder, holder) != holder;
        if is_new {
            self.addresses.values_mut().for_each(WatchedAddress::holder_changed);
            self.sample.clear();
            self.unused.clear();
            self.sighting = None;
            self.closed = None;
            self.refusal = Refusal::Answer;
        }
        is_new
    }

    /// Chooses `size` addresses for a round: the first, and the next ones in turn. An address that
    /// does not answer this host or another one (`suspects`) is added until it does.
    pub(super) fn choose(&mut self, all: &[(IpAddr, IfIndex)], size: usize, suspects: &[IpAddr]) {
        self.first = all.first().map(|(ip, _)| *ip);
        self.of_service = [Family::V4, Family::V6].map(|family| self.service_address(all, family));

        let silent = self.sighting.filter(|(seen, _)| seen.finding.is_silent());
        let is_open = |ip: &IpAddr| self.addresses.get(ip).is_some_and(WatchedAddress::is_open);
        let mut kept: Vec<_> = self.sample.iter().map(|(ip, _)| *ip).filter(is_open).collect();
        kept.extend(silent.map(|(seen, _)| seen.address).iter().chain(suspects));
        let others = all.len().saturating_sub(1).max(1);
        let in_turn = |place: usize| (place + others - 1 - self.next % others) % others < size - 1;
        let chosen = all
            .iter()
            .enumerate()
            .filter(|(place, (ip, _))| *place == 0 || in_turn(*place) || kept.contains(ip));
        let chosen: Vec<_> = chosen.map(|(_, address)| *address).collect();
        for (ip, _) in chosen.iter().filter(|address| !self.sample.contains(address)) {
            self.addresses.entry(*ip).and_modify(WatchedAddress::forget_losses);
        }
        self.sample = chosen;
        self.next = (self.next + size - 1) % others;
    }

    /// Whether another port might answer where the usual one does not.
    pub(super) fn needs_ports(&self) -> bool {
        self.ports.service().is_none() && self.has_late_answer()
    }

    pub(super) fn set_listening(&mut self, ports: &[u16]) {
        self.ports.set_listening(ports);
    }

    /// Asks for the sample, and judges the answers so far. Returns whether the finding has changed.
    pub(super) fn ask(
        &mut self,
        now: Instant,
        networks: &mut Networks,
        (is_round, is_cut_off): (bool, bool),
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) -> bool {
        self.asked_at = now;
        self.has_news = false;
        let (Some(holder), Some(first)) = (self.holder, self.first) else { return false };
        let mut worst = (Finding::CannotAsk, Reach::Nothing, first);
        for &(ip, index) in &self.sample {
            let network = networks.get_mut(&index).filter(|network| network.can_ask(ip));
            let Some(network) = network else {
                self.addresses.entry(ip).and_modify(WatchedAddress::holder_changed);
                continue;
            };
            let (refusal, is_missed) = (self.refusal(ip), self.is_missed(ip));
            let target = Target { ip, ports: &self.ports, holder, refusal, is_missed };
            let address = self.addresses.entry(ip).or_default();
            address.ask(now, target, network, is_round, arp, out);
            if address.is_in_doubt() {
                network.verify(now, arp, out);
            }
            if address.lacks_ip() && (address.is_in_doubt() || network.answers_ping(target)) {
                network.ping_holder(now, target, out);
            }
            let (mut finding, reach) = address.judge(target, network);

            // The next holder might refuse as well, and a move would cut the clients of the other address.
            if finding == Finding::Lost && address.refuses() && self.accepts_on(Family::of(ip)) {
                finding = Finding::NeverAnswered;
            }
            if !finding.is_silent() {
                self.unused.remove(&ip);
            }

            let is_as_bad = (finding, reach) == (worst.0, worst.1);
            let matters_more =
                is_as_bad && self.unused.contains(&worst.2) && !self.unused.contains(&ip);
            if finding > worst.0 || (finding == worst.0 && reach < worst.1) || matters_more {
                worst = (finding, reach, if finding.is_silent() { ip } else { first });
            }
        }
        let (finding, reach, address) = worst;
        let finding =
            if is_cut_off && finding == Finding::Alone { Finding::CutOff } else { finding };
        let sighting = Sighting { group: self.group, holder, finding, reach, address };
        let is_new = self.sighting.is_none_or(|(before, _)| before != sighting);
        if is_new {
            self.sighting = Some((sighting, now));
        }
        is_new
    }

    /// Takes an answer for an address of the group, which arrived on the interface `index`.
    pub(super) fn answer(
        &mut self,
        networks: &Networks,
        (index, ip): (IfIndex, IpAddr),
        answer: Answer,
        out: &mut Vec<Action>,
    ) {
        let Some(&(_, asked_on)) = self.sample.iter().find(|(asked, _)| *asked == ip) else {
            return;
        };
        // An IP packet may take another way back.
        if matches!(answer, Answer::Neighbour(_)) && index != asked_on {
            return;
        }
        if let Answer::Accepted(port) | Answer::Refused(port) = answer {
            self.ports.answered(port);
        }
        let (refusal, is_missed) = (self.refusal(ip), self.is_missed(ip));
        if let Some(holder) = self.holder
            && let Some(network) = networks.get(&asked_on)
            && let Some(address) = self.addresses.get_mut(&ip)
        {
            let target = Target { ip, ports: &self.ports, holder, refusal, is_missed };
            self.has_news |= address.answer(target, network, answer, out);
        }
    }

    /// When to repeat open questions, or to judge again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let is_open =
            |(ip, _): &(IpAddr, _)| self.addresses.get(ip).is_some_and(WatchedAddress::is_open);
        // The report of a loss is repeated, because the holder waits for it.
        let is_urgent = self.sighting.is_some_and(|(seen, since)| {
            seen.finding.is_silent() && self.asked_at < since + 3 * RETRY
        });
        (self.has_news || is_urgent || self.sample.iter().any(is_open))
            .then(|| self.asked_at + RETRY)
    }
}
