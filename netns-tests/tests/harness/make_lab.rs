//! The program behind `make lab`, driven through its standard input.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use netns_tests::{Result, run, tree, wait_until};
use nix::sys::signal::{SIGINT, kill};
use nix::unistd::Pid;

/// The lab ends with its input, so also when a test fails.
struct Lab(Child, BufReader<ChildStdout>);

impl Lab {
    /// The output of a command, and the status after it. The client has the last line.
    fn ask(&mut self, command: &str) -> String {
        writeln!(self.0.stdin.as_ref().unwrap(), "{command}\nstatus").unwrap();
        let mut text = String::new();
        while !text.contains("\nclient ") {
            assert!(self.1.read_line(&mut text).unwrap() > 0, "the lab has ended: {text}");
        }
        text
    }

    /// Waits for a status in which a host answers the client, and returns that host.
    fn wait(&mut self, what: &str, is_wanted: impl Fn(&str, &str) -> bool) -> Result<String> {
        let mut host = String::new();
        wait_until(what, Duration::from_secs(30), || {
            let status = self.ask("");
            host = status.lines().last().unwrap().split_whitespace().nth(1).unwrap().into();
            Ok(host.starts_with("hap") && is_wanted(&host, &status))
        })?;
        Ok(host)
    }
}

#[test]
fn each_fault_moves_the_address_and_an_interrupt_removes_all_hosts() -> Result {
    let mut program = Command::new(env!("CARGO_BIN_EXE_lab"));
    let mut child = program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let mut lab = Lab(child, output);
    assert!(lab.ask("hap2 vipctl status --all --json").contains("\"groups\""));
    for fault in ["stop", "kill", "freeze", "cut", "unplug", "poweroff", "stop-proxy"] {
        let holder = lab.wait("three healthy hosts", |_, status| {
            let count = |word| status.matches(word).count();
            (count(" backup "), count(" running "), count("voter-silent")) == (2, 3, 0)
        })?;
        lab.ask(&format!("{fault} holder"));
        lab.wait(&format!("another holder after {fault}"), |host, _| host != holder)?;
        lab.ask("heal");
    }

    lab.ask("freeze hap1");
    let pid = lab.0.id().cast_signed();
    let (processes, prefix) = (tree(pid), format!("vlab-{pid}-"));
    let has_hosts = || run::stdout(&["ip", "netns"]).unwrap().contains(&prefix);
    assert!(has_hosts());
    kill(Pid::from_raw(pid), SIGINT).unwrap();
    wait_until("the end", Duration::from_secs(20), || Ok(lab.0.try_wait().unwrap().is_some()))?;
    assert!(lab.0.wait().unwrap().success() && !has_hosts());
    let runs = |pid: &&i32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    assert_eq!(processes.iter().find(runs), None);
    Ok(())
}
