use vipd_formats::config::Style;

use super::call::{CallContext, call};
use super::*;

const FILE: &str = r#"
[cluster]
name = "lb"
[[node]]
name = "hap1"
address = "192.168.34.132"
[[node]]
name = "hap2"
address = "192.168.34.133"
[[group]]
name = "pg"
vrid = 85
addresses = ["192.168.34.85/24"]
"#;

fn config(hooks: &str) -> Config {
    vipd_formats::config::parse(&format!("{FILE}{hooks}")).unwrap_or_else(|e| panic!("{e:?}")).0
}

fn states() -> HookStates {
    let mut states = HookStates::default();
    states.configure(&config(""), 0);
    states
}

fn a_note(kind: &str, severity: Severity, group: Option<&str>) -> Note {
    let (group, text) = (group.map(str::to_owned), format!("why {kind}"));
    Note { at: Instant::BOOT, severity, group, kind: kind.into(), text, about: None, moved: None }
}

/// The states that hooks receive for some notes about the group. A leading `!` marks a warning.
fn reported(states: &mut HookStates, kinds: &str) -> String {
    let mut all = Vec::new();
    for kind in kinds.split_whitespace() {
        let severity = if kind.starts_with('!') { Severity::Warn } else { Severity::Info };
        let note = a_note(kind.trim_start_matches('!'), severity, Some("pg"));
        let state = states.event_for(&note).filter(|o| matches!(o.what, EventKind::State { .. }));
        all.extend(state.map(|o| o.kind().to_owned()));
    }
    all.extend(states.end(Instant::BOOT).iter().map(|o| o.kind().to_owned()));
    all.join(" ")
}

#[test]
fn each_state_is_reported_once() {
    for (notes, expected) in [
        // A group without events gets only its stop.
        ("", "stop"),
        ("backup active releasing init", "backup active stop"),
        ("backup active releasing backup", "backup active backup stop"),
        ("backup backup active active", "backup active stop"),
        // The carrier is lost and returns.
        ("backup active releasing !init backup", "backup active fault backup stop"),
        ("!init !init backup", "fault backup stop"),
        // The proxy is unfit: the group listens, but is out of service.
        ("backup active !unfit releasing backup fit", "backup active fault backup stop"),
        ("backup active !unfit fit", "backup active stop"),
        // No other node is healthier, so it takes over.
        ("!unfit backup active", "fault active stop"),
        ("!unfit backup active releasing backup", "fault active fault stop"),
    ] {
        assert_eq!(reported(&mut states(), notes), expected, "{notes}");
    }
}

#[test]
fn a_removed_group_gets_one_stop() {
    let mut states = states();
    let event_for =
        |states: &mut HookStates, kind| states.event_for(&a_note(kind, Severity::Info, Some("pg")));
    assert!(event_for(&mut states, "backup").is_some());
    let mut config = config("");
    config.groups.clear();
    states.configure(&config, 0);
    assert_eq!(
        event_for(&mut states, "init").map(|o| o.kind().to_owned()).as_deref(),
        Some("stop")
    );
    states.configure(&config, 0);
    assert_eq!(states.end(Instant::BOOT), []);
}

#[test]
fn other_events_have_their_own_kind() {
    let mut states = states();
    for (kind, expected) in [
        ("fence-started", Some(EventKind::Fencing(Fencing::Started))),
        ("fence-done", Some(EventKind::Fencing(Fencing::Done))),
        ("fence-confirmed", Some(EventKind::Fencing(Fencing::Done))),
        ("fence-failed", Some(EventKind::Fencing(Fencing::Failed))),
        ("fence-check-failed", Some(EventKind::Fencing(Fencing::Other))),
        ("peer-unreachable", Some(EventKind::Peer { back: false })),
        ("peer-returned", Some(EventKind::Peer { back: true })),
        ("stalled", Some(EventKind::Other)),
        ("hook-failed", None),
        ("hook-behind", None),
    ] {
        let got = states.event_for(&a_note(kind, Severity::Warn, None));
        assert_eq!(got.map(|o| o.what), expected, "{kind}");
    }
}

#[test]
fn a_hook_gets_only_the_events_and_groups_it_asks_for() {
    let hook =
        |keys: &str| config(&format!("[[hook]]\nrun = [\"/n\"]\n{keys}")).hooks.pop().expect("one");
    let state = HookEvent::sample(Instant::BOOT, "pg", Priority(150), State::Active);
    let mut of_nobody = state.clone();
    of_nobody.note.group = Some("other".to_owned());
    let note = a_note("fence-done", Severity::Warn, None);
    let fencing =
        HookEvent { what: EventKind::Fencing(Fencing::Done), note, priority: None, alert: None };
    let other = HookEvent { what: EventKind::Other, ..fencing.clone() };
    let peer = HookEvent { what: EventKind::Peer { back: true }, ..fencing.clone() };
    for (keys, expected) in [
        ("", [true, true, true, false, false]),
        ("style = \"keepalived\"", [true, true, false, false, false]),
        ("groups = [\"pg\"]", [true, false, true, false, false]),
        ("on = [\"backup\", \"peer\"]", [false, false, false, false, true]),
        ("on = [\"any\"]", [true, true, true, true, true]),
    ] {
        let hook = hook(keys);
        let got = [&state, &of_nobody, &fencing, &other, &peer].map(|o| o.is_for(&hook));
        assert_eq!(got, expected, "{keys}");
    }
}

const SCENE: CallContext<'_> = CallContext {
    cluster: "lb",
    node: "hap1",
    address: Some("192.0.2.85"),
    node_number: 1,
    time: "2026-11-24T18:00:00.5Z",
    clock: "18:00:00.500000",
    epoch: 1_795_543_200,
    micros: 500_000,
    sequence: 7,
};

fn hook(style: Style) -> Hook {
    let keys = "[[hook]]\nrun = [\"/n\", \"mine\"]\n";
    Hook { style, recipient: Some("ops".to_owned()), ..config(keys).hooks.pop().expect("one") }
}

fn state(now: State, was: Option<State>) -> HookEvent {
    let mut event = HookEvent::sample(Instant::BOOT, "pg", Priority(150), now);
    event.what = EventKind::State { now, was };
    event.note.text = "hap2 gave up\n(priority 0)".to_owned();
    event
}

#[test]
fn the_keepalived_style_passes_four_arguments() {
    for (now, group, expected) in [
        (State::Active, false, "/n mine INSTANCE pg MASTER 150"),
        (State::Backup, false, "/n mine INSTANCE pg BACKUP 150"),
        (State::Fault, false, "/n mine INSTANCE pg FAULT 150"),
        (State::Stop, false, "/n mine INSTANCE pg STOP 150"),
        (State::Active, true, "/n mine GROUP pg MASTER 0"),
    ] {
        let called = call(&hook(Style::Keepalived { group }), &state(now, None), &SCENE).unwrap();
        assert_eq!(called.argv.join(" "), expected);
        assert_eq!(called.body, None);
        let reason = called.env.iter().find(|(name, _)| *name == "VIPD_REASON").unwrap();
        assert_eq!(reason.1, "hap2 gave up (priority 0)");
    }
    let peer = HookEvent { what: EventKind::Peer { back: true }, ..state(State::Stop, None) };
    assert_eq!(call(&hook(Style::Keepalived { group: false }), &peer, &SCENE), None);
}

#[test]
fn the_pacemaker_style_sets_alert_variables() {
    let about = |what| {
        let mut event = HookEvent { what, ..state(State::Active, None) };
        event.note.about = Some("hap2".to_owned());
        event
    };
    let active = Some(State::Active);
    for (event, expected) in [
        (state(State::Active, None), Some("resource hap1 start pg 0")),
        (state(State::Backup, active), Some("resource hap1 stop pg 0")),
        (state(State::Stop, active), Some("resource hap1 stop pg 0")),
        (state(State::Fault, active), Some("resource hap1 stop pg 0")),
        (state(State::Fault, None), Some("resource hap1 monitor pg 1")),
        (state(State::Backup, None), None),
        (state(State::Stop, Some(State::Backup)), None),
        (about(EventKind::Fencing(Fencing::Done)), Some("fencing hap2 off - 0")),
        (about(EventKind::Fencing(Fencing::Failed)), Some("fencing hap2 off - 1")),
        (about(EventKind::Fencing(Fencing::Started)), None),
        (about(EventKind::Peer { back: false }), Some("node hap2 - - -")),
        (about(EventKind::Other), None),
    ] {
        let called = call(&hook(Style::Pacemaker), &event, &SCENE);
        let variables = called.map(|c| {
            assert_eq!(c.argv, ["/n", "mine"]);
            let names = ["kind", "node", "task", "rsc", "rc"];
            let value = |name: &str| {
                let found = c.env.iter().find(|(n, _)| *n == format!("CRM_alert_{name}"));
                found.map_or("-", |(_, value)| value.as_str())
            };
            assert_eq!([value("recipient"), value("node_sequence")], ["ops", "7"]);
            assert_eq!(value("timestamp_epoch"), "1795543200");
            names.map(value).join(" ")
        });
        assert_eq!(variables.as_deref(), expected, "{event:?}");
    }
}

#[test]
fn the_vipd_style_passes_json_and_equal_variables() {
    let called = call(&hook(Style::Vipd), &state(State::Active, Some(State::Backup)), &SCENE);
    let called = called.unwrap();
    let body: serde_json::Value = serde_json::from_str(&called.body.unwrap()).unwrap();
    let expected = serde_json::json!({
        "hook": "n", "cluster": "lb", "node": "hap1", "kind": "active", "was": "backup",
        "group": "pg", "about": null, "severity": "info", "priority": 150,
        "reason": "hap2 gave up\n(priority 0)", "time": "2026-11-24T18:00:00.5Z",
        "alert": null, "incident": null, "incidents": [],
        "address": "192.0.2.85", "text": "hap1 now has pg 192.0.2.85: hap2 gave up\n(priority 0)",
    });
    assert_eq!(body, expected);
    for (name, value) in &called.env {
        let key = name.strip_prefix("VIPD_").unwrap().to_lowercase();
        let fact = &body[&key];
        let number = || fact.as_u64().map(|n| n.to_string()).unwrap_or_default();
        let there = fact.as_str().map_or_else(number, |text| text.replace('\n', " "));
        assert_eq!(*value, there, "{name}");
    }
}

#[test]
fn a_reason_is_no_link_or_mention_in_a_chat() {
    let mut event = state(State::Active, None);
    event.note.text = "\"} <!channel> @all [here](http://x)".to_owned();
    let body = call(&hook(Style::Vipd), &event, &SCENE).unwrap().body.unwrap();
    let body: serde_json::Value = serde_json::from_str(&body).unwrap();

    assert_eq!(body["reason"], event.note.text);
    let text = body["text"].as_str().unwrap();
    assert!(["<!", "@all", "]("].iter().all(|mark| !text.contains(mark)), "{text}");
}

#[test]
fn a_variable_is_one_line_of_limited_length() {
    let mut event = state(State::Active, None);
    event.note.text = format!("a\0b{}", "ä".repeat(5000));
    let called = call(&hook(Style::Vipd), &event, &SCENE).unwrap();
    let (_, reason) = called.env.iter().find(|(name, _)| *name == "VIPD_REASON").unwrap();
    assert!(reason.starts_with("a bä") && reason.len() <= 4096, "{}", reason.len());
}

#[test]
fn a_text_mentions_nobody_in_any_body() {
    let text = "(@all) \"@here\" a@everyone <!channel> <@U1> [a](b) ops@example.com".repeat(40);
    let own = "[[hook]]\nurl = 'https://chat/'\nbody = '{\"text\": \"${text}\"}'\n";
    for hook in ["[[hook]]\nurl = 'https://chat/'\n", own] {
        let note = Note { text: text.clone(), ..a_note("alert", Severity::Warn, Some("pg")) };
        let alert = Message { note, kind: "warning", groups: vec!["pg".to_owned()] };
        let call = call(&config(hook).hooks[0], &HookEvent::alert(alert), &SCENE);

        let body = call.unwrap().body.unwrap();
        let body: serde_json::Value = serde_json::from_str(&body).unwrap();
        let shown = body["text"].as_str().unwrap();
        for markup in ["@all", "@here", "@everyone", "<", "]("] {
            assert!(!shown.contains(markup), "{markup} in {shown}");
        }
        assert!(shown.contains("ops@example.com"));
        assert!(hook != own || shown.chars().count() <= 2000);
    }
}

#[test]
fn an_alert_names_its_kind_and_the_incident_of_each_of_its_groups() {
    let note = a_note("alert", Severity::Error, Some("pg"));
    let alert = Message { note, kind: "down", groups: vec!["pg".to_owned(), "web".to_owned()] };
    let called = call(&hook(Style::Vipd), &HookEvent::alert(alert), &SCENE).unwrap();

    let body: serde_json::Value = serde_json::from_str(&called.body.unwrap()).unwrap();
    assert_eq!([&body["kind"], &body["alert"], &body["incident"]], ["alert", "down", "lb:pg"]);
    assert_eq!(body["incidents"], serde_json::json!(["lb:pg", "lb:web"]));

    let variables =
        [("VIPD_ALERT", "down"), ("VIPD_INCIDENT", "lb:pg"), ("VIPD_INCIDENTS", "lb:pg lb:web")];
    for (name, value) in variables {
        assert!(called.env.contains(&(name, value.to_owned())), "{name}: {:?}", called.env);
    }
}

#[test]
fn a_test_alert_opens_no_incident() {
    let alert = crate::alerts::test_alert(Instant::BOOT, "hap1", "pg");
    let called = call(&hook(Style::Vipd), &HookEvent::alert(alert), &SCENE).unwrap();

    let body: serde_json::Value = serde_json::from_str(&called.body.unwrap()).unwrap();
    assert!(body["alert"] == "test" && body["incident"].is_null(), "{body}");
}
