//! Switches that inspect ARP shut a port above 15 packets a second. These tests count all ARP that
//! each host sends, including that of its kernel.

use std::time::Duration;

use netns_tests::config::{Group, Safety};
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Capture, Frame, Result, Stamp, assert_fast, pause};

const SECOND: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(20);
/// Longer than the announcements after a takeover.
const OBSERVED: Duration = Duration::from_secs(5);

struct Scene {
    ports: Vec<Capture>,
    cluster: ThreeNodes,
    config: String,
    addresses: u8,
    counted_until: Stamp,
    highest: usize,
}

impl Scene {
    /// The addresses are all in one group, or each is in its own.
    fn start(kind: Kind, hosts: usize, addresses: u8, is_one_group: bool) -> Result<Self> {
        let mut cluster = ThreeNodes::new("arp", kind)?;
        (3..hosts).try_for_each(|_| cluster.add_host())?;
        let mut config = cluster.builder_of(&(0..hosts).collect::<Vec<_>>());
        let safety = if kind == Kind::Vrrp { Safety::Vrrp } else { Safety::Lease };
        for n in 86..85 + addresses {
            if is_one_group {
                config = config.map_groups(|group| group.address(format!("192.168.34.{n}/24")));
            } else {
                config = config.group(Group::numbered(&format!("g{n}"), n).interface("eth0"));
            }
        }
        let config = config.safety(safety).text();
        let capture = |host| Capture::start(host, "eth0", |f: &Frame| f.is_arp() && f.outgoing);
        let ports = cluster.hosts[..hosts].iter().map(capture).collect::<Result<_>>()?;
        let counted_until = Stamp::now();
        (0..hosts).try_for_each(|n| cluster.start_with(n, &config))?;
        Ok(Self { ports, cluster, config, addresses, counted_until, highest: 0 })
    }

    /// Watches what follows an event. Returns the holder.
    fn count(&mut self, event: &str) -> Result<usize> {
        self.cluster.wait_holder(WAIT)?;
        pause(OBSERVED);
        let from = std::mem::replace(&mut self.counted_until, Stamp::now()).before(SECOND);
        let peaks: Vec<_> = self.ports.iter().map(|port| peak(&port.frames(), from)).collect();
        println!("{event}: {peaks:?}");
        self.highest = peaks.into_iter().fold(self.highest, usize::max);
        self.cluster.wait_holder(WAIT)
    }

    fn assert_announced_twice(&self, holder: usize, from: Stamp, addresses: u8) {
        let frames = self.ports[holder].frames();
        for n in 0..addresses {
            let ip = [192, 168, 34, VIP.octets()[3] + n];
            let announces = |f: &&Frame| f.bytes[28..32] == ip && f.bytes[38..42] == ip;
            let all: Vec<_> = frames.iter().filter(|f| f.at > from).filter(announces).collect();
            assert!(all.len() >= 2, "{ip:?} was announced {} times", all.len());
            assert_fast!(all[1].at < all[0].at + 2 * SECOND, "{ip:?}");
        }
    }
}

/// The most frames in any second.
fn peak(frames: &[Frame], from: Stamp) -> usize {
    let count = |at: Stamp| frames.iter().filter(|f| (at..at + SECOND).contains(&f.at)).count();
    frames.iter().filter(|f| f.at >= from).map(|f| count(f.at)).max().unwrap_or(0)
}

fn stays_below_the_limit(kind: Kind, hosts: usize, addresses: u8, is_one_group: bool) -> Result {
    let mut scene = Scene::start(kind, hosts, addresses, is_one_group)?;
    scene.count("start")?;
    let mut holder = scene.count("rest")?;
    if kind == Kind::Lease {
        let next = format!("hap{}", (holder + 1) % hosts + 1);
        let report = scene.cluster.ctl(holder, &["move", GROUP, &next])?;
        println!("{}", report.trim());
        holder = scene.count("move")?;
        scene.cluster.ctl((holder + 1) % hosts, &["drill", GROUP, "--yes"])?;
        scene.count("drill")?;
        for _ in 0..2 {
            (0..hosts).try_for_each(|n| scene.cluster.process(n).freeze())?;
            pause(Duration::from_millis(700));
            (0..hosts).try_for_each(|n| scene.cluster.process(n).thaw())?;
            pause(Duration::from_millis(200));
        }
        holder = scene.count("two lapses")?;
    }
    scene.cluster.kill(holder);
    scene.cluster.start_with(holder, &scene.config)?;
    scene.cluster.vipd(holder).ctl(&["doctor"])?;
    holder = scene.count("restart and doctor")?;
    let from = Stamp::now();
    scene.cluster.power_loss(holder)?;
    holder = scene.count("power loss")?;
    scene.assert_announced_twice(holder, from, if is_one_group { scene.addresses } else { 1 });
    assert!(scene.highest < 15, "{} packets in a second", scene.highest);
    Ok(())
}

#[test]
fn three_hosts_with_one_address() -> Result {
    stays_below_the_limit(Kind::Lease, 3, 1, true)
}

#[test]
fn three_hosts_with_eight_groups() -> Result {
    stays_below_the_limit(Kind::Lease, 3, 8, false)
}

#[test]
fn seven_hosts_with_eight_addresses() -> Result {
    stays_below_the_limit(Kind::Lease, 7, 8, true)
}

#[test]
fn a_pair_with_plain_vrrp_and_eight_addresses() -> Result {
    stays_below_the_limit(Kind::Vrrp, 2, 8, true)
}
