//! Runs `vipctl` as a user does, and checks its output, errors and exit status.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::os::unix::fs::PermissionsExt as _;
use std::process::{Output, Stdio};
use std::time::Duration;

use vipd_data::status::{CandidateStatus, PeerKind, PeerStatus, Readiness, Ready, Status};
use vipd_linux::state::secret;

use crate::fake::Daemon;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use vipd::api::{ReloadError, ReloadReport, Unavailable};
use vipd_operations::verdict::Summary;

const LIMIT: Duration = Duration::from_secs(10);

fn vipctl(daemon: &Daemon, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vipctl"));
    command.args(args).arg("--runtime-dir").arg(&daemon.dir);
    command.env_clear().env("TZ", "UTC").kill_on_drop(true);
    command
}

async fn run(daemon: &Daemon, args: &[&str]) -> (i32, String, String) {
    let output = timeout(LIMIT, vipctl(daemon, args).output()).await.unwrap().unwrap();
    parse_output(&output)
}

fn parse_output(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
}

#[tokio::test]
async fn the_status_names_the_holder_and_its_exit_status_fits_a_monitoring_check() {
    let daemon = Daemon::start("table");
    let (code, out, err) = run(&daemon, &["status"]).await;
    assert_eq!((code, err.as_str()), (1, ""), "a warning: {out}");
    assert!(out.starts_with("WARNING  postgres 192.168.34.85 is served by hap1"), "{out}");
    assert!(out.contains("never-heard-peer"), "{out}");
    assert!(!out.contains('\x1b') && out.lines().all(|l| l.len() <= 100), "{out}");
    let (_, out, _) = run(&daemon, &["status", "--color", "always"]).await;
    assert!(out.starts_with("\x1b[33mWARNING\x1b[0m "), "{out}");
    let (_, out, _) = run(&daemon, &["status", "--all"]).await;
    assert!(out.contains("\ncluster lb, node hap1, up 16m 40s, "), "{out}");
    assert!(out.contains("\npostgres  Active  this node  120   192.168.34.85/24"), "{out}");

    let mut status = crate::fake::status();
    status.conditions.clear();
    *daemon.fake.status.lock().unwrap() = Ok(status.clone());
    assert_eq!(run(&daemon, &["status"]).await.0, 0);
    status.groups[1].active = None;
    *daemon.fake.status.lock().unwrap() = Ok(status);
    let (code, out, _) = run(&daemon, &["status"]).await;
    assert_eq!((code, out.starts_with("DOWN     web ")), (2, true), "the worst first: {out}");
    assert_eq!(run(&daemon, &["status", "postgres"]).await.0, 0, "the other group is served");
}

#[tokio::test]
async fn apply_shows_the_warnings_about_a_file() {
    let daemon = Daemon::start("apply-warns");
    let file = daemon.dir.join("new.toml");
    let apply = ["apply", file.to_str().unwrap(), "--dry-run"];
    let good = include_str!("../conf/minimal.toml");

    std::fs::write(&file, good).unwrap();
    let (_, plan, err) = run(&daemon, &apply).await;
    assert!(!err.contains("warning"), "{err}");

    let hook = "[[hook]]\nrun = [\"/bin/true\"]\non = [\"backup\"]\n";
    std::fs::write(&file, format!("{good}\n{hook}")).unwrap();
    let (_, out, err) = run(&daemon, &apply).await;
    assert!(err.contains("warning: `graceful` has no effect"), "{err}");
    assert_eq!(out, plan, "programs read the standard output");

    let (_, _, err) = run(&daemon, &[&apply[..], &["--color", "always"]].concat()).await;
    assert!(err.contains("\x1b["), "{err}");
}

#[tokio::test]
async fn json_output_can_be_limited_to_a_group_or_include_all_details() {
    let daemon = Daemon::start("json");
    let (_, out, _) = run(&daemon, &["status", "--json", "--all"]).await;
    let summary: Summary = serde_json::from_str(&out).unwrap();
    assert_eq!(summary.detail.as_deref(), Some(&crate::fake::status()));
    let (_, out, _) = run(&daemon, &["status", "web", "--json"]).await;
    let value: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(value["groups"].as_array().unwrap().len(), 1);
    assert_eq!((&value["groups"][0]["holder"], &value["format"]), (&"hap1".into(), &1.into()));
}

/// Everything that `--json` prints must match the documented schema.
#[tokio::test]
async fn all_json_output_matches_the_schema() {
    let daemon = Daemon::start("schema");
    *daemon.fake.status.lock().unwrap() = Ok(status_with_lease());
    daemon.note("postgres", "active", "nobody else was heard");
    let (_, schema, _) = run(&daemon, &["schema", "output"]).await;
    let schema: serde_json::Value = serde_json::from_str(&schema).unwrap();
    let file = daemon.dir.join("vipd.toml");
    std::fs::write(&file, "[cluster]\nname = 3\n").unwrap();
    let file = file.to_str().unwrap();
    let rows: [(&str, &[&str]); 13] = [
        ("status", &["status"]),
        ("status", &["status", "--all", "postgres"]),
        ("explain", &["explain", "postgres"]),
        ("event", &["events", "-n", "1"]),
        ("event", &["fence", "history"]),
        ("move", &["move", "postgres", "hap2"]),
        ("decision", &["standby", "--yes"]),
        ("decision", &["maintenance", "off"]),
        ("decision", &["cleanup"]),
        ("reload", &["reload"]),
        ("hook", &["hook", "good"]),
        ("hooks", &["hook"]),
        ("findings", &["check", file]),
    ];
    for (shape, args) in rows {
        let (_, out, err) = run(&daemon, &[args, &["--json"]].concat()).await;
        let value: serde_json::Value =
            serde_json::from_str(&out).unwrap_or_else(|e| panic!("{args:?}: {e}: {out}{err}"));
        assert_eq!(value["format"], 1, "{args:?}: {value}");
        let of = &schema["properties"][shape];
        schema::check(&schema, of, &value).unwrap_or_else(|e| panic!("{args:?}: {e}: {value:#}"));
    }
    let of = &schema["properties"]["status"];
    let wrong = serde_json::json!({ "format": "1" });
    assert!(schema::check(&schema, of, &wrong).is_err(), "the test notices a wrong value");
}

/// The part of JSON Schema that vipd uses. An unknown keyword is an error.
mod schema {
    use serde_json::Value;

    pub(super) fn check(root: &Value, schema: &Value, value: &Value) -> Result<(), String> {
        let Some(keywords) = schema.as_object() else {
            return if schema == &Value::Bool(true) { Ok(()) } else { Err("nothing fits".into()) };
        };
        let all = |of: &Value| of.as_array().cloned().unwrap_or_default();
        for (keyword, rule) in keywords {
            let good = match keyword.as_str() {
                "description"
                | "title"
                | "default"
                | "$defs"
                | "$schema"
                | "additionalProperties" => true,
                "$ref" => {
                    let path = rule.as_str().unwrap().trim_start_matches('#');
                    let target = if path.is_empty() { root } else { root.pointer(path).unwrap() };
                    check(root, target, value)?;
                    true
                }
                "type" if rule.is_array() => all(rule).iter().any(|kind| is(kind, value)),
                "type" => is(rule, value),
                "const" => rule == value,
                "enum" => all(rule).contains(value),
                "anyOf" | "oneOf" => all(rule).iter().any(|one| check(root, one, value).is_ok()),
                "required" => {
                    all(rule).iter().all(|key| value.get(key.as_str().unwrap()).is_some())
                }
                "properties" => {
                    for (key, one) in value.as_object().into_iter().flatten() {
                        let of = rule.get(key).ok_or(format!("{key} is not in the schema"))?;
                        check(root, of, one).map_err(|e| format!("{key}: {e}"))?;
                    }
                    true
                }
                "items" => {
                    for one in value.as_array().into_iter().flatten() {
                        check(root, rule, one)?;
                    }
                    true
                }
                "minimum" => value.as_f64().is_none_or(|n| n >= rule.as_f64().unwrap()),
                "maximum" => value.as_f64().is_none_or(|n| n <= rule.as_f64().unwrap()),
                "format" => {
                    let time = value.as_str().filter(|_| rule == "date-time");
                    time.is_none_or(|text| text.parse::<jiff::Timestamp>().is_ok())
                }
                _ => return Err(format!("the keyword {keyword} is unknown")),
            };
            if !good {
                return Err(format!("{keyword} {rule} does not allow {value}"));
            }
        }
        Ok(())
    }

    fn is(kind: &Value, value: &Value) -> bool {
        match kind.as_str().unwrap() {
            "null" => value.is_null(),
            "boolean" => value.is_boolean(),
            "string" => value.is_string(),
            "integer" => value.is_u64() || value.is_i64(),
            "number" => value.is_number(),
            "array" => value.is_array(),
            "object" => value.is_object(),
            other => panic!("no type {other}"),
        }
    }
}

#[tokio::test]
async fn an_unknown_group_is_answered_with_the_known_ones() {
    let daemon = Daemon::start("unknown");
    for args in [&["status", "mysql"][..], &["status", "mysql", "--json"]] {
        let (code, out, err) = run(&daemon, args).await;
        assert_eq!((code, out.as_str()), (3, ""));
        assert_eq!(err, "vipctl: there is no group mysql; the file has: postgres, web\n");
    }
}

#[tokio::test]
async fn without_a_daemon_the_error_says_what_to_check() {
    let mut daemon = Daemon::start("none");
    daemon.stop().await;
    for command in ["status", "events", "reload"] {
        let (code, out, err) = run(&daemon, &[command]).await;
        assert_eq!((code, out.as_str()), (3, ""));
        let socket = daemon.socket();
        assert!(err.contains(&format!("there is no socket {}", socket.display())), "{err}");
        assert!(err.contains("systemctl status vipd"), "{err}");
    }
    drop(std::os::unix::net::UnixListener::bind(daemon.socket()).unwrap());
    let (code, _, err) = run(&daemon, &["status"]).await;
    assert_eq!(code, 3);
    assert!(err.contains("no process listens"), "{err}");
}

#[tokio::test]
async fn without_permission_the_error_names_sudo() {
    let daemon = Daemon::start("permission");
    // Root has every permission, so this runs as another user, who needs access to the program.
    let program = daemon.dir.join("vipctl");
    // Another process copies it: a program that starts in another thread would inherit the open file,
    // and a file that is open for writing cannot be executed.
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_vipctl")).arg(&program).status().await;
    assert!(copied.unwrap().success());
    for path in [&daemon.dir, &program] {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut command = Command::new(&program);
    command.arg("status").arg("--runtime-dir").arg(&daemon.dir).env_clear();
    if nix::unistd::geteuid().is_root() {
        command.uid(65534).gid(65534);
    } else {
        let nobody = std::fs::Permissions::from_mode(0o000);
        std::fs::set_permissions(daemon.socket(), nobody).unwrap();
    }
    let (code, _, err) = parse_output(&timeout(LIMIT, command.output()).await.unwrap().unwrap());
    assert_eq!(code, 3);
    assert!(err.contains("no permission") && err.contains("sudo"), "{err}");
}

#[tokio::test]
async fn a_hanging_core_is_reported_as_unreachable() {
    let daemon = Daemon::start("hung");
    *daemon.fake.status.lock().unwrap() = Err(Unavailable::Late(Duration::from_secs(1)));
    let (code, _, err) = run(&daemon, &["status"]).await;
    assert_eq!(code, 3);
    assert!(err.starts_with("vipctl: vipd's core thread did not answer within 1s. Try"), "{err}");
}

#[tokio::test]
async fn a_move_reports_its_gap_or_why_it_was_refused() {
    let daemon = Daemon::start("vmove");
    let (code, out, _) = run(&daemon, &["move", "postgres", "hap2"]).await;
    assert_eq!(code, 0);
    assert_eq!(out, "postgres moved from hap1 to hap2: clients got no answer for 2.1 ms\n");
    let (code, _, err) = run(&daemon, &["move", "postgres", "hap9"]).await;
    assert_eq!(code, 1, "{err}");
    assert!(err.contains("no node \"hap9\"; the file has hap1, hap2"), "{err}");
}

#[tokio::test]
async fn a_move_says_that_clients_also_wait_for_a_proxy_that_must_start() {
    let daemon = Daemon::start("vmoveproxy");
    let mut status = crate::fake::status();
    let proxy = status.groups[0].proxy.get_or_insert_default();
    (proxy.what, proxy.only_on_holder) = ("haproxy.service".into(), true);
    *daemon.fake.status.lock().unwrap() = Ok(status);
    let (_, out, _) = run(&daemon, &["move", "postgres", "hap2"]).await;
    assert!(out.ends_with("clients also wait while hap2 starts haproxy.service\n"), "{out}");
}

#[tokio::test]
async fn a_move_or_standby_warns_of_what_the_new_holder_lacked_as_a_backup() {
    let status = |holder: &str, of_hap2: Readiness| {
        let candidate = |node: &str, readiness| CandidateStatus {
            node: node.into(),
            holds: node == holder,
            readiness: Some(readiness),
            ..CandidateStatus::default()
        };
        let mut status = crate::fake::status();
        status.groups[0].active = Some(holder.into());
        status.groups[0].candidates =
            vec![candidate("hap1", Readiness::default()), candidate("hap2", of_hap2)];
        status
    };
    let warning = "warning: clients of postgres may not be served: hap2 lacks a site\n";

    let daemon = Daemon::start("vmovelacks");
    for command in [&["move", "postgres", "hap2"][..], &["standby", "--force"]] {
        for (ready, holder, expected) in [
            (Ready::No, "hap2", warning),
            (Ready::NotYetKnown, "hap2", ""),
            (Ready::No, "hap1", ""),
        ] {
            let before = Readiness { ready, why: "hap2 lacks a site".into(), untested: None };
            *daemon.fake.status.lock().unwrap() = Ok(status("hap1", before));
            *daemon.fake.next_status.lock().unwrap() = Some(status(holder, Readiness::default()));

            let (_, _, err) = run(&daemon, command).await;
            assert_eq!(err, expected, "{command:?}, {ready:?}, {holder}");
        }
    }
}

/// hap1 holds `postgres` with a lease, and hap2 is able to take over.
fn status_with_lease() -> Status {
    let mut status = serde_json::to_value(crate::fake::status()).unwrap();
    let vote = |voter| serde_json::json!({ "voter": voter, "known": true, "priority": 120 });
    status["groups"][0]["lease"] = serde_json::json!({
        "holder": "hap1", "epoch": 1, "preempt": false, "granted-by": [],
        "votes": [vote("hap1"), vote("hap2")],
    });
    let voter = |name| {
        serde_json::json!({
            "name": name, "witness": false, "me": name == "hap1", "alive": true, "hears-us": true,
            "settled": true,
        })
    };
    status["voting"] = serde_json::json!({
        "voters": [voter("hap1"), voter("hap2")], "majority": 2, "settled": true, "term-us": 1,
        "renew-us": 1, "vote-us": 1,
    });
    serde_json::from_value(status).unwrap()
}

#[tokio::test]
async fn a_move_with_drain_waits_for_existing_connections() {
    let daemon = Daemon::start("vdrain");
    *daemon.fake.status.lock().unwrap() = Ok(status_with_lease());
    let (code, out, err) = run(&daemon, &["move", "postgres", "hap2", "--drain", "30s"]).await;
    assert_eq!(code, 0, "{err}");
    assert_eq!(out, "postgres moved from hap1 to hap2: clients got no answer for 2.1 ms\n");
    let lines: Vec<_> = err.lines().collect();
    assert!(lines[0].starts_with("waiting for 3 connection(s) to postgres on hap1"), "{err}");
    assert_eq!(lines.len(), 4, "{err}");
    assert_eq!(
        lines[3],
        "the earlier connections have ended, but the move breaks 1 connection(s) that began since. \
         With --graceful instead of --drain, they could finish"
    );

    let (code, _, err) = run(&daemon, &["move", "postgres", "hap9", "--drain", "30"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("no node \"hap9\""), "an impossible move does not wait: {err}");
    let (code, ..) = run(&daemon, &["move", "postgres", "hap2", "--drain", "long"]).await;
    assert_eq!(code, 3);
}

#[tokio::test]
async fn a_hook_can_be_tested_and_all_hooks_can_be_listed() {
    let daemon = Daemon::start("vhook");
    let (code, out, _) = run(&daemon, &["hook", "good", "--group", "postgres"]).await;
    assert_eq!(code, 0);
    assert_eq!(out, "good (/etc/vipd/notify): done, after 12 ms\n  all is well\n  twice\n");
    let (code, out, _) = run(&daemon, &["hook", "bad", "--state", "stop"]).await;
    assert_eq!(code, 1);
    assert_eq!(out, "bad (/etc/vipd/notify): exit status 3, after 12 ms\n  no mail today\n");
    let (code, _, err) = run(&daemon, &["hook", "none"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("there is no hook none"), "{err}");
    let (code, _, _) = run(&daemon, &["hook", "good", "--state", "tired"]).await;
    assert_eq!(code, 3);
    let (_, out, _) = run(&daemon, &["hook"]).await;
    assert_eq!(out, "The file has no hooks.\n");
}

#[tokio::test]
async fn reload_reports_the_changes_or_the_mistakes() {
    let daemon = Daemon::start("vreload");
    let (code, out, _) = run(&daemon, &["reload"]).await;
    assert_eq!(code, 0);
    assert!(out.starts_with("nothing changed"), "{out}");
    let changes = vec!["group web: priority of hap1 120, was 100".to_owned()];
    *daemon.fake.reload.lock().unwrap() =
        Ok(ReloadReport { changes, warnings: "warning: odd\n".into() });
    let (_, out, _) = run(&daemon, &["reload"]).await;
    assert_eq!(out, "warning: odd\ngroup web: priority of hap1 120, was 100\n");
    *daemon.fake.reload.lock().unwrap() = Err(ReloadError::Refused("error: vrid 0".into()));
    let (code, out, err) = run(&daemon, &["reload"]).await;
    assert_eq!((code, out.as_str()), (1, ""));
    assert_eq!(
        err,
        "vipctl: vipd refused the new configuration and continues with the old one\nerror: vrid 0\n"
    );
}

#[tokio::test]
async fn events_can_be_printed_as_lines_or_json() {
    let daemon = Daemon::start("vevents");
    daemon.note("postgres", "backup", "started");
    let id = daemon.note("postgres", "active", "no advert from hap2 for 361 ms");
    let (code, out, _) = run(&daemon, &["events", "-n", "1"]).await;
    assert_eq!(code, 0);
    assert_eq!(
        out,
        "1970-01-01 00:00:00.000      postgres      active              no advert from hap2 for \
         361 ms\n"
    );
    let (_, out, _) = run(&daemon, &["events", "--json", "--group", "postgres"]).await;
    let last: serde_json::Value = serde_json::from_str(out.lines().last().unwrap()).unwrap();
    assert_eq!((&last["id"], &last["kind"]), (&id.into(), &"active".into()));
    assert_eq!(out.lines().count(), 2);
    let (_, out, _) = run(&daemon, &["events", "--group", "web"]).await;
    assert_eq!(out, "");
}

#[tokio::test]
async fn events_says_when_it_leaves_older_ones_out() {
    let daemon = Daemon::start("omitted");
    for n in 1..=50 {
        daemon.note("postgres", "active", &format!("number {n}"));
    }
    let (_, out, err) = run(&daemon, &["events"]).await;
    assert_eq!((out.lines().count(), err.as_str()), (50, ""));

    daemon.note("postgres", "active", "the last");
    let (code, out, err) = run(&daemon, &["events"]).await;
    assert_eq!((code, out.lines().count()), (0, 50));
    assert!(out.ends_with("the last\n") && err.contains("add `-n 4096`"), "{out}{err}");

    let rows: [(&[&str], usize); 3] =
        [(&["events", "-n", "4096"], 51), (&["events", "-n", "3"], 3), (&["events", "--json"], 50)];
    for (args, count) in rows {
        let (_, out, err) = run(&daemon, args).await;
        assert_eq!((out.lines().count(), err.as_str()), (count, ""), "{args:?}");
    }
}

#[tokio::test]
async fn following_events_continues_after_a_restart_of_vipd() {
    let mut daemon = Daemon::start("follow");
    daemon.note("postgres", "active", "one");
    let mut child = vipctl(&daemon, &["events", "--follow"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = async || timeout(LIMIT, lines.next_line()).await.unwrap().unwrap().unwrap();
    assert!(next().await.ends_with("one"));
    daemon.note("postgres", "backup", "two");
    assert!(next().await.ends_with("two"));
    daemon.stop().await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    daemon.serve();
    daemon.note("postgres", "active", "three");
    assert!(next().await.ends_with("three"));
    interrupt(&child);
    assert_eq!(timeout(LIMIT, child.wait()).await.unwrap().unwrap().code(), Some(0));
    let mut err = String::new();
    child.stderr.take().unwrap().read_to_string(&mut err).await.unwrap();
    assert!(err.contains("waiting until vipd answers again"), "{err}");
}

#[tokio::test]
async fn watching_the_status_repeats_it_until_interrupted() {
    let daemon = Daemon::start("watch");
    let mut child = vipctl(&daemon, &["status", "--json", "--watch", "0.1"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for _ in 0..3 {
        let line = timeout(LIMIT, lines.next_line()).await.unwrap().unwrap().unwrap();
        let summary: Summary = serde_json::from_str(&line).unwrap();
        assert_eq!(summary.node, "hap1");
    }
    interrupt(&child);
    assert_eq!(timeout(LIMIT, child.wait()).await.unwrap().unwrap().code(), Some(0));
}

#[tokio::test]
async fn closing_the_output_early_is_no_error() {
    let daemon = Daemon::start("pipe");
    for args in [&["status", "--watch", "0.1"][..], &["completions", "zsh"], &["man"]] {
        let mut child =
            vipctl(&daemon, args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        let output = timeout(LIMIT, child.wait_with_output()).await.unwrap().unwrap();
        assert_eq!(parse_output(&output), (0, String::new(), String::new()), "{args:?}");
    }
}

#[tokio::test]
async fn a_full_disk_is_an_error() {
    let daemon = Daemon::start("full");
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let mut command = vipctl(&daemon, &["status"]);
    command.stdout(full).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    let (code, _, err) =
        parse_output(&timeout(LIMIT, child.wait_with_output()).await.unwrap().unwrap());
    assert_eq!(code, 1);
    assert!(err.starts_with("vipctl: cannot write the output: "), "{err}");
    assert!(err.ends_with("Make room on that file system\n"), "{err}");
}

#[tokio::test]
async fn a_wrong_command_line_has_its_own_exit_status() {
    let daemon = Daemon::start("usage");
    for args in [&["stats"][..], &["status", "--watch=pg"], &["events", "-n", "x"]] {
        let (code, _, err) = run(&daemon, args).await;
        assert_eq!(code, 3, "{err}");
    }
    let (code, out, _) = run(&daemon, &["--help"]).await;
    assert_eq!(code, 0);
    assert!(out.contains("Exit status:"), "{out}");
}

fn mode(path: &std::path::Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[tokio::test]
async fn keygen_prints_a_key_or_writes_a_protected_file() {
    let daemon = Daemon::start("keygen");
    let (code, key, err) = run(&daemon, &["keygen"]).await;
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(key.len() == 65 && key.trim_end().bytes().all(|b| b.is_ascii_hexdigit()), "{key}");
    let (_, other, _) = run(&daemon, &["keygen"]).await;
    assert_ne!(key, other);

    let file = daemon.dir.join("secret");
    let path = file.to_str().unwrap();
    let (code, out, err) = run(&daemon, &["keygen", path]).await;
    assert_eq!((code, mode(&file)), (0, 0o600), "{err}");
    let first = secret::read(&file).unwrap();
    let id = first.keys.ids().next().unwrap();
    assert_eq!(out, format!("{path}: key {id}\n"));
    let text = std::fs::read_to_string(&file).unwrap();
    assert_eq!(text.len(), 65);
    assert!(!out.contains(&text[..8]) && !first.is_public);

    let (code, out, err) = run(&daemon, &["keygen", path]).await;
    assert_eq!((code, out.as_str()), (1, ""));
    assert!(err.contains("is there already. To add a new key"), "{err}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
    let (code, _, err) = run(&daemon, &["keygen", "/nonexistent/secret"]).await;
    assert_eq!(code, 1);
    assert!(err.starts_with("vipctl: /nonexistent/secret: No such file"), "{err}");
    let (code, _, _) = run(&daemon, &["keygen", "--add"]).await;
    assert_eq!(code, 3);
}

#[tokio::test]
async fn keygen_adds_a_key_and_keeps_mode_and_old_keys() {
    let daemon = Daemon::start("keygen-add");
    let (file, link) = (daemon.dir.join("secret"), daemon.dir.join("link"));
    let path = link.to_str().unwrap();
    std::os::unix::fs::symlink("secret", &link).unwrap();
    let (code, _, err) = run(&daemon, &["keygen", path, "--add"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("No such file"), "{err}");

    let old = "# of old\n000102030405060708090a0b0c0d0e0f # no line end";
    std::fs::write(&file, old).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(secret::read(&file).unwrap().is_public);
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
    for count in 2..=8 {
        let (code, out, err) = run(&daemon, &["keygen", path, "--add"]).await;
        assert_eq!((code, err.as_str()), (0, ""));
        let ids: Vec<_> = secret::read(&file).unwrap().keys.ids().collect();
        assert_eq!(ids.len(), count);
        assert_eq!(out, format!("{path}: key {}\n", ids[0]));
    }
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.ends_with(&format!("\n{old}")), "{text}");
    assert!(mode(&file) == 0o640 && link.is_symlink());

    let (code, _, err) = run(&daemon, &["keygen", path, "--add"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("line 10: there are more than 8 keys"), "{err}");
    std::fs::write(&file, "oops").unwrap();
    let (code, _, err) = run(&daemon, &["keygen", path, "--add"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("line 1: a key is an even number of hexadecimal digits"), "{err}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "oops");
    let left = std::fs::read_dir(&daemon.dir).unwrap().map(|entry| entry.unwrap().file_name());
    assert!(left.into_iter().all(|name| !name.to_string_lossy().starts_with('.')));
}

#[tokio::test]
async fn decisions_of_an_operator_are_sent_and_reported() {
    let daemon = Daemon::start("decisions");
    let ban = ["ban", "web", "hap2", "--for", "2h", "--reason", "a disk"];
    let (code, out, _) = run(&daemon, &ban).await;
    assert_eq!(code, 0, "{out}");
    for part in ["topic: Ban", "on: true", "Some(\"web\")", "7200000", "Some(\"a disk\")"] {
        assert!(out.contains(part), "{part}: {out}");
    }
    assert!(out.ends_with("\nnot reachable now, will be told later: hap3\n"), "{out}");
    let (code, out, _) = run(&daemon, &["maintenance", "off", "web", "--json"]).await;
    let report: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!((code, &report["shared"]), (0, &serde_json::Value::Bool(false)));
    assert!(report["text"].as_str().unwrap().contains("on: false"), "{report}");
    // `vipctl` asks before it leaves a group without a host. There is no terminal, so nobody can
    // answer.
    let (code, _, err) = run(&daemon, &["standby"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("No other node can serve postgres, web"), "{err}");
    let (code, out, _) = run(&daemon, &["standby", "--yes"]).await;
    assert_eq!((code, out.contains("force: true")), (0, true), "{out}");
    let (code, out, _) = run(&daemon, &["cleanup", "--reason", "disk full"]).await;
    assert_eq!((code, out.contains("NOT SAVED TO DISK (disk full)")), (1, true), "{out}");
    let (code, _, err) = run(&daemon, &["resume", "hap9"]).await;
    assert_eq!((code, err.contains("no node")), (1, true), "{err}");
    for bad in [&["ban", "web", "hap2"][..], &["standby", "--for", "soon"], &["maintenance"]] {
        assert_eq!(run(&daemon, bad).await.0, 3, "{bad:?}");
    }
}

#[tokio::test]
async fn man_pages_are_written_into_a_directory() {
    let daemon = Daemon::start("man");
    let dir = daemon.dir.join("man");
    let (code, out, _) = run(&daemon, &["man", dir.to_str().unwrap()]).await;
    assert_eq!((code, out.as_str()), (0, ""));
    let text = std::fs::read_to_string(dir.join("vipctl-status.8")).unwrap();
    assert!(text.contains(".SH \"EXIT STATUS\""), "{text}");
    assert!(dir.join("vipd.8").exists());
    let (code, _, err) = run(&daemon, &["man", "/dev/null/x"]).await;
    assert_eq!(code, 1);
    assert!(err.contains("cannot write /dev/null/x/vipctl.8"), "{err}");
}

#[tokio::test]
async fn check_works_without_a_daemon() {
    const GOOD: &str = "[cluster]\nname = \"lb\"\n\n[[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"\n\n\
        [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"\n\n\
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\n";
    let daemon = Daemon::start("check");
    let file = daemon.dir.join("vipd.toml");
    let path = file.to_str().unwrap();
    std::fs::write(&file, GOOD).unwrap();
    let (code, out, err) = run(&daemon, &["check", path, "--node", "hap1"]).await;
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.contains("cluster lb: hap1, hap2\n"), "{out}");
    let (code, _, err) = run(&daemon, &["check", path, "--node", "hap9"]).await;
    assert_eq!(code, 1);
    assert!(err.starts_with("vipctl: no [[node]] is named `hap9`"), "{err}");

    let hook = r#"run = ["/bin/\u001b[2J"]"#;
    std::fs::write(&file, format!("{GOOD}[[hook]]\nname = 'clear'\n{hook}\n")).unwrap();
    let (_, out, _) = run(&daemon, &["check", path]).await;
    assert!(out.contains(r"hook clear: /bin/\u{1b}[2J") && !out.contains('\x1b'), "{out}");

    std::fs::write(&file, GOOD.replace("vrid", "vird")).unwrap();
    let (code, out, err) = run(&daemon, &["check", path]).await;
    assert_eq!((code, err.as_str()), (1, ""));
    assert!(
        out.contains("vird") && out.contains("vipd.toml:14:1") && !out.contains('\x1b'),
        "{out}"
    );
    let (code, _, err) = run(&daemon, &["check", "/nonexistent"]).await;
    assert_eq!(code, 1);
    assert!(err.starts_with("vipctl: cannot read /nonexistent: "), "{err}");
    let (code, out, _) = run(&daemon, &["schema"]).await;
    assert_eq!(code, 0);
    let _: serde_json::Value = serde_json::from_str(&out).unwrap();
}

#[tokio::test]
async fn check_prints_the_lines_that_a_file_without_a_check_of_the_proxy_lacks() {
    let daemon = Daemon::start("unchecked");
    let file = daemon.dir.join("vipd.toml");
    let mut text =
        "[cluster]\nname = \"lb\"\n\n[[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"\n\n\
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\n\
        proxy = { unit = \"nginx.service\" }\n\n"
            .to_owned();
    std::fs::write(&file, &text).unwrap();
    let (_, out, _) = run(&daemon, &["check", file.to_str().unwrap()]).await;
    assert!(out.contains("warning: no check tests the proxy of postgres"), "{out}");
    let (_, lines) = out.split_once("       [[check]]\n").expect("the lines to add");
    text += "[[check]]\n";
    text.extend(lines.lines().take_while(|l| l.starts_with("       ")).flat_map(|l| [l, "\n"]));
    std::fs::write(&file, &text).unwrap();
    let (code, out, _) = run(&daemon, &["check", file.to_str().unwrap()]).await;
    assert_eq!((code, out.contains("no check tests")), (0, false), "{out}");
}

#[tokio::test]
async fn explain_needs_no_name_for_the_only_group() {
    let daemon = Daemon::start("only-group");
    let (code, _, err) = run(&daemon, &["explain"]).await;
    assert!(code == 3 && err.contains("postgres, web"), "{err}");
    let mut status = crate::fake::status();
    status.groups.truncate(1);
    *daemon.fake.status.lock().unwrap() = Ok(status);
    let (code, out, err) = run(&daemon, &["explain"]).await;
    assert!(code == 0 && out.contains("postgres"), "{out}{err}");
}

#[tokio::test]
async fn the_help_of_a_command_has_its_own_options_first() {
    let (_, out, _) = run(&Daemon::start("own-options"), &["init", "--help"]).await;
    let (_, rest) = out.split_once("--dir <").unwrap();
    for option in ["--runtime-dir", "--socket", "--color", "--json"] {
        assert!(rest.contains(option), "{out}");
    }
}

#[tokio::test]
async fn a_report_contains_every_reachable_host() {
    let daemon = Daemon::start("report");
    let mut status = crate::fake::status();
    status.conditions[0].text = "no answer from postgres://app:s3cret@db/app".into();
    status.peers = vec![PeerStatus::new("hap2", [192, 0, 2, 2].into(), PeerKind::Node)];
    *daemon.fake.status.lock().unwrap() = Ok(status);
    let file = daemon.dir.join("report.tar.gz");
    let run = async |ssh: &str| {
        let script = daemon.dir.join("ssh");
        std::fs::write(&script, format!("#!/bin/sh\n{ssh}\n")).unwrap();
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut command = vipctl(&daemon, &["report", file.to_str().unwrap()]);
        command.env("PATH", format!("{}:/usr/bin:/bin:/usr/sbin:/sbin", daemon.dir.display()));
        let result = parse_output(&timeout(LIMIT, command.output()).await.unwrap().unwrap());
        let list = Command::new("tar").arg("-tzf").arg(&file).output().await.unwrap();
        let all = Command::new("tar").arg("-xOzf").arg(&file).output().await.unwrap();
        let all = String::from_utf8_lossy(&all.stdout);
        assert!(all.contains("no answer from postgres://") && !all.contains("s3cret"), "{all}");
        std::fs::remove_file(&file).unwrap();
        (result.0, String::from_utf8(list.stdout).unwrap())
    };
    // Plays the answer of the other host.
    let there = format!(
        "while [ \"$1\" != vipctl ]; do shift; done; shift; exec {} \"$@\" --runtime-dir {}",
        env!("CARGO_BIN_EXE_vipctl"),
        daemon.dir.display()
    );
    let (code, list) = run(&there).await;
    assert_eq!(code, 0, "{list}");
    assert_eq!(list.matches("/status.json").count(), 2, "{list}");
    let (code, list) = run("echo no route to host >&2; exit 255").await;
    assert_eq!((code, list.contains("/missing.txt")), (1, true), "{list}");

    // The daemon cannot choose where the report is written.
    let outside = daemon.dir.join("outside");
    daemon.fake.status.lock().unwrap().as_mut().unwrap().peers[0].name =
        outside.display().to_string();
    let (code, list) = run(&there).await;
    assert!(!outside.exists());
    assert_eq!((code, list.contains("/missing.txt")), (1, true), "{list}");
}

#[tokio::test]
async fn check_opens_no_special_file_that_the_configuration_names() {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    let daemon = Daemon::start("check-special");
    let (file, pipe) = (daemon.dir.join("vipd.toml"), daemon.dir.join("haproxy.cfg"));
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&events, &pipe, WatchFlags::OPEN).unwrap();
    let text = format!(
        "cluster = {{ name = \"lb\" }}
        [[node]]\nname = \"hap1\"\naddress = \"192.0.2.1\"
        [[group]]\nname = \"web\"\nvrid = 85\naddresses = [\"192.0.2.85/24\"]
        proxy = {{ command = [\"/usr/sbin/haproxy\", \"-db\"], config = {pipe:?} }}\n"
    );
    assert_eq!(vipd_formats::config::parse(&text).unwrap().0.proxy_files().len(), 1);
    std::fs::write(&file, text).unwrap();
    run(&daemon, &["check", file.to_str().unwrap()]).await;
    assert_eq!(rustix::io::ioctl_fionread(&events), Ok(0), "the pipe was opened");
}

fn interrupt(child: &tokio::process::Child) {
    let pid = i32::try_from(child.id().unwrap()).unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::SIGINT).unwrap();
}

/// A file with two hosts that have fence devices. The first device works, the second one is given.
fn file_with_fence_devices(daemon: &Daemon, second: &str) -> std::path::PathBuf {
    let state = daemon.dir.join("power");
    std::fs::write(&state, "on").unwrap();
    let text = format!(
        "[cluster]\nname = \"lb\"\nsecret = \"{0}/secret\"\n\n\
         [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"\n\
         fence = {{ agent = \"fence_dummy\", status-file = \"{0}/power\" }}\n\n\
         [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"\nfence = {second}\n\n\
         [[group]]\nname = \"postgres\"\nvrid = 85\nsafety = \"lease+fence\"\n\
         addresses = [\"192.168.34.85/24\"]\n",
        daemon.dir.display()
    );
    let file = daemon.dir.join("fenced.toml");
    std::fs::write(&file, text).unwrap();
    file
}

#[tokio::test]
#[ignore = "needs fence-agents: make test-system"]
async fn check_compares_fence_devices_with_their_agents() {
    let daemon = Daemon::start("check-fence");
    let bad = "{ agent = \"fence_ipmilan\", ip = \"10.0.0.1\", lanpuls = true, \
               password-file = \"/nonexistent\" }";
    let file = file_with_fence_devices(&daemon, bad);
    let (code, out, _) = run(&daemon, &["check", file.to_str().unwrap()]).await;
    assert_eq!(code, 1, "{out}");
    for line in [
        "error: hap2: fence_ipmilan: has no parameter `lanpuls`: write `lanplus`\n",
        "warning: hap2: fence_ipmilan: /nonexistent: No such file",
        "warning: hap2: fence_ipmilan: hands its password to ipmitool's command line",
    ] {
        assert!(out.contains(line), "{line}\n{out}");
    }
    assert!(!out.contains("hap1: fence_dummy"), "{out}");
    let file = file_with_fence_devices(&daemon, "{ agent = \"fence_elsewhere\", port = 1 }");
    let (code, out, _) = run(&daemon, &["check", "--strict", file.to_str().unwrap()]).await;
    assert_eq!(code, 0, "{out}");
    assert!(out.contains("note: fence_elsewhere: is not on this host"), "{out}");
}

#[tokio::test]
async fn check_notes_that_more_than_eight_addresses_need_more_arp() {
    let daemon = Daemon::start("check-arp");
    for count in [8, 9] {
        let file = file_with_fence_devices(&daemon, "{ agent = \"fence_elsewhere\", port = 1 }");
        let more: Vec<_> = (1..count).map(|n| format!("'198.51.100.{n}/32', ")).collect();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(
            &file,
            text.replace("addresses = [", &format!("addresses = [{}", more.concat())),
        )
        .unwrap();
        let (code, out, _) = run(&daemon, &["check", "--strict", file.to_str().unwrap()]).await;
        assert_eq!((code, out.contains("15 ARP packets")), (0, count > 8), "{out}");
    }
}

#[tokio::test]
async fn check_names_the_missing_program_of_a_check() {
    let daemon = Daemon::start("check-program");
    let file = file_with_fence_devices(&daemon, "{ agent = \"fence_elsewhere\", port = 1 }");
    let program = daemon.dir.join("raid-is-well");
    let check = format!("\n[[check]]\nname = \"raid\"\nrun = [\"{}\"]\n", program.display());
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &check).unwrap();
    let args = ["check", "--strict", file.to_str().unwrap()];
    let note = format!("note: check raid: {} is not there on this host\n", program.display());

    let (code, out, _) = run(&daemon, &args).await;
    assert_eq!((code, out.contains(&note)), (0, true), "{out}");

    std::os::unix::fs::symlink("/bin/true", &program).unwrap();
    let (code, out, _) = run(&daemon, &args).await;
    assert_eq!((code, out.contains(&note)), (0, false), "{out}");
}

#[tokio::test]
#[ignore = "needs fence-agents: make test-system"]
async fn doctor_asks_every_fence_device() {
    let daemon = Daemon::start("doctor");
    let secret = daemon.dir.join("secret");
    let file =
        file_with_fence_devices(&daemon, "{ agent = \"fence_dummy\", type = \"fail\", level = 2 }");
    let file = file.to_str().unwrap();
    let (code, out, _) = run(&daemon, &["doctor", file]).await;
    assert_eq!(code, 1, "{out}");
    assert!(out.contains("ERROR    secret: "), "{out}");
    run(&daemon, &["keygen", secret.to_str().unwrap()]).await;
    let (_, out, _) = run(&daemon, &["doctor", file]).await;
    assert!(out.contains("ok       secret: "), "{out}");
    assert!(out.contains("\nhap1  1      fence_dummy  ok       on "), "{out}");
    let good = file_with_fence_devices(
        &daemon,
        "{ agent = \"fence_dummy\", status-file = \"/nonexistent/x\" }",
    );
    let (_, out, _) = run(&daemon, &["doctor", good.to_str().unwrap()]).await;
    assert!(!out.contains("fence_dummy  ERROR"), "{out}");
    let (code, out, _) = run(&daemon, &["doctor", good.to_str().unwrap(), "--node", "hap2"]).await;
    assert!(out.contains("it is the device of another host"), "{out}");
    assert_eq!(code, 1);
}
