//! Outages and delays that break no rule, because they are documented limits or because the oracle
//! cannot judge them. Each is counted, so that a regression cannot hide among them.

use std::collections::BTreeMap;

use super::scenes::Scene;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    /// One host was left with the only vote, and an operator had to confirm that it is off.
    OperatorNeeded,
    /// Stops have left the deciding vote with a host that is off.
    VoteLeftBehind,
    /// A fault was put off for more than half a second, until the record had settled.
    FaultPutOff,
    /// The preferred node got its group only after a further wait.
    PassedOver,
    /// Nobody served while the network was bad, a kernel failed, or a host existed twice.
    BadConditions,
    /// Nobody served while a host may have had to be fenced.
    AwaitsFencing,
    /// Nobody served although a majority was connected: the daemons said that they could not.
    DaemonsDecline,
}

/// The percentage of a scene's schedules that may need an excuse. The tests print the real numbers
/// with `--nocapture`.
fn cap(scene: Scene, excuse: Excuse) -> u64 {
    match (excuse, scene) {
        // These scenes are about such an outage.
        (
            Excuse::AwaitsFencing,
            Scene::DeadDevices
            | Scene::WatchdogReset
            | Scene::ReturnWhileFenced
            | Scene::FrozenHolderOutlasts,
        )
        | (Excuse::DaemonsDecline, Scene::LoneBoot | Scene::LostDisks) => 100,
        (Excuse::FaultPutOff, Scene::HostReplaced | Scene::Confirmed | Scene::OneByOne) => 60,
        (Excuse::FaultPutOff, _) => 40,
        (Excuse::AwaitsFencing, Scene::EveryOrder | Scene::FencingFaults)
        | (Excuse::DaemonsDecline, Scene::ShortLease) => 20,
        (Excuse::VoteLeftBehind | Excuse::AwaitsFencing | Excuse::DaemonsDecline, _) => 6,
        (Excuse::BadConditions | Excuse::PassedOver, _) => 3,
        (Excuse::OperatorNeeded, _) => 0,
    }
}

/// How many schedules of each scene were played, and how many of them needed each excuse.
#[derive(Debug, Default)]
pub(crate) struct Excuses {
    schedules: BTreeMap<Scene, u64>,
    needed: BTreeMap<(Scene, Excuse), u64>,
}

impl Excuses {
    pub(crate) fn add(&mut self, scene: Scene, needed: impl Iterator<Item = Excuse>) {
        *self.schedules.entry(scene).or_default() += 1;
        for excuse in needed {
            *self.needed.entry((scene, excuse)).or_default() += 1;
        }
    }

    pub(crate) fn join(&mut self, other: &Self) {
        for (scene, count) in &other.schedules {
            *self.schedules.entry(*scene).or_default() += count;
        }
        for (key, count) in &other.needed {
            *self.needed.entry(*key).or_default() += count;
        }
    }

    pub(crate) fn describe(&self) -> String {
        let line = |((scene, excuse), count): (&(Scene, Excuse), &u64)| {
            format!(
                "\nexcused: {excuse:?} in {count} of {} schedules of {scene:?}",
                self.schedules[scene]
            )
        };
        self.needed.iter().map(line).collect()
    }

    pub(crate) fn assert_within_caps(&self) {
        for (&(scene, excuse), &count) in &self.needed {
            let all = self.schedules[&scene];
            let share = all * cap(scene, excuse) / 100;

            // Chance adds one, a standard deviation, and one in a thousand.
            let most = share + 1 + share.isqrt() + all / 1000;
            assert!(
                count <= most,
                "{scene:?}: {excuse:?} in {count} of {all} schedules, but {most} are allowed"
            );
        }
    }
}
