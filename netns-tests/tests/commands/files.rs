//! `vipctl apply`: all hosts get the same file, also a host that was away, and after an interruption.

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use netns_tests::cluster::{conditions, printed, wait_condition};
use netns_tests::config::{Config, Safety};
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Result, Stamp, pause, wait_until};

use crate::common::{MS, SECOND};

/// A host looks for a newer file every ten seconds.
const FOLLOW: Duration = Duration::from_secs(30);

/// The usual file, with another value in it.
fn file(cluster: &ThreeNodes, value: u16) -> String {
    cluster.config() + &format!("restore-limit = {value}\n")
}

fn path(cluster: &ThreeNodes, n: usize) -> PathBuf {
    cluster.hosts[n].dir().join("vipd/vipd.toml")
}

fn stored(cluster: &ThreeNodes, n: usize) -> String {
    fs::read_to_string(path(cluster, n)).unwrap_or_default()
}

/// Three hosts that answer each other.
fn started(label: &str) -> Result<ThreeNodes> {
    let mut cluster = ThreeNodes::started(label, Kind::Lease)?;
    wait_same(&mut cluster, 10 * SECOND)?;
    Ok(cluster)
}

/// Waits until all hosts answer, and have loaded the same file.
fn wait_same(cluster: &mut ThreeNodes, within: Duration) -> Result {
    let same = wait_until("the same file on all hosts", within, || {
        Ok(cluster.vipd(0).ctl(&["config"])?.status.success())
    });
    let shown = printed(&cluster.vipd(0).ctl(&["config"])?);
    same.map(drop).inspect_err(|_| eprintln!("{shown}"))
}

fn apply(cluster: &mut ThreeNodes, text: &str, more: &[&str]) -> Result<String> {
    let file = cluster.hosts[0].write("new.toml", text)?;
    let file = file.to_string_lossy();
    cluster.ctl(0, &[&["apply", "--yes", &file], more].concat())
}

fn with_version(file: &str, version: u8) -> String {
    format!(
        "{}version = {version}\ninterval = \"1s\"\n",
        netns_tests::config::without_interval(file)
    )
}

#[test]
fn a_host_that_was_away_takes_the_file_unless_its_own_was_edited() -> Result {
    let mut cluster = started("away")?;
    let old = cluster.config();
    cluster.kill(2);
    let new = file(&cluster, 200);
    let report = apply(&mut cluster, &new, &[])?;
    assert!(report.contains("NO ANSWER"), "{report}");
    assert_eq!((stored(&cluster, 0), stored(&cluster, 1)), (new.clone(), new.clone()));
    cluster.start_with(2, &old)?;
    wait_until("the file on the host that was away", FOLLOW, || Ok(stored(&cluster, 2) == new))?;
    wait_same(&mut cluster, 10 * SECOND)?;

    cluster.kill(2);
    let newer = file(&cluster, 300);
    apply(&mut cluster, &newer, &[])?;
    let edited = file(&cluster, 400);
    cluster.start_with(2, &edited)?;
    wait_condition(cluster.vipd(2), "file-not-taken", FOLLOW)?;
    assert_eq!(stored(&cluster, 2), edited);
    let report = printed(&cluster.vipd(0).ctl(&["config"])?);
    assert!(report.contains("DIFFERS"), "{report}");

    apply(&mut cluster, &newer, &["--overwrite"])?;
    assert_eq!(stored(&cluster, 2), newer);
    let is_over = |cluster: &mut ThreeNodes| {
        conditions(cluster.vipd(2)).map(|all| !all.iter().any(|name| name == "file-not-taken"))
    };
    wait_until("the end of the condition", FOLLOW, || is_over(&mut cluster)).map(drop)
}

#[test]
fn the_advice_for_an_edited_file_gives_it_to_all_hosts() -> Result {
    let mut cluster = started("in-place")?;
    let new = file(&cluster, 200);
    cluster.hosts[0].write("vipd/vipd.toml", &new)?;
    wait_condition(cluster.vipd(0), "file-not-loaded", FOLLOW)?;

    let edited = path(&cluster, 0).display().to_string();
    let status = cluster.vipd(0).status()?.to_string();
    assert!(status.contains(&format!("run `vipctl apply {edited}`")), "{status}");

    cluster.ctl(0, &["apply", &edited, "--yes"])?;
    assert_eq!([1, 2].map(|n| stored(&cluster, n)), [new.clone(), new]);
    wait_same(&mut cluster, 10 * SECOND)
}

#[test]
fn a_file_is_refused_if_a_host_that_runs_would_not_get_it() -> Result {
    let mut cluster = ThreeNodes::new("closed", Kind::Vrrp)?;
    let old = cluster.config_of(&[0, 1]);
    (0..2).try_for_each(|n| cluster.start_with(n, &old))?;
    wait_same(&mut cluster, 10 * SECOND)?;
    let rules = "table inet closed {\nchain input {\ntype filter hook input priority 0\n\
                 tcp dport 8112 reject with tcp reset\n}\n}\n";
    let rules = cluster.hosts[1].write("closed.nft", rules)?;
    assert!(cluster.hosts[1].run(&["nft", "-f", &rules.to_string_lossy()])?.status.success());
    wait_until("a message of hap2", 10 * SECOND, || {
        Ok(cluster.vipd(0).status()?["builds"][0]["heard"].is_u64())
    })?;
    let new = cluster.hosts[0].write("new.toml", &with_version(&old, 2))?;
    let refused = cluster.vipd(0).ctl(&["apply", "--yes", &new.to_string_lossy()])?;
    let text = printed(&refused);
    assert!(!refused.status.success() && text.contains("TCP port 8112"), "{text}");
    assert_eq!([0, 1].map(|n| stored(&cluster, n)), [old.clone(), old]);
    Ok(())
}

#[test]
fn a_host_with_another_key_is_not_taken_for_one_behind_a_firewall() -> Result {
    let mut cluster = ThreeNodes::new("other-key", Kind::Vrrp)?;
    let (right, wrong) = (cluster.lab.dir().join("secret"), cluster.lab.dir().join("wrong"));
    fs::copy(&right, &wrong)
        .and_then(|_| fs::write(&wrong, "0123456789abcdef".repeat(4)))
        .expect("a key");

    let old = cluster.config_of(&[0, 1]);
    cluster.start_with(0, &old)?;
    cluster.start_with(1, &old.replace(&*right.to_string_lossy(), &wrong.to_string_lossy()))?;
    for n in 0..2 {
        wait_until("the start of vipd", FOLLOW, || Ok(cluster.vipd(n).status().is_ok()))?;
    }

    let new = cluster.hosts[0].write("new.toml", &with_version(&old, 2))?;
    let refused = cluster.vipd(0).ctl(&["apply", "--yes", &new.to_string_lossy()])?;
    let text = printed(&refused);
    assert!(!refused.status.success() && text.contains("hap2 has another cluster key"), "{text}");
    assert!(!text.contains("firewall"), "{text}");

    // This is what the refusal advises.
    fs::copy(&right, &wrong).expect("a key");
    cluster.ctl(1, &["reload"])?;
    cluster.ctl(0, &["apply", "--yes", "--overwrite", &new.to_string_lossy()]).map(drop)
}

#[test]
fn other_adverts_are_refused_while_a_host_would_miss_them() -> Result {
    let mut cluster = ThreeNodes::new("unheard", Kind::Vrrp)?;
    let rules = "table inet closed {\nchain input {\ntype filter hook input priority 0\n\
                 tcp dport 8112 drop\nudp dport 8112 drop\n}\n}\n";
    let old = cluster.config_of(&[0, 1]);
    for (n, role) in [(0, "active"), (1, "backup")] {
        let rules = cluster.hosts[n].write("closed.nft", rules)?;
        assert!(cluster.hosts[n].run(&["nft", "-f", &rules.to_string_lossy()])?.status.success());
        cluster.start_with(n, &old)?;
        cluster.vipd(n).wait_role(GROUP, role, 10 * SECOND)?;
    }
    let file = cluster.hosts[0].write("old.toml", &old)?;
    wait_until("doctor names the closed port", 20 * SECOND, || {
        let seen = cluster.vipd(0).ctl(&["doctor", "--node", "hap1", &file.to_string_lossy()])?;
        Ok(printed(&seen).contains("cannot connect to TCP port 8112"))
    })?;
    let new = with_version(&old, 2);
    let path = cluster.hosts[0].write("new.toml", &new)?;
    let apply = ["apply", "--yes", &path.to_string_lossy()];
    for is_off in [false, true] {
        if is_off {
            cluster.power_loss(1)?;
        }
        let refused = cluster.vipd(0).ctl(&apply)?;
        let text = printed(&refused);
        assert!(!refused.status.success() && text.contains("TCP port 8112"), "{text}");
        assert_eq!([0, 1].map(|n| stored(&cluster, n)), [old.as_str(); 2]);
    }

    // A host that is gone for good is removed first, and the next file cannot bring it back.
    let alone = cluster.config_of(&[0]);
    for (file, is_taken) in [(&alone, true), (&new, false), (&with_version(&alone, 2), true)] {
        cluster.hosts[0].write("new.toml", file)?;
        assert_eq!(cluster.vipd(0).ctl(&apply)?.status.success(), is_taken, "{file}");
        assert_eq!(stored(&cluster, 0) == *file, is_taken);
    }
    Ok(())
}

#[test]
fn a_host_that_could_connect_fetches_other_adverts_before_it_takes_over() -> Result {
    let mut cluster = ThreeNodes::new("fetches", Kind::Vrrp)?;
    let with = |version| with_version(&cluster.config_of(&[0, 1]), version);
    let (old, new) = (with(2), with(3));
    for (n, role) in [(0, "active"), (1, "backup")] {
        cluster.start_with(n, &old)?;
        cluster.vipd(n).wait_role(GROUP, role, 10 * SECOND)?;
    }
    wait_until("an answer of hap1", FOLLOW, || {
        Ok(cluster.vipd(1).ctl(&["config"])?.status.success())
    })?;
    cluster.power_loss(1)?;
    let file = cluster.hosts[0].write("new.toml", &new)?;
    cluster.ctl(0, &["apply", "--yes", &file.to_string_lossy()])?;
    cluster.vipd(0).wait_role(GROUP, "active", 10 * SECOND)?;
    cluster.hosts[1].power_on()?;
    cluster.watch.follow(&cluster.hosts[1])?;
    cluster.start_with(1, &old)?;
    wait_until("hap2 accepts the adverts of hap1", FOLLOW, || {
        Ok(cluster.vipd(1).status()?["peers"][0]["last-advert"].is_number())
    })?;
    assert_eq!((stored(&cluster, 1), cluster.watch.two_holders(VIP.into())), (new.clone(), vec![]));

    // A reload changes only one host. That divides the two only if it also ends their channel.
    let other_port = new.replace("[cluster]", "[cluster]\nport = 9000");
    for (file, divides) in [(old, false), (other_port, true)] {
        cluster.hosts[1].write("vipd/vipd.toml", &file)?;
        let text = cluster.ctl(1, &["reload"])?;
        assert_eq!(text.contains("two hosts serve until all have this file"), divides, "{text}");
    }
    Ok(())
}

#[test]
fn apply_warns_of_a_new_address_that_another_machine_has() -> Result {
    let mut cluster = started("inuse")?;
    let old = cluster.config();
    let mut dry_run = |ip: &str| {
        let text = old.replace("addresses = [", &format!("addresses = [\"{ip}/24\", "));
        let new = cluster.hosts[0].write("new.toml", &text)?;
        cluster.ctl(0, &["apply", "--dry-run", &new.to_string_lossy()])
    };
    let (free, used) = (dry_run("192.168.34.201")?, dry_run("192.168.34.200")?);
    assert!(free.contains("+ address 192.168.34.201") && !free.contains("in use"), "{free}");
    assert!(used.contains("in use") && used.contains(&cluster.client.mac()), "{used}");
    Ok(())
}

#[test]
fn no_host_takes_a_file_that_one_of_them_would_refuse_because_its_own_was_edited() -> Result {
    let mut cluster = started("alledited")?;
    cluster.hosts[2].write("vipd/vipd.toml", &file(&cluster, 400))?;
    let new = cluster.hosts[0].write("new.toml", &file(&cluster, 200))?;
    let refused = cluster.vipd(0).ctl(&["apply", "--yes", &new.to_string_lossy()])?;
    let text = printed(&refused);
    assert!(!refused.status.success() && text.contains("nothing was changed"), "{text}");
    assert_eq!([0, 1].map(|n| stored(&cluster, n)), [cluster.config(), cluster.config()]);
    Ok(())
}

#[test]
fn a_host_that_was_removed_from_the_files_of_the_others_learns_it_when_it_returns() -> Result {
    let mut cluster = ThreeNodes::new("leftout", Kind::Lease)?;
    cluster.add_host()?;
    let (all, rest) = (cluster.config_of(&[0, 1, 2, 3]), cluster.config());
    (0..4).try_for_each(|n| cluster.start_with(n, &all))?;
    cluster.wait_holder(10 * SECOND)?;
    cluster.power_loss(3)?;
    for n in 0..3 {
        cluster.hosts[n].write("vipd/vipd.toml", &rest)?;
        cluster.ctl(n, &["reload"])?;
    }
    cluster.hosts[3].power_on()?;
    cluster.start_with(3, &all)?;
    wait_condition(cluster.vipd(3), "host-removed", FOLLOW)?;
    let status = printed(&cluster.vipd(3).ctl(&["status"])?);
    assert!(status.contains("vipctl explain host-removed"), "{status}");
    assert_ne!(cluster.wait_holder(10 * SECOND)?, 3);
    Ok(())
}

#[test]
fn the_last_host_applies_a_file_while_both_others_are_dead() -> Result {
    let mut cluster = ThreeNodes::new("lastfile", Kind::Lease)?.with_short_voter_timeout();
    cluster.start_all(&cluster.config())?;
    let holder = cluster.wait_ready()?;
    cluster.power_loss((holder + 1) % 3)?;
    wait_until("one voter", FOLLOW, || {
        Ok(cluster.vipd(holder).status()?["voting"]["decides-alone"].is_string())
    })?;
    cluster.power_loss((holder + 2) % 3)?;
    wait_until("the silence of both", FOLLOW, || {
        let status = cluster.vipd(holder).status()?;
        Ok((0..3).all(|n| status["voting"]["voters"][n]["alive"] == (n == holder)))
    })?;
    let new = file(&cluster, 200);
    let written = cluster.hosts[holder].write("new.toml", &new)?;
    cluster.ctl(holder, &["apply", "--yes", &written.to_string_lossy()])?;
    assert_eq!(stored(&cluster, holder), new);
    assert_eq!(cluster.wait_holder(SECOND)?, holder);
    Ok(())
}

#[test]
fn a_reload_that_removes_a_needed_voter_is_refused() -> Result {
    let mut cluster = started("needed")?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let (dead, needed) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.power_loss(dead)?;
    wait_condition(cluster.vipd(holder), "voter-silent", 5 * SECOND)?;
    let name = format!("\"{}\"", cluster.hosts[needed].name());
    cluster.hosts[holder].write("vipd/vipd.toml", &cluster.config().replace(&name, "\"hap9\""))?;
    assert!(!cluster.vipd(holder).ctl(&["reload"])?.status.success());
    wait_condition(cluster.vipd(holder), "reload-refused", SECOND).map(drop)
}

#[test]
fn a_host_that_restarts_after_the_cluster_was_renamed_is_accepted() -> Result {
    let mut cluster = started("renamed")?;
    let new = cluster.builder().name("shop").text();
    apply(&mut cluster, &new, &[])?;
    cluster.kill(2);
    cluster.start_with(2, &new)?;
    wait_until("the votes of all hosts", FOLLOW, || {
        let status = cluster.vipd(2).status().unwrap_or_default();
        Ok(status["cluster"] == "shop" && status["groups"][0]["may-fail"] == 1)
    })
    .map(drop)
}

/// Gives each host a second address, in another network.
fn add_network(cluster: &ThreeNodes) -> Result {
    let add =
        |n: usize| cluster.hosts[n].ip(&format!("address add 10.7.0.{}/24 dev eth0\n", 132 + n));
    (0..3).try_for_each(|n| add(n).map(drop))
}

fn in_new_network(cluster: &ThreeNodes) -> Config {
    cluster.builder().map_nodes(|n, node| node.address(&format!("10.7.0.{}", 132 + n)))
}

/// With its old file, the host finds none of the others.
#[test]
fn a_host_that_was_away_gets_a_file_with_other_addresses_another_port_or_another_name() -> Result {
    let mut cluster = started("moved")?;
    add_network(&cluster)?;
    let addresses = in_new_network(&cluster);
    let port = addresses.clone().port(8200);
    let name = port.clone().name("shop");
    for file in [addresses.text(), port.text(), name.text()] {
        let old = stored(&cluster, 2);
        cluster.kill(2);
        apply(&mut cluster, &file, &[])?;
        // It also misses the next file.
        let next = file + "restore-limit = 200\n";
        wait_until("a second file", FOLLOW, || Ok(apply(&mut cluster, &next, &[]).is_ok()))?;
        cluster.start_with(2, &old)?;
        wait_until("the file on that host", FOLLOW, || Ok(stored(&cluster, 2) == next))?;
        wait_until("its vote", FOLLOW, || {
            Ok(cluster.vipd(0).status()?["groups"][0]["may-fail"] == 1)
        })?;
    }
    Ok(())
}

/// The clients stay in the old network, in which the hosts have no own address in the end.
#[test]
fn hosts_move_to_a_new_network_by_hand_and_clients_notice_nothing() -> Result {
    let mut cluster = started("network")?;
    let monitor = cluster.monitor(2 * MS)?;
    let holder = monitor.wait_single(SECOND, FOLLOW)?;
    let from = Stamp::now();
    add_network(&cluster)?;
    let both = cluster.builder().map_nodes(|n, node| node.path(&format!("10.7.0.{}", 132 + n)));
    for file in [both.text(), in_new_network(&cluster).text()] {
        for n in 0..3 {
            cluster.hosts[n].write("vipd/vipd.toml", &file)?;
            cluster.ctl(n, &["reload"])?;
            // Longer than a lease, so that hosts which do not hear each other lose it.
            let now = Stamp::now();
            wait_until("more requests", FOLLOW, || Ok(monitor.report(now).asked() > 400))?;
        }
    }
    monitor.assert_undisturbed("another network", &holder, from);
    for n in 0..3 {
        cluster.hosts[n].ip(&format!("address del 192.168.34.{}/24 dev eth0\n", 132 + n))?;
    }
    let holder = cluster.wait_holder(SECOND)?;
    let next = (holder + 1) % 3;
    for n in [holder, next] {
        let host = cluster.hosts[n].clone();
        cluster.ctl(holder, &["move", GROUP, host.name()])?;
        wait_until("a route to the clients", FOLLOW, || {
            Ok(host.run(&["ip", "route", "get", "192.168.34.10"])?.status.success())
        })?;
        assert_eq!(monitor.wait_single(SECOND, FOLLOW)?, host.name());
        assert!(!conditions(cluster.vipd(n))?.contains(&"foreign-router".to_owned()));
    }
    assert_eq!(cluster.holders()?, [next]);
    Ok(())
}

/// Each operator is told whether the hosts have that file.
#[test]
fn of_two_files_that_are_applied_at_once_one_is_refused() -> Result {
    let mut cluster = started("atonce")?;
    // The hosts wait for its answer, so each command takes seconds.
    cluster.process(2).freeze()?;
    let files = [file(&cluster, 7), file(&cluster, 8)];
    let apply = |n: usize| {
        let host = cluster.hosts[n].clone();
        let path = host.write("new.toml", &files[n]);
        move || {
            let words = ["apply", "--yes", &path?.to_string_lossy()].map(str::to_owned);
            let words = words.each_ref().map(String::as_str);
            netns_tests::peer::vipd::ctl(&host, &host.dir().join("run/vipd"), &words)
        }
    };
    let [first, second] = thread::scope(|scope| {
        [0, 1].map(|n| scope.spawn(apply(n))).map(|asked| asked.join().expect("no panic"))
    });
    let outputs = [first?, second?];
    let is_applied = outputs.each_ref().map(|output| output.status.success());
    assert_ne!(is_applied[0], is_applied[1]);
    assert!(outputs[usize::from(is_applied[0])].stdout.is_empty(), "it was sent to no host");
    let applied = &files[usize::from(is_applied[1])];
    assert_eq!([&stored(&cluster, 0), &stored(&cluster, 1)], [applied; 2]);
    cluster.kill(2);
    self::apply(&mut cluster, &files[0], &[]).map(drop)
}

/// vipd stored that an operator applies a file, and was killed before any host had it.
#[test]
fn an_apply_that_was_interrupted_at_its_start_is_completed_by_the_next_run() -> Result {
    let mut cluster = started("begun")?;
    let (old, new) = (cluster.config(), file(&cluster, 200));
    apply(&mut cluster, &new, &[])?;
    for n in 0..3 {
        cluster.kill(n);
        let state = cluster.hosts[n].dir().join("state");
        let to = state.join(if n == 0 { "applying" } else { "forgotten" });
        fs::rename(state.join("applied"), to).expect("every host took the file");
    }
    cluster.start_all(&old)?;
    wait_until("the file on all hosts", 2 * FOLLOW, || {
        Ok((0..3).all(|n| stored(&cluster, n) == new))
    })?;
    wait_same(&mut cluster, 10 * SECOND)?;
    assert!(!cluster.hosts[0].dir().join("state/applying").exists(), "it is complete");
    Ok(())
}

/// Whatever the hosts had when vipd was killed, they end with one file.
#[test]
fn after_a_killed_vipd_was_applying_a_file_all_hosts_have_the_same() -> Result {
    let mut cluster = started("killed")?;
    for (round, delay) in (1..).zip([10, 30, 60, 120]) {
        let before = stored(&cluster, 0);
        let new = file(&cluster, round);
        let written = cluster.hosts[0].write("new.toml", &new)?;
        thread::scope(|scope| {
            let vipd = cluster.daemons[0].as_ref().expect("it runs").process();
            let control = cluster.hosts[0].clone();
            let runtime = control.dir().join("run/vipd");
            let asked = scope.spawn(move || {
                let file = written.to_string_lossy().into_owned();
                netns_tests::peer::vipd::ctl(&control, &runtime, &["apply", "--yes", &file])
            });
            pause(delay * MS);
            let killed = vipd.kill();
            // It fails if vipd was killed before the end.
            drop(asked.join());
            killed
        })?;
        let left = stored(&cluster, 0);
        assert!(left == before || left == new, "the file is complete: {left}");
        cluster.kill(0);
        cluster.start_with(0, &left)?;

        // The hosts also agree while the new file is stored but not loaded yet.
        let mut all = <[String; 3]>::default();
        wait_until("the same file on every disk", 2 * FOLLOW, || {
            wait_same(&mut cluster, 2 * FOLLOW)?;
            all = [0, 1, 2].map(|n| stored(&cluster, n));
            Ok(all.iter().all(|text| *text == all[0]))
        })?;
        println!(
            "killed after {delay} ms: {}",
            if all[0] == new { "new file" } else { "old file" }
        );
    }
    Ok(())
}

/// The hosts have seen its file before, and the last applied one removes this host.
#[test]
fn a_removed_host_can_be_installed_and_added_again_by_hand() -> Result {
    let mut cluster = started("again")?;
    let (three, two) = (cluster.config(), cluster.config_of(&[0, 1]));
    apply(&mut cluster, &two.replace("\"lease\"", "\"vrrp\""), &[])?;
    wait_until("the stop", FOLLOW, || Ok(!cluster.is_running(2)))?;
    fs::remove_dir_all(cluster.hosts[2].dir().join("state")).expect("its state");
    cluster.start(2)?;
    wait_condition(cluster.vipd(2), "file-not-taken", FOLLOW)?;
    for n in [0, 1] {
        cluster.hosts[n].write("vipd/vipd.toml", &three)?;
        cluster.ctl(n, &["reload"])?;
    }
    wait_until("three voters", FOLLOW, || {
        Ok(cluster.vipd(2).status()?["groups"][0]["may-fail"] == 1)
    })
    .map(drop)
}

/// An operator takes two healthy hosts for dead, on a host that is cut off.
#[test]
fn hosts_that_were_removed_while_they_served_keep_their_file() -> Result {
    let mut cluster = started("mistake")?;
    let old = cluster.config();
    wait_until("the files of the hosts", FOLLOW, || Ok(stored(&cluster, 0) == old))?;
    let holder = cluster.wait_holder(10 * SECOND)?;
    let cut = (holder + 1) % 3;
    cluster.hosts[cut].cut()?;
    let alone = cluster.builder_of(&[cut]).safety(Safety::Vrrp).text();
    let file = cluster.hosts[cut].write("new.toml", &alone)?;
    wait_condition(cluster.vipd(cut), "no-majority", FOLLOW)?;
    let apply = ["apply", "--yes", &file.to_string_lossy()];
    assert!(!cluster.vipd(cut).ctl(&apply)?.status.success(), "the others may serve");
    let others = [holder, 3 - holder - cut].map(|n| cluster.hosts[n].name().to_owned());
    cluster.ctl(cut, &["fence", "confirm", "--yes", &others[0], &others[1]])?;
    cluster.vipd(cut).wait_role(GROUP, "active", FOLLOW)?;
    cluster.ctl(cut, &apply)?;
    assert_eq!(stored(&cluster, cut), alone);
    cluster.hosts[cut].heal()?;
    wait_until("the old file on the host that was cut off", 2 * FOLLOW, || {
        Ok(stored(&cluster, cut) == old)
    })?;
    wait_same(&mut cluster, 10 * SECOND)?;
    cluster.wait_holder(10 * SECOND).map(drop)
}

#[test]
fn a_host_that_gets_a_new_name_is_told_how_to_return() -> Result {
    let mut cluster = started("new-name")?;
    cluster.wait_ready()?;
    let new = cluster.config().replace("hap3", "hap4");
    let report = apply(&mut cluster, &new, &[])?;
    assert!(report.contains("set-hostname") && !report.contains("FAILED"), "{report}");
    assert!((0..3).all(|n| stored(&cluster, n) == new));
    Ok(())
}
