//! Checks that a web server answers as it should. Each probe opens its own connection, like a new
//! client.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{CONNECTION, HOST, LOCATION, USER_AGENT};
use hyper::http::uri::Scheme;
use hyper::{Method, Request, Response, StatusCode, Uri};
use vipd_data::progress::{Clues, Sign};
use vipd_formats::config;

use crate::client::http::{Url, ask};
use crate::client::tls;

use super::{Kind, Limit, ProbeResult, TlsFiles};

/// How much of a body is searched, in bytes.
const SEARCHED: usize = 64 << 10;

pub(super) struct Http {
    what: config::Http,
    /// Whether the URLs are members of a Patroni cluster.
    is_patroni: bool,
    urls: Vec<Result<Url, String>>,
    tls: TlsFiles,
    /// The last probe got a redirect to the same path under https, which the file does not name.
    is_redirected: AtomicBool,
}

impl Http {
    pub(super) fn new(what: config::Http) -> Self {
        let urls = what.urls.iter().map(|url| Url::of(url)).collect();
        Self { what, is_patroni: false, urls, tls: TlsFiles::IDLE, is_redirected: false.into() }
    }

    pub(super) fn patroni(what: config::Http) -> Self {
        Self { is_patroni: true, ..Self::new(what) }
    }

    async fn ask_one(
        &self,
        url: &Result<Url, String>,
        tls: Option<&tls::Client>,
    ) -> Result<String, String> {
        let url = url.as_ref().map_err(Clone::clone)?;
        // For OPTIONS, Patroni sends only a status; `/liveness` supports only GET, whose answer is
        // just as short.
        let options = self.is_patroni
            && !url.path().split('?').next().is_some_and(|path| path.ends_with("/liveness"));
        let request = request(if options { Method::OPTIONS } else { Method::GET }, url)?;
        let wanted = self.what.body.as_deref();
        let whole = self.is_patroni;
        let read_answer = async |answer: Response<Incoming>| {
            let leads_to_https = leads_to_https(&answer, url);
            (leads_to_https, read(answer, wanted, whole).await)
        };
        let (leads_to_https, (status, found)) =
            ask(url.connect(tls).await?, request, read_answer).await?;

        let is_redirected =
            leads_to_https && !self.is_patroni && !self.what.status.contains(&status.as_u16());
        self.is_redirected.store(is_redirected, Ordering::Relaxed);

        let good = match self.what.status.as_slice() {
            [] => (200..400).contains(&status.as_u16()),
            good => good.contains(&status.as_u16()),
        };
        let redirect = if is_redirected { ", a redirect to the same path under https" } else { "" };
        let answered = format!("{} answered {status}{redirect}", url.authority());
        match (good, found, wanted) {
            (false, ..) => Err(answered),
            (true, false, Some(_)) => {
                Err(format!("{answered}, without the `body` in its first 64 KiB"))
            }
            (true, ..) => Ok(answered),
        }
    }
}

impl Kind for Http {
    /// Asks all servers at the same time; the first good answer decides.
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        *self.is_redirected.get_mut() = false;
        let tls = if self.urls.iter().flatten().any(Url::is_secure) {
            Some(self.tls.read(self.what.tls.clone(), limit).await?)
        } else {
            None
        };
        let mut bad: Vec<Option<String>> = vec![None; self.urls.len()];
        let first = async {
            let each = self.urls.iter().enumerate();
            let mut requests: FuturesUnordered<_> =
                each.map(async |(i, url)| (i, self.ask_one(url, tls.as_ref()).await)).collect();
            while let Some((i, answer)) = requests.next().await {
                match (answer, bad.get_mut(i)) {
                    (Ok(good), _) => return Some(good),
                    (Err(why), Some(slot)) => *slot = Some(why),
                    (Err(_), None) => {}
                }
            }
            None
        };
        let late = match limit.run(first, "no answer").await {
            Ok(Some(good)) => return Ok(good),
            Ok(None) => String::new(),
            Err(late) => late,
        };
        let hosts = self.urls.iter().map(|p| p.as_ref().map_or("", Url::authority));
        let each = hosts.zip(bad).map(|(host, why)| match why {
            Some(why) if why.contains(host) => why,
            why => format!("{host}: {}", why.as_deref().unwrap_or(&late)),
        });
        Err(each.collect::<Vec<_>>().join("; ").into())
    }

    fn clues(&self) -> Clues {
        let sign = self.is_redirected.load(Ordering::Relaxed).then_some(Sign::Redirected);
        Clues { sign, ..Clues::default() }
    }
}

/// Whether an answer only sends the client to the same path under https. The proxy gives that by itself,
/// whatever has become of the application.
fn leads_to_https<B>(answer: &Response<B>, url: &Url) -> bool {
    let location = answer.headers().get(LOCATION);
    let Some(target) = location.and_then(|value| Uri::try_from(value.as_bytes()).ok()) else {
        return false;
    };

    let is_same_path = url.path().split('?').next() == Some(target.path());
    answer.status().is_redirection() && target.scheme() == Some(&Scheme::HTTPS) && is_same_path
}

pub(super) fn request(method: Method, url: &Url) -> Result<Request<Full<Bytes>>, String> {
    Request::builder()
        .method(method)
        .uri(url.path())
        .header(HOST, url.authority())
        .header(USER_AGENT, concat!("vipd/", env!("CARGO_PKG_VERSION")))
        .header(CONNECTION, "close")
        .body(Full::new(Bytes::new()))
        .map_err(|e| e.to_string())
}

/// Returns the status, and whether `wanted` is in the body.
///
/// Reads short answers to the end, and others if `whole` is set: a server logs an error if the
/// connection is closed while it still writes.
async fn read(answer: Response<Incoming>, wanted: Option<&str>, whole: bool) -> (StatusCode, bool) {
    let status = answer.status();
    let is_short = answer.body().size_hint().upper().is_some_and(|n| n <= SEARCHED as u64);
    if wanted.is_none() && !is_short && !whole {
        return (status, true);
    }
    let body = read_body(answer).await;
    (status, wanted.is_none_or(|wanted| String::from_utf8_lossy(&body).contains(wanted)))
}

/// The beginning of the body.
pub(super) async fn read_body(mut answer: Response<Incoming>) -> Vec<u8> {
    let mut body = Vec::new();
    while body.len() < SEARCHED && !answer.body().is_end_stream() {
        let Some(Ok(frame)) = answer.frame().await else { break };
        body.extend(frame.data_ref().into_iter().flatten().take(SEARCHED - body.len()));
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_redirect_to_the_same_path_under_https_tests_nothing() {
        for (asked, status, location, expected) in [
            ("http://127.0.0.1/health", 301, "https://www.example.com/health", true),
            ("http://127.0.0.1/health?a=1", 308, "https://127.0.0.1:8443/health", true),
            ("http://127.0.0.1", 302, "https://127.0.0.1", true),
            ("http://127.0.0.1/", 302, "https://127.0.0.1/login", false),
            ("http://127.0.0.1/app", 301, "http://127.0.0.1/app/", false),
            ("http://127.0.0.1/a", 302, "/a", false),
            ("http://127.0.0.1/a", 201, "https://127.0.0.1/a", false),
        ] {
            let answer =
                Response::builder().status(status).header(LOCATION, location).body(()).unwrap();
            assert_eq!(
                leads_to_https(&answer, &Url::of(asked).unwrap()),
                expected,
                "{asked} {location}"
            );
        }
    }
}
