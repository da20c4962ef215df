//! The clients' network, as the client probe sees it. Except in a pair, votes and adverts take
//! another one.

use std::net::{IpAddr, Ipv4Addr};

use vipd_data::event::{Action, ProbeEvent};
use vipd_formats::types::Mac;
use vipd_formats::wire::client_probe::{Answer, Packet};

use super::world::World;

/// A machine without vipd.
pub(crate) const CLIENT: (IpAddr, Mac) =
    (IpAddr::V4(Ipv4Addr::new(192, 0, 2, 200)), Mac([2, 0, 0, 0, 0, 200]));

/// The open ports of every host; the last one is that of the service.
const LISTENING: [u16; 8] = [22, 25, 53, 111, 179, 1936, 2049, 5000];

/// What the firewall of a host drops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Drops {
    #[default]
    Nothing,
    /// All IP packets for the virtual addresses.
    Addresses,
    /// All IP packets for this one.
    Address(IpAddr),
    Ping,
    /// ARP for the virtual addresses.
    Arp,
    Tcp,
    Port(u16),
    /// The same, but it answers with a reset.
    WithReset(u16),
    /// All but the port of the service.
    Others,
    /// Ping and TCP, also for its own address, but only from the other hosts.
    Everything,
}

#[derive(Clone, Debug, Default)]
pub struct ClientNetwork {
    /// The hosts whose vipd has the client probe.
    pub asks: [bool; 3],
    /// The switch forwards nothing to and from these hosts.
    pub blocked: [bool; 3],
    /// It forwards nothing to these hosts, and nothing from those.
    pub deaf: [bool; 3],
    pub mute: [bool; 3],
    pub firewalls: [Drops; 3],
    /// The service of these hosts refuses connections to the virtual addresses.
    pub refuses: [bool; 3],
    /// No client connects to the service.
    pub is_idle: bool,
    /// Clients keep using connections that a firewall leaves alone.
    pub has_old_clients: bool,
    /// The host whose neighbour table has a client.
    pub knows_client: Option<usize>,
    /// That client answers no question.
    pub is_client_silent: bool,
    /// The percentage of questions without an answer.
    pub loss: u64,
    /// How many IP packets were sent to virtual addresses.
    pub packets: usize,
    /// The ports of the TCP packets that the first host has sent to the own addresses of the others.
    pub compared: Vec<u16>,
}

impl World {
    /// Whether a host can talk with the machines on this network.
    pub fn is_connected(&self, host: usize) -> bool {
        let ClientNetwork { blocked, deaf, mute, .. } = self.clients_network;
        self.hosts[host].carrier && !blocked[host] && !deaf[host] && !mute[host]
    }

    /// What a host receives after an action of its client probe.
    pub(crate) fn probe_answer(&mut self, host: usize, action: &Action) -> Option<ProbeEvent> {
        let (ifindex, ip, packet) = match *action {
            _ if !self.clients_network.asks[host] => return None,
            Action::ListNeighbours(index) => {
                let knows =
                    self.clients_network.knows_client == Some(host) || self.service.is_some();
                return Some(ProbeEvent::Neighbours(
                    index,
                    Vec::from_iter(knows.then_some(CLIENT.0)),
                ));
            }
            Action::ListPorts => return Some(ProbeEvent::Ports(LISTENING.to_vec())),
            Action::FindClient(group, address) => {
                let syn = Packet {
                    source: CLIENT.0,
                    target: address.ip(),
                    mac: Mac::BROADCAST,
                    port: Some(address.port()),
                };
                let admits_only_clients = self.clients_network.firewalls[host] == Drops::Everything;
                let is_open = admits_only_clients
                    || matches!(self.ip_answer(host, syn), Some(Answer::Accepted(_)));
                return (is_open && !self.clients_network.is_idle)
                    .then_some(ProbeEvent::MayHaveClient(group, address.ip()));
            }
            Action::AwaitClient(group, address) => {
                let served = ProbeEvent::ServedClient(group, address.ip());
                return self.clients_network.has_old_clients.then_some(served);
            }
            Action::Probe { ifindex, target, .. } => (ifindex, target, None),
            Action::ProbeIp(ifindex, packet) => (ifindex, packet.target, Some(packet)),
            _ => return None,
        };
        let is_virtual = ip != CLIENT.0 && !(0..3).any(|host| self.has_own_address(host, ip));
        self.clients_network.packets += usize::from(packet.is_some() && is_virtual);
        let compared = packet.and_then(|packet| packet.port).filter(|_| host == 0 && !is_virtual);
        self.clients_network.compared.extend(compared);
        if self.random.chance(self.clients_network.loss)
            || (ip == CLIENT.0 && self.clients_network.is_client_silent)
        {
            return None;
        }
        let is_on = |n: usize| self.is_connected(n) && !self.is_paused(n);
        let answer = if ip == CLIENT.0 {
            Answer::Neighbour(CLIENT.1)
        } else {
            let has = |n: &usize| self.has_own_address(*n, ip) || self.serves(*n, ip);
            let owner = (0..3).filter(|n| *n != host && is_on(*n)).find(has)?;
            if is_virtual && packet.is_none() && self.clients_network.firewalls[owner] == Drops::Arp
            {
                return None;
            }
            packet.map_or(Some(Answer::Neighbour(self.hosts[owner].mac)), |p| {
                self.ip_answer(owner, p)
            })?
        };
        is_on(host).then_some(ProbeEvent::Answer { ifindex, ip, answer })
    }

    fn ip_answer(&self, owner: usize, packet: Packet) -> Option<Answer> {
        if packet.port.is_some() && self.is_queue_full(owner) {
            return None;
        }

        let is_dropped = match self.clients_network.firewalls[owner] {
            Drops::Nothing | Drops::Arp | Drops::WithReset(_) => false,
            Drops::Addresses => packet.target != self.config.nodes[owner].address,
            Drops::Address(ip) => packet.target == ip,
            Drops::Ping => packet.port.is_none(),
            Drops::Tcp => packet.port.is_some(),
            Drops::Port(port) => packet.port == Some(port),
            Drops::Others => packet.port != Some(5000),
            Drops::Everything => true,
        };
        let is_virtual = !self.has_own_address(owner, packet.target);
        let answer = match packet.port {
            None => Answer::Echo,
            Some(port) if is_virtual && self.clients_network.refuses[owner] => {
                Answer::Refused(port)
            }
            Some(port) if self.clients_network.firewalls[owner] == Drops::WithReset(port) => {
                Answer::Refused(port)
            }
            Some(80) if self.is_proxy_listening(owner) => Answer::Accepted(80),
            Some(port) if LISTENING.contains(&port) => Answer::Accepted(port),
            Some(port) => Answer::Refused(port),
        };
        (!is_dropped && [Mac::BROADCAST, self.hosts[owner].mac].contains(&packet.mac))
            .then_some(answer)
    }
}
