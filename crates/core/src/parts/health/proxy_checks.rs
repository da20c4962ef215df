//! Checks of the proxy count only while it should answer: not on a host where it must not run, not
//! while it starts there, and not while an operator restarts it.
//!
//! Such checks run all the time. A result that does not count yet is withheld, and counts later if
//! the check has not passed by then.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_formats::config::{self, Effect, Probe, Product, ProxyKind, Run, Subject};
use vipd_formats::types::Instant;

use super::check::{CheckState, Health};

/// For how long an operator's restart of the proxy excuses its checks.
pub(crate) const LONGEST_RESTART: Duration = Duration::from_secs(10);
/// For how long a restart may refuse clients while another host could serve them.
pub(crate) const LONGEST_REFUSAL: Duration = Duration::from_secs(1);

/// What the checks can expect of the proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ProxyPhase {
    /// It should answer.
    #[default]
    Serving,
    /// It runs only on the holder, and does not serve here.
    Absent { stopped_since: Option<Instant> },
    /// It runs on every host, and an operator restarts it here.
    Restarting,
}

/// Why a check is taken for one of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// It names the proxy or a virtual address, or has `restart-proxy`.
    Certain,
    /// It connects to this host, or its script or file is named after the proxy.
    Likely,
}

/// What a check has to do with the proxy of its group.
#[derive(Clone, Debug, Default)]
pub(super) struct ProxyTie {
    evidence: Option<Evidence>,
    /// The check has passed while the proxy was stopped, so it tests something else.
    is_disproved: bool,
    run: Run,
    /// The check can see the group's proxy hang, and that proxy has no data to lose.
    may_kill: bool,
    phase: ProxyPhase,
    /// Set while results are withheld.
    wait: Option<Wait>,
    /// A run has passed since the proxy started.
    has_answered: bool,
    latest: Option<CheckResult>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    /// `None` until the proxy runs.
    until: Option<Instant>,
}

impl ProxyTie {
    pub(super) fn is_of_proxy(&self) -> bool {
        self.evidence.is_some() && !self.is_disproved
    }

    /// Whether the check tests a proxy that runs only on the holder.
    pub(super) fn is_holder_only(&self) -> bool {
        self.is_of_proxy() && self.run == Run::Active
    }

    /// Whether a hang that the check sees leads to a restart after the move.
    pub(super) fn may_kill_hung(&self) -> bool {
        self.may_kill && self.run == Run::Always
    }

    /// Whether the proxy starts, so that the results of the check do not count yet.
    pub(super) fn withholds_results(&self) -> bool {
        self.wait.is_some()
    }

    pub(super) fn has_answered(&self) -> bool {
        self.has_answered
    }
}

fn evidence(check: &config::Check, group: &config::Group, own: IpAddr) -> Option<Evidence> {
    let proxy = group.proxy.as_ref()?;
    let name = match &proxy.what {
        ProxyKind::Unit(unit) => unit,
        ProxyKind::Command { argv, .. } => argv.first()?,
    };
    if check.effect == Effect::Role {
        return None;
    }
    let ip = check.what.target().map(|address| address.ip());
    if check.restart_proxy == Some(true)
        || matches!(&check.what, Probe::Unit(unit) if unit == name)
        || matches!(&check.what, Probe::Progress(what) if what.unit == *name)
        || group.addresses.iter().any(|address| Some(address.ip) == ip)
    {
        return Some(Evidence::Certain);
    }
    let program = Path::new(name).file_stem()?.to_str()?;
    // Taking a script for one of the proxy then only delays its failure during a restart.
    let is_harmless = proxy.run == Run::Always && check.effect != Effect::Require;
    let is_named = |argv: &[String]| is_harmless || argv.iter().any(|word| word.contains(program));
    let is_likely = ip.is_some_and(|ip| ip.is_loopback() || ip == own)
        || matches!(check.what, Probe::Haproxy { .. })
        || matches!(&check.what, Probe::Process(path) if path.to_string_lossy().contains(program))
        || matches!(&check.what, Probe::Run { argv, .. } if is_named(argv));
    is_likely.then_some(Evidence::Likely)
}

/// A unit of an unknown kind could be a database, unless a `progress` check declares it a proxy.
fn may_kill(check: &config::Check, proxy: &config::Proxy) -> bool {
    let product = proxy.product();
    if let Probe::Progress(what) = &check.what {
        return proxy.unit() == Some(&what.unit) && product != Product::Database;
    }
    !matches!(product, Product::Database | Product::Unknown)
}

/// Whether the file suggests that a check counts on the node `me` only while that is the holder.
pub fn is_for_holders(config: &config::Config, me: usize, check: &config::Check) -> bool {
    let Some(own) = config.nodes.get(me) else { return false };
    let mut groups = config.groups.iter().filter(|g| config.checks_of(&g.name).any(|c| c == check));
    groups.all(|group| {
        group.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active)
            && evidence(check, group, own.address).is_some()
    })
}

impl CheckState {
    /// Whether the check says nothing now, because its proxy does not serve on this host.
    pub(crate) fn is_idle(&self) -> bool {
        self.tie.run == Run::Active && self.tie.wait.is_some()
    }

    /// Whether a failure makes vipd restart the proxy. A restart does not repair the servers behind it.
    pub(super) fn restarts_proxy(&self) -> bool {
        self.config.restart_proxy.unwrap_or_else(|| {
            self.tie.is_holder_only()
                && (self.tie.may_kill || !matches!(self.config.what, Probe::Progress(_)))
                && matches!(self.effect, Effect::Disqualify | Effect::Require)
                && matches!(self.config.what.subject(), Subject::Service(_))
        })
    }

    /// Takes a result, and returns whether it does not count now.
    pub(super) fn withholds(&mut self, now: Instant, result: &CheckResult) -> bool {
        let grace = self.startup_grace();
        let tie = &mut self.tie;
        let Some(wait) = &mut tie.wait else { return false };
        let has_passed_since = |since| result.passed == Some(true) && result.began >= since;
        if let ProxyPhase::Absent { stopped_since: Some(since) } = tie.phase {
            tie.is_disproved = tie.evidence == Some(Evidence::Likely) && has_passed_since(since);
        }
        let answers = tie.phase == ProxyPhase::Serving && has_passed_since(wait.since);
        if answers && !std::mem::replace(&mut tie.has_answered, true) {
            wait.until = Some(now + grace);
        }
        let is_over = wait.until.is_some_and(|until| now >= until);
        if is_over || tie.is_disproved || answers && result.verdict == Some(true) {
            tie.wait = None;
            tie.latest = None;
            return false;
        }
        self.ran = true;
        tie.latest = Some(result.clone());
        true
    }

    /// The proxy is in a new phase. Returns whether the check should run at once.
    fn enter(&mut self, now: Instant, phase: ProxyPhase, start_timeout: Duration) -> bool {
        self.tie.phase = phase;
        let (limit, runs_now) = match phase {
            ProxyPhase::Absent { stopped_since } => {
                self.verdict = None;
                self.since = now;
                self.found = Box::default();
                self.set_sign(now, None);
                self.servers.set(now, None);
                (None, stopped_since.is_some())
            }
            ProxyPhase::Restarting if self.verdict == Some(true) || self.is_outdated => {
                (Some(LONGEST_RESTART), false)
            }
            ProxyPhase::Serving if self.is_idle() => {
                (Some(start_timeout.max(self.startup_grace())), true)
            }
            ProxyPhase::Serving if self.tie.wait.is_some() => {
                // systemd may call a unit started before it listens. Other checks also wait for servers.
                let needs_only_port = matches!(self.config.what, Probe::Progress(_));
                (Some(if needs_only_port { LONGEST_REFUSAL } else { self.startup_grace() }), true)
            }
            ProxyPhase::Serving | ProxyPhase::Restarting => return false,
        };
        self.tie.has_answered = false;
        self.tie.wait = Some(Wait { since: now, until: limit.map(|limit| now + limit) });
        runs_now
    }
}

impl Health {
    /// Finds the checks of the group's proxy on the node with the address `own`.
    pub(crate) fn tie_to_proxy(&mut self, group: &config::Group, own: IpAddr) {
        let follows_database = self.checks.iter().any(|check| check.effect == Effect::Role);
        let may_be_database =
            |proxy: &config::Proxy| follows_database && proxy.product() == Product::Unknown;
        let proxy = group.proxy.as_ref().filter(|proxy| !may_be_database(proxy));

        for check in &mut self.checks {
            check.tie.may_kill = proxy.is_some_and(|proxy| may_kill(&check.config, proxy));
            check.tie.evidence = check.tie.evidence.or(evidence(&check.config, group, own));
            check.tie.run = group.proxy.as_ref().map(|proxy| proxy.run).unwrap_or_default();
        }
    }

    /// Takes the phase of the proxy. Returns the checks to run at once.
    pub(crate) fn follow_proxy(
        &mut self,
        now: Instant,
        phase: ProxyPhase,
        start_timeout: Duration,
    ) -> Vec<Box<str>> {
        let mut due = Vec::new();
        for check in self.checks.iter_mut().filter(|k| k.tie.is_of_proxy() && k.tie.phase != phase)
        {
            if check.enter(now, phase, start_timeout) {
                due.push(check.name.clone());
            }
        }
        due
    }

    /// A withheld result whose time is over.
    pub(crate) fn overdue_result(&self, now: Instant) -> Option<CheckResult> {
        self.withheld().find(|(until, _)| now >= *until).map(|(_, result)| result.clone())
    }

    /// When [`Health::overdue_result`] will return one.
    pub(crate) fn withheld_until(&self) -> Option<Instant> {
        self.withheld().map(|(until, _)| until).min()
    }

    fn withheld(&self) -> impl Iterator<Item = (Instant, &CheckResult)> {
        self.checks.iter().filter_map(|k| Some((k.tie.wait?.until?, k.tie.latest.as_ref()?)))
    }
}
