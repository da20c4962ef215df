//! The Rust names of 0.6.0 and earlier releases stay valid. Otherwise this file does not compile.

#![allow(unused_imports, deprecated, reason = "the old names are the test")]

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use vipd::config::Probe;
use vipd::core::host::interfaces as _;
use vipd::core::model::activity::{Activity, Connection, Look, Progress, Side, serves_some};
use vipd::core::model::event::activity as _;
use vipd::core::model::{
    activity as _, decisions as _, drain as _, duration as _, event as _, faults as _,
    fencing as _, finding as _, leased as _, message as _, moves as _, notice as _, reach as _,
    routing as _, status as _,
};
use vipd::core::network::routing as _;
use vipd::core::voting::{refused as _, safety_change as _};
use vipd::core::{
    Node as _, audit as _, config as _, connections as _, fencing as _, health as _, hook as _,
    host as _, lease as _, model as _, monitor as _, network as _, report as _, requests as _,
    rollout as _, types as _, verdict as _, votes as _, voting as _, wire as _,
};
use vipd::io::check::Prober;
use vipd::io::net::sockdiag;
use vipd::io::{
    attach as _, bgp as _, check as _, client as _, container as _, fence as _, hook as _,
    lock as _, net as _, process as _, proxy as _, state as _, system as _,
};
use vipd::{
    api as _, cli as _, config as _, core as _, ctl as _, daemon as _, gate as _, import as _,
    io as _, types as _, wire as _,
};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn the_activity_of_accepted_connections_is_listed_as_in_0_5_0() {
    let ip = Ipv4Addr::new(127, 0, 5, 50);
    let listener = TcpListener::bind((ip, 0)).unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let list = || sockdiag::activity(&[ip.into()], 10 * SECOND).unwrap();
    assert_eq!(list(), []);

    let (accepted, _) = listener.accept().unwrap();
    let idle = Activity { silent_for: 10 * SECOND, ..list()[0] };
    assert!(serves_some(&[idle]));

    client.write_all(b"request").unwrap();
    accepted.peek(&mut [0]).unwrap();
    let waiting = Activity { silent_for: 10 * SECOND, ..list()[0] };
    assert!(!serves_some(&[idle, waiting]));
}

#[test]
fn a_proxy_is_judged_by_the_methods_of_0_5_0() {
    let look = |sent_ago| {
        let session = |side| Connection {
            id: 1,
            side,
            port: 5432,
            unread: 0,
            has_unsent: false,
            is_answered: true,
            sent_ago,
            received_ago: sent_ago,
            closed_ago: None,
        };
        let connections = vec![session(Side::Accepted), session(Side::Outgoing)];
        Look { connections, ..Look::default() }
    };
    let (busy, idle) = (look(Duration::ZERO), look(10 * SECOND));

    assert!(idle.queues_requests(SECOND) && !busy.queues_requests(SECOND));
    let progress = Progress::default();
    assert!(progress.serves_clients(&busy, SECOND) && !progress.serves_clients(&idle, SECOND));
    assert_eq!(Prober::new(&Probe::Tcp(([127, 0, 0, 1], 80).into())).sign(), None);
}
