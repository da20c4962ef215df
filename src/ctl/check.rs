//! `vipctl check`: finds mistakes in a configuration, and in the files that it names.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use vipd_data::finding::Verdict;
use vipd_formats::config::{self, Diagnostic, Member, Severity, redact};
use vipd_linux::fence::times::Times;
use vipd_linux::net::local::is_here;
use vipd_linux::system::file::{STATE, read_text};
use vipd_linux::system::rights::{self, DAEMON, Rights};

use crate::api::output::{Finding, Findings};
use crate::cli::{self, CheckArgs, Common, DoctorArgs, STATE_DIR, exit};
use crate::daemon::state::renamed;
use crate::preflight::address_in_use::strangers;
use crate::preflight::{Diagnosis, Preflight, Purpose, unknown_host};
use crate::setup::instance;

use super::doctor::nonlocal_bind::{self, Setting};
use super::doctor::{self, HostInfo};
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
    let hidden = redact::hidden_values(&text, "");
    let has_hidden = !hidden.is_empty();
    found.extend(hidden);

    let mut out = config::render(&found, &name, &text, color);
    let mut findings: Vec<_> = found.iter().map(|d| pointed(d, &name, &text)).collect();
    for (name, text, more) in proxies(&config) {
        out += &config::render(&more, &name, &text, color);
        findings.extend(more.iter().map(|d| pointed(d, &name, &text)));
        found.extend(more);
    }
    let mut others = runtime()?.block_on(test_host(&config, args))?;
    others.extend(default_times(&config, &text).map(Finding::from));
    out.extend(others.iter().map(|finding| finding_text(finding, color)));
    let worst = others.iter().map(|finding| finding.verdict).max();
    let errors = has_hidden || worst == Some(Verdict::Error);
    let warnings = !found.is_empty() || worst >= Some(Verdict::Warning);
    findings.extend(others);
    for line in config.meaning() {
        out += &printable(&line);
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
    let files = config.proxy_files().into_iter().filter_map(|(path, mut vips)| {
        vips.retain(|ip| !Setting::of(*ip).is_on());
        // The proxy need not exist on the host that runs the check.
        let text = read_text(path, STATE).ok()?;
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
        Severity::Error => Verdict::Error,
        Severity::Warning => Verdict::Warning,
    };
    Finding {
        about: name.to_owned(),
        verdict,
        text: found.message.clone(),
        fix: found.help.clone(),
        line: Some(line),
        column: Some(column),
    }
}

/// The name under which this host is compared with the file: `node` if it has that one's address,
/// otherwise its own.
fn this_host(config: &config::Config, node: Option<&str>) -> String {
    let named = config.voters().find(|voter| Some(voter.name) == node);
    let here = named.filter(|voter| voter.addresses().any(is_here));
    here.map_or_else(
        || own_name(config, STATE_DIR.as_ref()).unwrap_or_default(),
        |voter| voter.name.to_owned(),
    )
}

/// The name of this host, or its former one if vipd would go on with that.
fn own_name(config: &config::Config, state_dir: &Path) -> Result<String, Failure> {
    let host = cli::host_name().map_err(|e| Failure::Other(e.to_string()))?;
    Ok(renamed::former_node(config, &host, state_dir).map_or(host, |node| node.name.clone()))
}

/// Compares the file with this host, which need not be in it. This gives up root's rights.
async fn test_host(config: &config::Config, args: &CheckArgs) -> Result<Vec<Finding>, Failure> {
    let host = this_host(config, args.node.as_deref());
    let member = config.find(&host).ok();
    let installed = std::fs::canonicalize(cli::CONFIG_FILE).ok();
    let is_installed = installed.is_some() && installed == args.file.canonicalize().ok();
    let is_running = !instance::running().is_empty();
    let tests = Preflight { config: Arc::new(config.clone()), member, purpose: Purpose::Check };
    let mut found = tests.host();
    found.extend(unknown_host(config, &host, is_installed).filter(|_| args.node.is_none()));
    let rights = take_rights()?;
    found.extend(tests.files(rights));
    found.extend(doctor::readable(&args.file, rights).filter(|_| is_installed && member.is_some()));
    found.extend(tests.services().await);
    found.extend(strangers(config, is_running).await);
    found.extend(doctor::too_short(config, &host).await);
    if let Some(Member::Node(me)) = member {
        let times = doctor::cut_times(config, Some(me), &[], Times::open(STATE_DIR.as_ref())).await;
        let note = |time| Diagnosis { name: "fence", verdict: Verdict::Note, ..time };
        found.extend(times.into_iter().map(note));
        found.extend(nonlocal_bind::missing(config).await);
    }
    found.extend(arp_rate(config));
    found.extend(doctor::untested_proxy(config).await);
    found.extend(doctor::blind_pair(config, &host));
    Ok(found.into_iter().filter(|one| one.verdict != Verdict::Ok).map(Finding::from).collect())
}

/// A note if the file has too many addresses for a switch that limits ARP.
fn arp_rate(config: &config::Config) -> Option<Diagnosis> {
    let (count, most) = (config.arp_addresses().count(), config::Announce::MAX_LIMITED);
    let text = format!(
        "with {count} IPv4 addresses, a host can send more than 15 ARP packets a second; vipd stays \
         below that only with up to {most}. A switch that inspects ARP may shut the port, and \
         clients then lose that host"
    );
    let fix = "if your switches inspect ARP, raise their limit for the ports of these hosts";
    (count > most).then(|| Diagnosis::new("network", Verdict::Note, text).fix(fix))
}

/// A note if the file names no times, and so gets the short ones.
fn default_times(config: &config::Config, file: &str) -> Option<Diagnosis> {
    let line = config::times::missing_line(config, file)?;
    let text = "the file names no failover time. With the default, a pause of the holder of 0.4 s moves \
                the address and cuts all connections";
    let fix = format!("to ride out a pause of 2 s, add {line}");
    Some(Diagnosis::new("times", Verdict::Note, text.to_owned()).fix(fix))
}

/// Formats a finding.
pub(super) fn finding_text(finding: &Finding, color: bool) -> String {
    let (word, on) = match finding.verdict {
        Verdict::Error => ("error", "\x1b[1;31m"),
        Verdict::Warning => ("warning", "\x1b[33m"),
        Verdict::Note | Verdict::Ok => ("note", "\x1b[1m"),
    };
    let word = if color { format!("{on}{word}\x1b[0m") } else { word.to_owned() };
    // The further lines of a fix begin below its first one.
    let fix = finding.fix.as_ref().map(|fix| printable(fix).replace('\n', "\n       "));
    let fix = fix.map_or_else(String::new, |fix| format!("  fix: {fix}\n"));
    format!("{word}: {}\n{fix}", printable(&finding.text))
}

/// Escapes the control characters of a text from the file, which a terminal would obey.
fn printable(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        if character.is_control() && character != '\n' {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

fn take_rights() -> Result<Rights, Failure> {
    // The checks report a key that they cannot read.
    let _ = vipd_linux::state::key_copies::refresh();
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
        None => own_name(&config, &args.state_dir)?,
    };
    let whole = Arc::new(config);
    let config = Arc::new(whole.on_host(&host));
    if rights::is_another_user() {
        let text =
            format!("doctor tests with the rights of {DAEMON}: run it as root, or with sudo");
        return Err(Failure::Other(text));
    }
    let mut earlier = doctor::network_settings(&config);
    let member = config.find(&host).ok();
    let is_witness = matches!(member, Some(Member::Witness(_)));
    earlier.extend(default_times(&whole, &text).filter(|_| !is_witness));
    let socket = if is_witness { common.witness_socket() } else { common.socket() };
    // Only root can ask a witness, so this comes first.
    let mut status = doctor::status(&socket).await;
    let is_running = status.is_some();
    let tests = Preflight { config: whole, member, purpose: Purpose::Doctor { is_running } };
    earlier.extend(tests.host());
    let denial = doctor::confinement::last_denial().await;
    let rights = take_rights()?;
    earlier.extend(tests.files(rights));
    earlier.extend(tests.services().await);
    earlier.extend(strangers(&config, is_running).await);
    let mut attempts = 1..DOCTOR_ATTEMPTS;
    let mut report = loop {
        let here = HostInfo {
            member,
            name: &host,
            gate_dir: &args.gate_dir,
            state_dir: &args.state_dir,
            file: &args.file,
            earlier: &earlier,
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
    // Policies also deny harmless things, so a denial matters only beside a fault.
    let has_fault = report
        .host
        .iter()
        .any(|result| matches!(result.verdict, Verdict::Warning | Verdict::Error));
    report.host.extend(denial.filter(|_| has_fault));

    let text = if common.json {
        json(&Findings::new(report.findings(), Timestamp::now()))
    } else {
        report.text(color)
    };
    print_text(common, &text)?;
    Ok(if report.is_bad() { exit::FAILED } else { exit::OK })
}
