//! Runs a node that uses the lease. The input chooses the order of ticks, messages of other voters,
//! answers of the kernel and the proxy, operator commands and reloads.
#![no_main]

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use vipd_core::parts::lease::Setup;
use vipd_data::event::{Action, Event, Failure, ProxyEvent, Secrets, Task};
use vipd_formats::config::{self, Config};
use vipd_formats::types::{GroupId, Incarnation, Instant, VoterIx};
use vipd_formats::wire::peer::codec;
use vipd_sim::host::{ETH0, Host};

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
    host: Host,
    /// Tasks that the kernel has not answered yet.
    tasks: VecDeque<Task>,
}

impl Fuzz<'_> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    fn step(&mut self, event: Event<'_>) {
        for action in self.host.step(self.now, event) {
            if let Action::Kernel(task) = action {
                self.tasks.push_back(task);
            }
        }
        let _ = self.host.running().head(self.now);
    }

    fn tick(&mut self) {
        for _ in 0..TICKS {
            if self.host.deadline().is_none_or(|at| at > self.now) {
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
                let due = self.host.deadline().unwrap_or(self.now);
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
            let own = self.host.running().head(self.now);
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
            4 => self.step(Event::Shutdown),
            3 => drop(self.host.running().status(self.now)),
            _ => {
                let config = Arc::clone(&files()[usize::from(detail / 8) % files().len()]);
                let secrets = Secrets(vec![None; config.groups.len()]);
                self.step(Event::Reload(config, secrets));
            }
        }
    }
}

fuzz_target!(|bytes: &[u8]| {
    let (now, config) = (Instant::from_nanos(1_000_000_000), Arc::clone(&files()[0]));
    let mut host = Host::new(0, config.nodes[0].address);
    host.stored.record = Setup::new(&config, VoterIx(0), Incarnation(1)).begun().record;
    let mut resume = host.resume(now, now, &config, Incarnation(1));
    resume.votes = Some(Vec::new());
    host.start(now, config, 0, &resume);
    let mut fuzz = Fuzz { rest: bytes, now, host, tasks: VecDeque::new() };
    fuzz.host.resync().into_iter().for_each(|event| fuzz.step(event));
    fuzz.step(Event::Gate(Ok(())));
    while fuzz.next_event().is_some() {}
});
