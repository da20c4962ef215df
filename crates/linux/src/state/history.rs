//! Keeps events when the daemon or the host restarts: one file for all events, and one for fencing
//! events, which are kept longer.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use vipd_data::event::PastFencing;
use vipd_data::status::Name;
use vipd_data::status::moves::PastMove;

use super::durable;
use super::events::Record;
use super::stored::{self, Shape, StoredFile};

/// How many fencing events are kept.
pub const FENCING_EVENTS: usize = 256;
const EVENTS: usize = 2048;
const HOUR: Duration = Duration::from_hours(1);

/// The file `events`.
pub const EVENTS_FILE: StoredFile =
    StoredFile { name: "events", shape: Shape::Log, check: stored::json::<Record> };
/// The file `fencing`. The limit of fencings rests on it, so even a cut line is damage.
pub const FENCING_FILE: StoredFile =
    StoredFile { name: "fencing", shape: Shape::Lines { most: usize::MAX }, ..EVENTS_FILE };

/// A file with one event per line.
#[derive(Debug)]
pub struct History {
    file: StoredFile,
    path: PathBuf,
    lines: usize,
    /// How many lines are left when the file is shortened.
    kept: usize,
}

impl History {
    /// Opens the fencing events in directory `dir` and returns them, oldest first.
    pub fn open_fencing(dir: &Path) -> (Self, Vec<Record>) {
        Self::read(dir, FENCING_FILE, FENCING_EVENTS)
    }

    /// Opens the events of all kinds in directory `dir` and returns them, oldest first.
    pub fn open_events(dir: &Path) -> (Self, Vec<Record>) {
        Self::read(dir, EVENTS_FILE, EVENTS)
    }

    fn read(dir: &Path, file: StoredFile, kept: usize) -> (Self, Vec<Record>) {
        let path = file.path(dir);
        let mut known = stored::read_lines(&path).unwrap_or_default();
        let lines = known.len();
        known.drain(..lines.saturating_sub(kept));
        (Self { file, path, lines, kept }, known)
    }

    /// Adds several events. They are on disk when this returns.
    ///
    /// # Errors
    /// The disk failed.
    pub fn add_all(&mut self, records: &[Record]) -> io::Result<()> {
        if self.lines >= 2 * self.kept {
            self.shorten()?;
        }
        let mut file = stored::open_to_append(&self.path)?;
        // The leading newline ends a damaged last line.
        let lines = [vec![b'\n'], durable::json_lines(records)?];
        let length = file.metadata()?.len();
        if let Err(error) = file.write_all(&lines.concat()).and_then(|()| file.sync_data()) {
            // The next attempt must not repeat the events that fitted.
            let _ = file.set_len(length);
            return Err(error);
        }
        self.lines += records.len();
        Ok(())
    }

    /// Keeps only the latest events in the file.
    fn shorten(&mut self) -> io::Result<()> {
        self.file.protect(&self.path)?;
        let mut kept = stored::read_lines::<Record>(&self.path)?;
        kept.drain(..kept.len().saturating_sub(self.kept));
        durable::replace_json(&self.path, &kept)?;
        self.lines = kept.len();
        Ok(())
    }
}

/// What this node did to the power of other nodes within the last hour, read from directory `dir`.
pub fn past_fencings(dir: &Path) -> Vec<PastFencing> {
    recent(&History::open_fencing(dir).1, Timestamp::now())
}

/// The events of the last hour that are about a node: its name, their kind, and their age.
pub(super) fn of_last_hour(
    records: &[Record],
    now: Timestamp,
) -> impl Iterator<Item = (&str, &Name, Duration)> {
    records.iter().filter_map(move |Record { wall, note, .. }| {
        // After the clock was set back, an event may be in the future: it counts as new.
        let ago = Duration::try_from(now.duration_since(*wall)).unwrap_or_default();
        Some((note.about.as_deref()?, &note.kind, ago)).filter(|_| ago < HOUR)
    })
}

fn recent(records: &[Record], now: Timestamp) -> Vec<PastFencing> {
    let mut all: BTreeMap<&str, PastFencing> = BTreeMap::new();
    for (node, kind, ago) in of_last_hour(records, now) {
        let past = all.entry(node).or_default();
        past.fenced.extend((*kind == Name::FenceDone).then_some(ago));
        #[expect(clippy::wildcard_enum_match_arm, reason = "few events begin or end a fencing")]
        match kind {
            Name::FenceStarted => past.unfinished = true,
            Name::FenceDone
            | Name::FenceFoundOff
            | Name::FenceFailed
            | Name::FenceHeard
            | Name::FenceReset
            | Name::FenceConfirmed
            | Name::FenceReturned => past.unfinished = false,
            _ => {}
        }
    }
    let named = all.into_iter().map(|(node, past)| PastFencing { node: node.to_owned(), ..past });
    named.collect()
}

/// The last move of each group in these events.
pub fn last_moves(events: &[Record]) -> Vec<PastMove> {
    let now = Timestamp::now();
    let mut all: Vec<PastMove> = Vec::new();
    for Record { wall, note, .. } in events.iter().rev() {
        let (Some(group), Some(last)) = (&note.group, &note.moved) else { continue };
        if all.iter().any(|known| known.group == *group) {
            continue;
        }
        let elapsed = Duration::try_from(now.duration_since(*wall)).unwrap_or_default();
        let ago = elapsed + note.at.since(last.since);
        all.push(PastMove { group: group.clone(), ago, last: (**last).clone() });
    }
    all
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use vipd_data::status::{Note, Severity};
    use vipd_formats::types::Instant;

    fn record(id: u64) -> Record {
        let note = Note {
            at: Instant::from_nanos(id),
            severity: Severity::Warn,
            group: None,
            kind: Name::FenceDone,
            text: format!("hap1\nis off, {id}"),
            about: None,
            moved: None,
        };
        let wall = Timestamp::from_second(1_700_000_000).unwrap();
        Record { id, wall, node: "hap2".to_owned(), note }
    }

    #[test]
    fn events_survive_a_damaged_line() {
        let dir = std::env::temp_dir().join(format!("vipd-history-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (mut history, known) = History::open_fencing(&dir);
        assert_eq!(known, []);
        history.add_all(&[record(1)]).unwrap();
        let mut file = fs::OpenOptions::new().append(true).open(dir.join("fencing")).unwrap();
        file.write_all(b"{\"id\":7,\"wall\"").unwrap();
        history.add_all(&[record(2)]).unwrap();
        assert_eq!(History::open_fencing(&dir).1, [record(1), record(2)]);
        fs::write(dir.join("fencing"), vec![b'x'; 48 << 10]).unwrap();
        assert_eq!(History::open_fencing(&dir).1, []);
        fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn fencings_of_the_last_hour_and_their_state_are_found() {
        const DONE: [&str; 2] = ["fence-started", "fence-done"];
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        let event = |minutes: i64, kind: &str| {
            let mut event = record(1);
            event.wall = Timestamp::from_second(now.as_second() - 60 * minutes).unwrap();
            event.note.kind = kind.into();
            event.note.about = Some("hap1".to_owned());
            event
        };
        // Events, number of fencings, and whether the last one is unfinished.
        let rows: [(&[&str], usize, bool); 6] = [
            (&["fence-started"], 0, true),
            (&DONE, 1, false),
            (&["fence-started", "fence-failed"], 0, false),
            (&["fence-started", "fence-returned"], 0, false),
            (&["fence-done", "fence-switched-on", "fence-started"], 1, true),
            (&["fence-done", "fence-returned", "fence-done"], 2, false),
        ];
        for (kinds, times, unfinished) in rows {
            let records: Vec<_> = kinds.iter().map(|kind| event(10, kind)).collect();
            let fenced = vec![Duration::from_mins(10); times];
            let past = [PastFencing { node: "hap1".to_owned(), fenced, unfinished }];
            assert_eq!(recent(&records, now), past, "{kinds:?}");
        }
        assert_eq!(recent(&DONE.map(|kind| event(60, kind)), now), []);
        let early = recent(&DONE.map(|kind| event(-5, kind)), now);
        assert_eq!(early[0].fenced, [Duration::ZERO]);
    }

    #[test]
    fn the_file_keeps_only_the_latest_events() {
        let dir = std::env::temp_dir().join(format!("vipd-history-long-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (mut history, mut all) = History::open_fencing(&dir);
        for id in 0..3 * FENCING_EVENTS as u64 {
            all.push(record(id));
            all.drain(..all.len().saturating_sub(FENCING_EVENTS));
            history.add_all(&[record(id)]).unwrap();
        }
        let (history, known) = History::open_fencing(&dir);
        assert_eq!(known, all);
        assert!(history.lines < 2 * FENCING_EVENTS + 1);
        fs::remove_dir_all(&dir).unwrap();
    }
}
