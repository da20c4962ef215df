//! Plays the steps of a story, and writes down what happens.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use netns_tests::nspawn::Host as Machine;
use netns_tests::three_nodes::VIP;
use netns_tests::{Result, Stamp, pause};

use super::clients::{Crowd, ENDLESS, Experience, IDLE, PACE};
use super::files::{SITES_PORT, first_ports};
use super::hands::{Hands, added_port};
use super::judge::{Episode, PlannedMove, Reading, Record};
use super::stage::{Stage, VIP6, own_address};
use super::story::{Disturbance, Feature, Target};

/// How long a disturbance lasts. vipd has 15 s, and a client that still waits at the end is served.
const DISTURBED_FOR: Duration = Duration::from_secs(32);
/// The time before the first step and after each repair.
const CALM_FOR: Duration = Duration::from_secs(8);
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

struct Play<'a> {
    stage: &'a Stage,
    hands: Hands<'a>,
    experience: Arc<Mutex<Experience>>,
    /// The clients of each port.
    clients: Vec<Crowd>,
    /// Those that come with a disturbance.
    load: Option<Crowd>,
    /// Those that have left, and may still wait for an answer.
    gone: Vec<Crowd>,
    episodes: Vec<Episode>,
    planned_moves: Vec<PlannedMove>,
}

pub(super) fn play(stage: &Stage) -> Result<Record> {
    let mut play = Play {
        stage,
        hands: Hands::new(stage),
        experience: Arc::default(),
        clients: Vec::new(),
        load: None,
        gone: Vec::new(),
        episodes: Vec::new(),
        planned_moves: Vec::new(),
    };
    let began = Stamp::now();
    for port in first_ports(&stage.story) {
        play.send_clients(port);
    }

    let has_ended = AtomicBool::new(false);
    let (played, readings) = std::thread::scope(|scope| {
        let reader = scope.spawn(|| read_statuses(stage, &has_ended));
        let steps = scope.spawn(|| play.all_steps()).join();
        has_ended.store(true, Ordering::Relaxed);
        (steps, reader.join().expect("the statuses"))
    });
    played.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;

    let ended = Stamp::now();
    play.clients.iter().for_each(Crowd::leave);
    play.clients.clear();
    play.gone.clear();

    let Experience { mut attempts, resets, sessions } =
        std::mem::take(&mut *play.experience.lock().expect("no client panics"));
    attempts.sort_by_key(|attempt| attempt.began);

    let taken = stage.watch.events().into_iter().filter(|event| event.added && event.ip == VIP);
    Ok(Record {
        time: began..ended,
        hosts: stage.story.hosts,
        attempts,
        resets,
        sessions,
        readings,
        holders: taken.map(|event| (event.at, stage.number_of(&event.host))).collect(),
        kills: stage.machines.iter().enumerate().flat_map(|(n, host)| kills(n, host)).collect(),
        episodes: play.episodes,
        planned_moves: play.planned_moves,
    })
}

fn read_statuses(stage: &Stage, has_ended: &AtomicBool) -> Vec<Reading> {
    let mut readings = Vec::new();
    while !has_ended.load(Ordering::Relaxed) {
        for (host, machine) in stage.machines.iter().enumerate() {
            readings.push(Reading {
                host,
                at: Stamp::now(),
                text: machine.sh("vipctl status || true"),
            });
        }
        pause(STATUS_INTERVAL);
    }
    readings
}

/// When vipd has killed the proxy of a host.
fn kills(host: usize, machine: &Machine) -> Vec<(Stamp, usize)> {
    let log = machine.sh("journalctl -u vipd -o short-unix | grep proxy-renewed || true");
    let time = |line: &str| line.split(' ').next()?.replace('.', "").parse::<u64>().ok();
    log.lines().filter_map(time).map(|micros| (Stamp::from_nanos(micros * 1000), host)).collect()
}

impl Play<'_> {
    fn all_steps(&mut self) -> Result {
        let mut unrepaired = Vec::new();
        for &(disturbance, target) in &self.stage.story.steps {
            pause(CALM_FOR);
            let hosts = self.hosts_of(disturbance, target);
            let began = Stamp::now();

            // The load comes last: an unlimited proxy would pass it on, and take the whole machine.
            if disturbance == Disturbance::AddPort {
                self.send_clients(added_port(&self.stage.story));
            } else if disturbance == Disturbance::AddSite {
                self.send_clients(SITES_PORT);
            }
            for &n in &hosts {
                self.hands.disturb(disturbance, n)?;
            }
            self.send_load(disturbance);
            pause(DISTURBED_FOR);
            if matches!(target, Target::Successor | Target::Predecessor) {
                self.move_if_safe();
            }

            if let Some(load) = self.load.take() {
                load.leave();
                self.gone.push(load);
            }
            unrepaired.push(Episode { disturbance, hosts, time: began..began });
            if unrepaired.len() > usize::from(self.stage.story.has(Feature::LateRepairs)) {
                self.repair(unrepaired.remove(0))?;
            }
        }
        unrepaired.into_iter().try_for_each(|episode| self.repair(episode))
    }

    fn move_if_safe(&mut self) {
        let from = self.stage.holder();
        if !self.hands.is_called_safe(from) {
            return;
        }

        let began = Stamp::now();
        self.hands.hand_over(from);
        pause(DISTURBED_FOR);
        self.planned_moves.push(PlannedMove { from, time: began..Stamp::now() });
        self.hands.end_planned_work(from);
    }

    fn repair(&mut self, mut episode: Episode) -> Result {
        for &n in &episode.hosts {
            self.hands.repair(episode.disturbance, n)?;
        }
        episode.time.end = Stamp::now();
        self.episodes.push(episode);
        Ok(())
    }

    fn hosts_of(&self, disturbance: Disturbance, target: Target) -> Vec<usize> {
        let holder = self.stage.holder();
        let count = self.stage.story.hosts;
        let backups_first = (1..=count).map(|step| (holder + step) % count);

        match (disturbance, target) {
            (Disturbance::Move | Disturbance::Prefer, _) => vec![(holder + 1) % count],
            (Disturbance::Deploy, Target::All) => backups_first.rev().collect(),
            (Disturbance::Load | Disturbance::Fill, _) | (_, Target::All) => {
                backups_first.collect()
            }
            (_, Target::Holder | Target::Predecessor) => vec![holder],
            (_, Target::Backup | Target::Successor) => vec![(holder + 1) % count],
        }
    }

    fn crowd(&self) -> Crowd {
        Crowd::new(&self.stage.client, &self.stage.protocol, &self.experience)
    }

    fn send_clients(&mut self, port: u16) {
        let story = &self.stage.story;
        let mut floating = vec![IpAddr::V4(VIP)];
        if story.has(Feature::TwoFamilies) {
            floating.push(VIP6.into());
        }

        let address = (VIP, port).into();
        let is_quiet = story.has(Feature::Quiet);
        let mut crowd = self.crowd();
        for ip in floating.into_iter().filter(|_| !is_quiet) {
            crowd.keep_opening(SocketAddr::new(ip, port));
            for n in 0..story.hosts {
                crowd.keep_opening(SocketAddr::new(own_address(n, ip), port));
            }
        }

        let is_idle = is_quiet && port == first_ports(story)[0];
        crowd.keep_connections(3, address, if is_idle { IDLE } else { "page" }, PACE);
        if story.has(Feature::Streams) && !is_idle {
            crowd.keep_connections(1, address, ENDLESS, PACE);
        }
        if story.has(Feature::Streams) || story.has(Feature::IdleStreams) {
            crowd.keep_connections(1, address, IDLE, PACE);
        } else if story.is_web() && !is_quiet {
            crowd.keep_connections(1, address, "slow", PACE / 50);
        }
        self.clients.push(crowd);
    }

    fn send_load(&mut self, disturbance: Disturbance) {
        let story = &self.stage.story;
        let (count, page, gap) = if disturbance == Disturbance::Load {
            (300, "page", PACE / 50)
        } else if disturbance == Disturbance::Fill && story.is_web() {
            (50, "slow", PACE / 50)
        } else if disturbance == Disturbance::Fill && story.has(Feature::Quiet) {
            (40, IDLE, PACE)
        } else if disturbance == Disturbance::Fill {
            (40, "page", 4 * PACE)
        } else {
            (0, "", PACE)
        };

        let port = first_ports(story)[0];
        let mut load = self.crowd();
        load.keep_connections(count, (VIP, port).into(), page, gap);
        self.load = Some(load);
    }
}
