//! vipd and FRR in one virtual router. FRR always has the address, on an interface that is up only
//! while FRR is Active. So the host that answers a client is the holder.

use std::time::Duration;

use netns_tests::peer::frr::{Frr, Instance};
use netns_tests::{Capture, Frame, Host, Lab, Probe, Result, Stamp, wait_until};

use crate::common::*;

/// Port of the echo servers.
const ECHO: u16 = 7;
/// FRR takes seconds to start.
const PATIENCE: Duration = Duration::from_secs(10);

struct Scene {
    lab: Lab,
    version: u8,
    interval: Duration,
    hap1: Host,
    frr: Host,
    probe: Probe,
    adverts: Capture,
}

impl Scene {
    fn new(version: u8, interval: Duration) -> Result<Self> {
        let lab = Lab::new(&format!("frr-v{version}"))?;
        let (hap1, frr) = (host(&lab, "hap1", 132)?, host(&lab, "gw1", 133)?);
        let client = host(&lab, "client", 200)?;
        hap1.echo(ECHO)?;
        frr.echo(ECHO)?;
        let probe = Probe::start(&client, (VIP, ECHO).into(), 2 * MS)?;
        let adverts = Capture::start(&client, "eth0", Frame::is_vrrp)?;
        Ok(Self { lab, version, interval, hap1, frr, probe, adverts })
    }

    fn frr(&self, priority: u8) -> Result<Frr> {
        let Self { version, interval, .. } = *self;
        let address = VIP.to_string();
        Frr::start(&self.frr, &Instance { vrid: VRID, priority, version, interval, address })
    }

    fn file(&self, priority: u8) -> String {
        File {
            nodes: &[("hap1", 132, priority)],
            routers: &[("gw1", v4(133))],
            addresses: &[VIP_NET],
            keys: format!(
                "version = {}\ninterval = \"{}ms\"\npreempt = true\n",
                self.version,
                self.interval.as_millis()
            ),
        }
        .text()
    }

    /// Waits until `host` answers for the address, and no other host does. Returns how long after
    /// `from` it answered first.
    fn moves_to(&self, host: &str, what: &str, from: Stamp) -> Result<Duration> {
        let settled = || self.probe.timeline().answers.last().is_some_and(|a| a.host == host);
        wait_until(&format!("{what}: {host} answers"), PATIENCE, || Ok(settled()))?;
        let first = self.probe.timeline().answers;
        let first = first.iter().find(|a| a.at >= from && a.host == host).expect("it answers");
        let took = first.at.since(from);
        println!("{}: {what}: {host} answers after {took:.1?}", self.lab.prefix());

        // The loser gives up at the first advert, so after an interval only the winner answers.
        netns_tests::pause(self.interval);
        let late = Stamp::now();
        self.probe.wait_answer(late, SECOND)?;
        netns_tests::pause(self.interval);
        let answers = self.probe.timeline().answers;
        let others = answers.iter().filter(|a| a.at >= late && a.host != host).count();
        assert_eq!(others, 0, "{what}: only {host} answers");
        Ok(took)
    }

    /// The source and the priority of the last advert since `from`.
    fn last_advert(&self, from: Stamp) -> Option<(String, u8)> {
        let frames = self.adverts.frames();
        let last = frames.iter().rev().filter(|f| f.at >= from).find_map(Frame::advert)?;
        Some((last.source.to_string(), last.priority))
    }
}

fn hands_over(version: u8, interval: Duration) -> Result {
    let scene = Scene::new(version, interval)?;
    let begin = Stamp::now();
    let mut vipd = start(&scene.hap1, &scene.file(150))?;
    scene.moves_to("hap1", "vipd is first", begin)?;

    // FRR has the higher priority: it preempts vipd.
    let at = Stamp::now();
    let mut better = scene.frr(200)?;
    scene.moves_to("gw1", "FRR preempts vipd", at)?;
    vipd.wait_role(GROUP, "backup", SECOND)?;
    assert!(better.is_active()?);
    wait_until("vipd without the address", SECOND, || Ok(!scene.hap1.has(VIP.into())?))?;
    let status = vipd.status()?;
    assert_eq!(status["groups"][0]["active"], "gw1", "{status:#}");
    assert_eq!(kinds(&vipd)?, [("gw1".to_owned(), "router".to_owned())]);

    // FRR stops, and vipd takes over within its skew. FRR takes a moment to send priority 0.
    let at = Stamp::now();
    better.term()?;
    let priority0 = |f: &Frame| f.advert().is_some_and(|a| a.priority == 0);
    let priority0 = scene.adverts.wait_for("priority 0 from FRR", at, SECOND, priority0)?;
    assert_followed_stop(scene.moves_to("hap1", "FRR stops", priority0.at)?, interval);
    drop(better);
    scene.frr.ip(&format!("link del vrrp4-2-{VRID}\n"))?;

    // FRR has the lower priority: it stays Backup, takes over when vipd stops, and yields when vipd
    // is back.
    let mut worse = scene.frr(100)?;
    wait_until("FRR to listen", PATIENCE, || Ok(worse.show()?[0]["v4"]["status"] == "Backup"))?;
    netns_tests::pause(4 * interval);
    assert_eq!(vipd.role(GROUP)?, "active");
    let at = Stamp::now();
    vipd.process.term()?;
    assert_followed_stop(scene.moves_to("gw1", "vipd stops", at)?, interval);
    vipd.process.wait(3 * SECOND)?;

    let at = Stamp::now();
    let _vipd = start(&scene.hap1, &scene.file(150))?;
    scene.moves_to("hap1", "vipd preempts FRR", at)?;
    assert!(!worse.is_active()?);
    let at = Stamp::now();
    netns_tests::pause(3 * scene.interval);
    assert_eq!(scene.last_advert(at), Some((v4(132), 150)));
    worse.term()
}

#[test]
fn vipd_and_frr_take_over_from_each_other_with_vrrp_version_3() -> Result {
    hands_over(3, 300 * MS)
}

#[test]
fn vipd_and_frr_take_over_from_each_other_with_vrrp_version_2() -> Result {
    hands_over(2, SECOND)
}
