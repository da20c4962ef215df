//! A fake cloud on the router of a [`Routed`] lab: the metadata services of AWS and Hetzner, and
//! Hetzner's Floating IPs. It moves a real route, late and with errors if it is told to.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};

use crate::netns::run_in;
use crate::routed::{Routed, VIP, addresses};
use crate::support::worker::Worker;
use crate::{Error, Host, Random, Result, Stamp};

/// Where agents look for the metadata. Here it is an address of the lab's router.
pub const ADDRESS: &str = "169.254.169.254";
/// The only valid token of the API.
pub const TOKEN: &str = "s3cret-of-the-cloud";
const SESSION: &str = "session-of-the-metadata";
const SECOND: Duration = Duration::from_secs(1);

/// What a test may see and change.
#[derive(Debug, Default)]
pub struct State {
    /// The node that gets the packets.
    pub target: Option<usize>,
    /// Accepted moves, and when each is carried out.
    pub moves: Vec<(Stamp, usize)>,
    /// The moves to these nodes wait.
    pub held_back: BTreeSet<usize>,
    /// Whether 30 % of the requests fail and 30 % are late, and only five a second are allowed.
    pub is_bad: bool,
    /// AWS's metadata of each node, by path.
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
                    request.map(|request| (state.answer(&request, &mut random), request.stream)),
                );
                for ((_, code, body), mut stream) in
                    answers.extract_if(.., |((at, ..), _)| *at <= Stamp::now())
                {
                    // The agent may have been killed.
                    let _ = write!(stream, "HTTP/1.0 {code} -\r\n\r\n{body}");
                }
                state.carry_out(&router);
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
    body: Value,
}

impl Request {
    fn read(stream: TcpStream) -> Option<Self> {
        stream.set_read_timeout(Some(5 * SECOND)).ok()?;
        let from = stream.peer_addr().ok()?.ip();
        let mut reader = BufReader::new(&stream);
        let head: Vec<_> =
            (&mut reader).lines().map_while(|l| l.ok().filter(|l| !l.is_empty())).collect();
        let length =
            head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let body = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
        Some(Self { node: (0..3).find(|n| addresses(*n, 2)[0] == from)?, stream, head, body })
    }

    fn line(&self) -> &str {
        self.head.first().map_or("", |line| line.trim_end_matches(" HTTP/1.1"))
    }
}

impl State {
    /// When to answer what.
    fn answer(&mut self, request: &Request, random: &mut Random) -> (Stamp, u16, String) {
        let now = Stamp::now();
        if let Some(path) = request.line().strip_prefix("GET /latest/meta-data/") {
            let has_session = request.head.iter().any(|line| line.ends_with(SESSION));
            let found = self.metadata[request.node].get(path).filter(|_| has_session);
            return found.map_or((now, 404, String::new()), |text| (now, 200, text.clone()));
        }
        match request.line() {
            "PUT /latest/api/token" => return (now, 200, SESSION.to_owned()),
            "GET /hetzner/v1/metadata/instance-id" => {
                return (now, 200, (100 + request.node).to_string());
            }
            _ => {}
        }
        let [fails, is_late] = [(); 2].map(|()| self.is_bad && random.below(100) < 30);
        let delay = Duration::from_millis(if is_late { random.below(3000) as u64 } else { 0 });
        self.recent.retain(|at| now.since(*at) < SECOND);
        self.recent.push(now);
        let error =
            |status, code: &str| (status, json!({ "error": { "code": code, "message": code } }));
        let to = (0..3).find(|n| request.body["server"] == 100 + n);
        let (code, body) = match (request.line(), to) {
            _ if !request.head.contains(&format!("Authorization: Bearer {TOKEN}")) => {
                error(401, "unauthorized")
            }
            _ if self.is_bad && self.recent.len() > 5 => error(429, "rate_limit_exceeded"),
            _ if fails => error(503, "unavailable"),
            ("GET /v1/floating_ips?per_page=50&page=1", _) => (200, self.floating_ips()),
            ("POST /v1/floating_ips/7/actions/assign", Some(to)) => {
                self.moves.push((now + 3 * delay, to));
                (201, json!({ "action": { "status": "running" } }))
            }
            _ => error(404, "not_found"),
        };
        (now + delay, code, format!("{body:#}"))
    }

    /// Beside [`VIP`] there are a similar address and an IPv6 network, which stay on the first node.
    fn floating_ips(&self) -> Value {
        json!({
            "floating_ips": [
                { "id": 6, "ip": "192.0.2.8", "server": 100 },
                { "id": 7, "ip": VIP, "server": self.target.map(|n| 100 + n) },
                { "id": 8, "ip": "2001:db8::/64", "server": 100 },
            ],
            "meta": { "pagination": { "next_page": null } },
        })
    }

    fn carry_out(&mut self, router: &Host) {
        for (_, to) in self
            .moves
            .extract_if(.., |(at, to)| *at <= Stamp::now() && !self.held_back.contains(to))
        {
            let done = router.ip(&format!("route replace {VIP} via {}", addresses(to, 2)[0]));
            self.target = done.ok().map(|()| to);
        }
    }
}
