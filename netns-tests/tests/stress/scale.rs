//! Thousands of addresses and hundreds of groups: no advert is late, and no address is lost.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use netns_tests::cluster::Cluster;
use netns_tests::config::{Config, Group};
use netns_tests::peer::vipd::Vipd;
use netns_tests::usage::cpu_percent;
use netns_tests::{Capture, Frame, Result, Stamp, assert_fast, hex, pause, wait_until};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_millis(100);

/// The addresses that frames from `mac` announce, each with the time of the first one.
fn announced(frames: &[Frame], mac: &str) -> Vec<(Stamp, Vec<u8>)> {
    let mut seen = BTreeSet::new();
    let by = mac.replace(':', "");
    let claim = |frame: &Frame| -> Option<Vec<u8>> {
        let bytes = &frame.bytes;
        let from = hex(bytes.get(6..12)?);
        // ARP: the sender's address is the target's. A neighbour advertisement names its target.
        let arp = frame.is_arp() && bytes.get(28..32) == bytes.get(38..42);
        let range = if arp { 28..32 } else { 62..78 };
        let neighbour = frame.is_nd() && bytes.get(54) == Some(&136);
        (from == by && (arp || neighbour)).then(|| bytes.get(range).map(<[u8]>::to_vec))?
    };
    let all = frames.iter().filter_map(|f| Some((f.at, claim(f)?)));
    all.filter(|(_, ip)| seen.insert(ip.clone())).collect()
}

/// The longest time between two adverts of `host`, from the first one on.
fn longest_silence(frames: &[Frame], host: IpAddr) -> Duration {
    let times: Vec<Stamp> = frames
        .iter()
        .filter(|f| f.advert().is_some_and(|a| a.source == host))
        .map(|f| f.at)
        .collect();
    let gaps = times.windows(2).map(|pair| pair[1].since(pair[0]));
    gaps.max().expect("adverts")
}

/// The measurements of a takeover of many addresses.
struct Takeover {
    frames: Vec<Frame>,
    /// From the first advert of the new holder to its first announcement, ...
    first: Duration,
    /// ... to the last new address in its kernel, and to the first announcement of the last one.
    added: Duration,
    announced: Duration,
}

/// `hap1` loses power, and `hap2` takes all of `addresses`, which `group` lists.
fn take_over(label: &str, group: Group, addresses: &[IpAddr], source: &str) -> Result<Takeover> {
    let cluster = Cluster::new(label)?;
    let config = Config::pair(group).text();
    let mut vipd1 = Vipd::start(&cluster.hap1, &config)?;
    vipd1.wait_role("many", "active", 5 * SECOND)?;
    let wanted_ips: BTreeSet<IpAddr> = addresses.iter().copied().collect();
    let present = |at: Stamp, host: &str| {
        let events = cluster.watch.events();
        let of = events
            .into_iter()
            .filter(|e| e.at >= at && e.host == host && e.added && wanted_ips.contains(&e.ip));
        let times: Vec<(IpAddr, Stamp)> = of.map(|e| (e.ip, e.at)).collect();
        let ips: BTreeSet<IpAddr> = times.iter().map(|(ip, _)| *ip).collect();
        (ips == wanted_ips, times.last().map(|(_, at)| *at))
    };
    let start = Stamp::default();
    wait_until("all addresses on hap1", 30 * SECOND, || Ok(present(start, "hap1").0))?;
    let mut vipd2 = Vipd::start(&cluster.hap2, &config)?;
    vipd2.wait_role("many", "backup", 5 * SECOND)?;

    let wanted = |f: &Frame| f.is_vrrp() || f.is_arp() || f.is_nd();
    let capture = Capture::start(&cluster.client, "eth0", wanted)?;
    let at = cluster.hap1.power_loss()?;
    vipd2.wait_role("many", "active", 3 * SECOND)?;
    wait_until("all addresses on hap2", 30 * SECOND, || Ok(present(at, "hap2").0))?;
    let mac = cluster.hap2.mac();
    wait_until("the announcement of all", 30 * SECOND, || {
        Ok(announced(&capture.frames(), &mac).len() >= addresses.len())
    })?;
    // The announcements go on for 3 s. Then an operator changes other addresses.
    pause(3500 * MS);
    let others = |n| format!("addr add 10.35.0.{n}/32 dev lo\naddr del 10.35.0.{n}/32 dev lo\n");
    cluster.hap2.ip(&(1..=100).map(others).collect::<String>())?;
    pause(500 * MS);
    assert_eq!(vipd2.role("many")?, "active");
    let kernel: BTreeSet<IpAddr> = cluster.hap2.addresses()?.into_iter().collect();
    assert!(addresses.iter().all(|ip| kernel.contains(ip)));

    let mut frames = capture.frames();
    let source: IpAddr = source.parse().unwrap_or_else(|_| {
        let from = frames.iter().rev().find_map(Frame::advert);
        from.expect("an advert").source
    });
    frames.retain(|f| f.at > at && f.advert().is_none_or(|a| a.source == source));
    let advert = frames.iter().find(|f| f.is_vrrp()).expect("an advert").at;
    let claims = announced(&frames, &mac);
    let (first, last) = (claims.first().expect("a first").0, claims.last().expect("a last").0);
    let added = present(at, "hap2").1.expect("a last address");
    let seen = Takeover {
        first: first.since(advert),
        added: added.since(advert),
        announced: last.since(advert),
        frames,
    };
    println!(
        "{} addresses {:?} after the power loss: the first announced after {:?}, all added after \
         {:?}, all announced after {:?}; longest silence between adverts {:?}",
        addresses.len(),
        advert.since(at),
        seen.first,
        seen.added,
        seen.announced,
        longest_silence(&seen.frames, source)
    );
    let silence = longest_silence(&seen.frames, source);
    // Half an interval late, and time for a busy machine: far too little for a takeover.
    assert_fast!(silence < INTERVAL * 3 / 2 + 50 * MS, "{silence:?}");
    Ok(seen)
}

#[test]
fn five_thousand_addresses_move_and_are_announced() -> Result {
    let addresses: Vec<IpAddr> =
        (0..5000_u32).map(|n| IpAddr::from((0x0a22_0000 + 256 + n).to_be_bytes())).collect();
    let listed: Vec<String> = addresses.iter().map(|ip| format!("{ip}/32")).collect();
    let group = Group::new("many", 85).addresses(listed);
    let seen = take_over("five-thousand", group, &addresses, "192.168.34.133")?;
    assert_fast!(seen.first < 50 * MS, "the first is announced at once: {:?}", seen.first);
    assert!(seen.first < seen.added);
    // An advert can count up to 255 addresses; the others are served all the same.
    let advert = seen.frames.iter().find(|f| f.is_vrrp()).expect("an advert");
    assert_eq!(advert.bytes[14 + 20 + 3], 255);
    Ok(())
}

#[test]
fn three_hundred_ipv6_addresses_move_and_are_announced() -> Result {
    let addresses: Vec<IpAddr> =
        (0..300).map(|n| format!("fd00:34:0:1::{n:x}").parse().expect("an address")).collect();
    let listed: Vec<String> = addresses.iter().map(|ip| format!("{ip}/128")).collect();
    let group = Group::new("many", 85).addresses(listed);
    let seen = take_over("three-hundred", group, &addresses, "its link-local address")?;
    assert_fast!(seen.first < 50 * MS, "the first is announced at once: {:?}", seen.first);
    let advert = seen.frames.iter().find(|f| f.is_vrrp()).expect("an advert");
    // What fits into 1500 bytes, the link-local one first.
    assert_eq!(advert.bytes[14 + 40 + 3], 90);
    assert!(advert.bytes.len() <= 1514, "{}", advert.bytes.len());
    Ok(())
}

#[test]
fn two_hundred_groups_stay_on_the_holder_and_move_when_it_dies() -> Result {
    let cluster = Cluster::new("two-hundred")?;
    let vip = |vrid: u8| format!("10.34.0.{vrid}");
    let group = |vrid: u8| Group::new(&format!("g{vrid}"), vrid).address(vip(vrid) + "/32");
    let config = Config::with_nodes(2).groups((1..=200).map(group)).text();
    let roles = |vipd: &Vipd, role: &str| -> Result<usize> {
        let status = vipd.status()?;
        let groups = status["groups"].as_array().cloned().unwrap_or_default();
        Ok(groups.iter().filter(|group| group["role"] == role).count())
    };
    let vipd1 = Vipd::start(&cluster.hap1, &config)?;
    let all = |vipd: &Vipd, role: &str, within| {
        let what = format!("200 times {role}");
        wait_until(&what, within, || Ok(roles(vipd, role).unwrap_or_default() == 200))
    };
    all(&vipd1, "active", 10 * SECOND)?;
    let vipd2 = Vipd::start(&cluster.hap2, &config)?;
    all(&vipd2, "backup", 10 * SECOND)?;

    let capture = Capture::start(&cluster.client, "eth0", Frame::is_vrrp)?;
    let quiet = Stamp::now();
    let pids = [vipd1.process.pid(), vipd2.process.pid()];
    let cpu = cpu_percent(&[&pids[..1], &pids[1..]], 5 * SECOND);
    println!("200 groups: {:.1} % of a core on the holder, {:.1} % on the Backup", cpu[0], cpu[1]);
    let moved: Vec<_> = cluster.watch.events().into_iter().filter(|e| e.at > quiet).collect();
    assert!(moved.is_empty(), "{moved:?}");
    let adverts: Vec<_> = capture.frames().iter().filter_map(Frame::advert).collect();
    let from_backup = adverts.iter().filter(|a| a.source.to_string() == "192.168.34.133").count();
    assert_eq!(from_backup, 0, "only the holder advertises");
    let each = adverts.len() / 200;
    assert!(each > 0, "the holder advertises");
    assert_fast!((45..=100).contains(&each), "{each} adverts of each group in 5 s");
    assert_eq!((roles(&vipd1, "active")?, roles(&vipd2, "backup")?), (200, 200));

    let at = cluster.hap1.power_loss()?;
    let last = (1..=200).try_fold(at, |last, vrid| {
        let vip = vip(vrid).parse().expect("an address");
        let came = cluster.watch.wait_event(vip, true, at, 5 * SECOND)?;
        assert_eq!(came.host, "hap2");
        Ok::<_, netns_tests::Error>(last.max(came.at))
    })?;
    println!("all 200 are on the other host {:?} after the power loss", last.since(at));
    all(&vipd2, "active", SECOND)?;
    // Three intervals and the skew, and time for 200 addresses.
    assert_fast!(last.since(at) < 1500 * MS, "{:?}", last.since(at));
    Ok(())
}
