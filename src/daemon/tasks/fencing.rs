//! Runs fence agents for the core, and checks their devices.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use vipd_data::event::fencing::FenceReason;
use vipd_data::event::{Event, FenceEvent, Power};
use vipd_data::message;
use vipd_data::status::{Answer, Condition, Note, Status};
use vipd_formats::config::{Config, Device};
use vipd_formats::types::{DeviceIx, VoterIx};
use vipd_linux::check::gateway;
use vipd_linux::fence::times::Times;
use vipd_linux::fence::{Agents, Outcome, Verb};
use vipd_linux::lock;
use vipd_linux::system::clock;
use vipd_operations::requests::fencing::{FenceOrder, check_fence};

use crate::api::ReloadError;
use crate::api::client::STATUS_LIMIT;
use crate::daemon::mailbox::messages::{Devices, Input};
use crate::daemon::state::store::Store;

use super::shared::Shared;

/// The pause after the start, and while the devices cannot be checked.
const RETRY: Duration = Duration::from_secs(1);

pub(crate) struct Fencing {
    pub(super) agents: Agents,
    shared: Arc<Shared>,
    /// The last answer of each device, by node and index.
    answers: Mutex<BTreeMap<(String, usize), Answer>>,
    /// How many agents switch power now. Meanwhile no device is checked.
    switching: Mutex<usize>,
    /// Notified when the devices may have changed.
    pub(crate) changed: Notify,
    /// How long the devices take.
    times: Mutex<Times>,
    times_file: Arc<Store<Times>>,
}

impl Fencing {
    pub(crate) fn open(shared: Arc<Shared>) -> Self {
        let agents = Agents::new(&shared.options.runtime_dir);
        let left = agents.reap();
        if left > 0 {
            tracing::info!(
                left,
                "killed fence agents that were still running from before this start of vipd. \
                 Nothing needs to be done"
            );
        }
        Self {
            agents,
            answers: Mutex::default(),
            switching: Mutex::default(),
            changed: Notify::new(),
            times: Mutex::new(Times::open(&shared.options.state_dir)),
            times_file: Store::latest("how long fence devices take", Times::write),
            shared,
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

    /// Begins an [`Action::Fence`](vipd_data::event::Action::Fence) for a device of the node
    /// `victim`. With `check_gateway`, this host must reach its gateway to switch anything off.
    pub(crate) fn begin(
        self: &Arc<Self>,
        config: &Config,
        run: u64,
        (victim, device): (VoterIx, DeviceIx),
        (power, check_gateway): (Power, bool),
    ) {
        let Some(victim) = config.nodes.get(victim.index()) else { return };
        let Some(device) = victim.fence.get(device.index()).cloned() else { return };
        let own = config.nodes.iter().find(|node| check_gateway && node.name == self.shared.node);
        let (this, victim, own) = (Arc::clone(self), victim.name.clone(), own.map(|n| n.address));
        *lock(&self.switching) += usize::from(power != Power::Query);
        tokio::spawn(async move {
            let result = if power == Power::Query {
                let answer = this.agents.run(&device, Verb::Status, &victim).await;
                let (off, on) = (answer.outcome == Outcome::Off, answer.outcome == Outcome::On);
                FenceEvent::PowerReported { run, off, on }
            } else {
                this.switch(run, (&victim, &device), power, own).await
            };
            this.shared.inbox.report(Event::Fence(result)).await;
        });
    }

    /// Switches a node off or on; off only if this host reaches its gateway from the address `own`.
    async fn switch(
        &self,
        run: u64,
        (victim, device): (&str, &Device),
        power: Power,
        own: Option<IpAddr>,
    ) -> FenceEvent {
        let agents = &self.agents;
        let gateway = match own.filter(|_| power == Power::Off) {
            Some(own) => gateway::unreachable(own).await,
            None => None,
        };
        if let Some(gateway) = gateway {
            *lock(&self.switching) -= 1;
            let text = format!(
                "this host does not reach its gateway {gateway} either: it may be cut off itself"
            );
            return FenceEvent::CutOff { run, text: text.into() };
        }
        let off = power == Power::Off;
        let (done, switched) = if off {
            agents.off_verified(device, victim, async || !self.has_returned(victim).await).await
        } else {
            agents.on_unless_on(device, victim).await
        };
        *lock(&self.switching) -= 1;
        let took = done.took;
        if off && switched && done.outcome == Outcome::Off {
            let mut times = lock(&self.times);
            times.record_cut(victim, device, took);
            self.times_file.save(times.clone());
            self.changed.notify_one();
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
        FenceEvent::DeviceFinished { run, result }
    }

    /// Whether a node that is fenced because it was lost is heard again.
    async fn has_returned(&self, node: &str) -> bool {
        let Ok(status) = self.shared.inbox.status().await else { return false };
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
            let asked = self.shared.inbox.ask(Input::Devices).await;
            let idle = *lock(&self.switching) == 0;
            let pause = match asked {
                Ok(devices) if idle => {
                    if let Some(time) = self.device_time(&devices).await {
                        let event = FenceEvent::DeviceTime(time);
                        self.shared.inbox.report(Event::Fence(event)).await;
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
                () = self.changed.notified() => {}
            }
        }
    }

    async fn check_all(&self, devices: &Devices) {
        let here: Vec<_> = devices
            .nodes
            .iter()
            .flat_map(|(node, all)| (0..all.len()).map(move |place| (node.clone(), place)))
            .collect();
        // An answer that will not be renewed must not stay for ever.
        lock(&self.answers).retain(|key, _| devices.check.is_some() && here.contains(key));
        if devices.check.is_none() {
            return;
        }
        for (node, all) in &devices.nodes {
            for (index, device) in DeviceIx::all().zip(all) {
                if *lock(&self.switching) > 0 {
                    return;
                }
                let asked = clock::now();
                let run = self.agents.probe(device, node).await;
                if matches!(run.outcome, Outcome::On | Outcome::Off) {
                    let (node, is_on) = (node.clone(), run.outcome == Outcome::On);
                    let event = FenceEvent::DeviceChecked { node, device: index, asked, is_on };
                    self.shared.inbox.report(Event::Fence(event)).await;
                }
                let good = run.outcome.is_good();
                if good {
                    lock(&self.times).record_answer(node, device, run.took);
                }
                let text = describe(&run.outcome);
                let key = (node.clone(), index.index());
                let now = clock::now();
                let before = lock(&self.answers).get(&key).cloned();
                let since = before.as_ref().filter(|b| b.good == good).map_or(now, |b| b.since);
                let answer = Answer { at: now, since, good, text: text.clone() };
                lock(&self.answers).insert(key, answer);
                if before.map_or(!good, |before| before.good != good) {
                    self.report_device(node, device, good, &text);
                }
            }
        }
    }

    fn report_device(&self, node: &str, device: &Device, works: bool, answer: &str) {
        let fact = message::Power::Device { node, agent: &device.agent, works, answer };
        self.shared.events.note(Note::new(clock::now(), fact));
    }

    /// Whether the fence devices of a node say that it has power.
    async fn has_power(&self, node: &str) -> Result<bool, ReloadError> {
        let devices = self.shared.inbox.ask(Input::Devices).await?;
        let devices = devices.nodes.iter().filter(|(of, _)| of == node).flat_map(|(_, d)| d);
        let agents = &self.agents;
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
        let status = self.shared.inbox.status().await?;
        let place = check_fence(&status, node, order).map_err(ReloadError::Refused)?;
        if order == FenceOrder::Confirm && self.has_power(node).await? {
            return Err(ReloadError::Refused(format!(
                "the fence device of {node} says that it has power, so nothing was confirmed. If \
                 you have verified that {node} is off and the device is wrong, run `vipctl fence \
                 confirm {node} --overrule`"
            )));
        }
        let event = match order {
            FenceOrder::Off => FenceEvent::Order(place),
            FenceOrder::Confirm => FenceEvent::Confirm(place),
            FenceOrder::Overrule => FenceEvent::Overrule(place),
        };
        self.shared.inbox.try_report(Event::Fence(event)).map_err(ReloadError::from)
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
