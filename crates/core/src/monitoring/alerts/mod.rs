//! Looks at the status once a second, as an operator would, and tells people what has changed.
//!
//! Each host has a monitor, which decides by itself what is worth an alert. The monitors only tell each
//! other what they have delivered, so that the others can drop their copies. No host relies on another
//! one to send. Only one finding here affects where an address goes: a host without a default route is
//! chosen last.
//!
//! | file | job |
//! |---|---|
//! | `sight` | whether this host has the evidence to speak of clients |
//! | `lasting` | which changes of a verdict last |
//! | `concerns` | what is worth a warning, and after what time |
//! | `incident` | which alerts a group raises |
//! | `repairs` | which concerns have ended beside others |
//! | `start` | whether vipd has started during an outage |
//! | `words` | what they say |
//! | `delivery` | the queue of a hook, and which host sends |
//! | `last_word` | whether a hook still waits for an all-clear |
//! | `devices` | which nodes could not be fenced |
//! | `faults` | the faults of this host that every host shows |

mod concerns;
mod delivery;
mod devices;
mod faults;
mod incident;
mod last_word;
mod lasting;
mod repairs;
mod sight;
mod start;
mod words;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vipd_formats::config::{Config, EffectKind, Hook, HookKind};
use vipd_formats::types::{Family, Instant};
use vipd_formats::wire::peer::fact::Fact;

use crate::monitoring::message::headline;
use crate::monitoring::message::row::About;
use crate::monitoring::status::{Condition, GroupStatus, Name, Note, Severity, Status};
use crate::monitoring::verdict::{Group, Problem, Summary};
use crate::node::event::notice::Notice;

use delivery::{Alert, Queue};
use faults::DefaultRoutes;
use incident::Incident;
use lasting::LastingVerdict;

/// The time between two polls.
pub const INTERVAL: Duration = Duration::from_secs(1);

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
    published: Vec<Notice>,
    /// Whether only a device can prove that a lost node is off, and no watchdog.
    #[serde(skip)]
    needs_devices: bool,
}

/// What is to be done after a poll, in this order.
#[derive(Debug, Default)]
pub struct Orders {
    /// The notices of this host, if they have changed.
    pub publish: Option<Vec<Notice>>,
    /// Events for the journal and the history.
    pub events: Vec<Note>,
    /// Alerts to deliver. Each is answered by [`Monitor::finish_delivery`].
    pub deliveries: Vec<(Hook, Note)>,
}

/// One group at one poll.
struct Poll<'a> {
    now: Instant,
    status: &'a Status,
    summary: &'a Summary,
    group: &'a Group,
    details: &'a GroupStatus,
    /// Whether the group goes where the primary of a database is.
    follows_primary: bool,
    /// See [`Incident::has_failed_in_service`].
    has_failed_in_service: bool,
}

impl<'p> Poll<'p> {
    fn of(
        status: &'p Status,
        summary: &'p Summary,
        group: &'p Group,
        details: &'p GroupStatus,
    ) -> Self {
        let now = status.now;
        Self {
            now,
            status,
            summary,
            group,
            details,
            follows_primary: false,
            has_failed_in_service: false,
        }
    }

    fn failing_checks(&self) -> impl Iterator<Item = &'p Condition> + use<'p> {
        self.details.conditions.iter().filter(|condition| condition.name == Name::CheckFailing)
    }

    /// A check that fails on this host, and is no warning only because an operator keeps the host from serving.
    /// A check of the service that has failed only since then shows the operator's work.
    fn excused_failure(&self) -> Option<&'p str> {
        let only_warns = |condition: &Condition| {
            let mut checks = self.details.checks.iter();
            checks.any(|check| {
                check.effect == EffectKind::Warn && condition.subject.as_ref() == Some(&check.name)
            })
        };
        let mut excused =
            self.failing_checks().filter(|condition| condition.severity < Severity::Warn);
        let failure =
            excused.find(|condition| self.has_failed_in_service || only_warns(condition))?;
        Some(headline(&failure.text))
    }

    /// The warnings that are no concern of this host, each with the host that has it.
    fn distant_warnings(&self) -> impl Iterator<Item = (&'p str, &'p str)> {
        let notices = self.status.notices.about(Fact::Warns { group: &self.group.name });
        let of_peers = notices.map(|(host, notice)| (host.as_str(), notice.detail.as_str()));
        let own = self.excused_failure().map(|what| (self.status.node.as_str(), what));
        of_peers.filter(|(_, what)| !what.is_empty()).chain(own)
    }

    fn has_distant_warning(&self) -> bool {
        self.distant_warnings().next().is_some()
    }

    fn is_gone(&self, name: &str) -> bool {
        self.summary.hosts.iter().any(|host| host.name == name && host.state.is_gone())
    }

    /// Whether the client probe has only just missed its answers, as it also does in each pause.
    fn may_be_pause(&self) -> bool {
        let mut lost = self.details.conditions.iter().filter(|c| c.name == Name::AddressUnanswered);
        lost.any(|loss| self.now < loss.since + 2 * INTERVAL)
    }

    /// The host that a problem is about.
    fn host_of<'a>(&'a self, problem: &'a Problem) -> &'a str {
        problem.host.as_ref().unwrap_or(&self.status.node)
    }

    /// The warnings and errors that concern the group, the most severe first.
    fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.summary.problems.iter().filter(|problem| problem.troubles(&self.group.name))
    }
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
    }

    /// Looks at a [complete](Self::complete) status. `hooks` are those that this host may call.
    pub fn look(&mut self, config: &Config, hooks: &[Hook], status: &Status) -> Orders {
        self.needs_devices = !config.watchdog.as_ref().is_some_and(|watchdog| watchdog.fence);

        let mut orders = Orders::default();
        // No time of day is taken from the summary.
        let Some(summary) = Summary::new(status, Timestamp::UNIX_EPOCH, None) else {
            return orders;
        };

        // When an alert arrives, it is no longer true that alerts do not.
        let for_alerts = without_undelivered(status);
        let for_alerts = for_alerts.as_ref().unwrap_or(&summary);

        let is_starting = Summary::is_starting(status);
        let (mut alerts, mut all_clears) = (Vec::new(), Vec::new());
        let mut notices = faults::notices(status);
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

        if notices != self.published {
            self.published.clone_from(&notices);
            orders.publish = Some(notices);
        }
        orders
    }

    /// Returns the messages to send now.
    fn fill_queues(
        &mut self,
        hooks: &[Hook],
        status: &Status,
        alerts: &[Alert],
        all_clears: &[Alert],
    ) -> Vec<(Hook, Note)> {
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

            deliveries.extend(queue.next(&hook.name, status).map(|note| (hook.clone(), note)));
            for group in queue.unsent_summaries.drain(..) {
                self.groups.entry(group).and_modify(|(_, incident)| incident.end_flapping());
            }
            self.queues.insert(hook.name.clone(), queue);
        }
        deliveries
    }

    /// Looks at the status with which vipd has stopped. Returns the messages of the last node to go, which
    /// get one attempt within [`LAST_WORDS_TIME`].
    pub fn last_look(&self, config: &Config, hooks: &[Hook], status: &Status) -> Vec<(Hook, Note)> {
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

/// The summary without the warnings about undelivered alerts, if there are any.
fn without_undelivered(status: &Status) -> Option<Summary> {
    status.conditions.iter().find(|condition| condition.name == Name::AlertUndelivered)?;

    let mut status = status.clone();
    status.conditions.retain(|condition| condition.name != Name::AlertUndelivered);
    Summary::new(&status, Timestamp::UNIX_EPOCH, None)
}

/// An alert with which an operator can test a hook.
pub fn test_alert(now: Instant, node: &str, group: &str) -> Note {
    words::test(now, node, group)
}
