//! Reads the scripts of hooks and checks on this host.

use std::path::Path;

use nix::unistd::{AccessFlags, access};
use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Group};
use vipd_import::shell::effects::Commands;
use vipd_linux::system::file;

use crate::preflight::Diagnosis;

/// The most bytes of a script.
const LONGEST: u64 = 256 << 10;

/// The text of a file, if that is a script.
pub(crate) fn read_script(path: &str) -> Option<String> {
    let text = file::read_text(Path::new(path), LONGEST).ok()?;

    let is_executable = access(path, AccessFlags::X_OK).is_ok();
    let has_suffix = Path::new(path).extension().is_some_and(|suffix| suffix == "sh");
    (text.starts_with("#!") || is_executable || has_suffix).then_some(text)
}

/// The checks of a group that connect to one of its addresses. A drain takes them for local clients.
pub(crate) fn against_drain(config: &Config, group: &Group) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for check in config.checks_of(&group.name) {
        let commands = Commands::of_check(check, read_script);
        let mut addresses = group.addresses.iter().map(|address| address.ip);
        let Some(ip) = addresses.find(|ip| commands.asks(*ip)) else { continue };

        let text = format!(
            "the check {} seems to connect to {ip}. That prevents a drain, so a reboot or a standby \
             cuts the connections in spite of `graceful`",
            check.name
        );
        found
            .push(Diagnosis::new("drain", Verdict::Note, text).fix("let its script ask 127.0.0.1"));
    }
    found
}

/// The same for all groups that drain.
pub(super) fn against_drains(config: &Config) -> Vec<Diagnosis> {
    let groups = config.groups.iter().filter(|group| config.graceful(group).seconds().is_some());
    groups.flat_map(|group| against_drain(config, group)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_asks_the_floating_address_is_named_if_its_group_drains() {
        for (key, asked, expected) in [
            ("graceful = '30s'", "192.0.2.9", 1),
            ("graceful = '30s'", "127.0.0.1", 0),
            ("", "192.0.2.9", 0),
        ] {
            let file = format!(
                "cluster = {{ name = 'c', secret = '/etc/vipd/secret' }}\n\
                 node = [{{ name = 'a', address = '192.0.2.1' }}, {{ name = 'b', address = '192.0.2.2' }}]\n\
                 [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n{key}\n\
                 [[check]]\nrun = ['/usr/bin/curl', 'http://{asked}/']\n"
            );
            let (config, _) = vipd_formats::config::parse(&file).unwrap();
            assert_eq!(against_drains(&config).len(), expected, "{key}, {asked}");
        }
    }
}
