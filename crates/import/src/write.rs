//! Turns a plan into a `vipd.toml` that is valid: what vipd would refuse is left out and reported.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use toml::Value;
use vipd_formats::config::{self, Config, Diagnostic, ProxyKind, Severity, Span};

use super::notes::{Notes, Place};
use super::plan::{Content, Plan, Table, quoted};
use super::{Import, ImportError, lease};

/// How often parts are left out. Each time can make another part invalid, such as a group without
/// addresses.
const ROUNDS: usize = 5;
/// The units that vipd may manage without a further line.
const PACKAGED_LIST: &str = include_str!("../../../systemd/vipd.allowed");

/// A table of the plan, or an entry of one of its lists, by their positions.
pub(super) type Part = (usize, Option<(usize, usize)>);

pub(super) fn finish(mut plan: Plan, mut notes: Notes) -> Result<Import, ImportError> {
    let first = plan.tables.first().map(|(_, table)| table.at.clone()).unwrap_or_default();
    let whole = Place { line: 0, ..first };
    for _ in 0..ROUNDS {
        if !plan.tables.iter().any(|(header, _)| *header == "[[group]]") {
            return Err(notes.fail(&whole, "there is no virtual address that vipd could hold"));
        }
        let (toml, parts) = render(&plan);
        let mistakes = match config::parse(&toml) {
            Ok((config, _)) => {
                add_lists(&mut plan, &config);
                let named = config.secret_files();
                plan.files.retain(|file| {
                    matches!(file.content, Content::ToInstall(_))
                        || named.contains(&Path::new(&file.path))
                });
                share_passwords(&mut plan);
                if plan.awaits_lease {
                    lease::report(&config, &whole, &mut notes);
                }
                let Plan { files, host_files, steps, .. } = plan;
                return Ok(Import { toml, files, host_files, steps, report: notes.finish() });
            }
            Err(mistakes) => mistakes,
        };
        let errors = mistakes.iter().filter(|mistake| mistake.severity == Severity::Error);
        let refused = errors.map(|error| Some((part_at(&parts, error.span.start)?, cause(error))));
        let Some(refused) = refused.collect() else { break };
        leave_out(&mut plan, refused, &mut notes)?;
    }
    let mistakes = config::parse(&render(&plan).0).err().unwrap_or_default();
    let error = mistakes.iter().find(|mistake| mistake.severity == Severity::Error);
    let why = error.map_or_else(|| "too much is left out".to_owned(), cause);
    Err(notes.fail(&whole, format!("vipd would refuse the result: {why}")))
}

fn cause(error: &Diagnostic) -> String {
    let Diagnostic { message, label, .. } = error;
    if label.is_empty() { message.clone() } else { format!("{message} ({label})") }
}

/// The innermost part at an offset. `parts` are in the order of their beginnings.
fn part_at(parts: &[(Span, Part)], offset: usize) -> Option<Part> {
    let (span, part) = parts[..parts.partition_point(|(span, _)| span.start <= offset)].last()?;
    Some(if span.contains(&offset) { *part } else { (part.0, None) })
}

fn leave_out(
    plan: &mut Plan,
    refused: BTreeMap<Part, String>,
    notes: &mut Notes,
) -> Result<(), ImportError> {
    // From the end, so that the positions stay valid.
    for ((table, entry), why) in refused.into_iter().rev() {
        let gone = match (entry, &mut plan.tables[table]) {
            // vipd names only the first entry beyond the limit of a list.
            (Some((list, entry)), (_, table)) if why.starts_with("too many of") => {
                table.lists[list].1.split_off(entry)
            }
            (Some((list, entry)), (_, table)) => vec![table.lists[list].1.remove(entry)],
            (None, ("[cluster]" | "[[node]]", Table { at, label, .. })) => {
                return Err(notes.fail(at, format!("{label}: {why}")));
            }
            (None, _) => vec![plan.tables.remove(table).1],
        };
        for Table { at, label, .. } in gone {
            notes.block_left_out(
                &at,
                format!("{label}: left out, because vipd would refuse it: {why}"),
            );
        }
    }
    let groups = plan.tables.iter().filter(|(header, _)| *header == "[[group]]");
    let groups: BTreeSet<_> =
        groups.filter_map(|(_, g)| g.text("name").map(String::from)).collect();
    plan.tables.retain_mut(|(_, table)| {
        let named = table.keys.iter_mut().find(|(key, _)| key == "groups");
        let Some((_, Value::Array(named))) = named else { return true };
        named.retain(|name| name.as_str().is_some_and(|name| groups.contains(name)));
        !named.is_empty()
    });
    Ok(())
}

/// Adds the lines that each node needs in root's list.
fn add_lists(plan: &mut Plan, config: &Config) {
    let units = config.groups.iter().filter_map(|group| match &group.proxy.as_ref()?.what {
        ProxyKind::Unit(unit) => Some(format!("unit {unit}")),
        ProxyKind::Command { .. } => None,
    });
    let units: Vec<_> = units.filter(|line| !PACKAGED_LIST.lines().any(|l| l == line)).collect();
    for (me, node) in config.nodes.iter().enumerate() {
        let scripts = config.on_node(me).scripts_with_user();
        let lines = units.iter().cloned().chain(scripts.iter().map(ToString::to_string));
        let lines = lines.collect::<Vec<_>>().join("\n");
        if lines.is_empty() {
            continue;
        }
        let name = &node.name;
        let text = format!("# What vipd may have done as root on {name}.\n{lines}\n");
        let path = plan.add_file(&format!("allowed.{name}"), Content::ToInstall(text.into()));
        let file = quoted(&path);
        plan.add_step(
            format!("On {name}, read {path}, and allow vipd what it lists"),
            &[&format!("cat {file} >>/etc/vipd/allowed")],
        );
    }
}

/// A copy on another host belongs to root. Unlike the key, vipd cannot read a password then.
fn share_passwords(plan: &mut Plan) {
    let passwords = plan.files.iter().filter(|file| matches!(file.content, Content::Password(_)));
    let paths = passwords.map(|file| quoted(&file.path)).collect::<Vec<_>>().join(" ");
    if !paths.is_empty() {
        plan.add_step(
            "On every host that gets a copy of the passwords, let vipd read them".to_owned(),
            &[&format!("chown root:vipd {paths}"), &format!("chmod 640 {paths}")],
        );
        plan.steps.rotate_right(1);
    }
}

pub(super) fn render(plan: &Plan) -> (String, Vec<(Span, Part)>) {
    let comment = plan.comment.replace(char::is_control, " ");
    let mut out =
        format!("# {comment} All hosts have the same file. `vipctl check` explains it.\n");
    let mut parts = Vec::new();
    for (ix, (header, table)) in plan.tables.iter().enumerate() {
        parts.push((out.len()..out.len(), (ix, None)));
        let _ = writeln!(out, "\n{}{header}", table.comment);
        for (key, value) in &table.keys {
            let _ = writeln!(out, "{} = {}", name(key), inline(value));
        }
        for (list, (key, entries)) in table.lists.iter().enumerate() {
            if entries.is_empty() {
                continue;
            }
            let _ = writeln!(out, "{key} = [");
            for (nth, entry) in entries.iter().enumerate() {
                let start = out.len();
                let text = match entry.keys.as_slice() {
                    [(_, address)] if *key == "addresses" => inline(address),
                    keys => braces(keys.iter().map(|(key, value)| (key, value))),
                };
                let _ = writeln!(out, "  {text},");
                parts.push((start..out.len(), (ix, Some((list, nth)))));
            }
            out.push_str("]\n");
        }
        out.push_str(table.last_line);
    }
    (out, parts)
}

fn name(key: &str) -> String {
    let is_bare = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    if is_bare && !key.is_empty() { key.to_owned() } else { inline(&key.into()) }
}

/// Formats a value in one line.
fn inline(value: &Value) -> String {
    if let Some(table) = value.as_table() {
        braces(table.iter())
    } else if let Some(all) = value.as_array() {
        format!("[{}]", all.iter().map(inline).collect::<Vec<_>>().join(", "))
    } else if let Some(text) = value.as_str() {
        // A string of JSON is one of TOML, except for this character.
        serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
    } else {
        value.to_string()
    }
}

fn braces<'a>(keys: impl Iterator<Item = (&'a String, &'a Value)>) -> String {
    let keys: Vec<_> =
        keys.map(|(key, value)| format!("{} = {}", name(key), inline(value))).collect();
    format!("{{ {} }}", keys.join(", "))
}
