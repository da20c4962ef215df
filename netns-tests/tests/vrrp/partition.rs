//! A network that was cut in two heals: the clients of the losing side reach the winner at once,
//! whichever side hears the other first.

use std::time::Duration;

use netns_tests::peer::keepalived::{self, Instance};
use netns_tests::peer::vipd::Vipd;
use netns_tests::stats::Summary;
use netns_tests::{
    Capture, Frame, Host, Lab, Probe, Proc, Result, Stamp, Watch, assert_fast, pause,
};

use crate::common::*;

const ECHO: u16 = 7;
const INTERVAL: Duration = Duration::from_millis(100);
/// How long the clients of the losing side may be without the address, from the first advert that
/// crosses.
const BOUND: Duration = Duration::from_millis(50);
const HEALS: usize = 10;
/// Chance decides which advert crosses first. The heals go on until both orders have occurred.
const MOST_HEALS: usize = 3 * HEALS;

/// The daemon of a side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Vipd,
    Keepalived,
}

/// The running daemons; they end when this is dropped.
#[derive(Debug, Default)]
struct Running {
    vipds: Vec<Vipd>,
    keepaliveds: Vec<Proc>,
}

/// A router, and a client beside it that sends requests to the address all the time.
struct Side {
    host: Host,
    number: u8,
    priority: u8,
    client: Host,
    probe: Probe,
    /// The adverts at the router, in and out.
    adverts: Capture,
}

impl Side {
    fn new(lab: &Lab, name: &str, number: u8, priority: u8) -> Result<Self> {
        let router = host(lab, name, number)?;
        router.echo(ECHO)?;
        let client = host(lab, &format!("near-{name}"), number + 100)?;
        let probe = Probe::start(&client, (VIP, ECHO).into(), MS)?;
        let adverts = Capture::start(&router, "eth0", Frame::is_vrrp)?;
        Ok(Self { host: router, number, priority, client, probe, adverts })
    }

    fn name(&self) -> &str {
        self.host.name()
    }

    fn start(&self, kind: Kind, file: &str, running: &mut Running) -> Result {
        match kind {
            Kind::Vipd => running.vipds.push(start(&self.host, file)?),
            Kind::Keepalived => {
                let instance = Instance::new(VRID, self.priority, &[VIP_NET]);
                running.keepaliveds.push(keepalived::start(&self.host, &[instance])?);
            }
        }
        Ok(())
    }

    /// Gives the client a fresh neighbour entry for the address, as after an answer.
    fn refresh_client_neighbour(&self) -> Result {
        let mac = self.host.mac();
        self.client.ip(&format!("neigh replace {VIP} lladdr {mac} dev eth0 nud reachable\n"))
    }

    /// The first advert of the other side that came after `from`.
    fn first_advert_of_other(&self, from: Stamp) -> Option<Stamp> {
        let frames = self.adverts.frames();
        frames.iter().find(|f| f.at >= from && !f.outgoing).map(|f| f.at)
    }
}

/// Two sides, both of which hold the address while the network is cut.
struct Scene {
    lab: Lab,
    winner: Side,
    loser: Side,
    watch: Watch,
}

/// The measurements of one heal.
struct Heal {
    /// Whether the winner's advert was the first to cross.
    winner_first: bool,
    /// From the first advert that crossed to the first answer of the winner to the client of the
    /// loser.
    client_outage: Duration,
    /// From that advert until only the winner has the address.
    overlap: Duration,
    /// The longest wait of the winner's own client.
    winner_outage: Duration,
}

impl Scene {
    fn new(label: &str) -> Result<Self> {
        let lab = Lab::new(label)?;
        let winner = Side::new(&lab, "hap1", 32, 150)?;
        let loser = Side::new(&lab, "hap2", 33, 100)?;
        let watch = watch(&[&winner.host, &loser.host])?;
        Ok(Self { lab, winner, loser, watch })
    }

    fn start(&self, winner: Kind, loser: Kind) -> Result<Running> {
        let sides = [(&self.winner, winner), (&self.loser, loser)];
        let of = |kind| sides.iter().filter(move |(_, k)| *k == kind).map(|(side, _)| side);
        let nodes: Vec<_> = of(Kind::Vipd).map(|s| (s.name(), s.number, s.priority)).collect();
        let routers: Vec<_> = of(Kind::Keepalived).map(|s| (s.name(), v4(s.number))).collect();
        let keys = "preempt = true\n".to_owned();
        let file = File { nodes: &nodes, routers: &routers, addresses: &[VIP_NET], keys }.text();
        let mut running = Running::default();
        self.winner.start(winner, &file, &mut running)?;
        self.watch.wait_holders(VIP.into(), &[self.winner.name()], 5 * SECOND)?;
        self.loser.start(loser, &file, &mut running)?;
        Ok(running)
    }

    /// Cuts the network until both sides have held the address for a while, and heals it just after
    /// an advert of one side, so that the next advert is probably from the other.
    fn heal(&self, winner_first: bool) -> Result<Heal> {
        let Self { winner, loser, .. } = self;
        winner.host.cut_between(&loser.host)?;
        winner.host.cut_between(&loser.client)?;
        winner.client.cut_between(&loser.host)?;
        self.watch.wait_holders(VIP.into(), &[winner.name(), loser.name()], 2 * SECOND)?;
        pause(2 * INTERVAL);
        winner.refresh_client_neighbour()?;
        loser.refresh_client_neighbour()?;
        let holds = loser.probe.wait_answer(Stamp::now(), SECOND)?;
        assert_eq!(holds.host, loser.name(), "the cut is complete");

        let spent = if winner_first { loser } else { winner };
        spent.adverts.wait_for("an advert", Stamp::now(), SECOND, |f| f.outgoing)?;
        let healing = Stamp::now();
        self.lab.heal()?;
        self.watch.wait_holders(VIP.into(), &[winner.name()], 2 * SECOND)?;
        pause(3 * INTERVAL);
        // The neighbour entries outlast this wait, so only an announcement redirects a client.
        for side in [winner, loser] {
            assert_eq!(side.probe.wait_answer(Stamp::now(), SECOND)?.host, winner.name());
        }

        let heard = [winner.first_advert_of_other(healing), loser.first_advert_of_other(healing)];
        let crossed = heard.into_iter().flatten().min().expect("adverts cross");
        let answers = loser.probe.timeline().answers;
        let reached = answers.iter().find(|a| a.at >= crossed && a.host == winner.name());
        let alone = self.watch.holders(VIP.into()).pop().map(|(at, _)| at).unwrap_or_default();
        let after = crossed + 2 * INTERVAL;
        assert_fast!(
            answers.iter().filter(|a| a.at >= after).all(|a| a.host == winner.name()),
            "no client is sent back to the loser"
        );
        Ok(Heal {
            winner_first: heard[1] == Some(crossed),
            client_outage: reached.map_or_else(Stamp::now, |answer| answer.at).since(crossed),
            overlap: alone.since(crossed),
            winner_outage: winner.probe.timeline().outage_after(healing).length(),
        })
    }
}

fn has_both_orders(heals: &[Heal]) -> bool {
    heals.iter().any(|heal| heal.winner_first) && heals.iter().any(|heal| !heal.winner_first)
}

/// Heals the network several times in both orders, and prints the results.
fn clients_follow_the_winner(label: &str, winner: Kind, loser: Kind) -> Result {
    let scene = Scene::new(label)?;
    let running = scene.start(winner, loser)?;
    let mut heals = Vec::new();
    while heals.len() < HEALS || !has_both_orders(&heals) {
        assert!(heals.len() < MOST_HEALS, "the same side's advert always crossed first");
        heals.push(scene.heal(heals.len() % 2 == 0)?);
    }

    // Now and then, an announcement of the loser crosses just after that of the winner. The client
    // then waits for the winner's next one.
    let waits: Vec<_> =
        heals.iter().map(|heal| heal.winner_outage).filter(|wait| *wait >= BOUND).collect();
    assert_fast!(
        waits.len() <= 2 && waits.iter().all(|wait| *wait < SECOND),
        "the winner's own client is disturbed: {waits:?}"
    );
    println!("{label}: {} vipd, {} keepalived", running.vipds.len(), running.keepaliveds.len());
    let ms = |d: Duration| d.as_secs_f64() * 1e3;
    let summary = |of: &dyn Fn(&Heal) -> Option<f64>| {
        let values: Vec<f64> = heals.iter().filter_map(of).collect();
        Summary::of(&values).map_or_else(|| "none".to_owned(), |s| format!("{s} ms, n={}", s.n))
    };
    let client_outage = |first: bool| {
        summary(&move |h: &Heal| (h.winner_first == first).then(|| ms(h.client_outage)))
    };
    println!("{label}: the winner's advert crossed first: {}", client_outage(true));
    println!("{label}: the loser's advert crossed first: {}", client_outage(false));
    println!("{label}: two holders after the first advert: {}", summary(&|h| Some(ms(h.overlap))));
    for heal in &heals {
        assert_fast!(heal.client_outage < BOUND, "{:?}", heal.client_outage);
        assert_fast!(heal.overlap < INTERVAL + SLACK, "{:?}", heal.overlap);
    }
    Ok(())
}

#[test]
fn clients_follow_vipd_when_another_vipd_yields() -> Result {
    clients_follow_the_winner("heal-vv", Kind::Vipd, Kind::Vipd)
}

#[test]
fn clients_follow_vipd_when_keepalived_yields() -> Result {
    clients_follow_the_winner("heal-vk", Kind::Vipd, Kind::Keepalived)
}

#[test]
fn clients_follow_keepalived_when_vipd_yields() -> Result {
    clients_follow_the_winner("heal-kv", Kind::Keepalived, Kind::Vipd)
}
