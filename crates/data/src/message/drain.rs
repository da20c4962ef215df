//! Graceful moves.

use std::time::Duration;

use vipd_formats::config::Product;
use vipd_formats::wire::peer::drain::{
    DrainDetails, DrainPhase, DrainState, MAX_INTERFACES, Obstacle,
};

use crate::message::duration::format_duration;

use super::{Name, Words, info, warn};

/// The state of a drain.
pub struct Drain<'a> {
    pub group: &'a str,
    /// The old host.
    pub node: &'a str,
    /// The name of [`DrainState::peer`].
    pub peer: &'a str,
    pub state: &'a DrainState,
    pub details: &'a DrainDetails,
    pub proxy: Product,
    /// This host has lost contact, and the other two may have gone on.
    pub is_end_unknown: bool,
}

impl From<Drain<'_>> for Words {
    fn from(drain: Drain<'_>) -> Self {
        let Drain { group, node, peer, state, details, .. } = drain;
        let ended = |text: String| info(Name::Drained, text);
        let words = match state.phase {
            DrainPhase::Preparing | DrainPhase::Ready => {
                info(Name::Draining, format!("{node} is preparing a graceful move of {group}"))
            }
            DrainPhase::Draining => info(Name::Draining, drain.progress()),
            DrainPhase::Finished if state.connections == Some(0) => {
                ended(format!("{node} has no connection to {group} left; vipd reset none"))
            }
            DrainPhase::Finished => ended(format!(
                "{node} has finished draining. The move cut {}, because their clients run on {peer} itself",
                drain.connections()
            )),
            DrainPhase::TimeUp => ended(format!(
                "the time is up, so {node} resets {}. To let such connections end in time, {}",
                drain.connections(),
                drain.proxy.connection_age()
            )),
            DrainPhase::Broken => drain.broken(),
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
                let why = &drain_obstacle(peer, state.obstacle.unwrap_or(Obstacle::Silent));
                if details.is_automatic {
                    DrainSkipped { group, why }.into()
                } else {
                    ended(drain_refusal(group, why))
                }
            }
        };
        words.about(node)
    }
}

impl Drain<'_> {
    fn connections(&self) -> String {
        let group = self.group;
        match (self.state.connections, self.details.remaining.as_str()) {
            (None, _) => format!("its connections to {group}"),
            (Some(count), "") => format!("{count} connection(s) to {group}"),
            (Some(count), remaining) => format!("{count} connection(s) to {group} ({remaining})"),
        }
    }

    fn progress(&self) -> String {
        let Self { group, node, .. } = self;
        let left = format_duration(Duration::from_secs(self.state.seconds_left.into()));
        let text = format!("{node} is finishing {}, for at most {left} more", self.connections());
        if self.details.has_local_clients {
            return format!(
                "{text}. Programs or containers on {node} itself use {group}, and cannot connect until then"
            );
        }
        text
    }

    fn broken(&self) -> Words {
        let Self { group, node, peer, .. } = self;
        if self.is_end_unknown {
            return warn(
                Name::DrainBroken,
                format!("this host has lost contact with {node}, which was draining {group}"),
                "It is not known here whether its connections were finished",
                format!("Run `vipctl events` on {node} or on the holder"),
            );
        }

        let why = match self.state.obstacle {
            None => "it has failed or lost contact".to_owned(),
            Some(Obstacle::Silent) => format!("{peer} no longer serves, or has lost contact"),
            Some(other) => drain_obstacle(node, other),
        };
        warn(
            Name::DrainBroken,
            format!("{node} could not finish {}, because {why}", self.connections()),
            "These clients must reconnect",
            format!(
                "Check `vipctl status`. If it says DOWN and {node} is in standby, run `vipctl resume {node}`"
            ),
        )
    }
}

/// A planned move is a plain one, although the file has `graceful`.
#[derive(Debug)]
pub struct DrainSkipped<'a> {
    /// The group.
    pub group: &'a str,
    /// What prevents the drain.
    pub why: &'a str,
}

impl From<DrainSkipped<'_>> for Words {
    fn from(DrainSkipped { group, why }: DrainSkipped<'_>) -> Self {
        info(
            Name::DrainSkipped,
            format!("{group} is not drained, so a move resets its open connections: {why}"),
        )
    }
}

pub fn drain_refusal(group: &str, why: &str) -> String {
    format!("{group} cannot move gracefully: {why}. Nothing has moved")
}

pub fn drain_obstacle(node: &str, obstacle: Obstacle) -> String {
    match obstacle {
        Obstacle::Silent => {
            format!("{node} does not answer, so it may have lost contact")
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
        Obstacle::FramesLost => format!(
            "the network drops the packets that {node} would pass on. A hypervisor or a switch \
             probably filters source addresses: see connections.md"
        ),
        Obstacle::LocalClients => {
            format!(
                "programs or containers on {node} itself use the address, or its proxy connects with \
                 the clients' addresses. Such connections would hang during a drain"
            )
        }
        Obstacle::LargeReceive => format!(
            "the network card of {node} has large receive offload on, which would stall uploads. \
             `vipctl doctor` there names the command that turns it off"
        ),
        Obstacle::Unfit => format!("the proxy or a check has failed on {node}"),
        Obstacle::ProxyEnded => format!("the proxy on {node} has ended or was restarted"),
        Obstacle::HolderStopped => "vipd on the new holder was stopped, too".to_owned(),
        Obstacle::MovedOn => "the group has moved on to a third host".to_owned(),
        Obstacle::Stopped => format!("vipd on {node} was stopped or restarted"),
        Obstacle::Forbidden => {
            format!("a new file or a required check has stopped the group on {node}")
        }
    }
}
