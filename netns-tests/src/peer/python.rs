//! Peers from the Python Package Index.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{Error, Result, run};

const INSTALL_TIMEOUT: Duration = Duration::from_mins(5);

/// A Python with these packages. They are installed once, in the directory `name` below `target`.
pub(super) fn environment(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let here = std::env::current_exe().map_err(Error::io("find this program"))?;
    let target = here.ancestors().find(|dir| dir.ends_with("target"));
    let dir = target.unwrap_or(Path::new("/tmp")).join(name);
    let python = dir.join("bin/python");
    // Several tests may need it at once.
    let lock = File::create(dir.with_extension("lock")).and_then(|file| file.lock().map(|()| file));
    let (_lock, done) = (lock.map_err(Error::io("lock a directory"))?, dir.join("installed"));
    if !done.exists() {
        let [dir, pip] = [&dir, &dir.join("bin/pip")].map(|p| p.to_string_lossy().into_owned());
        let mut install = vec![pip.as_str(), "install", "--quiet"];
        install.extend(packages);
        for argv in [vec!["python3", "-m", "venv", &dir], install] {
            let output = run::output(&argv, "", INSTALL_TIMEOUT)?;
            if !output.status.success() {
                return Err(Error::Command {
                    command: argv.join(" "),
                    status: output.status.to_string(),
                    output: String::from_utf8_lossy(&output.stderr).into_owned(),
                });
            }
        }
        File::create(done).map_err(Error::io("mark an installation"))?;
    }
    Ok(python)
}
