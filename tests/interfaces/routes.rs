//! The routes of the API and of the HTTP port, by their answers to requests.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use vipd::api::Unavailable;
use vipd::api::web::{Listen, serve};
use vipd_data::status::Role;

use super::json::Fields;
use super::record::{self, list};
use super::schemas::full_status;
use crate::fake::Daemon;
use crate::namespace::in_namespace;

/// Each route with the fewest and with all parameters, and the document that it answers with.
const API: &[(&str, &str)] = &[
    ("GET /v1/status", "api.status"),
    ("GET /v1/health", "api.health"),
    ("GET /v1/events", "api.events"),
    ("GET /v1/events?after=1&limit=5&wait=1&group=postgres", "api.events"),
    ("POST /v1/reload", "api.reload"),
    ("POST /v1/reload?force=true", "api.reload"),
    ("POST /v1/files", "api.files"),
    ("GET /v1/history", "api.earlier-files"),
    ("POST /v1/apply", "api.apply"),
    ("POST /v1/apply?dry-run=true&overwrite=true&base=7&by=me", "api.apply"),
    ("POST /v1/invite?name=hap4&address=192.0.2.4", "api.invite"),
    ("POST /v1/invite?name=hap4&address=fd00::4&replaces=hap3&keys=a%3D1&by=me", "api.invite"),
    ("POST /v1/move?group=postgres&node=hap2", "api.move"),
    ("POST /v1/move?group=postgres&node=hap2&graceful=60", "api.move"),
    ("POST /v1/decisions?topic=standby&on=true&graceful=60", "api.decision"),
    ("POST /v1/shutdown", "api.shutdown"),
    ("POST /v1/drill?group=postgres", "api.drill"),
    ("POST /v1/decisions?topic=standby&on=true", "api.decision"),
    ("POST /v1/decisions?topic=maintenance&on=false", "api.decision"),
    ("POST /v1/decisions?topic=cleanup&on=false", "api.decision"),
    (
        "POST /v1/decisions?topic=ban&on=true&node=a&group=b&for-ms=7&why=c&by=me&force=true",
        "api.decision",
    ),
    ("POST /v1/fence?node=hap2&order=off", "api.fence"),
    ("POST /v1/fence?node=hap3&order=confirm", "api.fence"),
    ("GET /v1/fence/history", "api.history"),
    ("POST /v1/hook?name=good&state=active", "api.hook"),
    ("POST /v1/hook?name=good&state=fault&group=postgres", "api.hook"),
    ("GET /v1/connections?group=postgres", "api.connections"),
    ("GET /v1/connections?group=postgres&before=7", "api.connections"),
    ("GET /v1/unknown", "api.error"),
    ("GET /v1/reload", "api.error"),
    ("POST /v1/move?group=postgres", "api.error"),
    ("POST /v1/move?group=postgres&node=unknown", "api.error"),
];

/// This host serves the group `here`, and not the group `elsewhere`.
const WEB: &[&str] = &[
    "GET /",
    "GET /metrics",
    "GET /status.json",
    "GET /health/here",
    "OPTIONS /health/here",
    "GET /health/elsewhere",
    "GET /health/unknown",
];

#[test]
#[ignore = "needs root"]
fn released_routes_answer_as_they_did() {
    in_namespace(|| async {
        let (daemon, fields) = (Daemon::start("routes"), Fields::new());
        *daemon.fake.status.lock().unwrap() = Ok(full_status());
        daemon.note("postgres", "active", "nobody else was heard");
        let mut entries = Vec::new();
        for (request, document) in API {
            let answer = ask_api(&daemon, request).await;
            entries.push(format!("route {request} is {}", answer.summary(&fields, document)));
        }
        entries.extend(web(&daemon, &fields).await);
        *daemon.fake.status.lock().unwrap() = Err(Unavailable::Stopping);
        let answer = ask_api(&daemon, "GET /v1/health").await.summary(&fields, "api.error");
        entries.push(format!("route GET /v1/health (while vipd stops) is {answer}"));
        record::hold(&["route"], entries);
    });
}

/// Otherwise a new route or parameter would not get into the next record.
#[tokio::test]
async fn every_documented_route_is_requested_with_all_its_parameters() {
    let daemon = Daemon::start("parameters");
    let spans = include_str!("../../docs/reference/api.md").split('`');
    let routes = spans.filter(|span| span.starts_with("GET /v1") || span.starts_with("POST /v1"));
    for route in routes.filter_map(|span| span.split('?').next()) {
        let requests = API.iter().filter(|(request, _)| request.split('?').next() == Some(route));
        let requests = list(requests.map(|(request, _)| *request));
        assert!(requests.contains(route), "add {route} to API");
        // The error lists the parameters that the route knows.
        let answer = ask_api(&daemon, &format!("{route}?unknown=1")).await;
        let known = answer.body.split_once("expected").map_or("", |(_, known)| known);
        for name in known.split('`').skip(1).step_by(2) {
            assert!(requests.contains(&format!("{name}=")), "add {route}?{name}= to API");
        }
    }
}

async fn web(daemon: &Daemon, fields: &Fields) -> Vec<String> {
    let mut status = full_status();
    let mut other = status.groups[0].clone();
    (other.name, other.role) = ("elsewhere".into(), Role::Backup);
    let own = &mut status.groups[0];
    (own.name, own.role, own.lease) = ("here".into(), Role::Active, None);
    status.groups.push(other);
    *daemon.fake.status.lock().unwrap() = Ok(status);
    let file = vipd_sim::rig::file("[http]\nport = 8113\naddress = \"127.0.0.1\"");
    let (_keep, listen) = tokio::sync::watch::channel(Listen::new(&vipd_sim::parse(&file), "hap1"));
    tokio::spawn(serve(Arc::clone(&daemon.fake), Arc::default(), Arc::default(), listen));
    let connect = async || loop {
        match TcpStream::connect("127.0.0.1:8113").await {
            Ok(stream) => break stream,
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    let mut entries = Vec::new();
    for request in WEB {
        let stream = tokio::time::timeout(Duration::from_mins(1), connect()).await.unwrap();
        let answer = ask(stream, request).await;
        entries.push(format!("route {request} is {}", answer.summary(fields, "web.status")));
    }
    entries
}

pub(super) struct Answer {
    code: String,
    media_type: String,
    pub(super) body: String,
}

impl Answer {
    /// The status code and what the body is. JSON must be the given document.
    fn summary(&self, fields: &Fields, document: &str) -> String {
        if self.media_type != "application/json" {
            return format!("{} {}", self.code, self.media_type);
        }
        let value: Value = serde_json::from_str(&self.body).unwrap();
        if let Some(error) = value["error"].as_str() {
            fields.assert_fits("api.error", &value);
            return format!("{} api.error {error}", self.code);
        }
        fields.assert_fits(document, &value);
        format!("{} {document}", self.code)
    }
}

pub(super) async fn ask_api(daemon: &Daemon, request: &str) -> Answer {
    ask(UnixStream::connect(daemon.socket()).await.unwrap(), request).await
}

async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> Answer {
    stream.write_all(format!("{request} HTTP/1.0\r\nhost: vipd\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let media_type = head.lines().find_map(|line| line.strip_prefix("content-type: "));
    let media_type = media_type.and_then(|value| value.split(';').next()).unwrap_or("empty");
    Answer {
        code: head[9..12].to_owned(),
        media_type: media_type.to_owned(),
        body: body.to_owned(),
    }
}
