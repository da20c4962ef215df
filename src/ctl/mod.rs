//! `vipctl`: turns arguments into a request to vipd, and prints the answer as text or JSON.

mod apply;
mod audit;
mod check;
mod completion;
mod confirm;
mod decisions;
pub mod doctor;
mod drill;
mod edit;
mod events;
mod explain;
mod failure;
mod fence;
mod files;
mod firewall;
mod flaws;
mod graceful;
mod history;
mod hook;
mod import;
mod init;
mod keygen;
mod left_out;
mod mail;
mod migrate;
mod moving;
mod node;
mod peers;
mod polling;
mod properties;
mod removal;
mod replay;
mod report;
mod settling;
mod shutdown;
mod status;
mod terminal;
mod unfinished_join;

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap_complete::env::CompleteEnv;
use vipd_formats::config::{self, Member};
use vipd_linux::state::secret::SecretError;
use vipd_linux::system::{autostart, image};

use crate::api::client::ClientError;
use crate::cli::{self, CONFIG_FILE, Command, Common, Shape, Vipctl, exit};

use check::examine;
use failure::{Failure, cannot, cannot_write, first_step, next_step};
use files::reload;
use moving::hand_over;
use terminal::{print, print_error};

/// With this drop-in, `vipctl migrate` makes keepalived do only LVS.
const LVS_DROP_IN: &str = "/etc/systemd/system/keepalived.service.d/vipd-lvs.conf";
/// Without LVS, this one keeps keepalived from starting beside vipd.
const BLOCK_DROP_IN: &str = "/etc/systemd/system/keepalived.service.d/vipd-block.conf";

/// Whether a migration has made sure that keepalived does no VRRP on this host.
fn is_keepalived_restrained() -> bool {
    Path::new(LVS_DROP_IN).exists() || Path::new(BLOCK_DROP_IN).exists()
}

/// The interval of attempts while vipd does not answer.
const RETRY: Duration = Duration::from_secs(1);

/// Runs the command of this process's arguments.
pub fn main() -> ExitCode {
    // If the shell asks for completions, this prints them and exits.
    CompleteEnv::with_factory(completion::command).complete();
    let mut args = match Vipctl::from_command_line() {
        Ok(args) => args,
        Err(error) => {
            // If printing fails, there is nowhere to report it.
            let _ = error.print();
            // `error` is either a request for help or a wrong command line.
            return if error.use_stderr() { exit::NOT_ASKED } else { exit::OK }.into();
        }
    };
    image::join_groups();
    if !matches!(args.command, Command::Join { .. } | Command::Init(_)) && is_witness(&args.common)
    {
        args.common.socket = Some(args.common.witness_socket());
    }
    let failure = match run(&args) {
        Ok(status) => return status.into(),
        // The reader of our output has closed the pipe, which is no error.
        Err(Failure::Output(e)) if e.kind() == io::ErrorKind::BrokenPipe => {
            return exit::OK.into();
        }
        Err(failure) => failure.or_removal(&args.common),
    };
    let hint = match &failure {
        Failure::Client(ClientError::NoSocket(_))
            if args.common.socket.is_none() && Path::new(cli::WITNESS_RUNTIME_DIR).exists() =>
        {
            "\nA witness runs on this host. To ask it, add `--runtime-dir /run/vipd-witness`"
        }
        Failure::Client(ClientError::NoSocket(_)) => first_step(),
        Failure::Output(e) | Failure::Secret(SecretError::Io { source: e, .. }) => next_step(e),
        Failure::Client(_)
        | Failure::Secret(_)
        | Failure::Removed
        | Failure::Usage(_)
        | Failure::Other(_) => "",
    };
    print_error(&args.common, &format!("{failure}{hint}"));
    failure.exit_status().into()
}

/// Whether only a witness runs here. It must not answer for a node whose vipd has ended.
fn is_witness(common: &Common) -> bool {
    let is_by_file = || {
        let text = file(CONFIG_FILE.as_ref()).map(|(_, text)| text).unwrap_or_default();
        let Ok((config, _)) = config::parse(&text) else {
            // This user may not read the file, or the witness runs on with its last good one.
            return !autostart::is_enabled("vipd.service");
        };
        cli::host_name().is_ok_and(|host| matches!(config.find(&host), Ok(Member::Witness(_))))
    };
    Path::new(cli::WITNESS_RUNTIME_DIR).exists() && !common.socket().exists() && is_by_file()
}

fn run(args: &Vipctl) -> Result<u8, Failure> {
    let common = &args.common;
    match &args.command {
        Command::Init(args) => init::init(common, args),
        Command::Import(args) => import::import(common, args),
        // Not `on_runtime`: Ctrl-C is no success.
        Command::Migrate(args) => runtime()?.block_on(migrate::migrate(common, args)),
        Command::Status(args) => on_runtime(status::status(common, args)),
        // Not `on_runtime`: after Ctrl-C, a script must not go on to the next host.
        Command::Wait { timeout } => runtime()?.block_on(status::wait(common, *timeout)),
        Command::Events(args) => on_runtime(events::events(common, args)),
        Command::Audit(args) => on_runtime(audit::audit(common, args)),
        Command::Replay { file } => replay::replay(file),
        Command::Move { group, node, drain, graceful } => {
            on_runtime(hand_over(common, group, node, *drain, *graceful))
        }
        Command::BeforeShutdown => on_runtime(shutdown::before_shutdown(common)),
        Command::Drill(args) => on_runtime(drill::drill(common, args)),
        Command::Report(args) => on_runtime(report::report(common, args)),
        Command::Explain { name } => on_runtime(explain::explain(common, &name.join(" "))),
        Command::Decide(command) => on_runtime(decisions::decide(common, command)),
        Command::Fence(args) => on_runtime(fence::fence(common, args)),
        Command::Hook(args) => on_runtime(hook::hook(common, args)),
        Command::Config { host } => on_runtime(files::config(common, host.as_deref())),
        Command::Apply(args) => on_runtime(apply::apply(common, args)),
        // Not `on_runtime`: Ctrl-C is no success, and the edit stays.
        Command::Edit(args) => runtime()?.block_on(edit::edit(common, args)),
        Command::History { number } => on_runtime(history::history(common, *number)),
        Command::Revert(args) => on_runtime(history::revert(common, args)),
        Command::Node(command) => on_runtime(node::node(common, command)),
        // Ctrl-C must also end its questions, and must not look like success.
        Command::Join { yes } => runtime()?.block_on(node::join(common, *yes)),
        Command::Reload { yes } => on_runtime(reload(common, *yes)),
        Command::Check(args) => check::check(common, args),
        Command::Doctor(args) => on_runtime(examine(common, args)),
        Command::Keygen(args) => keygen::keygen(args),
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
            // The work may have its own answer to Ctrl-C.
            biased;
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

/// Reads a file. Returns its name for messages, and its text.
fn file(path: &Path) -> Result<(String, String), Failure> {
    let name = path.display().to_string();
    match std::fs::read(path).map(vipd_formats::wire::text::decode) {
        Ok(Ok(text)) => Ok((name, text)),
        Ok(Err(why)) => Err(Failure::Other(format!("cannot read {name}: {why}"))),
        Err(e) => {
            let hint = if path == Path::new(CONFIG_FILE) { first_step() } else { "" };
            let hint = if hint.is_empty() { next_step(&e) } else { hint };
            Err(Failure::Other(format!("cannot read {name}: {e}{hint}")))
        }
    }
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
