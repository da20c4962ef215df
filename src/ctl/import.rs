//! `vipctl import`: converts keepalived's files into `vipd.toml`, and reports the differences.

use std::fmt::Write as _;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use crate::api::output::{Finding, Findings, Verdict};
use crate::cli::tools::ImportArgs;
use crate::cli::{self, Common, exit};
use crate::config;
use crate::import::{self, Import, ImportError, Source};
use crate::io::state::secret;
use jiff::Timestamp;

use super::failure::{Failure, cannot_write};
use super::init::own;
use super::keygen::give_to_daemon;
use super::terminal::{json, print, stdout_color};

pub(super) fn import(common: &Common, args: &ImportArgs) -> Result<u8, Failure> {
    let file = args.dir.join("vipd.toml");
    if file.exists() {
        let text = format!("{} already exists. Move it away, or use --dir", file.display());
        return Err(Failure::Other(text));
    }
    let mut sources =
        args.files.iter().map(|file| source(file, args)).collect::<Result<Vec<_>, _>>()?;
    let unknown = args.keep.iter().chain(args.address.iter().map(|(host, _)| host));
    if let Some(host) = unknown.into_iter().find(|host| !sources.iter().any(|s| s.host == **host)) {
        return Err(Failure::Usage(format!(
            "{host} has no file among the arguments. Add {host}=FILE, or correct the name"
        )));
    }
    let dir = std::path::absolute(&args.dir).map_err(|e| Failure::Other(e.to_string()))?;
    let dir_text = dir.display().to_string();
    let made = match import::import(&sources, &dir_text, &included) {
        Err(ImportError::UnknownAddresses(mut hosts)) => {
            // This host comes last, because its address depends on those of the others.
            let me = cli::host_name().unwrap_or_default();
            hosts.sort_by_key(|(host, _)| *host == me);
            for (host, near) in hosts {
                let others: Vec<_> = sources.iter().filter_map(|source| source.address).collect();
                let own = (host == me).then(|| own::address_for(near, &others)).flatten();
                let address = own.map_or_else(|| resolve(&host), Ok)?;
                let of = sources.iter_mut().filter(|source| source.host == host);
                of.for_each(|source| source.address = Some(address));
            }
            import::import(&sources, &dir_text, &included)
        }
        made => made,
    };
    let made = match made {
        Ok(made) => made,
        Err(ImportError::NoGroups(findings)) => {
            print(findings_text(&findings).as_bytes())?;
            return Err(Failure::Other(
                "no file has a vrrp_instance with an address, so there is nothing to convert. \
                 Name the keepalived.conf of each host"
                    .to_owned(),
            ));
        }
        Err(why) => return Err(Failure::Usage(why.to_string())),
    };
    write(&dir, &file, &made)?;
    report(common, &file, &made)
}

/// Reads a file, and finds the host that it belongs to.
fn source(argument: &str, args: &ImportArgs) -> Result<Source, Failure> {
    let (host, path) = match argument.split_once('=') {
        Some((host, path)) => (Some(host.to_owned()), Path::new(path)),
        None => (None, Path::new(argument)),
    };
    let host = match host {
        Some(host) => host,
        None => host_of(path)?,
    };
    let (name, text) = super::file(path)?;
    let address = args.address.iter().find(|(name, _)| *name == host).map(|(_, ip)| *ip);
    Ok(Source { address, keeps_keepalived: args.keep.contains(&host), name, text, host })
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

/// Finds the address of a host by its name.
fn resolve(host: &str) -> Result<IpAddr, Failure> {
    let all = (host, 0).to_socket_addrs().into_iter().flatten().map(|at| at.ip());
    // Debian resolves a host's own name to 127.0.1.1.
    all.into_iter().find(|ip| !ip.is_loopback()).ok_or_else(|| {
        Failure::Usage(format!("the name {host} does not resolve. Add --address {host}=ADDRESS"))
    })
}

/// Reads the files that an `include` names. `*` and `?` are supported in the last part of the path.
fn included(pattern: &str) -> Vec<(String, String)> {
    let path = Path::new(pattern);
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else { return Vec::new() };
    let name: Vec<char> = name.to_string_lossy().chars().collect();
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let all = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let fits = |path: &PathBuf| {
        let found = path.file_name().unwrap_or_default().to_string_lossy();
        path.is_file() && fits(&name, &found.chars().collect::<Vec<_>>())
    };
    let mut all: Vec<_> = all.filter(fits).collect();
    all.sort();
    let read = |path: PathBuf| Some((path.display().to_string(), fs::read_to_string(path).ok()?));
    all.into_iter().filter_map(read).collect()
}

fn fits(pattern: &[char], name: &[char]) -> bool {
    match (pattern.split_first(), name.split_first()) {
        (None, None) => true,
        (Some(('*', rest)), _) => (0..=name.len()).any(|skip| fits(rest, &name[skip..])),
        (Some(('?', rest)), Some((_, behind))) => fits(rest, behind),
        (Some((c, rest)), Some((first, behind))) => c == first && fits(rest, behind),
        (Some(_), None) | (None, Some(_)) => false,
    }
}

fn write(dir: &Path, file: &Path, made: &Import) -> Result<(), Failure> {
    fs::create_dir_all(dir).map_err(|e| cannot_write(dir, &e))?;
    for (path, password) in &made.secrets {
        secret::create_private(Path::new(path), password.as_bytes())?;
        give_to_daemon(Path::new(path))?;
    }
    fs::write(file, &made.toml).map_err(|e| cannot_write(file, &e))
}

fn report(common: &Common, file: &Path, made: &Import) -> Result<u8, Failure> {
    let name = file.display().to_string();
    let (bad, diagnostics) = match config::parse(&made.toml) {
        Ok((_, warnings)) => (false, warnings),
        Err(mistakes) => (true, mistakes),
    };
    let findings = &made.findings;
    let failed = bad || findings.iter().any(|found| found.verdict == Verdict::Error);
    if common.json {
        print(json(&Findings::new(findings.clone(), Timestamp::now())).as_bytes())?;
    } else {
        let mut out = findings_text(findings);
        out += &config::render(&diagnostics, &name, &made.toml, stdout_color(common.color));
        let _ = writeln!(out, "wrote {name}");
        for (secret, _) in &made.secrets {
            let _ = writeln!(out, "wrote {secret}, which every host needs as well");
        }
        if !made.secrets.is_empty() && file.parent() != Some(Path::new("/etc/vipd")) {
            out += "if you copy the files to another directory, correct `password-file` in \
                    vipd.toml\n";
        }
        let _ = writeln!(out, "next, read {name} and run `vipctl check {name}`");
        print(out.as_bytes())?;
    }
    Ok(if failed { exit::FAILED } else { exit::OK })
}

/// Formats the findings, the worst first.
fn findings_text(findings: &[Finding]) -> String {
    let mut out = String::new();
    for (verdict, head) in [
        (Verdict::Error, "Not converted:"),
        (Verdict::Warning, "Mistakes in keepalived's files that vipd does not repeat:"),
        (Verdict::Note, "Different with vipd:"),
    ] {
        let of = findings.iter().filter(|found| found.verdict == verdict);
        let lines = of.map(|found| match found.line {
            Some(line) => format!("  {}:{line}: {}\n", found.about, found.text),
            None => format!("  {}\n", found.text),
        });
        let lines: String = lines.collect();
        if !lines.is_empty() {
            let _ = writeln!(out, "{head}\n{lines}");
        }
    }
    let unchanged = findings.iter().filter(|found| found.verdict == Verdict::Ok);
    let unchanged: std::collections::BTreeSet<_> =
        unchanged.map(|found| found.text.as_str()).collect();
    if !unchanged.is_empty() {
        let _ =
            writeln!(out, "Unchanged: {}\n", unchanged.into_iter().collect::<Vec<_>>().join(", "));
    }
    out
}
