//! VRRP on the wire, alone and beside keepalived and FRR.

mod frr;
mod hostile;
mod import;
mod import_generated;
mod keepalived;
mod pairs;
mod partition;
mod stories;
mod unicast;
mod wire;
