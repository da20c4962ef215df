//! Puts the virtual addresses on this host, and leads the clients to them.
//!
//! | part | job |
//! |---|---|
//! | `links` | the interfaces as the kernel reports them, and the budget for ARP |
//! | `vips`, `gap` | the addresses of one group and their announcements; how long a move left them unanswered |
//! | [`interfaces`], `kernel` | which interface each address uses; the reports of the kernel, and the requests to it |
//! | [`routes`] | the routes and rules that come and go with the addresses |
//! | `bgp`, `cloud` | the ways to a holder where ARP does not help |

pub(crate) mod gap;
pub(crate) mod links;
pub(crate) mod removal;
pub(crate) mod vips;
