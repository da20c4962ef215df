//! `vipctl import`: converts the files of keepalived or Pacemaker into `vipd.toml`, and reports the
//! differences.

use std::fmt::Write as _;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

use jiff::Timestamp;
use vipd_formats::config;
use vipd_import::{Content, HostFile, Import, ImportError, Machine, Report, Request, Source};
use vipd_linux::state::secret;
use vipd_linux::system::trust::Distrust;
use vipd_linux::system::{file, trust};

use crate::api::output::{Finding, Findings, Step, Verdict};
use crate::cli::tools::ImportArgs;
use crate::cli::{self, Common, exit};
use crate::preflight::{self, programs};

use super::failure::{Failure, cannot_write};
use super::init::own;
use super::keygen::give_to_daemon;
use super::node::{make_directory, set_aside, store_settings};
use super::terminal::{json, print, stdout_color};

/// Where packages and `make install` put keepalived.
const KEEPALIVED: [&str; 3] =
    ["/usr/sbin/keepalived", "/usr/bin/keepalived", "/usr/local/sbin/keepalived"];

pub(super) fn import(common: &Common, args: &ImportArgs) -> Result<u8, Failure> {
    let dir = std::path::absolute(&args.dir).map_err(|e| Failure::Other(e.to_string()))?;
    let file = dir.join("vipd.toml");
    let mut request = Request {
        sources: args.files.iter().map(|file| source(file)).collect::<Result<_, _>>()?,
        addresses: args.address.iter().cloned().collect(),
        keep: args.keep.iter().cloned().collect(),
        dir: dir.display().to_string(),
        with_key: false,
    };
    let mut made = vipd_import::import(&request, &ThisHost);
    if let Err(ImportError::UnknownAddresses(hosts)) = made {
        find_addresses(&mut request, hosts)?;
        made = vipd_import::import(&request, &ThisHost);
    }
    match made {
        Ok(made) => {
            write(&dir, &file, &made, args.replace)?;
            report(common, &file, made)
        }
        Err(why) => Err(refuse(common, &why)),
    }
}

/// Shows why the files cannot be converted.
pub(super) fn refuse(common: &Common, why: &ImportError) -> Failure {
    let ImportError::Unusable(findings) = why else { return Failure::Usage(why.to_string()) };
    let text = if common.json {
        json(&Findings::new(findings.clone(), Timestamp::now()))
    } else {
        findings_text(findings)
    };
    print(text.as_bytes()).err().unwrap_or_else(|| Failure::Other(why.to_string()))
}

/// The host on which `vipctl` runs.
pub(super) struct ThisHost;

impl Machine for ThisHost {
    fn list(&self, pattern: &str) -> Option<Vec<String>> {
        let is_plain = |dir: &&Path| !dir.to_string_lossy().contains(['*', '?', '[']);
        let dir = Path::new(pattern).ancestors().skip(1).find(is_plain)?;
        let options =
            glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        // To keepalived, `**` means no more than `*`.
        let found = glob::glob_with(&pattern.replace("**", "*"), options).ok()?.flatten();
        let found = found.filter(|path| !path.is_dir()).map(|path| path.display().to_string());
        (dir.is_dir() || dir.as_os_str().is_empty()).then(|| found.collect())
    }

    fn read(&self, path: &str) -> Result<Vec<u8>, String> {
        file::read(Path::new(path), vipd_import::LONGEST).map_err(|error| error.to_string())
    }

    fn has_user(&self, name: &str) -> bool {
        trust::uid(name).is_some()
    }

    fn has_user_on(&self, host: &str, name: &str) -> Option<bool> {
        let is_this_host = cli::host_name().is_ok_and(|own| config::same_host(host, &own));
        // A keepalived in a container has users of its own.
        let has_keepalived = KEEPALIVED.iter().any(|program| Path::new(program).exists());
        (is_this_host && has_keepalived).then(|| self.has_user(name))
    }
}

/// Reads a file, and finds the host that it belongs to.
fn source(argument: &str) -> Result<Source, Failure> {
    use std::io::Read as _;
    let (host, name) = match argument.split_once('=') {
        Some((host, name)) => (host.to_owned(), name.to_owned()),
        None => (host_of(Path::new(argument))?, argument.to_owned()),
    };
    // It may be a pipe, as from `<(ssh HOST cat FILE)`.
    let mut bytes = Vec::new();
    let read = fs::File::open(&name)
        .and_then(|file| file.take(vipd_import::LONGEST + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 <= vipd_import::LONGEST => Ok(Source { host, name, bytes }),
        Ok(_) => Err(Failure::Other(format!("cannot read {name}: it is longer than 4 MiB"))),
        Err(error) => Err(Failure::Other(format!("cannot read {name}: {error}"))),
    }
}

/// Derives the host from `hap1.conf` or `hap1/keepalived.conf`. The installed file is this host's.
fn host_of(path: &Path) -> Result<String, Failure> {
    let stem = |path: &Path| path.file_stem().map(|stem| stem.to_string_lossy().into_owned());
    if path == Path::new("/etc/keepalived/keepalived.conf") {
        return cli::host_name().map_err(|e| Failure::Other(e.to_string()));
    }
    let above = || Some(path.parent()?.file_name()?.to_string_lossy().into_owned());
    let name = match stem(path) {
        Some(name) if name == "keepalived" => above(),
        name => name,
    };
    name.filter(|name| !name.is_empty()).ok_or_else(|| {
        Failure::Usage(format!("which host has this file? Write HOST={}", path.display()))
    })
}

/// Adds the addresses that the files do not show: this host knows its own, and the others have names.
pub(super) fn find_addresses(
    request: &mut Request,
    mut hosts: Vec<(String, Option<IpAddr>)>,
) -> Result<(), Failure> {
    // This host comes last, because its address depends on those of the others.
    let me = cli::host_name().unwrap_or_default();
    hosts.sort_by_key(|(host, _)| *host == me);
    for (host, near) in hosts {
        let others: Vec<_> = request.addresses.values().copied().collect();
        let own = (host == me).then(|| own::address_for(near, &others)).flatten();
        let address = own.map_or_else(|| resolve(&host), Ok)?;
        request.addresses.insert(host, address);
    }
    Ok(())
}

/// Finds the address of a host by its name.
fn resolve(host: &str) -> Result<IpAddr, Failure> {
    let all = (host, 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip());
    // Debian resolves a host's own name to 127.0.1.1.
    all.filter(|ip| !ip.is_loopback()).min_by_key(IpAddr::is_ipv6).ok_or_else(|| {
        Failure::Usage(format!("the name {host} does not resolve. Add --address {host}=ADDRESS"))
    })
}

/// Writes all files, or none if one exists. With `replace`, such a one is renamed; a key stays.
fn write(dir: &Path, file: &Path, made: &Import, replace: bool) -> Result<(), Failure> {
    let others = made.files.iter().filter(|new| new.content != Content::Key);
    let paths = [file].into_iter().chain(others.map(|new| Path::new(&new.path)));
    for path in paths.filter(|path| path.exists()) {
        let shown = path.display();
        if !replace {
            return Err(Failure::Other(format!(
                "{shown} already exists. Use --replace, or another --dir"
            )));
        }
        set_aside(path)?;
    }
    make_directory(file).map_err(|e| cannot_write(dir, &e))?;
    for new in &made.files {
        let path = Path::new(&new.path);
        match &new.content {
            Content::ToInstall(text) => {
                secret::create_private(path, text)?;
                continue;
            }
            Content::Key if path.exists() => continue,
            Content::Key => drop(secret::create(path)?),
            Content::Password(password) => secret::create_private(path, password)?,
        }
        give_to_daemon(path)?;
    }
    store_settings(file, &made.toml)
}

/// An error if root would run the copy of a script that another user of this host can change.
pub(super) fn unsafe_original(file: &HostFile) -> Option<Finding> {
    match trust::check_file(Path::new(file.original.as_ref()?), &[0]) {
        Ok(_) | Err(Distrust::Missing(_)) => None,
        Err(why) => {
            let text = format!("vipd would run a copy of this script as root: {why}");
            Some(preflight::Diagnosis::bad("check", text).into())
        }
    }
}

fn report(common: &Common, file: &Path, made: Import) -> Result<u8, Failure> {
    let Import { toml, files, steps, report, host_files, .. } = made;
    let Report { mut findings, unchanged, not_needed } = report;
    let name = file.display().to_string();
    let (config, warnings) =
        config::parse(&toml).map_err(|_| Failure::Other(format!("{name} has mistakes")))?;
    // keepalived runs a script that others can change, but vipd does not.
    let host = cli::host_name().unwrap_or_default();
    let (note, bad) = (Verdict::Note, Verdict::Error);
    let checked = programs::files(&config.on_host(&host), note, bad).into_iter();
    findings.extend(checked.filter(|found| found.verdict == bad).map(Finding::from));
    let own_files = host_files.iter().filter(|file| config::same_host(&file.host, &host));
    findings.extend(own_files.filter_map(unsafe_original));
    let unknown = preflight::unknown_host(&config, &host, false);
    findings.extend(unknown.map(|found| Finding { verdict: Verdict::Note, ..found.into() }));
    let status = if findings.iter().any(|found| found.verdict == Verdict::Error) {
        exit::FAILED
    } else {
        exit::OK
    };
    if common.json {
        let output =
            Findings { unchanged, not_needed, steps, ..Findings::new(findings, Timestamp::now()) };
        return print(json(&output).as_bytes()).map(|()| status);
    }
    let mut out = findings_text(&findings);
    for (head, keywords) in [("Unchanged", unchanged), ("Not needed", not_needed)] {
        if !keywords.is_empty() {
            let _ =
                writeln!(out, "{head}: {}\n", keywords.join(", ").replace(char::is_control, " "));
        }
    }
    out += &config::render(&warnings, &name, &toml, stdout_color(common.color));
    let _ = writeln!(out, "wrote {name}");
    let is_secret = |content: &Content| !matches!(content, Content::ToInstall(_));
    for new in &files {
        let rest = if is_secret(&new.content) { ", which every host needs as well" } else { "" };
        let _ = writeln!(out, "wrote {}{rest}", new.path);
    }
    if files.iter().any(|new| is_secret(&new.content))
        && file.parent() != Some(Path::new("/etc/vipd"))
    {
        out += "if you copy the files to another directory, correct their paths in vipd.toml\n";
    }
    if !steps.is_empty() {
        out += "\nType the following commands in a shell of root (`sudo -i`). A file that they read is \
                only on this host, so first copy it to the same path on the host that needs it.\n";
    }
    for Step { text, commands } in steps {
        let _ = writeln!(out, "\n{text}:\n  {}", commands.join("\n  "));
    }
    let _ = writeln!(out, "\nnext, read {name} and run `vipctl check {name}`");
    print(out.as_bytes()).map(|()| status)
}

/// Formats the findings, the worst first.
pub(super) fn findings_text(findings: &[Finding]) -> String {
    let mut out = String::new();
    for (verdict, head) in [
        (Verdict::Error, "Not converted:"),
        (Verdict::Warning, "Mistakes in the old files:"),
        (Verdict::Note, "Different with vipd:"),
    ] {
        let of = findings.iter().filter(|found| found.verdict == verdict);
        let lines = of.map(|found| match found.line {
            Some(line) => format!("  {}:{line}: {}\n", found.about, found.text),
            None => format!("  {}: {}\n", found.about, found.text),
        });
        let lines: String = lines.collect();
        if !lines.is_empty() {
            let _ = writeln!(out, "{head}\n{lines}");
        }
    }
    out
}
