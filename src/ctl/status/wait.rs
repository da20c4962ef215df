//! `vipctl wait`: returns when this host is back, so that the next one may be rebooted.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use vipd_data::event::notice::Notice;
use vipd_data::message::headline;
use vipd_data::status::{DaemonState, Ready, Reported, Standing, Status};
use vipd_formats::types::Instant;
use vipd_linux::proxy::RELOAD_TIME;
use vipd_linux::proxy::unit::time_since_reload;
use vipd_linux::state::key_copies;
use vipd_linux::system::{autostart, clock, image};

use crate::api::client::{Client, ClientError};
use crate::cli::{CONFIG_FILE, Common, WITNESS_RUNTIME_DIR, exit};
use crate::ctl::failure::Failure;
use crate::ctl::is_witness;
use crate::ctl::terminal::{json, print};
use crate::daemon::state::file_on_disk;
use crate::setup::{load, removed};
use vipd_operations::verdict::{
    Group, Host, HostState, Problem, State, Summary, is_as_intended, votes_now,
};

/// The pause between two questions for the status.
const PAUSE: Duration = Duration::from_millis(100);
/// A vipd that starts sets the rights of its socket within this time.
const PERMISSION_LIMIT: Duration = Duration::from_secs(2);
/// A wait that is shorter than this prints nothing.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// For so long at most, a new look at the proxies is awaited. A check may have a long interval.
const LOOK_LIMIT: Duration = Duration::from_secs(10);
/// For so long at most, systemd is asked about a reload of one proxy.
const SYSTEMD_LIMIT: Duration = Duration::from_secs(1);
/// Within this time, the other hosts have heard that this one has become ready.
const NEWS_TIME: Duration = Duration::from_millis(1500);
/// The same after a fault that all hosts show. They are not told of its end, and wait until it expires.
const EXPIRY_TIME: Duration = Notice::LIFETIME.saturating_add(NEWS_TIME);

/// Keeps the wait going until its result is more than the view of a moment.
struct Confirmation {
    first_answer: Instant,
    /// From when a look at the proxies counts.
    look_due: Instant,
    /// An earlier status has shown such a look, so this one has what was found.
    has_looked: bool,
    /// Until when the others may still show what was wrong with this host.
    outdated_until: Instant,
}

impl Confirmation {
    /// Begins with the first status. A look at the proxies counts only after `reloads`.
    fn new(first: &Status, reloads: Duration) -> Self {
        Self {
            first_answer: first.now,
            look_due: first.now + reloads,
            has_looked: false,
            outdated_until: Instant::BOOT,
        }
    }

    /// See [`readiness`]. There is no summary yet if it has to be confirmed, and there is time for that.
    fn follow(&mut self, status: &Status, is_time_up: bool) -> Result<Option<Summary>, String> {
        let since = self.first_answer;

        let has_looked = self.has_looked || status.offer_read.is_none();
        let is_new = status.offer_read >= Some(self.look_due);
        self.has_looked = has_looked || is_new || status.now >= since + LOOK_LIMIT;

        let outcome = readiness(status, since);
        // A host in standby is not ready either, but nothing is awaited of it.
        let is_awaited = outcome.is_err() && is_unready(status);
        let flaws = status.groups.iter().filter_map(|group| status.flaw(group, &status.node));
        let delays = flaws.map(|flaw| if flaw.name.is_shared() { EXPIRY_TIME } else { NEWS_TIME });
        if let Some(delay) = delays.chain(is_awaited.then_some(NEWS_TIME)).max() {
            self.outdated_until = self.outdated_until.max(status.now + delay);
        }

        let summary = outcome?;
        let is_known_to_all = status.now >= self.outdated_until;
        Ok((is_time_up || (has_looked && is_known_to_all)).then_some(summary))
    }
}

/// For how long the old workers of a proxy that was just reloaded may still answer.
async fn rest_of_reloads(status: &Status) -> Duration {
    if status.offer_read.is_none() {
        return Duration::ZERO;
    }

    let proxies = status.groups.iter().filter_map(|group| group.proxy.as_ref());
    let names = proxies.map(|proxy| proxy.what.as_str());
    let units: BTreeSet<_> = names.filter(|name| name.ends_with(".service")).collect();

    let mut rest = Duration::ZERO;
    for unit in units {
        if let Ok(Some(age)) = tokio::time::timeout(SYSTEMD_LIMIT, time_since_reload(unit)).await {
            rest = rest.max(RELOAD_TIME.saturating_sub(age));
        }
    }
    rest
}

/// Whether this host says of itself that it could not take a group over.
fn is_unready(status: &Status) -> bool {
    let candidates = status.groups.iter().flat_map(|group| &group.candidates);
    let mut own = candidates.filter(|candidate| candidate.node == status.node);
    own.any(|candidate| candidate.readiness.as_ref().is_some_and(|own| own.ready == Ready::No))
}

pub(in crate::ctl) async fn wait(common: &Common, timeout: Duration) -> Result<u8, Failure> {
    let began = clock::now();
    let mut first_denial = None;
    let mut told = BTreeSet::new();
    let mut confirmation = None;
    let key_examined_at = examine_key(common);
    loop {
        // The directory of a witness appears only when it starts.
        let socket = if is_witness(common) { common.witness_socket() } else { common.socket() };
        let (awaited, failure) = match Client::new(socket).status().await {
            Ok(status) => {
                let confirmation = match &mut confirmation {
                    Some(running) => running,
                    none => none.insert(Confirmation::new(&status, rest_of_reloads(&status).await)),
                };

                match confirmation.follow(&status, clock::now() >= began + timeout) {
                    Ok(Some(_)) if awaits_key(&status, key_examined_at) => {
                        let awaited = "vipd has not examined the changed cluster key yet";
                        (awaited.to_owned(), Failure::Other(awaited.to_owned()))
                    }
                    // All is ready so far, so no message is due.
                    Ok(None) => {
                        tokio::time::sleep(PAUSE).await;
                        continue;
                    }
                    Ok(Some(summary)) => {
                        let text = if common.json { json(&summary) } else { success(&summary) };
                        return print(text.as_bytes()).map(|()| exit::OK);
                    }
                    Err(missing) => {
                        let failure = Failure::Other(format!(
                            "after {} s, {missing}\nDo not stop another host yet. `vipctl status` says more",
                            timeout.as_secs()
                        ));
                        (missing.lines().next().unwrap_or_default().to_owned(), failure)
                    }
                }
            }
            Err(error) => {
                if matches!(error, ClientError::Permission { .. })
                    && clock::now() > *first_denial.get_or_insert(clock::now()) + PERMISSION_LIMIT
                {
                    return Err(error.into());
                }

                let is_absent = matches!(error, ClientError::NoSocket(_));
                if is_absent && cannot_start(common) {
                    return Err(error.into());
                }
                ("vipd does not answer".to_owned(), error.into())
            }
        };

        if clock::now() >= began + timeout {
            return Err(failure);
        }
        if clock::now() >= began + QUIET_TIME
            && !common.json
            && told.insert(without_numbers(&awaited))
        {
            // A closed stderr must not end the wait.
            let _ = writeln!(io::stderr(), "waiting: {awaited}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A countdown is no news.
fn without_numbers(text: &str) -> String {
    text.split(' ').filter(|word| word.parse::<f64>().is_err()).collect()
}

/// As root, lets vipd read a cluster key that was changed. Returns when vipd will have examined that.
fn examine_key(common: &Common) -> Option<Instant> {
    if !common.has_default_socket() {
        return None;
    }
    let (config, ..) = load::read(CONFIG_FILE.as_ref()).ok()?;
    let key = config.secret?;

    // If this fails, the status goes on saying that vipd cannot read the key.
    let _ = key_copies::refresh();

    // A copy is at least as young as its original.
    let read_by_vipd = std::fs::metadata(key_copies::copy_of(&key).unwrap_or(key)).ok()?;
    let age = read_by_vipd.modified().ok()?.elapsed().ok()?;
    Some(clock::now() + file_on_disk::NOTICED_WITHIN.checked_sub(age)?)
}

/// A start or a reload after the change has already examined the key.
fn awaits_key(status: &Status, examined_at: Option<Instant>) -> bool {
    /// The times of files lag behind the clock by up to a tick of the kernel.
    const TICK: Duration = Duration::from_millis(20);

    examined_at.is_some_and(|at| {
        let changed_at = at.before(file_on_disk::NOTICED_WITHIN) + TICK;
        status.now < at && status.changed_at() < changed_at
    })
}

/// Whether it is useless to wait for the vipd of the package.
fn cannot_start(common: &Common) -> bool {
    // Nothing is known about the file of another daemon. In a container, vipd waits for its file.
    if !common.has_default_socket() || image::is_inside() {
        return false;
    }

    let is_file_missing = matches!(Path::new(CONFIG_FILE).try_exists(), Ok(false));
    if !is_file_missing {
        return removed::is_this_host();
    }

    // A unit may have been given another file, or may be waiting for this one.
    let is_starting = common.runtime_dir.exists() || Path::new(WITNESS_RUNTIME_DIR).exists();
    let will_start =
        || ["vipd.service", "vipd-witness.service"].into_iter().any(autostart::is_enabled);
    !is_starting && !will_start()
}

fn success(summary: &Summary) -> String {
    let is_known = summary.groups.iter().all(|group| group.may_fail.is_some())
        && summary.hosts.iter().all(|host| host.state != HostState::Unknown);
    if let Some(untested) = summary.groups.iter().find_map(Group::untested_words) {
        format!("{} is ready. {untested}\n", summary.node)
    } else if is_known {
        format!("{} is ready. It is now safe to stop or reboot one host\n", summary.node)
    } else {
        format!("{} is ready. vipd does not know whether the others can take over\n", summary.node)
    }
}

/// The summary if the wait is over in all clusters of this host, or else what is missing.
fn readiness(status: &Status, since: Instant) -> Result<Summary, String> {
    for other in &status.further {
        readiness(other, since).map_err(|why| format!("in cluster {}, {why}", other.cluster))?;
    }
    let summary = Summary::new(status, Timestamp::now(), None).ok_or("vipd has no cluster")?;
    for group in &summary.groups {
        if let Some((words, obstacle)) = group.obstacle_words(&summary).zip(group.obstacle.as_ref())
        {
            return Err(format!("{words}\n{}: {}", obstacle.name, obstacle.text));
        }
    }

    let missing = missing_vote(status, since)
        .or_else(|| summary.groups.iter().find_map(missing_evidence))
        .or_else(|| missing_here(&summary))
        .or_else(|| summary.groups.iter().find_map(|group| missing_in_group(&summary, group)));
    match (missing, summary.problems.first()) {
        (None, _) => Ok(summary),
        (Some(missing), None) => Err(missing),
        (Some(missing), Some(problem)) => {
            Err(format!("{missing}\n{}: {}", problem.name, problem.text))
        }
    }
}

/// Only reports `since` the start of the command count, as a host may have died just before.
fn missing_vote(status: &Status, since: Instant) -> Option<String> {
    let Some(voting) = &status.voting else {
        let mut running =
            status.peers.iter().filter(|peer| peer.daemon == Some(DaemonState::Running));
        let silent = running.find(|peer| status.last_heard(&peer.name) < Some(since))?;
        return Some(format!("no new report has come from {}", silent.name));
    };
    let me = voting.voters.iter().find(|voter| voter.me)?;
    if !votes_now(status, me) || voting.without_vote.contains(&me.name) {
        return Some(format!("{} does not vote yet", me.name));
    }
    let mut counted = voting.voters.iter().filter(|voter| !voter.me && votes_now(status, voter));
    let silent = counted.find(|voter| voter.heard < Some(since))?;
    Some(format!("no new report has come from {}", silent.name))
}

fn missing_evidence(group: &Group) -> Option<String> {
    Some(group.backup_that_is(Ready::NotYetKnown)?.readiness.why.clone())
}

fn missing_here(summary: &Summary) -> Option<String> {
    let me = summary.hosts.iter().find(|host| host.name == summary.node)?;
    if me.state == HostState::Standby {
        return Some(format!("{} cannot take over until you run `vipctl resume`", me.name));
    }
    if !is_ready(me.state) {
        let is_own = |problem: &&Problem| problem.host.as_ref().is_none_or(|host| *host == me.name);
        let why = summary
            .problems
            .iter()
            .find(is_own)
            .map(|problem| format!(": {}", problem.first_sentence()));
        return Some(format!("{} cannot take over{}", me.name, why.unwrap_or_default()));
    }
    // A proxy that runs only on the holder is stopped here.
    let state = me.proxy.as_ref().filter(|state| !is_as_intended(state))?;
    Some(format!("the state of the proxy on {} is \"{state}\"", me.name))
}

fn missing_in_group(summary: &Summary, group: &Group) -> Option<String> {
    if group.state == State::NotServed {
        return Some(format!("{} is not served", group.name));
    }

    let standing = group.standing.as_ref().and_then(Reported::known);
    let is_explained = standing.is_some_and(Standing::explains_silence);
    if !group.unanswered.is_empty() && !is_explained {
        return Some(format!("{} does not answer {}", group.name, group.unanswered.join(" and ")));
    }
    if let Some(drain) = group.drain.as_ref().filter(|drain| !drain.is_over()) {
        return Some(format!("{} is still draining", drain.node));
    }
    if group.is_whole_pair(summary) && group.next.is_some() {
        return None;
    }
    if group.may_fail != Some(0) {
        return group.changing.then(|| "the cluster is still changing".to_owned());
    }

    let is_unready = |host: &&Host| {
        let mut own = group.backups.iter().filter(|backup| backup.host == host.name);
        !is_ready(host.state) || own.any(|backup| backup.readiness.ready == Ready::No)
    };
    let unready: Vec<_> =
        summary.hosts.iter().filter(is_unready).map(|host| host.name.as_str()).collect();
    let text = format!("{} is not safe if another host fails", group.name);
    if unready.is_empty() {
        return Some(text);
    }

    let backup = group.backup_that_is(Ready::No);
    let why = backup.map(|backup| format!(" ({})", headline(&backup.readiness.why)));
    Some(format!("{text}. Not ready: {}{}", unready.join(", "), why.unwrap_or_default()))
}

fn is_ready(state: HostState) -> bool {
    matches!(state, HostState::Serves | HostState::Ready | HostState::Recovering | HostState::Votes)
}
