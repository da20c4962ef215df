//! Three hosts that talk to each other: where the address moves, and what each host tells an
//! operator about it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::decisions::{self, About, Text, Topic};
use vipd_data::event::{Event, FenceEvent, ProxyEvent, ProxyOrder};
use vipd_data::status::Cause;
use vipd_formats::config::{self, Config};
use vipd_formats::types::{GateId, GroupId, VoterIx};
use vipd_formats::wire::peer::moved::{Moved, Step, Taken};
use vipd_formats::wire::peer::{Entry, Message, Payload};
use vipd_sim::host::{ETH1, Proxy};
use vipd_sim::rig::{Packet, ip};
use vipd_sim::world::{Fault, World, others};
use vipd_sim::{order, parse, reload};

const S: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const PROXY: &str = "proxy = { unit = \"haproxy.service\" }\n";

/// A file with these nodes, and with one group that has further `lines`.
pub(crate) fn file(nodes: u8, lines: &str) -> Config {
    let nodes = (1..=nodes)
        .map(|n| format!("[[node]]\nname = \"lb{n}\"\naddress = \"192.0.2.{n}\"\n"))
        .collect::<Vec<_>>()
        .concat();
    let text = format!(
        "cluster = {{ name = \"c\", secret = \"/s\" }}\n{nodes}[[group]]\nname = \"lb\"\nvrid = 1\n\
         addresses = [\"192.0.2.9/24\"]\n{lines}"
    );
    parse(&text)
}

/// Three hosts with two networks that have run for a while, and which of them holds the address.
fn started(lines: &str) -> (World, usize) {
    let mut cluster =
        World::new(0, file(3, lines), |n, host| host.own.push((ETH1, second_address(n.into()))));
    cluster.run(20 * S);
    let holder = cluster.holder().unwrap();
    (cluster, holder)
}

/// The cause of the last move that a host knows, and how long nobody served.
fn cause_and_gap(cluster: &World, host: usize) -> (Cause, Option<Duration>) {
    let moved = cluster.last_move(host).unwrap();
    (moved.cause, moved.gap_ms.map(Duration::from_millis))
}

fn second_address(host: usize) -> IpAddr {
    [198, 51, 100, u8::try_from(host + 1).unwrap()].into()
}

/// Both other hosts were shut down before the holder lost its power.
#[test]
fn every_host_says_whose_vote_is_lent_and_accepts_the_confirmation() {
    let (mut cluster, holder) = started("");
    let (first, second) = ((holder + 1) % 3, (holder + 2) % 3);
    for host in [first, second] {
        cluster.step(host, Event::Stop);
        cluster.run(3 * S);
    }
    assert_eq!(cluster.holder(), Some(holder), "it serves on alone");
    let [me, one, two] = [holder, first, second].map(|n| cluster.name(n));
    let text = cluster.condition(holder, "decides-alone").unwrap();
    assert!([&one, &two].iter().all(|name| text.contains(*name)), "{text}");
    assert!(text.contains(&format!("{me} decides alone")), "{text}");
    cluster.power_off(holder);
    cluster.start(first);
    cluster.start(second);
    cluster.run(5 * S);
    assert_eq!(cluster.holder(), None);

    let lost = cluster.name(holder);
    let lender = cluster.name(second);
    for host in [first, second] {
        let text = cluster.condition(host, "vote-lent").unwrap();
        assert!(text.contains(&format!("vipctl fence confirm {lost}")), "{text}");
        let reason = format!("{lender} gave its vote to {lost}");
        assert!(cluster.condition(host, "nobody-serves").unwrap().contains(&reason));
        assert_eq!(cluster.condition(host, "peer-unfit"), None, "they refer to each other");
        for candidate in cluster.group(host).candidates {
            assert!(!candidate.next && candidate.priority.is_none(), "{candidate:?}");
            assert!(candidate.words.contains(&reason), "{candidate:?}");
        }
        assert!(cluster.status(host).fencing.iter().any(|f| f.node == lost));
    }
    let lost = VoterIx::from_index(holder);
    cluster.step(first, Event::Fence(FenceEvent::Confirm(lost)));
    cluster.run(S);
    assert!(cluster.holder().is_some());
    assert_eq!(
        (&cluster.hosts[second].stored.lent, cluster.condition(first, "vote-lent")),
        (&None, None)
    );
}

/// An operator restarts the proxy with a mistake in its file.
fn break_proxy(cluster: &mut World, host: usize) {
    cluster.hosts[host].proxy = Proxy::DoesNotStart;
    cluster.step(host, Event::Proxy(GroupId(0), ProxyEvent::Stopping));
    cluster.step(host, Event::Proxy(GroupId(0), ProxyEvent::Starting));
    cluster.run(100 * MS);
    cluster
        .step(host, Event::Proxy(GroupId(0), ProxyEvent::Failed { why: "exit status 1".into() }));
}

#[test]
fn the_address_moves_after_the_first_failed_start_of_the_proxy() {
    let (mut cluster, holder) = started(PROXY);
    break_proxy(&mut cluster, holder);
    cluster.run(50 * MS);
    let next = cluster.holder().unwrap();
    assert_ne!(next, holder);
    cluster.run(S);
    let (cause, gap) = cause_and_gap(&cluster, next);
    assert_eq!(cause, Cause::Unfit);
    assert!(gap.is_some_and(|gap| (100 * MS..150 * MS).contains(&gap)), "{gap:?}");

    cluster.run(60 * S);
    assert_eq!(cluster.group(holder).proxy.unwrap().failures, 1, "however often it is tried");
    cluster.hosts[holder].proxy = Proxy::Runs;
    cluster.run(60 * S);
    let healed = cluster.group(holder);
    assert_eq!(healed.effective_priority, healed.priority, "the host is as good as before");
}

#[test]
fn the_address_stays_if_no_other_proxy_starts() {
    let (mut cluster, holder) = started(PROXY);
    for host in others(holder).chain([holder]) {
        break_proxy(&mut cluster, host);
    }
    cluster.run(10 * S);
    assert_eq!(cluster.holder(), Some(holder));
}

#[test]
fn the_proxy_is_left_alone_on_a_host_in_standby_and_on_a_banned_one() {
    for topic in [Topic::Standby, Topic::Ban] {
        let (mut cluster, holder) = started(PROXY);
        let decide = |cluster: &mut World, on| {
            let name = &cluster.config.nodes[holder].name;
            let is_ban = topic == Topic::Ban;
            let about = if is_ban { About::ban("lb", name) } else { About::standby(name) };
            cluster.step(holder, Event::Decide(order(about, on)));
            cluster.run(S);
        };
        decide(&mut cluster, true);
        cluster.hosts[holder].proxy_orders.clear();
        cluster
            .step(holder, Event::Proxy(GroupId(0), ProxyEvent::Stopped { how: "inactive".into() }));
        cluster.run(60 * S);
        assert_eq!(cluster.hosts[holder].proxy_orders, [], "{topic:?}");
        let proxy = cluster.group(holder).proxy.unwrap();
        assert_eq!((proxy.failures, proxy.last_failure), (0, None));
        decide(&mut cluster, false);
        assert_eq!(cluster.hosts[holder].proxy_orders, [ProxyOrder::Start]);
    }
}

#[test]
fn a_host_serves_as_soon_as_the_gate_that_was_missing_at_its_start_is_there() {
    let (mut cluster, _) = started("");
    for host in 0..3 {
        cluster.power_off(host);
        cluster.hosts[host].has_gate = false;
    }
    (0..3).for_each(|host| cluster.start(host));
    cluster.run(20 * S);
    assert_eq!(cluster.holder(), None);
    cluster.step(1, Event::GateOpened(GateId(9)));
    cluster.run(S);
    assert_eq!(cluster.holder(), None, "it is not on the interfaces yet");
    cluster.step(1, Event::Gate(Ok(())));
    cluster.run(S);
    assert_eq!(cluster.holder(), Some(1));
}

#[test]
fn a_silent_host_answers_only_if_it_is_on() {
    let (mut cluster, holder) = started("");
    let lost = (holder + 1) % 3;
    for has_power in [false, true] {
        cluster.power_off(lost);
        cluster.hosts[lost].carrier = has_power;
        for pause in [500 * MS, 65 * S] {
            cluster.run(pause);
            for host in others(lost) {
                let text = cluster.condition(host, "voter-silent").unwrap();
                assert_eq!(text.contains("answers, but vipd on it does not"), has_power, "{text}");
            }
        }
        cluster.start(lost);
        cluster.run(S);
    }
}

/// The new run finds a mistake in the file and ends at once.
#[test]
fn a_failed_restart_of_vipd_is_told_apart_from_a_crash() {
    for is_restart in [true, false] {
        let (mut cluster, holder) = started("");
        if is_restart {
            cluster.step(holder, Event::Restart);
            cluster.run(20 * MS);
        }
        cluster.hosts[holder].kill();
        cluster.run(5 * S);
        let (cause, gap) = cause_and_gap(&cluster, cluster.holder().unwrap());
        let expected = if is_restart { Cause::RestartFailed } else { Cause::DaemonSilent };
        assert_eq!(cause, expected);
        // The kernel served until the gate closed.
        assert!(gap.is_some_and(|gap| gap > 10 * MS && gap < 300 * MS), "{gap:?}");
    }
}

#[test]
fn during_a_slow_restart_of_vipd_the_other_hosts_know_who_serves() {
    let (mut cluster, holder) = started("");
    let (other, name) = ((holder + 1) % 3, cluster.name(holder));
    cluster.step(holder, Event::Restart);
    cluster.run(20 * MS);
    cluster.hosts[holder].kill();
    cluster.run(1500 * MS);
    assert_eq!(cluster.status(other).groups[0].active, Some(name));
    assert_eq!(cluster.condition(other, "nobody-serves"), None);
}

#[test]
fn a_restart_of_vipd_adds_no_move_to_the_history() {
    let (mut cluster, holder) = started("");
    cluster.step(holder, Event::Restart);
    cluster.run(20 * MS);
    cluster.start(holder);
    cluster.run(20 * S);
    assert_eq!(cluster.holder(), Some(holder));
    cluster.hosts[holder].notes.clear();
    cluster.hosts[holder].kill();
    cluster.run(S);
    cluster.start(holder);
    cluster.run(5 * S);
    let next = cluster.holder().unwrap();
    let moves = cluster.hosts[holder].notes.iter().filter_map(|note| note.moved.as_ref());
    let to: Vec<_> = moves.map(|moved| moved.to.clone()).collect();
    assert_eq!(to, [cluster.name(next)]);
}

#[test]
fn a_file_with_another_voter_interrupts_nothing() {
    let (mut cluster, holder) = started("");
    let moves = cluster.hosts[holder].notes.iter().filter(|note| note.moved.is_some()).count();
    cluster.step(holder, reload(file(4, "")));
    cluster.run(5 * S);
    assert_eq!(cluster.holder(), Some(holder));
    let now = cluster.hosts[holder].notes.iter().filter(|note| note.moved.is_some()).count();
    assert_eq!(now, moves);
}

fn file_with_two_addresses() -> Config {
    let mut config = file(3, "");
    let mut added = config.groups[0].addresses[0].clone();
    added.ip = ip("192.0.2.10");
    config.groups[0].addresses.push(added);
    config
}

/// The holder loads the file first, as in `vipctl apply`, and then releases its votes for the old list.
#[test]
fn the_backups_know_the_holder_while_it_adds_an_address() {
    let with_lease_of_init = |mut config: Config| {
        config.lease = config::Lease::of(3 * S);
        config
    };
    for seed in 0..10 {
        let mut cluster = World::new(seed, with_lease_of_init(file(3, "")), |_, _| {});
        cluster.run(20 * S);
        cluster.run_random(S);
        let holder = cluster.holder().unwrap();
        let name = cluster.name(holder);

        cluster.step(holder, reload(with_lease_of_init(file_with_two_addresses())));
        for passed in (0..600).step_by(2) {
            cluster.run(MS);
            // Any timer of the holder can lead to the release, also one between two reports.
            cluster.step(holder, Event::Tick);
            cluster.run(MS);
            for backup in others(holder) {
                let active = &cluster.status(backup).groups[0].active;
                assert_eq!(active.as_ref(), Some(&name), "seed {seed}, after {passed} ms");
            }
        }
    }
}

/// The holder reloads at ten moments between two renewals, alone or together with the others.
#[test]
fn an_added_address_does_not_wait_for_the_next_renewal() {
    let config = file_with_two_addresses();
    let interval = config.lease.renewal_interval();

    for hosts in [1, 3] {
        for tenth in 0..10 {
            let (mut cluster, holder) = started("");
            cluster.run(interval * tenth / 10);

            cluster.config = Arc::new(config.clone());
            for host in others(holder).take(hosts - 1).chain([holder]) {
                cluster.step(host, reload(config.clone()));
            }
            let reloaded = cluster.now;
            cluster.run_until(S, |cluster| {
                assert_eq!(cluster.holder(), Some(holder), "the first address stays served");
                cluster.holders_of(1) == [holder]
            });

            let took = cluster.now.since(reloaded);
            assert!(took < interval / 3, "{hosts} reloaded at moment {tenth}: {took:?}");
        }
    }
}

/// The other host has served for longer than this one has been on.
#[test]
fn a_host_that_has_just_booted_knows_since_when_another_serves() {
    let (mut cluster, holder) = started("");
    let other = (holder + 1) % 3;
    let taken = Taken { number: 7, ago: 100 * S, from: None, gap: None };
    let (group, detail) = (decisions::name_hash("lb"), Text::new(""));
    let moved = Moved { group, cause: Cause::Free, detail, step: Step::Taken(taken) };
    let head = cluster.hosts[holder].running().head(cluster.now).unwrap();
    let message = Message { head, entries: vec![Entry::general(Payload::Moved(moved))] };
    cluster.step(other, Event::Peer(VoterIx::from_index(holder), message));
    let since = cluster.group(other).served_since.unwrap();
    assert_eq!(cluster.now.since(since), 100 * S);
}

#[test]
fn a_recovered_host_says_whether_it_takes_the_address_back() {
    let check = "[[check]]\nname = \"front\"\ntcp = \"127.0.0.1:80\"\n";
    for (preempt, expected) in
        [("", "as `preempt` is off"), ("preempt = true\n", "takes the addresses back")]
    {
        let (mut cluster, holder) = started(&format!("{preempt}{check}"));
        for passes in [false, true] {
            cluster.check((holder + 1) % 3, passes);
            cluster.run(MS);
        }
        let text = cluster.condition((holder + 1) % 3, "recovering").unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn every_host_names_a_broken_one_with_its_reason() {
    let lines = format!("{PROXY}[[check]]\nname = \"web\"\ntcp = \"127.0.0.1:80\"\n");
    let (mut cluster, holder) = started(&lines);
    let (broken, other) = ((holder + 1) % 3, (holder + 2) % 3);
    let name = cluster.name(broken);
    break_proxy(&mut cluster, broken);
    cluster.check(broken, false);
    cluster.run(5 * S);
    let text = cluster.condition(broken, "proxy-failed").unwrap();
    assert!(text.contains("journalctl -eu haproxy.service"), "{text}");
    for host in [holder, other] {
        let text = cluster.condition(host, "peer-unfit").unwrap();
        assert!(text.starts_with(&format!("{name} cannot serve: haproxy.service")), "{text}");
        assert!(text.ends_with(&format!("Run `vipctl status` on {name}")), "{text}");
    }
    cluster.check(other, false);
    assert_eq!(cluster.condition(other, "peer-unfit"), None, "the check fails here, too");
    cluster.check(other, true);
    cluster.hosts[broken].proxy = Proxy::Runs;
    cluster.check(broken, true);
    cluster.run(60 * S);
    assert_eq!(cluster.condition(other, "peer-unfit"), None);
    cluster.power_off(broken);
    cluster.run(S);
    assert_eq!(cluster.condition(other, "peer-unfit"), None, "it is silent, not unfit");
}

#[test]
fn a_host_with_another_key_is_not_called_silent() {
    let (mut cluster, holder) = started("");
    let (odd, other) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.other_key = Some(odd);
    cluster.run(S);
    let names = [odd, holder, other].map(|host| cluster.name(host));
    for (host, wrong) in [(holder, &*names[0]), (other, &*names[0]), (odd, "the others")] {
        let text = cluster.condition(host, "voter-refused").unwrap();
        let repair =
            format!("Copy /s from a host that works to {wrong}, and run `systemctl reload");
        assert!(text.contains("another key") && text.contains(&repair), "{text}");
        for condition in cluster.status(host).conditions {
            assert!(condition.name.as_str() != "voter-silent", "{condition:?}");
            let blames_network =
                ["network", "cable", "firewall"].map(|w| condition.text.contains(w));
            assert_eq!(blames_network, [false; 3], "{condition:?}");
        }
    }
    cluster.other_key = None;
    cluster.run(S);
    assert!((0..3).all(|host| cluster.condition(host, "voter-refused").is_none()));
}

#[test]
fn every_host_says_how_many_more_may_fail() {
    let (mut cluster, holder) = started("[[check]]\nname = \"web\"\ntcp = \"127.0.0.1:80\"\n");
    let may_fail = |cluster: &World| [0, 1, 2].map(|host| cluster.group(host).may_fail);
    assert_eq!(may_fail(&cluster), [Some(1); 3]);
    for broken in others(holder) {
        cluster.check(broken, false);
    }
    cluster.run(S);
    assert_eq!(may_fail(&cluster), [Some(0); 3]);
}

#[test]
fn the_addresses_are_shown_in_the_order_of_the_file() {
    let (mut cluster, _) = started("");
    let mut config = Config::clone(&cluster.config);
    let old = config.groups[0].addresses[0].clone();
    let new = |last| config::Address { ip: [192, 0, 2, last].into(), ..old.clone() };
    config.groups[0].addresses = vec![new(20), old.clone(), new(10)];
    let config = Arc::new(config);
    for host in 0..3 {
        cluster.step(host, reload(Arc::clone(&config)));
    }
    cluster.run(S);
    for host in 0..3 {
        let shown = cluster.group(host).addresses.into_iter().map(|address| address.address);
        let shown: Vec<_> = shown.collect();
        assert_eq!(shown, ["192.0.2.20/24", "192.0.2.9/24", "192.0.2.10/24"]);
    }
}

#[test]
fn ipv4_is_served_while_ipv6_is_disabled_on_all_hosts() {
    let (mut cluster, _) = started("");
    let mut config = Config::clone(&cluster.config);
    let old = config.groups[0].addresses[0].clone();
    let ip = "2001:db8::9".parse().unwrap();
    config.groups[0].addresses.push(config::Address { ip, ..old });
    cluster.config = Arc::new(config);
    for host in 0..3 {
        let reload = reload(Arc::clone(&cluster.config));
        cluster.step(host, reload);
    }
    cluster.run(S);
    assert!(cluster.holder().is_some());
}

#[test]
fn a_backup_that_receives_nothing_is_no_reserve() {
    let (mut cluster, holder) = started("");
    let (deaf, other) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.inject(Fault::Deaf(deaf));
    cluster.run(3 * S);
    for host in [holder, other] {
        let group = cluster.group(host);
        assert_eq!(group.may_fail, Some(0));
        assert!(!group.candidates[deaf].next);
    }
}

#[test]
fn the_holder_of_a_group_on_a_second_network_is_no_foreign_router() {
    let (mut cluster, holder) = started("interface = \"eth1\"\n");
    let backup = (holder + 1) % 3;
    for (from, is_foreign) in
        [(second_address(holder), false), (IpAddr::from([198, 51, 100, 66]), true)]
    {
        let advert = Packet {
            vrid: 1,
            addresses: vec![ip("192.0.2.9")],
            ..Packet::v3(&from.to_string(), 100)
        };
        let (meta, bytes) = (advert.meta(), advert.bytes());
        cluster.step(backup, Event::Datagram { ifindex: ETH1, meta, bytes: &bytes });
        let found = cluster.condition(backup, "foreign-router");
        assert_eq!(found.is_some(), is_foreign, "{found:?}");
        let heard = cluster.group(backup).elections[0].heard.as_ref().map(|heard| heard.from);
        assert_eq!(heard, Some(from));
    }
}

/// The holder and another host lose their power, and the other one returns after 20 seconds.
#[test]
fn the_history_says_how_long_nobody_served() {
    for restarts_all in [false, true] {
        let (mut cluster, holder) = started("");
        let (other, third) = ((holder + 1) % 3, (holder + 2) % 3);
        let lost = cluster.name(holder);
        for host in [holder, other] {
            cluster.power_off(host);
        }
        cluster.run(20 * S);
        assert_eq!(cluster.holder(), None);
        if restarts_all {
            cluster.power_off(third);
            cluster.start(third);
            cluster.run(10 * S);
        }
        cluster.start(other);
        cluster.run(5 * S);
        let next = cluster.holder().unwrap();
        let moved = cluster.last_move(next).unwrap();
        assert_eq!((moved.from.as_ref(), moved.cause), (Some(&lost), Cause::HostSilent));
        if restarts_all {
            assert_eq!(moved.gap_ms, None, "nobody knows when the outage began");
        } else {
            // A host without power loses its votes, and grants none for 2 s.
            assert!(moved.gap_ms.is_some_and(|gap| gap.abs_diff(22_000) < 1000), "{moved:?}");
        }
        assert!(moved.words().contains(&lost), "{}", moved.words());
        assert!(!restarts_all || moved.words().contains("or was shut down"), "{}", moved.words());
    }
}

#[test]
fn a_distant_voter_helps_in_a_takeover_or_is_reported() {
    for (round_trip, is_too_far) in [(30, false), (60, false), (100, false), (140, true)] {
        let (mut cluster, holder) = started("");
        cluster.distance = MS * round_trip / 2;
        cluster.run(10 * S);
        assert_eq!(cluster.condition(holder, "voter-far").is_some(), is_too_far, "{round_trip} ms");
        cluster.power_off(holder);
        cluster.run(2 * S);
        assert!(is_too_far || cluster.holder().is_some(), "{round_trip} ms");
    }
}

#[test]
fn the_first_start_of_a_cluster_is_no_outage() {
    let (cluster, holder) = started("");
    assert_eq!(cause_and_gap(&cluster, holder), (Cause::Free, None));
}

#[test]
fn every_host_says_how_vipd_is_started_where_it_was_stopped() {
    let (mut cluster, holder) = started("");
    let (stopped, other) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.step(stopped, Event::Stop);
    cluster.run(3 * S);
    for host in [holder, other] {
        let text = cluster.condition(host, "voter-silent").unwrap();
        assert!(text.contains("`systemctl start vipd`") && text.contains("journalctl"), "{text}");
    }
}
