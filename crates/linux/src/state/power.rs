//! Keeps what is to become of the power of the other nodes, one node per line in a file that is always
//! replaced as a whole.

use std::io;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use vipd_data::event::NodePower;
use vipd_formats::wire::peer::power::Wanted;

use super::durable;
use super::stored::{self, Shape, StoredFile};

/// The file `power`.
pub const FILE: StoredFile = StoredFile {
    name: "power",
    shape: Shape::Lines { most: usize::MAX },
    check: stored::json::<Line>,
};

/// After so long a time, somebody may have switched the node off on purpose.
const OWED: SignedDuration = SignedDuration::from_hours(1);

#[derive(Debug, Serialize, Deserialize)]
struct Line {
    #[serde(flatten)]
    power: NodePower,
    written: Timestamp,
}

/// Reads the file in directory `dir`.
pub fn read(dir: &Path, now: Timestamp) -> Vec<NodePower> {
    let current = |Line { mut power, written }| {
        if power.goal.wanted == Wanted::On && now.duration_since(written) > OWED {
            power.goal.wanted = Wanted::AsItIs;
        }
        power
    };
    stored::read_lines(&FILE.path(dir)).unwrap_or_default().into_iter().map(current).collect()
}

/// Replaces the file. It is on disk when this returns.
///
/// # Errors
/// The disk failed.
pub fn write(dir: &Path, now: Timestamp, all: &[NodePower]) -> io::Result<()> {
    let path = FILE.path(dir);
    FILE.protect(&path)?;
    durable::replace_json(&path, all.iter().map(|one| Line { power: one.clone(), written: now }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::types::DeviceIx;
    use vipd_formats::wire::peer::power::PowerGoal;

    #[test]
    fn a_node_is_owed_its_power_for_an_hour_and_stays_off_for_ever() {
        let dir = std::env::temp_dir().join(format!("vipd-power-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let of = |wanted| NodePower {
            node: "hap1".to_owned(),
            goal: PowerGoal { number: 7, wanted },
            broken: vec![DeviceIx(1)],
        };
        let now = Timestamp::UNIX_EPOCH;
        write(&dir, now, &[Wanted::On, Wanted::Off].map(of)).unwrap();
        assert_eq!(read(&dir, now + OWED), [Wanted::On, Wanted::Off].map(of));
        assert_eq!(read(&dir, now + OWED * 2), [Wanted::AsItIs, Wanted::Off].map(of));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
