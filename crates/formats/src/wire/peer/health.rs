//! The state of proxies and checks on a node, as it sends it to the others.
//!
//! ```text
//! proxy   group 8, state 1, count 2, ago 8, length of the text 1, the text
//! check   check 8, verdict 1 (0: none yet, 1: passes, 2: fails), since 8, length 1, the text
//! ```
//!
//! Groups and checks are sent as hashes of their names, see `decisions`. Times are in milliseconds.

use crate::types::named;
use std::time::Duration;

use super::codec::{Input, Malformed};
use super::decisions::{Text, put_text, text};

/// The maximum length of the text about a failure, in bytes.
pub(crate) const LONGEST_HEALTH_TEXT: usize = 96;

/// The state of a proxy.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyState {
    /// It could not be determined.
    Unknown,
    /// It is stopped, as intended.
    Stopped,
    /// It is being started.
    Starting,
    /// It runs.
    Running,
    /// It is being stopped.
    Stopping,
    /// It ended unexpectedly or could not be started.
    Failed,
    /// It cannot be stopped.
    Stuck,
}

impl ProxyState {
    const ALL: [Self; 7] = [
        Self::Unknown,
        Self::Stopped,
        Self::Starting,
        Self::Running,
        Self::Stopping,
        Self::Failed,
        Self::Stuck,
    ];
}

named!(ProxyState {
    "unknown" => Unknown,
    "stopped" => Stopped,
    "starting" => Starting,
    "running" => Running,
    "stopping" => Stopping,
    "failed" => Failed,
    "stuck" => Stuck,
});

/// The state of a proxy and its recent failures.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct ProxyHealth {
    /// The hash of its group's name.
    pub group: u64,
    /// Its state.
    pub state: ProxyState,
    /// The number of failures that have not expired.
    pub count: u16,
    /// The age of the last one, in whole milliseconds.
    pub ago: Duration,
    /// The text of the last one.
    pub words: Text<LONGEST_HEALTH_TEXT>,
}

/// The result of a check.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct CheckHealth {
    /// The hash of its name.
    pub check: u64,
    /// Whether it passes; `None` before the first result, and if the latest runs had none.
    pub verdict: Option<bool>,
    /// How long the verdict has been the same, in whole milliseconds.
    pub since: Duration,
    /// What the check found; empty if it passes.
    pub words: Text<LONGEST_HEALTH_TEXT>,
}

pub(super) fn put_proxy(failed: &ProxyHealth, out: &mut Vec<u8>) {
    let ProxyHealth { group, state, count, ago, words } = failed;
    out.extend(group.to_be_bytes());
    out.push(*state as u8);
    out.extend(count.to_be_bytes());
    out.extend(millis(*ago));
    put_text(words, out);
}

pub(super) fn take_proxy(input: &mut Input<'_>) -> Result<ProxyHealth, Malformed> {
    let (group, state) = (input.u64()?, input.u8()?);
    let known = ProxyState::ALL.get(usize::from(state)).copied();
    let state = known.ok_or(Malformed::State(state))?;
    let count = input.u16()?;
    let ago = Duration::from_millis(input.u64()?);
    let length = input.u8()?;
    Ok(ProxyHealth { group, state, count, ago, words: text(input, length)? })
}

pub(super) fn put_check(looked: &CheckHealth, out: &mut Vec<u8>) {
    let CheckHealth { check, verdict, since, words } = looked;
    out.extend(check.to_be_bytes());
    out.push(match verdict {
        None => 0,
        Some(true) => 1,
        Some(false) => 2,
    });
    out.extend(millis(*since));
    put_text(words, out);
}

pub(super) fn take_check(input: &mut Input<'_>) -> Result<CheckHealth, Malformed> {
    let check = input.u64()?;
    let verdict = match input.u8()? {
        0 => None,
        1 => Some(true),
        2 => Some(false),
        other => return Err(Malformed::Verdict(other)),
    };
    let since = Duration::from_millis(input.u64()?);
    let length = input.u8()?;
    Ok(CheckHealth { check, verdict, since, words: text(input, length)? })
}

fn millis(time: Duration) -> [u8; 8] {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).to_be_bytes()
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in super::super) fn failed() -> impl Strategy<Value = ProxyHealth> {
        let state = prop::sample::select(ProxyState::ALL.to_vec());
        (any::<(u64, u16, u64)>(), state, "\\PC{0,120}").prop_map(
            |((group, count, ago), state, words)| ProxyHealth {
                group,
                state,
                count,
                ago: Duration::from_millis(ago),
                words: Text::new(&words),
            },
        )
    }

    pub(in super::super) fn looked() -> impl Strategy<Value = CheckHealth> {
        (any::<(u64, Option<bool>, u64)>(), "\\PC{0,120}").prop_map(
            |((check, verdict, since), words)| CheckHealth {
                check,
                verdict,
                since: Duration::from_millis(since),
                words: Text::new(&words),
            },
        )
    }
}
