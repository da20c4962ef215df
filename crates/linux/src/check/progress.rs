//! Checks through the kernel that a proxy does not hang.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use vipd_data::progress::{Clues, Finding, Grace, Look, Sign, Times, Watched};
use vipd_formats::config::UnitProgress;
use vipd_formats::types::Instant;

use super::observer::{Depth, Observer, Seen};
use super::{Kind, Limit, ProbeError, ProbeResult};

/// How often the test port gets a connection, and how long that stays open.
const TEST_INTERVAL: Duration = Duration::from_mins(1);
const TEST_TIME: Duration = Duration::from_millis(50);
/// A proxy that was full is tested again this soon, because being full excuses a silent port.
const FULL_INTERVAL: Duration = Duration::from_secs(5);
/// A closed port is looked at this often, because a restart has only a second to open it.
const CLOSED_INTERVAL: Duration = Duration::from_millis(250);

/// What the proxy has done with the last test connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reception {
    /// It has kept none so far. It may have a rule against local clients.
    Unknown,
    Kept,
    TurnedAway,
}

pub(super) struct ProgressCheck {
    what: UnitProgress,
    observer: Observer,
    sign: Option<Sign>,
    is_closed: bool,
    test_at: Instant,
    reception: Reception,
}

impl ProgressCheck {
    pub(super) fn new(what: UnitProgress) -> Self {
        // Only the daemon sets times, because a single look cannot show a hang.
        let times = Times { patience: Duration::MAX, longest_step: Duration::ZERO };
        let watched = Watched { unit: Some(what.unit.clone()), times, ..Watched::default() };
        Self {
            what,
            observer: Observer::new(watched),
            sign: None,
            is_closed: false,
            test_at: Instant::default(),
            reception: Reception::Unknown,
        }
    }

    /// The port that clients of some family do not find. The check keeps a sign only if the proxy may have
    /// other clients.
    fn missing_port(&mut self, look: &Look, lacks_port: bool) -> Option<String> {
        let port = self.what.port?;
        if lacks_port {
            self.sign.get_or_insert(Sign::PortGone);
            return Some(format!("port {port}"));
        }

        let families = &self.observer.watched.families;
        let family = families.iter().find(|family| look.lacks_family(port, **family))?;
        self.sign = if families.len() > 1 { self.sign.or(Some(Sign::PortGone)) } else { None };
        Some(format!("port {port} for {family}"))
    }

    /// Plays a client, if that is due. A hung proxy leaves it in the accept queue, where the next
    /// looks find it. A full nginx closes its connection at once.
    async fn test(&mut self, look: &Look) {
        let Some(port) = self.what.test_port.filter(|_| look.at >= self.test_at) else { return };
        let Some(mut stream) = connect(look, port).await else { return };

        let is_closed = matches!(timeout(TEST_TIME, stream.read_u8()).await, Ok(Err(_)));
        if !is_closed {
            self.reception = Reception::Kept;
        } else if self.reception == Reception::Kept {
            self.reception = Reception::TurnedAway;
        }

        let is_full = self.reception == Reception::TurnedAway;
        self.test_at = look.at + if is_full { FULL_INTERVAL } else { TEST_INTERVAL };
    }
}

impl Kind for ProgressCheck {
    async fn probe(&mut self, _: &mut Limit) -> ProbeResult {
        self.sign = None;
        self.is_closed = false;
        let unit = self.what.unit.clone();
        let unseen = |why: &str| ProbeError::Unknown(format!("vipd cannot see {unit}: {why}"));

        let is_suspicious = self.observer.progress.is_suspicious();
        let depth = if is_suspicious { Depth::IfClientsWait } else { Depth::Never };
        let seen = self.observer.look(None, self.what.port, depth).await;
        let Seen { look, obstacle, lacks_port } = seen.map_err(|why| unseen(&why))?;
        let finding = self.observer.progress.judge(&look, self.observer.watched.times);

        if let Some(port) = self.what.port.filter(|_| look.listeners.is_empty()) {
            self.is_closed = true;
            return Err(format!("{unit} does not listen on port {port}").into());
        }
        if obstacle.is_some() || look.listeners.is_empty() {
            return Err(unseen(obstacle.unwrap_or("it listens on no TCP port")));
        }

        self.is_closed = lacks_port;
        self.test(&look).await;
        let (sign, found) = match finding {
            Finding::Working if self.reception == Reception::TurnedAway => {
                (Some(Sign::Full), "seems to be full: it turns new clients away")
            }
            Finding::Working => (None, "keeps no client waiting"),
            Finding::Full => (Some(Sign::Full), "seems to be full: it lets new clients wait"),
            Finding::Slow => (Some(Sign::Slow), "lets new clients wait"),
            Finding::Stalled => (Some(Sign::Stalled), "lets clients wait, and accepts none"),
            Finding::Hung => (Some(Sign::Hung), "hangs: clients wait, and it serves nobody"),
        };
        self.sign = sign;

        if finding == Finding::Hung {
            return Err(format!("{unit} {found}").into());
        }
        if let Some(missing) = self.missing_port(&look, lacks_port) {
            let more = if sign.is_some() { format!(", and {found}") } else { String::new() };
            return Err(format!("{unit} does not listen on {missing}{more}").into());
        }
        Ok(format!("{unit} {found}"))
    }

    async fn changed(&mut self) {
        match self.observer.progress.decides_in() {
            Some(left) => sleep(left).await,
            None if self.is_closed => sleep(CLOSED_INTERVAL).await,
            None => std::future::pending().await,
        }
    }

    fn watch(&mut self, watched: &Watched) {
        self.observer.watched.clone_from(watched);
    }

    fn clues(&self) -> Clues {
        let grace = (self.is_closed && self.sign != Some(Sign::Hung)).then_some(Grace::Reload);
        let hung_for = self.observer.progress.hung_for();
        Clues { sign: self.sign, hung_for, grace, ..Clues::default() }
    }
}

/// Connects through the loopback interface. A connection to a virtual address could reach another host.
async fn connect(look: &Look, port: u16) -> Option<TcpStream> {
    let mut targets: Vec<IpAddr> = Vec::new();
    for listener in look.listeners.iter().filter(|listener| listener.address.port() == port) {
        let ip = listener.address.ip();
        if ip.is_loopback() {
            targets.push(ip);
        } else if ip.is_unspecified() {
            targets.extend([IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)]);
        }
    }

    let addresses: Vec<_> = targets.into_iter().map(|ip| (ip, port).into()).collect();
    timeout(TEST_TIME, TcpStream::connect(addresses.as_slice())).await.ok()?.ok()
}
