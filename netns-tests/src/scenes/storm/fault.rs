//! The faults of a storm, and how each begins.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::{HOSTS, Storm, Undo};
use crate::Result;
use crate::clock::{Stamp, pause};
use crate::freezer::Freezer;
use crate::hosts::process::{signal_all, tree};
use crate::three_nodes::VIP;

/// Number of programs that keep the processor busy.
const BUSY_PROGRAMS: usize = 4;

/// A fault of a host, or a change by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Pause,
    Freeze,
    FreezeHost,
    PowerLoss,
    Cut,
    CutIn,
    CutOut,
    CutTo,
    CutBetween,
    Lossy,
    Carrier,
    Flap,
    Link,
    Busy,
    Delete,
    /// `systemctl stop`, and later `start`.
    Stop,
    /// The rules are saved and flushed, and later loaded.
    Firewall,
    /// `systemctl restart`.
    Restart,
    RuntimeFull,
    StateFull,
    /// vipd is killed, and its next run cannot replace the files of this one.
    KillOnFullDisks,
    /// vipd is killed, and its runtime directory is emptied.
    RuntimeLost,
    /// vipd is killed, and its state is restored from a backup.
    Restore,
    /// The host loses its power, and boots with an empty disk.
    Reinstall,
    /// The file gets a second address, or loses it.
    ChangeAddresses,
    ChangeLease,
    AddHost,
    RemoveHost,
}

/// The faults for any daemon. Kills are twice as frequent as other faults, as in reality.
pub(super) const COMMON: [Fault; 19] = [
    Fault::Kill,
    Fault::Kill,
    Fault::Pause,
    Fault::Freeze,
    Fault::FreezeHost,
    Fault::PowerLoss,
    Fault::Cut,
    Fault::CutIn,
    Fault::CutOut,
    Fault::CutTo,
    Fault::CutBetween,
    Fault::Lossy,
    Fault::Carrier,
    Fault::Flap,
    Fault::Link,
    Fault::Busy,
    Fault::Delete,
    Fault::Stop,
    Fault::Firewall,
];

/// The faults that concern the signals and files of vipd.
pub(super) const OF_VIPD: [Fault; 11] = [
    Fault::Restart,
    Fault::RuntimeFull,
    Fault::StateFull,
    Fault::KillOnFullDisks,
    Fault::RuntimeLost,
    Fault::Restore,
    Fault::Reinstall,
    Fault::ChangeAddresses,
    Fault::ChangeLease,
    Fault::AddHost,
    Fault::RemoveHost,
];

/// What a fault affects. Each part of a host has only one fault at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Program,
    Network,
    Cpu,
    Disks,
    Firewall,
}

pub(super) const WHOLE_HOST: &[Part] =
    &[Part::Program, Part::Network, Part::Cpu, Part::Disks, Part::Firewall];

impl Fault {
    /// Whether the next run of vipd may start without the votes of this one.
    pub(super) fn loses_votes(self) -> bool {
        matches!(
            self,
            Self::PowerLoss
                | Self::Stop
                | Self::RuntimeFull
                | Self::KillOnFullDisks
                | Self::RuntimeLost
                | Self::Restore
                | Self::Reinstall
        )
    }

    pub(super) const fn parts(self) -> &'static [Part] {
        match self {
            Self::Kill
            | Self::Pause
            | Self::Freeze
            | Self::FreezeHost
            | Self::Stop
            | Self::Restart => &[Part::Program],
            Self::Cut
            | Self::CutIn
            | Self::CutOut
            | Self::CutTo
            | Self::CutBetween
            | Self::Lossy
            | Self::Carrier
            | Self::Flap
            | Self::Link => &[Part::Network],
            Self::Busy => &[Part::Cpu],
            Self::Firewall => &[Part::Firewall],
            Self::RuntimeFull | Self::StateFull => &[Part::Disks],
            Self::KillOnFullDisks | Self::RuntimeLost | Self::Restore => {
                &[Part::Program, Part::Disks]
            }
            Self::PowerLoss | Self::Reinstall | Self::AddHost | Self::RemoveHost => WHOLE_HOST,
            Self::Delete | Self::ChangeAddresses | Self::ChangeLease => &[],
        }
    }

    /// Whether it changes who votes. An operator waits for the end of one such change before the
    /// next.
    pub(super) const fn changes_voters(self) -> bool {
        matches!(self, Self::Restore | Self::Reinstall | Self::AddHost | Self::RemoveHost)
    }

    /// Whether the host counts as healthy in spite of it.
    pub(super) const fn is_harmless(self) -> bool {
        matches!(self, Self::Firewall | Self::ChangeAddresses | Self::ChangeLease)
    }
}

impl Storm {
    /// Begins `fault` on host number `n`. Returns the step that ends it, if one is needed.
    pub(super) fn apply(&mut self, fault: Fault, n: usize, other: usize) -> Result<Option<Undo>> {
        let (host, peer) = (&self.cluster.hosts[n], &self.cluster.hosts[other]);
        let undo = match fault {
            Fault::Kill => {
                self.cluster.kill(n);
                Undo::Start
            }
            Fault::Pause => stop(tree(self.cluster.process(n).pid())),
            Fault::Freeze => freeze(host.namespace(), tree(self.cluster.process(n).pid()))?,
            Fault::FreezeHost => freeze(host.namespace(), host.processes())?,
            Fault::PowerLoss => {
                self.cluster.power_loss(n)?;
                Undo::PowerOn
            }
            Fault::Cut => healed(host.cut()?),
            Fault::CutIn => healed(host.cut_in()?),
            Fault::CutOut => healed(host.cut_out()?),
            Fault::CutTo => healed(host.cut_to(peer)?),
            Fault::CutBetween => healed(host.cut_between(peer)?),
            Fault::Lossy => healed(host.lossy(30)?),
            Fault::Carrier => {
                host.carrier_down()?;
                Undo::CarrierUp
            }
            Fault::Flap => {
                for _ in 0..=self.random.below(3) {
                    host.carrier_down()?;
                    pause(self.random.time_below(Duration::from_millis(40)));
                    host.carrier_up()?;
                    pause(self.random.time_below(Duration::from_millis(40)));
                }
                return Ok(None);
            }
            Fault::Link => {
                host.link_down()?;
                Undo::LinkUp
            }
            Fault::Busy => {
                let busy = |_| host.spawn("busy", &["sh", "-c", "while :; do :; done"]);
                Undo::Idle { _programs: (0..BUSY_PROGRAMS).map(busy).collect::<Result<_>>()? }
            }
            Fault::Delete => {
                // The command fails on the hosts without the address.
                for host in &self.cluster.hosts {
                    host.run(&["ip", "addr", "del", &format!("{VIP}/24"), "dev", "eth0"])?;
                }
                return Ok(None);
            }
            Fault::Stop => self.cluster.process(n).term().map(|()| Undo::Start)?,
            Fault::Firewall => host.flush_firewall().map(|()| Undo::LoadFirewall)?,
            Fault::Restart => {
                self.cluster.process(n).signal(Signal::SIGQUIT).map(|()| Undo::Start)?
            }
            Fault::RuntimeFull => self.disks[n].runtime.fill().map(|()| Undo::FreeRuntime)?,
            Fault::StateFull => self.disks[n].state.fill().map(|()| Undo::FreeState)?,
            Fault::KillOnFullDisks => self.kill_on_full_disks(n)?,
            Fault::RuntimeLost => {
                self.cluster.kill(n);
                self.disks[n].runtime.erase()?;
                Undo::Start
            }
            Fault::Restore => {
                self.cluster.kill(n);
                self.disks[n].state.restore()?;
                Undo::Start
            }
            Fault::Reinstall => self.erase_host(n)?,
            Fault::ChangeAddresses => {
                self.file.second_address ^= true;
                self.roll_out();
                return Ok(None);
            }
            Fault::ChangeLease => {
                self.file.lease = (self.file.lease + 1 + self.random.below(2)) % self.leases.len();
                self.roll_out();
                return Ok(None);
            }
            Fault::AddHost => self.add_host(n)?,
            Fault::RemoveHost => self.remove_host(n)?,
        };
        Ok(Some(undo))
    }

    fn kill_on_full_disks(&mut self, n: usize) -> Result<Undo> {
        self.disks[n].runtime.fill()?;
        self.disks[n].state.fill()?;
        self.cluster.kill(n);
        self.start(n)?;
        Ok(Undo::FreeBoth)
    }

    fn erase_host(&mut self, n: usize) -> Result<Undo> {
        self.cluster.power_loss(n)?;
        self.disks[n].state.erase()?;
        Ok(Undo::PowerOn)
    }

    fn add_host(&mut self, n: usize) -> Result<Undo> {
        self.file.nodes.push(n);
        self.configs[n] = self.config();
        self.roll_out();
        self.erase_host(n)
    }

    fn remove_host(&mut self, n: usize) -> Result<Undo> {
        self.cluster.process(n).term()?;
        self.file.nodes.retain(|node| *node != n);
        self.reloads.retain(|(_, node)| *node != n);
        self.roll_out();
        Ok(Undo::Uninstall)
    }

    /// The host that is not in the file, if there is one.
    pub(super) fn spare(&self) -> Option<usize> {
        (0..HOSTS).find(|n| !self.file.nodes.contains(n))
    }
}

const fn healed(_: Stamp) -> Undo {
    Undo::Heal
}

fn stop(pids: Vec<i32>) -> Undo {
    signal_all(&pids, Signal::SIGSTOP);
    Undo::Continue(pids)
}

/// Freezes `pids` in a control group with this name, or with signals if there are no control
/// groups.
fn freeze(name: &str, pids: Vec<i32>) -> Result<Undo> {
    Ok(match Freezer::freeze(name, &pids)? {
        Some(frozen) => Undo::Thaw { _frozen: frozen },
        None => stop(pids),
    })
}
