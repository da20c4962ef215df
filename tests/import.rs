//! What `vipctl import` makes of the files of keepalived and Pacemaker.
//!
//! `import_generated.rs` and `stories` in `netns-tests/tests/vrrp` compare the results with the real
//! keepalived.

mod files;
mod keepalived;
mod newer;
mod pacemaker;
mod scripts;
mod users;

use std::fs;
use std::process::Command;

use serde_json::Value;
use vipd_formats::config::{self, Config};

use crate::scratch::Dir;

/// A run of `vipctl import`.
struct Imported {
    dir: Dir,
    status: i32,
    json: Value,
    errors: String,
}

impl Imported {
    /// Writes `files`, and runs the command among them. The hosts are lb1, lb2 and so on.
    fn run(files: &[(&str, &[u8])], arguments: &[&str]) -> Self {
        static RUNS: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
        let number = RUNS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let dir = Dir::new(&format!("import-{number}"));
        for (name, content) in files {
            fs::create_dir_all(dir.path(name).parent().unwrap()).unwrap();
            fs::write(dir.path(name), content).unwrap();
        }
        let mut new = Self { dir, status: 0, json: Value::Null, errors: String::new() };
        new.again(arguments);
        new
    }

    fn again(&mut self, arguments: &[&str]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipctl"));
        command.current_dir(&self.dir.0).args(["import", "--json", "--dir", "new"]).args(arguments);
        let output = command.output().unwrap();
        self.status = output.status.code().unwrap();
        self.json = serde_json::from_slice(&output.stdout).unwrap_or_default();
        self.errors = String::from_utf8_lossy(&output.stderr).into_owned();
    }

    /// Imports one file as that of two hosts.
    fn pair(file: impl AsRef<[u8]>) -> Self {
        Self::run(&[("k.conf", file.as_ref())], &PAIR)
    }

    /// The new file, which is always valid.
    #[track_caller]
    fn config(&self) -> Config {
        let text = self.file("vipd.toml");
        config::parse(&text).unwrap_or_else(|e| panic!("{text}\n{e:?}")).0
    }

    /// The same, after an import without errors.
    #[track_caller]
    fn working(&self) -> Config {
        assert_eq!(self.status, 0, "{}{}", self.said("error"), self.errors);
        self.config()
    }

    #[track_caller]
    fn file(&self, name: &str) -> String {
        let bytes = fs::read(self.dir.path("new").join(name));
        let bytes = bytes.unwrap_or_else(|e| panic!("{name}: {e}: {}{}", self.json, self.errors));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The findings with a verdict, each as `FILE:LINE: TEXT`.
    fn said(&self, verdict: &str) -> String {
        let all = self.json["findings"].as_array().into_iter().flatten();
        let line =
            |f: &Value| format!("{}:{}: {}\n", f["about"], f["line"], f["text"]).replace('"', "");
        all.filter(|finding| finding["verdict"] == verdict).map(line).collect()
    }

    #[track_caller]
    fn assert_said(&self, verdict: &str, part: &str) {
        assert!(
            self.said(verdict).contains(part),
            "{verdict}: {part}: {:#}{}",
            self.json,
            self.errors
        );
    }

    #[track_caller]
    fn assert_refused(&self, part: &str) {
        self.assert_said("error", part);
        assert!(self.status == 1 && !self.dir.path("new").exists(), "{}", self.status);
    }

    /// The commands that begin with `start`, in the steps and between the backticks of the findings.
    fn commands(&self, start: &str) -> Vec<String> {
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let steps = list(&self.json["steps"]).into_iter().flat_map(|step| list(&step["commands"]));
        let mut all: Vec<_> = steps.filter_map(|line| line.as_str().map(str::to_owned)).collect();
        for finding in ["error", "warning", "note"].map(|verdict| self.said(verdict)) {
            all.extend(finding.split('`').skip(1).step_by(2).map(str::to_owned));
        }
        all.retain(|command| command.starts_with(start));
        all
    }

    fn lists(&self, list: &str, keyword: &str) -> bool {
        self.json[list].as_array().is_some_and(|all| all.contains(&keyword.into()))
    }
}

const PAIR: [&str; 6] =
    ["lb1=k.conf", "lb2=k.conf", "--address", "lb1=192.0.2.1", "--address", "lb2=192.0.2.2"];

/// An instance of two hosts with one address. `more` begins in line 2.
fn instance(more: &str) -> String {
    let priorities =
        if more.contains("priority") { "" } else { "@lb1 priority 150\n@lb2 priority 100\n" };
    let interface = if more.contains("interface e") { "" } else { "interface eth0\n" };
    let address = if more.contains("virtual_ipaddress ") {
        ""
    } else {
        "virtual_ipaddress {\n192.0.2.85/24\n}\n"
    };
    format!(
        "vrrp_instance A {{\n{more}\nvirtual_router_id 51\n{priorities}{interface}{address}}}\n"
    )
}
