//! Sends single HTTP requests, with or without TLS.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::system::reason::reason;

use super::dial::{dial_host, reset_on_close};
use super::tls;

/// A connection, plain or with TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A connection that is reset when dropped, so it needs no orderly shutdown.
struct ResetOnDrop(TcpStream);

impl AsyncRead for ResetOnDrop {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for ResetOnDrop {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A URL, split into the parts that a request needs.
#[derive(Clone, Debug)]
pub struct Url {
    uri: Uri,
    host: String,
    port: u16,
    path: String,
    secure: bool,
}

impl Url {
    /// # Errors
    /// The text is not a URL, or names no host.
    pub fn of(url: &str) -> Result<Self, String> {
        let uri: Uri = url.parse().map_err(|e| format!("not a URL: {e}"))?;
        let host = uri.host().ok_or("the URL names no host")?.trim_matches(['[', ']']).to_owned();
        let secure = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        // A request begins with a slash, also if the URL has none before its query.
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = format!("{}{query}", uri.path());
        Ok(Self { uri, host, port, path, secure })
    }

    pub(crate) fn uri(&self) -> &Uri {
        &self.uri
    }

    /// The name or address of the server.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The host and the port, also if the URL leaves that out.
    pub(crate) fn endpoint(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// The path and query of the URL.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The host and port as written in the URL.
    pub(crate) fn authority(&self) -> &str {
        self.uri.authority().map_or("", |a| a.as_str())
    }

    /// Whether it begins with `https`.
    pub(crate) fn is_secure(&self) -> bool {
        self.secure
    }

    /// Connects; may wait for a name lookup. A secure URL needs `tls`.
    pub(crate) async fn connect(
        &self,
        tls: Option<&tls::Client>,
    ) -> Result<Box<dyn Stream>, String> {
        let Self { host, port, .. } = self;
        let stream = dial_host(host, *port).await;
        let stream = stream.map_err(|e| refused(&self.endpoint(), &e))?;
        if !self.secure {
            reset_on_close(&stream);
            return Ok(Box::new(ResetOnDrop(stream)));
        }
        self.begin_tls(tls.ok_or("there are no settings for TLS")?, stream).await
    }

    pub(crate) async fn begin_tls(
        &self,
        tls: &tls::Client,
        stream: TcpStream,
    ) -> Result<Box<dyn Stream>, String> {
        let stream = tls.begin(&self.host, stream).await;
        Ok(Box::new(stream.map_err(|why| format!("TLS with {}: {why}", self.authority()))?))
    }
}

/// The message for a failed connection.
pub(crate) fn refused(address: &str, error: &io::Error) -> String {
    format!("cannot connect to {address}: {}", reason(error))
}

/// Sends a request and passes the answer to `read` while its body is still being received.
pub(crate) async fn ask<T, F: Future<Output = T>>(
    stream: Box<dyn Stream>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> Result<T, String> {
    let client = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = client.map_err(|e| e.to_string())?;
    // This transfers the data. If the connection breaks, the request fails by itself.
    let transfer = async {
        let _ = connection.await;
        std::future::pending::<std::convert::Infallible>().await
    };
    let exchange = async {
        let answer = sender.send_request(request).await;
        let answer = answer.map_err(|e| tls::explain(&e).unwrap_or_else(|| e.to_string()))?;
        Ok(read(answer).await)
    };
    tokio::select! {
        answer = exchange => answer,
        never = transfer => match never {},
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(url: &str) -> bool {
        let url = url.replace('\\', "\\\\").replace('"', "\\\"");
        let text = include_str!("../../../../conf/minimal.toml");
        vipd_formats::config::parse(&format!("{text}\n[[check]]\nhttp = \"{url}\"\n")).is_ok()
    }

    #[test]
    fn a_url_that_the_file_accepts_can_be_requested() {
        for c in '!'..='~' {
            let places = ["a_b:81", "[::1]_:81", "[::1%a_]:81", "a:81/_", "a:81/?_", "a:81?_"];
            for place in places {
                let text = format!("http://{}", place.replace('_', &c.to_string()));
                let request = |url: Url| Request::get(url.path()).body(()).is_ok();
                let is_usable = Url::of(&text).is_ok_and(request);
                assert!(is_usable || !is_accepted(&text), "{text}");
                // No path that works is refused.
                assert!(
                    !place.ends_with('_') || c == '#' || is_usable == is_accepted(&text),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_port_is_used_as_written_or_refused() {
        for (host, port) in
            [("a", 80), ("a:", 80), ("a:65535", 65535), ("[::1]", 80), ("[::1]:1", 1)]
        {
            let url = format!("http://{host}/");
            assert!(is_accepted(&url), "{url}");
            assert_eq!(Url::of(&url).unwrap().port, port);
        }
        for host in ["a:80800", "a:0", "a:8o", "a:-1", "a:1:2", "[::1]:65536", "fd00::1", "[::1"] {
            assert!(!is_accepted(&format!("http://{host}/")), "{host}");
        }
    }
}
