//! Prints the results.

use netns_tests::paint::{Paint, Tone, left, right};
use netns_tests::stats::{Summary, short};

use crate::measure::{Measure, Table};

/// Prints a line of JSON for each row.
pub(crate) fn json(table: &Table) {
    for measure in &table.rows {
        let line = serde_json::json!({
            "name": measure.name,
            "unit": measure.unit,
            "peer": measure.peer,
            "theirs": Summary::of(&measure.theirs),
            "vipd": Summary::of(&measure.vipd),
            "ratio": measure.ratio(),
            "target": measure.target,
            "limit": if measure.never { Some(0.0) } else { measure.limit },
            "missed": measure.missed(),
        });
        println!("{line}");
    }
}

const HEADING: [&str; 8] =
    ["vipd", "unit", "median", "worst", "against", "median", "worst", "ratio"];
/// The columns with text; the others have numbers.
const TEXT: [usize; 3] = [0, 1, 4];

pub(crate) fn table(table: &Table) {
    if table.rows.is_empty() {
        return;
    }
    let paint = Paint::of_stdout();
    let heading = HEADING.map(str::to_owned);
    let rows: Vec<[String; 8]> = table.rows.iter().map(cells).collect();
    let width = |column: usize| rows.iter().chain([&heading]).map(|row| row[column].len()).max();
    let line = |row: &[String; 8]| {
        let cell = |(column, text): (usize, &String)| {
            let align = if TEXT.contains(&column) { left } else { right };
            align(text, width(column).unwrap_or_default())
        };
        row.iter().enumerate().map(cell).collect::<Vec<_>>().join("  ")
    };
    let heading = format!("{}  target", line(&heading));
    println!("\n{}\n\n{heading}", paint.tone(Tone::Strong, &table.title));
    println!("{}", paint.rule(heading.len()));
    for (measure, row) in table.rows.iter().zip(&rows) {
        println!("{}", format!("{}  {}", line(row), verdict(measure, paint)).trim_end());
    }
}

fn cells(measure: &Measure) -> [String; 8] {
    let number = |value: Option<f64>| value.map_or("-".to_owned(), short);
    let (ours, theirs) = (Summary::of(&measure.vipd), Summary::of(&measure.theirs));
    [
        measure.name.clone(),
        measure.unit.to_owned(),
        number(ours.map(|s| s.median)),
        number(ours.map(|s| s.max)),
        measure.peer.clone(),
        number(theirs.map(|s| s.median)),
        number(theirs.map(|s| s.max)),
        number(measure.ratio()),
    ]
}

fn verdict(measure: &Measure, paint: Paint) -> String {
    let goal = measure.goal();
    match (measure.is_judged(), measure.missed()) {
        (false, _) => goal,
        (true, true) => paint.tone(Tone::Bad, &format!("{goal}, missed")),
        (true, false) => paint.tone(Tone::Good, &format!("{goal}, met")),
    }
}
