//! What the nodes tell each other about a graceful move. Releases without such moves skip it.
//!
//! ```text
//! group 8, id 8, then
//! 0 order     successors 4, seconds 4
//! 1 state     sent at 8, phase 1, obstacle 1 or 255, peer 8, connections 4 or all ones,
//!             seconds left 4, eight MAC addresses
//! 2 grant     sent at 8, flags 1 (bit 0: is the holder)
//! 3 refusal   obstacle 1
//! 4 automatic order, like 0
//! 5 details   flags 1 (bit 0: is automatic, 1: has local clients), length 1, the remaining clients
//! ```
//!
//! Groups and nodes are sent as hashes of their names, see `decisions`.

use serde::{Deserialize, Serialize};

use super::client_probe::one_of;
use super::codec::{Input, Malformed};
use super::decisions::{self, Text};
use crate::types::{Instant, Mac, Voters, named};

/// The most interfaces of a group that drains.
pub const MAX_INTERFACES: usize = 8;

/// An entry about a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DrainEntry {
    /// The hash of the group's name.
    pub group: u64,
    /// A random number that identifies the drain.
    pub id: u64,
    /// The content.
    pub content: DrainContent,
}

/// The content of a [`DrainEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DrainContent {
    /// An operator wants the holder to prepare a drain.
    Order(DrainOrder),
    /// The sender drains, or is about to. This also asks for a grant.
    State(DrainState),
    /// The sender passes packets on for another term, whenever it holds the group.
    Grant {
        /// Repeats [`DrainState::sent_at`]. The term counts from then.
        sent_at: Instant,
        /// Whether it holds the group now.
        is_holder: bool,
    },
    /// The sender does not pass packets on.
    Refusal(Obstacle),
    /// Comes with each state.
    Details(DrainDetails),
}

/// What only the reports about a drain need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DrainDetails {
    /// See [`DrainOrder::is_automatic`].
    pub is_automatic: bool,
    /// Whether programs on the old host use the addresses.
    pub has_local_clients: bool,
    /// The ports and clients of the connections that are left.
    pub remaining: Text<112>,
}

/// What an operator has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DrainOrder {
    /// The nodes that may get the group. All of them must agree before it moves.
    pub successors: Voters,
    /// How long the connections have to finish.
    pub seconds: u32,
    /// Whether only the file asks for the drain. If it is refused, the group moves without it.
    #[serde(default)]
    pub is_automatic: bool,
}

/// A drain, as the old host reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DrainState {
    /// The clock of the old host.
    pub sent_at: Instant,
    /// How far the drain is.
    pub phase: DrainPhase,
    /// Why it was refused, or broke. A drain that breaks without one has a silent old host.
    pub obstacle: Option<Obstacle>,
    /// The new holder, or the node that has the obstacle. Never zero.
    pub peer: Option<u64>,
    /// The connections that are left, or that were cut at the end; `None` if they are not counted.
    pub connections: Option<u32>,
    /// How much longer they have.
    pub seconds_left: u32,
    /// The old host's interfaces, in the order of the group's addresses. Unused ones are zero.
    pub macs: [Mac; MAX_INTERFACES],
}

/// How far a drain is. It only ever goes to a later variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DrainPhase {
    /// The holder asks its successors.
    Preparing,
    /// They have agreed, so the group may move.
    Ready,
    /// The group has moved, and the old host finishes its connections.
    Draining,
    /// No connection is left.
    Finished,
    /// The time ran out, and the remaining connections were reset.
    TimeUp,
    /// One of the two hosts failed or stopped, or the group moved on.
    Broken,
    /// The old host holds the group again.
    Returned,
    /// The planned move did not happen.
    Cancelled,
    /// A node has an obstacle.
    Refused,
}

named!(DrainPhase {
    "preparing" => Preparing,
    "ready" => Ready,
    "draining" => Draining,
    "finished" => Finished,
    "time-up" => TimeUp,
    "broken" => Broken,
    "returned" => Returned,
    "cancelled" => Cancelled,
    "refused" => Refused,
});

impl DrainPhase {
    const ALL: [Self; 9] = [
        Self::Preparing,
        Self::Ready,
        Self::Draining,
        Self::Finished,
        Self::TimeUp,
        Self::Broken,
        Self::Returned,
        Self::Cancelled,
        Self::Refused,
    ];

    /// Whether the drain has ended.
    pub fn is_over(self) -> bool {
        self > Self::Draining
    }
}

/// Why a node cannot take part in a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// It does not answer.
    Silent,
    /// Its gate does not work.
    NoGate,
    /// It has another file.
    OtherFile,
    /// The hosts cannot reach each other by their MAC addresses.
    OtherLink,
    /// The group has more than [`MAX_INTERFACES`] interfaces.
    ManyInterfaces,
    /// It has got the group after another new holder.
    MovedOn,
    /// Its vipd stops or restarts.
    Stopped,
    /// A new file or a required check forbids it to go on.
    Forbidden,
    /// Its test frames do not reach the holder.
    FramesLost,
    /// Its own programs use the addresses, or its proxy is transparent.
    LocalClients,
    /// Its proxy or a check has failed.
    Unfit,
    /// Its proxy has ended during the drain.
    ProxyEnded,
    /// The new holder has stopped, and no host is left to serve.
    HolderStopped,
    /// Its network card joins TCP segments in a way that cannot be passed on.
    LargeReceive,
}

impl Obstacle {
    const ALL: [Self; 14] = [
        Self::Silent,
        Self::NoGate,
        Self::OtherFile,
        Self::OtherLink,
        Self::ManyInterfaces,
        Self::MovedOn,
        Self::Stopped,
        Self::Forbidden,
        Self::FramesLost,
        Self::LocalClients,
        Self::Unfit,
        Self::ProxyEnded,
        Self::HolderStopped,
        Self::LargeReceive,
    ];
}

pub(super) fn put(entry: &DrainEntry, out: &mut Vec<u8>) {
    out.extend(entry.group.to_be_bytes());
    out.extend(entry.id.to_be_bytes());
    match entry.content {
        DrainContent::Order(order) => {
            out.push(if order.is_automatic { 4 } else { 0 });
            out.extend(order.successors.0.to_be_bytes());
            out.extend(order.seconds.to_be_bytes());
        }
        DrainContent::State(state) => {
            out.push(1);
            out.extend(state.sent_at.nanos().to_be_bytes());
            out.extend([state.phase as u8, state.obstacle.map_or(u8::MAX, |why| why as u8)]);
            out.extend(state.peer.unwrap_or(0).to_be_bytes());
            out.extend(state.connections.unwrap_or(u32::MAX).to_be_bytes());
            out.extend(state.seconds_left.to_be_bytes());
            out.extend(state.macs.iter().flat_map(|mac| mac.0));
        }
        DrainContent::Grant { sent_at, is_holder } => {
            out.push(2);
            out.extend(sent_at.nanos().to_be_bytes());
            out.push(is_holder.into());
        }
        DrainContent::Refusal(why) => out.extend([3, why as u8]),
        DrainContent::Details(details) => {
            out.extend([
                5,
                u8::from(details.is_automatic) | u8::from(details.has_local_clients) << 1,
            ]);
            decisions::put_text(&details.remaining, out);
        }
    }
}

pub(super) fn take(input: &mut Input<'_>) -> Result<DrainEntry, Malformed> {
    let (group, id) = (input.u64()?, input.u64()?);
    let content = match input.u8()? {
        kind @ (0 | 4) => DrainContent::Order(DrainOrder {
            successors: Voters(input.u32()?),
            seconds: input.u32()?,
            is_automatic: kind == 4,
        }),
        1 => DrainContent::State(take_state(input)?),
        2 => DrainContent::Grant {
            sent_at: Instant::from_nanos(input.u64()?),
            is_holder: input.flags(1)? == 1,
        },
        3 => DrainContent::Refusal(one_of(&Obstacle::ALL, input.u8()?)?),
        5 => {
            let (flags, length) = (input.flags(3)?, input.u8()?);
            DrainContent::Details(DrainDetails {
                is_automatic: flags & 1 != 0,
                has_local_clients: flags & 2 != 0,
                remaining: decisions::text(input, length)?,
            })
        }
        other => return Err(Malformed::Kind(other)),
    };
    Ok(DrainEntry { group, id, content })
}

fn take_state(input: &mut Input<'_>) -> Result<DrainState, Malformed> {
    let mut state = DrainState {
        sent_at: Instant::from_nanos(input.u64()?),
        phase: one_of(&DrainPhase::ALL, input.u8()?)?,
        obstacle: match input.u8()? {
            u8::MAX => None,
            number => Some(one_of(&Obstacle::ALL, number)?),
        },
        peer: Some(input.u64()?).filter(|hash| *hash != 0),
        connections: Some(input.u32()?).filter(|count| *count != u32::MAX),
        seconds_left: input.u32()?,
        macs: Default::default(),
    };
    for mac in &mut state.macs {
        *mac = Mac(input.take()?);
    }
    Ok(state)
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::option::of;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    pub(in super::super) fn drain_entry() -> impl Strategy<Value = DrainEntry> {
        let words = (select(&DrainPhase::ALL), of(select(&Obstacle::ALL)));
        let rest = any::<(u64, u32, [[u8; 6]; MAX_INTERFACES])>();
        let state = (words, of(1..u64::MAX), of(0..u32::MAX), rest).prop_map(
            |((phase, obstacle), peer, connections, (nanos, seconds_left, macs))| {
                let (sent_at, macs) = (Instant::from_nanos(nanos), macs.map(Mac));
                DrainState { sent_at, phase, obstacle, peer, connections, seconds_left, macs }
            },
        );
        let order = any::<(u32, u32, bool)>().prop_map(|(all, seconds, is_automatic)| DrainOrder {
            successors: Voters(all),
            seconds,
            is_automatic,
        });
        let details = (any::<[bool; 2]>(), "\\PC{0,200}").prop_map(
            |([is_automatic, has_local_clients], text)| DrainDetails {
                is_automatic,
                has_local_clients,
                remaining: Text::new(&text),
            },
        );
        let grant = any::<(u64, bool)>().prop_map(|(nanos, is_holder)| DrainContent::Grant {
            sent_at: Instant::from_nanos(nanos),
            is_holder,
        });
        let content = prop_oneof![
            order.prop_map(DrainContent::Order),
            state.prop_map(DrainContent::State),
            grant,
            details.prop_map(DrainContent::Details),
            select(&Obstacle::ALL).prop_map(DrainContent::Refusal),
        ];
        (any::<[u64; 2]>(), content).prop_map(|([group, id], content)| DrainEntry {
            group,
            id,
            content,
        })
    }
}
