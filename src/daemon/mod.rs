//! The daemon runs the [`core`](vipd_core) in one thread, and everything slow in others.
//!
//! * The **core thread** ([`realtime`]) has its memory locked. It waits in one place for sockets,
//!   kernel events, results and one deadline. It calls nothing that can block; the only files that it
//!   writes are in the runtime directory, which is in memory.
//! * The **service runtime** (`tasks`, connected by `service`) does everything else: API, proxies,
//!   fence agents, signals, logs, the configuration file.
//! * Two bounded queues (`mailbox`) connect them.
//!
//! A `witness` runs the same core and the same voter, without groups and without privileges. This file
//! chooses the mode from the command line.

pub(crate) mod kernel;
mod mailbox;
pub mod realtime;
pub mod rollout;
mod service;
pub mod state;
mod tasks;
mod witness;

use std::process::ExitCode;

use tokio::runtime::Runtime;
use vipd_linux::container;
use vipd_linux::process::commands;
use vipd_linux::proxy::unit::root_helper;
use vipd_linux::state::{config_file, key_copies};
use vipd_linux::system::{hang, image, log, rights};

use crate::cli::{self, exit};

use crate::setup::load::{LoadError, load};
use crate::setup::options::{Options, StartError};
use crate::setup::removed;
use crate::setup::startup::{self, SignalRequest, Signals, Started};
use kernel::cleanup;
use service::start::start;

/// Runs vipd until it is stopped.
pub fn run(args: &cli::Vipd) -> ExitCode {
    if args.hang_guard {
        return match hang::guard_parent() {
            Ok(false) => ExitCode::from(exit::OK),
            Ok(true) => fail(
                exit::FAILED,
                "the daemon hung, and was killed so that systemd restarts it. Another host may have \
                 taken over",
            ),
            Err(error) => {
                fail(exit::FAILED, &format!("cannot watch the daemon for a hang: {error}"))
            }
        };
    }

    image::join_groups();
    if args.cleanup {
        if image::is_inside() {
            // Root may not open the files of the daemon there. If this fails, the clean-up says so.
            let _ = rights::become_service();
        }
        let code = clean_up(args);
        removed::end_retries();
        return code;
    }
    if args.copy_keys {
        return match key_copies::refresh() {
            Ok(()) => ExitCode::from(exit::OK),
            Err(error) => {
                fail(exit::FAILED, &format!("cannot copy the keys in /etc/vipd: {error}"))
            }
        };
    }
    if args.check
        && let Err(why) = take_rights_of_service(args.witness)
    {
        return fail(exit::FAILED, &why);
    }
    if args.store {
        let stored = args
            .config
            .first()
            .map_or(Ok(()), |path| config_file::serve(path, std::io::stdin(), std::io::stdout()));
        return ExitCode::from(if stored.is_ok() { exit::OK } else { exit::FAILED });
    }
    if args.root_helper {
        return match root_helper::serve() {
            Ok(()) => ExitCode::from(exit::OK),
            Err(error) => fail(exit::FAILED, &format!("cannot serve the request: {error}")),
        };
    }
    let is_daemon = !args.check && !args.commands && !args.scripts;
    is_daemon.then(|| enter_container(args)).flatten().unwrap_or_else(|| run_with_threads(args))
}

/// Returns an exit code if this process is not to be the daemon.
fn enter_container(args: &cli::Vipd) -> Option<ExitCode> {
    let mut dirs = vec![&*args.runtime_dir, &args.state_dir];
    dirs.extend(args.cache_dir.as_deref());
    dirs.extend(args.gate_dir.ancestors().find(|dir| dir.exists()).filter(|_| !args.witness));
    match container::enter(args.config.first()?, &args.runtime_dir, &dirs) {
        Ok(status) => status.map(ExitCode::from),
        Err(error) => Some(fail(
            exit::FAILED,
            &format!("{error}. Compare the container's settings with containers.md"),
        )),
    }
}

fn run_with_threads(args: &cli::Vipd) -> ExitCode {
    let started = match startup::begin(!args.witness && !args.commands && !args.scripts) {
        Ok(started) => started,
        Err(error) => {
            return fail(
                exit::FAILED,
                &format!(
                    "cannot start: {error}. Check the limits for open files and threads in {}",
                    image::service_settings()
                ),
            );
        }
    };
    if args.commands {
        return run_commands(started, commands::Service::Commands);
    }
    if args.scripts {
        return run_commands(started, commands::Service::Scripts);
    }
    if args.witness {
        return run_witness(args, started);
    }
    let load = || {
        let mut options = Options {
            config: args.config.first().cloned().unwrap_or_default(),
            node: node_name(args)?,
            new_host_name: None,
            runtime_dir: args.runtime_dir.clone(),
            socket: args.socket(),
            state_dir: args.state_dir.clone(),
            cache_dir: args.cache_dir.clone(),
            gate_dir: args.gate_dir.clone(),
            record: args.record.clone(),
        };
        let mut loaded = load(&options);
        if matches!(loaded, Err(LoadError::NotANode { .. })) && args.node.is_none() {
            state::renamed::resume(&mut options)?;
            loaded = load(&options);
        }
        loaded.map(|loaded| (options, loaded))
    };
    match read(args, started, load, |error| error.is_temporary(args.node.is_some())) {
        Ok(((options, loaded), started)) => {
            run_logged(args, started, |runtime, signals| start(&options, &loaded, runtime, signals))
        }
        Err(code) => code,
    }
}

/// For a check: root can read files that the service cannot.
fn take_rights_of_service(is_witness: bool) -> Result<rights::Rights, String> {
    // The check reports a key that it cannot read.
    let _ = key_copies::refresh();
    let taken = if is_witness { rights::become_witness() } else { rights::become_daemon() };
    taken.map_err(|error| {
        format!(
            "cannot check with the rights of the service: {error}. Run the check as root with \
             CAP_SETUID and CAP_SETGID"
        )
    })
}

/// The name of this node. The host may get its name only after vipd has started.
fn node_name(args: &cli::Vipd) -> Result<String, LoadError> {
    args.node_name()
        .map_err(|source| LoadError::Unreadable { path: "the host name".into(), source })
}

/// Removes what earlier vipd processes left in the kernel.
fn clean_up(args: &cli::Vipd) -> ExitCode {
    use std::io::Write as _;
    let removed = match cleanup::run(&args.runtime_dir, &args.gate_dir) {
        Ok(removed) => removed,
        Err(error) => return fail(exit::FAILED, &format!("cannot clean up: {error}")),
    };
    let mut out = std::io::stdout();
    // Standard output may be closed.
    let _ = match removed.as_slice() {
        [] => writeln!(out, "vipd has left no address, route or packet filter on this host"),
        all => all.iter().try_for_each(|what| writeln!(out, "{what}")),
    };
    ExitCode::from(exit::OK)
}

/// Runs commands for a vipd that may not change users, until a signal arrives.
fn run_commands((runtime, mut signals): Started, service: commands::Service) -> ExitCode {
    use std::os::fd::AsFd as _;
    let socket = std::io::stdin().as_fd().try_clone_to_owned();
    let served = runtime.block_on(async {
        let serve = commands::serve(socket?.into(), service);
        tokio::select! {
            served = serve => served,
            // At a shutdown, all processes of a container may get the signal at once. This one must
            // still run the last hooks, and ends with the container.
            _ = signals.next(), if !image::is_inside() => Ok(()),
        }
    });
    match served {
        Ok(()) => ExitCode::from(exit::OK),
        Err(error) => fail(
            exit::FAILED,
            &format!(
                "standard input is no socket: {error}. Only vipd-commands.service may run `vipd \
                 --commands`, and only vipd-scripts.service `vipd --scripts`"
            ),
        ),
    }
}

fn run_witness(args: &cli::Vipd, started: Started) -> ExitCode {
    let load = || {
        let options = witness::Options::new(args, node_name(args)?);
        let files = witness::load(&options)?;
        Ok((options, if args.check { files.all_good()? } else { files }))
    };
    let is_temporary = |error: &witness::Refusal| error.is_temporary(args.node.is_some());
    let ((options, files), started) = match read(args, started, load, is_temporary) {
        Ok(read) => read,
        Err(code) => return code,
    };
    let restart_wanted = std::cell::Cell::new(false);
    let code = run_logged(args, started, |runtime, signals| {
        witness::run(options, files, runtime, signals, &restart_wanted)
    });
    if restart_wanted.get() { restart() } else { code }
}

/// Replaces this process with a new vipd that has the same arguments.
fn restart() -> ExitCode {
    use std::os::unix::process::CommandExt as _;
    let mut words = std::env::args_os();
    let mut program = std::process::Command::new("/proc/self/exe");
    program.arg0(words.next().unwrap_or_default()).args(words);
    fail(
        exit::FAILED,
        &format!(
            "cannot restart: {}. This witness does not vote until vipd is started again",
            program.exec()
        ),
    )
}

/// Reads the configuration with `load`, and tries again while `is_temporary` says that the error
/// may go away. `Err` is the exit code: after a failure, and always with `--check`.
fn read<T, E: std::fmt::Display>(
    args: &cli::Vipd,
    (runtime, mut signals): Started,
    load: impl Fn() -> Result<T, E>,
    is_temporary: impl Fn(&E) -> bool,
) -> Result<(T, Started), ExitCode> {
    if args.check {
        return Err(match load() {
            Ok(_) => ExitCode::from(exit::OK),
            Err(error) => fail(exit::CONFIG, &error.to_string()),
        });
    }
    let loaded = runtime.block_on(startup::read(&mut signals, load, is_temporary, print_error));
    match loaded {
        Ok(loaded) => Ok((loaded, (runtime, signals))),
        Err(startup::Refused { code, why, is_stop }) => {
            if is_stop {
                stop_before_start(args);
            }
            Err(fail(code, &why))
        }
    }
}

/// vipd is stopped before it could start: removes what the previous run left for it.
fn stop_before_start(args: &cli::Vipd) {
    if !args.witness {
        clean_up(args);
    }
}

/// Opens the log, then runs vipd.
fn run_logged(
    args: &cli::Vipd,
    (runtime, signals): Started,
    run: impl FnOnce(&Runtime, Signals) -> Result<bool, StartError>,
) -> ExitCode {
    let spare_signals = match signals.duplicate(&runtime) {
        Ok(signals) => signals,
        Err(error) => return fail(exit::FAILED, &format!("cannot listen for signals: {error}")),
    };
    let flush = match log::init(&args.log_level) {
        Ok(flush) => flush,
        Err(error) => return fail(exit::FAILED, &error.to_string()),
    };
    tracing::info!("vipd {} is starting", cli::BUILD);
    let code = match run(&runtime, signals) {
        Ok(true) => exit::OK,
        Ok(false) => exit::FAILED,
        Err(error) => {
            tracing::error!("cannot start: {error}");
            let request = runtime.block_on(startup::slow_down(spare_signals));
            if let Some(SignalRequest::Stop(_)) = request {
                stop_before_start(args);
                // After a failure, the retry timer would undo the stop.
                exit::OK
            } else {
                exit::FAILED
            }
        }
    };
    // Do not wait for threads that are blocked in a name lookup, or by a disk.
    runtime.shutdown_background();
    drop(flush);
    ExitCode::from(code)
}

fn fail(code: u8, why: &str) -> ExitCode {
    print_error(why);
    ExitCode::from(code)
}

/// For messages before the log is open.
fn print_error(text: &str) {
    use std::io::Write as _;
    // Standard error may be closed.
    let _ = writeln!(std::io::stderr(), "vipd: {text}");
}
