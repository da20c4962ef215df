//! Runs the agent of a cloud, with the interface of OCF: the action is its argument, the parameters are
//! variables, and it answers by its exit status. It has the rights and the limits of a fence agent.

use std::path::Path;

use nix::unistd::{AccessFlags, eaccess};
use zeroize::Zeroizing;

use crate::config::{Attach, Group};
use crate::core::model::reach::{AgentAnswer, AgentVerb};
use crate::io::fence::agent::{self, Ended};
use crate::io::fence::trust;
use crate::io::state::passwords::{self, SecretValue};

/// What the agents of the package run.
const TOOLS: [&str; 2] = ["curl", "jq"];
const TOOL_DIRS: [&str; 3] = ["/usr/local/bin", "/usr/bin", "/bin"];
/// `OCF_NOT_RUNNING`.
const NOT_HERE: i32 = 7;
/// Begins the line with which an agent of OCF names its error.
const REASON: &str = "ocf-exit-reason:";

/// Checks that this user can run the agent, and that no other user can change it.
///
/// # Errors
/// In words.
pub fn check_agent(attach: &Attach) -> Result<(), String> {
    let path = attach.path();
    trust::check_program(&path)?;
    eaccess(&path, AccessFlags::X_OK)
        .map_err(|_| format!("vipd may not run its agent: run `chmod 755 {}`", path.display()))?;
    let is_missing = |tool: &&str| !TOOL_DIRS.iter().any(|dir| Path::new(dir).join(tool).exists());
    match TOOLS.into_iter().filter(|_| !attach.agent.starts_with('/')).find(is_missing) {
        Some(tool) => {
            Err(format!("the agent {} needs {tool}, which is not installed", attach.agent))
        }
        None => Ok(()),
    }
}

/// Runs the agent of `group` once. `tag` marks its processes, all of which are killed at its time
/// limit, or when the future is dropped.
pub async fn run(group: &Group, verb: AgentVerb, tag: &str) -> AgentAnswer {
    let answer = match &group.attach {
        Some(attach) => try_run(group, attach, verb, tag).await,
        None => Err("the group has no agent any more".to_owned()),
    };
    answer.unwrap_or_else(|why| AgentAnswer::Failed(why.into()))
}

async fn try_run(
    group: &Group,
    attach: &Attach,
    verb: AgentVerb,
    tag: &str,
) -> Result<AgentAnswer, String> {
    let (path, copy) = (attach.path().to_string_lossy().into_owned(), attach.clone());
    let read = tokio::task::spawn_blocking(move || {
        check_agent(&copy)?;
        copy.secrets.iter().map(passwords::read).collect::<Result<Vec<_>, _>>()
    });
    let read = tokio::time::timeout(attach.timeout, read).await.ok().and_then(Result::ok);
    let secrets = read.ok_or("the disk with the agent and its secrets does not answer")??;
    let (argv, env) =
        (vec![path.clone(), verb.name().to_owned()], variables(group, attach, &secrets));
    let run =
        agent::execute_with(argv, env, tag, Zeroizing::default(), attach.timeout, agent::TAIL);
    let output = run.await.map_err(|error| format!("{path}: {error}"))?;
    match (&output.ended, verb) {
        (Ended::Exited(0), AgentVerb::Start) => Ok(AgentAnswer::Accepted),
        (Ended::Exited(0), AgentVerb::Monitor) => Ok(AgentAnswer::Here),
        (Ended::Exited(NOT_HERE), AgentVerb::Monitor) => Ok(AgentAnswer::Elsewhere),
        (Ended::Exited(status), _) => {
            let hidden: Vec<_> = secrets.iter().map(|secret| &secret.value).collect();
            let text = agent::printable(&output, &hidden);
            let reason = text.lines().find_map(|line| line.strip_prefix(REASON));
            Err(agent::error_line(reason.unwrap_or(&text), &format!("exit status {status}")))
        }
        (Ended::Killed(how), _) => Err(how.clone()),
        (Ended::TimedOut, _) => Err(format!("killed: not done after {:?}", attach.timeout)),
    }
}

fn variables(group: &Group, attach: &Attach, secrets: &[SecretValue]) -> Vec<(String, String)> {
    let addresses: Vec<_> = group.addresses.iter().map(|address| address.ip.to_string()).collect();
    let (addresses, timeout) = (addresses.join(" "), attach.timeout.as_millis().to_string());
    let fixed = [
        ("VIPD_ADDRESSES", addresses.as_str()),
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
