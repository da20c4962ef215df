//! Values that several unit tests need.

use vipd_formats::config::{Config, parse};
use vipd_formats::types::Instant;

pub(crate) fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

/// A configuration with these nodes.
pub(crate) fn with_nodes(names: &[&str]) -> Config {
    let node = |(n, name)| format!("[[node]]\nname = \"{name}\"\naddress = \"192.0.2.{n}\"\n");
    let nodes: String = (1..).zip(names).map(node).collect();
    let group =
        "[[group]]\nname = \"lb\"\nvrid = 1\nsafety = \"vrrp\"\naddresses = [\"192.0.2.9/24\"]";
    parse(&format!("cluster = {{ name = \"c\" }}\n{nodes}{group}")).unwrap().0
}
