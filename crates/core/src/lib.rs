//! Decides which host holds the addresses. This is one state machine without side effects: it
//! reads no clock, opens no socket and writes no log, so tests run exactly the code that ships.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.
//!
//! # One step
//!
//! [`Node::step`] takes the time and an [`Event`](node::event::Event), and appends [`Action`](node::event::Action)s.
//! [`Node::deadline`] says when to send a tick if nothing else happens. [`Node::status`] describes
//! the state. Each step has three parts:
//!
//! 1. The groups whose lease has ended are given up.
//! 2. One component handles the event.
//! 3. `Node::finish_step` lets the components follow up, always in the same order.
//!
//! If one effect must follow another, the core orders it only after [`Event::Done`](node::event::Event::Done) for the
//! first. For example, it announces an address after the kernel has added it.
//!
//! # Who owns which state
//!
//! `ARCHITECTURE.md` lists the folders, and follows a failover through them.
//!
//! Only [`Node`] has all components. Most methods take the `Host`, which has the configuration in force,
//! the groups, the lease and the interfaces: with `&Host` they read, and with `&mut Host` they give
//! orders to groups or the lease.
//!
//! A `Group` is itself a bundle of parts, such as its `health`, its `pair` and its `addresses`, and
//! these fields are visible in the whole crate. Any component may read them, and may pass news to a
//! part. But only the methods of `Group` in `node::group` may change its role or its configuration,
//! because that has consequences for the other parts. The compiler does not enforce this rule.
//!
//! A witness is a [`Node`] without groups: only its lease runs. [`commands::requests`], [`commands::rollout`],
//! [`connections`], [`monitoring::hook`], [`monitoring::alerts`] and [`lease::audit`]
//! are pure, too, but the daemon runs them beside the node.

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
mod pair;
mod proxy;
mod vrrp;

pub use node::Node;
