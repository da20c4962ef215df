//! When a request to the local proxy gets no answer, the kernel may know why: the proxy hangs, or it is full.

use std::net::SocketAddr;

use vipd_core::health::progress::{Finding, Progress, Sign, Watched};
use vipd_formats::config::{Probe, Product};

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

/// A check that makes requests. If it fails with [`Sign::Full`], that is only a suspicion, and the run
/// passes if the kernel confirms it.
pub(super) struct SecondLook {
    check: Box<dyn DynKind>,
    way: Way,
    observer: Observer,
    sign: Option<Sign>,
}

impl SecondLook {
    pub(super) fn new(check: Box<dyn DynKind>, way: Way, watched: Watched) -> Self {
        Self { check, way, observer: Observer::new(watched), sign: None }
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
        let may_be_full = self.check.dyn_sign() == Some(Sign::Full);
        self.sign = self.check.dyn_sign().filter(|_| !may_be_full);

        let has_timed_out = matches!(result, Err(ProbeError::Failed(_))) && limit.over.is_elapsed();
        let may_hang = has_timed_out && self.observer.watched.unit.is_some();
        let seen = if may_be_full || may_hang { self.look().await } else { None };
        let Some(Seen { look, obstacle }) = seen else {
            self.observer.progress = Progress::default();
            return result;
        };

        let Observer { progress, watched, .. } = &mut self.observer;
        if progress.judge(&look, watched.times) == Finding::Hung && obstacle.is_none() {
            self.sign = Some(Sign::Hung);
        }

        // A proxy that closes a connection has shown that it runs.
        let serves = if has_timed_out {
            progress.serves_clients(&look, limit.time)
        } else {
            look.accepted() > 0
        };
        if may_be_full && serves {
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
