//! Prints the results.

use netns_tests::paint::{Paint, Tone, left, right};
use netns_tests::stats::{Summary, short};

use crate::measure::{Cell, Measure, Table, Verdict};

/// Prints a line of JSON for each cell and each row.
pub(crate) fn json(table: &Table) {
    for cell in table.grid.iter().flatten() {
        println!("{}", serde_json::json!(cell));
    }
    for measure in &table.rows {
        let line = serde_json::json!({
            "name": measure.name,
            "unit": measure.unit,
            "peer": measure.peer,
            "theirs": Summary::of(&measure.theirs),
            "vipd": Summary::of(&measure.vipd),
            "ratio": measure.ratio(),
            "target": measure.target,
            "floor": measure.floor,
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
    println!("\n{}\n", paint.tone(Tone::Strong, &table.title));
    grid(&table.grid, paint);
    println!("{heading}");
    println!("{}", paint.rule(heading.len()));
    for (measure, row) in table.rows.iter().zip(&rows) {
        println!("{}", format!("{}  {}", line(row), verdict(measure, paint)).trim_end());
    }
}

fn grid(lines: &[Vec<Cell>], paint: Paint) {
    const NAME_WIDTH: usize = 25;
    const COLUMNS: &str = "    idle busy moves  wait";
    let Some(first) = lines.first() else { return };
    let settings: String = first.iter().map(|cell| right(&cell.setting, COLUMNS.len())).collect();
    let heading = left("disturbance", NAME_WIDTH) + &COLUMNS.repeat(first.len());
    println!("{}{settings}\n{heading}\n{}", left("", NAME_WIDTH), paint.rule(heading.len()));
    for line in lines {
        print!("{}", left(&line[0].disturbance, NAME_WIDTH));
        for Cell { runs, idle_cut, busy_cut, moves, longest_wait_ms, .. } in line {
            let text = format!("{idle_cut:8} {busy_cut:4} {moves:5} {longest_wait_ms:5.0}");
            if *runs == 0 {
                print!("{}", right("not measured", COLUMNS.len()));
            } else if idle_cut + busy_cut + moves > 0 {
                print!("{}", paint.tone(Tone::Note, &text));
            } else {
                print!("{text}");
            }
        }
        println!();
    }
    println!();
}

fn cells(measure: &Measure) -> [String; 8] {
    let number = |value: Option<f64>| value.map_or("-".to_owned(), short);
    let worst = |s: Summary| if measure.more_is_better { s.min } else { s.max };
    let (ours, theirs) = (Summary::of(&measure.vipd), Summary::of(&measure.theirs));
    [
        measure.name.clone(),
        measure.unit.to_owned(),
        number(ours.map(|s| s.median)),
        number(ours.map(worst)),
        measure.peer.clone(),
        number(theirs.map(|s| s.median)),
        number(theirs.map(worst)),
        number(measure.ratio()),
    ]
}

fn verdict(measure: &Measure, paint: Paint) -> String {
    let goal = measure.goal();
    match measure.verdict() {
        None => goal,
        Some(Verdict::Met) => paint.tone(Tone::Good, &format!("{goal}, met")),
        Some(Verdict::Missed) => paint.tone(Tone::Bad, &format!("{goal}, MISSED")),
    }
}

/// Prints how many targets had each verdict.
pub(crate) fn totals(verdicts: &[Verdict]) {
    let count = |wanted| verdicts.iter().filter(|verdict| **verdict == wanted).count();
    println!("\nTargets: {} met, {} missed.", count(Verdict::Met), count(Verdict::Missed));
}
