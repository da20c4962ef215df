//! A BGP router, and the promises of `bgp`.

use vipd_data::event::Event;
use vipd_data::event::reach::{BgpConnection, BgpEvent, BgpOrder};
use vipd_formats::types::Family;
use vipd_formats::wire::bgp::{self, Message, Open};

use super::host::Arrival;
use super::plan::{MS, Real, own};
use super::world::World;

/// The hold time, and the restart time.
const HOLD: Real = 3000 * MS;

#[derive(Debug, Default)]
pub(crate) struct Router([Neighbour; 3]);

#[derive(Debug, Default)]
struct Neighbour {
    heard: Real,
    /// The MED of its route, and of the one from its last session.
    route: Option<u32>,
    stale: Option<u32>,
    is_cut: bool,
    lacks_graceful_restart: bool,
}

impl World {
    pub(crate) fn reach_router(
        &mut self,
        host: usize,
        connection: BgpConnection,
        order: &BgpOrder,
    ) {
        let (this, mut answers) = (&mut self.router.0[host], Vec::new());
        if self.now >= this.heard + HOLD {
            (this.route, this.stale) = (None, None);
        }
        match order {
            _ if this.is_cut => return,
            BgpOrder::Connect(_) => answers.push(BgpEvent::Connected(own(host))),
            BgpOrder::Send(bytes) => answers.extend(this.read(bytes).map(BgpEvent::Received)),
            BgpOrder::Close => {}
        }
        this.heard = self.now;
        for answer in answers {
            self.later(host, MS, Event::Bgp(connection, answer));
        }
    }

    /// The hosts that get the clients: those with the lowest MED.
    fn next_hops(&self) -> Vec<usize> {
        let meds = self
            .router
            .0
            .each_ref()
            .map(|n| n.route.or(n.stale).filter(|_| self.now < n.heard + HOLD));
        let best = meds.into_iter().flatten().min();
        (0..3).filter(|host| best.is_some() && meds[*host] == best).collect()
    }

    fn is_reached_without(&self, old: usize) -> bool {
        self.holder().is_some_and(|holder| holder != old && self.next_hops() == [holder])
    }
}

impl Neighbour {
    /// With one address, each order has one message. Returns the answer.
    fn read(&mut self, bytes: &[u8]) -> Option<Message> {
        match (bgp::parse(&mut &bytes[..]).unwrap().unwrap(), &bytes[19..]) {
            (Message::Open(open), [.., flags]) => {
                self.stale = self.route.take().filter(|_| flags & 0x80 != 0);
                return Some(Message::Open(Open {
                    asn: 65_000,
                    id: 1,
                    families: vec![Family::V4],
                    restart_time: open.restart_time.filter(|_| !self.lacks_graceful_restart),
                    ..open
                }));
            }
            (Message::Keepalive, _) => return Some(Message::Keepalive),
            (Message::Update, [0, 0, 0, 0]) => self.stale = None,
            (Message::Update, [.., 0x80, 4, 4, _, _, _, _, 32, 192, 0, 2, 85]) => {
                self.route =
                    bytes[bytes.len() - 9..].first_chunk().copied().map(u32::from_be_bytes);
            }
            (Message::Update, [0, 5, 32, 192, 0, 2, 85, 0, 0]) | (Message::Notification(_), _) => {
                (self.route, self.stale) = (None, None);
            }
            other => panic!("{other:?}"),
        }
        None
    }
}

fn started(seed: u64) -> (World, usize) {
    let lines = "bgp = true\n[bgp]\nas = 65100\npeers = [{ address = '10.0.0.254', as = 65000 }]";
    let world = World::routed(seed, 220, lines);
    let holder = world.holder().unwrap();
    assert_eq!(world.next_hops(), [holder], "seed {seed}");
    (world, holder)
}

#[test]
fn the_router_follows_each_new_holder_before_any_hold_time_ends() {
    for seed in 0..40 {
        let (mut world, _) = started(seed);
        for _ in 0..5 {
            let (old, away) = (world.holder().unwrap(), world.random.between(500, 2000) * MS);
            world.unseat(old, away);
            assert!(world.run_until(400 * MS, |w| w.is_reached_without(old)), "seed {seed}");
            assert!(!world.run_until(7000 * MS, |w| !w.is_reached_without(old)), "seed {seed}");
            assert_eq!(
                (world.router.0[old].route, &world.oracle.violation),
                (None, &None),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn the_route_stays_during_a_restart() {
    for seed in 0..20 {
        let (mut world, holder) = started(seed);
        world.deliver(holder, Event::Restart);
        let away = world.random.between(50, 1200) * MS;
        world.schedule(holder, away, Arrival::Start);
        assert!(!world.run_until(2 * HOLD, |w| w.next_hops() != [holder]), "seed {seed}");
    }
}

#[test]
fn without_graceful_restart_a_restart_hands_over_but_only_to_a_host_with_a_session() {
    for (seed, are_others_cut) in (0..10).zip([false, true].into_iter().cycle()) {
        let (mut world, _) = started(seed);
        // The router comes back with other settings.
        for is_cut in [true, false] {
            world.router.0.fill_with(|| Neighbour {
                is_cut,
                lacks_graceful_restart: true,
                ..Neighbour::default()
            });
            world.run(10 * HOLD);
        }
        let holder = world.holder().unwrap();
        for other in (0..3).filter(|host| *host != holder) {
            world.router.0[other].is_cut = are_others_cut;
        }
        world.run(2 * HOLD);
        world.deliver(holder, Event::Restart);
        world.schedule(holder, 1000 * MS, Arrival::Start);
        if are_others_cut {
            assert!(
                !world.run_until(HOLD, |w| w.holder().is_some_and(|is| is != holder)),
                "seed {seed}"
            );
            assert_eq!(world.next_hops(), [holder], "seed {seed}");
        } else {
            assert!(world.run_until(100 * MS, |w| w.is_reached_without(holder)), "seed {seed}");
        }
    }
}

#[test]
fn the_address_leaves_a_host_without_a_session() {
    let (mut world, holder) = started(1);
    world.router.0[holder].is_cut = true;
    assert!(world.run_until(HOLD + 1500 * MS, |w| w.is_reached_without(holder)));
}

#[test]
fn the_address_stays_while_the_router_is_down_for_all_and_is_announced_again() {
    let (mut world, holder) = started(2);
    // The hold times end up to one keepalive apart.
    world.router.0[holder].is_cut = true;
    world.run(950 * MS);
    for is_cut in [true, false] {
        world.router.0.iter_mut().for_each(|neighbour| neighbour.is_cut = is_cut);
        assert!(!world.run_until(20 * HOLD, |w| w.holder() != Some(holder)));
        assert_eq!(world.next_hops(), Vec::from_iter((!is_cut).then_some(holder)));
    }
}
