//! Checks that a file has a certain content, or that it does not exist.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use crate::system::reason::reason;

use super::cached_file::{CachedFile, exists};
use super::{Kind, Limit, ProbeError, ProbeResult};

const MAX_SIZE: u64 = 4096;

pub(super) struct File {
    value: Option<String>,
    file: CachedFile<String>,
}

impl File {
    pub(super) fn new(path: PathBuf, value: Option<String>) -> Self {
        Self { value, file: CachedFile::new(path) }
    }
}

impl Kind for File {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let path = self.file.path();
        let shown = path.display().to_string();
        if self.value.is_none()
            && let Some(exists) = exists(path)
        {
            return if exists {
                Err(format!("{shown} is there").into())
            } else {
                Ok(format!("{shown} is not there"))
            };
        }
        let content = self.value.is_some();
        let reading = self.file.get(move |path| read(path, content));
        let held = limit.run(reading, &format!("{shown} cannot be read")).await;
        let held = held.and_then(|read| read).map_err(ProbeError::Unknown)?;
        match (held, &self.value) {
            (Ok(held), Some(value)) if held.trim() == value.trim() => {
                Ok(format!("{shown} holds {:?}", value.trim()))
            }
            (Ok(held), Some(value)) => {
                let held: String = held.trim().chars().take(40).collect();
                Err(format!("{shown} holds {held:?}, not {:?}", value.trim()).into())
            }
            (Ok(_), None) => Err(format!("{shown} is there").into()),
            (Err(e), None) if e.kind() == io::ErrorKind::NotFound => {
                Ok(format!("{shown} is not there"))
            }
            (Err(e), Some(_)) if e.kind() == io::ErrorKind::NotFound => {
                Err(format!("there is no {shown}").into())
            }
            (Err(e), _) => Err(ProbeError::Unknown(format!("{shown}: {}", reason(&e)))),
        }
    }
}

/// The content, or nothing if only the file's existence matters.
fn read(path: &Path, content: bool) -> io::Result<String> {
    if !content {
        return std::fs::symlink_metadata(path).map(|_| String::new());
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_SIZE).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
