//! Looks at the status once a second, as an operator would, and tells people what has changed.
//!
//! Each host has a monitor, which decides by itself what is worth an alert. The monitors only tell each
//! other what they have delivered, so that the others can drop their copies. No host relies on another
//! one to send. Only the [`Flaws`] go back to the node: with one, a backup is chosen last.
//!
//! Each file uses only those above it:
//!
//! | file | job |
//! |---|---|
//! | `times`, `poll` | the times that several parts go by; what the monitor sees of a group |
//! | `sight` | whether this host has the evidence to speak of clients |
//! | `lasting` | which changes of a verdict last |
//! | `concerns` | what is worth a warning, and after what time |
//! | `crash` | whether the holder's proxy has crashed and cut its clients |
//! | `alert`, `layout`, `words` | what an alert is about, how long it may be, and what it says |
//! | `flapping` | which alarms are the same trouble again |
//! | `repairs` | which concerns have ended beside others |
//! | `start` | whether vipd has started during an outage |
//! | `incident` | which alerts a group raises |
//! | `last_word` | whether a hook still waits for an all-clear |
//! | `delivery` | the queue of a hook, and which host sends |
//! | `devices` | which nodes could not be fenced |
//! | `faults` | the faults of this host that every host shows |
//! | `peers` | the further warnings of the other hosts |

mod alert;
mod concerns;
mod crash;
mod delivery;
mod devices;
mod faults;
mod flapping;
mod incident;
mod last_word;
mod lasting;
mod layout;
mod peers;
mod poll;
mod repairs;
mod sight;
mod start;
mod times;
mod words;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vipd_data::event::Flaws;
use vipd_data::event::notice::Notice;
use vipd_data::message::row::About;
use vipd_data::status::{Condition, Name, Note, Role, Severity, Status};
use vipd_formats::config::{Config, Hook, HookKind};
use vipd_formats::types::{Family, Instant};
use vipd_formats::wire::peer::fact::Fact;

use crate::verdict::Summary;

use alert::Alert;
use delivery::Queue;
use faults::DefaultRoutes;
use incident::Incident;
use lasting::LastingVerdict;
use peers::PeerWarnings;
use poll::Poll;

pub use alert::Message;
pub use times::INTERVAL;

/// A new file has reached all hosts after this time, also if they are busy.
const ROLLOUT_TIME: Duration = Duration::from_secs(5);

/// By how much the alerts of the last node may delay its stop.
pub const LAST_WORDS_TIME: Duration = Duration::from_secs(3);

/// The monitor of one host. The next run of vipd in the same boot goes on with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Monitor {
    groups: BTreeMap<String, (LastingVerdict, Incident)>,
    /// By the name of the hook.
    queues: BTreeMap<String, Queue>,
    #[serde(skip)]
    routes: DefaultRoutes,
    #[serde(skip)]
    peer_warnings: PeerWarnings,
    #[serde(skip)]
    published: Vec<Notice>,
    #[serde(skip)]
    flaws: Flaws,
    /// Whether only a device can prove that a lost node is off, and no watchdog.
    #[serde(skip)]
    needs_devices: bool,
}

/// What is to be done after a poll, in this order.
#[derive(Debug, Default)]
pub struct Orders {
    /// The flaws of this host, if they have changed.
    pub flaws: Option<Flaws>,
    /// The notices of this host, if they have changed.
    pub publish: Option<Vec<Notice>>,
    /// Events for the journal and the history.
    pub events: Vec<Note>,
    /// Alerts to deliver. Each is answered by [`Monitor::finish_delivery`].
    pub deliveries: Vec<(Hook, Message)>,
}

impl Monitor {
    /// Takes the families for which this host has a default route.
    pub fn set_default_routes(&mut self, config: &Config, now: Instant, present: &[Family]) {
        self.routes.update(config, now, present);
    }

    /// Adds what the monitors of all hosts have found to a status.
    pub fn complete(&self, status: &mut Status) {
        excuse_new_differences(status);

        let undelivered = self.queues.iter().filter_map(|(hook, queue)| queue.condition(hook));
        status.conditions.extend(undelivered);
        status.conditions.extend(self.routes.condition(&status.notices));
        faults::add_those_of_peers(status);
        faults::add_old_releases(status);
        if self.needs_devices {
            devices::complete(status);
        }
        self.peer_warnings.complete(status);
    }

    /// Looks at a [complete](Self::complete) status. `hooks` are those that this host may call.
    pub fn look(&mut self, config: &Config, hooks: &[Hook], status: &Status) -> Orders {
        self.needs_devices = !config.watchdog.as_ref().is_some_and(|watchdog| watchdog.fence);

        let mut orders = Orders::default();
        // No time of day is taken from the summary.
        let Some(summary) = Summary::new(status, Timestamp::UNIX_EPOCH, None) else {
            return orders;
        };

        let flaws = faults::flaws(status);
        if flaws != self.flaws {
            self.flaws.clone_from(&flaws);
            orders.flaws = Some(flaws);
        }

        let for_alerts = summary_for_alerts(status);
        let for_alerts = for_alerts.as_ref().unwrap_or(&summary);

        let is_starting = Summary::is_starting(status);
        let (mut alerts, mut all_clears) = (Vec::new(), Vec::new());
        let mut notices = Vec::new();
        let mut warnings = Vec::new();
        let mut before = std::mem::take(&mut self.groups);
        for (place, (group, details)) in summary.groups.iter().zip(&status.groups).enumerate() {
            let Some(settings) = config.groups.iter().find(|g| g.name == group.name) else {
                continue;
            };
            let follows_primary = config.follows_primary(settings);
            let known = before.remove(&group.name);
            let (mut verdict, mut incident) =
                known.unwrap_or_else(|| (LastingVerdict::default(), Incident::new(status.now)));
            let poll = Poll {
                follows_primary,
                has_failed_in_service: incident.has_failed_in_service,
                ..Poll::of(status, &summary, group, details)
            };

            // A restart of vipd must not delay the alert for an outage that was there before.
            let is_too_early = is_starting && !verdict.has_seen_outage();
            if !is_too_early
                && !poll.may_be_pause()
                && let Some(change) = verdict.update(&poll, config.patience(settings))
            {
                orders.events.push(words::event(&poll, change));
            }
            let poll = Poll { summary: for_alerts, group: &for_alerts.groups[place], ..poll };
            alerts.extend(incident.update(&poll, &verdict));

            let open_incident = Fact::Incident { group: &group.name };
            if incident.is_open() {
                notices.push(Notice::new(open_incident, Instant::BOOT));
            } else if status.notices.about(open_incident).next().is_none()
                && self.queues.values().any(|queue| queue.awaits_all_clear(&group.name))
            {
                all_clears.extend(incident.all_clear(&poll));
            }
            warnings.extend(incident.warning_notice(&poll));
            self.groups.insert(group.name.clone(), (verdict, incident));
        }

        if is_removed(status) {
            alerts.clear();
        }

        notices.extend(self.routes.notices());
        notices.extend(devices::notices(status));
        orders.deliveries = self.fill_queues(hooks, status, &alerts, &all_clears);
        for (hook, queue) in &self.queues {
            notices.extend(queue.notices(status.now, hook));
        }

        // If a message cannot take all notices, it loses these.
        notices.extend(warnings);
        notices.extend(self.queues.iter().flat_map(|(hook, queue)| queue.standing(hook)));

        let shown = self.peer_warnings.update(status, for_alerts);
        orders.publish = self.notices_to_publish(status, notices, shown);
        orders
    }

    /// Adds the faults of this host to its notices `for_alerts` and to the warnings that the others show.
    /// Returns them if they are to be sent.
    fn notices_to_publish(
        &mut self,
        status: &Status,
        for_alerts: Vec<Notice>,
        shown: Vec<Notice>,
    ) -> Option<Vec<Notice>> {
        // No node may wait for the alerts of a witness, which speaks only if it hears none of them.
        let is_witness = status.groups.iter().any(|group| group.role == Role::VotesOnly);
        let for_alerts = if is_witness { Vec::new() } else { for_alerts };
        let all = [faults::notices(status), for_alerts, shown].concat();

        // A node repeats its notices with its reports, but a witness sends none.
        let must_repeat = is_witness && !all.is_empty();
        if all == self.published && !must_repeat {
            return None;
        }
        self.published.clone_from(&all);
        Some(all)
    }

    /// Returns the messages to send now.
    fn fill_queues(
        &mut self,
        hooks: &[Hook],
        status: &Status,
        alerts: &[Alert],
        all_clears: &[Alert],
    ) -> Vec<(Hook, Message)> {
        let mut deliveries = Vec::new();
        let mut before = std::mem::take(&mut self.queues);
        for hook in hooks.iter().filter(|hook| hook.gets_alerts()) {
            let mut queue = before.remove(&hook.name).unwrap_or_else(|| Queue::new(status.now));
            queue.is_script = matches!(hook.what, HookKind::Run { .. });
            queue.listen(&hook.name, status);
            queue.forget_ended(|group, key| {
                self.groups.get(group).is_some_and(|(_, incident)| incident.has_told(key))
            });
            queue.add(alerts.iter().filter(|alert| hook.is_about(&alert.group)));
            for alert in all_clears {
                queue.add_all_clear(alert);
            }

            deliveries.extend(queue.next(&hook.name, status).map(|one| (hook.clone(), one)));
            for group in queue.unsent_summaries.drain(..) {
                self.groups.entry(group).and_modify(|(_, incident)| incident.end_flapping());
            }
            self.queues.insert(hook.name.clone(), queue);
        }
        deliveries
    }

    /// Looks at the status with which vipd has stopped. Returns the messages of the last node to go, which
    /// get one attempt within [`LAST_WORDS_TIME`].
    pub fn last_look(
        &self,
        config: &Config,
        hooks: &[Hook],
        status: &Status,
    ) -> Vec<(Hook, Message)> {
        if is_removed(status) {
            return Vec::new();
        }
        let Some(summary) = Summary::new(status, Timestamp::UNIX_EPOCH, None) else {
            return Vec::new();
        };

        let mut alerts = Vec::new();
        for (group, details) in summary.groups.iter().zip(&status.groups) {
            // A router without vipd may take over.
            let has_routers = !group.routers.is_empty()
                || config.groups.iter().any(|g| g.name == group.name && !g.routers.is_empty());
            if !has_routers && let Some((verdict, incident)) = self.groups.get(&group.name) {
                let poll = Poll::of(status, &summary, group, details);
                alerts.extend(incident.alert_at_stop(&poll, verdict));
            }
        }

        let message = |hook: &Hook| {
            let own: Vec<_> = alerts.iter().filter(|a| hook.is_about(&a.group)).cloned().collect();
            let (first, others) = own.split_first()?;
            Some((hook.clone(), words::message(status.now, first, others)))
        };
        hooks.iter().filter(|hook| hook.gets_alerts()).filter_map(message).collect()
    }

    /// Takes the result of a delivery. Returns an event if a hook has begun to fail.
    pub fn finish_delivery(
        &mut self,
        now: Instant,
        hook: &str,
        result: Result<(), String>,
    ) -> Option<Note> {
        self.queues.get_mut(hook)?.finish(now, hook, result)
    }
}

/// The hosts load a new file one after the other, so a difference is no warning at first.
fn excuse_new_differences(status: &mut Status) {
    let (now, reloaded) = (status.now, status.reloaded.unwrap_or(Instant::BOOT));
    let vote_time = status.vote_time();
    let of_groups = status.groups.iter_mut().flat_map(|group| &mut group.conditions);
    for condition in status.conditions.iter_mut().chain(of_groups) {
        // A lease begins only when the hosts may vote.
        let wait = if condition.name == Name::SafetyWaits { vote_time } else { Duration::ZERO };
        let is_difference = condition.name.meaning().about == About::Difference;
        if is_difference && now < condition.since.max(reloaded) + ROLLOUT_TIME + wait {
            condition.severity = Severity::Info;
        }
    }
}

/// Whether this host has left the cluster, so that the silence of the others is no outage.
fn is_removed(status: &Status) -> bool {
    status.conditions.iter().any(|condition| condition.name == Name::HostRemoved)
}

/// The summary without the warnings that alerts must ignore, if there are any. When an alert arrives, it is
/// no longer true that alerts do not, and each host alerts its own warnings.
fn summary_for_alerts(status: &Status) -> Option<Summary> {
    let is_ignored = |one: &Condition| matches!(one.name, Name::AlertUndelivered | Name::PeerWarns);
    let of_groups = status.groups.iter().flat_map(|group| &group.conditions);
    status.conditions.iter().chain(of_groups).find(|condition| is_ignored(condition))?;

    let mut status = status.clone();
    let of_groups = status.groups.iter_mut().map(|group| &mut group.conditions);
    for conditions in of_groups.chain([&mut status.conditions]) {
        conditions.retain(|condition| !is_ignored(condition));
    }
    Summary::new(&status, Timestamp::UNIX_EPOCH, None)
}

/// An alert with which an operator can test a hook.
pub fn test_alert(now: Instant, node: &str, group: &str) -> Message {
    words::test(now, node, group)
}
