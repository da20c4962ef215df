//! Prepares the drains of a command, and finds out what the core must know about a drain.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use vipd_core::commands::requests::drain::{Departure, DrainPlan, DrainRefusal, plan_drains};
use vipd_core::monitoring::message;
use vipd_core::monitoring::status::Note;
use vipd_core::node::event::Event;
use vipd_core::node::event::drain::{
    ConnectionCount, CountRequest, DrainEvent, DrainPhase, DrainStatus, LISTEN_TIME, LocalUse,
};
use vipd_formats::types::GroupId;
use vipd_linux::net::{conntrack, sockdiag, test_frames};
use vipd_linux::system::{clock, random};

use crate::api::ReloadError;
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::Input;

use super::lookups::tell;
use super::shared::Shared;

/// How long the hosts may take to prepare a drain, and how often the order is repeated meanwhile.
const PREPARE_LIMIT: Duration = Duration::from_secs(3);
const PREPARE_LOOK: Duration = Duration::from_millis(50);
/// With systemd-resolved, only the second file has the real servers.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// Prepares a drain for each group that is about to move, and waits until all are ready. A refusal is
/// an error only if the operator has `asked` for a time. A drain whose move does not follow ends by itself.
pub(crate) async fn prepare(
    shared: &Shared,
    departure: &Departure,
    asked: Option<u32>,
) -> Result<(), ReloadError> {
    let inbox = &shared.inbox;
    let plans = plan_drains(&shared.config(), &inbox.status().await?, departure, asked);
    let plans = plans.map_err(ReloadError::Refused)?;
    for refusal in &plans.skipped {
        note_skipped(shared, refusal);
    }

    let new_id = || u64::from(random::word()) << 32 | u64::from(random::word());
    let mut waiting: Vec<_> =
        plans.drains.into_iter().map(|plan| (plan.running.unwrap_or_else(new_id), plan)).collect();
    let end = clock::now() + PREPARE_LIMIT;
    while !waiting.is_empty() {
        for (id, DrainPlan { group, order, .. }) in &waiting {
            let event = DrainEvent::Order { group: group.as_str().into(), id: *id, order: *order };
            inbox.try_send(Input::Event(Event::Drain(event)))?;
        }
        tokio::time::sleep(PREPARE_LOOK).await;

        let status = inbox.status().await?;
        for (id, plan) in std::mem::take(&mut waiting) {
            let mut drains = status.groups.iter().filter_map(|group| group.drain.as_ref());
            let is_demanded = asked.is_some() && plan.running.is_none();
            match drains.find(|drain| drain.number() == Some(id)) {
                Some(drain) if drain.is_over() && is_demanded => {
                    return Err(ReloadError::Refused(drain.text.clone()));
                }
                Some(drain) if drain.is_over() || has_taken_effect(&plan, drain) => {}
                _ if status.now < end => waiting.push((id, plan)),
                _ if asked.is_none() => note_skipped(shared, &plan.unanswered()),
                _ => return Err(ReloadError::Refused(plan.unanswered().text())),
            }
        }
    }
    Ok(())
}

fn has_taken_effect(plan: &DrainPlan, drain: &DrainStatus) -> bool {
    let has_time = plan.order.is_automatic || drain.seconds_left == plan.order.seconds;
    drain.phase != DrainPhase::Preparing && has_time
}

fn note_skipped(shared: &Shared, DrainRefusal { group, why }: &DrainRefusal) {
    let note = Note::new(clock::now(), message::DrainSkipped { group, why });
    shared.events.note(note.in_group(group.as_str()));
}

/// Tells the core which test frames arrive.
pub(crate) fn listen_for_test_frames(inbox: &Inbox) {
    let inbox = inbox.clone();
    tokio::task::spawn_blocking(move || {
        let mut seen = BTreeSet::new();
        let listened = test_frames::listen(LISTEN_TIME, |token| {
            if seen.insert(token) {
                inbox.send_blocking(Input::Event(Event::Drain(DrainEvent::FrameArrived(token))));
            }
        });
        if let Err(error) = listened {
            tracing::warn!(
                "cannot listen for the frames that test a drain: {error}. This host does not drain, \
                 so a move resets its connections. Run `vipctl doctor`"
            );
        }
    });
}

/// Tells the core whether programs on this host use the addresses of a group.
pub(crate) fn find_local_clients(group: GroupId, addresses: Vec<IpAddr>, inbox: &Inbox) {
    tell(inbox, move || {
        let mut resolvers =
            RESOLVER_FILES.iter().filter_map(|path| std::fs::read_to_string(path).ok());
        let is_name_server =
            resolvers.any(|text| name_servers(&text).any(|ip| addresses.contains(&ip)));

        let sockets = sockdiag::local_use(&addresses, Duration::from_secs(1)).unwrap_or_default();
        Ok(Event::Drain(DrainEvent::LocalUse(group, LocalUse { is_name_server, ..sockets })))
    });
}

fn name_servers(resolv_conf: &str) -> impl Iterator<Item = IpAddr> {
    let values = resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver"));
    values.filter_map(|value| value.split_whitespace().next()?.parse().ok())
}

/// Counts the connections that a draining host has left.
pub(crate) fn count_connections(request: CountRequest, inbox: &Inbox) {
    tell(inbox, move || {
        let count = count(&request);
        Ok(Event::Drain(DrainEvent::Counted(request, count)))
    });
}

/// `None` unless all connections can be seen. The drain then lasts for its whole time.
fn count(request: &CountRequest) -> Option<ConnectionCount> {
    if conntrack::has_lvs_services() {
        return None;
    }

    let mut all = sockdiag::unfinished(&request.addresses, Duration::from_secs(5)).ok()?;
    for redirected in conntrack::redirected(&request.addresses).ok()? {
        // A connection that only gets another port is among the sockets already.
        if !request.addresses.contains(&redirected.target) {
            all.push(redirected.connection);
        }
    }
    Some(ConnectionCount::of(&all, &request.holder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_name_servers_that_are_in_use_count() {
        let text =
            "#nameserver 192.0.2.1\nsearch 192.0.2.2\nnameserver\t192.0.2.3 # lb\nnameserver\n";
        assert_eq!(name_servers(text).collect::<Vec<_>>(), [IpAddr::from([192, 0, 2, 3])]);
    }
}
