//! Not part of the RFC: a host with a watchdog resets itself if it cannot release the addresses.

use std::time::Duration;

use vipd_data::event::{Event, Failure, ProxyEvent, Task, Watchdog};
use vipd_data::status::{Role, WatchdogStatus};
use vipd_formats::types::GroupId;
use vipd_sim::rig::{Effect, HIGHER, OWN, Packet, Rig, VIP, file, group, ms, parse};

const SECOND: Duration = Duration::from_secs(1);
const PROXY: &str = "proxy = { command = [\"/bin/proxy\"], run = \"active\" }\n";

fn armed(reboots: bool) -> Event<'static> {
    let device = "/dev/watchdog0".to_owned();
    let status = WatchdogStatus { device, timeout_us: 5_000_000, reboots, ..Default::default() };
    Event::Watchdog(Watchdog::Armed(status))
}

/// An Active node with an armed watchdog.
fn holder(lines: &str) -> Rig {
    let mut rig = Rig::active(lines);
    rig.step(armed(false));
    assert_eq!(rig.status().watchdog.map(|w| w.timeout_us), Some(5_000_000));
    rig.take();
    rig
}

/// Lets time pass while the kernel refuses to remove addresses. With `better`, another router
/// advertises this priority all the time.
fn wait_while_refusing(rig: &mut Rig, duration: Duration, better: Option<u8>) -> Vec<Effect> {
    let end = rig.now + duration;
    let mut all = Vec::new();
    rig.delay_answers = true;
    while rig.now < end {
        if let Some(priority) = better {
            rig.receive(&Packet::v3(HIGHER, priority));
        }
        for task in std::mem::take(&mut rig.delayed) {
            let refused = matches!(task, Task::DelAddress { .. });
            rig.answer(task, if refused { Err(Failure::Errno(16)) } else { Ok(()) });
        }
        rig.wait(ms(50));
        all.append(&mut rig.take());
    }
    all
}

fn reset_reason(all: &[Effect]) -> Option<&str> {
    all.iter().find_map(|d| match d {
        Effect::Reset(why) => Some(why.as_str()),
        _ => None,
    })
}

fn has_node_condition(rig: &Rig, name: &str) -> bool {
    rig.status().conditions.iter().any(|c| c.name.as_str() == name)
}

#[test]
fn a_host_resets_itself_if_it_cannot_remove_an_address_that_another_node_serves() {
    let mut rig = holder("");
    let all = wait_while_refusing(&mut rig, 4 * SECOND, Some(200));
    assert_eq!(reset_reason(&all), None, "the limit is 5 s");
    let all = wait_while_refusing(&mut rig, 2 * SECOND, Some(200));
    let why = reset_reason(&all).expect("a reset");
    assert!(why.contains("web") && why.contains("hap3"), "{why}");
    let note =
        all.iter().position(|d| matches!(d, Effect::Note(kind, _) if kind == "self-fencing"));
    let at = all.iter().position(|d| matches!(d, Effect::Reset(_)));
    assert!(note.is_some() && note < at, "the note comes before the reset: {all:?}");
    assert!(has_node_condition(&rig, "self-fencing"));
    let by = rig.status().watchdog.and_then(|w| w.resets_by).expect("a deadline for the reset");
    assert!(by.since(rig.now) <= 6 * SECOND && by > rig.now);

    // The decision is final, the host is reset only once, and it serves nothing any more.
    rig.answer_delayed();
    let all = wait_while_refusing(&mut rig, 5 * SECOND, None);
    assert_eq!(reset_reason(&all), None);
    assert_eq!(rig.role(), Role::Init);
    assert!(has_node_condition(&rig, "self-fencing"));
    rig.reload(&file("interval = \"200ms\""));
    rig.wait(5 * SECOND);
    assert_eq!(rig.role(), Role::Init, "a reload does not change that");
}

#[test]
fn other_groups_are_handed_over_before_the_reset() {
    let other = "192.0.2.101";
    let lines = format!("addresses = [\"{other}/24\"]\n");
    let mut rig = Rig::of(parse(&(file("") + &group("other", 8, &lines))));
    rig.wait_until_active();
    rig.wait(SECOND);
    rig.step(armed(true));
    let other = other.parse().unwrap();
    assert!(rig.host.addresses.contains(&other));
    rig.delay_answers = true;
    let mut all = Vec::new();
    while reset_reason(&all).is_none() {
        rig.receive(&Packet::v3(HIGHER, 200));
        // Only the address of the first group cannot be removed.
        for task in std::mem::take(&mut rig.delayed) {
            let stays = matches!(&task, Task::DelAddress { spec, .. } if spec.ip != other);
            rig.answer(task, if stays { Err(Failure::Errno(16)) } else { Ok(()) });
        }
        rig.wait(ms(50));
        all.append(&mut rig.take());
    }
    assert!(all.contains(&Effect::Del(other)), "the other group is released in the same step");
    rig.answer_delayed();
    assert!(!rig.host.addresses.contains(&other));
    let released = |d: &Effect| matches!(d, Effect::Advert { priority: 0, .. });
    assert!(rig.take().iter().any(released), "the other nodes get priority 0");
}

#[test]
fn a_host_does_not_reset_itself_if_no_other_node_serves() {
    // No other router is Active.
    let mut rig = holder("");
    rig.receive(&Packet::v3(HIGHER, 200));
    assert_eq!(reset_reason(&wait_while_refusing(&mut rig, 10 * SECOND, None)), None);
    // There is no other node.
    let alone = format!(
        "cluster = {{ name = \"lb\" }}\n[[node]]\nname = \"hap1\"\naddress = \"{OWN}\"\n{}",
        group("web", 7, "")
    );
    let mut rig = Rig::of(parse(&alone));
    rig.wait_until_active();
    rig.step(armed(true));
    rig.delay_answers = true;
    rig.step(Event::Stop);
    let all = wait_while_refusing(&mut rig, 60 * SECOND, None);
    assert_eq!(reset_reason(&all), None);
    assert!(all.contains(&Effect::Exit));
    // The address is removed in time.
    let mut rig = holder("");
    wait_while_refusing(&mut rig, 4 * SECOND, Some(200));
    rig.answer_delayed();
    let all = wait_while_refusing(&mut rig, 10 * SECOND, Some(200));
    assert_eq!(reset_reason(&all), None);
    assert!(!rig.host.addresses.contains(&VIP.parse().unwrap()));
}

#[test]
fn a_host_resets_itself_if_it_cannot_remove_an_address_on_stop() {
    let mut rig = holder("");
    rig.delay_answers = true;
    rig.step(Event::Stop);
    let all = wait_while_refusing(&mut rig, 60 * SECOND, None);
    assert!(reset_reason(&all).is_some(), "{all:?}");
    let at = |d: &Effect| all.iter().position(|x| x == d);
    let exit = at(&Effect::Exit).expect("the daemon exits");
    assert!(
        all[..exit].iter().any(|d| matches!(d, Effect::Reset(_))),
        "the reset comes before the exit"
    );
}

fn with_proxy() -> Rig {
    let mut rig = holder(PROXY);
    rig.step(Event::Proxy(GroupId(0), ProxyEvent::Stopped { how: "not started".into() }));
    rig.step(Event::Proxy(GroupId(0), ProxyEvent::Running { pid: 7 }));
    rig.take();
    rig
}

#[test]
fn a_host_resets_itself_if_its_proxy_does_not_stop() {
    let stuck = || Event::Proxy(GroupId(0), ProxyEvent::Stuck { why: "it still runs".into() });
    let mut rig = with_proxy();
    rig.receive(&Packet::v3(HIGHER, 200));
    assert_eq!(rig.role(), Role::Backup);
    rig.step(stuck());
    let all = rig.take();
    let why = reset_reason(&all).expect("a reset");
    assert!(why.contains("proxy") && why.contains("it still runs"), "{why}");

    // A group that should serve is reset, too: the hanging proxy prevents a new one from starting.
    let mut rig = with_proxy();
    rig.step(stuck());
    assert!(reset_reason(&rig.take()).is_some());
    assert_ne!(rig.role(), Role::Active);
}

#[test]
fn a_host_resets_itself_if_its_proxy_does_not_answer_on_stop() {
    let mut rig = with_proxy();
    rig.step(Event::Stop);
    assert!(rig.host.addresses.is_empty());
    rig.wait(35 * SECOND);
    assert_eq!(reset_reason(&rig.take()), None, "the limit is 36 s");
    rig.wait(2 * SECOND);
    let all = rig.take();
    assert!(matches!(&all[..], [.., Effect::Reset(_), Effect::Exit]), "{all:?}");
}

#[test]
fn a_host_without_an_armed_watchdog_never_resets_itself() {
    for state in [None, Some(Watchdog::Failed("no such device".into())), Some(Watchdog::Absent)] {
        let mut rig = Rig::active("");
        if let Some(state) = state.clone() {
            rig.step(armed(true));
            rig.step(Event::Watchdog(state));
        }
        assert_eq!(
            has_node_condition(&rig, "watchdog-missing"),
            matches!(state, Some(Watchdog::Failed(_)))
        );
        let all = wait_while_refusing(&mut rig, 10 * SECOND, Some(200));
        assert_eq!(reset_reason(&all), None, "{state:?}");
        assert!(!has_node_condition(&rig, "self-fencing"));
        assert_eq!(rig.status().watchdog, None);
    }
}
