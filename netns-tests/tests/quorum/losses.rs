//! The losses of docs/internals/safety.md: hosts fail one after the other or together, and return.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use netns_tests::cluster::{audit, printed, wait_condition};
use netns_tests::config::{Config, Group, Node, Safety};
use netns_tests::fenced_cluster::{DEFAULT_WAITS, FAST_DEVICE, FencedCluster};
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{ECHO, KEY, Kind, SHORT_VOTER_TIMEOUT, ThreeNodes, VIP};
use netns_tests::{Disk, Host, Lab, Result, ServiceMonitor, Stamp, pause, wait_until};
use serde_json::{Value, json};

use crate::common::{MS, SECOND};

/// Longer than a silent host keeps its vote.
const LIMIT: Duration = Duration::from_secs(20);

/// Any number of nodes and witnesses, and a client that asks all of them.
struct Cluster {
    daemons: Vec<Option<Vipd>>,
    monitor: ServiceMonitor,
    hosts: Vec<Host>,
    nodes: usize,
    config: String,
    began: Stamp,
    _lab: Lab,
}

impl Cluster {
    /// A cluster whose silent hosts soon lose their votes.
    fn start(label: &str, nodes: usize, witnesses: usize) -> Result<Self> {
        Self::start_with(
            label,
            nodes,
            witnesses,
            Config::new("lb").voter_timeout(SHORT_VOTER_TIMEOUT),
        )
    }

    /// Adds the key, the hosts and the group to `config`.
    fn start_with(label: &str, nodes: usize, witnesses: usize, config: Config) -> Result<Self> {
        let lab = Lab::new(label)?;
        let client = lab.host("client", &["192.168.34.200/24"])?;
        let key = client.write("key", KEY)?;
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600))
            .expect("a file of the lab");
        let mut config = config.secret(key).group(Group::postgres());
        let mut hosts = Vec::new();
        for n in 0..nodes + witnesses {
            let host = Node::new(&format!("h{n}"), &format!("192.168.34.13{n}"));
            config = if n < nodes { config.node(host) } else { config.witness(host) };
            hosts.push(lab.host(&format!("h{n}"), &[&format!("192.168.34.13{n}/24")])?);
            hosts[n].echo(ECHO)?;
        }
        let monitor = ServiceMonitor::start(&client, &hosts, (VIP, ECHO), 5 * MS)?;
        let (daemons, config) = (hosts.iter().map(|_| None).collect(), config.text());
        let mut cluster =
            Self { daemons, monitor, hosts, nodes, config, began: Stamp::now(), _lab: lab };
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Starts all hosts that do not run, and waits until they vote.
    fn start_all(&mut self) -> Result {
        (0..self.hosts.len()).try_for_each(|n| self.boot(n))?;
        self.wait_voters(self.hosts.len())
    }

    /// Starts a host unless it runs.
    fn boot(&mut self, n: usize) -> Result {
        let host = &self.hosts[n];
        if !host.has_power() {
            host.power_on()?;
        }
        if self.daemons[n].is_none() {
            let role: &[&str] = if n < self.nodes { &[] } else { &["--witness"] };
            self.daemons[n] = Some(Vipd::start_with(host, &self.config, role)?);
        }
        Ok(())
    }

    /// Stops vipd in order, and switches the host off.
    fn shut_down(&mut self, n: usize) -> Result {
        let vipd = self.daemons[n].as_mut().expect("vipd runs there");
        vipd.process.term()?;
        vipd.process.wait(LIMIT)?;
        self.crash(n)
    }

    fn vipd(&self, n: usize) -> &Vipd {
        self.daemons[n].as_ref().expect("vipd runs there")
    }

    fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|n| self.daemons[*n].is_some()).collect()
    }

    fn holder(&self) -> Result<usize> {
        let name = self.monitor.wait_single(SECOND, LIMIT)?;
        Ok(self.hosts.iter().position(|host| host.name() == name).expect("a host of the lab"))
    }

    /// The first other host that runs.
    fn other(&self, holder: usize) -> usize {
        self.running().into_iter().find(|n| *n != holder).expect("another host")
    }

    fn active_since(&self, holder: usize) -> Result<Value> {
        Ok(self.vipd(holder).status()?["groups"][0]["since"].take())
    }

    fn wait_voters(&self, count: usize) -> Result {
        let has_changed = |n: &usize| {
            let voting = self.vipd(*n).status().unwrap_or_default()["voting"].take();
            let length = |key: &str| voting[key].as_array().map(Vec::len);
            // During a change, the new voters are listed already, but the old majority is needed, too.
            length("without-vote") == Some(self.hosts.len() - count)
                && length("majorities") == Some(1)
        };
        let running = self.running();
        wait_until(&format!("{count} voters"), LIMIT, || Ok(running.iter().all(has_changed)))?;
        self.holder().map(drop)
    }

    fn crash(&mut self, n: usize) -> Result {
        self.hosts[n].power_loss()?;
        self.daemons[n] = None;
        Ok(())
    }

    /// Crashes the holder again and again, until two hosts are left and one of them decides.
    fn crash_until_two_are_left(&mut self) -> Result<usize> {
        for left in (2..self.hosts.len()).rev() {
            self.crash(self.holder()?)?;
            self.wait_voters(if left == 2 { 1 } else { left })?;
        }
        self.holder()
    }

    /// All hosts return while the holder serves on. Then it may fail.
    fn recover(mut self) -> Result {
        let (holder, from) = (self.holder()?, Stamp::now());
        let since = self.active_since(holder)?;
        self.start_all()?;
        assert_eq!(
            (self.holder()?, self.active_since(holder)?),
            (holder, since),
            "it lost its lease"
        );
        println!(
            "the others return: longest gap {:.1?}",
            self.monitor.report(from).longest_outage()
        );
        self.crash(holder)?;
        assert_ne!(self.holder()?, holder);
        assert_eq!(self.monitor.report(self.began).overlaps(), []);
        let report = audit(&self.hosts[self.other(holder)], &self.hosts[..self.nodes])?;
        assert!(report["violations"] == json!([]) && report["votes"] != 0, "{report:#}");
        Ok(())
    }

    fn confirm(&self, on: usize, off: &[usize]) -> Result<bool> {
        let mut words = vec!["fence", "confirm", "--yes"];
        words.extend(off.iter().map(|n| self.hosts[*n].name()));
        let output = self.vipd(on).ctl(&words)?;
        print!("{}", printed(&output));
        Ok(output.status.success())
    }
}

fn the_last_node_serves_on(label: &str, nodes: usize, witnesses: usize) -> Result {
    let mut cluster = Cluster::start(label, nodes, witnesses)?;
    let holder = cluster.crash_until_two_are_left()?;
    let (since, from) = (cluster.active_since(holder)?, Stamp::now());
    let other = cluster.other(holder);
    let decider = cluster.vipd(other).status()?["voting"]["decides-alone"].take();
    assert_eq!(decider, cluster.hosts[holder].name());
    cluster.crash(other)?;
    assert_eq!(
        (cluster.holder()?, cluster.active_since(holder)?),
        (holder, since),
        "it lost its lease"
    );
    println!("the last loss: longest gap {:.1?}", cluster.monitor.report(from).longest_outage());
    print!("{}", printed(&cluster.vipd(holder).ctl(&["status"])?));
    cluster.recover()
}

#[test]
fn the_last_of_three_nodes_serves_after_two_crashes() -> Result {
    the_last_node_serves_on("loss3", 3, 0)
}

#[test]
fn a_node_serves_after_the_other_one_and_the_witness_have_crashed() -> Result {
    the_last_node_serves_on("loss2w", 2, 1)
}

#[test]
fn the_last_node_of_a_larger_cluster_serves_after_all_others_have_crashed() -> Result {
    let shapes = [(3, 1), (5, 0), (4, 1)];
    shapes
        .into_iter()
        .try_for_each(|(nodes, witnesses)| the_last_node_serves_on("loss5", nodes, witnesses))
}

#[test]
fn two_hosts_serve_if_the_holder_fails_during_the_reboot_of_another_one() -> Result {
    let mut cluster = Cluster::start_with("anytwo", 3, 0, Config::new("lb"))?;
    let holder = cluster.holder()?;
    let away = cluster.other(holder);
    cluster.shut_down(away)?;
    pause(SHORT_VOTER_TIMEOUT + 3 * SECOND);
    cluster.crash(holder)?;
    cluster.boot(away)?;
    assert_ne!(cluster.holder()?, holder);
    cluster.recover()
}

#[test]
fn any_two_fixed_voters_serve_after_all_were_shut_down() -> Result {
    let mut cluster = Cluster::start_with("fixed", 3, 0, Config::new("lb").fixed_voters())?;
    let holder = cluster.holder()?;
    let others = [1, 2].map(|n| (holder + n) % 3);
    others.into_iter().chain([holder]).try_for_each(|n| cluster.shut_down(n))?;
    others.into_iter().try_for_each(|n| cluster.boot(n))?;
    assert_ne!(cluster.holder()?, holder);
    cluster.recover()
}

#[test]
fn the_holder_serves_on_after_the_other_node_and_then_the_witness_were_shut_down() -> Result {
    let mut cluster = Cluster::start_with("tiestops", 2, 1, Config::new("lb"))?;
    let holder = cluster.holder()?;
    let since = cluster.active_since(holder)?;
    [1 - holder, 2].into_iter().try_for_each(|n| cluster.shut_down(n))?;
    wait_condition(cluster.vipd(holder), "decides-alone", LIMIT)?;
    assert_eq!(cluster.vipd(holder).status()?["voting"]["voters"][2]["stopped"], true);
    assert_eq!((cluster.holder()?, cluster.active_since(holder)?), (holder, since));
    cluster.recover()
}

#[test]
fn a_host_with_the_only_vote_that_boots_alone_serves_only_after_a_confirmation() -> Result {
    let mut cluster = Cluster::start("loneboot", 3, 0)?;
    let holder = cluster.crash_until_two_are_left()?;
    [cluster.other(holder), holder].into_iter().try_for_each(|n| cluster.crash(n))?;
    cluster.boot(holder)?;
    let booted = Stamp::now();
    // Longer than it listens for a newer record.
    pause(5 * SECOND);
    assert_eq!(cluster.monitor.report(booted).hosts().len(), 0, "it serves by its old record");
    let status = cluster.vipd(holder).status()?.to_string();
    assert!(status.contains("has not heard a majority"), "{status}");
    assert!(cluster.confirm(holder, &[1, 2].map(|n| (holder + n) % 3))?);
    assert_eq!(cluster.holder()?, holder);
    // A restart of vipd is no boot, even if it takes longer than the lease.
    cluster.daemons[holder] = None;
    pause(2 * SECOND);
    cluster.boot(holder)?;
    assert_eq!(cluster.holder()?, holder);
    cluster.recover()
}

#[test]
fn the_host_with_the_only_vote_can_be_stopped() -> Result {
    let mut cluster = Cluster::start("laststop", 3, 0)?;
    let holder = cluster.crash_until_two_are_left()?;
    let from = Stamp::now();
    let mut stopped = cluster.daemons[holder].take().expect("vipd runs there");
    stopped.process.term()?;
    stopped.process.wait(LIMIT)?;
    assert_eq!(cluster.holder()?, cluster.other(holder));
    println!("the stop: longest gap {:.1?}", cluster.monitor.report(from).longest_outage());
    cluster.recover()
}

#[test]
fn after_a_crash_of_the_host_with_the_only_vote_a_confirmation_restores_the_service() -> Result {
    let mut cluster = Cluster::start("lastcrash", 3, 0)?;
    let holder = cluster.crash_until_two_are_left()?;
    let left = cluster.other(holder);
    cluster.crash(holder)?;
    wait_condition(cluster.vipd(left), "no-majority", LIMIT)?;
    print!("{}", printed(&cluster.vipd(left).ctl(&["status"])?));
    assert!(!cluster.confirm(left, &[holder])?, "the third host is silent, too");
    assert!(cluster.confirm(left, &[holder, 3 - holder - left])?);
    assert_eq!(cluster.holder()?, left);
    cluster.recover()
}

#[test]
fn a_voter_that_has_left_the_file_is_put_back_to_confirm_it() -> Result {
    let mut cluster = Cluster::start_with("removedvote", 4, 0, Config::new("lb"))?;
    (1..4).try_for_each(|n| cluster.crash(n))?;
    let whole = cluster.config.clone();
    let tables = whole.split("[[").filter(|table| !table.contains("\"h3\""));
    cluster.config = tables.collect::<Vec<_>>().join("[[");
    cluster.daemons[0] = None;
    cluster.boot(0)?;

    wait_condition(cluster.vipd(0), "no-majority", LIMIT)?;
    let status = printed(&cluster.vipd(0).ctl(&["status", "--json"])?);
    assert!(status.contains("put the removed host back"), "{status}");
    assert!(!status.contains("fence confirm"), "{status}");

    cluster.config = whole;
    cluster.daemons[0] = None;
    cluster.boot(0)?;
    wait_until("the confirmation", LIMIT, || cluster.confirm(0, &[1, 2, 3]))?;
    assert_eq!(cluster.holder()?, 0);
    Ok(())
}

#[test]
fn after_a_majority_has_crashed_at_once_a_confirmation_restores_the_service() -> Result {
    let mut cluster = Cluster::start("majority", 4, 1)?;
    assert!(!cluster.confirm(0, &[1, 2, 3, 4])?, "they run");
    [1, 2, 3].into_iter().try_for_each(|n| cluster.crash(n))?;
    wait_until("the confirmation", LIMIT, || cluster.confirm(0, &[1, 2, 3]))?;
    cluster.wait_voters(1)?;
    cluster.recover()
}

#[test]
fn with_fencing_the_last_node_serves_when_the_devices_report_the_others_off() -> Result {
    let mut rig = FencedCluster::new("alloff", 3, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let (left, from) = (rig.others(holder)[0], Stamp::now());
    rig.others(left).into_iter().try_for_each(|n| rig.cluster.power_loss(n))?;
    assert_eq!(rig.number(&monitor.wait_single(SECOND, LIMIT)?), left);
    println!("no host served for {:.1?}", monitor.report(from).longest_outage());
    for n in rig.others(left) {
        rig.cluster.hosts[n].power_on()?;
        rig.start_after_boot(n)?;
    }
    wait_until("three voters", LIMIT, || {
        Ok(rig.vipd(left).status()?["groups"][0]["may-fail"] == 1)
    })?;
    assert_eq!(monitor.report(from).overlaps(), []);
    assert_eq!(rig.power_changes(left), [false; 0]);
    Ok(())
}

#[test]
fn with_fencing_the_holder_serves_on_after_a_crash_and_a_stop_of_the_others() -> Result {
    let mut rig =
        FencedCluster::new("lastfence", 3, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let (others, from) = (rig.others(holder), Stamp::now());
    let since = rig.vipd(holder).status()?["groups"][0]["since"].take();
    rig.cluster.power_loss(others[0])?;
    wait_condition(rig.vipd(others[1]), "voter-silent", LIMIT)?;
    pause(SECOND);
    rig.cluster.process(others[1]).term()?;
    wait_until("the stop", LIMIT, || Ok(!rig.cluster.is_running(others[1])))?;
    assert_eq!(rig.number(&monitor.wait_single(SECOND, LIMIT)?), holder);
    assert_eq!(rig.vipd(holder).status()?["groups"][0]["since"], since, "it lost its lease");
    println!("longest gap {:.1?}", monitor.report(from).longest_outage());
    assert!(rig.events(&[holder], "fence-started")?.is_empty());
    Ok(())
}

#[test]
fn with_fencing_the_holder_serves_on_after_both_others_were_stopped() -> Result {
    let mut rig =
        FencedCluster::new("stopfence", 3, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let since = rig.vipd(holder).status()?["groups"][0]["since"].take();
    for other in rig.others(holder) {
        rig.cluster.process(other).term()?;
        wait_until("the stop", LIMIT, || Ok(!rig.cluster.is_running(other)))?;
        assert_eq!(rig.number(&monitor.wait_single(SECOND, LIMIT)?), holder);
    }
    assert_eq!(rig.vipd(holder).status()?["groups"][0]["since"], since, "it lost its lease");
    Ok(())
}

#[test]
fn a_wrong_confirmation_ends_with_the_first_contact_and_the_audit_finds_it() -> Result {
    let cluster = Cluster::start("wrong", 3, 0)?;
    let holder = cluster.holder()?;
    let cut_off = cluster.other(holder);
    let others = [holder, 3 - holder - cut_off];
    for other in others {
        cluster.hosts[cut_off].cut_between(&cluster.hosts[other])?;
    }
    wait_until("the confirmation", LIMIT, || cluster.confirm(cut_off, &others))?;
    wait_until("two holders", LIMIT, || {
        Ok(cluster.monitor.report(cluster.began).overlaps().iter().any(|o| o.lasted > 100 * MS))
    })?;
    cluster.hosts[cut_off].heal()?;
    cluster.wait_voters(3)?;
    let report = audit(&cluster.hosts[holder], &cluster.hosts)?;
    println!("{:#}", report["violations"]);
    assert_eq!(report["violations"][0]["name"], "two-gates", "{report:#}");
    Ok(())
}

/// Its old record gives this host the only vote.
#[test]
fn a_confirmed_host_that_could_not_store_the_new_record_does_not_use_the_old_one() -> Result {
    let mut cluster = ThreeNodes::new("oldera", Kind::Lease)?.with_short_voter_timeout();
    let disks = cluster.hosts.iter().map(Disk::state).collect::<Result<Vec<_>>>()?;
    cluster.start_all(&cluster.config())?;
    let old = cluster.wait_holder(LIMIT)?;
    let (new, dead) = ((old + 1) % 3, (old + 2) % 3);
    let names = [old, new, dead].map(|n| cluster.hosts[n].name().to_owned());
    let monitor = cluster.monitor(5 * MS)?;
    let wait_decider = |cluster: &mut ThreeNodes, on: usize, name: &str| {
        let status = |cluster: &mut ThreeNodes| cluster.vipd(on).status().unwrap_or_default();
        wait_until(name, LIMIT, || Ok(status(cluster)["voting"]["decides-alone"] == name))
    };
    cluster.power_loss(dead)?;
    wait_decider(&mut cluster, old, &names[0])?;
    monitor.wait_single(SECOND, LIMIT)?;
    cluster.power_loss(old)?;
    wait_until("the confirmation", LIMIT, || {
        let words = ["fence", "confirm", "--yes", &names[0], &names[2]];
        Ok(cluster.vipd(new).ctl(&words)?.status.success())
    })?;
    assert_eq!(monitor.wait_single(SECOND, LIMIT)?, names[1]);

    let from = Stamp::now();
    disks[old].set_read_only(true)?;
    cluster.hosts[old].power_on()?;
    cluster.start(old)?;
    wait_decider(&mut cluster, old, &names[1])?;
    wait_condition(cluster.vipd(old), "agreement-not-kept", LIMIT)?;
    cluster.hosts[old].cut_between(&cluster.hosts[new])?;
    cluster.kill(old);
    cluster.start(old)?;
    wait_condition(cluster.vipd(old), "unsettled", LIMIT)?;
    assert_eq!(monitor.report(from).overlaps(), []);

    cluster.hosts[old].heal()?;
    cluster.power_on(dead)?;
    wait_condition(cluster.vipd(new), "voter-not-voting", LIMIT)?;
    disks[old].set_read_only(false)?;
    wait_until("three voters", LIMIT, || {
        Ok(cluster.vipd(new).status()?["groups"][0]["may-fail"] == 1)
    })?;
    cluster.kill(old);
    cluster.hosts[old].cut()?;
    cluster.start(old)?;
    // It has its record again.
    wait_condition(cluster.vipd(old), "no-majority", LIMIT).map(drop)
}

#[test]
fn a_reinstalled_host_that_cannot_be_added_is_reported() -> Result {
    let mut cluster = Cluster::start("notadded", 3, 0)?;
    let holder = cluster.holder()?;
    let (new, dead) = ((holder + 1) % 3, (holder + 2) % 3);
    cluster.crash(dead)?;
    cluster.crash(new)?;
    std::fs::remove_dir_all(cluster.hosts[new].dir().join("state")).expect("its state");
    cluster.hosts[new].power_on()?;
    cluster.daemons[new] = Some(Vipd::start_with(&cluster.hosts[new], &cluster.config, &[])?);
    wait_condition(cluster.vipd(holder), "voter-not-added", LIMIT)?;
    wait_condition(cluster.vipd(new), "voter-not-added", LIMIT)?;
    cluster.start_all()
}

#[test]
fn a_standby_that_does_not_hear_the_holder_learns_it_from_the_third_host() -> Result {
    let cluster = Cluster::start("unheard", 3, 0)?;
    let holder = cluster.holder()?;
    let standby = cluster.other(holder);
    cluster.hosts[standby].cut_between(&cluster.hosts[holder])?;
    wait_condition(cluster.vipd(standby), "voter-silent", LIMIT)?;
    assert_eq!(cluster.holder()?, holder);
    let status = cluster.vipd(standby).status()?;
    assert_eq!(status["groups"][0]["active"], cluster.hosts[holder].name(), "{status}");
    assert!(!status["conditions"].to_string().contains("nobody-serves"), "{status}");
    Ok(())
}

#[test]
fn a_deleted_record_is_written_again() -> Result {
    let cluster = Cluster::start("norecord", 3, 0)?;
    let record = cluster.hosts[0].dir().join("state/record");
    std::fs::remove_file(&record).expect("the record");
    wait_until("the record", LIMIT, || Ok(record.exists())).map(drop)
}

#[test]
fn a_restart_right_after_a_typing_error_counts_as_a_stop_in_order() -> Result {
    let cluster = Cluster::start("typo", 3, 0)?;
    cluster.hosts[0].write("vipd/vipd.toml", "oops")?;
    cluster.vipd(0).process.signal(nix::sys::signal::Signal::SIGQUIT)?;
    let is_stopped = || Ok(cluster.vipd(1).status()?["voting"]["voters"][0]["stopped"] == true);
    wait_until("the news of the stop", LIMIT, is_stopped).map(drop)
}
