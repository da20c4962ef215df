//! Puts the virtual addresses on this host, and leads the clients to them.
//!
//! | part | job |
//! |---|---|
//! | `links` | the interfaces as the kernel reports them, and the budget for ARP |
//! | `vips`, `gap` | the addresses of one group and their announcements; how long a move left them unanswered |
//! | `removal` | whether the kernel removes addresses in time |

pub(crate) mod gap;
pub(crate) mod links;
pub(crate) mod removal;
pub(crate) mod vips;
