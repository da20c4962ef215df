//! Converts the files of keepalived, or Pacemaker's CIB, into one `vipd.toml`, and reports what became
//! of each setting. Like the core, this crate has no effects: it reads files only
//! through [`Machine`].
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.
//!
//! `keepalived` and `pacemaker` each make a `plan`, and record their findings in `notes`. `write`
//! turns the plan into a file that is valid.

#![forbid(unsafe_code)]

mod keepalived;
mod lease;
mod notes;
mod pacemaker;
mod plan;
pub mod shell;
mod text;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::finding::{Finding, Step};

pub use lease::{LeaseAdvice, NO_LEASE_COMMENT};
use notes::Notes;
pub use notes::Report;
pub use plan::{Content, HostFile, NewFile, Purpose};

/// The effect of a check for as long as a keepalived with `nopreempt` or `preempt_delay` may have to take over.
pub const REQUIRED_FOR_NOW: &str = "effect = \"require\" # until `vipctl migrate --finish`\n";

/// The most bytes that are read for one host.
pub const LONGEST: u64 = 4 << 20;

/// What to convert.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// keepalived's file of each host, or one CIB.
    pub sources: Vec<Source>,
    /// The own addresses of hosts, as far as the files do not show them.
    pub addresses: BTreeMap<String, IpAddr>,
    /// The hosts that go on with keepalived for now. They become routers, not nodes.
    pub keep: BTreeSet<String>,
    /// The directory for the new files.
    pub dir: String,
    /// Whether hosts that come from keepalived get a cluster key. Those of Pacemaker always do.
    pub with_key: bool,
}

/// A file to convert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The name of its host.
    pub host: String,
    /// Its path. If that begins with `HOST:`, so do the paths of all files that it names.
    pub name: String,
    /// Its content.
    pub bytes: Vec<u8>,
}

/// The host on which the import runs. It stands in for the others where their files say too little.
pub trait Machine {
    /// The files that match a pattern, in order; `None` if its directory does not exist.
    fn list(&self, pattern: &str) -> Option<Vec<String>>;

    /// The content of a file of at most [`LONGEST`] bytes.
    ///
    /// # Errors
    /// In words.
    fn read(&self, path: &str) -> Result<Vec<u8>, String>;

    /// Whether there is a user with this name.
    fn has_user(&self, name: &str) -> bool;

    /// Whether keepalived on `host` finds a user with this name; `None` if that cannot be seen.
    fn has_user_on(&self, _host: &str, _name: &str) -> Option<bool> {
        None
    }
}

/// The result of a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The text of `vipd.toml`, which is valid.
    pub toml: String,
    /// The other files to write.
    pub files: Vec<NewFile>,
    /// Those of them that one host installs, as the `steps` say.
    pub host_files: Vec<HostFile>,
    /// What the operator has to do before vipd starts.
    pub steps: Vec<Step>,
    /// What became of each setting.
    pub report: Report,
}

/// The reason why the files could not be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// The files do not contain the own address of these hosts. Each comes with one of its virtual
    /// addresses, which shows the network of the host.
    #[error("the files do not contain the address of a host")]
    UnknownAddresses(Vec<(String, Option<IpAddr>)>),
    /// The command line is wrong.
    #[error("{0}")]
    Usage(String),
    /// The findings say why nothing can be written.
    #[error("the files cannot be converted, so nothing was written")]
    Unusable(Vec<Finding>),
}

/// Converts the files.
///
/// # Errors
/// See [`ImportError`].
pub fn import(request: &Request, machine: &dyn Machine) -> Result<Import, ImportError> {
    let mut notes = Notes::new(!request.keep.is_empty());
    let plan = match request.sources.iter().find(|source| pacemaker::is_cib(&source.bytes)) {
        Some(cib) => pacemaker::plan(cib, request, &mut notes)?,
        None => keepalived::plan(request, machine, &mut notes)?,
    };
    write::finish(plan, notes)
}

impl Request {
    /// Checks that the options name only these hosts.
    fn check_names(&self, hosts: &[&str]) -> Result<(), ImportError> {
        let mut named = self.keep.iter().chain(self.addresses.keys());
        match named.find(|name| !hosts.contains(&name.as_str())) {
            Some(name) => Err(ImportError::Usage(format!(
                "{name} is not among the hosts, which are {}. Add {name}=FILE, or correct the name",
                hosts.join(", ")
            ))),
            None => Ok(()),
        }
    }
}
