//! What vipd shows and tells people.
//!
//! | part | job |
//! |---|---|
//! | [`status`], [`report`] | the data of `vipctl status`, and the code that collects it |
//! | [`message`] | the wording of every condition and event |
//! | [`verdict`] | OK, WARNING or DOWN for each group |
//! | `holders`, `hiccups`, `notices` | the history of moves, and what else the nodes tell each other for display |
//! | [`alerts`], [`hook`] | when people are told, and how programs are called |

pub mod alerts;
pub(crate) mod hiccups;
pub(crate) mod holders;
pub mod hook;
pub mod message;
pub(crate) mod notices;
pub mod report;
pub mod status;
pub mod verdict;
