//! `vipctl doctor`: tests whether everything that vipd needs works, and says how to fix each fault.
//! It runs with the rights of the daemon, and sends real packets.

pub(super) mod confinement;
mod drain;
mod host;
mod lease;
mod mentions;
mod network;
pub(super) mod new_checks;
pub(super) mod nonlocal_bind;
mod pair;
pub(super) mod proposals;
pub(super) mod proxy_check;
pub(super) mod proxy_files;
mod queue_time;
mod reach;
mod routed;
pub(super) mod scripts;
pub(super) mod service;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use vipd_core::controllers::fencing::steps::sole_supplies;
use vipd_core::parts::health::proxy_checks;
use vipd_data::finding::Verdict;
use vipd_data::progress::Sign;
use vipd_data::status::{Standing, Status};
use vipd_formats::config::{Check, Config, Device, Effect, Member, On, Probe, Sessions};
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::client::sessions;
use vipd_linux::fence::times::Times;
use vipd_linux::fence::{Agents, Outcome, Run};
use vipd_linux::process::root::list::List;
use vipd_linux::state::key_copies;
use vipd_linux::system::rights::{DAEMON, Rights};
use vipd_linux::system::{image, timekeeping};

use crate::api::client::Client;
use crate::api::output::Finding;
use crate::ctl::polling::poll_until;
use crate::preflight::secrets::invalid_keys;
use crate::preflight::{Diagnosis, unknown_host};
pub(crate) use host::network as network_settings;
pub(crate) use lease::too_short;
pub(crate) use pair::blind_pair;
pub(crate) use proxy_check::untested_proxy;

/// How long vipd may take to hear the other hosts, and how often it is asked.
const PEERS_LIMIT: Duration = Duration::from_secs(3);
/// How long a database server may take to answer.
const SERVER_LIMIT: Duration = Duration::from_secs(5);

/// Begins the further lines of a fix, below its first line.
const FIX_MARGIN: &str = "\n              ";

/// The results of all tests.
#[derive(Clone, Debug)]
pub struct Report {
    /// Results about this host.
    pub host: Vec<Diagnosis>,
    /// The answers of all fence devices, in the order of the file; `None` on a witness.
    pub devices: Option<Vec<Answer>>,
}

/// This host, and what was found out about it before.
#[derive(Clone, Debug)]
pub(crate) struct HostInfo<'a> {
    /// Its role in the file; `None` if the file does not contain it.
    pub member: Option<Member>,
    /// Its name.
    pub name: &'a str,
    /// Directory of the kernel's gate.
    pub gate_dir: &'a Path,
    /// Directory with the times that the fence devices take.
    pub state_dir: &'a Path,
    /// The configuration file.
    pub file: &'a Path,
    /// The results of [`network_settings`], and of the tests that `check` runs, too.
    pub earlier: &'a [Diagnosis],
    /// Whose rights the tests have.
    pub rights: Rights,
    /// The [`status`] of the vipd that runs here.
    pub status: Option<&'a Status>,
}

fn label(verdict: Verdict, color: bool) -> String {
    let (word, on) = match verdict {
        Verdict::Ok => ("ok", "\x1b[1;32m"),
        Verdict::Note => ("note", "\x1b[1m"),
        Verdict::Warning => ("warning", "\x1b[33m"),
        Verdict::Error => ("ERROR", "\x1b[1;31m"),
    };
    if color { format!("{on}{word:<7}\x1b[0m") } else { format!("{word:<7}") }
}

/// The answer of a fence device that was asked for its status.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The node whose power it switches.
    pub node: String,
    /// Devices with a lower level are tried first.
    pub level: u8,
    /// Its agent.
    pub agent: String,
    /// The outcome.
    pub run: Run,
    /// Whether the device is that of this host, which is on.
    pub is_here: bool,
    /// Whether vipd hears the node, which has no other power supply.
    pub is_heard: bool,
}

impl Answer {
    /// Whether the device works.
    pub(crate) fn verdict(&self) -> Verdict {
        let is_on = self.is_here || self.is_heard;
        if !self.run.outcome.is_good() || (is_on && self.run.outcome == Outcome::Off) {
            Verdict::Error
        } else {
            Verdict::Ok
        }
    }

    fn power(&self) -> &'static str {
        match self.run.outcome {
            Outcome::On => "on",
            Outcome::Off => "off",
            Outcome::Done
            | Outcome::Failed { .. }
            | Outcome::TimedOut
            | Outcome::NotStarted { .. } => "-",
        }
    }

    fn text(&self) -> String {
        match &self.run.outcome {
            Outcome::Off if self.is_here => {
                "says that this host is off, so it is the device of another host".to_owned()
            }
            Outcome::Off if self.is_heard => {
                format!(
                    "says that {} is off, but it runs: check the device's name for it",
                    self.node
                )
            }
            Outcome::Done | Outcome::On | Outcome::Off => String::new(),
            Outcome::Failed { why } => why.clone(),
            Outcome::TimedOut => "no answer in time".to_owned(),
            Outcome::NotStarted { why } => format!("not started: {why}"),
        }
    }
}

/// A witness needs only the key of the cluster. Its unit runs it as a user of its own, in the group
/// of the daemon.
fn witness(config: &Config) -> Vec<Diagnosis> {
    let text = format!("votes in cluster {}, and serves no address", config.cluster);
    let key = config.secret.as_deref().map(|path| {
        if let Some(invalid) = invalid_keys(path) {
            return invalid;
        }
        let shown = path.display();
        match std::fs::metadata(path).map(|about| about.permissions().mode() & 0o040 != 0) {
            Ok(is_shared) if is_shared || key_copies::copy_of(path).is_some() => {
                Diagnosis::good("secret", shown.to_string())
            }
            Ok(_) => {
                let text =
                    format!("{shown}: the witness runs in the group {DAEMON} and must read it");
                Diagnosis::bad("secret", text).fix(image::share_command(shown))
            }
            Err(error) => Diagnosis::bad("secret", format!("{shown}: {error}"))
                .fix(format!("copy it from another host to {shown}")),
        }
    });
    [Diagnosis::good("witness", text)].into_iter().chain(key).collect()
}

/// The paragraphs of `init` and `join` for a host whose own address may change, or whose card prevents drains.
pub(super) async fn host_warnings(config: &Config, name: &str) -> String {
    let mut all = drain::large_receive(config);
    all.extend(host::leased_address(config, name).await);

    let paragraph = |Diagnosis { text, fix, .. }| {
        Some(format!("warning: {text}. To prevent that, {}.\n\n", fix?))
    };
    all.into_iter().filter_map(paragraph).collect()
}

/// A note if an outage would reach nobody.
fn nobody_told(config: &Config) -> Option<Diagnosis> {
    if config.hooks.iter().any(|hook| hook.gets_alerts() || hook.on.contains(&On::Any)) {
        return None;
    }

    let text =
        "vipd sends no alerts, so nobody hears of an outage unless other monitoring watches it";
    let fix = "add a `[[hook]]` with `on = [\"alert\"]`, as \"Alerts\" in monitoring.md shows";
    Some(Diagnosis::new("alerts", Verdict::Note, text.to_owned()).fix(fix))
}

/// Runs all tests. This takes some seconds.
pub(crate) async fn examine(config: &Arc<Config>, host: &HostInfo<'_>) -> Report {
    let (node, votes_only) = match host.member {
        Some(Member::Node(ix)) => (Some(ix), false),
        Some(Member::Witness(_)) => (None, true),
        None => (None, false),
    };
    let mut results = if votes_only { witness(config) } else { Vec::new() };
    results.extend(readable(host.file, host.rights));
    results.extend(host.earlier.iter().cloned());
    let network = async {
        let Some(member) = host.member else {
            let unknown = unknown_host(config, host.name, true);
            return Vec::from_iter(unknown.map(|one| Diagnosis { verdict: Verdict::Error, ..one }));
        };
        let file = Arc::clone(config);
        let facts = tokio::task::spawn_blocking(move || network::gather(&file, member)).await;
        network::evaluate(config, member, &facts.unwrap_or_default(), host.status)
    };
    let checks = join_all(
        config.checks.iter().filter_map(|check| Some(run_check(config, check, node?, host.status))),
    );
    let devices =
        async { if votes_only { None } else { Some(devices(config, node, host.status).await) } };
    let (network, checks, devices) = tokio::join!(network, checks, devices);
    results.extend(network);
    if let Some(me) = node {
        // The package mounts that file system when vipd starts.
        if host.status.is_some() || !List::is_installed() || image::is_inside() {
            results.push(gate(host.gate_dir, config.needs_lease()));
        }
        results.extend(host::run_tests(config, host.status));
        results.extend(lease::run_tests(config, me, host.status).await);
        results.extend(proxy_check::nothing_watched(config));
        results.extend(nobody_told(config));
        results.extend(untested_proxy(config).await);
        results.extend(proxy_check::unlike_on_backups(config).await);
        results.extend(nonlocal_bind::missing(config).await);
        results.extend(blind_pair(config, host.name));
        results.extend(drain::run_tests(config, host.status.is_some()).await);
        results.extend(scripts::against_drains(config));
        results.extend(routed::run_tests(config, host.status).await);
    }
    if let Some(status) = host.status.filter(|_| host.member.is_some()) {
        results.extend(reach::run_tests(config, status).await);
    }
    results.extend(host::leased_address(config, host.name).await);
    results.extend(clock().filter(|_| host.member.is_some()));
    results.extend(checks);
    if let Some(sessions) = config.sessions.as_ref().filter(|_| !votes_only) {
        results
            .extend(join_all(sessions.servers.iter().map(|s| session_access(*s, sessions))).await);
    }
    if let Some(devices) = &devices {
        results.extend(cut_times(config, node, devices, Times::open(host.state_dir)).await);
    }
    Report { host: results, devices }
}

/// The status of the vipd of this host. After a start or a reload it does not know the other hosts
/// and their files yet, so this waits for them, but not for long: they may be off.
pub async fn status(socket: &Path) -> Option<Status> {
    let client = Client::new(socket.to_owned());
    let is_final = |status: &Option<Status>| status.as_ref().is_none_or(network::knows_peers);

    let mut last = None;
    let ask = async || {
        last = client.status().await.ok();
        is_final(&last).then_some(())
    };
    poll_until(PEERS_LIMIT, ask).await;
    last
}

/// The status of now, if a group has moved since the one `before`.
pub(crate) async fn status_after_move(socket: &Path, before: Option<&Status>) -> Option<Status> {
    let holders = |status: &Status| -> Vec<_> {
        status.groups.iter().map(|group| (group.active.clone(), group.since)).collect()
    };
    let before = holders(before?);
    Client::new(socket.to_owned()).status().await.ok().filter(|now| holders(now) != before)
}

/// How long this host may take to switch each of the others off, and what follows from that if two
/// nodes lose each other.
pub(crate) async fn cut_times(
    config: &Config,
    host: Option<usize>,
    answers: &[Answer],
    mut times: Times,
) -> Vec<Diagnosis> {
    let agents = Agents::new(Path::new(&format!("vipctl doctor {}", std::process::id())));
    let mut results = Vec::new();
    for (_, node) in config.nodes.iter().enumerate().filter(|(ix, _)| host != Some(*ix)) {
        for device in &node.fence {
            let asked = answers.iter().find(|a| {
                a.node == node.name && (a.level, &a.agent) == (device.level, &device.agent)
            });
            if let Some(answer) = asked.filter(|answer| answer.verdict() == Verdict::Ok) {
                times.record_answer(&node.name, device, answer.run.took);
            }
        }
        let estimate = times.estimate(&agents, &node.name, &node.fence).await;
        results.extend(estimate.and_then(|estimate| estimate.describe(config)).map(
            |(text, fix)| match fix {
                Some(fix) => Diagnosis::new("fencing", Verdict::Warning, text).fix(fix),
                None => Diagnosis::good("fencing", text),
            },
        ));
    }
    results
}

/// Whether a check tests a proxy that should not run on this host now.
fn is_idle(config: &Config, me: usize, check: &Check, status: Option<&Status>) -> bool {
    let mut known = status
        .iter()
        .flat_map(|s| &s.groups)
        .flat_map(|g| &g.checks)
        .filter(|c| c.name == check.name)
        .peekable();
    if known.peek().is_some() {
        known.all(|c| c.idle)
    } else {
        proxy_checks::is_for_holders(config, me, check)
    }
}

/// Whether a check only fails for a port that has gone from every host.
fn is_outdated(check: &Check, status: Option<&Status>) -> bool {
    let Some(status) = status else { return false };
    let groups = status.groups.iter().filter(|g| g.checks.iter().any(|c| c.name == check.name));
    let mut own = groups.flat_map(|g| &g.candidates).filter(|host| host.node == status.node);

    // Any failure that counts would make the standing worse.
    own.any(|host| host.standing == Some(Standing::PortGone.into()))
}

/// Runs a check once, as the daemon would.
async fn run_check(
    config: &Config,
    check: &Check,
    me: usize,
    status: Option<&Status>,
) -> Diagnosis {
    if is_idle(config, me, check, status) {
        return Diagnosis::good("check", format!("{}: it counts only on the holder", check.name));
    }
    let mut prober = Prober::in_file(check, config);
    let found = prober.probe(check.timeout).await;
    if let (Ok(found), Some(Sign::Redirected)) = (&found, prober.clues().sign) {
        let text = format!("{} tests nothing: {found}", check.name);
        return Diagnosis::new("check", Verdict::Warning, text).fix(Check::AFTER_REDIRECT);
    }

    let verdict = match (&found, check.effect) {
        (Ok(_), _) | (Err(ProbeError::Failed(_)), Effect::Role) => Verdict::Ok,
        (Err(ProbeError::Unknown(_)), _) if matches!(check.what, Probe::Progress(_)) => {
            Verdict::Warning
        }
        (Err(ProbeError::Failed(_)), Effect::Disqualify) if is_outdated(check, status) => {
            Verdict::Warning
        }
        (Err(ProbeError::Unknown(_)), _)
        | (Err(ProbeError::Failed(_)), Effect::Disqualify | Effect::Require) => Verdict::Error,
        (Err(ProbeError::Failed(_)), Effect::Score(_) | Effect::Warn) => Verdict::Warning,
    };
    if found.is_ok()
        && let Some(warning) = proxy_check::closed_test_port(check)
    {
        return warning;
    }

    let found = found.unwrap_or_else(|why| why.to_string());
    let result = Diagnosis::new("check", verdict, format!("{}: {found}", check.name));
    if verdict == Verdict::Ok {
        return result;
    }
    result.fix(format!("repair what check {} tests, or correct the check in the file", check.name))
}

/// A result if the daemon could not read its file at the next start.
pub(crate) fn readable(path: &Path, rights: Rights) -> Option<Diagnosis> {
    let denied = std::fs::File::open(path).err()?.kind() == std::io::ErrorKind::PermissionDenied;
    let shown = path.display();
    let text = format!("{DAEMON} may not read {shown}: its next start or reload fails");
    let result = Diagnosis::bad("file", text).fix(image::share_command(shown));
    (denied && rights == Rights::Daemon).then_some(result)
}

/// Whether vipd could end the sessions of a failed host on this server.
async fn session_access(server: SocketAddr, with: &Sessions) -> Diagnosis {
    let run_check = tokio::time::timeout(SERVER_LIMIT, sessions::try_out(server, with)).await;
    let (verdict, text) = match run_check {
        Ok(Ok(())) => (Verdict::Ok, format!("{} may end sessions on {server}", with.user)),
        Ok(Err(failed)) => (Verdict::Error, format!("{server}: {}", failed.why)),
        Err(_) => {
            (Verdict::Error, format!("{server}: no answer within {} s", SERVER_LIMIT.as_secs()))
        }
    };
    let result = Diagnosis::new("sessions", verdict, text);
    if verdict == Verdict::Ok {
        return result;
    }
    result.fix(format!("let {} log in there, with the right to end sessions", with.user))
}

/// Whether the gate is on a BPF file system, where it outlives vipd.
fn gate(dir: &Path, needs_lease: bool) -> Diagnosis {
    let above = dir.ancestors().find(|d| d.exists()).unwrap_or(Path::new("/"));
    let kind = nix::sys::statfs::statfs(above).map(|s| s.filesystem_type());
    let fix = image::choose(
        "`systemctl restart vipd-gate.service`",
        "mount the host's /sys/fs/bpf/vipd at /run/vipd-bpf",
    );
    match kind {
        Ok(kind) if kind == nix::sys::statfs::BPF_FS_MAGIC => {
            Diagnosis::good("gate", format!("{} is on a BPF file system", dir.display()))
        }
        Ok(_) => {
            let text = format!(
                "{} is not on a BPF file system: vipd runs without the kernel's gate, and does not serve \
                 groups that need a lease",
                dir.display()
            );
            let verdict = if needs_lease { Verdict::Error } else { Verdict::Warning };
            Diagnosis::new("gate", verdict, text).fix(fix)
        }
        Err(e) => Diagnosis::bad("gate", format!("{}: {e}", above.display())).fix(fix),
    }
}

fn clock() -> Option<Diagnosis> {
    let source = timekeeping::source()?;
    // A virtual machine has this clock: that is no fault.
    let is_virtual = timekeeping::is_paravirtual(&source);
    let why = if is_virtual { ": do not pause this machine while it serves" } else { "" };
    Some(Diagnosis::good("clock", format!("{source}{why}")))
}

/// Asks every device for its status, all at the same time. Each has its own time limit.
async fn devices(config: &Config, host: Option<usize>, status: Option<&Status>) -> Vec<Answer> {
    let agents = Agents::new(Path::new(&format!("vipctl doctor {}", std::process::id())));
    let all = config.nodes.iter().enumerate().flat_map(|(i, node)| {
        let mut devices: Vec<&Device> = node.fence.iter().collect();
        devices.sort_by_key(|d| d.level);
        devices.into_iter().map(move |d| (i, node.name.as_str(), d))
    });
    let asked = all.map(|(i, node, device)| {
        let agents = &agents;
        let mut voters = status.iter().flat_map(|s| &s.voting).flat_map(|voting| &voting.voters);
        let all = &config.nodes[i].fence;
        let is_heard = voters.any(|voter| voter.name == node && voter.alive)
            && sole_supplies(all).any(|sole| all[sole.index()] == *device);
        async move {
            Answer {
                node: node.to_owned(),
                level: device.level,
                agent: device.agent.clone(),
                run: agents.probe(device, node).await,
                is_here: host == Some(i),
                is_heard,
            }
        }
    });
    join_all(asked).await
}

impl Report {
    /// All results, for programs.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let host = self.host.iter().cloned().map(Finding::from);
        let devices = self.devices.iter().flatten().map(|device| Finding {
            about: "fence".to_owned(),
            verdict: device.verdict(),
            text: format!(
                "{} of {}: {} {}",
                device.agent,
                device.node,
                device.power(),
                device.text()
            ),
            fix: None,
            line: None,
            column: None,
        });
        host.chain(devices).collect()
    }

    /// Whether any test failed.
    pub(crate) fn is_bad(&self) -> bool {
        self.host.iter().any(|l| l.verdict == Verdict::Error)
            || self.devices.iter().flatten().any(|d| d.verdict() == Verdict::Error)
    }

    /// All results for people: first the faults with their fixes, then what works.
    pub fn text(&self, color: bool) -> String {
        let mut out = String::new();
        let wrong = self.host.iter().filter(|result| result.verdict != Verdict::Ok);
        for result in wrong {
            let word = label(result.verdict, color);
            let _ = writeln!(out, "{word}  {}: {}", result.name, result.text);
            if let Some(fix) = &result.fix {
                let _ = writeln!(out, "{:7}  fix: {}", "", fix.replace('\n', FIX_MARGIN));
            }
        }
        let good = self.host.iter().filter(|result| result.verdict == Verdict::Ok);
        for result in good {
            let _ =
                writeln!(out, "{}  {}: {}", label(result.verdict, color), result.name, result.text);
        }
        let Some(devices) = self.devices.as_ref().filter(|all| !all.is_empty()) else {
            return out;
        };
        let width = |head: &str, of: fn(&Answer) -> &str| {
            let widths = devices.iter().map(|d| of(d).chars().count());
            widths.chain([head.len()]).max().unwrap_or_default()
        };
        let (node, agent) = (width("NODE", |d| &d.node), width("AGENT", |d| &d.agent));
        let _ = writeln!(
            out,
            "\n{:<node$}  LEVEL  {:<agent$}  ANSWER   POWER  {:>7}",
            "NODE", "AGENT", "TOOK"
        );
        for d in devices {
            let took = seconds(d.run.took);
            let line = format!(
                "{:<node$}  {:<5}  {:<agent$}  {}  {:<5}  {took:>7}  {}",
                d.node,
                d.level,
                d.agent,
                label(d.verdict(), color),
                d.power(),
                d.text()
            );
            let _ = writeln!(out, "{}", line.trim_end());
        }
        out
    }
}

fn seconds(t: Duration) -> String {
    format!("{:.2} s", t.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(node: &str, outcome: Outcome, is_here: bool) -> Answer {
        let run = Run { outcome, output: String::new(), took: Duration::from_millis(84) };
        Answer {
            node: node.to_owned(),
            level: 1,
            agent: "fence_x".to_owned(),
            run,
            is_here,
            is_heard: false,
        }
    }

    #[test]
    fn a_device_that_says_off_for_a_node_that_is_heard_is_an_error() {
        let off = answer("hap2", Outcome::Off, false);
        assert_eq!(off.verdict(), Verdict::Ok);
        assert_eq!(Answer { is_heard: true, ..off }.verdict(), Verdict::Error);
    }

    #[test]
    fn faults_come_first_and_devices_are_a_table() {
        let failed = Outcome::Failed { why: "Connection timed out".to_owned() };
        let result = Diagnosis::good("secret", "/s".to_owned());
        let wrong = Diagnosis::bad("address", "there is none".to_owned()).fix("add it");
        let mut report = Report {
            host: vec![result, wrong],
            devices: Some(vec![
                answer("hap1", Outcome::On, true),
                answer("hap22", Outcome::Off, false),
                answer("hap3", failed, false),
                answer("hap4", Outcome::TimedOut, false),
            ]),
        };
        let expected = "\
ERROR    address: there is none
         fix: add it
ok       secret: /s

NODE   LEVEL  AGENT    ANSWER   POWER     TOOK
hap1   1      fence_x  ok       on      0.08 s
hap22  1      fence_x  ok       off     0.08 s
hap3   1      fence_x  ERROR    -       0.08 s  Connection timed out
hap4   1      fence_x  ERROR    -       0.08 s  no answer in time
";
        assert_eq!(report.text(false), expected);
        report.host.clear();
        assert!(report.is_bad());
        report.devices = Some(vec![answer("hap1", Outcome::On, true)]);
        assert!(!report.is_bad());
        report.devices = Some(vec![answer("hap1", Outcome::Off, true)]);
        assert!(report.is_bad(), "a host that asks has power");
        assert!(report.text(false).contains("it is the device of another host"));
    }
}
