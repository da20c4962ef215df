//! Faults around the proxy, with keepalived and with vipd: the disk of its host, the database
//! behind it, and the manager itself. `netns-tests/tests/checks/blind-spots.md` has the table.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::freezer::StuckDisk;
use netns_tests::load_balancers::{
    DATABASE, DatabaseSetup, LoadBalancers, PORT, assert_contains, explain,
};
use netns_tests::peer::haproxy;
use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Error, Host, Lab, Proc, Result, Stamp, Watch, assert_fast, pause, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// Much longer than keepalived needs to notice a failed script.
const WATCHED: Duration = Duration::from_secs(6);

/// The interval and the timeout of a check, and the failures that it needs.
const INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_millis(500);
const FALL: u32 = 2;

/// The database itself answers.
fn database(_: &Host) -> String {
    format!(
        "[[check]]\nname = \"database\"\npostgresql = \"{DATABASE}:5432\"\n\
         interval = \"{INTERVAL:?}\"\ntimeout = \"{TIMEOUT:?}\"\nfall = {FALL}\n"
    )
}

/// HAProxy runs, but cannot reach the database.
#[test]
fn a_load_balancer_without_a_database_keeps_the_address_with_keepalived() -> Result {
    let mut balancers =
        LoadBalancers::new("cut-keepalived", Kind::Keepalived, DatabaseSetup::Direct)?;
    let holder = balancers.start_keepalived()?;
    assert!(balancers.serves()?);
    let address_changes = balancers.address_changes();
    balancers.cluster.hosts[holder].cut_between(&balancers.db)?;
    pause(WATCHED);
    assert_eq!(
        (balancers.address_changes(), balancers.cluster.holders()?),
        (address_changes, vec![holder])
    );
    assert!(!balancers.serves()?, "no client is served");
    println!("keepalived: {WATCHED:?} without a database: not moved, no client served");
    Ok(())
}

/// The same with a check of the database: the address moves when the check has failed.
#[test]
fn the_address_leaves_a_load_balancer_without_a_database_when_its_check_fails() -> Result {
    let mut balancers = LoadBalancers::new("cut", Kind::Lease, DatabaseSetup::Direct)?;
    let mut holder = balancers.start(database)?;
    // With the jitter of the checks.
    let pauses = INTERVAL + INTERVAL / 5 * (FALL - 1);
    let fall = pauses * 113 / 100 + TIMEOUT * FALL;
    for turn in 1..=3 {
        pause(turn * INTERVAL / 4);
        let at = Stamp::now();
        balancers.cluster.hosts[holder].cut_between(&balancers.db)?;
        let (new, took) = balancers.wait_moved(holder, at, 5 * SECOND)?;
        let failed = event_time(&mut balancers.cluster, holder, "unfit")?;
        let moved = address_time(&balancers.cluster, new, at)?;
        println!(
            "moved {took:.2?} after the cut, of a fall time of {fall:?}; {:.1?} after the check failed",
            moved.since(failed)
        );
        assert!(moved > failed, "the failed check moved it");
        assert_contains(
            &balancers.explain(holder)?,
            &["cannot serve well", "check database fails", DATABASE],
        );
        assert!(balancers.serves()?);
        balancers.cluster.hosts[holder].heal()?;
        balancers.wait_verdict(holder, true)?;
        pause(SECOND);
        holder = new;
    }
    Ok(())
}

/// When host number `n` last reported an event of `kind`.
fn event_time(cluster: &mut ThreeNodes, n: usize, kind: &str) -> Result<Stamp> {
    let printed = cluster.ctl(n, &["events", "--json", "--limit", "4096"])?;
    let events = printed.lines().filter_map(|l| serde_json::from_str::<serde_json::Value>(l).ok());
    let of_kind = events.rev().find(|e| e["kind"] == kind);
    let missing = || Error::Answer { what: format!("an event {kind}"), text: printed.clone() };
    let at = of_kind.and_then(|e| e["boot-ns"].as_u64()).ok_or_else(missing)?;
    Ok(Stamp::of_boot_clock(at))
}

/// When host number `n` got the address after `from`.
fn address_time(cluster: &ThreeNodes, n: usize, from: Stamp) -> Result<Stamp> {
    let name = cluster.hosts[n].name();
    let event = cluster.watch.wait_event(VIP.into(), true, from, SECOND)?;
    assert_eq!(event.host, name);
    Ok(event.at)
}

/// HAProxy lets a client log in to the database.
fn handshake(_: &Host) -> String {
    format!(
        "[[check]]\nname = \"writes\"\npostgresql = \"127.0.0.1:{PORT}\"\n\
         interval = \"500ms\"\ntimeout = \"1s\"\n"
    )
}

/// HAProxy asks Patroni, which works; the pooler in front of the database is dead.
#[test]
fn haproxy_and_keepalived_do_not_notice_a_dead_pooler() -> Result {
    let mut balancers =
        LoadBalancers::new("pooler-keepalived", Kind::Keepalived, DatabaseSetup::Pooled)?;
    let holder = balancers.start_keepalived()?;
    wait_until("a client that is served", 20 * SECOND, || balancers.serves())?;
    let address_changes = balancers.address_changes();
    balancers.database[1].kill_tree()?;
    pause(WATCHED);
    assert_eq!(
        (balancers.address_changes(), balancers.cluster.holders()?),
        (address_changes, vec![holder])
    );
    assert!(!balancers.serves()?, "no client is served");
    let socket = haproxy::socket(&balancers.cluster.hosts[holder]);
    let state = stat(&socket).map_err(Error::io("ask HAProxy"))?;
    println!("keepalived: {WATCHED:?} after the pooler died: not moved, HAProxy reports {state}");
    assert_eq!(state, "UP");
    Ok(())
}

/// The state of HAProxy's only server.
fn stat(socket: &Path) -> std::io::Result<String> {
    use std::io::{Read as _, Write as _};
    let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
    stream.write_all(b"show stat production 4 -1\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let line = text.lines().find(|line| line.starts_with("production,pg,")).unwrap_or_default();
    Ok(line.split(',').nth(17).unwrap_or_default().to_owned())
}

/// The same with a check that logs in as a client: every host reports the failure, and the address
/// stays because no host is better.
#[test]
fn a_dead_pooler_is_reported_on_every_host_and_the_address_stays() -> Result {
    let mut balancers = LoadBalancers::new("pooler", Kind::Lease, DatabaseSetup::Pooled)?;
    let holder = balancers.start(handshake)?;
    let address_changes = balancers.address_changes();
    let at = Stamp::now();
    balancers.database[1].kill_tree()?;
    (0..3).try_for_each(|n| balancers.wait_verdict(n, false))?;
    println!("reported on every host {:.1?} after the pooler died", Stamp::now().since(at));
    pause(2 * SECOND);
    assert_eq!(
        (balancers.address_changes(), balancers.cluster.holders()?),
        (address_changes, vec![holder])
    );
    // HAProxy tries the pooler for longer than the check waits.
    let words = "127.0.0.1:5000: it accepted the connection and does not answer";
    for n in 0..3 {
        assert_contains(&balancers.explain(n)?, &["check writes fails", words]);
    }
    assert_contains(
        &balancers.explain(holder)?,
        &["holds it, though it cannot serve well: nobody better is known"],
    );
    Ok(())
}

/// A script that records its start in `runs`, and writes to `disk`.
fn writes_to(disk: &StuckDisk, dir: &Path) -> Result<PathBuf> {
    let script = dir.join("look");
    let text = format!(
        "#!/bin/sh\necho $$ >>{}\nexec touch {}/file\n",
        dir.join("runs").display(),
        disk.path().display()
    );
    let made = fs::write(&script, text)
        .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)));
    made.map_err(Error::io("write a script"))?;
    Ok(script)
}

/// The runs that have not ended, with their process states.
fn running(dir: &Path) -> Vec<(i32, char)> {
    let runs = fs::read_to_string(dir.join("runs")).unwrap_or_default();
    let state = |pid: i32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some((pid, stat.rsplit_once(") ")?.1.chars().next()?))
    };
    runs.lines().filter_map(|pid| state(pid.parse().ok()?)).filter(|(_, s)| *s != 'Z').collect()
}

/// A script waits for a disk that does not answer, where no signal reaches it. The check fails and
/// says so, and no second script starts. When the disk works again, the check passes.
#[test]
fn only_one_check_script_hangs_on_a_dead_disk_and_it_is_reported() -> Result {
    let mut cluster = ThreeNodes::new("stuck-disk", Kind::Lease)?;
    let dir = cluster.lab.dir().to_path_buf();
    let disk = StuckDisk::make(&dir)?;
    let script = writes_to(&disk, &dir)?;
    for n in 0..3 {
        // The other hosts run a script that works.
        let run = if n == 0 { script.display().to_string() } else { "/bin/true".to_owned() };
        let check = format!(
            "\n[[check]]\nname = \"disk\"\nrun = [\"{run}\"]\nuser = \"root\"\n\
             interval = \"200ms\"\ntimeout = \"1s\"\nfall = 1\n"
        );
        cluster.start_with(n, &format!("{}{check}", cluster.config()))?;
    }
    if cluster.wait_holder(10 * SECOND)? != 0 {
        cluster.ctl(0, &["move", GROUP, "hap1"])?;
        wait_until("the address on hap1", 5 * SECOND, || Ok(cluster.holders()? == [0]))?;
    }
    let passes = |cluster: &mut ThreeNodes| -> Result<bool> {
        Ok(cluster.vipd(0).status()?["groups"][0]["checks"][0]["verdict"] == true)
    };
    wait_until("a check that passes", 5 * SECOND, || passes(&mut cluster))?;
    pause(SECOND);

    let at = Stamp::now();
    disk.freeze()?;
    let new = cluster.wait_holder_but(Some(0), 5 * SECOND)?;
    println!("moved {:.2?} after the disk hung", Stamp::now().since(at));
    // Fifteen intervals.
    pause(3 * SECOND);
    let there = running(&dir);
    assert!(matches!(there[..], [(_, 'D')]), "one uninterruptible process: {there:?}");
    let printed = explain(&mut cluster, 0)?;
    assert_contains(
        &printed,
        &["check disk fails", "an earlier run goes on after SIGKILL", "cannot serve well"],
    );

    disk.thaw()?;
    wait_until("a check that passes", 5 * SECOND, || passes(&mut cluster))?;
    assert_eq!(cluster.holders()?, [new]);

    // A stop of vipd does not wait for the script.
    disk.freeze()?;
    let hangs = || Ok(running(&dir).iter().any(|(_, state)| *state == 'D'));
    wait_until("a script that hangs", 5 * SECOND, hangs)?;
    cluster.process(0).term()?;
    wait_until("the end of vipd", 5 * SECOND, || Ok(cluster.ended().iter().any(|(n, _)| *n == 0)))?;
    Ok(())
}

/// keepalived starts another script each second, and the address stays.
#[test]
fn scripts_that_hang_on_a_disk_pile_up_with_keepalived() -> Result {
    let mut balancers =
        LoadBalancers::new("stuck-keepalived", Kind::Keepalived, DatabaseSetup::Direct)?;
    let dir = balancers.cluster.lab.dir().to_path_buf();
    let disk = StuckDisk::make(&dir)?;
    let script = writes_to(&disk, &dir)?;
    let holder = balancers.start_keepalived()?;
    // keepalived runs what is at this path.
    let own = balancers.cluster.hosts[holder].dir().join("alive");
    fs::rename(&script, &own).map_err(Error::io("put a script in place"))?;
    pause(3 * SECOND);
    assert_eq!(balancers.cluster.holders()?, [holder]);
    disk.freeze()?;
    pause(WATCHED + 2 * SECOND);
    let there = running(&dir);
    println!(
        "keepalived: {:?} after the disk hung: not moved, {} scripts hang",
        WATCHED + 2 * SECOND,
        there.len()
    );
    assert!(there.len() > 2 && there.iter().all(|(_, state)| *state == 'D'), "{there:?}");
    assert_eq!(balancers.cluster.holders()?, [holder]);
    Ok(())
}

/// A holder that is killed, hangs or is cut off keeps the address, and another host takes it too.
/// The tests of the lease have the same faults.
#[test]
fn two_hosts_hold_the_address_when_keepalived_is_killed_hangs_or_is_cut_off() -> Result {
    let cluster = ThreeNodes::started("two-keepalived", Kind::Keepalived)?;
    let assert_two_holders = |cluster: &ThreeNodes, what: &str| -> Result {
        wait_until(what, 5 * SECOND, || Ok(cluster.holders()?.len() == 2))?;
        pause(2 * SECOND);
        assert_eq!(cluster.holders()?.len(), 2, "{what}, for longer than a moment");
        println!("keepalived {what}: two hosts hold the address");
        Ok(())
    };
    let holder = cluster.wait_holder(5 * SECOND)?;
    cluster.hosts[holder].cut()?;
    assert_two_holders(&cluster, "cut off")?;
    cluster.hosts[holder].heal()?;
    let holder = cluster.wait_holder(5 * SECOND)?;

    cluster.process(holder).freeze()?;
    assert_two_holders(&cluster, "hung")?;
    cluster.process(holder).thaw()?;
    let holder = cluster.wait_holder(5 * SECOND)?;

    cluster.process(holder).kill_tree()?;
    assert_two_holders(&cluster, "killed")
}

/// The kernel reports the death of a proxy. The next check would come only after the end of this test.
#[test]
fn a_killed_proxy_is_noticed_before_the_next_check() -> Result {
    let mut balancers = LoadBalancers::new("killed", Kind::Lease, DatabaseSetup::Direct)?;
    let process = |host: &Host| {
        let file = host.dir().join("haproxy.pid");
        format!(
            "[[check]]\nname = \"process\"\nprocess = \"{}\"\ninterval = \"1h\"\nfall = 1\nrise = 1\n",
            file.display()
        )
    };
    let mut holder = balancers.start(process)?;

    let mut noticed = Vec::new();
    for healthy_backups in [2, 1, 0] {
        let at = Stamp::now();
        balancers.proxy(holder).kill_tree()?;
        balancers.wait_verdict(holder, false)?;
        noticed.push(event_time(&mut balancers.cluster, holder, "check-failed")?.since(at));
        assert_contains(
            &balancers.explain(holder)?,
            &["check process fails", "haproxy.pid is gone"],
        );

        if healthy_backups > 0 {
            (holder, _) = balancers.wait_moved(holder, at, 5 * SECOND)?;
        }
    }

    noticed.sort_unstable();
    // A busy machine may be late now and then.
    assert_fast!(noticed[1] < 20 * MS, "{noticed:?}");
    Ok(())
}

/// Three keepalived with default settings: the one with the highest priority preempts.
fn keepalived_by_default(label: &str) -> Result<(Lab, Watch, Vec<Host>, Vec<Proc>)> {
    let (lab, watch) = (Lab::new(label)?, Watch::new());
    let (mut hosts, mut processes) = (Vec::new(), Vec::new());
    for n in 0..3_u8 {
        let host = lab.host(&format!("hap{}", n + 1), &[&format!("192.168.34.13{}/24", n + 2)])?;
        watch.follow(&host)?;
        processes.push(keepalived::start(&host, &[default_instance(n)])?);
        hosts.push(host);
    }
    watch.wait_holders(VIP.into(), &["hap1"], 10 * SECOND)?;
    Ok((lab, watch, hosts, processes))
}

fn default_instance(n: u8) -> Instance {
    Instance::new(85, 150 - 10 * n, &[&format!("{VIP}/24")])
}

/// A power loss costs three adverts and a skew, and the return of the host interrupts clients
/// again.
#[test]
fn a_returning_host_interrupts_clients_again_with_keepalived() -> Result {
    let (_lab, watch, hosts, mut processes) = keepalived_by_default("return-keepalived")?;
    let at = Stamp::now();
    hosts[0].power_loss()?;
    drop(processes.remove(0));
    let taken = watch.wait_event(VIP.into(), true, at, 5 * SECOND)?;
    println!("keepalived: another host has the address {:?} after power loss", taken.at.since(at));
    pause(SECOND);
    let holder = watch.holders_now(VIP.into());
    hosts[0].power_on()?;
    watch.follow(&hosts[0])?;
    let _back = keepalived::start(&hosts[0], &[default_instance(0)])?;
    watch.wait_holders(VIP.into(), &["hap1"], 10 * SECOND)?;
    println!(
        "keepalived: the address left {holder:?}, which served well, for the host that came back"
    );
    Ok(())
}
