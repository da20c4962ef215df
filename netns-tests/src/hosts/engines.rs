//! Hosts in which real container engines run: Docker, Podman, and containerd with kubeadm.

use std::path::Path;
use std::process::Command;

/// Name of the root file system. It changes with the packages and the script.
pub(super) const ROOT: &str = "engines-1";
pub(super) const PACKAGES: &str = "busybox-static containerd crun curl docker.io docker-cli \
    docker-compose etcd-server iptables jq nftables openssh-server podman podman-compose";
pub(super) const FINISH: &str = include_str!("engines/root.sh");

/// Gives `nspawn` the options that engines need. `dir` is the directory of the host.
pub(super) fn allow(nspawn: &mut Command, dir: &Path) -> std::io::Result<()> {
    // Only the settings of the host's own network: the others belong to the whole machine.
    nspawn.env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "network");
    nspawn.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1");
    // runc makes a keyring for each container.
    nspawn.arg("--system-call-filter=add_key keyctl");
    // Engines keep overlays here, and the host's root already is one.
    for name in ["containerd", "containers", "docker", "kubelet"] {
        let storage = dir.join(name);
        std::fs::create_dir_all(&storage)?;
        nspawn.arg(format!("--bind={}:/var/lib/{name}", storage.display()));
    }
    Ok(())
}
