//! Finds the sites that nginx serves.
//!
//! nginx cannot be asked. Its files tell, but only if none has changed since its workers started. What
//! was read then holds for as long as one of those workers accepts clients.

mod files;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use vipd_formats::config::{Product, Proxy, ProxyKind};
use vipd_formats::types::Instant;
use vipd_formats::wire::offer::Sites;

use crate::system::clock;

pub use files::statements;

/// After this time, what could not be read is tried again.
const RETRY_TIME: Duration = Duration::from_mins(1);

/// Reads the sites of any number of proxies. It opens none of their files while their processes stay the
/// same.
#[derive(Default)]
pub struct SiteReader {
    /// By the unit or the command.
    known: BTreeMap<Vec<String>, Known>,
}

/// The last answer for a proxy.
struct Known {
    names: Result<BTreeSet<String>, String>,
    /// The processes that it was found for.
    candidates: BTreeSet<u32>,
    /// When it must be found again, even if they stay.
    expires: Option<Instant>,
    /// The last names that were read, and the workers that have them.
    served: Option<Served>,
}

struct Served {
    workers: BTreeSet<(u64, u32)>,
    names: BTreeSet<String>,
    /// When they started, and where the names came from.
    start: Duration,
    paths: BTreeSet<PathBuf>,
}

impl SiteReader {
    /// The sites that the running workers serve; `None` for another program. It blocks, and belongs in
    /// `spawn_blocking`.
    pub fn read(&mut self, proxy: &Proxy) -> Option<Sites> {
        if proxy.product() != Product::Nginx {
            return None;
        }
        let candidates = match workers::candidates(&proxy.what) {
            Ok(candidates) => candidates,
            Err(why) => return Some(Sites { names: None, doubt: Some(why) }),
        };

        let key = match &proxy.what {
            ProxyKind::Unit(unit) => vec![unit.clone()],
            ProxyKind::Command { argv, .. } => argv.clone(),
        };
        let known = match self.known.remove(&key) {
            Some(known) if known.holds_for(&candidates) => known,
            old => Known::find(&proxy.what, candidates, old),
        };
        Some(self.known.entry(key).or_insert(known).sites())
    }
}

impl Known {
    /// A changed file leaves the names as they are, but the next restart may serve others.
    fn sites(&self) -> Sites {
        let changed = self.served.as_ref().and_then(|Served { start, paths, .. }| {
            paths.iter().find(|path| files::has_changed(path, *start))
        });
        match &self.names {
            Ok(names) => {
                Sites { names: Some(names.clone()), doubt: changed.map(|path| outdated(path)) }
            }
            Err(why) => Sites { names: None, doubt: Some(why.clone()) },
        }
    }

    fn holds_for(&self, candidates: &BTreeSet<u32>) -> bool {
        self.candidates == *candidates && self.expires.is_none_or(|end| clock::now() < end)
    }

    fn find(proxy: &ProxyKind, candidates: BTreeSet<u32>, old: Option<Self>) -> Self {
        let is_repeated = old.as_ref().is_some_and(|old| old.candidates == candidates);
        let mut served = old.and_then(|old| old.served);

        // A worker that has just been forked still has the title of its master.
        let workers = workers::find(proxy, &candidates);
        let have_settled = workers.as_ref().map_or(is_repeated, |workers| workers.have_settled);

        let names = workers.and_then(|workers| {
            if let Some(served) = served.as_ref().filter(|s| !s.workers.is_disjoint(&workers.all)) {
                return Ok(served.names.clone());
            }
            let (names, paths) = names_at(&workers.main_file, workers.start)?;
            served = Some(Served {
                workers: workers.all,
                names: names.clone(),
                start: workers.start,
                paths,
            });
            Ok(names)
        });

        let lasts =
            if have_settled { names.is_err().then_some(RETRY_TIME) } else { Some(Duration::ZERO) };
        Self { names, candidates, expires: lasts.map(|time| clock::now() + time), served }
    }
}

fn outdated(path: &Path) -> String {
    format!("{} has changed since nginx loaded its files", path.display())
}

/// The names that the files had at `start`, a time since the epoch, and the paths of those files.
fn names_at(main: &Path, start: Duration) -> Result<(BTreeSet<String>, BTreeSet<PathBuf>), String> {
    // No site can come from a list of addresses in a `geo`, or from a password in a `location`.
    let may_have_sites =
        |blocks: &[String]| blocks.is_empty() || blocks == ["http"] || blocks == ["http", "server"];

    let mut names = BTreeSet::new();
    let reading = files::read(main, may_have_sites, &mut |blocks, words| {
        if let [directive, values @ ..] = words
            && directive == "server_name"
            && blocks == ["http", "server"]
        {
            names.extend(values.iter().filter(|name| !name.is_empty()).cloned());
        }
    });

    let (changed, path) = reading.newest;
    if changed > start {
        return Err(outdated(&path));
    }
    reading.problem.map_or(Ok((names, reading.paths)), Err)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    /// Files as Debian lays them out.
    struct Tree(PathBuf);

    impl Tree {
        fn new(label: &str) -> Self {
            let name = format!("vipd-nginx-{label}-{}", std::process::id());
            let tree = Self(std::env::temp_dir().join(name));
            tree.write(
                "nginx.conf",
                "stream { server { server_name mail; } }
                 http { include enabled/*; include more/*/site.conf; geo $a { include absent; } }",
            );
            tree.write("available/a", "server { server_name a \"*.a\" ''; include names; }");
            tree.write("available/b", "server { server_name b; }");
            tree.write("names", "server_name www.a; # server_name old.a;\r\n");
            tree.write("enabled/.a.swp", "{");
            tree.write("more/c/site.conf", "server { server_name c; }");
            symlink("../available/a", tree.0.join("link")).unwrap();
            fs::rename(tree.0.join("link"), tree.0.join("available/current")).unwrap();
            symlink("../available/current", tree.0.join("enabled/a")).unwrap();
            tree
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.0.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        /// A time between all changes so far and the next one.
        fn now(&self) -> Duration {
            let stamp = || {
                self.write("clock", "tick");
                let file = fs::metadata(self.0.join("clock")).unwrap();
                Duration::new(
                    file.ctime().try_into().unwrap(),
                    file.ctime_nsec().try_into().unwrap(),
                )
            };
            let now = stamp();
            while stamp() == now {}
            now
        }

        fn names(&self, start: Duration) -> Result<String, String> {
            let (names, _) = names_at(&self.0.join("nginx.conf"), start)?;
            Ok(Vec::from_iter(names).join(" "))
        }
    }

    impl Drop for Tree {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    #[test]
    fn a_change_of_a_file_that_nginx_does_not_load_hides_no_name() {
        let tree = Tree::new("unloaded");
        let start = tree.now();
        tree.write("available/b", "changed");
        tree.write("available/new", "new");
        assert_eq!(tree.names(start).unwrap(), "*.a a c www.a");
    }

    #[test]
    fn files_that_are_newer_than_the_workers_are_not_believed() {
        let changes: [fn(&Path) -> std::io::Result<()>; 6] = [
            |dir| fs::write(dir.join("names"), ""),
            |dir| fs::rename(dir.join("available/b"), dir.join("enabled/b")),
            |dir| fs::remove_file(dir.join("enabled/a")),
            |dir| fs::remove_file(dir.join("more/c/site.conf")),
            |dir| fs::remove_dir_all(dir.join("enabled")),
            |dir| {
                fs::remove_file(dir.join("available/current"))?;
                symlink("b", dir.join("available/current"))
            },
        ];
        for (n, change) in changes.iter().enumerate() {
            let tree = Tree::new("newer");
            let start = tree.now();
            let (_, paths) = names_at(&tree.0.join("nginx.conf"), start).unwrap();
            let has_any_changed = || paths.iter().any(|path| files::has_changed(path, start));
            assert!(!has_any_changed(), "{n}");

            change(&tree.0).unwrap();
            assert!(has_any_changed(), "{n}");
            assert!(tree.names(start).unwrap_err().contains("has changed"), "{n}");
            assert!(tree.names(tree.now()).is_ok(), "{n}");
        }
    }

    #[test]
    fn no_name_is_reported_if_a_file_is_left_out() {
        for (text, why) in [
            ("\nserver_name a", "names: line 2 is not understood"),
            ("include absent;", "absent: No such file"),
            ("include /dev/zero;", "not a regular file"),
            ("include names; include names; include names; include names;", "too deeply"),
        ] {
            let tree = Tree::new("broken");
            tree.write("names", text);
            let found = tree.names(Duration::MAX).unwrap_err();
            assert!(found.contains(why), "{found}");
        }
    }
}
