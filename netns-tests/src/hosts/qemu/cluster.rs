//! Three hosts and a client in one emulated machine, each in a network namespace. The daemons have
//! the user, the capabilities and the limits of the shipped unit.
//!
//! Emulation is slow, so the lease is long, and nothing here measures time.

use std::path::Path;
use std::time::Duration;

use super::{Machine, Programs, Release, tools, unit};
use crate::clock::wait_until;
use crate::config::{Config, Group, Node, Safety};
use crate::three_nodes::KEY;
use crate::{Error, Result};

/// The names of the hosts. Each has a directory of that name in `/run`.
pub const HOSTS: [&str; 3] = ["hap1", "hap2", "hap3"];
/// The virtual IPv4 address.
pub const VIP: &str = "192.168.34.85";
/// The virtual IPv6 address.
pub const VIP6: &str = "fd00:34::85";
/// Programs of which `busybox` has no version, or one that can do too little.
const TOOLS: [&str; 6] = ["ipvsadm", "ip", "tc", "nft", "prlimit", "setpriv"];
/// How long to wait for a state. Beside other emulated machines, a daemon needs over a minute to start.
const PATIENCE: Duration = Duration::from_secs(100);
/// The file with a line for each round of the client: the hardware addresses that answered.
const ROUNDS: &str = "/run/rounds";
/// The program `arp_rounds` for a machine that cannot run ours. Its rounds take longer. It asks
/// from an address of its own, or it would also count the answers to the client's kernel.
const ARP_ROUNDS: &str = r#"#!/bin/sh
own=192.168.34.99
/usr/bin/ip addr add $own/32 dev $1
while true; do
    answers=$(arping -c 1 -s $own -I $1 $2 & usleep 200000; kill $! 2>/dev/null)
    echo $(echo "$answers" | sed -n "s/://g; s/.*reply from.*\[\(.*\)\].*/\1/p")
done"#;

/// What is below the interface `lan` of the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Nothing: it is a card.
    Flat,
    /// It is a VLAN on a bond of two cards.
    VlanOnBond,
    /// It is a card in a VRF.
    Vrf,
}

impl Network {
    /// The commands of `ip` that make `lan` from the cards `eth0` and `eth1`.
    fn commands(self) -> &'static str {
        match self {
            Self::Flat => "link set eth0 name lan",
            Self::VlanOnBond => {
                "link add bond0 type bond mode active-backup miimon 100\n\
                 link set eth0 master bond0\nlink set eth1 master bond0\nlink set bond0 up\n\
                 link add lan link bond0 type vlan id 34"
            }
            Self::Vrf => {
                "link set eth0 name lan\nlink add blue up type vrf table 10\n\
                 link set lan master blue"
            }
        }
    }
}

/// The machine with the hosts.
#[derive(Debug)]
pub struct Cluster {
    /// The machine itself.
    pub machine: Machine,
}

fn mac(host: usize) -> String {
    format!("02:00:00:00:00:{:02x}", host + 1)
}

impl Cluster {
    /// Boots the machine. `arp_rounds` is the program of that name.
    pub fn boot(name: &str, release: Release, arp_rounds: &Path) -> Result<Self> {
        let programs = [tools(&TOOLS)?, vec![arp_rounds.to_owned()]].concat();
        Self::prepare(Machine::with(name, release, "", &programs)?)
    }

    /// Boots an arm64 machine with the kernel of Debian 12 and the files of this package of vipd.
    pub fn boot_arm64(name: &str, package: &Path) -> Result<Self> {
        let mut machine = Machine::start(name, Release::Bookworm, "", Programs::Arm64(package))?;
        machine.write("/usr/bin/arp_rounds", ARP_ROUNDS)?;
        machine.run("chmod +x /usr/bin/arp_rounds")?;
        Self::prepare(machine)
    }

    fn prepare(mut machine: Machine) -> Result<Self> {
        machine.run("mkdir /var && ln -s /run /var/run")?;
        machine.run(&unit::add_user()?)?;
        machine.write("/etc/secret", KEY)?;
        machine.run(&format!("chown {} /etc/secret && chmod 600 /etc/secret", unit::ID))?;
        Ok(Self { machine })
    }

    /// The file of the hosts, with this `safety`.
    pub fn config(safety: Safety) -> Config {
        let node = |n: usize| Node::new(HOSTS[n], &format!("192.168.34.1{n}"));
        let group = Group::new("web", 85)
            .addresses([format!("{VIP}/24"), format!("{VIP6}/64")])
            .interval(Duration::from_secs(1))
            .safety(safety);
        Config::new("lb")
            .secret("/etc/secret")
            .lease(Duration::from_secs(3))
            .nodes((0..HOSTS.len()).map(node))
            .group(group)
    }

    /// Makes the hosts, without daemons, and the client, which asks for the address from now on.
    pub fn connect(&mut self, network: Network) -> Result {
        let names = HOSTS.iter().chain(&["client"]);
        let mut switch = String::from("link add br0 up type bridge\n");
        self.machine.run("/usr/bin/ip netns add switch")?;
        for name in names.clone() {
            self.machine.run(&format!("/usr/bin/ip netns add {name}"))?;
            for card in ["eth0", "eth1"] {
                switch += &format!(
                    "link add {name}-{card} up master br0 type veth peer name {card} netns {name}\n"
                );
            }
        }
        self.ip("switch", &switch)?;
        for (n, name) in names.enumerate() {
            let is_flat = *name == "client" && network == Network::Vrf;
            let below = if is_flat { Network::Flat } else { network }.commands();
            let commands = format!(
                "link set lo up\nlink set eth0 address {}\n{below}\nlink set lan up\n\
                 addr add 192.168.34.1{n}/24 dev lan\naddr add fd00:34::1{n}/64 dev lan nodad",
                mac(n)
            );
            self.ip(name, &commands)?;
        }
        let ask = format!("/usr/bin/ip netns exec client arp_rounds lan {VIP}");
        self.machine.run(&format!("{ask} >{ROUNDS} </dev/null & client=$!")).map(drop)
    }

    /// Runs commands of `ip`, one in each line, on a host.
    pub fn ip(&mut self, host: &str, commands: &str) -> Result {
        self.machine.write("/run/batch", commands)?;
        self.machine.run(&format!("/usr/bin/ip -n {host} -batch /run/batch")).map(drop)
    }

    /// Runs a program on a host, and returns what it printed.
    pub fn run(&mut self, host: &str, command: &str) -> Result<String> {
        self.machine.run(&format!("/usr/bin/ip netns exec {host} {command}"))
    }

    /// Runs `vipctl` on a host as root. Returns its exit status, and what it printed.
    pub fn ctl(&mut self, host: &str, arguments: &str) -> Result<(String, String)> {
        self.machine.run(&format!("hostname {host}"))?;
        let vipctl = format!("vipctl --runtime-dir /run/{host}/run {arguments}");
        self.machine.try_run(&format!("/usr/bin/ip netns exec {host} {vipctl}"))
    }

    /// Starts the daemons with this file.
    pub fn start(&mut self, config: &str) -> Result {
        for name in HOSTS {
            let dir = format!("/run/{name}");
            self.machine.run(&format!(
                "mkdir -p {dir}/gate && mount -t bpf -o mode=0700 vipd {dir}/gate"
            ))?;
            self.machine.write(&format!("{dir}/vipd.toml"), config)?;
            self.machine.run(&format!("chown -R {0}:{0} {dir}", unit::ID))?;
            self.machine.run(&format!(
                "/usr/bin/ip netns exec {name} {} vipd --config {dir}/vipd.toml --node {name} \
                 --runtime-dir {dir}/run --state-dir {dir}/state --gate-dir {dir}/gate \
                 >{dir}/log 2>&1 </dev/null & {name}=$!",
                unit::launcher()?
            ))?;
        }
        Ok(())
    }

    /// Sends a signal, such as `STOP`, to the daemon of a host.
    pub fn signal(&mut self, host: &str, signal: &str) -> Result {
        self.machine.run(&format!("kill -{signal} ${host}")).map(drop)
    }

    /// Waits until `done`; an error has the logs of the daemons.
    pub fn wait(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> Result<bool>) -> Result {
        let waited = wait_until(what, PATIENCE, || {
            // The daemons need the machine's only processor.
            self.machine.run("usleep 300000")?;
            done(self)
        });
        let Err(error) = waited else { return Ok(()) };
        let logs =
            self.machine.try_run(&format!("tail -n 25 /run/log /run/*/log; uniq -c {ROUNDS}"))?.1;
        Err(Error::Answer { what: what.to_owned(), text: format!("{error}\n{logs}") })
    }

    /// Waits until a single host other than `but` answers the client's ARP requests, and its pings
    /// to both addresses are answered. Returns that host.
    pub fn wait_served(&mut self, but: Option<&str>) -> Result<&'static str> {
        let mut holder = "";
        self.wait("a host that serves", |cluster| {
            let last = cluster.machine.run(&format!("tail -n 1 {ROUNDS}"))?;
            let mut hosts = HOSTS.into_iter().enumerate();
            let found = hosts.find(|(n, _)| mac(*n).replace(':', "") == last.trim());
            let Some((_, name)) = found.filter(|(_, name)| Some(*name) != but) else {
                return Ok(false);
            };
            holder = name;
            for address in [VIP, VIP6] {
                cluster.run("client", &format!("ping -c1 -W2 {address}"))?;
            }
            Ok(true)
        })?;
        Ok(holder)
    }

    /// How many rounds of ARP requests were answered by one host, and how many by several.
    pub fn rounds(&mut self) -> Result<(usize, usize)> {
        let text = self.machine.run(&format!("cat {ROUNDS}"))?;
        let answers: Vec<_> = text.lines().map(|line| line.split_whitespace().count()).collect();
        let count = |is: fn(&&usize) -> bool| answers.iter().filter(is).count();
        Ok((count(|hosts| **hosts == 1), count(|hosts| **hosts > 1)))
    }

    /// Stops the daemons in order. Their hosts stay.
    pub fn stop(&mut self) -> Result {
        self.machine.run("kill $hap1 $hap2 $hap3; wait $hap1 $hap2 $hap3; true").map(drop)
    }

    /// Removes the hosts and the client, after [`stop`](Self::stop).
    pub fn disconnect(&mut self) -> Result {
        let files = "umount /run/hap?/gate && rm -r /run/hap?";
        self.machine
            .run(&format!("kill $client; /usr/bin/ip -all netns delete && {files}"))
            .map(drop)
    }
}
