//! Reads what an instance or a sync group tracks, and whom it notifies.

use crate::notes::Place;

use super::command::{Command, report_group};
use super::host::Context;
use super::keywords;
use super::syntax::{Statement, command_words, milliseconds, number};

/// In milliseconds, like the next one.
const SECOND: u64 = 1000;
/// vipd runs no check more often.
const SHORTEST_INTERVAL: u64 = 100;

/// What is tracked, and how.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Probe {
    pub(super) what: Tracked,
    /// In milliseconds.
    pub(super) interval: u64,
    pub(super) timeout: Option<u64>,
    pub(super) rise: u32,
    pub(super) fall: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tracked {
    Script(Command),
    Interface(String),
}

/// A `vrrp_script`, a `vrrp_track_process` or an interface.
#[derive(Clone, Debug)]
pub(super) struct Tracker {
    pub(super) at: Place,
    pub(super) probe: Probe,
    pub(super) weight: i32,
    /// Whether a failure counts as success.
    pub(super) reverse: bool,
    /// Whether it is a script that names no user.
    pub(super) has_default_user: bool,
}

/// An entry of `track_script`, `track_process` or `track_interface`.
#[derive(Clone, Debug)]
pub(super) struct Track {
    pub(super) at: Place,
    /// The keyword of its definition, and its name.
    pub(super) id: (String, String),
    /// `None` until the definition is found.
    pub(super) tracker: Option<Tracker>,
    /// Why keepalived does not act on it.
    pub(super) ignored: Option<&'static str>,
}

/// A notify script.
#[derive(Clone, Debug)]
pub(super) struct Notify {
    pub(super) at: Place,
    pub(super) command: Command,
    /// The state that calls it. `None`: every state, with keepalived's arguments.
    pub(super) on: Option<&'static str>,
    /// The name of the sync group, if the script is one of that.
    pub(super) of_sync: Option<String>,
}

/// What instances and sync groups have in common.
#[derive(Clone, Debug, Default)]
pub(super) struct Watched {
    pub(super) tracks: Vec<Track>,
    pub(super) scripts: Vec<Notify>,
    /// `smtp_alert`.
    pub(super) mail: Option<(Place, bool)>,
}

impl Track {
    /// Its weight, if keepalived acts on it.
    pub(super) fn weight(&self) -> Option<i32> {
        let tracker = self.tracker.as_ref().filter(|tracker| !tracker.reverse)?;
        self.ignored.is_none().then_some(tracker.weight)
    }
}

impl Tracker {
    fn new(at: &Place, what: Tracked) -> Self {
        let probe = Probe { what, interval: SECOND, timeout: None, rise: 1, fall: 1 };
        Self { at: at.clone(), probe, weight: 0, reverse: false, has_default_user: false }
    }

    fn read_weight(&mut self, line: &Statement) {
        self.weight =
            line.word_after("weight").and_then(number).unwrap_or(self.weight).clamp(-253, 253);
        let has = |option| line.words.iter().any(|word| word == option);
        self.reverse = (self.reverse || has("reverse")) && !has("noreverse");
    }
}

/// Reads a `vrrp_script` or a `vrrp_track_process`.
pub(super) fn define(block: &Statement, context: &mut Context<'_>) {
    let is_script = block.key() == "vrrp_script";
    let command = if is_script { script(block, context) } else { process(block, context) };
    let has_default_user = is_script && block.block.iter().all(|setting| setting.key() != "user");
    let mut tracker = command.map(|command| Tracker {
        has_default_user,
        ..Tracker::new(&block.at, Tracked::Script(command))
    });
    for setting in &block.block {
        let Some(tracker) = &mut tracker else { break };
        let value = number(setting.word(1)).and_then(|n| u32::try_from(n).ok()).map(|n| n.max(1));
        let probe = &mut tracker.probe;
        match (setting.key(), is_script) {
            ("script" | "user", true) | ("process" | "full_command", false) => {}
            ("interval", true) => probe.interval = script_time(setting, context).unwrap_or(SECOND),
            ("timeout", true) => probe.timeout = script_time(setting, context),
            ("rise", true) => probe.rise = context.valid(setting, value).unwrap_or(1),
            ("fall", true) => probe.fall = context.valid(setting, value).unwrap_or(1),
            ("delay" | "terminate_delay", false) => probe.fall = value.unwrap_or(0) + 1,
            ("fork_delay", false) => probe.rise = value.unwrap_or(0) + 1,
            ("quorum", false) if value == Some(1) => {}
            ("quorum" | "quorum_max" | "param_match", false) => {
                let text = "vipd only checks that such a process exists";
                context.notes.changed(&setting.at, format!("{}: {text}", setting.key()));
            }
            ("weight", _) => tracker.read_weight(setting),
            _ => {
                keywords::report(setting, context.notes);
                continue;
            }
        }
        context.converted(setting);
    }
    context.trackers.entry((block.key().to_owned(), block.word(1).to_owned())).or_insert(tracker);
}

/// The `interval` or `timeout` of a script, in milliseconds.
fn script_time(setting: &Statement, context: &mut Context<'_>) -> Option<u64> {
    let word = setting.word(1);
    if let Some(time) = milliseconds(word).filter(|time| !time.is_multiple_of(SECOND)) {
        let text = format!(
            "{} {word}: keepalived before 2.3.2 ignores the fraction. vipd uses it, but runs a script \
             at most ten times a second, and gives it at least a second",
            setting.key()
        );
        context.notes.changed(&setting.at, text);
        return Some(time.max(SHORTEST_INTERVAL));
    }

    let seconds = number(word).and_then(|seconds| u64::try_from(seconds).ok());
    context.valid(setting, seconds).map(|seconds| seconds.max(1) * SECOND)
}

impl Probe {
    /// The time limit of a run. No version of keepalived is more patient than this.
    pub(super) fn limit(&self) -> u64 {
        self.timeout.unwrap_or(self.interval).max(SECOND)
    }
}

fn setting<'a>(
    block: &'a Statement,
    key: &str,
    context: &mut Context<'_>,
) -> Option<&'a Statement> {
    let found = block.block.iter().rfind(|setting| setting.key() == key);
    if found.is_none() {
        let text = format!("{}: there is no `{key}`, so nothing is checked", block.word(1));
        context.notes.mistake(&block.at, text);
    }
    found
}

fn script(block: &Statement, context: &mut Context<'_>) -> Option<Command> {
    let line = setting(block, "script", context)?;
    let words = command_words(&line.text).unwrap_or_default();
    if words.len() > 2 {
        let text = "the command is not in quotes, so keepalived runs it without its arguments. So does vipd";
        context.notes.mistake(&line.at, format!("{}: {text}", block.word(1)));
    }
    let user = block.block.iter().find(|setting| setting.key() == "user");
    if let Some(user) = user {
        report_group(&user.at, block.word(1), &user.words[1..], context.notes);
    }
    let named = user.map(|user| user.word(1));
    let user = context.user.of_script(named, (&block.at, block.word(1)), context.notes)?;
    let command = Command::read(words.get(1).map_or("", String::as_str), user, false);
    let refuse = |why| context.notes.block_left_out(&block.at, format!("{}: {why}", block.word(1)));
    command.map_err(refuse).ok()
}

fn process(block: &Statement, context: &mut Context<'_>) -> Option<Command> {
    let words = &setting(block, "process", context)?.words[1..];
    let is_full = words.len() > 1 || block.block.iter().any(|s| s.key() == "full_command");
    Some(Command::process(&words.join(" "), is_full))
}

impl Watched {
    /// Reads a setting. Returns false if it is of another kind.
    pub(super) fn read(&mut self, setting: &Statement, context: &mut Context<'_>) -> bool {
        match setting.key() {
            "notify" => self.read_notify(setting, None, context),
            "notify_master" => self.read_notify(setting, Some("active"), context),
            "notify_backup" => self.read_notify(setting, Some("backup"), context),
            "notify_fault" => self.read_notify(setting, Some("fault"), context),
            "notify_stop" => self.read_notify(setting, Some("stop"), context),
            "smtp_alert" => self.mail = Some((setting.at.clone(), setting.is_on())),
            "track_script" => self.read_tracks(setting, "vrrp_script", context),
            "track_process" => self.read_tracks(setting, "vrrp_track_process", context),
            "track_interface" => self.read_tracks(setting, "interface", context),
            _ => return false,
        }
        context.converted(setting);
        true
    }

    fn read_tracks(&mut self, block: &Statement, kind: &str, context: &Context<'_>) {
        for line in &block.block {
            let id = (kind.to_owned(), line.key().to_owned());
            let mut tracker = match context.trackers.get(&id) {
                _ if kind == "interface" => {
                    Some(Tracker::new(&line.at, Tracked::Interface(id.1.clone())))
                }
                // Its definition was reported.
                Some(None) => continue,
                known => known.cloned().flatten(),
            };
            if let Some(tracker) = &mut tracker {
                tracker.read_weight(line);
            }
            let ignored = (!["", "weight"].contains(&line.word(1)))
                .then_some("its line has more than one name");
            self.tracks.push(Track { at: line.at.clone(), id, tracker, ignored });
        }
    }

    fn read_notify(
        &mut self,
        line: &Statement,
        on: Option<&'static str>,
        context: &mut Context<'_>,
    ) {
        let (at, key) = (&line.at, line.key());
        if self.scripts.iter().any(|earlier| earlier.on == on) {
            return context
                .notes
                .mistake(at, format!("{key}: keepalived uses only the first one. So does vipd"));
        }
        let words = command_words(&line.text).unwrap_or_default();
        let named = words.get(2).map(String::as_str);
        let Some(user) = context.user.of_script(named, (at, key), context.notes) else { return };
        if words.len() > 2 && !context.machine.has_user(user) && !line.text.contains(['"', '\'']) {
            let text = "to keepalived, the word after the script is its user. This host has no such \
                        user, so keepalived would not run it. Put the whole command in quotes";
            return context.notes.left_out(at, format!("{key}: {text}"));
        }
        report_group(at, key, words.get(2..).unwrap_or_default(), context.notes);
        match Command::read(words.get(1).map_or("", String::as_str), user, on.is_none()) {
            Ok(command) => self.scripts.push(Notify { at: at.clone(), command, on, of_sync: None }),
            Err(why) => context.notes.left_out(at, format!("{key}: {why}")),
        }
    }
}
