//! `vipctl check`: finds mistakes in a configuration, and in the files that it names.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;

use crate::api::output::{self, Finding, Findings};
use crate::cli::{self, CheckArgs, Common, DoctorArgs, STATE_DIR, exit};
use crate::config::{self, Diagnostic, Member, Severity};
use crate::daemon::kernel::uses::Uses;
use crate::gate::{self, Flaw, Obstacle};
use crate::io::fence;
use crate::io::fence::times::Times;
use crate::io::net::vrf;
use crate::io::process::root::{self, list::List};
use crate::io::system::rights::{self, DAEMON, Rights};
use crate::io::system::trust::{self, Distrust};

use super::doctor::{self, Diagnosis, HostInfo, Verdict};
use super::failure::Failure;
use super::terminal::{json, print_text, stdout_color};
use super::{file, runtime};

/// How often `vipctl doctor` runs its tests if addresses move meanwhile.
const DOCTOR_ATTEMPTS: u8 = 3;

/// Checks the file and the files that it names, then explains what the configuration means.
pub(crate) fn check(common: &Common, args: &CheckArgs) -> Result<u8, Failure> {
    let color = stdout_color(common.color);
    let (name, text) = file(&args.file)?;
    let (config, mut found) = match config::parse(&text) {
        Ok(good) => good,
        Err(mistakes) => return refuse(common, &mistakes, &name, &text),
    };
    let mut out = config::render(&found, &name, &text, color);
    let mut findings: Vec<_> = found.iter().map(|d| pointed(d, &name, &text)).collect();
    for (name, text, more) in proxies(&config) {
        out += &config::render(&more, &name, &text, color);
        findings.extend(more.iter().map(|d| pointed(d, &name, &text)));
        found.extend(more);
    }
    let host = this_host(&config, args.node.as_deref());
    let mut others = kernel(&config, &host);
    others.extend(interfaces(&config, &host));
    others
        .extend(runtime()?.block_on(doctor::too_short(&config, &host)).into_iter().map(diagnosed));
    let local = config.on_host(&host);
    others.extend(scripts(&local, output::Verdict::Warning));
    others.extend(unlisted(&local).filter(|_| config.find_node(&host).is_some()));
    others.extend(secret_files(&config, &args.file)?);
    let systemd = runtime()?.block_on(doctor::systemd_faults(&config, &host));
    others.extend(systemd.into_iter().map(diagnosed));
    others.extend(devices(&config)?);
    others.extend(doctor::unusable_agents(&config).map(diagnosed));
    others.extend(cut_times(&config)?);
    others.extend(arp_rate(&config));
    others.extend(runtime()?.block_on(doctor::untested_proxy(&config)).map(diagnosed));
    others.extend(doctor::blind_pair(&config, &host).map(diagnosed));
    out.extend(others.iter().map(|finding| finding_text(finding, color)));
    let worst = others.iter().map(|finding| finding.verdict).max();
    let errors = worst == Some(output::Verdict::Error);
    let warnings = !found.is_empty() || worst >= Some(output::Verdict::Warning);
    findings.extend(others);
    for line in config.meaning() {
        out += &line;
        out.push('\n');
    }
    if common.json {
        out = json(&Findings::new(findings, Timestamp::now()));
    }
    print_text(common, &out)?;
    if let Some(node) = &args.node {
        config.find(node).map_err(|e| Failure::Other(e.to_string()))?;
    }
    Ok(if errors || (args.strict && warnings) { exit::FAILED } else { exit::OK })
}

/// Checks the files of the proxies. Returns the name, the text and the findings of each.
fn proxies(config: &config::Config) -> Vec<(String, String, Vec<Diagnostic>)> {
    let files = config.proxy_files().into_iter().filter_map(|(path, vips)| {
        // The proxy need not exist on the host that runs the check.
        let text = std::fs::read_to_string(path).ok()?;
        let found = config::lint::haproxy(&text, &vips);
        Some((path.display().to_string(), text, found))
    });
    files.collect()
}

/// Shows why a file is invalid.
pub(crate) fn refuse(
    common: &Common,
    mistakes: &[Diagnostic],
    name: &str,
    text: &str,
) -> Result<u8, Failure> {
    let out = if common.json {
        let findings = mistakes.iter().map(|d| pointed(d, name, text)).collect();
        json(&Findings::new(findings, Timestamp::now()))
    } else {
        config::render(mistakes, name, text, stdout_color(common.color))
    };
    print_text(common, &out)?;
    Ok(exit::FAILED)
}

/// Converts a diagnostic with its position in the file.
fn pointed(found: &Diagnostic, name: &str, text: &str) -> Finding {
    let (line, column) = config::position(text, found.span.start);
    let verdict = match found.severity {
        Severity::Error => output::Verdict::Error,
        Severity::Warning => output::Verdict::Warning,
    };
    Finding {
        fix: found.help.clone(),
        line: Some(line),
        column: Some(column),
        ..plain(name.to_owned(), verdict, found.message.clone())
    }
}

fn plain(about: String, verdict: output::Verdict, text: String) -> Finding {
    Finding { about, verdict, text, fix: None, line: None, column: None }
}

/// The name under which this host is compared with the file: `node` if it has that one's address,
/// otherwise its own.
fn this_host(config: &config::Config, node: Option<&str>) -> String {
    let named = config.voters().find(|voter| Some(voter.name) == node);
    let here = named.filter(|voter| voter.addresses().any(vrf::is_own));
    here.map_or_else(|| cli::host_name().unwrap_or_default(), |voter| voter.name.to_owned())
}

/// Tries the kernel's gate, if this host is a node. It needs root's rights, which the later checks
/// give up.
fn kernel(config: &config::Config, host: &str) -> Vec<Finding> {
    let Ok(Member::Node(me)) = config.find(host) else { return Vec::new() };
    let finding = |verdict, text| plain("kernel".to_owned(), verdict, text);
    if !nix::unistd::geteuid().is_root() {
        let text = "only root can check whether this host's kernel accepts the gate";
        return vec![finding(output::Verdict::Note, text.to_owned())];
    }
    let (verdict, effect) = if config.needs_lease() {
        (output::Verdict::Error, "this host would not serve groups with a lease")
    } else if config.groups.iter().any(|group| group.virtual_mac) {
        (output::Verdict::Error, "this host would not use the virtual MAC address")
    } else {
        (output::Verdict::Warning, "this host would go on answering if vipd is killed")
    };
    let describe = |flaw| match flaw {
        Flaw::Kernel(why) => finding(verdict, format!("{effect}: {why}")),
        Flaw::Blocked(Obstacle { what, remedy }) => {
            Finding { fix: Some(remedy), ..finding(verdict, format!("{effect}: {what}")) }
        }
        Flaw::Closed(Obstacle { what, remedy }) => {
            let text = format!("clients could not reach the addresses by one interface: {what}");
            Finding { fix: Some(remedy), ..finding(output::Verdict::Warning, text) }
        }
        Flaw::NoPacketFilter(why) => finding(
            output::Verdict::Warning,
            format!("an interface that appears while vipd is dead would have no gate: {why}"),
        ),
    };
    let needed = Uses::of(config, me).interfaces().unwrap_or_default();
    gate::flaws(&needed).into_iter().map(describe).collect()
}

/// Checks the files of keys and passwords, if this host is in the configuration. From here on, all
/// checks run with the daemon's rights.
fn secret_files(config: &config::Config, path: &Path) -> Result<Vec<Finding>, Failure> {
    let rights = take_rights()?;
    let is_host = cli::host_name().is_ok_and(|name| config.find(&name).is_ok());
    // Only root and vipd's own user can find out which files vipd may read.
    if !is_host || rights == Rights::Own {
        return Ok(Vec::new());
    }
    // vipd does not read other files.
    let file = Some(path).filter(|path| *path == Path::new(cli::CONFIG_FILE));
    let readable = file.and_then(|path| doctor::readable(path, rights));
    let all = doctor::secrets(config, rights).into_iter().chain(readable);
    Ok(all.filter(|look| look.verdict != Verdict::Good).map(diagnosed).collect())
}

/// Compares the file with the interfaces of this host, if it is one of the nodes.
fn interfaces(config: &config::Config, host: &str) -> impl Iterator<Item = Finding> + use<> {
    let found = doctor::interfaces_before_start(config, host);
    found.into_iter().map(diagnosed).map(|finding| {
        let verdict = finding.verdict.max(output::Verdict::Note);
        Finding { verdict, ..finding }
    })
}

/// A note if the file has too many addresses for a switch that limits ARP.
fn arp_rate(config: &config::Config) -> Option<Finding> {
    let (count, most) = (config.arp_addresses().count(), config::Announce::MAX_LIMITED);
    let text = format!(
        "with {count} IPv4 addresses, a host can send more than 15 ARP packets a second; vipd stays \
         below that only with up to {most}. A switch that inspects ARP may shut the port, and \
         clients then lose that host"
    );
    let fix = "if your switches inspect ARP, raise their limit for the ports of these hosts";
    let note = plain("network".to_owned(), output::Verdict::Note, text);
    (count > most).then(|| Finding { fix: Some(fix.to_owned()), ..note })
}

/// Converts a result of `vipctl doctor`.
fn diagnosed(look: Diagnosis) -> Finding {
    Finding { fix: look.fix, ..plain(look.name.to_owned(), look.verdict.into(), look.text) }
}

/// Checks the files of the scripts. One that vipd would refuse to run is an error for a hook, and
/// gets `refused_check` for a check.
pub(super) fn scripts(config: &config::Config, refused_check: output::Verdict) -> Vec<Finding> {
    let hooks = config.hooks.iter().filter_map(|hook| {
        let config::HookKind::Run { argv, user } = &hook.what else { return None };
        script(("hook", &hook.name), argv, user.as_deref(), output::Verdict::Error)
    });
    let checks = config.checks.iter().filter_map(|check| {
        let config::Probe::Run { argv, user } = &check.what else { return None };
        // vipd runs a check without `user` whoever owns its program, so it refuses none.
        script(("check", &check.name), argv, user.as_deref(), refused_check)
            .filter(|found| user.is_some() || found.verdict == output::Verdict::Note)
    });
    hooks.chain(checks).collect()
}

/// Without `user`, vipd runs a script as `nobody` or as its own user, so either may own it.
fn script(
    (kind, name): (&str, &str),
    argv: &[String],
    user: Option<&str>,
    refused: output::Verdict,
) -> Option<Finding> {
    let users = user.map_or(vec!["nobody", "vipd"], |user| vec![user]);
    let uids: Vec<_> = users.iter().filter_map(|user| trust::uid(user)).collect();
    let checked = match user.filter(|_| List::is_installed()) {
        Some(user) => {
            let (user, argv) = (user.to_owned(), argv.to_vec());
            root::scripts::check_files(&config::Script { user, recipient: String::new(), argv })
        }
        None => trust::check_program(Path::new(argv.first()?), &uids),
    };
    let (verdict, text) = match checked {
        Ok(()) if user.is_some() && uids.is_empty() => {
            (output::Verdict::Warning, format!("this host has no user {}", users.concat()))
        }
        Ok(()) => return None,
        // The script need not exist on the host that runs the check.
        Err(why @ Distrust::Missing(_)) => (output::Verdict::Note, format!("{why} on this host")),
        Err(why @ Distrust::Unsafe { why: trust::Flaw::Unreadable(_), .. }) if user.is_some() => {
            (output::Verdict::Note, format!("only root can check {why}"))
        }
        Err(why) => (refused, format!("vipd would refuse to run it: {why}")),
    };
    Some(plain(kind.to_owned(), verdict, format!("{kind} {name}: {text}")))
}

/// Finds the scripts that the package would not run, because root's list does not have them.
fn unlisted(config: &config::Config) -> impl Iterator<Item = Finding> + use<> {
    let needed = config.scripts_with_user().into_iter();
    let needed = needed.filter(|script| script.user != DAEMON && List::is_installed());
    List::refusals(needed).into_iter().map(|why| {
        plain(
            "script".to_owned(),
            output::Verdict::Warning,
            format!("a script would not run: {why}"),
        )
    })
}

/// Compares the settings of the fence devices with the options of their agents on this host.
fn devices(config: &config::Config) -> Result<Vec<Finding>, Failure> {
    if !config.has_devices() {
        return Ok(Vec::new());
    }
    let scope = format!("vipctl check {}", std::process::id());
    let agents = fence::Agents::new(Path::new(&scope));
    let found = runtime()?.block_on(fence::check::devices(&agents, config));
    let found = found.into_iter().map(|found| {
        let verdict = match found.severity {
            Some(Severity::Error) => output::Verdict::Error,
            Some(Severity::Warning) => output::Verdict::Warning,
            None => output::Verdict::Note,
        };
        let of = if found.node.is_empty() { String::new() } else { format!("{}: ", found.node) };
        plain("fence".to_owned(), verdict, format!("{of}{}: {}", found.agent, found.text))
    });
    Ok(found.collect())
}

/// How long this host may take to switch the other one of two nodes off, according to its records.
fn cut_times(config: &config::Config) -> Result<Vec<Finding>, Failure> {
    let Ok(Member::Node(host)) = config.find(&cli::host_name().unwrap_or_default()) else {
        return Ok(Vec::new());
    };
    let agents = fence::Agents::new(Path::new(&format!("vipctl check {}", std::process::id())));
    let times = Times::open(Path::new(STATE_DIR));
    let mut found = Vec::new();
    for (_, node) in config.nodes.iter().enumerate().filter(|(ix, _)| *ix != host) {
        let estimate = runtime()?.block_on(times.estimate(&agents, &node.name, &node.fence));
        let text = estimate.and_then(|estimate| estimate.describe(config));
        found.extend(text.map(|(text, fix)| Finding {
            fix,
            ..plain("fence".to_owned(), output::Verdict::Note, text)
        }));
    }
    Ok(found)
}

/// Formats a finding.
fn finding_text(finding: &Finding, color: bool) -> String {
    let (word, on) = match finding.verdict {
        output::Verdict::Error => ("error", "\x1b[1;31m"),
        output::Verdict::Warning => ("warning", "\x1b[33m"),
        output::Verdict::Note | output::Verdict::Ok => ("note", "\x1b[1m"),
    };
    let word = if color { format!("{on}{word}\x1b[0m") } else { word.to_owned() };
    // The further lines of a fix begin below its first one.
    let fix = finding.fix.as_ref().map(|fix| fix.replace('\n', "\n       "));
    let fix = fix.map_or_else(String::new, |fix| format!("  fix: {fix}\n"));
    format!("{word}: {}\n{fix}", finding.text)
}

fn take_rights() -> Result<Rights, Failure> {
    // The checks report a key that they cannot read.
    let _ = crate::io::state::key_copies::refresh();
    rights::become_daemon().map_err(|e| {
        Failure::Other(format!(
            "cannot run the checks as user {DAEMON}: {e}\nCheck `id {DAEMON}`, and that this \
             shell has CAP_SETUID and CAP_SETGID"
        ))
    })
}

pub(super) async fn examine(common: &Common, args: &DoctorArgs) -> Result<u8, Failure> {
    let color = stdout_color(common.color);
    let (name, text) = file(&args.file)?;
    let config = match config::parse(&text) {
        Ok((config, _)) => config,
        Err(mistakes) => return refuse(common, &mistakes, &name, &text),
    };
    let host = match &args.node {
        Some(node) => node.clone(),
        None => cli::host_name().map_err(|e| Failure::Other(e.to_string()))?,
    };
    let config = Arc::new(config.on_host(&host));
    if rights::is_another_user() {
        let text =
            format!("doctor tests with the rights of {DAEMON}: run it as root, or with sudo");
        return Err(Failure::Other(text));
    }
    let network = doctor::network_settings(&config);
    let member = config.find(&host).ok();
    let is_witness = matches!(member, Some(Member::Witness(_)));
    let socket = if is_witness { common.witness_socket() } else { common.socket() };
    // Only root can ask a witness, so this comes first.
    let mut status = doctor::status(&socket).await;
    let rights = take_rights()?;
    let mut attempts = 1..DOCTOR_ATTEMPTS;
    let report = loop {
        let here = HostInfo {
            member,
            name: &host,
            gate_dir: &args.gate_dir,
            state_dir: &args.state_dir,
            file: &args.file,
            network: &network,
            rights,
            status: status.as_ref(),
        };
        let report = doctor::examine(&config, &here).await;
        if !report.is_bad() || attempts.next().is_none() {
            break report;
        }
        // The tests compare what they see with the holders in the status.
        match doctor::status_after_move(&socket, status.as_ref()).await {
            Some(newer) => status = Some(newer),
            None => break report,
        }
    };
    let text = if common.json {
        json(&Findings::new(report.findings(), Timestamp::now()))
    } else {
        report.text(color)
    };
    print_text(common, &text)?;
    Ok(if report.is_bad() { exit::FAILED } else { exit::OK })
}
