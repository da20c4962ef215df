//! Planned moves with `graceful`: vipd ends no connection that would have finished within the time.

use std::time::Duration;

use vipd_data::event::Event;
use vipd_data::event::drain::DrainEvent;
use vipd_operations::requests::drain::{Departure, plan_drains};
use vipd_sim::world::Clock;

use crate::seeds::selected;

use super::events::Happening;
use super::file::{self, Shape};
use super::rules::Rule;
use super::{MS, Outcome, S, Story};

/// The time of the key, less what a preparation may take of it in a shutdown.
const LONGEST_REQUEST: Duration = Duration::from_secs(29);

impl Story {
    /// The holder leaves for a planned reason. With `preempt`, it then gets the group back.
    pub(super) fn planned_move(&mut self) -> Outcome {
        let config = &self.world.config;
        if config.graceful(&config.groups[0]).seconds().is_none() {
            return Ok(());
        }
        self.run(40 * S)?;

        let (old, next) = (self.used(), self.draw_backup());
        let score = self.draw_check().filter(|name| name.starts_with("score"));
        self.open_connections(old);
        match (self.world.random.draw(4), score) {
            (0, Some(check)) => self.begin(Happening::CheckFails(old, check), 50 * S),
            (1, _) => {
                self.prepare_command(&Departure::Standby(Some(self.world.name(old))))?;
                self.begin(Happening::Standby(old), 50 * S);
            }
            (2, _) if !self.preempts() => {
                self.prepare_command(&Departure::Move {
                    group: "lb".into(),
                    to: self.world.name(next),
                })?;
                self.begin(Happening::MoveTo(next), S);
            }
            _ => self.begin(Happening::Reboot(old), 50 * S),
        }
        self.let_connections_finish(old)?;

        if self.preempts() {
            let interim = self.used();
            self.open_connections(interim);
            self.let_connections_finish(interim)?;
        }
        Ok(())
    }

    fn open_connections(&mut self, host: usize) {
        let drain = &mut self.world.hosts[host].drain;
        (drain.connections, drain.has_cut) = (Some(5), false);
    }

    /// Does what the API does for a command without `--graceful`.
    fn prepare_command(&mut self, departure: &Departure) -> Outcome {
        let host = self.draw_node();
        let plans = plan_drains(&self.world.config, &self.world.status(host), departure, None);
        for plan in plans.unwrap().drains {
            let (group, id) = (plan.group.into(), self.world.random.draw(u64::MAX));
            self.world.step(host, Event::Drain(DrainEvent::Order { group, id, order: plan.order }));
        }
        self.run(50 * MS)
    }

    /// Waits for the move, and lets the requests on the old host run, in some cases through a silence.
    fn let_connections_finish(&mut self, old: usize) -> Outcome {
        let limit = self.world.now + 300 * S;
        while self.used() == old {
            self.demand(Rule::Drained, self.world.now < limit, || {
                format!("host {old} keeps the group")
            })?;
            self.run(50 * MS)?;
        }

        let (new, length) = (self.used(), self.draw_time(LONGEST_REQUEST));
        let end = self.world.now + length;
        let silence = length.saturating_sub(10 * S);
        if !silence.is_zero() {
            self.run(4 * S)?;
            let keeps_carrier = self.world.random.chance(50);
            match self.world.random.draw(3) {
                0 => self.begin(Happening::SwitchOut { keeps_carrier }, silence),
                1 => self.begin(Happening::Pause(old, Clock::Runs), silence.min(8 * S)),
                _ => {}
            }
        }
        self.run(end.since(self.world.now))?;

        let (now, drain) = (self.world.now, self.world.hosts[old].drain);
        let is_passed_on =
            now < drain.finishes_until && now < self.world.hosts[new].drain.forwards_until;
        let is_intact = !drain.has_cut && is_passed_on && self.world.holder() == Some(new);
        self.demand(Rule::Drained, is_intact, || {
            format!("requests of {length:?} on host {old} are cut")
        })?;

        self.world.hosts[old].drain.connections = Some(0);
        self.run(3 * S)?;
        let has_left = self.world.hosts[old].addresses.is_empty();
        self.demand(Rule::Drained, has_left, || format!("host {old} drains without connections"))
    }
}

#[test]
fn a_planned_move_ends_no_connection_that_would_have_finished_in_time() {
    for seed in selected(60, 2000) {
        let shape = Shape::ALL[usize::try_from(seed % 3).unwrap()];
        let file = file::with_keys(
            &file::usual(shape),
            &format!("graceful = '30s'\npreempt = {}", seed % 2 == 0),
        );
        let check = "[[check]]\nname = 'score'\neffect = 'score'\nrun = ['/probe']\n";

        let mut story = Story::with_file(seed, file + check);
        let outcome = story.play(Story::planned_move);
        assert!(outcome.is_ok(), "{}\nSIM_SEED={seed}: {outcome:?}", story.lines.join("\n"));
    }
}
