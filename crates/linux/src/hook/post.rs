//! Calls a webhook: posts a JSON object or a text. Any status other than 2xx is a failure.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response};
use vipd_formats::config::{Body, TlsClient};
use zeroize::Zeroizing;

use crate::client::http::{self, Url};
use crate::client::tls;
use crate::client::web::{self, Connection};

use super::{MAX_OUTPUT, Outcome, Tail};

/// A request to a webhook.
#[derive(Debug)]
pub struct Post {
    /// The http or https URL.
    pub url: String,
    /// The token for `Authorization: Bearer`.
    pub token: Option<Zeroizing<String>>,
    /// The settings for `https`.
    pub tls: TlsClient,
    /// A JSON object, or else plain text.
    pub body: String,
}

/// Posts the object, with the time limit `limit`.
pub async fn post(post: Post, limit: Duration) -> Outcome {
    match tokio::time::timeout(limit, exchange(post, limit)).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(why)) => Outcome::failed(why),
        Err(_) => Outcome::failed(format!("no answer within {limit:?}")),
    }
}

async fn exchange(what: Post, limit: Duration) -> Result<Outcome, String> {
    let url = Url::of(&what.url)?;
    let tls = if url.is_secure() { Some(tls::Client::read(what.tls.clone()).await?) } else { None };
    let Connection { stream, target, proxy_login } =
        web::connect(&url, tls.as_ref(), limit).await?;

    let mut request = request(&url, &target, what)?;
    if let Some(login) = proxy_login {
        request.headers_mut().insert(PROXY_AUTHORIZATION, login);
    }
    let outcome = http::ask(stream, request, read_answer).await?;
    Ok(Outcome { output: without_path(outcome.output, url.path()), ..outcome })
}

/// The path of a webhook is often its password, and an error page may repeat it.
fn without_path(answer: String, path: &str) -> String {
    const SHORTEST_SECRET: usize = 6;
    let parts = path.split(['/', '?', '&', '=']).filter(|part| part.len() >= SHORTEST_SECRET);
    parts.fold(answer, |text, part| text.replace(part, "..."))
}

fn request(url: &Url, target: &str, post: Post) -> Result<Request<Full<Bytes>>, String> {
    let is_json = Body::is_json(&post.body);
    let mut request = Request::post(target)
        .header(HOST, url.authority())
        .header(USER_AGENT, concat!("vipd/", env!("CARGO_PKG_VERSION")))
        .header(
            CONTENT_TYPE,
            if is_json { "application/json" } else { "text/plain; charset=utf-8" },
        );
    if let Some(token) = &post.token {
        let bearer = Zeroizing::new(format!("Bearer {}", token.as_str()));
        let mut value = hyper::header::HeaderValue::from_str(&bearer)
            .map_err(|_| "the token has bytes that a header cannot have".to_owned())?;
        value.set_sensitive(true);
        request = request.header(AUTHORIZATION, value);
    }
    request.body(Full::new(Bytes::from(post.body))).map_err(|e| e.to_string())
}

async fn read_answer(mut answer: Response<Incoming>) -> Outcome {
    let mut tail = Tail::default();
    let mut left = MAX_OUTPUT;
    while left > 0 && !answer.body().is_end_stream() {
        let Some(Ok(frame)) = answer.frame().await else { break };
        if let Some(bytes) = frame.data_ref() {
            let kept = &bytes[..bytes.len().min(left)];
            left -= kept.len();
            tail.push(kept);
        }
    }
    let status = answer.status();
    let result = if status.is_success() { Ok(()) } else { Err(format!("answered {status}")) };
    Outcome { result, output: tail.text(), called: true, exit_code: None }
}
