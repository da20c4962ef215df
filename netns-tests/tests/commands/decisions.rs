//! Decisions of operators survive restarts, reboots and partitions, with a lease and with plain
//! VRRP.

use std::time::Duration;

use netns_tests::cluster::{events, printed, wait_event};
use netns_tests::config::Safety;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Result, Stamp, pause, wait_until};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
/// Time limit for nodes to start a session and exchange their decisions.
const EXCHANGE_TIME: Duration = Duration::from_secs(10);
/// Long enough for a host to take an address that it must not take.
const LONG_ENOUGH: Duration = Duration::from_secs(3);

/// The commands that would end the decisions in force, as host number `n` knows them.
fn in_force(cluster: &mut ThreeNodes, n: usize) -> Result<Vec<String>> {
    let status = cluster.vipd(n).status()?;
    let all = status["decisions"].as_array().cloned().unwrap_or_default();
    let ends = |d: &Value| d["ends-with"].as_str().unwrap_or_default().to_owned();
    Ok(all.iter().map(ends).collect())
}

/// Waits until each of `hosts` knows exactly these.
fn wait_known(cluster: &mut ThreeNodes, hosts: &[usize], expected: &[&str]) -> Result {
    for n in hosts {
        let what = format!("host {n} knows {expected:?}");
        // A daemon that has only just started does not answer yet.
        wait_until(&what, EXCHANGE_TIME, || Ok(in_force(cluster, *n)? == expected))?;
    }
    Ok(())
}

fn name(n: usize) -> String {
    format!("hap{}", n + 1)
}

/// Asserts that host number `n` did not have the address since `from`.
fn assert_never_had(cluster: &ThreeNodes, n: usize, from: Stamp) {
    let had = cluster.watch.holders(VIP.into());
    let had: Vec<_> =
        had.into_iter().filter(|(at, host)| *at > from && host.contains(&name(n))).collect();
    assert!(had.is_empty(), "{} had it: {had:?}", name(n));
}

/// Standby moves the address away, and keeps it away over a restart and a reboot.
fn standby_survives(label: &str, kind: Kind) -> Result {
    let mut cluster = ThreeNodes::started(label, kind)?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let others = [(holder + 1) % 3, (holder + 2) % 3];
    wait_until("peers are heard", EXCHANGE_TIME, || {
        let json = cluster.ctl(others[0], &["cleanup", "--json"])?;
        Ok(json.contains("\"unheard\":[]"))
    })?;

    let at = Stamp::now();
    let text = cluster.ctl(others[0], &["standby", &name(holder), "--reason", "new disk"])?;
    assert_eq!(text.trim(), format!("{} is in standby", name(holder)));
    let next = cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    cluster.watch.wait_holders(VIP.into(), &[&name(next)], 5 * SECOND)?;
    println!("{kind:?}: moved away within {:?} of the order", Stamp::now().since(at));
    let ends = format!("vipctl resume {}", name(holder));
    wait_known(&mut cluster, &[0, 1, 2], &[&ends])?;
    let text = cluster.ctl(others[1], &["status", "--all"])?;
    assert!(text.contains("is in standby") && text.contains("\"new disk\""), "{text}");
    let away = Stamp::now();

    // vipd is killed and started again.
    cluster.kill(holder);
    cluster.start(holder)?;
    wait_known(&mut cluster, &[holder], &[&ends])?;
    // After a reboot without any peer, the decision comes from the disk.
    for n in others {
        cluster.kill(n);
    }
    cluster.power_loss(holder)?;
    cluster.power_on(holder)?;
    wait_known(&mut cluster, &[holder], &[&ends])?;
    pause(LONG_ENOUGH);
    let status = cluster.vipd(holder).status()?;
    assert_eq!(status["groups"][0]["role"], "init", "{status:#}");
    assert!(status["groups"][0]["why"].as_str().unwrap().starts_with("in standby"), "{status:#}");
    assert_never_had(&cluster, holder, away);
    for n in others {
        cluster.start(n)?;
    }
    wait_known(&mut cluster, &[0, 1, 2], &[&ends])?;

    cluster.ctl(holder, &["resume"])?;
    wait_known(&mut cluster, &[0, 1, 2], &[])?;
    cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
    Ok(())
}

#[test]
fn standby_survives_restarts_and_reboots_with_a_lease() -> Result {
    standby_survives("will-standby", Kind::Lease)
}

#[test]
fn standby_survives_restarts_and_reboots_in_plain_vrrp() -> Result {
    standby_survives("will-standby-vrrp", Kind::Vrrp)
}

/// After a partition, each side knows the decisions of the other. A decision that was ended
/// meanwhile does not come back.
fn decisions_after_a_partition(label: &str, kind: Kind) -> Result {
    let mut cluster = ThreeNodes::started(label, kind)?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let (alone, other) = ((holder + 1) % 3, (holder + 2) % 3);
    // A standby that all nodes know.
    cluster.ctl(holder, &["standby", &name(other)])?;
    let old = format!("vipctl resume {}", name(other));
    wait_known(&mut cluster, &[0, 1, 2], &[&old])?;

    cluster.hosts[alone].cut()?;
    pause(SECOND);
    // On this side, that standby ends, and the node behind the cut gets one.
    cluster.ctl(holder, &["resume", &name(other)])?;
    cluster.ctl(holder, &["standby", &name(alone)])?;
    let new = format!("vipctl resume {}", name(alone));
    wait_known(&mut cluster, &[holder, other], &[&new])?;
    // The node behind the cut does not know this, and makes another decision.
    cluster.ctl(alone, &["ban", GROUP, &name(other), "--for", "1h", "--yes"])?;
    let ban = format!("vipctl unban {GROUP} {}", name(other));
    assert_eq!(in_force(&mut cluster, alone)?, [old.as_str(), &ban]);

    cluster.hosts[alone].heal()?;
    wait_known(&mut cluster, &[0, 1, 2], &[&new, &ban])?;
    cluster.vipd(alone).wait_role(GROUP, "init", 5 * SECOND)?;
    pause(LONG_ENOUGH);
    wait_known(&mut cluster, &[0, 1, 2], &[&new, &ban])?;
    let holders = cluster.wait_holder(5 * SECOND)?;
    assert_eq!(holders, holder, "the only host that may have it");
    Ok(())
}

#[test]
fn decisions_of_both_sides_are_known_after_a_partition_with_a_lease() -> Result {
    decisions_after_a_partition("will-cut", Kind::Lease)
}

#[test]
fn decisions_of_both_sides_are_known_after_a_partition_in_plain_vrrp() -> Result {
    decisions_after_a_partition("will-cut-vrrp", Kind::Vrrp)
}

/// A ban moves the address away, and ends by itself. A standby of the last possible holder needs
/// `--force`.
fn bans_end(label: &str, kind: Kind) -> Result {
    let mut cluster = ThreeNodes::started(label, kind)?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let next = (holder + 1) % 3;
    let at = Stamp::now();
    cluster.ctl(holder, &["ban", GROUP, &name(holder), "--for", "8s"])?;
    cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    cluster.vipd(holder).wait_role(GROUP, "init", 5 * SECOND)?;
    wait_known(&mut cluster, &[0, 1, 2], &[])?;
    let lasted = Stamp::now().since(at);
    assert!(lasted > 7 * SECOND, "{lasted:?}");
    cluster.vipd(holder).wait_role(GROUP, "backup", 5 * SECOND)?;
    let reported = events(cluster.vipd(next))?;
    assert!(reported.iter().any(|e| e.kind == "operator-over"), "{reported:?}");

    let holder = cluster.wait_holder(5 * SECOND)?;
    for n in [(holder + 1) % 3, (holder + 2) % 3] {
        cluster.ctl(n, &["standby"])?;
    }
    let (one, two) = (name((holder + 1) % 3), name((holder + 2) % 3));
    let mut both = [format!("vipctl resume {one}"), format!("vipctl resume {two}")];
    both.sort();
    wait_known(&mut cluster, &[holder], &both.each_ref().map(String::as_str))?;
    let refused = cluster.vipd(holder).ctl(&["standby"])?;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(printed(&refused).contains("No other node can serve"), "{refused:?}");
    cluster.ctl(holder, &["standby", "--force"])?;
    wait_until("no host has it", 5 * SECOND, || Ok(cluster.holders()?.is_empty()))?;
    wait_until("the condition held-by-nobody", 10 * SECOND, || {
        Ok(cluster.vipd(holder).status()?["conditions"].to_string().contains("held-by-nobody"))
    })?;
    cluster.ctl(holder, &["resume"])?;
    assert_eq!(cluster.wait_holder(5 * SECOND)?, holder);
    Ok(())
}

#[test]
fn a_ban_ends_by_itself_with_a_lease() -> Result {
    bans_end("will-ban", Kind::Lease)
}

#[test]
fn a_ban_ends_by_itself_in_plain_vrrp() -> Result {
    bans_end("will-ban-vrrp", Kind::Vrrp)
}

/// A cleanup starts a failed proxy at once on every node. A node that learns of it late keeps its
/// newer failures.
#[test]
fn a_cleanup_clears_the_failures_on_every_node() -> Result {
    let mut cluster = ThreeNodes::new("will-cleanup", Kind::Lease)?;
    let fifo = cluster.lab.dir().join("fifo");
    let config = cluster.config()
        + &format!(
            "[group.proxy]\ncommand = [\"/bin/cat\", {fifo:?}]\nuser = \"root\"\nrun = \"always\"\n\
             restarts = 1\n"
        );
    cluster.start_all(&config)?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    for n in 0..3 {
        wait_until("a proxy that failed too often", 10 * SECOND, || {
            let status = cluster.vipd(n).status()?;
            Ok(status["groups"][0]["conditions"].to_string().contains("unfit"))
        })?;
    }
    let made = cluster.hosts[holder].run(&["mkfifo", "-m", "666", &fifo.to_string_lossy()])?;
    assert!(made.status.success(), "{made:?}");
    cluster.ctl(holder, &["cleanup", GROUP])?;
    // Without this, it would be started again after half a minute.
    for n in 0..3 {
        wait_until("it runs", 10 * SECOND, || cluster.vipd(n).proxy_runs(GROUP))?;
        // The reports of the other hosts may still be under way.
        wait_until("no failure and no unfit host", SECOND, || {
            let group = cluster.vipd(n).status()?["groups"][0].take();
            Ok(group["proxy"]["failures"] == 0
                && !group["conditions"].to_string().contains("unfit"))
        })?;
    }

    let away = (holder + 1) % 3;
    let failures = |cluster: &mut ThreeNodes| {
        let status = cluster.vipd(away).status()?;
        let proxy = &status["groups"][0]["proxy"];
        Ok((proxy["state"] == "running", proxy["failures"].clone()))
    };
    cluster.hosts[away].cut()?;
    pause(SECOND);
    cluster.ctl(holder, &["cleanup", GROUP, "--reason", "a second one"])?;
    pause(SECOND);
    let pid = cluster.vipd(away).status()?["groups"][0]["proxy"]["pid"].to_string();
    assert!(cluster.hosts[away].run(&["kill", "-9", &pid])?.status.success());
    wait_until("it failed and runs", 10 * SECOND, || {
        Ok(failures(&mut cluster)? == (true, 1.into()))
    })?;
    cluster.hosts[away].heal()?;
    wait_event(cluster.vipd(away), "operator-says", "a second one", EXCHANGE_TIME)?;
    assert_eq!(failures(&mut cluster)?, (true, 1.into()));
    Ok(())
}

/// During maintenance nothing moves, and no proxy is restarted.
fn maintenance_stops_everything(label: &str, kind: Kind) -> Result {
    let mut cluster = ThreeNodes::new(label, kind)?;
    let config = cluster.config()
        + "[group.proxy]\ncommand = [\"/bin/sleep\", \"600\"]\nuser = \"nobody\"\nrun = \"always\"\n";
    cluster.start_all(&config)?;
    let holder = cluster.wait_ready()?;
    let other = (holder + 1) % 3;
    wait_until("the proxy runs", 5 * SECOND, || cluster.vipd(holder).proxy_runs(GROUP))?;
    cluster.ctl(other, &["maintenance", "on", "--reason", "new switch"])?;
    wait_known(&mut cluster, &[0, 1, 2], &["vipctl maintenance off"])?;

    let pid = cluster.vipd(holder).status()?["groups"][0]["proxy"]["pid"].to_string();
    cluster.hosts[holder].run(&["kill", "-9", &pid])?;
    pause(LONG_ENOUGH);
    let status = cluster.vipd(holder).status()?;
    assert_eq!(status["groups"][0]["proxy"]["state"], "stopped", "{status:#}");
    assert_eq!(cluster.holders()?, [holder]);
    let text = cluster.ctl(holder, &["status", "--all"])?;
    assert!(
        text.contains("every group is in maintenance") && text.contains("new switch"),
        "{text}"
    );
    let reported = events(cluster.vipd(holder))?;
    assert!(reported.iter().any(|e| e.kind == "proxy-died" && e.text.contains("left as it is")));
    // A standby takes effect after the maintenance.
    cluster.ctl(other, &["standby", &name(holder)])?;
    pause(SECOND);
    assert_eq!(cluster.holders()?, [holder]);

    cluster.ctl(other, &["maintenance", "off"])?;
    let next = cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    cluster.ctl(other, &["resume", &name(holder)])?;
    wait_until("the proxy runs again", 5 * SECOND, || cluster.vipd(holder).proxy_runs(GROUP))?;

    // During maintenance, a dead holder is not replaced.
    cluster.ctl(holder, &["maintenance", "on", GROUP])?;
    wait_known(&mut cluster, &[0, 1, 2], &[&format!("vipctl maintenance off {GROUP}")])?;
    cluster.power_loss(next)?;
    pause(LONG_ENOUGH);
    assert_eq!(cluster.holders().unwrap_or_default(), [0_usize; 0]);
    wait_until("the condition held-by-nobody", 10 * SECOND, || {
        Ok(cluster.vipd(holder).status()?["conditions"].to_string().contains("held-by-nobody"))
    })?;
    cluster.ctl(holder, &["maintenance", "off", GROUP])?;
    cluster.wait_holder(5 * SECOND)?;
    Ok(())
}

#[test]
fn in_maintenance_nothing_moves_with_a_lease() -> Result {
    maintenance_stops_everything("will-off", Kind::Lease)
}

#[test]
fn in_maintenance_nothing_moves_in_plain_vrrp() -> Result {
    maintenance_stops_everything("will-off-vrrp", Kind::Vrrp)
}

/// A host that is cut off starts with a configuration without a lease, while the others still have
/// one.
#[test]
fn a_host_that_gives_up_the_lease_waits_until_all_hosts_have_the_configuration() -> Result {
    let mut cluster = ThreeNodes::started("will-given-up", Kind::Lease)?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let (alone, other) = ((holder + 1) % 3, (holder + 2) % 3);
    let plain = cluster.builder().safety(Safety::Vrrp).text();
    cluster.hosts[alone].cut()?;
    cluster.kill(alone);
    let away = Stamp::now();
    // The first start finds this out, and the second one still knows it.
    for _ in 0..2 {
        cluster.start_with(alone, &plain)?;
        netns_tests::cluster::wait_condition(cluster.vipd(alone), "safety-waits", 10 * SECOND)?;
        pause(LONG_ENOUGH);
        cluster.kill(alone);
    }
    assert_never_had(&cluster, alone, away);

    cluster.hosts[alone].heal()?;
    for n in [alone, other, holder] {
        cluster.kill(n);
        cluster.start_with(n, &plain)?;
    }
    for n in 0..3 {
        wait_until("plain VRRP", 10 * SECOND, || {
            Ok(cluster.vipd(n).status().is_ok_and(|status| status["groups"][0]["safety"] == "vrrp"))
        })?;
    }
    cluster.wait_holder(10 * SECOND)?;
    Ok(())
}

#[test]
fn vipctl_wait_ends_with_the_standby_in_plain_vrrp() -> Result {
    let mut cluster = ThreeNodes::started("wait-vrrp", Kind::Vrrp)?;
    let backup = (cluster.wait_ready()? + 1) % 3;
    cluster.ctl(backup, &["standby"])?;
    let refused = cluster.vipd(backup).ctl(&["wait", "--timeout", "1"])?;
    let text = printed(&refused);
    assert!(refused.status.code() == Some(1) && text.contains("vipctl resume"), "{text}");
    cluster.ctl(backup, &["resume"])?;
    assert!(cluster.vipd(backup).ctl(&["wait"])?.status.success());
    Ok(())
}
