//! `vipctl status --all`: everything that the node knows, most important first.

use std::time::Duration;

use vipd_data::event::reach::BgpStatus;
use vipd_data::message::duration::format_duration;
use vipd_data::status::{
    Condition, GroupStatus, PeerKind, PeerStatus, Severity, Status, WatchdogStatus,
};

use super::View;
use super::checks::checks;
use super::client_probe::client_probes;
use super::connections::connections;
use super::decisions::decisions;
use super::fencing::fencing;
use super::groups::{details, groups};
use super::peer_health::peer_failures;
use super::text::{Row, Tone, cell, clean, indented, table};
use super::time::Clocks;
use super::voting::voting;
use crate::cli::MANUAL;

/// The whole node, or one group of it in detail; `None` if it has no such group. For a witness, all
/// of its clusters.
pub(crate) fn status(status: &Status, group: Option<&str>, view: &View) -> Option<String> {
    let all = std::iter::once(status).chain(&status.further);
    let clusters: Vec<_> = all.filter_map(|s| cluster(s, group, view)).collect();
    Some(clusters.join("\n")).filter(|text| !text.is_empty())
}

fn cluster(status: &Status, group: Option<&str>, view: &View) -> Option<String> {
    let clocks = Clocks { boot: status.now, wall: view.now.clone() };
    let shown: Vec<&GroupStatus> =
        status.groups.iter().filter(|g| group.is_none_or(|name| g.name == name)).collect();
    if group.is_some() && shown.is_empty() {
        return None;
    }
    let mut out = header(status, view, &clocks);
    out.push('\n');
    if shown.is_empty() {
        out.push_str("The file has no groups.\n");
    } else {
        out.push_str(&groups(&shown, &status.node, view, &clocks));
    }
    for section in [
        peer_failures(&shown, view, &clocks),
        checks(&shown, view, &clocks),
        client_probes(&shown, view),
        bgp_sessions(&status.bgp, view, &clocks),
        connections(&status.connections, &shown, view),
    ] {
        if !section.is_empty() {
            out.push('\n');
            out.push_str(&section);
        }
    }
    if group.is_some() {
        out.push('\n');
        for line in shown.iter().flat_map(|g| details(g, &clocks)) {
            out.push_str(&indented(&line, Tone::Plain, 0, view.width, view.color));
        }
    } else if !status.peers.is_empty() {
        out.push('\n');
        out.push_str(&peers(&status.peers, view, &clocks));
    }
    if status.voting.is_some() {
        out.push('\n');
        out.push_str(&voting(status, &shown, view, &clocks));
    }
    let decisions = decisions(&status.decisions, view, &clocks);
    if !decisions.is_empty() {
        out.push('\n');
        out.push_str(&decisions);
    }
    let fences = fencing(&status.fencing, view, &clocks);
    if group.is_none() && !fences.is_empty() {
        out.push('\n');
        out.push_str(&fences);
    }
    if let Some(watchdog) = status.watchdog.as_ref().filter(|_| group.is_none()) {
        out.push_str(&self::watchdog(watchdog, view, &clocks));
    }
    out.push('\n');
    out.push_str(&conditions(status, &shown, view, &clocks));
    out.push_str(&drops(&status.dropped));
    Some(out)
}

fn bgp_sessions(sessions: &[BgpStatus], view: &View, clocks: &Clocks) -> String {
    let row = |session: &BgpStatus| {
        let families: Vec<_> = session.families.iter().map(ToString::to_string).collect();
        let cells = vec![
            cell(session.router.ip().to_string(), Tone::Head),
            cell(session.asn.to_string(), Tone::Plain),
            if session.established {
                cell("established", Tone::Good)
            } else {
                cell("down", Tone::Bad)
            },
            cell(clocks.since(session.since), Tone::Plain),
            cell(families.join(", "), Tone::Plain),
            cell(session.announced.to_string(), Tone::Plain),
        ];
        Row { cells, prose: None, below: Vec::new() }
    };
    let rows: Vec<Row> = sessions.iter().map(row).collect();
    let head = ["BGP ROUTER", "AS", "SESSION", "SINCE", "CARRIES", "ANNOUNCED"];
    if rows.is_empty() { String::new() } else { table(&head, &rows, view.width, view.color) }
}

fn header(status: &Status, view: &View, clocks: &Clocks) -> String {
    let bold = |text: &str| Tone::Head.paint(&clean(text), view.color);
    format!(
        "cluster {}, node {}, up {}, {}\n",
        bold(&status.cluster),
        bold(&status.node),
        format_duration(clocks.boot.since(status.started)),
        view.now.strftime("%Y-%m-%d %H:%M:%S %Z"),
    )
}

fn watchdog(watchdog: &WatchdogStatus, view: &View, clocks: &Clocks) -> String {
    let WatchdogStatus { device, identity, .. } = watchdog;
    let (text, tone) = if let Some(by) = watchdog.resets_by {
        let left = format_duration(by.since(clocks.boot));
        (format!("the watchdog {device} ({identity}) RESETS THIS HOST within {left}"), Tone::Bad)
    } else {
        let after = format_duration(Duration::from_micros(watchdog.timeout_us));
        let always = if watchdog.nowayout {
            ", even while vipd is stopped: it cannot be disarmed"
        } else {
            ""
        };
        let text = format!(
            "the watchdog {device} ({identity}) resets this host after {after} without a \
             keepalive{always}"
        );
        (text, Tone::Dim)
    };
    indented(&text, tone, 0, view.width, view.color)
}

fn peers(peers: &[PeerStatus], view: &View, clocks: &Clocks) -> String {
    let row = |peer: &PeerStatus| {
        let kind = match peer.kind {
            PeerKind::Node => "node",
            PeerKind::Router => "router",
        };
        let since = peer.since.map_or_else(String::new, |t| {
            format!(", for {}", format_duration(clocks.boot.since(t)))
        });
        let reachable = match peer.reachable {
            Some(true) => cell(format!("yes{since}"), Tone::Plain),
            Some(false) => cell(format!("NO{since}"), Tone::Bad),
            None => cell("-", Tone::Dim),
        };
        let advert = match peer.last_advert {
            Some(at) => cell(clocks.ago(at), Tone::Plain),
            None => cell("never", Tone::Dim),
        };
        let address = cell(peer.address.to_string(), Tone::Plain);
        let cells = vec![
            cell(&peer.name, Tone::Plain),
            address,
            cell(kind, Tone::Plain),
            reachable,
            advert,
        ];
        Row { cells, ..Row::default() }
    };
    let rows: Vec<Row> = peers.iter().map(row).collect();
    table(&["PEER", "ADDRESS", "KIND", "REACHABLE", "LAST ADVERT"], &rows, view.width, view.color)
}

/// What is wrong, the most severe first, each with its section of the manual.
fn conditions(status: &Status, shown: &[&GroupStatus], view: &View, clocks: &Clocks) -> String {
    let node = status.conditions.iter().map(|c| (None, c));
    let groups = shown.iter().flat_map(|g| g.conditions.iter().map(|c| (Some(&*g.name), c)));
    let mut all: Vec<(Option<&str>, &Condition)> = node.chain(groups).collect();
    if all.is_empty() {
        let text = "No problems are known.";
        return format!("{}\n", Tone::Good.paint(text, view.color));
    }
    all.sort_by_key(|(_, c)| std::cmp::Reverse(c.severity));
    all.iter().map(|(group, c)| condition(*group, c, view, clocks)).collect()
}

fn condition(group: Option<&str>, c: &Condition, view: &View, clocks: &Clocks) -> String {
    let (mark, tone) = match c.severity {
        Severity::Error => ("!! ERROR", Tone::Bad),
        Severity::Warn => ("!  warning", Tone::Warn),
        Severity::Info | Severity::Debug => ("-  note", Tone::Plain),
    };
    let of = group.map_or_else(String::new, |g| format!(" {}:", clean(g)));
    let name = clean(c.name.as_str());
    let mut out =
        format!("{}{of} {name} since {}\n", tone.paint(mark, view.color), clocks.since(c.since));
    out.push_str(&indented(&c.text, Tone::Plain, 3, view.width, view.color));
    out.push_str(&indented(
        &format!("what to do: {MANUAL}/conditions.md#{name}"),
        Tone::Dim,
        3,
        view.width,
        view.color,
    ));
    out
}

fn drops(dropped: &[(String, u64)]) -> String {
    let counted: Vec<_> = dropped
        .iter()
        .filter(|(_, n)| *n > 0)
        .map(|(why, n)| format!("{} {n}", clean(why)))
        .collect();
    if counted.is_empty() {
        return String::new();
    }
    format!("\npackets dropped: {}\n", counted.join(", "))
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
