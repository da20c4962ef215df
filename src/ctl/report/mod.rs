//! `vipctl report`: collects information for support from all hosts in one archive.

mod secrets;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use vipd_data::status::PeerKind;
use vipd_formats::config::is_host_name;
use vipd_linux::state::events::{CAPACITY, EventQuery};
use vipd_linux::system::{file, image};

use crate::api::client::Client;
use crate::cli::tools::ReportArgs;
use crate::cli::{self, Common, exit};
use jiff::Timestamp;
use nix::unistd::{AccessFlags, access};
use tokio::process::Command;
use tokio::time::timeout;

use super::failure::{Failure, cannot_write};
use super::terminal::{json, json_line, print};

use secrets::Secrets;

/// The time limit of one program.
const LIMIT: Duration = Duration::from_secs(30);
/// The size limit of one program's output.
const MAX_OUTPUT: usize = 16 << 20;

/// The file for the output of a program, and its command line.
type Program<'a> = (&'a str, &'a [&'a str]);

/// The programs to run on each host.
const PROGRAMS: &[Program<'_>] = &[
    ("leases", &["vipctl", "audit", "--export"]),
    ("version.txt", &["vipctl", "--version"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("kernel.txt", &["uname", "-a"]),
    ("memory.txt", &["free", "-m"]),
    ("disks.txt", &["df", "-h"]),
];
/// `systemctl status` would add the arguments of all processes, and the end of the proxy's log.
const UNIT_PROPERTIES: &str = "--property=Id,LoadState,UnitFileState,DropInPaths,ActiveState,SubState,\
    Result,StatusText,MainPID,NRestarts,StateChangeTimestamp,MemoryCurrent,TasksCurrent";
const WITH_SYSTEMD: &[Program<'_>] = &[
    ("units.txt", &["systemctl", "show", UNIT_PROPERTIES, "vipd*", "haproxy*", "nginx*"]),
    ("addresses.txt", &["ip", "-details", "address"]),
    ("rules.txt", &["ip", "-details", "rule"]),
    ("neighbours.txt", &["ip", "neighbour"]),
    ("sockets.txt", &["ss", "-lntup"]),
    ("firewall.txt", &["nft", "--stateless", "list", "ruleset"]),
    ("clock.txt", &["timedatectl", "status"]),
];
/// The image has only `BusyBox`.
const IN_CONTAINER: &[Program<'_>] = &[
    ("processes.txt", &["ps", "-o", "pid,user,vsz,stat,comm"]),
    ("addresses.txt", &["ip", "address"]),
    ("rules.txt", &["ip", "rule"]),
    ("neighbours.txt", &["ip", "neigh"]),
    ("sockets.txt", &["netstat", "-lntu"]),
    ("clock.txt", &["date", "-u"]),
];

/// What a report says in a container if it did not get the log.
const LOG_OF_ENGINE: &str = "only the container engine has the log. To include it, pipe it into \
                             `vipctl report --log-stdin`\n";

pub(super) async fn report(common: &Common, args: &ReportArgs) -> Result<u8, Failure> {
    let now = Timestamp::now();
    let here = cli::host_name().map_err(|e| Failure::Other(e.to_string()))?;
    let work = Work::new(now)?;
    let top = format!("vipd-report-{}", now.strftime("%Y%m%dT%H%M%SZ"));
    let all = work.0.join(&top);
    let own = all.join(&here);
    fs::create_dir_all(&own).map_err(|e| cannot_write(&own, &e))?;
    let mut others = collect(common, args, &own).await?;
    // The image has no ssh.
    others.retain(|(name, _)| !args.local && !image::is_inside() && *name != here);
    let mut missing = Vec::new();
    for (name, address) in &others {
        // The name comes from the daemon, and becomes a directory to which root writes.
        if !is_host_name(name) {
            missing.push(format!("{address}: vipd calls it {name:?}, which is not a host name\n"));
        } else if let Err(why) = fetch(&all.join(name), address, args).await {
            missing.push(format!("{name}: {why}\n"));
        }
    }
    if !missing.is_empty() {
        put(&all.join("missing.txt"), &missing.concat())?;
    }
    let file =
        args.file.clone().unwrap_or_else(|| writable(PathBuf::new()).join(format!("{top}.tar.gz")));
    let pack = ["tar", "--create", "--gzip", "--file", "-", "--directory"].map(str::to_owned);
    let pack = pack.into_iter().chain([work.0.display().to_string(), top]).collect::<Vec<_>>();
    let archive = run(&pack).await.map_err(Failure::Other)?;
    if file == Path::new("-") {
        return print(&archive).map(|()| exit::OK);
    }
    let created = File::options().write(true).create_new(true).mode(0o600).open(&file);
    let written = created.and_then(|mut out| out.write_all(&archive));
    written.map_err(|e| cannot_write(&file, &e))?;
    let all = 1 + others.len();
    let mut text = format!("wrote {}: {} of {all} hosts\n", file.display(), all - missing.len());
    text.extend(missing.iter().map(|why| format!("missing: {why}")));
    if !missing.is_empty() {
        text += "run `vipctl report --local` on these hosts, and send the archives as well\n";
    }
    if image::is_inside() && !args.local {
        text += "a container reports only on its own host, so run this on the other hosts, too\n";
    }
    if image::is_inside() && !args.log_stdin {
        text += LOG_OF_ENGINE;
    }
    print(text.as_bytes())?;
    Ok(if missing.is_empty() { exit::OK } else { exit::FAILED })
}

/// `dir`, unless it is read-only in a container. The state directory is also on the host.
fn writable(dir: PathBuf) -> PathBuf {
    if image::is_inside() && access(&dir.join("."), AccessFlags::W_OK).is_err() {
        return cli::STATE_DIR.into();
    }
    dir
}

/// A private directory that is removed at the end.
struct Work(PathBuf);

impl Work {
    fn new(now: Timestamp) -> Result<Self, Failure> {
        let name = format!("vipd-report-{}-{}", std::process::id(), now.as_nanosecond());
        let path = writable(std::env::temp_dir()).join(name);
        DirBuilder::new().mode(0o700).create(&path).map_err(|e| cannot_write(&path, &e))?;
        Ok(Self(path))
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        // If this fails, the files remain private until the system deletes its temporary files.
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn put(path: &Path, text: &str) -> Result<(), Failure> {
    fs::write(path, text).map_err(|e| cannot_write(path, &e))
}

/// Collects the information of this host. Returns the names and addresses of all hosts.
async fn collect(
    common: &Common,
    args: &ReportArgs,
    dir: &Path,
) -> Result<Vec<(String, String)>, Failure> {
    let file = args.config.display().to_string();
    let text = file::read_text(&args.config, file::STATE);
    let shown_file =
        text.as_deref().map_or_else(|why| format!("# {file}: {why}\n"), secrets::shown_file);
    put(&dir.join("vipd.toml"), &shown_file)?;

    let client = Client::new(common.socket());
    let earlier = client.replaced_files().await.unwrap_or_default();
    let earlier = earlier.iter().filter_map(|file| file.text.as_deref());
    let secrets = Secrets::of_files(text.as_deref().into_iter().chain(earlier));

    let status = client.status().await;
    let shown = match &status {
        Ok(status) => secrets.hide_in_json(status),
        Err(why) => secrets.hide_in_json(&why.to_string()),
    };
    put(&dir.join("status.json"), &json(&shown))?;
    let want = EventQuery { after: None, limit: CAPACITY, group: None };
    if let Ok(page) = client.events(want, Duration::ZERO).await {
        let lines = page.events.iter().map(|event| json_line(&secrets.hide_in_json(event)));
        put(&dir.join("events.json"), &lines.collect::<String>())?;
    }

    let put_text = |name: &str, text: String| put(&dir.join(name), &secrets.hide_in_text(&text));
    put_text("journal.txt", log(args).await?)?;
    put_text("doctor.txt", output_of(&["vipctl", "doctor", &file]).await)?;
    let of_platform = if image::is_inside() { IN_CONTAINER } else { WITH_SYSTEMD };
    for (file, words) in PROGRAMS.iter().chain(of_platform) {
        put(&dir.join(file), &Secrets::default().hide_in_text(&output_of(words).await))?;
    }

    let text = text.unwrap_or_default();
    let config = vipd_formats::config::parse(&text).ok().map(|(config, _)| config);
    let voters = config.iter().flat_map(vipd_formats::config::Config::voters);
    let voters = voters.map(|voter| (voter.name.to_owned(), voter.address.to_string()));
    // The running vipd may have another file than the one on disk, or the file may be unreadable.
    let peers = status.iter().flat_map(|status| &status.peers).filter(|p| p.kind == PeerKind::Node);
    let mut all: Vec<_> =
        voters.chain(peers.map(|peer| (peer.name.clone(), peer.address.to_string()))).collect();
    all.sort();
    all.dedup_by(|a, b| a.0 == b.0);
    Ok(all)
}

/// What vipd has logged, without the lines that it has passed on for a proxy. Those tell of clients.
async fn log(args: &ReportArgs) -> Result<String, Failure> {
    if args.log_stdin {
        let mut log = Vec::new();
        let read = std::io::stdin().take(MAX_OUTPUT as u64).read_to_end(&mut log);
        read.map_err(|e| Failure::Other(format!("cannot read the log from standard input: {e}")))?;

        let log = String::from_utf8_lossy(&log);
        return Ok(log.split_inclusive('\n').filter(|line| !line.contains(" stream=")).collect());
    }
    if image::is_inside() {
        return Ok(LOG_OF_ENGINE.to_owned());
    }

    let since = format!("--since=-{}s", args.since.as_secs());
    let journal = ["journalctl", "--no-pager", "--output=short-precise", "--unit=vipd*", &since];
    // Scripts and proxies that vipd runs can also log under their own names.
    let own = ["--identifier=vipd", "--identifier=vipctl", "--identifier=systemd"];
    let all = output_of(&[&journal[..], &own].concat()).await;
    let of_proxies = output_of(&[&journal[..], &["TARGET=proxy"]].concat()).await;

    let of_proxies: BTreeSet<_> = of_proxies.lines().collect();
    Ok(all
        .split_inclusive('\n')
        .filter(|line| !of_proxies.contains(line.trim_end_matches('\n')))
        .collect())
}

/// The output of a program, or why it has none.
async fn output_of(words: &[&str]) -> String {
    let words: Vec<_> = words.iter().map(|word| (*word).to_owned()).collect();
    let mut output = run(&words).await.unwrap_or_else(String::into_bytes);
    output.truncate(MAX_OUTPUT);
    String::from_utf8_lossy(&output).into_owned()
}

/// Collects the information of another host by ssh.
async fn fetch(dir: &Path, address: &str, args: &ReportArgs) -> Result<(), String> {
    let since = format!("{}s", args.since.as_secs());
    let output = run_on(address, &["vipctl", "report", "--local", "--since", &since, "-"]).await?;
    fs::create_dir_all(dir).map_err(|e| e.to_string())?;
    let archive = dir.with_extension("tar.gz");
    fs::write(&archive, output).map_err(|e| e.to_string())?;
    let unpack =
        ["tar", "--extract", "--gzip", "--no-same-owner", "--strip-components=2", "--file"];
    let places =
        [archive.display().to_string(), "--directory".to_owned(), dir.display().to_string()];
    let words: Vec<_> = unpack.map(str::to_owned).into_iter().chain(places).collect();
    let done = run(&words).await;
    fs::remove_file(&archive).map_err(|e| e.to_string())?;
    done.map(drop)
}

/// Runs a program as root on another host, by ssh.
pub(super) async fn run_on(address: &str, words: &[&str]) -> Result<Vec<u8>, String> {
    let ssh = ["ssh", "-o", "BatchMode=yes", "-o", "ConnectTimeout=5", &format!("root@{address}")];
    run(&ssh.iter().chain(words).map(|word| (*word).to_owned()).collect::<Vec<_>>()).await
}

/// Runs a program and returns its output. It is an error if the program fails without any output.
async fn run(words: &[String]) -> Result<Vec<u8>, String> {
    let (program, arguments) = words.split_first().ok_or("nothing to run")?;
    // `vipctl` need not be in the PATH.
    let own = std::env::current_exe().ok().filter(|_| program == "vipctl");
    let program = own.unwrap_or_else(|| PathBuf::from(program));
    let mut command = Command::new(&program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let done = timeout(LIMIT, command.output()).await;
    let done = done.map_err(|_| format!("{} took too long", program.display()))?;
    let done = done.map_err(|e| format!("{}: {e}", program.display()))?;
    if done.stdout.is_empty() && !done.status.success() {
        let why = String::from_utf8_lossy(&done.stderr).trim().to_owned();
        return Err(if why.is_empty() { done.status.to_string() } else { why });
    }
    Ok(done.stdout)
}
