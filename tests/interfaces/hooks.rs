//! What hooks receive: arguments, variables, and the JSON of scripts and webhooks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use vipd_formats::types::{Instant, Priority};
use vipd_linux::hook::{Script, run};
use vipd_linux::process::root::scripts;
use vipd_operations::hook::call::{Call, CallContext, call};
use vipd_operations::hook::{EventKind, Fencing, HookEvent, State};
use vipd_sim::{parse, rig};

use super::json::type_of;
use super::record::{self, list};

const CONTEXT: CallContext<'_> = CallContext {
    cluster: "lb",
    node: "hap1",
    address: Some("192.0.2.85"),
    node_number: 1,
    time: "2026-01-02T03:04:05Z",
    clock: "03:04:05.000006",
    epoch: 1_767_323_045,
    micros: 6,
    sequence: 7,
};

/// The variables whose value depends on the event. Those of the others are recorded only once.
const OF_EVENT: [&str; 8] = [
    "VIPD_KIND",
    "CRM_alert_kind",
    "CRM_alert_node",
    "CRM_alert_desc",
    "CRM_alert_task",
    "CRM_alert_rc",
    "CRM_alert_status",
    "CRM_alert_rsc",
];

#[tokio::test]
#[ignore = "needs root"]
async fn hooks_receive_what_they_did_in_releases() {
    let mut entries = Vec::new();
    for style in ["vipd", "keepalived", "keepalived-group", "pacemaker"] {
        let recipient = if style == "pacemaker" { "recipient = \"someone\"" } else { "" };
        let calls = calls(&format!("run = [\"/bin/true\"]\nstyle = \"{style}\"\n{recipient}"));
        for (n, (event, call)) in calls.iter().enumerate() {
            entries.push(format!("hook {style} on {event}: command is {}", call.argv.join(" ")));
            let variables = call.env.iter().filter(|(name, _)| n == 0 || OF_EVENT.contains(name));
            entries.extend(variables.map(|(name, value)| {
                let value = if value == env!("CARGO_PKG_VERSION") { "the version" } else { value };
                format!("hook {style} on {event}: {name} is {value:?}")
            }));
        }
        entries.extend(body(style, &calls));
    }
    entries.extend(body("webhook", &calls("url = \"http://192.0.2.1/\"")));

    let script = Script { argv: vec!["/usr/bin/env".to_owned()], ..Script::default() };
    let output = run(script, Duration::from_mins(1)).await.output;
    let names = output.lines().filter_map(|line| Some(line.split_once('=')?.0));
    entries.push(format!("hook environment has {}", list(names)));
    record::hold(&["hook"], entries);
}

#[test]
fn a_script_that_runs_as_root_receives_every_variable() {
    for style in ["vipd", "keepalived", "pacemaker"] {
        for (event, call) in calls(&format!("run = [\"/bin/true\"]\nstyle = \"{style}\"")) {
            let sent: Vec<_> =
                call.env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
            assert!(scripts::variables(&sent, "").starts_with(&sent), "{event}: {sent:?}");
        }
    }
}

/// The calls of a hook with these keys, one for each kind of event that it is called for.
fn calls(keys: &str) -> Vec<(String, Call)> {
    let hook = parse(&rig::file(&format!("[[hook]]\nname = \"notify\"\n{keys}"))).hooks.remove(0);
    let state = |now| {
        let mut event = HookEvent::sample(Instant::BOOT, "web", Priority(100), now);
        "the reason".clone_into(&mut event.note.text);
        event
    };
    let other = |what, kind: &str, about: Option<&str>| {
        let mut note = state(State::Active).note;
        (note.kind, note.group, note.about) = (kind.into(), None, about.map(str::to_owned));
        HookEvent { what, note, priority: None, alert: None }
    };
    let states = [State::Active, State::Backup, State::Fault, State::Stop].map(state);
    let others = [
        other(EventKind::Fencing(Fencing::Done), "fence-done", Some("hap2")),
        other(EventKind::Fencing(Fencing::Failed), "fence-failed", Some("hap2")),
        other(EventKind::Peer { back: false }, "peer-unreachable", Some("hap2")),
        other(EventKind::Peer { back: true }, "peer-returned", Some("hap2")),
        other(EventKind::Other, "stalled", None),
    ];
    let all = states.iter().chain(&others);
    all.filter_map(|event| Some((event.kind().to_owned(), call(&hook, event, &CONTEXT)?))).collect()
}

/// The types of each key of the JSON, over all calls.
fn body(hook: &str, calls: &[(String, Call)]) -> Vec<String> {
    let bodies = calls.iter().filter_map(|(_, call)| call.body.as_deref());
    let bodies: Vec<BTreeMap<String, Value>> =
        bodies.map(|body| serde_json::from_str(body).unwrap()).collect();
    let keys: BTreeSet<_> = bodies.iter().flat_map(BTreeMap::keys).collect();
    let entry = |key: &String| {
        let types = bodies.iter().map(|body| body.get(key).map_or("missing", type_of));
        format!("hook {hook} JSON: {key} is {}", list(types))
    };
    keys.into_iter().map(entry).collect()
}
