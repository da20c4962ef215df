//! One of the clients' networks, and which other machines answer this host there.
//!
//! An answer to ARP or neighbour discovery proves both directions: that machine hears this host,
//! and this host hears it.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use vipd_data::event::{Action, KernelAddress};
use vipd_formats::config::Net;
use vipd_formats::types::{Family, IfIndex, Instant, Mac, is_link_local};
use vipd_formats::wire::client_probe::{Answer, Packet};
use vipd_formats::wire::peer::client_probe::{Presence, ProbeReport};

use crate::parts::addresses::links::arp::{ArpBudget, Request, Subject, WINDOW};
use crate::parts::question::{Question, RETRY};

use super::address::Target;
use super::pass::{Door, Way};

/// How many machines without vipd are asked at a time.
const MAX_NEIGHBOURS: usize = 3;
/// If a search has found no neighbour for this long, the kernel is asked only once in the next time.
const LONELY_AFTER: Duration = Duration::from_secs(10);
const LONELY_INTERVAL: Duration = Duration::from_secs(5);

/// Another machine on the network.
#[derive(Debug)]
struct Machine {
    ip: IpAddr,
    /// The hash of its name, if it is in the configuration.
    name: Option<u64>,
    /// Where it is asked for the ports of IPv6 clients.
    ipv6: Option<IpAddr>,
    mac: Option<Mac>,
    neighbour: Question,
    echo: Question,
    echo_asked_at: Instant,
    answered_at: Instant,
}

impl Machine {
    fn new(ip: IpAddr, name: Option<u64>) -> Self {
        let neighbour = Question::default();
        let echo = Question::default();
        Self {
            ip,
            name,
            ipv6: None,
            mac: None,
            neighbour,
            echo,
            echo_asked_at: Instant::BOOT,
            answered_at: Instant::BOOT,
        }
    }

    fn address(&self, way: Way) -> Option<IpAddr> {
        match way {
            Way::Usual => Some(self.ip),
            Way::Ipv6 => self.ipv6,
        }
    }

    fn is_reached(&self) -> bool {
        self.neighbour.is_answered_lately()
    }
}

#[derive(Debug)]
pub(super) struct Network {
    index: IfIndex,
    /// Since when the interface is up, as far as this run knows.
    since: Instant,
    /// The first virtual address on it, by which the hosts know it.
    key: IpAddr,
    /// The first one for IPv6 clients.
    ipv6_key: Option<IpAddr>,
    /// The own addresses of this host on the interface.
    own: Vec<KernelAddress>,
    /// The address of this node, for packets from an interface without an IPv4 address.
    node: IpAddr,
    machines: Vec<Machine>,
    asked_at: Instant,
    /// When a question last went past the budget for ARP.
    urged_at: Instant,
    /// Since when a neighbour is needed, and none is known.
    lonely_since: Option<Instant>,
    searched_at: Instant,
}

impl Network {
    pub(super) fn new(now: Instant, index: IfIndex, key: IpAddr, node: IpAddr) -> Self {
        let own = Vec::new();
        let machines = Vec::new();
        Self {
            index,
            since: now,
            key,
            ipv6_key: None,
            own,
            node,
            machines,
            asked_at: Instant::BOOT,
            urged_at: Instant::BOOT,
            lonely_since: None,
            searched_at: Instant::BOOT,
        }
    }

    pub(super) fn since(&self) -> Instant {
        self.since
    }

    pub(super) fn configure(&mut self, key: IpAddr, node: IpAddr, own: Vec<KernelAddress>) {
        self.key = key;
        self.node = node;
        self.own = own;
    }

    pub(super) fn set_ipv6_key(&mut self, key: Option<IpAddr>) {
        self.ipv6_key = key;
    }

    // ---- packets ----

    /// The own address from which this host asks for `target`.
    fn source(&self, target: IpAddr) -> Option<IpAddr> {
        let own = || self.own.iter().filter(|own| Family::of(own.ip) == Family::of(target));
        let near = own().find(|own| Net::of(own.ip, own.prefix) == Net::of(target, own.prefix));
        let any = || own().find(|own| own.ip.is_ipv4() || is_link_local(own.ip));
        near.or_else(any).map(|own| own.ip)
    }

    /// Whether this host can ask for `target`. ARP needs no own address (RFC 5227 §2.1.1).
    pub(super) fn can_ask(&self, target: IpAddr) -> bool {
        target.is_ipv4() || self.source(target).is_some()
    }

    /// The question for `target` by ARP or neighbour discovery.
    pub(super) fn solicit(
        &self,
        target: IpAddr,
        mac: Option<Mac>,
        host: Option<u64>,
        subject: Subject,
    ) -> Option<Request> {
        let nobody = target.is_ipv4().then_some(Ipv4Addr::UNSPECIFIED.into());
        let source = self.source(target).or(nobody)?;
        Some(Request { ifindex: self.index, source, target, mac, host, subject })
    }

    /// Sends `target` a TCP SYN for `port`, or an echo request.
    pub(super) fn packet(&self, target: IpAddr, mac: Mac, port: Option<u16>) -> Option<Action> {
        let node = Some(self.node).filter(|node| Family::of(*node) == Family::of(target));
        let source = self.source(target).or(node)?;
        Some(Action::ProbeIp(self.index, Packet { source, target, mac, port }))
    }

    /// Sends a TCP SYN to an own address of another host.
    pub(super) fn connect_to(&self, door: Door) -> Option<Action> {
        let host = self.host(door.node)?;
        self.packet(host.address(door.way)?, host.mac?, Some(door.port))
    }

    /// The own address that is most like those for IPv6 clients, if there are any.
    fn own_ipv6(&self) -> Option<IpAddr> {
        self.source(self.ipv6_key?)
    }

    /// Whether this host can ask the one with this name over IPv6.
    pub(super) fn shares_ipv6(&self, name: u64) -> bool {
        self.host(name).and_then(|host| self.source(host.ipv6?)).is_some()
    }

    // ---- who is asked ----

    /// Sets the other hosts of the configuration on this network: the hash of each name, with its
    /// address. Returns whether one is new.
    pub(super) fn set_hosts(&mut self, hosts: &[(u64, IpAddr)]) -> bool {
        self.machines.retain(|machine| match machine.name {
            Some(name) => hosts.contains(&(name, machine.ip)),
            None => hosts.iter().all(|(_, ip)| *ip != machine.ip),
        });
        let before = self.machines.len();
        for &(name, ip) in hosts {
            if self.can_ask(ip) && self.machines.iter().all(|machine| machine.ip != ip) {
                self.machines.push(Machine::new(ip, Some(name)));
            }
        }
        self.machines.len() > before
    }

    pub(super) fn set_ipv6_of(&mut self, name: u64, ip: Option<IpAddr>) {
        if let Some(host) = self.machines.iter_mut().find(|machine| machine.name == Some(name)) {
            host.ipv6 = ip;
        }
    }

    fn neighbours(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.name.is_none())
    }

    pub(super) fn has_neighbour(&self) -> bool {
        self.neighbours().next().is_some()
    }

    /// Whether two other hosts answer, so that one is a third machine whichever is the holder.
    fn has_enough_hosts(&self) -> bool {
        self.machines.iter().filter(|m| m.name.is_some() && m.is_reached()).count() >= 2
    }

    /// Whether a machine without vipd is needed as the third one, and none is known that may answer.
    fn needs_neighbours(&self) -> bool {
        !self.has_enough_hosts() && self.neighbours().all(|machine| machine.neighbour.is_lost())
    }

    /// Returns whether to ask the kernel for neighbours in this round. Where nobody else shows up, a
    /// look in every round would only cost time.
    pub(super) fn begin_search(&mut self, now: Instant) -> bool {
        let is_needed = self.needs_neighbours();
        if !is_needed || self.has_neighbour() {
            self.lonely_since = None;
            return is_needed;
        }

        let is_lonely = now >= *self.lonely_since.get_or_insert(now) + LONELY_AFTER;
        if is_lonely && now < self.searched_at + LONELY_INTERVAL {
            return false;
        }
        self.searched_at = now;
        true
    }

    /// Takes machines that may answer, if they are needed. They replace those that do not.
    pub(super) fn add_neighbours(&mut self, found: impl Iterator<Item = IpAddr>) -> bool {
        if self.has_enough_hosts() || self.neighbours().any(Machine::is_reached) {
            return false;
        }
        let mut is_added = false;
        for ip in found {
            let is_known = self.machines.iter().any(|machine| machine.ip == ip)
                || self.own.iter().any(|own| own.ip == ip);
            if is_known || !self.can_ask(ip) {
                continue;
            }
            if self.neighbours().count() >= MAX_NEIGHBOURS {
                let is_useless = |m: &Machine| m.name.is_none() && m.neighbour.is_lost();
                let Some(place) = self.machines.iter().position(is_useless) else { break };
                self.machines.remove(place);
            }
            self.machines.push(Machine::new(ip, None));
            is_added = true;
        }
        is_added
    }

    // ---- questions and answers ----

    /// Asks every machine.
    pub(super) fn ask_all(&mut self, now: Instant, arp: &mut ArpBudget, out: &mut Vec<Action>) {
        let has_enough_hosts = self.has_enough_hosts();
        let needed = self.neighbours().find(|machine| machine.is_reached()).map(|m| m.ip);
        self.machines.retain(|machine| {
            machine.name.is_some()
                || (!has_enough_hosts && needed.is_none_or(|ip| ip == machine.ip))
        });
        self.ask(now, |_| true, arp, out);
    }

    /// Asks every machine, unless that was just done. An address does not answer, and the cause may
    /// be at this host.
    pub(super) fn verify(&mut self, now: Instant, arp: &mut ArpBudget, out: &mut Vec<Action>) {
        if now >= self.asked_at + RETRY {
            self.ask(now, |_| true, arp, out);
        }
    }

    /// Asks every machine. Once in a window, a neighbour is asked even if the budget for ARP is used up.
    pub(super) fn ask_urgently(
        &mut self,
        now: Instant,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let before = out.len();
        self.ask_all(now, arp, out);
        let Some(best) = self.neighbours().max_by_key(|machine| machine.answered_at) else {
            return;
        };
        let is_asked = out[before..]
            .iter()
            .any(|sent| matches!(sent, Action::Probe { target, .. } if *target == best.ip));
        if !is_asked && now >= self.urged_at + WINDOW {
            out.extend(
                self.solicit(best.ip, best.mac, None, Subject::Machine).map(Request::action),
            );
            self.urged_at = now;
        }
    }

    /// Repeats the open questions, if that is due.
    pub(super) fn repeat(&mut self, now: Instant, arp: &mut ArpBudget, out: &mut Vec<Action>) {
        if self.deadline().is_some_and(|at| now >= at) {
            self.ask(now, Question::is_open, arp, out);
        }
    }

    fn ask(
        &mut self,
        now: Instant,
        is_due: impl Fn(Question) -> bool,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        self.asked_at = now;
        for place in 0..self.machines.len() {
            let Machine { ip, name, mac, neighbour, .. } = self.machines[place];
            if is_due(neighbour) {
                let mac = mac.filter(|_| !neighbour.is_pending());
                let request = self.solicit(ip, mac, name, Subject::Machine);
                let sent = request.and_then(|request| arp.ask(now, request, out));
                self.machines[place].neighbour.ask_within_budget(sent);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.machines.iter().any(|m| m.neighbour.is_open()).then(|| self.asked_at + RETRY)
    }

    /// Pings the holder at its own address, to find out whether its firewall lets any ping pass.
    pub(super) fn ping_holder(&mut self, now: Instant, target: Target<'_>, out: &mut Vec<Action>) {
        let holder = self.machines.iter_mut().find(|machine| machine.name == Some(target.holder));
        let Some(holder) = holder.filter(|holder| now >= holder.echo_asked_at + RETRY) else {
            return;
        };
        let Some(mac) = holder.mac else { return };
        holder.echo.ask();
        holder.echo_asked_at = now;
        let ip = holder.ip;
        out.extend(self.packet(ip, mac, None));
    }

    /// Takes an answer of another machine. Returns whether that is news.
    pub(super) fn answer(&mut self, now: Instant, ip: IpAddr, answer: Answer) -> bool {
        let Some(machine) = self.machines.iter_mut().find(|m| m.ip == ip) else { return false };
        match answer {
            Answer::Neighbour(mac) => {
                let is_news = !machine.is_reached();
                machine.mac = Some(mac);
                machine.answered_at = now;
                machine.neighbour.answer();
                is_news
            }
            Answer::Echo => machine.echo.answer(),
            Answer::Accepted(_) | Answer::Refused(_) => false,
        }
    }

    // ---- findings ----

    /// Whether the holder answers ping at an own address of the same family.
    pub(super) fn answers_ping(&self, target: Target<'_>) -> bool {
        self.machines.iter().any(|machine| {
            machine.name == Some(target.holder)
                && Family::of(machine.ip) == Family::of(target.ip)
                && machine.echo.is_answered()
        })
    }

    /// The last answer of a machine that still answers and is not the holder, which has this hardware
    /// address.
    pub(super) fn third_answer(&self, holder: u64, mac: Option<Mac>) -> Option<Instant> {
        let others = self.machines.iter().filter(|m| m.name != Some(holder) && m.mac != mac);
        others.filter(|m| m.is_reached()).map(|m| m.answered_at).max()
    }

    fn host(&self, name: u64) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.name == Some(name))
    }

    /// What has replied from this address and port. The usual address of a host may also be its IPv6 one.
    pub(super) fn doors_at(&self, ip: IpAddr, port: u16) -> impl Iterator<Item = Door> {
        let all = self.machines.iter().flat_map(|host| Way::ALL.map(|way| (host, way)));
        all.filter(move |(host, way)| host.address(*way) == Some(ip))
            .filter_map(move |(host, way)| Some(Door { port, way, node: host.name? }))
    }

    /// The hardware address of the host with this name.
    pub(super) fn mac_of(&self, name: u64) -> Option<Mac> {
        self.host(name)?.mac
    }

    /// Whether the host with this name answers; `None` if this host cannot ask it.
    pub(super) fn reaches(&self, name: u64) -> Option<bool> {
        self.host(name).map(Machine::is_reached)
    }

    /// Whether machines were asked, and none answers.
    pub(super) fn is_isolated(&self) -> bool {
        !self.machines.iter().any(Machine::is_reached)
            && self.machines.iter().any(|machine| machine.neighbour.is_late())
    }

    /// What the other nodes need to know.
    pub(super) fn reports(&self) -> [ProbeReport; 2] {
        let ipv6 = ProbeReport::Ipv6 { network: self.key, own: self.own_ipv6() };
        [ipv6, ProbeReport::Presence(self.presence())]
    }

    pub(super) fn presence(&self) -> Presence {
        let own = |wanted: fn(IpAddr) -> bool| self.own.iter().map(|a| a.ip).find(|ip| wanted(*ip));
        let near = self.source(self.key).filter(IpAddr::is_ipv4);
        Presence {
            network: self.key,
            is_connected: self.machines.iter().any(Machine::is_reached),
            own: near.or_else(|| own(|ip| ip.is_ipv4())).or_else(|| own(is_link_local)),
            neighbour: self.neighbours().find(|machine| machine.is_reached()).map(|m| m.ip),
        }
    }
}
