//! The one list of tests that say whether this host could use a configuration. `vipctl check` and
//! `vipctl doctor` run it themselves; for `vipctl apply`, the daemon of each node does.

pub(crate) mod address_in_use;
mod container;
mod elastic_ips;
mod interfaces;
pub(crate) mod new_file;
pub(crate) mod programs;
mod sandbox;
pub(crate) mod secrets;
mod systemd;

use std::path::Path;
use std::sync::Arc;

use vipd_formats::config::{Config, Member, Severity};
use vipd_linux::fence;
use vipd_linux::gate::{self, Flaw, Obstacle};
use vipd_linux::net::vrf;
use vipd_linux::system::rights::Rights;

use crate::api::output::Finding;
use crate::setup::instance;
use crate::setup::uses::Uses;
use vipd_data::finding::Verdict;

use crate::setup::waiting::on_disk;

/// The command that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Check,
    Doctor { is_running: bool },
    Apply,
}

/// The tests for one command on this host. They have three stages, which all commands run in order.
#[derive(Clone, Debug)]
pub(crate) struct Preflight {
    /// The whole file, with the parts for other hosts.
    pub(crate) config: Arc<Config>,
    /// The role of this host in it.
    pub(crate) member: Option<Member>,
    pub(crate) purpose: Purpose,
}

impl Preflight {
    /// The tests that see more before `vipctl` gives up root's rights. They may wait for the disk.
    pub(crate) fn host(&self) -> Vec<Diagnosis> {
        let mut found = interfaces::run_tests(self);
        if let Some(me) = self.node() {
            // A daemon already knows whether its gate works.
            if self.purpose != Purpose::Apply {
                found.extend(kernel(&self.config, me));
            }
            let local = self.config.on_node(me);
            found.extend(sandbox::run_tests(self, &local));
            found.extend(container::run_tests(self, &local));
            found.extend(programs::files(
                &local,
                self.fault(Verdict::Note),
                self.fault(Verdict::Warning),
            ));
            found.extend(programs::unlisted(self, &local));
            found.extend(programs::sendmail(&local));
        } else if self.purpose == Purpose::Check {
            found.extend(programs::files(&self.config, Verdict::Note, Verdict::Warning));
            found.extend(programs::sendmail(&self.config));
        }
        found
    }

    /// The tests that open files with the daemon's rights. They may wait for the disk.
    pub(crate) fn files(&self, rights: Rights) -> Vec<Diagnosis> {
        let mut found = secrets::run_tests(self, rights);
        if self.node().is_some() || self.purpose == Purpose::Check {
            found.extend(programs::agents(self));
        }
        found
    }

    /// The tests that ask other programs, with the daemon's rights.
    pub(crate) async fn services(&self) -> Vec<Diagnosis> {
        let mut found = systemd::run_tests(self).await;
        // `doctor` runs the agents against the cloud, which shows the same mistakes.
        if !matches!(self.purpose, Purpose::Doctor { .. }) {
            found.extend(programs::agent_parameters(&self.config).await);
        }
        let asks_agents = match self.purpose {
            Purpose::Check => true,
            Purpose::Doctor { .. } => self.node().is_some(),
            // The other host would not wait until all agents have described themselves.
            Purpose::Apply => false,
        };
        if asks_agents && self.config.has_devices() {
            found.extend(fence_devices(&self.config).await);
        }
        if asks_agents && self.node().is_some() {
            found.extend(elastic_ips::run_tests(&self.config).await);
        }
        found
    }

    fn node(&self) -> Option<usize> {
        let Some(Member::Node(me)) = self.member else { return None };
        Some(me)
    }

    /// The verdict on a fault with which vipd still starts. `check` is milder, because it may run
    /// before the host is complete.
    fn fault(&self, for_check: Verdict) -> Verdict {
        if self.purpose == Purpose::Check { for_check } else { Verdict::Error }
    }
}

/// What the daemon of this host finds, as the node `me` of `config`; `None` if the disk does not answer.
async fn daemon_findings(config: Arc<Config>, me: usize) -> Option<Vec<Diagnosis>> {
    let tests = Preflight { config, member: Some(Member::Node(me)), purpose: Purpose::Apply };
    let same = tests.clone();

    let mut found = on_disk(move || Ok([same.host(), same.files(Rights::Daemon)].concat())).await?;
    found.extend(tests.services().await);
    Some(found)
}

/// Why it does not take that file.
pub(crate) async fn obstacles(config: Arc<Config>, me: usize) -> Vec<String> {
    let Some(found) = daemon_findings(config, me).await else {
        return vec!["the disk does not answer".to_owned()];
    };

    let words = |Diagnosis { text, fix, .. }| match fix {
        Some(fix) => format!("{text} (fix: {fix})"),
        None => text,
    };
    found.into_iter().filter(|result| result.verdict == Verdict::Error).map(words).collect()
}

/// The first of those obstacles that is certain. A test that cannot run has not failed.
pub(crate) async fn certain_obstacle(config: Arc<Config>, me: usize) -> Option<String> {
    let local = config.on_node(me);
    let tests = Preflight { config, member: Some(Member::Node(me)), purpose: Purpose::Apply };
    let found = on_disk(move || Ok([tests.host(), tests.files(Rights::Daemon)].concat())).await?;

    match found.into_iter().find(|result| result.verdict == Verdict::Error) {
        Some(error) => Some(error.text),
        None => systemd::unusable_unit(&local).await,
    }
}

/// A result if this host, which is called `name`, is not in a file that seems to be meant for it.
pub(crate) fn unknown_host(config: &Config, name: &str, is_installed: bool) -> Option<Diagnosis> {
    let own = config.voters().find(|voter| voter.addresses().any(vrf::is_on_interface));
    if config.find(name).is_ok() || (own.is_none() && !is_installed) {
        return None;
    }
    let may_have_option =
        !instance::running().is_empty() || sandbox::is_changed("vipd", &["ExecStart="]);
    let is_certain = is_installed && own.is_some() && !may_have_option;
    let names: Vec<_> = config.voters().map(|voter| voter.name).collect();
    let text = format!(
        "this host is called {name}, but the file has only {}: vipd does not start here without `--node`",
        names.join(", ")
    );
    let fix = format!(
        "call it {name} in the file, or give it the name that the file has (`hostnamectl hostname {}`)",
        own.map_or("NAME", |own| own.name)
    );
    Some(
        Diagnosis::new("host", if is_certain { Verdict::Error } else { Verdict::Warning }, text)
            .fix(fix),
    )
}

/// Tries the kernel's gate.
fn kernel(config: &Config, me: usize) -> Vec<Diagnosis> {
    let finding = |verdict, text| Diagnosis::new("kernel", verdict, text);
    if !nix::unistd::geteuid().is_root() {
        let text = "only root can check whether this host's kernel accepts the gate";
        return vec![finding(Verdict::Note, text.to_owned())];
    }
    let (verdict, effect) = if config.needs_lease() {
        (Verdict::Error, "this host would not serve groups with a lease")
    } else if config.groups.iter().any(|group| group.virtual_mac) {
        (Verdict::Error, "this host would not use the virtual MAC address")
    } else {
        (Verdict::Warning, "this host would go on answering if vipd is killed")
    };
    if let Some(missing) = container::missing_capability(verdict, effect) {
        return vec![missing];
    }
    let describe = |flaw| match flaw {
        Flaw::Kernel(why) => finding(verdict, format!("{effect}: {why}")),
        Flaw::Blocked(Obstacle { what, remedy }) => {
            finding(verdict, format!("{effect}: {what}")).fix(remedy)
        }
        Flaw::Closed(Obstacle { what, remedy }) => {
            let text = format!("clients could not reach the addresses by one interface: {what}");
            finding(Verdict::Warning, text).fix(remedy)
        }
        Flaw::NoPacketFilter(why) => finding(
            Verdict::Warning,
            format!("an interface that appears while vipd is dead would have no gate: {why}"),
        ),
    };
    let needed = Uses::of(config, me).interfaces().unwrap_or_default();
    gate::flaws(&needed).into_iter().map(describe).collect()
}

/// Compares the settings of the fence devices with the options of their agents on this host.
async fn fence_devices(config: &Config) -> Vec<Diagnosis> {
    let agents = fence::Agents::new(Path::new(&format!("vipctl check {}", std::process::id())));
    let found = fence::check::devices(&agents, config).await;
    let found = found.into_iter().map(|found| {
        let verdict = match found.severity {
            Some(Severity::Error) => Verdict::Error,
            Some(Severity::Warning) => Verdict::Warning,
            None => Verdict::Note,
        };
        let of = if found.node.is_empty() { String::new() } else { format!("{}: ", found.node) };
        Diagnosis::new("fence", verdict, format!("{of}{}: {}", found.agent, found.text))
    });
    found.collect()
}

/// The result of one test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// What was tested.
    pub name: &'static str,
    /// Whether it works.
    pub verdict: Verdict,
    /// The result in words.
    pub text: String,
    /// How to fix it.
    pub fix: Option<String>,
}

impl Diagnosis {
    pub(crate) fn new(name: &'static str, verdict: Verdict, text: String) -> Self {
        Self { name, verdict, text, fix: None }
    }

    pub(crate) fn good(name: &'static str, text: String) -> Self {
        Self::new(name, Verdict::Ok, text)
    }

    pub(crate) fn bad(name: &'static str, text: String) -> Self {
        Self::new(name, Verdict::Error, text)
    }

    pub(crate) fn fix(self, fix: impl Into<String>) -> Self {
        Self { fix: Some(fix.into()), ..self }
    }
}

impl From<Diagnosis> for Finding {
    fn from(Diagnosis { name, verdict, text, fix }: Diagnosis) -> Self {
        Self { about: name.to_owned(), verdict, text, fix, line: None, column: None }
    }
}
