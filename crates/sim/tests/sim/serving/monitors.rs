//! The monitors of the hosts, and the rules for when they must speak.

use std::time::Duration;

use vipd_data::event::{Event, ProbeEvent};
use vipd_data::message::Power;
use vipd_data::status::{Answer, BuildStatus, Condition, DaemonState, Note, Severity, Status};
use vipd_formats::types::{Family, Instant};
use vipd_operations::alerts::{INTERVAL, Message, Monitor};
use vipd_operations::verdict::{Group, State, Summary};
use vipd_sim::client_network::Drops;

use super::rules::{Excuse, Rule};
use super::{MS, Outcome, Story};

const MINUTE: Duration = Duration::from_mins(1);
const ALERT_WITHIN: Duration = Duration::from_secs(15);
const UP_WITHIN: Duration = Duration::from_secs(30);
/// For so long, a host that has booted waits for the others.
const BOOT_TIME: Duration = Duration::from_secs(62);

#[derive(Debug, Default)]
struct Running {
    monitor: Monitor,
    look_at: Instant,
    booted_at: Instant,
    incarnation: u32,
    /// When the other host of a pair was last heard. The daemon knows that from its channel.
    heard: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Monitors {
    hosts: [Running; 3],
    pub(super) lacks_route: [bool; 3],
    /// What the daemon of each host finds outside of its core.
    pub(super) findings: [Vec<Condition>; 3],
    /// When a host last tried to send a message, and whether that announced an outage.
    last_attempt: Option<(Instant, bool)>,
    /// When a host last tried to say that the group flaps.
    summary_at: Option<Instant>,
    served_at: Instant,
    broken_at: Instant,
}

fn is_open_outage(alert: &Note) -> bool {
    alert.severity == Severity::Error
        || alert.text.starts_with("FLAPPING")
        || alert.text.contains("does not know whether")
}

impl Story {
    fn complete_status(&self, host: usize) -> Status {
        let (mut status, running) = (self.world.status(host), &self.monitors.hosts[host]);
        for node in &mut status.fencing {
            let good = !self.world.outlets[node.place.index()].is_dead;
            let answer = Answer { at: status.now, since: status.now, good, text: String::new() };
            node.devices.iter_mut().for_each(|device| device.answer = Some(answer.clone()));
            if !good {
                let fact = Power::Device {
                    node: &node.node,
                    agent: "agent",
                    works: false,
                    answer: "none",
                };
                status.conditions.push(Condition::new(Instant::BOOT, fact));
            }
        }
        status.conditions.extend_from_slice(&self.monitors.findings[host]);
        running.monitor.complete(&mut status);
        for voter in self.world.config.voters() {
            let (host, version) = (voter.name.to_owned(), env!("CARGO_PKG_VERSION").to_owned());
            status.builds.push(BuildStatus { host, version, commit: None, heard: running.heard });
        }
        status
    }

    pub(super) fn summary(&self, host: usize) -> Summary {
        Summary::new(&self.complete_status(host), jiff::Timestamp::UNIX_EPOCH, None).unwrap()
    }

    pub(super) fn verdict(&self, host: usize) -> Group {
        self.summary(host).groups.remove(0)
    }

    pub(super) fn are_clients_served(&self) -> bool {
        self.world.serves_clients(self.used())
            && self.world.is_connected(self.used())
            && self.world.clients_network.firewalls[self.used()] != Drops::Port(80)
    }

    pub(super) fn run_monitors(&mut self) -> Outcome {
        self.run_receiver();

        let (now, is_served) = (self.world.now, self.are_clients_served());
        // The time for an alert does not run while the only nodes that are left stand still.
        let stands_still = self.nodes().any(|node| self.world.is_paused(node))
            && !self.nodes().any(|node| self.runs(node));
        // Nor while all of them have lost their link, so that none reaches a receiver.
        let has_link = |node| self.runs(node) && self.world.hosts[node].carrier;
        let lack_link = self.nodes().any(|node| self.runs(node)) && !self.nodes().any(has_link);
        if is_served || stands_still || lack_link {
            self.monitors.served_at = now;
        }
        if !is_served || self.repairs.next_time().is_some() {
            self.monitors.broken_at = now;
        }

        for (host, turn) in (0..3).zip(0..) {
            if let Some(status) = self.world.last_status[host].take() {
                self.say_last_words(host, &status);
            }
            if self.world.hosts[host].daemon.is_none() && !self.has_power(host) {
                self.monitors.hosts[host] = Running { booted_at: now, ..Running::default() };
            } else if self.runs(host)
                && !self.is_off[host]
                && now >= self.monitors.hosts[host].look_at
            {
                self.monitors.hosts[host].look_at = now.next_multiple(INTERVAL) + turn * 300 * MS;
                self.look(host)?;
            }
        }
        self.demand_alert()
    }

    fn look(&mut self, host: usize) -> Outcome {
        let (config, status) = (self.world.config.clone(), self.complete_status(host));
        let running = &mut self.monitors.hosts[host];
        if status.peers.iter().any(|peer| peer.daemon == Some(DaemonState::Running)) {
            running.heard = Some(status.now);
        }

        // A new run of vipd reads the monitor from its file.
        let incarnation = self.world.hosts[host].incarnation;
        let is_new_run = std::mem::replace(&mut running.incarnation, incarnation) != incarnation;
        if is_new_run {
            let file = serde_json::to_string(&running.monitor).unwrap();
            running.monitor = serde_json::from_str(&file).unwrap();
            let ports = [("lb".to_owned(), vec![80, 5000])].into();
            self.world.step(host, Event::ClientProbe(ProbeEvent::ProxyPorts(ports)));
        }

        let routes = if self.monitors.lacks_route[host] { vec![] } else { vec![Family::V4] };
        running.monitor.set_default_routes(&config, status.now, &routes);
        let orders = running.monitor.look(&config, &config.hooks, &status);
        self.world.hosts[host].notes.extend(orders.events);
        if let Some(flaws) = orders.flaws {
            self.world.step(host, Event::Flaws(flaws));
        }
        if let Some(notices) = orders.publish {
            self.world.step(host, Event::Publish(notices));
        }

        for (hook, alert) in orders.deliveries {
            let result = self.deliver(host, alert);
            self.monitors.hosts[host].monitor.finish_delivery(status.now, &hook.name, result);
        }

        // With `run = "active"`, the proxy has only just been started after a planned move.
        let has_just_moved =
            self.receiver.last_move().is_some_and(|at| self.world.now < at + INTERVAL);
        let must_be_up = self.world.now >= self.monitors.broken_at + UP_WITHIN && !has_just_moved;
        let is_wrong = must_be_up && self.verdict(host).state == State::NotServed;
        self.demand(Rule::DownEnds, !is_wrong, || {
            format!("host {host}: {}", self.verdict(host).verdict)
        })
    }

    fn say_last_words(&mut self, host: usize, status: &Status) {
        let config = self.world.config.clone();
        for (_, alert) in
            self.monitors.hosts[host].monitor.last_look(&config, &config.hooks, status)
        {
            // There is no second attempt.
            let _ = self.deliver(host, alert);
        }
    }

    fn deliver(&mut self, host: usize, message: Message) -> Result<(), String> {
        let (now, Message { note: alert, kind, .. }) = (self.world.now, message);
        self.monitors.last_attempt = Some((now, is_open_outage(&alert)));
        if alert.text.starts_with("FLAPPING") {
            self.monitors.summary_at = Some(now);
        }
        self.lines
            .push(format!("{now:?} host {host} SENDS {:.150}", alert.text.replace('\n', " ")));
        self.receive(host, alert, kind)
    }

    fn demand_alert(&mut self) -> Outcome {
        let (now, Monitors { served_at, last_attempt, .. }) = (self.world.now, &self.monitors);
        let is_told = last_attempt.is_some_and(|(at, is_open)| is_open || at >= *served_at);
        let has_queued = |host| self.receiver.last_queued(host).is_some_and(is_open_outage);
        let has_had_time =
            |host| self.runs(host) && now > self.monitors.hosts[host].booted_at + ALERT_WITHIN;
        let is_queued = self.nodes().any(|host| has_queued(host) && !self.world.is_connected(host))
            && self.nodes().all(|host| has_queued(host) || !has_had_time(host));
        if now <= *served_at + ALERT_WITHIN || is_told || is_queued {
            return Ok(());
        }

        let flaps = self.monitors.summary_at.is_some_and(|at| now < at + 10 * MINUTE);
        if flaps && now <= *served_at + 2 * ALERT_WITHIN {
            self.excuses.insert(Excuse::Flapping);
            return Ok(());
        }

        let is_new = |host: usize| {
            now < self.monitors.hosts[host].booted_at + BOOT_TIME
                && self.monitors.hosts[host].booted_at > Instant::BOOT
        };
        let excuse = if !self.has_network() {
            Excuse::NoNetwork
        } else if self.nodes().filter(|host| self.runs(*host)).all(is_new) {
            Excuse::JustBooted
        } else {
            return self.demand(Rule::Alerted, false, || format!("unserved since {served_at:?}"));
        };
        self.excuses.insert(excuse);
        self.monitors.served_at = now;
        Ok(())
    }
}
