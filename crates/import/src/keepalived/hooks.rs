//! Converts notify scripts, FIFOs and `smtp_alert` into hooks.

use std::collections::BTreeMap;

use crate::Machine;
use crate::notes::{Notes, Place};
use crate::plan::{Names, Plan, Table};

use super::checks::Uses;
use super::command::{Command, report_group};
use super::host::Host;
use super::instance::Instance;
use super::merge::Group;
use super::scripts::{Scripts, Use};
use super::syntax::{Statement, command_words};

/// The script of the package that hands an event to `sendmail`.
const MAIL: &str = vipd_formats::config::Hook::MAIL;
/// The script of the package that writes a state to a FIFO.
const FIFO: &str = "/usr/lib/vipd/fifo";
/// keepalived has no limit. A script may have to promote a database.
const TIMEOUT: &str = "10m";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Hook<'a> {
    /// The command that feeds a FIFO.
    Fifo(Vec<String>, Arguments<'a>),
    /// For one state, without further arguments.
    State(&'a Command, &'static str),
    /// For every state.
    Notify(&'a Command, Arguments<'a>),
    /// The command, and whether it is called for faults.
    Mail(Vec<&'a str>, bool),
}

/// The arguments that keepalived adds to a command.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Arguments<'a> {
    style: &'static str,
    /// The name of the instance or of the sync group, unless it is that of vipd's group.
    name: Option<&'a str>,
}

impl<'a> Arguments<'a> {
    fn new(group: &Group<'_>, member: &'a Instance, sync: Option<&'a str>) -> Self {
        let style = if sync.is_some() { "keepalived-group" } else { "keepalived" };
        Self { style, name: Some(sync.unwrap_or(&member.name)).filter(|name| *name != group.name) }
    }

    fn put_into(&self, table: &mut Table) {
        table.set("style", self.style);
        table.set_some("instance-name", self.name);
    }
}

pub(super) fn add(
    plan: &mut Plan,
    hosts: &[Host],
    groups: &[Group<'_>],
    scripts: &mut Scripts<'_>,
    notes: &mut Notes,
) {
    let mut all = BTreeMap::<Hook<'_>, Uses<'_>>::new();
    let migrating = hosts.iter().filter(|host| host.is_node);
    let feeders: BTreeMap<_, _> =
        migrating.map(|host| (&host.name, fifos(host, scripts, notes))).collect();
    for group in groups {
        for (host, member) in group.on_nodes(hosts) {
            let mut own = Vec::new();
            for script in &member.watched.scripts {
                scripts.inspect(&script.command, Use::Hook, &script.at, host, notes);
                let arguments = Arguments::new(group, member, script.of_sync.as_deref());
                own.push(match script.on {
                    Some(state) => (&script.at, Hook::State(&script.command, state)),
                    None => (&script.at, Hook::Notify(&script.command, arguments)),
                });
            }
            for (at, argv) in &feeders[&host.name] {
                let sync = member.sync.as_deref().filter(|_| member.leads_sync);
                for sync in [None].into_iter().chain(sync.map(Some)) {
                    own.push((at, Hook::Fifo(argv.clone(), Arguments::new(group, member, sync))));
                }
            }
            own.extend(mail(host, member, notes));
            for (at, hook) in own {
                report_priority(&hook, at, member, notes);
                all.entry(hook).or_default().add(at, group, host);
            }
        }
    }
    let mut names = Names::default();
    // keepalived calls the script of a state before the general one.
    for (hook, uses) in &all {
        let tables = uses.tables(&hook.table(scripts.machine), (hosts, groups.len()), &mut names);
        plan.tables.extend(tables.into_iter().map(|table| ("[[hook]]", table)));
    }
}

/// keepalived passes the priority that it advertises.
fn report_priority(hook: &Hook<'_>, at: &Place, member: &Instance, notes: &mut Notes) {
    let gets_priority = match hook {
        Hook::Fifo(_, arguments) | Hook::Notify(_, arguments) => arguments.style == "keepalived",
        Hook::State(..) | Hook::Mail(..) => false,
    };
    if gets_priority && member.watched.tracks.iter().any(|t| t.weight().is_some_and(|w| w != 0)) {
        let text = "notify scripts and FIFOs always get the priority that the host has while all its \
                    checks pass";
        notes.changed(at, format!("{}: {text}", member.name));
    }
}

/// The commands that feed the FIFOs of a host, each with its place.
fn fifos<'a>(
    host: &'a Host,
    scripts: &mut Scripts<'_>,
    notes: &mut Notes,
) -> Vec<(&'a Place, Vec<String>)> {
    let mut all: Vec<(&Place, Vec<String>)> = Vec::new();
    for fifo in &host.globals.fifos {
        let Some(file) = fifo.file.as_ref().filter(|file| file.word(1).starts_with('/')) else {
            if let Some(line) = fifo.file.as_ref().or(fifo.reader.as_ref()) {
                let text = "there is no FIFO with an absolute path, so nothing is written";
                notes.mistake(&line.at, format!("{}: {text}", line.key()));
            }
            continue;
        };
        let named = file.words.get(2).map(String::as_str);
        let Some(owner) = host.user.of_script(named, (&file.at, file.key()), notes) else {
            continue;
        };
        let path = format!("--path={}", file.word(1));
        if all.iter().any(|(_, earlier)| earlier[1] == path) {
            notes.not_needed(&file.at, file.key());
            continue;
        }
        let mut argv = vec![FIFO.to_owned(), path, format!("--owner={owner}")];
        if let Some(line) = &fifo.reader {
            argv.extend(reader(line, host, scripts, notes).unwrap_or_default());
        }
        let text = "a hook writes the states to the FIFO, and starts its reader with the first one. \
                    The reader also gets the STOP lines, before which keepalived ended it. There are \
                    no lines about priorities, such as MASTER_RX_LOWER_PRI";
        notes.changed(&file.at, format!("{}: {text}", file.key()));
        all.push((&file.at, argv));
    }
    all
}

/// The arguments with which the hook of a FIFO starts its reader; `None` if that is left out.
fn reader(
    line: &Statement,
    host: &Host,
    scripts: &mut Scripts<'_>,
    notes: &mut Notes,
) -> Option<Vec<String>> {
    let (at, key) = (&line.at, line.key());
    let words = command_words(&line.text).unwrap_or_default();
    let user = host.user.of_script(words.get(2).map(String::as_str), (at, key), notes)?;
    report_group(at, key, words.get(2..).unwrap_or_default(), notes);

    let command = Command::read(words.get(1).map_or("", String::as_str), user, true);
    let command = command.map_err(|why| notes.left_out(at, format!("{key}: {why}"))).ok()?;
    scripts.inspect(&command, Use::Hook, at, host, notes);
    Some([vec![format!("--user={user}")], command.absolute(scripts.machine)].concat())
}

fn mail<'a>(
    host: &'a Host,
    member: &'a Instance,
    notes: &mut Notes,
) -> Option<(&'a Place, Hook<'a>)> {
    let mail = &host.globals.mail;
    let setting = [&member.watched.mail].into_iter().chain(&mail.defaults).flatten().next();
    let (at, _) = setting.filter(|(_, is_on)| *is_on)?;
    if !mail.has_server || mail.to.is_empty() {
        notes.mistake(at, "smtp_alert: keepalived sends nothing without smtp_server and a recipient. Neither does vipd");
        return None;
    }
    let text = "smtp_alert: vipd hands its mails to /usr/sbin/sendmail. If the hosts have none, install \
                one that relays to the smtp_server, such as msmtp-mta";
    notes.changed(at, text);
    let from = mail.from.iter().flat_map(|from| ["-f", from]);
    let argv = [MAIL].into_iter().chain(from).chain(mail.to.iter().map(String::as_str));
    Some((at, Hook::Mail(argv.collect(), !mail.skips_faults)))
}

impl Hook<'_> {
    fn table(&self, machine: &dyn Machine) -> Table {
        let mut table = Table::default();
        match self {
            Self::Fifo(argv, arguments) => {
                "fifo".clone_into(&mut table.label);
                table.set("run", argv.clone());
                table.set("user", "root");
                arguments.put_into(&mut table);
                return table;
            }
            Self::State(command, state) => {
                table.label = format!("{}-{state}", command.program());
                command.put_into(&mut table, machine);
                table.set("on", vec![*state]);
            }
            Self::Notify(command, arguments) => {
                command.program().clone_into(&mut table.label);
                command.put_into(&mut table, machine);
                arguments.put_into(&mut table);
            }
            Self::Mail(argv, with_faults) => {
                "mail".clone_into(&mut table.label);
                table.set("run", argv.clone());
                table.set("user", "root");
                let states = ["active", "backup"].into_iter().chain(with_faults.then_some("fault"));
                table.set("on", states.collect::<Vec<_>>());
                return table;
            }
        }
        table.set("background", true);
        table.set("timeout", TIMEOUT);
        table
    }
}
