use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use proptest::prelude::*;
use vipd_formats::types::{Incarnation, VoterIx};
use vipd_formats::wire::peer::connections::{ConnectionList, MAX_LIST};

use super::*;

const MS: Duration = Duration::from_millis(1);
const FROM: (VoterIx, Incarnation) = (VoterIx(1), Incarnation(7));

fn vip(n: u8) -> IpAddr {
    IpAddr::from([192, 168, 34, n])
}

fn client(local: IpAddr, n: u32) -> Connection {
    let [_, a, b, c] = n.to_be_bytes();
    let remote = IpAddr::from([10, a, b, c]);
    Connection::new(SocketAddr::new(local, 5000), SocketAddr::new(remote, 40_000)).unwrap()
}

fn at(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}

/// Sends everything that is due now to `peers`, except what `lost` selects. Returns the number of
/// lists.
fn send_all(
    table: &mut ConnectionTable,
    now: Instant,
    peers: &mut PeerTables,
    lost: impl Fn(usize) -> bool,
) -> usize {
    let mut sent = 0;
    while let Some(list) = table.next(now, true) {
        let bytes = list.encode();
        assert!(bytes.len() <= MAX_LIST);
        if !lost(sent) {
            peers.receive(now, FROM, &ConnectionList::decode(&bytes).unwrap());
        }
        table.sent(now, &list.buckets);
        sent += 1;
        assert!(sent < 5000, "the table does not come to an end");
    }
    sent
}

#[test]
fn a_table_is_sent_once_in_full_and_then_only_its_changes() {
    let held = BTreeSet::from([vip(85)]);
    let (mut table, mut peers) = (ConnectionTable::default(), PeerTables::default());
    let all: Vec<_> = (0..20_000).map(|n| client(vip(85), n)).collect();
    table.update(at(1000), &held, all.clone());
    let full = send_all(&mut table, at(1000), &mut peers, |_| false);
    assert!((100..150).contains(&full), "{full} datagrams for 20000 connections");
    assert_eq!(peers.to(&held).len(), 20_000);

    // The repetition, and the refresh that is due by then.
    let again = send_all(&mut table, at(1600), &mut peers, |_| false);
    assert!(again <= full + 1, "{again}");
    table.update(at(1700), &held, all[1..].to_vec());
    assert_eq!(send_all(&mut table, at(1700), &mut peers, |_| false), 1);
    assert_eq!(peers.to(&held).len(), 19_999);
    send_all(&mut table, at(2700), &mut peers, |_| false);
    for second in 4..20 {
        table.update(at(second * 1000), &held, all[1..].to_vec());
        assert!(
            send_all(&mut table, at(second * 1000), &mut peers, |_| false) <= 1,
            "nothing changes"
        );
    }
}

#[test]
fn connections_above_the_limit_are_left_out_and_counted() {
    let held = BTreeSet::from([vip(85)]);
    let (mut table, mut peers) = (ConnectionTable::default(), PeerTables::default());
    table.update(at(1000), &held, (0..130_000).map(|n| client(vip(85), n)).collect());
    send_all(&mut table, at(1000), &mut peers, |_| false);
    let expected = Count { known: MAX_CONNECTIONS, older: MAX_CONNECTIONS, left_out: 5000 };
    assert_eq!(table.count(&held, at(1000)), expected);
    assert_eq!(peers.count(VoterIx(1), &held, at(1000)), expected);
}

#[test]
fn many_ipv6_connections_continue_in_overflow_buckets() {
    let ip = |n: u128| IpAddr::from((0xfd00 << 112 | n).to_be_bytes());
    let held = BTreeSet::from([ip(1)]);
    let one = |n: u128| Connection::new((ip(1), 443).into(), (ip(n + 2), 40_000).into()).unwrap();
    let (mut table, mut peers) = (ConnectionTable::default(), PeerTables::default());
    for (ms, count) in [(1000, 100_000), (9000, 10)] {
        let all: Vec<_> = (0..count).map(one).collect();
        table.update(at(ms), &held, all.clone());
        send_all(&mut table, at(ms), &mut peers, |_| false);
        let mut known = peers.to(&held);
        known.sort_unstable();
        assert!(known == all, "{} of {count}", known.len());
    }
}

#[test]
fn connections_to_a_released_address_are_kept_for_a_while() {
    let [one, two] = [vip(85), vip(86)].map(|ip| BTreeSet::from([ip]));
    let both = BTreeSet::from([vip(85), vip(86)]);
    let mut table = ConnectionTable::default();
    table.update(at(0), &both, vec![client(vip(85), 1), client(vip(86), 1)]);
    table.release(at(100), &one, vec![client(vip(85), 1), client(vip(85), 2)]);
    table.update(at(600), &two, vec![client(vip(86), 1)]);
    assert_eq!(table.to(&one).len(), 2, "the last list is kept");
    assert!(table.has_released());
    table.update(at(40_000), &two, vec![client(vip(86), 1)]);
    assert_eq!((table.to(&one).len(), table.to(&two).len()), (0, 1));
    assert!(!table.has_released());
    // When the address is held again, only connections found since count.
    table.release(at(50_000), &two, Vec::new());
    assert_eq!(table.to(&two).len(), 1, "the last known connections stay");
    table.update(at(50_100), &two, Vec::new());
    assert_eq!(table.to(&two).len(), 0);
}

#[test]
fn an_older_list_does_not_replace_a_newer_one() {
    let held = BTreeSet::from([vip(85)]);
    let mut peers = PeerTables::default();
    let one = client(vip(85), 1);
    let list =
        |version, connections| ConnectionList { version, total: 1, buckets: 0..=1023, connections };
    assert_eq!(peers.receive(at(1), FROM, &list(5, vec![one])), [one]);
    assert_eq!(peers.receive(at(2), FROM, &list(4, vec![])), []);
    assert_eq!(peers.to(&held), [one]);
    // The next run starts its versions again, from the clock of its host.
    assert_eq!(peers.receive(at(3), (FROM.0, Incarnation(8)), &list(1, vec![one])), []);
    assert_eq!(peers.count(FROM.0, &held, at(2)).older, 1, "the same as before");
    peers.receive(at(4), (FROM.0, Incarnation(8)), &list(2, vec![]));
    assert_eq!(peers.to(&held), []);
    peers.remove_silent(at(601_000 + 4));
    assert_eq!(peers.count(FROM.0, &held, at(4)), Count::default());
}

#[test]
fn each_connection_is_reset_once_before_any_is_reset_twice() {
    let mut resets = ResetQueue::default();
    let some: Vec<_> = (0..3).map(|n| client(vip(85), n)).collect();
    assert_eq!(resets.add(at(0), some.clone()), 3);
    let mut sent = Vec::new();
    let mut now = at(0);
    while let Some(due) = resets.due() {
        now = now.max(due);
        let (connection, round) = resets.next(now).unwrap();
        sent.push((round, connection));
        // Slower than the pauses.
        now += 900 * MS;
    }
    let rounds: Vec<_> = sent.iter().map(|(round, _)| *round).collect();
    assert_eq!(rounds, [0, 0, 0, 1, 1, 1, 2, 2, 2]);
    resets.add(at(0), some);
    resets.retain(|ip| ip != vip(85));
    assert_eq!(resets.due(), None);
}

proptest! {
    #[test]
    fn the_tables_agree_in_the_end_whatever_is_lost(
        steps in prop::collection::vec((prop::collection::btree_set(0..60_u32, 0..40), any::<u64>()), 1..8),
    ) {
        let held = BTreeSet::from([vip(85)]);
        let (mut table, mut peers) = (ConnectionTable::default(), PeerTables::default());
        let (mut now, mut last) = (at(1000), Vec::new());
        for (clients, lost) in steps {
            last = clients.into_iter().map(|n| client(vip(85), n)).collect();
            table.update(now, &held, last.clone());
            send_all(&mut table, now, &mut peers, |n| lost >> (n % 64) & 1 == 1);
            now += 500 * MS;
        }
        // Long enough to refresh all buckets.
        for _ in 0..20 {
            send_all(&mut table, now, &mut peers, |_| false);
            now += Duration::from_secs(1);
        }
        let (a, b): (BTreeSet<_>, BTreeSet<_>) =
            (peers.to(&held).into_iter().collect(), last.into_iter().collect());
        prop_assert_eq!(a, b);
    }
}

#[test]
fn the_clients_of_a_holder_that_has_booted_are_not_forgotten() {
    let (mut table, mut peers) = (ConnectionTable::default(), PeerTables::default());
    let (held, clients) = (BTreeSet::from([vip(85)]), vec![client(vip(85), 1)]);
    table.update(at(0), &held, clients.clone());
    send_all(&mut table, at(1000), &mut peers, |_| false);

    let empty = ConnectionList {
        version: 1,
        total: 0,
        buckets: 0..=ALL_BUCKETS - 1,
        connections: Vec::new(),
    };
    peers.receive(at(20_000), (FROM.0, Incarnation(8)), &empty);
    assert_eq!(peers.to(&held), []);
    assert_eq!(peers.take_abandoned(at(24_000), &held), clients);
    assert_eq!(peers.take_abandoned(at(25_000), &held), []);
}

#[test]
fn a_small_table_takes_one_list_for_all_its_changes() {
    let held = BTreeSet::from([vip(85)]);
    let (mut table, mut peers) = (ConnectionTable::default(), PeerTables::default());
    for turn in 0..10 {
        let now = at(1000 + 500 * u64::from(turn));
        let open: Vec<_> = (5 * turn..5 * turn + 10).map(|n| client(vip(85), n)).collect();
        table.update(now, &held, open.clone());

        assert_eq!(send_all(&mut table, now, &mut peers, |_| false), 1);
        assert_eq!(BTreeSet::from_iter(peers.to(&held)), BTreeSet::from_iter(open));
    }
}
