//! `scripts/suites.sh`, in a repository of its own whose lab has five tests.

use std::fs;
use std::process::Command;

use crate::scratch::{Dir, mode};

const NAMES: &str = "lease::votes::quick\nlease::votes::gated\nlease::votes::slow\n\
    proxy::hangs::slow\nproxy::reloads::slow\n";
const SLOW: &str = "# The lease.\nfor src/lease src/gate.rs\nlease::votes::\n\n\
    for src/proxy\nproxy::hangs::\nproxy::reloads::\n\nfor docs\n";
const FILES: [(&str, &str); 12] = [
    ("netns-tests/suites/quick.txt", "lease::votes::quick\n"),
    ("netns-tests/suites/gate.txt", "# A comment.\nlease::votes::gated\n"),
    ("netns-tests/suites/slow.txt", SLOW),
    ("netns-tests/suites/timed.txt", ""),
    ("netns-tests/suites/alone.txt", ""),
    ("netns-tests/suites/first.txt", ""),
    ("netns-tests/tests/proxy/hangs.rs", "#[test]\n"),
    ("src/lease/mod.rs", ""),
    ("src/proxy/mod.rs", ""),
    ("src/gate.rs", ""),
    ("docs/index.md", ""),
    ("names", NAMES),
];

struct Checkout(Dir);

impl Checkout {
    fn new(name: &str) -> Self {
        let checkout = Self(Dir::new(name));
        for (path, text) in FILES {
            checkout.write(path, text);
        }
        checkout.write("scripts/suites.sh", include_str!("../scripts/suites.sh"));
        mode(&checkout.0.path("scripts/suites.sh"), 0o755);
        checkout
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.0.path(path).parent().unwrap()).unwrap();
        self.0.write(path, text);
    }

    /// The words that a script prints, or its errors if it fails.
    fn run(&self, script: &str) -> Result<String, String> {
        let mut command = Command::new("sh");
        command.current_dir(&self.0.0).env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin");
        let output = command.args(["-ec", script]).output().unwrap();

        let words = |bytes| String::from_utf8(bytes).unwrap().trim().replace('\n', " ");
        if output.status.success() { Ok(words(output.stdout)) } else { Err(words(output.stderr)) }
    }

    fn suite(&self, name: &str) -> Result<String, String> {
        self.run(&format!("SINCE=first scripts/suites.sh {name} <names"))
    }

    fn commit(&self) {
        let commit = "git -c user.name=test -c user.email=test@example.com commit -qm change";
        self.run(&format!("git init -q; git add .; {commit}")).unwrap();
    }
}

#[test]
fn each_test_runs_in_one_of_the_three_suites() {
    let checkout = Checkout::new("suites");

    assert_eq!(checkout.suite("quick").unwrap(), "lease::votes::quick");
    assert_eq!(checkout.suite("rest").unwrap(), "lease::votes::gated");
    assert_eq!(
        checkout.suite("slow").unwrap(),
        "lease::votes::slow proxy::hangs::slow proxy::reloads::slow"
    );
}

#[test]
fn a_test_in_no_suite_and_a_name_without_a_test_fail_every_suite() {
    let mistakes = [
        ("names", format!("{NAMES}proxy::new::test\n"), "proxy::new::test is in no suite"),
        ("names", NAMES.replace("gated", "renamed"), "begins with lease::votes::gated"),
        ("names", NAMES.replace("proxy::reloads::slow\n", ""), "begins with proxy::reloads::"),
        ("netns-tests/suites/slow.txt", SLOW.replace("docs", "manual"), "there is no manual"),
        ("netns-tests/tests/proxy/new.rs", "#[test]\n".into(), "proxy::new:: are not built"),
    ];

    for (path, text, expected) in mistakes {
        let checkout = Checkout::new("suites-mistakes");
        checkout.write(path, &text);

        let error = checkout.suite("quick").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
#[ignore = "needs git"]
fn a_change_chooses_the_slow_tests_of_its_folder() {
    let of_proxy = "proxy::hangs::slow proxy::reloads::slow";
    let all = format!("lease::votes::slow {of_proxy}");
    let changes = [
        ("src/lease/mod.rs", "lease::votes::slow"),
        ("src/gate.rs", "lease::votes::slow"),
        ("src/proxy/new/file.rs", of_proxy),
        ("docs/index.md", ""),
        ("netns-tests/tests/proxy/hangs.rs", "proxy::hangs::slow"),
        ("netns-tests/tests/proxy/helpers.rs", of_proxy),
        ("netns-tests/tests/common/mod.rs", &all),
        ("src/lease_and_more.rs", &all),
    ];

    for (path, expected) in changes {
        let checkout = Checkout::new("suites-changed");
        checkout.commit();
        assert!(checkout.suite("changed").unwrap_err().contains("SINCE must name a commit"));

        checkout.run("git tag first").unwrap();
        assert_eq!(checkout.suite("changed").unwrap(), "");

        checkout.write(path, "changed");
        assert_eq!(checkout.suite("changed").unwrap(), expected, "{path}");
        checkout.commit();
        assert_eq!(checkout.suite("changed").unwrap(), expected, "{path}, committed");
    }
}
