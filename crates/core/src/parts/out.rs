//! What a group may use of its host during a step.

use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_data::message::{self, Words};
use vipd_formats::types::{Family, IfIndex, Instant};

use crate::parts::addresses::links::Links;
use crate::parts::addresses::links::peer::Peer;

/// Takes the actions of a step, and gives access to data of the node.
pub(crate) struct Out<'a> {
    pub(crate) actions: &'a mut Vec<Action>,
    pub(crate) links: &'a Links,
    pub(crate) peers: &'a [Peer],
    pub(crate) advertised_ports: &'a mut Vec<IfIndex>,
    pub(crate) needs_refresh: &'a mut bool,
}

impl Out<'_> {
    pub(crate) fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Runs these checks out of turn.
    pub(crate) fn run_checks(&mut self, names: Vec<Box<str>>) {
        if !names.is_empty() {
            self.push(Action::RunChecksNow(names));
        }
    }

    pub(crate) fn note(&mut self, now: Instant, group: &str, fact: impl Into<Words>) {
        self.push(Action::group_note(now, Some(group), fact));
    }

    /// Logs what is wrong with an advert of the router at `from`.
    pub(crate) fn note_advert(
        &mut self,
        now: Instant,
        group: &str,
        from: IpAddr,
        fact: message::Advert,
    ) {
        self.note(now, group, fact.sent_by(&self.name(from)));
    }

    /// Our source address on an interface.
    pub(crate) fn source(&self, port: Option<IfIndex>, family: Family) -> Option<IpAddr> {
        self.links.port(port?)?.source(family)
    }

    /// Whether this is the address of a configured node or router.
    pub(crate) fn knows(&self, ip: IpAddr) -> bool {
        self.peers.iter().any(|p| p.has_address(ip))
    }

    /// Whether this is an address of the node with this name.
    pub(crate) fn is_of_node(&self, ip: IpAddr, name: &str) -> bool {
        self.peers.iter().any(|p| p.name == name && p.has_address(ip))
    }

    /// The name and address of a node or router, or only the address if it is unknown.
    pub(crate) fn name(&self, ip: IpAddr) -> String {
        match self.peers.iter().find(|p| p.has_address(ip)) {
            Some(peer) if peer.name != ip.to_string() => format!("{} ({ip})", peer.name),
            Some(_) | None => ip.to_string(),
        }
    }

    /// Notes that an Active router has advertised on this interface. The peers there are probed at
    /// that time.
    pub(crate) fn advertised_on(&mut self, port: Option<IfIndex>) {
        if let Some(port) = port
            && !self.advertised_ports.contains(&port)
        {
            self.advertised_ports.push(port);
        }
    }

    /// Notes that a group was replaced or removed, so interfaces and addresses must be evaluated
    /// again.
    pub(crate) fn replaced(&mut self) {
        *self.needs_refresh = true;
    }
}
