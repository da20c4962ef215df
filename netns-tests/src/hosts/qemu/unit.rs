//! Starts a program as the shipped unit would, in a machine without systemd.

use crate::{Error, Result};

const UNIT: &str = include_str!("../../../../systemd/vipd.service");
/// The limit of locked memory that systemd 247 gives a unit that names none.
const DEFAULT_MEMLOCK: &str = "65536";
/// The numbers of the unit's user and group in the machine.
pub(super) const ID: u32 = 900;

/// The keys and values of the unit.
fn settings() -> impl Iterator<Item = (&'static str, &'static str)> {
    UNIT.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='))
}

fn values(key: &str) -> impl Iterator<Item = &'static str> {
    settings().filter(move |(is, _)| *is == key).map(|(_, value)| value)
}

fn value(key: &str) -> Result<&'static str> {
    let missing = || Error::Answer { what: "vipd.service".to_owned(), text: format!("no {key}=") };
    values(key).last().ok_or_else(missing)
}

/// A set of capabilities as `setpriv` expects it.
fn capabilities(key: &str) -> String {
    let names = values(key).flat_map(str::split_whitespace);
    let added = names.map(|name| format!(",+{}", name.trim_start_matches("CAP_").to_lowercase()));
    format!("-all{}", added.collect::<String>())
}

/// The shell command that adds the unit's user and group.
pub(super) fn add_user() -> Result<String> {
    let (user, group) = (value("User")?, value("Group")?);
    Ok(format!(
        "echo {user}:x:{ID}:{ID}::/:/bin/false >>/etc/passwd && echo {group}:x:{ID}: >>/etc/group"
    ))
}

/// The words before a program that give it the unit's user, capabilities and limits.
pub(super) fn launcher() -> Result<String> {
    let mut words = String::from("/usr/bin/prlimit");
    if value("LimitMEMLOCK").is_err() {
        words += &format!(" --memlock={DEFAULT_MEMLOCK}");
    }
    for (key, limit) in settings() {
        if let Some(resource) = key.strip_prefix("Limit") {
            let limit = limit.replace("infinity", "unlimited");
            words += &format!(" --{}={limit}", resource.to_lowercase());
        }
    }
    let ambient = capabilities("AmbientCapabilities");
    words += &format!(
        " /usr/bin/setpriv --reuid={} --regid={} --clear-groups --inh-caps={ambient} \
         --ambient-caps={ambient} --bounding-set={}",
        value("User")?,
        value("Group")?,
        capabilities("CapabilityBoundingSet")
    );
    if value("NoNewPrivileges").is_ok_and(|is| is == "yes") {
        words += " --no-new-privs";
    }
    Ok(words)
}
