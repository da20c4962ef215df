//! Keeps the runs of cloud agents and the BGP connections that the core has asked for.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use vipd_data::event::Event;
use vipd_data::event::reach::{AgentCall, BgpConnection, BgpEvent, BgpOrder};
use vipd_formats::config::Config;
use vipd_linux::fence::Agents;
use vipd_linux::{attach, bgp};

use super::shared::Shared;

/// How many orders to send may wait for a router.
const OUTGOING: usize = 1024;

/// Dropping it kills the agents, and closes the connections without a word.
#[derive(Default)]
pub(super) struct Reach {
    tasks: JoinSet<()>,
    agents: BTreeMap<u64, AbortHandle>,
    routers: BTreeMap<SocketAddr, mpsc::Sender<Vec<u8>>>,
}

impl Reach {
    pub(super) fn run_agents(
        &mut self,
        shared: &Shared,
        agents: &Agents,
        config: &Config,
        calls: Vec<AgentCall>,
    ) {
        let mut old = std::mem::take(&mut self.agents);
        for AgentCall { run, group, verb } in calls {
            let Some(group) = config.groups.iter().find(|is| is.name == group) else { continue };
            let task = old.remove(&run).unwrap_or_else(|| {
                let tag = agents.new_tag();
                let (group, inbox) = (group.clone(), shared.inbox.clone());
                let all = config.groups.clone();
                self.spawn(async move {
                    let answer = attach::run_among(&group, &all, verb, &tag).await;
                    inbox.report(Event::Agent(run, answer)).await;
                })
            });
            self.agents.insert(run, task);
        }
        old.values().for_each(AbortHandle::abort);
    }

    pub(super) fn bgp(&mut self, shared: &Shared, connection: BgpConnection, order: BgpOrder) {
        let router = connection.router;
        match order {
            BgpOrder::Connect(peer) => {
                let ((sender, outgoing), inbox) = (mpsc::channel(OUTGOING), shared.inbox.clone());
                self.routers.insert(router, sender);
                self.spawn(async move {
                    let report = |event| inbox.report(Event::Bgp(connection, event));
                    // After its own order to close, the core ignores this.
                    let why = match bgp::run(*peer, outgoing, report).await {
                        Ok(()) => "the router reads too slowly".to_owned(),
                        Err(error) => error.to_string(),
                    };
                    report(BgpEvent::Closed(why.into())).await;
                });
            }
            BgpOrder::Send(bytes) => {
                if self.routers.get(&router).is_some_and(|to| to.try_send(bytes).is_err()) {
                    self.routers.remove(&router);
                }
            }
            BgpOrder::Close => drop(self.routers.remove(&router)),
        }
    }

    /// Lets the last messages reach the routers.
    pub(super) async fn end(&mut self) {
        self.agents.values().for_each(AbortHandle::abort);
        self.routers.clear();
        let all = async { while self.tasks.join_next().await.is_some() {} };
        // A router that has not heard them drops the routes after its restart time.
        let _ = tokio::time::timeout(bgp::CLOSE_LIMIT, all).await;
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(task)
    }
}
