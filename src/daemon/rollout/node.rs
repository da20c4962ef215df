//! The disk, the network and the rest of the daemon, as the rollout of a node sees them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::watch;
use vipd_data::message::{File, Name, Words};
use vipd_data::status::{Condition, Note, Status};
use vipd_formats::config::Config;
use vipd_formats::types::Instant;
use vipd_linux::lock;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::state::{config_file, durable};
use vipd_linux::system::{clock, file};
use vipd_operations::rollout::Rollout;
use vipd_operations::rollout::file::{Applied, Contact, Doubts};
use vipd_operations::rollout::history::Replaced;
use vipd_operations::rollout::host::{Host, InForce, NodeHost};
use vipd_operations::rollout::report::{FileOfHost, compare, of_witnesses};

use crate::api::Unavailable;
use crate::daemon::state::replaced_files;
use crate::daemon::state::state_dir::{APPLIED, APPLYING, REMOVED};
use crate::daemon::tasks::ending;
use crate::daemon::tasks::reload::{Caller, Reloader};
use crate::daemon::tasks::shared::Shared;
use crate::setup::load::CONFIG_FILE;

use super::change_lock::{self, ChangeLock, Permit};
use super::exchange::{exchange, read_applied, store_applied, written};
use super::joining::Tokens;
use crate::preflight::{self, address_in_use, new_file};
use crate::setup::waiting::on_disk;

/// The rollout of this node.
pub(crate) type NodeRollout = Rollout<ThisNode>;

pub(crate) struct ThisNode {
    pub(super) shared: Arc<Shared>,
    reloader: Arc<Reloader>,
    /// Where this host's sockets must be.
    pub(super) vrfs: watch::Receiver<Vrfs>,
    pub(super) lock: ChangeLock,
    pub(super) tokens: Tokens,
    problems: Mutex<BTreeMap<Name, Condition>>,
    /// When each other node last connected with the cluster's key.
    connections: Mutex<BTreeMap<String, Instant>>,
}

impl ThisNode {
    pub(crate) fn new(
        shared: Arc<Shared>,
        reloader: Arc<Reloader>,
        vrfs: watch::Receiver<Vrfs>,
    ) -> Self {
        let (lock, tokens) = (ChangeLock::default(), Tokens::default());
        let (problems, connections) = Default::default();
        let node = Self { shared, reloader, vrfs, lock, tokens, problems, connections };

        if let Some(host) = &node.shared.options.new_host_name {
            tracing::warn!(
                host,
                node = node.name(),
                "this host was renamed, and runs as its former node. Clients notice nothing. See `vipctl status`"
            );
            node.report(
                Name::HostRenamed,
                Some(File::HostRenamed { host, node: node.name() }.into()),
            );
        }
        node
    }

    /// A host with the cluster's key has connected from this address.
    pub(super) fn record_connection(&self, from: IpAddr) {
        let in_force = self.in_force();
        let host = in_force.config.voters().find(|host| host.addresses().any(|ip| ip == from));
        let mut all = lock(&self.connections);
        all.extend(host.map(|host| (host.name.to_owned(), clock::now())));
        all.retain(|name, _| in_force.config.node_ix(name).is_some());
    }

    pub(super) fn vrfs(&self) -> Vrfs {
        self.vrfs.borrow().clone()
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        lock(&self.problems).values().cloned().collect()
    }
}

/// Which host has which file.
pub(crate) async fn files_of_hosts(rollout: &NodeRollout) -> Vec<FileOfHost> {
    let in_force = rollout.host.in_force();
    let hosts = rollout.look_everywhere(&in_force.config, None).await;
    let voting = rollout.host.status().await.ok().and_then(|status| status.voting);
    let witnesses = of_witnesses(&in_force.config, voting.as_ref());
    let compared = move || compare(&in_force.text, &hosts);
    [tokio::task::spawn_blocking(compared).await.unwrap_or_default(), witnesses].concat()
}

impl Host for ThisNode {
    fn name(&self) -> &str {
        &self.shared.node
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn exchange(&self, to: &Contact, request: Vec<u8>) -> Result<Vec<u8>, String> {
        exchange(&self.vrfs(), self.in_force().keys.as_ref(), to, &request).await
    }

    async fn last(&self) -> Option<Applied> {
        read_applied(&APPLIED, &self.shared.options.state_dir).await
    }

    async fn store_last(&self, file: &Applied) {
        store_applied(&APPLIED, &self.shared.options.state_dir, file).await;
    }

    async fn file_written(&self) -> Option<Timestamp> {
        let path = self.shared.options.config.clone();
        on_disk(move || written(&path)).await
    }
}

impl NodeHost for ThisNode {
    type Permit = Permit;

    fn now(&self) -> Instant {
        clock::now()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn in_force(&self) -> Arc<InForce> {
        self.shared.in_force()
    }

    async fn replaced(&self, known: &Arc<InForce>) {
        // The sender lives as long as this does.
        let _ = self.shared.in_force.subscribe().wait_for(|now| !Arc::ptr_eq(now, known)).await;
    }

    async fn status(&self) -> Result<Status, Unavailable> {
        self.shared.inbox.status().await
    }

    async fn read_file(&self) -> Option<String> {
        let path = self.shared.options.config.clone();
        on_disk(move || file::read_text(&path, CONFIG_FILE)).await
    }

    async fn obstacles(&self, config: Config, me: usize) -> Vec<String> {
        preflight::obstacles(Arc::new(config), me).await
    }

    async fn doubts(&self, new: Config, me: usize) -> Doubts {
        new_file::doubts(self.shared.config(), Arc::new(new), me).await
    }

    fn last_connection(&self, node: &str) -> Option<Instant> {
        lock(&self.connections).get(node).copied()
    }

    async fn is_on_link(&self, ip: IpAddr) -> bool {
        address_in_use::answer(ip).await.is_some()
    }

    async fn taken_addresses(&self, old: &Config, new: &Config) -> Vec<String> {
        address_in_use::warnings(old, new).await
    }

    async fn store_file(&self, text: &str) -> Result<Option<String>, String> {
        let path = &self.shared.options.config;

        // An edit in another encoding is kept, too.
        let old_path = path.clone();
        let old = on_disk(move || file::read(&old_path, CONFIG_FILE)).await;

        let stored = config_file::store(path, text.to_owned()).await;
        stored.map_err(|error| format!("cannot store {}: {error}", path.display()))?;
        Ok(old.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    async fn keep(&self, files: Vec<Replaced>) {
        replaced_files::keep(&self.shared.options.state_dir, files).await;
    }

    async fn reload(&self) -> Result<Vec<String>, String> {
        let report = self.reloader.reload(Caller::Apply).await;
        report.map(|report| report.changes).map_err(|error| error.to_string())
    }

    async fn leave(&self) {
        let options = &self.shared.options;
        let (path, name) = (options.removal_path(), options.node.clone());
        // Without it, the next start only reports that the file lacks this host.
        on_disk(move || {
            REMOVED.protect(&path)?;
            durable::replace(&path, 0o600, name.as_bytes())
        })
        .await;
        ending::stop(&self.shared.inbox, "an applied file without this host");
        std::future::pending::<()>().await;
    }

    async fn begun(&self) -> Option<Applied> {
        read_applied(&APPLYING, &self.shared.options.state_dir).await
    }

    async fn store_begun(&self, file: Option<&Applied>) {
        let dir = &self.shared.options.state_dir;
        if let Some(file) = file {
            return store_applied(&APPLYING, dir, file).await;
        }
        let path = APPLYING.path(dir);
        on_disk(move || APPLYING.protect(&path).and_then(|()| file::remove(&path))).await;
    }

    async fn try_lock(&self, config: &Config) -> Option<Permit> {
        change_lock::try_lock(self, config).await
    }

    fn note(&self, note: Note) {
        self.shared.events.note(note);
    }

    fn report(&self, name: Name, why: Option<Words>) {
        let mut all = lock(&self.problems);
        let since = all.remove(&name).map_or_else(clock::now, |known| known.since);
        all.extend(why.map(|why| (name, Condition::new(since, why))));
    }
}
