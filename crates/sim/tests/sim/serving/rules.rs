//! The rules, and the watch that checks some of them all the time. It looks at proxies, kernels and
//! clients, and never at what a daemon believes.

use std::time::Duration;

use vipd_formats::config::Run;
use vipd_formats::types::Instant;
use vipd_sim::service::Process;

use super::{Outcome, S, Story};

/// The times of `docs/guides/checks.md`. Clients are served after the first one. The second one
/// applies in an overload, and if the working hosts have failed themselves before.
const SERVED_WITHIN: Duration = Duration::from_secs(15);
pub(super) const SERVED_AGAIN_WITHIN: Duration = Duration::from_secs(80);
/// After this time, every host has noticed a change.
const KNOWN_AFTER: Duration = Duration::from_secs(8);
/// For so long, a failed start shows that a proxy which runs only on the holder is broken.
const FAILED_START_COUNTS: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// If a host has a working proxy and may serve, clients are served in time.
    Served,
    /// When everything is repaired, every host becomes OK without a command.
    Recovers,
    /// A disturbance that is shorter than the patience moves nothing and cuts nothing.
    Patience,
    /// A holder does not give the address up for its health while no other host is better.
    NoBetterHost,
    /// A move whose target does not answer changes nothing.
    TargetAnswers,
    /// A failure that follows the address stops moving it, and the status says so.
    Brake,
    /// An outage of the switch of up to two minutes ends no connection.
    ConnectionsKept,
    /// A holder without a lease whom other machines answer ends its connections after 10 s.
    LocksFreed,
    /// A host that was paused does not draw the clients away from a healthy holder.
    AsksFirst,
    /// Two hosts of a pair that hear each other both have the address only in a preemption.
    OneHolder,
    /// When clients have been unserved for 15 s, a host that still runs has sent an alert.
    Alerted,
    /// Half a minute after everything works again, no host says DOWN.
    DownEnds,
    /// No alert is titled DOWN or reports an outage unless clients were unserved, and none reports a
    /// failover unless they went to another host.
    TrueAlarm,
    /// When everything has settled, the last message that has arrived is an all-clear.
    LastWord,
    /// A warning that lasts, and a standby that is forgotten, are each told once, whatever else is open.
    ToldOnce,
    /// While a status says that one more host may fail, clients are served after the loss of any.
    SafeIsTrue,
    /// With `graceful`, vipd ends no connection in a planned move that would have finished within the time.
    Drained,
}

/// A documented limit, which makes a broken rule no fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// A proxy that runs only on the holder has `start-timeout` to give its first answer.
    StartTimeout,
    /// Without its switch, the holder of a pair sees only a silent backup, and reaches no receiver.
    NoNetwork,
    /// A host that has just booted waits for the others before it reports an outage.
    JustBooted,
    /// While a group flaps, an outage is reported once it has lasted 15 s.
    Flapping,
    /// Two hosts that answer for one address count as DOWN, although each may serve its clients.
    TwoHolders,
    /// A mail that has waited in the queue of one host may arrive after the all-clear of another.
    LateMail,
    /// A host whose clock has stood still may repeat the last failover before it hears that it was told.
    JustWoken,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    /// When something last happened or was repaired.
    pub(super) changed_at: Instant,
    /// The same for what [concerns the hosts](super::events::Happening::concerns_hosts).
    pub(super) hosts_changed_at: Instant,
    /// When clients were last served, or could not be.
    served_at: Instant,
    /// When each host may last have been able to serve.
    able_at: [Instant; 3],
    /// When each host last had a failing check besides all those of another host.
    worse_at: [Instant; 3],
    /// When the proxy of each host last seemed to run, and last did not run.
    ran_at: [Instant; 3],
    down_at: [Instant; 3],
    /// Whether each host has had the clients without serving all of them.
    has_failed: [bool; 3],
    holder: Option<usize>,
    held_twice: Duration,
}

impl Story {
    pub(super) fn watch(&mut self) -> Outcome {
        self.watch_service()?;
        self.watch_holder()
    }

    fn watch_service(&mut self) -> Outcome {
        let (now, used) = (self.world.now, self.used());
        let is_overloaded = self.world.service().overload.is_some();
        let is_served = self.world.serves_clients(used);
        let works = self.works(used) && !is_overloaded;
        let has_crashed = self.world.service().machines[used].process == Process::Stopped;
        self.watch.has_failed[used] |= self.world.holder() == Some(used) && (!works || has_crashed);

        for node in self.nodes() {
            self.watch.has_failed[node] |=
                self.world.service().machines[node].failed_start_at.is_some();
        }

        let mut able: Vec<_> =
            self.nodes().filter(|n| self.may_serve(*n) && self.works(*n)).collect();
        able.retain(|node| *node != used || works);
        if is_served || able.is_empty() {
            self.watch.served_at = now;
        }

        let waited = now.since(self.watch.served_at.max(self.watch.changed_at));
        let have_all_failed = able.iter().all(|node| self.watch.has_failed[*node]);
        let limit =
            if have_all_failed || is_overloaded { SERVED_AGAIN_WITHIN } else { SERVED_WITHIN };
        if waited <= limit {
            return Ok(());
        }

        let hangs = is_overloaded || self.world.service().machines[used].process == Process::Hung;
        let may_be_starting = self.proxy().run == Run::Active && hangs;
        if may_be_starting && waited <= limit + self.proxy().start_timeout {
            self.excuses.insert(Excuse::StartTimeout);
            return Ok(());
        }
        self.demand(Rule::Served, false, || format!("{able:?} could have served for {waited:?}"))
    }

    fn watch_holder(&mut self) -> Outcome {
        let now = self.world.now;
        for node in self.nodes() {
            if !self.is_evidently_unable(node) {
                self.watch.able_at[node] = now;
            }

            // An overload fails the check of the proxy only where the clients are.
            let is_overloaded = self.world.service().overload.is_some() && node == self.used();
            if is_overloaded || self.nodes().any(|other| self.fails_more_checks(node, other)) {
                self.watch.worse_at[node] = now;
            }

            let process = self.world.service().machines[node].process;
            if self.seems_to_run(node) {
                self.watch.ran_at[node] = now;
            }
            if process != Process::Running {
                self.watch.down_at[node] = now;
            }
        }

        let before = std::mem::replace(&mut self.watch.holder, self.world.holder());
        let twice_before = std::mem::replace(&mut self.watch.held_twice, self.world.held_twice);
        let is_calm = now >= self.watch.hosts_changed_at + KNOWN_AFTER && self.has_network();
        if !is_calm {
            return Ok(());
        }

        let has_one = self.world.held_twice == twice_before || self.preempts();
        self.demand(Rule::OneHolder, has_one, || "both hosts have the address".to_owned())?;

        let Some(old) = before.filter(|old| !self.world.holders_of(0).contains(old)) else {
            return Ok(());
        };
        let mut others = self.nodes().filter(|node| *node != old);
        let is_recent = |at: Instant| now < at + KNOWN_AFTER;
        // A proxy that runs with a failing check is better than one that has ended or hangs.
        let was_down = self.proxy().run == Run::Always && is_recent(self.watch.down_at[old]);
        let had_hope = others.any(|node| {
            is_recent(self.watch.able_at[node]) || (was_down && is_recent(self.watch.ran_at[node]))
        });
        let had_hope = had_hope || is_recent(self.watch.worse_at[old]);
        self.demand(Rule::NoBetterHost, had_hope, || format!("host {old} gave the address up"))
    }

    /// In this world, checks with `restart-proxy` cannot tell a hang from any other failure.
    fn seems_to_run(&self, node: usize) -> bool {
        let process = self.world.service().machines[node].process;
        process == Process::Running
            || (process == Process::Hung && self.file.contains("restart-proxy"))
    }

    /// Whether `other` could serve but for some failing checks, and `node` fails those and a further one.
    fn fails_more_checks(&self, node: usize, other: usize) -> bool {
        let machines = &self.world.service().machines;
        let only_on = |one: usize, not: usize| {
            let mut names = machines[one].broken.difference(&machines[not].broken);
            names.any(|name| name.starts_with("disqualify"))
        };
        let runs = self.may_serve(other) && self.seems_to_run(other);
        runs && only_on(node, other) && !only_on(other, node)
    }

    pub(super) fn runs(&self, host: usize) -> bool {
        self.world.hosts[host].daemon.is_some() && !self.world.is_paused(host)
    }

    pub(super) fn has_network(&self) -> bool {
        self.world.clients_network.blocked != [true; 3]
    }

    fn may_serve(&self, node: usize) -> bool {
        let is_connected = |host: &usize| self.runs(*host) && self.world.hosts[*host].carrier;
        let has_quorum = !self.world.is_leased() || (0..3).filter(is_connected).count() >= 2;
        is_connected(&node) && self.has_network() && has_quorum && !self.is_in_standby[node]
    }

    /// Whether the proxy answers, or would if vipd started it.
    fn works(&self, node: usize) -> bool {
        let machine = &self.world.service().machines[node];
        let stays_stopped = machine.is_stopped_by_hand && self.proxy().run == Run::Active;
        let has_proxy = match machine.process {
            Process::Running => true,
            Process::Hung => false,
            Process::Stopped | Process::Starting => !machine.has_typo && !stays_stopped,
        };
        has_proxy && !self.world.lacks_dependency(node)
    }

    /// Whether anybody who looks can tell that this node would not serve.
    fn is_evidently_unable(&self, node: usize) -> bool {
        if !self.may_serve(node) || self.world.lacks_dependency(node) {
            return true;
        }
        if self.proxy().run == Run::Always {
            return !self.works(node);
        }

        // The next try may fail before the watch looks again.
        let counts = FAILED_START_COUNTS.min(self.proxy().failure_expiry).saturating_sub(S);
        let failed_at = self.world.service().machines[node].failed_start_at;
        failed_at.is_some_and(|at| at > self.watch.hosts_changed_at && self.world.now < at + counts)
    }
}
