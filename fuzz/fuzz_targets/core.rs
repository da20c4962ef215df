//! Runs a node that uses the lease. The input chooses the order of ticks, messages of other voters,
//! answers of the kernel and the proxy, operator commands and reloads.
#![no_main]

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use vipd::config::{self, Config};
use vipd::core::Node;
use vipd::core::event::{
    Action, Event, Failure, KernelAddress, Link, ProxyEvent, Resume, Secrets, Task,
};
use vipd::core::lease::record::StoredRecord;
use vipd::types::{GateId, IfIndex, Incarnation, Instant, Mac, VoterIx, GroupId};
use vipd::wire::peer::codec;
use vipd::wire::peer::record::{Record, VoterId};

const ETH0: IfIndex = IfIndex(2);
/// A deadline that has passed must be gone after this many ticks.
const TICKS: usize = 50;

/// Files that the operator may load, in any order.
fn files() -> &'static [Arc<Config>] {
    static FILES: OnceLock<Vec<Arc<Config>>> = OnceLock::new();
    FILES.get_or_init(|| {
        let file = |groups: &[(&str, &str)]| {
            let mut text = "[cluster]\nname = \"fuzz\"\nsecret = \"/s\"\n".to_owned();
            for n in 1..=3 {
                text += &format!("[[node]]\nname = \"n{n}\"\naddress = \"10.0.0.{n}\"\n");
            }
            for (n, (name, more)) in (1..).zip(groups) {
                text += &format!(
                    "[[group]]\nname = \"{name}\"\nvrid = {n}\naddresses = [\"10.0.0.{n}0/24\"]\n\
                     {more}\n"
                );
            }
            let (config, _) = config::parse(&text).expect("a good file");
            Arc::new(config)
        };
        vec![
            file(&[("a", ""), ("b", "preempt = true")]),
            file(&[("b", "preempt = true"), ("a", "")]),
            file(&[("a", "safety = \"vrrp\"")]),
            file(&[("c", "[group.proxy]\nunit = \"haproxy.service\"")]),
        ]
    })
}

struct Fuzz<'a> {
    rest: &'a [u8],
    now: Instant,
    node: Node,
    /// Tasks that the kernel has not answered yet.
    tasks: VecDeque<Task>,
    out: Vec<Action>,
}

impl Fuzz<'_> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    fn step(&mut self, event: Event<'_>) {
        self.node.step(self.now, event, &mut self.out);
        for action in self.out.drain(..) {
            if let Action::Kernel(task) = action {
                self.tasks.push_back(task);
            }
        }
        let _ = self.node.head(self.now);
    }

    fn tick(&mut self) {
        for _ in 0..TICKS {
            if self.node.deadline().is_none_or(|at| at > self.now) {
                return;
            }
            self.step(Event::Tick);
        }
        panic!("the node does not handle a deadline that has passed");
    }

    /// Lets the next event happen. `None` at the end of the input.
    fn next_event(&mut self) -> Option<()> {
        let (kind, detail) = (self.byte()?, self.byte()?);
        let voter = VoterIx(1 + detail % 2);
        match kind % 16 {
            0..=2 => {
                let due = self.node.deadline().unwrap_or(self.now);
                self.now = self.now.max(due) + Duration::from_micros(u64::from(detail));
                self.tick();
            }
            3 => self.now += Duration::from_millis(u64::from(detail) * 10),
            4..=8 => self.message(voter)?,
            9 => self.step(Event::PeerUp(voter)),
            10 | 11 => {
                let task = self.tasks.pop_front().unwrap_or(Task::ClosePort(ETH0));
                let result = if detail < 200 { Ok(()) } else { Err(Failure::TimedOut) };
                self.step(Event::Done(task, result));
            }
            12 => self.step(Event::Gate(if detail < 200 { Ok(()) } else { Err("gone".into()) })),
            13 => self.step(Event::Proxy(
                GroupId(u16::from(detail % 4)),
                if detail < 128 { ProxyEvent::Running { pid: 1 } } else { ProxyEvent::Starting },
            )),
            14 => self.step(Event::Move(
                if detail < 128 { "a" } else { "b" }.into(),
                VoterIx(detail % 3),
            )),
            _ => self.command(detail),
        }
        Some(())
    }

    /// A message of another voter in wire format. Its digest is that of the record in force on
    /// this node.
    fn message(&mut self, from: VoterIx) -> Option<()> {
        let long = usize::from(self.byte()?) + codec::HEAD;
        let (bytes, rest) = self.rest.split_at(long.min(self.rest.len()));
        if let Ok(mut message) = codec::decode(bytes) {
            self.rest = rest;
            let own = self.node.head(self.now);
            message.head.active = own.map_or(message.head.active, |own| own.active);
            message.head.clock = self.now;
            self.step(Event::Peer(from, message));
        }
        Some(())
    }

    fn command(&mut self, detail: u8) {
        match detail % 8 {
            0 => self.step(Event::Stop),
            1 => self.step(Event::Restart),
            2 => self.step(Event::DuplicatePeer(VoterIx(1))),
            3 => drop(self.node.status(self.now)),
            _ => {
                let config = Arc::clone(&files()[usize::from(detail / 8) % files().len()]);
                let secrets = Secrets(vec![None; config.groups.len()]);
                self.step(Event::Reload(config, secrets));
            }
        }
    }
}

/// The record of a cluster that has begun. The number of each disk is that of its voter.
fn first_record(config: &Config) -> StoredRecord {
    let voters = (1..).zip(config.voters());
    let voters = voters.map(|(disk, voter)| VoterId { name: voter.id(), disk }).collect();
    let record = Some(Record::first(voters, config.lease.into()));
    StoredRecord { disk: 1, record, ..StoredRecord::default() }
}

fuzz_target!(|bytes: &[u8]| {
    let (now, mut out) = (Instant::from_nanos(1_000_000_000), Vec::new());
    let config = Arc::clone(&files()[0]);
    let start = Resume {
        gate: Some(GateId(7)),
        record: first_record(&config),
        votes: Some(Vec::new()),
        run: Incarnation(1),
        ..Resume::default()
    };
    let secrets = Secrets(vec![None; config.groups.len()]);
    let node = Node::new(now, config, 0, &secrets, &start, &mut out);
    let mut fuzz = Fuzz { rest: bytes, now, node, tasks: VecDeque::new(), out };
    let address = KernelAddress {
        index: ETH0,
        ip: "10.0.0.1".parse().expect("an address"),
        prefix: 24,
        ours: false,
    };
    let link = Link { index: ETH0, name: "eth0".into(), mac: Mac([2; 6]), up: true, mtu: 1500 };
    fuzz.step(Event::ResyncBegin);
    fuzz.step(Event::Link(link));
    fuzz.step(Event::Address(address));
    fuzz.step(Event::ResyncEnd);
    fuzz.step(Event::Gate(Ok(())));
    while fuzz.next_event().is_some() {}
});
