//! Three load balancers with vipd and HAProxy, two web servers and a client: the hosts of
//! `make demo` and `make lab`.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::hosts::process::signal_all;
use crate::peer::backend::Backend;
use crate::peer::haproxy;
use crate::three_nodes::{GROUP, Kind, PATIENT_LEASE, ThreeNodes};
use crate::{Result, wait_until};

/// Port of the load balancers.
pub const PORT: u16 = 5000;

/// What prevents two hosts from serving at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Safety {
    /// The votes of a majority, and a gate in the kernel
    Lease,
    /// The timers of VRRP, as with keepalived
    Vrrp,
}

/// The two sets of times that `vipctl init` can write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Times {
    /// Without an option.
    Patient,
    /// With `--fast`.
    Fast,
}

/// The hosts. Fields are dropped in this order.
#[derive(Debug)]
pub struct WebCluster {
    _backends: Vec<Backend>,
    /// The configuration, without the proxy.
    config: String,
    /// The command with which vipd starts HAProxy.
    pub proxy: Vec<String>,
    /// The load balancers and the client.
    pub nodes: ThreeNodes,
}

impl WebCluster {
    /// Makes the hosts, and starts the web servers.
    pub fn new(label: &str, safety: Safety, times: Times) -> Result<Self> {
        let kind = if safety == Safety::Lease { Kind::Lease } else { Kind::Vrrp };
        let nodes = ThreeNodes::new(label, kind)?.with_lease(None);
        let config = match (times, safety) {
            (Times::Fast, _) => nodes.builder(),
            (Times::Patient, Safety::Lease) => nodes.builder().lease(PATIENT_LEASE),
            (Times::Patient, Safety::Vrrp) => {
                nodes.builder().map_groups(|group| group.interval(Duration::from_secs(1)))
            }
        };
        let config = match safety {
            Safety::Lease => config.map_groups(|group| group.keys("graceful = \"30s\"")),
            Safety::Vrrp => config,
        };

        let (mut backends, mut servers) = (Vec::new(), Vec::new());
        for (name, number) in [("web1", 10), ("web2", 11)] {
            let address = Ipv4Addr::new(192, 168, 34, number);
            let host = nodes.lab.host(name, &[&format!("{address}/24")])?;
            backends.push(Backend::start(&host, 8000)?);
            servers.push((name, SocketAddr::from((address, 8000))));
        }
        let file = haproxy::write_shared_config(nodes.lab.dir(), PORT, &servers)?;
        Ok(Self {
            _backends: backends,
            config: config.text(),
            proxy: haproxy::command(&file).into(),
            nodes,
        })
    }

    /// Starts vipd on host number `n`. A host that has a configuration file keeps it.
    pub fn start(&mut self, n: usize) -> Result {
        let file = self.nodes.hosts[n].dir().join("vipd/vipd.toml");
        let config = std::fs::read_to_string(file).unwrap_or_else(|_| {
            let (group, command) = (&self.config, &self.proxy);
            format!("{group}\n[group.proxy]\ncommand = {command:?}\nrun = \"always\"\n")
        });
        self.nodes.start_with(n, &config)
    }

    /// Waits until one host holds the address, the others are backups, every proxy runs, and every
    /// host votes. A host that has lost its votes in a stop or a boot gives none for two seconds.
    pub fn settle(&mut self) -> Result {
        wait_until("one holder and two backups", Duration::from_secs(15), || {
            let mut roles = Vec::new();
            for n in 0..3 {
                let vipd = self.nodes.vipd(n);
                let votes = vipd.status()?["voting"]["quiet-until"].is_null();
                if votes && vipd.proxy_runs(GROUP)? {
                    roles.push(vipd.role(GROUP)?);
                }
            }
            roles.sort();
            Ok(roles == ["active", "backup", "backup"] && self.nodes.holders()?.len() == 1)
        })?;
        Ok(())
    }

    /// Kills HAProxy on host number `n`.
    pub fn kill_proxy(&self, n: usize) {
        let mut pids = self.nodes.hosts[n].processes();
        pids.retain(|pid| {
            std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"haproxy\n")
        });
        signal_all(&pids, Signal::SIGKILL);
    }

    /// The name of the host with this address, which HAProxy puts into its answers.
    pub fn name_of(&self, address: &str) -> String {
        let has = |n: &usize| address == format!("192.168.34.13{}", n + 2);
        (0..3).find(has).map_or(address, |n| self.nodes.hosts[n].name()).to_owned()
    }
}
