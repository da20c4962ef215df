//! Tests of the lab: a fault has no other effect, a measurement is right, and nothing is left
//! behind.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use netns_tests::peer::{backend::Backend, frr, haproxy, keepalived};
use netns_tests::{
    ArpProbe, Capture, ForgedAdvert, Frame, Host, HttpProbe, Injector, Lab, Probe, Random, Result,
    Stamp, Watch, assert_fast, http, netns, pause, run, wait_until,
};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
const VIP_NET: &str = "192.168.34.85/24";

/// Two hosts and a client.
fn pair(label: &str) -> Result<(Lab, Host, Host, Host)> {
    let lab = Lab::new(label)?;
    let hap1 = lab.host("hap1", &["192.168.34.132/24", "fd00:34::132/64"])?;
    let hap2 = lab.host("hap2", &["192.168.34.133/24", "fd00:34::133/64"])?;
    let client = lab.host("client", &["192.168.34.200/24", "fd00:34::200/64"])?;
    Ok((lab, hap1, hap2, client))
}

/// Whether `from` reaches `to`. The first requests may be lost while a link comes up.
fn pings(from: &Host, to: &str) -> bool {
    wait_until("an answer", 3 * SECOND, || Ok(!is_cut_off(from, to))).is_ok()
}

/// Whether `from` does not reach `to`.
fn is_cut_off(from: &Host, to: &str) -> bool {
    !from.run(&["ping", "-c1", "-W", "0.5", to]).expect("ping runs").status.success()
}

fn vip(port: u16) -> SocketAddr {
    SocketAddr::from((VIP, port))
}

#[test]
fn hosts_reach_each_other() -> Result {
    let (_lab, hap1, hap2, client) = pair("ping")?;

    assert!(pings(&client, "192.168.34.132"));
    assert!(pings(&client, "fd00:34::133"));
    assert!(pings(&hap1, "192.168.34.133"));
    assert_eq!(
        (hap1.mac().as_str(), hap2.mac().as_str()),
        ("02:00:00:00:00:01", "02:00:00:00:00:02")
    );
    let root = run::stdout(&["ip", "-o", "link"])?;
    assert!(!root.contains("hap1"), "{root}");
    Ok(())
}

#[test]
fn a_second_interface_is_on_a_second_network() -> Result {
    let (lab, hap1, hap2, client) = pair("plug")?;
    hap1.plug("eth1", "back", &["10.0.0.1/24"])?;
    hap2.plug("eth1", "back", &["10.0.0.2/24"])?;
    assert!(pings(&hap1, "10.0.0.2"));
    assert!(is_cut_off(&client, "10.0.0.2"));
    assert_eq!(lab.hosts().len(), 3);
    Ok(())
}

#[test]
fn a_cut_in_one_direction_leaves_the_other_open() -> Result {
    let (lab, hap1, hap2, _client) = pair("cut")?;
    assert!(pings(&hap1, "192.168.34.133"));
    // A kernel with a new interface also sends IPv6 by itself.
    let theirs = |f: &Frame| !f.outgoing && (f.is_arp() || f.bytes[12..14] == [0x08, 0]);
    let heard = Capture::start(&hap2, "eth0", theirs)?;
    hap1.cut_in()?;
    let heard_back = Capture::start(&hap1, "eth0", theirs)?;
    assert!(is_cut_off(&hap1, "192.168.34.133"));
    assert!(!heard.frames().is_empty(), "out is open");
    assert!(heard_back.frames().is_empty(), "in is cut: {:?}", heard_back.frames());
    hap1.heal()?;
    assert!(pings(&hap1, "192.168.34.133"));

    hap1.cut_out()?;
    let before = heard.frames().len();
    assert!(is_cut_off(&hap1, "192.168.34.133"));
    assert_eq!(heard.frames().len(), before, "out is cut");
    lab.heal()?;
    assert!(pings(&hap1, "192.168.34.133"));
    Ok(())
}

#[test]
fn a_cut_between_two_hosts_leaves_their_other_connections() -> Result {
    let (_lab, hap1, hap2, client) = pair("between")?;
    hap1.cut_between(&hap2)?;
    assert!(is_cut_off(&hap1, "192.168.34.133"));
    assert!(pings(&client, "192.168.34.132"));
    assert!(pings(&client, "192.168.34.133"));
    hap2.heal()?;
    assert!(pings(&hap1, "192.168.34.133"));
    Ok(())
}

#[test]
fn frames_are_lost_at_about_the_requested_rate() -> Result {
    let (_lab, hap1, _hap2, client) = pair("loss")?;
    hap1.echo(7)?;
    // A lost ARP request is retried a second later only.
    assert!(pings(&client, "192.168.34.132"));
    hap1.lossy(30)?;
    let probe = Probe::start(&client, "192.168.34.132:7".parse().expect("an address"), MS)?;
    wait_until("enough requests", 5 * SECOND, || Ok(probe.timeline().asked > 1000))?;
    let seen = probe.timeline();
    let lost = 100 * seen.lost() / seen.asked;
    // 30 % each way, so 51 % of the round trips.
    assert!((41..62).contains(&lost), "{lost} % of {}", seen.asked);
    Ok(())
}

#[test]
fn a_host_without_power_sends_nothing_and_boots_with_the_same_addresses() -> Result {
    let (_lab, hap1, _hap2, client) = pair("power")?;
    let heard = Capture::start(&client, "eth0", |f: &Frame| !f.outgoing)?;
    let mut sleeper = hap1.spawn("sleep", &["sleep", "1000"])?;
    let mut server = haproxy::start(&hap1, haproxy::Mode::Tcp, 9, &[])?;
    let connection = netns::run_in(client.namespace(), || {
        std::net::TcpStream::connect("192.168.34.132:9")
            .map_err(netns_tests::Error::io("connect to hap1"))
    })?;
    hap1.ip("addr add 192.168.34.85/24 dev eth0\n")?;
    assert_eq!(hap1.processes().len(), 2);
    std::fs::write(hap1.run_dir()?.join("left"), "").expect("the run directory is there");

    let at = hap1.power_loss()?;
    assert!(!sleeper.wait(SECOND)?.success());
    assert!(!server.wait(SECOND)?.success());
    assert!(!hap1.has_power() && hap1.processes().is_empty());
    pause(50 * MS);
    // A multicast report may still be on its way, but no FIN or RST.
    let is_tcp = |f: &Frame| f.bytes.get(12..14) == Some(&[8, 0]) && f.bytes.get(23) == Some(&6);
    let heard = heard.frames().into_iter();
    let printed: Vec<Frame> = heard.filter(|f| f.at > at && is_tcp(f)).collect();
    assert!(printed.is_empty(), "no FIN or RST leaks: {printed:?}");
    drop(connection);

    let mac = hap1.mac();
    hap1.power_on()?;
    assert!(pings(&client, "192.168.34.132"));
    assert!(!hap1.has(VIP.into())?, "a virtual address does not survive");
    assert!(!hap1.run_dir()?.join("left").exists(), "nor does /run");
    let link = hap1.run(&["ip", "-o", "link", "show", "eth0"])?;
    assert!(String::from_utf8_lossy(&link.stdout).contains(&mac));
    Ok(())
}

#[test]
fn a_host_sees_that_its_cable_is_unplugged() -> Result {
    let (_lab, hap1, _hap2, client) = pair("carrier")?;
    let no_carrier = || -> Result<bool> {
        let link = hap1.run(&["ip", "-o", "link", "show", "eth0"])?;
        Ok(String::from_utf8_lossy(&link.stdout).contains("NO-CARRIER"))
    };
    hap1.carrier_down()?;
    wait_until("no carrier", 2 * SECOND, no_carrier)?;
    hap1.carrier_up()?;
    wait_until("a carrier", 2 * SECOND, || Ok(!no_carrier()?))?;
    assert!(pings(&client, "192.168.34.132"));
    hap1.link_down()?;
    assert!(is_cut_off(&client, "192.168.34.132"));
    hap1.link_up()?;
    assert!(pings(&client, "192.168.34.132"));
    Ok(())
}

#[test]
fn a_frozen_program_does_nothing_until_it_thaws() -> Result {
    let (_lab, hap1, _hap2, _client) = pair("freeze")?;
    let mut process = hap1.spawn("loop", &["sh", "-c", "while :; do echo x; sleep 0.01; done"])?;
    wait_until("output", 2 * SECOND, || Ok(!process.log().is_empty()))?;
    process.freeze()?;
    pause(30 * MS);
    let frozen = process.log().len();
    pause(100 * MS);
    assert_eq!(process.log().len(), frozen);
    process.thaw()?;
    wait_until("more output", 2 * SECOND, || Ok(process.log().len() > frozen))?;
    process.term()?;
    process.wait(SECOND)?;
    assert!(!process.is_running());
    Ok(())
}

#[test]
fn captured_frames_have_the_time_and_direction_of_the_kernel() -> Result {
    let (lab, hap1, _hap2, client) = pair("capture")?;
    let before = Stamp::now();
    let capture = Capture::start(&hap1, "eth0", Frame::any)?;
    assert!(pings(&client, "192.168.34.132"));
    let after = Stamp::now();
    let frames = capture.frames();
    assert!(frames.iter().any(|f| f.outgoing) && frames.iter().any(|f| !f.outgoing));
    assert!(frames.iter().all(|f| f.at > before), "{frames:?}");
    assert!(frames.iter().filter(|f| !f.is_nd()).any(|f| f.at < after), "{frames:?}");

    let verdicts = capture.tshark_verdicts(&lab.dir().join("ping.pcap"), &[])?;
    assert!(verdicts.len() >= frames.len());
    assert!(verdicts.iter().any(|v| v.protocol == "ICMP" && !v.malformed), "{verdicts:?}");
    Ok(())
}

#[test]
fn the_probe_measures_a_cut_of_known_length() -> Result {
    let (_lab, hap1, _hap2, client) = pair("probe")?;
    hap1.echo(7)?;
    for target in ["192.168.34.132:7", "[fd00:34::132]:7"] {
        let probe = Probe::start(&client, target.parse().expect("an address"), MS)?;
        probe.wait_answer(Stamp::now(), SECOND)?;
        let from = hap1.cut()?;
        pause(200 * MS);
        let healing = Stamp::now();
        let answer = probe.wait_answer(hap1.heal()?, 2 * SECOND)?;
        let seen = probe.timeline();
        let gap = seen.outage_after(from);
        assert_fast!(gap.from < from + 30 * MS, "{gap:?}");
        assert!(gap.from < healing && healing < gap.to && gap.to <= answer.at, "{gap:?}");
        assert_eq!(gap.after.as_deref(), Some("hap1"));
        assert!(seen.lost() > 0);
    }
    Ok(())
}

#[test]
fn two_holders_are_seen_in_the_kernel_and_on_the_wire() -> Result {
    let (_lab, hap1, hap2, client) = pair("two")?;
    let watch = Watch::new();
    watch.follow(&hap1)?;
    watch.follow(&hap2)?;
    let arp_probe = ArpProbe::start(&client, VIP, 5 * MS)?;
    let (add, del) =
        ("addr add 192.168.34.85/24 dev eth0\n", "addr del 192.168.34.85/24 dev eth0\n");
    hap1.ip(add)?;
    watch.wait_holders(VIP.into(), &["hap1"], SECOND)?;
    pause(30 * MS);
    assert_eq!(arp_probe.contested(), []);
    hap2.ip(add)?;
    wait_until("answers of both", SECOND, || Ok(!arp_probe.contested().is_empty()))?;
    let at = Stamp::now();
    hap1.ip(del)?;
    let gone = watch.wait_event(VIP.into(), false, at, SECOND)?;
    assert_eq!(gone.host, "hap1");
    watch.wait_holders(VIP.into(), &["hap2"], SECOND)?;
    let two = watch.two_holders(VIP.into());
    assert_eq!(two.len(), 1, "{two:?}");
    assert!(two[0].0 < at && at < two[0].1, "{two:?}");
    let contested = arp_probe.contested();

    let macs = BTreeSet::from(["020000000001".to_owned(), "020000000002".to_owned()]);
    assert_eq!(contested[0].macs, macs);
    Ok(())
}

#[test]
fn a_keepalived_pair_takes_over_after_a_power_loss() -> Result {
    let (lab, hap1, hap2, client) = pair("keepalived")?;
    let watch = Watch::new();
    for host in [&hap1, &hap2] {
        host.echo(7)?;
        watch.follow(host)?;
    }
    let adverts = Capture::start(&client, "eth0", Frame::is_vrrp)?;
    let instance = |priority| keepalived::Instance::new(85, priority, &[VIP_NET]);
    let _one = keepalived::start(&hap1, &[instance(200)])?;
    let two = keepalived::start(&hap2, &[instance(150)])?;
    watch.wait_holders(VIP.into(), &["hap1"], 5 * SECOND)?;
    let probe = Probe::start(&client, vip(7), MS)?;
    probe.wait_answer(Stamp::now(), SECOND)?;

    let at = hap1.power_loss()?;
    watch.wait_holders(VIP.into(), &["hap2"], 2 * SECOND)?;
    let answer = probe.wait_answer(at, 2 * SECOND)?;
    assert_eq!(answer.host, "hap2");
    let gap = probe.timeline().outage_after(at);
    assert!(gap.length() > 100 * MS, "{gap:?}");

    let at = Stamp::now();
    two.term()?;
    let priority0 = |f: &Frame| f.advert().is_some_and(|a| a.priority == 0 && a.vrid == 85);
    adverts.wait_for("an advert with priority 0", at, SECOND, priority0)?;
    let verdicts = adverts.tshark_verdicts(&lab.dir().join("vrrp.pcap"), &[])?;
    assert!(verdicts.iter().all(|v| v.protocol == "VRRP" && !v.malformed), "{verdicts:?}");
    Ok(())
}

#[test]
fn an_frr_pair_takes_over_after_a_stop() -> Result {
    let (_lab, hap1, hap2, client) = pair("frr")?;
    let instance = |priority| frr::Instance {
        vrid: 85,
        priority,
        version: 3,
        interval: 100 * MS,
        address: VIP.to_string(),
    };
    let mut one = frr::Frr::start(&hap1, &instance(200))?;
    let two = frr::Frr::start(&hap2, &instance(150))?;
    wait_until("hap1 to be Active", 8 * SECOND, || one.is_active())?;
    assert!(pings(&client, &VIP.to_string()));
    one.term()?;
    wait_until("hap2 to be Active", 8 * SECOND, || two.is_active())?;
    assert!(pings(&client, &VIP.to_string()));
    Ok(())
}

#[test]
fn haproxy_answers_through_the_address() -> Result {
    let (lab, hap1, _hap2, client) = pair("haproxy")?;
    let pg1 = lab.host("pg1", &["192.168.34.10/24"])?;
    let pg2 = lab.host("pg2", &["192.168.34.11/24"])?;
    let (_b1, _b2) = (Backend::start(&pg1, 8000)?, Backend::start(&pg2, 8000)?);
    let servers = [
        ("pg1", "192.168.34.10:8000".parse().expect("an address")),
        ("pg2", "192.168.34.11:8000".parse().expect("an address")),
    ];
    let _proxy = haproxy::start(&hap1, haproxy::Mode::Http, 80, &servers)?;
    hap1.ip("addr add 192.168.34.85/24 dev eth0\n")?;
    let probe = HttpProbe::start(&client, vip(80), 5 * MS, 200 * MS)?;
    probe.wait_answer(Stamp::now(), 2 * SECOND)?;
    let at = Stamp::now();
    hap1.ip("addr del 192.168.34.85/24 dev eth0\n")?;
    pause(150 * MS);
    hap1.ip("addr add 192.168.34.85/24 dev eth0\n")?;
    let back = Stamp::now();
    let answer = probe.wait_answer(back, 2 * SECOND)?;
    assert_eq!(answer.host, "hap1");
    let gap = probe.timeline().outage_after(at);
    assert!(gap.length() > 100 * MS, "{gap:?}");
    assert_eq!(http::get(&client, vip(80), SECOND)?, "hap1");
    let direct =
        http::get(&client, SocketAddr::new(IpAddr::from([192, 168, 34, 11]), 8000), SECOND)?;
    assert_eq!(direct, "pg2");
    Ok(())
}

#[test]
fn keepalived_accepts_a_forged_advert_and_a_flood_keeps_to_its_rate() -> Result {
    let (_lab, hap1, _hap2, client) = pair("forge")?;
    let watch = Watch::new();
    watch.follow(&hap1)?;
    let _one = keepalived::start(&hap1, &[keepalived::Instance::new(85, 200, &[VIP_NET])])?;
    watch.wait_holders(VIP.into(), &["hap1"], 5 * SECOND)?;
    let injector = Injector::open(&client, "eth0")?;
    let advert = ForgedAdvert::new(Ipv4Addr::new(192, 168, 34, 250), 85, 255, &[VIP]);
    injector.send(&advert.frame())?;
    watch.wait_holders(VIP.into(), &[], SECOND)?;
    let mut random = Random::new(1);
    let forger = advert.mac;
    let heard = Capture::start(&hap1, "eth0", move |f: &Frame| f.bytes[6..12] == forger)?;
    let sent = injector.flood(500, 400 * MS, || random.mutate(&advert.frame()))?;
    assert!((2..=220).contains(&sent), "{sent}");
    wait_until("all frames", SECOND, || Ok(heard.frames().len() == sent as usize))?;
    Ok(())
}

/// The next test starts this in another process. Otherwise it does nothing.
#[test]
#[ignore = "a helper of a_lab_is_removed_when_its_process_is_killed"]
fn helper_keeps_a_lab_open() -> Result {
    if std::env::var_os("KEEP_A_LAB_OPEN").is_none() {
        return Ok(());
    }
    let (lab, hap1, _hap2, _client) = pair("sit")?;
    hap1.echo(7)?;
    let _sleeper = hap1.spawn("sleep", &["sleep", "1000"])?;
    println!("\nkeeping {} {:?}", lab.prefix(), lab.dir());
    pause(60 * SECOND);
    Ok(())
}

#[test]
#[ignore = "scripts/netns.sh runs it first: the others need its result"]
fn helper_makes_the_root_file_system_of_hosts() {
    netns_tests::nspawn::Rootfs::ensure().expect("a root file system");
}

#[test]
fn a_lab_is_removed_when_its_process_is_killed() -> Result {
    for signal in ["INT", "TERM", "KILL"] {
        let mut child = Command::new(std::env::current_exe().expect("this program exists"))
            .args(["--exact", "harness::lab::helper_keeps_a_lab_open", "--ignored", "--nocapture"])
            .env("KEEP_A_LAB_OPEN", "1")
            .stdout(Stdio::piped())
            .spawn()
            .map_err(netns_tests::Error::io("start the helper"))?;
        let output = BufReader::new(child.stdout.take().expect("its output is piped"));
        let line = output.lines().map_while(std::io::Result::ok).find(|l| l.starts_with("keeping"));
        let line = line.expect("the helper prints the names of its lab");
        let mut words = line.split(' ').skip(1);
        let prefix = words.next().expect("the prefix").to_owned();
        let dir = words.next().expect("the directory").trim_matches('"').to_owned();
        let namespace = format!("{prefix}-hap1");
        wait_until("the sleeper", SECOND, || Ok(netns::processes(&namespace).len() == 1))?;
        let inside = netns::processes(&namespace);

        run::stdout(&["kill", &format!("-{signal}"), &child.id().to_string()])?;
        child.wait().map_err(netns_tests::Error::io("wait for the helper"))?;
        wait_until(&format!("the end of {prefix} after SIG{signal}"), 5 * SECOND, || {
            let names = run::stdout(&["ip", "netns", "list"])?;
            Ok(!names.contains(&prefix) && !std::path::Path::new(&dir).exists())
        })?;
        // A zombie may be left; it has no command line.
        let line = || std::fs::read(format!("/proc/{}/cmdline", inside[0])).unwrap_or_default();
        wait_until("the end of the sleeper", SECOND, || Ok(line().is_empty()))?;
    }
    Ok(())
}
