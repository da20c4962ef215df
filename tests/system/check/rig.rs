//! Gives each test its own network namespace, and ends the programs that a test started.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use vipd_formats::config::Probe;
use vipd_linux::check::Prober;

pub(crate) use crate::namespace::in_namespace;
pub(crate) use crate::scratch::{Dir, mode};

/// Far more than any program needs. Only a test that fails waits this long.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for an answer over loopback on a busy machine.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// For probes that never get an answer.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

/// Probes once, with enough time for an answer.
pub(crate) async fn probe(check: &Probe) -> Result<String, String> {
    Prober::new(check).probe(ANSWER_TIMEOUT).await.map_err(|e| e.to_string())
}

/// A configuration with these checks.
pub(crate) fn file(checks: &str) -> String {
    const BEFORE: &str = r#"
        cluster = { name = "lb" }
        node = [{ name = "hap1", address = "192.0.2.1" }, { name = "hap2", address = "192.0.2.2" }]
        group = [{ name = "writes", vrid = 85, addresses = ["192.0.2.85/24"] }]
    "#;
    format!("{BEFORE}\n{checks}")
}

/// The check with these keys, in which DIR stands for `dir`.
pub(crate) fn check(dir: &Dir, keys: &str) -> Probe {
    let keys = keys.replace("DIR", dir.0.to_str().unwrap());
    let text = file(&format!("[[check]]\n{keys}\n"));
    vipd_formats::config::parse(&text).unwrap().0.checks.remove(0).what
}

/// Probes once. The result must be as `expected`, and contain its words.
pub(crate) async fn assert_found(check: &Probe, expected: Result<&str, &str>) {
    let found = probe(check).await;
    let (Ok(text) | Err(text)) = &found;
    let (Ok(words) | Err(words)) = expected;
    let is_right = found.is_ok() == expected.is_ok() && text.contains(words);
    assert!(is_right, "{check:?}: {found:?}, not {expected:?}");
}

/// Probes something that does not answer.
pub(crate) async fn probe_briefly(check: &Probe) -> Result<String, String> {
    Prober::new(check).probe(SHORT_TIMEOUT).await.map_err(|e| e.to_string())
}

/// Probes again and again until the result is `expected`.
pub(crate) async fn probe_until(check: &Probe, expected: &Result<&str, &str>) {
    let mut seen = None;
    let found = tokio::time::timeout(TEST_TIMEOUT, async {
        loop {
            let now = probe(check).await;
            if now.as_deref().map_err(String::as_str) == expected.as_deref().map_err(|e| *e) {
                return;
            }
            seen = Some(now);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let found = found.await.is_ok();
    assert!(found, "{check:?}: {seen:?}, not {expected:?}");
}

/// A program that is killed at the end of the test, with everything that it started.
pub(crate) struct Program(Child);

impl Program {
    /// Runs the program as the user of the test.
    pub(crate) fn run(argv: &[&str]) -> Self {
        use std::os::unix::process::CommandExt as _;
        let mut command = Command::new(argv[0]);
        command.args(&argv[1..]).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
        // Other users may have no access to the source directory.
        command.current_dir("/");
        if std::env::var_os("VIPD_LOUD").is_none() {
            command.stderr(Stdio::null());
        }
        Self(command.spawn().unwrap_or_else(|e| panic!("{}: {e}", argv[0])))
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends the signal to the program and everything that it started.
    pub(crate) fn signal(&self, signal: Signal) {
        let group = -i32::try_from(self.0.id()).unwrap();
        kill(Pid::from_raw(group), signal).unwrap();
        if signal == Signal::SIGSTOP {
            // The program may run on for a moment on another processor.
            let pid = Pid::from_raw(-group);
            nix::sys::wait::waitpid(pid, Some(nix::sys::wait::WaitPidFlag::WUNTRACED)).unwrap();
        }
    }

    pub(crate) fn end(mut self, signal: Signal) {
        self.signal(signal);
        let _ = self.0.wait();
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let group = -i32::try_from(self.0.id()).unwrap();
        let _ = kill(Pid::from_raw(group), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}
