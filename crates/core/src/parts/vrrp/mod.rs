//! VRRP as RFC 9568 describes it: elections, adverts, and the checks of received packets.

pub(crate) mod anomalies;
pub(crate) mod dispute;
pub(crate) mod election;
pub(crate) mod router;
