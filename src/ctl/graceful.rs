//! The drains of `vipctl move`, `standby` and `ban`. The daemons carry them out, so vipctl only watches.

use std::io::{self, Write as _};
use std::time::Duration;

use vipd_data::event::drain::{DrainPhase, DrainStatus};
use vipd_data::status::{GroupStatus, Status};
use vipd_linux::system::clock;

use crate::api::client::Client;
use crate::cli::Common;

use super::failure::Failure;
use super::terminal::print;

/// How often the status is read, and how often a new number of connections is printed.
const LOOK: Duration = Duration::from_millis(200);
const PROGRESS: Duration = Duration::from_secs(2);
/// How long vipd may say nothing about a drain. That is enough for a restart.
const PATIENCE: Duration = Duration::from_secs(10);

/// Follows the drains of one command.
pub(super) struct DrainWatch<'a> {
    client: &'a Client,
    /// The seconds of `--graceful`.
    asked: Option<u32>,
    before: Option<Status>,
}

impl<'a> DrainWatch<'a> {
    /// Call this before the command. `would_break` says which running drains its move would break. Those
    /// that end within the time of the file are waited for, and the others get a warning.
    pub(super) async fn begin(
        client: &'a Client,
        asked: Option<u32>,
        would_break: impl Fn(&GroupStatus, &DrainStatus) -> bool,
    ) -> Result<Self, Failure> {
        let before = client.status().await.ok();

        let mut earlier = Vec::new();
        for group in before.iter().flat_map(|status| &status.groups) {
            let Some(drain) = group.draining().filter(|drain| would_break(group, drain)) else {
                continue;
            };
            if asked.is_none() && Some(drain.seconds_left) <= group.graceful_seconds {
                earlier.push(drain.clone());
            } else if asked <= Some(0) {
                let _ = writeln!(
                    io::stderr(),
                    "warning: {}. Another move cuts them unless it returns the address to {}, and it cuts the \
                     clients of the present holder, because only one host can drain at a time",
                    drain.text,
                    drain.node
                );
            }
        }
        if earlier.is_empty() {
            return Ok(Self { client, asked, before });
        }

        wait_for_earlier(client, earlier).await?;
        Ok(Self { client, asked, before: client.status().await.ok() })
    }

    /// The status before the command, if it could be read.
    pub(super) fn before(&self) -> Option<&Status> {
        self.before.as_ref()
    }

    /// Whether the command succeeds only if its drains end as planned.
    pub(super) fn is_demanded(&self) -> bool {
        self.asked > Some(0)
    }

    /// Whether a drain has begun since the command did.
    pub(super) fn is_new(&self, drain: &DrainStatus) -> bool {
        self.earlier_state(drain).is_none()
    }

    fn earlier_state(&self, drain: &DrainStatus) -> Option<&DrainStatus> {
        let mut all = self.before.as_ref()?.groups.iter().filter_map(|group| group.drain.as_ref());
        all.find(|old| old.id == drain.id)
    }

    /// Waits for the end of the drains that are ours, unless they had ended before the command.
    pub(super) async fn wait(
        &self,
        is_ours: impl Fn(&DrainStatus) -> bool,
    ) -> Result<Vec<DrainStatus>, Failure> {
        let watching = async {
            let mut status = self.client.status().await?;
            status.groups.retain(|group| self.asked.or(group.graceful_seconds).is_some());

            let mut watched = drains(status);
            watched.retain(|drain| {
                is_ours(drain) && !self.earlier_state(drain).is_some_and(DrainStatus::is_over)
            });
            wait(self.client, watched).await
        };

        let interrupted = "the waiting was interrupted, but the old host goes on finishing its \
                           connections. Repeat the command to wait again";
        match interruptible(watching, interrupted).await? {
            Err(failure) if !self.is_demanded() => {
                let _ = writeln!(io::stderr(), "warning: {failure}");
                Ok(Vec::new())
            }
            ended => ended,
        }
    }

    /// Prints how the drains have ended. With `--graceful`, fails unless the old host may now be rebooted.
    pub(super) fn report(&self, common: &Common, drains: &[DrainStatus]) -> Result<(), Failure> {
        let mut failures = Vec::new();
        for drain in drains {
            if drain.phase == DrainPhase::Finished || drain.phase == DrainPhase::TimeUp {
                say(common, &format!("{}\n", drain.text));
            } else if self.is_demanded() {
                failures.push(drain.text.as_str());
            } else {
                let _ = writeln!(io::stderr(), "warning: {}", drain.text);
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(Failure::Other(failures.join("\n"))) }
    }
}

/// A closed output must not end the waiting, nor hide a failure.
pub(super) fn say(common: &Common, text: &str) {
    if !common.json {
        let _ = print(text.as_bytes());
    }
}

fn drains(status: Status) -> Vec<DrainStatus> {
    status.groups.into_iter().filter_map(|group| group.drain).collect()
}

/// Waits for drains that a command would otherwise cut, before it has changed anything.
pub(super) async fn wait_for_earlier(
    client: &Client,
    drains: Vec<DrainStatus>,
) -> Result<(), Failure> {
    let _ = writeln!(
        io::stderr(),
        "waiting for an earlier drain; a move or standby with `--graceful 0` would cut it short"
    );
    interruptible(wait(client, drains), "cancelled: nothing was changed").await??;

    // The command of that drain must read its result before the next one replaces it.
    tokio::time::sleep(3 * LOOK).await;
    Ok(())
}

async fn interruptible<T>(
    work: impl Future<Output = T>,
    if_interrupted: &str,
) -> Result<T, Failure> {
    tokio::select! {
        done = work => Ok(done),
        Ok(()) = tokio::signal::ctrl_c() => Err(Failure::Other(if_interrupted.to_owned())),
    }
}

async fn wait(client: &Client, mut watched: Vec<DrainStatus>) -> Result<Vec<DrainStatus>, Failure> {
    let (mut seen_at, mut print_at) = (clock::now(), clock::now() + 2 * LOOK);
    let mut printed = Vec::new();
    while !watched.iter().all(DrainStatus::is_over) {
        let counts: Vec<_> = watched.iter().map(|drain| drain.connections).collect();
        if counts != printed && clock::now() >= print_at {
            (printed, print_at) = (counts, clock::now() + PROGRESS);
            for drain in watched.iter().filter(|drain| !drain.is_over()) {
                let _ = writeln!(io::stderr(), "{}", drain.text);
            }
        }
        tokio::time::sleep(LOOK).await;
        let latest = client.status().await.map(drains).unwrap_or_default();
        for drain in watched.iter_mut().filter(|drain| !drain.is_over()) {
            if let Some(new) = latest.iter().find(|new| new.id == drain.id) {
                (*drain, seen_at) = (new.clone(), clock::now());
            } else if clock::now() >= seen_at + PATIENCE {
                return Err(Failure::Other(format!(
                    "vipd on this host has stopped or restarted, so it is not known whether {} has \
                     finished its connections. Check `vipctl events`",
                    drain.node
                )));
            }
        }
    }
    Ok(watched)
}
