//! Asks for the address of a group without a known holder. That tells a host which is only cut off from
//! the holder from one whose clients get no answer. Only alerts depend on it.

use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_data::status::AddressAnswer;
use vipd_formats::types::Instant;

use crate::parts::addresses::links::arp::{self, ArpBudget, Ping, Subject};

use super::network::Network;

/// The address is silent when this question is asked, and none before it was answered.
const ATTEMPTS: u8 = 3;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Vacancy {
    /// A failover ends within a round, and needs no question.
    has_begun: bool,
    unanswered: u8,
    was_answered: bool,
}

impl Vacancy {
    /// Call this in each round in which another machine answers.
    pub(super) fn ask(
        &mut self,
        now: Instant,
        address: IpAddr,
        network: &Network,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let Some(request) = network.solicit(address, None, None, Subject::Address(Ping::Unknown))
        else {
            return;
        };
        if std::mem::replace(&mut self.has_begun, true) {
            self.unanswered = arp::count_attempt(self.unanswered, arp.ask(now, request, out));
        }
    }

    pub(super) fn has_begun(self) -> bool {
        self.has_begun
    }

    pub(super) fn record_answer(&mut self) {
        self.unanswered = 0;
        self.was_answered = self.has_begun;
    }

    pub(super) fn answer(self) -> AddressAnswer {
        if self.unanswered >= ATTEMPTS {
            AddressAnswer::Silent
        } else if self.was_answered {
            AddressAnswer::Answers
        } else if self.has_begun {
            AddressAnswer::Awaited
        } else {
            AddressAnswer::CannotAsk
        }
    }
}
