//! Connects to a webhook: through the web proxy that the environment names, and to
//! whichever address of its name answers. Health checks never come this way.

use std::error::Error;
use std::io;
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::net::TcpStream;
use tower_service::Service as _;

use crate::system::reason::reason;

use super::http::{Stream, Url};
use super::tls;

/// The addresses of one family share this time. The other family is tried after 300 ms.
const CONNECT_TIME: Duration = Duration::from_secs(10);

/// An open connection, and what a request on it needs.
pub(crate) struct Connection {
    pub(crate) stream: Box<dyn Stream>,
    /// The path, or the whole URL for a web proxy.
    pub(crate) target: String,
    pub(crate) proxy_login: Option<HeaderValue>,
}

/// Connects within `limit`. A secure URL needs `tls`.
pub(crate) async fn connect(
    url: &Url,
    tls: Option<&tls::Client>,
    limit: Duration,
) -> Result<Connection, String> {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_connect_timeout(Some(limit.min(CONNECT_TIME)));

    // A web proxy would take the loopback address for its own.
    let proxy = if url.is_loopback() { None } else { Matcher::from_env().intercept(url.uri()) };
    let stream = if let Some(proxy) = &proxy {
        through(proxy, connector, url).await?
    } else {
        let connected = connector.call(url.uri().clone()).await;
        connected
            .map_err(|e| {
                let hint = unreadable_proxy(url).unwrap_or_default();
                format!("cannot connect to {}: {}{hint}", url.endpoint(), cause(&e))
            })?
            .into_inner()
    };

    if let Some(tls) = tls {
        let stream = url.begin_tls(tls, stream).await?;
        return Ok(Connection { stream, target: url.path().to_owned(), proxy_login: None });
    }
    let prefix =
        if proxy.is_some() { format!("http://{}", url.authority()) } else { String::new() };
    Ok(Connection {
        stream: Box::new(stream),
        target: prefix + url.path(),
        proxy_login: proxy.and_then(|proxy| proxy.basic_auth().cloned()),
    })
}

/// The end of a message if a variable names no usable proxy. Its value may have a password.
fn unreadable_proxy(url: &Url) -> Option<String> {
    let is_unreadable = |name: &String| {
        let value = std::env::var(name).unwrap_or_default();
        !value.is_empty() && Matcher::builder().all(value).build().intercept(url.uri()).is_none()
    };
    let own = if url.is_secure() { "https_proxy" } else { "http_proxy" };
    let mut names =
        [own, "all_proxy"].into_iter().flat_map(|name| [name.to_owned(), name.to_uppercase()]);
    let name = names.find(is_unreadable)?;
    Some(format!(" ({name} is ignored, because it is no URL: write special characters as %XX)"))
}

/// Connects to a web proxy, and for a secure URL through it.
async fn through(
    proxy: &Intercept,
    mut connector: HttpConnector,
    url: &Url,
) -> Result<TcpStream, String> {
    // This has no password.
    let at: Uri = proxy.uri().clone();
    let failed =
        |why: String| format!("cannot reach {} through the web proxy {at}: {why}", url.endpoint());
    if at.scheme_str() != Some("http") {
        return Err(failed("vipd can only use one that begins with http://".to_owned()));
    }

    if !url.is_secure() {
        let connected = connector.call(at.clone()).await;
        return Ok(connected.map_err(|e| failed(cause(&e)))?.into_inner());
    }
    let mut tunnel = Tunnel::new(at.clone(), connector);
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Ok(tunnel.call(url.uri().clone()).await.map_err(|e| failed(cause(&e)))?.into_inner())
}

/// The innermost error, in words.
fn cause(mut error: &(dyn Error + 'static)) -> String {
    while let Some(inner) = error.source() {
        error = inner;
    }
    error.downcast_ref::<io::Error>().map_or_else(|| error.to_string(), reason)
}
