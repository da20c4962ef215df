//! Starts a node: resumes the state of the last run, and connects the core thread with the tasks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use tokio::runtime::Runtime;
use tokio::sync::watch;
use vipd_data::event::Resume;
use vipd_formats::config::Config;
use vipd_formats::types::{GateId, Incarnation};
use vipd_linux::net::worker::Gatekeeper;
use vipd_linux::state::membership::Membership;
use vipd_linux::state::name_list::NameList;
use vipd_linux::state::{history, lease_trace, power, vote_store};
use vipd_linux::system::{image, random};
use vipd_operations::rollout::host::InForce;

use crate::api::access::Access;
use crate::api::server::Server;
use crate::daemon::kernel::{cleanup, gatekeeper};
use crate::daemon::mailbox::client_events::client_events;
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::outbox::Outbox;
use crate::daemon::realtime::event_loop::{self, Shell};
use crate::daemon::realtime::recorder::Recorder;
use crate::daemon::state::decisions::DecisionStore;
use crate::daemon::state::files::NodeFiles;
use crate::daemon::state::history_files;
use crate::daemon::state::membership_file::MembershipFile;
use crate::daemon::state::renamed;
use crate::daemon::state::state_dir::{self, StateDir};
use crate::daemon::state::vote_file::VoteFile;
use crate::daemon::tasks::events::Events;
use crate::daemon::tasks::host_network;
use crate::daemon::tasks::listing::Freshness;
use crate::daemon::tasks::shared::Shared;
use crate::setup::instance;
use crate::setup::load::Loaded;
use crate::setup::options::{Options, StartError, io_error};
use crate::setup::startup::Signals;

use super::Service;

/// Opens the state and the sockets of a node, and runs it until it ends.
pub(crate) fn start(
    options: &Options,
    loaded: &Loaded,
    runtime: &Runtime,
    signals: Signals,
) -> Result<bool, StartError> {
    let node = loaded.config.nodes[loaded.me].name.clone();
    let inside = runtime.enter();
    let names = [(loaded.config.cluster.as_str(), node.as_str())];
    let instance = instance::Instance::claim(&options.runtime_dir, &names)?;
    let outdated = options.runtime_dir.join("record-outdated");
    let (dir, cache_dir) = (&options.state_dir, options.cache_dir.as_deref());
    let state = StateDir::open(dir, cache_dir, state_dir::NODE);
    let (membership_file, membership) = MembershipFile::open(dir, cache_dir, outdated)?;
    renamed::remember(dir, &node);
    let written = instance.store_addresses(&loaded.config);
    let orphans =
        cleanup::leftover_addresses((&loaded.config.cluster, &node), &options.gate_dir, &written);
    let (mut start, vote_file) = resume_state(options, loaded, orphans, &membership, &state)?;
    let decisions = DecisionStore::open(dir, &state, &loaded.config, &mut start.resume);
    let (history, past) = history_files::HistoryFiles::open(dir, &mut start.resume);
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
    if !loaded.warnings.is_empty() {
        tracing::warn!("{}", loaded.warnings);
    }
    let votes = vote_file.map_or_else(OnceLock::new, OnceLock::from);
    let files =
        NodeFiles { instance, dir: state, membership: membership_file, votes, decisions, history };
    let files = Arc::new(files);
    let events = Events::new(&node, Arc::clone(&files), past);
    let Loaded { config, text, keys, .. } = loaded;
    let in_force = InForce { config: Arc::clone(config), text: text.clone(), keys: keys.clone() };
    let in_force = watch::Sender::new(Arc::new(in_force));
    let shared = Shared {
        options: options.clone(),
        node,
        inbox,
        events,
        freshness: Freshness::default(),
        in_force,
    };
    let (vrfs, known_vrfs) = watch::channel(vrfs);
    let service = Arc::new(Service::new(shared, files, known_vrfs));
    runtime.spawn(Arc::clone(&network).follow(Arc::clone(&service.shared), vrfs));
    drop(inside);
    let clean = runtime.block_on(service.run((server, signals), (outbox, client_events)));
    let left = core.join();
    if matches!(left, Ok(false)) {
        network.close();
    }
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
            lacks_cleanup: image::is_inside(),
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
pub(crate) fn recorder(options: &Options, loaded: &Loaded) -> Result<Option<Recorder>, StartError> {
    let Some(path) = &options.record else { return Ok(None) };
    let fail = |why: String| StartError::Trace { path: path.clone(), why };
    if loaded.config.groups.iter().any(|g| g.password_file.is_some()) {
        return Err(fail(
            "a replay would need the password of a group, and a trace contains no secrets"
                .to_owned(),
        ));
    }
    let mut recorder = Recorder::create(path).map_err(|e| fail(e.to_string()))?;
    recorder.text.clone_from(&loaded.text);
    Ok(Some(recorder))
}
