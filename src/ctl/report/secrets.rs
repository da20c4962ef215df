//! Takes the secrets of the configuration out of what vipd and its scripts have said.

use std::cmp::Reverse;

use serde::Serialize;
use serde_json::Value;
use vipd_formats::config::{self, Config, HookKind, Probe, ProxyKind, redact, without_secrets};

const HIDDEN: &str = "...";
/// A shorter piece of an argument would match ordinary words.
const SHORTEST: usize = 4;

/// What must not appear in a report.
#[derive(Default)]
pub(super) struct Secrets(Vec<Owner>);

/// A check, a hook or a proxy. Its output may repeat what it was given.
struct Owner {
    name: String,
    /// Its arguments, body and URL, and the words in them, the longest first.
    pieces: Vec<String>,
}

impl Secrets {
    /// Those of these files. The log may still have what an earlier file has made a script say.
    pub(super) fn of_files<'a>(texts: impl IntoIterator<Item = &'a str>) -> Self {
        let mut owners = Vec::new();
        for text in texts {
            let shown = redact::file_for_others(text);
            if let Ok((config, _)) = config::parse(text) {
                let given = given_texts(&config);
                owners.extend(given.map(|(name, given)| Owner::new(name, &given, &shown)));
            } else {
                // Without a name, it owns every message.
                let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
                owners.push(Owner::new("", &lines.map(str::to_owned).collect::<Vec<_>>(), &shown));
            }
        }
        Self(owners)
    }

    /// Cleans a log, or the output of a command. An indented line continues the message above it.
    pub(super) fn hide_in_text(&self, text: &str) -> String {
        let lines: Vec<_> = text.split_inclusive('\n').collect();
        let messages = lines.chunk_by(|_, next| next.starts_with(' ')).map(<[&str]>::concat);
        messages.map(|message| self.hide(&message, &message)).collect()
    }

    /// Cleans all texts of a value.
    pub(super) fn hide_in_json(&self, value: &impl Serialize) -> Value {
        let mut value = serde_json::to_value(value).unwrap_or_default();
        self.hide_in_value(&mut value, "");
        value
    }

    /// `context` has the texts of the objects around the value, which name what it is about.
    fn hide_in_value(&self, value: &mut Value, context: &str) {
        match value {
            Value::String(text) => *text = self.hide(text, &format!("{context} {text}")),
            Value::Array(all) => all.iter_mut().for_each(|one| self.hide_in_value(one, context)),
            Value::Object(fields) => {
                let name = fields.get("name").and_then(Value::as_str).unwrap_or_default();
                let context = format!("{context} {name}");
                fields.values_mut().for_each(|field| self.hide_in_value(field, &context));
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn hide(&self, message: &str, context: &str) -> String {
        let lines = message.split_inclusive('\n').filter(|line| !quotes_the_file(line));
        let mut shown = redact::urls(&lines.map(without_arguments).collect::<String>());

        for owner in self.0.iter().filter(|owner| context.contains(&owner.name)) {
            shown = owner.pieces.iter().fold(shown, |text, piece| text.replace(piece, HIDDEN));
        }
        without_secrets(&shown)
    }
}

/// The file as a report may show it.
pub(super) fn shown_file(text: &str) -> String {
    if config::parse(text).is_err() {
        return "# The file has mistakes, so vipd cannot tell where its secrets are. See doctor.txt.\n"
            .to_owned();
    }
    redact::file_for_others(text)
}

impl Owner {
    /// What the report's own copy of the file shows, such as the name of a unit, is no secret.
    fn new(name: &str, given: &[String], shown_file: &str) -> Self {
        let is_separator = |c: char| c.is_whitespace() || "\"'=:/?&,;[]".contains(c);
        let words = given.iter().flat_map(|text| text.split(is_separator));

        let all = given.iter().map(String::as_str).chain(words);
        let secret = all.filter(|piece| piece.len() >= SHORTEST && !shown_file.contains(piece));
        let mut pieces: Vec<_> = secret.map(str::to_owned).collect();
        pieces.sort_by_key(|piece| Reverse(piece.len()));
        Self { name: name.to_owned(), pieces }
    }
}

/// The name of each check, hook and group, with what its program or its server is given.
#[allow(clippy::wildcard_enum_match_arm, reason = "the other checks have no free text")]
fn given_texts(config: &Config) -> impl Iterator<Item = (&str, Vec<String>)> {
    let arguments = |argv: &[String]| argv.iter().skip(1).cloned().collect::<Vec<_>>();

    let checks = config.checks.iter().map(move |check| {
        let given = match &check.what {
            Probe::Run { argv, .. } => arguments(argv),
            Probe::Http(http) => http.urls.iter().chain(&http.body).cloned().collect(),
            _ => Vec::new(),
        };
        (check.name.as_str(), given)
    });
    let hooks = config.hooks.iter().map(move |hook| {
        let mut given = match &hook.what {
            HookKind::Run { argv, .. } => arguments(argv),
            HookKind::Post { url, body, .. } => {
                body.iter().map(|body| body.with("")).chain([url.clone()]).collect()
            }
        };
        given.extend(hook.recipient.clone());
        (hook.name.as_str(), given)
    });
    let proxies = config.groups.iter().filter_map(move |group| {
        let ProxyKind::Command { argv, .. } = &group.proxy.as_ref()?.what else { return None };
        Some((argv.first()?.rsplit('/').next()?, arguments(argv)))
    });
    checks.chain(hooks).chain(proxies)
}

/// Whether it is a line of the configuration in a message about a mistake, or the advice below that.
fn quotes_the_file(line: &str) -> bool {
    let rest = line.trim_start_matches(|c: char| c == ' ' || c.is_ascii_digit());
    rest.starts_with('|') || rest.starts_with("= help:")
}

/// Cuts a line that is meant for root's list behind its user.
fn without_arguments(line: &str) -> String {
    const INTRODUCTION: &str = "allowed: script ";
    let Some((before, script)) = line.split_once(INTRODUCTION) else { return line.to_owned() };

    let user = script.split(' ').next().unwrap_or_default();
    let end = if line.ends_with('\n') { "\n" } else { "" };
    format!("{before}{INTRODUCTION}{user} {HIDDEN}{end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "cluster = { name = 'lb' }
        [[node]]\nname = 'hap1'\naddress = '192.0.2.1'
        [[group]]\nname = 'lb'\nvrid = 85\naddresses = ['192.0.2.85/24']
        proxy = { unit = 'haproxy.service' }
        [[check]]\nname = 'cache'\nrun = ['/bin/sh', '-c', 'redis-cli -a hunter2 ping']
        [[check]]\nrun = ['/usr/bin/pgrep', 'haproxy']
        [[hook]]\nname = 'chat'\nurl = 'https://chat.example/hooks/T0KEN'
        body = '{\"key\": \"pagerkey\", \"text\": \"${text}\"}'
        [[hook]]\nrun = ['/etc/vipd/notify', 'backup']";

    #[test]
    fn output_that_repeats_an_argument_a_path_or_a_body_is_cleaned() {
        let (secrets, file) = (Secrets::of_files([FILE]), shown_file(FILE));
        let log = "check cache fails: wrong password hunter2\n\
                   hook chat has failed: 404\n    Cannot POST /hooks/T0KEN with pagerkey\n\
                   Add this line to /etc/vipd/allowed: script root /bin/old hunter2\n\
                   error: unknown key `rnu`\n 7 | rnu = ['/bin/old', 'hunter2']\n\
                   GET https://shop.example/pay/T0KEN failed\n";
        let status = serde_json::json!({ "name": "chat", "last": { "output": "no /hooks/T0KEN" } });

        let shown =
            [file, secrets.hide_in_text(log), secrets.hide_in_json(&status).to_string()].concat();
        for secret in ["hunter2", "T0KEN", "pagerkey"] {
            assert!(!shown.contains(secret), "{shown}");
        }
    }

    #[test]
    fn messages_about_other_things_stay() {
        let log = "lb is now backup\ncheck run-pgrep fails: haproxy.service has ended\n";
        assert_eq!(Secrets::of_files([FILE]).hide_in_text(log), log);
    }

    #[test]
    fn a_file_with_mistakes_is_left_out() {
        assert!(!shown_file("rnu = ['/x', 'hunter2']").contains("hunter2"));

        let secrets = Secrets::of_files(["typo = 1\n[[hook]]\nrun = ['/bin/echo', 'hunter2']"]);
        assert_eq!(secrets.hide_in_text("hook echo says hunter2"), "hook echo says ...");
    }
}
