//! Stories in which a release has broken a rule.

use std::path::PathBuf;

use netns_tests::Result;

use super::story::Disturbance::{
    AddPort, BanHosts, ClosePort, Crash, CrashWithBrokenFile, Deploy, FailCheck, FailedReload,
    Fill, FillAdminSocket, GiveUpFamily, GiveUpPort, Hang, HangWorkers, Load, LoseApplication,
    LoseStaging, Move, Prefer, Reload, RestorePort, SlowReload, StallLog,
};
use super::story::Feature::{
    AdminSocket, ApplicationCheck, Cache, IdleStreams, LocalApplication, LowLimit, Quiet,
    RateLimit, SideCheck, StagingServer, StatisticsPort, Streams, TwoFamilies, TwoPorts,
    UncheckedServer,
};
use super::story::Proxy::{Apache, Haproxy, Nginx, Pool, Postfix};
use super::story::Target::{All, Backup, Holder, Successor};
use super::story::{Disturbance, Feature, Proxy, Story, Target};
use super::try_story;

pub(super) fn story(proxy: Proxy, features: &[Feature], steps: &[(Disturbance, Target)]) -> Story {
    Story { proxy, hosts: 2, features: features.to_vec(), steps: steps.to_vec() }
}

pub(super) fn passes(story: &Story) -> Result {
    passes_with(story, &[])
}

pub(super) fn passes_with(story: &Story, packages: &[PathBuf]) -> Result {
    let outcome = try_story(story, packages)?;
    assert!(outcome.failure.is_none(), "{}", outcome.failure.unwrap_or_default());
    Ok(())
}

#[test]
fn a_site_gives_up_a_port_and_later_its_proxy_hangs() -> Result {
    passes(&story(Nginx, &[TwoPorts], &[(GiveUpPort, All), (Hang, Holder)]))
}

#[test]
fn a_firewall_limits_new_connections() -> Result {
    passes(&story(Nginx, &[TwoPorts, RateLimit], &[(Reload, Holder)]))
}

#[test]
fn only_the_holder_gets_a_port_and_the_address_is_moved() -> Result {
    passes(&story(Nginx, &[], &[(AddPort, Holder), (Move, Backup)]))
}

#[test]
fn only_the_holder_gets_a_port_and_the_backup_is_preferred() -> Result {
    passes(&Story { hosts: 3, ..story(Haproxy, &[], &[(AddPort, Holder), (Prefer, Backup)]) })
}

#[test]
fn the_log_of_a_caching_nginx_stalls() -> Result {
    // The reload postpones the loader of the cache, whose work looks like an endless loop.
    passes(&story(Nginx, &[Cache], &[(Reload, Holder), (StallLog, Holder)]))
}

#[test]
fn the_log_of_apache_stalls() -> Result {
    passes(&story(Apache, &[LowLimit], &[(StallLog, Holder)]))
}

#[test]
fn apache_reloads_slowly() -> Result {
    passes(&story(Apache, &[IdleStreams], &[(SlowReload, Holder)]))
}

#[test]
fn haproxy_with_an_admin_socket_is_busy() -> Result {
    passes(&story(Haproxy, &[AdminSocket], &[(Load, All)]))
}

#[test]
fn a_holder_with_an_unchecked_server_loses_the_application() -> Result {
    passes(&story(Haproxy, &[AdminSocket, UncheckedServer], &[(LoseApplication, Holder)]))
}

#[test]
fn a_backup_with_an_unchecked_server_loses_the_application_before_a_move() -> Result {
    passes(&story(Haproxy, &[AdminSocket, UncheckedServer], &[(LoseApplication, Successor)]))
}

#[test]
fn a_firewall_closes_the_port_of_the_backup_before_a_move() -> Result {
    passes(&story(Nginx, &[], &[(ClosePort, Successor)]))
}

#[test]
fn the_proxy_of_the_backup_hangs_after_each_restart_before_a_move() -> Result {
    passes(&story(Nginx, &[], &[(StallLog, Successor)]))
}

#[test]
fn a_pool_is_full_and_later_the_holder_loses_the_database() -> Result {
    passes(&story(Pool, &[LowLimit, ApplicationCheck], &[(Fill, All), (LoseApplication, Holder)]))
}

#[test]
fn a_firewall_closes_the_port_beside_a_statistics_page() -> Result {
    passes(&story(Pool, &[StatisticsPort], &[(ClosePort, Holder)]))
}

#[test]
fn the_proxies_stop_listening_on_ipv6() -> Result {
    passes(&story(Nginx, &[TwoFamilies], &[(GiveUpFamily, All)]))
}

#[test]
fn the_firewalls_of_all_hosts_close_a_port() -> Result {
    passes(&story(Nginx, &[TwoPorts], &[(ClosePort, All), (CrashWithBrokenFile, Holder)]))
}

#[test]
fn the_logs_of_all_hosts_stall() -> Result {
    passes(&story(Nginx, &[], &[(StallLog, All), (Hang, Holder)]))
}

#[test]
fn apache_gives_up_a_port_and_later_its_workers_hang() -> Result {
    passes(&story(Apache, &[TwoPorts], &[(GiveUpPort, All), (HangWorkers, Holder)]))
}

#[test]
fn postfix_drains_for_a_preferred_host() -> Result {
    passes(&story(Postfix, &[], &[(Prefer, Backup)]))
}

#[test]
fn postfix_crashes_and_hangs() -> Result {
    passes(&story(Postfix, &[], &[(Crash, Holder), (Hang, Holder)]))
}

#[test]
fn a_firewall_closes_the_port_of_an_nginx_that_has_just_been_full() -> Result {
    let steps = [(ClosePort, Holder), (Fill, Backup), (ClosePort, Holder)];
    passes(&Story { hosts: 3, ..story(Nginx, &[TwoPorts, LowLimit], &steps) })
}

#[test]
fn the_application_is_restarted_on_the_holder_and_then_fails_on_the_next() -> Result {
    let steps = [(Deploy, Holder), (LoseApplication, Holder)];
    passes(&story(Nginx, &[ApplicationCheck, LocalApplication, IdleStreams], &steps))
}

#[test]
fn all_hosts_lose_the_site_and_the_backup_is_repaired_first() -> Result {
    passes(&story(Haproxy, &[StatisticsPort], &[(GiveUpPort, All), (RestorePort, Backup)]))
}

#[test]
fn only_a_staging_server_is_checked() -> Result {
    passes(&story(Haproxy, &[AdminSocket, StagingServer], &[(LoseStaging, All)]))
}

#[test]
fn a_failed_reload_closes_the_ports_of_haproxy() -> Result {
    passes(&story(Haproxy, &[AdminSocket, ApplicationCheck, Streams], &[(FailedReload, Holder)]))
}

#[test]
fn an_idle_pool_is_full_beside_a_reader() -> Result {
    passes(&story(Pool, &[TwoPorts, LowLimit, ApplicationCheck, Quiet], &[(Fill, All)]))
}

#[test]
fn the_holder_bans_the_backup() -> Result {
    passes(&story(Nginx, &[], &[(BanHosts, Holder)]))
}

#[test]
fn a_check_fails_everywhere_and_then_the_holder_loses_its_servers() -> Result {
    let steps = [(FailCheck, All), (LoseApplication, Holder)];
    passes(&story(Haproxy, &[AdminSocket, SideCheck], &steps))
}

#[test]
fn other_programs_fill_the_admin_socket_of_a_quiet_site() -> Result {
    passes(&story(Haproxy, &[AdminSocket, Quiet], &[(FillAdminSocket, Holder)]))
}

#[test]
fn old_workers_go_on_with_their_streams_while_the_new_one_is_stuck() -> Result {
    let story = story(Nginx, &[Streams], &[(Reload, Holder), (StallLog, Holder)]);
    let outcome = try_story(&story, &[])?;

    assert!(outcome.failure.is_none(), "{}", outcome.failure.unwrap_or_default());
    assert!(outcome.has_said_down);
    Ok(())
}
