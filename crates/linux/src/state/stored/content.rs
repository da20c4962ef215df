//! Judges the bytes of a stored file.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The format of the state directory that this version writes, and the latest one that it reads.
pub const FORMAT: u64 = 2;

/// Why a file, or a line of it, is not used. A file has the gravest flaw of its lines, which is the
/// last one here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flaw {
    /// It is from an earlier format, and means nothing in this one.
    Outdated,
    /// A power loss or a full disk has interrupted an append.
    Cut,
    /// It is not what any known version writes, or cannot be read at all.
    Damaged,
    /// It says that it has a later format.
    Newer,
}

/// How a file is divided into values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// It has one value.
    Whole,
    /// It has a value on each line, and each of them matters.
    Lines {
        /// Further lines are damage.
        most: usize,
    },
    /// Lines are appended all the time, so a power loss often cuts one.
    Log,
}

/// A kind of file in the state directory.
#[derive(Clone, Copy, Debug)]
pub struct StoredFile {
    /// Its name.
    pub name: &'static str,
    /// How it is divided.
    pub shape: Shape,
    /// Finds the flaw of one value, usually with [`json`] or [`text`].
    pub check: fn(&[u8]) -> Option<Flaw>,
}

impl StoredFile {
    /// What is wrong with a file that has these bytes.
    pub fn flaw(&self, bytes: &[u8]) -> Option<Flaw> {
        self.values(bytes).into_iter().filter_map(|(_, flaw)| flaw).max()
    }

    /// The values without a flaw, as a file.
    pub fn readable_part(&self, bytes: &[u8]) -> Vec<u8> {
        let end: &[u8] = if self.shape == Shape::Whole { b"" } else { b"\n" };
        let good = self.values(bytes).into_iter().filter(|(_, flaw)| flaw.is_none());
        good.flat_map(|(value, _)| [value, end]).collect::<Vec<_>>().concat()
    }

    fn values<'a>(&self, bytes: &'a [u8]) -> Vec<(&'a [u8], Option<Flaw>)> {
        let mut room = match self.shape {
            Shape::Whole => return vec![(bytes, (self.check)(bytes))],
            Shape::Lines { most } => most,
            Shape::Log => usize::MAX,
        };
        let judge = |line| match (self.check)(line) {
            Some(Flaw::Damaged) if self.shape == Shape::Log && is_cut(line) => Some(Flaw::Cut),
            None if room == 0 => Some(Flaw::Damaged),
            None => {
                room -= 1;
                None
            }
            flaw => flaw,
        };
        lines(bytes).zip(lines(bytes).map(judge)).collect()
    }
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

/// Whether a line is the beginning of an object. After a power loss, zeros may stand for the rest.
fn is_cut(line: &[u8]) -> bool {
    let written = line.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let (start, zeros) = line.split_at(written);
    let is_begun = start.first().is_none_or(|byte| *byte == b'{');
    let read = serde_json::from_slice::<Value>(start);
    is_begun && read.map_or_else(|error| error.is_eof(), |_| !zeros.is_empty())
}

/// Whether a JSON object names a format that this version does not know.
fn is_newer(bytes: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Head {
        format: Value,
    }
    // Hardly any line has the word, and the start of vipd waits for this.
    let has_word = str::from_utf8(bytes).is_ok_and(|text| text.contains("\"format\""));
    // A list belongs to a group that is called "format".
    let is_known =
        |format: Value| format.is_array() || format.as_u64().is_some_and(|n| n <= FORMAT);
    has_word && serde_json::from_slice(bytes).is_ok_and(|Head { format }| !is_known(format))
}

/// Reads one value in JSON.
///
/// # Errors
/// It is damaged, or has a later format. There, the same fields may have another meaning.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Flaw> {
    if is_newer(bytes) {
        return Err(Flaw::Newer);
    }
    serde_json::from_slice(bytes).map_err(|_| Flaw::Damaged)
}

/// The values of the good lines.
pub fn parse_lines<T: DeserializeOwned>(bytes: &[u8]) -> impl Iterator<Item = T> {
    lines(bytes).filter_map(|line| parse(line).ok())
}

/// The flaw of a value that must be a `T` in JSON.
pub fn json<T: DeserializeOwned>(bytes: &[u8]) -> Option<Flaw> {
    parse::<T>(bytes).err()
}

/// The flaw of a value that must be a text for which `is_valid` holds.
pub fn text(bytes: &[u8], is_valid: impl FnOnce(&str) -> bool) -> Option<Flaw> {
    if is_newer(bytes) {
        return Some(Flaw::Newer);
    }
    (!str::from_utf8(bytes).is_ok_and(is_valid)).then_some(Flaw::Damaged)
}
