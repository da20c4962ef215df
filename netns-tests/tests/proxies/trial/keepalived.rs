//! Shows for each excuse that clients fare no better with keepalived, and scripts that do what the checks
//! of vipd's file do.

use std::fmt::Write as _;

use netns_tests::Result;
use netns_tests::nspawn::Host as Machine;
use netns_tests::three_nodes::VIP;

use super::excuses::Excuse;
use super::files::{ADMIN_SOCKET, APPLICATION, SIDE_PORT, first_ports};
use super::judge::{Breach, Kind, Record};
use super::known::story;
use super::play::play;
use super::stage::{Daemon, Stage};
use super::story::Disturbance::{
    ClosePort, FailCheck, Load, LoseApplication, Reload, SlowReload, StallLog,
};
use super::story::Feature::{
    AdminSocket, ApplicationCheck, IdleStreams, PatientResolver, Quiet, RateLimit, SideCheck,
    Streams, TwoPorts, UncheckedServer,
};
use super::story::Proxy::{Apache, Haproxy, Nginx};
use super::story::Story;
use super::story::Target::{All, Holder};

/// Each script with its times, which are those of vipd's check.
fn scripts(story: &Story) -> Vec<(String, &'static str)> {
    const USUAL: &str = "interval 1\nfall 3";

    let port = first_ports(story)[0];
    let mut all = vec![(format!("ss -Hltn sport = :{port} | grep -q ."), USUAL)];
    if story.has(AdminSocket) {
        let servers = format!("echo show stat | socat - {ADMIN_SOCKET} | grep -v ,BACKEND,");
        all.push((format!("{servers} | grep -qE ',(UP|no check)'"), USUAL));
    }
    if story.has(ApplicationCheck) {
        all.push(("curl -fsm 1 http://127.0.0.1/health".to_owned(), "interval 2\nfall 3"));
    }
    if story.has(SideCheck) {
        all.push((format!("socat -u /dev/null tcp:{APPLICATION}:{SIDE_PORT}"), USUAL));
    }
    all
}

/// With `nopreempt`, keepalived moves the address as seldom as it can.
pub(super) fn start(story: &Story, machine: &Machine, priority: usize) {
    let mut file = "global_defs {\nscript_user root\n}\n".to_owned();
    let mut tracked = String::new();
    for (n, (command, times)) in scripts(story).into_iter().enumerate() {
        let path = format!("/etc/keepalived/check{n}");
        let script = format!("#!/bin/sh\n{command}\n");
        machine.write(&path, script.as_bytes(), 0o755).expect("a script");

        let _ = writeln!(file, "vrrp_script check{n} {{\nscript {path}\n{times}\nrise 2\n}}");
        let _ = writeln!(tracked, "check{n}");
    }

    let _ = writeln!(
        file,
        "vrrp_instance lb {{\nstate BACKUP\nnopreempt\ninterface eth0\nvirtual_router_id 1
         priority {priority}\nvirtual_ipaddress {{\n{VIP}/24\n}}\ntrack_script {{\n{tracked}}}\n}}"
    );
    machine.write("/etc/keepalived/keepalived.conf", file.as_bytes(), 0o644).expect("the file");
    machine.sh("systemctl start keepalived");
}

fn play_with(daemon: Daemon, story: &Story) -> Result<Record> {
    let record = play(&Stage::set_up(story, daemon, &[])?)?;
    println!("{daemon:?} in {story:?}: {}", describe(&record));
    Ok(record)
}

fn moves(record: &Record) -> usize {
    record.holders.iter().filter(|(at, _)| record.time.contains(at)).count()
}

/// The connections that a move has cut are reset only by vipd. With keepalived, waiting clients hang.
fn describe(record: &Record) -> String {
    let attempts = record.attempts.iter().filter(|attempt| attempt.address.ip() == VIP);
    let failed = attempts.clone().filter(|attempt| !attempt.is_served);
    format!(
        "{} moves, {} connections reset, {} of {} new clients failed",
        moves(record),
        record.resets.len(),
        failed.count(),
        attempts.count()
    )
}

/// The story needs the excuse for vipd, and keepalived also moves the address, or has the same miss.
fn is_shared(excuse: Excuse, kind: Kind, story: &Story) -> Result {
    let of_vipd = play_with(Daemon::Vipd, story)?.breaches(story);
    let is_excused = |breach: &Breach| breach.kind == kind && breach.excuse == Some(excuse);
    assert!(of_vipd.iter().any(is_excused), "vipd did not need {excuse:?}");

    let of_keepalived = play_with(Daemon::Keepalived, story)?;
    let does_the_same = if kind == Kind::Harm {
        moves(&of_keepalived) > 0
    } else {
        of_keepalived.breaches(story).iter().any(|breach| breach.kind == kind)
    };
    assert!(does_the_same, "keepalived did better");
    Ok(())
}

#[test]
fn an_overload_that_fails_an_http_check_cuts_connections() -> Result {
    let story = story(Nginx, &[ApplicationCheck, IdleStreams], &[(Load, All)]);
    is_shared(Excuse::HttpCheckInOverload, Kind::Harm, &story)
}

#[test]
fn a_reload_of_apache_that_fails_an_http_check_cuts_connections() -> Result {
    let story = story(
        Apache,
        &[TwoPorts, ApplicationCheck, Quiet, PatientResolver],
        &[(SlowReload, Holder)],
    );
    is_shared(Excuse::HttpCheckInReload, Kind::Harm, &story)
}

#[test]
fn a_check_of_what_clients_do_not_need_cuts_connections() -> Result {
    let story = story(Nginx, &[SideCheck], &[(FailCheck, Holder)]);
    is_shared(Excuse::CheckFails, Kind::Harm, &story)
}

#[test]
fn a_stuck_worker_beside_old_ones_is_missed() -> Result {
    let story = story(Nginx, &[Streams], &[(Reload, Holder), (StallLog, Holder)]);
    is_shared(Excuse::HangInDoubt, Kind::Miss, &story)
}

#[test]
fn a_lost_backend_beside_an_unchecked_server_is_missed() -> Result {
    let story = story(Haproxy, &[AdminSocket, UncheckedServer], &[(LoseApplication, Holder)]);
    is_shared(Excuse::OtherBackend, Kind::Miss, &story)
}

#[test]
fn a_closed_port_behind_a_rate_limit_is_missed() -> Result {
    let story = story(Nginx, &[RateLimit], &[(Reload, Holder), (ClosePort, Holder)]);
    is_shared(Excuse::PortUnseen, Kind::Miss, &story)
}
