//! A fake cloud on the router of a [`Routed`] lab: the metadata services and APIs of AWS and Hetzner,
//! and a web proxy. It moves real traffic, late and with errors if it is told to.

pub mod ec2;
pub mod hetzner;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::netns::run_in;
use crate::routed::{Routed, addresses};
use crate::support::worker::Worker;
use crate::{Error, Host, Random, Result, Stamp};

use ec2::Ec2;
use hetzner::{Hetzner, error};

/// Where agents look for the metadata. Here it is an address of the lab's router.
pub const ADDRESS: &str = "169.254.169.254";
/// The only valid token of the API.
pub const TOKEN: &str = "s3cret-of-the-cloud";
/// A name of the APIs that only the proxy knows. The proxy is at [`ADDRESS`], port 80.
pub const BEHIND_PROXY: &str = "http://api.invalid";
/// The user `vipd` with the password `s3cret`.
const PROXY_LOGIN: &str = "Proxy-Authorization: Basic dmlwZDpzM2NyZXQ=";
const SESSION: &str = "session-of-the-metadata";
const SECOND: Duration = Duration::from_secs(1);

/// What a test may see and change.
#[derive(Debug, Default)]
pub struct State {
    /// The Floating IPs.
    pub hetzner: Hetzner,
    /// The Elastic IPs.
    pub ec2: Ec2,
    /// Whether 30 % of the requests fail and 30 % are late, and only five a second are allowed.
    pub is_bad: bool,
    /// AWS's metadata of each node, by path, where it differs from that of [`Self::ec2`].
    pub metadata: [BTreeMap<String, String>; 3],
    recent: Vec<Stamp>,
}

/// The running cloud.
#[derive(Debug)]
pub struct Cloud {
    state: Arc<Mutex<State>>,
    _worker: Worker,
}

/// A Python with moto, which checks requests to AWS.
pub fn moto() -> Result<PathBuf> {
    super::python::environment("moto", &["moto[ec2]==5.2.7", "flask", "flask-cors"])
}

impl Cloud {
    /// Starts it.
    pub fn start(site: &Routed) -> Result<Self> {
        let (router, state) = (site.router.clone(), Arc::<Mutex<State>>::default());
        router.ip(&format!("addr add {ADDRESS}/32 dev lo"))?;
        let listener = run_in(router.namespace(), || {
            TcpListener::bind((ADDRESS, 80)).map_err(Error::io("listen"))
        })?;
        let shared = Arc::clone(&state);
        let worker = Worker::start("cloud", move |stop| {
            let (mut random, mut answers) = (Random::new(1), Vec::new());
            while let Some([is_asked]) = stop.wait([listener.as_fd()], Some(SECOND / 50)) {
                let request = is_asked.then(|| Request::read(listener.accept().ok()?.0)).flatten();
                let mut state = shared.lock().unwrap_or_else(PoisonError::into_inner);
                answers.extend(
                    request.map(|request| {
                        (state.answer(&request, &router, &mut random), request.stream)
                    }),
                );
                for ((_, code, body), mut stream) in
                    answers.extract_if(.., |((at, ..), _)| *at <= Stamp::now())
                {
                    // The agent may have been killed.
                    let _ = write!(stream, "HTTP/1.0 {code} -\r\n\r\n{body}");
                }
                state.hetzner.carry_out(&router);
            }
        })?;
        Ok(Self { state, _worker: worker })
    }

    /// The cloud stands still while the result exists.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Request {
    stream: TcpStream,
    node: usize,
    head: Vec<String>,
    body: String,
    is_proxied: bool,
}

impl Request {
    fn read(stream: TcpStream) -> Option<Self> {
        stream.set_read_timeout(Some(5 * SECOND)).ok()?;
        let from = stream.peer_addr().ok()?.ip();
        let mut reader = BufReader::new(&stream);
        let mut head: Vec<_> =
            (&mut reader).lines().map_while(|l| l.ok().filter(|l| !l.is_empty())).collect();
        let length =
            head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let body = std::io::read_to_string(reader.take(length.unwrap_or(0))).ok()?;
        let is_proxied = head.iter().any(|line| line == PROXY_LOGIN);
        if is_proxied {
            head[0] = head[0].replace(BEHIND_PROXY, "");
        }
        let node = (0..3).find(|n| addresses(*n, 2)[0] == from)?;
        Some(Self { stream, node, head, body, is_proxied })
    }

    fn line(&self) -> &str {
        self.head.first().map_or("", |line| line.trim_end_matches(" HTTP/1.1"))
    }
}

impl State {
    /// When to answer what.
    fn answer(
        &mut self,
        request: &Request,
        router: &Host,
        random: &mut Random,
    ) -> (Stamp, u16, String) {
        let now = Stamp::now();
        if let Some(path) = request.line().strip_prefix("GET /latest/meta-data/") {
            let has_session = request.head.iter().any(|line| line.ends_with(SESSION));
            let given = self.metadata[request.node].get(path).cloned();
            let found =
                given.or_else(|| self.ec2.metadata(request.node, path)).filter(|_| has_session);
            return found.map_or((now, 404, String::new()), |text| (now, 200, text));
        }
        match request.line() {
            "PUT /latest/api/token" => return (now, 200, SESSION.to_owned()),
            "GET /hetzner/v1/metadata/instance-id" => {
                return (now, 200, (100 + request.node).to_string());
            }
            "POST /" => {
                let (code, body) = self.ec2.answer(request, router);
                return (now, code, body);
            }
            _ => {}
        }
        let [fails, is_late] = [(); 2].map(|()| self.is_bad && random.below(100) < 30);
        let delay = Duration::from_millis(if is_late { random.below(3000) as u64 } else { 0 });
        self.recent.retain(|at| now.since(*at) < SECOND);
        self.recent.push(now);
        let (code, body) = if !request.head.contains(&format!("Authorization: Bearer {TOKEN}")) {
            error(401, "unauthorized")
        } else if self.is_bad && self.recent.len() > 5 {
            error(429, "rate_limit_exceeded")
        } else if fails {
            error(503, "unavailable")
        } else {
            self.hetzner.answer(request, 3 * delay).unwrap_or_else(|| error(404, "not_found"))
        };
        (now + delay, code, format!("{body:#}"))
    }
}
