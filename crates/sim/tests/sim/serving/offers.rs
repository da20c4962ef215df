//! Fixed stories about hosts that offer different things.

use std::net::SocketAddr;
use std::sync::Arc;

use vipd_data::event::Event;
use vipd_data::status::Ready;
use vipd_formats::wire::offer::{Listing, Sites};
use vipd_operations::verdict::State;

use super::alerts::{MINUTE, NOTHING};
use super::care::{PROGRESS, SOCKET, clusters, clusters_with};
use super::events::Happening;
use super::file::{self, Shape};
use super::{S, Story};

impl Story {
    /// What the proxy of a host listens for.
    pub(super) fn lists(&mut self, host: usize, ports: &[u16], sites: &[&str]) {
        let group = vipd_sim::parse(&self.file).groups[0].clone();
        let ports = ports.iter().map(|port| SocketAddr::new(group.addresses[0].ip, *port));
        let sites = Sites {
            names: Some(sites.iter().map(|name| (*name).to_owned()).collect()),
            doubt: None,
        };

        let listing = Listing {
            ports: [(group.name, Arc::new(ports.collect()))].into(),
            sites: [(group.proxy.unwrap().name().to_owned(), Arc::new(sites))].into(),
        };
        self.world.step(host, Event::Listing(listing));
    }

    fn with_one_site() -> [Self; 2] {
        clusters("nginx", PROGRESS).map(|mut story| {
            story.nodes().for_each(|host| story.lists(host, &[80], &["shop"]));
            story.pass(15 * S);
            story
        })
    }
}

#[test]
fn a_site_that_only_the_holder_has_is_named_at_once_and_missed_after_a_move() {
    for mut story in Story::with_one_site() {
        story.lists(0, &[80], &["shop", "blog"]);
        story.pass(S);
        story.never_ready(1, 8 * S);
        for host in story.nodes() {
            assert!(story.world.condition(host, "backup-lacks").unwrap().contains("the site blog"));
        }

        story.move_to(1);
        story.pass(3 * S);
        assert!(story.world.condition(1, "holder-lacks").unwrap().contains("the site blog"));

        story.nodes().for_each(|host| story.lists(host, &[80], &["shop", "blog"]));
        story.pass(15 * S);
        story.assert_safe();

        // The earlier holder is now a backup like any other.
        story.lists(0, &[80], &["shop", "blog", "wiki"]);
        story.pass(15 * S);
        story.assert_safe();
    }
}

#[test]
fn a_change_that_begins_on_a_backup_raises_nothing_for_ten_minutes() {
    let [mut story, _] = Story::with_one_site();
    story.lists(1, &[80, 443], &["shop", "blog"]);
    story.pass(590 * S);
    story.assert_safe();

    story.pass(15 * S);
    assert!(
        story
            .world
            .condition(0, "holder-lacks")
            .unwrap()
            .contains("the site blog, and the port 443")
    );
}

#[test]
fn a_port_that_the_holder_closes_is_missed_within_seconds() {
    let [mut story, _] = Story::with_one_site();
    story.nodes().for_each(|host| story.lists(host, &[80, 443], &["shop"]));
    story.pass(5 * S);

    story.lists(0, &[80], &["shop"]);
    story.pass(8 * S);
    assert!(story.world.condition(1, "holder-lacks").unwrap().contains("the port 443"));
}

#[test]
fn a_failover_passes_over_the_backup_that_lacks_a_site() {
    let [_, mut story] = Story::with_one_site();
    story.lists(1, &[80], &[]);
    story.pass(10 * S);

    story.begin(Happening::PowerLoss(0), 100 * S);
    story.pass(10 * S);
    assert_eq!(story.used(), 2);
}

#[test]
fn what_is_not_compared_keeps_the_rest_of_the_check() {
    for mut story in clusters_with("haproxy", "not-compared = ['dashboard']", SOCKET, 0) {
        story.has_backends(0, &["app", "dashboard"], &[]);
        story.pass(20 * S);
        story.assert_safe();

        story.has_backends(0, &["app", "dashboard", "shop"], &[]);
        story.pass(10 * S);
        assert_eq!(story.readiness(1), Ready::No);
    }
}

#[test]
fn hosts_that_differ_on_purpose_are_ok_but_not_called_safe() {
    let [mut story, _] = clusters("haproxy", SOCKET);
    story.has_backends(0, &["blue"], &["green"]);
    story.has_backends(1, &["green"], &["blue"]);
    story.pass(20 * S);

    let group = story.verdict(0);
    assert_eq!((group.state, group.may_fail), (State::Ok, Some(1)));
    assert!(group.outlook.contains("untested") && !group.outlook.contains("Safe"), "{group:#?}");
    assert_eq!(story.world.condition(0, "backend-down"), None);
}

#[test]
fn a_witness_says_untested_as_long_as_the_nodes_do() {
    let mut story = Story::with_file(1, file::usual(Shape::PairAndWitness));
    story.world.run(20 * S);
    story.nodes().for_each(|host| story.lists(host, &[80], &["shop"]));
    story.pass(30 * S);

    let doubt = Sites { names: None, doubt: Some("a file is newer".to_owned()) };
    let sites = [("nginx.service".to_owned(), Arc::new(doubt))].into();
    story.world.step(0, Event::Listing(Listing { sites, ..Listing::default() }));
    story.pass(15 * S);
    for host in 0..3 {
        let outlook = story.verdict(host).outlook;
        assert!(
            outlook.contains("a file is newer") && !outlook.contains("Safe"),
            "{host}: {outlook}"
        );
    }

    story.lists(0, &[80], &["shop"]);
    story.pass(15 * S);
    assert!((0..3).all(|host| story.verdict(host).outlook.contains("Safe")));
}

#[test]
fn one_lost_backend_is_found_among_thousands() {
    let [mut story, _] = clusters("haproxy", SOCKET);
    let dead: Vec<_> = (0..3000).map(|n| format!("former{n}")).collect();
    let mut dead: Vec<_> = dead.iter().map(String::as_str).collect();
    story.has_backends(1, &["app", "shop"], &dead);
    dead.push("shop");
    story.has_backends(0, &["app"], &dead);
    story.pass(10 * S);

    for host in story.nodes() {
        assert!(
            story
                .world
                .condition(host, "backend-down")
                .unwrap()
                .contains("the backend shop, unlike")
        );
    }
}

#[test]
fn the_alert_for_an_absent_site_waits_ten_minutes() {
    let [mut story, _] = Story::with_one_site();
    story.receiver.received.clear();

    story.lists(0, &[80], &["shop", "blog"]);
    story.expect(9 * MINUTE, NOTHING);
    assert!(story.expect(2 * MINUTE, ["WARNING"]).contains("lacks the site blog"));
}

#[test]
fn the_loss_of_hundreds_of_backends_is_one_short_alert() {
    let [mut story, _] = clusters("haproxy", SOCKET);
    let sites: Vec<_> = (0..300).map(|n| format!("www.customer-{n}.example.com")).collect();
    let sites: Vec<_> = sites.iter().map(String::as_str).collect();
    story.nodes().for_each(|host| story.has_backends(host, &[&sites[..], &["app"]].concat(), &[]));
    story.pass(20 * S);
    story.receiver.received.clear();

    story.has_backends(0, &["app"], &sites);
    let alert = story.expect(MINUTE, ["WARNING"]);
    assert!(alert.contains(" more") && alert.len() < 1000, "{alert}");
    assert!(alert.starts_with("WARNING, look at the servers behind lb1: "), "{alert}");
    assert!(alert.contains("CLIENTS MAY GET ERRORS") && alert.contains("MAINT"), "{alert}");
}
