//! Converts what earlier releases have stored. All of this runs at the start, so no other code needs to know
//! their formats.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use jiff::Timestamp;
use vipd_data::event::NodePower;
use vipd_data::status::Name;
use vipd_formats::wire::peer::power::{PowerGoal, Wanted};

use crate::state::history::{self, History};
use crate::state::membership::RECORD;
use crate::state::{durable, power};
use crate::system::{file, image};

use super::{Flaw, Found, Shape, StoredFile, copies, text};

/// Only format 1 has this file: which configuration all voters had, and how long two votes lasted.
pub const CONFIRMED: StoredFile = StoredFile {
    name: "confirmed",
    shape: Shape::Whole,
    check: |bytes| text(bytes, is_confirmed).or(Some(Flaw::Outdated)),
};

fn is_confirmed(text: &str) -> bool {
    let fields: Vec<_> = text.split_whitespace().collect();
    let [digest, vote, before] = fields[..] else { return false };
    (digest == "-" || u128::from_str_radix(digest, 16).is_ok())
        && [vote, before].iter().all(|micros| micros.parse::<u64>().is_ok())
}

/// If `dir` has format 1, sets [`CONFIRMED`] aside. So it does with a record from before a roll-back, because
/// format 1 has voted without updating that.
pub(super) fn leave_format_1(dir: &Path) -> Option<Found> {
    let confirmed = CONFIRMED.path(dir);
    let record = RECORD.path(dir);

    CONFIRMED.if_flawed(&confirmed, |(flaw, bytes)| {
        // The record goes first: after a crash in between, it must not count.
        let outdated = || Some((Flaw::Outdated, Some(file::read(&record, file::STATE).ok()?)));
        if let Some((flaw, bytes)) = RECORD.examine(&record)?.or_else(outdated) {
            copies::keep(&record, flaw, bytes.as_deref())?;
        }
        durable::remove(&record)?;

        // After a roll-back, format 1 must not trust its own file either.
        let copy = copies::keep(&confirmed, flaw, bytes.as_deref())?;
        durable::remove(&confirmed).map(|()| copy)
    })
}

/// 0.1.0 wrote no file `power`. This writes one if its history has nodes that it switched off within the last
/// hour, and not on again.
pub fn add_power_file(dir: &Path, now: Timestamp) {
    if power::FILE.path(dir).exists() || !history::FENCING_FILE.path(dir).exists() {
        return;
    }

    let (_, records) = History::open_fencing(dir);
    let is_own = |kind: &Name| ![Name::FenceTold, Name::FenceHeard].contains(kind);
    let events = history::of_last_hour(&records, now).filter(|(_, kind, _)| is_own(kind));
    let last: BTreeMap<_, _> = events.map(|(node, kind, _)| (node, kind)).collect();

    let goal = PowerGoal { number: 1, wanted: Wanted::On };
    let left_off = last.into_iter().filter(|(_, kind)| **kind == Name::FenceDone);
    let owed: Vec<_> = left_off
        .map(|(node, _)| NodePower { node: node.to_owned(), goal, broken: Vec::new() })
        .collect();

    if !owed.is_empty()
        && let Err(error) = power::write(dir, now, &owed)
    {
        tracing::warn!(
            "cannot store which fenced hosts must be switched on again: {error}. They stay off, and \
             cannot take over. Check the disk, and switch them on"
        );
    }
}

/// The image of 0.2.0 let the daemon write the directory of the configuration, and gave it the file.
pub(crate) fn give_to_root(dir: &Path, config: &Path) -> io::Result<()> {
    /// The sticky bit, and the group's right to write.
    const OPEN_TO_DAEMON: u32 = 0o1020;
    fs::set_permissions(dir, Permissions::from_mode(fs::metadata(dir)?.mode() & !OPEN_TO_DAEMON))?;

    let about = match fs::symlink_metadata(config) {
        Ok(about) if about.is_file() && about.uid() == image::DAEMON => about,
        Ok(_) | Err(_) => return Ok(()),
    };

    // Root may not change an owner here, so it writes a copy.
    let copy = dir.join(".vipd.copy");
    durable::replace(&copy, about.mode() & 0o644, &fs::read(config)?)?;
    fs::rename(copy, config)
}

#[cfg(test)]
mod tests {
    use vipd_data::status::{Note, Severity};
    use vipd_formats::types::Instant;

    use super::*;
    use crate::state::events::Record;

    #[test]
    fn a_node_that_was_fenced_and_not_switched_on_is_owed_its_power() {
        let dir = std::env::temp_dir().join(format!("vipd-left-off-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let (mut history, now) = (History::open_fencing(&dir).0, Timestamp::now());

        for (kind, owed) in [("fence-done", 1), ("fence-told", 1), ("fence-switched-on", 0)] {
            let note = Note {
                at: Instant::BOOT,
                severity: Severity::Info,
                group: None,
                kind: kind.into(),
                text: String::new(),
                about: Some("hap1".to_owned()),
                moved: None,
            };
            history.add_all(&[Record { id: 1, wall: now, node: "hap2".into(), note }]).unwrap();
            file::remove(&power::FILE.path(&dir)).unwrap();

            add_power_file(&dir, now);
            assert_eq!(power::read(&dir, now).len(), owed, "{kind}");
        }
        fs::remove_dir_all(&dir).unwrap();
    }
}
