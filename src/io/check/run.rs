//! Checks that a program ends with status 0. If it cannot be started, the result is unknown.

use std::time::Duration;

use tokio::time::timeout;

use crate::io::hook::{self, Outcome, Script};
use crate::io::process::spawn::Child;

use super::{Kind, Limit, ProbeError, ProbeResult};

pub(super) struct Run {
    pub(super) argv: Vec<String>,
    pub(super) user: Option<String>,
    /// An earlier run that is still there after SIGKILL, probably in an uninterruptible sleep.
    pub(super) unkillable: Option<Child>,
}

impl Kind for Run {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        if let Some(child) = &mut self.unkillable {
            let gone = timeout(Duration::ZERO, child.ended()).await.is_ok();
            if !gone {
                return Err("an earlier run goes on after SIGKILL".to_owned().into());
            }
            self.unkillable = None;
        }
        let script =
            Script { argv: self.argv.clone(), user: self.user.clone(), ..Script::default() };
        let (Outcome { result, output, called }, unkillable) =
            hook::run_until_killed(script, limit.time).await;
        self.unkillable = unkillable;
        let last = output.lines().last().unwrap_or_default();
        let last: String = last.chars().take(200).collect();
        match (result, last.is_empty()) {
            (Ok(()), true) => Ok("exit status 0".to_owned()),
            (Ok(()), false) => Ok(last),
            (Err(why), _) if !called => Err(ProbeError::Unknown(why)),
            (Err(why), true) => Err(why.into()),
            (Err(why), false) => Err(format!("{why}: {last}").into()),
        }
    }
}
