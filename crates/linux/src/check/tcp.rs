//! Checks that a server accepts TCP connections. The server's kernel does that; the program does
//! not notice.

use std::net::SocketAddr;

use tokio::net::TcpStream;

use crate::client::dial::{dial, reset_on_close};
use crate::client::http::refused;

use super::{Kind, Limit, ProbeResult};

pub(super) struct Tcp(pub(super) SocketAddr);

impl Kind for Tcp {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let stream = connect(self.0, limit).await?;
        reset_on_close(&stream);
        Ok(format!("{} accepts connections", self.0))
    }
}

pub(super) async fn connect(address: SocketAddr, limit: &mut Limit) -> Result<TcpStream, String> {
    let late = "no connection";
    let stream = limit.run(dial(address), late).await;
    let stream = stream.map_err(|late| format!("{address}: {late}"))?;
    stream.map_err(|e| refused(&address.to_string(), &e))
}
