//! vipd and keepalived in one virtual router: the right host holds the address, and no other.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::vipd::Vipd;
use netns_tests::{Host, Lab, Proc, Result, Stamp, Watch, assert_fast, pause};

use crate::common::*;

/// The protocol of the routers.
#[derive(Clone, Copy, Debug)]
struct Wire {
    label: &'static str,
    version: u8,
    /// The address, which decides the family.
    vip: &'static str,
    interval: Duration,
    password: Option<&'static str>,
    unicast: bool,
}

impl Wire {
    const V2: Self = Self {
        label: "v2",
        version: 2,
        vip: VIP_NET,
        interval: SECOND,
        password: None,
        unicast: false,
    };
    const V3: Self =
        Self { label: "v3", version: 3, interval: Duration::from_millis(300), ..Self::V2 };
    const V6: Self = Self { label: "v6", vip: VIP6_NET, ..Self::V3 };

    fn ip(&self) -> IpAddr {
        let (ip, _) = self.vip.split_once('/').expect("it has a prefix length");
        ip.parse().expect("it is an address")
    }

    /// What its adverts list: over IPv6 the virtual router's link-local address comes first.
    fn listed(&self) -> impl Iterator<Item = &'static str> {
        let link_local = self.ip().is_ipv6().then_some("fe80::200:5eff:fe00:255/64");
        link_local.into_iter().chain([self.vip])
    }

    /// The address that host `n` sends its adverts from.
    fn source(&self, n: u8) -> String {
        match (self.ip(), self.unicast) {
            (IpAddr::V4(_), _) => v4(n),
            (IpAddr::V6(_), true) => v6(n),
            // The lab numbers its hardware addresses in the order of the hosts.
            (IpAddr::V6(_), false) => format!("fe80::ff:fe00:{}", n - FIRST + 1),
        }
    }
}

/// The number of the first host.
const FIRST: u8 = 132;
const NUMBERS: [u8; 3] = [FIRST, FIRST + 1, FIRST + 2];

/// Three hosts on one network, and their addresses.
struct Scene {
    wire: Wire,
    lab: Lab,
    hosts: [Host; 3],
    watch: Watch,
}

impl Scene {
    fn new(wire: Wire, label: &str, names: [&str; 3]) -> Result<Self> {
        let lab = Lab::new(&format!("{}-{label}", wire.label))?;
        let [one, two, three] = [0, 1, 2].map(|i| host(&lab, names[i], NUMBERS[i]));
        let hosts = [one?, two?, three?];
        let watch = watch(&[&hosts[0], &hosts[1], &hosts[2]])?;
        Ok(Self { wire, lab, hosts, watch })
    }

    fn keepalived(&self, ix: usize, priority: u8) -> Result<Proc> {
        let Wire { version, interval, password, unicast, .. } = self.wire;
        let others = NUMBERS.iter().filter(|n| **n != NUMBERS[ix]).map(|n| self.wire.source(*n));
        let instance = Instance {
            // keepalived needs the same list as vipd, with the link-local address of the virtual
            // router first.
            addresses: self.wire.listed().map(str::to_owned).collect(),
            version,
            interval,
            password: password.map(str::to_owned),
            unicast: unicast.then(|| (self.wire.source(NUMBERS[ix]), others.collect())),
            ..Instance::new(VRID, priority, &[])
        };
        keepalived::start(&self.hosts[ix], &[instance])
    }

    /// The configuration with the hosts of `nodes` as vipd nodes and the others as routers.
    fn file(&self, nodes: &[(usize, u8)]) -> Result<String> {
        let Wire { version, interval, password, unicast, .. } = self.wire;
        let mut keys = format!(
            "version = {version}\ninterval = \"{}ms\"\npreempt = true\n",
            interval.as_millis()
        );
        if unicast {
            keys.push_str("transport = \"unicast\"\n");
        }
        if unicast && self.wire.ip().is_ipv6() {
            // keepalived leaves the hop limit of these to the kernel.
            keys.push_str("min-ttl = 64\n");
        }
        if let Some(password) = password {
            let path = self.hosts[0].write("password", &format!("{password}\n"))?;
            let private = std::fs::Permissions::from_mode(0o600);
            std::fs::set_permissions(&path, private).expect("it was written just now");
            let _ = writeln!(keys, "password-file = \"{}\"", path.display());
        }
        let is_node = |ix: &usize| nodes.iter().any(|(node, _)| node == ix);
        let routers: Vec<(&str, String)> = (0..3)
            .filter(|ix| !is_node(ix))
            .map(|ix| (self.hosts[ix].name(), self.wire.source(NUMBERS[ix])))
            .collect();
        let nodes: Vec<(&str, u8, u8)> =
            nodes.iter().map(|(ix, p)| (self.hosts[*ix].name(), NUMBERS[*ix], *p)).collect();
        let addresses = [self.wire.vip];
        Ok(File { nodes: &nodes, routers: &routers, addresses: &addresses, keys }.text())
    }

    fn vipd(&self, ix: usize, nodes: &[(usize, u8)]) -> Result<Vipd> {
        start(&self.hosts[ix], &self.file(nodes)?)
    }

    /// Waits until host `ix` holds the address alone, and returns how long after `from` it got it.
    fn moves_to(&self, ix: usize, what: &str, from: Stamp) -> Result<Duration> {
        self.watch.wait_holders(self.wire.ip(), &[self.hosts[ix].name()], 10 * SECOND)?;
        let took = self.watch.wait_event(self.wire.ip(), true, from, SECOND)?.at.since(from);
        println!("{}: {what}: moved after {took:.1?}", self.lab.prefix());
        Ok(took)
    }

    /// Asserts that the address was added on these hosts in this order, and at no other time.
    fn assert_holders(&self, names: &[&str]) {
        let all = self.watch.events().into_iter();
        let mut added: Vec<_> =
            all.filter(|e| e.added && e.ip == self.wire.ip()).map(|e| e.host).collect();
        // The kernel may report an address more than once.
        added.dedup();
        assert_eq!(added, names);
        // Two hosts have it for no longer than an advert and its answer take.
        for (from, to) in self.watch.two_holders(self.wire.ip()) {
            assert_fast!(
                to.since(from) < self.wire.interval + SLACK,
                "two holders for {:?}",
                to.since(from)
            );
        }
    }
}

/// vipd (150) between keepalived (200) and keepalived (100).
fn vipd_between_keepaliveds(wire: Wire) -> Result {
    let scene = Scene::new(wire, "kvk", ["ka1", "hap1", "ka2"])?;
    let begin = Stamp::now();
    let nodes = [(1, 150)];
    let mut vipd = scene.vipd(1, &nodes)?;
    scene.moves_to(1, "vipd is first", begin)?;
    let low = scene.keepalived(2, 100)?;

    let at = Stamp::now();
    let high = scene.keepalived(0, 200)?;
    scene.moves_to(0, "keepalived preempts vipd", at)?;
    vipd.wait_role(GROUP, "backup", SECOND)?;
    let status = vipd.status()?;
    assert_eq!(status["groups"][0]["active"], "ka1", "{status:#}");
    assert_eq!(
        kinds(&vipd)?,
        [("ka1".to_owned(), "router".to_owned()), ("ka2".to_owned(), "router".to_owned())]
    );
    assert_eq!(conditions(&vipd)?.iter().find(|c| *c == "foreign-router"), None);

    let at = Stamp::now();
    high.term()?;
    assert_followed_stop(scene.moves_to(1, "keepalived stops", at)?, wire.interval);
    drop(high);

    let at = Stamp::now();
    let high = scene.keepalived(0, 200)?;
    scene.moves_to(0, "keepalived comes back", at)?;
    // A killed keepalived leaves its address behind, so the test removes it.
    let at = Stamp::now();
    high.kill_tree()?;
    scene.hosts[0].ip(&format!("addr del {} dev eth0\n", wire.vip))?;
    scene.moves_to(1, "keepalived is killed", at)?;

    let at = Stamp::now();
    vipd.process.term()?;
    assert_followed_stop(scene.moves_to(2, "vipd stops", at)?, wire.interval);
    vipd.process.wait(3 * SECOND)?;
    let log = vipd.process.log();
    let by_address = format!("moved: now on {}", wire.source(FIRST));
    assert!(log.contains("moved: now on ka1") && !log.contains(&by_address), "{log}");

    let at = Stamp::now();
    let _vipd = scene.vipd(1, &nodes)?;
    scene.moves_to(1, "vipd preempts keepalived", at)?;
    scene.assert_holders(&["hap1", "ka1", "hap1", "ka1", "hap1", "ka2", "hap1"]);
    drop(low);
    Ok(())
}

/// keepalived (150) between vipd (200) and vipd (100).
fn keepalived_between_vipds(wire: Wire) -> Result {
    let scene = Scene::new(wire, "vkv", ["hap1", "ka1", "hap2"])?;
    let begin = Stamp::now();
    let nodes = [(0, 200), (2, 100)];
    let middle = scene.keepalived(1, 150)?;
    scene.moves_to(1, "keepalived is first", begin)?;
    let mut low = scene.vipd(2, &nodes)?;

    let at = Stamp::now();
    let mut high = scene.vipd(0, &nodes)?;
    scene.moves_to(0, "vipd preempts keepalived", at)?;
    let kinds = kinds(&low)?;
    assert!(kinds.contains(&("ka1".to_owned(), "router".to_owned())), "{kinds:?}");
    assert!(kinds.contains(&("hap1".to_owned(), "node".to_owned())), "{kinds:?}");

    let at = Stamp::now();
    high.process.term()?;
    assert_followed_stop(scene.moves_to(1, "vipd stops", at)?, wire.interval);
    high.process.wait(3 * SECOND)?;

    let at = Stamp::now();
    middle.term()?;
    assert_followed_stop(scene.moves_to(2, "keepalived stops", at)?, wire.interval);
    drop(middle);

    let at = Stamp::now();
    let _middle = scene.keepalived(1, 150)?;
    scene.moves_to(1, "keepalived preempts vipd", at)?;
    low.wait_role(GROUP, "backup", SECOND)?;
    assert_eq!(conditions(&low)?.iter().find(|c| *c == "foreign-router"), None);
    scene.assert_holders(&["ka1", "hap1", "ka1", "hap2", "ka1"]);
    Ok(())
}

/// Both at the same time, because most of it is waiting.
fn hands_over_in_every_direction(wire: Wire) {
    let run = |scene: fn(Wire) -> Result| move || scene(wire).map_err(|e| e.to_string());
    let results = std::thread::scope(|scope| {
        let one = scope.spawn(run(vipd_between_keepaliveds));
        let two = scope.spawn(run(keepalived_between_vipds));
        [one.join(), two.join()]
    });
    for result in results {
        assert_eq!(result.expect("the scene did not panic"), Ok(()));
    }
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v2() {
    hands_over_in_every_direction(Wire::V2);
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v2_with_a_password() {
    let wire = Wire { label: "v2auth", password: Some("vipd1234"), ..Wire::V2 };
    hands_over_in_every_direction(wire);
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v2_unicast() {
    hands_over_in_every_direction(Wire { label: "v2uni", unicast: true, ..Wire::V2 });
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v3() {
    hands_over_in_every_direction(Wire::V3);
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v3_unicast() {
    hands_over_in_every_direction(Wire { label: "v3uni", unicast: true, ..Wire::V3 });
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v3_over_ipv6() {
    hands_over_in_every_direction(Wire::V6);
}

#[test]
fn vipd_and_keepalived_take_over_from_each_other_v3_unicast_over_ipv6() {
    hands_over_in_every_direction(Wire { label: "v6uni", unicast: true, ..Wire::V6 });
}

/// keepalived drops adverts without a pseudo-header in the checksum, and logs each of them.
#[test]
fn keepalived_as_a_backup_accepts_the_adverts_of_vipd() -> Result {
    let wire = Wire::V3;
    let scene = Scene::new(wire, "beside", ["client", "hap1", "ka2"])?;
    let _vipd = scene.vipd(1, &[(1, 150)])?;
    scene.watch.wait_holders(wire.ip(), &["hap1"], 2 * SECOND)?;
    let low = scene.keepalived(2, 100)?;
    netns_tests::wait_until("a keepalived that waits", 5 * SECOND, || {
        Ok(low.log().contains("Entering BACKUP STATE"))
    })?;
    pause(10 * wire.interval);
    let log = low.log();
    assert!(!log.to_lowercase().contains("checksum") && !log.contains("MASTER"), "{log}");
    Ok(())
}
