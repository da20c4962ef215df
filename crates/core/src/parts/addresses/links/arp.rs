//! Decides which ARP packets this host sends, and when.
//!
//! Switches that inspect ARP shut a port that sends more than 15 packets in a second. vipd takes ten
//! of them, and leaves the rest for the kernel, which also replies to the other hosts. One of the ten
//! is kept free for each address. Questions wait for their turn, and a machine that answers ping is
//! asked by ping instead. All interfaces share the budget, because they may be VLANs of one port.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::config::{Announce, Config};
use vipd_formats::types::{IfIndex, Instant, Mac, VoterIx};
use vipd_formats::wire::client_probe::Packet;
use vipd_formats::wire::peer::name_hash;

/// A second, and a margin for packets that leave late.
pub(crate) const WINDOW: Duration = Duration::from_millis(1050);
/// How many packets vipd itself sends in a window.
const PACKETS: usize = 10;
/// How many announcements share a window, unless they are urgent.
const LATE_ANNOUNCEMENTS: usize = 4;
/// So many hosts may ask each other at the same moment. More take turns.
const FEW_HOSTS: usize = 3;
/// For how long a question lets others pass while ping gets the same answer.
const COURTESY: Duration = Duration::from_secs(5);
/// After this time, an answer is no longer on its way.
const ANSWER_TIME: Duration = Duration::from_millis(50);
/// How many pings find out whether a machine answers them.
const TRIALS: u32 = 3;
/// After this time the trials are repeated, and a target for which nobody asks is forgotten.
const MEMORY: Duration = Duration::from_mins(5);

/// Why an address is announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// It was just added.
    Added,
    /// It has stayed here, but clients may have followed another host.
    Doubt,
    /// The first announcement may have been lost.
    Repeat,
    /// It has been repeated already.
    Reminder,
}

/// How a target answers IP packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ping {
    #[default]
    Unknown,
    Answered,
    /// It has stopped answering.
    Missed,
}

/// What a question is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// Whether a machine is there. A ping shows that, too.
    Machine,
    /// Whether the holder answers for a virtual address. The client probe pings that itself.
    Address(Ping),
    /// Whether another machine has an address of this host.
    Conflict,
}

/// A question by ARP or neighbour discovery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) ifindex: IfIndex,
    pub(crate) source: IpAddr,
    pub(crate) target: IpAddr,
    pub(crate) mac: Option<Mac>,
    /// The hash of the name of the host that has `target`.
    pub(crate) host: Option<u64>,
    pub(crate) subject: Subject,
}

impl Request {
    pub(crate) fn action(self) -> Action {
        let Self { ifindex, source, target, mac, .. } = self;
        Action::Probe { ifindex, source, target, mac }
    }
}

/// What was really sent to a target since its last answer. A question that waits is no attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unanswered {
    pub(crate) attempts: u32,
    /// Whether an answer to ARP is overdue.
    pub(crate) lacks_arp: bool,
}

/// Counts a further attempt, if one was sent. `sent` is the result of [`ArpBudget::ask`].
pub(crate) fn count_attempt(count: u8, sent: Option<Unanswered>) -> u8 {
    let most = sent.and_then(|sent| u8::try_from(sent.attempts).ok());
    count.saturating_add(1).min(most.unwrap_or(u8::MAX))
}

#[derive(Debug, Default)]
struct Target {
    waiting: Option<Request>,
    /// The question that was sent last, until ARP answers it.
    sent: Option<Request>,
    wanted_at: Instant,
    asked_at: Option<Instant>,
    mac: Option<Mac>,
    ping: Ping,
    unanswered_arp: u32,
    unanswered_pings: u32,
    pinged_at: Instant,
}

impl Target {
    /// Whether a question may well be answered, and so costs the other host a packet. A host that
    /// has stopped answering ping may be paused, and then answers all questions at once.
    fn may_reply(&self) -> bool {
        self.unanswered_arp == 0 || self.ping == Ping::Missed
    }

    /// The earliest goes first.
    fn place_in_queue(&self) -> Instant {
        let is_routine = self.ping == Ping::Answered && self.unanswered_arp == 0;
        self.asked_at.unwrap_or(Instant::BOOT) + if is_routine { COURTESY } else { Duration::ZERO }
    }

    /// Returns whether the ping stands in for ARP: it was sent, and the last one was answered.
    fn send_ping(&mut self, now: Instant, request: Request, out: &mut Vec<Action>) -> bool {
        let Request { ifindex, source, target, .. } = request;
        let Some(mac) = self.mac.filter(|_| !source.is_unspecified()) else { return false };
        if self.ping == Ping::Unknown {
            // Firewalls log what they drop. A machine that misses ARP as well is simply away.
            let is_filtered = self.unanswered_pings >= TRIALS && self.unanswered_arp == 0;
            if is_filtered && now < self.pinged_at + MEMORY {
                return false;
            }
        } else if self.unanswered_pings > 0 {
            self.ping = Ping::Missed;
        }
        self.unanswered_pings = self.unanswered_pings.saturating_add(1);
        self.pinged_at = now;
        out.push(Action::ProbeIp(ifindex, Packet { source, target, mac, port: None }));
        self.ping == Ping::Answered
    }
}

#[derive(Debug, Default)]
pub(crate) struct ArpBudget {
    started: Instant,
    /// The addresses that are announced by ARP. With too many of them, nothing is limited.
    addresses: BTreeSet<IpAddr>,
    /// Those that another host has had since this one added them.
    moved: BTreeSet<IpAddr>,
    /// The hashes of the nodes' names, beginning with this one.
    hosts: Vec<u64>,
    /// When each of them may be asked again.
    turns: BTreeMap<u64, Instant>,
    targets: BTreeMap<(IfIndex, IpAddr), Target>,
    /// What was sent in the last window.
    questions: VecDeque<Instant>,
    announcements: VecDeque<(Instant, IpAddr)>,
    /// Whether this host receives the answers to its pings.
    pub(crate) can_ping: bool,
    due: Option<Instant>,
}

impl ArpBudget {
    pub(crate) fn new(now: Instant, config: &Config, me: VoterIx) -> Self {
        let mut budget = Self { started: now, ..Self::default() };
        budget.configure(config, me);
        budget.take_turns(now);
        budget
    }

    pub(crate) fn configure(&mut self, config: &Config, me: VoterIx) {
        self.addresses = config.arp_addresses().collect();
        self.moved.retain(|ip| self.addresses.contains(ip));
        let nodes = config.nodes.iter().cycle().skip(me.index()).take(config.nodes.len());
        self.hosts = nodes.map(|node| name_hash(&node.name)).collect();
        self.turns.retain(|host, _| self.hosts.contains(host));
    }

    fn limits(&self, ip: IpAddr) -> bool {
        ip.is_ipv4() && self.addresses.len() <= Announce::MAX_LIMITED
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    // ---- the last window ----

    fn forget_old(&mut self, now: Instant) {
        self.questions.retain(|at| now < *at + WINDOW);
        self.announcements.retain(|(at, _)| now < *at + WINDOW);
    }

    fn announced(&self, ip: IpAddr) -> usize {
        self.announcements.iter().filter(|(_, announced)| *announced == ip).count()
    }

    /// Whether a further packet leaves room to announce every address.
    fn has_room(&self) -> bool {
        // A single address keeps its place even after an announcement. Its clients wait for the next
        // one when a partition heals.
        let is_announced = self.addresses.len() == 1 && !self.announcements.is_empty();
        self.used() + usize::from(is_announced) < PACKETS
    }

    /// What was sent in the last window, and what is kept for addresses that were not announced in it.
    fn used(&self) -> usize {
        let kept = self.addresses.iter().filter(|ip| self.announced(**ip) == 0).count();
        self.questions.len() + self.announcements.len() + kept
    }

    // ---- announcements ----

    /// Whether `ip` may be announced now. If so, that is counted.
    pub(crate) fn announce(
        &mut self,
        now: Instant,
        ip: IpAddr,
        occasion: Occasion,
        settings: &Announce,
    ) -> bool {
        if !self.limits(ip) {
            return true;
        }
        self.forget_old(now);
        let count = self.announced(ip);
        let is_urgent = matches!(occasion, Occasion::Added | Occasion::Doubt);
        let fits = count == 0 || if is_urgent { self.used() < PACKETS } else { self.has_room() };
        let is_allowed = match occasion {
            _ if settings.is_written => true,
            // After a lapse in which nobody else served, the clients still send to this host.
            Occasion::Added => self.moved.remove(&ip) || fits,
            // The run before a restart may have used up this window.
            Occasion::Doubt => fits && (self.addresses.len() == 1 || now >= self.started + WINDOW),
            Occasion::Repeat => fits && (count + 1) * self.addresses.len() <= Announce::MAX_LIMITED,
            Occasion::Reminder => fits && self.announcements.len() < LATE_ANNOUNCEMENTS,
        };
        if is_allowed {
            self.announcements.push_back((now, ip));
        }
        is_allowed
    }

    /// Another host has taken `ip`.
    pub(crate) fn moved_away(&mut self, now: Instant, ip: IpAddr) {
        if self.limits(ip) && self.addresses.contains(&ip) {
            self.moved.insert(ip);
            self.targets.retain(|(_, target), _| *target != ip);
            self.take_turns(now);
        }
    }

    /// This host has taken `ip`. It may ask at once whether the host of the last holder still runs.
    pub(crate) fn moved_here(&mut self, ip: IpAddr) {
        self.targets.retain(|(_, target), _| *target != ip);
        if self.hosts.len() <= FEW_HOSTS && self.moved.contains(&ip) {
            self.turns.clear();
        }
    }

    // ---- questions ----

    /// All hosts see a move at the same moment. From then on, each asks another one in each window.
    fn take_turns(&mut self, now: Instant) {
        if self.hosts.len() > FEW_HOSTS {
            self.turns =
                (0..).zip(&self.hosts).map(|(n, host)| (*host, now + WINDOW * n)).collect();
        }
    }

    /// How many questions share a window. The rest is for announcements and their repetitions.
    fn most_questions(&self) -> u8 {
        if self.addresses.len() <= 1 { 5 } else { 2 }
    }

    /// The time between two questions to the same host.
    fn pause(&self, ping: Ping) -> Duration {
        if self.hosts.len() > FEW_HOSTS {
            WINDOW * u32::try_from(self.hosts.len() - 1).unwrap_or(1)
        } else if self.addresses.len() <= 1 && ping == Ping::Unknown {
            WINDOW / 2
        } else {
            WINDOW
        }
    }

    /// Asks now, or when there is room. Returns `None` if no limit applies.
    pub(crate) fn ask(
        &mut self,
        now: Instant,
        request: Request,
        out: &mut Vec<Action>,
    ) -> Option<Unanswered> {
        if !self.limits(request.target) {
            out.push(request.action());
            return None;
        }
        let key = (request.ifindex, request.target);
        let target = self.targets.entry(key).or_default();
        target.wanted_at = now;

        let mut needs_arp = true;
        match request.subject {
            Subject::Machine if self.can_ping => {
                let is_enough = target.send_ping(now, request, out);
                // A question to all cards follows a missing answer, or is for the kernel's table.
                let is_to_all = request.mac.is_none();
                // Many hosts stay out of each other's way only while they use their turns.
                needs_arp = !is_enough || is_to_all || self.hosts.len() > FEW_HOSTS;
            }
            Subject::Machine => {}
            Subject::Address(ping) => {
                if target.ping == Ping::Missed && ping == Ping::Answered {
                    target.unanswered_arp = 0;
                }
                target.ping = ping;
            }
            Subject::Conflict => target.unanswered_arp = 0,
        }
        if needs_arp {
            target.waiting = Some(request);
        }

        self.send_waiting(now, out);
        let target = self.targets.get(&key)?;
        let pings = if target.ping == Ping::Unknown { 0 } else { target.unanswered_pings };
        let is_under_way = target.asked_at.is_some_and(|at| now < at + ANSWER_TIME);
        Some(Unanswered {
            attempts: target.unanswered_arp.max(pings),
            lacks_arp: target.unanswered_arp > u32::from(is_under_way),
        })
    }

    /// When the question for a target may be sent, if one waits.
    fn ready_at(&self, target: &Target) -> Option<Instant> {
        let host = target.waiting?.host;
        let after = |pause| target.asked_at.map_or(Instant::BOOT, |at| at + pause);
        let turn = if !target.may_reply() {
            after(WINDOW / u32::from(self.most_questions()))
        } else if let Some(host) = host {
            self.turns.get(&host).copied().unwrap_or(Instant::BOOT)
        } else {
            after(self.pause(target.ping))
        };
        // At the start, the kernel asks for the other hosts itself.
        let is_tight = 2 * self.addresses.len() > Announce::MAX_LIMITED;
        Some(if is_tight { turn.max(self.started + WINDOW) } else { turn })
    }

    pub(crate) fn tick(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.due.is_some_and(|at| now >= at) {
            self.targets.retain(|_, target| now < target.wanted_at + MEMORY);
            self.send_waiting(now, out);
        }
    }

    fn send_waiting(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.forget_old(now);
        while self.questions.len() < usize::from(self.most_questions())
            && self.has_room()
            && let Some(request) = self.take_next(now)
        {
            self.questions.push_back(now);
            out.push(request.action());
        }
        self.due = self.targets.values().filter_map(|target| self.ready_at(target)).min();
        if self.due.is_some_and(|at| now >= at) {
            let announced = self.announcements.front().map(|(at, _)| at);
            let oldest = self.questions.front().into_iter().chain(announced).min();
            self.due = oldest.map(|at| *at + WINDOW);
        }
    }

    fn take_next(&mut self, now: Instant) -> Option<Request> {
        let is_ready = |target: &Target| self.ready_at(target).is_some_and(|at| now >= at);
        let ready = self.targets.iter().filter(|(_, target)| is_ready(target));
        let (&key, target) = ready.min_by_key(|(_, target)| target.place_in_queue())?;
        let request = target.waiting?;
        if let Some(host) = request.host.filter(|_| target.may_reply()) {
            let is_own = request.subject == Subject::Conflict;
            self.turns.insert(host, now + if is_own { WINDOW } else { self.pause(target.ping) });
        }
        let target = self.targets.get_mut(&key)?;
        target.sent = target.waiting.take();
        target.asked_at = Some(now);
        target.unanswered_arp = target.unanswered_arp.saturating_add(1);
        Some(request)
    }

    /// Another machine says by ARP that it has `ip`.
    pub(crate) fn answered(
        &mut self,
        now: Instant,
        ifindex: IfIndex,
        ip: IpAddr,
        mac: Mac,
        out: &mut Vec<Action>,
    ) {
        if self.addresses.contains(&ip) {
            self.moved.insert(ip);
        }
        let Some(target) = self.targets.get_mut(&(ifindex, ip)) else { return };
        (target.mac, target.unanswered_arp) = (Some(mac), 0);
        if target.ping == Ping::Missed && target.unanswered_pings >= TRIALS {
            // It may have a new firewall, or the answer to the last ping is still on its way.
            (target.ping, target.unanswered_pings) = (Ping::Unknown, 1);
        }

        // Lost pings count only after one was answered, and ARP alone is too rare to show a short
        // partition. So ping is tried now, while the machine is known to be there.
        let Some(request) = target.sent.take() else { return };
        if self.can_ping && request.subject == Subject::Machine && target.ping == Ping::Unknown {
            target.send_ping(now, request, out);
        }
    }

    /// `ip` has answered a ping. Returns its hardware address if that ping stood in for ARP.
    pub(crate) fn echoed(&mut self, ifindex: IfIndex, ip: IpAddr) -> Option<Mac> {
        let target = self.targets.get_mut(&(ifindex, ip)).filter(|t| t.unanswered_pings > 0)?;
        (target.ping, target.unanswered_pings, target.unanswered_arp) = (Ping::Answered, 0, 0);
        target.mac
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_answers_ping_is_asked_by_arp_only_when_it_misses_one() {
        let (source, target) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let (ifindex, mac) = (IfIndex(1), Mac([2; 6]));
        let subject = Subject::Machine;
        let request = Request { ifindex, source, target, mac: Some(mac), host: None, subject };
        let mut budget = ArpBudget { can_ping: true, ..ArpBudget::default() };
        let is_asked_by_arp = |budget: &mut ArpBudget, second: u64| {
            let mut out = Vec::new();
            budget.ask(Instant::BOOT + Duration::from_secs(second), request, &mut out);
            out.iter().any(|action| matches!(action, Action::Probe { .. }))
        };

        assert!(is_asked_by_arp(&mut budget, 10));
        budget.answered(Instant::BOOT, ifindex, target, mac, &mut Vec::new());
        for second in 12..20 {
            assert_eq!(budget.echoed(ifindex, target), Some(mac));
            assert!(!is_asked_by_arp(&mut budget, second));
            assert_eq!(budget.deadline(), None);
        }
        assert!(is_asked_by_arp(&mut budget, 20));
    }
}
