//! What the migration will do on this host, and what speaks against it.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use vipd_formats::config::{self, Config, HookKind, Member, Probe};
use vipd_import::{HostFile, Purpose};
use vipd_linux::net::local::is_here;
use vipd_linux::process::root::list::OWN_FILE;

use crate::api::output::{Finding, Findings, Step, Verdict};
use crate::cli::{CONFIG_FILE, Common};
use crate::ctl::check::finding_text;
use crate::ctl::failure::Failure;
use crate::ctl::import::{findings_text, unsafe_original};
use crate::ctl::terminal::{json, print_text, stdout_color};
use crate::preflight::{self, Preflight};

use super::record;
use super::sources::Conversion;
use super::units::LVS_FILE;

pub(super) struct Plan {
    pub(super) conversion: Conversion,
    pub(super) config: Config,
    /// The same as it applies on this host.
    pub(super) local: Config,
    /// The index of this host among the nodes.
    pub(super) me: usize,
}

impl Plan {
    pub(super) fn new(conversion: Conversion, host: &str) -> Result<Self, Failure> {
        let (config, _) = config::parse(&conversion.import.toml)
            .map_err(|_| Failure::Other("the converted file has mistakes".to_owned()))?;
        let me = config.validate_for(host).map_err(|e| Failure::Other(e.to_string()))?;
        Ok(Self { local: config.on_node(me), conversion, config, me })
    }

    pub(super) fn name(&self) -> &str {
        &self.config.nodes[self.me].name
    }

    pub(super) fn own_files(&self) -> impl Iterator<Item = &HostFile> {
        self.conversion.import.host_files.iter().filter(|file| file.host == self.name())
    }

    pub(super) fn has_lvs(&self) -> bool {
        self.own_files().any(|file| file.purpose == Purpose::Lvs)
    }

    /// Whether the report has settings that were not converted.
    pub(super) fn has_losses(&self) -> bool {
        let findings = &self.conversion.import.report.findings;
        findings.iter().any(|finding| finding.verdict == Verdict::Error)
    }

    /// The groups whose addresses are on this host now.
    pub(super) fn held_groups(&self) -> impl Iterator<Item = &config::Group> {
        self.local.groups.iter().filter(|group| group.addresses.iter().any(|a| is_here(a.ip)))
    }

    /// Tests this host as far as that is possible before anything is installed.
    pub(super) fn test_host(&self) -> Vec<Finding> {
        let mut config = self.config.clone();
        let is_installed_later = |argv: &[String]| {
            self.own_files().any(|file| {
                matches!(&file.purpose, Purpose::Script(path) if argv.iter().any(|w| w.contains(path)))
            })
        };
        config
            .checks
            .retain(|c| !matches!(&c.what, Probe::Run { argv, .. } if is_installed_later(argv)));
        let (member, purpose) =
            (Some(Member::Node(self.me)), preflight::Purpose::Doctor { is_running: false });
        let mut found = Preflight { config: Arc::new(config), member, purpose }.host();
        // The plan adds the scripts to root's list.
        found.retain(|one| one.name != preflight::programs::UNLISTED);
        let found = found
            .into_iter()
            .map(Finding::from)
            .chain(self.own_files().filter_map(unsafe_original));
        found.filter(|finding| finding.verdict >= Verdict::Warning).collect()
    }

    fn steps(&self) -> Vec<Step> {
        let step = |text: String, commands: Vec<String>| Step { text, commands };
        let kept = if std::fs::read(CONFIG_FILE)
            .is_ok_and(|old| old != self.conversion.import.toml.as_bytes())
        {
            ". The file that is there now is kept as vipd.toml.old"
        } else {
            ""
        };
        let nodes =
            self.config.nodes.iter().map(|node| format!("{} ({})", node.name, node.address));
        let nodes = nodes.collect::<Vec<_>>().join(", ");
        let mut steps =
            vec![step(format!("Write {CONFIG_FILE} for {nodes}, and its key{kept}"), Vec::new())];
        let scripts: Vec<_> =
            self.local.scripts_with_user().iter().map(ToString::to_string).collect();
        if !scripts.is_empty() {
            let text = format!(
                "Let vipd run these scripts as the named user, by adding them to {OWN_FILE}"
            );
            steps.push(step(text, scripts));
        }
        steps.push(step("Test the configuration and run each check once".to_owned(), Vec::new()));
        let by_ssh: Vec<_> =
            self.conversion.others.values().flatten().map(String::as_str).collect();
        if !by_ssh.is_empty() {
            let text = format!("Copy {} to {}", record::PATH, by_ssh.join(" and "));
            steps.push(step(text, Vec::new()));
        }
        let old = if self.has_lvs() {
            format!("Restart keepalived with {LVS_FILE}, so that it does only LVS")
        } else {
            "Stop and disable keepalived, and keep it from starting beside vipd".to_owned()
        };
        steps.push(step(format!("{old}. Enable and start vipd. {}", self.cost()), Vec::new()));
        let text = "Wait until vipd is ready and the addresses answer. If that fails, go back to keepalived";
        steps.push(step(text.to_owned(), Vec::new()));
        steps
    }

    /// What clients and scripts notice.
    fn cost(&self) -> String {
        let held: Vec<_> = self.held_groups().collect();
        let names: Vec<_> = held.iter().map(|group| group.name.as_str()).collect();
        let is_preferred = |group: &&config::Group| {
            group.preempt
                && group.priorities.iter().all(|other| *other <= group.priorities[self.me])
        };
        let mut text = if held.is_empty() {
            "This host is a backup, so no address moves".to_owned()
        } else {
            format!(
                "This host serves {}, which moves to another host: open connections are cut",
                names.join(", ")
            )
        };
        if held.iter().any(is_preferred) {
            text += ". They are cut again when vipd takes the address back, as after a restart of keepalived";
        }
        if self.local.hooks.iter().any(|hook| matches!(hook.what, HookKind::Run { .. })) {
            text += ". The notify scripts are called as for a restart";
        }
        text
    }

    /// Prints the report of the import, the results of [`Plan::test_host`] and the steps.
    pub(super) fn show(
        &self,
        common: &Common,
        tests: &[Finding],
        with_file: bool,
    ) -> Result<(), Failure> {
        let report = &self.conversion.import.report;
        if common.json {
            let findings = Findings {
                unchanged: report.unchanged.clone(),
                not_needed: report.not_needed.clone(),
                steps: self.steps(),
                ..Findings::new([&report.findings, tests].concat(), Timestamp::now())
            };
            return print_text(common, &json(&findings));
        }
        let mut out = String::new();
        if with_file {
            let _ = writeln!(out, "{}", self.conversion.import.toml);
        }
        out += &findings_text(&report.findings);
        out.extend(tests.iter().map(|finding| finding_text(finding, stdout_color(common.color))));
        let _ = writeln!(
            out,
            "{}The plan for {}:",
            if tests.is_empty() { "" } else { "\n" },
            self.name()
        );
        for (number, Step { text, commands }) in (1..).zip(self.steps()) {
            let _ =
                writeln!(out, "  {number}. {text}{}", if commands.is_empty() { "." } else { ":" });
            for command in commands {
                let _ = writeln!(out, "       {}", command.replace(char::is_control, " "));
            }
        }
        print_text(common, &out)
    }
}

/// The configuration that is installed on this host, with its text.
pub(super) fn installed() -> Option<(Config, String)> {
    let (_, text) = crate::ctl::file(Path::new(CONFIG_FILE)).ok()?;
    Some((config::parse(&text).ok()?.0, text))
}

/// The addresses of the routers that are no nodes, for a message.
pub(super) fn routers(config: &Config) -> String {
    let all = config.groups.iter().flat_map(|group| &group.routers);
    let addresses: BTreeSet<_> = all.map(|router| router.address.to_string()).collect();
    Vec::from_iter(addresses).join(", ")
}
