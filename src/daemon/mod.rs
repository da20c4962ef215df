//! The daemon runs the [`core`](crate::core) in one thread, and everything slow in others.
//!
//! * The **core thread** (`event_loop`) is real-time and has its memory locked. It waits in one
//!   place for sockets, kernel events, completions and one deadline. It does no file I/O, and calls
//!   nothing that can block.
//! * The **service runtime** (`service`) does everything else: API, proxies, signals, logs, the
//!   configuration file. Bounded queues connect the two; a full queue drops and counts.
//!
//! A `witness` runs the same core and the same `voter`, without groups and without privileges.
//!
//! `instance` keeps a second vipd from running for the same node, and records the addresses that a
//! killed vipd may leave behind.

pub(crate) mod kernel;
mod mailbox;
pub mod realtime;
pub mod rollout;
mod service;
pub(crate) mod setup;
pub mod state;
mod tasks;
mod witness;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::ExitCode;
use std::sync::Arc;

use crate::api::access::Access;
use crate::api::server::Server;
use crate::cli::{self, exit};
use crate::config::Config;
use crate::core::model::event::Resume;
use crate::io::net::worker::Gatekeeper;
use crate::io::process::commands;
use crate::io::proxy::unit::root_helper;
use crate::io::state::membership::Membership;
use crate::io::state::name_list::NameList;
use crate::io::state::{config_file, history, key_copies, lease_trace, power, vote_store};
use crate::io::system::{log, random, rights, systemd_job};
use crate::types::{GateId, Incarnation};

use kernel::{cleanup, gatekeeper};
use mailbox::client_events::client_events;
use mailbox::inbox::Inbox;
use mailbox::outbox::Outbox;
use realtime::event_loop::{self, Shell};
use realtime::recorder;
use setup::instance;
use setup::load::{LoadError, Loaded, load};
use setup::options::{Options, StartError, io_error};
use setup::startup::{self, Started};
use state::decisions::DecisionStore;
use state::history_files;
use state::membership_file::MembershipFile;
use state::state_dir::{self, StateDir};
use state::vote_file::VoteFile;
use tasks::host_network;

/// Runs vipd until it is stopped.
pub fn run(args: &cli::Vipd) -> ExitCode {
    if args.cleanup {
        return clean_up(args);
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
        let stored = args.config.first().map_or(Ok(()), |path| config_file::serve(path));
        return ExitCode::from(if stored.is_ok() { exit::OK } else { exit::FAILED });
    }
    if args.root_helper {
        return match root_helper::serve() {
            Ok(()) => ExitCode::from(exit::OK),
            Err(error) => fail(exit::FAILED, &format!("cannot serve the request: {error}")),
        };
    }
    let started = match startup::begin(!args.witness && !args.commands) {
        Ok(started) => started,
        Err(error) => {
            return fail(
                exit::FAILED,
                &format!(
                    "cannot start: {error}. Check the limits for open files and threads in \
                     `systemctl show vipd`"
                ),
            );
        }
    };
    if args.commands {
        return run_commands(started);
    }
    if args.witness {
        return run_witness(args, started);
    }
    let load = || {
        let options = Options {
            config: args.config.first().cloned().unwrap_or_default(),
            node: node_name(args)?,
            runtime_dir: args.runtime_dir.clone(),
            socket: args.socket(),
            state_dir: args.state_dir.clone(),
            cache_dir: args.cache_dir.clone(),
            gate_dir: args.gate_dir.clone(),
            record: args.record.clone(),
        };
        load(&options).map(|loaded| (options, loaded))
    };
    match read(args, started, load, |error| error.is_temporary(args.node.is_some())) {
        Ok(((options, loaded), started)) => run_logged(args, || start(&options, &loaded, started)),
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
fn run_commands((runtime, mut signals): Started) -> ExitCode {
    use std::os::fd::AsFd as _;
    let socket = std::io::stdin().as_fd().try_clone_to_owned();
    let served = runtime.block_on(async {
        let serve = commands::serve(socket?.into());
        tokio::select! {
            served = serve => served,
            _ = signals.next() => Ok(()),
        }
    });
    match served {
        Ok(()) => ExitCode::from(exit::OK),
        Err(error) => fail(
            exit::FAILED,
            &format!(
                "standard input is no socket: {error}. Only vipd-commands.service may run `vipd \
                 --commands`"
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
    let code = run_logged(args, || witness::run(options, files, started, &restart_wanted));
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
            // vipd is stopped before it could start: remove what the previous run left for it.
            if is_stop && !args.witness && !runtime.block_on(systemd_job::is_restart()) {
                clean_up(args);
            }
            Err(fail(code, &why))
        }
    }
}

/// Opens the log, then runs vipd.
fn run_logged(args: &cli::Vipd, run: impl FnOnce() -> Result<bool, StartError>) -> ExitCode {
    let flush = match log::init(&args.log_level) {
        Ok(flush) => flush,
        Err(error) => return fail(exit::FAILED, &error.to_string()),
    };
    tracing::info!("vipd {} is starting", cli::BUILD);
    let code = match run() {
        Ok(clean) => ExitCode::from(if clean { exit::OK } else { exit::FAILED }),
        Err(error) => {
            tracing::error!("cannot start: {error}");
            startup::slow_down();
            ExitCode::from(exit::FAILED)
        }
    };
    drop(flush);
    code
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

fn start(
    options: &Options,
    loaded: &Loaded,
    (runtime, signals): Started,
) -> Result<bool, StartError> {
    let node = loaded.config.nodes[loaded.me].name.clone();
    let inside = runtime.enter();
    let names = [(loaded.config.cluster.as_str(), node.as_str())];
    let instance = instance::Instance::claim(&options.runtime_dir, &names)?;
    let outdated = options.runtime_dir.join("record-outdated");
    let (dir, cache_dir) = (&options.state_dir, options.cache_dir.as_deref());
    let state = StateDir::open(dir, cache_dir, state_dir::NODE);
    let (membership_file, membership) = MembershipFile::open(dir, cache_dir, outdated)?;
    let written = instance.store_addresses(&loaded.config);
    let orphans =
        cleanup::leftover_addresses((&loaded.config.cluster, &node), &options.gate_dir, &written);
    let (mut start, vote_file) = resume_state(options, loaded, orphans, &membership, &state)?;
    let store = DecisionStore::open(dir, &state, &loaded.config, &mut start.resume);
    let history = history_files::HistoryFiles::open(dir, &mut start.resume);
    start.recorder = recorder(options, loaded)?;
    let server = Server::bind(&options.socket, Access::of_this_host());
    let (inbox, from_service) = Inbox::open().map_err(io_error("the core thread's mailbox"))?;
    let (to_service, outbox) = Outbox::open();
    let (clients, client_events) = client_events();
    let mut shell = Shell::open(&mut start, from_service, (to_service, clients)).map_err(|e| {
        if e.kind() == std::io::ErrorKind::PermissionDenied {
            StartError::Capabilities(e)
        } else {
            io_error("kernel sockets")(e)
        }
    })?;
    let network = host_network::HostNetwork::open(&options.gate_dir);
    let vrfs = host_network::vrfs(&loaded.config, &node).unwrap_or_default();
    shell.voter.set_vrfs(vrfs.clone());
    let core = std::thread::Builder::new()
        .name("vipd-core".to_owned())
        .stack_size(event_loop::STACK)
        .spawn(move || event_loop::run(shell, start))
        .map_err(io_error("the core thread"))?;
    // This kills fence agents that an earlier run left. The core thread runs meanwhile.
    let files = (state, membership_file, vote_file);
    let service = Arc::new(service::Service::new(
        options.clone(),
        instance,
        files,
        (node.as_str(), loaded),
        (inbox, store),
        history,
    ));
    service.files.set_vrfs(vrfs);
    runtime.spawn(Arc::clone(&network).follow(Arc::clone(&service)));
    drop(inside);
    let clean = runtime.block_on(service.run(
        (&loaded.warnings, &loaded.config),
        (server, signals),
        (outbox, client_events),
    ));
    let left = core.join();
    if matches!(left, Ok(false)) {
        network.close();
    }
    // Do not wait for threads that are blocked in a name lookup.
    runtime.shutdown_background();
    Ok(clean && left.is_ok())
}

/// Collects the state that the previous run left.
/// Call it after the instance is claimed: before that, another vipd may be using this state.
fn resume_state(
    options: &Options,
    loaded: &Loaded,
    orphans: BTreeSet<IpAddr>,
    membership: &Membership,
    state: &Arc<StateDir>,
) -> Result<(event_loop::Start, Option<VoteFile>), StartError> {
    let config = Arc::clone(&loaded.config);
    let gate = gatekeeper::open(&options.gate_dir, &config.groups);
    let (found, no_gate) = match gate {
        Ok(mut found) => {
            found.keeper.configure(&config, loaded.me);
            (Some(found), None)
        }
        Err(error) => (None, Some(gatekeeper::missing(&error))),
    };
    let (vote_file, vote_store, votes) = votes(options, found.as_ref().map(|f| f.id), &config)?;
    let (id, open) = found.as_ref().map(|f| (f.id, f.open.clone())).unzip();
    let boot = id.unwrap_or_default().0;
    let list = |name| NameList::new(options.runtime_dir.join(name), boot);
    let (loans, plain_groups, memory) = (list("borrowed"), list("plain"), list("heard"));
    let known = memory.read().first().and_then(|line| serde_json::from_str(line).ok());
    let run = random::bits().map_err(io_error("random bits"))?;
    let (keeper, deadlines) = found.map(|f| (f.keeper, f.deadlines)).unzip();
    let state = Arc::clone(state);
    let start = event_loop::Start {
        me: loaded.me,
        secrets: loaded.secrets.clone(),
        resume: Resume {
            orphans,
            gate: id,
            open: open.unwrap_or_default(),
            votes,
            record: membership.record.clone(),
            lent: membership.lent.clone(),
            borrowed: loans.read(),
            memory: known.unwrap_or_default(),
            plain: plain_groups.read(),
            fenced: history::past_fencings(&options.state_dir),
            power: power::read(&options.state_dir, jiff::Timestamp::now()),
            run: Incarnation(run),
            ..Resume::default()
        },
        keeper: keeper.map(|k| Box::new(k) as Box<dyn Gatekeeper>),
        deadlines,
        no_gate,
        vote_store,
        loans,
        plain_groups,
        memory,
        keys: loaded.keys.clone(),
        leftovers: options.runtime_dir.join("routing"),
        recorder: None,
        lease_trace: lease_trace::LeaseTrace::open(
            options.state_dir.clone(),
            config.nodes[loaded.me].name.clone(),
            move || state.open_trace(),
        )
        .map_err(io_error("the thread of the lease trace"))?,
        config,
    };
    Ok((start, vote_file))
}

type Votes = (Option<VoteFile>, Option<vote_store::VoteStore>, Option<vote_store::Votes>);

/// The votes of the previous run, and the file for the votes of this run. They are bound to the
/// gate, which lasts until the next boot. Without a gate this host votes too, but each run forgets
/// its votes.
fn votes(options: &Options, gate: Option<GateId>, config: &Config) -> Result<Votes, StartError> {
    let path = options.vote_path();
    let failed = |source| StartError::Votes { path: path.clone(), source };
    let Some(gate) = gate else {
        vote_store::discard(&path).map_err(failed)?;
        return Ok((None, None, None));
    };
    let (file, vote_store, votes) =
        VoteFile::resume(path.clone(), gate.0, config).map_err(failed)?;
    Ok((Some(file), vote_store, votes))
}

/// Opens the trace file. A trace holds no secrets, and a replay of adverts with a password would
/// need the password: such a configuration cannot be traced.
fn recorder(options: &Options, loaded: &Loaded) -> Result<Option<recorder::Recorder>, StartError> {
    let Some(path) = &options.record else { return Ok(None) };
    let fail = |why: String| StartError::Trace { path: path.clone(), why };
    if loaded.config.groups.iter().any(|g| g.password_file.is_some()) {
        return Err(fail(
            "a replay would need the password of a group, and a trace contains no secrets"
                .to_owned(),
        ));
    }
    let mut recorder = recorder::Recorder::create(path).map_err(|e| fail(e.to_string()))?;
    recorder.text.clone_from(&loaded.text);
    Ok(Some(recorder))
}
