//! Runs fence agents for the core thread, checks their devices, and keeps the history of fencing.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use tokio::sync::Notify;

use crate::api::client::STATUS_LIMIT;
use crate::api::{ReloadError, Unavailable};
use crate::config::Device;
use crate::core::model::event::{Event, FenceEvent, NodePower, Power};
use crate::core::model::fencing::FenceReason;
use crate::core::model::message::{self, Name};
use crate::core::model::status::{Answer, Condition, Note, Status};
use crate::core::requests::fencing::{FenceOrder, check_fence};
use crate::daemon::mailbox::inbox::ANSWER;
use crate::daemon::mailbox::messages::{Devices, Input};
use crate::daemon::service::Service;
use crate::daemon::state::store::Store;
use crate::io::check::gateway;
use crate::io::fence::times::Times;
use crate::io::fence::{Agents, Outcome, Verb};
use crate::io::lock;
use crate::io::state::events::Record;
use crate::io::state::history::{FENCING_EVENTS, History};
use crate::io::state::power;
use crate::io::system::clock;
use crate::types::DeviceIx;

/// The pause after the start, and while the devices cannot be checked.
const RETRY: Duration = Duration::from_secs(1);

pub(crate) struct Fencing {
    agents: Agents,
    history: Mutex<Vec<Record>>,
    file: Arc<Store<Record>>,
    /// The last answer of each device, by node and index.
    answers: Mutex<BTreeMap<(String, usize), Answer>>,
    /// How many agents switch power now. Meanwhile no device is checked.
    switching: Mutex<usize>,
    /// Notified when the devices may have changed.
    pub(crate) changed: Notify,
    /// How long the devices take.
    times: Mutex<Times>,
    times_file: Arc<Store<Times>>,
    power_file: Arc<Store<Vec<NodePower>>>,
}

impl Fencing {
    pub(crate) fn open(runtime_dir: &Path, state_dir: &Path) -> Self {
        let agents = Agents::new(runtime_dir);
        let left = agents.reap();
        if left > 0 {
            tracing::info!(
                left,
                "killed fence agents that were still running from before this start of vipd. \
                 Nothing needs to be done"
            );
        }
        let (mut file, history) = History::open_fencing(state_dir);
        let dir = state_dir.to_owned();
        let save_power = move |all: &Vec<NodePower>| power::write(&dir, Timestamp::now(), all);
        Self {
            agents,
            history: Mutex::new(history),
            file: Store::appending("fencing events", FENCING_EVENTS, move |all| file.add_all(all)),
            answers: Mutex::default(),
            switching: Mutex::default(),
            changed: Notify::new(),
            times: Mutex::new(Times::open(state_dir)),
            times_file: Store::latest("how long fence devices take", Times::write),
            power_file: Store::latest("which hosts must be switched on", save_power),
        }
    }

    /// The longest time that switching off any of these nodes may take.
    async fn device_time(&self, devices: &Devices) -> Option<Duration> {
        let (times, mut longest) = (lock(&self.times).clone(), None);
        for (node, all) in &devices.nodes {
            longest = longest.max(times.estimate(&self.agents, node, all).await.map(|e| e.time));
        }
        longest
    }

    /// Adds events about fencing to the history, which outlives the daemon.
    pub(crate) fn store(&self, record: &Record) {
        let kind = &record.note.kind;
        if !kind.is_fencing() && !matches!(kind, Name::WatchdogReset | Name::SelfFenced) {
            return;
        }
        let mut history = lock(&self.history);
        history.push(record.clone());
        let excess = history.len().saturating_sub(FENCING_EVENTS);
        history.drain(..excess);
        self.file.save(record.clone());
    }

    pub(crate) fn save_power(&self, all: Vec<NodePower>) {
        self.power_file.save(all);
    }

    pub(crate) fn history(&self) -> Vec<Record> {
        lock(&self.history).clone()
    }

    pub(crate) fn complete(&self, status: &mut Status) {
        let answers = lock(&self.answers);
        for node in &mut status.fencing {
            for (place, device) in node.devices.iter_mut().enumerate() {
                device.answer = answers.get(&(node.node.clone(), place)).cloned();
                let Some(answer) = device.answer.as_ref().filter(|answer| !answer.good) else {
                    continue;
                };
                let (node, agent) = (&node.node, &device.agent);
                let fact =
                    message::Power::Device { node, agent, works: false, answer: &answer.text };
                status.conditions.push(Condition::new(answer.since, fact));
            }
        }
    }
}

impl Service {
    /// Lets a device switch a node off or on, or ask whether it is on; reports the outcome to the
    /// core.
    pub(crate) fn fence(
        self: &Arc<Self>,
        run: u64,
        victim: String,
        device: Box<Device>,
        (power, check_gateway): (Power, Option<IpAddr>),
    ) {
        let this = Arc::clone(self);
        if power == Power::Query {
            tokio::spawn(async move {
                let answer = this.fencing.agents.run(&device, Verb::Status, &victim).await;
                let off = answer.outcome == Outcome::Off;
                this.inbox.report(Event::Fence(FenceEvent::PowerReported { run, off })).await;
            });
            return;
        }
        *lock(&this.fencing.switching) += 1;
        tokio::spawn(async move {
            let agents = &this.fencing.agents;
            let gateway = match check_gateway.filter(|_| power == Power::Off) {
                Some(own) => gateway::unreachable(own).await,
                None => None,
            };
            if let Some(gateway) = gateway {
                *lock(&this.fencing.switching) -= 1;
                let text = format!(
                    "this host does not reach its gateway {gateway} either: it may be cut off itself"
                );
                let event = FenceEvent::CutOff { run, text: text.into() };
                return this.inbox.report(Event::Fence(event)).await;
            }
            let off = power == Power::Off;
            let (done, switched) = if off {
                agents
                    .off_verified(&device, &victim, async || !this.has_returned(&victim).await)
                    .await
            } else {
                agents.on_unless_on(&device, &victim).await
            };
            *lock(&this.fencing.switching) -= 1;
            let took = done.took;
            if off && switched && done.outcome == Outcome::Off {
                let mut times = lock(&this.fencing.times);
                times.record_cut(&victim, &device, took);
                this.fencing.times_file.save(times.clone());
                this.fencing.changed.notify_one();
            }
            let result = match (off, done.outcome) {
                (true, Outcome::Off) | (false, Outcome::Done | Outcome::On) => Ok(switched),
                (_, outcome) => Err((
                    format!("{}: {}", device.agent, describe(&outcome)).into_boxed_str(),
                    outcome != Outcome::TimedOut,
                )),
            };
            let text = match &result {
                Ok(_) => {
                    format!("{}: {victim} is {}", device.agent, if off { "off" } else { "on" })
                }
                Err((why, _)) => why.to_string(),
            };
            tracing::info!(node = victim, "fence agent {text} ({:.1} s)", took.as_secs_f64());
            this.inbox.report(Event::Fence(FenceEvent::DeviceFinished { run, result })).await;
        });
    }

    /// Whether a node that is fenced because it was lost is heard again.
    async fn has_returned(&self, node: &str) -> bool {
        let Ok(status) = self.ask(Input::Status).await else { return false };
        let of = status.fencing.iter().find(|of| of.node == node);
        let mut voters = status.voting.iter().flat_map(|voting| &voting.voters);
        of.is_some_and(|of| of.why == Some(FenceReason::Lost))
            && voters.any(|voter| voter.name == node && !voter.heard_by.is_empty())
    }

    /// Checks regularly that every device answers, so that a broken one is found before it is
    /// needed.
    pub(crate) async fn check_devices(self: Arc<Self>) {
        tokio::time::sleep(RETRY).await;
        loop {
            let asked = self.ask(Input::Devices).await;
            let idle = *lock(&self.fencing.switching) == 0;
            let pause = match asked {
                Ok(devices) if idle => {
                    if let Some(time) = self.fencing.device_time(&devices).await {
                        let event = FenceEvent::DeviceTime(time);
                        self.inbox.report(Event::Fence(event)).await;
                    }
                    self.check_all(&devices).await;
                    devices.check.filter(|_| devices.nodes.iter().any(|(_, all)| !all.is_empty()))
                }
                Ok(_) | Err(_) => Some(RETRY),
            };
            // Without devices or without an interval, wait for another configuration.
            let rest = async {
                match pause {
                    Some(pause) => tokio::time::sleep(pause).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = rest => {}
                () = self.fencing.changed.notified() => {}
            }
        }
    }

    async fn check_all(&self, devices: &Devices) {
        let here: Vec<_> = devices
            .nodes
            .iter()
            .flat_map(|(node, all)| (0..all.len()).map(move |place| (node.clone(), place)))
            .collect();
        lock(&self.fencing.answers).retain(|key, _| here.contains(key));
        if devices.check.is_none() {
            return;
        }
        for (node, all) in &devices.nodes {
            for (index, device) in DeviceIx::all().zip(all) {
                if *lock(&self.fencing.switching) > 0 {
                    return;
                }
                let asked = clock::now();
                let run = self.fencing.agents.probe(device, node).await;
                if matches!(run.outcome, Outcome::On | Outcome::Off) {
                    let (node, is_on) = (node.clone(), run.outcome == Outcome::On);
                    let event = FenceEvent::DeviceChecked { node, device: index, asked, is_on };
                    self.inbox.report(Event::Fence(event)).await;
                }
                let good = run.outcome.is_good();
                if good {
                    lock(&self.fencing.times).record_answer(node, device, run.took);
                }
                let text = describe(&run.outcome);
                let key = (node.clone(), index.index());
                let now = clock::now();
                let before = lock(&self.fencing.answers).get(&key).cloned();
                let since = before.as_ref().filter(|b| b.good == good).map_or(now, |b| b.since);
                let answer = Answer { at: now, since, good, text: text.clone() };
                lock(&self.fencing.answers).insert(key, answer);
                if before.map_or(!good, |before| before.good != good) {
                    self.report_device(node, device, good, &text);
                }
            }
        }
    }

    fn report_device(&self, node: &str, device: &Device, works: bool, answer: &str) {
        let fact = message::Power::Device { node, agent: &device.agent, works, answer };
        self.note(Note::new(clock::now(), fact));
    }

    /// Whether the fence devices of a node say that it has power.
    async fn has_power(&self, node: &str) -> Result<bool, ReloadError> {
        let devices = self.ask(Input::Devices).await?;
        let devices = devices.nodes.iter().filter(|(of, _)| of == node).flat_map(|(_, d)| d);
        let agents = &self.fencing.agents;
        // A device that shares the power supply of its host does not answer.
        let asked = devices.filter(|device| device.switches_power()).map(async |device| {
            let answer = agents.run(device, Verb::Status, node);
            let answer = tokio::time::timeout(STATUS_LIMIT, answer).await;
            (device.level, answer.map_or(Outcome::TimedOut, |run| run.outcome))
        });
        let answers = join_all(asked).await;
        Ok(has_power(&answers))
    }

    /// Carries out an operator's order about a node.
    pub(crate) async fn order_fence(
        &self,
        node: &str,
        order: FenceOrder,
    ) -> Result<(), ReloadError> {
        let status = self.ask(Input::Status).await?;
        let place = check_fence(&status, node, order).map_err(ReloadError::Refused)?;
        if order == FenceOrder::Confirm && self.has_power(node).await? {
            return Err(ReloadError::Refused(format!(
                "the fence device of {node} says that it has power: run `vipctl fence {node}` to \
                 switch it off"
            )));
        }
        let event = match order {
            FenceOrder::Off => FenceEvent::Order(place),
            FenceOrder::Confirm => FenceEvent::Confirm(place),
        };
        self.inbox
            .try_send(Input::Event(Event::Fence(event)))
            .map_err(|_| ReloadError::from(Unavailable::Late(ANSWER)))
    }
}

/// Whether a node has power, from the answers of its devices with their levels: at least one says
/// `on`, and there is no level on which all say `off`.
fn has_power(answers: &[(u8, Outcome)]) -> bool {
    let is_off = |level: u8| {
        answers.iter().filter(|(of, _)| *of == level).all(|(_, answer)| *answer == Outcome::Off)
    };
    answers.iter().any(|(_, answer)| *answer == Outcome::On)
        && !answers.iter().any(|(l, _)| is_off(*l))
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done => "done".to_owned(),
        Outcome::On => "the power is on".to_owned(),
        Outcome::Off => "the power is off".to_owned(),
        Outcome::Failed { why } => why.clone(),
        Outcome::TimedOut => "it took too long and was killed".to_owned(),
        Outcome::NotStarted { why } => format!("not started: {why}"),
    }
}
