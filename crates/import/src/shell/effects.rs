//! Reads what the command of a hook or a check does with a service. This is a guess from the words of the
//! command and its scripts, so it only leads to advice, or to a refusal that `--force` overrides.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_formats::config::{Check, Config, Hook, HookKind, Probe};

use super::{FINDERS, KILLERS, MANAGERS, all_commands, unquoted};

const STARTS: [&str; 3] = ["start", "restart", "reload-or-restart"];
/// This starts nothing that is stopped.
const TRY_RESTART: &str = "try-restart";
/// With these signals, they end nothing.
const NO_SIGNAL: [&str; 2] = ["-0", "0"];
const RELOADS: [&str; 4] = ["-hup", "-sighup", "-usr1", "-usr2"];
/// Words that show a command which connects to a server, the last one as in `/dev/tcp`.
const CLIENTS: [&str; 6] = ["curl", "wget", "nc", "ncat", "netcat", "tcp"];
/// With these options, the program of a proxy starts no server.
const ONLY_ASKS: [&str; 3] = ["-s", "-t", "-v"];
/// The most scripts that are read for one command.
const MOST_SCRIPTS: usize = 16;

/// A command, with the scripts that it names.
#[derive(Debug, Default)]
pub struct Commands {
    /// Each simple command, in lower case and without comments.
    all: Vec<String>,
    /// The scripts that were read.
    scripts: Vec<String>,
}

impl Commands {
    /// That of a hook. `read` gives the text of a script.
    pub fn of_hook(hook: &Hook, read: impl Fn(&str) -> Option<String>) -> Self {
        Self::read(hook_command(hook), read)
    }

    /// That of a check.
    pub fn of_check(check: &Check, read: impl Fn(&str) -> Option<String>) -> Self {
        Self::read(check_command(check), read)
    }

    /// Those of all hooks and checks, with the scripts that `read` gives.
    pub fn of_file(config: &Config, read: impl Fn(&str) -> Option<String>) -> Vec<Self> {
        let hooks = config.hooks.iter().map(hook_command);
        let all = hooks.chain(config.checks.iter().map(check_command));
        all.map(|argv| Self::read(argv, &read)).collect()
    }

    fn read(argv: &[String], read: impl Fn(&str) -> Option<String>) -> Self {
        let mut found = Self::default();
        let (mut unread, mut tried) = (vec![argv.join(" ")], BTreeSet::new());
        while let Some(text) = unread.pop() {
            for command in simple_commands(&text) {
                found.all.push(command.to_lowercase());

                let paths = command.split_whitespace().map(unquoted);
                for path in paths.filter(|path| may_be_own_script(path)) {
                    let is_new =
                        found.scripts.len() < MOST_SCRIPTS && tried.insert(path.to_owned());
                    if is_new && let Some(script) = read(path) {
                        found.scripts.push(path.to_owned());
                        unread.push(script);
                    }
                }
            }
        }
        found
    }

    /// Whether it starts or restarts the unit.
    pub fn starts(&self, unit: &str) -> bool {
        self.has(&[&MANAGERS, &STARTS], unit) || self.starts_outside(unit)
    }

    /// Whether it runs the unit's program itself, which then is no process of the unit.
    pub fn starts_outside(&self, unit: &str) -> bool {
        let name = unit.trim_end_matches(".service");
        // HAProxy only checks its file with this option.
        let only_asks = |word: &str| ONLY_ASKS.contains(&word) || (word, name) == ("-c", "haproxy");
        self.all.iter().any(|command| {
            let mut all = command.split_whitespace();
            let program = all.find(|word| !["then", "else", "do", "sudo"].contains(word));
            let is_program = program.is_some_and(|program| {
                program == name
                    || program.ends_with(&format!("bin/{name}")) && !program.contains('=')
            });
            is_program && !all.any(only_asks)
        })
    }

    /// Whether it restarts the unit, which closes its ports for a moment.
    pub fn restarts(&self, unit: &str) -> bool {
        self.has(&[&MANAGERS, &["restart", TRY_RESTART]], unit)
    }

    /// Whether it connects to this address. One of IPv6 is not found.
    pub fn asks(&self, address: IpAddr) -> bool {
        self.has(&[&CLIENTS], &address.to_string())
    }

    /// Whether it stops the unit, or kills its process.
    pub fn stops(&self, unit: &str) -> bool {
        let lets_run =
            self.has(&[&KILLERS, &NO_SIGNAL], unit) || self.has(&[&KILLERS, &RELOADS], unit);
        self.has(&[&MANAGERS, &["stop"]], unit) || (self.has(&[&KILLERS], unit) && !lets_run)
    }

    /// Whether it starts, stops or restarts the unit.
    pub fn manages(&self, unit: &str) -> bool {
        self.starts(unit) || self.stops(unit) || self.has(&[&MANAGERS, &[TRY_RESTART]], unit)
    }

    /// Whether it tests that the unit runs.
    pub fn looks_for(&self, unit: &str) -> bool {
        self.has(&[&FINDERS], unit)
            || self.has(&[&KILLERS, &NO_SIGNAL], unit)
            || self.has(&[&MANAGERS, &["status"]], unit)
    }

    /// Whether it is a single command without a script, and names nothing but the unit.
    pub fn is_only_about(&self, unit: &str) -> bool {
        let [command] = self.all.as_slice() else { return false };
        let others =
            [unit, unit.trim_end_matches(".service"), "stop", "status", "sudo", TRY_RESTART];
        let known = [&MANAGERS[..], &STARTS, &KILLERS, &FINDERS, &others].concat();

        let mut arguments = command.split_whitespace().filter(|word| !word.starts_with('-'));
        arguments.all(|word| known.contains(&word.rsplit('/').next().unwrap_or(word)))
    }

    /// The first script that was read.
    pub fn place(&self) -> Option<&str> {
        self.scripts.first().map(String::as_str)
    }

    /// All scripts that were read.
    pub fn scripts(&self) -> &[String] {
        &self.scripts
    }

    /// Whether one command names the unit, and has a word of each list.
    fn has(&self, lists: &[&[&str]], unit: &str) -> bool {
        let names = [unit, unit.trim_end_matches(".service")];
        self.all.iter().any(|command| {
            self.says(command, &names) && lists.iter().all(|list| self.says(command, list))
        })
    }

    /// Whether a command has one of these words, perhaps as the value of a variable or of an argument.
    fn says(&self, command: &str, wanted: &[&str]) -> bool {
        let has_word = |text: &str| words(text).any(|word| wanted.contains(&word));
        let mut values = self.all.iter().filter_map(|other| Some(other.split_once('=')?.1));
        let is_argument = self.all.first().is_some_and(|first| has_word(first));
        has_word(command)
            || (is_argument && self.may_get_argument(command))
            || (command.contains('$') && values.any(has_word))
    }

    /// Whether a command has a variable without a fixed value, other than in the name of its output.
    fn may_get_argument(&self, command: &str) -> bool {
        let is_fixed = |name: &str| {
            let assignments = self.all.iter().filter_map(|other| other.trim().split_once('='));
            let mut values = assignments.filter(|(known, _)| *known == name).peekable();
            values.peek().is_some() && values.all(|(_, value)| !value.contains('$'))
        };

        let before_output = command.split('>').next().unwrap_or_default();
        before_output
            .split('$')
            .skip(1)
            .any(|rest| !is_fixed(words(rest).next().unwrap_or_default()))
    }
}

fn hook_command(hook: &Hook) -> &[String] {
    if let HookKind::Run { argv, .. } = &hook.what { argv } else { &[] }
}

fn check_command(check: &Check) -> &[String] {
    if let Probe::Run { argv, .. } = &check.what { argv } else { &[] }
}

fn simple_commands(script: &str) -> impl Iterator<Item = &str> {
    let only_prints =
        |command: &str| matches!(words(command).next(), None | Some("echo" | "logger"));
    // A command in the background ends with a single `&`.
    all_commands(script)
        .flat_map(|command| command.split(" & "))
        .filter(move |command| !only_prints(command))
}

fn words(command: &str) -> impl Iterator<Item = &str> {
    let is_separator = |c: char| !c.is_alphanumeric() && !"-_.@".contains(c);
    command.split(is_separator).filter(|word| !word.is_empty())
}

/// The scripts of the service managers have every word that is looked for.
fn may_be_own_script(path: &str) -> bool {
    path.starts_with('/') && !words(path).any(|word| MANAGERS.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a command does with nginx, if `/own` is this script.
    fn effects(command: &str, script: &str) -> String {
        let argv: Vec<_> = command.split(' ').map(str::to_owned).collect();
        let found = Commands::read(&argv, |path| match path {
            "/own" => Some(script.to_owned()),
            "/further" => Some("systemctl start nginx; /own".to_owned()),
            "/etc/init.d/nginx" => Some("service nginx start; pidof nginx".to_owned()),
            _ => None,
        });

        let unit = "nginx.service";
        let all = [
            ("starts", found.starts(unit)),
            ("stops", found.stops(unit)),
            ("looks", found.looks_for(unit)),
        ];
        all.iter().filter(|(_, does)| *does).map(|(word, _)| *word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_usual_commands_are_understood() {
        for (command, script, expected) in [
            ("/usr/bin/systemctl stop nginx", "", "stops"),
            ("/etc/init.d/nginx stop", "", "stops"),
            ("/usr/sbin/service nginx restart", "", "starts"),
            ("/usr/bin/killall -0 nginx", "", "looks"),
            ("/usr/bin/killall -s 0 nginx", "", "looks"),
            ("/usr/bin/pkill -USR1 nginx", "", ""),
            ("/usr/bin/killall nginx", "", "stops"),
            ("/own", "kill $(pidof nginx)", "stops looks"),
            ("/usr/bin/systemctl try-restart nginx", "", ""),
            ("/usr/bin/systemctl is-active nginx.service", "", "looks"),
            ("/own", "ps ax | grep nginx || systemctl start nginx", "starts looks"),
            (
                "/own",
                "[ $3 = MASTER ] && exec systemctl start nginx\nsystemctl stop nginx",
                "starts stops",
            ),
            ("/own", "UNIT=nginx\n$SYSTEMCTL restart \"$UNIT\"", "starts"),
            ("/own start", "systemctl $1 nginx", "starts"),
            ("/own stop", "VERB=$1\nsystemctl ${VERB} nginx >>$LOG", "stops"),
            ("/own stop", "systemctl is-active nginx >>$LOG", "looks"),
            ("/own stop", "LOG=/var/log/a\nsystemctl is-active nginx | tee -a $LOG", "looks"),
            ("/own", "if ! pidof nginx; then /usr/sbin/nginx; fi", "starts looks"),
            ("/own", "/usr/sbin/nginx -s reload; nginx -t; BIN=/usr/sbin/nginx", ""),
            ("/own", ". /further", "starts"),
        ] {
            assert_eq!(effects(command, script), expected, "{command}: {script}");
        }
    }

    #[test]
    fn other_services_comments_and_messages_do_not_count() {
        for script in [
            "systemctl start nginx-exporter; systemctl reload nginx",
            "# systemctl start nginx\ntrue # service nginx stop",
            "echo systemctl start nginx >>/var/log/states",
            "pidof haproxy || systemctl stop keepalived",
            "curl -s http://localhost/nginx/status",
        ] {
            assert_eq!(effects("/own", script), "", "{script}");
        }
    }

    #[test]
    fn only_a_connection_to_an_address_asks_it() {
        for (script, expected) in [
            ("ip a | grep -q 192.0.2.8 && curl -k https://192.0.2.8:6443/", true),
            ("VIP=192.0.2.8\nnc -z $VIP 80", true),
            ("ip a | grep -q 192.0.2.8 && curl http://127.0.0.1/", false),
            ("curl http://192.0.2.85/", false),
        ] {
            let found = Commands::read(&["/own".to_owned()], |_| Some(script.to_owned()));
            assert_eq!(found.asks([192, 0, 2, 8].into()), expected, "{script}");
        }
    }

    #[test]
    fn a_command_that_does_more_is_not_only_about_the_unit() {
        for (command, expected) in [
            ("/usr/bin/systemctl --no-block stop nginx", true),
            ("/usr/bin/pgrep -x nginx", true),
            ("/usr/bin/systemctl restart nginx postfix", false),
            ("/bin/sh -c pidof nginx && curl localhost", false),
        ] {
            let found = Commands::read(&[command.to_owned()], |_| None);
            assert_eq!(found.is_only_about("nginx.service"), expected, "{command}");
        }
    }
}
