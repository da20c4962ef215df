//! Tests of the router alone. `tests/rfc9568` follows the RFC with a whole node.

use vipd_data::status::rank::Rank;

use crate::fixtures::{at, with_nodes};

use super::*;

const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

fn second_node() -> (Router, config::Group) {
    let config = with_nodes(&["a", "b"]).groups.remove(0);
    let settings = RouterSettings {
        priority: Priority(100),
        rivals: vec![(NODE, Some(Priority(150)))],
        password: None,
        destinations: vec![NODE],
        node_index: 1,
    };
    (Router::new(&config, settings), config)
}

#[test]
fn only_the_priority_of_a_node_shows_its_health() {
    let (router, config) = second_node();
    let own = Rank::new(Priority(100), 0);
    let penalty = |from| router.ranks_against(&config, own, from, Priority(130), 0).1.penalty();

    assert_eq!(penalty(NODE), 20);
    assert_eq!(penalty("192.0.2.77".parse().unwrap()), 0);
}

#[test]
fn unfit_nodes_take_over_in_the_order_of_the_file() {
    let (router, config) = second_node();
    assert_eq!(router.stagger(&config, Priority::LEAST), STAGGER);
    assert_eq!(router.stagger(&config, Priority(100)), Duration::ZERO);
}

#[test]
fn a_late_advert_does_not_delay_the_next_one() {
    let (mut router, config) = second_node();
    let interval = config.interval.duration();
    router.become_active(at(0));

    assert!(!router.take_due_advert(at(5), Family::V4));
    assert!(router.take_due_advert(at(5) + interval, Family::V4));
    assert_eq!(router.advert_at(), Some(at(0) + 2 * interval));
}
