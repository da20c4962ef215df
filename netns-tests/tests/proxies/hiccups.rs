//! A short pause cuts no connection, with the times that vipd ships with.

use std::time::Duration;

use netns_tests::Result;
use netns_tests::hiccups::{CONNECTIONS, Disturbance, Paused, ProxyCluster, Setup, Timing};

const SECOND: Duration = Duration::from_secs(1);

fn assert_only_a_delay(label: &str, setup: Setup, paused: Paused, time: Duration) -> Result {
    let noticed = ProxyCluster::start(label, setup)?.disturb(Disturbance::Pause(paused, time))?;
    assert_eq!(noticed.two_holders, Duration::ZERO, "two hosts served at once: {noticed:?}");
    assert_eq!(noticed.cut(), 0, "connections were cut: {noticed:?}");
    assert_eq!(noticed.moves, 0, "the address moved: {noticed:?}");
    assert!(noticed.longest_wait > time / 2, "clients were served in the pause: {noticed:?}");
    Ok(())
}

fn assert_all_are_reset(label: &str, timing: Timing, disturbance: Disturbance) -> Result {
    let noticed = ProxyCluster::start(label, Setup::new(timing))?.disturb(disturbance)?;
    assert_eq!(noticed.two_holders, Duration::ZERO, "two hosts served at once: {noticed:?}");
    assert!(noticed.moves > 0, "no host took over: {noticed:?}");
    assert_eq!(noticed.idle_cut, CONNECTIONS, "{noticed:?}");
    assert_eq!(noticed.idle_untold, 0, "idle clients were left hanging: {noticed:?}");
    assert!(noticed.busy_cut >= CONNECTIONS, "{noticed:?}");
    Ok(())
}

#[test]
fn a_pause_of_the_switch_cuts_nothing() -> Result {
    assert_only_a_delay("switch", Setup::new(Timing::DefaultLease), Paused::Switch, SECOND)
}

#[test]
fn a_pause_of_the_switch_cuts_nothing_over_ipv6() -> Result {
    let setup = Setup { ipv6: true, ..Setup::new(Timing::DefaultLease) };
    assert_only_a_delay("switch6", setup, Paused::Switch, SECOND)
}

#[test]
fn a_pause_of_the_backups_cuts_nothing() -> Result {
    assert_only_a_delay("backups", Setup::new(Timing::DefaultLease), Paused::Backups, SECOND)
}

#[test]
fn a_pause_of_all_hosts_cuts_nothing() -> Result {
    assert_only_a_delay("all", Setup::new(Timing::DefaultLease), Paused::AllHosts, SECOND)
}

#[test]
fn a_long_lease_outlasts_a_pause_of_the_holder() -> Result {
    assert_only_a_delay("patient", Setup::new(Timing::PatientLease), Paused::Holder, 2 * SECOND)
}

#[test]
fn a_pair_with_a_long_interval_outlasts_a_pause_of_the_holder() -> Result {
    assert_only_a_delay("pair", Setup::new(Timing::PatientPair), Paused::Holder, 2 * SECOND)
}

#[test]
fn idle_clients_are_reset_when_a_paused_holder_is_replaced() -> Result {
    let pause = Disturbance::Pause(Paused::Holder, 2 * SECOND);
    assert_all_are_reset("replaced", Timing::DefaultLease, pause)
}

#[test]
fn idle_clients_are_reset_after_a_power_loss_with_a_long_lease() -> Result {
    assert_all_are_reset("power", Timing::PatientLease, Disturbance::PowerLoss)
}
