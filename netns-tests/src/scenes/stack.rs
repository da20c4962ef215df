//! The PostgreSQL architecture of `conf/reference/README.md` on one machine: ten hosts with a real
//! systemd and Debian's packages. The commands of that page set them up.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::guide::{all_blocks, document, package};
use crate::hosts::process::signal_all;
use crate::nspawn::{self, Rootfs};
use crate::{Error, Host, Lab, Result, pause, wait_until};

const PAGE: &str = "conf/reference/README.md";
const TEST_CLUSTERS: &str = "netns-tests/test-clusters.md";
/// Where the page has the reference files.
const REFERENCE: &str = "/root/reference";
const ENABLED_BY_DEBIAN: &str =
    "/var/lib/systemd/deb-systemd-helper-enabled/multi-user.target.wants";
/// Time limit for the commands of a `proof` block.
const PROOF_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause between two attempts, which leaves the processors to the services that start.
const PROOF_PAUSE: Duration = Duration::from_millis(250);

/// A host: its network, and the system that runs there.
#[derive(Debug)]
struct Machine {
    network: Host,
    system: nspawn::Host,
}

/// A fault of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// The power is cut
    Kill,
    /// The host is shut down
    Stop,
    /// All programs are frozen; the network still answers
    Freeze,
    /// The network is cut; the link stays up
    Cut,
    /// All faults end
    Heal,
}

/// All hosts. They are removed when this is dropped.
#[derive(Debug)]
pub struct Stack {
    machines: Vec<Machine>,
    /// The Debian package of vipd.
    package: PathBuf,
    _lab: Lab,
}

fn failed(what: impl Into<String>) -> impl FnOnce(nspawn::Error) -> Error {
    let what = what.into();
    move |e| Error::Answer { what, text: e.to_string() }
}

impl Stack {
    /// Boots the hosts of `conf/reference/hosts`.
    ///
    /// # Errors
    /// If a host cannot be made.
    pub fn boot() -> Result<Self> {
        Self::boot_only("every")
    }

    /// Boots some of them, named as in the page: `psql,mon1`.
    ///
    /// # Errors
    /// If a host cannot be made.
    ///
    /// # Panics
    /// If the package cannot be made.
    pub fn boot_only(wanted: &str) -> Result<Self> {
        let rootfs = Rootfs::ensure_stack().map_err(failed("the root file system"))?;
        let lab = Lab::new("stack")?;
        let hosts = document("conf/reference/hosts");
        let mut networks = Vec::new();
        for line in hosts.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.split_whitespace();
            if let (Some(address), Some(name)) = (words.next(), words.next())
                && is_among(name, wanted)
            {
                networks.push(lab.host(name, &[&format!("{address}/24")])?);
            }
        }
        let boot = |network: Host| -> Result<Machine> {
            let netns = format!("/run/netns/{}", network.namespace());
            let system = nspawn::Host::boot_from(&rootfs, network.name(), Some(&netns))
                .map_err(failed(network.name()))?;
            let machine = Machine { network, system };
            machine.copy_reference()?;
            Ok(machine)
        };
        // In parallel, because most of a boot is waiting.
        let machines = std::thread::scope(|scope| {
            let boots: Vec<_> =
                networks.into_iter().map(|network| scope.spawn(|| boot(network))).collect();
            boots.into_iter().map(|boot| boot.join().expect("a boot does not panic")).collect()
        });
        let machines: Vec<Result<Machine>> = machines;
        Ok(Self {
            machines: machines.into_iter().collect::<Result<_>>()?,
            package: package(lab.dir()),
            _lab: lab,
        })
    }

    /// Runs the numbered steps of the page. Calls `say` with each heading.
    ///
    /// # Errors
    /// If a command fails, with its output.
    pub fn follow_page(&self, say: impl Fn(&str)) -> Result {
        let page = document(PAGE);
        let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
        headings.filter(|heading| heading.starts_with(|c: char| c.is_ascii_digit())).try_for_each(
            |heading| {
                say(heading);
                self.follow(&[heading])
            },
        )
    }

    /// Runs the commands of the sections whose headings begin with these words.
    ///
    /// # Errors
    /// If a section is missing, or a command fails.
    pub fn follow(&self, headings: &[&str]) -> Result {
        let page = document(PAGE) + &document(TEST_CLUSTERS);
        for heading in headings {
            let section = section(&page, heading).ok_or_else(|| Error::Answer {
                what: (*heading).to_owned(),
                text: format!("no such section in {PAGE} or {TEST_CLUSTERS}"),
            })?;
            for (info, text) in all_blocks(section) {
                if let Some(hosts) = info.strip_prefix("console ") {
                    self.run_block(hosts, &text)?;
                }
            }
        }
        Ok(())
    }

    /// Runs the commands of a block on the hosts that its info string names. With ` proof` at the
    /// end, each command is repeated until it succeeds.
    fn run_block(&self, info: &str, text: &str) -> Result {
        let (hosts, is_proof) = match info.strip_suffix(" proof") {
            Some(hosts) => (hosts, true),
            None => (info, false),
        };
        let is_meant = |m: &&Machine| is_among(m.network.name(), hosts);
        let lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("# ")).collect();
        let run_all = |machine: &Machine| -> Result {
            lines.iter().try_for_each(|line| {
                if !is_proof {
                    return self.run_line(machine, line);
                }
                let what = format!("{}: {line}", machine.network.name());
                let done = || {
                    self.run_line(machine, line).map(|()| true).inspect_err(|_| pause(PROOF_PAUSE))
                };
                wait_until(&what, PROOF_TIMEOUT, done).map(drop)
            })
        };
        let done: Vec<Result> = std::thread::scope(|scope| {
            let meant = self.machines.iter().filter(is_meant);
            let running: Vec<_> = meant.map(|machine| scope.spawn(|| run_all(machine))).collect();
            running.into_iter().map(|one| one.join().expect("typing does not panic")).collect()
        });
        done.into_iter().collect()
    }

    fn run_line(&self, machine: &Machine, line: &str) -> Result {
        let name = machine.network.name();
        let words: Vec<_> = line.split(' ').collect();
        match words.as_slice() {
            // The packages are in the root file system already; a missing one is an error. Their
            // services start, as after an installation on Debian.
            ["apt-get", "install", packages @ ..] => {
                let packages = packages.join(" ");
                machine.run(&format!(
                    "dpkg -s {packages} >/dev/null && units=$(dpkg -L {packages} | \
                     sed -n 's|.*/systemd/system/\\([^/@]*\\.service\\)$|\\1|p' | \
                     grep -xF \"$(ls {ENABLED_BY_DEBIAN})\" | xargs) && \
                     echo $units | xargs -r systemctl enable --now --no-block"
                ))
            }
            ["apt", "install", file] => {
                let to = format!("/root/{file}");
                machine.system.copy_in(&self.package, &to, 0o644).map_err(failed(line))?;
                machine.run(line)
            }
            ["scp", from, to] => {
                let (other, to) = to.split_once(':').unwrap_or((name, to));
                let system = &self.machine(other)?.system;
                system.copy_in(&machine.system.path(from), to, 0o600).map_err(failed(line))
            }
            _ => machine.run(line),
        }
    }

    fn index(&self, name: &str) -> Result<usize> {
        let found = self.machines.iter().position(|m| m.network.name() == name);
        found.ok_or_else(|| Error::Answer {
            what: name.to_owned(),
            text: "there is no such host".into(),
        })
    }

    fn machine(&self, name: &str) -> Result<&Machine> {
        Ok(&self.machines[self.index(name)?])
    }

    /// Runs a command on a host.
    ///
    /// # Errors
    /// If it fails, or there is no such host.
    pub fn run(&self, name: &str, line: &str) -> Result {
        self.machine(name)?.run(line)
    }

    /// The network of a host.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn network(&self, name: &str) -> Result<&Host> {
        Ok(&self.machine(name)?.network)
    }

    /// The system of a host.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn system(&self, name: &str) -> Result<&nspawn::Host> {
        Ok(&self.machine(name)?.system)
    }

    /// A file of a host that runs, as seen from this machine.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn file(&self, name: &str, inside: &str) -> Result<PathBuf> {
        Ok(self.system(name)?.path(inside))
    }

    /// The init process of a host: `nsenter -a -t` opens a shell there.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn leader(&self, name: &str) -> Result<i32> {
        Ok(self.machine(name)?.system.leader().as_raw())
    }

    /// Applies a fault to a host.
    ///
    /// # Errors
    /// If there is no such host, or the kernel refuses.
    pub fn fault(&mut self, name: &str, fault: Fault) -> Result {
        let index = self.index(name)?;
        let machine = &mut self.machines[index];
        let programs = machine.network.processes();
        match fault {
            Fault::Kill => {
                machine.network.power_loss()?;
                machine.system.lose_power();
            }
            Fault::Stop => {
                // The command ends with the host.
                let _ = machine.run("systemctl poweroff");
                let init = machine.system.leader();
                let is_off = || nix::sys::signal::kill(init, None).is_err();
                nspawn::wait_for(is_off);
                machine.system.lose_power();
                machine.network.power_loss()?;
            }
            Fault::Freeze => signal_all(&programs, Signal::SIGSTOP),
            Fault::Cut => drop(machine.network.cut()?),
            Fault::Heal => {
                if machine.network.has_power() {
                    machine.network.heal()?;
                    signal_all(&programs, Signal::SIGCONT);
                } else {
                    machine.network.power_on()?;
                    machine.system.power_on().map_err(failed(name))?;
                }
            }
        }
        Ok(())
    }

    /// The output of `vipctl` and `patronictl`, from the first host of each kind that answers.
    pub fn status(&self) -> String {
        let mut text = String::new();
        for (kind, command) in
            [("hap", "vipctl status"), ("psql", "patronictl -c /etc/patroni/config.yml list")]
        {
            let mut alive = self
                .machines
                .iter()
                .filter(|m| m.network.name().starts_with(kind) && m.network.has_power());
            let printed = alive.find_map(|m| {
                let output =
                    m.system.run(["/usr/bin/timeout", "5", "/bin/sh", "-c", command]).ok()?;
                let printed = String::from_utf8_lossy(&output.stdout).into_owned();
                (!printed.is_empty())
                    .then(|| format!("{}# {command}\n{printed}\n", m.network.name()))
            });
            text += &printed.unwrap_or_else(|| format!("no {kind} host answers\n"));
        }
        text
    }
}

impl Machine {
    fn run(&self, line: &str) -> Result {
        let script = format!("cd /root\n{line}");
        let output =
            self.system.run(["/bin/sh", "-c", &script]).map_err(failed(self.network.name()))?;
        if output.status.success() {
            return Ok(());
        }
        let journal =
            self.system.run(["/usr/bin/journalctl", "--no-pager", "-n", "20", "-o", "cat"]);
        let journal = journal.map(|output| output.stdout).unwrap_or_default();
        let printed = [output.stdout, output.stderr, journal];
        let printed = printed.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let what = format!("{}# {line}", self.network.name());
        Err(Error::Answer { what, text: printed.concat() })
    }

    fn copy_reference(&self) -> Result {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../conf/reference");
        let all = std::fs::read_dir(&files).map_err(Error::io("read conf/reference"))?;
        for file in all.flatten() {
            let to = format!("{REFERENCE}/{}", file.file_name().to_string_lossy());
            self.system.copy_in(&file.path(), &to, 0o644).map_err(failed(to.clone()))?;
        }
        Ok(())
    }
}

/// Whether a list with commas names a host: as `hap1`, as `hap` for all with this name and a
/// number, or as `every`.
fn is_among(name: &str, hosts: &str) -> bool {
    let kind = name.trim_end_matches(|c: char| c.is_ascii_digit());
    hosts.split(',').any(|host| ["every", name, kind].contains(&host))
}

/// The text below the heading that begins with `heading`, with its subsections.
fn section<'a>(document: &'a str, heading: &str) -> Option<&'a str> {
    ["\n## ", "\n### "].into_iter().find_map(|level| {
        let (_, rest) = document.split_once(&format!("{level}{heading}"))?;
        rest.split(level).next()?.split("\n## ").next()
    })
}
