//! Reads any bytes as a message between voters, as a list of connections, as either of them sealed
//! with the right key, and as a datagram; and any text as a key file.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::types::{Incarnation, Instant, NameId, VoterIx};
use vipd_formats::wire::peer::connections::ConnectionList;
use vipd_formats::wire::peer::{
    Channel, Dropped, Keyring, MAX_DATAGRAM, Opened, build, codec, record,
};

const KEY: &[u8] = b"000102030405060708090a0b0c0d0e0f";

fuzz_target!(|bytes: &[u8]| {
    let decoded = codec::decode(bytes);
    if let Ok(message) = &decoded {
        // The decoder skips entries of unknown kinds, so the bytes may differ. The message may not.
        let (mut again, room) = (Vec::new(), 64 << 10);
        let all = codec::encode(&message.head, &message.entries, room, &mut again);
        assert_eq!(all, Some(message.entries.len()));
        assert_eq!(codec::decode(&again).as_ref(), Ok(message));
    }
    if let Ok(list) = ConnectionList::decode(bytes) {
        assert_eq!(list.encode(), bytes);
        assert!(list.connections.iter().all(|c| list.buckets.contains(&c.bucket())));
    }
    if let Ok(message) = record::decode(bytes) {
        let mut again = Vec::new();
        record::encode(&message, &mut again);
        assert_eq!(record::decode(&again).as_ref(), Ok(&message));
    }
    if let Ok(message) = build::decode(bytes) {
        let mut again = Vec::new();
        build::encode(&message, &mut again);
        assert_eq!(build::decode(&again), Ok(message));
    }
    if let Ok(ring) = Keyring::parse(bytes) {
        assert!((1..=Keyring::MOST).contains(&ring.ids().count()));
    }

    let (mut ours, mut theirs) = connected_pair();
    let (now, mut out) = (Instant::BOOT, Vec::new());
    // A fuzzer cannot guess the name of a cluster, so the bytes are tried behind a valid header,
    // too.
    let mut datagram = Vec::new();
    theirs.seal_any(VoterIx(0), b"", &mut datagram).expect("there is a session");
    let known = datagram[..32].to_vec();
    for bytes in [bytes, &[&known[..], bytes].concat()] {
        let opened = ours.open(now, 0, bytes, &mut out);
        assert!(opened.is_err(), "{opened:?}");
        assert!(out.len() <= 2, "at most one handshake message for each datagram");
    }
    datagram.clear();
    if theirs.seal_any(VoterIx(0), bytes, &mut datagram).is_some() {
        assert!(datagram.len() <= MAX_DATAGRAM);
        let expected = decoded
            .map(|message| Opened::Data { from: VoterIx(1), message })
            .map_err(|_| Dropped::Malformed);
        assert_eq!(ours.open(now, 0, &datagram, &mut out), expected);
        assert_eq!(ours.open(now, 1, &datagram, &mut out), Err(Dropped::Duplicate));
    }
    datagram.clear();
    if theirs.seal_connections(VoterIx(0), bytes, &mut datagram).is_some() {
        let (from, run, list) = (VoterIx(1), Incarnation(2), bytes.to_vec());
        let expected = Ok(Opened::Connections { from, run, list });
        assert_eq!(ours.open(now, 0, &datagram, &mut out), expected);
    }
});

/// Two voters with an established session.
fn connected_pair() -> (Channel, Channel) {
    let new = |voter, run| {
        let keys = Keyring::parse(KEY).expect("a key");
        Channel::new(VoterIx(voter), "fuzz", keys, Incarnation(run), NameId::numbered(2))
    };
    let (mut ours, mut theirs) = (new(0, 1), new(1, 2));
    let (now, mut out) = (Instant::BOOT, Vec::new());
    ours.tick(now, &mut out);
    while let Some(datagram) = out.pop() {
        let to = if datagram.to == VoterIx(0) { &mut ours } else { &mut theirs };
        to.open(now, 0, &datagram.bytes, &mut out).expect("a handshake");
    }
    (ours, theirs)
}
