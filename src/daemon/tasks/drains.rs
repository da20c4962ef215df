//! Prepares the drains of a command.

use std::time::Duration;

use vipd_data::event::Event;
use vipd_data::event::drain::{DrainEvent, DrainPhase, DrainStatus};
use vipd_data::message;
use vipd_data::status::Note;
use vipd_linux::system::{clock, random};
use vipd_operations::requests::drain::{Departure, DrainPlan, DrainRefusal, plan_drains};

use crate::api::ReloadError;

use super::shared::Shared;

/// How long the hosts may take to prepare a drain, and how often the order is repeated meanwhile.
const PREPARE_LIMIT: Duration = Duration::from_secs(3);
const PREPARE_LOOK: Duration = Duration::from_millis(50);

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
        let order = |(id, plan): &(u64, DrainPlan)| DrainEvent::Order {
            group: plan.group.as_str().into(),
            id: *id,
            order: plan.order,
        };
        let orders = DrainEvent::Several(waiting.iter().map(order).collect());
        inbox.try_report(Event::Drain(orders))?;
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
