//! `vipctl node` and `vipctl join`: add, remove and replace hosts.

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path};
use std::time::Duration;

use jiff::Timestamp;
use tokio::signal::unix::{SignalKind, signal};
use vipd_data::finding::Verdict;
use vipd_formats::config;
use vipd_formats::config::edit::Edit;
use vipd_formats::wire::text::without_mark;
use vipd_linux::container;
use vipd_linux::net::local::is_here;
use vipd_linux::process::program;
use vipd_linux::process::root::list::OWN_FILE;
use vipd_linux::state::private;
use vipd_linux::state::secret::{self, SecretError};
use vipd_linux::system::image;
use vipd_operations::rollout::file;
use vipd_operations::rollout::report::{ApplyReport, FileState};
use zeroize::Zeroizing;

use crate::api::client::Client;
use crate::api::output::{Apply, Invite};
use crate::api::view;
use crate::cli::tools::{ApplyOptions, NodeCommand};
use crate::cli::{CONFIG_FILE, Common, exit, host_name};
use crate::ctl::polling::poll_until;
use crate::daemon::rollout::joining::{Joining, Token, Welcome};
use crate::preflight::{Preflight, Purpose};

use super::apply::apply_text;
use super::check::finding_text;
use super::decisions::operator;
use super::failure::{Failure, cannot, cannot_write};
use super::keygen::give_to_daemon;
use super::terminal::{json, print, print_text};
use super::unfinished_join::{self, Attempt};
use super::{doctor, file, firewall, left_out};

const REPEAT: &str = "repeat `vipctl join` with the same token";

pub(super) async fn node(common: &Common, command: &NodeCommand) -> Result<u8, Failure> {
    let edit = match command.clone() {
        NodeCommand::Add { name, address, set } => {
            Edit::Add { name, address, keys: set.join("\n") }
        }
        NodeCommand::Replace { old, name, address, set } => {
            Edit::Replace { old, name, address, keys: set.join("\n") }
        }
        NodeCommand::Remove { names, yes } => {
            let mut text = file(CONFIG_FILE.as_ref())?.1;
            let base = file::hash(&text);
            for name in names {
                text = Edit::Remove { name }.apply(&text).map_err(Failure::Usage)?;
            }
            let how = ApplyOptions { yes, ..ApplyOptions::default() };
            return apply_text(common, how, &text, base).await;
        }
    };
    let invitation = Client::new(common.socket()).invite(&edit, operator().as_deref()).await?;
    let future = file_after(&edit);
    let lacks = future.as_ref().map(|config| left_out::warning(config, &invitation.name));
    let lacks = lacks.unwrap_or_default();

    let text = if common.json {
        // A closed stderr is no reason to withhold the token.
        let _ = io::stderr().write_all(lacks.as_bytes());
        json(&Invite::new(invitation, Timestamp::now()))
    } else {
        let costs = invitation.costs.iter().map(|cost| format!("\nWhen it joins, {cost}.\n"));
        let costs = costs.collect::<Vec<_>>().concat();
        let prepare =
            if image::is_inside() { "start the container" } else { "install the package vipd" };
        let rules = rules_after(future.as_ref(), &invitation.name).await.unwrap_or_default();
        format!(
            "{lacks}{rules}On {}, {prepare}. Then run `vipctl join` there as root, within 10 \
             minutes. It asks for this token:\n\n  {}\n\nIt fetches the configuration and the \
             keys, starts vipd, and adds the host to the cluster. The token works once.\n{costs}",
            invitation.name, invitation.token
        )
    };
    print(text.as_bytes()).map(|()| exit::OK)
}

/// Whether a cost only follows from the silence of the host that is joining, which ends with that.
fn is_about_absence(cost: &str, joining: &str) -> bool {
    cost.strip_prefix(joining).is_some_and(|rest| {
        rest.starts_with(" does not answer.") || rest.starts_with(" keeps its old file")
    })
}

/// The installed file once the new host has joined.
fn file_after(edit: &Edit) -> Option<config::Config> {
    let text = file(CONFIG_FILE.as_ref()).ok()?.1;
    let (config, _) = config::parse(&text).ok()?;
    if edit.is_listed_in(&config) {
        return Some(config);
    }
    Some(config::parse(&edit.apply(&text).ok()?).ok()?.0)
}

/// What the firewalls of this host and of the `new` one need with that file.
async fn rules_after(future: Option<&config::Config>, new: &str) -> Option<String> {
    let config = future?;
    let advice = firewall::advice(config, &host_name().ok()?).await;
    if advice.is_empty() {
        return None;
    }

    let others = "Every other host of the cluster needs the rules for the new address, too.\n\n";
    Some(advice + others + &firewall::advice_for_new_host(config, new).await)
}

/// Asks for the token. It is no argument, because every user can see those.
fn ask_token() -> Result<Token, Failure> {
    if io::stdin().is_terminal() {
        print(b"The token for this host: ")?;
        io::stdout().flush().map_err(Failure::Output)?;
    }
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|e| cannot("read the token", &e))?;
    without_mark(&answer).trim().parse().map_err(Failure::Usage)
}

/// Fetches the configuration and the keys, starts vipd, and lets all hosts load the new file.
pub(super) async fn join(common: &Common, yes: bool) -> Result<u8, Failure> {
    let other = |what: &str| Failure::Other(what.to_owned());
    if !nix::unistd::geteuid().is_root() {
        return Err(other("only root can do that: use sudo"));
    }
    if Path::new(CONFIG_FILE).exists() && !unfinished_join::exists() {
        return Err(file_exists());
    }
    let token = ask_token()?;
    let here = host_name().map_err(|e| Failure::Other(e.to_string()))?;
    let short = |name: &str| name.split('.').next().unwrap_or_default().to_lowercase();
    if short(&here) != short(&token.name) {
        return Err(Failure::Other(format!(
            "the token is for {0}, but this host is called {here}. Run `hostnamectl hostname \
             {0}` here. Or rename {0} to {here} in the cluster's file, apply that, and ask for a new \
             token",
            token.name
        )));
    }
    let hold = image::is_inside().then(|| container::hold_start(CONFIG_FILE.as_ref())).transpose();
    let hold = hold.map_err(|e| cannot("lock /etc/vipd", &e))?;
    let (joining, welcome, secrets) = fetch(&token).await?;

    let config = check_address(&welcome.file, &token.name)?;
    let is_witness = config.validate_witness(&token.name).is_ok();
    let unit = if is_witness { "vipd-witness" } else { "vipd" };

    // An attempt that was interrupted may have left this very file, and vipd running.
    if fs::read(CONFIG_FILE).is_ok_and(|left| left != welcome.file.as_bytes()) {
        return Err(file_exists());
    }
    undo(unit).await;

    check_ports(common, &config, &token, &welcome).await?;
    if !is_witness && !super::mail::allow(&config.on_host(&token.name), yes)? {
        return Err(Failure::Other(format!(
            "this host cannot join without that line, so nothing was stored. Add the line, or pass \
             --yes, and {REPEAT}"
        )));
    }
    check_host(&config, &token.name)?;

    // From here on, the join either succeeds or is undone.
    let _interrupts = signal(SignalKind::interrupt()).map_err(|e| cannot("ignore Ctrl-C", &e))?;
    store(&welcome, &secrets)?;
    if !is_witness {
        let said = doctor::nonlocal_bind::prepare(&config).await;
        // A closed output is no reason to stop here.
        let _ = if common.json {
            io::stderr().write_all(said.as_bytes())
        } else {
            io::stdout().write_all(said.as_bytes())
        };
    }
    let daemon = async {
        drop(hold);
        start_daemon(common, unit).await
    };
    let joined = start_and_finish(joining, &welcome, &token.name, daemon).await;
    if joined.is_err() {
        undo(unit).await;
    }
    let report = joined?;
    unfinished_join::forget();

    let (failed, lacks) = (report.has_failed(), left_out::warning(&config, &token.name));
    if common.json {
        // A closed stderr must not fail a join that has happened.
        let _ = io::stderr().write_all(lacks.as_bytes());
        print(json(&Apply::new(report, Timestamp::now())).as_bytes())?;
    } else {
        print_text(common, &view::taken(&report, &super::terminal::view(common, true)))?;
        if !lacks.is_empty() {
            print_text(common, &format!("\n{}\n", lacks.trim_end()))?;
        }
        print_text(common, &super::init::last_steps(&config, &token.name))?;
    }
    Ok(if failed { exit::FAILED } else { exit::OK })
}

/// Fetches the file and the secrets. Those come only once, so a repeated attempt has kept them.
async fn fetch(entered: &Token) -> Result<(Joining, Welcome, Vec<Zeroizing<Vec<u8>>>), Failure> {
    let earlier = Attempt::with(entered);
    let next = earlier.as_ref().and_then(Attempt::next_token);
    let begun = Joining::begin(next.as_ref().unwrap_or(entered)).await;
    let (joining, mut welcome, mut secrets) =
        begun.map_err(|error| not_admitted(entered, &error))?;

    if let Some(earlier) = earlier {
        secrets = earlier.complete(&mut welcome);
    }
    unfinished_join::remember(entered, &welcome, &secrets)?;
    Ok((joining, welcome, secrets))
}

fn file_exists() -> Failure {
    Failure::Other(format!(
        "{CONFIG_FILE} already exists. If this host was removed from its cluster, or is to join \
         another one, stop vipd and move that file away. Then {REPEAT}"
    ))
}

/// Prints the rules for the firewall, and stops if the other hosts could not add this one without them.
async fn check_ports(
    common: &Common,
    config: &config::Config,
    token: &Token,
    welcome: &Welcome,
) -> Result<(), Failure> {
    let rules = firewall::advice(config, &token.name).await;
    if !common.json {
        print(format!("{rules}{}", doctor::host_warnings(config, &token.name).await).as_bytes())?;
    }

    if welcome.is_port_closed && !rules.is_empty() {
        return Err(Failure::Other(format!(
            "{} cannot connect to TCP port {} of this host, so nothing was stored. Let the other hosts \
             through the firewall, and {REPEAT}",
            token.host.ip(),
            config.port
        )));
    }
    Ok(())
}

/// Leaves no daemon behind that the other hosts do not know. A container must be restarted for that.
async fn undo(unit: &str) {
    if !Path::new(CONFIG_FILE).exists() {
        return;
    }
    if !image::is_inside() {
        let _ = program::systemctl(&["disable", "--now", unit], Duration::from_mins(1)).await;
    }
    let _ = fs::remove_file(CONFIG_FILE);
}

/// Says why the host that made the token has sent nothing.
fn not_admitted(token: &Token, error: &io::Error) -> Failure {
    use io::ErrorKind::{
        ConnectionRefused, HostUnreachable, NetworkUnreachable, PermissionDenied, TimedOut,
    };
    let (host, port) = (token.host.ip(), token.host.port());
    let renew = format!(
        "For a new token, run `vipctl node add {0} ADDRESS` there, or `vipctl node replace {0} {0} \
         ADDRESS` if the file has a wrong address for this host",
        token.name
    );

    let text = if [TimedOut, HostUnreachable, NetworkUnreachable, ConnectionRefused]
        .contains(&error.kind())
    {
        format!(
            "cannot connect to TCP port {port} of {host}: {error}. Check that vipd runs there, and that \
             its firewall has the rules that were printed with the token. Then try the same token again"
        )
    } else if error.kind() == PermissionDenied {
        format!(
            "{host} does not know this token: it is mistyped, or vipd has restarted there. {renew}"
        )
    } else {
        format!("{host} does not let this host join: {error}. {renew}")
    };
    Failure::Other(format!("{text}\nNothing was changed on this host"))
}

/// Refuses a file with which vipd could not work here, before anything is stored.
fn check_host(config: &config::Config, name: &str) -> Result<(), Failure> {
    let (member, purpose) = (config.find(name).ok(), Purpose::Doctor { is_running: false });
    let found = Preflight { config: config.clone().into(), member, purpose }.host();
    let errors = found.into_iter().filter(|one| one.verdict == Verdict::Error);
    let errors: String = errors.map(|one| finding_text(&one.into(), false)).collect();
    if errors.is_empty() {
        return Ok(());
    }
    Err(Failure::Other(format!(
        "the cluster's file would not work on this host:\n{errors}Nothing was stored. Repair that, and \
         {REPEAT}"
    )))
}

/// Has systemd enable and start a unit of vipd; a container does that itself. Returns whether it runs.
pub(super) async fn start_daemon(common: &Common, unit: &str) -> bool {
    const LIMIT: Duration = Duration::from_mins(1);
    if !image::is_inside() {
        return program::systemctl(&["enable", "--now", unit], LIMIT).await.is_ok();
    }

    let client = Client::new(common.socket());
    poll_until(LIMIT, async || client.status().await.ok()).await.is_some()
}

/// Starts vipd on this host, which is called `name`, and lets the others load the file with it.
async fn start_and_finish(
    joining: Joining,
    welcome: &Welcome,
    name: &str,
    daemon: impl Future<Output = bool>,
) -> Result<ApplyReport, Failure> {
    let mut daemon = std::pin::pin!(daemon);
    let mut start = async || {
        let why = || {
            Failure::Other(format!(
                "vipd does not start: see {}. Repair it, and {REPEAT}",
                image::service_state()
            ))
        };
        daemon.as_mut().await.then_some(()).ok_or_else(why)
    };
    if !welcome.starts_last {
        start().await?;
    }
    let report = joining.finish().await.map_err(|why| {
        Failure::Other(format!(
            "the host that has invited this one did not answer: {why}\nThe other hosts may have loaded the \
             file with this one all the same. If `vipctl wait` fails here, run `vipctl node add` there \
             again, and `vipctl join` with the new token"
        ))
    })?;
    let mut report = report.map_err(|why| {
        Failure::Other(format!(
            "the other hosts did not load the file with this one: {why}\nRepair that, and {REPEAT}"
        ))
    })?;
    report.costs.retain(|cost| !is_about_absence(cost, name));
    if welcome.starts_last {
        start().await?;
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
             that `vipd --version` shows on the other hosts, and repeat `vipctl join`"
                .to_owned(),
        )
    })?;
    let own =
        parsed.0.voters().find(|host| host.name == name).and_then(|host| host.addresses().next());
    match own.filter(|ip| !is_here(*ip)) {
        Some(ip) => Err(Failure::Other(format!(
            "this host does not have {ip}, the address that was given for it. Nothing was stored. \
             Ask for another token with the right address; if the file already names this host, use \
             `vipctl node replace {name} {name} ADDRESS`"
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
    store_settings(CONFIG_FILE.as_ref(), &welcome.file)?;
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

/// Makes the directories above a file. Everybody may enter them, whatever the umask is.
pub(super) fn make_directory(file: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let Some(dir) = file.parent().filter(is_missing) else { return Ok(()) };
    make_directory(dir)?;
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o755))
}

/// Writes the configuration or root's list, which only root and vipd may read.
pub(super) fn store_settings(path: &Path, text: &str) -> Result<(), Failure> {
    make_directory(path)
        .and_then(|()| private::write(path, text))
        .map_err(|e| cannot_write(path, &e))
}

/// Renames a file to `FILE.old`, and closes it to other users. An earlier one of that name gets a number.
pub(super) fn set_aside(path: &Path) -> Result<(), Failure> {
    let old = path.with_added_extension("old");
    let mut numbered = (1..=u16::MAX).map(|number| old.with_added_extension(number.to_string()));

    let mut rename = || {
        if old.exists() {
            let free = numbered.find(|name| !name.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
            fs::rename(&old, free)?;
        }
        fs::rename(path, &old)?;
        private::close(&old)
    };
    rename().map_err(|e| cannot_write(&old, &e))
}

/// Writes a file that only vipd can read. An existing file with the same content stays.
fn store_secret(path: &Path, content: &[u8]) -> Result<(), Failure> {
    make_directory(path).map_err(|e| cannot_write(path, &e))?;
    match secret::create_private(path, content) {
        Err(SecretError::Exists { .. }) if fs::read(path).is_ok_and(|old| old == content) => {}
        Err(SecretError::Exists { .. }) => {
            return Err(Failure::Other(format!(
                "{} already exists with another content: move it away, and {REPEAT}",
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
