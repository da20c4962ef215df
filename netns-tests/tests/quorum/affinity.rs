//! Groups that are held on one host (`sync`), or each on another one (`spread`).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use netns_tests::cluster::Cluster;
use netns_tests::config::{Config, Group};
use netns_tests::peer::vipd::{Vipd, Witness};
use netns_tests::three_nodes::{GROUP, KEY, Kind, ThreeNodes, VIP};
use netns_tests::{Host, Lab, Result, Stamp, Watch, pause, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const OTHER: &str = "192.168.34.86";

fn name(n: usize) -> String {
    format!("hap{}", n + 1)
}

fn other() -> IpAddr {
    OTHER.parse().unwrap()
}

/// Whether exactly these hosts have the addresses.
fn held(watch: &Watch, vips: [IpAddr; 2], by: [&str; 2]) -> bool {
    vips.iter().zip(by).all(|(vip, by)| watch.holders_now(*vip).into_iter().eq([by.to_owned()]))
}

/// Each group has a lease of its own, but all are soon on one host again: after the start, when one
/// group is moved or banned, and when their host dies.
#[test]
fn groups_of_one_sync_move_together_with_a_lease() -> Result {
    let mut cluster = ThreeNodes::new("together", Kind::Lease)?;
    let files = Group::new("files", 86).address(format!("{OTHER}/24")).interface("eth0");
    let config = cluster.builder().group(files).map_groups(|group| group.sync("pair")).text();
    cluster.start_all(&config)?;
    let both = [IpAddr::from(VIP), other()];
    // Each group may be taken by another host at first.
    let together_on = |cluster: &ThreeNodes, hosts: &[usize], what: &str| {
        let (at, mut found) = (Stamp::now(), None);
        wait_until(what, 10 * SECOND, || {
            found = hosts.iter().find(|n| held(&cluster.watch, both, [&name(**n), &name(**n)]));
            Ok(found.is_some())
        })?;
        println!("{what}: both there after {:?}", Stamp::now().since(at));
        Ok::<_, netns_tests::Error>(*found.expect("waited for"))
    };
    cluster.wait_ready()?;
    let first = together_on(&cluster, &[0, 1, 2], "started")?;
    let (monitor, from) = (cluster.monitor(Duration::from_millis(1))?, Stamp::now());
    pause(SECOND);

    let next = (first + 1) % 3;
    cluster.ctl(first, &["move", "files", &name(next)])?;
    together_on(&cluster, &[next], "one was moved")?;
    pause(SECOND);
    assert!(held(&cluster.watch, both, [&name(next), &name(next)]), "they stay");

    cluster.ctl(next, &["ban", "files", &name(next), "--for", "1h"])?;
    let after = together_on(&cluster, &[first, 3 - first - next], "one was banned")?;
    let printed = cluster.ctl(next, &["explain", GROUP])?;
    println!("{printed}");
    assert!(
        printed.contains("kept together with files, which must not be held here: banned"),
        "{printed}"
    );
    let printed = cluster.ctl(next, &["status", "--all"])?;
    assert!(printed.contains("kept-together"), "{printed}");

    cluster.power_loss(after)?;
    let last = 3 - next - after;
    together_on(&cluster, &[last], "their host died")?;
    // Addresses are removed some time after the gates are closed, so the answers of the hosts
    // count.
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}

/// A router with one address inside and one outside. When a link goes down, both move.
#[test]
fn groups_of_one_sync_move_together_in_plain_vrrp() -> Result {
    let cluster = Cluster::new("together-vrrp")?;
    for (n, host) in [&cluster.hap1, &cluster.hap2].into_iter().enumerate() {
        host.plug("eth1", "br1", &[&format!("10.34.0.13{}/24", n + 2)])?;
    }
    let group = |name: &str, vrid: u8, vip: &str, nic: &str| {
        Group::new(name, vrid)
            .address(format!("{vip}/24"))
            .interface(nic)
            .preempt(true)
            .sync("router")
    };
    let config = Config::pair(group("outside", 85, "192.168.34.85", "eth0")).group(group(
        "inside",
        86,
        "10.34.0.86",
        "eth1",
    ));
    let (mut one, _two) = cluster.start(&config, "outside")?;
    let both: [IpAddr; 2] = ["192.168.34.85".parse().unwrap(), "10.34.0.86".parse().unwrap()];
    let wait = |host: &str, what: &str| {
        let at = Stamp::now();
        wait_until(what, 5 * SECOND, || Ok(held(&cluster.watch, both, [host, host])))?;
        println!("{what}: both there after {:?}", Stamp::now().since(at));
        Ok::<_, netns_tests::Error>(())
    };
    wait("hap1", "started")?;

    // The Backup gets no adverts of one group. It must not take over only this group.
    let before = cluster.watch.events().len();
    for rule in [
        "add table ip deaf",
        "add chain ip deaf in { type filter hook input priority 0; }",
        "add rule ip deaf in iifname \"eth1\" ip protocol 112 drop",
    ] {
        let done = cluster.hap2.run(&["nft", rule])?;
        assert!(done.status.success(), "{done:?}");
    }
    pause(2 * SECOND);
    assert_eq!(cluster.watch.events().len(), before, "{:?}", cluster.watch.events());
    let done = cluster.hap2.run(&["nft", "delete table ip deaf"])?;
    assert!(done.status.success(), "{done:?}");

    cluster.hap1.ip("link set eth1 down")?;
    wait("hap2", "the inner link went down")?;
    let printed = one.ctl(&["explain", "outside"])?;
    let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
    println!("{printed}");
    assert!(printed.contains("kept together with inside, which cannot be held here"), "{printed}");
    pause(SECOND);
    assert!(held(&cluster.watch, both, ["hap2", "hap2"]), "they stay");

    cluster.hap1.ip("link set eth1 up")?;
    one.wait_role("inside", "active", 10 * SECOND)?;
    wait("hap1", "it came up again")?;
    Ok(())
}

/// A check of `eth1` that concerns only `group`.
fn storage_check(group: &str) -> String {
    format!(
        "[[check]]\nname = \"storage\"\ninterface = \"eth1\"\ninterval = \"200ms\"\n\
         groups = [\"{group}\"]"
    )
}

/// A check of one group fails on a host: all groups leave the host, and come back later. If it
/// fails on every host, nothing moves.
#[test]
fn a_failed_check_of_one_group_moves_all_groups_of_its_sync_in_plain_vrrp() -> Result {
    let cluster = Cluster::new("lacks-vrrp")?;
    for host in [&cluster.hap1, &cluster.hap2] {
        host.plug("eth1", "br1", &[])?;
    }
    let group = |name: &str, vrid: u8, vip: &str| {
        Group::new(name, vrid)
            .address(format!("{vip}/24"))
            .interface("eth0")
            .preempt(true)
            .sync("pair")
    };
    let config = Config::pair(group("writes", 85, "192.168.34.85"))
        .group(group("reads", 86, OTHER))
        .tables(&storage_check("reads"));
    let (one, _two) = cluster.start(&config, "writes")?;
    let both = [IpAddr::from(VIP), other()];
    let wait = |host: &str, what: &str| {
        let at = Stamp::now();
        wait_until(what, 20 * SECOND, || Ok(held(&cluster.watch, both, [host, host])))?;
        println!("{what}: both at {host} after {:?}", Stamp::now().since(at));
        Ok::<_, netns_tests::Error>(())
    };
    wait("hap1", "started")?;

    cluster.hap1.ip("link set eth1 down")?;
    wait("hap2", "the storage is gone from hap1")?;
    let printed = one.ctl(&["explain", "writes"])?;
    let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
    println!("{printed}");
    let why = "kept together with reads, which cannot be served here: check storage fails";
    assert!(printed.contains(why), "{printed}");
    let moves = || both.map(|vip| cluster.watch.holders(vip)).concat();
    let before = moves();
    cluster.hap2.ip("link set eth1 down")?;
    pause(3 * SECOND);
    assert_eq!(moves(), before);

    cluster.hap1.ip("link set eth1 up")?;
    wait("hap1", "it is there again")?;
    let before = moves();
    cluster.hap2.ip("link set eth1 up")?;
    pause(3 * SECOND);
    assert_eq!(moves(), before);
    Ok(())
}

/// Two of three hosts have one group each. When the check of a group fails, the group moves
/// directly to the third host, whichever host notices first, and the other group stays.
#[test]
fn a_spread_group_with_a_failed_check_moves_to_the_host_without_a_group() -> Result {
    let mut cluster = ThreeNodes::new("spare", Kind::Lease)?;
    for host in &cluster.hosts {
        host.plug("eth1", "br1", &[])?;
    }
    let equal_priorities = "spread = \"each\"\npreempt = true\nrecovery-delay = \"500ms\"\n\
                 priorities = { hap1 = 150, hap2 = 150, hap3 = 150 }";
    let files = Group::new("files", 86).address(format!("{OTHER}/24")).interface("eth0");
    let config = cluster
        .builder()
        .group(files)
        .map_groups(|group| group.keys(equal_priorities))
        .tables(&storage_check("files"))
        .text();
    cluster.start_all(&config)?;
    let one_of = |cluster: &ThreeNodes, vip| cluster.watch.holders_now(vip).into_iter().next();
    let both =
        |cluster: &ThreeNodes| Some((one_of(cluster, VIP.into())?, one_of(cluster, other())?));
    wait_until("one at each of two", 10 * SECOND, || {
        Ok(both(&cluster).is_some_and(|(writes, files)| writes != files))
    })?;
    for _ in 0..6 {
        pause(2 * SECOND);
        let Some((writes, from)) = both(&cluster) else { panic!("{:?}", cluster.watch.events()) };
        let failing = (0..3).find(|n| name(*n) == from).unwrap();
        let spare = (0..3).map(name).find(|n| ![&writes, &from].contains(&n)).unwrap();
        let (files, still) =
            (cluster.watch.holders(other()).len(), cluster.watch.holders(VIP.into()));
        let at = Stamp::now();
        cluster.hosts[failing].ip("link set eth1 down")?;
        wait_until("at the host that has none", 5 * SECOND, || {
            Ok(cluster.watch.holders_now(other()).into_iter().eq([spare.clone()]))
        })?;
        println!("from {from} to {spare} after {:?}", Stamp::now().since(at));
        pause(SECOND);
        let way = cluster.watch.holders(other()).split_off(files);
        let hosts: BTreeSet<_> = way.into_iter().flat_map(|(_, hosts)| hosts).collect();
        assert!(hosts.iter().all(|host| [&from, &spare].contains(&host)), "by way of {hosts:?}");
        assert_eq!(cluster.watch.holders(VIP.into()), still, "the other stays");
        cluster.hosts[failing].ip("link set eth1 up")?;
    }
    Ok(())
}

/// Two nodes, and a witness if they have a lease.
struct Pair {
    vipds: [Option<Vipd>; 2],
    watch: Watch,
    hosts: Vec<Host>,
    _witness: Option<Witness>,
    config: String,
    _lab: Lab,
}

impl Pair {
    /// With the example of the documentation, or with plain VRRP.
    fn started(label: &str, lease: bool) -> Result<Self> {
        Self::started_with(label, lease, str::to_owned)
    }

    /// The same with a configuration that `edit` has changed.
    fn started_with(label: &str, lease: bool, edit: fn(&str) -> String) -> Result<Self> {
        let lab = Lab::new(label)?;
        let secret = lab.dir().join("secret");
        std::fs::write(&secret, KEY).unwrap();
        std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600)).unwrap();
        let config = edit(include_str!("../../../conf/active-active.toml"));
        let mut config = config.replace("/etc/vipd/secret", &secret.display().to_string());
        if !lease {
            config = config.replace("spread =", "safety = \"vrrp\"\nspread =");
        }
        let watch = Watch::new();
        let mut hosts = Vec::new();
        for (n, name) in ["hap1", "hap2", "tie"].into_iter().enumerate() {
            let host = lab.host(name, &[&format!("192.168.34.13{}/24", n + 2)])?;
            watch.follow(&host)?;
            hosts.push(host);
        }
        let witness = if lease { Some(Witness::start(&hosts[2], &[&config])?) } else { None };
        let mut pair =
            Self { vipds: [None, None], watch, hosts, _witness: witness, config, _lab: lab };
        for n in 0..2 {
            pair.start(n)?;
        }
        Ok(pair)
    }

    fn start(&mut self, n: usize) -> Result {
        self.vipds[n] = Some(Vipd::start(&self.hosts[n], &self.config)?);
        Ok(())
    }

    fn power_loss(&mut self, n: usize) -> Result {
        self.hosts[n].power_loss()?;
        self.vipds[n] = None;
        Ok(())
    }

    fn power_on(&mut self, n: usize) -> Result {
        self.hosts[n].power_on()?;
        self.watch.follow(&self.hosts[n])?;
        self.start(n)
    }

    fn wait(&self, by: [&str; 2], what: &str) -> Result {
        let at = Stamp::now();
        let vips = [IpAddr::from(VIP), other()];
        wait_until(what, 10 * SECOND, || Ok(held(&self.watch, vips, by)))?;
        println!("{what}: {by:?} after {:?}", Stamp::now().since(at));
        Ok(())
    }

    /// Asserts that nothing moves.
    fn assert_still(&self) {
        let before = self.watch.events().len();
        pause(2 * SECOND);
        assert_eq!(self.watch.events().len(), before, "{:?}", self.watch.events());
    }

    /// Waits until each host has one of the addresses, and asserts that nothing moves after that.
    fn wait_parted(&self, what: &str) -> Result {
        let parted = || {
            let [one, other] = [VIP.into(), other()].map(|vip| self.watch.holders_now(vip));
            one.len() == 1 && other.len() == 1 && one != other
        };
        wait_until(what, 10 * SECOND, || Ok(parted()))?;
        // This may have been a short state during a move.
        pause(SECOND);
        assert!(parted(), "{what}: {:?}", self.watch.events());
        self.assert_still();
        Ok(())
    }

    fn explained(&self, n: usize, group: &str) -> Result<String> {
        let printed = self.vipds[n].as_ref().unwrap().ctl(&["explain", group])?;
        Ok(String::from_utf8_lossy(&printed.stdout).into_owned())
    }
}

/// Each host has one group. When one host dies, the other one has both; when it is back, it takes
/// the group that prefers it. Nothing else moves.
fn one_group_on_each_host(label: &str, lease: bool) -> Result {
    let mut pair = Pair::started(label, lease)?;
    let apart = ["hap1", "hap2"];
    pair.wait(apart, "started")?;
    pause(2 * SECOND);
    pair.wait(apart, "settled")?;
    pair.assert_still();
    for n in 0..2 {
        let (dead, left) = (apart[n], apart[1 - n]);
        pair.power_loss(n)?;
        pair.wait([left, left], &format!("{dead} died"))?;
        let printed = pair.explained(1 - n, ["writes", "reads"][1 - n])?;
        println!("{printed}");
        assert!(printed.contains("to be kept apart from this"), "{printed}");
        pair.power_on(n)?;
        pair.wait(apart, &format!("{dead} is back"))?;
        pair.assert_still();
    }
    Ok(())
}

#[test]
fn each_of_two_hosts_has_one_spread_group_with_a_lease() -> Result {
    one_group_on_each_host("apart", true)
}

#[test]
fn each_of_two_hosts_has_one_spread_group_in_plain_vrrp() -> Result {
    one_group_on_each_host("apart-vrrp", false)
}

/// The groups prefer no host: one of them moves only because both are on one host.
fn no_preference(label: &str, lease: bool) -> Result {
    let mut pair = Pair::started_with(label, lease, |file| {
        let file = file.replace("priorities = { hap2 = 200 }\n", "");
        file.replace(
            "preempt = true\n",
            "preempt = true\npriorities = { hap1 = 150, hap2 = 150 }\n",
        )
    })?;
    pair.wait_parted("started")?;
    for (n, left) in [(0, "hap2"), (1, "hap1")] {
        pair.power_loss(n)?;
        pair.wait([left, left], "one died")?;
        pair.power_on(n)?;
        pair.wait_parted("it is back")?;
    }
    Ok(())
}

#[test]
fn a_returning_host_gets_one_of_two_spread_groups_that_prefer_no_host_with_a_lease() -> Result {
    no_preference("alike", true)
}

#[test]
fn a_returning_host_gets_one_of_two_spread_groups_that_prefer_no_host_in_plain_vrrp() -> Result {
    no_preference("equal_priorities-vrrp", false)
}
