//! The kernel's reports about links and addresses, and requests that change them. The tests need
//! root.

#![allow(
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a panic is how a test fails, also in its helpers"
)]

use std::io::Write as _;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::time::Duration;

use vipd_data::event::{AddressSpec, Event, Failure, KernelAddress, Link, PortSpec, Task};
use vipd_formats::types::{AddressIx, GroupId, IfIndex};
use vipd_linux::net::netlink::{Change, Changes, Monitor, Reason, Requests, watch};
use vipd_linux::net::port::Filters;
use vipd_linux::net::worker::{Completion, Setup, Worker};
use vipd_linux::system::wake::{self, Receiver};

use crate::namespace::{enter, ip, wait_readable};

const LIMIT: Duration = Duration::from_secs(20);

/// The links and addresses that the core knows after all events so far.
#[derive(Debug, Default)]
struct Known {
    links: Vec<Link>,
    addresses: Vec<KernelAddress>,
    /// Known addresses that the current resynchronisation has not named yet.
    unnamed: Vec<KernelAddress>,
    resyncs_begun: usize,
    resyncs_ended: usize,
}

impl Known {
    fn apply_event(&mut self, event: Event<'_>) {
        let key = |a: &KernelAddress| (a.index, a.ip, a.prefix);
        match event {
            Event::Link(link) => {
                self.links.retain(|known| known.index != link.index);
                self.links.push(link);
            }
            Event::LinkGone(index) => self.links.retain(|known| known.index != index),
            Event::Address(address) => {
                self.unnamed.retain(|known| key(known) != key(&address));
                self.addresses.retain(|known| key(known) != key(&address));
                self.addresses.push(address);
            }
            Event::AddressGone(address) => {
                self.addresses.retain(|known| key(known) != key(&address));
            }
            Event::ResyncBegin => {
                self.resyncs_begun += 1;
                self.unnamed = self.addresses.clone();
            }
            Event::ResyncEnd => {
                self.resyncs_ended += 1;
                let unnamed = std::mem::take(&mut self.unnamed);
                self.addresses.retain(|known| !unnamed.contains(known));
            }
            other => panic!("not an event of the kernel: {other:?}"),
        }
    }

    fn address(&self, ip: &str) -> Option<&KernelAddress> {
        let ip: IpAddr = ip.parse().unwrap();
        self.addresses.iter().find(|a| a.ip == ip)
    }

    fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| &*link.name == name)
    }
}

/// Reads events until `done`.
fn read_until(monitor: &mut Monitor, known: &mut Known, done: impl Fn(&Known) -> bool) {
    let end = vipd_linux::system::clock::now() + LIMIT;
    loop {
        monitor.drain(&mut |event| known.apply_event(event)).unwrap();
        if done(known) {
            return;
        }
        assert!(
            vipd_linux::system::clock::now() < end,
            "the kernel did not report it in time: {known:?}"
        );
        wait_readable(&monitor.as_fd(), 1000);
    }
}

fn synced_monitor() -> (Monitor, Known) {
    let (mut monitor, mut known) = (Monitor::open().unwrap(), Known::default());
    read_until(&mut monitor, &mut known, |k| k.resyncs_ended == 1);
    (monitor, known)
}

fn spec(index: IfIndex, ip: &str, prefix: u8) -> AddressSpec {
    AddressSpec {
        index,
        ip: ip.parse().unwrap(),
        prefix,
        label: None,
        preferred: false,
        shares_subnet: false,
    }
}

fn apply(requests: &mut Requests, changes: &[Change<'_>]) -> Vec<Result<(), Failure>> {
    requests.apply(changes, LIMIT)
}

#[test]
fn links_and_addresses_are_reported_at_the_start_and_when_they_change() {
    let [v0, _] = enter();
    ip("addr add 192.0.2.1/24 dev v0");

    // A carrier or a link-local address that appears late would make the first report begin anew.
    std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap();
    let (mut monitor, mut known) = synced_monitor();
    read_until(&mut monitor, &mut known, |k| ["v0", "v1"].iter().all(|v| k.link(v).unwrap().up));

    let (mut monitor, mut known) = synced_monitor();
    assert_eq!(known.resyncs_begun, 1);
    let link = known.link("v0").unwrap();
    assert!(link.up && link.index == v0 && link.mtu == 1500 && link.mac.0 != [0; 6]);
    assert!(known.link("lo").is_some());
    assert!(!known.address("192.0.2.1").unwrap().ours);

    ip("addr add 192.0.2.9/32 dev v0");
    read_until(&mut monitor, &mut known, |k| k.address("192.0.2.9").is_some());
    ip("addr del 192.0.2.9/32 dev v0");
    read_until(&mut monitor, &mut known, |k| k.address("192.0.2.9").is_none());
    ip("link set v1 down");
    read_until(&mut monitor, &mut known, |k| !k.link("v0").unwrap().up);
    ip("link set v1 up");
    read_until(&mut monitor, &mut known, |k| k.link("v0").unwrap().up);
    ip("link del v0");
    read_until(&mut monitor, &mut known, |k| k.link("v0").is_none());
}

#[test]
fn vipd_adds_and_removes_its_own_addresses() {
    let [v0, _] = enter();
    let (mut monitor, mut known) = synced_monitor();
    let mut requests = Requests::open().unwrap();
    let four = AddressSpec { label: Some("v0:vip".into()), ..spec(v0, "192.0.2.10", 32) };
    let six = spec(v0, "2001:db8::10", 128);
    let changes = [Change::Add(&four), Change::Add(&six)];
    assert_eq!(apply(&mut requests, &changes), [Ok(()), Ok(())]);
    read_until(&mut monitor, &mut known, |k| {
        ["192.0.2.10", "2001:db8::10"].iter().all(|ip| k.address(ip).is_some_and(|a| a.ours))
    });
    let shown = ip("addr show dev v0");
    assert!(shown.contains("inet 192.0.2.10/32 scope global v0:vip"), "{shown}");
    let line = shown.lines().find(|l| l.contains("2001:db8::10")).unwrap();
    for flag in ["deprecated", "nodad", "noprefixroute"] {
        assert!(line.contains(flag), "{shown}");
    }
    assert!(!line.contains("tentative"), "{shown}");
    // Adding an address twice, or removing it twice, succeeds.
    assert_eq!(apply(&mut requests, &changes), [Ok(()), Ok(())]);
    let changes = [Change::Delete(&four), Change::Delete(&six)];
    assert_eq!(apply(&mut requests, &changes), [Ok(()), Ok(())]);
    read_until(&mut monitor, &mut known, |k| k.address("192.0.2.10").is_none());
    assert_eq!(apply(&mut requests, &changes), [Ok(()), Ok(())]);
}

#[test]
fn vipd_takes_over_an_address_that_somebody_else_added() {
    let [v0, _] = enter();
    ip("addr add 192.0.2.10/32 dev v0");
    ip("addr add 2001:db8::10/64 dev v0 nodad");
    let mut requests = Requests::open().unwrap();
    let (four, six) = (spec(v0, "192.0.2.10", 32), spec(v0, "2001:db8::10", 128));
    let changes = [Change::Add(&four), Change::Add(&six)];
    assert_eq!(apply(&mut requests, &changes), [Ok(()), Ok(())]);
    let (_, known) = synced_monitor();
    assert!(known.address("192.0.2.10").unwrap().ours);
    let six = known.address("2001:db8::10").unwrap();
    assert!(six.ours && six.prefix == 128);
}

#[test]
fn a_deleted_address_is_gone_although_other_programs_added_it_too() {
    let [v0, _] = enter();
    let mut requests = Requests::open().unwrap();
    let vip = spec(v0, "192.0.2.10", 32);
    for other in ["192.0.2.10/24", "192.0.2.10/16 scope link", "192.0.2.10 peer 198.51.100.1"] {
        ip(&format!("addr add {other} dev v0"));
        // It belongs to the subnet of the other address.
        ip("addr add 192.0.2.1/24 dev v0");
        assert_eq!(apply(&mut requests, &[Change::Add(&vip)]), [Ok(())]);
        assert_eq!(apply(&mut requests, &[Change::Delete(&vip), Change::Add(&vip)]), [Ok(()); 2]);
        assert!(synced_monitor().1.address("192.0.2.10").is_some());
        assert_eq!(apply(&mut requests, &[Change::Delete(&vip)]), [Ok(())]);
        let (_, known) = synced_monitor();
        assert!(known.address("192.0.2.10").is_none(), "{other}: {known:?}");
        assert!(known.address("192.0.2.1").is_some(), "{other}: {known:?}");
        ip("addr del 192.0.2.1/24 dev v0");
    }
    // As after the removal of a bridge.
    let nowhere = spec(IfIndex(9999), "192.0.2.10", 32);
    assert_eq!(apply(&mut requests, &[Change::Delete(&nowhere)]), [Ok(())]);
}

#[test]
fn each_request_of_a_batch_has_its_own_result() {
    let [v0, _] = enter();
    let mut requests = Requests::open().unwrap();
    let good = spec(v0, "192.0.2.1", 32);
    let nowhere = spec(IfIndex(9999), "192.0.2.2", 32);
    let wrong = spec(v0, "192.0.2.3", 33);
    let changes = [Change::Add(&nowhere), Change::Add(&good), Change::Add(&wrong)];
    let results = apply(&mut requests, &changes);
    assert_eq!(results[0], Err(Failure::Errno(libc::ENODEV)));
    assert_eq!(results[1], Ok(()));
    assert_eq!(results[2], Err(Failure::Errno(libc::EINVAL)));
}

#[test]
fn after_lost_events_the_kernel_is_asked_for_the_full_state() {
    let [v0, _] = enter();
    let mut monitor = Monitor::with_buffer(1).unwrap();
    let mut known = Known::default();
    read_until(&mut monitor, &mut known, |k| k.resyncs_ended == 1);
    let mut requests = Requests::open().unwrap();
    let all: Vec<_> = (1..=200).map(|n| spec(v0, &format!("192.0.2.{n}"), 32)).collect();
    for chunk in all.chunks(100) {
        let changes: Vec<_> = chunk.iter().map(Change::Add).collect();
        assert!(apply(&mut requests, &changes).iter().all(Result::is_ok));
    }
    let deletions: Vec<_> = all[..50].iter().map(Change::Delete).collect();
    assert!(apply(&mut requests, &deletions).iter().all(Result::is_ok));
    read_until(&mut monitor, &mut known, |k| k.resyncs_ended >= 2);
    let ours = known.addresses.iter().filter(|a| a.ours).count();
    assert_eq!(ours, 150);
    assert!(known.address("192.0.2.50").is_none() && known.address("192.0.2.51").is_some());
}

/// The kernel reports an overflow before it delivers the events that were queued earlier.
#[test]
fn an_address_is_forgotten_although_the_event_of_its_deletion_was_lost() {
    let [v0, _] = enter();
    let mut monitor = Monitor::with_buffer(32 * 1024).unwrap();
    let mut known = Known::default();
    read_until(&mut monitor, &mut known, |k| k.resyncs_ended == 1);

    // Only additions fit into the buffer. A deletion among them would cause another resync.
    let mut requests = Requests::open().unwrap();
    for n in 1..=250 {
        let address = spec(v0, &format!("192.0.2.{n}"), 32);
        assert_eq!(apply(&mut requests, &[Change::Add(&address)]), [Ok(())]);
    }
    ip("addr del 192.0.2.1/32 dev v0");

    read_until(&mut monitor, &mut known, |k| k.resyncs_ended >= 2);
    assert_eq!(known.address("192.0.2.1"), None);
    assert_eq!(known.addresses.iter().filter(|a| a.ours).count(), 249);
}

/// After an overflow, the kernel silently drops all events until the queue is empty.
#[test]
fn the_first_change_of_routes_after_an_overflow_is_reported() {
    enter();
    ip("route add 203.0.113.0/24 dev v0 proto 86");
    let mut changes = Changes::open().unwrap();

    // The routes of another program are no reason by themselves.
    let mut flood = Command::new("ip").args(["-batch", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    for n in 0..10_000 {
        let input = flood.stdin.as_mut().unwrap();
        writeln!(input, "route add 10.0.{}.{}/32 dev v0", n / 250, n % 250).unwrap();
    }
    assert!(flood.wait().unwrap().success());
    assert_eq!(changes.drain(), Reason::Lost);

    ip("route del 203.0.113.0/24 dev v0");
    assert_ne!(changes.drain(), Reason::None);
}

#[test]
fn the_worker_adds_a_thousand_addresses_and_the_monitor_sees_them() {
    let [v0, _] = enter();
    let (events, reported) = wake::mailbox(64).unwrap();
    let monitor = Monitor::open().unwrap();
    watch(monitor, None, events, |error| panic!("{error}")).unwrap();
    let (worker, completions) = worker();
    let task = |n: u16| {
        let ip = format!("10.9.{}.{}", n / 250, n % 250 + 1);
        Task::AddAddress { group: GroupId(1), slot: AddressIx(n), spec: spec(v0, &ip, 32) }
    };
    for n in 0..1000 {
        worker.run(task(n)).unwrap();
    }
    let mut done = 0;
    collect(&completions, |completion| {
        let Completion::Done(Task::AddAddress { slot, .. }, Ok(())) = completion else {
            panic!("{completion:?}");
        };
        assert_eq!(slot.0, done, "completions come in order");
        done += 1;
        done == 1000
    });
    assert_eq!(worker.busy_since(), None);
    let mut known = Known::default();
    collect(&reported, |event| {
        known.apply_event(event);
        known.resyncs_ended > 0 && known.addresses.iter().filter(|a| a.ours).count() == 1000
    });
}

#[test]
fn the_worker_opens_ports_and_reports_why_one_fails() {
    let [v0, _] = enter();
    ip("addr add 192.0.2.1/24 dev v0");
    let (worker, completions) = worker();
    let name: Box<str> = "v0".into();
    let v4 = Some([192, 0, 2, 1].into());
    let good = PortSpec { index: v0, name, v4, v6: None, watch: Vec::new() };
    let bad = PortSpec { name: "nosuch".into(), ..good.clone() };
    worker.run(Task::OpenPort(good)).unwrap();
    worker.run(Task::OpenPort(bad)).unwrap();
    let mut outcomes = Vec::new();
    collect(&completions, |completion| {
        if let Completion::Port(_, outcome) = completion {
            outcomes.push(outcome);
        }
        outcomes.len() == 2
    });
    let error = outcomes.pop().unwrap().unwrap_err();
    assert_eq!(error.source.raw_os_error(), Some(libc::ENODEV));
    assert!(
        error.to_string().starts_with("nosuch: IPv4 SO_BINDTODEVICE: No such device"),
        "{error}"
    );
    worker.close(outcomes.pop().unwrap().unwrap()).unwrap();
}

fn worker() -> (Worker, Receiver<Completion>) {
    let (sender, receiver) = wake::mailbox(16).unwrap();
    let filters = Box::new(|_: &PortSpec| Filters::default());
    (
        Worker::spawn(Setup { priority: None, filters, gate: None, completions: sender }).unwrap(),
        receiver,
    )
}

/// Receives messages until `done`.
fn collect<T>(receiver: &Receiver<T>, mut done: impl FnMut(T) -> bool) {
    let mut finished = false;
    let end = vipd_linux::system::clock::now() + LIMIT;
    while !finished {
        assert!(vipd_linux::system::clock::now() < end, "no message in time");
        wait_readable(receiver, 1000);
        receiver.drain(100, &mut |value| finished |= done(value));
    }
}
