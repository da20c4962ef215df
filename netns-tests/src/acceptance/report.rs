//! The result as a page with tables, and a picture.

use std::fmt::Write as _;
use std::time::Duration;

use super::run::Manager;
use super::step::Step;

/// A time. If it is not over, it lasted until the fault was repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) length: Duration,
    pub(super) is_over: bool,
}

/// Clients ask every 50 ms, so a shorter time is no outage.
const NOTICEABLE: Duration = Duration::from_millis(150);

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let length = self.length.as_secs_f64();
        match self {
            _ if self.length < NOTICEABLE => f.write_str("-"),
            Self { is_over: false, .. } => write!(f, "**> {length:.0} s**"),
            _ => write!(f, "{length:.2} s"),
        }
    }
}

/// What the clients noticed of one event.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    pub(super) write: Span,
    pub(super) read: Span,
    pub(super) stuck: Span,
    pub(super) lock: Span,
    /// The time without a write that the repair caused.
    pub(super) repair: Span,
    pub(super) cuts: usize,
    /// How long two load balancers answered at once.
    pub(super) two_hosts: Duration,
}

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) manager: Manager,
    pub(super) step: Step,
    pub(super) database_off: bool,
    pub(super) measured: Measured,
}

impl Row {
    /// The heading of the table that has this row.
    fn series(&self) -> &'static str {
        let is_work = Step::WORK.contains(&self.step);
        if is_work && self.database_off {
            "the same work while a database host is off"
        } else if is_work {
            "work of an operator"
        } else if self.database_off {
            "the primary is lost, then the same faults while it is off"
        } else {
            "faults of the holder"
        }
    }
}

impl std::fmt::Display for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Measured { write, read, stuck, lock, repair, cuts, two_hosts } = self.measured;
        let name = self.step.name();
        write!(f, "| {name} | {write} | {read} | {stuck} | {lock} | {repair} | {cuts} | ")?;
        if two_hosts.is_zero() {
            f.write_str("0 |")
        } else {
            write!(f, "**{:.3} s** |", two_hosts.as_secs_f64())
        }
    }
}

/// The result of the run.
#[derive(Clone, Debug)]
pub struct Report {
    pub(super) rows: Vec<Row>,
    /// The number of confirmed writes.
    pub written: usize,
    /// How many of them are not in the database.
    pub lost: usize,
}

const EXPLANATION: &str = "\
- **write**, **read**: the longest time without a successful request of a client that opens a new connection for each
- **stuck**: how long a client without a time limit still waited for an answer that could no longer come
- **lock**: the longest time in which a client did not have its lock and could not get it again
- **repair**: the longest time without a write while the event was undone, for example when the host returned
- **cut**: how many of 13 open connections ended. These clients never close theirs, so a planned move cuts them, too, once they
  have had the 30 s of `graceful` to finish
- **two hosts**: how long two load balancers answered for the address at once
- Clients ask every 50 ms, and a gap includes that pause and the login. The open connections are a second old at least:
  vipd [does not know](../docs/guides/connections.md) those of the last half second before a loss
- `-`: shorter than 0.15 s; `> N s`: it did not end before the fault was repaired
";

impl Report {
    /// The page. `machine` says where the run took place, and `picture` is the path of the picture.
    pub fn page(&self, machine: &str, picture: &str) -> String {
        let mut page = format!(
            "# Acceptance run\n\n`make acceptance` wrote this page. It builds the cluster of \
             [the example](../conf/reference/README.md) on one machine.\nvipd has the lease of 3 s \
             that `vipctl init` writes, and keepalived its default interval, unless a heading says otherwise.\n\
             Then load balancers fail, and an \
             operator works on them, while clients write and read through the address.\n\n\
             {machine}\n\nConfirmed writes: {}. Lost: **{}**.\n\n{}\n![Time without a write after \
             each fault]({picture})\n\n{EXPLANATION}",
            self.written,
            self.lost,
            self.table_of_targets()
        );
        let mut part = None;
        for row in &self.rows {
            let what = row.series();
            if part != Some((row.manager, what)) {
                part = Some((row.manager, what));
                let _ = write!(
                    page,
                    "\n## {}: {what}\n\n| event | write | read | stuck | lock | repair | cut | \
                     two hosts |\n|---|---|---|---|---|---|---|---|\n",
                    row.manager.name()
                );
            }
            let _ = writeln!(page, "{row}");
        }
        page
    }

    /// Bars for the time without a write after each fault.
    pub fn picture(&self) -> String {
        const WIDTH: f64 = 420.0;
        const FULL: f64 = 12.0;
        let faults: Vec<_> = self.rows.iter().filter(|row| !row.database_off).collect();
        let mut bars = String::new();
        let mut y = 34;
        for step in Step::FAULTS {
            let name = step.name();
            let _ = writeln!(bars, "<text x=\"8\" y=\"{}\" class=\"n\">{name}</text>", y + 12);
            for row in faults.iter().filter(|row| row.step == step) {
                let Span { length, is_over } = row.measured.write;
                let seconds = length.as_secs_f64();
                let width = (seconds.min(FULL) / FULL * WIDTH).max(1.0);
                let class = if row.manager.is_vipd() { "v" } else { "k" };
                let text = row.manager.name();
                let more = if is_over { "" } else { "more than " };
                let _ = writeln!(
                    bars,
                    "<rect x=\"200\" y=\"{y}\" width=\"{width:.0}\" height=\"13\" class=\"{class}\"/>\
                     <text x=\"{:.0}\" y=\"{}\">{more}{seconds:.1} s {text}</text>",
                    206.0 + width,
                    y + 11
                );
                y += 16;
            }
            y += 10;
        }
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 840 {y}\" \
             font-family=\"sans-serif\" font-size=\"12\"><style>.v{{fill:#1a7f4b}}.k{{fill:#b8b8b8}}\
             .n,.t{{font-weight:bold}}</style><rect width=\"840\" height=\"{y}\" fill=\"#fff\"/>\n\
             <text x=\"8\" y=\"20\" class=\"t\">Time without a write after a fault of the load \
             balancer that serves</text>\n{bars}</svg>\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_without_an_end_is_marked() {
        let span = |ms, is_over| Span { length: Duration::from_millis(ms), is_over }.to_string();
        assert_eq!(span(60, true), "-");
        assert_eq!(span(420, true), "0.42 s");
        assert_eq!(span(12_000, false), "**> 12 s**");
    }
}
