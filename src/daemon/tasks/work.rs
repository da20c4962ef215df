//! Does the slow work that the core asks for.
//!
//! The request is an [`Action`]. [`Work::begin`] starts a task for it and never waits. The task has a
//! time limit, and reports its result as an [`Event`] with `Inbox::report`. After a failure the core
//! decides whether and when to ask again. Work whose result the core does not wait for repeats itself:
//! a [`Store`](crate::daemon::state::store::Store), and the end of [`stale_sessions`].

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use vipd_data::event::{Action, Event, ProxyEvent, UnitJob};
use vipd_data::message::Name;
use vipd_formats::config::Config;
use vipd_formats::types::GroupId;
use vipd_linux::proxy::Supervisor;
use vipd_linux::system::{autostart, notify};

use crate::daemon::mailbox::loans::Loan;
use crate::daemon::mailbox::messages::Output;
use crate::daemon::state::files::NodeFiles;
use crate::setup::options::{Options, SUCCESSOR_FILE};

use super::checks::Checks;
use super::drain_lookups::{DrainLookups, Lookup};
use super::fencing::Fencing;
use super::lookups::{await_client, find_client, list_neighbours, list_ports};
use super::monitoring::Monitoring;
use super::reach::Reach;
use super::shared::Shared;
use super::{stale_sessions, watchdog};

/// Reports of proxies that may wait.
const PROXY_EVENTS: usize = 256;

/// How the core thread has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Everything was given up.
    Clean,
    /// Not everything could be given up in time, or the core thread died.
    Failed,
    /// Everything is left to the next run.
    Left,
}

pub(crate) struct Work {
    pub(crate) shared: Arc<Shared>,
    pub(crate) files: Arc<NodeFiles>,
    pub(crate) checks: Arc<Checks>,
    pub(crate) fencing: Arc<Fencing>,
    pub(crate) monitoring: Arc<Monitoring>,
}

impl Work {
    /// Takes the outputs of the core thread, until [`Action::Exit`].
    pub(crate) async fn carry_out(&self, mut outbox: mpsc::Receiver<Loan<Output>>) -> End {
        let (reports, proxy_events) = mpsc::channel(PROXY_EVENTS);
        let mut proxies = Supervisor::new(reports);
        let mut reach = Reach::default();
        let drains = DrainLookups::start(self.shared.inbox.clone());
        let mut forwarding = JoinSet::new();
        forwarding.spawn(forward_proxy_events(Arc::clone(&self.shared), proxy_events));
        let (events, mut is_clean) = (&self.shared.events, true);
        let mut last_status = None;
        while let Some(output) = outbox.recv().await.map(Loan::into_copy) {
            match output {
                Output::Note(note) => {
                    is_clean &= note.kind != Name::StopTimedOut;
                    if note.kind == Name::Active || note.kind == Name::Backup {
                        let group = note.group.as_deref().unwrap_or_default();
                        notify::status(&format!("{group}: {}: {}", note.kind, note.text));
                    }
                    events.note(note);
                }
                Output::Proxy(group, proxy, order) => proxies.order(group, &proxy, order),
                Output::ResetHost { why, reboots } => {
                    let dir = &self.shared.options.state_dir;
                    if let Some(note) = watchdog::reset(dir, &why, reboots).await {
                        events.note(note);
                    }
                }
                Output::Stopped(status) => last_status = Some(status),
                // This leaves the units as they are.
                Output::Work(Action::Exit { left: true }, _) => return End::Left,
                Output::Work(Action::Exit { left: false }, _) => {
                    // This also covers the wait for a shutdown of the host, which may follow.
                    tokio::spawn(notify::stay_alive());
                    let last_words = async {
                        let Some(status) = &last_status else { return };
                        if keepalived_follows(&self.shared.options) {
                            return;
                        }

                        self.monitoring
                            .say_last_words(&self.shared.config(), status, &events.hooks)
                            .await;
                    };
                    tokio::join!(proxies.shutdown(), events.hooks.end(), reach.end(), last_words);
                    return if is_clean { End::Clean } else { End::Failed };
                }
                Output::Work(action, config) => self.begin(action, &config, &mut reach, &drains),
            }
        }
        // The core thread has panicked.
        End::Failed
    }

    /// Begins the work for an action, whose numbers refer to `config`.
    fn begin(&self, action: Action, config: &Config, reach: &mut Reach, drains: &DrainLookups) {
        let (files, inbox) = (&self.files, &self.shared.inbox);
        match action {
            Action::Fence { run, node, device, power, check_gateway } => {
                self.fencing.begin(config, run, (node, device), (power, check_gateway));
            }
            Action::RunAgents(calls) => {
                reach.run_agents(&self.shared, &self.fencing.agents, config, calls);
            }
            Action::Bgp(connection, order) => reach.bgp(&self.shared, connection, order),
            Action::RunChecksNow(checks) => self.checks.run_now(&checks),
            Action::EndSessions { of } => stale_sessions::begin(&self.shared, config, of),
            Action::ListNeighbours(index) => list_neighbours(index, inbox),
            Action::ListPorts => list_ports(inbox),
            Action::CountConnections(request) => drains.ask(Lookup::Count(request)),
            Action::ListenForTestFrames => drains.listen_for_test_frames(),
            Action::FindLocalClients(group, addresses) => {
                drains.ask(Lookup::LocalClients(group, addresses));
            }
            Action::FindLargeReceive(interface) => drains.ask(Lookup::LargeReceive(interface)),
            Action::AwaitClient(group, address) => await_client(group, address, inbox),
            Action::FindClient(group, address) => find_client(group, address, inbox),
            Action::SaveRecord { .. } | Action::SaveLoan(_) => files.membership.save(action, inbox),
            Action::SaveDecisions(all) => drop(files.decisions.save(all)),
            Action::SaveSafety { leased, .. } => files.history.save_leased(leased),
            Action::SavePower(all) => files.history.save_power(all),
            Action::SaveProxyFailures(all) => files.history.save_failures(all),
            // These never arrive here: the core thread or `carry_out` does them.
            Action::Advertise { .. }
            | Action::Announce { .. }
            | Action::Routed(_)
            | Action::Probe { .. }
            | Action::ProbeIp(..)
            | Action::Kernel(_)
            | Action::Proxy(..)
            | Action::Send { .. }
            | Action::Heartbeat { .. }
            | Action::SendRecord { .. }
            | Action::GuardAddresses(_)
            | Action::SetRoutes(_)
            | Action::Gate { .. }
            | Action::Drain(..)
            | Action::SendTestFrame(..)
            | Action::SaveVote { .. }
            | Action::SaveBorrowedVotes(_)
            | Action::SaveBootMemory(_)
            | Action::ResetHost { .. }
            | Action::Note(_)
            | Action::Reloaded(_)
            | Action::Exit { .. } => {}
        }
    }
}

/// Forwards the events of proxies to the core. None is lost: a full mailbox makes this wait.
async fn forward_proxy_events(
    shared: Arc<Shared>,
    mut reports: mpsc::Receiver<(GroupId, ProxyEvent)>,
) {
    while let Some((group, mut event)) = reports.recv().await {
        if event == ProxyEvent::Ordered(UnitJob::Restart) && shared.events.hooks.is_activating() {
            event = ProxyEvent::Ordered(UnitJob::RestartInHook);
        }
        shared.inbox.report(Event::Proxy(group, event)).await;
    }
}

/// Whether `vipctl migrate --undo` is stopping vipd. An undo that was interrupted may have left its file.
fn keepalived_follows(options: &Options) -> bool {
    options.runtime_dir.join(SUCCESSOR_FILE).exists() && !autostart::is_enabled("vipd.service")
}
