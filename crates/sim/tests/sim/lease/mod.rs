//! Groups with a lease: the shipped node, and the shipped lease of a witness, on hosts whose clocks
//! are as wrong as allowed, with simulated kernels and gates, on an unreliable network.
//!
//! A schedule is determined by its seed: the cluster, the faults and their times. `oracle` checks
//! the invariants against the real time and the state of the kernels. A failed test prints how to
//! repeat its schedule. `excuses` counts the outages that break no rule. These rules have a name, with
//! which the text of a violation begins:
//!
//! | rule | what it demands |
//! |---|---|
//! | `one-holder` | two hosts never serve an address at once |
//! | `gate-within-votes` | a gate opens only for as long as the votes of a majority last |
//! | `addresses-covered` | those votes cover every address behind the gate |
//! | `one-vote` | a voter never gives an address to two gates at once |
//! | `rounds-rise` | the rounds of requests never go back |
//! | `close-before-release` | a holder releases no vote that its gate still needs |
//! | `announce-while-open` | adverts and announcements match the state of the gate |
//! | `epochs-rise` | each new holder has a higher epoch |
//! | `recovery` | every group is held soon after the start or the repair |
//! | `failover-time` | a lost holder is replaced when its votes end |
//! | `no-needless-move` | nothing moves in a healthy network |
//! | `preemption` | with `preempt`, the best host holds the group |
//! | `service` | the right host serves whenever one is able to |
//! | `no-gap` | planned work does not interrupt the holder |
//! | `last-node-serves` | hosts that fail one by one leave the last one serving |
//! | `any-two` | any two of three hosts serve |
//! | `connections-kept` | no connection is ended unless another host has served |
//! | `first-chance` | the last holder goes on after everybody lost contact |
//! | `fence-with-reason` | a device is used only in a fence operation |
//! | `one-fencer` | two hosts do not fence the same one at once |
//! | `fence-limit` | a host is fenced no more often than the file allows |
//! | `fence-with-majority` | only a host that hears a majority fences |
//! | `startup-wait` | a host that has just started does not fence one that it never heard |
//! | `fence-only-silent` | a host that is heard is not fenced as lost |
//! | `serves-with-power` | vipd does not cut the power of a host that it has just allowed to serve |
//! | `power-returns` | a fenced host is switched on again |
//! | `proof-first` | a successor serves only after the holder is off |
//! | `one-survivor` | two nodes do not switch each other off |
//! | `holder-survives` | of two nodes that lose contact, the holder stays on |
//! | `spare-repaired` | no healthy host is fenced after the repair |
//! | `spare-healthy` | ordinary events fence nobody |
//! | `watchdog-first` | without a device, a successor waits for the watchdog |
//! | `cut-off-host-waits` | a host that does not reach its gateway fences nobody |
//! | `spare-powerless` | a host without power is not fenced |
//! | `status-helps` | while nobody serves, the status names the command that helps |

#![allow(clippy::wildcard_enum_match_arm, reason = "most events and actions concern few places")]
#![allow(clippy::struct_excessive_bools, reason = "a host has that many independent faults")]
#![allow(clippy::cast_precision_loss, reason = "the numbers are only printed")]

mod affinity;
mod any_two;
mod checks;
mod cloud;
mod excuses;
mod faults;
mod fences;
mod hiccups;
mod host;
mod losses;
mod oracle;
mod plan;
mod power;
mod router;
mod rules;
mod safety;
mod scenes;
mod served;
mod sessions;
mod shell;
mod short;
mod storm;
mod world;

pub(crate) use plan::Mutant;
pub(crate) use scenes::{SAFE_SCENES, Scene, play};
