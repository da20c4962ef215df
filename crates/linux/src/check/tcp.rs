//! Checks that a server accepts TCP connections. The server's kernel does that; the program does
//! not notice.

use std::io::ErrorKind;
use std::net::SocketAddr;

use tokio::net::TcpStream;

use crate::client::dial::{dial, reset_on_close};
use crate::client::http::refused;

use super::{Kind, Limit, ProbeError, ProbeResult};

pub(super) struct Tcp(pub(super) SocketAddr);

impl Kind for Tcp {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let stream = connect(self.0, limit).await?;
        reset_on_close(&stream);
        Ok(format!("{} accepts connections", self.0))
    }
}

/// Why there is no connection.
pub(super) struct NotConnected {
    pub(super) why: String,
    /// Whether nothing listens there.
    pub(super) is_refused: bool,
}

impl From<NotConnected> for ProbeError {
    fn from(failure: NotConnected) -> Self {
        Self::Failed(failure.why)
    }
}

pub(super) async fn connect(
    address: SocketAddr,
    limit: &mut Limit,
) -> Result<TcpStream, NotConnected> {
    match limit.run(dial(address), "no connection").await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(NotConnected {
            why: refused(&address.to_string(), &error),
            is_refused: error.kind() == ErrorKind::ConnectionRefused,
        }),
        Err(late) => Err(NotConnected { why: format!("{address}: {late}"), is_refused: false }),
    }
}
