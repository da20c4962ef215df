//! The decisions of operators: those in force, and the result of a new one.

use jiff::Timestamp;
use vipd_data::event::decisions::About;
use vipd_data::message::duration::format_duration;
use vipd_data::status::DecisionStatus;
use vipd_operations::requests::decisions::DecisionReport;

use super::View;
use super::text::{Row, Tone, cell, table};
use super::time::Clocks;

/// A row for each decision in force.
pub(super) fn decisions(all: &[DecisionStatus], view: &View, clocks: &Clocks) -> String {
    if all.is_empty() {
        return String::new();
    }
    let rows: Vec<Row> = all.iter().map(|d| row(d, clocks)).collect();
    table(&["DECISION", "BY", "SINCE", "LEFT", "ENDED BY"], &rows, view.width, view.color)
}

fn row(decision: &DecisionStatus, clocks: &Clocks) -> Row {
    let DecisionStatus { topic, node, group, by, why, at_ms, until, ends_with, .. } = decision;
    let about = About { topic: *topic, node: node.clone(), group: group.clone() };
    let mut what = cell(about.describe(true), Tone::Warn);
    if !why.is_empty() {
        what.extend(cell(format!("\"{why}\""), Tone::Plain));
    }
    let at = i64::try_from(*at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let at = at.map(|at| at.to_zoned(clocks.wall.time_zone().clone()));
    let since = at.map_or_else(|| "-".to_owned(), |at| at.strftime("%b %d %H:%M").to_string());
    let left =
        until.map_or_else(|| "-".to_owned(), |until| format_duration(until.since(clocks.boot)));
    let cells = vec![
        what,
        cell(by, Tone::Plain),
        cell(since, Tone::Plain),
        cell(left, Tone::Plain),
        cell(ends_with, Tone::Plain),
    ];
    Row { cells, ..Row::default() }
}

/// The result of a decision.
pub(crate) fn decided(report: &DecisionReport) -> String {
    let DecisionReport { text, shared, unheard, not_kept } = report;
    let mut lines = vec![text.clone()];
    if !shared {
        lines.push(
            "only this node knows: the file has no `secret`, so the nodes cannot tell each other"
                .to_owned(),
        );
    }
    if !unheard.is_empty() {
        lines.push(format!("not reachable now, will be told later: {}", unheard.join(", ")));
    }
    if let Some(why) = not_kept {
        lines.push(format!(
            "NOT SAVED TO DISK ({why}): it is in force, but is lost if this host restarts before \
             another node knows it"
        ));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipd_data::event::decisions::Topic;
    use vipd_formats::types::Instant;

    #[test]
    fn each_decision_is_listed_with_the_command_that_ends_it() {
        let wall: jiff::Zoned = "2026-11-24T10:10:00+01:00[Europe/Berlin]".parse().unwrap();
        let clocks = Clocks { boot: Instant::from_nanos(1_000_000_000_000), wall: wall.clone() };
        let view = View { width: 120, height: None, color: false, now: wall, all: false };
        let by_anna = DecisionStatus {
            by: "anna on hap2".to_owned(),
            at_ms: 1_795_500_000_000,
            ..DecisionStatus::default()
        };
        let of = |about: About, why: &str, left: Option<Duration>| DecisionStatus {
            topic: about.topic,
            node: about.node.clone(),
            group: about.group.clone(),
            why: why.to_owned(),
            until: left.map(|left| clocks.boot + left),
            ends_with: about.end_command(),
            ..by_anna.clone()
        };
        let all = [
            of(About::standby("hap1"), "new disk", None),
            of(About::ban("web", "hap3"), "", Some(Duration::from_mins(90))),
            of(About::maintenance(None), "", None),
        ];
        let expected = "\
DECISION                  BY            SINCE         LEFT   ENDED BY
hap1 is in standby        anna on hap2  Nov 24 07:00  -      vipctl resume hap1
\"new disk\"
hap3 is banned from web   anna on hap2  Nov 24 07:00  1h 30m  vipctl unban web hap3
every group is in maintenance  anna on hap2  Nov 24 07:00  -      vipctl maintenance off
";
        let shown = decisions(&all, &view, &clocks);
        let squeeze = |text: &str| -> Vec<String> {
            text.lines().map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
        };
        assert_eq!(squeeze(&shown), squeeze(expected), "{shown}");
        assert_eq!(decisions(&[], &view, &clocks), "");
        assert_eq!(all[2].topic, Topic::Maintenance);
    }

    #[test]
    fn the_operator_is_told_if_a_decision_may_be_lost() {
        let report = DecisionReport {
            text: "hap1 is in standby".to_owned(),
            shared: true,
            unheard: vec!["hap3".to_owned()],
            not_kept: Some("No space left on device".to_owned()),
        };
        let shown = decided(&report);
        assert!(shown.starts_with("hap1 is in standby\n"), "{shown}");
        assert!(
            shown.contains("told later: hap3") && shown.contains("NOT SAVED TO DISK"),
            "{shown}"
        );
        let alone = DecisionReport { shared: false, unheard: Vec::new(), not_kept: None, ..report };
        assert!(decided(&alone).contains("only this node"));
    }
}
