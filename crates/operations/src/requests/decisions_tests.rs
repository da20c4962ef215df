//! Which decisions are possible.

use vipd_data::status::{DecisionStatus, LeaseStatus, PeerStatus, VoteStatus};
use vipd_formats::types::Priority;

use super::*;

fn status() -> Status {
    let peer = |name, reachable| PeerStatus {
        reachable,
        ..PeerStatus::new(name, [192, 168, 34, 133].into(), PeerKind::Node)
    };
    let group = |name: &str| GroupStatus {
        name: name.to_owned(),
        role: Role::Active,
        active: Some("hap1".to_owned()),
        safety: "vrrp".into(),
        ..GroupStatus::default()
    };
    Status {
        node: "hap1".to_owned(),
        peers: vec![peer("hap2", Some(true)), peer("hap3", Some(false))],
        groups: vec![group("web"), group("db")],
        ..Status::default()
    }
}

fn asked(topic: Topic, node: Option<&str>, group: Option<&str>) -> DecisionRequest {
    let (node, group) = (node.map(str::to_owned), group.map(str::to_owned));
    let by = Some("root".to_owned());
    DecisionRequest {
        topic,
        on: true,
        node,
        group,
        for_ms: None,
        why: None,
        by,
        force: false,
        graceful: None,
    }
}

fn ordered(status: &Status, shared: bool, asked: &DecisionRequest) -> Result<Order, String> {
    decision_order(status, shared, asked, 5_000).map(|order| order.expect("an order"))
}

fn in_force(about: &About) -> DecisionStatus {
    DecisionStatus {
        topic: about.topic,
        node: about.node.clone(),
        group: about.group.clone(),
        ..DecisionStatus::default()
    }
}

#[test]
fn an_order_has_its_author_reason_and_duration() {
    let ban = DecisionRequest {
        for_ms: Some(60_000),
        why: Some("a disk".to_owned()),
        ..asked(Topic::Ban, Some("hap2"), Some("web"))
    };
    let order = ordered(&status(), true, &ban).unwrap();
    assert_eq!(order.about, About::ban("web", "hap2"));
    assert_eq!((order.by.as_str(), order.why.as_str()), ("root on hap1", "a disk"));
    assert_eq!((order.at, order.left), (5_000, Some(Duration::from_mins(1))));
    let standby = ordered(&status(), false, &asked(Topic::Standby, None, None)).unwrap();
    assert_eq!(standby.about, About::standby("hap1"), "this host, if none is named");
    let cleanup =
        |node| ordered(&status(), true, &asked(Topic::Cleanup, node, Some("web"))).unwrap();
    assert_eq!(cleanup(Some("hap2")).about, About::cleanup(Some("hap2"), Some("web")));
    assert_eq!(cleanup(None).about, About::cleanup(None, Some("web")), "everywhere");
}

#[test]
fn impossible_decisions_are_refused_with_the_reason() {
    let standby = |node| asked(Topic::Standby, node, None);
    let ban = asked(Topic::Ban, Some("hap2"), Some("web"));
    let long = DecisionRequest { why: Some("x".repeat(65)), ..standby(None) };
    let never = DecisionRequest { for_ms: Some(0), ..standby(None) };
    let rows = [
        (true, standby(Some("hap9")), "the file has hap1, hap2, hap3"),
        (false, standby(Some("hap2")), "Run the command on hap2"),
        (true, ban.clone(), "a ban must end by itself"),
        (true, DecisionRequest { group: None, ..ban.clone() }, "a ban is for one group"),
        (true, DecisionRequest { group: Some("mail".to_owned()), ..ban }, "no group \"mail\""),
        (true, asked(Topic::Maintenance, Some("hap2"), None), "leave the node out"),
        (true, long, "at most 64 bytes"),
        (true, never, "366 days"),
    ];
    for (shared, asked, expected) in rows {
        let refusal = ordered(&status(), shared, &asked).unwrap_err();
        assert!(refusal.contains(expected), "{asked:?}: {refusal}");
    }
}

#[test]
fn ending_a_decision_that_is_not_in_force_does_nothing() {
    let off = DecisionRequest { on: false, ..asked(Topic::Standby, None, None) };
    assert_eq!(decision_order(&status(), true, &off, 5_000), Ok(None));
}

#[test]
fn leaving_a_group_without_a_host_needs_force() {
    let mut status = status();
    let standby = asked(Topic::Standby, None, None);
    assert!(ordered(&status, true, &standby).is_ok(), "hap2 can take over");
    status.decisions = vec![in_force(&About::ban("web", "hap2"))];
    let refusal = ordered(&status, true, &standby).unwrap_err();
    assert_eq!(refusal, "no other node can serve web. To do it anyway, add --yes");
    assert!(ordered(&status, true, &DecisionRequest { force: true, ..standby.clone() }).is_ok());
    status.groups[0].active = Some("hap2".to_owned());
    assert!(ordered(&status, true, &standby).is_ok(), "hap1 does not hold it");
    status.decisions.clear();
    status.peers[0].reachable = None;
    assert_eq!(groups_left_unserved(&status, &About::standby("hap1")), ["db"]);
}

#[test]
fn a_standby_that_leaves_only_unhealthy_hosts_needs_force() {
    let mut status = status();
    let standby = asked(Topic::Standby, None, None);
    let mut with_priority = |priority| {
        let vote = VoteStatus {
            voter: "hap2".to_owned(),
            known: true,
            priority: Some(priority),
            ..VoteStatus::default()
        };
        for group in &mut status.groups {
            group.lease = Some(LeaseStatus {
                holder: Some("hap1".to_owned()),
                epoch: 1,
                votes: vec![vote.clone()],
                ..LeaseStatus::default()
            });
        }
        ordered(&status, true, &standby).is_ok()
    };
    assert!(with_priority(Priority(100)) && !with_priority(Priority::LEAST));
}
