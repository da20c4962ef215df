//! Makes a cloud follow the lease: the holder runs the group's agent until the cloud confirms, and
//! keeps asking.
//!
//! A request to a cloud carries no epoch, so a late one of an old holder can still win. It leads to a
//! closed gate, and the holder's next `monitor` repairs it.

mod schedule;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::check::CheckResult;
use vipd_data::event::range::EVERY_GROUP;
use vipd_data::event::reach::{AgentAnswer, AgentCall, AttachStatus};
use vipd_data::message::Cloud;
use vipd_data::status::{Condition, GroupStatus};
use vipd_formats::config::Attach;
use vipd_formats::types::{GroupId, Instant};
use vipd_formats::wire::peer::Payload;
use vipd_formats::wire::peer::fact::Fact;

use crate::controllers::health::PeerHealth;
use crate::group::Group;
use crate::host::Host;

use schedule::Schedule;

/// The groups with `attach`.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    groups: BTreeMap<GroupId, Attachment>,
    /// The calls that the daemon was told to run.
    calls: Vec<AgentCall>,
    last_call: u64,
}

#[derive(Debug)]
struct Attachment {
    name: String,
    check: String,
    agent: Attach,
    addresses: Vec<IpAddr>,
    schedule: Schedule,
    call: Option<AgentCall>,
    /// When the last call began.
    began: Instant,
    /// The agent has said that a takeover by this host would do harm.
    would_harm: bool,
}

impl Attachments {
    /// Takes the configuration in force. A group with other addresses or settings begins anew.
    pub(crate) fn load(&mut self, host: &Host, now: Instant) {
        let mut old = std::mem::take(&mut self.groups);
        for (id, group) in host.order().iter().zip(&host.config().groups) {
            let Some(agent) = group.attach.clone() else { continue };
            let addresses: Vec<_> = group.addresses.iter().map(|address| address.ip).collect();
            let same =
                old.remove(id).filter(|old| old.agent == agent && old.addresses == addresses);
            let new = || Attachment {
                name: group.name.clone(),
                check: group.attach_check(),
                agent,
                addresses,
                schedule: Schedule::new(now, host.groups().get(id).is_some_and(holds)),
                call: None,
                began: now,
                would_harm: false,
            };
            self.groups.insert(*id, same.unwrap_or_else(new));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.groups.values().filter(|of| of.call.is_none()).map(|of| of.schedule.next().0).min()
    }

    /// Starts the calls that are due, and ends those of an earlier role. Returns whether a role has
    /// changed.
    pub(crate) fn update(&mut self, host: &Host, now: Instant, out: &mut Vec<Action>) -> bool {
        let mut has_news = false;
        for (id, this) in &mut self.groups {
            let Some(group) = host.groups().get(id) else { continue };
            if this.schedule.set_holding(now, holds(group)) {
                (this.call, this.began, has_news) = (None, Instant::BOOT, true);
            }
            let (due, verb) = this.schedule.next();
            let is_awaited =
                group.health.awaits(&this.check).is_some_and(|since| this.began < since);
            if this.call.is_none() && (now >= due || is_awaited) {
                self.last_call += 1;
                this.call = Some(AgentCall { run: self.last_call, group: this.name.clone(), verb });
                this.began = now;
            }
        }
        let calls = self.groups.values().filter_map(|of| of.call.as_ref());
        if !calls.clone().eq(&self.calls) {
            self.calls = calls.cloned().collect();
            out.push(Action::RunAgents(self.calls.clone()));
        }
        has_news
    }

    /// Takes the answer to a call, and returns it as the result of the group's check.
    pub(crate) fn on_answer(
        &mut self,
        now: Instant,
        run: u64,
        answer: &AgentAnswer,
        out: &mut Vec<Action>,
    ) -> Option<CheckResult> {
        let this = self
            .groups
            .values_mut()
            .find(|of| of.call.as_ref().is_some_and(|call| call.run == run))?;
        this.call = None;
        this.would_harm = *answer == AgentAnswer::ElsewhereWithWarning;
        let passed = !this.schedule.is_recovering() && !matches!(answer, AgentAnswer::Failed(_));
        let (found, note) = this.schedule.answered(now, answer);
        out.extend(note.map(|words| Action::group_note(now, Some(&this.name), words)));
        if this.schedule.is_attached() == Some(true) {
            out.push(Action::Routed(this.addresses.clone()));
        }
        Some(CheckResult {
            name: this.check.as_str().into(),
            began: this.began,
            passed: Some(passed),
            verdict: this.schedule.verdict(),
            found: found.into(),
            ..CheckResult::default()
        })
    }

    /// Tells the other nodes which groups are attached here.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Payload> {
        self.groups.values().map(|of| {
            let text = if of.would_harm { Fact::WOULD_HARM } else { "" };
            Fact::Attached { group: &of.name }.entry(
                of.schedule.is_attached(),
                Duration::ZERO,
                text,
            )
        })
    }

    /// Tells each group whether a takeover by this host would do harm.
    pub(crate) fn inform_groups(&self, host: &mut Host) {
        for group in host.groups_mut(&EVERY_GROUP) {
            group.readiness.would_harm = self.groups.get(&group.id).is_some_and(|of| of.would_harm);
        }
    }

    /// Adds what the holder knows to the status of a group.
    pub(crate) fn describe(
        &self,
        host: &Host,
        peers: &PeerHealth,
        now: Instant,
        status: &mut GroupStatus,
    ) {
        let Some(this) = self.groups.values().find(|of| of.name == status.name) else { return };
        let attached = host.node_ix(status.active.as_deref()).and_then(|holder| {
            if holder == host.me() {
                return this.schedule.is_attached();
            }
            peers.fact(now, holder, Fact::Attached { group: &this.name })?.verdict
        });
        if let (Some(holder), Some(false)) = (&status.active, attached) {
            let since = status.served_since.unwrap_or(status.since);
            status.conditions.push(Condition::new(since, Cloud::Waiting { holder }));
        }
        if this.agent.nat {
            status.conditions.push(Condition::new(host.started(), Cloud::NotGated));
        }
        let (agent, check) = (this.agent.agent.clone(), this.check.clone());
        status.attach = Some(AttachStatus { agent, check, attached, gated: !this.agent.nat });
    }
}

fn holds(group: &Group) -> bool {
    group.is_active() || group.lifecycle.is_resuming()
}
