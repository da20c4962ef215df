//! The search for "a warning is told once", if several hosts have it. `table` has each kind of warning.

use std::time::Duration;

use vipd_data::message::headline;

use super::events::Happening;
use super::file::{self, Shape};
use super::rules::Rule;
use super::{Outcome, S, Story, search};

const MINUTE: Duration = Duration::from_mins(1);
const CHECKS: [&str; 2] = ["warn0", "warn1"];

impl Story {
    pub(super) fn of_warnings(seed: u64) -> Self {
        let shape = Shape::ALL[usize::try_from(seed % 3).unwrap()];
        let check =
            |name| format!("[[check]]\nname = '{name}'\neffect = 'warn'\nrun = ['/probe']\n");
        Self::for_incidents(seed, file::usual(shape) + &CHECKS.map(check).concat())
    }

    /// A check begins to fail, and then a second one. A host may be lost before, between or after that.
    pub(super) fn warnings_overlap(&mut self) -> Outcome {
        self.world.run(10 * S);
        self.watch.changed_at = self.world.now;
        self.run(20 * S)?;

        let lost = self.world.config.voters().count() - 1;
        let running: Vec<_> = self.nodes().filter(|node| *node != lost).collect();
        let mut faults = vec![vec![Happening::PowerLoss(lost)]];
        for name in CHECKS {
            let one = vec![self.world.random.pick(&running)];
            let nodes = if self.world.random.chance(50) { one } else { running.clone() };
            let fails = |node| Happening::CheckFails(node, name.to_owned());
            faults.push(nodes.into_iter().map(fails).collect());
        }

        faults.rotate_left(self.world.random.below(3));
        for fault in faults {
            for what in fault {
                self.begin(what, 60 * MINUTE);
            }
            self.run(MINUTE)?;
            self.run_up_to(2 * MINUTE)?;
        }
        self.run(10 * MINUTE)?;

        CHECKS.iter().try_for_each(|name| self.demand_told_once(&format!("check {name} fails")))
    }

    pub(super) fn standby_is_forgotten(&mut self) -> Outcome {
        self.world.run(10 * S);
        self.watch.changed_at = self.world.now;
        for backup in self.nodes().skip(1) {
            self.begin(Happening::Standby(backup), 120 * MINUTE);
        }

        self.run(59 * MINUTE)?;
        self.demand(Rule::ToldOnce, self.receiver.received.is_empty(), || "too early".to_owned())?;
        self.run(5 * MINUTE)?;
        self.demand_told_once("is in standby")
    }

    /// Exactly one alert names this in its subject. Later ones may mention it again.
    fn demand_told_once(&self, problem: &str) -> Outcome {
        let texts: Vec<_> = self.receiver.received.iter().map(|alert| &alert.text).collect();
        let causes = texts.iter().filter_map(|text| headline(text).split("; ").next());
        let count = causes.filter(|cause| cause.contains(problem)).count();
        self.demand(Rule::ToldOnce, count == 1, || format!("{problem}: {texts:#?}"))
    }
}

#[test]
fn a_check_that_fails_on_several_hosts_is_told_once() {
    search(9, Story::of_warnings, Story::warnings_overlap);
}

#[test]
fn a_forgotten_standby_is_told_after_an_hour() {
    Story::of_warnings(0).standby_is_forgotten().unwrap();
}
