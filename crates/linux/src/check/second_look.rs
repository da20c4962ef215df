//! When a request to the local proxy fails, the kernel may know why: the proxy hangs, is busy, or has
//! closed its port.

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_data::progress::{Clues, Finding, Grace, Look, Progress, Side, Sign, Watched};
use vipd_formats::config::{Check, Effect, Probe, Product, lint};

use crate::net::local;
use crate::system::{clock, file};

use super::line::{Heard, Line};
use super::observer::{Depth, Observer, Seen};
use super::{BlockingTask, DynKind, Kind, Limit, ProbeError, ProbeResult, postgresql};

const FULL: &str = "the proxy seems to be full: it leaves new clients unanswered";
const BUSY: &str = "no answer in time, but the proxy does not hang";
/// How long the disk may take for HAProxy's configuration.
const FILE_LIMIT: Duration = Duration::from_secs(2);

/// When a request without an answer is no failure.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Excuse {
    /// The check asks for more than a live proxy.
    Never,
    /// While the proxy serves clients, of this port if there is one.
    WhileServing(Option<u16>),
    /// The request may wait for a database. Only its end tells whether that is full, slow or out of reach.
    UnlessHung,
}

/// A check that makes requests, with what the kernel shows after each one that fails.
pub(super) struct SecondLook {
    check: Box<dyn DynKind>,
    config: Check,
    observer: Observer,
    clues: Clues,
    /// The connection of a `postgresql` check that may wait in the proxy.
    line: Option<Line>,
    /// How the proxy has ended the last one after a wait, while it had no client either.
    late_refusal: Option<String>,
    /// Reads HAProxy's configuration for [`shares_pool`].
    reading: BlockingTask<Option<String>>,
    /// The previous run found the proxy's port closed.
    was_closed: bool,
}

impl SecondLook {
    /// Returns the check as it is, if it makes no requests that a proxy could get.
    pub(super) fn add_to(
        check: Box<dyn DynKind>,
        config: &Check,
        watched: Watched,
    ) -> Box<dyn DynKind> {
        if config.what.target().is_none() && !matches!(config.what, Probe::Haproxy { .. }) {
            return check;
        }

        let observer = Observer::new(watched);
        let line = if let Probe::Postgresql(what) = &config.what {
            Some(Line::new(what.clone()))
        } else {
            None
        };
        let (config, clues) = (config.clone(), Clues::default());
        Box::new(Self {
            check,
            config,
            observer,
            clues,
            line,
            late_refusal: None,
            reading: BlockingTask::IDLE,
            was_closed: false,
        })
    }

    /// `None` for the admin socket.
    fn port(&self) -> Option<u16> {
        self.config.what.target().map(|to| to.port())
    }

    fn is_strict(&self) -> bool {
        matches!(self.config.effect, Effect::Require | Effect::Role)
            || self.config.restart_proxy == Some(true)
    }

    fn is_of_database(&self) -> bool {
        self.observer.watched.product() == Product::Database
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "all other kinds keep their meaning")]
    fn excuse(&self, seen: &Seen) -> Excuse {
        match &self.config.what {
            Probe::WebServer(_) => Excuse::WhileServing(None),
            _ if self.is_strict() || seen.obstacle.is_some() || seen.lacks_port => Excuse::Never,
            Probe::Haproxy { .. } => Excuse::WhileServing(None),
            Probe::Postgresql(_) if !self.is_of_database() => Excuse::UnlessHung,
            Probe::Tcp(_) | Probe::Postgresql(_) => Excuse::WhileServing(self.port()),
            _ => Excuse::Never,
        }
    }

    /// Looks at the program that got the request, if it runs on this host.
    async fn look(&mut self, depth: Depth) -> Option<Seen> {
        let target = self.config.what.target();
        if target.is_none() && self.observer.watched.product() != Product::Haproxy {
            return None;
        }

        let mut seen =
            self.observer.look(target.map(|to| to.ip()), self.port(), depth).await.ok()?;
        seen.look.is_unanswered = matches!(self.config.what, Probe::Dns(_) | Probe::Haproxy { .. });
        Some(seen)
    }

    /// Returns why a request that has `waited` in vain is no failure.
    fn explain_silence(&mut self, mut seen: Seen, waited: Duration) -> Option<&'static str> {
        let excuse = self.excuse(&seen);
        let Observer { progress, watched, .. } = &mut self.observer;
        let finding = progress.judge(&seen.look, watched.times);
        if finding == Finding::Hung && seen.obstacle.is_none() {
            self.clues.sign = Some(Sign::Hung);
            self.clues.hung_for = progress.hung_for();
            return None;
        }

        if let Excuse::WhileServing(Some(port)) = excuse {
            seen.look.connections.retain(|one| one.side != Side::Accepted || one.port == port);
        }
        let is_excused = match excuse {
            Excuse::Never => false,
            Excuse::WhileServing(_) => progress.excuses_silence(&seen.look, waited),
            Excuse::UnlessHung => true,
        };
        if !is_excused {
            return None;
        }

        let (sign, why) = match finding {
            Finding::Full => (Sign::Full, FULL),
            Finding::Slow => (Sign::Slow, BUSY),
            Finding::Stalled => (Sign::Stalled, BUSY),
            Finding::Working | Finding::Hung => (Sign::Waiting, BUSY),
        };
        self.clues.sign = Some(sign);
        Some(why)
    }

    /// Whether the port is closed, and this check waits for a proxy that may be reloading.
    fn awaits_port(&self, seen: &Seen) -> bool {
        // Any other port may be that of an application.
        let lacks_own_port = seen.lacks_port && self.port() == self.observer.watched.port;
        let is_closed = lacks_own_port || seen.look.listeners.is_empty();

        is_closed && !self.is_strict() && !self.is_of_database()
    }

    /// Why a request that was refused, or has got a wrong answer, is given time.
    fn grace(&self, seen: &Seen, was_closed: bool) -> Option<Grace> {
        if self.awaits_port(seen) {
            Some(Grace::Reload)
        } else if self.excuse(seen) == Excuse::UnlessHung {
            Some(Grace::Servers)
        } else {
            // The proxy may have opened its port again between the request and the look.
            was_closed.then_some(Grace::Reload)
        }
    }

    /// Judges a run whose request has ended.
    async fn judge(&mut self, result: ProbeResult, limit: &Limit) -> ProbeResult {
        let has_timed_out = limit.over.is_elapsed();
        let was_closed = std::mem::take(&mut self.was_closed);

        // These two signs are only suspicions, which the look confirms or refutes.
        self.clues = self.check.dyn_clues();
        let may_be_full = self.clues.sign.take_if(|sign| *sign == Sign::Full).is_some();
        let may_be_old_socket = self.clues.sign.take_if(|sign| *sign == Sign::PortGone).is_some();

        let has_failed = matches!(result, Err(ProbeError::Failed(_)));
        let is_worth_look = has_failed && (may_be_full || self.observer.watched.unit.is_some());
        let depth = if has_timed_out || may_be_full { Depth::Always } else { Depth::Never };
        let seen = if is_worth_look { self.look(depth).await } else { None };
        if seen.is_none() || !has_timed_out {
            self.observer.progress = Progress::default();
        }
        let (Some(seen), Err(why)) = (seen, &result) else { return result };

        if has_timed_out {
            return self.explain_silence(seen, limit.time).map_or(result, |why| Ok(why.to_owned()));
        }
        // A web server that closes a connection has shown that it runs.
        if may_be_full && seen.look.accepted() > 0 {
            self.clues.sign = Some(Sign::Full);
            return Ok(FULL.to_owned());
        }
        if may_be_old_socket && !seen.look.listeners.is_empty() {
            return Err(ProbeError::Unknown(format!("{why}, although HAProxy runs")));
        }

        self.clues.grace = self.grace(&seen, was_closed);
        self.was_closed = self.awaits_port(&seen);
        result
    }

    /// The port, if the check asks the local proxy, and may wait there.
    fn port_to_wait_at(&self) -> Option<u16> {
        let target = self.config.what.target().filter(|_| self.line.is_some())?;
        let is_of_proxy = self.observer.watched.unit.is_some() && !self.is_of_database();
        (is_of_proxy && !self.is_strict() && local::is_here(target.ip())).then_some(target.port())
    }

    fn hang_up(&mut self) {
        self.late_refusal = None;
        self.line.iter_mut().for_each(Line::hang_up);
    }

    /// Whether the proxy has answered clients that may fill the pool behind `port`; `None` if it has some on
    /// other ports, and its configuration does not show where those lead.
    async fn has_clients_in_pool(&mut self, look: &Look, port: u16) -> Option<bool> {
        if look.has_answered_client(port) {
            return Some(true);
        }

        let others: BTreeSet<_> = look.answered_ports().collect();
        let watched = &self.observer.watched;
        if others.is_empty() || watched.product() != Product::Haproxy {
            return Some(false);
        }

        let path = watched.file.clone()?;
        let read = self.reading.run(move || file::read_text(&path, file::STATE).ok());
        let text = Limit::after(FILE_LIMIT).run(read, "").await.flatten().ok()??;
        shares_pool(&text, port, &others)
    }

    /// Judges a run whose connection still waits, or has just been ended after a wait.
    async fn judge_wait(&mut self, port: u16, waited: Duration) -> ProbeResult {
        self.clues = Clues::default();
        let seen = self.look(Depth::Always).await;
        let may_be_full = match &seen {
            Some(seen) if self.late_refusal.is_some() => {
                self.has_clients_in_pool(&seen.look, port).await
            }
            Some(_) | None => Some(false),
        };
        let stands_still = seen.as_ref().is_some_and(|seen| seen.look.stands_still(waited));

        let Some(excuse) = seen.and_then(|seen| self.explain_silence(seen, waited)) else {
            let address = self.config.what.target().map(|to| to.to_string()).unwrap_or_default();
            let silence = format!("{address}: {} within {waited:?}", postgresql::LATE);
            let why = self.late_refusal.take().unwrap_or(silence);
            self.hang_up();
            return Err(why.into());
        };

        // Only a connection in the accept queue shows a hang.
        if stands_still {
            self.line.iter_mut().for_each(Line::hang_up);
        }
        // A full pool also ends the connections that have queued for too long.
        if may_be_full == Some(true) {
            self.late_refusal = None;
        }
        // New clients fail either way, but a move might cut the others for nothing.
        if may_be_full.is_none() {
            self.clues.sign = Some(Sign::Stalled);
            return Ok(excuse.to_owned());
        }

        let Some(why) = self.late_refusal.clone() else { return Ok(excuse.to_owned()) };
        self.clues = Clues { grace: Some(Grace::Servers), ..Clues::default() };
        Err(why.into())
    }
}

/// Whether one of the `others` leads to a backend of `port` in HAProxy's configuration, if that shows it.
fn shares_pool(configuration: &str, port: u16, others: &BTreeSet<u16>) -> Option<bool> {
    let backends = lint::haproxy_backends(configuration);
    let own = backends.get(&port)?;

    let shares = |other| backends.get(other).is_some_and(|theirs| !theirs.is_disjoint(own));
    let is_shared = others.iter().any(shares);
    (is_shared || others.iter().all(|other| backends.contains_key(other))).then_some(is_shared)
}

impl Kind for SecondLook {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let port = self.port_to_wait_at();
        let (Some(port), Some(line)) = (port, &mut self.line) else {
            self.hang_up();
            let result = self.check.boxed_probe(limit).await;
            return self.judge(result, limit).await;
        };

        // HAProxy goes on trying a server that it has marked down, while it turns new clients away.
        if line.take_second_try(clock::now()) {
            let result = self.check.boxed_probe(limit).await;
            if !limit.over.is_elapsed() {
                self.hang_up();
                return self.judge(result, limit).await;
            }
        }

        match line.listen(limit).await {
            Heard::Nothing => self.judge_wait(port, limit.time).await,
            Heard::Late(Err(ProbeError::Failed(why))) => {
                self.late_refusal = Some(why);
                self.judge_wait(port, limit.time).await
            }
            Heard::Prompt(result) | Heard::Late(result) => {
                self.late_refusal = None;
                self.judge(result, limit).await
            }
        }
    }

    async fn changed(&mut self) {
        match &mut self.line {
            Some(line) => line.ended().await,
            None => std::future::pending().await,
        }
    }

    fn watch(&mut self, watched: &Watched) {
        self.observer.watched.clone_from(watched);
    }

    fn clues(&self) -> Clues {
        self.clues.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::{TcpListener, TcpSocket};
    use vipd_formats::config;

    use super::*;

    #[test]
    fn ports_share_a_pool_if_they_lead_to_one_backend() {
        let file = "
            listen writes\n bind :5000\n bind 192.0.2.1:5432,[::1]:5433
            frontend more\n bind :5002\n use_backend writes if { src 10.0.0.0/8 }
            listen reads\n bind :5001
            frontend figures\n bind :7000\n stats enable
            frontend mapped\n bind :5003\n use_backend %[dst_port,map(/etc/ports)]
            defaults\n default_backend writes
            frontend inheriting\n bind :5004
            peers tables\n peer hap1 hap1:1024
            peers secure\n bind :1025 ssl\n server hap1
            global\n stats socket ipv4@127.0.0.1:9000 level admin";

        for (others, expected) in [
            (&[5432][..], Some(true)),
            (&[5433], Some(true)),
            (&[5002], Some(true)),
            (&[5004], Some(true)),
            (&[5003, 5432], Some(true)),
            (&[5001, 7000], Some(false)),
            (&[1024, 1025, 9000], Some(false)),
            (&[5001, 5003], None),
            (&[9999], None),
        ] {
            let others = others.iter().copied().collect();
            assert_eq!(shares_pool(file, 5000, &others), expected, "{others:?}");
        }
        assert_eq!(shares_pool(file, 9999, &[5001].into()), None);
    }

    /// A request that always fails. The proxy opens its port just after the second one.
    struct Refused {
        requests: u32,
        closed: Option<TcpSocket>,
        open: Option<TcpListener>,
    }

    impl Kind for Refused {
        async fn probe(&mut self, _: &mut Limit) -> ProbeResult {
            self.requests += 1;
            if self.requests == 2 {
                self.open = self.closed.take().map(|socket| socket.listen(1).unwrap());
            }
            Err("refused".to_owned().into())
        }
    }

    #[tokio::test]
    async fn a_port_that_opens_just_after_the_request_excuses_that_run_and_no_later_one() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let file = format!(
            r#"
            [cluster]
            name = "lb"

            [[node]]
            name = "hap1"
            address = "192.0.2.1"

            [[group]]
            name = "lb"
            interface = "eth0"
            vrid = 51
            addresses = ["192.0.2.10/24"]

            [[check]]
            name = "application"
            http = "http://{}/health"
            "#,
            socket.local_addr().unwrap()
        );
        let (config, _) = config::parse(&file).unwrap();

        let request = Box::new(Refused { requests: 0, closed: Some(socket), open: None });
        let watched = Watched { unit: Some("haproxy.service".to_owned()), ..Watched::default() };
        let mut check = SecondLook::add_to(request, &config.checks[0], watched);

        for grace in [Some(Grace::Reload), Some(Grace::Reload), None] {
            let mut limit = Limit::after(Duration::from_mins(1));
            assert!(check.boxed_probe(&mut limit).await.is_err());
            assert_eq!(check.dyn_clues().grace, grace);
        }
    }
}
