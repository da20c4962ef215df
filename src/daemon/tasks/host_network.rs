//! Follows the parts of this host's network that would cut it off from the other hosts: source NAT
//! and VRFs.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use vipd_formats::config::Config;
use vipd_linux::lock;
use vipd_linux::net::nat::{self, Channel, Exemption, RuleChanges};
use vipd_linux::net::vrf::{self, Vrfs};
use vipd_linux::system::clock;

use crate::daemon::kernel::gatekeeper;
use crate::daemon::mailbox::messages::Input;

use super::shared::Shared;

/// How often vipd looks for changes that the kernel does not report.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two looks while the firewall is being changed.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct HostNetwork {
    /// `None` without nftables, and after [`close`](Self::close).
    exemption: Mutex<Option<Exemption>>,
}

/// The addresses of `node`, one for each path.
fn addresses(config: &Config, node: &str) -> Vec<IpAddr> {
    config.voters().filter(|voter| voter.name == node).flat_map(|v| v.addresses()).collect()
}

/// The VRFs of the addresses of `node`.
pub(crate) fn vrfs(config: &Config, node: &str) -> io::Result<Vrfs> {
    Vrfs::find(addresses(config, node).into_iter())
}

impl HostNetwork {
    /// Changes nothing yet. `gate_dir` tells this vipd from others on the host.
    pub(crate) fn open(gate_dir: &Path) -> Arc<Self> {
        let exemption = Exemption::open(&format!("{}-nat", gatekeeper::table_name(gate_dir)));
        Arc::new(Self { exemption: Mutex::new(exemption.ok()) })
    }

    /// Keeps the daemon's packets out of NAT, and its sockets in their VRFs. It never ends.
    pub(crate) async fn follow(self: Arc<Self>, shared: Arc<Shared>, known: watch::Sender<Vrfs>) {
        let (changes, mut reported) = (RuleChanges::open(), None);
        loop {
            let seen = (shared.config(), nat::has_legacy_nat());
            let mut is_done = false;
            let (this, of) = (Arc::clone(&self), Arc::clone(&shared));
            let look = move || {
                let config = of.config();
                (this.exempt(&config, &of.node), vrfs(&config, &of.node))
            };
            if let Ok((exempted, vrfs)) = tokio::task::spawn_blocking(look).await {
                is_done = matches!(exempted, Ok(true)) && changes.is_subscribed();
                let failure = exempted.err().map(|error| error.to_string());
                if let Some(why) = failure.as_ref().filter(|_| failure != reported) {
                    tracing::warn!(
                        "vipd cannot keep its packets out of this host's source NAT: {why}. The \
                         other hosts do not hear this one if a rule changes their source: leave \
                         this host's own addresses out of such rules"
                    );
                }
                reported = failure;
                // If the kernel does not answer, the sockets stay where they are.
                if let Some(vrfs) = vrfs.ok().filter(|vrfs| *vrfs != *known.borrow()) {
                    known.send_replace(vrfs.clone());
                    shared.inbox.send(Input::Vrfs(vrfs)).await;
                }
            }
            let soonest = tokio::time::sleep(PAUSE);
            // None of this waits for the kernel, so it needs no other thread.
            let is_current = || {
                is_done
                    && Arc::ptr_eq(&seen.0, &shared.config())
                    && seen.1 == nat::has_legacy_nat()
                    && !vrf::has_driver()
            };
            let outdated = async {
                clock::next_period(INTERVAL).await;
                while is_current() {
                    clock::next_period(INTERVAL).await;
                }
            };
            tokio::select! {
                () = changes.next() => soonest.await,
                () = outdated => {}
            }
        }
    }

    /// Returns whether nothing is left to do until the rules change.
    fn exempt(&self, config: &Config, node: &str) -> io::Result<bool> {
        let channel = Channel { addresses: addresses(config, node), port: config.port };
        lock(&self.exemption).as_mut().map_or(Ok(true), |exemption| {
            exemption.update(&channel).map(|()| exemption.is_current())
        })
    }

    /// Removes what was added to the kernel, for good.
    pub(crate) fn close(&self) {
        if let Some(Err(error)) = lock(&self.exemption).take().map(|mut chain| chain.remove()) {
            tracing::warn!(
                "vipd's NAT table is not removed: {error}. It does not affect clients. Run `vipd \
                 --cleanup`"
            );
        }
    }
}
