//! Exit statuses and outputs, by running the programs.

use std::path::Path;
use std::process::{Output, Stdio};

use serde_json::Value;
use tokio::process::Command;
use vipd::api::{ReloadError, Unavailable};
use vipd_data::status::Status;

use super::json::Fields;
use super::record;
use super::schemas::full_status;
use crate::fake::{self, Daemon};
use crate::namespace::in_namespace;
use crate::scratch::mode;

/// Commands with `--json`, and the documents that they print.
const OUTPUTS: &[(&str, &str)] = &[
    ("status", "status"),
    ("status --all", "status"),
    ("explain hap1", "explain"),
    ("events", "event"),
    ("fence history", "event"),
    ("move postgres hap2", "move"),
    ("audit missing", "audit"),
    ("standby --yes", "decision"),
    ("resume", "decision"),
    ("maintenance on", "decision"),
    ("ban postgres hap2 --for 1h --yes", "decision"),
    ("unban postgres", "decision"),
    ("cleanup", "decision"),
    ("reload", "reload"),
    ("config", "files"),
    ("apply good.toml --yes", "apply"),
    ("history", "history"),
    ("revert --yes", "apply"),
    ("node add hap4 192.0.2.4", "invite"),
    ("node replace hap3 hap4 192.0.2.4", "invite"),
    ("check good.toml", "findings"),
    ("check bad.toml", "findings"),
    ("doctor bad.toml", "findings"),
    ("import hap1=hap1.conf hap2=hap2.conf --dir imported", "findings"),
    ("hook good", "hook"),
    ("hook", "hooks"),
];

/// Command lines whose exit status is recorded, while everything is in order.
const EXITS: &[&str] = &[
    "vipd --version",
    "vipd --unknown",
    "vipd --check --node hap1 --config good.toml",
    "vipd --check --node hap1 --config bad.toml",
    "vipd --check --node unknown --config good.toml",
    "vipd --node hap1 --config bad.toml",
    "vipd --witness --node hap1 --config bad.toml",
    "vipd --node hap1 --config good.toml --log-level vipd=unknown",
    "vipctl",
    "vipctl --help",
    "vipctl --version",
    "vipctl unknown",
    "vipctl status",
    "vipctl status --unknown",
    "vipctl status unknown",
    "vipctl status --socket missing",
    "vipctl wait --timeout 1 --socket missing",
    "vipctl events",
    "vipctl explain postgres",
    "vipctl explain no-majority",
    "vipctl explain no-majority --socket missing",
    "vipctl explain nonsense",
    "vipctl check good.toml",
    "vipctl check bad.toml",
    "vipctl check missing",
    "vipctl check warning.toml",
    "vipctl check warning.toml --strict",
    "vipctl doctor bad.toml",
    "vipctl move postgres hap2",
    "vipctl move postgres unknown",
    "vipctl drill unknown --yes",
    "vipctl standby --yes",
    "vipctl standby hap9 --yes",
    "vipctl fence hap2",
    "vipctl fence unknown --yes",
    "vipctl fence history",
    "vipctl hook good",
    "vipctl hook bad",
    "vipctl hook unknown",
    "vipctl reload",
    "vipctl config",
    "vipctl config hap1",
    "vipctl config unknown",
    "vipctl apply good.toml",
    "vipctl apply good.toml --dry-run",
    "vipctl apply good.toml --yes",
    "vipctl apply bad.toml --yes",
    "vipctl node add hap4 192.0.2.4",
    "vipctl keygen",
    "vipctl keygen good.toml",
    "vipctl audit missing",
    "vipctl replay missing",
    "vipctl schema",
];

/// A fake vipd, with the files of the command lines in its directory.
fn daemon(name: &str, status: Status) -> Daemon {
    let daemon = Daemon::start(name);
    *daemon.fake.status.lock().unwrap() = Ok(status);
    daemon.note("postgres", "active", "nobody else was heard");
    let files = [
        ("good.toml", &*vipd_sim::rig::file("")),
        ("bad.toml", "[cluster]\nname = 3\n"),
        ("warning.toml", include_str!("../config/warn-one-node.toml")),
        ("hap1.conf", include_str!("../import/hap1.conf")),
        ("hap2.conf", include_str!("../import/hap2.conf")),
    ];
    for (name, text) in files {
        std::fs::write(daemon.dir.join(name), text).unwrap();
        mode(&daemon.dir.join(name), 0o644);
    }
    // `vipd --check` reads with the rights of the service.
    mode(&daemon.dir, 0o755);
    daemon
}

/// Runs a command line without a terminal. The program uses no directory but `dir`.
async fn run(dir: &Path, line: &str) -> Output {
    let mut words = line.split(' ');
    let mut command = Command::new(match words.next() {
        Some("vipd") => env!("CARGO_BIN_EXE_vipd"),
        _ => env!("CARGO_BIN_EXE_vipctl"),
    });
    let dirs = ["VIPD_RUNTIME_DIR", "VIPD_STATE_DIR", "VIPD_GATE_DIR"].map(|name| (name, dir));
    command.args(words).env_clear().envs(dirs).current_dir(dir);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let ended = tokio::time::timeout(std::time::Duration::from_mins(1), output).await;
    ended.unwrap_or_else(|_| panic!("{line} does not end")).unwrap()
}

#[test]
#[ignore = "needs root"]
fn released_commands_print_the_same_json_documents() {
    in_namespace(|| async {
        let (daemon, fields) = (daemon("outputs", full_status()), Fields::new());
        let mut entries = Vec::new();
        for (command, document) in OUTPUTS {
            let line = format!("vipctl {command} --json");
            let output = run(&daemon.dir, &line).await;
            let value: Value = serde_json::from_slice(&output.stdout)
                .unwrap_or_else(|e| panic!("{line}: {e}: {output:?}"));
            fields.assert_fits(&format!("vipctl.{document}"), &value);
            entries.push(format!("output {line} is vipctl.{document}"));
            if let Some(detail) = value.get("detail") {
                fields.assert_fits("api.status", detail);
                entries.push(format!("output {line} (its detail) is api.status"));
            }
        }
        record::hold(&["output"], entries);
    });
}

#[test]
#[ignore = "needs root"]
fn released_exit_statuses_remain() {
    in_namespace(|| async {
        let healthy = Status { conditions: Vec::new(), ..fake::status() };
        let mut unserved = healthy.clone();
        unserved.groups[0].active = None;
        let daemon = daemon("exits", healthy);
        let mut entries = Vec::new();
        let mut note = async |line: &str, when: &str| {
            let code = run(&daemon.dir, line).await.status.code().unwrap();
            entries.push(format!("exit {line}{when} is {code}"));
        };
        for line in EXITS {
            note(line, "").await;
        }
        let states = [
            (" (with a warning)", Ok(fake::status())),
            (" (while nobody serves)", Ok(unserved)),
            (" (while vipd stops)", Err(Unavailable::Stopping)),
        ];
        for (when, status) in states {
            *daemon.fake.status.lock().unwrap() = status;
            note("vipctl status", when).await;
            note("vipctl status --json", when).await;
        }
        *daemon.fake.reload.lock().unwrap() = Err(ReloadError::Refused("a mistake".into()));
        note("vipctl reload", " (of a bad file)").await;
        record::hold(&["exit"], entries);
    });
}
