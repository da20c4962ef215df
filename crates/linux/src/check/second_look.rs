//! When a request to the local proxy gets no answer, the kernel may know why: the proxy hangs, or it is full.

use std::net::SocketAddr;
use std::time::Duration;

use vipd_core::health::progress::{Finding, Look, Progress, Side, Sign, Watched};
use vipd_formats::config::{Check, Effect, Probe, Product};

use crate::net::local::is_here;

use super::observer::{Depth, Observer, Seen};
use super::{DynKind, Kind, Limit, ProbeError, ProbeResult};

/// Where the requests of a check go.
#[derive(Clone, Copy)]
pub(super) enum Way {
    Tcp(SocketAddr),
    Udp(SocketAddr),
    AdminSocket,
}

impl Way {
    pub(super) fn of(probe: &Probe) -> Option<Self> {
        if let Probe::Dns(address) = probe {
            return Some(Self::Udp(*address));
        }
        if matches!(probe, Probe::Haproxy { .. }) {
            return Some(Self::AdminSocket);
        }
        probe.target().map(Self::Tcp)
    }
}

/// Whose service shows that a request without an answer is no failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Witness {
    /// The check asks for more than a live proxy.
    Nobody,
    /// Any client of the proxy.
    AnyClient,
    /// A client of this port.
    ClientOf(u16),
    /// The same, or an idle session of it that keeps the request in the proxy's queue.
    SessionOf(u16),
}

impl Witness {
    fn of(check: &Check) -> Self {
        let is_strict = matches!(check.effect, Effect::Require | Effect::Role)
            || check.restart_proxy == Some(true);

        #[allow(clippy::wildcard_enum_match_arm, reason = "all other kinds keep their meaning")]
        match &check.what {
            Probe::WebServer(_) => Self::AnyClient,
            _ if is_strict => Self::Nobody,
            Probe::Haproxy { .. } => Self::AnyClient,
            Probe::Tcp(address) => Self::ClientOf(address.port()),
            Probe::Postgresql(what) => Self::SessionOf(what.address.port()),
            _ => Self::Nobody,
        }
    }

    /// Whether `look` shows it being served, after a request has `waited` in vain.
    fn is_served(self, progress: &Progress, mut look: Look, waited: Duration) -> bool {
        if let Self::ClientOf(port) | Self::SessionOf(port) = self {
            look.connections.retain(|one| one.side != Side::Accepted || one.port == port);
        }

        let is_queued = !progress.is_suspicious() && look.queues_requests(waited);
        match self {
            Self::Nobody => false,
            Self::SessionOf(_) if is_queued => true,
            Self::AnyClient | Self::ClientOf(_) | Self::SessionOf(_) => {
                progress.serves_clients(&look, waited)
            }
        }
    }
}

/// A check that makes requests. Silence is weak evidence, so a run without an answer passes while the
/// kernel shows that clients are being served.
pub(super) struct SecondLook {
    check: Box<dyn DynKind>,
    way: Way,
    witness: Witness,
    observer: Observer,
    sign: Option<Sign>,
}

impl SecondLook {
    pub(super) fn new(check: Box<dyn DynKind>, way: Way, config: &Check, watched: Watched) -> Self {
        let witness = Witness::of(config);
        Self { check, way, witness, observer: Observer::new(watched), sign: None }
    }

    async fn is_listening(&mut self) -> bool {
        self.look().await.is_some_and(|seen| !seen.look.listeners.is_empty())
    }

    /// Looks at the program that got the request, if it runs on this host.
    async fn look(&mut self) -> Option<Seen> {
        let product = self.observer.watched.unit.as_deref().map(Product::named);
        let port = match self.way {
            Way::Tcp(to) | Way::Udp(to) if is_here(to.ip()) => Some(to.port()),
            Way::AdminSocket if product == Some(Product::Haproxy) => None,
            Way::Tcp(_) | Way::Udp(_) | Way::AdminSocket => return None,
        };

        let mut seen = self.observer.look(port, Depth::Always).await.ok()?;
        seen.look.is_unanswered = !matches!(self.way, Way::Tcp(_));
        Some(seen)
    }
}

impl Kind for SecondLook {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let result = self.check.boxed_probe(limit).await;

        // These two signs are only suspicions, which the look confirms or refutes.
        let sign = self.check.dyn_sign();
        let may_be_full = sign == Some(Sign::Full);
        let may_be_old_socket = sign == Some(Sign::PortGone);
        self.sign = if may_be_full || may_be_old_socket { None } else { sign };

        if let Err(ProbeError::Failed(why)) = &result
            && may_be_old_socket
            && self.is_listening().await
        {
            return Err(ProbeError::Unknown(format!("{why}, although HAProxy runs")));
        }

        let has_timed_out = matches!(result, Err(ProbeError::Failed(_))) && limit.over.is_elapsed();
        let may_hang = has_timed_out && self.observer.watched.unit.is_some();
        let seen = if may_be_full || may_hang { self.look().await } else { None };
        let Some(Seen { look, obstacle, .. }) = seen else {
            self.observer.progress = Progress::default();
            return result;
        };

        let Observer { progress, watched, .. } = &mut self.observer;
        if progress.judge(&look, watched.times) == Finding::Hung && obstacle.is_none() {
            self.sign = Some(Sign::Hung);
        }

        // A web server that closes a connection has shown that it runs.
        let serves = if has_timed_out {
            let is_own_socket = may_be_full || obstacle.is_none();
            is_own_socket && self.witness.is_served(progress, look, limit.time)
        } else {
            look.accepted() > 0
        };
        if serves && matches!(self.way, Way::AdminSocket) {
            self.sign = Some(Sign::Slow);
            return Ok("HAProxy serves clients, but is too busy to answer at its socket".to_owned());
        }
        if serves {
            self.sign = Some(Sign::Full);
            return Ok("the proxy seems to be full: it leaves new clients unanswered".to_owned());
        }
        result
    }

    fn watch(&mut self, watched: &Watched) {
        self.observer.watched.clone_from(watched);
    }

    fn sign(&self) -> Option<Sign> {
        self.sign
    }
}
