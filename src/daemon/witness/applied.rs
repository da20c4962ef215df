//! The disk and the network of a witness, as the [rollout](vipd_operations::rollout::witness) sees them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use vipd_formats::config::Config;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::state::stored;
use vipd_operations::rollout::file::{Applied, Contact};
use vipd_operations::rollout::host::Host;
use vipd_operations::rollout::witness::stored_instead;

use crate::daemon::rollout::exchange::{exchange, read_applied, store_applied, written};
use crate::daemon::state::state_dir::APPLIED_ON_WITNESS;
use crate::setup::waiting::on_disk;

use super::Loaded;

/// This witness in one cluster.
#[derive(Clone)]
pub(super) struct ThisWitness {
    /// Its own file.
    pub(super) own: Loaded,
    state_dir: PathBuf,
}

impl ThisWitness {
    pub(super) fn new(own: Loaded, state_dir: &Path) -> Self {
        Self { own, state_dir: state_dir.to_owned() }
    }

    /// The same with another file of its own.
    pub(super) fn with(&self, own: Loaded) -> Self {
        Self::new(own, &self.state_dir)
    }

    /// The configuration to use: its own, or a later applied one. This reads the disk.
    pub(super) fn choose(&self) -> Loaded {
        let (own, written) = ((&*self.own.config, self.name()), written(&self.own.path).ok());
        let stored = stored::read(&APPLIED_ON_WITNESS.path(&self.state_dir));
        let applied = stored.and_then(|stored| stored_instead(own, written, &stored));
        applied.and_then(|config| self.with_keys(config)).unwrap_or_else(|| self.own.clone())
    }

    /// An applied configuration with the keys of its own file.
    pub(super) fn with_keys(&self, config: Config) -> Option<Loaded> {
        let me = config.validate_witness(self.name()).ok()?;
        Some(Loaded { config: Arc::new(config), me, ..self.own.clone() })
    }
}

impl Host for ThisWitness {
    fn name(&self) -> &str {
        self.own.name()
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn exchange(&self, to: &Contact, request: Vec<u8>) -> Result<Vec<u8>, String> {
        exchange(&Vrfs::default(), Some(&self.own.keys), to, &request).await
    }

    async fn last(&self) -> Option<Applied> {
        read_applied(&APPLIED_ON_WITNESS, &self.state_dir).await
    }

    async fn store_last(&self, file: &Applied) {
        store_applied(&APPLIED_ON_WITNESS, &self.state_dir, file).await;
    }

    async fn file_written(&self) -> Option<Timestamp> {
        let path = self.own.path.clone();
        on_disk(move || written(&path)).await
    }
}
