//! Which groups can move to which node.

use vipd_data::status::{GroupStatus, LeaseStatus, Role, VoteStatus, VoterStatus, VotingStatus};
use vipd_formats::types::Priority;

use super::*;

fn status(preempt: bool, priorities: [Option<u8>; 3]) -> Status {
    let group = GroupStatus {
        name: "postgres".into(),
        role: Role::Active,
        priority: Priority(150),
        effective_priority: Priority(150),
        ..GroupStatus::default()
    };
    let mut status = Status { node: "hap1".into(), groups: vec![group], ..Status::default() };
    let names = ["hap1", "hap2", "hap3"];
    let vote = |(name, priority): (&&str, &Option<u8>)| VoteStatus {
        voter: (*name).to_owned(),
        known: true,
        to: Some("hap1".to_owned()),
        priority: priority.map(Priority),
        ..VoteStatus::default()
    };
    status.groups[0].lease = Some(LeaseStatus {
        holder: Some("hap1".to_owned()),
        left_us: Some(1),
        epoch: 1,
        preempt,
        votes: names.iter().zip(&priorities).map(vote).collect(),
        ..LeaseStatus::default()
    });
    let voter = |name: &str, witness, alive| VoterStatus {
        name: name.to_owned(),
        witness,
        alive,
        hears_us: true,
        same_configuration: Some(true),
        settled: true,
        ..VoterStatus::default()
    };
    status.voting = Some(VotingStatus {
        voters: vec![
            voter("hap1", false, true),
            voter("hap2", false, true),
            voter("hap3", false, false),
            voter("tie", true, true),
        ],
        majority: 3,
        settled: true,
        term_us: 1,
        renew_us: 1,
        vote_us: 1,
        ..VotingStatus::default()
    });
    status
}

#[test]
fn a_group_can_move_to_a_live_fit_node_that_would_keep_it() {
    let fit = [Some(150), Some(140), Some(130)];
    let refused =
        |status: &Status, group: &str, node: &str| check_move(status, group, node).unwrap_err();
    let plain = status(false, fit);
    assert_eq!(check_move(&plain, "postgres", "hap2").unwrap(), "hap1");
    assert_eq!(check_move(&plain, "postgres", "hap1").unwrap(), "hap1", "nothing to do");
    assert!(refused(&plain, "mysql", "hap2").contains("the file has postgres"));
    assert!(refused(&plain, "postgres", "hap9").contains("hap1, hap2, hap3"));
    assert!(refused(&plain, "postgres", "tie").contains("no node"), "a witness holds nothing");
    assert!(refused(&plain, "postgres", "hap3").contains("receives nothing from hap3"));
    assert!(refused(&status(true, fit), "postgres", "hap2").contains("back at once"));
    let up = status(true, [Some(130), Some(140), None]);
    assert_eq!(check_move(&up, "postgres", "hap2").unwrap(), "hap1");
    assert!(
        refused(&status(false, [Some(150), Some(1), None]), "postgres", "hap2")
            .contains("unhealthy")
    );
    assert!(
        refused(&status(false, [Some(150), None, None]), "postgres", "hap2").contains("cannot")
    );
    let silent = describe_failure(&plain, "postgres", "hap3", Duration::from_secs(3));
    assert!(silent.contains("within 3s") && silent.contains("receives nothing"), "{silent}");
    let mut vrrp = plain;
    vrrp.groups[0].lease = None;
    assert!(refused(&vrrp, "postgres", "hap2").contains("safety = \"vrrp\""));
}
