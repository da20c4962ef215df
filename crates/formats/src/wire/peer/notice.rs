//! What a node tells the others so that they can tell people. A host that learns from them that it lacks
//! a port or a route is also chosen last.
//!
//! ```text
//! 0 fact    subject 8, age in milliseconds 8, length of the detail 1, the detail
//! 1 ports   group 8, node 8, and eight times: port 2, reply 1
//! ```

use serde::{Deserialize, Serialize};

use super::codec::{Input, Malformed};
use super::decisions::{Text, put_text, text};
use super::health::LONGEST_HEALTH_TEXT;

/// How many ports fit into an entry.
pub const MAX_PORTS: usize = 8;

/// One entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NoticeEntry {
    /// Something that is true of the sender.
    Fact {
        /// The number of a [`Fact`](super::fact::Fact). A receiver ignores subjects that it does not know.
        subject: u64,
        /// For how many milliseconds it has been true.
        age_ms: u64,
        /// The details, if any.
        detail: Text<LONGEST_HEALTH_TEXT>,
    },
    /// How a node has replied to the sender on the ports of a proxy.
    Ports {
        /// The hash of the group's name.
        group: u64,
        /// The hash of that node's name.
        node: u64,
        /// An unused place has port 0.
        replies: [(u16, Reply); MAX_PORTS],
    },
}

/// What comes back for a TCP SYN, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reply {
    /// Nothing, as behind a firewall.
    Nothing,
    /// No program listens there.
    Refused,
    /// A client could connect.
    Accepted,
}

pub(super) fn put(entry: &NoticeEntry, out: &mut Vec<u8>) {
    match entry {
        NoticeEntry::Fact { subject, age_ms, detail } => {
            out.push(0);
            out.extend(subject.to_be_bytes());
            out.extend(age_ms.to_be_bytes());
            put_text(detail, out);
        }
        NoticeEntry::Ports { group, node, replies } => {
            out.push(1);
            out.extend(group.to_be_bytes());
            out.extend(node.to_be_bytes());
            for (port, reply) in replies {
                out.extend(port.to_be_bytes());
                out.push(*reply as u8);
            }
        }
    }
}

pub(super) fn take(input: &mut Input<'_>) -> Result<NoticeEntry, Malformed> {
    if input.flags(1)? == 0 {
        let (subject, age_ms, length) = (input.u64()?, input.u64()?, input.u8()?);
        return Ok(NoticeEntry::Fact { subject, age_ms, detail: text(input, length)? });
    }

    let (group, node) = (input.u64()?, input.u64()?);
    let mut replies = [(0, Reply::Nothing); MAX_PORTS];
    for (port, reply) in &mut replies {
        *port = input.u16()?;
        *reply = match input.u8()? {
            0 => Reply::Nothing,
            1 => Reply::Refused,
            2 => Reply::Accepted,
            other => return Err(Malformed::State(other)),
        };
    }
    Ok(NoticeEntry::Ports { group, node, replies })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in crate::wire::peer) fn notice() -> impl Strategy<Value = NoticeEntry> {
        let reply = prop::sample::select(vec![Reply::Nothing, Reply::Refused, Reply::Accepted]);
        let replies = prop::array::uniform8((any::<u16>(), reply));
        prop_oneof![
            (any::<(u64, u64)>(), "\\PC{0,200}").prop_map(|((subject, age_ms), detail)| {
                NoticeEntry::Fact { subject, age_ms, detail: Text::new(&detail) }
            }),
            (any::<(u64, u64)>(), replies)
                .prop_map(|((group, node), replies)| NoticeEntry::Ports { group, node, replies }),
        ]
    }
}
