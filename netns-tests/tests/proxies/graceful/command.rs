//! What the commands, the events and the metrics tell an operator.

use nix::sys::signal::Signal;

use netns_tests::cluster::{printed, wait_event};
use netns_tests::load_balancers::assert_contains;
use netns_tests::session::{Activity, Session};
use netns_tests::{Result, Stamp, http, wait_until};

use super::{DATABASE, LONG, Layout, Site, TIMEOUT, assert_exit, assert_work, wait_reset};
use crate::common::{GROUP, SECOND, VIP};

/// Asserts that host number `n` refuses a graceful move to host number `to`.
fn assert_refused(site: &mut Site, n: usize, to: usize, why: &str) -> Result {
    let to = site.name(to);
    let output = site.nodes.vipd(n).ctl(&["move", GROUP, &to, "--graceful", LONG])?;
    assert!(!output.status.success(), "{}", printed(&output));
    assert_contains(&printed(&output), &[why, "Nothing has moved"]);
    Ok(())
}

/// Waits until every host has the event, and these values of the two metrics.
fn wait_reported(site: &mut Site, event: &str, draining: u8, connections: usize) -> Result {
    let old = site.name(site.old);
    let labels = format!("{{group=\"{GROUP}\",host=\"{old}\"}}");
    let lines = [
        format!("vipd_draining{labels} {draining}"),
        format!("vipd_draining_connections{labels} {connections}"),
    ];
    for n in 0..site.nodes.hosts.len() {
        wait_event(site.nodes.vipd(n), event, &old, TIMEOUT)?;
        let server = format!("192.168.34.{}:8113", 132 + n).parse().expect("an address");
        wait_until(&format!("the metrics {lines:?}"), TIMEOUT, || {
            let metrics = http::get_path(&site.nodes.client, server, "/metrics", TIMEOUT)?;
            Ok(lines.iter().all(|line| metrics.contains(line)))
        })?;
    }
    Ok(())
}

#[test]
fn a_drain_is_reported_outlasts_ctrl_c_and_excludes_a_second_one() -> Result {
    let mut site = Site::start("command", Layout::Lease, "[http]\nport = 8113")?;
    let third = 3 - site.old - site.new;
    let connections = site.connect()?;
    let command = site.begin_move(third)?;
    command.signal(Signal::SIGINT)?;
    assert_exit(command, 1, "Repeat the command")?;
    wait_reported(&mut site, "draining", 1, connections.len())?;
    for n in 0..3 {
        assert_refused(&mut site, n, third, "one draining host at a time")?;
    }
    assert!(site.is_served_by(site.new)?);

    let command = site.begin_move(third)?;
    assert_work(&connections);
    drop(connections);
    site.assert_finishes(command)?;
    wait_reported(&mut site, "drained", 0, 0)
}

#[test]
fn a_repeated_standby_waits_for_the_same_connections() -> Result {
    let mut site = Site::start("standby", Layout::Pair, "")?;
    let (connections, standby) = (site.connect()?, ["standby", "--graceful", LONG]);
    let command = site.begin(site.old, &standby)?;
    command.signal(Signal::SIGINT)?;
    assert_exit(command, 1, "Repeat the command")?;
    let command = site.begin(site.old, &standby)?;
    site.wait_served_by(site.new)?;
    assert_work(&connections);
    drop(connections);
    site.assert_finishes(command)?;
    assert_contains(&site.nodes.ctl(site.old, &standby)?, &["no connections to finish"]);
    Ok(())
}

fn run_out_of_time(mut site: Site) -> Result {
    let (sessions, began) = (site.sessions()?, Stamp::now());
    let output = site.nodes.ctl(site.old, &["standby", "--graceful", "3s"])?;
    assert_contains(
        &output,
        &[
            "the time is up",
            "resets 6 connection(s)",
            "port 5000; from 192.168.34.",
            "limit their age",
        ],
    );
    println!("all clients were reset after {:.1?}", wait_reset(&sessions)?.since(began));
    assert!(sessions.iter().filter_map(Session::end).all(|end| end.at >= began + 3 * SECOND));
    let holder = site.nodes.wait_holder_but(Some(site.old), TIMEOUT)?;
    site.wait_only_holder(holder)?;
    site.wait_served_by(holder).map(drop)
}

#[test]
fn the_rest_is_reset_and_counted_when_the_time_is_up_with_a_lease() -> Result {
    run_out_of_time(Site::start("time-up", Layout::Lease, "")?)
}

#[test]
fn the_rest_is_reset_and_counted_when_the_time_is_up_in_a_pair() -> Result {
    run_out_of_time(Site::start("pair-time-up", Layout::Pair, "")?)
}

/// Its packets for the address no longer leave its host.
#[test]
fn a_client_on_the_new_holder_is_reset_and_counted() -> Result {
    let mut site = Site::start("local", Layout::Lease, "")?;
    let new = site.nodes.hosts[site.new].clone();
    let session = Session::open(&new, (VIP, DATABASE).into(), Activity::Waiting)?;
    let output = site.nodes.ctl(site.old, &["move", GROUP, new.name(), "--graceful", LONG])?;
    assert_contains(&output, &["cut 1 connection(s)"]);
    wait_reset(&[session]).map(drop)
}

#[test]
fn other_commands_know_of_a_drain() -> Result {
    let mut site = Site::start("others", Layout::Lease, "")?;
    let (old, third) = (site.old, 3 - site.old - site.new);
    let sessions = site.sessions()?;
    let command = site.begin_move(old)?;
    for n in 0..3 {
        let output = site.nodes.vipd(n).ctl(&["wait", "--timeout", "2"])?;
        assert!(!output.status.success(), "{}", printed(&output));
        assert_contains(&printed(&output), &["draining"]);
    }
    let drill = site.nodes.vipd(old).ctl(&["drill", GROUP, "--yes", "--port", "80"])?;
    assert_contains(&printed(&drill), &["A drill would cut them"]);
    assert_contains(&site.nodes.ctl(third, &["explain", GROUP])?, &["is finishing"]);
    let name = site.name(third);
    let moved = site.nodes.vipd(third).ctl(&["move", GROUP, &name])?;
    assert_contains(&printed(&moved), &["Another move cuts them"]);
    assert_exit(command, 1, "has moved on to a third host")?;
    wait_reset(&sessions).map(drop)
}

#[test]
fn a_repeated_command_sets_a_new_time() -> Result {
    let mut site = Site::start("new-time", Layout::Pair, "")?;
    let (sessions, old) = (site.sessions()?, site.name(site.old));
    let command = site.begin_move(site.old)?;
    let mistaken = ["standby", &old, "--graceful", "1s", "--reason", "two\nlines"];
    assert!(!site.nodes.vipd(site.new).ctl(&mistaken)?.status.success());
    netns_tests::pause(2 * SECOND);
    assert!(sessions.iter().all(|session| session.end().is_none()));
    site.nodes.ctl(site.new, &["standby", &old, "--graceful", "1s"])?;
    assert_exit(command, 0, "the time is up")?;
    wait_reset(&sessions).map(drop)
}

/// The next drain would wait for them.
#[test]
fn a_restart_of_the_old_host_leaves_no_dead_sockets() -> Result {
    for layout in [Layout::Pair, Layout::Lease] {
        let mut site = Site::start("old-restart", layout, "")?;
        let sessions = site.sessions()?;
        let command = site.begin_move(site.new)?;
        site.quit(site.old)?;
        site.nodes.start_with(site.old, &site.config)?;
        assert_exit(command, 1, "was stopped or restarted")?;
        let (old, vip) = (&site.nodes.hosts[site.old], VIP.to_string());
        wait_until("no connection on the old host", TIMEOUT, || {
            Ok(old.run(&["ss", "-Htn", "state", "established", "src", &vip])?.stdout.is_empty())
        })?;
        site.wait_only_holder(site.new)?;
        drop(sessions);
    }
    Ok(())
}
