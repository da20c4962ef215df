//! Whether a host has the evidence to speak of the clients of a group.

use vipd_data::status::{AddressAnswer, Name, Role, Status};

use crate::verdict::{Host, HostState};

use super::poll::Poll;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sight {
    /// It knows the holder, or that there is none.
    Clear,
    /// The client probe, or the silence of the others, will tell in a moment.
    Awaited,
    /// Only its own network may have failed.
    Blind,
}

impl Poll<'_> {
    pub(super) fn sight(&self) -> Sight {
        let evidence = self.details.evidence;
        // The backup of a pair takes the address when it is cut off, so holding it proves nothing.
        if evidence.is_isolated && self.summary.is_cut_off() {
            return Sight::Blind;
        }
        if self.group.holder.is_some() {
            return Sight::Clear;
        }
        if self.unheard_nodes().next().is_none() {
            // A host that has just lost its link still takes the others for heard.
            let has_just_left =
                self.details.role == Role::Init && self.now < self.details.since + Status::SILENCE;
            return if has_just_left { Sight::Awaited } else { Sight::Clear };
        }

        match evidence.address {
            AddressAnswer::Silent => Sight::Clear,
            AddressAnswer::Awaited | AddressAnswer::CannotAsk if self.hears_majority() => {
                Sight::Clear
            }
            AddressAnswer::Awaited => Sight::Awaited,
            AddressAnswer::Answers | AddressAnswer::CannotAsk => Sight::Blind,
        }
    }

    pub(super) fn other_nodes(&self) -> impl Iterator<Item = &Host> {
        let is_node = |name: &str| self.details.candidates.iter().any(|node| node.node == name);
        let hosts = self.summary.hosts.iter();
        hosts.filter(move |host| host.name != self.status.node && is_node(&host.name))
    }

    /// The nodes that may serve without this host knowing.
    pub(super) fn unheard_nodes(&self) -> impl Iterator<Item = &Host> {
        self.other_nodes().filter(|host| {
            matches!(host.state, HostState::Silent | HostState::Refused | HostState::Unknown)
        })
    }

    /// Whether a holder would need the vote of a host that this one hears.
    fn hears_majority(&self) -> bool {
        let (Some(voting), Some(_)) = (&self.status.voting, &self.details.lease) else {
            return false;
        };
        let heard = voting.voters.iter().filter(|voter| voter.alive && !voter.stopped).count();
        2 * heard > voting.voters.len() && !self.has_condition(&Name::NoMajority)
    }

    pub(super) fn has_condition(&self, name: &Name) -> bool {
        let mut all = self.status.conditions.iter().chain(&self.details.conditions);
        all.any(|condition| condition.name == *name)
    }
}
