//! Decides which host holds the addresses. This is one state machine without side effects: it
//! reads no clock, opens no socket and writes no log, so tests run exactly the code that ships.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.
//!
//! # One step
//!
//! [`Node::step`] takes the time and an [`Event`](vipd_data::event::Event), and appends [`Action`](vipd_data::event::Action)s.
//! [`Node::deadline`] says when to send a tick if nothing else happens. [`Node::status`] describes
//! the state. Each step has three parts:
//!
//! 1. The groups whose lease has ended are given up.
//! 2. One component handles the event.
//! 3. `Node::finish_step` lets the components follow up, in the phases of `node/follow_up.rs`.
//!
//! If one effect must follow another, the core orders it only after [`Event::Done`](vipd_data::event::Event::Done) for the
//! first. For example, it announces an address after the kernel has added it.
//!
//! # The layers
//!
//! ```text
//! vipd_data < parts < group < host < controllers < report < node
//! ```
//!
//! Each uses only those before it. `ARCHITECTURE.md` lists their subjects, and follows a failover through them.
//!
//! Only [`Node`] has all components. Most methods take the `Host`, which has the configuration in force,
//! the groups, the lease and the interfaces: with `&Host` they read, and with `&mut Host` they give
//! orders to groups or the lease.
//!
//! A `Group` is itself a bundle of parts, such as its `health`, its `pair` and its `addresses`, and
//! these fields are visible in the whole crate. Any component may read them, and may pass news to a
//! part. But only the methods of `Group` in `group` may change its role or its configuration,
//! because that has consequences for the other parts. The compiler does not enforce this rule.
//!
//! A witness is a [`Node`] without groups: only its lease runs. What needs nothing but the status, such as the
//! alerts, is in the crate `vipd_operations`. The daemon runs that, and [`parts::connections`], beside the node.

#![forbid(unsafe_code)]

#[cfg(test)]
mod fixtures;

pub mod controllers;
mod group;
pub mod host;
pub mod node;
pub mod parts;
pub mod report;

pub use node::Node;
