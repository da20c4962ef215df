//! `vipctl node` and `vipctl join`: add, remove and replace hosts.

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Component, Path, PathBuf};
use std::process::Command as Program;
use std::time::Duration;

use crate::api::client::Client;
use crate::api::output::{Apply, Invite};
use crate::api::view;
use crate::cli::tools::{ApplyArgs, NodeCommand};
use crate::cli::{CONFIG_FILE, Common, exit, host_name};
use crate::config;
use crate::config::edit::Edit;
use crate::core::rollout::file;
use crate::core::rollout::report::{ApplyReport, FileState};
use crate::daemon::rollout::joining::{Joining, Token, Welcome};
use crate::io::container;
use crate::io::net::vrf;
use crate::io::process::root::list::OWN_FILE;
use crate::io::state::durable;
use crate::io::state::secret::{self, SecretError};
use crate::io::system::rights::DAEMON;
use crate::io::system::{clock, image};

use super::decisions::operator;
use super::failure::{Failure, cannot, cannot_write};
use super::file;
use super::files::apply_text;
use super::keygen::give_to_daemon;
use super::terminal::{json, print, print_text};
use jiff::Timestamp;
use nix::unistd::Group;

use zeroize::Zeroizing;

pub(super) async fn node(common: &Common, command: &NodeCommand) -> Result<u8, Failure> {
    let edit = match command.clone() {
        NodeCommand::Add { name, address, set } => {
            Edit::Add { name, address, keys: set.join("\n") }
        }
        NodeCommand::Replace { old, name, address, set } => {
            Edit::Replace { old, name, address, keys: set.join("\n") }
        }
        NodeCommand::Remove { names, yes } => {
            let path = PathBuf::from(CONFIG_FILE);
            let mut text = file(&path)?.1;
            let base = file::hash(&text);
            for name in names {
                text = Edit::Remove { name }.apply(&text).map_err(Failure::Usage)?;
            }
            let args = ApplyArgs { file: path, yes, overwrite: false, dry_run: false };
            return apply_text(common, &args, &text, base).await;
        }
    };
    let invitation = Client::new(common.socket()).invite(&edit, operator().as_deref()).await?;
    let text = if common.json {
        json(&Invite::new(invitation, Timestamp::now()))
    } else {
        let costs = invitation.costs.iter().map(|cost| format!("\nWhen it joins, {cost}.\n"));
        let costs = costs.collect::<Vec<_>>().concat();
        let prepare =
            if image::is_inside() { "start the container" } else { "install the package vipd" };
        format!(
            "On {}, {prepare}. Then run `vipctl join` there as root, within 10 \
             minutes. It asks for this token:\n\n  {}\n\nIt fetches the configuration and the \
             keys, starts vipd, and adds the host to the cluster. The token works once.\n{costs}",
            invitation.name, invitation.token
        )
    };
    print(text.as_bytes()).map(|()| exit::OK)
}

/// Asks for the token. It is no argument, because every user can see those.
fn ask_token() -> Result<Token, Failure> {
    if io::stdin().is_terminal() {
        print(b"The token that `vipctl node add` printed: ")?;
        io::stdout().flush().map_err(Failure::Output)?;
    }
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|e| cannot("read the token", &e))?;
    answer.trim().parse().map_err(Failure::Usage)
}

/// Fetches the configuration and the keys, starts vipd, and lets all hosts load the new file.
pub(super) async fn join(common: &Common, yes: bool) -> Result<u8, Failure> {
    let other = |what: &str| Failure::Other(what.to_owned());
    if !nix::unistd::geteuid().is_root() {
        return Err(other("only root can do that: use sudo"));
    }
    if Path::new(CONFIG_FILE).exists() {
        return Err(Failure::Other(format!(
            "{CONFIG_FILE} already exists. If this host was removed from its cluster, failed to \
             join, or is to join another one, stop vipd and move that file away. The token is not \
             used up"
        )));
    }
    let token = ask_token()?;
    let here = host_name().map_err(|e| Failure::Other(e.to_string()))?;
    let short = |name: &str| name.split('.').next().unwrap_or_default().to_lowercase();
    if short(&here) != short(&token.name) {
        return Err(Failure::Other(format!(
            "the token is for {0}, but this host is called {here}. Run `hostnamectl hostname \
             {0}`, or ask for a token for {here}",
            token.name
        )));
    }
    let hold = image::is_inside().then(|| container::hold_start(CONFIG_FILE.as_ref())).transpose();
    let hold = hold.map_err(|e| cannot("lock /etc/vipd", &e))?;
    let begun = Joining::begin(&token).await.map_err(|e| {
        Failure::Other(format!(
            "{} does not let this host join: {e}\nA token works once, and for 10 minutes. Ask for \
             another one with `vipctl node add`, and see that TCP port {} is open there",
            token.host,
            token.host.port()
        ))
    })?;
    let (joining, welcome, secrets) = begun;
    let config = check_address(&welcome.file, &token.name)?;
    if !super::mail::allow(&config.on_host(&token.name), yes)? {
        return Err(other(
            "this host cannot join without that line, so nothing was stored. Ask for another token. \
             Then add the line first, or run `vipctl join --yes`",
        ));
    }
    store(&welcome, &secrets)?;
    let report =
        start_and_finish(joining, &welcome, &token.name, start_daemon(common, hold)).await?;
    let failed = report.has_failed();
    if common.json {
        print(json(&Apply::new(report, Timestamp::now())).as_bytes())?;
    } else {
        print_text(common, &view::taken(&report, &super::terminal::view(common, true)))?;
    }
    Ok(if failed { exit::FAILED } else { exit::OK })
}

/// Has systemd start vipd, or the container that waits for `hold`. Returns whether it runs.
async fn start_daemon(common: &Common, hold: Option<fs::File>) -> bool {
    const LIMIT: Duration = Duration::from_secs(30);
    const LOOK: Duration = Duration::from_millis(100);
    let Some(hold) = hold else {
        let started = Program::new("systemctl").args(["enable", "--now", "vipd"]).status();
        return started.is_ok_and(|status| status.success());
    };
    drop(hold);
    let end = clock::now() + LIMIT;
    while clock::now() < end {
        if Client::new(common.socket()).status().await.is_ok() {
            return true;
        }
        tokio::time::sleep(LOOK).await;
    }
    false
}

/// Starts vipd on this host, which is called `name`, and lets the others load the file with it.
async fn start_and_finish(
    joining: Joining,
    welcome: &Welcome,
    name: &str,
    daemon: impl Future<Output = bool>,
) -> Result<ApplyReport, Failure> {
    let mut daemon = std::pin::pin!(daemon);
    let mut start = async |step: &str| {
        let why = || {
            Failure::Other(format!("vipd does not start: see {}. {step}", image::service_state()))
        };
        daemon.as_mut().await.then_some(()).ok_or_else(why)
    };
    if !welcome.starts_last {
        start(
            "The other hosts do not know this one yet. Repair it, remove /etc/vipd/vipd.toml, \
               and join with another token",
        )
        .await?;
    }
    let report = joining.finish().await.map_err(|e| e.to_string()).and_then(|report| report);
    let mut report = report.map_err(|why| {
        Failure::Other(format!(
            "the other hosts did not load the file with this one: {why}\nRepair that, stop vipd \
             here, remove /etc/vipd/vipd.toml, and join with another token"
        ))
    })?;
    if welcome.starts_last {
        start("The other hosts already know this one. Repair it, and start vipd").await?;
        for host in report.hosts.iter_mut().filter(|host| host.name == name) {
            (host.state, host.details) = (FileState::Takes, Vec::new());
        }
    }
    Ok(report)
}

/// Refuses a file with another address of this host, before anything is stored.
fn check_address(file: &str, name: &str) -> Result<config::Config, Failure> {
    let parsed = config::parse(file).map_err(|_| {
        Failure::Other(
            "this version of vipd cannot read the cluster's configuration. Install the version \
             that `vipd --version` shows on the other hosts, and join with a new token"
                .to_owned(),
        )
    })?;
    let own = parsed.0.nodes.iter().find(|node| node.name == name).map(|node| node.address);
    match own.filter(|ip| !vrf::is_own(*ip)) {
        Some(ip) => Err(Failure::Other(format!(
            "this host does not have {ip}, the address that was given to `vipctl node`. Ask for \
             another token with the right address"
        ))),
        None => Ok(parsed.0),
    }
}

/// Writes the configuration, and the files with keys and passwords.
fn store(welcome: &Welcome, secrets: &[Zeroizing<Vec<u8>>]) -> Result<(), Failure> {
    let (mut stored, mut missing) = (0, welcome.missing.clone());
    for (path, content) in welcome.secrets.iter().zip(secrets) {
        if may_be_sent(path) {
            store_secret(path, content)?;
            stored += 1;
        } else {
            missing.push(path.clone());
        }
    }
    let file = Path::new(CONFIG_FILE);
    store_config(file, &welcome.file).map_err(|e| cannot_write(file, &e))?;
    for path in missing {
        let text = format!(
            "warning: the configuration needs {}, which was not transferred. Copy it from another \
             host\n",
            path.display()
        );
        // A closed stderr is no reason to stop here.
        let _ = io::stderr().write_all(text.as_bytes());
    }
    print(format!("wrote {CONFIG_FILE} and {stored} secret file(s)\n").as_bytes())
}

/// Whether the other host may choose this path. If somebody has taken over vipd there, no file
/// elsewhere may make that person root here, and neither may root's list of scripts.
fn may_be_sent(path: &Path) -> bool {
    if path.starts_with(OWN_FILE) {
        return false;
    }
    let is_plain = |part| matches!(part, Component::RootDir | Component::Normal(_));
    let dir = Path::new(CONFIG_FILE).parent();
    dir.is_some_and(|dir| path.starts_with(dir)) && path.components().all(is_plain)
}

/// Whether the file has no password and no token, as in the URL of a webhook.
pub(super) fn is_public(text: &str) -> bool {
    let Ok((config, _)) = config::parse(text) else { return false };
    let paths = config.secret_files().into_iter();
    // The name of a file with a secret is not one. Hidden text stays as it is.
    let hide = |text: String, path: &Path| text.replace(&*path.to_string_lossy(), "...");
    let text = paths.fold(text.to_owned(), hide);
    config::without_secrets(&text) == text
}

/// Everybody may read the configuration, unless it has a secret.
pub(super) fn store_config(path: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
    durable::replace(path, 0o600, text.as_bytes())?;
    if !is_public(text) {
        let group = Group::from_name(DAEMON)?.map(|group| group.gid.as_raw());
        if nix::unistd::geteuid().is_root() {
            chown(path, None, group)?;
        }
        return fs::set_permissions(path, fs::Permissions::from_mode(0o640));
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o644))
}

/// Writes a file that only vipd can read. An existing file with the same content stays.
fn store_secret(path: &Path, content: &[u8]) -> Result<(), Failure> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(|e| cannot_write(dir, &e))?;
    }
    match secret::create_private(path, content) {
        Err(SecretError::Exists { .. }) if fs::read(path).is_ok_and(|old| old == content) => {}
        Err(SecretError::Exists { .. }) => {
            return Err(Failure::Other(format!(
                "{} already exists with another content: move it away, and join with another token",
                path.display()
            )));
        }
        created => created?,
    }
    give_to_daemon(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_a_password_is_not_public() {
        let file = "cluster = { name = \"lb\", secret = \"/etc/vipd/secret\" }
            [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
            [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\n";
        let hook = "[[hook]]\nname = \"chat\"\nurl = \"https://chat.example/T0/s3cret\"\n";
        assert!(is_public(file));
        assert!(!is_public(&format!("{file}{hook}")));
    }

    #[test]
    fn the_other_host_can_only_choose_files_beside_the_configuration() {
        for (path, expected) in [
            ("/etc/vipd/secret", true),
            ("/etc/vipd/passwords/db", true),
            ("/etc/vipd/../cron.d/x", false),
            ("/etc/vipd/allowed", false),
            ("/etc/vipd/.//allowed", false),
            ("/etc/cron.d/x", false),
            ("/etc/vipd-other/x", false),
        ] {
            assert_eq!(may_be_sent(Path::new(path)), expected, "{path}");
        }
    }
}
