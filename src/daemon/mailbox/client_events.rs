//! Events about client connections, from the core thread to the service runtime.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::sync::mpsc;
use vipd_data::event::drain::DrainGate;
use vipd_formats::types::{Incarnation, Instant, VoterIx};
use vipd_formats::wire::peer::connections::Connection;

use super::loans::Loan;

/// Events that may wait. A list that a peer sent is dropped when the queue is full; the peer sends
/// it again.
const WAITING: usize = 1024;

#[derive(Debug)]
pub(crate) enum ClientEvent {
    /// What has become of addresses on this host, in this order.
    AddressesChanged(Vec<(IpAddr, Change)>),
    /// These connections to these addresses are being closed.
    ConnectionsReset(Vec<IpAddr>, Vec<Connection>),
    /// A list of connections from a peer.
    PeerConnections { from: VoterIx, run: Incarnation, bytes: Loan<Vec<u8>> },
    /// A peer has started, and has no lists yet.
    PeerUp,
    /// This daemon has closed its last connections, and ends when their list is sent.
    Stopped,
}

/// What has become of an address on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// It is served, and the clients of earlier holders are reset from this time on.
    Taken(Instant),
    /// It is served again, with the connections that this host has kept.
    Regained,
    Released,
    /// Two hosts have clients of it, so only those are reset that come from this own address.
    DrainBegan(Option<IpAddr>),
    /// With `resets`, the clients of the other host are reset now.
    DrainEnded {
        resets: bool,
    },
}

/// The core thread's end of the queue. It never blocks.
#[derive(Debug)]
pub(crate) struct ClientEvents {
    to: mpsc::Sender<ClientEvent>,
    served: BTreeSet<IpAddr>,
    draining: BTreeSet<IpAddr>,
    changes: Vec<(IpAddr, Change)>,
}

pub(crate) fn client_events() -> (ClientEvents, mpsc::Receiver<ClientEvent>) {
    let (to, events) = mpsc::channel(WAITING);
    (
        ClientEvents {
            to,
            served: BTreeSet::new(),
            draining: BTreeSet::new(),
            changes: Vec::new(),
        },
        events,
    )
}

impl ClientEvents {
    /// This host has announced `ip`, and serves it.
    pub(crate) fn address_served(&mut self, ip: IpAddr, resets_from: Option<Instant>) {
        if !self.served.contains(&ip) {
            self.served.insert(ip);
            self.changes.push((ip, resets_from.map_or(Change::Regained, Change::Taken)));
        }
    }

    pub(crate) fn drain_changed(&mut self, drain: &DrainGate) {
        match drain {
            DrainGate::Open { addresses, .. } => {
                for address in addresses {
                    if self.draining.insert(address.ip) {
                        self.changes.push((address.ip, Change::DrainBegan(address.own)));
                    }
                }
            }
            DrainGate::Close { addresses, resets } => {
                for ip in addresses {
                    self.draining.remove(ip);
                    self.changes.push((*ip, Change::DrainEnded { resets: *resets }));
                }
            }
        }
    }

    /// This host gives `ip` up.
    pub(crate) fn address_released(&mut self, ip: IpAddr) {
        if self.served.remove(&ip) {
            self.changes.push((ip, Change::Released));
        }
    }

    /// These clients were connected to `addresses` when this host gave them up.
    pub(crate) fn last_clients(&mut self, addresses: Vec<IpAddr>, clients: Vec<Connection>) {
        self.flush();
        if !clients.is_empty() {
            // If the queue is full, the last list from before is used.
            let _ = self.to.try_send(ClientEvent::ConnectionsReset(addresses, clients));
        }
    }

    /// Sends an event that a peer repeats if it is lost.
    pub(crate) fn send(&self, event: ClientEvent) {
        let _ = self.to.try_send(event);
    }

    /// Sends the address changes; while the queue is full they wait here.
    pub(crate) fn flush(&mut self) {
        if !self.changes.is_empty()
            && let Ok(room) = self.to.try_reserve()
        {
            room.send(ClientEvent::AddressesChanged(std::mem::take(&mut self.changes)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_delays_address_changes_and_drops_events_of_peers() {
        let (mut client_events, mut events) = client_events();
        let [one, two] = [1, 2].map(|n| IpAddr::from([192, 0, 2, n]));
        for _ in 0..=WAITING {
            client_events.send(ClientEvent::PeerUp);
        }
        client_events.address_served(one, None);
        client_events.flush();
        client_events.address_served(one, None);
        client_events.address_served(two, Some(Instant::BOOT));
        client_events.address_released(one);
        client_events.address_released(one);
        client_events.flush();
        for _ in 0..WAITING {
            assert!(matches!(events.try_recv(), Ok(ClientEvent::PeerUp)));
        }
        assert!(events.try_recv().is_err(), "the event that did not fit is dropped");
        client_events.flush();
        let Ok(ClientEvent::AddressesChanged(changes)) = events.try_recv() else {
            panic!("the changes are lost")
        };
        let expected =
            [(one, Change::Regained), (two, Change::Taken(Instant::BOOT)), (one, Change::Released)];
        assert_eq!(changes, expected, "each change once, in order");
        client_events.flush();
        assert!(events.try_recv().is_err());
    }
}
