//! A unicast group accepts adverts only from its peers.

use std::net::Ipv4Addr;
use std::time::Duration;

use netns_tests::peer::vipd::Vipd;
use netns_tests::{
    Capture, ForgedAdvert, Frame, Injector, Lab, Result, Stamp, Watch, pause, wait_until,
};

use crate::common::*;

const INTERVAL: Duration = Duration::from_millis(100);
const HOLDER: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 132);
const PEER: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 133);
const STRANGER: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 66);

struct Scene {
    vipds: [Vipd; 2],
    watch: Watch,
    adverts: Capture,
    attacker: Injector,
    _lab: Lab,
}

impl Scene {
    fn new(label: &str, keys: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let (hap1, hap2) = (host(&lab, "hap1", 132)?, host(&lab, "hap2", 133)?);
        let attacker = Injector::open(&host(&lab, "mallory", 66)?, "eth0")?;
        let watch = watch(&[&hap1, &hap2])?;
        let adverts = Capture::start(&hap1, "eth0", Frame::is_vrrp)?;
        let file = File {
            nodes: &[("hap1", 132, 150), ("hap2", 133, 100)],
            routers: &[],
            addresses: &[VIP_NET],
            keys: format!("transport = \"unicast\"\n{keys}"),
        };
        let vipds = [start(&hap1, &file.text())?, start(&hap2, &file.text())?];
        watch.wait_holders(VIP.into(), &["hap1"], 5 * SECOND)?;
        pause(5 * INTERVAL);
        Ok(Self { vipds, watch, adverts, attacker, _lab: lab })
    }

    /// Sends `advert` to the holder many times. Asserts that nothing moves, and that a counter and
    /// a condition show the error.
    fn assert_ignored(&self, advert: &ForgedAdvert, name: &str, condition: &str) -> Result {
        let mut frame = advert.frame();
        if !advert.destination.is_multicast() {
            frame[..6].copy_from_slice(&[0x02, 0, 0, 0, 0, 1]);
        }
        let events = self.watch.events().len();
        let was = counter(&self.vipds[0].status()?, name);
        let sent = self.attacker.flood(2_000, SECOND, || frame.clone())?;
        pause(INTERVAL);
        let is = counter(&self.vipds[0].status()?, name);
        println!("{condition}: {sent} sent, {} counted", is - was);
        // The kernel may drop some packets before the daemon reads them.
        assert!(is - was > u64::from(sent) / 4, "{name} went from {was} to {is}, {sent} sent");

        assert_eq!(self.watch.events().len(), events, "no address moves");
        assert_eq!(self.vipds[0].role(GROUP)?, "active");
        wait_condition(&self.vipds[0], condition, SECOND)?;
        Ok(())
    }
}

#[test]
fn adverts_from_strangers_and_by_multicast_are_ignored() -> Result {
    let scene = Scene::new("stranger", "")?;
    let valid = ForgedAdvert::new(STRANGER, VRID, 255, &[VIP]);
    let to_holder = ForgedAdvert { destination: HOLDER, ..valid.clone() };
    scene.assert_ignored(&to_holder, "transport-errors", "stranger")?;
    let from_peer = ForgedAdvert { source: PEER, ..valid };
    scene.assert_ignored(&from_peer, "transport-errors", "transport-mismatch")
}

#[test]
fn a_peer_may_be_as_many_hops_away_as_the_configuration_allows() -> Result {
    let routed = ForgedAdvert {
        destination: HOLDER,
        ttl: 254,
        ..ForgedAdvert::new(PEER, VRID, 255, &[VIP])
    };
    let strict = Scene::new("one-hop", "")?;
    strict.assert_ignored(&routed, "ip-ttl-errors", "bad-packets")?;
    drop(strict);

    let lenient = Scene::new("two-hops", "min-ttl = 254\n")?;
    let mut frame = routed.frame();
    frame[..6].copy_from_slice(&[0x02, 0, 0, 0, 0, 1]);
    let from = Stamp::now();
    lenient.attacker.send(&frame)?;
    assert_eq!(lenient.watch.wait_event(VIP.into(), false, from, SECOND)?.host, "hap1");
    Ok(())
}

#[test]
fn adverts_go_to_the_peers_only() -> Result {
    let scene = Scene::new("to-peers", "")?;
    let destinations = |f: &Frame| f.bytes.get(30..34).map(<[u8]>::to_vec);
    wait_until("some adverts", SECOND, || Ok(scene.adverts.frames().len() > 4))?;
    let all = scene.adverts.frames();
    let peer = Some(PEER.octets().to_vec());
    assert!(all.iter().filter(|f| f.outgoing).all(|f| destinations(f) == peer), "{all:?}");
    Ok(())
}
