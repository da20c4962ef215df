//! Compares the configuration file and the key on disk with those in force, and looks whether the unit is
//! enabled, so that a problem is known before the next start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use vipd_data::message;
use vipd_data::status::{Condition, Status};
use vipd_formats::config::{self, Config, Member};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::{KeyId, Keyring};
use vipd_linux::check::cached_file::CachedFile;
use vipd_linux::lock;
use vipd_linux::state::key_copies;
use vipd_linux::system::{autostart, clock, file};

use crate::cli::host_name;
use crate::preflight;
use crate::setup::load::{CONFIG_FILE, LoadError, keys, secrets};

/// How often to look whether a file has changed.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long it takes at most until the status shows a change.
pub(crate) const NOTICED_WITHIN: Duration = INTERVAL.saturating_add(Duration::from_secs(1));
/// How often an edited file is tested against this host again, whose faults may have been repaired.
const RETEST_INTERVAL: Duration = Duration::from_secs(15);

/// What was loaded last.
pub(crate) struct Version {
    hash: u64,
    secret: PathBuf,
    keys: Vec<KeyId>,
    nodes: Vec<String>,
}

impl Version {
    pub(crate) fn new(config: &Config, keys: Option<&Keyring>) -> Self {
        let mut keys: Vec<_> = keys.into_iter().flat_map(Keyring::ids).collect();
        keys.sort_unstable();

        Self {
            hash: config.file_hash(),
            secret: config.secret.clone().unwrap_or_default(),
            keys,
            nodes: config.nodes.iter().map(|node| node.name.clone()).collect(),
        }
    }

    /// Whether `host` can send a file to the others.
    fn can_apply(&self, host: &str) -> bool {
        !self.keys.is_empty() && self.nodes.iter().any(|node| config::same_host(node, host))
    }
}

/// A configuration file, with the key that it names.
pub(crate) struct FileOnDisk {
    path: PathBuf,
    /// The name of this host in it.
    host: String,
    loaded: Mutex<Version>,
    /// Since when the files on disk are not those in force, and how they differ.
    difference: Mutex<Option<(Instant, Difference)>>,
    /// Since when the unit of this process does not start at boot, and its name.
    not_enabled: Mutex<Option<(Instant, &'static str)>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Difference {
    /// The configuration was edited.
    Edited,
    /// It was edited and has mistakes.
    Mistakes,
    /// It was edited, and `vipctl apply` would refuse it for this host, for this reason.
    Refused(String),
    /// The file of keys was edited, and has these now. They are unknown until root has copied it.
    Keys(Option<Vec<KeyId>>),
    /// The file of keys has none of the keys in force.
    OtherKeys,
    /// A file cannot be read or used, for this reason.
    Unusable(String),
}

/// The result of testing an edited file against this host.
struct Test {
    hash: u64,
    at: Instant,
    obstacle: Option<String>,
}

/// What a configuration file says; `None` if it has mistakes.
type Content = Option<Arc<Config>>;

impl FileOnDisk {
    pub(crate) fn new(path: &Path, host: &str, loaded: Version) -> Self {
        Self {
            path: path.to_owned(),
            host: host.to_owned(),
            loaded: Mutex::new(loaded),
            difference: Mutex::default(),
            not_enabled: Mutex::default(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn set_loaded(&self, loaded: Version) {
        *lock(&self.loaded) = loaded;
        *lock(&self.difference) = None;
    }

    /// Compares the files regularly. It never ends.
    pub(crate) async fn watch(&self) {
        let mut file = CachedFile::new(self.path.clone());
        let mut tested = None;
        loop {
            if let Ok(content) = file.get(read).await {
                let refusal =
                    self.refusal(content.as_ref().ok().and_then(Option::as_ref), &mut tested).await;

                let (path, host) = (self.path.clone(), self.host.clone());
                let look =
                    move || (next_start(&path, &host, content), autostart::own_unit_if_off());
                if let Ok((next, unit)) = tokio::task::spawn_blocking(look).await {
                    self.compare(next.and_then(|next| refusal.map_or(Ok(next), Err)));
                    update(&self.not_enabled, unit);
                }
            }
            clock::next_period(INTERVAL).await;
        }
    }

    /// Whether the file on disk is an edited one that `vipctl apply` would refuse for this host.
    async fn refusal(
        &self,
        config: Option<&Arc<Config>>,
        last: &mut Option<Test>,
    ) -> Option<Difference> {
        let config = config.filter(|config| config.file_hash() != lock(&self.loaded).hash)?;
        let Ok(Member::Node(me)) = config.find(&self.host) else { return None };

        let hash = config.file_hash();
        let is_current =
            |test: &Test| test.hash == hash && clock::now() < test.at + RETEST_INTERVAL;
        if !last.as_ref().is_some_and(is_current) {
            let at = clock::now();
            *last = Some(Test {
                hash,
                at,
                obstacle: preflight::certain_obstacle(Arc::clone(config), me).await,
            });
        }

        // It may have been loaded meanwhile.
        let obstacle = last.as_ref()?.obstacle.clone().filter(|_| hash != lock(&self.loaded).hash);
        obstacle.map(Difference::Refused)
    }

    fn compare(&self, next: Result<Version, Difference>) {
        let loaded = lock(&self.loaded);
        let found = match next {
            Err(difference) => Some(difference),
            Ok(next) if next.hash != loaded.hash => Some(Difference::Edited),
            Ok(next) if next.keys == loaded.keys => None,
            Ok(next) if next.keys.iter().any(|key| loaded.keys.contains(key)) => {
                Some(Difference::Keys(Some(next.keys)))
            }
            Ok(_) => Some(Difference::OtherKeys),
        };
        update(&self.difference, found);
    }

    /// `status` has the keys of the other hosts.
    pub(crate) fn conditions(&self, status: &Status) -> Vec<Condition> {
        let not_enabled = *lock(&self.not_enabled);
        let not_enabled = not_enabled
            .map(|(since, unit)| Condition::new(since, message::Host::NotEnabled { unit }));
        self.difference_condition(status).into_iter().chain(not_enabled).collect()
    }

    fn difference_condition(&self, status: &Status) -> Option<Condition> {
        let (since, difference) = lock(&self.difference).clone()?;
        let secret = lock(&self.loaded).secret.clone();
        let can_apply = lock(&self.loaded).can_apply(&self.host);

        let mut lost = Vec::new();
        if let Difference::Keys(Some(keys)) = &difference {
            lost = status.lost_with(keys);
        }
        let fact = match &difference {
            Difference::Edited => message::File::Edited { path: &self.path, can_apply },
            Difference::Mistakes => message::File::Mistakes { path: &self.path, can_apply },
            Difference::Refused(why) => message::File::NotForThisHost { path: &self.path, why },
            Difference::Keys(None) => message::File::KeysUnread(&secret),
            Difference::Keys(_) if lost.is_empty() => message::File::KeysEdited(&secret),
            Difference::Keys(_) => message::File::KeysOfNobody { path: &secret, hosts: &lost },
            Difference::OtherKeys => message::File::OtherKeys(&secret),
            Difference::Unusable(why) => message::File::Unusable(why),
        };
        Some(Condition::new(since, fact))
    }
}

/// Stores a finding, with the time since which there has been one.
fn update<T>(known: &Mutex<Option<(Instant, T)>>, found: Option<T>) {
    let mut known = lock(known);
    let since = known.as_ref().map_or_else(clock::now, |(since, _)| *since);
    *known = found.map(|found| (since, found));
}

fn read(path: &Path) -> io::Result<Content> {
    let text = file::read_text(path, CONFIG_FILE)?;
    Ok(config::parse(&text).ok().map(|(config, _)| Arc::new(config)))
}

/// What the next start would load. This reads the disk.
fn next_start(
    path: &Path,
    host: &str,
    content: io::Result<Content>,
) -> Result<Version, Difference> {
    let content = content.map_err(|why| Difference::Unusable(format!("{}: {why}", path.display())));
    let config = content?.ok_or(Difference::Mistakes)?;

    // The host may have been renamed together with its entry.
    let member = config.find(host).or_else(|_| config.find(&host_name().unwrap_or_default()));
    let Ok(member) = member else {
        return Err(Difference::Unusable(format!("{} does not have {host}", path.display())));
    };

    let unusable = |why: LoadError| {
        if matches!(&why, LoadError::Unreadable { path, .. } if key_copies::awaits_copy(path)) {
            return Difference::Keys(None);
        }
        Difference::Unusable(why.to_string())
    };
    let keys = keys(&config).map_err(unusable)?;
    if matches!(member, Member::Node(_)) {
        secrets(&config).map_err(unusable)?;
    }
    Ok(Version::new(&config, keys.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_data::status::Severity;

    const FILE: &str = "
        [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
        [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]
    ";

    #[test]
    fn an_edited_file_is_to_be_applied_where_that_is_possible() {
        let config = config::parse(&format!("cluster = {{ name = \"lb\" }}\n{FILE}")).unwrap().0;
        let keys = Keyring::parse("0123456789abcdef".repeat(4).as_bytes()).unwrap();
        let rows = [
            ("hap1", Some(&keys), "`vipctl apply /etc/lb.toml`"),
            ("hap1", None, "`vipctl reload`"),
            ("witness", Some(&keys), "`vipctl reload`"),
        ];

        for (host, keys, command) in rows {
            let file =
                FileOnDisk::new(Path::new("/etc/lb.toml"), host, Version::new(&config, keys));
            for difference in [Difference::Edited, Difference::Mistakes] {
                file.compare(Err(difference));
                let text = file.difference_condition(&Status::default()).unwrap().text;
                assert!(text.contains(command), "{host}: {text}");
            }
        }
    }

    #[test]
    fn files_that_differ_from_those_in_force_are_reported() {
        let dir = std::env::temp_dir().join(format!("vipd-on-disk-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let (path, key) = (dir.join("vipd.toml"), dir.join("secret"));
        let cluster =
            format!("cluster = {{ name = \"lb\", secret = \"{}\" }}\n{FILE}", key.display());
        let write_key = |lines: &str| {
            std::fs::remove_file(&key).unwrap_or_default();
            vipd_linux::state::secret::create_private(&key, lines.as_bytes()).unwrap();
        };
        let load = |text: &str| {
            let config = config::parse(text).unwrap().0;
            Version::new(&config, keys(&config).unwrap().as_ref())
        };
        let (old, new) = ("0123456789abcdef".repeat(4), "fedcba9876543210".repeat(4));
        write_key(&old);
        std::fs::write(&path, &cluster).unwrap();
        let file = FileOnDisk::new(&path, "hap1", load(&cluster));
        let found_beside = |status: &Status| {
            file.compare(next_start(&path, "hap1", read(&path)));
            file.difference_condition(status).map(|c| (c.name.to_string(), c.severity))
        };
        let found = || found_beside(&Status::default());
        let is = |name: &str, severity| Some((name.to_owned(), severity));
        assert_eq!(found(), None);

        write_key(&format!("{new}\n{old}"));
        assert_eq!(found(), is("file-not-loaded", Severity::Info));
        let keys_of_peers = vec![("hap2".to_owned(), vec![KeyId(1)])];
        let beside_stranger = found_beside(&Status { keys_of_peers, ..Status::default() });
        assert_eq!(beside_stranger, is("file-not-loaded", Severity::Warn));
        write_key(&new);
        assert_eq!(found(), is("file-not-loaded", Severity::Warn));
        std::fs::remove_file(&key).unwrap();
        assert_eq!(found(), is("cannot-restart", Severity::Warn));
        write_key(&old);

        std::fs::write(&path, format!("# a comment\n{cluster}")).unwrap();
        assert_eq!(found(), None);
        std::fs::write(&path, "[cluster").unwrap();
        assert_eq!(found(), is("file-not-loaded", Severity::Warn));
        std::fs::write(&path, cluster.replace("hap1", "hap9")).unwrap();
        assert_eq!(found(), is("cannot-restart", Severity::Warn));
        let password = "vrid = 85\nversion = 2\npassword-file = \"/no/password\"";
        std::fs::write(&path, cluster.replace("vrid = 85", password)).unwrap();
        assert_eq!(found(), is("cannot-restart", Severity::Warn));

        let edited = cluster.replace("vrid = 85", "vrid = 85\npreempt = true");
        std::fs::write(&path, &edited).unwrap();
        assert_eq!(found(), is("file-not-loaded", Severity::Info));
        file.set_loaded(load(&edited));
        assert_eq!((file.conditions(&Status::default()), found()), (Vec::new(), None));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(found(), is("cannot-restart", Severity::Warn));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
