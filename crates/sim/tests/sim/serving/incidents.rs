//! The search for "every alert is true": stories of hosts that lose their network, their power, their
//! receiver or their fence device.

use std::time::Duration;

use vipd_sim::schedule::Random;

use super::events::{Cut, Happening};
use super::file::{self, Shape};
use super::rules::{Rule, SERVED_AGAIN_WITHIN};
use super::{MS, Outcome, S, Story, search};

/// A status needs this long to learn of a fault.
const POLLING: Duration = Duration::from_secs(10);

impl Story {
    fn of_incidents(seed: u64) -> Self {
        let mut random = Random::new(!seed);
        let shape = random.pick(&Shape::ALL);
        let mut file = if shape != Shape::Pair && random.chance(35) {
            file::with_fencing(shape)
        } else {
            file::usual(shape)
        };
        if random.chance(50) {
            file = file::with_keys(&file, "graceful = '30s'");
        }

        let mut story = Self::for_incidents(seed, file);
        if random.chance(50) {
            story.use_mail();
        }
        // Without a router, only the other hosts can answer.
        story.world.clients_network.is_client_silent = random.chance(25);
        story
    }

    pub(super) fn for_incidents(seed: u64, file: String) -> Self {
        let waived = &[Rule::Served, Rule::NoBetterHost, Rule::OneHolder];
        Self { waived, ..Self::with_file(seed, file) }
    }

    pub(super) fn play_incidents(&mut self, scene: super::Scene) -> Outcome {
        self.play(scene)?;
        self.demand_all_clear()
    }

    fn any_incident(&mut self) -> Outcome {
        match self.world.random.draw(10) {
            0..=3 => self.hosts_are_cut_off(),
            4 => self.link_flaps(),
            5 | 6 => self.hosts_reboot(),
            _ => self.one_more_host_fails(),
        }
    }

    fn draw_voter(&mut self) -> usize {
        self.world.random.below(self.world.config.voters().count())
    }

    fn draw_cut(&mut self, host: usize) -> Happening {
        match self.world.random.draw(6) {
            0 => Happening::Cut(host, Cut::Everything),
            1 => Happening::Cut(host, Cut::Incoming),
            2 => Happening::Cut(host, Cut::Outgoing),
            3 if self.world.is_leased() => Happening::Cut(host, Cut::Votes),
            _ => Happening::LinkDown(host),
        }
    }

    fn draw_fault(&mut self, host: usize) -> Happening {
        let is_node = self.nodes().contains(&host);
        match self.world.random.draw(10) {
            0 | 1 => Happening::PowerLoss(host),
            2 => Happening::ReceiverLost(host),
            3 if is_node => Happening::Typo(host),
            4..=6 if is_node && self.file.contains("fence") => Happening::DeviceDies(host),
            _ => self.draw_cut(host),
        }
    }

    fn hosts_are_cut_off(&mut self) -> Outcome {
        let pace = self.world.random.pick(&[300 * MS, 5 * S, 30 * S]);
        for _ in 0..self.world.random.between(1, 3) {
            let host = self.draw_voter();
            let fault = self.draw_fault(host);
            let time = self.draw_time(100 * S);
            self.begin(fault, time);
            self.run_up_to(pace)?;
        }
        Ok(())
    }

    pub(super) fn backup_loses_its_votes(&mut self) -> Outcome {
        let backup = self.draw_backup();
        self.begin(Happening::Cut(backup, Cut::Votes), 60 * S);
        self.run(S)
    }

    pub(super) fn backup_loses_power(&mut self) -> Outcome {
        let backup = self.draw_backup();
        self.begin(Happening::PowerLoss(backup), 60 * S);
        self.run(S)
    }

    fn link_flaps(&mut self) -> Outcome {
        let host = self.draw_voter();
        let cut = self.draw_cut(host);
        for _ in 0..self.world.random.between(3, 5) {
            let time = 5 * S + self.draw_time(15 * S);
            self.begin(cut.clone(), time);
            self.run(time + S)?;
            self.run_up_to(30 * S)?;
        }
        Ok(())
    }

    /// All nodes reboot, at once or in turn.
    fn hosts_reboot(&mut self) -> Outcome {
        let pace = self.world.random.pick(&[100 * MS, 10 * S, 100 * S]);
        let first = self.draw_node();
        for turn in self.nodes() {
            let time = 35 * S + self.draw_time(30 * S);
            self.begin(Happening::Reboot((first + turn) % self.nodes().end), time);
            self.run_up_to(pace)?;
        }
        Ok(())
    }

    fn one_more_host_fails(&mut self) -> Outcome {
        for _ in 0..self.world.random.between(1, 2) {
            let host = if self.world.random.chance(40) { self.used() } else { self.draw_voter() };
            let fault = self.draw_fault(host);
            self.begin(fault, 140 * S);
            self.run_up_to(5 * S)?;
        }
        self.run_up_to(20 * S)?;
        self.lose_host_if_safe()
    }

    pub(super) fn device_of_holder_dies(&mut self) -> Outcome {
        self.begin(Happening::DeviceDies(self.used()), 140 * S);
        self.lose_host_if_safe()
    }

    fn lose_host_if_safe(&mut self) -> Outcome {
        let mut trusted: Vec<_> = (0..self.world.config.voters().count()).collect();
        for _ in 0..POLLING.as_secs() {
            self.run(S)?;
            trusted
                .retain(|host| self.runs(*host) && self.verdict(*host).outlook.contains("Safe if"));
        }
        // A witness knows nothing of proxies.
        if !trusted.iter().any(|host| self.nodes().contains(host)) {
            return Ok(());
        }

        let lost = if self.world.random.chance(60) { self.used() } else { self.draw_voter() };
        self.begin(Happening::PowerLoss(lost), SERVED_AGAIN_WITHIN + 10 * S);
        let end = self.world.now + SERVED_AGAIN_WITHIN;
        self.run(POLLING)?;
        while !self.are_clients_served() {
            self.demand(Rule::SafeIsTrue, self.world.now < end, || {
                format!("hosts {trusted:?} said that it is safe, and host {lost} failed")
            })?;
            self.run(S)?;
        }
        Ok(())
    }
}

#[test]
fn every_alert_is_true() {
    search(30, Story::of_incidents, |story| story.play_incidents(Story::any_incident));
}

/// A host that returns learns of an old failover, and hosts reboot again just after an outage has ended.
/// A host takes over while it cannot send, and the last host that runs has its alarm in a mail queue.
/// A host of a pair boots without a network while the other one serves. The link of a witness flaps.
/// The backup of a pair takes over while it is cut off, and then receives but cannot send. A host boots
/// while the only other one is cut off, and has its alarm in a queue. A host is cut off twice, a second apart.
/// Every node that runs lacks its link.
#[test]
fn the_stories_that_only_a_long_search_has_found() {
    for seed in [1105, 1062, 58, 507, 743, 35, 1293, 867, 1421, 2671, 2486] {
        Story::of_incidents(seed).play_incidents(Story::any_incident).unwrap();
    }
}
