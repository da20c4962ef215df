//! `scripts/test-all.sh`, in a repository of its own whose tests are stand-ins.

use std::fs;
use std::process::Command;

use crate::scratch::{Dir, mode};

/// Stands in for `scripts/test.sh`. It notes each test in the file `ran`. If a file has the name of a
/// test, that is a script which decides the result.
const TESTS: &str = r#"#!/bin/sh
passes() {
    echo "$1" >>ran
    [ ! -e "$1" ] || sh "./$1"
}
[ "$1" = lab ] || { passes "$1"; exit; }

for name in $(scripts/netns.sh --list | grep -vxFf "$VIPD_PASSED"); do
    if passes "$name"; then echo "ok 1 $name"; else echo "FAILED 1 $name"; fi
done
"#;
const LAB: &str = "#!/bin/sh\nprintf 'a::first\\na::second\\na::third\\n'\n";
const EVERYTHING: &str =
    "unit privileged search model system timed storm fuzz a::first a::second a::third";

/// A test that interrupts the run, and would then take long.
const INTERRUPT: &str = "kill -TERM $(cat pid); sleep 30; echo survived >>ran";

struct Checkout(Dir);

struct Run {
    has_passed: bool,
    /// The tests that were started, separated by spaces.
    ran: String,
    printed: String,
}

impl Checkout {
    fn new(name: &str) -> Self {
        let dir = Dir::new(name);
        fs::create_dir(dir.path("scripts")).unwrap();
        let script = include_str!("../scripts/test-all.sh");
        for (name, text) in [("test-all", script), ("test", TESTS), ("netns", LAB)] {
            mode(&dir.write(&format!("scripts/{name}.sh"), text), 0o755);
        }
        dir.write("source", "the first version");

        let checkout = Self(dir);
        checkout.git(&["init"]);
        checkout.git(&["config", "user.name", "test"]);
        checkout.git(&["config", "user.email", "test@example.com"]);
        checkout.git(&["add", "."]);
        checkout.commit();
        checkout
    }

    /// A command that knows nothing of the user's settings of git, or of the repository of vipd.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.0.0).env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin");
        command
    }

    fn git(&self, arguments: &[&str]) -> String {
        let output = self.command("git").args(arguments).output().expect("git is installed");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn commit(&self) {
        self.git(&["commit", "--all", "--allow-empty", "--message", "a change"]);
    }

    fn run(&self) -> Run {
        self.0.write("ran", "");
        let script = "echo $$ >pid; exec scripts/test-all.sh 2>&1";
        let output = self.command("sh").args(["-c", script]).output().unwrap();

        let ran = fs::read_to_string(self.0.path("ran")).unwrap();
        Run {
            has_passed: output.status.success(),
            ran: ran.trim().replace('\n', " "),
            printed: String::from_utf8(output.stdout).unwrap(),
        }
    }

    fn repair(&self, test: &str) {
        fs::remove_file(self.0.path(test)).unwrap();
    }
}

impl Run {
    fn assert_says(&self, text: &str) {
        assert!(self.printed.contains(text), "no {text:?} in:\n{}", self.printed);
    }
}

#[test]
#[ignore = "needs git"]
fn an_interrupted_run_names_what_is_left_and_the_next_one_continues() {
    let checkout = Checkout::new("full-run-interrupted");
    let commit = checkout.git(&["rev-parse", "HEAD"]);

    checkout.0.write("storm", INTERRUPT);
    let run = checkout.run();
    assert!(!run.has_passed);
    assert_eq!(run.ran, "unit privileged search model system timed storm");
    run.assert_says("These have not run:\n    storm\n    fuzz\n    the lab\n");
    run.assert_says(&format!("Not every test has passed on {commit}"));

    checkout.repair("storm");
    let run = checkout.run();
    assert!(run.has_passed);
    assert_eq!(run.ran, "storm fuzz a::first a::second a::third");
    run.assert_says(&format!("Every test has passed on {commit}"));
}

#[test]
#[ignore = "needs git"]
fn a_failure_ends_nothing_and_is_still_named_after_a_later_run_has_passed() {
    let checkout = Checkout::new("full-run-failed");
    let failing = ["model", "a::second"];

    for test in failing {
        checkout.0.write(test, "exit 1");
    }
    let run = checkout.run();
    assert!(!run.has_passed);
    assert_eq!(run.ran, EVERYTHING);
    run.assert_says("These have failed:\n    model\n    a::second\n");

    for test in failing {
        checkout.repair(test);
    }
    let run = checkout.run();
    assert!(run.has_passed);
    assert_eq!(run.ran, "model a::second");
    run.assert_says("These failed, and passed in a later run:\n    a::second\n    model\n");
}

#[test]
#[ignore = "needs git"]
fn no_result_counts_for_another_commit() {
    let checkout = Checkout::new("full-run-commits");
    assert!(checkout.run().has_passed);

    checkout.0.write("source", "the second version");
    let run = checkout.run();
    assert!(!run.has_passed);
    assert_eq!(run.ran, "");
    run.assert_says("commit or stash these changes first:\n M source");

    checkout.commit();
    assert_eq!(checkout.run().ran, EVERYTHING);
}

#[test]
#[ignore = "needs git"]
fn a_change_during_the_run_ends_it_and_does_not_count() {
    for change in ["echo edited >source", "git commit --allow-empty --message later"] {
        let checkout = Checkout::new("full-run-changed");
        let commit = checkout.git(&["rev-parse", "HEAD"]);

        checkout.0.write("a::second", change);
        let run = checkout.run();
        assert!(!run.has_passed);
        run.assert_says("The checkout is no longer that of");

        checkout.repair("a::second");
        checkout.git(&["reset", "--hard", &commit]);
        assert!(checkout.run().ran.ends_with("a::second a::third"), "{change}");
    }
}
