//! Hosts as their users have them: systemd, HAProxy, other processes, and either the package of vipd with
//! the file of `vipctl init`, or keepalived with its defaults.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::nspawn::{self, Host as Machine, Rootfs};
use netns_tests::three_nodes::VIP;
use netns_tests::usage::Usage;
use netns_tests::{Error, Host, Lab, Result, side_by_side, wait_until};

use crate::files::{PRIORITIES, host_address, host_name};

/// The script of keepalived reads the list of all processes.
const PROCESSES: usize = 100;
const HAPROXY: &str = "defaults\n mode http\n timeout client 1m\n timeout server 1m\n timeout connect 5s\n\
                       frontend web\n bind :80\n http-request return status 200\n";

type OfMachine<T> = std::result::Result<T, nspawn::Error>;

/// What keeps the address.
#[derive(Clone, Debug)]
pub(crate) enum Software {
    /// With the usual `killall -0 haproxy` every two seconds.
    Keepalived,
    KeepalivedWithoutScript,
    Vipd {
        package: PathBuf,
    },
}

pub(crate) struct Installed {
    // Fields are dropped in this order: the machines end before the lab.
    pub(crate) machines: Vec<Machine>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) client: Host,
    program: &'static str,
    _lab: Lab,
}

impl Installed {
    /// Returns when the first host holds the address.
    pub(crate) fn start(software: &Software, count: usize) -> Result<Self> {
        let installed = Self::prepare(software, count)?;
        for machine in &installed.machines {
            machine.sh(&format!("systemctl enable --now {}", installed.program));
        }
        if let Software::Vipd { .. } = software {
            installed.machines[0].sh("vipctl wait; vipctl move lb hap1 || true");
        }

        wait_until("the address on hap1", Duration::from_mins(1), || installed.is_served())?;
        Ok(installed)
    }

    /// Does everything but start the daemons.
    pub(crate) fn prepare(software: &Software, count: usize) -> Result<Self> {
        let lab = Lab::new("bench")?;
        let client = lab.host("client", &["192.168.34.200/24"])?;
        let host = |index| lab.host(&host_name(index), &[&format!("{}/24", host_address(index))]);
        let hosts: Vec<Host> = (0..count).map(host).collect::<Result<_>>()?;

        for host in &hosts {
            host.ip("route add default via 192.168.34.200")?;
        }

        let finish = r#"chroot "$root" systemctl disable keepalived"#;
        let root = Rootfs::ensure_with("bench-1", "keepalived psmisc", finish).map_err(failure)?;
        let machines = side_by_side(&hosts, |host| boot(&root, host));
        let machines = machines.into_iter().collect::<OfMachine<Vec<_>>>().map_err(failure)?;

        let (program, configured) = match software {
            Software::Vipd { package } => ("vipd", install_vipd(&machines, package)),
            Software::Keepalived => ("keepalived", configure_keepalived(&machines, true)),
            Software::KeepalivedWithoutScript => {
                ("keepalived", configure_keepalived(&machines, false))
            }
        };
        configured.map_err(failure)?;
        Ok(Self { machines, hosts, client, program, _lab: lab })
    }

    /// Whether the first host has the address, and no other one.
    pub(crate) fn is_served(&self) -> Result<bool> {
        let has: Vec<_> =
            self.hosts.iter().map(|host| host.has(VIP.into())).collect::<Result<_>>()?;
        Ok(has[0] && !has[1..].contains(&true))
    }

    /// The usage of all units of the program on a host. The processor time includes that of children
    /// that have ended.
    pub(crate) fn usage(&self, index: usize) -> Result<Usage> {
        let (mut cpu, mut pids) = (Duration::ZERO, Vec::new());
        for unit in self.cgroups(index)? {
            let stat = read(&unit.join("cpu.stat"))?;
            let micros =
                stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok());
            cpu += Duration::from_micros(micros.unwrap_or(0));

            let processes = read(&unit.join("cgroup.procs"))?;
            pids.extend(processes.lines().filter_map(|pid| pid.parse::<i32>().ok()));
        }
        Ok(Usage { cpu, ..Usage::of(&pids) })
    }

    /// How many packets all hosts have sent.
    pub(crate) fn packets(&self) -> Result<u64> {
        let mut sum = 0;
        for machine in &self.machines {
            let table = read(format!("/proc/{}/net/dev", machine.leader()).as_ref())?;
            let row = table.lines().find_map(|line| line.trim().strip_prefix("eth0:"));
            // Eight columns count what was received, and the next one the bytes that were sent.
            let sent = row.and_then(|row| row.split_whitespace().nth(9)?.parse::<u64>().ok());
            sum += sent.ok_or(Error::Answer { what: "packets of eth0".to_owned(), text: table })?;
        }
        Ok(sum)
    }

    /// The control groups of the services and slices that have the program's name in theirs.
    fn cgroups(&self, index: usize) -> Result<Vec<PathBuf>> {
        let of_init = read(format!("/proc/{}/cgroup", self.machines[index].leader()).as_ref())?;
        let of_init =
            of_init.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
        let hybrid = Path::new("/sys/fs/cgroup/unified");
        let root = if hybrid.exists() { hybrid } else { Path::new("/sys/fs/cgroup") };
        let slice = root.join(of_init).with_file_name("system.slice");

        let units = fs::read_dir(&slice).map_err(Error::io(format!("list {}", slice.display())))?;
        let own = units.flatten().filter(|unit| {
            unit.file_name().to_str().is_some_and(|name| name.contains(self.program))
        });
        Ok(own.map(|unit| unit.path()).collect())
    }
}

fn boot(root: &Rootfs, host: &Host) -> OfMachine<Machine> {
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot_from(root, host.name(), Some(&netns))?;

    let config = format!("global\n user haproxy\n group haproxy\n{HAPROXY}");
    machine.write("/etc/haproxy/haproxy.cfg", config.as_bytes(), 0o644)?;
    machine.sh("systemctl restart haproxy");

    let running: usize = machine.sh("ps -e --no-headers | wc -l").trim().parse().unwrap_or(0);
    let others = "sleep infinity & ".repeat(PROCESSES.saturating_sub(running));
    machine.sh(&format!("systemd-run --quiet sh -c '{others} wait'"));
    Ok(machine)
}

fn install_vipd(machines: &[Machine], package: &Path) -> OfMachine<()> {
    for machine in machines {
        machine.copy_in(package, "/root/vipd.deb", 0o644)?;
    }
    side_by_side(machines, |machine| machine.sh("dpkg -i /root/vipd.deb"));

    let others = (1..machines.len()).map(|n| format!(" {}={}", host_name(n), host_address(n)));
    machines[0].sh(&format!("vipctl init --address {VIP}{}", others.collect::<Vec<_>>().concat()));
    for machine in &machines[1..] {
        for file in ["/etc/vipd/vipd.toml", "/etc/vipd/secret"] {
            let original = machines[0].path(file);
            let mode = original.metadata().map_or(0o600, |file| file.mode() & 0o777);
            machine.copy_in(&original, file, mode)?;
        }
    }
    Ok(())
}

fn configure_keepalived(machines: &[Machine], has_script: bool) -> OfMachine<()> {
    let (script, tracking) = if has_script {
        let script = "global_defs {\n script_user root\n}\n\
                      vrrp_script haproxy {\n script \"/usr/bin/killall -0 haproxy\"\n interval 2\n}\n";
        (script, " track_script {\n  haproxy\n }\n")
    } else {
        ("", "")
    };

    for (machine, priority) in machines.iter().zip(PRIORITIES) {
        let config = format!(
            "{script}vrrp_instance lb {{\n interface eth0\n virtual_router_id 85\n priority {priority}\n \
             virtual_ipaddress {{\n  {VIP}/24\n }}\n{tracking}}}\n"
        );
        machine.write("/etc/keepalived/keepalived.conf", config.as_bytes(), 0o644)?;
    }
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(Error::io(format!("read {}", path.display())))
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failure(error: nspawn::Error) -> Error {
    Error::Answer { what: "a host with systemd".to_owned(), text: error.to_string() }
}
