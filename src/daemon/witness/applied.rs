//! The files that operators apply on the nodes. A witness must know every node, or a new one could
//! not take over. It may not write its own file, so it keeps the applied one in its state directory.
//!
//! The later of the two files counts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::api::files::Applied;
use crate::config::{self, Config};
use crate::daemon::cluster_files::{self, InForce};
use crate::io::durable;

use super::Loaded;

/// The last applied file of one cluster.
#[derive(Clone)]
pub(super) struct AppliedFile(PathBuf);

impl AppliedFile {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self(state_dir.join("applied"))
    }

    /// The stored file, if it counts instead of `own`.
    pub(super) fn read(&self, own: &Loaded) -> Option<Loaded> {
        instead_of(own, &durable::read_json(&self.0)?)
    }

    /// Fetches a file that the nodes use and this witness does not, and stores it.
    pub(super) async fn fetch(&self, own: &Loaded, in_force: &Arc<Config>) -> Option<Loaded> {
        let nodes = InForce::new(in_force, "", Some(&own.keys));
        let newest = cluster_files::newest(&nodes, None, own.name()).await;
        let newest = newest.filter(|file| file.hash != in_force.file_hash())?;
        let (own, path) = (own.clone(), self.0.clone());
        let store = move || {
            let loaded = instead_of(&own, &newest);
            if loaded.is_some() {
                // Otherwise the next run fetches it again.
                let _ = durable::replace_json(&path, [&newest]);
            }
            Ok(loaded)
        };
        cluster_files::read(store).await?
    }
}

/// An applied file with the keys of `own`, if it is later and has the same place for this witness.
fn instead_of(own: &Loaded, applied: &Applied) -> Option<Loaded> {
    let written = own.path.metadata().and_then(|meta| meta.modified()).ok()?;
    let (config, _) = config::parse(&applied.text).ok()?;
    let me = config.validate_witness(own.name()).ok()?;
    let new = Loaded { config: Arc::new(config), me, ..own.clone() };
    let is_same_place =
        new.config.cluster == own.config.cluster && new.addresses().eq(own.addresses());
    (is_same_place && written < applied.at.into()).then_some(new)
}
