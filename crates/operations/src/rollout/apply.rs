//! `vipctl apply` and `vipctl config`: asks all nodes for their files, and sends them a new one.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use vipd_data::finding::{Finding, Verdict};
use vipd_data::message::KEY_REFUSED;
use vipd_data::status::Status;
use vipd_formats::config::{self, Config, Diagnostic, redact};

use crate::requests::errors::ReloadError;

use super::Rollout;
use super::file::{Answer, Applied, Contact, hash, moved, replaced};
use super::follow::INTERVAL;
use super::host::{NodeHost, Request, ask};
use super::plan::{Plan, divided_group};
use super::report::{ApplyReport, ApplyRequest, FileOfHost, FileState};

impl<H: NodeHost> Rollout<H> {
    /// Lets all nodes store and load a file, or says what that would change.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub async fn apply(
        &self,
        asked: &ApplyRequest,
        text: String,
    ) -> Result<ApplyReport, ReloadError> {
        if asked.dry_run {
            return self.apply_locked(asked, text, &[]).await;
        }
        let permit = self.host.try_lock(&self.host.in_force().config).await;
        let _permit = permit.ok_or_else(|| {
            refuse(
                "somebody else is applying a file, or a host is joining. Nothing was changed. Try \
                 again in a moment, and look at `vipctl config` first",
            )
        })?;
        self.apply_locked(asked, text, &[]).await
    }

    /// The same for a caller that has the lock. The file also replaces those with the hashes `known`.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub async fn apply_locked(
        &self,
        asked: &ApplyRequest,
        text: String,
        known: &[u64],
    ) -> Result<ApplyReport, ReloadError> {
        let (new, warnings) = config::parse(&text)
            .map_err(|mistakes| refuse(config::render(&mistakes, "the file", &text, false)))?;
        if new.validate_for(self.host.name()).is_err() {
            return Err(refuse(
                "the new file does not have this host: run the command on a host that stays",
            ));
        }
        let in_force = self.host.in_force();
        refuse_hidden_secrets(&text, &in_force.text)?;
        if in_force.keys.is_none() && in_force.config.voters().count() > 1 {
            return Err(refuse(
                "the hosts have no `secret`, so they cannot send each other a file. Create one \
                 with `vipctl keygen`, or copy the file to each host and run `vipctl reload` there",
            ));
        }
        let hosts = self.look_everywhere(&new, Some(&text)).await;
        let file = self.next_file(asked, (&in_force.config, &new), text, known, &hosts).await?;
        let status = self.status_if_all_that_run_answer(&hosts, &new).await?;
        let plan = Plan {
            here: self.host.name(),
            old: &in_force.config,
            new: &new,
            hosts: &hosts,
            voting: status.voting.as_ref(),
            groups: &status.groups,
            overwrite: asked.overwrite,
            dry_run: asked.dry_run,
        };
        let mut report = plan.report(&file).map_err(ReloadError::Refused)?;
        report.warnings.extend(new_warnings(warnings, &in_force.text));
        self.check_silent_routers(&hosts, &status, (&in_force.config, &new)).await?;
        report.costs.extend(self.host.taken_addresses(&in_force.config, &new).await);
        if !asked.dry_run && !report.call_off_if_edited() {
            let _sending = self.applying.lock().await;
            self.host.store_begun(Some(&file)).await;
            self.send(&new, &file, asked.overwrite, &mut report.hosts).await;
            self.host.store_begun(None).await;
        }
        Ok(report)
    }

    /// Makes `text` the successor of everything that the `hosts` have taken.
    async fn next_file(
        &self,
        asked: &ApplyRequest,
        (old, new): (&Config, &Config),
        text: String,
        known: &[u64],
        hosts: &[Answer],
    ) -> Result<Applied, ReloadError> {
        let last = self.host.last().await;
        let here = hosts.iter().filter(|(name, _)| name == self.host.name()).flat_map(|(_, f)| f);
        let here = here.flat_map(|file| [Some(&file.text), file.on_disk.as_ref()]).flatten();
        let here: Vec<_> = here.filter_map(|text| hash(text)).collect();
        if asked.base.is_some_and(|base| !here.contains(&base)) {
            return Err(refuse(
                "somebody else has changed the configuration meanwhile, and this file would undo \
                 that. Nothing was changed. Look at `vipctl config`, and run the command again",
            ));
        }
        let taken = hosts.iter().filter_map(|(_, file)| file.as_ref().ok()?.applied);
        let (numbers, taken): (Vec<_>, Vec<_>) = taken.unzip();
        let (next, at) =
            (numbers.into_iter().max().unwrap_or(0).saturating_add(1), self.host.wall_clock());
        Ok(Applied {
            // A silent host may have a higher one than those
            // that answer. If this clock is wrong, `Applied::overrule` corrects the order.
            number: u64::try_from(at.as_second()).unwrap_or(0).max(next),
            hash: new.file_hash(),
            replaces: replaced([&here, known, &taken].concat(), last.as_ref()),
            by: format!("{} on {}", asked.by.as_deref().unwrap_or("root"), self.host.name()),
            at,
            age: None,
            text,
            moved: moved(old, new, last.as_ref(), hosts),
        })
    }

    /// All nodes of `config` and of the file in force, each with its addresses in both.
    fn contacts(&self, config: &Config) -> Vec<Contact> {
        let in_force = self.host.in_force();
        let mut all: Vec<Contact> = Vec::new();
        for config in [config, &*in_force.config] {
            for found in config.nodes.iter().filter_map(|node| Contact::of(config, &node.name)) {
                match all.iter_mut().find(|known| known.node == found.node) {
                    Some(known) => known.addresses.extend(found.addresses),
                    None => all.push(Contact { cluster: in_force.config.cluster.clone(), ..found }),
                }
            }
        }
        for contact in &mut all {
            let mut seen = BTreeSet::new();
            contact.addresses.retain(|address| seen.insert(*address));
        }
        all
    }

    /// The files of the nodes of `config` and of the file in force, and why they could not use the
    /// text `new`.
    pub async fn look_everywhere(&self, config: &Config, new: Option<&str>) -> Vec<Answer> {
        let request = Request::Look { new: new.map(str::to_owned) };
        let look = async |to: Contact| {
            let file = if to.node == self.host.name() {
                Ok(self.review(new).await)
            } else {
                ask(&self.host, &to, &request).await
            };
            (to.node, file)
        };
        join_all(self.contacts(config).into_iter().map(look)).await
    }

    /// The status of this host. Refuses the file `new` if a host that runs has not answered: it would
    /// go on with the old one, and might serve beside the others.
    async fn status_if_all_that_run_answer(
        &self,
        hosts: &[Answer],
        new: &Config,
    ) -> Result<Status, ReloadError> {
        let first = self.host.status().await?;
        let silent = hosts.iter().filter_map(|(name, file)| Some((name, file.as_ref().err()?)));
        let silent: Vec<_> = silent.collect();
        let mut status = first.clone();
        loop {
            // Only a later message tells it from a host that has just failed.
            let runs = |(name, _): &&(&String, &String)| status.last_heard(name) > Some(first.now);
            if let Some((name, why)) = silent.iter().find(runs) {
                if *why == KEY_REFUSED {
                    return Err(refuse_other_key(name, new));
                }

                let port = new.port;
                return Err(refuse(format!(
                    "{name} runs, but does not take the file on TCP port {port}: {why}. Nothing was \
                     changed. Let that port pass the firewalls of all hosts; `vipctl doctor` tests it"
                )));
            }
            if !silent.iter().any(|(name, _)| status.has_just_heard(name)) {
                return Ok(status);
            }
            self.host.sleep(Status::SILENCE / 10).await;
            status = self.host.status().await?;
        }
    }

    /// Refuses the file `new` if a silent node would keep its old one, ignore the new adverts, and so
    /// take over beside the holder.
    async fn check_silent_routers(
        &self,
        hosts: &[Answer],
        status: &Status,
        (old, new): (&Config, &Config),
    ) -> Result<(), ReloadError> {
        for (name, answer) in hosts {
            let Err(why) = answer else { continue };
            let Some(group) = divided_group(old, new, status, name) else { continue };
            if let Some(doubt) = self.may_miss_file(name, status, old).await {
                if why == KEY_REFUSED {
                    return Err(refuse_other_key(name, old));
                }

                return Err(refuse(format!(
                    "{name} does not answer on TCP port {}: {why}; {doubt}. With an old file it \
                     would serve {group} beside the holder, so nothing was changed. Start vipd there, \
                     and let that port pass the firewalls of all hosts. A host that is gone for good \
                     must be in neither file: `vipctl node remove` takes it out of the one in force",
                    old.port
                )));
            }
        }
        Ok(())
    }

    /// Why a silent node cannot be expected to fetch a file at its next start.
    async fn may_miss_file(&self, name: &str, status: &Status, old: &Config) -> Option<&str> {
        let Some(node) = old.node_ix(name) else { return Some("it is new in this file") };
        // A VRRP backup sends nothing, so behind a firewall it looks like a host that is off.
        if self.host.is_on_link(old.nodes[node].address).await {
            return Some("but it is on the network");
        }
        // While it ran, it asked for newer files at every interval, unless the port was closed.
        let until_its_end = |at| status.last_heard(name) <= Some(at + 3 * INTERVAL);
        let could_connect = self.host.last_connection(name).is_some_and(until_its_end);
        (!could_connect).then_some("it is not known to reach that port of this host")
    }

    /// Sends an applied file to the nodes that take it. Those that leave go first: they hand over
    /// what they serve.
    pub(super) async fn send(
        &self,
        new: &Config,
        file: &Applied,
        overwrite: bool,
        hosts: &mut [FileOfHost],
    ) {
        let contacts = self.contacts(new);
        for state in [FileState::Leaves, FileState::Takes] {
            let take = async |host: &mut FileOfHost| {
                if host.name == self.host.name() {
                    *host = self.take(file, true).await;
                    return;
                }
                let Some(to) = contacts.iter().find(|to| to.node == host.name) else { return };
                let file = file.to_send(self.host.wall_clock());
                match ask(&self.host, to, &Request::Take { file, overwrite }).await {
                    Ok(taken) => *host = taken,
                    // The connection ends when vipd has stopped there.
                    Err(_) if state == FileState::Leaves => {}
                    Err(why) => {
                        let next = "it answered before; `vipctl config` shows which file it has";
                        (host.state, host.details) =
                            (FileState::Failed, vec![why, next.to_owned()]);
                    }
                }
            };
            // A host that leaves and does not answer has details.
            let next = |host: &&mut FileOfHost| host.state == state && host.details.is_empty();
            join_all(hosts.iter_mut().filter(next).map(take)).await;
        }
    }
}

/// Such a file would replace the real value on all hosts.
fn refuse_hidden_secrets(text: &str, in_force: &str) -> Result<(), ReloadError> {
    let hidden = redact::hidden_values(text, in_force);
    if hidden.is_empty() {
        return Ok(());
    }
    Err(refuse(config::render(&hidden, "the file", text, false) + "Nothing was changed"))
}

/// The warnings about a text that the file in force does not have as often.
fn new_warnings(mut warnings: Vec<Diagnostic>, in_force: &str) -> impl Iterator<Item = Finding> {
    for known in config::parse(in_force).map(|(_, known)| known).unwrap_or_default() {
        let is_same =
            |one: &Diagnostic| (&one.message, &one.label) == (&known.message, &known.label);
        if let Some(place) = warnings.iter().position(is_same) {
            warnings.remove(place);
        }
    }

    warnings.into_iter().map(|warning| Finding {
        about: "file".to_owned(),
        verdict: Verdict::Warning,
        text: warning.message,
        fix: warning.help,
        line: None,
        column: None,
    })
}

/// The port of that host is open, so advice about firewalls would mislead.
fn refuse_other_key(name: &str, config: &Config) -> ReloadError {
    let secret = config.secret.clone().unwrap_or_default();
    refuse(format!(
        "{name} has another cluster key than this host, so it would not get the file. Nothing was \
         changed. Copy {} from a host with the right key to the one with the wrong key, and run \
         `vipctl reload` there",
        secret.display()
    ))
}

fn refuse(why: impl Into<String>) -> ReloadError {
    ReloadError::Refused(why.into())
}
