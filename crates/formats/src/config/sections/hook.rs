//! `[[hook]]`: scripts and webhooks that are called for events.

use super::prelude::*;
use crate::config::{Body, TlsClient, secrets};

table! {
    /// A script or a webhook that is called for events: either `run` or `url`.
    static HOOK = "[[hook]]";
    struct HookKeys {
        /// Unique name for events, the status and `vipctl hook`.
        name: Field<String> = key("name", Text(&NAME))
            .otherwise("the file name of `run`, or the host of `url`").example("notify");
        /// The absolute path of a script, and its arguments; there is no shell.
        run: List<String> =
            key("run", list(&Text(&WORD), 1, 64)).example(r#"["/etc/vipd/notify"]"#);
        /// Where to POST the event as a JSON object, over http or https.
        url: Field<String> = key("url", Text(&URL)).example("http://127.0.0.1:9093/vipd");
        /// What to POST instead of that object: a JSON object or plain text, in which `${text}` stands
        /// for the message.
        body: Field<String> = key("body", Text(&BODY)).otherwise("the event").example("${text}");
        /// How a script receives the event. "vipd": JSON on its input, and VIPD_* variables.
        /// "keepalived": the arguments of a notify script ("keepalived-group": of a sync group).
        /// "pacemaker": the variables of an alert agent.
        style: Field<Style> = key("style", Style::WORDS).default("vipd").example("keepalived");
        /// The events for which it is called. Use "alert" for the rare messages that people should
        /// read, which one host sends for the whole cluster. The other values call it on each host:
        /// for a group's new state there, fencing, a peer that is lost or back, a cloud's
        /// confirmation of a move, a failing holder that nobody replaces, or any event.
        on: List<On> = key("on", list(&On::WORDS, 1, 10))
            .otherwise("the new state of a group, and fencing if the style supports it")
            .example(r#"["active", "fault"]"#);
        /// The groups it is called for.
        groups: List<String> =
            key("groups", list(&Text(&NAME), 1, 256)).otherwise("all").example(r#"["postgres"]"#);
        /// The nodes on which it is called.
        nodes: List<String> =
            key("nodes", super::NODES).otherwise("all").example(r#"["hap1"]"#);
        /// The time limit of a call. After that, a script is killed with its process group.
        timeout: Field<Duration> = key("timeout", time(100, HOUR)).default("30s").example("10s");
        /// Whether the script runs like a notify script of keepalived: later calls do not wait for its
        /// end, and its exit status is ignored.
        background: Field<bool> = key("background", Bool).default("false").example("true");
        /// User that runs the script, outside the sandbox. In the package, /etc/vipd/allowed must
        /// have the command.
        user: Field<String> = key("user", Text(&USER))
            .otherwise("vipd-commands in the package, or nobody if vipd runs as root")
            .example("notify");
        /// For the styles of keepalived: the name that the script receives.
        argument: Field<String> =
            key("instance-name", Text(&WORD)).otherwise("that of the group").example("VI_1");
        /// For style "pacemaker": the value of CRM_alert_recipient.
        recipient: Field<String> = key("recipient", Text(&WORD)).example("ops@example.com");
        /// File with a token that is sent to the webhook as `Authorization: Bearer`.
        token_file: Field<PathBuf> =
            key("token-file", Text(&SECRET)).example("/etc/vipd/hook.token");
        /// For a `url` with https: PEM file with the only certificates that the webhook trusts:
        /// authorities, or that of the server itself. It is read each time.
        ca: Field<PathBuf> = key("ca", Text(&PATH))
            .otherwise("those that the host trusts").example("/etc/vipd/ca.pem");
    }
}

words!(Style {
    "vipd" => Vipd,
    "keepalived" => Keepalived { group: false },
    "keepalived-group" => Keepalived { group: true },
    "pacemaker" => Pacemaker,
});
words!(On {
    "active" => Active,
    "backup" => Backup,
    "fault" => Fault,
    "stop" => Stop,
    "fencing" => Fencing,
    "peer" => Peer,
    "attached" => Attached,
    "failing" => Failing,
    "any" => Any,
    "alert" => Alert,
});

/// The events that keepalived's notify scripts support.
pub(crate) const STATES: [On; 4] = [On::Active, On::Backup, On::Fault, On::Stop];

impl HookKeys {
    /// Its name; by default the file name of its script, or the host of its URL.
    pub(crate) fn name(&self) -> Option<String> {
        let default = match self.run.entries().first() {
            Some(script) => script.value.rsplit('/').next(),
            None => self.url.given().and_then(|url| secrets::host(&url.value)),
        };
        self.name.get().or(default.map(str::to_owned))
    }

    pub(in crate::config) fn build(&mut self) -> Option<Hook> {
        let (name, style) = (self.name()?, self.style.value());
        let fencing = (!matches!(style, Style::Keepalived { .. })).then_some(On::Fencing);
        self.on.or(STATES.into_iter().chain(fencing).map(|value| At { at: 0..0, value }).collect());
        Some(Hook {
            name: self.name.or(name),
            what: match self.url.get() {
                Some(url) => HookKind::Post {
                    url,
                    body: self.body.get().and_then(|written| Body::parse(&written).ok()),
                    token_file: self.token_file.get(),
                    tls: TlsClient::trusting(self.ca.get()),
                },
                None => HookKind::Run { argv: self.run.values(), user: self.user.get() },
            },
            style,
            on: self.on.values(),
            groups: self.groups.values(),
            nodes: self.nodes.values(),
            timeout: self.timeout.value(),
            background: self.background.value(),
            argument: self.argument.get(),
            recipient: self.recipient.get(),
        })
    }
}

/// A script or a webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// Unique name.
    pub name: String,
    /// What is called.
    pub what: HookKind,
    /// How a script receives the event.
    pub style: Style,
    /// The events that it is called for.
    pub on: Vec<On>,
    /// The groups that it is called for; empty for all.
    pub groups: Vec<String>,
    /// The nodes on which it is called; empty for all.
    pub nodes: Vec<String>,
    /// The time limit of a call.
    pub timeout: Duration,
    /// Whether later calls do not wait for the script, and its exit status is ignored.
    pub background: bool,
    /// The name that a notify script receives instead of that of the group.
    pub argument: Option<String>,
    /// The recipient that an alert agent receives.
    pub recipient: Option<String>,
}

impl Hook {
    /// The script of the package that sends a mail.
    pub const MAIL: &str = "/usr/lib/vipd/mail";

    /// Whether it delivers alerts.
    pub fn gets_alerts(&self) -> bool {
        self.on.contains(&On::Alert)
    }

    /// Whether it is a script of the operator that is called for one of these events.
    pub fn is_own_script_for(&self, events: &[On]) -> bool {
        let is_own = matches!(self.what, HookKind::Run { .. }) && self.what.target() != Self::MAIL;
        is_own && self.on.iter().any(|on| *on == On::Any || events.contains(on))
    }

    /// Whether clients may depend on it after a takeover.
    pub fn may_start_service(&self) -> bool {
        self.is_own_script_for(&[On::Active, On::Attached])
    }

    /// Whether the hook is called for this group.
    pub fn is_about(&self, group: &str) -> bool {
        self.groups.is_empty() || self.groups.iter().any(|name| name == group)
    }
}

/// What is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HookKind {
    /// A script.
    Run {
        /// Its path and arguments; no shell.
        argv: Vec<String>,
        /// The user that runs it.
        user: Option<String>,
    },
    /// A webhook.
    Post {
        /// Its URL.
        url: String,
        /// What it gets instead of the event's JSON object.
        body: Option<Body>,
        /// File with the token that is sent to it.
        token_file: Option<PathBuf>,
        /// The settings for `https`.
        tls: TlsClient,
    },
}

impl HookKind {
    /// The path of the script, or the host of the URL.
    pub fn target(&self) -> String {
        match self {
            Self::Run { argv, .. } => argv.first().cloned().unwrap_or_default(),
            Self::Post { url, .. } => secrets::webhook(url),
        }
    }
}

/// How a script receives an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// JSON on its input, and environment variables.
    #[default]
    Vipd,
    /// The arguments of a keepalived notify script.
    Keepalived {
        /// Whether they are those of a sync group, not of an instance.
        group: bool,
    },
    /// The environment variables of a Pacemaker alert agent.
    Pacemaker,
}

/// The events that a hook is called for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum On {
    /// A group becomes Active on this node.
    Active,
    /// A group becomes Backup on this node.
    Backup,
    /// This node cannot hold the group.
    Fault,
    /// This node no longer takes part in the group.
    Stop,
    /// A node was fenced, or fencing failed.
    Fencing,
    /// A peer became silent, or is back.
    Peer,
    /// The cloud has confirmed that it sends a group to this node.
    Attached,
    /// This node holds a group that it cannot serve, and no other one takes over.
    Failing,
    /// Any event.
    Any,
    /// An alert, which is no event of one host.
    Alert,
}
