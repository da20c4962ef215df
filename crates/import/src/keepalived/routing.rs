//! Converts the lines of `virtual_routes` and `virtual_rules`.

use std::net::IpAddr;

use vipd_formats::config::Net;
use vipd_formats::types::Family;

use crate::Machine;
use crate::plan::Table;

use super::host::Context;
use super::syntax::Statement;

const MAIN_TABLE: u32 = 254;

pub(super) fn route(line: &Statement, context: &mut Context<'_>) -> Option<Table> {
    let route = read_route(line, context.machine);
    let report = |why| context.notes.left_out(&line.at, format!("the route {}: {why}", line.text));
    route.map_err(report).ok()
}

pub(super) fn rule(line: &Statement, context: &mut Context<'_>) -> Option<Table> {
    let rule = read_rule(line, context.machine, &mut context.rule_priorities);
    let report = |why| context.notes.left_out(&line.at, format!("the rule {}: {why}", line.text));
    rule.map_err(report).ok()
}

fn read_route(line: &Statement, machine: &dyn Machine) -> Result<Table, String> {
    let mut route = Table::new(&line.at, format!("the route {}", line.text));
    route.set("to", "default");
    let mut is_v6 = line.words.iter().any(|word| word.contains(':') || word.ends_with("inet6"));
    let mut words = line.words.iter().map(String::as_str).filter(|word| !word.starts_with("inet"));
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("`{word}` has no value"));
        match word {
            "to" | "unicast" | "add" | "append" | "prepend" | "no_track" | "default" | "any"
            | "all" => {}
            // vipd chooses the scope as `ip route` does, and marks its routes itself.
            "scope" | "protocol" | "proto" => drop(value()?),
            "blackhole" | "unreachable" | "prohibit" => route.set("type", word),
            "via" | "gw" => route.set_some("via", Some(value()?).filter(|via| *via != "0.0.0.0")),
            "src" => route.set("source", value()?.split('/').next().unwrap_or_default()),
            "dev" | "oif" => route.set("interface", value()?),
            "onlink" => route.set("onlink", true),
            "table" => route.set("table", table(value()?, machine)?),
            "metric" | "priority" | "preference" => route.set("metric", number(value()?)?),
            "default6" => is_v6 = true,
            other => route.set("to", network(other)?.to_string()),
        }
    }
    if route.text("to") == Some("default") && route.get("via").is_none() {
        route.set("to", if is_v6 { "::/0" } else { "0.0.0.0/0" });
    }
    if route.get("type").is_some() {
        route.keys.retain(|(key, _)| key != "interface");
    }
    Ok(route)
}

fn read_rule(
    line: &Statement,
    machine: &dyn Machine,
    next: &mut [u32; 2],
) -> Result<Table, String> {
    let mut rule = Table::new(&line.at, format!("the rule {}", line.text));
    rule.set("priority", 0);
    let mut words = line.words.iter().map(String::as_str).filter(|word| !word.starts_with("inet"));
    let mut target = MAIN_TABLE;
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("`{word}` has no value"));
        match word {
            "no_track" | "unicast" => {}
            "protocol" => drop(value()?),
            "from" | "to" => match value()? {
                "all" | "any" | "default" | "default6" | "0.0.0.0/0" | "::/0" => {}
                other => rule.set(word, network(other)?.to_string()),
            },
            "iif" | "dev" => rule.set("interface", value()?),
            "fwmark" => rule.set("fwmark", number(value()?)?),
            "priority" | "preference" | "order" | "pref" => rule.set("priority", number(value()?)?),
            "table" | "lookup" => target = table(value()?, machine)?,
            other => return Err(unsupported(other)),
        }
    }
    rule.set("table", target);
    if rule.get("priority") == Some(&0.into()) {
        // keepalived counts down, for each family.
        let next = &mut next[usize::from(line.text.contains(':'))];
        rule.set("priority", *next);
        *next = next.saturating_sub(1);
    }
    Ok(rule)
}

fn unsupported(option: &str) -> String {
    format!("vipd does not support `{option}`. Let a hook add and delete it")
}

fn network(word: &str) -> Result<Net, String> {
    let (ip, prefix) = word.split_once('/').map_or((word, None), |(ip, p)| (ip, Some(p)));
    let ip: IpAddr = ip.parse().map_err(|_| unsupported(word))?;
    let prefix = prefix.map_or(Ok(Family::of(ip).bits()), str::parse);
    Ok(Net::of(ip, prefix.map_err(|_| format!("{word} is no network"))?))
}

fn number(word: &str) -> Result<u32, String> {
    let number = word.strip_prefix("0x").map_or(word.parse(), |hex| u32::from_str_radix(hex, 16));
    number.map_err(|_| format!("vipd needs a plain number instead of {word}"))
}

/// The number of a routing table, which may have a name.
fn table(word: &str, machine: &dyn Machine) -> Result<u32, String> {
    number(word).or_else(|_| {
        let more = machine.list("/etc/iproute2/rt_tables.d/*.conf").unwrap_or_default();
        let files = std::iter::once("/etc/iproute2/rt_tables".to_owned()).chain(more);
        let mut names = String::from("253 default\n254 main\n255 local\n");
        for bytes in files.filter_map(|file| machine.read(&file).ok()) {
            names.extend([&*String::from_utf8_lossy(&bytes), "\n"]);
        }
        let mut lines = names.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let found = lines
            .find_map(|line| number(line.first().filter(|_| line.get(1) == Some(&word))?).ok());
        found.ok_or_else(|| format!("this host has no table {word}. Write its number"))
    })
}
