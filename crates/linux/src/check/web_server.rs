//! Checks that a web server or an HTTP proxy answers, without reaching the application behind it.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use vipd_data::progress::{Clues, Sign};

use crate::client::dial::reset_on_close;

use super::{Kind, Limit, ProbeResult, tcp};

/// A request with an invalid length cannot be forwarded. The path explains it in the server's log.
const REQUEST: &[u8] = b"HEAD /vipd-check HTTP/1.1\r\nContent-Length: none\r\n\r\n";

pub(super) struct WebServer {
    pub(super) address: SocketAddr,
    /// The last request has timed out, or its connection was closed.
    pub(super) is_unanswered: bool,
}

impl Kind for WebServer {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let server = self.address;
        let stream = tcp::connect(server, limit).await.map_err(|failure| failure.why);
        self.is_unanswered = limit.over.is_elapsed();

        let mut stream = stream?;
        reset_on_close(&stream);
        let mut start = [0; 5];
        let exchange = async {
            stream.write_all(REQUEST).await?;
            stream.read_exact(&mut start).await
        };
        let answer = limit.run(exchange, &format!("{server}: no answer")).await;
        self.is_unanswered = !matches!(answer, Ok(Ok(_)));

        match answer? {
            Ok(_) if start == *b"HTTP/" => Ok(format!("{server} answers")),
            Ok(_) => Err(format!("{server}: the answer is not from a web server").into()),
            Err(_) => Err(format!("{server} closed the connection without an answer").into()),
        }
    }

    fn clues(&self) -> Clues {
        Clues { sign: self.is_unanswered.then_some(Sign::Full), ..Clues::default() }
    }
}
