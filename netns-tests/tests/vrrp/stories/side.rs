//! The hosts of one program, and what they show: who has the addresses, and which scripts were called.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt as _;

use netns_tests::guide::document;
use netns_tests::peer::keepalived;
use netns_tests::peer::vipd::{Vipd, ctl};
use netns_tests::three_nodes::KEY;
use netns_tests::{Host, Lab, Proc, Result, Watch};

use super::setup::{CHECKS, Setup, Stage, Step};
use crate::common::SECOND;

/// The hosts share their files. A script learns on which one it runs from a setting of the network.
const HOST: &str = "#!/bin/sh\nhost=lb$(($(cat /proc/sys/net/core/somaxconn) - 1000))\n";
const SCRIPTS: [(&str, &str); 3] = [
    ("check", "[ ! -e DIR/hang.$host.$1 ] || exec sleep 5\n[ ! -e DIR/fail.$host.$1 ]\n"),
    // keepalived ignores the exit status.
    ("notify", "echo $host \"$@\" >>DIR/calls\nexit 1\n"),
    (
        "reader",
        "while read -r kind name rest; do echo $host fifo.$name $kind $rest >>DIR/calls; done <$1\n",
    ),
];

/// What a side has shown since the last step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// The hosts that have the address of each instance.
    pub(super) holders: Vec<BTreeSet<String>>,
    /// The arguments of each call, by the host and the script.
    pub(super) calls: BTreeMap<(String, String), Vec<String>>,
}

enum Daemon {
    Keepalived(Proc),
    Vipd(Vipd),
}

pub(super) struct Side {
    daemons: Vec<Option<Daemon>>,
    /// `keepalived.conf` of each host.
    files: Vec<String>,
    /// `vipd.toml`, on the side of vipd.
    toml: Option<String>,
    /// The report of the import.
    pub(super) report: String,
    /// How many calls belong to earlier steps.
    earlier_calls: usize,
    instances: u8,
    watch: Watch,
    hosts: Vec<Host>,
    lab: Lab,
}

impl Side {
    pub(super) fn of_keepalived(setup: &Setup) -> Result<Self> {
        let lab = Lab::new("story")?;
        let (dir, watch) = (lab.dir().display().to_string(), Watch::new());
        let scripts =
            SCRIPTS.map(|(name, text)| (name, format!("{HOST}{text}").replace("DIR", &dir)));
        for (name, text) in scripts.into_iter().chain([("fifo", document("packaging/fifo"))]) {
            let path = lab.dir().join(name);
            // What it keeps below /run goes with the lab.
            fs::write(&path, text.replace("/run/vipd-fifo", &format!("{dir}/run")))
                .expect("a script");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("a script");
        }
        let mut hosts = Vec::new();
        for n in 1..=setup.files.len() {
            let host = lab.host(&format!("lb{n}"), &[&format!("10.0.0.{n}/24")])?;
            if setup.instances > 1 {
                host.plug("eth1", "second", &[&format!("10.1.0.{n}/24")])?;
            }
            host.sysctl("net/core/somaxconn", &(1000 + n).to_string())?;
            watch.follow(&host)?;
            hosts.push(host);
        }
        Ok(Self {
            daemons: hosts.iter().map(|_| None).collect(),
            files: setup.files.iter().map(|file| file.replace("DIR", &dir)).collect(),
            toml: None,
            report: String::new(),
            earlier_calls: 0,
            instances: u8::try_from(setup.instances).expect("a few"),
            watch,
            hosts,
            lab,
        })
    }

    pub(super) fn of_vipd(setup: &Setup) -> Result<Self> {
        let mut side = Self::of_keepalived(setup)?;
        let dir = side.lab.dir().join("imported");
        let mut arguments = vec!["import".to_owned(), format!("--dir={}", dir.display())];
        for ((host, file), n) in side.hosts.iter().zip(&side.files).zip(1..) {
            let path = host.write("keepalived.conf", file)?;
            arguments.push(format!("{}={}", host.name(), path.display()));
            arguments.push(format!("--address={}=10.0.0.{n}", host.name()));
        }
        let printed =
            ctl(&side.hosts[0], &dir, &arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
        side.report = String::from_utf8_lossy(&printed.stdout).into_owned();
        assert!(printed.status.success(), "{}\n{}", side.files[0], side.report);
        let mut toml = fs::read_to_string(dir.join("vipd.toml")).expect("it was written just now");
        toml = toml.replace("/usr/lib/vipd", &side.lab.dir().display().to_string());
        if setup.stage != Stage::Imported {
            let key = dir.join("secret");
            fs::write(&key, KEY).expect("a key");
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("a key");
            toml = toml.replace("[cluster]", &format!("[cluster]\nsecret = \"{}\"", key.display()));
        }
        side.toml = Some(toml);
        Ok(side)
    }

    pub(super) fn play(&mut self, step: Step) -> Result {
        let mark = |kind: &str, host: usize, check: usize| {
            self.lab.dir().join(format!("{kind}.lb{}.{}", host + 1, CHECKS[check]))
        };
        match step {
            Step::Fail(host, check) => fs::write(mark("fail", host, check), "").expect("a mark"),
            Step::Hang(host, check) => fs::write(mark("hang", host, check), "").expect("a mark"),
            Step::Recover(host, check) => {
                let removed = ["fail", "hang"].map(|kind| fs::remove_file(mark(kind, host, check)));
                assert!(removed.iter().any(std::io::Result::is_ok));
            }
            Step::Start(n) => {
                self.daemons[n] = Some(match &self.toml {
                    Some(toml) => Daemon::Vipd(Vipd::start(&self.hosts[n], toml)?),
                    None => {
                        Daemon::Keepalived(keepalived::start_with(&self.hosts[n], &self.files[n])?)
                    }
                });
            }
            Step::Stop(n) => {
                let mut process = self.take_process(n);
                process.term()?;
                process.wait(20 * SECOND)?;
            }
            Step::Crash(n) => self.crash(n)?,
            Step::Finish => self.begin_lease()?,
        }
        Ok(())
    }

    fn take_process(&mut self, host: usize) -> Proc {
        match self.daemons[host].take().expect("it runs") {
            Daemon::Keepalived(process) | Daemon::Vipd(Vipd { process, .. }) => process,
        }
    }

    /// Ends all programs of a host without a word, and removes its virtual addresses.
    fn crash(&mut self, n: usize) -> Result {
        self.take_process(n).kill_tree()?;
        let host = &self.hosts[n];
        for pid in host.processes() {
            // It may have ended by itself.
            let _ =
                nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGKILL);
        }
        for instance in 0..self.instances {
            host.run(&["ip", "address", "flush", "to", &address(instance).to_string()])?;
        }
        Ok(())
    }

    /// Loads the lease that the report names.
    fn begin_lease(&mut self) -> Result {
        let Some(toml) = &mut self.toml else { return Ok(()) };
        let (_, rest) = self.report.split_once("a lease of ").expect("the report names the lease");
        let term = rest.split(',').next().unwrap_or_default();
        *toml = toml.replace("safety = \"vrrp\"", "safety = \"lease\"");
        *toml = toml.replace("[cluster]", &format!("[cluster]\nlease = \"{term}\""));
        for (host, daemon) in self.hosts.iter().zip(&self.daemons) {
            let Some(Daemon::Vipd(vipd)) = daemon else { continue };
            host.write("vipd/vipd.toml", toml)?;
            let printed = vipd.ctl(&["reload"])?;
            assert!(printed.status.success(), "{printed:?}");
        }
        Ok(())
    }

    fn calls(&self) -> Vec<String> {
        let text = fs::read_to_string(self.lab.dir().join("calls")).unwrap_or_default();
        // The report names these lines of a FIFO.
        let is_named = |line: &str| line.contains("MASTER_RX_LOWER_PRI") || line.contains(" STOP ");
        text.lines()
            .filter(|line| !(line.contains(" fifo.") && is_named(line)))
            .map(str::to_owned)
            .collect()
    }

    /// `with_priority`: whether the last argument of a call counts.
    pub(super) fn seen(&self, with_priority: bool) -> Seen {
        let mut seen = Seen::default();
        seen.holders.extend((0..self.instances).map(|n| self.watch.holders_now(address(n))));
        for line in self.calls().iter().skip(self.earlier_calls) {
            let mut words: Vec<_> = line.split(' ').collect();
            if !with_priority && words.last().is_some_and(|word| word.parse::<u8>().is_ok()) {
                words.pop();
            }
            let key = (words[0].to_owned(), words[1].to_owned());
            seen.calls.entry(key).or_default().push(words[2..].join(" "));
        }
        seen
    }

    pub(super) fn end_step(&mut self) {
        self.earlier_calls = self.calls().len();
    }
}

fn address(instance: u8) -> IpAddr {
    Ipv4Addr::new(10, instance, 0, 100).into()
}
