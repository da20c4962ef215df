//! A host with the package that an applied file has removed from its cluster.

use std::path::Path;
use std::time::Duration;

use vipd_linux::process::program;
use vipd_linux::system::{file, image};

use crate::cli::{CONFIG_FILE, STATE_DIR, host_name};

use super::load;
use super::options::REMOVED_FILE;

/// How long systemd may take to answer.
const LIMIT: Duration = Duration::from_secs(10);

/// Whether vipd refuses to start here for that reason. Only root and vipd can find that out.
pub(crate) fn is_this_host() -> bool {
    let Ok(host) = host_name() else { return false };
    let record = file::read_text(&Path::new(STATE_DIR).join(REMOVED_FILE), file::STATE);
    if !record.is_ok_and(|name| name == host) {
        return false;
    }

    // The record stays if the host joins again.
    load::read(CONFIG_FILE.as_ref()).is_ok_and(|(config, ..)| config.find(&host).is_err())
}

/// On such a host, keeps systemd from showing vipd as failed, and from starting it every minute. The unit
/// stays enabled, because the host may only be getting a new name.
pub(crate) fn end_retries() {
    if image::is_inside() || !is_this_host() {
        return;
    }
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return;
    };

    for order in [["stop", "vipd-retry@vipd.timer"], ["reset-failed", "vipd.service"]] {
        // If this fails, systemd only goes on trying.
        let _ = runtime.block_on(program::systemctl(&order, LIMIT));
    }
}
