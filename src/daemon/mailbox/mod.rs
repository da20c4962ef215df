//! The bounded queues between the core thread and the service runtime.

pub(crate) mod client_events;
pub(crate) mod inbox;
pub(crate) mod loans;
pub(crate) mod messages;
pub(crate) mod outbox;
