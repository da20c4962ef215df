//! The list of what root does for vipd.
//!
//! Each line is a kind and a name, such as `unit haproxy.service`, and `#` begins a comment. A line
//! that this version does not understand allows nothing, and does not affect the others.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::path::Path;

use vipd_formats::config::{Hook, Script};
use vipd_formats::wire::text::without_mark;

use crate::process::spawn;
use crate::system::trust::{self, Distrust};
use crate::system::{file, image};

/// The part of the list that root writes.
pub const OWN_FILE: &str = "/etc/vipd/allowed";
/// The part that comes with the package.
const PACKAGED_FILE: &str = "/usr/lib/vipd/allowed";
/// The largest file that is read.
const LONGEST: u64 = 1 << 20;
/// How many flaws are kept.
const MAX_FLAWS: usize = 3;

/// Who gets a message about a script, whose arguments may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// Somebody who has just read the configuration.
    Administrator,
    /// Whoever sees the log, the status or an alert.
    Anybody,
}

/// What the files allow together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    units: BTreeSet<String>,
    scripts: Vec<Script>,
    flaws: Vec<String>,
}

impl List {
    /// Reads the files of this host.
    pub fn read() -> Self {
        let mut list = Self::default();
        for path in [PACKAGED_FILE, OWN_FILE] {
            list.add_file(Path::new(path));
        }
        list
    }

    /// The same, with the units of the package even if that is not installed.
    pub fn with_packaged() -> Self {
        let mut list = Self::read();
        list.add_text(
            Path::new(PACKAGED_FILE),
            include_str!("../../../../../systemd/vipd.allowed"),
        );
        list
    }

    /// The units that vipd may start, stop and kill.
    pub fn units(&self) -> impl Iterator<Item = &str> {
        self.units.iter().map(String::as_str)
    }

    /// Adds a file, unless another user than root could have changed it.
    fn add_file(&mut self, path: &Path) {
        let shown = path.display();
        match trust::check_file(path, &[]).map(|_| file::read_text(path, LONGEST)) {
            Ok(Ok(text)) => self.add_text(path, &text),
            // A strict umask has hidden it from vipd.
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                let command = image::share_command(&shown);
                self.add_flaw(format!("{shown} cannot be read: run {command} first"));
            }
            Ok(Err(error)) => self.add_flaw(format!("{shown} cannot be read: {error}")),
            Err(Distrust::Missing(_)) => {}
            Err(why) => self.add_flaw(format!("{shown} is ignored, because of {why}")),
        }
    }

    /// Adds the lines of the file at `path`.
    pub fn add_text(&mut self, path: &Path, text: &str) {
        for (number, line) in (1_u32..).zip(without_mark(text).lines()) {
            let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
            match words.collect::<Vec<_>>()[..] {
                [] => {}
                ["unit", name] if name.ends_with(".service") => {
                    self.units.insert(name.to_owned());
                }
                _ => match Script::parse(line) {
                    Some(script) => self.scripts.push(script),
                    None => self.add_flaw(format!(
                        "line {number} of {} is ignored, because it is neither `unit \
                         NAME.service` nor `script USER /PATH ARGUMENT...`",
                        path.display()
                    )),
                },
            }
        }
    }

    fn add_flaw(&mut self, flaw: String) {
        if self.flaws.len() < MAX_FLAWS {
            self.flaws.push(flaw);
        }
    }

    /// Whether vipd may start, stop and kill this unit.
    pub fn has_unit(&self, name: &str) -> bool {
        self.units.contains(name)
    }

    /// Whether any script may run as this user.
    pub(super) fn has_user(&self, name: &str) -> bool {
        self.scripts.iter().any(|script| script.user == name)
    }

    /// Checks that vipd may have this script run.
    ///
    /// # Errors
    /// In words, with the line that is missing if the `reader` may see it.
    pub fn check_script(&self, script: &Script, reader: Reader) -> Result<(), String> {
        if self.scripts.iter().any(|listed| listed.allows(script)) {
            return Ok(());
        }
        let flaws = self.flaws.iter().map(|flaw| format!(" ({flaw})")).collect::<Vec<_>>().concat();

        let program = script.argv.first().map_or("", String::as_str);
        let has_arguments = script.argv.len() > 1 || !script.recipient.is_empty();
        let step = if reader == Reader::Anybody && has_arguments && program != Hook::MAIL {
            format!("Add the line for {program} that `sudo vipctl check` prints to {OWN_FILE}")
        } else {
            format!("Add this line to {OWN_FILE}: {script}")
        };
        Err(format!("root has not allowed it{flaws}. {step}"))
    }

    /// Why these scripts would not run, for a vipd that cannot change to their users by itself.
    /// Without scripts, no file is read.
    pub fn refusals(scripts: impl IntoIterator<Item = Script>, reader: Reader) -> Vec<String> {
        let list = LazyCell::new(Self::read);
        let refusal = |script: Script| {
            if Self::is_installed() {
                list.check_script(&script, reader).err()
            } else {
                Some(spawn::cannot_change_to(&script.user))
            }
        };
        scripts.into_iter().filter_map(refusal).collect()
    }

    /// Whether this host has the package, in which vipd needs the list.
    pub fn is_installed() -> bool {
        Path::new(PACKAGED_FILE).exists()
    }

    /// The first files and lines that do not count, each with the reason.
    pub(crate) fn flaws(&self) -> &[String] {
        &self.flaws
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, chown};

    use super::*;

    fn list(text: &str) -> List {
        let mut list = List::default();
        list.add_text(Path::new("allowed"), text);
        list
    }

    #[test]
    fn a_line_that_is_not_understood_allows_nothing_and_is_named() {
        let list = list(
            "\u{feff}unit a.service\r\n\n# unit b.service\n\tunit  c@1.service # why\n\
             d.service\nunit reboot.target\nscript /bin/true\nunit e.service f.service\n",
        );
        assert_eq!(Vec::from_iter(&list.units), ["a.service", "c@1.service"]);
        assert_eq!(list.flaws().len(), MAX_FLAWS);
        assert!(list.flaws()[0].starts_with("line 5 of allowed"), "{list:?}");
    }

    #[test]
    fn the_packaged_list_has_the_units_of_the_polkit_rule() {
        let rule = include_str!("../../../../../systemd/50-vipd.rules");
        let units = rule.split('"').filter(|word| word.ends_with(".service"));
        let expected = List { units: units.map(str::to_owned).collect(), ..List::default() };
        assert!(expected.has_unit("haproxy.service"));
        assert_eq!(list(include_str!("../../../../../systemd/vipd.allowed")), expected);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_file_that_others_can_change_is_ignored() {
        let path = std::env::temp_dir().join(format!("vipd-allowed-{}", std::process::id()));
        let read = |owner: u32, mode: u32| {
            fs::write(&path, "unit a.service\n").unwrap();
            chown(&path, Some(owner), None).expect("this takes root");
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let mut list = List::default();
            list.add_file(&path);
            fs::remove_file(&path).unwrap();
            (list.has_unit("a.service"), list.flaws.concat())
        };
        assert_eq!(read(0, 0o644), (true, String::new()));
        for (owner, mode, remedy) in [(4711, 0o644, "chown root"), (0, 0o646, "chmod go-w")] {
            let (is_allowed, flaw) = read(owner, mode);
            assert!(!is_allowed && flaw.contains(remedy), "{flaw}");
        }
    }
}
