//! Forged and broken packets: they move nothing, cost little, and are reported.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::vipd::{Vipd, binary};
use netns_tests::usage::Usage;
use netns_tests::{
    Capture, ForgedAdvert, Frame, Host, Injector, Lab, Random, Result, Stamp, Watch, assert_fast,
    pause, tree, wait_until,
};
use serde_json::Value;

use crate::common::*;

const INTERVAL: Duration = Duration::from_millis(100);
const HOLDER: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 132);
const ATTACKER: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 66);

/// Makes adverts that would win the election, each with one error.
struct BadAdverts {
    random: Random,
    valid: ForgedAdvert,
    turn: usize,
}

/// Makes a frame with one error.
type MakeFrame = fn(&mut BadAdverts) -> Vec<u8>;

/// The errors, and their counters.
const ERRORS: [(MakeFrame, &str); 11] = [
    (BadAdverts::checksum, "checksum-errors"),
    (BadAdverts::version, "version-errors"),
    (BadAdverts::version_2_with_auth, "version-errors"),
    (BadAdverts::kind, "invalid-type-errors"),
    (BadAdverts::truncated, "packet-length-errors"),
    (BadAdverts::hops, "ip-ttl-errors"),
    (BadAdverts::count_too_big, "packet-length-errors"),
    (BadAdverts::count_zero, "address-count-errors"),
    (BadAdverts::interval_zero, "interval-errors"),
    (BadAdverts::unknown_vrid, "vrid-errors"),
    (BadAdverts::random_body, "vrid-errors"),
];

impl BadAdverts {
    fn new() -> Self {
        let valid = ForgedAdvert::new(ATTACKER, VRID, 255, &[VIP]);
        Self { random: Random::new(1), valid, turn: 0 }
    }

    fn next(&mut self) -> Vec<u8> {
        self.turn += 1;
        ERRORS[self.turn % ERRORS.len()].0(self)
    }

    fn changed(&self, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut message = self.valid.message();
        change(&mut message);
        self.valid.frame_with(&message)
    }

    fn checksum(&mut self) -> Vec<u8> {
        // The two valid checksums differ by more than one.
        self.changed(|message| message[7] ^= 1)
    }

    fn version(&mut self) -> Vec<u8> {
        let version = [0, 1, 4, 15][self.random.below(4)];
        ForgedAdvert { version, ..self.valid.clone() }.frame()
    }

    fn version_2_with_auth(&mut self) -> Vec<u8> {
        let mut message = ForgedAdvert { version: 2, ..self.valid.clone() }.message();
        message[4] = 2;
        self.valid.frame_with(&message)
    }

    fn kind(&mut self) -> Vec<u8> {
        let kind = [0, 2, 15][self.random.below(3)];
        self.changed(|message| message[0] = 0x30 | kind)
    }

    fn truncated(&mut self) -> Vec<u8> {
        let length = 2 + self.random.below(9);
        self.changed(|message| message.truncate(length))
    }

    fn hops(&mut self) -> Vec<u8> {
        ForgedAdvert { ttl: 1, ..self.valid.clone() }.frame()
    }

    fn count_too_big(&mut self) -> Vec<u8> {
        self.changed(|message| message[3] = 200)
    }

    fn count_zero(&mut self) -> Vec<u8> {
        ForgedAdvert { addresses: Vec::new(), ..self.valid.clone() }.frame()
    }

    fn interval_zero(&mut self) -> Vec<u8> {
        ForgedAdvert { interval: 0, ..self.valid.clone() }.frame()
    }

    fn unknown_vrid(&mut self) -> Vec<u8> {
        ForgedAdvert { vrid: VRID + 1, ..self.valid.clone() }.frame()
    }

    fn random_body(&mut self) -> Vec<u8> {
        let length = 2 + self.random.below(60);
        let mut message = self.random.bytes(length);
        // With another VRID, the body cannot be valid by chance.
        message[1] = VRID + 2;
        self.valid.frame_with(&message)
    }
}

/// A holder and its backup, both vipd, and an attacker on the link.
struct Scene {
    vipds: [Vipd; 2],
    watch: Watch,
    /// The adverts of the holder.
    adverts: Capture,
    attacker: Injector,
    _lab: Lab,
}

/// The effects of an attack.
struct Seen {
    /// How long the flood took.
    took: Duration,
    longest_gap: Duration,
    adverts: usize,
    /// Percent of a core, of each daemon.
    cpu: [f64; 2],
    grown_kib: [u64; 2],
    log_lines: [usize; 2],
    before: [Value; 2],
    after: [Value; 2],
}

impl Scene {
    fn new(label: &str, keys: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let (hap1, hap2) = (host(&lab, "hap1", 132)?, host(&lab, "hap2", 133)?);
        let attacker = host(&lab, "mallory", 66)?;
        let watch = watch(&[&hap1, &hap2])?;
        let adverts = Capture::start(&hap1, "eth0", |f: &Frame| f.outgoing && f.is_vrrp())?;
        let file = File {
            nodes: &[("hap1", 132, 150), ("hap2", 133, 100)],
            routers: &[],
            addresses: &[VIP_NET, "192.168.34.86/24"],
            keys: keys.to_owned(),
        };
        let vipds = [start(&hap1, &file.text())?, start(&hap2, &file.text())?];
        watch.wait_holders(VIP.into(), &["hap1"], 5 * SECOND)?;
        // The peers have been heard and the first announcements are over.
        pause(5 * INTERVAL);
        let attacker = Injector::open(&attacker, "eth0")?;
        Ok(Self { vipds, watch, adverts, attacker, _lab: lab })
    }

    /// Measures the effects of `attack`, which returns how many packets it sent.
    fn measure(&self, name: &str, attack: impl FnOnce(&Injector) -> Result<u32>) -> Result<Seen> {
        let usage = || self.each(|vipd| Usage::of(&tree(vipd.process.pid())));
        let lines = || self.each(|vipd| vipd.process.log().lines().count());
        let statuses =
            || -> Result<[Value; 2]> { Ok([self.vipds[0].status()?, self.vipds[1].status()?]) };
        let events = || self.watch.events().len();
        let (before, usage_before, lines_before, events_before) =
            (statuses()?, usage(), lines(), events());
        let from = Stamp::now();
        let sent = attack(&self.attacker)?;
        let took = Stamp::now().since(from);
        let usage_after = usage();
        pause(2 * INTERVAL);
        let times: Vec<Stamp> =
            self.adverts.frames().iter().map(|f| f.at).filter(|at| *at >= from).collect();
        let gaps = times.windows(2).map(|pair| pair[1].since(pair[0]));
        let (lines_after, after) = (lines(), statuses()?);
        let cpu = |i: usize| {
            let used = usage_after[i].cpu.saturating_sub(usage_before[i].cpu);
            100.0 * used.as_secs_f64() / took.as_secs_f64()
        };
        let seen = Seen {
            longest_gap: gaps.max().unwrap_or(Duration::MAX),
            adverts: times.len(),
            cpu: [cpu(0), cpu(1)],
            grown_kib: [0, 1]
                .map(|i| usage_after[i].rss_kib.saturating_sub(usage_before[i].rss_kib)),
            took,
            log_lines: [0, 1].map(|i| lines_after[i].saturating_sub(lines_before[i])),
            before,
            after,
        };
        println!(
            "{name}: {:.0} packets/s for {took:.1?}; holder and backup: {:.1?} % of a core, {:?} KiB \
             more, {:?} lines; {} adverts, longest gap {:.1?}",
            f64::from(sent) / took.as_secs_f64(),
            seen.cpu,
            seen.grown_kib,
            seen.log_lines,
            seen.adverts,
            seen.longest_gap
        );
        assert_eq!(events(), events_before, "no address moves: {:?}", self.watch.events());
        assert_eq!([self.vipds[0].role(GROUP)?, self.vipds[1].role(GROUP)?], ["active", "backup"]);
        for status in [0, 1] {
            let since = |all: &[Value; 2]| all[status]["groups"][0]["since"].clone();
            assert_eq!(since(&seen.before), since(&seen.after), "the role never changed");
        }
        Ok(seen)
    }

    fn each<T>(&self, of: impl Fn(&Vipd) -> T) -> [T; 2] {
        [of(&self.vipds[0]), of(&self.vipds[1])]
    }
}

impl Seen {
    fn assert_cheap(&self) {
        let lines = usize::try_from(self.took.as_secs()).unwrap_or(usize::MAX) + 5;
        for i in [0, 1] {
            assert_fast!(self.cpu[i] < 60.0, "{:?}", self.cpu);
            assert!(self.grown_kib[i] <= 1024, "{:?}", self.grown_kib);
            assert!(self.log_lines[i] <= lines, "{:?}", self.log_lines);
        }
    }

    /// Asserts that both daemons counted it.
    fn assert_counted(&self, name: &str) {
        for i in [0, 1] {
            let [was, is] = [&self.before[i], &self.after[i]].map(|status| counter(status, name));
            assert!(is > was, "{name} stays {is}");
        }
    }
}

const DURING: Duration = Duration::from_secs(5);

#[test]
fn a_few_broken_adverts_move_nothing() -> Result {
    let scene = Scene::new("noise", "")?;
    let mut bad_adverts = BadAdverts::new();
    let seen = scene.measure("noise", |m| m.flood(20, DURING, || bad_adverts.next()))?;
    assert_fast!(seen.longest_gap < INTERVAL * 3 / 2, "{:?}", seen.longest_gap);
    seen.assert_cheap();
    for (_, name) in &ERRORS {
        seen.assert_counted(name);
    }
    Ok(())
}

#[test]
fn a_flood_of_broken_adverts_moves_nothing() -> Result {
    let scene = Scene::new("flood", "")?;
    let mut bad_adverts = BadAdverts::new();
    let seen = scene.measure("flood", |m| m.flood(20_000, DURING, || bad_adverts.next()))?;
    assert_fast!(seen.longest_gap < 2 * INTERVAL + SLACK, "{:?}", seen.longest_gap);
    seen.assert_cheap();
    for (_, name) in &ERRORS {
        seen.assert_counted(name);
    }
    Ok(())
}

/// These packets are valid, but lose the election. A holder answers such an advert, so only vipd
/// itself can limit the answers and the log.
#[test]
fn the_answers_to_a_flood_of_valid_packets_are_limited() -> Result {
    const DURING: Duration = Duration::from_secs(3);
    let scene = Scene::new("losers", "")?;
    let mut turn = 0_u8;
    let mut next = || {
        turn = turn.wrapping_add(1);
        let source = Ipv4Addr::new(192, 168, 34, 64 + turn % 16);
        match turn % 5 {
            0 => claim(VIP),
            1 => claim(Ipv4Addr::new(192, 168, 34, 86)),
            2 => ForgedAdvert::new(source, VRID, 1, &[VIP]).frame(),
            3 => claim(HOLDER),
            // The kernel itself drops what seems to come from an address of its own.
            _ => ForgedAdvert::new(HOLDER, VRID, 255, &[VIP]).frame(),
        }
    };
    let seen = scene.measure("losers", |m| m.flood(20_000, DURING, &mut next))?;
    // One answer in 10 ms, with one or two checksums, and the regular adverts.
    let seconds = usize::try_from(seen.took.as_secs()).unwrap_or(0) + 1;
    assert!(seen.adverts < 2 * 110 * seconds + 100, "{}", seen.adverts);
    assert_fast!(seen.longest_gap < 2 * INTERVAL + SLACK, "{:?}", seen.longest_gap);
    // A line a second for each of the five kinds of anomaly.
    for lines in seen.log_lines {
        assert!(lines <= 5 * (seconds + 1), "{:?}", seen.log_lines);
    }
    assert_fast!(seen.cpu.iter().all(|cpu| *cpu < 60.0), "{:?}", seen.cpu);
    assert!(seen.grown_kib.iter().all(|grown| *grown <= 1024), "{:?}", seen.grown_kib);
    let conditions = conditions(&scene.vipds[0])?;
    for name in ["foreign-router", "duplicate-node", "address-conflict", "rival"] {
        assert!(conditions.iter().any(|c| c == name), "{name}: {conditions:?}");
    }
    Ok(())
}

/// A gratuitous ARP from another machine.
fn claim(ip: Ipv4Addr) -> Vec<u8> {
    const MAC: [u8; 6] = [0x02, 0, 0, 0x0b, 0xad, 0x01];
    let mut frame = vec![0xff; 6];
    frame.extend(MAC);
    frame.extend([0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1]);
    frame.extend(MAC);
    frame.extend(ip.octets());
    frame.extend([0; 6]);
    frame.extend(ip.octets());
    frame
}

// ---- reports about other routers ----

/// A host with vipd that holds the address.
fn single_holder(lab: &Lab, keys: &str) -> Result<(Host, Vipd)> {
    let hap1 = host(lab, "hap1", 132)?;
    let nodes = [("hap1", 132, 150), ("hap2", 133, 100)];
    let keys = keys.to_owned();
    let file = File { nodes: &nodes, routers: &[], addresses: &[VIP_NET], keys };
    let mut vipd = start(&hap1, &file.text())?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;
    Ok((hap1, vipd))
}

#[test]
fn a_router_that_is_not_configured_is_reported() -> Result {
    let lab = Lab::new("foreign")?;
    let (_hap1, mut vipd) = single_holder(&lab, "")?;
    let other = host(&lab, "other", 66)?;
    let _other = keepalived::start(&other, &[Instance::new(VRID, 200, &[VIP_NET])])?;
    wait_condition(&vipd, "foreign-router", 3 * SECOND)?;
    // vipd still yields to it.
    vipd.wait_role(GROUP, "backup", SECOND)?;
    assert!(kinds(&vipd)?.contains(&(ATTACKER.to_string(), "router".to_owned())));
    Ok(())
}

#[test]
fn a_second_host_with_the_same_node_name_is_reported() -> Result {
    let lab = Lab::new("duplicate")?;
    let (hap1, vipd) = single_holder(&lab, "")?;
    let twin = host(&lab, "twin", 132)?;
    let file = hap1.dir().join("vipd/vipd.toml").to_string_lossy().into_owned();
    let program = binary("vipd")?.to_string_lossy().into_owned();
    let runtime = twin.run_dir()?.join("vipd").to_string_lossy().into_owned();
    let argv = [program.as_str(), "--config", &file, "--node", "hap1", "--runtime-dir", &runtime];
    let at = Stamp::now();
    let _second = twin.spawn("vipd", &argv)?;
    // The two ignore each other's adverts and both hold the address, which is how they are found
    // out.
    let printed = wait_condition(&vipd, "duplicate-node", 4 * SECOND)?;
    println!("duplicate-node after {:.1?}", printed.since(at));
    Ok(())
}

#[test]
fn a_holder_that_never_heard_a_peer_reports_it() -> Result {
    let lab = Lab::new("lonely")?;
    let (_hap1, vipd) = single_holder(&lab, "")?;
    let at = Stamp::now();
    assert!(!conditions(&vipd)?.contains(&"never-heard-peer".to_owned()));
    let printed = wait_condition(&vipd, "never-heard-peer", 5 * SECOND)?;
    println!("never-heard-peer after {:.1?}", printed.since(at));
    assert_eq!(vipd.role(GROUP)?, "active");
    Ok(())
}

/// keepalived with version 2 and a higher priority than vipd, for which `keys` set something else.
fn keepalived_cannot_be_understood(label: &str, keys: &str, condition: &str) -> Result {
    let lab = Lab::new(label)?;
    let path = lab.dir().join("password");
    std::fs::write(&path, "vipd1234\n").expect("the lab has a directory");
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&path, private).expect("it was written just now");
    let keys = keys.replace("PASSWORD", &path.to_string_lossy());
    let (_hap1, vipd) = single_holder(&lab, &keys)?;
    let since = vipd.status()?["groups"][0]["since"].clone();
    let other = host(&lab, "ka1", 66)?;
    let instance = Instance {
        version: 2,
        interval: SECOND,
        password: Some("wrong".to_owned()),
        ..Instance::new(VRID, 200, &[VIP_NET])
    };
    let _other = keepalived::start(&other, &[instance])?;
    wait_condition(&vipd, condition, 6 * SECOND)?;
    wait_until("keepalived holds it too", SECOND, || other.has(IpAddr::from(VIP)))?;
    pause(3 * INTERVAL);
    assert_eq!(vipd.role(GROUP)?, "active");
    assert_eq!(vipd.status()?["groups"][0]["since"], since, "it was always Active");
    Ok(())
}

#[test]
fn a_router_with_another_vrrp_version_is_reported_and_ignored() -> Result {
    keepalived_cannot_be_understood("version", "", "version-mismatch")
}

#[test]
fn a_router_with_a_wrong_password_is_reported_and_ignored() -> Result {
    let keys = "version = 2\npassword-file = \"PASSWORD\"\n";
    keepalived_cannot_be_understood("password", keys, "auth-mismatch")
}
