//! The scenes of a story. Each begins with a healthy cluster, and checks the rules that it is about.

use std::time::Duration;

use vipd_data::status::Severity;
use vipd_formats::config::Run;
use vipd_formats::types::Instant;
use vipd_sim::world::{Clock, Fault};

use super::events::Happening;
use super::rules::{Rule, SERVED_AGAIN_WITHIN};
use super::{MS, Outcome, S, Story};

/// Warnings about something that is over end within this time, once failures have expired.
const RECOVERY: Duration = Duration::from_mins(5);

/// The longest time until a check finds a full proxy.
const NOTICED_AFTER: Duration = Duration::from_secs(6);

impl Story {
    pub(super) fn any_scene(&mut self) -> Outcome {
        match self.world.random.draw(20) {
            0..=8 => self.overlapping_faults(),
            9 => self.checks_fail_together(),
            10..=12 => self.brief_disturbances(),
            13 => self.move_to_paused_host(),
            14 => self.lasting_overload(),
            15 => self.switch_outage(),
            16 => self.holder_without_voters(),
            17 => self.backup_fails_first(),
            _ => self.long_pause(),
        }
    }

    /// Waits for all repairs, and then until every host is OK and nothing is about to move.
    pub(super) fn recover(&mut self) -> Outcome {
        while self.repairs.next_time().is_some() {
            self.run(S)?;
        }
        self.run(5 * S)?;

        let end = self.world.now + self.proxy().failure_expiry + RECOVERY;
        while let Some(problem) = self.problem() {
            self.demand(Rule::Recovers, self.world.now < end, || problem)?;
            // A fenced host waits for an operator if the one that fenced it has failed meanwhile.
            for outlet in &mut self.world.outlets {
                outlet.is_off = false;
            }
            self.run(2 * S)?;
        }
        let rest = self.draw_time(S);
        self.run(5 * S + rest)
    }

    fn problem(&self) -> Option<String> {
        for host in 0..self.world.config.voters().count() {
            if self.world.hosts[host].daemon.is_none() {
                return Some(format!("host {host} is off"));
            }

            let status = self.world.status(host);
            let mut all = status.conditions.iter().chain(&status.groups[0].conditions);
            if let Some(condition) = all.find(|condition| condition.severity >= Severity::Warn) {
                return Some(format!("host {host} says: {}", condition.text));
            }
        }

        let is_home = !self.preempts() || self.used() == 0;
        let is_well = is_home && self.world.serves_clients(self.used());
        (!is_well).then(|| "the right host does not serve".to_owned())
    }

    fn overlapping_faults(&mut self) -> Outcome {
        let pace = self.world.random.pick(&[300 * MS, 2 * S, 15 * S]);
        for _ in 0..self.world.random.between(2, 6) {
            for what in self.draw_happenings() {
                let longest =
                    self.world.random.pick(&[2 * S, 20 * S, 60 * S, 2 * SERVED_AGAIN_WITHIN]);
                let time = self.draw_time(longest);
                self.begin(what, time);
                self.run_up_to(pace / 4)?;
            }
            self.run_up_to(pace)?;
        }
        Ok(())
    }

    /// Several checks begin to fail within a moment, some on the holder and some on every host.
    pub(super) fn checks_fail_together(&mut self) -> Outcome {
        let time = 30 * S + self.draw_time(SERVED_AGAIN_WITHIN);
        let holder = self.used();
        for turn in 0..self.world.random.between(2, 4) {
            let Some(name) = self.draw_check() else { break };
            let nodes = if turn % 2 == 0 { holder..holder + 1 } else { self.nodes() };
            for node in nodes {
                self.begin(Happening::CheckFails(node, name.clone()), time);
            }
            self.run_up_to(S / 2)?;
        }
        Ok(())
    }

    /// The holder's proxy fails when it has long been clear that no other host can take over.
    pub(super) fn backup_fails_first(&mut self) -> Outcome {
        let holder = self.used();
        for node in self.nodes().filter(|node| *node != holder) {
            let fault = self.world.random.pick(&[Happening::Standby, Happening::Typo]);
            self.begin(fault(node), 40 * S);
        }
        self.run(10 * S)?;

        let fault = self.world.random.pick(&[Happening::ProxyStopped, Happening::Typo]);
        let time = self.draw_time(20 * S);
        self.begin(fault(holder), time);
        Ok(())
    }

    pub(super) fn brief_disturbances(&mut self) -> Outcome {
        let cuts = self.world.service().cuts;
        let patience = self.world.config.patience(&self.world.config.groups[0]);
        let node = self.draw_node();

        // A pause may begin just before a renewal or an advert is due.
        let time = self.draw_time(patience * 3 / 5);
        let disturbance = match self.world.random.draw(5) {
            0 => Happening::Pause(node, self.draw_clock()),
            1 => Happening::SwitchOut { keeps_carrier: true },
            _ => Happening::ProxyHangs(node),
        };
        let work = if self.world.random.chance(50) {
            Happening::VipdRestarts(node)
        } else {
            Happening::Apply
        };

        if matches!(disturbance, Happening::ProxyHangs(_)) {
            self.begin(disturbance, time);
            self.run_up_to(time)?;
            self.begin(work, Duration::ZERO);
        } else {
            self.begin(work, Duration::ZERO);
            self.run(400 * MS)?;
            self.begin(disturbance, time);
        }
        self.run(10 * S)?;
        self.demand_no_cut(Rule::Patience, cuts)
    }

    pub(super) fn move_to_paused_host(&mut self) -> Outcome {
        let cuts = self.world.service().cuts;
        let target = self.draw_backup();
        let time = 100 * MS + self.draw_time(5 * S);

        self.begin(Happening::Pause(target, Clock::Runs), time + MS);
        self.run(MS)?;
        self.begin(Happening::MoveTo(target), Duration::ZERO);
        self.run(time.saturating_sub(MS))?;
        self.demand_no_cut(Rule::TargetAnswers, cuts)
    }

    pub(super) fn lasting_overload(&mut self) -> Outcome {
        let overload = self.draw_overload();
        let minutes = self.world.random.pick(&[4, 4, 4, 14]);
        let end = self.world.now + minutes * 60 * S;
        self.begin(Happening::Overload(overload), minutes * 60 * S + S);

        let mut moves = Vec::new();
        let mut is_explained = false;
        while self.world.now < end {
            let old = self.used();
            let served_for = self.world.now.since(self.world.service().connected_since);
            let earlier_moves = self.world.service().moves;
            self.run(S / 2)?;

            // `preempt` takes the address from a holder whose checks have not failed yet, or not since
            // a restart in place. That may be one that has only just got it.
            let seemed_healthy = served_for < overload.fills_after + NOTICED_AFTER;
            let has_moved_twice = self.world.service().moves > earlier_moves + 1;
            if self.preempts() && ((self.used() < old && seemed_healthy) || has_moved_twice) {
                moves.clear();
            } else if self.used() != old {
                moves.push(self.world.now);
            }
            is_explained = is_explained || self.world.condition(old, "moves-paused").is_some();
        }

        if overload.serves_some && self.world.config.checks[0].restart_proxy.is_none() {
            let warns = self.nodes().all(|n| self.world.condition(n, "proxy-full").is_some());
            return self.demand(Rule::Brake, warns && moves.is_empty(), || {
                format!("a proxy that is seen to be full: warns {warns}, moves at {moves:?}")
            });
        }

        // Hosts forget their turns after two minutes, which restarts in place can outlast.
        for round in moves.chunk_by(|earlier, later| later.since(*earlier) <= 120 * S) {
            self.demand_pauses(round)?;
        }

        let needs_words = overload.serves_some
            && !self.preempts()
            && self.proxy().run == Run::Always
            && !self.restarts_proxy();
        self.demand(Rule::Brake, is_explained || !needs_words, || {
            "the status does not say why the address stays".to_owned()
        })
    }

    fn demand_pauses(&self, moves: &[Instant]) -> Outcome {
        // The pauses begin with the move that gives the last host its turn.
        let later = moves.get(self.nodes().end - 2..).unwrap_or_default();
        let mut least = 10 * S;
        for pair in later.windows(2) {
            let pause = pair[1].since(pair[0]);
            self.demand(Rule::Brake, pause + S >= least, || format!("moves at {moves:?}"))?;
            least = (2 * least).min(60 * S);
        }
        Ok(())
    }

    pub(super) fn switch_outage(&mut self) -> Outcome {
        let cuts = self.world.service().cuts;
        let moves = self.world.service().moves;
        let keeps_carrier = self.world.random.chance(50);
        let time = self.draw_time(120 * S);

        self.begin(Happening::SwitchOut { keeps_carrier }, time);
        self.run(time + 10 * S)?;

        // Such a proxy is stopped at the end of the lease.
        if self.proxy().run == Run::Active {
            let stays = self.world.service().moves == moves;
            return self.demand(Rule::ConnectionsKept, stays, || "the address moved".to_owned());
        }
        self.demand_no_cut(Rule::ConnectionsKept, cuts)
    }

    /// The holder still reaches a client, and so perhaps a database.
    pub(super) fn holder_without_voters(&mut self) -> Outcome {
        if !self.world.is_leased() {
            return Ok(());
        }

        let cuts = self.world.service().cuts;
        let holder = self.used();
        for host in (0..3).filter(|host| *host != holder) {
            self.begin(Happening::Pause(host, Clock::Runs), 20 * S);
        }
        self.run(self.world.config.lease.term + 13 * S)?;

        let has_ended = self.world.service().cuts > cuts;
        self.demand(Rule::LocksFreed, has_ended, || "the connections are still open".to_owned())
    }

    pub(super) fn long_pause(&mut self) -> Outcome {
        let node = self.draw_node();
        if node != self.used() && self.world.random.chance(70) {
            self.begin(Happening::LinkDown(node), 20 * S + MS);
            self.run(20 * S)?;

            // Packets pass a moment later than the link is up.
            self.world.inject(Fault::Isolate(node));
            self.run(20 * MS)?;
            self.world.inject(Fault::Heal);
        }

        let time = 5 * S + self.draw_time(25 * S);
        let clock = self.draw_clock();
        self.begin(Happening::Pause(node, clock), time);
        self.run(time.saturating_sub(MS))?;

        let moves = self.world.service().moves;
        let preemptions = usize::from(self.preempts() && node == 0);
        self.run(10 * S)?;
        let stays = self.world.service().moves <= moves + preemptions;
        self.demand(Rule::AsksFirst, stays, || format!("host {node} drew the clients away"))
    }

    fn demand_no_cut(&self, rule: Rule, cuts_before: usize) -> Outcome {
        let is_unharmed = self.world.service().cuts == cuts_before;
        self.demand(rule, is_unharmed, || "the clients lost their connections".to_owned())
    }
}
