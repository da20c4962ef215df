//! Decides which host holds the addresses. This is one state machine without side effects: it
//! reads no clock, opens no socket and writes no log, so tests run exactly the code that ships.
//!
//! # One step
//!
//! [`Node::step`] takes the time and an [`event::Event`], and appends [`event::Action`]s.
//! [`Node::deadline`] says when to send a tick if nothing else happens. [`Node::status`] describes
//! the state. Each step has three parts:
//!
//! 1. The groups whose lease has ended are given up.
//! 2. One component handles the event.
//! 3. `Node::finish_step` lets the components follow up, always in the same order.
//!
//! If one effect must follow another, the core orders it only after [`event::Event::Done`] for the
//! first. For example, it announces an address after the kernel has added it.
//!
//! # Example: a check fails on the holder
//!
//! 1. The daemon runs the check. [`check::Debounce`] turns its runs into a verdict, which arrives as
//!    [`event::Event::CheckResult`].
//! 2. The group lowers the [`rank::Rank`] of this host. The other hosts learn that from its reports,
//!    or without a lease from the priority in its adverts.
//! 3. They run their own checks again, because the cause may affect them, too.
//! 4. [`takeover`] decides whether one of them is better by enough, and for long enough.
//! 5. The holder closes its gate, and then gives back its votes. The better host asks the voters
//!    ([`lease`]), opens its gate, adds the addresses and announces them.
//! 6. Each host states what happened as a value, and [`message`] turns that into words.
//!
//! # Who owns which state
//!
//! The fields of each component are private, and only [`Node`] has all components. Most methods take
//! the `Host`: with `&Host` they read, and with `&mut Host` they give orders to groups or the lease.
//!
//! | module | owns |
//! |---|---|
//! | `host` | the configuration in force, the groups, the lease, the interfaces and the peers |
//! | `group` | one group: its role, elections (RFC 9568), addresses, checks and proxy |
//! | [`lease`] | votes, terms, and who votes |
//! | `group_leases` | when the lease must next act for each group |
//! | [`safety_change`] | a file that waits until the other nodes give up a lease, too |
//! | `gate_state` | whether the kernel's gate works |
//! | [`interfaces`] | which interface each address and each route uses |
//! | `kernel` | which group each address belongs to, and the requests to the kernel |
//! | [`routing`] | the routes and rules that belong to the addresses |
//! | `receive` | the counters of packets that no group accepts |
//! | `affinity` | which groups belong on the same host, or on different hosts |
//! | `fencing` | which nodes are fenced; [`fence`] has the steps for one node |
//! | `self_fence` | the watchdog, and whether this host must be reset |
//! | `operator` | standby, maintenance and bans; [`decisions`] merges those of all nodes |
//! | `peer_health` | what nodes tell each other about their proxies and checks |
//! | `client_probe` | what the backups find when they ask for an address as a client does |
//! | [`refused`] | the voters whose key, file or version differs |
//! | `holders` | which node has held each group since when, and why it moved there |
//! | `stale_sessions` | replaced holders that may have left sessions on the databases |
//! | `lifecycle`, `loan` | a stop or a restart, and the vote that a stopping host lends |
//!
//! A witness is a [`Node`] without groups: only its lease runs. [`connections`], [`hook`] and
//! [`audit`] are pure, too, but the daemon runs them beside the node.

pub mod audit;
mod cluster;
pub mod config;
pub mod health;
pub mod model;
pub mod network;
pub mod report;
pub mod requests;
pub mod rollout;
pub mod types;
pub mod votes;
pub mod voting;
pub mod wire;

pub mod connections;
pub mod fencing;
mod group;
pub mod hook;
pub mod host;
pub mod lease;
mod links;
mod node;

pub use node::Node;
