//! Puts the configuration file in force, in the core and in every task.

use std::fmt::Write as _;
use std::future::Future;
use std::sync::Arc;

use jiff::Timestamp;
use tokio::sync::{Mutex, watch};
use vipd_data::message;
use vipd_data::status::{Condition, Severity, Status};
use vipd_formats::config::{self, Config};
use vipd_formats::types::Instant;
use vipd_linux::lock;
use vipd_linux::system::{clock, notify, time_zone};
use vipd_operations::requests::reloading::{check_keys, check_reload};
use vipd_operations::rollout::history::Replaced;
use vipd_operations::rollout::host::InForce;
use vipd_operations::rollout::plan::divided_group;

use crate::api::web::Listen;
use crate::api::{ReloadError, ReloadReport};
use crate::daemon::mailbox::messages::{Input, NewConfig};
use crate::daemon::state::file_on_disk::{FileOnDisk, Version};
use crate::daemon::state::files::NodeFiles;
use crate::daemon::state::replaced_files;
use crate::setup::load::{Loaded, load};
use crate::setup::waiting::{RELOAD, blocking};

use super::checks::Checks;
use super::fencing::Fencing;
use super::shared::Shared;

/// Who asks for a reload. That decides what may forbid it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Operator,
    /// An operator who accepts the dangers.
    Insisting,
    /// `vipctl apply` has checked the file for all hosts, but knows nothing of their keys.
    Apply,
}

pub(crate) struct Reloader {
    shared: Arc<Shared>,
    files: Arc<NodeFiles>,
    checks: Arc<Checks>,
    fencing: Arc<Fencing>,
    pub(crate) on_disk: FileOnDisk,
    /// The watchdog of the configuration in force.
    pub(crate) watchdog: watch::Sender<Option<config::Watchdog>>,
    /// Where to serve metrics and the status page.
    pub(crate) listen: watch::Sender<Option<Listen>>,
    /// One reload at a time: the file that was read last is the one in force.
    pub(super) reloading: Mutex<()>,
    /// Why the last reload was refused, and when.
    refused: std::sync::Mutex<Option<(String, Instant)>>,
}

impl Reloader {
    /// Gives the tasks the configuration that the run began with.
    pub(crate) fn new(
        shared: Arc<Shared>,
        files: Arc<NodeFiles>,
        checks: Arc<Checks>,
        fencing: Arc<Fencing>,
    ) -> Self {
        let first = shared.in_force();
        let version = Version::new(&first.config, first.keys.as_ref());
        let this = Self {
            on_disk: FileOnDisk::new(&shared.options.config, &shared.node, version),
            shared,
            files,
            checks,
            fencing,
            watchdog: watch::Sender::default(),
            listen: watch::Sender::default(),
            reloading: Mutex::default(),
            refused: std::sync::Mutex::default(),
        };
        this.configure_tasks(&first.config);
        this
    }

    /// Reloads the file, unless the status says that this is dangerous now.
    pub(crate) async fn reload(
        self: &Arc<Self>,
        caller: Caller,
    ) -> Result<ReloadReport, ReloadError> {
        let _one = self.reloading.lock().await;
        let done = logged("running", self.try_reload(caller)).await;
        *lock(&self.refused) = match &done {
            Ok(_) => None,
            Err(ReloadError::Refused(why)) => Some((why.clone(), clock::now())),
            // The file was not read.
            Err(ReloadError::Unavailable(_)) => return done,
        };
        done
    }

    /// Reports that the file on disk is not the configuration in force.
    pub(crate) fn conditions(&self, status: &Status) -> Vec<Condition> {
        let mut all = self.on_disk.conditions(status);
        if let Some((why, at)) = lock(&self.refused).clone() {
            all.retain(|condition| condition.severity >= Severity::Warn);
            all.insert(0, Condition::new(at, message::File::ReloadRefused(&why)));
        }
        all
    }

    async fn try_reload(self: &Arc<Self>, caller: Caller) -> Result<ReloadReport, ReloadError> {
        let status = self.shared.inbox.status().await?;
        let this = Arc::clone(self);
        // Addresses are served meanwhile, also if the disk does not answer.
        let read = blocking(RELOAD, move || this.prepare_reload(&status, caller)).await;
        let path = self.shared.options.config.display();
        let (new, warnings) = read.map_err(|e| ReloadError::Refused(format!("{path}: {e}")))??;
        let (config, text, keys) = (Arc::clone(&new.config), new.text.clone(), new.keys.clone());
        let changes = self.shared.inbox.ask(|to| Input::Reload(new, to)).await?;
        self.on_disk.set_loaded(Version::new(&config, keys.as_ref()));
        self.configure_tasks(&config);
        self.fencing.changed.notify_one();
        let hash = config.file_hash();
        let old = self.shared.in_force.send_replace(Arc::new(InForce { config, text, keys }));

        // `apply` knows who has replaced the file, and keeps it by itself.
        if caller != Caller::Apply && old.config.file_hash() != hash {
            let by = format!("a reload on {}", self.shared.node);
            let file =
                Replaced { at: Timestamp::now(), by, was_in_force: true, text: old.text.clone() };
            replaced_files::keep(&self.shared.options.state_dir, vec![file]).await;
        }
        if !warnings.is_empty() {
            tracing::warn!("{warnings}");
        }
        Ok(ReloadReport { changes, warnings })
    }

    fn configure_tasks(&self, config: &Config) {
        self.watchdog.send_replace(config.watchdog.clone());
        self.listen.send_if_modified(|listen| {
            let new = Listen::new(config, &self.shared.node);
            std::mem::replace(listen, new) != new
        });
        let local = config.on_host(&self.shared.node);
        self.shared.events.hooks.configure(&local);
        self.checks.configure(&local);
    }

    /// Reads the files for a reload and prepares the state directory. `status` may forbid the
    /// reload.
    fn prepare_reload(
        &self,
        status: &Status,
        caller: Caller,
    ) -> Result<(Box<NewConfig>, String), ReloadError> {
        let loaded = load(&self.shared.options).map_err(|e| ReloadError::Refused(e.to_string()))?;
        let Loaded { config, secrets, mut keys, text, mut warnings, .. } = loaded;
        let old = self.shared.in_force();

        let lost_contact = check_keys(status, &config, keys.as_ref());
        match caller {
            Caller::Operator => {
                check_reload(status, &config).and(lost_contact).map_err(ReloadError::Refused)?;
            }
            // A file that names other keys changes them on all hosts at once.
            Caller::Apply if lost_contact.is_err() && config.secret == old.config.secret => {
                keys.clone_from(&old.keys);
            }
            Caller::Apply | Caller::Insisting => {}
        }

        let mut others = config.nodes.iter().filter(|node| node.name != status.node);
        let divided =
            others.find_map(|node| divided_group(&old.config, &config, status, &node.name));
        if let Some(group) = divided.filter(|_| caller == Caller::Operator) {
            let _ = writeln!(
                warnings,
                "warning: a host with the old file ignores the new adverts of {group}, so two hosts \
                 serve until all have this file. Reload the others now"
            );
        }
        time_zone::load();
        self.files.instance.store_addresses(&config);
        let vote_file = self.files.votes.get().filter(|_| config.has_channel());
        let vote_store = vote_file.and_then(|file| file.renew(&config));
        Ok((Box::new(NewConfig { config, secrets, keys, vote_store, text }), warnings))
    }
}

/// Runs a reload and tells systemd and the log how it went. `state` is what the daemon does now.
pub(crate) async fn logged(
    state: &str,
    work: impl Future<Output = Result<ReloadReport, ReloadError>>,
) -> Result<ReloadReport, ReloadError> {
    notify::reloading();
    let result = work.await;
    match &result {
        Ok(report) if report.changes.is_empty() => {
            tracing::info!("configuration reloaded: nothing changed");
        }
        Ok(report) => tracing::info!(changes = report.changes.join("; "), "configuration reloaded"),
        Err(error) => tracing::error!(
            "reload refused, so the previous configuration stays in force. Correct this, and run \
             `vipctl reload`: {error}"
        ),
    }
    let refused = if result.is_ok() { "" } else { "; last reload refused" };
    notify::ready(&format!("{state}{refused}"));
    result
}
