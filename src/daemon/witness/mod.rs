//! `vipd --witness`: votes in one or more clusters, and never holds an address.
//!
//! For each file, a [`cluster`] runs a node without groups in a thread of its own. The [`service`]
//! runtime does the rest. A witness needs no capability: it only uses sockets and files.

mod applied;
mod cluster;
mod service;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vipd_formats::config::{Config, Member};
use vipd_formats::wire::peer::Keyring;

use crate::cli;
use crate::setup::load::{LoadError, keys, read};

pub(super) use service::run;

#[derive(Clone, Debug)]
pub(super) struct Options {
    files: Vec<PathBuf>,
    name: String,
    runtime_dir: PathBuf,
    state_dir: PathBuf,
    cache_dir: Option<PathBuf>,
    socket: PathBuf,
}

impl Options {
    pub(super) fn new(args: &cli::Vipd, name: String) -> Self {
        Self {
            files: args.config.clone(),
            name,
            runtime_dir: args.runtime_dir.clone(),
            state_dir: args.state_dir.clone(),
            cache_dir: args.cache_dir.clone(),
            socket: args.socket(),
        }
    }
}

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(
        "{}: no group is held by lease, so there is nothing to vote on. Set `safety = \"lease\"` \
         for a group, or remove this file from the witness", path.display()
    )]
    Idle { path: PathBuf },
    #[error(
        "{} and {} are both of cluster {cluster:?}: a witness has one vote in it. Remove one of \
         the two files",
        first.display(), second.display()
    )]
    SameCluster { first: PathBuf, second: PathBuf, cluster: String },
    #[error(
        "{} and {} both want {address} here: give one of the clusters another `port`, on all of its \
         hosts",
        first.display(), second.display()
    )]
    SamePort { first: PathBuf, second: PathBuf, address: SocketAddr },
    #[error(
        "{}: the cluster was called {was:?} and is now {is:?}: restart the witness to use the new name",
        path.display()
    )]
    Renamed { path: PathBuf, was: String, is: String },
}

impl Refusal {
    /// Whether the next attempt may succeed; see [`LoadError::is_temporary`].
    pub(super) fn is_temporary(&self, is_named: bool) -> bool {
        matches!(self, Self::Load(error) if error.is_temporary(is_named))
    }
}

#[derive(Clone)]
pub(super) struct Loaded {
    path: PathBuf,
    config: Arc<Config>,
    me: usize,
    keys: Keyring,
    warnings: String,
}

impl Loaded {
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let me = self.config.voter_ix(Member::Witness(self.me));
        let own = self.config.voters().nth(me.index());
        own.into_iter().flat_map(|v| v.addresses()).map(|ip| SocketAddr::new(ip, self.config.port))
    }

    fn name(&self) -> &str {
        &self.config.witnesses[self.me].name
    }
}

/// The files. Each describes its own cluster, so a mistake in one affects only that cluster.
pub(super) struct Files {
    good: Vec<Loaded>,
    bad: Vec<(PathBuf, Refusal)>,
}

impl Files {
    /// Returns the files if all of them can be used.
    ///
    /// # Errors
    /// Why the first of the others cannot be used.
    pub(super) fn all_good(self) -> Result<Self, Refusal> {
        let Self { good, bad } = self;
        match bad.into_iter().next() {
            Some((_, refusal)) => Err(refusal),
            None => Ok(Self { good, bad: Vec::new() }),
        }
    }
}

/// Reads and validates every file.
///
/// # Errors
/// If no file can be used: why the first one cannot.
pub(super) fn load(options: &Options) -> Result<Files, Refusal> {
    let (mut good, mut bad) = (Vec::<Loaded>::new(), Vec::new());
    for path in &options.files {
        let loaded = load_one(path, &options.name);
        match loaded.and_then(|new| fits(&good, &new).map(|()| new)) {
            Ok(new) => good.push(new),
            Err(refusal) => bad.push((path.clone(), refusal)),
        }
    }
    let files = Files { good, bad };
    if files.good.is_empty() { files.all_good() } else { Ok(files) }
}

/// Whether a file can be used together with those before it.
fn fits(before: &[Loaded], new: &Loaded) -> Result<(), Refusal> {
    let second = new.path.clone();
    let cluster = &new.config.cluster;
    if let Some(first) = before.iter().find(|one| one.config.cluster == *cluster) {
        let (first, cluster) = (first.path.clone(), cluster.clone());
        return Err(Refusal::SameCluster { first, second, cluster });
    }
    let own: BTreeSet<_> = new.addresses().collect();
    let taken =
        before.iter().find_map(|one| Some((one, one.addresses().find(|a| own.contains(a))?)));
    match taken {
        Some((first, address)) => {
            Err(Refusal::SamePort { first: first.path.clone(), second, address })
        }
        None => Ok(()),
    }
}

fn load_one(path: &Path, name: &str) -> Result<Loaded, Refusal> {
    let (config, _, warnings) = read(path)?;
    let me = config
        .validate_witness(name)
        .map_err(|source| LoadError::NotANode { path: path.to_owned(), source })?;
    let keys = keys(&config)?.ok_or_else(|| Refusal::Idle { path: path.to_owned() })?;
    Ok(Loaded { path: path.to_owned(), config: Arc::new(config), me, keys, warnings })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(dir: &Path, cluster: &str, port: u16) -> PathBuf {
        use std::os::unix::fs::PermissionsExt as _;
        let secret = dir.join("secret");
        std::fs::write(&secret, "000102030405060708090a0b0c0d0e0f").unwrap();
        std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600)).unwrap();
        let secret = secret.display();
        let text = format!(
            "[cluster]\nname = \"{cluster}\"\nsecret = \"{secret}\"\nport = {port}\n\
             [[node]]\nname = \"hap1\"\naddress = \"192.0.2.1\"\n\
             [[node]]\nname = \"hap2\"\naddress = \"192.0.2.2\"\n\
             [[witness]]\nname = \"tie\"\naddress = \"192.0.2.3\"\n\
             [[group]]\nname = \"pg\"\nvrid = 85\naddresses = [\"192.0.2.85/24\"]\n"
        );
        let path = dir.join(format!("{cluster}-{port}.toml"));
        std::fs::write(&path, text).unwrap();
        path
    }

    #[test]
    fn files_of_one_cluster_or_one_port_are_refused() {
        let dir = std::env::temp_dir().join(format!("vipd-witness-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let refused = |name: &str, files: &[(&str, u16)]| {
            let files = files.iter().map(|(c, p)| file(&dir, c, *p)).collect();
            let options = Options {
                files,
                name: name.to_owned(),
                runtime_dir: dir.clone(),
                state_dir: dir.clone(),
                cache_dir: None,
                socket: dir.join("sock"),
            };
            let all = load(&options).and_then(Files::all_good);
            all.map(|all| all.good.len()).map_err(|e| e.to_string())
        };
        assert_eq!(refused("tie", &[("a", 8600), ("b", 8601)]), Ok(2));
        let same = refused("tie", &[("a", 8600), ("b", 8600)]).unwrap_err();
        assert!(same.contains("192.0.2.3:8600 here: give one of the clusters"), "{same}");
        let same = refused("tie", &[("a", 8600), ("a", 8601)]).unwrap_err();
        assert!(same.contains("both of cluster \"a\""), "{same}");
        let node = refused("hap1", &[("a", 8600)]).unwrap_err();
        assert!(node.contains("without --witness"), "{node}");
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_mistake_in_one_file_affects_only_its_cluster() {
        let dir = std::env::temp_dir().join(format!("vipd-witness-bad-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let files = vec![file(&dir, "a", 8600), file(&dir, "b", 8601), file(&dir, "c", 8602)];
        std::fs::write(&files[1], "[cluster\n").unwrap();
        let options = Options {
            files: files.clone(),
            name: "tie".to_owned(),
            runtime_dir: dir.clone(),
            state_dir: dir.clone(),
            cache_dir: None,
            socket: dir.join("sock"),
        };
        let Files { good, bad } = load(&options).ok().unwrap();
        let clusters: Vec<_> = good.iter().map(|l| l.config.cluster.as_str()).collect();
        assert_eq!(clusters, ["a", "c"]);
        assert_eq!(bad.iter().map(|(path, _)| path).collect::<Vec<_>>(), [&files[1]]);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
