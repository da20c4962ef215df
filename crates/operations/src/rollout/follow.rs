//! Brings applied files to nodes that were away, and completes an interrupted `vipctl apply`.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join, join_all, select};
use vipd_data::message::{self, Name, Words};
use vipd_data::status::{Note, Status};
use vipd_formats::config::{self, Config};

use super::Rollout;
use super::file::{Applied, Contact, HostFile, replaced};
use super::host::{InForce, NodeHost, Request, ask, newer, newer_of_all};
use super::report::{FileOfHost, FileState};

/// How often to ask the nodes that may have a newer file, and how soon after the first time.
pub const INTERVAL: Duration = Duration::from_secs(10);
const FIRST: Duration = Duration::from_secs(1);
/// The pause between two attempts to reach a node at its old addresses.
const PAUSE: Duration = Duration::from_secs(1);
/// How long after its start an interrupted `vipctl apply` is completed. Later, the hosts may have
/// changed too much.
const RESUME: Duration = Duration::from_hours(1);

impl<H: NodeHost> Rollout<H> {
    /// Fetches the files that this node missed, and sends others theirs. It never ends.
    pub async fn follow(&self) {
        join(self.fetch_files(), self.send_to_moved_nodes()).await;
    }

    /// Takes the newest file of the other nodes now, for a change that builds on it.
    pub async fn catch_up(&self) {
        if let Some(newest) = self.newest_of_others().await {
            self.take(&newest, false).await;
        }
    }

    async fn fetch_files(&self) {
        // With plain VRRP, this host would soon serve by its old file, beside the holder.
        self.take_newest().await;
        self.host.sleep(FIRST).await;
        loop {
            self.host.report(Name::FileNotTaken, self.take_newest().await);
            self.host.report(Name::HostRemoved, self.removal().await);
            self.host.sleep(INTERVAL).await;
        }
    }

    /// The newest applied file of the other nodes, if this one does not have it.
    async fn newest_of_others(&self) -> Option<Applied> {
        let in_force = self.host.in_force();
        in_force.keys.as_ref()?;
        let (last, status) = (self.host.last().await, self.host.status().await.ok());
        let own = last.as_ref().map(Applied::version);
        // A node that no longer talks to this one may have a younger file with a lower number.
        let is_heard = |node: &config::Node| status.as_ref().is_some_and(|s| hears(s, &node.name));
        let mut others = in_force.config.nodes.iter().filter(|node| node.name != self.host.name());
        let than = own.filter(|_| others.all(is_heard));
        let if_newer = |file: Applied| {
            if Some(file.version()) > own { Some(file) } else { file.overrule(last.as_ref()?) }
        };
        let all = newer_of_all(&self.host, &in_force.config, than).await;
        all.into_iter().filter_map(if_newer).max_by_key(Applied::version)
    }

    /// Takes the newest applied file: the one of another node, or of an interrupted `vipctl apply`
    /// on this one. Returns why that failed.
    async fn take_newest(&self) -> Option<Words> {
        // While an operator applies a file here, nothing is interrupted.
        let idle = self.applying.try_lock();
        let begun = if idle.is_some() { self.host.begun().await } else { None };
        let begun = begun.filter(|file| file.age_at(self.host.wall_clock()) < RESUME);
        let resuming = idle.filter(|_| begun.is_some());
        let last = self.host.last().await.map(|last| last.version());
        let offered = self.offered.lock().await.clone().and_then(|(file, at)| {
            (Some(file.version()) > last && self.host.now() < at + 3 * INTERVAL).then_some(file)
        });
        let all = [self.newest_of_others().await, begun, offered].into_iter().flatten();
        let newest = all.max_by_key(Applied::version)?;
        let parsed = config::parse(&newest.text).ok().map(|(config, _)| config);
        if let Some(without) =
            parsed.filter(|config| config.validate_for(self.host.name()).is_err())
        {
            // This host may be joining, and then the next file has it.
            self.host.try_lock(&without).await?;
            if self.was_removed_by_mistake(&newest).await {
                self.restore(&newest, &without).await;
                return None;
            }
            if self.is_installed_since(&newest).await {
                // An operator adds it again by hand. The others get that file later.
                return Some(message::Applied::EditedHere { by: &newest.by }.into());
            }
        }
        let taken = self.take(&newest, false).await;
        if taken.state == FileState::Edited {
            return Some(message::Applied::EditedHere { by: &newest.by }.into());
        }
        let is_past = |last: Applied| last.version() >= newest.version();
        if taken.state != FileState::Takes && !self.host.last().await.is_some_and(is_past) {
            return Some(message::Applied::Failed { by: &newest.by, why: &taken.details }.into());
        }
        if resuming.is_some() {
            self.host.store_begun(None).await;
        }
        None
    }

    /// A node that hears no other host asks them whether their files still have it.
    async fn removal(&self) -> Option<Words> {
        let (in_force, status) = (self.host.in_force(), self.host.status().await.ok()?);
        let is_heard = |name: &str| name != self.host.name() && hears(&status, name);
        if in_force.keys.is_none() || in_force.config.voters().any(|voter| is_heard(voter.name)) {
            return None;
        }

        // While this host joins, the others have the lock, and their next file has it.
        let (_, without) = self.files_without_me(&in_force.config).await.pop()?;
        let _permit = self.host.try_lock(&without).await?;

        let those = self.files_without_me(&in_force.config).await;
        let names: Vec<_> = those.iter().map(|(name, _)| name.as_str()).collect();
        (!names.is_empty()).then(|| message::Applied::NotInFileOf(&names).into())
    }

    /// The other nodes whose files lack this one, with those files.
    async fn files_without_me(&self, own: &Config) -> Vec<(String, Config)> {
        let mut found = Vec::new();
        for (name, answer) in self.look_everywhere(own, None).await {
            let config = answer.ok().and_then(|file| config::parse(&file.text).ok());
            let without = config.filter(|(config, _)| config.find(self.host.name()).is_err());
            found.extend(without.map(|(config, _)| (name, config)));
        }
        found
    }

    /// Whether this node knows nothing of the cluster, and got its file after `file` was applied.
    async fn is_installed_since(&self, file: &Applied) -> bool {
        let voting = self.host.status().await.ok().and_then(|status| status.voting);
        self.host.file_written().await > Some(file.at)
            && self.host.last().await.is_none()
            && voting.is_none_or(|voting| !voting.settled)
    }

    /// Whether this node, which `file` removes, has run all the time, together with a majority.
    /// Then an operator has taken these hosts for dead, on a host that was cut off.
    async fn was_removed_by_mistake(&self, file: &Applied) -> bool {
        let Ok(status) = self.host.status().await else { return false };
        let voters = status.voting.iter().flat_map(|voting| &voting.voters);
        let agreeing = voters.filter(|v| v.me || (v.alive && v.same_configuration == Some(true)));
        self.host.now().since(status.started) > file.age_at(self.host.wall_clock())
            && agreeing.count() >= self.host.in_force().config.majority()
    }

    /// Lets the nodes of a mistaken file load that of this node again. Each node that was removed
    /// does this, with the same result.
    async fn restore(&self, wrong: &Applied, mistaken: &Config) {
        let (in_force, last) = (self.host.in_force(), self.host.last().await);
        let hash = in_force.config.file_hash();
        let file = Applied {
            number: wrong.number.saturating_add(1),
            hash,
            replaces: replaced([wrong.hash, hash], last.as_ref()),
            by: "the majority of the hosts".to_owned(),
            at: wrong.at,
            age: None,
            text: in_force.text.clone(),
            moved: Vec::new(),
        };
        let take = |node: &config::Node| FileOfHost {
            name: node.name.clone(),
            state: FileState::Takes,
            details: Vec::new(),
            text: None,
        };
        let mut hosts: Vec<_> = mistaken.nodes.iter().map(take).collect();
        self.send(mistaken, &file, false, &mut hosts).await;
        // The mistaken file lacks this host, so nobody fetches the repair from here. Until this host
        // stores the repair, it finds the mistaken file again and repeats this.
        if hosts.iter().any(|host| host.state == FileState::Takes) {
            self.take(&file, false).await;
            let fact = message::Applied::Reverted { by: &wrong.by };
            self.host.note(Note::new(self.host.now(), fact));
        }
    }

    /// Sends the file in force to the nodes that cannot fetch it, until they have it. It never ends.
    async fn send_to_moved_nodes(&self) {
        loop {
            let in_force = self.host.in_force();
            let send = async {
                // A file is loaded before it is stored as the last one.
                drop(self.taking.lock().await);
                if let Some(file) = self.last_in_force().await.filter(|_| in_force.keys.is_some()) {
                    let others = file.moved.iter().filter(|old| old.node != self.host.name());
                    join_all(others.map(|old| self.send_until_taken(&in_force, &file, old))).await;
                }
                pending::<()>().await;
            };
            select(pin!(send), pin!(self.host.replaced(&in_force))).await;
        }
    }

    /// Sends `file` to a node at its `old` addresses, until it has that file.
    async fn send_until_taken(&self, in_force: &InForce, file: &Applied, old: &Contact) {
        let Some(new) = Contact::of(&in_force.config, &old.node) else { return };
        let send = async {
            loop {
                self.host.sleep(PAUSE).await;
                // It may have got a higher number meanwhile.
                let file = self.last_in_force().await.unwrap_or_else(|| file.clone());
                let sent = file.to_send(self.host.wall_clock());
                let take = Request::Take { file: sent, overwrite: false };
                if ask::<FileOfHost>(&self.host, old, &take).await.is_ok() {
                    // It may have a later file, with which it cannot find this node.
                    if let Some(later) = newer(&self.host, old, Some(file.version())).await {
                        *self.offered.lock().await = Some((later, self.host.now()));
                    }
                    // If it has refused the file, its status says why.
                    self.host.sleep(INTERVAL).await;
                }
            }
        };
        let wait = async {
            let has_file =
                |host: HostFile| host.applied >= Some(file.version()) || host.text == in_force.text;
            while !ask(&self.host, &new, &Request::Look { new: None }).await.is_ok_and(has_file) {
                self.host.sleep(INTERVAL).await;
            }
        };
        select(pin!(send), pin!(wait)).await;
    }
}

/// Whether the vipd of another host talks to this one. Adverts do not count: a holder sends them to
/// hosts that its file does not have, too.
fn hears(status: &Status, host: &str) -> bool {
    let Some(voting) = &status.voting else {
        let heard = status.builds.iter().find(|build| build.host == host).and_then(|b| b.heard);
        return heard.is_some_and(|at| status.now < at + Status::SILENCE);
    };
    voting.voters.iter().any(|voter| voter.name == host && voter.alive)
}
