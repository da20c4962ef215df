//! The configuration files of all hosts: which host has which, what a new one costs, and what a
//! host does with a file that an operator applies. PURE.

use std::net::SocketAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::config::{self, Config, Safety};
use crate::core::model::status::{CandidateStatus, GroupStatus, VotingStatus};
use crate::types::Priority;

use super::reloading::{check_leaving_borrowers, check_leaving_voters};

/// How many earlier files a host recognises. A host that missed more of them keeps its file, and
/// reports that.
const KNOWN: usize = 64;

/// A file that an operator applied to all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Applied {
    /// Rises with every applied file.
    pub number: u64,
    /// [`Config::file_hash`] of this file.
    pub hash: u64,
    /// The same of the files that it replaces, newest first.
    pub replaces: Vec<u64>,
    /// Who applied it, and where.
    pub by: String,
    /// When.
    pub at: Timestamp,
    /// The file.
    pub text: String,
    /// The nodes that may be unable to fetch it. Each host that has the file sends it to them.
    #[serde(default)]
    pub moved: Vec<Contact>,
}

/// How a node is reached while it has an earlier file. With other addresses, another port or another
/// name of the cluster it cannot find the other hosts, so they send it the new file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Contact {
    /// The name of the node.
    pub node: String,
    /// The name of the cluster in its file.
    pub cluster: String,
    /// Where it listens.
    pub addresses: Vec<SocketAddr>,
}

impl Contact {
    /// How to reach a node that has the file `config`.
    pub fn of(config: &Config, node: &str) -> Option<Self> {
        let voter = config.voters().find(|voter| voter.name == node && !voter.witness)?;
        let addresses = voter.addresses().map(|ip| SocketAddr::new(ip, config.port)).collect();
        Some(Self { node: node.to_owned(), cluster: config.cluster.clone(), addresses })
    }
}

/// [`Applied::moved`] of the file `new`. `last` is the applied file before it, and `hosts` tell who
/// still lacks that.
pub fn moved(old: &Config, new: &Config, last: Option<&Applied>, hosts: &[Answer]) -> Vec<Contact> {
    let staying = new.nodes.iter().filter_map(|node| Contact::of(old, &node.name));
    let mut all: Vec<_> = staying.collect();
    if unmoved_nodes(old, new) == old.nodes.len() {
        all.clear();
    }
    for contact in last.iter().flat_map(|last| &last.moved) {
        let mut files = hosts.iter().filter(|(name, _)| *name == contact.node).flat_map(|(_, f)| f);
        let has_last = files.any(|file| file.applied >= last.map(Applied::version));
        if !has_last && new.node_ix(&contact.node).is_some() && !all.contains(contact) {
            all.push(contact.clone());
        }
    }
    all
}

/// How many nodes of the file `old` are reached in the same way with the file `new`.
fn unmoved_nodes(old: &Config, new: &Config) -> usize {
    let is_same = |name: &str| Contact::of(old, name) == Contact::of(new, name);
    old.nodes.iter().filter(|node| is_same(&node.name)).count()
}

impl Applied {
    /// Orders applied files. Hosts that cannot reach each other may apply files with the same number;
    /// then every host ends with the same one of them.
    pub fn version(&self) -> Version {
        (self.number, self.hash)
    }
}

/// See [`Applied::version`].
pub type Version = (u64, u64);

/// What a host does with an applied file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It stores and loads it.
    Take,
    /// It already has this file or a newer one.
    Keep,
    /// Its own file was edited there, and would be lost.
    Edited,
}

/// Decides what a host does with the file `offered`. `own` is the last applied file that it took,
/// and `on_disk` the hash of its file; `None` if that has mistakes or cannot be read.
pub fn judge(own: Option<Version>, on_disk: Option<u64>, offered: &Applied) -> Verdict {
    if own.is_some_and(|own| own >= offered.version()) {
        return Verdict::Keep;
    }
    let is_known = |hash: u64| {
        hash == offered.hash
            || offered.replaces.contains(&hash)
            || own.is_some_and(|(_, own)| own == hash)
    };
    if on_disk.is_some_and(is_known) { Verdict::Take } else { Verdict::Edited }
}

/// What a host reports about its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct HostFile {
    /// The text of the file in force.
    pub text: String,
    /// The text of the file on its disk; `None` if it cannot be read.
    pub on_disk: Option<String>,
    /// The last applied file that it took.
    pub applied: Option<Version>,
    /// Why it could not use the new file.
    pub problems: Vec<String>,
}

impl HostFile {
    fn hash_on_disk(&self) -> Option<u64> {
        hash(self.on_disk.as_deref()?)
    }
}

/// A host of the cluster, and its file or why that is not known.
pub type Answer = (String, Result<HostFile, String>);

/// [`Config::file_hash`] of a text; `None` if it has mistakes.
pub fn hash(text: &str) -> Option<u64> {
    config::parse(text).ok().map(|(config, _)| config.file_hash())
}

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
    /// `vipctl config`: the file in force there, without passwords in URLs.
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
    /// All hosts of the old and of the new file.
    pub hosts: Vec<FileOfHost>,
}

impl ApplyReport {
    /// All hosts that run take a file, or none. Returns whether one would keep its edited file; the
    /// report then says that the others keep theirs, too.
    pub fn call_off_if_edited(&mut self) -> bool {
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
                (state, details, Some(config::without_secrets(&file.text)))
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
fn differences(old: &str, new: &str) -> Vec<String> {
    let (old, new) = match (config::parse(old), config::parse(new)) {
        (Ok((old, _)), Ok((new, _))) => (old, new),
        (_, Err(_)) => return vec!["the file has mistakes: run `vipctl check` there".to_owned()],
        (Err(_), _) => return vec!["another file".to_owned()],
    };
    let changes: Vec<_> = config::changes(&old, &new).iter().map(ToString::to_string).collect();
    let is_other = changes.is_empty() && old.file_hash() != new.file_hash();
    if is_other { vec!["written differently, with the same meaning".to_owned()] } else { changes }
}

/// A new file, and what is known before it is applied.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The file in force here.
    pub old: &'a Config,
    /// The new file.
    pub new: &'a Config,
    /// All hosts of both files.
    pub hosts: &'a [Answer],
    /// The voters as this host sees them, if the file in force has a lease.
    pub voting: Option<&'a VotingStatus>,
    /// The groups as this host sees them.
    pub groups: &'a [GroupStatus],
    /// Whether to replace files that were edited.
    pub overwrite: bool,
}

impl Plan<'_> {
    /// What would happen, if nothing forbids it.
    ///
    /// # Errors
    /// Why the file cannot be applied.
    pub fn report(&self, offered: &Applied) -> Result<ApplyReport, String> {
        let nodes = self.hosts.iter().map(|host| self.prospect(host, offered));
        let hosts: Vec<_> = nodes.chain(self.witnesses()).collect();
        let failed = hosts.iter().filter(|host| host.state == FileState::Failed);
        let failed: Vec<_> =
            failed.map(|host| format!("{}: {}", host.name, host.details.join("; "))).collect();
        if !failed.is_empty() {
            return Err(format!("this file cannot be used on every host\n{}", failed.join("\n")));
        }
        self.check_majority()?;
        if let Some((group, holder)) = self.moving_groups().find(|(g, _)| !has_successor(g)) {
            return Err(format!(
                "{holder} serves {0} and is not in this file, but no other host could take over \
                 now. `vipctl explain {0}` says why",
                group.name
            ));
        }
        let changes = config::changes(self.old, self.new);
        let changes = changes.iter().map(ToString::to_string).collect();
        Ok(ApplyReport { base: self.old.file_hash(), changes, costs: self.costs(), hosts })
    }

    fn prospect(&self, (name, answer): &Answer, offered: &Applied) -> FileOfHost {
        let stays = self.new.voters().any(|voter| voter.name == name);
        let (state, details) = match answer {
            Err(why) if stays => (FileState::NoAnswer, vec![why.clone()]),
            Err(why) => (FileState::Leaves, vec![format!("no answer: {why}")]),
            Ok(file) if stays && !file.problems.is_empty() => {
                (FileState::Failed, file.problems.clone())
            }
            Ok(file) => match judge(file.applied, file.hash_on_disk(), offered) {
                Verdict::Edited if !self.overwrite => {
                    let text = file.on_disk.as_deref().unwrap_or_default();
                    (FileState::Edited, differences(&offered.text, text))
                }
                Verdict::Take | Verdict::Keep | Verdict::Edited => {
                    (if stays { FileState::Takes } else { FileState::Leaves }, Vec::new())
                }
            },
        };
        FileOfHost { name: name.clone(), state, details, text: None }
    }

    /// What each witness of the file in force does. A new witness already has the new file.
    fn witnesses(&self) -> impl Iterator<Item = FileOfHost> {
        let Self { old, new, .. } = self;
        old.witnesses.iter().map(|witness| {
            let detail = if new.witnesses.iter().all(|is| is.name != witness.name) {
                "it is not in the file: run `systemctl disable --now vipd-witness` there"
            } else if new.witnesses.contains(witness) && unmoved_nodes(old, new) > 0 {
                "it fetches the file by itself"
            } else {
                "IT CANNOT FETCH THIS FILE, and has no vote until you copy it there and run \
                 `systemctl restart vipd-witness`"
            };
            let (name, details) = (witness.name.clone(), vec![detail.to_owned()]);
            FileOfHost { name, state: FileState::Witness, details, text: None }
        })
    }

    /// The groups that stay while their holder leaves, with that holder.
    fn moving_groups(&self) -> impl Iterator<Item = (&GroupStatus, &str)> {
        let staying =
            self.groups.iter().filter(|g| self.new.groups.iter().any(|is| is.name == g.name));
        let held = staying.filter_map(|group| Some((group, group.active.as_deref()?)));
        held.filter(|(_, by)| self.old.node_ix(by).is_some() && self.new.node_ix(by).is_none())
    }

    /// Refuses a file with which nobody could serve, or two hosts.
    fn check_majority(&self) -> Result<(), String> {
        if !self.new.needs_lease() && self.groups.iter().all(|group| group.lease.is_none()) {
            return Ok(());
        }
        let is_heard = |name: &str| {
            let mut voters = self.voting.iter().flat_map(|voting| &voting.voters);
            voters.any(|voter| voter.name == name && voter.alive)
                || self.hosts.iter().any(|(host, file)| host == name && file.is_ok())
        };
        let silent = |config: &Config| {
            // Without a lease, this host cannot know whether a witness runs.
            let hosts = config.voters().filter(|host| !host.witness || self.voting.is_some());
            let silent = hosts.map(|host| host.name).filter(|name| !is_heard(name));
            silent.collect::<Vec<_>>().join(" ")
        };
        let Some(voting) = self.voting else {
            let silent = silent(self.new);
            return if silent.is_empty() {
                Ok(())
            } else {
                Err(format!(
                    "the lease of this file could not begin: every host must have been heard \
                     once, and vipd does not answer on {silent}. Start it there"
                ))
            };
        };
        if voting.settled && voting.needs_confirmation {
            let silent = voting.voters.iter().filter(|v| !v.alive);
            let silent = silent.map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(" ");
            return Err(format!(
                "this host has no majority, because vipd does not answer on {silent}, which may still \
                 serve. Start it there. If you have verified that it is off, run `vipctl fence \
                 confirm {silent}` first"
            ));
        }
        // Hosts that leave are stopped first, so plain VRRP needs none of their votes.
        let check =
            if self.new.needs_lease() { check_leaving_voters } else { check_leaving_borrowers };
        check(voting, self.new)
    }

    /// What clients notice.
    fn costs(&self) -> Vec<String> {
        let Self { old, new, .. } = self;
        let mut costs = costs(old, new);
        costs.extend(self.moving_groups().map(|(group, holder)| {
            format!("{} moves away from {holder}: its connections are cut", group.name)
        }));
        costs.extend(self.groups.iter().filter_map(|group| preemption(group, new)));
        let silent = self.hosts.iter().filter(|(_, file)| file.is_err());
        // A new host is given its file.
        let silent = silent.map(|(name, _)| name.as_str());
        let silent: Vec<_> = silent.filter(|name| old.node_ix(name).is_some()).collect();
        let ips = |config: &Config, name| Some(config.nodes[config.node_ix(name)?].address);
        let is_lost = |name: &&&str| new.node_ix(name).is_none() && unmoved_nodes(old, new) == 0;
        costs.extend(silent.iter().filter(is_lost).map(|name| {
            format!(
                "{name} does not answer, and can never learn that it was removed. It could serve \
                 beside the others: uninstall vipd there before it is connected again"
            )
        }));
        for name in &silent {
            if let Some(ip) = ips(new, name).filter(|ip| Some(*ip) != ips(old, name)) {
                costs.push(format!(
                    "{name} does not answer. When vipd starts there, it must have {ip}, and the \
                     others must still reach its old address; or copy the file there before. \
                     Otherwise it is cut off, and may serve beside the others if it was confirmed \
                     to be off"
                ));
            }
        }
        // Without a lease, they may serve beside the others.
        if !new.needs_lease() && !silent.is_empty() {
            costs.push(format!(
                "{} does not answer. If it runs while it is cut off from the others, two hosts may \
                 serve the same address: make sure that it is off",
                silent.join(", ")
            ));
        }
        costs
    }
}

/// Whether another host could take a group that its holder hands over, or that is not known.
fn has_successor(group: &GroupStatus) -> bool {
    // One of two nodes with fencing has no vote to spare, but can hand over.
    let is_ready = |node: &CandidateStatus| node.next && node.priority > Some(Priority::LEAST);
    group.may_fail != Some(0) || group.candidates.iter().any(is_ready)
}

/// Says so if the file `new` lets a healthy node take a group from its holder.
fn preemption(group: &GroupStatus, new: &Config) -> Option<String> {
    let is = new.groups.iter().find(|is| is.name == group.name && is.preempt)?;
    let priority = |node: &str| is.priorities.get(new.node_ix(node)?);
    let holder = group.active.as_deref()?;
    let is_healthy = |node: &&CandidateStatus| node.is_ready_backup || node.penalty == Some(0);
    let best = group.candidates.iter().filter(is_healthy).max_by_key(|one| priority(&one.node))?;
    (priority(&best.node)? > priority(holder)?).then(|| {
        format!("{} moves from {holder} to {}: its connections are cut", group.name, best.node)
    })
}

/// What clients notice when the hosts load another file.
pub fn costs(old: &Config, new: &Config) -> Vec<String> {
    let mut costs = Vec::new();
    for ip in old.written_addresses().difference(&new.written_addresses()) {
        costs.push(format!("{ip} is removed: its clients get no answer any more"));
    }
    for was in &old.groups {
        for other in new.groups.iter().filter(|other| other.name != was.name) {
            let has = |ip| other.addresses.iter().any(|address| address.ip == ip);
            let moving = was.addresses.iter().filter(|a| !a.derived && has(a.ip));
            costs.extend(moving.map(|address| {
                format!("{} changes to group {}: its connections are cut", address.ip, other.name)
            }));
        }
        let Some(is) = new.groups.iter().find(|is| is.name == was.name) else { continue };
        if was.safety.is_leased() && is.safety == Safety::Vrrp {
            costs.push(format!(
                "{} changes from a lease to plain VRRP: from then on, two hosts serve it while the \
                 network between them is cut",
                is.name
            ));
        }
        if was.safety.is_leased() && new.secret.is_none() && new.nodes.len() > 1 {
            costs.push(format!(
                "without a `secret`, the hosts cannot wait for each other: two may serve {} until \
                 all have the file",
                is.name
            ));
        }
        if was.needs_restart(is) {
            // With plain VRRP, a router that starts waits for three adverts and a bit.
            let pause = is.interval.duration() * 7 / 2;
            let pause = match (pause.as_millis() + 500) / 1000 {
                seconds @ 2.. if is.safety == Safety::Vrrp => format!("{seconds} seconds"),
                _ => "a second".to_owned(),
            };
            costs.push(format!(
                "{} restarts: its connections are cut, and clients get no answer for about {pause}",
                is.name
            ));
        }
    }
    costs
}

/// The files that a new one replaces: `known` ones and those of the last applied file.
pub fn replaced(known: impl IntoIterator<Item = u64>, last: Option<&Applied>) -> Vec<u64> {
    let last =
        last.into_iter().flat_map(|last| std::iter::once(last.hash).chain(last.replaces.clone()));
    let mut all: Vec<u64> = Vec::new();
    for hash in known.into_iter().chain(last) {
        if !all.contains(&hash) {
            all.push(hash);
        }
    }
    all.truncate(KNOWN);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::model::status::{LeaseStatus, Majority, VoterStatus};

    const FILE: &str = "cluster = { name = \"lb\", secret = \"/etc/vipd/secret\" }
        [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
        [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
        [[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]\n";

    fn applied(number: u64, hash: u64, replaces: &[u64]) -> Applied {
        Applied {
            number,
            hash,
            replaces: replaces.to_vec(),
            by: "root on hap1".to_owned(),
            at: Timestamp::UNIX_EPOCH,
            text: FILE.to_owned(),
            moved: Vec::new(),
        }
    }

    #[test]
    fn a_host_takes_a_newer_file_unless_its_own_was_edited() {
        let offered = applied(3, 30, &[20, 10]);
        let rows = [
            // The host was away for one or two changes, or has never taken an applied file.
            (Some((2, 20)), Some(20), Verdict::Take),
            (Some((1, 10)), Some(10), Verdict::Take),
            (None, Some(10), Verdict::Take),
            // An operator has copied the file there before.
            (Some((2, 20)), Some(30), Verdict::Take),
            // It was away for longer than the history lasts.
            (Some((1, 5)), Some(5), Verdict::Take),
            (Some((2, 20)), Some(21), Verdict::Edited),
            (None, None, Verdict::Edited),
            (Some((3, 30)), Some(30), Verdict::Keep),
            (Some((4, 40)), Some(30), Verdict::Keep),
        ];
        for (own, on_disk, expected) in rows {
            assert_eq!(judge(own, on_disk, &offered), expected, "{own:?}, {on_disk:?}");
        }
    }

    #[test]
    fn after_two_operators_at_the_same_time_all_hosts_have_one_file() {
        let (alice, bob) = (applied(3, 30, &[20]), applied(3, 31, &[20]));
        assert_eq!(judge(Some(alice.version()), Some(30), &bob), Verdict::Take);
        assert_eq!(judge(Some(bob.version()), Some(31), &alice), Verdict::Keep);
    }

    fn voting(present: &[&str], needed: usize) -> VotingStatus {
        let present: Vec<_> = present.iter().map(|name| (*name).to_owned()).collect();
        VotingStatus {
            settled: true,
            voters: Vec::from(["hap1", "hap2", "hap3"].map(|name| VoterStatus {
                name: name.to_owned(),
                alive: present.iter().any(|heard| heard == name),
                ..VoterStatus::default()
            })),
            needs_confirmation: present.len() < needed,
            majorities: vec![Majority { present, needed }],
            ..VotingStatus::default()
        }
    }

    /// What `new` costs while `silent` hosts do not answer, and all three have a vote.
    fn plan(new: &str, silent: &[&str], problem: Option<&str>) -> Result<ApplyReport, String> {
        let present = ["hap1", "hap2", "hap3"].into_iter().filter(|name| !silent.contains(name));
        plan_with(Some(&voting(&present.collect::<Vec<_>>(), 2)), new, silent, problem)
    }

    fn plan_with(
        voting: Option<&VotingStatus>,
        new: &str,
        silent: &[&str],
        problem: Option<&str>,
    ) -> Result<ApplyReport, String> {
        plan_with_groups((voting, &[]), new, silent, problem)
    }

    fn plan_with_groups(
        (voting, groups): (Option<&VotingStatus>, &[GroupStatus]),
        new: &str,
        silent: &[&str],
        problem: Option<&str>,
    ) -> Result<ApplyReport, String> {
        let parse = |text: &str| config::parse(text).unwrap().0;
        let (old, new_config) = (parse(FILE), parse(new));
        let host = |name: &str| {
            let file = HostFile {
                text: FILE.to_owned(),
                on_disk: Some(FILE.to_owned()),
                applied: None,
                problems: problem.into_iter().map(str::to_owned).collect(),
            };
            let file = if silent.contains(&name) { Err("timed out".to_owned()) } else { Ok(file) };
            (name.to_owned(), file)
        };
        let mut names: Vec<_> = old.voters().chain(new_config.voters()).map(|v| v.name).collect();
        names.sort_unstable();
        names.dedup();
        let hosts: Vec<_> = names.into_iter().map(host).collect();
        let offered = applied(1, new_config.file_hash(), &[old.file_hash()]);
        Plan { old: &old, new: &new_config, hosts: &hosts, voting, groups, overwrite: false }
            .report(&offered)
    }

    #[test]
    fn the_plan_says_what_clients_notice() {
        let costs = |old: &str, new: &str| plan(&FILE.replace(old, new), &[], None).unwrap().costs;
        assert_eq!(costs("vrid = 85", "vrid = 85\npreempt = true"), [""; 0]);
        let added = "\"192.168.34.85/24\", \"192.168.34.86/24\"";
        assert_eq!(costs("\"192.168.34.85/24\"", added), [""; 0]);
        assert!(costs("34.85/24", "34.86/24")[0].starts_with("192.168.34.85 is removed"));
        assert!(costs("vrid = 85", "vrid = 86")[0].starts_with("postgres restarts"));
        assert!(costs("vrid = 85", "vrid = 85\nsafety = \"vrrp\"")[0].contains("plain VRRP"));
        assert_eq!(costs("postgres", "renamed").len(), 1);
        assert_eq!(costs("hap3", "hap4"), [""; 0]);
        let third = "[[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"\n";
        let costs = plan(&FILE.replace(third, ""), &["hap3"], None).unwrap().costs;
        assert!(costs[1].starts_with("hap3 does not answer"), "{costs:?}");
    }

    #[test]
    fn the_plan_says_that_a_preferred_host_takes_over() {
        let costs = |holder: &str, file: &str| {
            let healthy = |node: &str| CandidateStatus {
                node: node.to_owned(),
                penalty: Some(0),
                ..CandidateStatus::default()
            };
            let group = GroupStatus {
                name: "postgres".to_owned(),
                active: Some(holder.to_owned()),
                candidates: vec![healthy("hap2"), healthy("hap3")],
                ..GroupStatus::default()
            };
            plan_with_groups((None, &[group]), file, &[], None).unwrap().costs.len()
        };
        let preempt = &FILE.replace("vrid = 85", "vrid = 85\npreempt = true");
        assert_eq!(
            [costs("hap3", FILE), costs("hap2", preempt), costs("hap3", preempt)],
            [0, 0, 1]
        );
    }

    #[test]
    fn a_file_is_refused_if_a_host_cannot_use_it_or_nobody_could_serve() {
        let preempt = FILE.replace("vrid = 85", "vrid = 85\npreempt = true");
        let other = FILE.replace("hap3", "hap4");
        assert!(plan(&other, &["hap3"], None).is_ok(), "a dead host is replaced");
        let why = plan(&other.replace("hap2", "hap5"), &[], None).unwrap_err();
        assert!(why.contains("hap2, hap3"), "{why}");
        let report = plan(&preempt, &["hap3"], None).unwrap();
        let states: Vec<_> = report.hosts.iter().map(|host| host.state).collect();
        assert_eq!(states, [FileState::Takes, FileState::Takes, FileState::NoAnswer]);
        let why = plan(&preempt, &["hap2", "hap3"], None).unwrap_err();
        assert!(why.contains("fence confirm hap2 hap3"), "{why}");
        let why = plan(&preempt, &[], Some("no interface eth7")).unwrap_err();
        assert!(why.contains("hap2: no interface eth7"), "{why}");
    }

    #[test]
    fn the_hosts_that_vote_now_decide_whether_a_file_can_be_applied() {
        let alone = voting(&["hap1"], 1);
        let replaced = FILE.replace("hap3", "hap4");
        assert!(plan_with(Some(&alone), &replaced, &["hap2", "hap3"], None).is_ok());
        // hap2 runs, but has lost its disk.
        let without_hap2 = voting(&["hap1", "hap3"], 2);
        assert!(plan_with(Some(&without_hap2), &replaced, &[], None).is_err());
        // The first lease needs every host.
        assert!(plan_with(None, FILE, &[], None).is_ok());
        assert!(plan_with(None, FILE, &["hap3"], None).is_err());
    }

    #[test]
    fn a_host_leaves_only_if_the_others_can_serve_without_it() {
        let two = FILE.replace("[[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"\n", "");
        let plan = |voting: &VotingStatus, holder: Option<&str>, may_fail, silent: &[&str]| {
            let group = GroupStatus {
                name: "postgres".to_owned(),
                active: holder.map(str::to_owned),
                may_fail,
                lease: Some(LeaseStatus::default()),
                ..GroupStatus::default()
            };
            let report = plan_with_groups((Some(voting), &[group]), &two, silent, None);
            report.ok().map(|report| report.costs.len())
        };
        let all = voting(&["hap1", "hap2", "hap3"], 2);
        assert_eq!(plan(&all, Some("hap1"), Some(1), &[]), Some(1));
        assert_eq!(plan(&all, Some("hap3"), Some(1), &[]), Some(2), "the address moves");
        assert_eq!(plan(&all, Some("hap3"), Some(0), &[]), None, "nobody could take over");
        assert_eq!(plan(&voting(&[], 1), None, None, &["hap3"]), None, "it has the only vote");
        let mut two_voters = voting(&["hap1", "hap2"], 2);
        assert!(plan(&two_voters, Some("hap1"), Some(0), &["hap3"]).is_some());
        two_voters.silent_borrowers.push("hap3".to_owned());
        assert_eq!(plan(&two_voters, None, None, &["hap3"]), None, "it has a lent vote");
    }

    #[test]
    fn files_are_compared_with_the_one_here() {
        let preempt = FILE.replace("vrid = 85", "vrid = 85\npreempt = true");
        let file = |text: &str, on_disk: &str| {
            Ok(HostFile {
                text: text.to_owned(),
                on_disk: Some(on_disk.to_owned()),
                ..HostFile::default()
            })
        };
        let hosts = [
            ("hap1".to_owned(), file(FILE, FILE)),
            ("hap2".to_owned(), file(&preempt, &preempt)),
            ("hap3".to_owned(), file(FILE, &preempt)),
            ("hap4".to_owned(), file(FILE, "[broken")),
            ("hap5".to_owned(), Err("timed out".to_owned())),
        ];
        let found = compare(FILE, &hosts);
        let states: Vec<_> = found.iter().map(|host| host.state).collect();
        let expected = [
            FileState::Same,
            FileState::Differs,
            FileState::Edited,
            FileState::Edited,
            FileState::NoAnswer,
        ];
        assert_eq!(states, expected);
        assert_eq!(found[1].details, ["postgres: preempt false -> true"]);
        assert_eq!(found[2].details[1], found[1].details[0]);
    }
}
