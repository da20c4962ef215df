//! Lets a host whose name has changed go on as the node that it was.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use vipd_formats::config::{Config, HostError, Node};
use vipd_linux::check::neighbour;
use vipd_linux::net::vrf;
use vipd_linux::state::durable;
use vipd_linux::system::file;

use crate::setup::load::{self, LoadError};
use crate::setup::options::Options;

use super::state_dir::NODE_NAME;

/// How long another machine may take to say that it has this host's address.
const ANSWER_TIME: Duration = Duration::from_millis(500);
const QUESTIONS: u32 = 3;

/// Stores the name of the node that runs with this state directory.
pub fn remember(state_dir: &Path, node: &str) {
    let path = NODE_NAME.path(state_dir);
    if file::read_text(&path, file::STATE).ok().as_deref() != Some(node) {
        // A broken disk is reported for the files that matter more.
        let _ =
            NODE_NAME.protect(&path).and_then(|()| durable::replace(&path, 0o600, node.as_bytes()));
    }
}

/// The node that last ran here, if the file does not know `host`, and this host has that node's address.
pub(crate) fn former_node<'c>(
    config: &'c Config,
    host: &str,
    state_dir: &Path,
) -> Option<&'c Node> {
    // vipd waits for a name that DHCP or cloud-init has yet to set.
    let has_name = host.split('.').next() != Some("localhost");
    if !has_name || !matches!(config.find(host), Err(HostError::Unknown { .. })) {
        return None;
    }
    let name = file::read_text(&NODE_NAME.path(state_dir), file::STATE).ok()?;
    config.nodes.iter().find(|node| node.name == name && vrf::is_on_interface(node.address))
}

/// Makes the former node that of `options`, unless this host may be a clone of it.
pub(crate) fn resume(options: &mut Options) -> Result<(), LoadError> {
    let (config, ..) = load::read(&options.config)?;
    let Some(node) = former_node(&config, &options.node, &options.state_dir) else { return Ok(()) };
    if !is_only_here(node.address) {
        return Err(LoadError::MayBeClone { host: options.node.clone(), node: node.name.clone() });
    }
    options.new_host_name = Some(std::mem::replace(&mut options.node, node.name.clone()));
    Ok(())
}

fn is_only_here(own: IpAddr) -> bool {
    // The caller may be inside a runtime already, which cannot be entered twice.
    let asked = std::thread::Builder::new().spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let Ok(runtime) = runtime else { return false };
        (0..QUESTIONS).all(|_| {
            matches!(runtime.block_on(neighbour::is_duplicate(own, ANSWER_TIME)), Ok(false))
        })
    });
    asked.is_ok_and(|thread| thread.join().unwrap_or(false))
}
