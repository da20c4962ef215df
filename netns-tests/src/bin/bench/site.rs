//! Three hosts that serve an address of each family, and a client. vipd has the times of
//! `vipctl init`, and only the capabilities of its unit: with more, the kernel runs the gate faster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::vipd::{binary, status};
use netns_tests::{Error, Host, Lab, Proc, Result, wait_until};

use crate::bed::{BACKUP, HOLDER};
use crate::files::{self, PRIORITIES, VIRTUAL_NETWORK, host_address, host_name, vip};
use crate::setting::{SLOW_INTERVAL, Setting, Size};

const VIP4: IpAddr = IpAddr::V4(vip(0));
const VIP6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 0, 0x85));
pub(crate) const VIPS: [(&str, IpAddr); 2] = [("IPv4", VIP4), ("IPv6", VIP6)];
pub(crate) const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 200);
/// As in `systemd/vipd.service`.
const CAPABILITIES: &str = "--bounding-set=-all,+net_admin,+net_raw,+sys_nice,+ipc_lock,+bpf";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Keepalived,
    Vipd,
    /// An earlier vipd. It has no targets.
    Before(PathBuf),
}

impl Program {
    /// The builds of vipd to measure.
    pub(crate) fn builds(chosen: &[Setting], before: Option<&Path>) -> Vec<Self> {
        if chosen.iter().all(|setting| setting.is_keepalived()) {
            return Vec::new();
        }
        before.map(|path| Self::Before(path.to_owned())).into_iter().chain([Self::Vipd]).collect()
    }

    /// The name of its row for `what`.
    pub(crate) fn row(&self, what: &str) -> String {
        if matches!(self, Self::Before(_)) { format!("{what}, before") } else { what.to_owned() }
    }
}

pub(crate) struct Site {
    // Fields are dropped in this order: the daemons end before the lab.
    pub(crate) daemons: Vec<Proc>,
    pub(crate) holder: Host,
    backup: Host,
    pub(crate) client: Host,
    _lab: Lab,
}

impl Site {
    pub(crate) fn start(program: &Program) -> Result<Self> {
        let lab = Lab::new("bench")?;
        let client = lab.host("client", &[&format!("{CLIENT}/24"), "fd00:34::200/64"])?;
        client.ip(&format!("route add {VIRTUAL_NETWORK} dev eth0\n"))?;
        let host =
            |n| lab.host(&host_name(n), &[&(host_address(n) + "/24"), &(host_address6(n) + "/64")]);
        let hosts: Vec<Host> = (0..PRIORITIES.len()).map(host).collect::<Result<_>>()?;
        let start = |(host, priority)| match program {
            Program::Keepalived => start_keepalived(host, priority),
            Program::Vipd => start_vipd(&lab, host, &binary("vipd")?),
            Program::Before(path) => start_vipd(&lab, host, path),
        };
        let daemons = hosts.iter().zip(PRIORITIES).map(start).collect::<Result<_>>()?;
        let (holder, backup) = (hosts[HOLDER].clone(), hosts[BACKUP].clone());
        let mut site = Self { daemons, holder, backup, client, _lab: lab };
        let waited = wait_until("a holder", Duration::from_secs(20), || Ok(site.check().is_ok()));
        site.check().and(waited)?;
        Ok(site)
    }

    /// Fails unless the first host serves. A daemon that has ended would look cheap.
    pub(crate) fn check(&mut self) -> Result {
        let daemon = &mut self.daemons[HOLDER];
        if daemon.is_running() && self.holder.has(VIP4)? && self.holder.has(VIP6)? {
            return Ok(());
        }
        Err(Error::Answer { what: "hap1 does not serve".to_owned(), text: daemon.log() })
    }

    /// How many of the holder's connections its successor could reset.
    pub(crate) fn known_to_backup(&self) -> Result<u64> {
        let status = status(&self.backup, &runtime_dir(&self.backup)?)?;
        Ok(status["connections"][0]["known"].as_u64().unwrap_or(0))
    }
}

fn host_address6(index: usize) -> String {
    format!("fd00:34::{}", 132 + index)
}

fn runtime_dir(host: &Host) -> Result<PathBuf> {
    Ok(host.run_dir()?.join("vipd"))
}

fn start_keepalived(host: &Host, priority: u8) -> Result<Proc> {
    let instance =
        |ip: String| Instance { interval: SLOW_INTERVAL, ..Instance::new(1, priority, &[&ip]) };
    keepalived::start(host, &[format!("{VIP4}/32"), format!("{VIP6}/64")].map(instance))
}

fn start_vipd(lab: &Lab, host: &Host, program: &Path) -> Result<Proc> {
    let config = files::with_times_of_init(lab, Size::ONE)?
        .map_nodes(|n, node| node.address6(&host_address6(n)))
        .map_groups(|group| group.address(format!("{VIP6}/64")));
    let paths = [
        ("config", host.write("vipd/vipd.toml", &config.text())?),
        ("runtime-dir", runtime_dir(host)?),
        ("gate-dir", host.gate_dir()?),
        ("state-dir", host.dir().join("state")),
    ];
    let options = paths.map(|(name, path)| format!("--{name}={}", path.display()));
    let program = program.to_string_lossy();
    let mut argv =
        vec!["setpriv", "--inh-caps=-all", CAPABILITIES, &program, "--node", host.name()];
    argv.extend(options.iter().map(String::as_str));
    host.spawn("vipd", &argv)
}
