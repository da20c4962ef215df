//! Messages about clouds and BGP.

use std::net::IpAddr;
use std::time::Duration;

use crate::message::duration::format_duration;

use super::{Name, Words, error, info, warn};

/// What a group's agent has found.
#[derive(Clone, Copy, Debug)]
pub enum Cloud<'a> {
    /// With the time since this host knew that the addresses were elsewhere.
    Attached(Option<Duration>),
    Waiting {
        holder: &'a str,
    },
    Taken,
    Failed(&'a str),
    NotGated,
}

impl From<Cloud<'_>> for Words {
    fn from(fact: Cloud<'_>) -> Self {
        match fact {
            Cloud::Attached(after) => {
                let after =
                    after.map(|time| format!(", confirmed after {}", format_duration(time)));
                info(
                    Name::Attached,
                    format!("the cloud sends the addresses here{}", after.unwrap_or_default()),
                )
            }
            Cloud::Waiting { holder } => error(
                Name::NotAttached,
                format!("{holder} holds the addresses, but the cloud has not confirmed that yet"),
                "Clients may get no answer until it does",
                format!("If this lasts, run `vipctl doctor` on {holder}"),
            ),
            Cloud::Taken => warn(
                Name::NotAttached,
                "the cloud no longer sends the addresses here",
                "Clients get no answer until vipd has attached them again",
                "If this repeats, look in the cloud's log for who else moves them",
            ),
            Cloud::Failed(why) => warn(
                Name::AttachFailed,
                format!("the agent failed: {why}"),
                "vipd tries again, and the cloud's route stays as it is meanwhile",
                "If this repeats, run `vipctl doctor`",
            ),
            Cloud::NotGated => info(
                Name::NotGated,
                "not gated: the cloud translates the addresses, so an old holder answers until the \
                 cloud has followed a move",
            ),
        }
    }
}

/// The state of a session.
#[derive(Clone, Copy, Debug)]
pub enum Bgp<'a> {
    Up(IpAddr),
    Down { router: IpAddr, source: Option<IpAddr>, why: &'a str, refuses_hold_time: bool },
}

impl From<Bgp<'_>> for Words {
    fn from(fact: Bgp<'_>) -> Self {
        match fact {
            Bgp::Up(router) => {
                info(Name::BgpUp, format!("the BGP session with {router} is established"))
            }
            Bgp::Down { router, source, why, refuses_hold_time } => {
                let source = source.map(|ip| format!(" from {ip}")).unwrap_or_default();
                let advice = if refuses_hold_time {
                    "Raise `hold-time` under `[bgp]` to the router's minimum, or lower that minimum"
                } else {
                    "Compare its neighbour address, AS numbers and password with `vipctl check`. If \
                     it expects another address of this host, set `source`"
                };
                warn(
                    Name::BgpDown,
                    format!("no BGP session with {router}{source}: {why}"),
                    "That router sends no clients to this host",
                    advice,
                )
            }
        }
    }
}
