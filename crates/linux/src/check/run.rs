//! Checks that a program ends with status 0. If it cannot be started, the result is unknown.

use std::time::Duration;

use tokio::time::timeout;
use vipd_formats::config::ServerRole;

use crate::hook::{self, Outcome, Script};
use crate::process::commands;
use crate::process::spawn::Child;

use super::{Kind, Limit, ProbeError, ProbeResult};

/// The status with which a script says that its server has another role.
const OTHER_ROLE: i32 = 1;

/// What common programs print if they lack a right, in lower case.
const DENIALS: [&str; 7] = [
    "not permitted",
    "permission denied",
    "read-only file",
    // systemctl
    "access denied",
    "authentication required",
    // sudo
    "no new privileges",
    // killall
    "no process found",
];

pub(super) struct Run {
    argv: Vec<String>,
    user: Option<String>,
    role: Option<ServerRole>,
    /// An earlier run that is still there after SIGKILL, probably in an uninterruptible sleep.
    unkillable: Option<Child>,
    has_passed: bool,
}

impl Run {
    pub(super) fn new(argv: Vec<String>, user: Option<String>, role: Option<ServerRole>) -> Self {
        Self { argv, user, role, unkillable: None, has_passed: false }
    }

    /// A server that does not answer has not lost its role.
    fn failure(&self, why: String, exit_code: Option<i32>) -> ProbeError {
        if self.role.is_some() && exit_code != Some(OTHER_ROLE) {
            ProbeError::Unknown(why)
        } else {
            ProbeError::Failed(why)
        }
    }

    /// Why a script that works in root's shell may fail here. One that has passed has what it needs.
    fn hint(&self, output: &str) -> &'static str {
        let output = output.to_lowercase();
        let is_denied = DENIALS.iter().any(|words| output.contains(words));

        if !is_denied || self.user.is_some() || self.has_passed {
            ""
        } else if commands::are_sandboxed() {
            " (it runs as vipd-commands in a sandbox; if it needs more rights, set `user`)"
        } else {
            " (it does not run as root; if it needs more rights, set `user`)"
        }
    }
}

impl Kind for Run {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        if let Some(child) = &mut self.unkillable {
            let gone = timeout(Duration::ZERO, child.ended()).await.is_ok();
            if !gone {
                return Err(self.failure("an earlier run goes on after SIGKILL".to_owned(), None));
            }
            self.unkillable = None;
        }
        let script =
            Script { argv: self.argv.clone(), user: self.user.clone(), ..Script::default() };
        let (Outcome { result, output, called, exit_code }, unkillable) =
            hook::run_until_killed(script, limit.time).await;
        self.unkillable = unkillable;
        let last = output.lines().last().unwrap_or_default();
        let last: String = last.chars().take(200).collect();
        self.has_passed |= result.is_ok();
        let hint = self.hint(&output);
        match (result, last.is_empty()) {
            (Ok(()), true) => Ok("exit status 0".to_owned()),
            (Ok(()), false) => Ok(last),
            (Err(why), _) if !called => Err(ProbeError::Unknown(why)),
            (Err(why), true) => Err(self.failure(why + hint, exit_code)),
            (Err(why), false) => Err(self.failure(format!("{why}: {last}{hint}"), exit_code)),
        }
    }
}
