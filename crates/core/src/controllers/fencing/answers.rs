//! Which answers of the fence devices are believed.

use vipd_data::event::{Action, Power};
use vipd_data::message::{self, Confirmation, Words};
use vipd_data::status::Condition;
use vipd_formats::types::{DeviceIx, Instant, VoterIx};

use crate::host::Host;

use super::steps::sole_supplies;
use super::{Fencing, Run, devices, is_heard};

/// Whether a device had to switch anything; or its error, and whether another attempt can help.
type Outcome = Result<bool, (Box<str>, bool)>;

impl Fencing {
    /// Takes a device's answer: "off" if it was `asked` then, or else "on".
    pub(super) fn take_answer(
        &mut self,
        host: &Host,
        now: Instant,
        (node, device): (VoterIx, DeviceIx),
        asked: Option<Instant>,
        out: &mut Vec<Action>,
    ) {
        // A host with several supplies runs while one of them is off.
        if sole_supplies(devices(host, node)).all(|sole| sole != device) {
            return;
        }
        let trust = self.trust.entry(node).or_default();
        match asked {
            Some(asked) => trust.said_off(now, device, asked),
            None if trust.said_on(device) => {
                out.push(Action::note(now, words(host, node, device, true)));
            }
            None => {}
        }
    }

    /// Takes whether the device of this run says that its node has power.
    pub(super) fn record_power(&mut self, run: u64, is_on: bool) {
        let Some(&Run { node, device, .. }) = self.runs.get(&run) else { return };
        if is_on {
            self.powered.insert((node, device));
        } else {
            self.powered.remove(&(node, device));
        }
    }

    /// The confirmation that would be accepted for a silent node.
    pub(crate) fn confirmation(&self, node: VoterIx) -> Confirmation {
        if self.powered.iter().any(|(of, _)| *of == node) {
            Confirmation::Overruling
        } else {
            Confirmation::Plain
        }
    }

    /// A device says that the node of this run has no power. Returns whether that is a proof.
    pub(super) fn believes_off(
        &mut self,
        host: &Host,
        now: Instant,
        run: u64,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(&Run { node, device, began, .. }) = self.runs.get(&run) else { return true };
        self.take_answer(host, now, (node, device), Some(began), out);
        self.broken(host, node).all(|broken| broken != device)
    }

    /// The result of a run. A device has failed if it only says "off", although it is broken or its
    /// node was heard meanwhile.
    pub(super) fn believed_result(
        &mut self,
        host: &Host,
        now: Instant,
        run: u64,
        result: Outcome,
        out: &mut Vec<Action>,
    ) -> Outcome {
        let off = self.runs.get(&run).filter(|run| run.power == Power::Off);
        let Some(&Run { node, device, began, .. }) = off else { return result };
        if result == Ok(true) {
            // It switches only after it has said "on".
            self.take_answer(host, now, (node, device), None, out);
        }

        let agent = devices(host, node).get(device.index()).map_or("", |device| &device.agent);
        if result.is_ok() && !self.believes_off(host, now, run, out) {
            return Err((format!("{agent}: {}", message::FALSE_OFF).into(), false));
        }

        // The power may have failed just before the device looked, so another attempt can help.
        let was_already_off =
            result == Ok(false) && sole_supplies(devices(host, node)).any(|sole| sole == device);
        let heard = host.lease().and_then(|lease| lease.heard_at(node));
        if was_already_off && heard.is_some_and(|heard| heard > began) {
            return Err((format!("{agent}: {}", message::OFF_BUT_HEARD).into(), true));
        }
        result
    }

    /// Notices the devices that said "off" for a node that has run on.
    pub(super) fn update_trust(
        &mut self,
        host: &Host,
        now: Instant,
        node: VoterIx,
        out: &mut Vec<Action>,
    ) {
        self.powered.retain(|(of, _)| *of != node || !is_heard(host, now, node));

        let peer = host.lease().and_then(|lease| lease.peers().get(node.index()));
        let run = peer.and_then(|peer| peer.started().zip(peer.heard()));
        if let Some((trust, (started, heard))) = self.trust.get_mut(&node).zip(run) {
            let found = trust.node_ran(started, heard).into_iter();
            out.extend(found.map(|device| Action::note(now, words(host, node, device, false))));
        }
    }

    /// The devices of a node whose "off" proves nothing.
    pub(super) fn broken<'a>(
        &'a self,
        host: &'a Host,
        node: VoterIx,
    ) -> impl Iterator<Item = DeviceIx> + 'a {
        let broken = self.trust.get(&node).into_iter().flat_map(|trust| trust.broken().iter());
        broken
            .copied()
            .filter(move |device| sole_supplies(devices(host, node)).any(|d| d == *device))
    }

    /// What is wrong with each of them.
    pub(super) fn broken_devices<'a>(
        &'a self,
        host: &'a Host,
    ) -> impl Iterator<Item = Condition> + 'a {
        self.trust.iter().flat_map(move |(node, trust)| {
            let since = trust.found_at().unwrap_or_else(|| host.started());
            let condition = move |device| Condition::new(since, words(host, *node, device, false));
            self.broken(host, *node).map(condition)
        })
    }
}

fn words(host: &Host, node: VoterIx, device: DeviceIx, works: bool) -> Words {
    let agent = devices(host, node).get(device.index()).map_or("", |device| &device.agent);
    let answer = if works { "the power is on" } else { message::FALSE_OFF };
    message::Power::Device { node: &host.voter_name(node), agent, works, answer }.into()
}
