//! A trace lists what the daemons do, with the time: packets and messages as bytes, gates,
//! addresses, orders to proxies and fence devices, what is saved, and the names of notes. It
//! contains no text for people and no names of Rust types.

use std::cell::RefCell;
use std::fmt::Write as _;

use serde_json::json;
use vipd_core::Node;
use vipd_data::event::reach::BgpOrder;
use vipd_data::event::{Action, Power, ProxyOrder, Task};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::{Message, Payload, codec, record};

thread_local! {
    /// The trace that this thread records, if any.
    static TRACE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Plays a schedule, and returns its trace.
pub fn record(schedule: impl FnOnce()) -> String {
    TRACE.set(Some(String::new()));
    schedule();
    TRACE.take().unwrap()
}

fn add(now: u64, host: usize, line: impl FnOnce() -> Option<String>) {
    TRACE.with_borrow_mut(|trace| {
        if let Some(trace) = trace
            && let Some(line) = line()
        {
            let _ = writeln!(trace, "{now} {host} {line}");
        }
    });
}

/// Records an action that a host carries out.
pub fn action(now: u64, host: usize, node: Option<&Node>, action: &Action) {
    add(now, host, || describe(node, action));
}

/// Records a message to another voter, without its texts for people.
pub fn message(now: u64, host: usize, to: VoterIx, message: &Message) {
    add(now, host, || {
        let (mut entries, mut bytes) = (message.entries.clone(), Vec::new());
        for entry in &mut entries {
            match &mut entry.payload {
                Payload::FencingNote { text, .. } => *text = Text::new(""),
                Payload::ProxyHealth(health) => health.words = Text::new(""),
                Payload::CheckHealth(health) => health.words = Text::new(""),
                Payload::Moved(moved) => moved.detail = Text::new(""),
                _ => {}
            }
        }
        codec::encode(&message.head, &entries, 64 << 10, &mut bytes).unwrap();
        Some(format!("message {} {}", to.index(), hex(&bytes)))
    });
}

pub fn hex(bytes: &[u8]) -> String {
    let mut text = vec![0; 2 * bytes.len()];
    for (at, byte) in bytes.iter().enumerate() {
        text[2 * at] = b"0123456789abcdef"[usize::from(byte >> 4)];
        text[2 * at + 1] = b"0123456789abcdef"[usize::from(byte & 15)];
    }
    String::from_utf8(text).unwrap()
}

fn text(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

fn describe(node: Option<&Node>, action: &Action) -> Option<String> {
    let name = |group| node.and_then(|node| node.group_name(group)).unwrap_or("-");
    Some(match action {
        Action::Advertise { group, family, priority } => {
            let mut line = "advert".to_owned();
            node?.emit(*group, *family, *priority, &mut Vec::new(), |_, to, bytes| {
                let _ = write!(line, " {to} {}", hex(bytes));
            });
            line
        }
        Action::Announce { ip, .. } => format!("announce {ip}"),
        Action::Probe { target, mac, .. } => format!("probe {target} {}", mac.is_some()),
        Action::ProbeIp(_, packet) => format!("probe-ip {} {:?}", packet.target, packet.port),
        Action::ListNeighbours(index) => format!("list-neighbours {index}"),
        Action::Drain(..)
        | Action::SendTestFrame(..)
        | Action::ListenForTestFrames
        | Action::FindLocalClients(..)
        | Action::FindLargeReceive(_)
        | Action::CountConnections(_)
        | Action::FindClient(..)
        | Action::AwaitClient(..) => {
            format!("{action:?}")
        }
        Action::ListPorts => "list-ports".to_owned(),
        Action::Kernel(task) => describe_task(task),
        Action::Proxy(group, order) => format!("proxy {} {}", name(*group), order_name(*order)),
        Action::GuardAddresses(all) => {
            let all: Vec<_> = all.iter().map(|(ip, group)| (ip, name(*group))).collect();
            format!("guard {}", text(&all))
        }
        Action::Gate { group, until } => {
            format!("gate {} {}", name(*group), until.map_or(0, Instant::nanos))
        }
        Action::SaveVote { list, vote } => format!("save-vote {} {}", list.id().0, text(vote)),
        Action::SaveLoan(to) => format!("save-loan {}", text(to)),
        Action::SaveBorrowedVotes(voters) => format!("save-borrowed {}", text(voters)),
        Action::SaveBootMemory(memory) => format!("save-memory {}", text(memory)),
        Action::SavePower(all) => format!("save-power {}", text(all)),
        Action::SaveSafety { leased, plain } => format!("save-safety {}", text(&(leased, plain))),
        Action::SaveRecord { number, state } => format!("save-record {number} {}", text(state)),
        Action::SaveDecisions(decisions) => format!("save-decisions {}", text(&decisions.all)),
        Action::SaveProxyFailures(all) => {
            let all: Vec<_> = all.iter().map(|failures| (&failures.group, &failures.ago)).collect();
            format!("save-failures {}", text(&all))
        }
        Action::SendRecord { to, message } => {
            let mut bytes = Vec::new();
            record::encode(message, &mut bytes);
            format!("record {} {}", to.index(), hex(&bytes))
        }
        Action::Fence { node, device, power, check_gateway, .. } => {
            let power = match power {
                Power::Off => "off",
                Power::On => "on",
                Power::Query => "query",
            };
            format!("fence {power} {}", json!([node, device, check_gateway]))
        }
        Action::RunAgents(calls) => {
            let verbs: Vec<_> = calls.iter().map(|call| (&call.group, call.verb.name())).collect();
            format!("agents {}", text(&verbs))
        }
        Action::Bgp(to, BgpOrder::Connect(_)) => format!("bgp-connect {}", to.router),
        Action::Bgp(to, BgpOrder::Send(bytes)) => format!("bgp {} {}", to.router, hex(bytes)),
        Action::Bgp(to, BgpOrder::Close) => format!("bgp-close {}", to.router),
        Action::Routed(addresses) => format!("routed {}", text(addresses)),
        Action::RunChecksNow(names) => format!("run-checks {}", names.join(" ")),
        Action::EndSessions { of } => format!("end-sessions {}", text(of)),
        Action::SetRoutes(_) => "routes".to_owned(),
        Action::ResetHost { .. } => "reset".to_owned(),
        Action::Note(entry) => {
            format!("note {} {}", entry.group.as_deref().unwrap_or("-"), entry.kind.as_str())
        }
        Action::Exit { left } => format!("exit {left}"),
        // Entries are recorded as part of their message.
        Action::Send { .. } | Action::Heartbeat { .. } | Action::Reloaded(_) => return None,
    })
}

fn describe_task(task: &Task) -> String {
    match task {
        Task::OpenPort(port) => format!("open {} {}", port.name, text(&port.watch)),
        Task::ClosePort(index) => format!("close {}", index.0),
        Task::AddAddress { spec, .. } => format!("add {}/{}", spec.ip, spec.length()),
        Task::DelAddress { spec, .. } => format!("delete {}", spec.ip),
        Task::SetLifetimes(all) => {
            let all: Vec<_> = all.iter().map(|(spec, seconds)| (spec.ip, seconds)).collect();
            format!("lifetimes {}", text(&all))
        }
        Task::Disconnect { addresses, .. } => format!("disconnect {}", text(addresses)),
    }
}

fn order_name(order: ProxyOrder) -> &'static str {
    match order {
        ProxyOrder::Watch => "watch",
        ProxyOrder::Start => "start",
        ProxyOrder::Stop => "stop",
        ProxyOrder::Kill => "kill",
        ProxyOrder::Unwatch => "unwatch",
    }
}
