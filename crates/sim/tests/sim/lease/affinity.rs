//! Groups with `sync` or `spread`.

use vipd_data::event::Event;
use vipd_data::event::decisions::About;
use vipd_formats::config::Config;
use vipd_formats::types::{Priority, VoterIx};

use super::checks;
use super::plan::{Affinity, MS, Random, Shape};
use super::scenes::{Scene, takeover_limit, wait_for_holders};
use super::world::{WatchedPath, World};

pub(crate) fn shape(scene: Scene, random: &mut Random) -> Shape {
    let drawn = Shape::draw(random);
    let groups = random.pick(&[2, 2, 3]);
    match scene {
        Scene::SyncFaults => Shape { groups, affinity: Affinity::Together, ..drawn },
        Scene::SpreadFaults => Shape { groups, affinity: Affinity::Apart, preempt: true, ..drawn },
        Scene::SpreadReturn => {
            Shape { groups: 2, affinity: Affinity::Apart, preempt: true, ..Shape::three() }
        }
        Scene::SpreadFailure => Shape {
            groups: 2,
            affinity: Affinity::ApartEqual,
            preempt: true,
            checks: true,
            ..Shape::three()
        },
        _ => Shape {
            groups,
            affinity: Affinity::Together,
            checks: true,
            nodes: random.pick(&[3, 3, 5]),
            adverts: random.chance(50),
            ..Shape::three()
        },
    }
}

/// Sets the keys that connect the groups, as `vipctl check` demands them.
pub(crate) fn set_affinity(config: &mut Config, affinity: Affinity) {
    let first = config.groups[0].clone();
    for group in &mut config.groups {
        match affinity {
            Affinity::None => {}
            Affinity::Together => {
                group.sync = Some("one".to_owned());
                (group.preempt, group.priorities) = (first.preempt, first.priorities.clone());
            }
            Affinity::Apart | Affinity::ApartEqual => {
                (group.spread, group.preempt) = (Some("each".to_owned()), true);
                if affinity == Affinity::ApartEqual {
                    group.priorities.fill(Priority::DEFAULT);
                }
            }
        }
    }
}

impl World {
    fn all_holders(&self) -> Vec<Vec<usize>> {
        let groups = self.files[self.latest()].config.groups.len();
        (0..groups).map(|g| self.holders(g)).collect()
    }

    fn are_together(&self) -> bool {
        let all = self.all_holders();
        all.iter().all(|holders| holders.len() == 1 && *holders == all[0])
    }

    fn are_apart(&self) -> bool {
        let mut all = self.all_holders();
        let nodes = self.files[self.latest()].config.nodes.len();
        let enough = nodes.min(all.len());
        let held = all.iter().all(|holders| holders.len() == 1);
        all.sort();
        all.dedup();
        held && all.len() == enough
    }

    /// An operator runs `vipctl cleanup`. Otherwise a host on which the proxy ended often is
    /// avoided for minutes, and the groups share a better one.
    fn clean_up(&mut self) {
        self.deliver(0, Event::Decide(vipd_sim::order(About::cleanup(None, None), true)));
    }

    /// Checks that the groups are placed as the file demands, after everything was repaired and has
    /// settled.
    pub(crate) fn check_affinity(&mut self) {
        if self.shape.affinity == Affinity::Apart && !self.has_failed() {
            self.clean_up();
            // A host whose kernel refused an address counts as unfit for a while.
            self.run_until(40_000 * MS, Self::are_apart);
        }
        let good = match self.shape.affinity {
            Affinity::None => true,
            Affinity::Together => self.are_together(),
            Affinity::Apart | Affinity::ApartEqual => self.are_apart(),
        };
        if !good && !self.has_failed() {
            let (affinity, all) = (self.shape.affinity, self.all_holders());
            self.fail(format!(
                "service: the file demands {affinity:?}, but the groups are held by {all:?}"
            ));
        }
    }
}

/// The check of one group fails on the host that holds all of them.
pub(crate) fn sync_failure(world: &mut World) {
    checks::holder_failure(world);
    world.check_affinity();
}

/// An operator moves one of the groups, or their holder loses its power.
pub(crate) fn sync_move(world: &mut World) {
    let holder = wait_for_holders(world);
    world.run_until(2000 * MS, World::are_together);
    world.check_affinity();
    let opened = world.oracle.opened;
    let groups = world.files[world.latest()].config.groups.len();
    if world.random.chance(50) {
        let to = (holder + 1) % world.hosts.len();
        let name = format!("g{}", world.random.below(groups));
        let ix = VoterIx(u8::try_from(to).unwrap());
        world.deliver(holder, Event::Move(name.into(), ix));
        let there = |w: &World| w.holder() == Some(to) && w.are_together();
        if !world.run_until(30 * MS, there) {
            world.fail(format!("the groups were not moved together: {:?}", world.all_holders()));
        }
    } else {
        world.power_off(holder);
        let limit = takeover_limit(world);
        let there = |w: &World| w.holder() != Some(holder) && w.are_together();
        if !world.run_until(limit, there) {
            world.fail(format!(
                "the groups were not taken over together: {:?}",
                world.all_holders()
            ));
        }
    }
    world.run(1500 * MS);
    world.check_affinity();
    if world.oracle.opened != opened + groups as u64 {
        world.fail("the groups moved more than once");
    }
}

/// One of two holders loses its power. The other takes its group, and gives it back when the host
/// returns.
pub(crate) fn spread_return(world: &mut World) {
    wait_for_holders(world);
    if !world.run_until(3000 * MS, World::are_apart) {
        world.fail(format!("the groups are not on separate hosts: {:?}", world.all_holders()));
    }
    // A preferred host without a group may take one from another host, a second after the last
    // handover.
    world.run(3000 * MS);
    let opened = world.oracle.opened;
    let holder = world.holder().unwrap_or(0);
    for other in (0..world.hosts.len()).filter(|_| world.random.chance(30)).collect::<Vec<_>>() {
        if other != holder && world.holders(1) != [other] {
            world.power_off(other);
            break;
        }
    }
    world.run(500 * MS);
    if world.oracle.opened != opened {
        world.fail("a group moved although each has its own host");
    }
    world.power_off(holder);
    world.run(2000 * MS);
    world.repair();
    world.check_recovery();
    world.check_affinity();
}

/// The check of one group fails on its holder. The group moves at once to the host without a group,
/// in whatever order the other hosts learn that they are healthy.
pub(crate) fn spread_failure(world: &mut World) {
    wait_for_holders(world);
    world.run_until(3000 * MS, World::are_apart);
    world.run(3000 * MS);
    world.check_affinity();
    let opened = world.oracle.opened;
    let holders = world.all_holders().concat();
    let failing = world.shape.groups - 1;
    let spare = (0..3).find(|host| !holders.contains(host));
    world.set_check_fails(holders[failing], true);
    let there = |w: &World| w.holders(failing).first().copied() == spare;
    let watch = |spare| WatchedPath { ends: (holders[failing], spare), ..WatchedPath::default() };
    world.net.watched = spare.map(watch);
    if !world.run_until(checks::detection_time() + 50 * MS, there) {
        // A report that is overtaken is lost. Clients should not wait for the next one.
        let is_report_lost = world.net.watched.as_ref().is_some_and(|path| path.has_reordered);
        if is_report_lost && world.all_held() && world.holders(failing) != [holders[failing]] {
            world.run(3000 * MS);
            return world.check_affinity();
        }
        world.fail(format!("the free host did not take the group: {:?}", world.all_holders()));
    }
    world.run(3000 * MS);
    world.check_affinity();
    if world.oracle.opened != opened + 1 {
        world.fail("the group took a detour, or the other group moved as well");
    }
}
