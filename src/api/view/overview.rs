//! `vipctl status`: who serves each group, the state of each host, and the problems, on one screen.

use std::cmp::Reverse;
use std::fmt::Write as _;

use jiff::{Timestamp, Zoned};
use vipd_data::event::drain::DrainPhase;
use vipd_data::message::duration::format_duration;
use vipd_data::status::ProxyState;

use vipd_operations::verdict::{
    BgpSession, Group, Host, HostState, Level, Problem, State, Summary, refuses_clients,
};

use super::View;
use super::text::{Row, Tone, cell, clean, table, wrap};

/// How far the text of a group or of a problem is indented.
const INDENT: usize = 9;
/// How many groups the row of a host names.
const MAX_NAMED: usize = 4;

/// How important a line is. If there is not enough room, the least important lines are left out
/// first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LineKind {
    /// An address that is not served, or another error.
    Error,
    Warning,
    /// A healthy host or group.
    Healthy,
    /// The continuation of a text.
    Detail,
    Note,
    Frame,
}

/// Lines with their kind.
#[derive(Default)]
struct Page(Vec<(LineKind, String)>);

impl Page {
    fn line(&mut self, kind: LineKind, line: String) {
        self.0.push((kind, line));
    }

    /// A mark with a text beside it. The first line is the most important.
    fn item(&mut self, kind: LineKind, (mark, tone): (&str, Tone), text: &str, view: &View) {
        let width = view.width.saturating_sub(INDENT).max(40);
        for (n, line) in wrap(&clean(text), width).into_iter().enumerate() {
            let mark = if n == 0 { mark } else { "" };
            let gap = " ".repeat(INDENT.saturating_sub(mark.len()));
            let kind =
                if n == 0 || kind == LineKind::Error { kind } else { kind.max(LineKind::Detail) };
            self.line(kind, format!("{}{gap}{line}", tone.paint(mark, view.color)));
        }
    }

    /// Fits the lines into `height`, and says how many were left out.
    fn fit(self, height: Option<usize>) -> String {
        let Self(mut lines) = self;
        let room = height.unwrap_or(usize::MAX).max(2);
        let mut hidden = 0;
        while lines.len() + usize::from(hidden > 0) > room {
            let worst = lines.iter().map(|(kind, _)| *kind).max();
            let last = lines.iter().rposition(|(kind, _)| Some(*kind) == worst);
            let Some(last) = last else { break };
            lines.remove(last);
            hidden += 1;
        }
        let mut out: String = lines.into_iter().flat_map(|(_, line)| [line, "\n".into()]).collect();
        if hidden > 0 {
            let _ = writeln!(out, "... {hidden} more lines: vipctl status --all");
        }
        out
    }
}

/// Formats the summary of a status.
pub(crate) fn overview(summary: &Summary, view: &View) -> String {
    let mut page = Page::default();
    // The first line shows the state of the whole, which is also the exit status.
    let mut clusters: Vec<_> = std::iter::once(summary).chain(&summary.further).collect();
    clusters.sort_by_key(|cluster| Reverse(cluster.state));
    for (n, cluster) in clusters.into_iter().enumerate() {
        if n > 0 {
            page.line(LineKind::Frame, String::new());
        }
        self::cluster(&mut page, cluster, view);
    }
    page.fit(view.height)
}

fn cluster(page: &mut Page, summary: &Summary, view: &View) {
    if summary.groups.is_empty() && summary.problems.is_empty() {
        page.line(LineKind::Healthy, "The file has no groups.".to_owned());
    }
    let mut groups: Vec<_> = summary.groups.iter().collect();
    groups.sort_by_key(|group| Reverse(group.state));
    for group in groups {
        let (kind, tone) = match group.state {
            State::Ok => (LineKind::Healthy, Tone::Good),
            State::Warning => (LineKind::Warning, Tone::Warn),
            State::NotServed => (LineKind::Error, Tone::Bad),
        };
        page.item(kind, (group.state.word(), tone), &group_text(group, view), view);
    }
    if !summary.hosts.is_empty() {
        page.line(LineKind::Frame, String::new());
        hosts(page, summary, view);
    }
    if !summary.bgp.is_empty() {
        page.line(LineKind::Frame, String::new());
    }
    for BgpSession { router, established, since, announced } in &summary.bgp {
        let (state, tone) =
            if *established { ("established", Tone::Good) } else { ("down", Tone::Bad) };
        let (node, since) = (&summary.node, clock(*since, &view.now));
        let text =
            format!("{router}: {state} since {since}; {node} announces {announced} address(es)");
        page.item(LineKind::Healthy, ("BGP", tone), &text, view);
    }
    let shown = |p: &&Problem| p.severity >= Level::Info;
    if summary.problems.iter().any(|p| shown(&p)) {
        page.line(LineKind::Frame, String::new());
    }
    for problem in summary.problems.iter().filter(shown) {
        let (kind, mark) = match problem.severity {
            Level::Error => (LineKind::Error, ("ERROR", Tone::Bad)),
            Level::Warn => (LineKind::Warning, ("WARNING", Tone::Warn)),
            Level::Info | Level::Debug => (LineKind::Note, ("note", Tone::Dim)),
        };
        page.item(kind, mark, &problem_text(problem, view), view);
    }
    page.line(LineKind::Frame, String::new());
    let first = summary.problems.iter().find(|p| shown(p));
    let more =
        first.map_or_else(String::new, |p| format!("What to do: vipctl explain {}. ", p.name));
    let now = view.now.strftime("%H:%M:%S");
    let text = format!("Seen from {} at {now}. {more}Details: vipctl status --all", summary.node);
    for line in wrap(&clean(&text), view.width.max(40)) {
        page.line(LineKind::Frame, Tone::Dim.paint(&line, view.color));
    }
}

/// Who serves a group, and whether it is safe against another failure.
fn group_text(group: &Group, view: &View) -> String {
    let mut text = group.verdict.clone();
    if group.state == State::NotServed || !group.unanswered.is_empty() {
        return text;
    }

    text.extend(group.since.map(|at| format!(" (since {})", clock(at, &view.now))));
    if !group.outlook.is_empty() {
        text.extend([". ", &group.outlook]);
    }
    text + "."
}

fn hosts(page: &mut Page, summary: &Summary, view: &View) {
    let several = summary.groups.len() > 1;
    let any_proxy = summary.hosts.iter().any(|h| h.proxy.is_some());
    let any_check = summary.hosts.iter().any(|h| h.checks > 0);
    let any_file = summary.hosts.iter().any(|h| h.same_file.is_some());
    let any_version = summary.hosts.iter().any(|h| h.version.is_some());
    let row = |host: &Host| {
        let (mut words, tone) = state_text(host, several, view);
        let mut drains = summary.groups.iter().filter_map(|group| group.drain.as_ref());
        if drains.any(|drain| drain.node == host.name && drain.phase == DrainPhase::Draining) {
            words.push_str(", draining");
        }
        let mut cells = vec![cell(&host.name, Tone::Head), cell(words, tone)];
        if any_proxy {
            cells.push(proxy_cell(host));
        }
        if any_check {
            let tone = if host.checks_passing < host.checks { Tone::Bad } else { Tone::Plain };
            let text = format!("{} of {}", host.checks_passing, host.checks);
            cells.push(if host.checks == 0 { cell("-", Tone::Dim) } else { cell(text, tone) });
        }
        if any_file {
            cells.push(match host.same_file {
                Some(true) => cell("same", Tone::Plain),
                Some(false) => cell("DIFFERS", Tone::Bad),
                None => cell("-", Tone::Dim),
            });
        }
        if any_version {
            cells.push(version_cell(host));
        }
        Row { cells, ..Row::default() }
    };
    let mut heads = vec!["HOST", "STATE"];
    heads.extend(any_proxy.then_some("PROXY"));
    heads.extend(any_check.then_some("CHECKS"));
    heads.extend(any_file.then_some("FILE"));
    heads.extend(any_version.then_some("VERSION"));
    let rows: Vec<Row> = summary.hosts.iter().map(row).collect();
    let text = table(&heads, &rows, view.width, view.color);
    let kinds =
        std::iter::once(LineKind::Frame).chain(summary.hosts.iter().map(|h| match h.state {
            HostState::Serves
            | HostState::Ready
            | HostState::Recovering
            | HostState::Votes
            | HostState::Unknown => LineKind::Healthy,
            HostState::Unfit
            | HostState::NotReady
            | HostState::Standby
            | HostState::Banned
            | HostState::Maintenance
            | HostState::Silent
            | HostState::Refused
            | HostState::Stopped
            | HostState::Booting
            | HostState::Off => LineKind::Warning,
        }));
    for (kind, line) in kinds.zip(text.lines()) {
        page.line(kind, line.to_owned());
    }
}

fn state_text(host: &Host, several: bool, view: &View) -> (String, Tone) {
    let next = if host.next_for.is_empty() {
        String::new()
    } else if several {
        format!(", next for {}", group_list(&host.next_for))
    } else {
        ", next".to_owned()
    };
    match host.state {
        HostState::Serves if !several && host.proxy.as_ref().is_some_and(refuses_clients) => {
            ("has the address".to_owned(), Tone::Bad)
        }
        HostState::Serves if several => {
            (format!("serves {}{next}", group_list(&host.serves)), Tone::Good)
        }
        HostState::Serves => ("serves".to_owned(), Tone::Good),
        HostState::Ready => (format!("ready{next}"), Tone::Plain),
        HostState::Unfit => ("UNHEALTHY".to_owned(), Tone::Bad),
        HostState::Recovering => (format!("recovering{next}"), Tone::Plain),
        HostState::NotReady => ("not ready".to_owned(), Tone::Warn),
        HostState::Standby => ("in standby".to_owned(), Tone::Warn),
        HostState::Banned => ("banned".to_owned(), Tone::Warn),
        HostState::Maintenance => ("in maintenance".to_owned(), Tone::Warn),
        HostState::Silent => {
            let ago = host.heard.map(|at| view.now.timestamp().duration_since(at).unsigned_abs());
            let text = ago.map_or_else(
                || "NO ANSWER yet".to_owned(),
                |ago| format!("NO ANSWER for {}", format_duration(ago)),
            );
            (text, Tone::Bad)
        }
        HostState::Refused => ("REFUSED".to_owned(), Tone::Bad),
        HostState::Stopped => ("vipd is stopped".to_owned(), Tone::Warn),
        HostState::Off => ("switched off".to_owned(), Tone::Warn),
        HostState::Booting => ("booting".to_owned(), Tone::Warn),
        HostState::Votes => ("witness".to_owned(), Tone::Plain),
        HostState::Unknown => ("unknown".to_owned(), Tone::Dim),
    }
}

/// The names of some groups, or their number. The line of each group says who serves it.
fn group_list(names: &[String]) -> String {
    if names.len() > MAX_NAMED { format!("{} groups", names.len()) } else { names.join(", ") }
}

fn version_cell(host: &Host) -> super::text::Cell {
    match (&host.version, &host.commit) {
        (Some(version), Some(commit)) => cell(format!("{version} ({commit})"), Tone::Plain),
        (Some(version), None) => cell(version, Tone::Plain),
        (None, _) => cell("-", Tone::Dim),
    }
}

fn proxy_cell(host: &Host) -> super::text::Cell {
    let Some(state) = &host.proxy else { return cell("-", Tone::Dim) };
    let tone = match state.known() {
        Some(ProxyState::Running | ProxyState::Stopped) => Tone::Plain,
        Some(ProxyState::Failed | ProxyState::Stuck) => Tone::Bad,
        _ => Tone::Warn,
    };
    match host.proxy_failures {
        0 => cell(state.as_str(), tone),
        n if *state == ProxyState::Failed => cell(format!("failed {n}x"), tone),
        n => cell(format!("{state}, failed {n}x"), tone.at_least_warn()),
    }
}

/// A problem as one paragraph.
fn problem_text(problem: &Problem, view: &View) -> String {
    let groups = match problem.groups.as_slice() {
        [] => String::new(),
        [group] => format!("{group}: "),
        [first, second] => format!("{first}, {second}: "),
        [first, rest @ ..] => format!("{first} and {} more groups: ", rest.len()),
    };
    let since = clock(problem.since, &view.now);
    format!("{groups}{} ({}, since {since})", problem.text, problem.name)
}

/// The time of day, with the date if it is not today.
fn clock(at: Timestamp, now: &Zoned) -> String {
    let at = at.to_zoned(now.time_zone().clone());
    let form = if at.date() == now.date() { "%H:%M:%S" } else { "%b %d %H:%M" };
    at.strftime(form).to_string()
}

#[cfg(test)]
#[path = "overview_tests.rs"]
mod tests;
