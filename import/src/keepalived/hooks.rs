//! Converts notify scripts and `smtp_alert` into hooks.

use std::collections::BTreeMap;

use crate::Machine;
use crate::notes::{Notes, Place};
use crate::plan::{Names, Plan, Table};

use super::checks::Uses;
use super::command::Command;
use super::host::Host;
use super::instance::Instance;
use super::merge::Group;

/// The script of the package that hands an event to `sendmail`.
const MAIL: &str = "/usr/lib/vipd/mail";
/// keepalived has no limit. A script may have to promote a database.
const TIMEOUT: &str = "10m";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Hook<'a> {
    /// For one state, without further arguments.
    State(&'a Command, &'static str),
    /// For every state: the style, and the name that it receives if that is not the group's.
    Notify(&'a Command, &'static str, Option<&'a str>),
    /// The command, and whether it is called for faults.
    Mail(Vec<&'a str>, bool),
}

pub(super) fn add(
    plan: &mut Plan,
    hosts: &[Host],
    groups: &[Group<'_>],
    machine: &dyn Machine,
    notes: &mut Notes,
) {
    let mut all = BTreeMap::<Hook<'_>, Uses<'_>>::new();
    for group in groups {
        for (host, member) in group.on_nodes(hosts) {
            for script in &member.watched.scripts {
                let name = script.of_sync.as_deref().unwrap_or(&member.name);
                let style =
                    if script.of_sync.is_some() { "keepalived-group" } else { "keepalived" };
                let hook = match script.on {
                    Some(state) => Hook::State(&script.command, state),
                    None => Hook::Notify(
                        &script.command,
                        style,
                        Some(name).filter(|n| *n != group.name),
                    ),
                };
                if all.entry(hook).or_default().add(&script.at, group, host) {
                    script.command.inspect(&script.at, host, machine, notes);
                }
            }
            if let Some((at, hook)) = mail(host, member, notes) {
                all.entry(hook).or_default().add(at, group, host);
            }
        }
    }
    let mut names = Names::default();
    // keepalived calls the script of a state before the general one.
    for (hook, uses) in &all {
        let tables = uses.tables(&hook.table(machine), (hosts, groups.len()), &mut names);
        plan.tables.extend(tables.into_iter().map(|table| ("[[hook]]", table)));
    }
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
            Self::State(command, state) => {
                table.label = format!("{}-{state}", command.program());
                command.put_into(&mut table, machine);
                table.set("on", vec![*state]);
            }
            Self::Notify(command, style, name) => {
                command.program().clone_into(&mut table.label);
                command.put_into(&mut table, machine);
                table.set("style", *style);
                table.set_some("instance-name", *name);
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
        table.set("timeout", TIMEOUT);
        table
    }
}
