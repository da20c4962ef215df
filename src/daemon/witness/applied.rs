//! The files that operators apply on the nodes. A witness must know every node, or a new one could
//! not take over. It may not write its own file, so it keeps the applied one in its state directory.
//!
//! The later of the two files counts. If somebody writes an old version of its own file again, the
//! witness fetches the applied one again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;

use crate::config::{self, Config};
use crate::core::rollout::file::Applied;
use crate::daemon::rollout::cluster_files::{self, InForce};
use crate::daemon::state::state_dir::APPLIED_ON_WITNESS;
use crate::io::net::vrf::Vrfs;
use crate::io::state::{durable, stored};

use super::Loaded;

/// The last applied file of one cluster.
#[derive(Clone)]
pub(super) struct AppliedFile(PathBuf);

/// What an applied file means for this witness.
pub(super) enum Fetched {
    /// It uses this file from now on.
    File(Loaded),
    /// The file of this operator does not have it.
    RemovedBy(String),
}

impl AppliedFile {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self(APPLIED_ON_WITNESS.path(state_dir))
    }

    /// The stored file, if it counts instead of `own`.
    pub(super) fn read(&self, own: &Loaded) -> Option<Loaded> {
        let applied = stored::read(&self.0)?;
        instead_of(own, &applied).filter(|_| is_later(own, &applied))
    }

    /// Fetches a file that the nodes use and this witness does not, and stores it.
    pub(super) async fn fetch(&self, own: &Loaded, in_force: &Arc<Config>) -> Option<Fetched> {
        let nodes = InForce::new(in_force, "", Some(&own.keys));
        let newest = cluster_files::newest(&Vrfs::default(), &nodes, None, own.name()).await;
        let newest = newest.filter(|file| file.hash != in_force.file_hash())?;
        let (own, path) = (own.clone(), self.0.clone());
        let store = move || {
            // A node that was away may still use an earlier one.
            let stored = stored::read::<Applied>(&path);
            let is_current = stored.is_none_or(|stored| stored.version() <= newest.version());
            let counts =
                is_later(&own, &newest) || newest.replaces.contains(&own.config.file_hash());
            if !is_current || !counts {
                return Ok(None);
            }
            if config::parse(&newest.text).is_ok_and(|(new, _)| new.find(own.name()).is_err()) {
                return Ok(Some(Fetched::RemovedBy(newest.by)));
            }
            let loaded = instead_of(&own, &newest);
            if loaded.is_some() && APPLIED_ON_WITNESS.protect(&path).is_ok() {
                // If this fails, the next run fetches the file again.
                let _ = durable::replace_json(&path, [Applied { at: Timestamp::now(), ..newest }]);
            }
            Ok(loaded.map(Fetched::File))
        };
        cluster_files::read(store).await?
    }
}

fn is_later(own: &Loaded, applied: &Applied) -> bool {
    own.path.metadata().and_then(|meta| meta.modified()).is_ok_and(|at| at < applied.at.into())
}

/// An applied file with the keys of `own`, if this witness has the same addresses in it.
fn instead_of(own: &Loaded, applied: &Applied) -> Option<Loaded> {
    let (config, _) = config::parse(&applied.text).ok()?;
    let me = config.validate_witness(own.name()).ok()?;
    let new = Loaded { config: Arc::new(config), me, ..own.clone() };
    let is_same_place =
        new.config.cluster == own.config.cluster && new.addresses().eq(own.addresses());
    is_same_place.then_some(new)
}
