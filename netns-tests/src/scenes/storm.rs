//! Random faults and changes on a cluster of three or four hosts, several at once.

mod fault;
mod log;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use nix::sys::signal::Signal;
use vipd_formats::config::Lease;
use vipd_linux::state::membership::MembershipRecord;

use crate::clock::{Stamp, pause};
use crate::freezer::Freezer;
use crate::hosts::process::signal_all;
use crate::three_nodes::{Kind, ThreeNodes};
use crate::{Disk, Error, Proc, Random, Result};

use fault::{COMMON, Fault, OF_VIPD, Part, WHOLE_HOST};
pub use log::StormLog;

/// The longest pauses between two faults. Of eight pauses, three are short, three are longer, and
/// two are long.
const PAUSES: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(600), Duration::from_secs(4)];
/// How long a host may take to get over a fault.
pub const GRACE: Duration = Duration::from_secs(1);
/// The longest time that a fault lasts, and that a new file takes to reach a host.
const LONGEST_FAULT: Duration = Duration::from_millis(1500);
/// Time limit for a stop of a daemon, and for a change of the voters.
const RECOVERY: Duration = Duration::from_mins(1);
/// How often the storm checks whether a change of the voters is complete.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Then the operator reloads again: vipd refuses a file without a voter that it needs just now.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Three nodes, and one host that can be added.
const HOSTS: usize = 4;

/// The values of `lease` and `queue-time` that a storm changes between, in milliseconds. It begins
/// with the first.
pub type Leases = [(u32, u32); 3];
/// The default, and longer ones.
pub const USUAL_LEASES: Leases = [(220, 20), (300, 20), (400, 20)];
/// The shortest lease, with times for queues that suit the lab's links.
pub const SHORTEST_LEASES: Leases = [(20, 2), (20, 3), (20, 5)];

/// A storm of random faults. The same seed gives nearly the same faults, at nearly the same times.
#[derive(Debug)]
pub struct Storm {
    pending: Vec<Pending>,
    disks: Vec<Disks>,
    /// The hosts; dropped after their faults and disks.
    pub cluster: ThreeNodes,
    /// What has happened so far.
    pub log: StormLog,
    kind: Kind,
    leases: Leases,
    random: Random,
    /// The newest file.
    file: File,
    /// The file that each host has.
    configs: Vec<String>,
    /// When which host gets the newest file.
    reloads: Vec<(Stamp, usize)>,
}

#[derive(Debug)]
struct Disks {
    runtime: Disk,
    state: Disk,
}

/// What changes in the configuration.
#[derive(Debug)]
struct File {
    nodes: Vec<usize>,
    second_address: bool,
    /// An index of [`Leases`].
    lease: usize,
}

/// A fault that must be undone.
#[derive(Debug)]
struct Pending {
    fault: Fault,
    at: Stamp,
    host: usize,
    /// The other host that the fault affects, if there is one.
    peer: Option<usize>,
    since: Stamp,
    undo: Undo,
}

#[derive(Debug)]
enum Undo {
    Start,
    Continue(Vec<i32>),
    Thaw {
        _frozen: Freezer,
    },
    PowerOn,
    Heal,
    CarrierUp,
    LinkUp,
    Idle {
        _programs: Vec<Proc>,
    },
    LoadFirewall,
    FreeRuntime,
    FreeState,
    FreeBoth,
    Uninstall,
    /// The host can get other faults again, but the voters are still changing.
    WaitForVoters,
}

impl Storm {
    /// Makes the hosts, and starts the daemons of three of them.
    pub fn new(label: &str, kind: Kind, leases: Leases, seed: u64) -> Result<Self> {
        let mut cluster = ThreeNodes::new(label, kind)?.with_lease(None);
        cluster.add_host()?;
        let disks = |host| Ok(Disks { runtime: Disk::runtime(host)?, state: Disk::state(host)? });
        let disks = cluster.hosts.iter().map(disks).collect::<Result<_>>()?;
        let mut storm = Self {
            pending: Vec::new(),
            disks,
            configs: Vec::new(),
            cluster,
            log: StormLog::default(),
            kind,
            leases,
            random: Random::new(seed),
            file: File { nodes: vec![0, 1, 2], second_address: false, lease: 0 },
            reloads: Vec::new(),
        };
        storm.configs = vec![storm.config(); HOSTS];
        storm.cluster.start_all(&storm.config())?;
        Ok(storm)
    }

    /// Causes faults for `during`, on at most `hosts` hosts at a time. Then undoes them all.
    pub fn run(&mut self, during: Duration, hosts: usize) -> Result {
        self.disks.iter().try_for_each(|disks| disks.state.back_up())?;
        let begin = Stamp::now();
        let end = begin + during;
        let mut next = begin;
        while Stamp::now() < end || !self.pending.is_empty() || !self.reloads.is_empty() {
            self.undo_due()?;
            self.reload_due()?;
            if (next..end).contains(&Stamp::now()) {
                let longest = PAUSES[self.random.below(8) / 3];
                next = Stamp::now() + self.random.time_below(longest);
                self.start_fault(hosts)?;
            }
            let oldest = self.pending.iter().map(|p| p.since).min().unwrap_or(end);
            if Stamp::now() > oldest + RECOVERY {
                let what = format!("the end of {:?} and {:?}", self.pending, self.reloads);
                return Err(Error::Timeout { what, within: RECOVERY });
            }
            pause(Duration::from_millis(1));
        }
        self.record("end of the faults".to_owned());
        self.log.lasted = (begin, Stamp::now());
        Ok(())
    }

    fn record(&mut self, what: String) {
        self.log.events.push((Stamp::now(), what));
    }

    /// Whether one of these parts of host number `n` has a fault.
    fn has_fault(&self, n: usize, parts: &[Part]) -> bool {
        let of_host = self.pending.iter().filter(|p| p.host == n);
        let mut lasting = of_host.filter(|p| !matches!(p.undo, Undo::WaitForVoters));
        lasting.any(|p| p.fault.parts().iter().any(|part| parts.contains(part)))
    }

    /// The hosts that have a fault, or have not yet got over one.
    fn faulty_hosts(&self) -> BTreeSet<usize> {
        let lasting = self.pending.iter().filter(|p| !p.fault.is_harmless()).map(|p| p.host);
        let recent = self.log.faulty_hosts.iter().filter(|(.., to)| Stamp::now() < *to + GRACE);
        lasting.chain(recent.map(|(host, ..)| *host)).collect()
    }

    fn start_fault(&mut self, hosts: usize) -> Result {
        let all = [COMMON.as_slice(), &OF_VIPD].concat();
        let fault = all[self.random.below(all.len())];
        let nodes = &self.file.nodes;
        let place = self.random.below(nodes.len());
        let other = nodes[(place + 1 + self.random.below(nodes.len() - 1)) % nodes.len()];
        let lasts = self.random.time_below(LONGEST_FAULT);
        let n = match (fault, self.spare()) {
            (Fault::AddHost, Some(spare)) => spare,
            (Fault::AddHost, None) | (Fault::RemoveHost, Some(_)) => return Ok(()),
            _ => nodes[place],
        };
        let others = self.faulty_hosts().into_iter().filter(|host| *host != n).count();
        if self.has_fault(n, fault.parts())
            || (others >= hosts && !fault.is_harmless())
            || (fault.changes_voters() && self.pending.iter().any(|p| p.fault.changes_voters()))
            || (self.kind == Kind::Keepalived && OF_VIPD.contains(&fault))
            || (fault == Fault::Restart && !self.cluster.process(n).handles(Signal::SIGQUIT))
        {
            return Ok(());
        }
        let peer = matches!(fault, Fault::CutTo | Fault::CutBetween).then_some(other);
        let to = peer.map(|peer| format!(" and hap{}", peer + 1)).unwrap_or_default();
        self.record(format!("{fault:?} of hap{}{to}", n + 1));
        *self.log.faults.entry(format!("{fault:?}")).or_default() += 1;
        let since = Stamp::now();
        let Some(undo) = self.apply(fault, n, other)? else {
            self.add_faulty(fault, [Some(n), (fault == Fault::Delete).then_some(other)], since);
            return Ok(());
        };
        let lasts = match (fault, &undo) {
            (Fault::Restart, _) => Duration::ZERO,
            (_, Undo::Start) => lasts * 2 / 3,
            _ => lasts,
        };
        self.pending.push(Pending { fault, at: Stamp::now() + lasts, host: n, peer, since, undo });
        Ok(())
    }

    fn add_faulty(&mut self, fault: Fault, hosts: [Option<usize>; 2], since: Stamp) {
        if !fault.is_harmless() {
            // A host that may have forgotten its votes gives none for as long as one can last.
            let silence = if fault.loses_votes() { Lease::LONG_RESTART } else { Duration::ZERO };
            let until = Stamp::now() + silence;
            self.log.faulty_hosts.extend(hosts.into_iter().flatten().map(|n| (n, since, until)));
        }
    }

    fn undo_due(&mut self) -> Result {
        let now = Stamp::now();
        while let Some(ix) = self.pending.iter().position(|p| p.at < now) {
            let pending = self.pending.remove(ix);
            let Pending { fault, host: n, peer, since, .. } = pending;
            let is_waiting = matches!(pending.undo, Undo::WaitForVoters);
            if matches!(pending.undo, Undo::Start | Undo::Uninstall) && self.cluster.is_running(n) {
                self.pending.push(Pending { at: now, ..pending });
                continue;
            }
            self.undo(n, pending.undo)?;
            if !is_waiting {
                self.record(format!("end of {fault:?} of hap{}", n + 1));
            }
            if fault.changes_voters() {
                if !self.voters_have_changed() {
                    if now > since + RETRY_AFTER && self.reloads.is_empty() {
                        self.roll_out();
                    }
                    let (at, undo) = (Stamp::now() + CHECK_EVERY, Undo::WaitForVoters);
                    self.pending.push(Pending { at, undo, ..pending });
                    continue;
                }
                self.record("the voters have changed".to_owned());
                if !self.has_fault(n, WHOLE_HOST) {
                    self.disks[n].state.back_up()?;
                }
            }
            self.add_faulty(fault, [Some(n), peer], since);
        }
        Ok(())
    }

    fn undo(&mut self, n: usize, undo: Undo) -> Result {
        let (host, disks) = (&self.cluster.hosts[n], &self.disks[n]);
        match undo {
            Undo::Start => self.start(n)?,
            Undo::Continue(pids) => signal_all(&pids, Signal::SIGCONT),
            // These faults end when they are dropped.
            Undo::Thaw { .. } | Undo::Idle { .. } | Undo::WaitForVoters => drop(undo),
            Undo::PowerOn => {
                host.power_on()?;
                self.start(n)?;
            }
            Undo::Heal => drop(host.heal()?),
            Undo::CarrierUp => drop(host.carrier_up()?),
            Undo::LinkUp => drop(host.link_up()?),
            Undo::LoadFirewall => host.load_firewall()?,
            Undo::FreeRuntime => disks.runtime.free()?,
            Undo::FreeState => disks.state.free()?,
            Undo::FreeBoth => disks.runtime.free().and_then(|()| disks.state.free())?,
            Undo::Uninstall => self.cluster.kill(n),
        }
        Ok(())
    }

    fn start(&mut self, n: usize) -> Result {
        self.cluster.start_with(n, &self.configs[n])
    }

    /// Whether every node has stored that exactly the nodes vote, with the disks that they have now.
    fn voters_have_changed(&self) -> bool {
        let read = |n: &usize| MembershipRecord::open(self.disks[*n].state.path(), None)?.read();
        let Ok(stored) = self.file.nodes.iter().map(read).collect::<io::Result<Vec<_>>>() else {
            return false;
        };
        let disks: BTreeSet<_> = stored.iter().map(|of| of.record.disk).collect();
        stored.iter().all(|of| {
            of.record.record.as_ref().is_some_and(|record| {
                record.next.is_empty() && disks == record.voters.iter().map(|v| v.disk).collect()
            })
        })
    }

    /// The text of the newest file.
    fn config(&self) -> String {
        let (term, queue) = self.leases[self.file.lease];
        let mut config = self.cluster.builder_of(&self.file.nodes);
        if self.file.second_address {
            config.groups[0].addresses.insert(0, "192.168.34.86/24".into());
        }
        config
            .lease(Duration::from_millis(term.into()))
            .queue_time(Duration::from_millis(queue.into()))
            .text()
    }

    /// Gives the newest file to each node, at a time of its own.
    fn roll_out(&mut self) {
        for n in &self.file.nodes {
            self.reloads.push((Stamp::now() + self.random.time_below(LONGEST_FAULT), *n));
        }
    }

    fn reload_due(&mut self) -> Result {
        for (at, n) in std::mem::take(&mut self.reloads) {
            let runs = self.cluster.is_running(n);
            if Stamp::now() < at || (runs && !self.cluster.process(n).handles(Signal::SIGHUP)) {
                self.reloads.push((at, n));
                continue;
            }
            self.configs[n] = self.config();
            self.record(format!("hap{} gets {:?}", n + 1, self.file));
            if runs {
                self.cluster.hosts[n].write("vipd/vipd.toml", &self.configs[n])?;
                self.cluster.process(n).signal(Signal::SIGHUP)?;
            }
        }
        Ok(())
    }
}
