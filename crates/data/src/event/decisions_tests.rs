//! The latest decision counts, whatever the order in which a node receives the decisions.

use proptest::prelude::*;

use super::*;

const NOW: Instant = Instant::from_nanos(1_000_000_000_000);
const HOUR: Duration = Duration::from_hours(1);

fn order(about: About, on: bool, at: u64) -> Order {
    Order { about, on, left: None, at, by: Text::new("root on hap1"), why: Text::new("a disk") }
}

fn all_of(decisions: &Decisions) -> Vec<Decision> {
    decisions.all(NOW).collect()
}

fn merged(all: &[Decision]) -> Decisions {
    let mut decisions = Decisions::default();
    for decision in all {
        decisions.merge(NOW, decision);
    }
    decisions
}

#[test]
fn an_old_standby_does_not_undo_a_resume() {
    let (mut here, mut there) = (Decisions::default(), Decisions::default());
    let about = About::standby("hap1");
    let standby = here.record(NOW, VoterIx(0), &order(about.clone(), true, 5_000)).unwrap();
    assert!(there.merge(NOW, &standby) && !there.merge(NOW, &standby));
    assert!(here.about(NOW, &about).is_some());
    // The clock of this node is an hour behind. Its answer to the standby counts all the same.
    let resume = here.record(NOW, VoterIx(1), &order(about.clone(), false, 1_000)).unwrap();
    assert!(here.about(NOW, &about).is_none());
    assert!(!here.merge(NOW, &standby), "the old decision changes nothing");
    assert!(there.merge(NOW, &resume));
    assert_eq!((there.hash(), there.about(NOW, &about)), (here.hash(), None));
}

#[test]
fn of_two_decisions_made_during_a_partition_the_later_one_counts() {
    let (mut here, mut there) = (Decisions::default(), Decisions::default());
    let about = About::maintenance(None);
    let mut earlier = here.record(NOW, VoterIx(1), &order(about.clone(), true, 5_000)).unwrap();
    let later = there.record(NOW, VoterIx(0), &order(about.clone(), false, 6_000)).unwrap();
    assert!(here.merge(NOW, &later) && !there.merge(NOW, &earlier));
    // With equal versions the node's index decides, on both sides alike.
    earlier.version = later.version;
    assert!(here.merge(NOW, &earlier) && there.merge(NOW, &earlier));
    assert_eq!(here, there);
}

#[test]
fn an_expired_decision_stays_known_as_ended() {
    let mut decisions = Decisions::default();
    let about = About::ban("web", "hap2");
    let mut ban = order(about.clone(), true, 5_000);
    ban.left = Some(HOUR);
    decisions.record(NOW, VoterIx(0), &ban).unwrap();
    assert_eq!(decisions.due(NOW), Some(NOW + HOUR));
    let after = NOW + HOUR;
    assert_eq!(decisions.ended(NOW, NOW + HOUR / 2).count(), 0);
    assert_eq!(decisions.ended(NOW, after).collect::<Vec<_>>(), [&about]);
    assert_eq!(decisions.ended(after, after + HOUR).count(), 0, "reported once");
    assert!(decisions.about(after, &about).is_none() && decisions.due(after).is_none());
    // The clock of another node is a minute behind: the earlier end counts.
    let mut slow = decisions.all(after).next().unwrap();
    assert_eq!(slow.left, Some(Duration::ZERO));
    slow.left = Some(HOUR / 60);
    assert!(!decisions.merge(after, &slow) && decisions.about(after, &about).is_none());
}

/// After a partition the other side receives the cleanup an hour later.
#[test]
fn the_age_of_a_cleanup_is_known_on_every_node() {
    let mut decisions = Decisions::default();
    let decision =
        decisions.record(NOW, VoterIx(0), &order(About::cleanup(None, None), true, 5_000));
    assert_eq!(decision.unwrap().age(), Duration::ZERO);
    let late = decisions.all(NOW + HOUR).next().unwrap();
    assert_eq!(late.age(), HOUR);
    let mut other = Decisions::default();
    assert!(other.merge(NOW, &late));
    assert_eq!(other.all(NOW + HOUR).next().unwrap().age(), HOUR * 2);
    assert_eq!(
        other.ended(NOW, NOW + HOUR * 48).count(),
        0,
        "the end of a cleanup is not reported"
    );
}

#[test]
fn an_ended_decision_makes_room_for_a_new_one_at_the_limit() {
    let mut decisions = Decisions::default();
    let about = |n: usize| About::ban(&format!("group {n}"), "hap1");
    for n in 0..MAX_DECISIONS {
        assert!(decisions.record(NOW, VoterIx(0), &order(about(n), true, 1)).is_some());
    }
    assert_eq!(decisions.record(NOW, VoterIx(0), &order(about(MAX_DECISIONS), true, 1)), None);
    assert!(decisions.record(NOW, VoterIx(0), &order(about(7), false, 1)).is_some());
    assert!(decisions.record(NOW, VoterIx(0), &order(about(MAX_DECISIONS), true, 1)).is_some());
    assert_eq!(all_of(&decisions).len(), MAX_DECISIONS);
    assert!(!all_of(&decisions).iter().any(|d| d.about == about(7)));
}

#[test]
fn names_are_sent_as_hashes_and_unknown_ones_are_refused() {
    let mut decisions = Decisions::default();
    let ban =
        decisions.record(NOW, VoterIx(0), &order(About::ban("web", "hap2"), true, 1)).unwrap();
    assert_eq!(Decision::from_wire(&ban.to_wire(), ["hap1", "hap2"], ["web"]), Some(ban.clone()));
    assert_eq!(Decision::from_wire(&ban.to_wire(), ["hap1", "hap3"], ["web"]), None);
    assert_eq!(Decision::from_wire(&ban.to_wire(), ["hap1", "hap2"], []), None);
    let nonsense = WireDecision { topic: Topic::Standby, ..ban.to_wire() };
    assert_eq!(Decision::from_wire(&nonsense, ["hap1", "hap2"], ["web"]), None);
}

fn decision() -> impl Strategy<Value = Decision> {
    let about = prop::sample::select(vec![
        About::standby("hap1"),
        About::standby("hap2"),
        About::ban("web", "hap1"),
        About::maintenance(None),
        About::maintenance(Some("web")),
    ]);
    let left = prop::option::of((0..5_u64).prop_map(Duration::from_secs));
    // Few different values, so that equal versions are common.
    (about, any::<bool>(), 0..3_u64, 0..3_u8, 0..2_u64, left).prop_map(
        |(about, on, version, origin, at, left)| Decision {
            about,
            on,
            version,
            origin: VoterIx(origin),
            at,
            left,
            by: Text::new("root"),
            why: Text::new(""),
        },
    )
}

fn decisions() -> impl Strategy<Value = Vec<Decision>> {
    prop::collection::vec(decision(), 0..12)
}

proptest! {
    #[test]
    fn the_order_of_arrival_does_not_matter(all in decisions(), seed in any::<u64>()) {
        let mut shuffled = all.clone();
        let mut dice = seed;
        for ix in (1..shuffled.len()).rev() {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            shuffled.swap(ix, usize::try_from(dice >> 33).unwrap() % (ix + 1));
        }
        let (one, other) = (merged(&all), merged(&shuffled));
        prop_assert_eq!(one.hash(), other.hash());
        prop_assert_eq!(one, other);
    }

    #[test]
    fn receiving_a_decision_again_changes_nothing(all in decisions()) {
        let decisions = merged(&all);
        let again = merged(&[all.clone(), all, all_of(&decisions)].concat());
        prop_assert_eq!(again, decisions);
    }

    #[test]
    fn two_nodes_that_exchange_their_decisions_agree(one in decisions(), other in decisions(), third in decisions()) {
        let (one, other, third) = (merged(&one), merged(&other), merged(&third));
        let join = |a: &Decisions, b: &Decisions| merged(&[all_of(a), all_of(b)].concat());
        prop_assert_eq!(join(&one, &other), join(&other, &one));
        prop_assert_eq!(join(&join(&one, &other), &third), join(&one, &join(&other, &third)));
    }

    #[test]
    fn a_new_decision_counts_on_every_node(all in decisions(), at in 0..4_u64, on in any::<bool>()) {
        let mut decisions = merged(&all);
        let about = About::standby("hap1");
        let decision = decisions.record(NOW, VoterIx(0), &order(about.clone(), on, at)).unwrap();
        let elsewhere = merged(&[vec![decision], all].concat());
        prop_assert_eq!(elsewhere.about(NOW, &about).is_some(), on);
        prop_assert_eq!(elsewhere, decisions);
    }
}
