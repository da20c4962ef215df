//! Every fault that one host can have is put on a backup, before a planned move.

use netns_tests::{Result, side_by_side};

use super::known::{passes, story};
use super::story::Disturbance::{self, AddPort, AddSite, ClosePort, Hang, LoseApplication};
use super::story::Feature::{
    AdminSocket, ApplicationCheck, LocalApplication, NamedAddresses, SideCheck, StagingServer,
    TwoFamilies, TwoPorts, UncheckedServer,
};
use super::story::Proxy::{Haproxy, Nginx};
use super::story::Story;
use super::story::Target::{Predecessor, Successor};
use super::try_or_report;

const AT_ONCE: usize = 3;

/// The fault on the first of these sites that can have it.
fn story_of(fault: Disturbance) -> Story {
    let sites = [
        story(Nginx, &[TwoPorts, TwoFamilies, SideCheck], &[]),
        story(Haproxy, &[AdminSocket, UncheckedServer], &[]),
        story(Haproxy, &[AdminSocket, StagingServer], &[]),
        story(Nginx, &[ApplicationCheck, LocalApplication], &[]),
    ];
    let site = sites.into_iter().find(|site| site.is_possible(fault));
    Story { steps: vec![(fault, Successor)], ..site.expect("a site for each fault") }
}

#[test]
fn no_fault_of_a_backup_is_called_safe_and_then_fails_clients() {
    let faults = Disturbance::ALL.into_iter().filter(|one| one.is_fault_of_one_host());
    let trios = [ClosePort, LoseApplication, Hang].map(|one| Story { hosts: 3, ..story_of(one) });
    let stories: Vec<_> = faults.map(story_of).chain(trios).collect();

    let mut failed = Vec::new();
    for some in stories.chunks(AT_ONCE) {
        let outcomes = side_by_side(some, |story| try_or_report("story", story));
        let broken = some.iter().zip(outcomes).filter(|(_, outcome)| outcome.failure.is_some());
        failed.extend(broken.map(|(story, _)| story));
    }
    assert!(failed.is_empty(), "these stories broke a rule: {failed:#?}");
}

#[test]
fn no_port_of_the_holder_alone_is_called_safe_and_then_fails_clients() -> Result {
    passes(&story(Haproxy, &[NamedAddresses], &[(AddPort, Predecessor)]))
}

#[test]
fn no_site_of_the_holder_alone_is_called_safe_and_then_fails_clients() -> Result {
    passes(&story(Nginx, &[], &[(AddSite, Predecessor)]))
}

#[test]
fn no_backend_of_the_holder_alone_is_called_safe_and_then_fails_clients() -> Result {
    passes(&story(Haproxy, &[AdminSocket], &[(AddSite, Predecessor)]))
}
