//! The setting `ip_nonlocal_bind`, with which a proxy may bind a floating address on a backup.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Product, Proxy, Run, lint};
use vipd_linux::state::durable;
use vipd_linux::system::file::{STATE, read_text};

use crate::ctl::node::make_directory;
use crate::preflight::Diagnosis;

use super::service::Service;

/// The setting for one address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Setting(&'static str);

impl Setting {
    pub(crate) fn of(address: IpAddr) -> Self {
        Self(if address.is_ipv4() { "ipv4" } else { "ipv6" })
    }

    pub(crate) fn name(self) -> String {
        format!("net.{}.ip_nonlocal_bind", self.0)
    }

    fn in_kernel(self) -> String {
        format!("/proc/sys/net/{}/ip_nonlocal_bind", self.0)
    }

    fn file(self) -> PathBuf {
        format!("/etc/sysctl.d/90-vipd-{}.conf", self.0).into()
    }

    pub(crate) fn is_on(self) -> bool {
        fs::read_to_string(self.in_kernel()).is_ok_and(|value| value.trim() == "1")
    }

    /// Whether the kernel lets root change it, which it does not in some containers. This changes nothing.
    pub(crate) fn can_change(self) -> bool {
        let opened = File::options().write(true).open(self.in_kernel());
        let is_root = nix::unistd::geteuid().is_root();
        opened.map_or_else(|e| e.kind() == ErrorKind::PermissionDenied && !is_root, |_| true)
    }

    /// What an operator types to turn it on, now and after each boot.
    pub(crate) fn command(self) -> String {
        let (name, file) = (self.name(), self.file());
        format!("echo '{name} = 1' | sudo tee {0} && sudo sysctl -p {0}", file.display())
    }

    /// Turns it on for a proxy, now and after each boot. Returns a paragraph that says so.
    pub(crate) fn turn_on(self, unit: &str) -> String {
        let (name, file) = (self.name(), self.file());
        match self.write(&file) {
            Ok(()) => format!(
                "{unit} binds the floating address, which a backup does not have. To allow that, {name} is \
                 now 1 on this host, and {} keeps it so.\n",
                file.display()
            ),
            Err(error) => format!(
                "warning: {unit} binds the floating address, and starts on a backup only if {name} is 1. That \
                 could not be set and saved here: {error}. If this is a container, set it in the container's \
                 configuration. Otherwise run:\n  {}\n",
                self.command()
            ),
        }
    }

    fn write(self, file: &Path) -> io::Result<()> {
        if !self.is_on() {
            fs::write(self.in_kernel(), "1")?;
        }

        let text = format!(
            "# Written by vipctl. It lets the proxy start on a host that lacks the floating address.\n{} = 1\n",
            self.name()
        );
        make_directory(file)?;
        durable::replace(file, 0o644, text.as_bytes())
    }
}

/// The proxies that are a unit of HAProxy or nginx, each with a setting that its files on this host need
/// on a backup.
async fn needed(config: &Config) -> Vec<(&Proxy, &str, Setting)> {
    let addresses = || config.groups.iter().flat_map(|group| &group.addresses).map(|a| a.ip);

    let (mut found, mut units) = (Vec::new(), BTreeSet::new());
    for proxy in config.groups.iter().filter_map(|group| group.proxy.as_ref()) {
        let is_known = matches!(proxy.product(), Product::Haproxy | Product::Nginx);
        let Some(unit) = proxy.unit().filter(|unit| is_known && units.insert(*unit)) else {
            continue;
        };

        let service = Service::named(unit).await;
        let is_for_holder = |ip| proxy.run == Run::Active && service.has_as_source(ip);
        let bound = addresses().filter(|ip| service.binds_floating(*ip) && !is_for_holder(*ip));
        let settings: BTreeSet<_> = bound.map(Setting::of).collect();
        found.extend(settings.into_iter().map(|setting| (proxy, unit, setting)));
    }
    found
}

/// Turns on what the proxies that run on every host need here. Returns the paragraphs that say so.
pub(crate) async fn prepare(config: &Config) -> String {
    let needed = needed(config).await.into_iter().filter(|(proxy, ..)| proxy.run == Run::Always);
    needed.map(|(_, unit, setting)| setting.turn_on(unit)).collect()
}

/// Names the settings that this host lacks, unless [`lint::haproxy`] points at the very line.
pub(crate) async fn missing(config: &Config) -> Vec<Diagnosis> {
    let is_pointed_at = |proxy: &Proxy, setting| {
        let mut files = config.proxy_files().into_iter();
        let file = files.find(|(path, _)| Some(*path) == proxy.config.as_deref());
        file.is_some_and(|(path, mut absent)| {
            absent.retain(|ip| Setting::of(*ip) == setting);
            !lint::haproxy(&read_text(path, STATE).unwrap_or_default(), &absent).is_empty()
        })
    };

    let mut found = needed(config).await;
    found.retain(|(proxy, _, setting)| !setting.is_on() && !is_pointed_at(proxy, *setting));
    found.into_iter().map(|(proxy, unit, setting)| diagnosis(proxy.run, unit, setting)).collect()
}

fn diagnosis(run: Run, unit: &str, setting: Setting) -> Diagnosis {
    let cause = format!("{unit} binds a floating address, and {} is off", setting.name());
    let command = setting.command();
    match run {
        Run::Always => {
            let text = format!("{cause}, so it cannot start while this host is a backup");
            Diagnosis::new("proxy", Verdict::Warning, text).fix(format!("run `{command}`"))
        }
        Run::Active => {
            let text =
                format!("{cause}. It runs only on the holder, so vipd cannot test it on a backup");
            let fix = format!(
                "on every host, run `{command}`. Then remove `run = \"active\"` with `vipctl edit`, and \
                 enable {unit} on every host"
            );
            Diagnosis::new("proxy", Verdict::Note, text).fix(fix)
        }
    }
}
