//! Looks at the status once a second, as an operator would, and tells people what has changed.
//!
//! Each host has a monitor, which decides by itself what is worth an alert. The monitors only tell each
//! other what they have delivered, so that the others can drop their copies. No host relies on another
//! one to send, and nothing here moves an address.
//!
//! | file | job |
//! |---|---|
//! | `lasting` | which changes of a verdict last |
//! | `concerns` | how long each kind of warning may last before somebody is told |
//! | `incident` | which alerts a group raises |
//! | `words` | what they say |
//! | `delivery` | the queue of a hook, and which host sends |
//! | `faults` | the faults of this host that every host shows |

mod concerns;
mod delivery;
mod faults;
mod incident;
mod lasting;
mod words;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vipd_formats::config::{Config, Hook};
use vipd_formats::types::{Family, Instant};

use crate::monitoring::status::{GroupStatus, Name, Note, Status};
use crate::monitoring::verdict::{Group, Problem, Summary};
use crate::node::event::notice::Notice;

use delivery::Queue;
use faults::DefaultRoutes;
use incident::Incident;
use lasting::LastingVerdict;

/// The time between two looks.
pub const INTERVAL: Duration = Duration::from_secs(1);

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
}

/// What is to be done after a look, in this order.
#[derive(Debug, Default)]
pub struct Orders {
    /// The notices of this host, if they have changed.
    pub publish: Option<Vec<Notice>>,
    /// Events for the journal and the history.
    pub events: Vec<Note>,
    /// Alerts to deliver. Each is answered by [`Monitor::finish_delivery`].
    pub deliveries: Vec<(Hook, Note)>,
}

/// One group at one look.
struct Look<'a> {
    now: Instant,
    status: &'a Status,
    summary: &'a Summary,
    group: &'a Group,
    details: &'a GroupStatus,
}

impl Look<'_> {
    /// Whether the client probe has only just missed its answers, as it also does in each pause.
    fn may_be_pause(&self) -> bool {
        let mut lost = self.details.conditions.iter().filter(|c| c.name == Name::AddressUnanswered);
        lost.any(|loss| self.now < loss.since + 2 * INTERVAL)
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
        let undelivered = self.queues.iter().filter_map(|(hook, queue)| queue.condition(hook));
        status.conditions.extend(undelivered);
        status.conditions.extend(self.routes.condition(&status.notices));
        faults::add_those_of_peers(status);
    }

    /// Looks at a [complete](Self::complete) status. `hooks` are those that this host may call.
    pub fn look(&mut self, config: &Config, hooks: &[Hook], status: &Status) -> Orders {
        let mut orders = Orders::default();
        // No time of day is taken from the summary.
        let Some(summary) = Summary::new(status, Timestamp::UNIX_EPOCH, None) else {
            return orders;
        };

        // When an alert arrives, it is no longer true that alerts do not.
        let for_alerts = without_undelivered(status);
        let for_alerts = for_alerts.as_ref().unwrap_or(&summary);

        let is_starting = Summary::is_starting(status);
        let mut alerts = Vec::new();
        let mut before = std::mem::take(&mut self.groups);
        for (place, (group, details)) in summary.groups.iter().zip(&status.groups).enumerate() {
            let Some(settings) = config.groups.iter().find(|g| g.name == group.name) else {
                continue;
            };
            let look = Look { now: status.now, status, summary: &summary, group, details };
            let known = before.remove(&group.name);
            let (mut verdict, mut incident) =
                known.unwrap_or_else(|| (LastingVerdict::default(), Incident::new(status.now)));

            if !is_starting
                && !look.may_be_pause()
                && let Some(change) = verdict.update(&look, config.patience(settings))
            {
                orders.events.push(words::event(&look, change));
            }
            let look = Look { summary: for_alerts, group: &for_alerts.groups[place], ..look };
            alerts.extend(incident.update(&look, &verdict));
            self.groups.insert(group.name.clone(), (verdict, incident));
        }

        // The silence of the others is then no outage.
        if status.conditions.iter().any(|condition| condition.name == Name::HostRemoved) {
            alerts.clear();
        }

        let mut notices = faults::notices(status);
        notices.extend(self.routes.notices());

        let mut before = std::mem::take(&mut self.queues);
        for hook in hooks.iter().filter(|hook| hook.gets_alerts()) {
            let mut queue = before.remove(&hook.name).unwrap_or_else(|| Queue::new(status.now));
            queue.add(alerts.iter().filter(|alert| hook.is_about(&alert.group)));
            orders
                .deliveries
                .extend(queue.next(&hook.name, status).map(|note| (hook.clone(), note)));
            notices.extend(queue.notices(&hook.name));
            self.queues.insert(hook.name.clone(), queue);
        }

        if notices != self.published {
            self.published.clone_from(&notices);
            orders.publish = Some(notices);
        }
        orders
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
