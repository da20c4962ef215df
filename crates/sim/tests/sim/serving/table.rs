//! Walks through the table of conditions, and shows each row to a monitor: alone, and beside every other one.

use std::sync::Arc;
use std::time::Duration;

use vipd_data::message::row::{About, Alert, Row, Takeover};
use vipd_data::status::{Condition, Name, Severity, Status};
use vipd_formats::config::Config;
use vipd_operations::alerts::Monitor;
use vipd_operations::verdict::{State, Summary};

use super::S;
use super::alerts::{MINUTE, start};
use super::file::{self, Shape};

/// The holder of a healthy pair, whose status gets further conditions.
#[derive(Clone)]
struct Holder {
    config: Arc<Config>,
    status: Status,
    monitor: Monitor,
}

impl Holder {
    fn new() -> Self {
        let story = start(1, file::usual(Shape::Pair));
        let (config, status) = (Arc::clone(&story.world.config), story.world.status(story.used()));
        let mut holder = Self { config, status, monitor: Monitor::default() };
        assert!(holder.wait(MINUTE).is_empty());
        holder
    }

    fn conditions(&mut self, name: &Name) -> &mut Vec<Condition> {
        if matches!(name.meaning().about, About::Host | About::File) {
            &mut self.status.conditions
        } else {
            &mut self.status.groups[0].conditions
        }
    }

    fn begin(&mut self, name: &Name) {
        let condition = Condition {
            name: name.clone(),
            severity: Severity::Warn,
            text: text(name),
            since: self.status.now,
            about: None,
            subject: None,
            groups: Vec::new(),
        };
        self.conditions(name).push(condition);
    }

    fn end(&mut self, name: &Name) {
        self.conditions(name).retain(|condition| condition.name != *name);
    }

    fn summary(&self) -> Summary {
        Summary::new(&self.status, jiff::Timestamp::UNIX_EPOCH, None).unwrap()
    }

    /// The alerts after each of these times.
    fn look(&mut self, steps: &[Duration]) -> Vec<String> {
        let mut alerts = Vec::new();
        for step in steps {
            self.status.now += *step;
            let orders = self.monitor.look(&self.config, &self.config.hooks, &self.status);
            for (hook, alert) in orders.deliveries {
                self.monitor.finish_delivery(self.status.now, &hook.name, Ok(()));
                alerts.push(alert.note.text);
            }
        }
        alerts
    }

    /// The same with enough looks for a verdict to last.
    fn wait(&mut self, time: Duration) -> Vec<String> {
        self.look(&[S, S, S, S, S, S, time.saturating_sub(6 * S)])
    }
}

fn text(name: &Name) -> String {
    format!("<{name}>")
}

fn rows() -> impl Iterator<Item = (&'static Name, Row)> {
    Name::ALL.iter().filter_map(|name| Some((name, name.row()?)))
}

/// The time that the manual promises for a warning about the holder.
fn delay(alert: Alert) -> Duration {
    match alert {
        Alert::Now | Alert::NowOnHolder | Alert::NowIfLostOnHolder => 10 * S,
        Alert::Soon | Alert::SoonForHost | Alert::SoonIfNeededOff => 42 * S,
        Alert::NowIfUnanswered | Alert::Later | Alert::LaterIfNoHostLost | Alert::Never => {
            11 * MINUTE
        }
    }
}

#[test]
fn every_warning_that_lasts_is_told_once_and_so_is_its_end() {
    let healthy = Holder::new();
    let mut warned = Vec::new();
    for (name, row) in rows() {
        let mut holder = healthy.clone();
        holder.begin(name);
        let alerts = holder.wait(delay(row.alert));
        if row.alert == Alert::Never {
            assert!(alerts.is_empty(), "{name}: {alerts:?}");
            continue;
        }

        assert!(alerts.len() == 1 && alerts[0].contains(&text(name)), "{name}: {alerts:?}");
        assert!(holder.wait(120 * MINUTE).is_empty(), "{name}");
        if holder.summary().state == State::Warning {
            warned.push((name, holder.clone()));
        }

        holder.end(name);
        let alerts = holder.wait(MINUTE);
        assert!(alerts.len() == 1 && alerts[0].contains("All is well"), "{name}: {alerts:?}");
    }

    for (first, holder) in &warned {
        for (second, _) in warned.iter().filter(|(second, _)| second != first) {
            tell_beside(holder.clone(), first, second);
        }
    }
}

/// Whether the status or the table says that one condition is only a consequence of the other.
fn is_one_trouble(holder: &Holder, first: &Name, second: &Name) -> bool {
    let lacks_host = |name: &Name| {
        name.meaning().alert == Alert::SoonForHost
            || name.meaning().takeover == Takeover::OtherAddresses
    };
    let follows_from_host =
        |name: &Name| name.meaning().alert == Alert::LaterIfNoHostLost || *name == Name::Unfit;
    let share_alert = [first, second].iter().all(|name| name.meaning().alert == Alert::SoonForHost);

    holder.summary().problems.len() == 1
        || share_alert
        || (lacks_host(first) && follows_from_host(second))
        || (lacks_host(second) && follows_from_host(first))
}

/// `holder` has told `first`, which stands.
fn tell_beside(mut holder: Holder, first: &Name, second: &Name) {
    holder.begin(second);
    let is_one_trouble = is_one_trouble(&holder, first, second);
    let beginning = holder.look(&[3 * S, 11 * MINUTE, 11 * MINUTE]);
    holder.end(second);
    let end = holder.look(&[S, 3 * MINUTE, 11 * MINUTE]);

    let story = || format!("{second} beside {first}: {beginning:#?} {end:#?}");
    let denies = |alert: &String| {
        alert.contains("All is well")
            || alert.contains(&format!("no longer reports: {}", text(first)))
    };
    assert!(!beginning.iter().chain(&end).any(denies), "{}", story());
    if is_one_trouble {
        assert!(beginning.len() <= 1 && end.len() == beginning.len(), "{}", story());
        return;
    }

    assert!(beginning.len() == 1 && beginning[0].contains(&text(second)), "{}", story());
    assert!(end.len() == 1 && end[0].starts_with("PARTLY REPAIRED"), "{}", story());
}
