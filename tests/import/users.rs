//! Scripts that name no user. The expected results are those of keepalived 2.2.7.

use vipd_data::finding::Verdict;
use vipd_formats::config::{self, Effect};
use vipd_formats::types::Priority;
use vipd_import::{Import, Machine, Request, Source};

use super::{Imported, instance};

const SECURE: &str = "enable_script_security";
const FIFO: &str = "vrrp_notify_fifo /run/states\nvrrp_notify_fifo_script /bin/cat";

/// A machine without `keepalived_script` that sees this about the account on lb1, and nothing of other hosts.
struct Sees(Option<bool>);

impl Machine for Sees {
    fn list(&self, _: &str) -> Option<Vec<String>> {
        None
    }

    fn read(&self, _: &str) -> Result<Vec<u8>, String> {
        Err("no such file".to_owned())
    }

    fn has_user(&self, name: &str) -> bool {
        name == "root"
    }

    fn has_user_on(&self, host: &str, _: &str) -> Option<bool> {
        self.0.filter(|_| host == "lb1")
    }
}

/// A check and a notify script, each followed by `user` if there is one.
fn file(globals: &str, user: &str) -> String {
    let line = if user.is_empty() { String::new() } else { format!("user {user}") };
    format!("vrrp_script alive {{\nscript /bin/true\ninterval 2\n{line}\n}}\n")
        + &instance(&format!("track_script {{\nalive\n}}\nnotify_master /bin/true {user}"))
        + &format!("global_defs {{\n{globals}\n}}\n")
}

fn import(text: &str, seen: Option<bool>) -> Import {
    let source = Source { host: "lb1".into(), name: "k.conf".into(), bytes: text.into() };
    let request = Request {
        sources: vec![source],
        addresses: [("lb1".into(), [192, 0, 2, 1].into())].into(),
        dir: "/etc/vipd".into(),
        ..Request::default()
    };
    vipd_import::import(&request, &Sees(seen)).unwrap()
}

/// The users of the check and of the hooks.
fn users(made: &Import) -> Vec<&str> {
    let values = made.toml.lines().filter_map(|line| line.strip_prefix("user = "));
    values.map(|value| value.trim_matches('"')).collect()
}

fn count_said(made: &Import, verdict: Verdict, part: &str) -> usize {
    let all = made.report.findings.iter();
    all.filter(|found| found.verdict == verdict && found.text.contains(part)).count()
}

#[test]
fn scripts_that_keepalived_ignores_for_lack_of_its_user_are_left_out() {
    let made = import(&file(&format!("{SECURE}\n{FIFO}"), ""), Some(false));
    assert_eq!(users(&made), [""; 0]);
    assert_eq!(count_said(&made, Verdict::Warning, "keepalived ignores it on lb1"), 3);
    assert_eq!(count_said(&made, Verdict::Error, ""), 0);
    for key in ["script", "interval", "notify_master"] {
        assert!(!made.report.unchanged.contains(&key.to_owned()), "{key}");
    }
}

#[test]
fn scripts_that_keepalived_runs_keep_their_user_without_a_remark() {
    for (globals, own, has_account, expected) in [
        (SECURE.to_owned(), "", true, &["keepalived_script"; 2][..]),
        (SECURE.to_owned(), "root", false, &["root"; 2]),
        (format!("{SECURE}\nscript_user daemon"), "", false, &["daemon"; 2]),
        (format!("{FIFO}\n{SECURE}"), "", false, &["root"; 3]),
        ("script_user".to_owned(), "", false, &["root"; 2]),
        (String::new(), "", false, &["root"; 2]),
        (String::new(), "", true, &["keepalived_script"; 2]),
    ] {
        let made = import(&file(&globals, own), Some(has_account));
        assert_eq!(users(&made), expected, "{globals}");
        for verdict in [Verdict::Note, Verdict::Warning] {
            assert_eq!(count_said(&made, verdict, SECURE), 0, "{globals}");
        }
    }
}

#[test]
fn scripts_of_a_host_whose_users_cannot_be_seen_are_kept_and_reported() {
    let made = Imported::pair(file(SECURE, ""));
    let config = made.working();
    assert_eq!((config.checks.len(), config.hooks.len()), (1, 1));
    made.assert_said("note", "alive: it now runs as root on lb1");
    made.assert_said("note", "notify_master: it now runs as root on lb2");

    assert!(!Imported::pair(file("", "")).said("note").contains(SECURE));
}

#[test]
fn the_weight_of_a_script_that_may_never_have_run_changes_no_preference() {
    for (seen, user, expected) in [
        (Some(false), "", [101, 100]),
        (Some(false), "user root", [103, 102]),
        (Some(true), "", [103, 102]),
        (None, "", [103, 102]),
    ] {
        let text = format!(
            "global_defs {{\n{SECURE}\n}}\nvrrp_script c {{\nscript /bin/true\nweight 2\n{user}\n}}\n{}",
            instance("@lb1 priority 101\n@lb2 priority 100\ntrack_script {\nc\n}")
        );
        let source = |host: &str| Source {
            host: host.into(),
            name: "k.conf".into(),
            bytes: text.clone().into(),
        };
        let request = Request {
            sources: vec![source("lb1"), source("lb2")],
            addresses: [
                ("lb1".into(), [192, 0, 2, 1].into()),
                ("lb2".into(), [192, 0, 2, 2].into()),
            ]
            .into(),
            dir: "/etc/vipd".into(),
            ..Request::default()
        };
        let made = vipd_import::import(&request, &Sees(seen)).unwrap();
        let (config, _) = config::parse(&made.toml).unwrap();

        assert_eq!(config.groups[0].priorities, expected.map(Priority), "{seen:?}, {user}");
        assert_eq!(config.on_node(1).checks[0].effect, Effect::Score(2));
        let is_named = count_said(&made, Verdict::Note, "not added to the priority of lb2") == 1;
        assert_eq!(is_named, expected == [101, 100]);
    }
}
