//! The properties of a unit, or of systemd itself.

use std::time::Duration;

use vipd_linux::process::program::systemctl;

/// What `systemctl show` has printed.
#[derive(Debug, Default)]
pub(crate) struct Properties(String);

impl Properties {
    /// `names` are separated by commas. Without a unit, they are those of systemd.
    pub(crate) async fn read(
        unit: Option<&str>,
        names: &str,
        limit: Duration,
    ) -> Result<Self, String> {
        let arguments = ["show", "--property", names, "--"].into_iter().chain(unit);
        systemctl(&arguments.collect::<Vec<_>>(), limit).await.map(Self)
    }

    /// Each name with its value. A name may occur several times.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once('='))
    }

    pub(crate) fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.all().filter(move |(found, _)| *found == name).map(|(_, value)| value)
    }

    /// The first value, or an empty one.
    pub(crate) fn get<'a>(&'a self, name: &'a str) -> &'a str {
        self.values(name).next().unwrap_or_default()
    }
}
