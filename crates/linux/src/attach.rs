//! Runs the agent of a cloud, with the interface of OCF: the action is its argument, the parameters are
//! variables, and it answers by its exit status. It has the rights and the limits of a fence agent.

use std::path::Path;

use nix::unistd::{AccessFlags, eaccess};
use vipd_data::event::reach::{AgentAnswer, AgentVerb};
use vipd_formats::config::{Attach, Group};
use zeroize::Zeroizing;

use crate::fence::agent::{self, Ended};
use crate::fence::trust;
use crate::process::root::scripts::PATH;
use crate::state::passwords::{self, SecretValue};

/// What the agents of the package run.
const TOOLS: [&str; 2] = ["curl", "jq"];
/// `OCF_NOT_RUNNING`.
const NOT_HERE: i32 = 7;
/// Begins the line with which an agent of OCF names its error.
const REASON: &str = "ocf-exit-reason:";
/// Begins each line in which an agent names the harm that it does, or would do.
const WARNING: &str = "vipd-warning:";

/// Checks that this user can run the agent, and that no other user can change it.
///
/// # Errors
/// In words.
pub fn check_agent(attach: &Attach) -> Result<(), String> {
    let path = attach.path();
    trust::check_program(&path)?;
    eaccess(&path, AccessFlags::X_OK)
        .map_err(|_| format!("vipd may not run its agent: run `chmod 755 {}`", path.display()))?;
    let is_missing = |tool: &&str| !PATH.split(':').any(|dir| Path::new(dir).join(tool).exists());
    match TOOLS.into_iter().filter(|_| is_supplied(attach)).find(is_missing) {
        Some(tool) => {
            Err(format!("the agent {} needs {tool}, which is not installed", attach.agent))
        }
        None => Ok(()),
    }
}

fn is_supplied(attach: &Attach) -> bool {
    !attach.agent.starts_with('/')
}

/// Why a supplied agent refuses the parameters of `group`. It sends no request for that. An agent that
/// cannot be run has not refused.
pub async fn refusal(group: &Group, tag: &str) -> Option<String> {
    group.attach.as_ref().filter(|attach| is_supplied(attach))?;
    let exit = execute(group, &[], &[], "validate-all", tag).await.ok()?;
    exit.reason().is_some().then(|| exit.error())
}

/// Runs the agent of `group` once. `tag` marks its processes, all of which are killed at its time
/// limit, or when the future is dropped.
pub async fn run(group: &Group, verb: AgentVerb, tag: &str) -> AgentAnswer {
    run_among(group, std::slice::from_ref(group), verb, tag).await
}

/// The same, and tells the agent the addresses of `all` groups, which a `start` must leave alone.
pub async fn run_among(group: &Group, all: &[Group], verb: AgentVerb, tag: &str) -> AgentAnswer {
    let exit = match execute(group, all, &[], verb.name(), tag).await {
        Ok(exit) => exit,
        Err(why) => return AgentAnswer::Failed(why.into()),
    };
    if (exit.status, verb) == (NOT_HERE, AgentVerb::Monitor) && exit.warnings().next().is_some() {
        return AgentAnswer::ElsewhereWithWarning;
    }

    for warning in exit.warnings() {
        tracing::warn!("{}: {warning}", group.name);
    }
    match (exit.status, verb) {
        (0, AgentVerb::Start) => AgentAnswer::Accepted,
        (0, AgentVerb::Monitor) => AgentAnswer::Here,
        (NOT_HERE, AgentVerb::Monitor) => AgentAnswer::Elsewhere,
        _ => AgentAnswer::Failed(exit.error().into()),
    }
}

/// Asks the agent of `group` what harm it would do if this host took all of `arriving`. The action
/// is `monitor`, so an agent that knows no previews changes nothing either.
///
/// # Errors
/// Why the agent could not tell.
pub async fn preview(
    group: &Group,
    all: &[Group],
    arriving: &[&Group],
    tag: &str,
) -> Result<Vec<String>, String> {
    let exit = execute(group, all, arriving, AgentVerb::Monitor.name(), tag).await?;
    if !matches!(exit.status, 0 | NOT_HERE) {
        return Err(exit.error());
    }
    Ok(exit.warnings().map(str::to_owned).collect())
}

/// The result of an agent that ended by itself.
struct Exit {
    status: i32,
    /// Its output, without secrets.
    text: String,
}

impl Exit {
    fn warnings(&self) -> impl Iterator<Item = &str> {
        self.text.lines().filter_map(|line| line.strip_prefix(WARNING))
    }

    fn reason(&self) -> Option<&str> {
        self.text.lines().find_map(|line| line.strip_prefix(REASON))
    }

    fn error(&self) -> String {
        let text = self.reason().unwrap_or(&self.text);
        agent::error_line(text, &format!("exit status {}", self.status))
    }
}

async fn execute(
    group: &Group,
    all: &[Group],
    previewed: &[&Group],
    action: &str,
    tag: &str,
) -> Result<Exit, String> {
    let attach = group.attach.as_ref().ok_or("the group has no agent any more")?;
    let (path, copy) = (attach.path().to_string_lossy().into_owned(), attach.clone());
    let read = tokio::task::spawn_blocking(move || {
        check_agent(&copy)?;
        copy.secrets.iter().map(passwords::read).collect::<Result<Vec<_>, _>>()
    });
    let read = tokio::time::timeout(attach.timeout, read).await.ok().and_then(Result::ok);
    let secrets = read.ok_or("the disk with the agent and its secrets does not answer")??;
    let argv = vec![path.clone(), action.to_owned()];
    let mut env = variables(group, attach, &secrets);
    let in_cloud = all.iter().filter(|group| group.attach.is_some());
    env.push(("VIPD_ALL_ADDRESSES".to_owned(), addresses(in_cloud)));
    env.push(("VIPD_PREVIEW".to_owned(), addresses(previewed.iter().copied())));
    let run =
        agent::execute_with(argv, env, tag, Zeroizing::default(), attach.timeout, agent::TAIL);
    let output = run.await.map_err(|error| format!("{path}: {error}"))?;
    match output.ended {
        Ended::Exited(status) => {
            let hidden: Vec<_> = secrets.iter().map(|secret| &secret.value).collect();
            Ok(Exit { status, text: agent::printable(&output, &hidden) })
        }
        Ended::Killed(how) => Err(how),
        Ended::TimedOut => Err(format!("killed: not done after {:?}", attach.timeout)),
    }
}

/// The addresses of `groups`, separated by spaces.
fn addresses<'a>(groups: impl IntoIterator<Item = &'a Group>) -> String {
    let all = groups.into_iter().flat_map(|group| &group.addresses);
    all.map(|address| address.ip.to_string()).collect::<Vec<_>>().join(" ")
}

fn variables(group: &Group, attach: &Attach, secrets: &[SecretValue]) -> Vec<(String, String)> {
    let (addresses, timeout) = (addresses([group]), attach.timeout.as_millis().to_string());
    let fixed = [
        ("VIPD_ADDRESSES", addresses.as_str()),
        ("PATH", PATH),
        ("OCF_ROOT", "/usr/lib/ocf"),
        ("OCF_RESOURCE_INSTANCE", &group.name),
        ("OCF_RESKEY_CRM_meta_timeout", &timeout),
        ("HA_RSCTMP", "/tmp"),
        // The tools of clouds look for their settings there.
        ("HOME", "/etc/vipd"),
    ];
    let secrets = secrets.iter().map(|secret| (secret.parameter.clone(), secret.value.to_string()));
    let parameters = attach.parameters.iter().cloned().chain(secrets);
    let parameters = parameters.map(|(name, value)| (format!("OCF_RESKEY_{name}"), value));
    parameters.chain(fixed.map(|(name, value)| (name.to_owned(), value.to_owned()))).collect()
}
