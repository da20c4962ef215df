//! Graceful moves.

use std::time::Duration;

use crate::model::duration::format_duration;
use crate::wire::peer::drain::{DrainPhase, DrainState, MAX_INTERFACES, Obstacle};

use super::{Name, Words, info, warn};

/// The state of a drain.
pub(crate) struct Drain<'a> {
    pub(crate) group: &'a str,
    /// The old host.
    pub(crate) node: &'a str,
    /// The name of [`DrainState::peer`].
    pub(crate) peer: &'a str,
    pub(crate) state: &'a DrainState,
}

impl From<Drain<'_>> for Words {
    fn from(Drain { group, node, peer, state }: Drain<'_>) -> Self {
        let connections = match state.connections {
            Some(count) => format!("{count} connection(s) to {group}"),
            None => format!("its connections to {group}"),
        };
        let left = format_duration(Duration::from_secs(state.seconds_left.into()));
        let ended = |text: String| info(Name::Drained, text);
        let words = match state.phase {
            DrainPhase::Preparing | DrainPhase::Ready => {
                info(Name::Draining, format!("{node} is preparing a graceful move of {group}"))
            }
            DrainPhase::Draining => info(
                Name::Draining,
                format!("{node} is finishing {connections}, for at most {left} more"),
            ),
            DrainPhase::Finished if state.connections == Some(0) => {
                ended(format!("{node} has finished all its connections to {group}; none was cut"))
            }
            DrainPhase::Finished => ended(format!(
                "{node} has finished draining. The move cut {connections}, because their clients run \
                 on {peer} itself"
            )),
            DrainPhase::TimeUp => {
                ended(format!("the time is up, so {node} has reset {connections}"))
            }
            DrainPhase::Broken => {
                let why = match state.obstacle {
                    None => "it has failed or lost contact".to_owned(),
                    Some(Obstacle::Silent) => {
                        format!("{peer} no longer serves, or has lost contact")
                    }
                    Some(other) => drain_obstacle(node, other),
                };
                warn(
                    Name::DrainBroken,
                    format!("{node} could not finish {connections}, because {why}"),
                    "These clients must reconnect, and get no answer until a host serves",
                    format!(
                        "Check `vipctl status`. If it says DOWN and {node} is in standby, run `vipctl resume {node}`"
                    ),
                )
            }
            DrainPhase::Returned => warn(
                Name::DrainBroken,
                format!("{group} has returned to {node} while that host was draining"),
                format!("{node} keeps its connections, but the clients of {peer} must reconnect"),
                "`vipctl events` shows why the group moved",
            ),
            DrainPhase::Cancelled => ended(format!(
                "{node} does not drain, because {group} did not move as planned. Check `vipctl status`"
            )),
            DrainPhase::Refused => {
                let why = drain_obstacle(peer, state.obstacle.unwrap_or(Obstacle::Silent));
                ended(drain_refusal(group, &why))
            }
        };
        words.about(node)
    }
}

pub(crate) fn drain_refusal(group: &str, why: &str) -> String {
    format!("{group} cannot move gracefully: {why}. Nothing has moved")
}

pub(crate) fn drain_obstacle(node: &str, obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::Silent => {
            format!(
                "{node} does not answer, so it runs an older release of vipd or has lost contact"
            )
        }
        Obstacle::NoGate => format!("the kernel's gate does not work on {node}"),
        Obstacle::OtherFile => format!("{node} has another file, as `vipctl config` shows"),
        Obstacle::OtherLink => {
            format!(
                "{node} is not on the same Ethernet link as the other host, for at least one address"
            )
        }
        Obstacle::ManyInterfaces => {
            format!("it has more than {MAX_INTERFACES} interfaces on {node}")
        }
        Obstacle::MovedOn => "the group has moved on to a third host".to_owned(),
        Obstacle::Stopped => format!("vipd on {node} was stopped or restarted"),
        Obstacle::Forbidden => {
            format!("a new file or a required check has stopped the group on {node}")
        }
    }
}
