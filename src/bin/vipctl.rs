//! `vipctl`: turns arguments into a request to vipd, and prints the answer as text or JSON.

#[path = "vipctl/audit.rs"]
mod audit;
#[path = "vipctl/check.rs"]
mod check;
#[path = "vipctl/confirm.rs"]
mod confirm;
#[path = "vipctl/decisions.rs"]
mod decisions;
#[path = "vipctl/drill.rs"]
mod drill;
#[path = "vipctl/explain.rs"]
mod explain;
#[path = "vipctl/files.rs"]
mod files;
#[path = "vipctl/import.rs"]
mod import;
#[path = "vipctl/init.rs"]
mod init;
#[path = "vipctl/node.rs"]
mod node;
#[path = "vipctl/report.rs"]
mod report;

use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::CommandFactory as _;
use clap_complete::env::CompleteEnv;
use jiff::{Timestamp, Zoned};
use serde::Serialize;
use vipd::api::client::{Client, ClientError};
use vipd::api::output::{Event, Findings, Handover, HookResult, Hooks, Reload};
use vipd::api::summary::{State, Summary};
use vipd::api::view::{self, View};
use vipd::api::{FenceOrder, draining};
use vipd::cli::{
    self, CONFIG_FILE, Command, Common, DoctorArgs, EventsArgs, FenceArgs, FenceCommand, HookArgs,
    KeygenArgs, Shape, StatusArgs, Vipctl, When, exit,
};
use vipd::config;
use vipd::core::model::message::Name;
use vipd::core::model::status::Status;
use vipd::daemon;
use vipd::daemon::doctor::{self, HostInfo};
use vipd::io::state::events::{CAPACITY, EventQuery, Page, Record};
use vipd::io::state::secret::{self, SecretError};
use vipd::io::system::rights::{self, DAEMON, Rights};

/// The width of the output if it does not go to a terminal.
const WIDTH: usize = 100;
/// How long one request waits for events. vipd allows at most 30 s.
const WAIT: Duration = Duration::from_secs(25);
/// The interval of requests to a vipd that has just started.
const STARTUP_INTERVAL: Duration = Duration::from_millis(100);
/// The interval of attempts while vipd does not answer.
const RETRY: Duration = Duration::from_secs(1);
/// Moves the cursor home. Each line then ends with [`ERASE_LINE`], and the last is followed by
/// [`ERASE_REST`].
const HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[K";
const ERASE_REST: &str = "\x1b[J";
const CLEAR: &str = "\x1b[2J";

fn main() -> ExitCode {
    // If the shell asks for completions, this prints them and exits.
    CompleteEnv::with_factory(Vipctl::command).complete();
    let args = match Vipctl::from_command_line() {
        Ok(args) => args,
        Err(error) => {
            // If printing fails, there is nowhere to report it.
            let _ = error.print();
            // `error` is either a request for help or a wrong command line.
            return if error.use_stderr() { exit::NOT_ASKED } else { exit::OK }.into();
        }
    };
    let failure = match run(&args) {
        Ok(status) => return status.into(),
        // The reader of our output has closed the pipe, which is no error.
        Err(Failure::Output(e)) if e.kind() == io::ErrorKind::BrokenPipe => {
            return exit::OK.into();
        }
        Err(failure) => failure,
    };
    let hint = match &failure {
        Failure::Client(ClientError::NoSocket(_))
            if Path::new(cli::WITNESS_RUNTIME_DIR).exists() =>
        {
            "\nA witness runs on this host. To ask it, add `--runtime-dir /run/vipd-witness`"
        }
        Failure::Client(ClientError::NoSocket(_)) => first_step(),
        Failure::Output(e) | Failure::Secret(SecretError::Io { source: e, .. }) => next_step(e),
        Failure::Client(_) | Failure::Secret(_) | Failure::Usage(_) | Failure::Other(_) => "",
    };
    print_error(&args.common, &format!("{failure}{hint}"));
    failure.exit_status().into()
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot write the output: {0}")]
    Output(io::Error),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The command line names something that does not exist.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Other(String),
}

impl Failure {
    fn exit_status(&self) -> u8 {
        match self {
            Self::Client(e) if !e.is_refusal() => exit::NOT_ASKED,
            Self::Usage(_) => exit::NOT_ASKED,
            Self::Client(_) | Self::Secret(_) | Self::Output(_) | Self::Other(_) => exit::FAILED,
        }
    }
}

/// The next step on a host without a configuration; empty if there is one.
fn first_step() -> &'static str {
    let file = Path::new(CONFIG_FILE);
    if file.exists() {
        ""
    } else if file.with_file_name("secret").exists() {
        "\nThe file was here before, because its key still is. Copy it from another host"
    } else {
        "\nThis host has no configuration yet. `vipctl init` writes it"
    }
}

/// What to do about an error of the operating system, as a line that follows the message.
#[allow(clippy::wildcard_enum_match_arm, reason = "all other kinds get the same advice")]
fn next_step(error: &io::Error) -> &'static str {
    use io::ErrorKind as Kind;
    match error.kind() {
        Kind::PermissionDenied => "\nCheck the permissions, or use sudo",
        Kind::NotFound | Kind::NotADirectory | Kind::IsADirectory => "\nCheck the path",
        Kind::AlreadyExists => "\nMove the existing file away, or use another path",
        Kind::StorageFull | Kind::QuotaExceeded => "\nMake room on that file system",
        Kind::ReadOnlyFilesystem => "\nMount that file system for writing, or use another path",
        Kind::InvalidData => "\nUse UTF-8 text",
        _ => "\nTry again. If this repeats, check `dmesg` and the limits in `ulimit -a`",
    }
}

/// Says what vipctl could not do, why, and what to do next.
fn cannot(what: &str, error: &io::Error) -> Failure {
    Failure::Other(format!("cannot {what}: {error}{}", next_step(error)))
}

fn run(args: &Vipctl) -> Result<u8, Failure> {
    let common = &args.common;
    match &args.command {
        Command::Init(args) => init::init(common, args),
        Command::Import(args) => import::import(common, args),
        Command::Status(args) => on_runtime(status(common, args)),
        Command::Events(args) => on_runtime(events(common, args)),
        Command::Audit(args) => on_runtime(audit::audit(common, args)),
        Command::Replay { file } => replay(file),
        Command::Move { group, node, drain } => on_runtime(hand_over(common, group, node, *drain)),
        Command::Drill(args) => on_runtime(drill::drill(common, args)),
        Command::Report(args) => on_runtime(report::report(common, args)),
        Command::Explain { name } => on_runtime(explain::explain(common, &name.join(" "))),
        Command::Decide(command) => on_runtime(decisions::decide(common, command)),
        Command::Fence(args) => on_runtime(fence(common, args)),
        Command::Hook(args) => on_runtime(hook(common, args)),
        Command::Config { host } => on_runtime(files::config(common, host.as_deref())),
        Command::Apply(args) => on_runtime(files::apply(common, args)),
        Command::Node(command) => on_runtime(node::node(common, command)),
        Command::Join => on_runtime(node::join(common)),
        Command::Reload { yes } => on_runtime(reload(common, *yes)),
        Command::Check(args) => check::check(common, args),
        Command::Doctor(args) => on_runtime(examine(common, args)),
        Command::Keygen(args) => keygen(args),
        Command::Schema { of } => {
            let schema = match of {
                Shape::Config => include_str!("../../conf/vipd.schema.json"),
                Shape::Output => include_str!("../../conf/output.schema.json"),
                Shape::Status => include_str!("../../conf/status.schema.json"),
            };
            print(schema.as_bytes()).map(|()| exit::OK)
        }
        Command::Completions { shell, program } => {
            print(&cli::completions(*shell, *program)).map(|()| exit::OK)
        }
        Command::Man { dir } => man(dir.as_deref()),
    }
}

/// Runs until the work is done or the user presses Ctrl-C.
fn on_runtime(work: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
    runtime()?.block_on(async {
        tokio::select! {
            done = work => done,
            Ok(()) = tokio::signal::ctrl_c() => Ok(exit::OK),
        }
    })
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| cannot("start", &e))
}

async fn status(common: &Common, args: &StatusArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let Some(period) = args.watch else {
        let mut status = client.status().await?;
        while Summary::is_starting(&status) {
            tokio::time::sleep(STARTUP_INTERVAL).await;
            status = client.status().await?;
        }
        let (text, state) = status_text(&status, common, args)?;
        print(text.as_bytes())?;
        return Ok(match state {
            State::Ok => exit::OK,
            State::Warning => exit::FAILED,
            State::NotServed => exit::NOT_SERVED,
        });
    };
    let is_screen = io::stdout().is_terminal() && !common.json;
    if is_screen {
        print(CLEAR.as_bytes())?;
    }
    loop {
        let text = match client.status().await {
            Ok(status) => status_text(&status, common, args)?.0,
            // The screen also shows when vipd comes back.
            Err(e) if is_screen => format!("{}\n\n{e}\n", Zoned::now().strftime("%H:%M:%S")),
            Err(e) => return Err(e.into()),
        };
        print(if is_screen { full_screen(&text) } else { text }.as_bytes())?;
        tokio::time::sleep(period).await;
    }
}

/// Formats a status, and returns the state for the exit status.
fn status_text(
    status: &Status,
    common: &Common,
    args: &StatusArgs,
) -> Result<(String, State), Failure> {
    let group = args.group.as_deref();
    let view = view(common, args.all);
    let Some(mut summary) = Summary::new(status, view.now.timestamp(), group) else {
        let all = std::iter::once(status).chain(&status.further);
        let names: Vec<_> = all.flat_map(|s| &s.groups).map(|g| g.name.as_str()).collect();
        let name = group.unwrap_or_default();
        return Err(Failure::Usage(format!(
            "there is no group {name}; the file has: {}",
            names.join(", ")
        )));
    };
    let state = summary.worst();
    if common.json {
        summary.detail = args.all.then(|| Box::new(status.clone()));
        let text = if args.watch.is_some() { json_line(&summary) } else { json(&summary) };
        return Ok((text, state));
    }
    let has_details = args.all || group.is_some();
    let height = view.height.filter(|_| !has_details);
    let mut text = view::overview(&summary, &View { height, ..view.clone() });
    if has_details {
        text.push('\n');
        text += &view::status(status, group, &view).unwrap_or_default();
    }
    Ok((text, state))
}

fn view(common: &Common, all: bool) -> View {
    let (width, height) = size();
    // The last line is for the shell's prompt.
    let height = height.map(|lines| lines.saturating_sub(1));
    View { width, height, color: stdout_color(common.color), now: Zoned::now(), all }
}

/// Cuts the text to the height of the screen, and draws it over the previous one without flicker.
fn full_screen(text: &str) -> String {
    let height = size().1.unwrap_or(usize::MAX).saturating_sub(1).max(1);
    let mut lines: Vec<_> = text.lines().take(height).collect();
    if text.lines().count() > height {
        lines.pop();
        lines.push("... the screen is too small for the rest");
    }
    let lines: String = lines.into_iter().flat_map(|l| [l, ERASE_LINE, "\n"]).collect();
    [HOME, &lines, ERASE_REST].concat()
}

/// The number of columns, and of lines if there is a terminal.
fn size() -> (usize, Option<usize>) {
    if let Some((columns, lines)) = terminal_size::terminal_size_of(io::stdout()) {
        return (columns.0.into(), Some(lines.0.into()));
    }
    let columns = std::env::var("COLUMNS").ok().and_then(|c| c.parse().ok());
    (columns.unwrap_or(WIDTH), None)
}

async fn events(common: &Common, args: &EventsArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let group = args.group.as_deref();
    let latest = EventQuery { after: None, limit: args.limit, group };
    let page = client.events(latest, Duration::ZERO).await?;
    show(&page, common)?;
    if args.follow { follow(&client, page.last, common, args).await } else { Ok(exit::OK) }
}

/// Shows all events after `last`. Continues when vipd is restarted.
async fn follow(
    client: &Client,
    last: u64,
    common: &Common,
    args: &EventsArgs,
) -> Result<u8, Failure> {
    let mut want = EventQuery { after: Some(last), limit: CAPACITY, group: args.group.as_deref() };
    let mut is_away = false;
    loop {
        match client.events(want, WAIT).await {
            Ok(page) => {
                is_away = false;
                want.after = Some(page.last);
                show(&page, common)?;
            }
            Err(e) => {
                if !is_away {
                    print_error(common, &format!("{e}\nwaiting until vipd answers again"));
                }
                is_away = true;
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

fn show(page: &Page, common: &Common) -> Result<(), Failure> {
    if page.missed > 0 {
        print_error(
            common,
            &format!(
                "{} events are not shown, because there were too many. See `journalctl -u vipd` \
                 for them",
                page.missed
            ),
        );
    }
    let zone = jiff::tz::TimeZone::system();
    let color = stdout_color(common.color);
    let line = |record| {
        if common.json {
            json_line(&Event::from(record))
        } else {
            view::event(record, &zone, color)
        }
    };
    print_text(common, &page.events.iter().map(line).collect::<String>())
}

fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("an answer has only string keys") + "\n"
}

/// JSON with indentation.
fn json(value: &impl Serialize) -> String {
    serde_json::to_string_pretty(value).expect("an answer has only string keys") + "\n"
}

/// Moves a group, if requested after its connections have ended, and prints how long that took.
async fn hand_over(
    common: &Common,
    group: &str,
    node: &str,
    drain: Option<Duration>,
) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    if let Some(limit) = drain {
        // A closed stderr must not stop the move.
        let report = |text: &str| drop(io::stderr().write_all(text.as_bytes()));
        let waited = draining::drain(&client, (group, node), limit, report).await?;
        waited.map_err(Failure::Other)?;
    }
    let report = client.hand_over(group, node).await?;
    let text = if common.json {
        json_line(&Handover::new(&report, Timestamp::now()))
    } else {
        view::moved(&report)
    };
    print(text.as_bytes())?;
    Ok(exit::OK)
}

async fn fence(common: &Common, args: &FenceArgs) -> Result<u8, Failure> {
    match (&args.command, &args.node) {
        (Some(FenceCommand::History), _) => history(common).await,
        (Some(FenceCommand::Confirm { node, yes }), _) => {
            confirm::confirm(common, node, *yes).await
        }
        (None, Some(node)) => cut(common, node, args.yes).await,
        (None, None) => Err(Failure::Other("name a node: see `vipctl fence --help`".to_owned())),
    }
}

async fn history(common: &Common) -> Result<u8, Failure> {
    let records = Client::new(common.socket()).fence_history().await?;
    let zone = jiff::tz::TimeZone::system();
    let color = stdout_color(common.color);
    if records.is_empty() && !common.json {
        print(b"this node knows of no fencing\n")?;
    }
    let line = |record| {
        if common.json {
            json_line(&Event::from(record))
        } else {
            view::event(record, &zone, color)
        }
    };
    print_text(common, &records.iter().map(line).collect::<String>())?;
    Ok(exit::OK)
}

/// Cuts the power of a node, and shows the progress until that has succeeded or failed.
async fn cut(common: &Common, node: &str, yes: bool) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let question = format!("This cuts the power of {node} at once. Continue?");
    if !yes && !confirmed(&question)? {
        return Err(Failure::Other("cancelled: nothing was fenced".to_owned()));
    }
    let latest = EventQuery { after: None, limit: 1, group: None };
    let mut after = client.events(latest, Duration::ZERO).await?.last;
    client.fence(node, FenceOrder::Off).await?;
    let zone = jiff::tz::TimeZone::system();
    let color = stdout_color(common.color);
    loop {
        let want = EventQuery { after: Some(after), limit: CAPACITY, group: None };
        let page = client.events(want, WAIT).await?;
        after = page.last;
        let about = |record: &&Record| {
            record.note.kind.is_fencing() && record.note.about.as_deref() == Some(node)
        };
        for record in page.events.iter().filter(about) {
            print_text(common, &view::event(record, &zone, color))?;
            if matches!(record.note.kind, Name::FenceDone | Name::FenceFoundOff | Name::FenceHeard)
            {
                return Ok(exit::OK);
            }
            if matches!(record.note.kind, Name::FenceFailed | Name::FenceRefused) {
                return Ok(exit::FAILED);
            }
        }
    }
}

/// Asks the operator for confirmation. Fails without a terminal.
fn confirmed(question: &str) -> Result<bool, Failure> {
    if !io::stdin().is_terminal() {
        let text =
            format!("{question}\nThere is no terminal for the answer. To confirm, add --yes");
        return Err(Failure::Other(text));
    }
    print(format!("{question} [y/N] ").as_bytes())?;
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|e| cannot("read your answer, so nothing was done", &e))?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Calls one hook, or shows all hooks.
async fn hook(common: &Common, args: &HookArgs) -> Result<u8, Failure> {
    let client = Client::new(common.socket());
    let Some(name) = &args.name else {
        let status = client.status().await?;
        let text = if common.json {
            json_line(&Hooks::new(&status, Timestamp::now()))
        } else {
            view::hooks(&status, &view(common, true))
        };
        print(text.as_bytes())?;
        return Ok(exit::OK);
    };
    let report = client.hook(name, args.group.as_deref(), &args.state).await?;
    let text = if common.json {
        json_line(&HookResult::new(&report, Timestamp::now()))
    } else {
        view::hook(&report)
    };
    print(text.as_bytes())?;
    Ok(if report.call.failed.is_some() { exit::FAILED } else { exit::OK })
}

async fn reload(common: &Common, yes: bool) -> Result<u8, Failure> {
    // vipd reports a key that it cannot read.
    let _ = vipd::io::state::key_copies::refresh();
    let report = match Client::new(common.socket()).reload(yes).await {
        Err(ClientError::Answer { body, .. }) if body.error == "refused" => {
            let e = body.detail;
            let text =
                format!("vipd refused the new configuration and continues with the old one\n{e}");
            return Err(Failure::Other(text));
        }
        report => report?,
    };
    if common.json {
        print(json_line(&Reload::new(&report, Timestamp::now())).as_bytes())?;
        return Ok(exit::OK);
    }
    let mut text = report.warnings;
    if report.changes.is_empty() {
        text += "nothing changed: the file has the same meaning as before\n";
    }
    for change in report.changes {
        text += &change;
        text.push('\n');
    }
    print_text(common, &text)?;
    Ok(exit::OK)
}

/// Reads a file. Returns its name for messages, and its text.
fn file(path: &Path) -> Result<(String, String), Failure> {
    let name = path.display().to_string();
    match std::fs::read_to_string(path) {
        Ok(text) => Ok((name, text)),
        Err(e) => {
            let hint = if path == Path::new(CONFIG_FILE) { first_step() } else { "" };
            let hint = if hint.is_empty() { next_step(&e) } else { hint };
            Err(Failure::Other(format!("cannot read {name}: {e}{hint}")))
        }
    }
}

fn take_rights() -> Result<Rights, Failure> {
    // The checks report a key that they cannot read.
    let _ = vipd::io::state::key_copies::refresh();
    rights::become_daemon().map_err(|e| {
        Failure::Other(format!(
            "cannot run the checks as user {DAEMON}: {e}\nCheck `id {DAEMON}`, and that this \
             shell has CAP_SETUID and CAP_SETGID"
        ))
    })
}

async fn examine(common: &Common, args: &DoctorArgs) -> Result<u8, Failure> {
    let color = stdout_color(common.color);
    let (name, text) = file(&args.file)?;
    let config = match config::parse(&text) {
        Ok((config, _)) => Arc::new(config),
        Err(mistakes) => return check::refuse(common, &mistakes, &name, &text),
    };
    let host = match &args.node {
        Some(node) => node.clone(),
        None => cli::host_name().map_err(|e| Failure::Other(e.to_string()))?,
    };
    if rights::is_another_user() {
        let text =
            format!("doctor tests with the rights of {DAEMON}: run it as root, or with sudo");
        return Err(Failure::Other(text));
    }
    let network = doctor::network_settings(&config);
    let member = config.find(&host).ok();
    let is_witness = matches!(member, Some(config::Member::Witness(_)));
    let socket = if is_witness { common.witness_socket() } else { common.socket() };
    // Only root can ask a witness, so this comes first.
    let status = doctor::status(&socket).await;
    let rights = take_rights()?;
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
    let text = if common.json {
        json(&Findings::new(report.findings(), Timestamp::now()))
    } else {
        report.text(color)
    };
    print_text(common, &text)?;
    Ok(if report.is_bad() { exit::FAILED } else { exit::OK })
}

fn keygen(args: &KeygenArgs) -> Result<u8, Failure> {
    let Some(file) = &args.file else {
        return print(secret::new_key()?.as_bytes()).map(|()| exit::OK);
    };
    let id = if args.add { secret::add(file)? } else { secret::create(file)? };
    if !args.add {
        give_to_daemon(file)?;
    }
    let shown = file.display();
    print(format!("{shown}: key {id}\n").as_bytes()).map(|()| exit::OK)
}

/// Makes vipd's user the owner of a secret file. Warns if that user does not exist.
fn give_to_daemon(file: &Path) -> Result<(), Failure> {
    let name = file.display();
    let result = rights::give_to_daemon(file).map_err(|e| {
        Failure::Other(format!(
            "cannot make {DAEMON} the owner of {name}: {e}\nvipd cannot read the file until you \
             run `chown {DAEMON} {name}`"
        ))
    })?;
    if result == Rights::NoSuchUser {
        let warning = format!(
            "warning: only root can read {name}, because this host has no user {DAEMON}. Unless you \
             start vipd by hand as root, run `systemd-sysusers`, then `chown {DAEMON} {name}`\n"
        );
        // A closed stderr is no reason to fail: the file is complete.
        let _ = io::stderr().write_all(warning.as_bytes());
    }
    Ok(())
}

fn cannot_write(path: &Path, why: &io::Error) -> Failure {
    cannot(&format!("write {}", path.display()), why)
}

fn man(dir: Option<&Path>) -> Result<u8, Failure> {
    let pages = cli::man_pages().map_err(Failure::Output)?;
    let Some(dir) = dir else {
        let first = pages.first().map_or(&[][..], |(_, text)| text);
        return print(first).map(|()| exit::OK);
    };
    for (name, text) in pages {
        let path = dir.join(name);
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(&path, text))
            .map_err(|e| cannot_write(&path, &e))?;
    }
    Ok(exit::OK)
}

/// Prints text, of which no line is wider than the terminal, or JSON.
fn print_text(common: &Common, text: &str) -> Result<(), Failure> {
    let folded = (!common.json).then(|| fitted(text, io::stdout()));
    print(folded.as_deref().unwrap_or(text).as_bytes())
}

fn fitted(text: &str, to: impl AsFd) -> String {
    let size = terminal_size::terminal_size_of(to);
    size.map_or_else(|| text.to_owned(), |(columns, _)| view::fold(text, columns.0.into()))
}

/// Prints to stdout. `println!` would panic if the reader has closed the pipe.
fn print(text: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    out.write_all(text).and_then(|()| out.flush()).map_err(Failure::Output)
}

fn print_error(common: &Common, text: &str) {
    let color = wants_color(common.color, io::stderr().is_terminal());
    let (on, off) = if color { ("\x1b[1;31m", "\x1b[0m") } else { ("", "") };
    let text = fitted(&format!("{on}vipctl:{off} {}\n", text.trim_end()), io::stderr());
    // If stderr is closed, there is nowhere to report it.
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

fn stdout_color(when: When) -> bool {
    wants_color(when, io::stdout().is_terminal())
}

fn wants_color(when: When, is_terminal: bool) -> bool {
    match when {
        When::Always => true,
        When::Never => false,
        When::Auto => {
            is_terminal
                && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty())
                && std::env::var_os("TERM").is_none_or(|t| t != "dumb")
        }
    }
}

/// Replays a trace. The exit status is 1 if this version acts differently.
fn replay(file: &Path) -> Result<u8, Failure> {
    let replayed = daemon::replay::replay(file);
    let replayed = replayed.map_err(|e| Failure::Other(format!("{}: {e}", file.display())))?;
    let mut out = io::stdout().lock();
    let mut print = |line: String| writeln!(out, "{line}").map_err(Failure::Output);
    print(format!(
        "{} of {} (vipd {}): {} steps over {:.1} s, {} actions",
        file.display(),
        replayed.node,
        replayed.version,
        replayed.steps,
        replayed.span.as_secs_f64(),
        replayed.actions
    ))?;
    for d in &replayed.differences {
        print(format!("\nline {}, after {:.6} s: {}", d.line, d.after.as_secs_f64(), d.event))?;
        for (sign, actions) in [('-', &d.missing), ('+', &d.added)] {
            for action in actions {
                print(format!("  {sign} {action}"))?;
            }
        }
        if d.missing.is_empty() && d.added.is_empty() {
            print("  the same actions, in a different order or number".to_owned())?;
        }
    }
    if replayed.gap {
        print("\nthe trace is incomplete: nothing after the gap was compared".to_owned())?;
    }
    if replayed.differences.is_empty() {
        print("this version of vipd acts exactly as the recorded one did".to_owned())?;
        return Ok(exit::OK);
    }
    Ok(exit::FAILED)
}
