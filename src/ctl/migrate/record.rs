//! The record of a migration: what the first host has read, and the cluster key. Every other host
//! repeats the import from it, with its own files, and so gets the same configuration.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use vipd_formats::config;
use vipd_formats::wire::text::BYTE_ORDER_MARK;
use vipd_linux::state::durable;
use vipd_linux::system::file;
use vipd_linux::system::trust::{self, Distrust};

use crate::ctl::failure::{Failure, cannot, cannot_write};

/// Where every host keeps it. Only root may read it, because it has passwords.
pub(super) const PATH: &str = "/etc/vipd/migration";
/// The most bytes of a record, and of what one host sends for it.
pub(super) const LONGEST: u64 = 256 << 20;
const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    format: u32,
    /// The path of each host's `keepalived.conf`, by the name of the host.
    pub(super) hosts: BTreeMap<String, String>,
    /// The addresses that the files do not show.
    pub(super) addresses: BTreeMap<String, IpAddr>,
    pub(super) answers: Answers,
    /// The content of the file with the cluster key.
    pub(super) key: String,
    /// The result of the import.
    pub(super) toml: String,
}

/// What the import has asked for. A path or a user on one of the hosts begins with `HOST:`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Answers {
    pub(super) files: BTreeMap<String, Result<Vec<u8>, String>>,
    pub(super) lists: BTreeMap<String, Option<Vec<String>>>,
    pub(super) users: BTreeMap<String, bool>,
}

impl Answers {
    /// Forgets the files of a host.
    pub(super) fn remove_host(&mut self, host: &str) {
        self.files.retain(|path, _| !is_on(host, path));
        self.lists.retain(|path, _| !is_on(host, path));
    }

    /// Whether a user was looked up on that host itself.
    pub(super) fn has_users_of(&self, host: &str) -> bool {
        self.users.keys().any(|user| is_on(host, user))
    }

    /// Takes what `host` has said about its own files and users.
    pub(super) fn add_host(&mut self, host: &str, theirs: Self) {
        self.files.extend(theirs.files.into_iter().filter(|(path, _)| is_on(host, path)));
        self.lists.extend(theirs.lists.into_iter().filter(|(path, _)| is_on(host, path)));
        self.users.extend(theirs.users.into_iter().filter(|(user, _)| is_on(host, user)));
    }
}

fn is_on(host: &str, path: &str) -> bool {
    path.split_once(':').is_some_and(|(first, _)| first == host)
}

impl Record {
    pub(super) fn new(key: String) -> Self {
        let (hosts, addresses, answers, toml) = Default::default();
        Self { format: FORMAT, hosts, addresses, answers, key, toml }
    }

    /// The record of this host, if it has one.
    pub(super) fn read() -> Result<Option<Self>, Failure> {
        match trust::check_file(Path::new(PATH), &[]) {
            Ok(_) => {}
            Err(Distrust::Missing(_)) => return Ok(None),
            Err(why) => {
                return Err(Failure::Other(format!("{PATH} is not used, because of {why}")));
            }
        }
        let bytes = file::read(Path::new(PATH), LONGEST);
        Self::parse(&bytes.map_err(|e| cannot(&format!("read {PATH}"), &e))?).map(Some)
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Failure> {
        let why = match serde_json::from_slice::<Self>(bytes) {
            Ok(record) if record.format == FORMAT => return Ok(record),
            Ok(_) => "it is from a later version of vipd".to_owned(),
            // The error itself may quote the key.
            Err(error) => format!("it is damaged at byte {}", error.column()),
        };
        Err(Failure::Other(format!(
            "cannot use {PATH}: {why}. Install the same version on all hosts, and copy the file from \
             the first host again"
        )))
    }

    /// A script of a host, as the migration has read it.
    pub(super) fn script(&self, host: &str, path: &str) -> Option<String> {
        let host = self.hosts.keys().find(|known| config::same_host(known, host))?;
        let bytes = self.answers.files.get(&format!("{host}:{path}"))?.as_ref().ok()?;
        let text = String::from_utf8_lossy(bytes);
        Some(text.trim_start_matches(BYTE_ORDER_MARK).to_owned())
    }

    /// Adds a script that the import has not read, such as one that another script calls.
    pub(super) fn add_script(&mut self, host: &str, path: &str, text: String) {
        self.answers.files.entry(format!("{host}:{path}")).or_insert(Ok(text.into_bytes()));
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record has only string keys")
    }

    pub(super) fn store(&self) -> Result<(), Failure> {
        let path = Path::new(PATH);
        let write = || -> io::Result<()> {
            crate::ctl::node::make_directory(path)?;
            durable::replace(path, 0o600, &self.bytes())
        };
        write().map_err(|e| cannot_write(path, &e))
    }
}
