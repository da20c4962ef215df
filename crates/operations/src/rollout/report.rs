//! What `vipctl config` and `vipctl apply` say about the file of each host.

use serde::{Deserialize, Serialize};
use vipd_data::finding::Finding;
use vipd_data::status::VotingStatus;
use vipd_formats::config::{self, Config};

use super::file::{Answer, hash};

/// The state of a host's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FileState {
    /// `vipctl config`: the same as on the host that was asked.
    Same,
    /// `vipctl config`: another one.
    Differs,
    /// `vipctl apply`: the host will take the new file, or has taken it.
    Takes,
    /// The file on disk was edited there. `vipctl apply` does not overwrite it.
    Edited,
    /// `vipctl apply`: the new file does not have this host, so vipd stops there.
    Leaves,
    /// `vipctl apply`: the host is a witness. It is sent no file; the details say how it gets one.
    Witness,
    /// `vipctl apply`: the host could not use the file or not store it.
    Failed,
    /// The host does not answer. It takes an applied file when it returns.
    NoAnswer,
}

/// A host with its file, as `vipctl config` and `vipctl apply` show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct FileOfHost {
    /// The name of the host.
    pub name: String,
    /// The state of its file.
    pub state: FileState,
    /// The differences, or what is wrong.
    pub details: Vec<String>,
    /// `vipctl config`: the file in force there, without what may be secret.
    pub text: Option<String>,
}

/// How a file is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ApplyRequest {
    /// Only say what would happen.
    pub dry_run: bool,
    /// Also replace files that were edited on other hosts.
    pub overwrite: bool,
    /// [`Config::file_hash`] of the file that the operator started from. If another one is in force
    /// by now, the new file is refused, because it would undo that change.
    pub base: Option<u64>,
    /// Who applies it.
    pub by: Option<String>,
}

/// What a new host needs to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Invitation {
    /// The name of the new host.
    pub name: String,
    /// What `vipctl join` asks for.
    pub token: String,
    /// What clients notice when it joins; empty if they notice nothing.
    #[serde(default)]
    pub costs: Vec<String>,
}

/// What a new file changes, and what became of it on each host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ApplyReport {
    /// [`Config::file_hash`] of the file that was in force.
    #[serde(default)]
    pub base: u64,
    /// The differences to that file.
    pub changes: Vec<String>,
    /// What clients notice; empty if they notice nothing.
    pub costs: Vec<String>,
    /// The warnings that the file in force does not have. Each is about the hosts that it names, or `file`.
    #[serde(default)]
    pub warnings: Vec<Finding>,
    /// All hosts of the old and of the new file.
    pub hosts: Vec<FileOfHost>,
}

impl ApplyReport {
    /// All hosts that run take a file, or none. Returns whether one would keep its edited file; the
    /// report then says that the others keep theirs, too.
    pub(crate) fn call_off_if_edited(&mut self) -> bool {
        let Some(edited) = self.hosts.iter().find(|host| host.state == FileState::Edited) else {
            return false;
        };
        let why = format!("nothing was changed, because {} would keep its file", edited.name);
        for host in self.hosts.iter_mut().filter(|host| host.state != FileState::Edited) {
            (host.state, host.details) = (FileState::Failed, vec![why.clone()]);
        }
        self.costs.clear();
        true
    }

    /// Whether a host keeps its old file although it answers.
    pub fn has_failed(&self) -> bool {
        self.hosts.iter().any(|host| matches!(host.state, FileState::Failed | FileState::Edited))
    }
}

/// Compares the files of all hosts with the one in force here.
pub fn compare(here: &str, hosts: &[Answer]) -> Vec<FileOfHost> {
    let report = |(name, answer): &Answer| {
        let (state, details, text) = match answer {
            Err(why) => (FileState::NoAnswer, vec![why.clone()], None),
            Ok(file) => {
                let mut details = differences(here, &file.text);
                let mut state =
                    if details.is_empty() { FileState::Same } else { FileState::Differs };
                if file.hash_on_disk() != hash(&file.text) {
                    state = FileState::Edited;
                    details.push("edited and not loaded:".to_owned());
                    details.extend(match &file.on_disk {
                        Some(text) => differences(&file.text, text),
                        None => vec!["the file on disk cannot be read".to_owned()],
                    });
                }
                (state, details, Some(config::redact::file(&file.text)))
            }
        };
        FileOfHost { name: name.clone(), state, details, text }
    };
    hosts.iter().map(report).collect()
}

/// Whether the witnesses have the file in force here. Their votes say so; nobody can ask for the text.
pub fn of_witnesses(config: &Config, voting: Option<&VotingStatus>) -> Vec<FileOfHost> {
    let report = |name: &String| {
        let mut voters = voting.iter().flat_map(|voting| &voting.voters);
        let voter = voters.find(|voter| voter.name == *name && voter.alive);
        let (state, detail) = match voter.and_then(|voter| voter.same_configuration) {
            Some(true) => (FileState::Same, None),
            Some(false) => {
                (FileState::Differs, Some("`vipctl status` names the parts that differ"))
            }
            None => (FileState::NoAnswer, Some("this witness is not heard")),
        };
        let details = detail.into_iter().map(str::to_owned).collect();
        FileOfHost { name: name.clone(), state, details, text: None }
    };
    config.witnesses.iter().map(|witness| report(&witness.name)).collect()
}

/// What the file `new` changes.
pub(super) fn differences(old: &str, new: &str) -> Vec<String> {
    let (old, new) = match (config::parse(old), config::parse(new)) {
        (Ok((old, _)), Ok((new, _))) => (old, new),
        (_, Err(_)) => return vec!["the file has mistakes: run `vipctl check` there".to_owned()],
        (Err(_), _) => return vec!["another file".to_owned()],
    };
    let changes: Vec<_> = config::changes(&old, &new).iter().map(ToString::to_string).collect();
    let is_other = changes.is_empty() && old.file_hash() != new.file_hash();
    if is_other { vec!["written differently, with the same meaning".to_owned()] } else { changes }
}
