//! The files that a host has had before.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::file::hash;
use super::report::differences;

/// How many files a host keeps.
pub const KEPT: usize = 10;

/// A file that vipd has replaced, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Replaced {
    /// When it was replaced.
    pub at: Timestamp,
    /// Who replaced it, and where.
    pub by: String,
    /// False for an edit that this host never loaded.
    pub was_in_force: bool,
    /// The file.
    pub text: String,
}

/// A file that vipd has replaced on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct EarlierFile {
    /// Its number for `vipctl revert`. The one that was replaced last has 1.
    pub number: usize,
    /// When it was replaced.
    pub time: Timestamp,
    /// Who replaced it, and where.
    pub by: String,
    /// False for an edit that this host never loaded.
    pub was_in_force: bool,
    /// What going back to it would change.
    pub changes: Vec<String>,
    /// The file with its secrets. `vipctl history --json` leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

/// Numbers the kept files, and compares each with the one in force.
pub fn describe(kept: Vec<Replaced>, in_force: &str) -> Vec<EarlierFile> {
    let describe = |(number, Replaced { at, by, was_in_force, text })| {
        let changes = match hash(&text) {
            Some(_) => differences(in_force, &text),
            None => vec!["it has mistakes".to_owned()],
        };
        EarlierFile { number, time: at, by, was_in_force, changes, text: Some(text) }
    };
    (1..).zip(kept).map(describe).collect()
}

/// The texts that a host loses by taking the file `new`, each with whether it was in force. That one comes
/// first. `overwritten` was on its disk, unless that already had the new file.
pub(super) fn lost_texts(
    in_force: &str,
    overwritten: Option<String>,
    new: &str,
) -> Vec<(String, bool)> {
    let overwritten = overwritten.map(|text| {
        let was_in_force = hash(&text) == hash(in_force);
        (text, was_in_force)
    });

    // The text on the disk may have later comments than the one that was loaded.
    let is_on_disk = overwritten.as_ref().is_some_and(|(_, was_in_force)| *was_in_force);
    let stays_in_force = hash(in_force) == hash(new);
    let unloaded = (!is_on_disk && !stays_in_force).then(|| (in_force.to_owned(), true));
    unloaded.into_iter().chain(overwritten).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_the_file_in_force_and_an_edit_that_was_never_loaded_are_kept() {
        let old = include_str!("../../../../conf/minimal.toml");
        let new = &old.replace("vrid = 85", "vrid = 86");
        let edited = &old.replace("vrid = 85", "vrid = 87");
        let commented = &format!("# A remark.\n{old}");

        for (on_disk, new, expected) in [
            (Some(old), new, vec![(old, true)]),
            (None, new, vec![(old, true)]),
            (Some(edited), new, vec![(old, true), (edited, false)]),
            (Some("[broken"), new, vec![(old, true), ("[broken", false)]),
            (Some(commented), new, vec![(commented, true)]),
            (Some(old), commented, vec![(old, true)]),
            (None, commented, vec![]),
        ] {
            let lost = lost_texts(old, on_disk.map(str::to_owned), new);
            let lost: Vec<_> = lost.iter().map(|(text, was)| (&**text, *was)).collect();
            assert_eq!(lost, expected);
        }
    }
}
