//! What happens to the hosts, and how each thing is repaired.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::decisions::{About, Topic};
use vipd_data::event::{Event, UnitJob};
use vipd_formats::types::VoterIx;
use vipd_sim::service::{OF_PROXY, Overload, Process};
use vipd_sim::world::{Clock, Fault};
use vipd_sim::{order, reload};

use super::{MS, S, Story};

#[derive(Clone, Debug)]
pub(super) enum Happening {
    ProxyCrashes(usize),
    ProxyHangs(usize),
    /// Somebody makes a mistake in the proxy's file, and restarts it.
    Typo(usize),
    ProxyStopped(usize),
    Overload(Overload),
    CheckFails(usize, String),
    VipdRestarts(usize),
    Pause(usize, Clock),
    PowerLoss(usize),
    Reboot(usize),
    LinkDown(usize),
    Cut(usize, Cut),
    /// The receiver of the alerts does not answer this host.
    ReceiverLost(usize),
    DeviceDies(usize),
    SwitchOut {
        keeps_carrier: bool,
    },
    Standby(usize),
    MoveTo(usize),
    /// A new file changes every check a little.
    Apply,
}

/// What a host loses while it keeps its carrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cut {
    Everything,
    Incoming,
    Outgoing,
    /// Its votes and adverts, while the other hosts and its clients still reach it.
    Votes,
}

impl Happening {
    /// Whether it can make the address move, or two hosts have it, without any fault of the service.
    pub(super) fn concerns_hosts(&self) -> bool {
        match self {
            Self::CheckFails(_, name) => name.starts_with("require"),
            Self::ProxyCrashes(_)
            | Self::ProxyHangs(_)
            | Self::Typo(_)
            | Self::ProxyStopped(_)
            | Self::Overload(_)
            | Self::Apply => false,
            _ => true,
        }
    }
}

impl Story {
    /// A node; in most cases the one that clients use.
    pub(super) fn draw_node(&mut self) -> usize {
        let any = self.world.random.below(self.nodes().end);
        if self.world.random.chance(40) { self.used() } else { any }
    }

    pub(super) fn draw_backup(&mut self) -> usize {
        let backups: Vec<_> = self.nodes().filter(|node| *node != self.used()).collect();
        self.world.random.pick(&backups)
    }

    pub(super) fn draw_time(&mut self, longest: Duration) -> Duration {
        longest * u32::try_from(self.world.random.draw(1000)).unwrap() / 1000
    }

    pub(super) fn draw_clock(&mut self) -> Clock {
        self.world.random.pick(&[Clock::Runs, Clock::Stops])
    }

    pub(super) fn draw_overload(&mut self) -> Overload {
        let longest = self.world.random.pick(&[S, 5 * S, 40 * S]);
        Overload {
            fills_after: S / 2 + self.draw_time(longest),
            queue_lasts: self.draw_time(longest),
            serves_some: self.world.random.chance(60),
            is_silent: self.world.random.chance(50),
        }
    }

    /// One node, or all of them.
    fn draw_nodes(&mut self) -> Range<usize> {
        let node = self.draw_node();
        if self.world.random.chance(30) { self.nodes() } else { node..node + 1 }
    }

    /// A check that does not ask the proxy, if the file has one.
    pub(super) fn draw_check(&mut self) -> Option<String> {
        let names = self.world.config.checks.iter().map(|check| &check.name);
        let names: Vec<_> = names.filter(|name| !name.starts_with(OF_PROXY)).collect();
        names.get(self.world.random.below(names.len())).copied().cloned()
    }

    /// One happening, or the same one on every node.
    pub(super) fn draw_happenings(&mut self) -> Vec<Happening> {
        let nodes = self.draw_nodes();
        let voter = self.world.random.below(self.world.config.voters().count());
        if self.world.random.chance(40)
            && let Some(name) = self.draw_check()
        {
            return nodes.map(|node| Happening::CheckFails(node, name.clone())).collect();
        }

        match self.world.random.draw(16) {
            0 | 1 => nodes.map(Happening::ProxyCrashes).collect(),
            2 | 3 => nodes.map(Happening::ProxyHangs).collect(),
            4 | 5 => nodes.map(Happening::Typo).collect(),
            6 => nodes.map(Happening::ProxyStopped).collect(),
            7 => vec![Happening::Overload(self.draw_overload())],
            8 => nodes.map(Happening::VipdRestarts).collect(),
            9 => vec![Happening::Pause(voter, self.draw_clock())],
            10 => vec![Happening::PowerLoss(voter)],
            11 => vec![Happening::SwitchOut { keeps_carrier: self.world.random.chance(50) }],
            12 | 13 => vec![Happening::Standby(nodes.start)],
            14 => vec![Happening::MoveTo(self.draw_backup())],
            _ => vec![Happening::Apply],
        }
    }

    /// Lets something happen now, and repairs it after `time`.
    pub(super) fn begin(&mut self, what: Happening, time: Duration) {
        // The world delays the news of a carrier at random, and a kernel would not reorder them.
        let has_link_news = matches!(what, Happening::SwitchOut { .. } | Happening::LinkDown(_));
        let time = if has_link_news { time.max(MS) } else { time };

        self.tell(&what, &format!("for {time:?}"));
        self.repairs.push(self.world.now + time, what.clone());

        let world = &mut self.world;
        match what {
            Happening::ProxyCrashes(host) => world.crash_unit(host),
            Happening::ProxyHangs(host) => {
                self.change_process(host, Process::Running, Process::Hung);
            }
            Happening::Typo(host) => {
                world.machine(host).has_typo = true;
                world.run_unit_job(host, UnitJob::Restart);
            }
            Happening::ProxyStopped(host) => world.run_unit_job(host, UnitJob::Stop),
            Happening::Overload(overload) => world.service_mut().overload = Some(overload),
            Happening::CheckFails(host, name) => drop(world.machine(host).broken.insert(name)),
            Happening::VipdRestarts(host) if world.is_paused(host) => {}
            Happening::VipdRestarts(host) => world.step(host, Event::Restart),
            Happening::Pause(host, clock) => world.pause(host, time, clock),
            Happening::PowerLoss(host) => {
                self.is_off[host] = true;
                world.power_off(host);
                world.crash_unit(host);
            }
            Happening::Reboot(host) => {
                self.is_off[host] = true;
                world.step(host, Event::Shutdown);
            }
            Happening::LinkDown(host) => world.inject(Fault::CarrierDown(host)),
            Happening::Cut(host, cut) => self.set_cut(host, Some(cut)),
            Happening::ReceiverLost(host) => self.receiver.refuses[host] = true,
            Happening::DeviceDies(host) => world.outlets[host].is_dead = true,
            Happening::SwitchOut { keeps_carrier } => {
                world.clients_network.blocked = [true; 3];
                for host in 0..3 {
                    world.inject(Fault::Isolate(host));
                    if !keeps_carrier {
                        world.inject(Fault::CarrierDown(host));
                    }
                }
            }
            Happening::Standby(host) => self.set_standby(host, true),
            Happening::MoveTo(to) => self.order_move(to),
            Happening::Apply => self.apply(),
        }
    }

    pub(super) fn repair(&mut self, what: &Happening) {
        let world = &mut self.world;
        match *what {
            Happening::ProxyCrashes(_)
            | Happening::VipdRestarts(_)
            | Happening::MoveTo(_)
            | Happening::Apply => return,
            Happening::ProxyHangs(host) => {
                self.change_process(host, Process::Hung, Process::Running);
            }
            Happening::Typo(host) => world.machine(host).has_typo = false,
            Happening::ProxyStopped(host) => {
                if world.machine(host).is_stopped_by_hand {
                    world.start_unit(host);
                }
            }
            Happening::Overload(_) => world.service_mut().overload = None,
            Happening::CheckFails(host, ref name) => drop(world.machine(host).broken.remove(name)),
            Happening::Pause(..) => {}
            Happening::PowerLoss(host) => self.is_off[host] = false,
            Happening::Reboot(host) => {
                world.power_off(host);
                self.is_off[host] = false;
            }
            Happening::LinkDown(host) => world.inject(Fault::CarrierUp(host)),
            Happening::Cut(host, _) => self.set_cut(host, None),
            Happening::ReceiverLost(host) => self.receiver.refuses[host] = false,
            Happening::DeviceDies(host) => world.outlets[host].is_dead = false,
            Happening::SwitchOut { .. } => {
                world.clients_network.blocked = [false; 3];
                world.inject(Fault::Heal);
                (0..3).for_each(|host| world.inject(Fault::CarrierUp(host)));
            }
            Happening::Standby(host) if !self.runs(host) => {
                return self.repairs.push(self.world.now + S, what.clone());
            }
            Happening::Standby(host) => self.set_standby(host, false),
        }
        self.tell(what, "ends");
    }

    fn set_cut(&mut self, host: usize, cut: Option<Cut>) {
        self.cuts[host] = cut;

        self.world.inject(Fault::Heal);
        for (host, cut) in self.cuts.into_iter().enumerate() {
            let network = &mut self.world.clients_network;
            network.blocked[host] = cut == Some(Cut::Everything);
            network.deaf[host] = cut == Some(Cut::Incoming);
            network.mute[host] = cut == Some(Cut::Outgoing);
            match cut {
                Some(Cut::Everything | Cut::Votes) => self.world.inject(Fault::Isolate(host)),
                Some(Cut::Incoming) => self.world.inject(Fault::Deaf(host)),
                Some(Cut::Outgoing) => self.world.inject(Fault::Mute(host)),
                None => {}
            }
        }
    }

    fn change_process(&mut self, host: usize, from: Process, to: Process) {
        if self.world.machine(host).process == from {
            self.world.machine(host).process = to;
        }
    }

    fn set_standby(&mut self, host: usize, is_on: bool) {
        if self.runs(host) {
            let node = Some(self.world.name(host));
            let about = About { topic: Topic::Standby, node, group: None };
            self.world.step(host, Event::Decide(order(about, is_on)));
            self.is_in_standby[host] = is_on;
        }
    }

    fn order_move(&mut self, to: usize) {
        if self.runs(self.used()) {
            self.world.step(self.used(), Event::Move("lb".into(), VoterIx::from_index(to)));
        }
    }

    /// `vipctl apply` needs all hosts.
    fn apply(&mut self) {
        let voters = 0..self.world.config.voters().count();
        if !voters.clone().all(|host| self.runs(host)) {
            return;
        }

        for check in &mut Arc::make_mut(&mut self.world.config).checks {
            check.interval += MS;
        }
        for host in voters {
            self.world.step(host, reload(Arc::clone(&self.world.config)));
            self.world.configure_checks(host);
        }
    }
}
