//! Whether a file may be applied, and what clients notice.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_data::finding::Finding;
use vipd_data::status::{CandidateStatus, DaemonState, GroupStatus, Status, VotingStatus};
use vipd_formats::config::{self, Attach, Config, Lease, Safety, times};
use vipd_formats::types::Priority;

use crate::requests::reloading::{check_leaving_borrowers, check_leaving_voters};

use super::file::{Answer, Applied, Verdict, judge, unmoved_nodes};
use super::report::{ApplyReport, FileOfHost, FileState, differences};

/// That command also writes a `lease` that suits the adverts.
const FOR_A_LEASE: &str = "To get a lease, run `vipctl migrate --finish`";

/// A new file, and what is known before it is applied.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The host that applies the file. What is on its own disk is replaced in any case.
    pub here: &'a str,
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
    /// Whether nothing is applied yet, so that `vipctl` can still drain a holder that leaves.
    pub dry_run: bool,
}

impl Plan<'_> {
    /// What would happen, if nothing forbids it.
    ///
    /// # Errors
    /// Why the file cannot be applied.
    pub(crate) fn report(&self, offered: &Applied) -> Result<ApplyReport, String> {
        self.check_prefixes()?;
        if self.new.witnesses.len() > self.old.witnesses.len() && !self.new.needs_lease() {
            return Err(format!(
                "a witness would have no effect, because no group has a lease: two hosts would still \
                 serve while the network between them is cut. Nothing was changed. {FOR_A_LEASE} first, \
                 and then add the witness"
            ));
        }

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
        let base = self.old.file_hash();
        Ok(ApplyReport { base, changes, costs: self.costs(), warnings: self.warnings(), hosts })
    }

    /// Refuses a prefix that no network has. The holder would look for a large part of the internet on its
    /// own link, and so answer nobody there.
    fn check_prefixes(&self) -> Result<(), String> {
        let shortest = |ip: IpAddr| if ip.is_ipv4() { 8 } else { 32 };
        let too_wide = |config: &Config| -> BTreeSet<(IpAddr, u8)> {
            let all = config.groups.iter().flat_map(|group| &group.addresses);
            all.filter(|a| a.prefix < shortest(a.ip)).map(|a| (a.ip, a.prefix)).collect()
        };

        match too_wide(self.new).difference(&too_wide(self.old)).next() {
            None => Ok(()),
            Some((ip, prefix)) => Err(format!(
                "{ip}/{prefix} has a prefix shorter than /{}. The holder would take all addresses in it for \
                 its neighbours, so clients behind a router would get no answer. Nothing was changed. Write \
                 the prefix length of the hosts' network, which `ip address` shows",
                shortest(*ip)
            )),
        }
    }

    /// The warnings of all hosts, each once, with the hosts that have it.
    fn warnings(&self) -> Vec<Finding> {
        let mut all: Vec<Finding> = Vec::new();
        for (name, answer) in self.hosts {
            for warning in answer.iter().flat_map(|file| &file.warnings) {
                match all.iter_mut().find(|known| known.text == warning.text) {
                    Some(known) => known.about = format!("{}, {name}", known.about),
                    None => all.push(Finding { about: name.clone(), ..warning.clone() }),
                }
            }
        }
        all
    }

    fn prospect(&self, (name, answer): &Answer, offered: &Applied) -> FileOfHost {
        let stays = self.new.voters().any(|voter| voter.name == name);
        let (state, details) = match answer {
            Err(why) if stays => (FileState::NoAnswer, vec![why.clone()]),
            Err(why) => (FileState::Leaves, vec![format!("no answer: {why}")]),
            Ok(file) if stays && !file.problems.is_empty() => {
                (FileState::Failed, file.problems.clone())
            }
            // The answer came from the vipd with the old name, which stores the file and stops.
            Ok(_) if self.is_new_name(name) => {
                let step = format!(
                    "this is a new name for a host. After vipd has stopped there, run `hostnamectl \
                     set-hostname {name}` and start vipd again; until then it cannot take over"
                );
                (FileState::NoAnswer, vec![step])
            }
            Ok(file) => match judge(file.applied, file.hash_on_disk(), offered) {
                Verdict::Edited if !self.overwrite && name != self.here => {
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

    /// Whether `name` is new, and has the address of a node that will not find itself in the file.
    fn is_new_name(&self, name: &str) -> bool {
        let Self { old, new, .. } = self;
        let Some(is) = new.nodes.iter().find(|is| is.name == name) else { return false };
        let mut leaving = old.nodes.iter().filter(|was| new.validate_for(&was.name).is_err());
        old.node_ix(name).is_none() && leaving.any(|was| was.address == is.address)
    }

    /// What each witness of the file in force does. A new witness already has the new file.
    fn witnesses(&self) -> impl Iterator<Item = FileOfHost> {
        let Self { old, new, .. } = self;
        old.witnesses.iter().map(|witness| {
            let detail = if new.witnesses.iter().all(|is| is.name != witness.name) {
                "it is not in the file: run `systemctl disable --now vipd-witness` there, or remove \
                 its container"
            } else if new.witnesses.contains(witness) && unmoved_nodes(old, new) > 0 {
                "it fetches the file by itself"
            } else {
                "IT CANNOT FETCH THIS FILE, and has no vote until you copy it there and restart \
                 vipd-witness"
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
                     once, and vipd does not answer on {silent}. Start it there. If it runs, open UDP and \
                     TCP port {} in the firewalls of all hosts",
                    self.new.port
                ))
            };
        };
        if voting.settled && voting.needs_confirmation {
            let silent = voting.voters.iter().filter(|v| !v.alive);
            let silent = silent.map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(" ");
            return Err(format!(
                "this host has no majority, because vipd does not answer on {silent}, which may still \
                 serve. If the hosts have new addresses, copy the new file to each, and run `vipctl \
                 reload` there. Otherwise start vipd on {silent}, or verify that it is off and run \
                 `vipctl fence confirm {silent}`"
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
            let drain = if self.dry_run { group.graceful_seconds } else { None };
            format!("{} moves away from {holder}: {}", group.name, fate_of_connections(drain))
        }));
        costs.extend(self.groups.iter().filter_map(|group| preemption(group, old, new)));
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
            costs.extend(silent.iter().map(|name| match new.node_ix(name) {
                Some(_) => format!(
                    "{name} keeps its old file until it reaches TCP port {} of another host: check \
                     `vipctl config` when it is back",
                    new.port
                ),
                None => {
                    format!("{name} still has its file: uninstall vipd there before it returns")
                }
            }));
        }
        costs
    }
}

/// A group that `node` would serve with the file `old` beside a host with `new`: it has plain VRRP, and
/// would ignore the adverts for one of its addresses. The nodes of a pair need no adverts.
pub fn divided_group<'a>(
    old: &'a Config,
    new: &Config,
    status: &Status,
    node: &str,
) -> Option<&'a str> {
    let address = |config: &Config, name: &str| Some(config.nodes[config.node_ix(name)?].address);
    let keeps_channel = (&old.cluster, old.port, &old.secret)
        == (&new.cluster, new.port, &new.secret)
        && [node, &status.node].iter().all(|name| address(old, name) == address(new, name));
    // Behind a closed port, a silent node that is on the network has fallen back to plain VRRP.
    let may_be_filtered = status.peer(node).is_some_and(|peer| {
        peer.daemon == Some(DaemonState::Silent) && peer.reachable != Some(false)
    });
    let mut plain = old.groups.iter().filter(|was| was.safety == Safety::Vrrp);
    let divided = plain.find(|was| {
        let is_paired = keeps_channel && !may_be_filtered && status.is_paired(&was.name, node);
        let stays_paired = |is: &config::Group| {
            is_paired && is.name == was.name && is.safety == Safety::Vrrp && is.routers.is_empty()
        };
        let ips: BTreeSet<_> = was.addresses.iter().map(|address| address.ip).collect();
        let others = new.groups.iter().filter(|is| was.ignores_adverts_of(is) && !stays_paired(is));
        others.flat_map(|is| &is.addresses).any(|address| ips.contains(&address.ip))
    });
    divided.map(|group| group.name.as_str())
}

/// Whether another host could take a group that its holder hands over, or that is not known.
fn has_successor(group: &GroupStatus) -> bool {
    // One of two nodes with fencing has no vote to spare, but can hand over.
    let is_ready = |node: &CandidateStatus| node.next && node.priority > Some(Priority::LEAST);
    group.may_fail != Some(0) || group.candidates.iter().any(is_ready)
}

/// Says so if the file `new` lets a healthy node take a group from its holder, and `old` would not.
fn preemption(group: &GroupStatus, old: &Config, new: &Config) -> Option<String> {
    let holder = group.active.as_deref()?;
    let (is, best) = preferred_node(group, new)?;

    // Then the move only waits for `preempt-delay`, and comes with either file.
    let is_due_anyway = preferred_node(group, old).is_some_and(|(was, before)| {
        before == best && was.preempt_delay <= is.preempt_delay && was.stickiness <= is.stickiness
    });
    if is_due_anyway {
        return None;
    }

    let fate = fate_of_connections(new.graceful(is).seconds());
    Some(format!("{} moves from {holder} to {best}: {fate}", group.name))
}

/// The group in `file`, and the healthy node that this file lets preempt its holder.
fn preferred_node<'a>(
    group: &'a GroupStatus,
    file: &'a Config,
) -> Option<(&'a config::Group, &'a str)> {
    let is = file.groups.iter().find(|is| is.name == group.name && is.preempt)?;
    let priority = |node: &str| is.priorities.get(file.node_ix(node)?);
    let holder = group.active.as_deref()?;
    let is_healthy = |node: &&CandidateStatus| {
        (node.is_ready_backup || node.penalty == Some(0)) && !node.is_flawed()
    };
    let best = group.candidates.iter().filter(is_healthy).max_by_key(|one| priority(&one.node))?;
    (priority(&best.node)? > priority(holder)?).then_some((is, best.node.as_str()))
}

/// What a move with a drain of these seconds means for clients.
fn fate_of_connections(drain: Option<u32>) -> String {
    match drain {
        Some(seconds) => format!("its connections get {seconds} s to finish, and are then cut"),
        None => "its connections are cut".to_owned(),
    }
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
                "{} gives up its lease: from then on, two hosts serve it while the \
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
        if is.attach.is_some() && was.attach.is_none() {
            costs.push(format!("{} may get no clients until its agent has attached it", is.name));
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
            if was.families().count() < is.families().count() {
                costs.push(
                    "to avoid that, put the addresses of the new family into a group of their own"
                        .to_owned(),
                );
            }
        }
    }
    costs.extend(missing_lease(old, new));
    costs.extend(lost_patience(old, new));
    costs.extend(new.groups.iter().filter_map(|group| preemption_by_new_node(old, new, group)));
    costs.extend(new_sessions(old, new));
    costs.extend(new_elastic_ips(old, new));
    costs
}

/// Says so if a patient cluster gets the short default lease.
fn lost_patience(old: &Config, new: &Config) -> Option<String> {
    let term = times::lease_for(old, new).filter(|_| new.lease.term == Lease::default().term)?;
    (old.longest_patience() >= times::PATIENT).then(|| {
        format!(
            "with this lease, a pause of the holder of 0.2 s moves the address and cuts all connections. To \
             ride out pauses as before, write `lease = \"{term}\"` under [cluster]"
        )
    })
}

/// Says so if a further node does not bring the lease that one would expect.
fn missing_lease(old: &Config, new: &Config) -> Option<String> {
    let has_grown = new.nodes.len() > old.nodes.len() && new.voters().count() >= 3;
    let could_have_lease = new.groups.iter().any(|group| group.routers.is_empty());
    (has_grown && could_have_lease && !new.needs_lease()).then(|| {
        format!(
            "no lease begins, because the file has `safety = \"vrrp\"`: two hosts still serve while \
             the network between them is cut. {FOR_A_LEASE} afterwards"
        )
    })
}

/// Says so if a new node takes a group from whichever host has it.
fn preemption_by_new_node(old: &Config, new: &Config, group: &config::Group) -> Option<String> {
    let ranked = || new.nodes.iter().zip(&group.priorities);
    let (best, highest) = ranked().max_by_key(|(_, priority)| **priority)?;
    let is_alone = ranked().filter(|(_, priority)| *priority == highest).count() == 1;
    (group.preempt && is_alone && old.node_ix(&best.name).is_none()).then(|| {
        let fate = fate_of_connections(new.graceful(group).seconds());
        format!("{} moves to {}, which has the highest priority: {fate}", group.name, best.name)
    })
}

/// Names the groups with a new Elastic IP. Only each host can find out whether it has room for one.
fn new_elastic_ips(old: &Config, new: &Config) -> Vec<String> {
    let is_elastic =
        |group: &&config::Group| group.attach.as_ref().is_some_and(Attach::is_elastic_ip);
    let is_new =
        |is: &&config::Group| old.groups.iter().filter(is_elastic).all(|was| was.name != is.name);
    let warning = |group: &config::Group| {
        format!(
            "the Elastic IP of {} displaces the public address of a host that has no free private \
             address: `vipctl check` with this file tells on each host whether that applies",
            group.name
        )
    };
    new.groups.iter().filter(is_elastic).filter(is_new).map(warning).collect()
}

/// Says so if some nodes keep none of their BGP sessions.
fn new_sessions(old: &Config, new: &Config) -> Option<String> {
    new.groups.iter().find(|is| is.bgp && old.groups.iter().any(|was| was.name == is.name))?;
    let nodes = new.nodes.iter().enumerate().filter(|(is, node)| {
        old.node_ix(&node.name)
            .is_some_and(|was| !vipd_data::event::bgp::keeps_a_session((old, was), (new, *is)))
    });
    let names: Vec<_> = nodes.map(|(_, node)| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "all BGP sessions of {} begin anew: clients get no answer there until a router accepts \
             the new settings",
            names.join(", ")
        )
    })
}
