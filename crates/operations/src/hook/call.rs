//! The arguments, variables and JSON with which a hook is called.

use serde_json::{Map, Value, json};
use vipd_data::status::{Name, Severity};
use vipd_formats::config::{Hook, HookKind, Style};

use super::{EventKind, Fencing, HookEvent, State};

/// The maximum length of a variable, in bytes.
const LONGEST: usize = 4096;
/// The same for the text in a `body`. Discord refuses more than 2,000 characters.
const LONGEST_FOR_CHAT: usize = 1900;

/// The facts that all calls at one time share.
#[derive(Clone, Copy, Debug)]
pub struct CallContext<'a> {
    /// The cluster's name.
    pub cluster: &'a str,
    /// This node's name.
    pub node: &'a str,
    /// This node's number, from 1.
    pub node_number: usize,
    /// The first virtual address of the event's group.
    pub address: Option<&'a str>,
    /// The wall clock in RFC 3339 format.
    pub time: &'a str,
    /// The time of day with microseconds.
    pub clock: &'a str,
    /// Seconds since 1970.
    pub epoch: i64,
    /// The microseconds of that second.
    pub micros: i32,
    /// The number of earlier calls.
    pub sequence: u64,
}

/// A call of a hook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// The script and its arguments; empty for a webhook.
    pub argv: Vec<String>,
    /// The variables, in addition to those of every script.
    pub env: Vec<(&'static str, String)>,
    /// The standard input of a script, or the body of a webhook.
    pub body: Option<String>,
}

/// Builds the call of `hook`; `None` if its style has no name for the event.
pub fn call(hook: &Hook, event: &HookEvent, context: &CallContext<'_>) -> Option<Call> {
    let mut argv = match &hook.what {
        HookKind::Run { argv, .. } => argv.clone(),
        HookKind::Post { .. } => Vec::new(),
    };
    // In every style, as they contain the reason.
    let mut env = variables(hook, event, context);
    let mut body = None;
    match hook.style {
        Style::Vipd => {
            body = Some(match &hook.what {
                HookKind::Post { body: Some(own), .. } => {
                    own.with(&for_any_chat(&text(event, context)))
                }
                HookKind::Post { .. } | HookKind::Run { .. } => {
                    object(hook, event, context).to_string()
                }
            });
        }
        Style::Keepalived { group } => argv.extend(arguments(hook, event, group)?),
        Style::Pacemaker => env.extend(alert(hook, event, context)?),
    }
    for (_, value) in &mut env {
        *value = line(value);
    }
    Some(Call { argv, env, body })
}

/// Makes a text fit for a variable: one line of limited length.
fn line(text: &str) -> String {
    let clean: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    clean[..clean.floor_char_boundary(LONGEST)].to_owned()
}

/// `[GROUP|INSTANCE] name STATE priority`. A sync group has no priority, so it gets 0.
fn arguments(hook: &Hook, event: &HookEvent, group: bool) -> Option<[String; 4]> {
    let EventKind::State { now, .. } = event.what else { return None };
    let state = match now {
        State::Active => "MASTER",
        State::Backup => "BACKUP",
        State::Fault => "FAULT",
        State::Stop => "STOP",
    };
    let name = hook.argument.as_ref().or(event.note.group.as_ref())?.clone();
    let (kind, priority) = if group {
        ("GROUP", 0)
    } else {
        ("INSTANCE", event.priority.map_or(0, |priority| priority.0))
    };
    Some([kind.to_owned(), name, state.to_owned(), priority.to_string()])
}

fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Debug => "debug",
        Severity::Info => "info",
        Severity::Warn => "warn",
        Severity::Error => "error",
    }
}

/// The event as names and values, for the JSON object and the variables.
fn facts<'a>(hook: &'a Hook, event: &'a HookEvent, context: &CallContext<'a>) -> Facts<'a> {
    let was = match event.what {
        EventKind::State { was, .. } => was.map(State::word),
        EventKind::Fencing(_) | EventKind::Peer { .. } | EventKind::Other => None,
    };
    let note = &event.note;
    let groups = event.alert.iter().flat_map(|(_, groups)| groups);
    Facts {
        texts: [
            ("hook", Some(&hook.name)),
            ("cluster", Some(context.cluster)),
            ("node", Some(context.node)),
            ("kind", Some(event.kind())),
            ("was", was),
            ("group", note.group.as_deref()),
            ("about", note.about.as_deref()),
            ("severity", Some(severity(note.severity))),
            ("reason", Some(&note.text)),
            ("time", Some(context.time)),
            ("address", context.address),
            ("alert", event.alert.as_ref().map(|(kind, _)| *kind)),
        ],
        priority: event.priority.map(|priority| priority.0),
        incidents: groups.map(|group| format!("{}:{group}", context.cluster)).collect(),
    }
}

struct Facts<'a> {
    texts: [(&'static str, Option<&'a str>); 12],
    priority: Option<u8>,
    /// A group has one incident at a time. Any host may end it, also after a boot, so its name has no number.
    incidents: Vec<String>,
}

fn object(hook: &Hook, event: &HookEvent, context: &CallContext<'_>) -> Value {
    let facts = facts(hook, event, context);
    let mut all: Map<_, _> =
        facts.texts.iter().map(|(name, text)| ((*name).to_owned(), json!(text))).collect();
    all.insert("priority".to_owned(), json!(facts.priority));
    all.insert("incident".to_owned(), json!(facts.incidents.first()));
    all.insert("incidents".to_owned(), json!(facts.incidents));
    all.insert("text".to_owned(), json!(for_chat(&text(event, context))));
    Value::Object(all)
}

/// The event for somebody who sees nothing else of it.
fn text(event: &HookEvent, context: &CallContext<'_>) -> String {
    let (node, reason) = (context.node, &event.note.text);
    let mut group = event.note.group.as_deref().unwrap_or(context.cluster).to_owned();
    group.extend(context.address.map(|address| format!(" {address}")));

    let verb = match event.what {
        _ if event.note.kind == Name::Alert => return reason.clone(),
        EventKind::State { now: State::Active, .. } => "now has",
        EventKind::State { now: State::Backup, .. } => "is now a backup for",
        EventKind::State { now: State::Fault, .. } => "cannot serve",
        EventKind::State { now: State::Stop, .. } => "no longer takes part in",
        EventKind::Fencing(_) | EventKind::Peer { .. } | EventKind::Other => "reports on",
    };
    format!("{node} {verb} {group}: {reason}")
}

/// The text for Slack and the chats that imitate it.
fn for_chat(text: &str) -> String {
    without_mentions(&text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

/// The text for a chat that may know no escapes, or only short messages.
fn for_any_chat(text: &str) -> String {
    let text = without_mentions(&text.replace('<', "\u{2039}").replace('>', "\u{203a}"));
    text[..text.floor_char_boundary(LONGEST_FOR_CHAT)].to_owned()
}

/// Keeps a chat from taking a part of the text for a link or a mention. Mail addresses and the names of
/// units stay as they are.
fn without_mentions(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        safe.push(character);
        if character == '@' {
            let is_in_word = text[..at].ends_with(|c: char| c.is_ascii_alphanumeric());
            // Discord finds these two even there.
            let is_for_all = ["@everyone", "@here"].iter().any(|all| text[at..].starts_with(all));
            if !is_in_word || is_for_all {
                safe.push('\u{200b}');
            }
        }
    }
    safe.replace("](", "] (")
}

fn variables(
    hook: &Hook,
    event: &HookEvent,
    context: &CallContext<'_>,
) -> Vec<(&'static str, String)> {
    const NAMES: [&str; 12] = [
        "VIPD_HOOK",
        "VIPD_CLUSTER",
        "VIPD_NODE",
        "VIPD_KIND",
        "VIPD_WAS",
        "VIPD_GROUP",
        "VIPD_ABOUT",
        "VIPD_SEVERITY",
        "VIPD_REASON",
        "VIPD_TIME",
        "VIPD_ADDRESS",
        "VIPD_ALERT",
    ];
    let facts = facts(hook, event, context);
    let texts = NAMES.into_iter().zip(facts.texts);
    let mut all: Vec<_> =
        texts.map(|(name, (_, text))| (name, text.unwrap_or_default().to_owned())).collect();
    let priority = facts.priority.map_or_else(String::new, |p| p.to_string());
    all.push(("VIPD_PRIORITY", priority));
    all.push(("VIPD_INCIDENT", facts.incidents.first().cloned().unwrap_or_default()));
    all.push(("VIPD_INCIDENTS", facts.incidents.join(" ")));
    all.push(("VIPD_TEXT", text(event, context)));
    all
}

/// The variables of a Pacemaker alert agent. It sees a group as a resource that starts and stops.
fn alert(
    hook: &Hook,
    event: &HookEvent,
    context: &CallContext<'_>,
) -> Option<Vec<(&'static str, String)>> {
    let note = &event.note;
    let about = || note.about.clone().unwrap_or_else(|| context.node.to_owned());
    let resource = |task: &str, rc: u8| {
        vec![
            ("CRM_alert_kind", "resource".to_owned()),
            ("CRM_alert_node", context.node.to_owned()),
            ("CRM_alert_nodeid", context.node_number.to_string()),
            ("CRM_alert_desc", note.text.clone()),
            ("CRM_alert_task", task.to_owned()),
            ("CRM_alert_rsc", note.group.clone().unwrap_or_default()),
            ("CRM_alert_rc", rc.to_string()),
            ("CRM_alert_target_rc", "0".to_owned()),
            // The status of an operation: 0 is done, 4 an error.
            ("CRM_alert_status", if rc == 0 { "0" } else { "4" }.to_owned()),
            ("CRM_alert_interval", "0".to_owned()),
        ]
    };
    let mut all = match event.what {
        EventKind::State { now: State::Active, .. } => resource("start", 0),
        EventKind::State { was: Some(State::Active), .. } => resource("stop", 0),
        EventKind::State { now: State::Fault, .. } => resource("monitor", 1),
        EventKind::Fencing(outcome @ (Fencing::Done | Fencing::Failed)) => vec![
            ("CRM_alert_kind", "fencing".to_owned()),
            ("CRM_alert_node", about()),
            ("CRM_alert_desc", note.text.clone()),
            ("CRM_alert_task", "off".to_owned()),
            ("CRM_alert_rc", if outcome == Fencing::Done { "0" } else { "1" }.to_owned()),
        ],
        EventKind::Peer { back } => vec![
            ("CRM_alert_kind", "node".to_owned()),
            ("CRM_alert_node", about()),
            ("CRM_alert_desc", if back { "member" } else { "lost" }.to_owned()),
        ],
        EventKind::State { now: State::Backup | State::Stop, .. }
        | EventKind::Fencing(Fencing::Started | Fencing::Other)
        | EventKind::Other => return None,
    };
    all.extend([
        ("CRM_alert_recipient", hook.recipient.clone().unwrap_or_default()),
        ("CRM_alert_node_sequence", context.sequence.to_string()),
        ("CRM_alert_timestamp", context.clock.to_owned()),
        ("CRM_alert_timestamp_epoch", context.epoch.to_string()),
        ("CRM_alert_timestamp_usec", context.micros.to_string()),
        ("CRM_alert_version", env!("CARGO_PKG_VERSION").to_owned()),
    ]);
    Some(all)
}
