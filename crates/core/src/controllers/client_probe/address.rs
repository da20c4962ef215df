//! The questions for one virtual address, and what follows from their answers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_formats::types::{Instant, Mac};
use vipd_formats::wire::client_probe::Answer;
use vipd_formats::wire::peer::client_probe::{Finding, Reach};
use vipd_formats::wire::peer::notice::Reply;

use crate::parts::addresses::links::arp::{ArpBudget, Ping, Subject, Unanswered};
use crate::parts::question::Question;

use super::network::Network;
use super::ports::Ports;

/// A question that no holder has ever answered is asked only in one of so many rounds, because a
/// firewall may log it.
const RARELY: u32 = 300;
/// The same while a warning waits for its answer.
const SOON: u32 = 10;
/// After so many refusals in a row, it is no reload of the proxy.
const REFUSALS: u8 = 5;
/// The service's port counts as open to this host once it has accepted so many questions in a row. A rate
/// limit such as `ufw limit` lets five pass, and its silence says nothing about other clients.
const PROOF: u8 = 8;
/// Of how many holders the answers are remembered.
const MAX_HOLDERS: usize = 64;

/// The questions that a holder has answered at some time.
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct Proven {
    neighbour: bool,
    echo: bool,
    tcp: bool,
    accepted: bool,
}

impl Proven {
    fn ip(self) -> bool {
        self.echo || self.tcp
    }
}

/// The questions to the current holder.
#[derive(Debug, Default)]
struct Questions {
    mac: Option<Mac>,
    neighbour: Question,
    echo: Question,
    tcp: Question,
    /// How often in a row the service's port has accepted, until that is proven.
    accepted: u8,
    /// How often in a row it has refused.
    refused: u8,
    /// How many questions have followed an answer at once, to get that proof soon.
    hurried: u8,
    service: ServiceAnswer,
    /// The best reply on the service's port.
    reply: Option<Reply>,
    rounds: u32,
    /// How often further ports were tried.
    turn: usize,
    /// Counts the attempts in a row during which a third machine answered. After a failure of the
    /// whole switch, the holder gets as many as after any other fault.
    witnessed: Question,
    /// The last finding was that an answer is missing.
    is_silent: bool,
    /// When the first question was asked that may still lack an answer.
    since: Instant,
    /// What became of the questions by ARP, if they have to wait for their turn.
    arp: Option<Unanswered>,
    /// ARP or neighbour discovery was answered after ping and TCP had fallen silent.
    is_neighbour_last: bool,
}

/// The last answer by TCP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ServiceAnswer {
    /// The service's port has accepted.
    Accepted,
    /// It has refused, although the holder says that it listens there.
    Refused,
    /// There was none, or it says nothing about the service.
    #[default]
    Other,
}

impl Questions {
    fn ping(&self, proven: Proven) -> Ping {
        let answers = |question: Question| question.is_answered() && !question.is_pending();
        if answers(self.echo) || answers(self.tcp) {
            Ping::Answered
        } else if proven.ip() && self.tcp.is_pending() {
            Ping::Missed
        } else {
            Ping::Unknown
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WatchedAddress {
    /// By the hash of the holder's name. It outlasts a move, so that a host that returns with a fault
    /// is found out.
    proven: BTreeMap<u64, Proven>,
    asked: Questions,
}

/// The address that is asked for, and who should answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    pub(super) ip: IpAddr,
    pub(super) ports: &'a Ports,
    pub(super) holder: u64,
    pub(super) refusal: Refusal,
    /// A warning says that the service's port is closed.
    pub(super) is_missed: bool,
}

/// What it means if the holder refuses on the service's port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    /// It is an answer like any other. The holder's checks report a service that does not run.
    Answer,
    /// It is no answer.
    Missing,
    /// The same, and it is certain that clients are refused, even if this holder has never accepted.
    Outage,
}

impl WatchedAddress {
    pub(super) fn holder_changed(&mut self) {
        self.asked = Questions::default();
    }

    /// The address was not asked for in the last round. What was lost then may be back by now.
    pub(super) fn forget_losses(&mut self) {
        if self.asked.is_silent {
            self.holder_changed();
        }
    }

    /// Whether a question is to be repeated soon.
    pub(super) fn is_open(&self) -> bool {
        let Questions { neighbour, echo, tcp, .. } = self.asked;
        [neighbour, echo, tcp].into_iter().any(Question::is_open) || self.is_confirming()
    }

    /// Whether a question had to be repeated, and is not given up yet.
    pub(super) fn is_in_doubt(&self) -> bool {
        let Questions { neighbour, echo, tcp, .. } = self.asked;
        [neighbour, echo, tcp].into_iter().any(|question| question.is_open() && question.is_late())
            || self.is_confirming()
    }

    /// Whether an answer is missing, and a third machine has only just begun to answer.
    fn is_confirming(&self) -> bool {
        self.asked.is_silent && self.asked.witnessed.is_open()
    }

    /// Whether the holder answers ARP or neighbour discovery, and no holder has ever answered more.
    pub(super) fn lacks_ip(&self) -> bool {
        self.asked.neighbour.is_answered() && self.asked.echo.is_late() && !self.any(Proven::ip)
    }

    /// Whether the last answer on the service's port has accepted the connection.
    pub(super) fn accepts(&self) -> bool {
        self.asked.service == ServiceAnswer::Accepted
    }

    /// Whether it has refused one that it must accept.
    pub(super) fn refuses(&self) -> bool {
        self.asked.service == ServiceAnswer::Refused
    }

    /// The best reply of this holder on the service's port; `None` while the first one is awaited.
    pub(super) fn reply(&self) -> Option<Reply> {
        let is_silent = self.asked.tcp.is_lost();
        self.asked.reply.or(is_silent.then_some(Reply::Nothing))
    }

    /// Whether a holder has ever accepted on the service's port of this address.
    pub(super) fn has_accepted(&self) -> bool {
        self.any(|proven| proven.accepted)
    }

    /// Whether that port is open on this holder, without a limit on connections.
    pub(super) fn is_open_on(&self, holder: u64) -> bool {
        let is_proven = self.proven.get(&holder).is_some_and(|proven| proven.accepted);
        is_proven && self.accepts() && self.asked.tcp.is_answered()
    }

    /// Whether it keeps refusing although it has accepted, and the finding does not say so.
    pub(super) fn has_closed(&self) -> bool {
        self.asked.refused >= REFUSALS && self.has_accepted() && !self.asked.is_silent
    }

    /// Whether it has never replied on this holder, and the finding does not say so.
    pub(super) fn is_shut(&self) -> bool {
        self.reply() == Some(Reply::Nothing) && !self.asked.is_silent
    }

    /// Whether a holder has ever answered ARP or neighbour discovery for it.
    pub(super) fn was_found(&self) -> bool {
        self.any(|proven| proven.neighbour)
    }

    fn any(&self, has: impl Fn(Proven) -> bool) -> bool {
        self.proven.values().copied().any(has)
    }

    /// Asks all questions in a round, and between the rounds those that are open.
    pub(super) fn ask(
        &mut self,
        now: Instant,
        target: Target<'_>,
        network: &Network,
        is_round: bool,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let is_round = is_round || self.is_confirming();
        let period = if target.is_missed { SOON } else { RARELY };
        let is_worthwhile = self.asked.rounds.is_multiple_of(period) || self.asked.is_silent;
        let echoes = self.any(|p| p.echo);
        let connects = self.any(|p| p.tcp);
        self.ask_neighbour(now, target, network, is_round, arp, out);
        let Questions { mac, echo, tcp, rounds, turn, arp, .. } = &mut self.asked;
        // While the question by ARP waits for its turn, the holder's own card is the best guess.
        let Some(mac) = mac.or(arp.and(network.mac_of(target.holder))) else { return };
        *rounds = rounds.wrapping_add(is_round.into());
        let is_due = |question: &Question, is_proven: bool| {
            question.is_open() || (is_round && (is_proven || is_worthwhile))
        };
        if is_due(echo, echoes) {
            echo.ask();
            out.extend(network.packet(target.ip, mac, None));
        }
        if is_due(tcp, connects) {
            tcp.ask();
            *turn = turn.wrapping_add(1);
            let further = target.ports.further(*turn).filter(|_| tcp.is_late());
            for port in further.chain([target.ports.first()]) {
                out.extend(network.packet(target.ip, mac, Some(port)));
            }
        }
    }

    /// Asks by ARP or neighbour discovery, and counts the attempts that a third machine witnesses.
    fn ask_neighbour(
        &mut self,
        now: Instant,
        target: Target<'_>,
        network: &Network,
        is_round: bool,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let proven = self.proven.get(&target.holder).copied().unwrap_or_default();
        let lacks_answer = self.is_open() || self.asked.is_silent;
        let asked = &mut self.asked;
        let ping = asked.ping(proven);
        let before = asked.arp;
        if is_round || asked.neighbour.is_open() || (before.is_some() && ping == Ping::Missed) {
            // Another card may have the address now, and answers only a question to all.
            let mac = asked.mac.filter(|_| !asked.neighbour.is_pending() && ping != Ping::Missed);
            let request =
                network.solicit(target.ip, mac, Some(target.holder), Subject::Address(ping));
            asked.arp = request.and_then(|request| arp.ask(now, request, out));
            asked.neighbour.ask_within_budget(asked.arp);
        }
        if !lacks_answer {
            asked.since = now;
        }
        let has_waited =
            before.zip(asked.arp).is_some_and(|(old, new)| old.attempts == new.attempts);
        let lacks_ip = ping == Ping::Missed || (proven.tcp && asked.tcp.is_pending());
        let third = network.third_answer(target.holder, asked.mac);
        if !lacks_answer || third.is_none_or(|at| at < asked.since) {
            asked.witnessed = Question::default();
        } else if lacks_ip || !has_waited || !asked.neighbour.is_pending() {
            asked.witnessed.ask();
        }
    }

    /// Takes an answer. Returns whether that is news.
    pub(super) fn answer(
        &mut self,
        target: Target<'_>,
        network: &Network,
        answer: Answer,
        out: &mut Vec<Action>,
    ) -> bool {
        if self.proven.len() >= MAX_HOLDERS && !self.proven.contains_key(&target.holder) {
            self.proven.pop_first();
        }
        let proven = self.proven.entry(target.holder).or_default();
        let asked = &mut self.asked;
        let is_neighbour = matches!(answer, Answer::Neighbour(_));
        asked.is_neighbour_last = is_neighbour && asked.echo.is_pending() && asked.tcp.is_pending();
        let was_silent = asked.echo.is_late() && asked.tcp.is_late();
        if was_silent && !is_neighbour && asked.arp.is_some() {
            // The holder is back, and it may take a while until ARP shows that.
            asked.neighbour.answer();
        }
        match answer {
            Answer::Neighbour(mac) => {
                proven.neighbour = true;
                asked.arp = asked.arp.map(|_| Unanswered { attempts: 0, lacks_arp: false });
                if asked.mac.replace(mac).is_none() {
                    asked.rounds = asked.rounds.max(1);
                    for (question, port) in
                        [(&mut asked.echo, None), (&mut asked.tcp, Some(target.ports.first()))]
                    {
                        question.ask();
                        out.extend(network.packet(target.ip, mac, port));
                    }
                }
                asked.neighbour.answer()
            }
            Answer::Echo => {
                proven.echo = true;
                asked.echo.answer()
            }
            Answer::Accepted(port) | Answer::Refused(port) => {
                let is_service = target.ports.service() == Some(port);
                let is_accepted = is_service && answer == Answer::Accepted(port);

                if is_service {
                    let reply = if is_accepted { Reply::Accepted } else { Reply::Refused };
                    asked.reply = asked.reply.max(Some(reply));
                    asked.refused = if is_accepted { 0 } else { asked.refused.saturating_add(1) };
                }

                let in_a_row = if asked.tcp.is_late() { 1 } else { asked.accepted + 1 };
                proven.tcp = true;
                proven.accepted |= is_accepted && in_a_row >= PROOF;
                asked.accepted = if is_accepted && !proven.accepted { in_a_row } else { 0 };

                asked.service = if is_accepted {
                    ServiceAnswer::Accepted
                } else if is_service && target.refusal >= Refusal::Missing {
                    ServiceAnswer::Refused
                } else {
                    ServiceAnswer::Other
                };
                let is_news = asked.service != ServiceAnswer::Refused && asked.tcp.answer();

                let needs_more_proof = asked.accepted > 0 && asked.hurried < PROOF;
                if needs_more_proof && let Some(mac) = asked.mac {
                    asked.hurried += 1;
                    asked.tcp.ask();
                    out.extend(network.packet(target.ip, mac, Some(port)));
                }
                is_news
            }
        }
    }

    /// Whether the address answers, and how far the questions get.
    pub(super) fn judge(&mut self, target: Target<'_>, network: &Network) -> (Finding, Reach) {
        let (finding, reach) = self.finding(target, network);
        self.asked.is_silent = finding.is_silent();
        if finding == Finding::Alone && self.is_confirming() {
            return (Finding::Waiting, Reach::Nothing);
        }
        (finding, reach)
    }

    fn finding(&self, target: Target<'_>, network: &Network) -> (Finding, Reach) {
        let Questions { neighbour, echo, tcp, witnessed, .. } = self.asked;
        let proven = self.proven.get(&target.holder).copied().unwrap_or_default();
        let silent = |has_answered: bool| match has_answered {
            true if witnessed.is_lost() => Finding::Lost,
            false if witnessed.is_lost() || witnessed.is_open() => Finding::NeverAnswered,
            true | false => Finding::Alone,
        };
        // ARP may be asked too rarely to be lost by now. It then only shows where the fault is.
        let is_gone =
            network.reaches(target.holder) == Some(false) && !self.asked.is_neighbour_last;
        let lacks_arp = self.asked.arp.is_some_and(|arp| arp.lacks_arp || is_gone);
        if lacks_arp && proven.ip() && echo.is_lost() && tcp.is_lost() {
            (silent(true), Reach::Nothing)
        } else if neighbour.is_lost() {
            (silent(proven.neighbour), Reach::Nothing)
        } else if tcp.is_answered() {
            (Finding::Answered, Reach::Port)
        } else if !tcp.is_lost() || !(echo.is_answered() || echo.is_lost()) {
            (Finding::Waiting, Reach::Nothing)
        } else if echo.is_answered() || self.refuses() {
            // A port that never was open to this host may well be open to the clients.
            let is_expected = self.refuses() || self.has_accepted();
            let is_lost = proven.accepted || (self.refuses() && target.refusal == Refusal::Outage);
            (if is_expected { silent(is_lost) } else { Finding::Answered }, Reach::Ip)
        } else {
            // So may an address on a host that answers no ping at all.
            let is_expected = self.any(Proven::ip) || network.answers_ping(target);
            (if is_expected { silent(proven.ip()) } else { Finding::Answered }, Reach::Neighbour)
        }
    }
}
