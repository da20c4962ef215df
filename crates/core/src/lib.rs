//! Decides which host holds the addresses. This is one state machine without side effects: it
//! reads no clock, opens no socket and writes no log, so tests run exactly the code that ships.
//!
//! # One step
//!
//! [`Node::step`] takes the time and an [`Event`](model::event::Event), and appends [`Action`](model::event::Action)s.
//! [`Node::deadline`] says when to send a tick if nothing else happens. [`Node::status`] describes
//! the state. Each step has three parts:
//!
//! 1. The groups whose lease has ended are given up.
//! 2. One component handles the event.
//! 3. `Node::finish_step` lets the components follow up, always in the same order.
//!
//! If one effect must follow another, the core orders it only after [`Event::Done`](model::event::Event::Done) for the
//! first. For example, it announces an address after the kernel has added it.
//!
//! # Example: a check fails on the holder
//!
//! 1. The daemon runs the check. [`health::runs::CheckRuns`] turns its runs into a verdict, which arrives as
//!    [`Event::CheckResult`](model::event::Event::CheckResult).
//! 2. The group lowers the [`Rank`](health::rank::Rank) of this host. The other hosts learn that from its reports,
//!    or without a lease from the priority in its adverts.
//! 3. They run their own checks again, because the cause may affect them, too.
//! 4. [`health::takeover`] decides whether one of them is better by enough, and for long enough. That
//!    host asks for the group, and the holder decides in `health::handover`.
//! 5. The holder closes its gate, and then gives back its votes. The better host asks the voters
//!    ([`lease`]), opens its gate, adds the addresses and announces them.
//! 6. Each host states what happened as a value, and [`model::message`] turns that into words.
//!
//! # Who owns which state
//!
//! `ARCHITECTURE.md` lists the layers. The fields of each component are private, and only [`Node`] has
//! all components. Most methods take the `Host`, which has the configuration in force, the groups, the
//! lease and the interfaces: with `&Host` they read, and with `&mut Host` they give orders to groups or
//! the lease.
//!
//! A witness is a [`Node`] without groups: only its lease runs. [`requests`], [`rollout`],
//! [`connections`], [`hook`], [`monitor`] and [`audit`] are pure, too, but the daemon runs them beside the node.

#![forbid(unsafe_code)]

#[cfg(test)]
mod fixtures;

pub mod addresses;
pub mod commands;
pub mod connections;
mod drain;
pub mod fencing;
pub mod health;
pub mod lease;
pub mod monitoring;
pub mod node;
mod old_paths;
mod pair;
mod proxy;
mod vrrp;

pub use node::Node;
#[doc(hidden)]
pub use old_paths::*;
