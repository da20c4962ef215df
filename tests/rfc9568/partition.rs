//! A router that took the address during a partition gives it up in silence. The holder has to
//! notice the heal by itself, and call that router's clients back.

use std::time::Duration;

use vipd_data::event::{Event, ProbeEvent};
use vipd_formats::types::Mac;
use vipd_formats::wire::client_probe::Answer;
use vipd_sim::rig::*;

const MAC: Mac = Mac([2, 0, 0, 0, 0, 13]);
const STEP: Duration = Duration::from_millis(10);

/// What the router answers.
#[derive(Clone, Copy, PartialEq)]
enum Answers {
    Nothing,
    OnlyArp,
    ArpAndPing,
}

/// A node that has just taken the address, and whose only peer is a router without vipd.
fn holder() -> Rig {
    let node = format!("[[node]]\nname = \"hap1\"\naddress = \"{OWN}\"\n");
    let routers = format!("routers = [{{ name = \"old\", address = \"{ROUTER}\" }}]");
    let file = format!("cluster = {{ name = \"lb\" }}\n{node}{}", group("web", 7, &routers));

    let mut rig = Rig::of(parse(&file));
    rig.step(Event::ClientProbe(ProbeEvent::Opened(Ok(()))));
    rig.wait_until_active();
    rig
}

/// Lets the time pass while the router answers at once. Returns what the node did.
fn run(rig: &mut Rig, time: Duration, answers: Answers) -> Vec<Effect> {
    let end = rig.now + time;
    let mut all = Vec::new();
    loop {
        let effects = rig.take();
        if effects.is_empty() {
            if rig.now >= end {
                return all;
            }
            rig.wait(STEP);
        }

        for effect in &effects {
            reply(rig, effect, answers);
        }
        all.extend(effects);
    }
}

fn reply(rig: &mut Rig, effect: &Effect, answers: Answers) {
    let (ifindex, ip) = (ETH0, ip(ROUTER));
    let heard = |answer| Event::ClientProbe(ProbeEvent::Answer { ifindex, ip, answer });

    if *effect == Effect::Probe(ip) && answers != Answers::Nothing {
        // Two sockets receive this answer.
        rig.step(Event::Neighbour { ifindex, ip, mac: MAC });
        rig.step(heard(Answer::Neighbour(MAC)));
    } else if *effect == Effect::Ping(ip) && answers == Answers::ArpAndPing {
        rig.step(heard(Answer::Echo));
    }
}

/// Cuts the network for `length`. Returns whether the address is announced with the next advert
/// after that, which is the one that makes the router yield.
fn announces_after_cut(rig: &mut Rig, length: Duration) -> bool {
    run(rig, length, Answers::Nothing);
    run(rig, INTERVAL, Answers::ArpAndPing).contains(&Effect::Announce(ip(VIP)))
}

/// When a cut begins and how long it lasts. Each is long enough for the router to take over.
fn cuts() -> impl Iterator<Item = (Duration, Duration)> {
    let lengths = |start| (400..=1600).step_by(100).map(move |length| (ms(start), ms(length)));
    (0..=1200).step_by(100).flat_map(lengths)
}

#[test]
fn a_heal_is_announced_however_soon_the_cut_follows_the_takeover() {
    let is_missed = |&(start, length): &(Duration, Duration)| {
        let mut rig = holder();
        run(&mut rig, start, Answers::ArpAndPing);
        !announces_after_cut(&mut rig, length)
    };
    assert_eq!(cuts().filter(is_missed).collect::<Vec<_>>(), []);
}

/// After a long cut, ARP may be answered before ping, which looks like a new firewall.
#[test]
fn a_heal_is_announced_however_soon_the_cut_follows_another_one() {
    let is_missed = |&(start, length): &(Duration, Duration)| {
        let mut rig = holder();
        run(&mut rig, ms(5000), Answers::ArpAndPing);
        run(&mut rig, ms(1000) + length, Answers::Nothing);
        run(&mut rig, INTERVAL + start, Answers::ArpAndPing);
        !announces_after_cut(&mut rig, length)
    };
    assert_eq!(cuts().filter(is_missed).collect::<Vec<_>>(), []);
}

#[test]
fn a_firewall_that_drops_ping_gets_three_of_them_and_is_no_partition() {
    let count = |all: &[Effect], effect| all.iter().filter(|each| **each == effect).count();
    let open = run(&mut holder(), ms(30_000), Answers::ArpAndPing);
    let filtered = run(&mut holder(), ms(30_000), Answers::OnlyArp);

    assert_eq!(count(&filtered, Effect::Ping(ip(ROUTER))), 3);
    assert_eq!(
        count(&filtered, Effect::Announce(ip(VIP))),
        count(&open, Effect::Announce(ip(VIP)))
    );
}
