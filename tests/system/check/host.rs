//! Checks of this host and its network: processes, files, interfaces, neighbours, scripts.

use std::fmt::Debug;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use vipd_formats::config::{Device, Probe};
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::fence::{Agents, Outcome};
use vipd_linux::system::clock;

use super::rig::{
    ANSWER_TIMEOUT, Dir, Program, SHORT_TIMEOUT, in_namespace, mode, probe, probe_briefly,
    probe_until,
};
use crate::namespace::{Far, ip};

fn assert_good(result: Result<String, impl Debug>, expected: &str) {
    assert_eq!(result.unwrap(), expected);
}

fn assert_bad(result: Result<String, impl ToString>, expected: &str) {
    let error = result.map_err(|e| e.to_string()).unwrap_err();
    assert!(error.contains(expected), "{error:?}, not {expected:?}");
}

#[test]
fn a_process_check_fails_at_once_when_the_process_ends() {
    in_namespace(|| async {
        let dir = Dir::new("process");
        let path = dir.path("pid");
        let mut prober = Prober::new(&Probe::Process(path.clone()));
        assert_bad(prober.probe(ANSWER_TIMEOUT).await, "there is no /");
        dir.write("pid", "none\n");
        assert_bad(prober.probe(ANSWER_TIMEOUT).await, "holds no process number");
        let peer = Program::run(&["sleep", "1000"]);
        let pid = peer.id();
        dir.write("pid", &format!("{pid}\n"));
        assert_good(prober.probe(ANSWER_TIMEOUT).await, &format!("process {pid} is there"));
        let early = tokio::time::timeout(SHORT_TIMEOUT, prober.changed()).await;
        assert!(early.is_err(), "nothing has changed");
        let before = clock::now();
        // The killed process is a zombie until its parent reaps it, but it no longer serves
        // anybody.
        peer.signal(Signal::SIGKILL);
        tokio::time::timeout(ANSWER_TIMEOUT, prober.changed())
            .await
            .expect("the prober reports the end of the process");
        println!("the end of a process was seen after {:?}", clock::now() - before);
        assert_bad(prober.probe(ANSWER_TIMEOUT).await, "is gone");
        let next = Program::run(&["sleep", "1000"]);
        dir.write("pid", &format!("{}\n", next.id()));
        assert_good(prober.probe(ANSWER_TIMEOUT).await, &format!("process {} is there", next.id()));
        peer.end(Signal::SIGKILL);
    });
}

#[test]
fn a_file_check_follows_the_content_of_the_file() {
    in_namespace(|| async {
        let dir = Dir::new("file");
        let path = dir.path("offline");
        let absent = Probe::File { path: path.clone(), value: None };
        let holds = Probe::File { path: path.clone(), value: Some("on duty".into()) };
        assert_good(probe(&absent).await, &format!("{} is not there", path.display()));
        assert_bad(probe(&holds).await, "there is no /");
        dir.write("offline", " on duty\n");
        assert_bad(probe(&absent).await, "is there");
        assert_good(probe(&holds).await, &format!("{} holds \"on duty\"", path.display()));
        dir.write("offline", "off\n");
        assert_bad(probe(&holds).await, "holds \"off\", not \"on duty\"");
        // Even a quick change to a value of the same length is noticed.
        let mut prober = Prober::new(&holds);
        for n in 0..90 {
            let is_on = n % 5 == 0;
            dir.write("offline", if is_on { "on duty" } else { "no duty" });
            for _ in 0..=n % 3 {
                assert_eq!(prober.probe(ANSWER_TIMEOUT).await.is_ok(), is_on, "{n}");
            }
            tokio::time::sleep(Duration::from_millis(n / 30 * 30)).await;
            assert_eq!(prober.probe(ANSWER_TIMEOUT).await.is_ok(), is_on, "{n}");
        }
        fs::remove_file(&path).unwrap();
        // Opening a pipe that has no writer blocks. The probe times out, and the next probe waits
        // for the same thread.
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let mut prober = Prober::new(&holds);
        assert_bad(prober.probe(SHORT_TIMEOUT).await, "cannot be read within");
        assert_bad(prober.probe(SHORT_TIMEOUT).await, "cannot be read within");
        fs::write(&path, "on duty").unwrap();
        assert_good(
            prober.probe(ANSWER_TIMEOUT).await,
            &format!("{} holds \"on duty\"", path.display()),
        );
    });
}

/// Probes after each reported change until the result is `expected`.
async fn follow_changes_until(prober: &mut Prober, expected: &Result<&str, &str>) {
    loop {
        let changed = tokio::time::timeout(ANSWER_TIMEOUT, prober.changed()).await;
        changed.unwrap_or_else(|_| panic!("no change leads to {expected:?}"));
        let seen = prober.probe(ANSWER_TIMEOUT).await.map_err(|e| e.to_string());
        if seen.as_deref().map_err(String::as_str) == *expected {
            return;
        }
    }
}

#[test]
fn an_interface_check_fails_without_carrier() {
    in_namespace(|| async {
        let mut prober = Prober::new(&Probe::Interface("v0".into()));
        // The kernel takes a moment to detect the carrier.
        probe_until(&Probe::Interface("v0".into()), &Ok("v0 is up")).await;
        assert_good(prober.probe(ANSWER_TIMEOUT).await, "v0 is up");
        ip("link set v1 down");
        follow_changes_until(&mut prober, &Err("v0 has no carrier")).await;
        ip("link set v0 down");
        follow_changes_until(&mut prober, &Err("v0 is down")).await;
        ip("link set v0 up");
        ip("link set v1 up");
        follow_changes_until(&mut prober, &Ok("v0 is up")).await;
        assert_bad(probe(&Probe::Interface("v9".into())).await, "there is no v9");
    });
}

#[test]
fn neighbour_and_ping_checks_fail_when_the_address_is_gone() {
    in_namespace(|| async {
        let far = Far::with("v1");
        for command in ["address add 10.0.0.1/24 dev v0", "address add 2001:db8::1/64 dev v0 nodad"]
        {
            ip(command);
        }
        far.run(|| {
            ip("address add 10.0.0.2/24 dev v1");
            ip("address add 2001:db8::2/64 dev v1 nodad");
        });
        for address in ["10.0.0.2", "2001:db8::2"] {
            let address = address.parse().unwrap();
            let mut neighbour = Prober::new(&Probe::Neighbour(address));
            let ping = Probe::Ping(address);
            // A new link-local address takes a moment until it is usable.
            let mut seen = neighbour.probe(ANSWER_TIMEOUT).await;
            for _ in 0..100 {
                if seen.is_ok() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
                seen = neighbour.probe(ANSWER_TIMEOUT).await;
            }
            let seen = seen.unwrap();
            assert!(seen.starts_with(&format!("{address} is at ")), "{seen}");
            assert_good(probe(&ping).await, &format!("{address} answers ping"));
            far.run(|| ip("link set v1 arp off"));
            far.run(|| {
                ip(&format!(
                    "address del {address}/{} dev v1",
                    if address.is_ipv4() { 24 } else { 64 }
                ))
            });
            assert_bad(neighbour.probe(SHORT_TIMEOUT).await, "does not answer ARP/ND on v0 within");
            assert_bad(probe_briefly(&ping).await, "does not answer ping within");
            far.run(|| ip("link set v1 arp on"));
        }
        let elsewhere = Probe::Neighbour("10.9.9.9".parse().unwrap());
        assert_bad(probe(&elsewhere).await, "10.9.9.9 is in no network of this host");
        assert_bad(
            probe(&Probe::Ping("10.9.9.9".parse().unwrap())).await,
            "Network is unreachable",
        );
    });
}

/// `fence_heuristics_ping`, which vipd runs itself.
#[test]
fn a_host_that_reaches_nobody_may_not_fence() {
    in_namespace(|| async {
        let far = Far::with("v1");
        ip("address add 10.0.0.1/24 dev v0");
        far.run(|| ip("address add 10.0.0.2/24 dev v1"));
        let parameter = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let ask = async |targets| {
            let count = [("ping_count", "3"), ("ping_good_count", "1"), ("ping_timeout", "1")];
            let parameters = count.into_iter().chain([("ping_targets", targets)]).map(parameter);
            let device =
                Device { parameters: parameters.collect(), ..Device::of("fence_heuristics_ping") };
            Agents::new(Path::new("ping")).off_verified(&device, "hap1", async || true).await.0
        };
        assert_eq!(ask("10.0.0.2").await.outcome, Outcome::Off);
        let alone = ask("10.0.0.2,10.0.0.3").await.outcome;
        let Outcome::Failed { why } = alone else { panic!("{alone:?}") };
        assert!(why.contains("no answer to ping from 10.0.0.3"), "{why}");
    });
}

#[test]
fn a_script_check_depends_on_the_exit_status() {
    in_namespace(|| async {
        let dir = Dir::new("run");
        let script = |text: &str| {
            let path = dir.write("healthy", &format!("#!/bin/sh\n{text}\n"));
            mode(&path, 0o755);
            Probe::Run {
                argv: vec![path.to_str().unwrap().into(), "x".into()],
                user: None,
                role: None,
            }
        };
        assert_good(probe(&script("id -un; echo \"good: $1\"")).await, "good: x");
        assert_good(probe(&script("[ \"$(id -un)\" = nobody ]")).await, "exit status 0");
        assert_bad(
            probe(&script("echo no primary >&2; exit 3")).await,
            "exit status 3: no primary",
        );
        let hanging = script("sleep 4711 & sleep 4711");
        assert_bad(probe_briefly(&hanging).await, "killed: not done after 300ms");
        let left = Command::new("pgrep").args(["-f", "^sleep 4711"]).output().unwrap();
        assert!(left.stdout.is_empty(), "{left:?}");
        let writable = script("true");
        mode(&dir.path("healthy"), 0o757);
        assert_bad(probe(&writable).await, "everybody may write to it");
        // A script that cannot be run gives no result, neither good nor bad.
        let missing = Probe::Run { argv: vec!["/nonexistent".to_owned()], user: None, role: None };
        let found = Prober::new(&missing).probe(SHORT_TIMEOUT).await;
        assert!(matches!(found, Err(ProbeError::Unknown(_))), "{found:?}");
    });
}
