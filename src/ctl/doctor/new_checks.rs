//! Writes proposed checks so that they can be pasted into an existing file.

use std::fmt::Write as _;

use vipd_formats::config::{Config, Group};

use super::proposals::Proposal;

/// Checks for some groups of a file. Groups that need the same check share it.
pub(crate) struct NewChecks<'a> {
    config: &'a Config,
    all: Vec<NewCheck<'a>>,
}

struct NewCheck<'a> {
    keys: String,
    groups: Vec<&'a str>,
}

impl<'a> NewChecks<'a> {
    pub(crate) fn for_file(config: &'a Config) -> Self {
        Self { config, all: Vec::new() }
    }

    /// Adds those that the group does not have yet.
    pub(crate) fn add(&mut self, group: &'a Group, proposals: Vec<Proposal>) {
        for Proposal { probe, keys } in proposals {
            if self.config.checks_of(&group.name).any(|check| check.what == probe) {
                continue;
            }
            match self.all.iter_mut().find(|check| check.keys == keys) {
                Some(same) => same.groups.push(&group.name),
                None => self.all.push(NewCheck { keys, groups: vec![&group.name] }),
            }
        }
    }

    /// The text of each check, with a name if the default one might be taken.
    pub(crate) fn tables(&self) -> Vec<String> {
        let mut names: Vec<_> = self.config.checks.iter().map(|check| check.name.clone()).collect();
        let mut tables = Vec::new();
        for NewCheck { keys, groups } in &self.all {
            let mut table = "[[check]]\n".to_owned();

            // A default name begins with the first key.
            let kind = keys.split(' ').next().unwrap_or_default();
            if names.iter().any(|name| name.starts_with(kind)) {
                let mut numbered = (2..=names.len() + 2).map(|number| format!("{kind}-{number}"));
                let name = numbered.find(|name| !names.contains(name)).unwrap_or_default();
                let _ = writeln!(table, "name = {name:?}");
                names.push(name);
            } else {
                names.push(kind.to_owned());
            }

            table += keys;
            if groups.len() < self.config.groups.len() {
                let _ = write!(table, "\ngroups = {groups:?}");
            }
            tables.push(table);
        }
        tables
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "cluster = { name = 'lb' }
        [[node]]\nname = 'hap1'\naddress = '192.0.2.1'
        [[group]]\nname = 'one'\nvrid = 85\naddresses = ['192.0.2.85/24']
        [[group]]\nname = 'two'\nvrid = 86\naddresses = ['192.0.2.86/24']\n";

    /// The name and the groups of each check, after those with these sockets were pasted for the two groups.
    fn pasted(checks: &str, sockets: [&str; 2]) -> Vec<String> {
        let text = format!("{FILE}{checks}\n");
        let (config, _) = vipd_formats::config::parse(&text).unwrap();
        let mut new = NewChecks::for_file(&config);
        for (group, socket) in config.groups.iter().zip(sockets) {
            new.add(group, vec![Proposal::haproxy(socket)]);
        }

        let (config, _) = vipd_formats::config::parse(&(text + &new.tables().join("\n"))).unwrap();
        config
            .checks
            .iter()
            .map(|check| format!("{}:{}", check.name, check.groups.join(",")))
            .collect()
    }

    #[test]
    fn pasted_checks_cover_each_group_once_and_have_names_of_their_own() {
        assert_eq!(pasted("", ["/a", "/a"]), ["haproxy:"]);
        assert_eq!(pasted("", ["/a", "/b"]), ["haproxy:one", "haproxy-2:two"]);

        let imported = "[[check]]\nname = 'haproxy'\nrun = ['/usr/bin/pgrep', 'haproxy']";
        assert_eq!(pasted(imported, ["/a", "/a"]), ["haproxy:", "haproxy-2:"]);
        let half_done = "[[check]]\nhaproxy = '/a'\ngroups = ['one']";
        assert_eq!(pasted(half_done, ["/a", "/a"]), ["haproxy:one", "haproxy-2:two"]);
    }
}
