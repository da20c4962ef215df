//! Each rule has a mutant, which falsifies what the daemons are told until they break that rule.

use vipd_data::event::drain::DrainEvent;
use vipd_data::event::{Event, ProbeEvent};
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::health::ProxyState;
use vipd_formats::wire::peer::notice::NoticeEntry;
use vipd_formats::wire::peer::pair::{PairContent, PairEntry};
use vipd_formats::wire::peer::{Message, Payload};
use vipd_sim::world::{Mutant, World};

use super::file::{self, Shape};
use super::rules::Rule;
use super::{Outcome, Scene, Story};

fn payloads<'a>(event: &'a mut Event<'_>) -> Vec<&'a mut Payload> {
    let Event::Peer(_, message) = event else { return Vec::new() };
    message.entries.iter_mut().map(|entry| &mut entry.payload).collect()
}

fn nobody_asks_for_the_group(_: &mut World, _: usize, event: &mut Event<'_>) {
    for payload in payloads(event) {
        match payload {
            Payload::Report(report) => report.wants = false,
            Payload::Intent(intent) => intent.wants = false,
            _ => {}
        }
    }
}

fn failed_checks_never_pass_again(world: &mut World, host: usize, event: &mut Event<'_>) {
    if let Event::CheckResult(result) = event
        && result.name.starts_with("warn")
    {
        let checks = world.group(host).checks;
        if checks.iter().any(|check| *check.name == *result.name && check.verdict == Some(false)) {
            result.verdict = Some(false);
        }
    }
}

fn the_first_run_is_the_verdict(_: &mut World, _: usize, event: &mut Event<'_>) {
    if let Event::CheckResult(result) = event {
        result.verdict = result.verdict.or(result.passed);
    }
}

fn backups_always_seem_healthy(world: &mut World, host: usize, event: &mut Event<'_>) {
    if world.holder() != Some(host) {
        return;
    }
    for payload in payloads(event) {
        match payload {
            Payload::Intent(intent) => intent.wants = true,
            Payload::Pair(PairEntry { content: PairContent::State(state), .. }) => {
                state.effective = state.priority;
            }
            _ => {}
        }
    }
}

fn paused_hosts_seem_awake(world: &mut World, host: usize, event: &mut Event<'_>) {
    if let Event::Move(_, to) = *event {
        let head = world.hosts[to.index()].running().head(world.local(to.index())).unwrap();
        world.step(host, Event::Peer(to, Message { head, entries: Vec::new() }));
    }
}

fn intents_are_lost(_: &mut World, _: usize, event: &mut Event<'_>) {
    if let Event::Peer(_, message) = event {
        message.entries.retain(|entry| !matches!(entry.payload, Payload::Intent(_)));
    }
}

fn isolation_goes_unnoticed(world: &mut World, _: usize, _: &mut Event<'_>) {
    // The voters stay cut off from each other.
    if world.is_leased() {
        world.clients_network.blocked = [false; 3];
    }
}

fn no_neighbour_is_found(_: &mut World, _: usize, event: &mut Event<'_>) {
    if let Event::ClientProbe(ProbeEvent::Neighbours(_, found)) = event {
        found.clear();
    }
}

fn a_woken_host_misses_the_answers(world: &mut World, host: usize, event: &mut Event<'_>) {
    let is_packet =
        matches!(event, Event::Peer(..) | Event::Datagram { .. } | Event::ClientProbe(_));
    if is_packet && !world.is_leased() && world.condition(host, "stalled").is_some() {
        *event = Event::Tick;
    }
}

fn failed_checks_pass(_: &mut World, _: usize, event: &mut Event<'_>) {
    if let Event::CheckResult(result) = event {
        (result.verdict, result.passed) = (Some(true), Some(true));
    }
}

fn the_holder_seems_to_lack_its_proxy(_: &mut World, _: usize, event: &mut Event<'_>) {
    for payload in payloads(event) {
        if let Payload::ProxyHealth(proxy) = payload {
            proxy.state = ProxyState::Starting;
        }
    }
}

fn connections_are_overlooked(_: &mut World, _: usize, event: &mut Event<'_>) {
    if let Event::Drain(DrainEvent::Counted(_, Some(count))) = event {
        count.open = 0;
    }
}

fn an_unknown_holder_never_answers(world: &mut World, host: usize, event: &mut Event<'_>) {
    if let Event::ClientProbe(ProbeEvent::Answer { ip, .. }) = event
        && ip.to_string() == "192.0.2.9"
        && world.group(host).active.is_none()
    {
        *event = Event::Tick;
    }
}

fn another_host_always_seems_to_send(world: &mut World, _: usize, event: &mut Event<'_>) {
    if world.config.voters().zip(0..).all(|(_, host)| world.is_connected(host)) {
        for payload in payloads(event) {
            if let Payload::Notice(NoticeEntry::Fact { age_ms, .. }) = payload {
                *age_ms = 0;
            }
        }
    }
}

fn notices_are_lost(_: &mut World, _: usize, event: &mut Event<'_>) {
    if let Event::Peer(_, message) = event {
        message.entries.retain(|entry| !matches!(entry.payload, Payload::Notice(_)));
    }
}

/// The receipt of any warning passes for that of a failing check.
fn one_warning_stands_for_all(_: &mut World, _: usize, event: &mut Event<'_>) {
    let receipt = |kind| Fact::Sent { hook: "receiver", group: "lb", kind }.id();
    for payload in payloads(event) {
        if let Payload::Notice(NoticeEntry::Fact { subject, .. }) = payload
            && *subject == receipt("warning")
        {
            *subject = receipt("check-failing warn1");
        }
    }
}

#[test]
fn the_rule_for_warnings_notices_its_mutant() {
    assert_noticed(Rule::ToldOnce, |seed| {
        let mut story = Story::of_warnings(3 * seed + 1);
        story.world.mutant = Some(one_warning_stands_for_all);
        story.warnings_overlap()
    });
}

#[test]
fn each_rule_for_alerts_notices_its_mutant() {
    let all: [(Rule, Scene, Mutant); 3] = [
        (Rule::TrueAlarm, Story::backup_loses_its_votes, an_unknown_holder_never_answers),
        (Rule::LastWord, Story::backup_loses_power, another_host_always_seems_to_send),
        (Rule::SafeIsTrue, Story::device_of_holder_dies, notices_are_lost),
    ];

    for (rule, scene, mutant) in all {
        let draw_file = if rule == Rule::SafeIsTrue { file::with_fencing } else { file::usual };
        assert_noticed(rule, |seed| {
            let mut story = Story::for_incidents(seed, draw_file(Shape::Three));
            story.world.mutant = Some(mutant);
            story.play_incidents(scene)
        });
    }
}

fn assert_noticed(rule: Rule, play: impl Fn(u64) -> Outcome) {
    let mut broken = Vec::new();
    let is_noticed = (0..300).any(|seed| {
        broken.extend(play(seed).err().map(|violation| violation.rule));
        broken.contains(&rule)
    });
    assert!(is_noticed, "the mutant of {rule:?} survives, and breaks {broken:?}");
}

#[test]
#[ignore = "takes minutes: make test-search"]
fn each_rule_notices_its_mutant() {
    let all: [(Rule, Scene, Mutant); 13] = [
        (Rule::Served, Story::checks_fail_together, nobody_asks_for_the_group),
        (Rule::Recovers, Story::checks_fail_together, failed_checks_never_pass_again),
        (Rule::Patience, Story::brief_disturbances, the_first_run_is_the_verdict),
        (Rule::NoBetterHost, Story::backup_fails_first, backups_always_seem_healthy),
        (Rule::TargetAnswers, Story::move_to_paused_host, paused_hosts_seem_awake),
        (Rule::Brake, Story::lasting_overload, intents_are_lost),
        (Rule::ConnectionsKept, Story::switch_outage, isolation_goes_unnoticed),
        (Rule::LocksFreed, Story::holder_without_voters, no_neighbour_is_found),
        (Rule::AsksFirst, Story::long_pause, a_woken_host_misses_the_answers),
        (Rule::OneHolder, Story::checks_fail_together, intents_are_lost),
        (Rule::Alerted, Story::checks_fail_together, failed_checks_pass),
        (Rule::DownEnds, Story::checks_fail_together, the_holder_seems_to_lack_its_proxy),
        (Rule::Drained, Story::planned_move, connections_are_overlooked),
    ];

    for (rule, scene, mutant) in all {
        assert_noticed(rule, |seed| {
            let mut story = Story::new(seed);
            story.world.mutant = Some(mutant);
            story.play(scene)
        });
    }
}
