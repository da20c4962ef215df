//! Sends the questions of the client probe, and hands its answers to the core.

use std::net::IpAddr;

use vipd_data::event::{Event, ProbeEvent};
use vipd_formats::types::{IfIndex, Instant};
use vipd_formats::wire::client_probe::Packet;
use vipd_linux::net::client_probe::{Answers, Question};

use super::event_loop::{BUDGET, Scratch, Shell};
use super::recorder::Node;
use super::token::Token;

impl Shell {
    /// Opens the socket for the answers, if a group needs it now. A later reload tries again.
    pub(crate) fn open_client_probe(
        &mut self,
        now: Instant,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        let config = node.config();
        if self.answers.is_some() || !config.groups.iter().any(|group| config.probes(group)) {
            return;
        }
        let opened = Answers::open().and_then(|answers| {
            Token::Answers.watch(&self.epoll, answers.fd())?;
            self.answers = Some(answers);
            Ok(())
        });
        let opened =
            opened.map_err(|error| format!("vipd cannot open a packet socket: {error}").into());
        self.step(now, Event::ClientProbe(ProbeEvent::Opened(opened)), node, scratch);
    }

    pub(crate) fn probe_ip(&mut self, ifindex: IfIndex, packet: &Packet, node: &Node) {
        if let Some((answers, own)) = self.answers.as_mut().zip(node.mac(ifindex)) {
            answers.expect(
                self.now,
                packet.target,
                packet.port.map_or(Question::Echo(ifindex), Question::Connection),
            );
            // A failed send counts as an unanswered question.
            let _ = self.announcer.send(ifindex, &packet.frame(own, answers.cookie()));
        }
    }

    /// A question by ARP or neighbour discovery is about to be sent.
    pub(crate) fn expect_neighbour(&mut self, ifindex: IfIndex, target: IpAddr, node: &Node) {
        // Normally nobody answers for an address of this host. If somebody does, the port hears it.
        if let Some(answers) = &mut self.answers
            && !node.holds(target)
        {
            answers.expect(self.now, target, Question::Neighbour(ifindex));
        }
    }

    /// Takes the socket out of the clients' way, if no answer is awaited.
    pub(crate) fn rest_client_probe(&mut self, node: &Node) {
        if let Some(answers) = &mut self.answers
            && answers.is_needless(self.now)
            && node.holds_any()
        {
            answers.rest(|old, new| {
                Token::Answers.watch(&self.epoll, new)?;
                // It is closed in a moment anyway.
                let _ = self.epoll.delete(old);
                Ok(())
            });
        }
    }

    /// Hands the answers to the core; returns whether there may be more.
    pub(crate) fn receive_answers(
        &mut self,
        now: Instant,
        node: &mut Node,
        scratch: &mut Scratch,
    ) -> bool {
        let Some(answers) = &mut self.answers else { return false };
        let Scratch { actions, packets, .. } = scratch;
        let mut step = |answer| node.step(now, Event::ClientProbe(answer), actions);
        let taken = answers.receive(packets, BUDGET, &self.announcer, &mut step);
        self.window.1 += taken;
        self.execute(now, node, scratch);
        taken >= BUDGET
    }
}
