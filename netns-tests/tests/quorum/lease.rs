//! Groups with a lease, on real kernels: never more than one host serves, whatever fails.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use netns_tests::cluster::{events, printed};
use netns_tests::config::Node;
use netns_tests::peer::vipd::Vipd;
use netns_tests::service_monitor::Report;
use netns_tests::three_nodes::{GROUP, KEY, Kind, PATIENT_LEASE, PORT, ThreeNodes, VIP};
use netns_tests::{
    ArpProbe, Capture, Error, Injector, Random, Result, ServiceMonitor, Stamp, assert_fast, guide,
    pause, run, udp_frame, wait_until,
};

use crate::common::{MS, SECOND, conditions, counter, wait_condition};

/// Interval of the service monitor.
const EVERY: Duration = MS;

/// Starts three nodes. Returns them, the number of the holder, and a service monitor.
fn started(label: &str, kind: Kind) -> Result<(ThreeNodes, usize, ServiceMonitor)> {
    let cluster = ThreeNodes::started(label, kind)?;
    let (holder, monitor) = start_monitor(&cluster)?;
    Ok((cluster, holder, monitor))
}

/// The same with another lease; `None` is the default.
fn started_with(
    label: &str,
    lease: Option<Duration>,
) -> Result<(ThreeNodes, usize, ServiceMonitor)> {
    let mut cluster = ThreeNodes::new(label, Kind::Lease)?.with_lease(lease);
    cluster.start_all(&cluster.config())?;
    cluster.wait_ready()?;
    let (holder, monitor) = start_monitor(&cluster)?;
    Ok((cluster, holder, monitor))
}

fn start_monitor(cluster: &ThreeNodes) -> Result<(usize, ServiceMonitor)> {
    let monitor = cluster.monitor(EVERY)?;
    let name = monitor.wait_single(SECOND / 2, 10 * SECOND)?;
    let holder = cluster.hosts.iter().position(|host| host.name() == name).expect("one of them");
    Ok((holder, monitor))
}

fn others(holder: usize) -> [usize; 2] {
    [(holder + 1) % 3, (holder + 2) % 3]
}

fn has(cluster: &ThreeNodes, n: usize) -> Result<bool> {
    cluster.hosts[n].has(IpAddr::V4(VIP))
}

/// Waits until a host other than number `old` serves alone, and asserts that two never served at
/// once.
fn assert_taken_over(
    what: &str,
    cluster: &ThreeNodes,
    monitor: &ServiceMonitor,
    old: usize,
    from: Stamp,
) -> Result<usize> {
    let new = cluster.wait_holder_but(Some(old), 5 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_eq!(name, cluster.hosts[new].name());
    let report = monitor.report(from);
    println!("{what}: outage {:.1?}", report.longest_outage());
    assert_one_at_a_time(&report);
    Ok(new)
}

fn assert_one_at_a_time(report: &Report) {
    assert!(report.asked() > 100, "the client asked: {}", report.asked());
    assert_eq!(report.overlaps(), []);
}

/// Asserts that host number `holder` answered every request since `from`.
fn assert_undisturbed(
    what: &str,
    cluster: &ThreeNodes,
    monitor: &ServiceMonitor,
    holder: usize,
    from: Stamp,
) {
    monitor.assert_undisturbed(what, cluster.hosts[holder].name(), from);
}

fn epoch(cluster: &mut ThreeNodes, n: usize) -> Result<u64> {
    let status = cluster.vipd(n).status()?;
    let epoch = status["groups"][0]["lease"]["epoch"].as_u64();
    epoch.ok_or_else(|| Error::Answer { what: "the epoch".into(), text: status.to_string() })
}

/// The epoch once all hosts vote for the holder. Before that, the holder may still raise it above that
/// of a candidate that lost.
fn settled_epoch(cluster: &mut ThreeNodes, holder: usize) -> Result<u64> {
    wait_until("three votes for the holder", 10 * SECOND, || {
        let group = cluster.vipd(holder).group(GROUP)?;
        Ok(group["lease"]["granted-by"].as_array().is_some_and(|voters| voters.len() == 3))
    })?;
    epoch(cluster, holder)
}

/// Starts the daemons with the usual configuration, changed by `edit`.
fn start_with(cluster: &mut ThreeNodes, edit: impl Fn(usize, String) -> String) -> Result {
    (0..3).try_for_each(|n| {
        let config = edit(n, cluster.config());
        cluster.start_with(n, &config)
    })
}

// ---- a holder that dies ----

#[test]
fn a_holder_without_power_is_replaced_and_returns_as_backup() -> Result {
    let (mut cluster, holder, monitor) = started("power", Kind::Lease)?;
    let from = Stamp::now();
    cluster.power_loss(holder)?;
    let new = assert_taken_over("power loss", &cluster, &monitor, holder, from)?;
    assert_eq!(cluster.holders()?, [new]);
    cluster.power_on(holder)?;
    cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
    pause(SECOND);
    assert_eq!(cluster.holders()?, [new], "no host preempts the holder");
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

/// The simulator holds the exact time. This shows that the real daemon adds little to it.
#[test]
fn the_default_lease_replaces_each_dead_holder() -> Result {
    let (mut cluster, mut holder, monitor) = started_with("failover", None)?;
    let mut outages = Vec::new();
    for _ in 0..5 {
        let from = Stamp::now();
        cluster.power_loss(holder)?;
        assert_taken_over("power loss", &cluster, &monitor, holder, from)?;
        outages.push(monitor.report(from).longest_outage());
        cluster.power_on(holder)?;
        cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
        holder = cluster.wait_ready()?;
    }
    outages.sort_unstable();
    assert_fast!(outages[2] < 270 * MS, "{outages:?}");
    Ok(())
}

#[test]
fn a_host_stops_serving_when_vipd_is_killed() -> Result {
    let (mut cluster, holder, monitor) = started("kill-9", Kind::Lease)?;
    let from = Stamp::now();
    cluster.kill(holder);
    let new = assert_taken_over("kill -9", &cluster, &monitor, holder, from)?;
    assert!(
        has(&cluster, holder)?,
        "the address is still there: only the kernel keeps it from serving"
    );
    pause(SECOND);
    let quiet = monitor.report(Stamp::now().before(SECOND));
    assert_eq!(quiet.hosts(), [cluster.hosts[new].name().to_owned()].into());
    cluster.start(holder)?;
    wait_until("the old address removed", 5 * SECOND, || Ok(!has(&cluster, holder)?))?;
    cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
    assert_eq!(cluster.holders()?, [new]);
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn a_killed_vipd_that_is_started_within_its_lease_interrupts_nothing() -> Result {
    let (mut cluster, holder, monitor) = started_with("restart", Some(PATIENT_LEASE))?;
    let before = settled_epoch(&mut cluster, holder)?;
    let from = Stamp::now();
    for round in 0..3_u32 {
        cluster.kill(holder);
        pause(round * 40 * MS);
        cluster.start(holder)?;
        cluster.vipd(holder).wait_role(GROUP, "active", 5 * SECOND)?;
        // Longer than the rest of the old lease.
        pause(PATIENT_LEASE);
    }
    assert_undisturbed("kill -9 and start, three times", &cluster, &monitor, holder, from);
    assert_eq!(epoch(&mut cluster, holder)?, before, "it is the same epoch");
    assert_eq!(cluster.holders()?, [holder]);
    Ok(())
}

#[test]
fn kills_and_starts_with_the_default_lease_never_make_two_hosts_serve() -> Result {
    let (mut cluster, mut holder, monitor) = started_with("restart-usual", None)?;
    let from = Stamp::now();
    let mut kept = 0;
    // Whether a start fits into what is left of the lease depends on the moment of the kill.
    for _ in 0..20 {
        let before = epoch(&mut cluster, holder)?;
        let at = Stamp::now();
        cluster.kill(holder);
        cluster.start(holder)?;
        pause(SECOND);
        let report = monitor.report(at);
        let lost = report.lost_before(Stamp::now().before(100 * MS));
        let now = cluster.wait_holder(5 * SECOND)?;
        let own = now == holder && epoch(&mut cluster, holder)? == before;
        println!("kill -9 and start: {lost} of {} lost, same epoch: {own}", report.asked());
        kept += usize::from(own && lost == 0);
        holder = now;
    }
    assert_one_at_a_time(&monitor.report(from));
    assert_fast!(kept >= 15, "only {kept} of 20 starts took less than what was left of the lease");
    Ok(())
}

// ---- a node that hangs ----

#[test]
fn a_paused_holder_comes_back_as_backup() -> Result {
    let (mut cluster, holder, monitor) = started("pause", Kind::Lease)?;
    let from = Stamp::now();
    cluster.process(holder).freeze()?;
    let new = assert_taken_over("SIGSTOP", &cluster, &monitor, holder, from)?;
    pause(SECOND);
    cluster.process(holder).thaw()?;
    cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
    pause(SECOND);
    assert_eq!(cluster.holders()?, [new]);
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn a_paused_backup_interrupts_nothing() -> Result {
    let (cluster, holder, monitor) = started("pause-backup", Kind::Lease)?;
    let from = Stamp::now();
    let [backup, _] = others(holder);
    for time in [SECOND, 300 * MS, 200 * MS] {
        cluster.process(backup).freeze()?;
        pause(time);
        cluster.process(backup).thaw()?;
        pause(500 * MS);
    }
    assert_undisturbed("SIGSTOP of a backup", &cluster, &monitor, holder, from);
    Ok(())
}

// ---- a network that is cut ----

#[test]
fn a_holder_without_a_majority_stops_and_both_sides_report_why() -> Result {
    let (mut cluster, holder, monitor) = started("partition", Kind::Lease)?;
    let from = Stamp::now();
    let silent = cluster.hosts[holder].name().to_owned();
    for n in others(holder) {
        cluster.hosts[holder].cut_between(&cluster.hosts[n])?;
    }
    let new = assert_taken_over("partition", &cluster, &monitor, holder, from)?;
    wait_condition(cluster.vipd(holder), "no-majority", 2 * SECOND)?;
    wait_until("the minority without the address", 2 * SECOND, || Ok(!has(&cluster, holder)?))?;
    assert!(conditions(cluster.vipd(holder))?.iter().any(|c| c == "voter-silent"));
    wait_condition(cluster.vipd(new), "voter-silent", 2 * SECOND)?;
    assert!(!conditions(cluster.vipd(new))?.iter().any(|c| c == "no-majority"));

    // The majority serves with one host less. The minority cannot tell which host serves.
    let minority = cluster.vipd(holder).ctl(&["status"])?;
    let majority = cluster.vipd(new).ctl(&["status"])?;
    println!("--- the minority\n{}\n--- the majority\n{}", printed(&minority), printed(&majority));
    assert_eq!((minority.status.code(), majority.status.code()), (Some(2), Some(1)));
    let status = cluster.vipd(new).status()?;
    let all = status["conditions"].as_array().cloned().unwrap_or_default();
    assert!(all.iter().any(|c| c["name"] == "voter-silent" && c["about"] == silent), "{all:?}");
    let lease = &status["groups"][0]["lease"];
    assert_eq!(lease["holder"], cluster.hosts[new].name(), "{lease:#}");
    assert_eq!(lease["granted-by"].as_array().map(Vec::len), Some(2), "{lease:#}");

    // The conditions begin with the last message of the other two, not with the start of the
    // daemon.
    let status = cluster.vipd(holder).status()?;
    let all = status["conditions"].as_array().cloned().unwrap_or_default();
    let since = |name| all.iter().filter(move |c| c["name"] == name).map(|c| c["since"].as_u64());
    let last_message = since("voter-silent").max().flatten();
    assert!(last_message > status["started"].as_u64(), "{status:#}");
    assert_eq!(since("no-majority").next().flatten(), last_message, "{status:#}");

    cluster.lab.heal()?;
    cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
    // If the cut was short, a note names the lease that would have ridden it out. On a busy machine,
    // another one may tell of a stall.
    let is_note = |name: &String| name == "hiccup" || name == "stalled";
    wait_until("no other condition", 5 * SECOND, || {
        Ok(conditions(cluster.vipd(holder))?.iter().all(is_note))
    })?;
    assert_eq!(cluster.holders()?, [new]);
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn a_holder_that_cannot_send_or_cannot_receive_is_replaced() -> Result {
    for (what, outward) in [("no-receive", false), ("no-send", true)] {
        let (mut cluster, holder, monitor) = started(what, Kind::Lease)?;
        let from = Stamp::now();
        for n in others(holder) {
            let (holder, other) = (&cluster.hosts[holder], &cluster.hosts[n]);
            if outward {
                holder.cut_to(other)?
            } else {
                other.cut_to(holder)?
            };
        }
        let new = assert_taken_over(what, &cluster, &monitor, holder, from)?;
        cluster.lab.heal()?;
        cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
        pause(SECOND);
        assert_eq!(cluster.holders()?, [new]);
        assert_one_at_a_time(&monitor.report(from));
    }
    Ok(())
}

#[test]
fn the_last_host_still_serves_when_vipd_is_stopped_on_the_others() -> Result {
    let (mut cluster, holder, monitor) = started("last", Kind::Lease)?;
    let from = Stamp::now();
    for other in others(holder) {
        cluster.vipd(other).process.term()?;
        cluster.vipd(other).process.wait(10 * SECOND)?;
        pause(SECOND);
        assert_undisturbed("vipd is stopped on another host", &cluster, &monitor, holder, from);
    }
    wait_condition(cluster.vipd(holder), "decides-alone", SECOND)?;
    for other in others(holder) {
        cluster.start(other)?;
        cluster.vipd(other).wait_role(GROUP, "backup", 10 * SECOND)?;
    }
    for n in 0..3 {
        wait_until("the end of the change of voters", 10 * SECOND, || {
            Ok(cluster.vipd(n).status()?["voting"]["majorities"].as_array().map(Vec::len)
                == Some(1))
        })?;
    }
    cluster.wait_ready()?;
    pause(SECOND);
    assert_undisturbed("it runs there again", &cluster, &monitor, holder, from);
    // All three vote again: any of them may be lost.
    cluster.power_loss(holder)?;
    cluster.wait_holder_but(Some(holder), 10 * SECOND)?;
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn a_dead_host_is_replaced_by_a_new_one_without_an_outage() -> Result {
    let (mut cluster, holder, monitor) = started("replaced", Kind::Lease)?;
    let [dead, other] = others(holder);
    cluster.power_loss(dead)?;
    let new = cluster.lab.host("hap4", &["192.168.34.135/24"])?;
    let mut config = cluster.builder();
    config.nodes[dead] = Node::numbered(3);
    let file = config.text();
    let fresh = Vipd::start(&new, &file)?;
    let from = Stamp::now();
    for host in [holder, other] {
        cluster.hosts[host].write("vipd/vipd.toml", &file)?;
        cluster.ctl(host, &["reload"])?;
    }
    wait_until("the vote of the new host", 10 * SECOND, || {
        let voting = &fresh.status().unwrap_or_default()["voting"];
        let majorities = voting["majorities"].as_array().into_iter().flatten();
        let present = majorities.map(|one| one["present"].as_array().map(Vec::len));
        Ok(present.eq([Some(3)]))
    })?;
    assert_undisturbed("a host is replaced", &cluster, &monitor, holder, from);
    // The new host can replace the holder, too.
    cluster.power_loss(other)?;
    pause(SECOND);
    assert_undisturbed("the old one is lost", &cluster, &monitor, holder, from);
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn two_of_three_nodes_serve_without_interruption_when_the_third_is_lost() -> Result {
    let (mut cluster, holder, monitor) = started("third", Kind::Lease)?;
    let from = Stamp::now();
    let [third, other] = others(holder);
    cluster.hosts[third].cut()?;
    wait_condition(cluster.vipd(holder), "voter-silent", 2 * SECOND)?;
    pause(SECOND);
    assert_undisturbed("the third is cut", &cluster, &monitor, holder, from);
    cluster.hosts[third].heal()?;
    pause(SECOND);
    assert_undisturbed("the third is heard again", &cluster, &monitor, holder, from);
    // When the other two are also cut off, no host has a majority.
    cluster.hosts[third].cut()?;
    cluster.hosts[other].cut()?;
    wait_until("no host with the address", 3 * SECOND, || Ok(cluster.holders()?.is_empty()))?;
    let alone = Stamp::now();
    pause(SECOND);
    assert_eq!(monitor.report(alone).replies(), []);
    cluster.lab.heal()?;
    monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn one_of_two_network_paths_is_enough() -> Result {
    let (mut cluster, holder, monitor) = started("paths", Kind::TwoPaths)?;
    let from = Stamp::now();
    cluster.hosts[holder].ip("link set eth1 down\n")?;
    pause(2 * SECOND);
    assert_undisturbed("the second path is down", &cluster, &monitor, holder, from);
    cluster.hosts[holder].ip("link set eth1 up\n")?;
    pause(SECOND);
    let filter = format!(
        "add table inet lab; add chain inet lab in {{ type filter hook input priority 0; }}; \
         add rule inet lab in iifname eth0 udp dport {PORT} drop"
    );
    let filtered = cluster.hosts[holder].run(&["nft", &filter])?;
    assert!(filtered.status.success(), "{filtered:?}");
    pause(2 * SECOND);
    assert_undisturbed("the first path is deaf", &cluster, &monitor, holder, from);
    // Without both paths, the holder loses its lease.
    cluster.hosts[holder].ip("link set eth1 down\n")?;
    assert_taken_over("no path", &cluster, &monitor, holder, from)?;
    wait_condition(cluster.vipd(holder), "no-majority", 2 * SECOND)?;
    Ok(())
}

// ---- different configurations ----

/// The usual configuration, with one more address in the group.
fn with_another_address(file: &str, last: usize) -> String {
    file.replace(&format!("\"{VIP}/24\""), &format!("\"{VIP}/24\", \"192.168.34.{last}/24\""))
}

#[test]
fn hosts_with_different_configurations_serve_the_common_addresses() -> Result {
    let mut cluster = ThreeNodes::new("differ", Kind::Lease)?;
    start_with(&mut cluster, |n, file| with_another_address(&file, 90 + n))?;
    let (holder, monitor) = start_monitor(&cluster)?;
    let from = Stamp::now();
    for n in 0..3 {
        wait_condition(cluster.vipd(n), "configuration-differs", 5 * SECOND)?;
        let text = printed(&cluster.vipd(n).ctl(&["status"])?);
        for other in others(n) {
            assert!(text.contains(cluster.hosts[other].name()), "{text}");
        }
    }
    pause(2 * SECOND);
    assert_undisturbed("three files", &cluster, &monitor, holder, from);
    cluster.kill(holder);
    assert_taken_over("three files, kill -9", &cluster, &monitor, holder, from)?;
    Ok(())
}

/// Clients of the old address notice nothing, and the new one is served.
#[test]
fn an_address_can_be_added_while_a_host_is_dead() -> Result {
    let (mut cluster, holder, monitor) = started_with("added", Some(PATIENT_LEASE))?;
    let [dead, other] = others(holder);
    cluster.power_loss(dead)?;
    pause(SECOND);
    let from = Stamp::now();
    let new = with_another_address(&cluster.config(), 95);
    cluster.kill(other);
    cluster.start_with(other, &new)?;
    wait_condition(cluster.vipd(holder), "configuration-differs", 5 * SECOND)?;
    pause(PATIENT_LEASE);
    cluster.hosts[holder].write("vipd/vipd.toml", &new)?;
    let reload = cluster.vipd(holder).ctl(&["reload"])?;
    assert!(reload.status.success(), "{reload:?}");
    let added = IpAddr::from([192, 168, 34, 95]);
    wait_until("the new address", 5 * SECOND, || cluster.hosts[holder].has(added))?;
    pause(PATIENT_LEASE);
    assert_undisturbed("an address is added, a host is dead", &cluster, &monitor, holder, from);
    Ok(())
}

#[test]
fn a_changed_configuration_can_be_rolled_out_by_restarts() -> Result {
    let (mut cluster, holder, monitor) = started_with("rolling", Some(PATIENT_LEASE))?;
    let new = with_another_address(&cluster.config(), 95);
    let from = Stamp::now();
    let [one, two] = others(holder);
    for n in [one, holder, two] {
        cluster.kill(n);
        cluster.start_with(n, &new)?;
        cluster.vipd(n).wait_role(
            GROUP,
            if n == holder { "active" } else { "backup" },
            5 * SECOND,
        )?;
        pause(PATIENT_LEASE);
    }
    let added = IpAddr::from([192, 168, 34, 95]);
    wait_until("the new address", 5 * SECOND, || cluster.hosts[holder].has(added))?;
    assert_undisturbed("a changed file, restart by restart", &cluster, &monitor, holder, from);
    Ok(())
}

#[test]
fn a_node_with_another_key_is_reported_on_every_host() -> Result {
    let (mut cluster, holder, monitor) = started("key", Kind::Lease)?;
    let [stranger, other] = others(holder);
    let from = Stamp::now();
    let secret = cluster.lab.dir().join("another");
    std::fs::write(&secret, KEY.replace("00", "ff"))
        .and_then(|()| std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)))
        .expect("a file");
    let theirs = cluster.lab.dir().join("secret").display().to_string();
    let config = cluster.config().replace(&theirs, &secret.display().to_string());
    cluster.kill(stranger);
    cluster.start_with(stranger, &config)?;
    for n in [holder, other, stranger] {
        wait_condition(cluster.vipd(n), "voter-refused", 3 * SECOND)?;
        let text = printed(&cluster.vipd(n).ctl(&["status"])?);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let follows = if n == stranger { "cannot serve" } else { "cannot take over" };
        assert!(text.contains("another key") && text.contains(follows), "{text}");
        assert!(!text.contains("does not answer") && !text.contains("network"), "{text}");
    }
    assert_eq!(cluster.holders()?, [holder], "the other two still serve");

    // With the right key it is one of them again.
    cluster.kill(stranger);
    cluster.start(stranger)?;
    wait_until("no host is refused", 15 * SECOND, || {
        let mut refused = false;
        for n in 0..3 {
            refused |= conditions(cluster.vipd(n))?.iter().any(|c| c == "voter-refused");
        }
        Ok(!refused)
    })?;
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

// ---- forged datagrams ----

#[test]
fn forged_datagrams_between_voters_are_counted_and_change_nothing() -> Result {
    let (mut cluster, holder, monitor) = started("forged", Kind::Lease)?;
    let [backup, _] = others(holder);
    let voters = |frame: &netns_tests::Frame| frame.bytes.get(36..38) == Some(&PORT.to_be_bytes());
    let heard = Capture::start(&cluster.hosts[holder], "eth0", voters)?;
    let enough = || Ok(heard.frames().iter().filter(|f| !f.outgoing).count() > 100);
    wait_until("datagrams between voters", 20 * SECOND, enough)?;
    let real: Vec<Vec<u8>> = heard
        .frames()
        .into_iter()
        .filter(|f| !f.outgoing)
        .map(|f| f.bytes[42..].to_vec())
        .collect();
    let before = settled_epoch(&mut cluster, holder)?;
    let had = cluster.vipd(holder).status()?;
    let from = Stamp::now();

    let injector = Injector::open(&cluster.client, "eth0")?;
    let seed = Stamp::now().nanos();
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let to = cluster.hosts[holder].hardware()?;
    let number = |n: usize| u8::try_from(132 + n).unwrap_or_default();
    let target = ([192, 168, 34, number(holder)].into(), PORT);
    let peer = ([192, 168, 34, number(backup)].into(), PORT);
    let stranger = ([192, 168, 34, 77].into(), PORT);
    let sent = injector.flood(2000, 4 * SECOND, || {
        let known = &real[random.below(real.len())];
        let (source, payload) = match random.below(5) {
            0 => (stranger, known.clone()),
            1 => (peer, known.clone()),
            2 => (peer, {
                let length = random.below(1400);
                random.bytes(length)
            }),
            _ => (peer, random.mutate(&[&[0; 14], &known[..]].concat())[14..].to_vec()),
        };
        udp_frame(to, source, target, &payload)
    })?;
    pause(300 * MS);
    assert_undisturbed("forged datagrams", &cluster, &monitor, holder, from);
    assert_eq!(epoch(&mut cluster, holder)?, before);
    let now = cluster.vipd(holder).status()?;
    let rise = |name: &str| counter(&now, name) - counter(&had, name);
    let names = [
        "voters-stranger",
        "voters-not-ours",
        "voters-bad-tag",
        "voters-duplicate",
        "voters-replay",
    ];
    for name in names {
        println!("{name}: {}", rise(name));
    }
    println!("{sent} sent; {}", now["dropped"]);
    for name in ["voters-stranger", "voters-not-ours", "voters-bad-tag"] {
        assert!(rise(name) > 0, "{name}: {}", now["dropped"]);
    }
    assert!(rise("voters-duplicate") + rise("voters-replay") > 0, "{}", now["dropped"]);
    let reported = events(cluster.vipd(holder))?;
    assert_eq!(reported.iter().filter(|e| e.kind == "active").count(), 1, "{reported:?}");
    assert_eq!(conditions(cluster.vipd(holder))?, [] as [String; 0]);
    Ok(())
}

// ---- other programs that change the interface ----

#[test]
fn a_new_interface_does_not_answer_while_vipd_is_dead() -> Result {
    let (mut cluster, holder, monitor) = started("new-nic", Kind::Lease)?;
    let from = Stamp::now();
    cluster.kill(holder);
    assert_taken_over("kill -9", &cluster, &monitor, holder, from)?;
    let host = &cluster.hosts[holder];
    assert!(has(&cluster, holder)?);
    host.plug("eth7", "br0", &[])?;
    let mac = host.mac().replace(':', "");
    let new = format!("{}01{}", &mac[..8], &mac[10..]);
    let own = match host.addresses()?.into_iter().find(|ip| *ip != IpAddr::V4(VIP)) {
        Some(IpAddr::V4(own)) => own,
        other => panic!("{other:?}"),
    };
    // It does answer for the host's own address: an address belongs to the host, not to an
    // interface.
    let control = ArpProbe::start(&cluster.client, own, 20 * MS)?;
    let asked = ArpProbe::start(&cluster.client, VIP, 20 * MS)?;
    wait_until("the new interface answers for the host's own address", 5 * SECOND, || {
        Ok(control.rounds().iter().any(|round| round.macs.contains(&new)))
    })?;
    pause(SECOND);
    let rounds = asked.rounds();
    let reported = format!("{:?}", rounds.iter().map(|r| &r.macs).collect::<Vec<_>>());
    assert!(rounds.iter().any(|r| r.macs.len() == 1), "{reported}");
    assert!(rounds.iter().all(|r| !r.macs.contains(&new) && !r.macs.contains(&mac)), "{reported}");
    assert_one_at_a_time(&monitor.report(from));
    Ok(())
}

#[test]
fn adding_and_deleting_queueing_disciplines_changes_nothing() -> Result {
    let (mut cluster, holder, monitor) = started("clsact", Kind::Lease)?;
    let before = settled_epoch(&mut cluster, holder)?;
    let from = Stamp::now();
    let change_disciplines = |cluster: &ThreeNodes, n: usize| -> Result {
        for what in ["add", "del", "add", "del"] {
            let done = cluster.hosts[n].run(&["tc", "qdisc", what, "dev", "eth0", "clsact"])?;
            assert!(done.status.success() || what == "add", "{what}: {done:?}");
            pause(100 * MS);
        }
        Ok(())
    };
    for n in 0..3 {
        change_disciplines(&cluster, n)?;
    }
    // The kernel itself sends nothing for some milliseconds while it changes the queues of an
    // interface, so some answers are lost.
    let report = monitor.report(from);
    println!("clsact while open: outage {:.1?}", report.longest_outage());
    assert_one_at_a_time(&report);
    assert_eq!(report.hosts(), [cluster.hosts[holder].name().to_owned()].into());
    assert!(report.availability() > 0.5, "{:?}", report.outages(Duration::ZERO));
    assert_eq!(epoch(&mut cluster, holder)?, before, "it is the same epoch");
    cluster.kill(holder);
    let new = assert_taken_over("kill -9", &cluster, &monitor, holder, from)?;
    let shut = Stamp::now();
    change_disciplines(&cluster, holder)?;
    pause(500 * MS);
    assert_undisturbed("clsact while shut", &cluster, &monitor, new, shut);
    Ok(())
}

// ---- other programs on the hosts ----

#[test]
fn saving_flushing_and_loading_the_firewall_rules_interrupts_nothing() -> Result {
    let (cluster, holder, monitor) = started("nft", Kind::Lease)?;
    let from = Stamp::now();
    for host in &cluster.hosts {
        host.flush_firewall()?;
        host.load_firewall()?;
    }
    // vipd checks its packet filter every second.
    pause(2 * SECOND);
    assert_undisturbed("the rules are loaded", &cluster, &monitor, holder, from);
    Ok(())
}

#[test]
fn a_restart_of_the_network_on_each_host_costs_a_takeover_and_no_own_address() -> Result {
    let (mut cluster, holder, monitor) = started("ifup", Kind::Lease)?;
    let from = Stamp::now();
    for n in [holder].into_iter().chain(others(holder)) {
        let (host, own) = (cluster.hosts[n].clone(), format!("192.168.34.13{}", n + 2));
        host.sysctl("net/ipv4/conf/eth0/promote_secondaries", "0")?;
        // As `ifdown` and `ifup` do it.
        host.ip("addr flush dev eth0\nlink set eth0 down\n")?;
        host.ip(&format!("addr add {own}/24 dev eth0\nlink set eth0 up\n"))?;
        monitor.wait_single(SECOND, 5 * SECOND)?;
        wait_until("the host takes part again", 5 * SECOND, || {
            Ok(matches!(&*cluster.vipd(n).role(GROUP)?, "backup" | "active"))
        })?;
        assert!(host.has(own.parse().expect("an address"))?);
    }
    let report = monitor.report(from);
    println!("network restarted: outage {:.1?}", report.longest_outage());
    assert_one_at_a_time(&report);
    Ok(())
}

#[test]
fn the_documented_firewall_rules_open_the_port_of_the_voters_only_to_them() -> Result {
    let mut cluster = ThreeNodes::new("rules", Kind::Lease)?;
    let examples = guide::blocks(&guide::document("docs/guides/install.md"), "## Firewall");
    let table = format!(
        "table inet filter {{\nchain input {{\ntype filter hook input priority 0; policy drop\n\
         ct state established accept\n{}\n}}\n}}\n",
        examples[0].1
    );
    for host in &cluster.hosts {
        host.write("nftables.conf", &table)?;
        host.load_firewall()?;
    }
    cluster.start_all(&cluster.config())?;
    cluster.wait_holder(10 * SECOND)?;
    let connect = format!("exec 3<>/dev/tcp/192.168.34.132/{PORT}");
    let connect = ["timeout", "1", "bash", "-c", &connect];
    wait_until("a connection of a voter", 5 * SECOND, || {
        Ok(cluster.hosts[1].run(&connect)?.status.success())
    })?;
    let send = format!("echo x >/dev/udp/192.168.34.132/{PORT}");
    cluster.hosts[0].run(&["nft", "add rule inet filter input ip saddr 192.168.34.200 counter"])?;
    cluster.client.run(&["bash", "-c", &send])?;
    let dropped = cluster.hosts[0].run(&["nft", "list chain inet filter input"])?;
    assert!(String::from_utf8_lossy(&dropped.stdout).contains("packets 1 "), "{dropped:?}");
    assert!(!cluster.client.run(&connect)?.status.success());
    Ok(())
}

#[test]
fn a_holder_that_can_open_no_file_serves_on() -> Result {
    let (cluster, holder, monitor) = started("nofile", Kind::Lease)?;
    let from = Stamp::now();
    let pid = cluster.process(holder).pid().to_string();
    run::stdout(&["prlimit", "--pid", &pid, "--nofile=8:"])?;
    // vipd checks its gate every second.
    pause(3 * SECOND);
    assert_undisturbed("no free descriptor", &cluster, &monitor, holder, from);
    Ok(())
}
