//! Client connections. The holder of an address sends its list of connections to the peers. The
//! next holder uses the list to reset these connections, so that clients reconnect at once.
//!
//! This runs on the service runtime; the kernel is asked from threads that may block. There is a
//! limit for datagrams, for segments, and for the time spent listing connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::time::ClockId;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use vipd_core::parts::connections::{ConnectionTable, Count, PeerTables, ResetQueue};
use vipd_data::message;
use vipd_data::status::{ConnectionsStatus, GroupStatus, Note, Role, Status};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::connections::{Connection, ConnectionList};
use vipd_linux::net::tcp_counters::TcpCounters;
use vipd_linux::net::tickle::Tickles;
use vipd_linux::net::{published, sockdiag};
use vipd_linux::system::clock;

use crate::api::Connections;
use crate::daemon::mailbox::client_events::{Change, ClientEvent};
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::Input;

/// While there is something to send, this much is sent per tick: 200 datagrams and 30,000 segments
/// a second. A large table gets another datagram per tick for each `CONNECTIONS_PER_LIST`.
const TICK: Duration = Duration::from_millis(10);
const LISTS_PER_TICK: usize = 2;
const CONNECTIONS_PER_LIST: usize = 25_000;
const RESETS_PER_TICK: usize = 300;
/// The kernel is asked for connections at most this often, and with at most 1/`REST` of a processor.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
const REST: u32 = 50;
/// While the kernel's counters show no change, it is asked only this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the kernel may take to list connections.
const LIMIT: Duration = Duration::from_secs(2);
/// For this long after a takeover, lists of the previous holder are expected.
const LATE_LISTS: Duration = Duration::from_secs(5);
/// A later list shows a second holder. Its clients are left alone for this long, because this host
/// may have been paused and be the one that must give way.
const RIVAL_DELAY: Duration = Duration::from_secs(1);
/// Resets within this time are reported in one note.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// The connections of clients to this host and to its peers.
pub(crate) struct ClientConnections {
    inbox: Inbox,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    held: BTreeSet<IpAddr>,
    /// When this host last took an address over.
    taken_at: Instant,
    table: ConnectionTable,
    /// Those of the table that NAT hands on.
    published: Vec<Connection>,
    peer_tables: PeerTables,
    resets: ResetQueue,
    /// Addresses that this host has lost, and at which clients of another holder may wait: their resets
    /// were interrupted, or that holder has served since.
    needing_resets: BTreeSet<IpAddr>,
    /// Addresses that this host has held, and no longer holds.
    released: BTreeSet<IpAddr>,
    /// The addresses that have a drain, each with an own address of this host.
    draining: BTreeMap<IpAddr, Option<IpAddr>>,
    report: Option<ResetReport>,
    /// The kernel's counters before the last listing, and when that was; `None` if it is outdated.
    listed: Option<(TcpCounters, Instant)>,
    /// Lists from peers that could not be decoded.
    malformed: u64,
    /// The core thread waits for the last list.
    is_stopped: bool,
}

/// The outcome of resets that are not reported yet.
#[derive(Debug)]
struct ResetReport {
    since: Instant,
    addresses: BTreeSet<IpAddr>,
    sent: usize,
    failed: usize,
    error: Option<io::Error>,
    left_out: usize,
}

/// The connections that the kernel has listed.
#[derive(Debug, Default)]
struct Found {
    sockets: Vec<Connection>,
    published: Vec<Connection>,
}

/// A running request to the kernel: the addresses, how long it took, and their connections.
type Listing = JoinHandle<(BTreeSet<IpAddr>, Duration, io::Result<Found>)>;

impl ClientConnections {
    pub(crate) fn new(inbox: Inbox) -> Arc<Self> {
        Arc::new(Self { inbox, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs until the core thread ends. `is_shared` says whether there are peers to send lists to.
    pub(crate) async fn run(
        self: Arc<Self>,
        mut events: mpsc::Receiver<ClientEvent>,
        is_shared: impl Fn() -> bool,
        note: impl Fn(Note),
    ) {
        let mut tickles = Tickles::default();
        let mut listing: Option<Listing> = None;
        let (mut next_tick, mut next_listing) = (clock::now(), clock::now());
        loop {
            self.confirm_last_list(is_shared());

            let now = clock::now();
            let may_list = is_shared() && listing.is_none();
            let list_at = (may_list && self.state().needs_listing()).then_some(next_listing);
            let due = self.state().due(now, is_shared()).map(|at| at.max(next_tick));
            let pause = [list_at, due].into_iter().flatten().min();
            let pause = pause.map_or(Duration::from_hours(1), |at| at.since(now));
            tokio::select! {
                event = events.recv() => match event {
                    Some(event) => self.state().handle(clock::now(), event),
                    None => return,
                },
                answer = async { listing.as_mut().expect("there is one").await },
                    if listing.is_some() =>
                {
                    listing = None;
                    let now = clock::now();
                    if let Ok((asked, took, found)) = answer {
                        let update = || self.state().update_table(now, &asked, found);
                        let took = took + with_processor_time(update).0;
                        next_listing = next_listing.max(now + took * REST);
                    }
                }
                () = tokio::time::sleep(pause) => {
                    let now = clock::now();
                    next_tick = now + TICK;
                    if list_at.is_some_and(|at| at <= now) {
                        next_listing = (now + TICK).next_multiple(LIST_INTERVAL);
                        listing = self.state().begin_listing(now, TcpCounters::read()).map(ask);
                    }
                    if is_shared() {
                        self.share(now);
                    }
                    self.state().send_resets(now, &mut tickles).into_iter().for_each(&note);
                }
            }
        }
    }

    fn confirm_last_list(&self, is_shared: bool) {
        let mut state = self.state();
        if state.is_stopped && (!is_shared || state.table.is_sent()) {
            // If the mailbox is full, the core thread waits until its limit.
            let _ = self.inbox.try_send(Input::LastListSent);
            state.is_stopped = false;
        }
    }

    fn share(&self, now: Instant) {
        let mut state = self.state();
        let holds = !state.held.is_empty();
        for _ in 0..LISTS_PER_TICK + state.table.known() / CONNECTIONS_PER_LIST {
            let Some(list) = state.table.next(now, holds) else { return };
            // If the mailbox is full, the list stays due.
            if self.inbox.try_share_connections(list.encode()).is_err() {
                return;
            }
            state.table.sent(now, &list.buckets);
        }
    }

    pub(crate) fn complete(&self, status: &mut Status) {
        let state = self.state();
        let known = status.groups.iter().filter_map(|group| {
            let (node, count) = state.of(status, group, status.now)?;
            Some(ConnectionsStatus {
                group: group.name.clone(),
                node,
                known: count.known,
                left_out: count.left_out,
            })
        });
        status.connections = known.collect();
        status.dropped.push(("connection-lists-malformed".to_owned(), state.malformed));
    }

    /// The connections to a group, and how many of them existed at `before`.
    pub(crate) fn count(
        &self,
        status: &Status,
        group: &str,
        before: Option<Instant>,
    ) -> Option<Connections> {
        let found = status.groups.iter().find(|g| g.name == group)?;
        let (node, count) = self.state().of(status, found, before.unwrap_or(status.now))?;
        Some(Connections {
            group: group.to_owned(),
            node,
            now: status.now,
            known: count.known,
            older: count.older,
            left_out: count.left_out,
        })
    }
}

fn ask(addresses: BTreeSet<IpAddr>) -> Listing {
    tokio::task::spawn_blocking(move || {
        let list: Vec<_> = addresses.iter().copied().collect();
        let (took, found) = with_processor_time(|| {
            if list.is_empty() {
                return Ok(Found::default());
            }
            let mut sockets = sockdiag::connections(&list, LIMIT)?;

            // A kernel that cannot list its tracked connections still has a use for the sockets.
            let translated = published::connections(&list).unwrap_or_default();
            let inner: BTreeSet<_> =
                translated.iter().map(|one| (one.target, one.connection.remote())).collect();
            sockets.retain(|socket| !inner.contains(&(socket.local(), socket.remote())));
            Ok(Found { sockets, published: translated.iter().map(|one| one.connection).collect() })
        });
        (addresses, took, found)
    })
}

/// Waiting for a processor does not count. Otherwise a busy host would list nothing for seconds, and
/// the clients that connect meanwhile would not be reset after a power loss.
fn with_processor_time<T>(work: impl FnOnce() -> T) -> (Duration, T) {
    let used = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from);
    let before = used();
    let result = work();
    (used().saturating_sub(before), result)
}

impl State {
    /// Whether the table has to be updated: also for a while after the last address was given up.
    fn needs_listing(&self) -> bool {
        !self.held.is_empty() || self.table.has_released()
    }

    /// The addresses whose connections are to be listed now; `None` if they cannot have changed.
    fn begin_listing(
        &mut self,
        now: Instant,
        counters: Option<TcpCounters>,
    ) -> Option<BTreeSet<IpAddr>> {
        let is_current = |(before, at)| Some(before) == counters && now < at + IDLE_INTERVAL;
        if self.listed.is_some_and(is_current) {
            return None;
        }
        self.listed = counters.map(|counters| (counters, now));
        Some(self.held.clone())
    }

    fn due(&self, now: Instant, is_shared: bool) -> Option<Instant> {
        let shared = self.table.due(now, !self.held.is_empty()).filter(|_| is_shared);
        let noted = self.report.as_ref().map(|report| report.since + REPORT_AFTER);
        [shared, noted, self.resets.due()].into_iter().flatten().min()
    }

    fn handle(&mut self, now: Instant, event: ClientEvent) {
        match event {
            ClientEvent::AddressesChanged(changes) => self.change_addresses(now, &changes),
            ClientEvent::ConnectionsReset(addresses, mut clients) => {
                // These sockets replace the list, unless there are none.
                if !clients.is_empty() {
                    clients.extend(&self.published);
                }
                self.table.release(now, &addresses.into_iter().collect(), clients);
            }
            ClientEvent::PeerConnections { from, run, bytes } => {
                match ConnectionList::decode(&bytes) {
                    Ok(list) => {
                        self.peer_tables.remove_silent(now);
                        let mut new = self.peer_tables.receive(now, (from, run), &list);
                        let addresses = new.iter().map(Connection::ip);
                        self.needing_resets
                            .extend(addresses.filter(|ip| self.released.contains(ip)));
                        // This host serves the address already: the list came late.
                        new.retain(|connection| self.held.contains(&connection.ip()));
                        let is_expected = now < self.taken_at + LATE_LISTS;
                        self.reset(if is_expected { now } else { now + RIVAL_DELAY }, new);
                    }
                    Err(_) => self.malformed += 1,
                }
            }
            ClientEvent::PeerUp => self.table.resend_all(),
            ClientEvent::Stopped => self.is_stopped = true,
        }
    }

    fn change_addresses(&mut self, now: Instant, changes: &[(IpAddr, Change)]) {
        let (mut latest, mut abandoned) = (BTreeMap::new(), BTreeSet::new());
        for &(ip, change) in changes {
            if let Change::DrainBegan(own) = change {
                self.draining.insert(ip, own);
            } else if let Change::DrainEnded { resets } = change {
                self.draining.remove(&ip);
                abandoned.extend(resets.then_some(ip));
            } else {
                latest.insert(ip, change);
            }
        }
        let (mut taken, mut removed) = (BTreeSet::new(), BTreeSet::new());
        let mut resets_from = now;
        for (ip, change) in latest {
            match change {
                Change::Taken(from) => {
                    resets_from = resets_from.max(from);
                    self.taken_at = now;
                    taken.insert(ip);
                    self.held.insert(ip);
                }
                Change::Regained => {
                    if self.needing_resets.contains(&ip) {
                        taken.insert(ip);
                    }
                    self.held.insert(ip);
                }
                Change::Released => {
                    removed.insert(ip);
                    self.held.remove(&ip);
                }
                Change::DrainBegan(_) | Change::DrainEnded { .. } => {}
            }
        }
        self.listed = None;
        self.table.release(now, &removed, Vec::new());
        self.released.extend(&removed);
        self.released.retain(|ip| !self.held.contains(ip));
        self.needing_resets.retain(|ip| !self.held.contains(ip));
        if self.resets.due().is_some() {
            self.needing_resets.extend(removed);
        }
        self.resets.retain(|ip| self.held.contains(&ip));
        // Also those in this host's own table: when it gave the address up, it could not tell the
        // clients.
        let mut clients = self.peer_tables.to(&taken);
        clients.extend(self.peer_tables.take_abandoned(now, &taken));
        clients.extend(self.table.to(&taken));
        clients.extend(self.peer_tables.to(&(&abandoned & &self.held)));
        clients.sort_unstable();
        clients.dedup();
        self.reset(resets_from, clients);
    }

    /// Resets connections that clients had to an earlier holder.
    fn reset(&mut self, now: Instant, mut clients: Vec<Connection>) {
        // A drain cannot save the connections of clients that run on the new holder.
        clients
            .retain(|c| self.draining.get(&c.ip()).is_none_or(|own| *own == Some(c.remote().ip())));
        if clients.is_empty() {
            return;
        }
        let report = self.report.get_or_insert_with(|| ResetReport {
            since: now,
            addresses: BTreeSet::new(),
            sent: 0,
            failed: 0,
            error: None,
            left_out: 0,
        });
        report.addresses.extend(clients.iter().map(Connection::ip));
        let all = clients.len();
        report.left_out += all - self.resets.add(now, clients);
    }

    fn update_table(&mut self, now: Instant, asked: &BTreeSet<IpAddr>, found: io::Result<Found>) {
        // Without an answer the last list stays in use.
        if let Ok(Found { mut sockets, published }) = found {
            let held = self.held.intersection(asked).copied().collect();
            sockets.extend(&published);
            self.table.update(now, &held, sockets);
            self.published = published;
        } else {
            self.listed = None;
        }
    }

    /// Sends the resets that are due. Returns a note when each connection was reset once.
    fn send_resets(&mut self, now: Instant, tickles: &mut Tickles) -> Option<Note> {
        for _ in 0..RESETS_PER_TICK {
            let Some((connection, round)) = self.resets.next(now) else { break };
            let sent = tickles.send(&connection, round);
            if let Some(report) = self.report.as_mut().filter(|_| round == 0) {
                match sent {
                    Ok(()) => report.sent += 1,
                    Err(error) => {
                        report.failed += 1;
                        report.error = Some(error);
                    }
                }
            }
        }
        if self.resets.due().is_none() {
            tickles.close();
        }
        let waiting = self.resets.waiting() > 0;
        let is_over = |report: &mut ResetReport| !waiting && now >= report.since + REPORT_AFTER;
        let report = self.report.take_if(is_over)?;

        // The address may have left before the first reset was due.
        let is_empty = report.sent + report.failed + report.left_out == 0;
        if is_empty { None } else { Some(report.note(now)) }
    }

    /// The node that has the connections to a group, and how many there are.
    fn of(&self, status: &Status, group: &GroupStatus, before: Instant) -> Option<(String, Count)> {
        if group.role == Role::VotesOnly {
            return None;
        }
        let plain = |address: &str| address.split('/').next().and_then(|ip| ip.parse().ok());
        let addresses: BTreeSet<IpAddr> =
            group.addresses.iter().filter_map(|a| plain(&a.address)).collect();
        if status.voting.is_none() && group.pair.is_none() {
            return None;
        }
        if group.role == Role::Active {
            return Some((status.node.clone(), self.table.count(&addresses, before)));
        }
        let lease = group.lease.as_ref().and_then(|lease| lease.holder.as_ref());
        let holder = lease.or(group.active.as_ref())?;
        if status.voting.is_none() && !status.is_paired(&group.name, holder) {
            return None;
        }
        let place = group.candidates.iter().position(|candidate| candidate.node == *holder)?;
        let voter = VoterIx(u8::try_from(place).ok()?);
        Some((holder.clone(), self.peer_tables.count(voter, &addresses, before)))
    }
}

impl ResetReport {
    fn note(self, now: Instant) -> Note {
        let Self { addresses, sent, failed, error, left_out, .. } = self;
        let (addresses, missed) = (&Vec::from_iter(addresses), failed + left_out);
        Note::new(now, message::Clients::Reset { addresses, sent, missed, why: error })
    }
}

#[cfg(test)]
mod tests {
    use crate::daemon::mailbox::loans::Lender;

    use super::*;
    use vipd_formats::types::Incarnation;

    #[test]
    fn a_listing_that_had_to_wait_does_not_delay_the_next_one() {
        let (took, ()) = with_processor_time(|| std::thread::park_timeout(LIST_INTERVAL));
        assert!(took < LIST_INTERVAL / 5, "{took:?}");
    }

    #[test]
    fn a_holder_that_gets_its_address_back_resets_only_if_another_one_had_clients() {
        let (now, ip) = (Instant::BOOT, IpAddr::from([192, 0, 2, 85]));
        let client =
            |port| Connection::new((ip, 5000).into(), ([192, 0, 2, 9], port).into()).unwrap();
        let (mut state, held) = (State::default(), BTreeSet::from([ip]));
        state.change_addresses(now, &[(ip, Change::Taken(now))]);
        state.update_table(now, &held, Ok(Found { sockets: vec![client(1)], ..Found::default() }));
        state.change_addresses(now, &[(ip, Change::Released)]);
        state.change_addresses(now, &[(ip, Change::Regained)]);
        assert_eq!(state.resets.waiting(), 0);

        state.change_addresses(now, &[(ip, Change::Released)]);
        let mut theirs = ConnectionTable::default();
        theirs.update(now, &held, vec![client(2)]);
        let bytes = Lender::default().lend(theirs.next(now, true).unwrap().encode());
        state.handle(
            now,
            ClientEvent::PeerConnections { from: VoterIx(1), run: Incarnation(1), bytes },
        );
        state.change_addresses(now, &[(ip, Change::Regained)]);
        assert!(std::iter::from_fn(|| state.resets.next(now)).any(|(one, _)| one == client(2)));
    }
}
