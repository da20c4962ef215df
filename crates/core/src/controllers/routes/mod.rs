//! The routes and policy rules that come and go with the addresses, as the kernel has them.
//!
//! [`Node`](crate::Node) lists all routes and rules it needs, each time the list changes. A
//! separate [`Reconciler`] makes the kernel match that list and sends a [`Report`](vipd_data::event::routing::Report). Neither depends
//! on how the kernel is asked.

mod node;
mod reconciler;
#[cfg(test)]
mod tests;

pub(crate) use node::Routing;
pub use reconciler::Reconciler;
