//! Fencing of other hosts, and the watchdog of this one.

use std::fmt;
use std::time::Duration;

use vipd_formats::types::Instant;

use crate::event::fencing::{FenceEffect, FenceReason, Phase, Proof};
use crate::message::duration::format_in_sentence;
use crate::status::{Condition, WatchdogStatus};

use super::{Name, Words, error, info, warn};

const MAY_TAKE_OVER: &str =
    "If it served, another host can now take over, and its clients must reconnect";
/// Some agents report a suspended machine as off.
const NO_RESUME: &str = "If it is a suspended virtual machine, discard its saved state first, or it \
    serves beside the new holder";
const BLOCKED: &str = "With `lease+fence`, no host takes over its clients until it is off";
const FIND_CAUSE: &str = "When it is back, run `journalctl -b -1 -e` there to see why it failed";

/// How an operator confirms that a node is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    Plain,
    /// Although its fence device says that it has power.
    Overruling,
}

impl Confirmation {
    /// The advice to confirm that a node is off.
    pub(super) fn step(self, node: &str) -> String {
        let verified = format!("If you have verified that {node} is powered off");
        match self {
            Self::Plain => format!("{verified}, run `vipctl fence confirm {node}`"),
            Self::Overruling => format!(
                "{verified}, although its fence device says \"on\", run `vipctl fence confirm {node} \
                 --overrule`"
            ),
        }
    }
}

/// What this host learns about the power of another node.
#[derive(Clone, Copy)]
pub enum Fencing<'a> {
    Unfinished,
    Confirmed(Confirmation),
    ConfirmationRefused,
    FoundOff,
    ReturnedTooLate,
    Stopped,
    Told { by: &'a str, text: &'a str },
    HeardOff { by: &'a str },
}

impl Fencing<'_> {
    pub fn of(self, node: &str) -> Words {
        let words = match self {
            Self::Unfinished => warn(
                Name::FenceUnfinished,
                format!(
                    "before this start, vipd ended while it was cutting the power of {node}, \
                     which may be off or on"
                ),
                BLOCKED,
                Confirmation::Plain.step(node),
            ),
            Self::Confirmed(kind) => warn(
                Name::FenceConfirmed,
                match kind {
                    Confirmation::Plain => format!("an operator confirmed that {node} is off"),
                    Confirmation::Overruling => format!(
                        "an operator confirmed that {node} is off, and overruled its fence device"
                    ),
                },
                MAY_TAKE_OVER,
                format!("Switch it on again when it is repaired. {NO_RESUME}"),
            ),
            Self::ConfirmationRefused => warn(
                Name::FenceRefused,
                format!("an operator confirmed that {node} is off, but {node} still answers"),
                "vipd ignores the confirmation, so no address moves",
                "Check that the right host was switched off",
            ),
            Self::FoundOff => warn(
                Name::FenceFoundOff,
                format!("{node} has no power according to its fence device"),
                MAY_TAKE_OVER,
                format!(
                    "Check its power supply and the log of that device, then switch it on. \
                     {NO_RESUME}"
                ),
            ),
            Self::ReturnedTooLate => warn(
                Name::FenceRunning,
                format!("{node} is back, but its fence agent is already switching it off"),
                "It takes no address until that has ended",
                "Wait for the result: `vipctl fence history` shows it",
            ),
            Self::Stopped => info(
                Name::PeerStopped,
                format!("vipd was stopped on {node}, which serves nothing until vipd starts again"),
            ),
            Self::Told { by, text } => info(Name::FenceTold, format!("{by} reports: {text}")),
            Self::HeardOff { by } => warn(
                Name::FenceHeard,
                format!("{by} reports that {node} is off"),
                MAY_TAKE_OVER,
                format!("Run `vipctl fence history` on {by} to see why"),
            ),
        };
        words.about(node)
    }
}

/// The progress of a fencing; `None` if it is not reported.
pub fn fence_effect(node: &str, effect: &FenceEffect, confirmation: Confirmation) -> Option<Words> {
    let words = match effect {
        FenceEffect::Off(_)
        | FenceEffect::On(_)
        | FenceEffect::QueryPower(_)
        // Reported with the confirmation.
        | FenceEffect::Down { proof: Proof::Confirmed, .. } => return None,
        FenceEffect::Started(why) => cutting(Name::FenceStarted, node, *why),
        FenceEffect::Down { proof: Proof::Found, .. } => Fencing::FoundOff.of(node),
        FenceEffect::Down { proof: Proof::Reset, .. } => {
            let what = format!("{node} was silent for so long that its own watchdog has reset it");
            warn(Name::FenceReset, what, MAY_TAKE_OVER, FIND_CAUSE)
        }
        FenceEffect::Down { proof: Proof::Switched, why, took, .. } => {
            let (ms, why) = (took.as_millis(), why.words());
            let what = format!("{node} is verified off after {ms} ms; reason: it {why}");
            warn(Name::FenceDone, what, MAY_TAKE_OVER, FIND_CAUSE)
        }
        FenceEffect::Failed { why, took, text } => {
            let (ms, why) = (took.as_millis(), why.words());
            let what = format!("{node} could not be switched off within {ms} ms: {text}; it {why}");
            error(Name::FenceFailed, what, BLOCKED, confirmation.step(node))
        }
        FenceEffect::Cancelled(_) => {
            let what = format!("{node} no longer needs to be fenced, so vipd stops trying");
info(Name::FenceDropped, what)
        }
        FenceEffect::Limited(why) => limited(node, *why, confirmation),
        FenceEffect::Returned => info(Name::FenceReturned, format!("{node} is back")),
        FenceEffect::StaysOff(text) => warn(
            Name::FenceStaysOff,
            format!("{node} could not be switched on again: {text}"),
            "It cannot take over while it is off",
            "Switch it on by hand",
        ),
        FenceEffect::SwitchedOn => {
            info(Name::FenceSwitchedOn, format!("{node} is switched on again"))
        }
    };
    Some(words.about(node))
}

/// The condition for a fencing that has not succeeded yet.
pub fn fence_phase(
    now: Instant,
    node: &str,
    phase: &Phase,
    confirmation: Confirmation,
) -> Option<Condition> {
    let (since, words) = match phase {
        Phase::Fencing { why, began, .. } => (began, cutting(Name::FenceRunning, node, *why)),
        Phase::Failed { why, at, again, text } => {
            let what = format!(
                "{node} {} and could not be switched off: {text}; next attempt in {} s",
                why.words(),
                again.since(now).as_secs()
            );
            (at, error(Name::FenceFailed, what, BLOCKED, confirmation.step(node)))
        }
        Phase::Limited { why, at } => (at, limited(node, *why, confirmation)),
        Phase::Idle | Phase::Delayed { .. } | Phase::Asking { .. } | Phase::Down { .. } => {
            return None;
        }
    };
    Some(Condition::new(*since, words.about(node)))
}

fn cutting(name: Name, node: &str, why: FenceReason) -> Words {
    let what = format!("{node} {}, so its power is being cut", why.words());
    warn(name, what, BLOCKED, "Wait for the result: `vipctl fence history` shows it")
}

fn limited(node: &str, why: FenceReason, confirmation: Confirmation) -> Words {
    error(
        Name::FenceLimited,
        format!("{node} {}, but was fenced too often within an hour", why.words()),
        BLOCKED,
        format!("To fence it once more, run `vipctl fence {node}`. {}", confirmation.step(node)),
    )
}

/// Why this host must reset itself.
#[derive(Debug)]
pub enum ResetReason {
    CutOff(Duration),
    StopTimedOut { group: String },
    ProxyStuck { group: String, proxy: String, why: String },
    AddressesStuck { group: String, holder: Option<String> },
}

impl fmt::Display for ResetReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CutOff(limit) => write!(
                f,
                "this host held a group and has not reached a majority of the voters for {}",
                format_in_sentence(*limit)
            ),
            Self::StopTimedOut { group } => {
                write!(f, "{group}: vipd is stopping and could not release it in time")
            }
            Self::ProxyStuck { group, proxy, why } => {
                write!(f, "{group}: {proxy} cannot be stopped: {why}")
            }
            Self::AddressesStuck { group, holder } => {
                write!(f, "{group}: the kernel did not remove the addresses in time")?;
                holder.iter().try_for_each(|holder| write!(f, ", and {holder} holds them"))
            }
        }
    }
}

/// The watchdog, and the reset of this host.
pub enum Watchdog<'a> {
    Armed(&'a WatchdogStatus),
    NoWayOut(&'a WatchdogStatus),
    CausedBoot(&'a WatchdogStatus),
    Missing { why: &'a str },
    Disarmed,
    Reboots(&'a ResetReason),
    ResetsWithin(&'a ResetReason, Duration),
    ResetPending(&'a ResetReason),
}

impl From<Watchdog<'_>> for Words {
    fn from(fact: Watchdog<'_>) -> Self {
        let timeout =
            |of: &WatchdogStatus| format_in_sentence(Duration::from_micros(of.timeout_us));
        let reset = |why, how: &str| {
            error(
                Name::SelfFencing,
                format!("{why}; {how}"),
                "Its clients lose their connections, and another host can then take over safely",
                "If this host stays up, switch it off",
            )
        };
        match fact {
            Watchdog::Armed(armed @ WatchdogStatus { device, identity, .. }) => {
                let again = if armed.armed_before { "; it was armed already" } else { "" };
                let after = timeout(armed);
                info(
                    Name::WatchdogArmed,
                    format!(
                        "{device} ({identity}) resets this host if vipd hangs for {after}{again}"
                    ),
                )
            }
            Watchdog::NoWayOut(armed) => warn(
                Name::WatchdogNowayout,
                format!("{} cannot be disarmed (nowayout)", armed.device),
                format!(
                    "It resets this host {} after vipd is stopped, which breaks all its \
                     connections",
                    timeout(armed)
                ),
                "Load its driver without `nowayout=1`",
            ),
            Watchdog::CausedBoot(armed) => warn(
                Name::WatchdogReset,
                format!("{} reports that it caused the last boot of this host", armed.device),
                "Clients of this host lost their connections then",
                "Run `journalctl -b -1 -e` on the host to see what hung",
            ),
            Watchdog::Missing { why } => error(
                Name::WatchdogMissing,
                format!("vipd runs without a watchdog: {why}"),
                "Nothing resets this host if it hangs, which can block a takeover",
                "Load the driver, and let only vipd use the device: see `vipctl explain \
                 watchdog-missing`",
            ),
            Watchdog::Disarmed => info(
                Name::WatchdogDisarmed,
                "the watchdog is disarmed, because `[watchdog]` was changed or removed in the \
                 file: it does not reset this host if vipd hangs. If you meant that, nothing needs \
                 to be done",
            ),
            Watchdog::Reboots(why) => reset(why, "this host is rebooted at once"),
            Watchdog::ResetsWithin(why, left) => reset(
                why,
                &format!("the watchdog resets this host within {}", format_in_sentence(left)),
            ),
            Watchdog::ResetPending(why) => reset(why, "this host is about to be reset"),
        }
    }
}
