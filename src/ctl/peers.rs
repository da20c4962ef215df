//! Finds out whether vipd runs on another host, without the cluster's key.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use vipd_formats::config::{Config, Node, same_host};

/// How long a host may take to accept a connection.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// What becomes of a connection to a TCP port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Open,
    /// Nothing listens there.
    Closed,
    /// The host is off, or a firewall is in the way.
    Unreachable,
}

impl Port {
    pub(super) async fn at(address: SocketAddr) -> Self {
        match tokio::time::timeout(CONNECT_LIMIT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => Self::Open,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Self::Closed,
            Ok(Err(_)) | Err(_) => Self::Unreachable,
        }
    }
}

/// The names of the other nodes, each with the state of vipd's port there.
pub(super) struct Peers(Vec<(String, Port)>);

impl Peers {
    pub(super) async fn ask(config: &Config, me: &str) -> Self {
        let ask = async |node: &Node| {
            (node.name.clone(), Port::at(SocketAddr::new(node.address, config.port)).await)
        };
        Self(join_all(config.nodes.iter().filter(|node| !same_host(&node.name, me)).map(ask)).await)
    }

    pub(super) fn with(&self, wanted: Port) -> Vec<&str> {
        self.0.iter().filter(|(_, port)| *port == wanted).map(|(name, _)| name.as_str()).collect()
    }
}
