//! Where a group is, what operators decide about it, and how vipd stops.

use std::net::IpAddr;
use std::time::Duration;

use crate::event::decisions::About;
use crate::message::duration::format_in_sentence;
use crate::status::Role;
use crate::status::faults::NotReady;
use crate::status::moves::Move;
use crate::status::reason::Reason;

use super::network::CANNOT_SERVE;
use super::{Name, OTHER_TAKES_OVER, Words, error, info, warn};

/// A change of a group.
pub enum Group<'a> {
    Entered {
        role: Role,
        why: &'a Reason,
        fault: Option<&'a NotReady>,
    },
    /// `ago` is set if this host learns of the move late.
    Moved {
        last: &'a Move,
        ago: Option<Duration>,
    },
    Reconfigured {
        changes: &'a [String],
    },
    /// An operator tests a hook with this change.
    HookTest,
}

impl From<Group<'_>> for Words {
    fn from(fact: Group<'_>) -> Self {
        match fact {
            Group::Entered { role, why, fault } => {
                let name = match role {
                    Role::Init | Role::VotesOnly => Name::Init,
                    Role::Backup => Name::Backup,
                    Role::Active => Name::Active,
                    Role::Releasing => Name::Releasing,
                };
                match fault.filter(|_| matches!(role, Role::Init | Role::Releasing)) {
                    Some(fault) => warn(name, why.to_string(), CANNOT_SERVE, fault.remedy()),
                    None => info(name, why.to_string()),
                }
            }
            Group::Moved { last, ago } => {
                let ago = ago.map(|ago| format!(" ({} ago)", format_in_sentence(ago)));
                info(Name::Moved, last.words() + &ago.unwrap_or_default())
            }
            Group::Reconfigured { changes } => info(Name::Reconfigured, changes.join("; ")),
            Group::HookTest => {
                info(Name::OperatorSays, "a test: an operator called this hook with vipctl")
            }
        }
    }
}

/// A decision of an operator. `by` has the name and the reason.
pub enum Operator<'a> {
    Decided { about: &'a About, on: bool, lasts: Option<Duration>, by: &'a str },
    Expired(&'a About),
    Drill { group: &'a str },
    LeavesUnserved { group: &'a str, about: &'a About, by: &'a str },
}

impl From<Operator<'_>> for Words {
    fn from(fact: Operator<'_>) -> Self {
        match fact {
            Operator::Decided { about, on, lasts, by } => {
                let lasts = lasts.map(|left| format!(" for {}", format_in_sentence(left)));
                let what = about.describe(on) + &lasts.unwrap_or_default();
                info(Name::OperatorSays, format!("{what}. Decided by {by}"))
                    .about(about.node.as_deref())
            }
            Operator::Expired(about) => info(
                Name::OperatorOver,
                format!("this decision has expired: {}", about.describe(true)),
            ),
            Operator::Drill { group } => warn(
                Name::OperatorSays,
                format!(
                    "drill: this host stops serving {group} without notice, as if it had lost \
                     power"
                ),
                "Clients must reconnect",
                "Check with `vipctl status` that another host took over",
            ),
            Operator::LeavesUnserved { group, about, by } => error(
                Name::HeldByNobody,
                format!("no node serves {group}: {}, decided by {by}", about.describe(true)),
                "Clients get no answer",
                format!("To end that, run `{}`", about.end_command()),
            ),
        }
    }
}

/// vipd is paused, restarts or stops.
pub enum Lifecycle<'a> {
    Stalled(Duration),
    Restart,
    RestartWithCommand,
    RestartDropsRoutes { router: IpAddr },
    RestartWithoutGate { why: &'a str },
    StopTimedOut,
}

impl From<Lifecycle<'_>> for Words {
    fn from(fact: Lifecycle<'_>) -> Self {
        match fact {
            Lifecycle::Stalled(late) => info(
                Name::Stalled,
                format!(
                    "vipd did not run for {} ms: the host was overloaded or paused. Another host may \
                     have taken over meanwhile. If this repeats, check the load of this host and of \
                     its hypervisor",
                    late.as_millis()
                ),
            ),
            Lifecycle::Restart => info(
                Name::Leaving,
                "vipd restarts, and leaves the addresses and the proxy in place, so that clients \
                 are still served",
            ),
            Lifecycle::RestartWithCommand => info(
                Name::Leaving,
                "vipd gives up its addresses for the restart, because its proxy is a `command`, \
                 which ends with vipd. Another host takes over if it can",
            ),
            Lifecycle::RestartDropsRoutes { router } => info(
                Name::Leaving,
                format!(
                    "vipd gives up its addresses for the restart, because the BGP router {router} \
                     has no graceful restart and would drop their routes. Another host takes over"
                ),
            ),
            Lifecycle::RestartWithoutGate { why } => warn(
                Name::Leaving,
                format!(
                    "vipd gives up its addresses for the restart, because its packet filter is \
                     missing: {why}"
                ),
                OTHER_TAKES_OVER,
                "Run `vipctl doctor` after the restart",
            ),
            Lifecycle::StopTimedOut => error(
                Name::StopTimedOut,
                "vipd stops although it could not give up all addresses and proxies in time",
                "An address may be on two hosts, so clients may reach the wrong one",
                "Run `vipd --cleanup`, and check `ip address`",
            ),
        }
    }
}
