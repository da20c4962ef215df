//! The disturbances, and how the lab causes them.

use std::fmt;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::clients::{BusyClient, Work};
use super::{AFTERWARDS, PORT, ProxyCluster, TIMEOUT};
use crate::hosts::process::signal_all;
use crate::run::stdout_of;
use crate::three_nodes::{Daemon, ThreeNodes, VIP};
use crate::{Cut, Host, Result, pause};

/// How long frames are lost, or the links are full.
const BAD_NETWORK: Duration = Duration::from_secs(4);
/// How long `ufw reload` drops packets.
const FIREWALL_RELOAD: Duration = Duration::from_millis(300);
const UPLOADS: usize = 30;

/// What stands still in a pause. A paused host runs no process, and its frames are lost. Its clock
/// goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Paused {
    /// The switch forwards nothing, and the hosts run.
    Switch,
    /// All load balancers but the holder.
    Backups,
    /// All load balancers.
    AllHosts,
    /// The holder.
    Holder,
}

/// Something that happens to a cluster, and ends again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// A pause of this length.
    Pause(Paused, Duration),
    /// The switch loses a tenth of all frames.
    Loss,
    /// Clients upload through ports of 100 Mbit/s that have a queue of 250 ms.
    FullLink,
    /// The holder drops all packets that arrive, as it does during `ufw reload`.
    FirewallReload,
    /// The holder's daemon ends as for an upgrade, and starts again.
    Restart,
    /// The holder's daemon is killed, and starts again at once.
    Crash,
    /// The holder loses its power, and boots when another host has taken over.
    PowerLoss,
}

impl Disturbance {
    /// Those after which the holder can go on serving.
    pub fn ordinary() -> Vec<Self> {
        let mut all = Vec::new();
        for paused in [Paused::Switch, Paused::Backups, Paused::AllHosts, Paused::Holder] {
            all.extend([300, 1000, 2000].map(|ms| Self::Pause(paused, Duration::from_millis(ms))));
        }
        all.extend([Self::Loss, Self::FullLink, Self::FirewallReload, Self::Restart, Self::Crash]);
        all
    }
}

impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pause(paused, time) => {
                let what = match paused {
                    Paused::Switch => "switch pauses",
                    Paused::Backups => "backups pause",
                    Paused::AllHosts => "all hosts pause",
                    Paused::Holder => "holder pauses",
                };
                write!(f, "{what} for {} s", time.as_secs_f64())
            }
            Self::Loss => write!(f, "10 % loss for {} s", BAD_NETWORK.as_secs()),
            Self::FullLink => write!(f, "full link for {} s", BAD_NETWORK.as_secs()),
            Self::FirewallReload => f.write_str("firewall reload"),
            Self::Restart => f.write_str("restart of the daemon"),
            Self::Crash => f.write_str("crash of the daemon"),
            Self::PowerLoss => f.write_str("power loss"),
        }
    }
}

impl ProxyCluster {
    /// Returns when the disturbance is over, with the number of its uploads that were cut.
    pub(super) fn cause(&mut self, disturbance: Disturbance, holder: usize) -> Result<usize> {
        match disturbance {
            Disturbance::Pause(paused, time) => self.pause(paused, holder, time)?,
            Disturbance::Loss => {
                let loss = Cut { from: None, to: None, percent: 10 };
                self.nodes.lab.switch().change_cuts(|cuts| cuts.extend([loss]))?;
                pause(BAD_NETWORK);
                self.nodes.lab.heal()?;
            }
            Disturbance::FullLink => return self.fill_links(),
            Disturbance::FirewallReload => {
                let namespace = self.nodes.hosts[holder].namespace();
                drop_traffic(namespace, "inet", "input", &["eth0", "lo"], FIREWALL_RELOAD)?;
                pause(FIREWALL_RELOAD);
            }
            Disturbance::Restart => self.restart(holder)?,
            Disturbance::Crash => {
                self.nodes.kill(holder);
                self.start_daemon(holder)?;
            }
            Disturbance::PowerLoss => {
                self.nodes.power_loss(holder)?;
                self.nodes.wait_holder(TIMEOUT)?;
                pause(AFTERWARDS);
                self.nodes.hosts[holder].power_on()?;
                self.boot(holder)?;
            }
        }
        Ok(0)
    }

    fn pause(&self, paused: Paused, holder: usize, time: Duration) -> Result {
        let (mut ports, mut processes) = (Vec::new(), Vec::new());
        for (n, host) in self.nodes.hosts.iter().enumerate() {
            let stands_still = match paused {
                Paused::Switch => false,
                Paused::Backups => n != holder,
                Paused::AllHosts => true,
                Paused::Holder => n == holder,
            };
            if stands_still {
                processes.extend(host.processes());
            }
            if stands_still || paused == Paused::Switch {
                ports.push(host.name());
            }
        }
        drop_traffic(&self.nodes.lab.switch().namespace, "bridge", "forward", &ports, time)?;
        signal_all(&processes, Signal::SIGSTOP);
        pause(time);
        signal_all(&processes, Signal::SIGCONT);
        Ok(())
    }

    /// Returns the number of uploads that were cut.
    fn fill_links(&self) -> Result<usize> {
        self.change_queues("add", "tbf rate 100mbit burst 128k latency 250ms")?;
        let mut uploads = Vec::new();
        for _ in 0..UPLOADS {
            uploads.push(BusyClient::start(&self.uploader, (VIP, PORT).into(), Work::Upload)?);
        }
        pause(BAD_NETWORK);
        let cut = uploads.into_iter().map(|upload| upload.seen().cuts).sum();
        self.change_queues("del", "")?;
        Ok(cut)
    }

    /// Runs `tc qdisc` for the switch port of each load balancer.
    fn change_queues(&self, verb: &str, queue: &str) -> Result {
        let mut commands = String::new();
        for host in &self.nodes.hosts {
            commands += &format!("qdisc {verb} dev {} root {queue}\n", host.name());
        }
        let namespace = &self.nodes.lab.switch().namespace;
        stdout_of(&["tc", "-n", namespace, "-batch", "-"], &commands).map(drop)
    }

    fn restart(&mut self, n: usize) -> Result {
        let (mut process, signal) = match self.nodes.daemons[n].take() {
            // Without systemd, this signal tells vipd that it will be started again.
            Some(Daemon::Vipd(vipd)) => (vipd.process, Signal::SIGQUIT),
            Some(Daemon::Keepalived(process)) => (process, Signal::SIGTERM),
            None => return self.start_daemon(n),
        };
        process.signal(signal)?;
        process.wait(TIMEOUT)?;
        self.start_daemon(n)
    }
}

/// Makes the host that uploads, with the client as its router. Without a router, Linux counts frames
/// in the switch as not yet sent, and TCP never fills the queue. Nor does it with BBR.
pub(super) fn make_uploader(nodes: &ThreeNodes) -> Result<Host> {
    nodes.client.sysctl("net/ipv4/ip_forward", "1")?;
    for scope in ["all", "eth0"] {
        nodes.client.sysctl(&format!("net/ipv4/conf/{scope}/send_redirects"), "0")?;
    }
    let uploader = nodes.lab.host("uploader", &["192.168.34.201/24"])?;
    uploader.ip(&format!("route add {VIP} via 192.168.34.200 congctl cubic\n"))?;
    Ok(uploader)
}

/// Begins to drop the traffic of `interfaces` at a hook of nftables. The kernel ends that after
/// `time`, so a busy machine does not make it longer.
fn drop_traffic(
    namespace: &str,
    family: &str,
    hook: &str,
    interfaces: &[&str],
    time: Duration,
) -> Result {
    let table = format!("{family} hiccup");
    let rules = format!(
        "add table {table}\n\
         add set {table} silent {{ type ifname; flags timeout; }}\n\
         add chain {table} traffic {{ type filter hook {hook} priority 0; }}\n\
         flush chain {table} traffic\n\
         add rule {table} traffic iifname @silent drop\n\
         add rule {table} traffic oifname @silent drop\n"
    );
    let nft = ["ip", "netns", "exec", namespace, "nft", "-f", "-"];
    // After a change of rules, nft takes a while to end. The time must not run yet.
    stdout_of(&nft, &rules)?;
    let mut elements = String::new();
    for name in interfaces {
        elements += &format!(
            "add element {table} silent {{ \"{name}\" timeout {}ms }}\n",
            time.as_millis()
        );
    }
    stdout_of(&nft, &elements).map(drop)
}
