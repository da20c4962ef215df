//! The state directory: what earlier releases wrote opens whole, and what cannot be read is kept and
//! reported. `stored/record.sh` adds the directories of a release.

mod flaws;
mod releases;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vipd::daemon::state::state_dir::{NODE, StateDir, WITNESS};
use vipd_data::status::Condition;

fn recorded() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored")
}

/// The names and contents of the files in a directory.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let all = fs::read_dir(dir).unwrap().map(Result::unwrap).filter(|e| e.path().is_file());
    all.map(|e| (e.file_name().into_string().unwrap(), fs::read(e.path()).unwrap())).collect()
}

/// A state directory that one test may change.
struct Dir {
    path: PathBuf,
    is_witness: bool,
}

impl Dir {
    /// A copy of a recorded directory, such as `8abf4a6/node`.
    fn copy(test: &str, of: &str) -> Self {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("stored").join(test).join(of);
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).unwrap();
        let dir = Self { path, is_witness: of.ends_with("witness") };
        for (name, bytes) in files(&recorded().join(of)) {
            dir.write(&name, bytes);
        }
        dir
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.path.join(name), bytes).unwrap();
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn has(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    /// Does what a start of vipd does before it reads the files.
    fn start(&self) -> Arc<StateDir> {
        let state = StateDir::open(&self.path, None, if self.is_witness { WITNESS } else { NODE });
        state.open_trace();
        state
    }
}

fn names(conditions: &[Condition]) -> Vec<&str> {
    conditions.iter().map(|condition| condition.name.as_str()).collect()
}
