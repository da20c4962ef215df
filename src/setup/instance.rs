//! Makes sure that only one vipd runs for a node, and stores which addresses it may leave behind.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, Backlog, Shutdown, SockFlag, SockType, UnixAddr, bind, connect, getsockopt,
    listen, shutdown, socket,
};
use nix::unistd::geteuid;
use vipd_formats::config::Config;
use vipd_linux::state::durable;
use vipd_linux::system::{file, random};

/// The list of all abstract sockets of this network namespace.
const SOCKETS: &str = "/proc/thread-self/net/unix";
/// A list of a million sockets is shorter.
const LONGEST: u64 = 256 << 20;
/// How many other sockets with the node's name are checked: a user who makes more of them cannot
/// delay the start.
const MOST: usize = 4096;
/// The bit of `CAP_NET_ADMIN`. A process without it cannot add addresses.
const NET_ADMIN: u64 = 1 << 12;

/// The claim to be the only vipd of a node. Dropping it ends the claim.
#[derive(Debug)]
pub(crate) struct Instance {
    /// `None` if no file can be made. Then only the names keep out a second vipd of the same node.
    _lock: Option<Flock<File>>,
    _names: Vec<Name>,
    addresses: PathBuf,
}

/// Why this vipd cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InstanceError {
    /// Another vipd uses the runtime directory.
    #[error(
        "another vipd already uses {}: stop it, or give this one a --runtime-dir of its own",
        dir.display()
    )]
    Locked {
        /// The runtime directory.
        dir: PathBuf,
    },
    /// Another vipd runs for the same node in this network namespace.
    #[error(
        "another vipd already runs for node {node:?} of cluster {cluster:?} here: stop it first"
    )]
    Running {
        /// The node.
        node: String,
        /// The cluster.
        cluster: String,
    },
    /// A file or socket could not be made.
    #[error("cannot check whether another vipd runs here ({}): {source}", path.display())]
    Io {
        /// Its path.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

impl Instance {
    /// Claims the runtime directory, and the node's name in this network namespace.
    ///
    /// `members` are clusters, each with the name of this host in it.
    pub(crate) fn claim(dir: &Path, members: &[(&str, &str)]) -> Result<Self, InstanceError> {
        let lock = match lock(dir) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(InstanceError::Locked { dir: dir.to_owned() });
            }
            Err(error) => {
                tracing::warn!(
                target: "vipd::daemon::setup::instance",
                                    "cannot lock {}: {error}. Clients notice nothing, but a second vipd could use \
                                     the same files. Check the owner and the free space of that directory",
                                    dir.display()
                                );
                None
            }
        };
        let names = |source| InstanceError::Io { path: SOCKETS.into(), source };
        let claim = |&(cluster, node): &(&str, &str)| match claim_name(cluster, node)
            .map_err(names)?
        {
            Some(name) => Ok(name),
            None => {
                Err(InstanceError::Running { node: node.to_owned(), cluster: cluster.to_owned() })
            }
        };
        let names = members.iter().map(claim).collect::<Result<_, _>>()?;
        Ok(Self { _lock: lock, _names: names, addresses: dir.join("addresses") })
    }

    /// Stores which addresses this process may add, before it adds them; returns those that an
    /// earlier run stored. Only kernels before 5.18 need the file, as later ones mark vipd's
    /// addresses. So vipd also runs without it.
    pub(crate) fn store_addresses(&self, config: &Config) -> BTreeSet<IpAddr> {
        let old = read(&self.addresses);
        let new = config.groups.iter().flat_map(|g| &g.addresses).map(|a| a.ip);
        let all: BTreeSet<IpAddr> = new.chain(old.iter().copied()).collect();
        if let Err(error) = self.write(&all) {
            tracing::warn!(
            target: "vipd::daemon::setup::instance",
                            "cannot store the virtual addresses in {}: {error}. After a crash of vipd, an \
                             address that the configuration no longer has may stay on this host. Check the \
                             owner and the free space of that directory",
                            self.addresses.display()
                        );
        }
        old
    }

    fn write(&self, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        let lines: Vec<_> = addresses.iter().map(|ip| format!("{ip}\n")).collect();
        durable::replace(&self.addresses, 0o600, lines.concat().as_bytes())
    }
}

/// Locks the directory against another vipd; creates it if necessary.
fn lock(dir: &Path) -> io::Result<Flock<File>> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    let file =
        file::open_or_create(&dir.join("vipd.lock"), File::options().write(true).mode(0o600))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| errno.into())
}

/// The addresses that an earlier run with this runtime directory stored.
pub(crate) fn stored_addresses(dir: &Path) -> BTreeSet<IpAddr> {
    read(&dir.join("addresses"))
}

/// Removes that list: nothing was left behind.
pub(crate) fn forget_addresses(dir: &Path) {
    let _ = fs::remove_file(dir.join("addresses"));
}

fn read(path: &Path) -> BTreeSet<IpAddr> {
    let text = file::read_text(path, file::STATE).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// The names of the vipds in this network namespace; of witnesses only those of this user or of
/// root.
pub(crate) fn running() -> Vec<String> {
    let sockets = sockets("vipd/").unwrap_or_default();
    let names = sockets.iter().filter(|socket| is_vipd(socket));
    names.filter_map(|socket| Some(socket.rsplit_once('/')?.0.to_owned())).collect()
}

/// The process of a node's vipd.
pub(crate) fn pid(cluster: &str, node: &str) -> Option<i32> {
    let sockets = sockets(&format!("{}/", name((cluster, node)))).ok()?;
    let own = sockets.iter().find(|socket| is_vipd(socket))?;
    Some(owner(own).ok()?.pid())
}

/// How the sockets of a node's vipd are named.
pub(crate) fn name((cluster, node): (&str, &str)) -> String {
    format!("vipd/{cluster}/{node}")
}

/// Binds an abstract socket with the node's name; `None` if another vipd has one. The socket
/// disappears with its process, however that ends. Any local user can bind such a name, so each
/// ends in a random number, and sockets of processes that cannot be vipd are ignored.
fn claim_name(cluster: &str, node: &str) -> io::Result<Option<Name>> {
    let prefix = format!("{}/", name((cluster, node)));
    let own = format!("{prefix}{:032x}", random::bits()?);
    let fd = stream()?;
    bind(fd.as_raw_fd(), &UnixAddr::new_abstract(own.as_bytes())?)?;
    listen(&fd, Backlog::MAXCONN)?;
    let taken = sockets(&prefix)?.iter().any(|socket| *socket != own && is_vipd(socket));
    if taken { Ok(None) } else { Name::new(fd.into()).map(Some) }
}

/// An abstract socket with the node's name.
#[derive(Debug)]
struct Name(UnixListener);

impl Name {
    /// Those who look for a vipd connect to the socket. Each connection is ended at once, because
    /// nobody could connect any more once the queue is full.
    fn new(socket: UnixListener) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        let own = socket.try_clone()?;
        let end_all = move || while own.accept().is_ok() {};
        // Without a thread, the queue has room for thousands.
        let _ = std::thread::Builder::new().name("name".to_owned()).spawn(end_all);
        Ok(Self(socket))
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // This ends the thread. From now on, connections are refused.
        let _ = shutdown(self.0.as_raw_fd(), Shutdown::Both);
    }
}

/// The abstract sockets of this network namespace whose names start with `prefix`.
fn sockets(prefix: &str) -> io::Result<Vec<String>> {
    let all = file::read(Path::new(SOCKETS), LONGEST)?;
    let all = String::from_utf8_lossy(&all);
    // The list marks an abstract socket with an @.
    let names = all.lines().filter_map(|line| line.split_once(" @").map(|(_, name)| name));
    // Connections have the name of their socket.
    let names: BTreeSet<_> = names.filter(|name| name.starts_with(prefix)).collect();
    Ok(names.into_iter().take(MOST).map(str::to_owned).collect())
}

fn stream() -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    socket(AddressFamily::Unix, SockType::Stream, flags, None)
}

/// The process that listens to the abstract socket `name`.
pub(crate) fn owner(name: &str) -> nix::Result<nix::sys::socket::UnixCredentials> {
    let fd = stream()?;
    connect(fd.as_raw_fd(), &UnixAddr::new_abstract(name.as_bytes())?)?;
    getsockopt(&fd, PeerCredentials)
}

/// Whether the process that listens to the abstract socket `name` may be vipd: it runs as this user
/// or as root, or it may change addresses.
fn is_vipd(name: &str) -> bool {
    // Nobody listens: the process has just ended.
    let Ok(owner) = owner(name) else { return false };
    owner.uid() == 0 || owner.uid() == geteuid().as_raw() || may_change_addresses(owner.pid())
}

fn may_change_addresses(pid: i32) -> bool {
    let status = file::read_text(Path::new(&format!("/proc/{pid}/status")), file::STATE);
    let status = status.unwrap_or_default();
    let rights = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let rights = rights.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    rights.is_some_and(|bits| bits & NET_ADMIN != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_instance_is_refused_by_directory_and_by_name() {
        let dir = std::env::temp_dir().join(format!("vipd-instance-{}", std::process::id()));
        let name = format!("t{}", std::process::id());
        let first = Instance::claim(&dir, &[(name.as_str(), "hap1")]).unwrap();
        let again = Instance::claim(&dir, &[(name.as_str(), "hap2")]);
        assert!(matches!(again, Err(InstanceError::Locked { .. })), "{again:?}");
        let elsewhere = Instance::claim(&dir.join("other"), &[(name.as_str(), "hap1")]);
        assert!(matches!(elsewhere, Err(InstanceError::Running { .. })), "{elsewhere:?}");
        // Each attempt connects to the socket. The last one still finds it.
        let is_running = || running().contains(&format!("vipd/{name}/hap1"));
        assert!((0..5000).all(|_| is_running()));
        drop(first);
        assert!(!is_running());
        Instance::claim(&dir, &[(name.as_str(), "hap1")]).unwrap();
        fs::remove_dir_all(&dir).unwrap();
    }
}
