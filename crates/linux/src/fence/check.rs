//! Compares the fence devices of a configuration with what their agents support.

use vipd_formats::config::{Config, Device, Severity};

use crate::state::{key_copies, passwords};
use crate::system::image;

use super::Agents;
use super::metadata::{Kind, Metadata, Parameter};

/// A remark about a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// `None` for a note.
    pub severity: Option<Severity>,
    /// The node that the device fences.
    pub node: String,
    /// The agent's name.
    pub agent: String,
    /// What is wrong, and what to do.
    pub text: String,
}

/// Checks every fence device of the configuration: its agent, its parameters and its secrets.
///
/// Runs only agents that are installed on this host, and only for their metadata.
pub async fn devices(agents: &Agents, config: &Config) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut absent: Vec<&str> = Vec::new();
    for node in &config.nodes {
        for device in &node.fence {
            let mut add = |severity, text: String| {
                let (node, agent) = (node.name.clone(), device.agent.clone());
                found.push(Finding { severity, node, agent, text });
            };
            for (severity, text) in check_secrets(device) {
                add(severity, text);
            }
            // vipd runs this test itself, without the agent.
            if !device.path().exists() && device.is_test() {
                continue;
            }
            if !device.path().exists() {
                absent.push(&device.agent);
                continue;
            }
            match agents.metadata(device).await {
                Ok(metadata) => {
                    for (severity, text) in check_device(device, &metadata) {
                        add(severity, text);
                    }
                }
                Err(why) => add(Some(Severity::Error), why),
            }
        }
    }
    absent.sort_unstable();
    absent.dedup();
    for agent in absent {
        let text = "is not on this host: its parameters were not checked".to_owned();
        let (node, agent) = (String::new(), agent.to_owned());
        found.push(Finding { severity: None, node, agent, text });
    }
    found
}

type Problems = Vec<(Option<Severity>, String)>;

const ERROR: Option<Severity> = Some(Severity::Error);
const WARNING: Option<Severity> = Some(Severity::Warning);

fn check_secrets(device: &Device) -> Problems {
    let mut problems = Problems::new();
    for secret in &device.secrets {
        // Only the daemon has the credentials, not vipctl.
        let Ok(path) = passwords::file_of(secret) else { continue };
        match passwords::is_public(secret) {
            Ok(true) => {
                let path = path.display();
                problems
                    .push((WARNING, format!("{path}: every user can read it: `chmod o= {path}`")));
            }
            Ok(false) => {
                let Err(why) = passwords::read(secret) else { continue };
                let shown = path.display();
                let remedy = key_copies::is_denied(&path)
                    .then(|| format!("; vipd must read it: {}", image::share_command(shown)));
                problems.push((ERROR, why + &remedy.unwrap_or_default()));
            }
            Err(why) => problems.push((WARNING, why)),
        }
    }
    if !device.secrets.is_empty() && exposes_password(device) {
        let text = "hands its password to ipmitool's command line, where every user of that host \
                    can see it for a moment";
        problems.push((WARNING, text.to_owned()));
    }
    problems
}

/// Whether the agent exposes its password: it runs ipmitool, which has it on its command line.
pub(crate) fn exposes_password(device: &Device) -> bool {
    const AGENTS: [&str; 8] = [
        "fence_ipmilan",
        "fence_ipmilanplus",
        "fence_idrac",
        "fence_ilo3",
        "fence_ilo4",
        "fence_ilo5",
        "fence_imm",
        "fence_openbmc",
    ];
    let name = device.agent.rsplit('/').next().unwrap_or_default();
    AGENTS.contains(&name)
}

/// Compares `device` with the metadata of its agent.
pub fn check_device(device: &Device, agent: &Metadata) -> Vec<(Option<Severity>, String)> {
    let mut problems = Problems::new();
    if !agent.has("off") {
        problems.push((ERROR, "cannot turn anything off".to_owned()));
    }
    if !agent.has("status") && agent.has("off") {
        let text = "cannot tell whether the power is off: vipd must trust its exit status";
        problems.push((WARNING, text.to_owned()));
    }
    if agent.unfences() {
        let text = "cuts a host off from storage or the network but leaves it running: afterwards \
                    you must restore its access by hand";
        problems.push((WARNING, text.to_owned()));
    }
    let texts = device.parameters.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
    let hidden = device.secrets.iter().map(|s| (s.parameter.as_str(), None));
    let given: Vec<(&str, Option<&str>)> = texts.chain(hidden).collect();
    for (name, value) in &given {
        match agent.parameter(name) {
            None => problems.push((ERROR, unknown_parameter(agent, name))),
            Some(parameter) => {
                problems.extend(
                    value.and_then(|v| wrong_value(parameter, v)).map(|text| (ERROR, text)),
                );
                problems.extend(newer_name(agent, parameter).map(|text| (None, text)));
            }
        }
    }
    // vipd passes these itself; the last two are the node's name.
    let own = ["action", "nodename"].into_iter().chain(agent.host_argument());
    let passed: Vec<_> = given.iter().map(|(name, _)| *name).chain(own).map(normalize).collect();
    for parameter in agent.parameters.iter().filter(|p| p.required && !p.deprecated) {
        let names: Vec<_> = names(agent, parameter);
        let is_given = passed.iter().any(|name| names.contains(&name.as_str()));
        if parameter.default.is_none() && !is_given {
            problems.push((ERROR, format!("needs `{}`", parameter.name)));
        }
    }
    problems
}

fn normalize(name: &str) -> String {
    name.replace('-', "_")
}

/// A parameter's name, its older name and its newer names.
fn names<'m>(agent: &'m Metadata, parameter: &'m Parameter) -> Vec<&'m str> {
    let older = parameter.obsoletes.as_deref();
    let newer = agent.parameters.iter().filter(|p| p.obsoletes.as_ref() == Some(&parameter.name));
    let newer = newer.map(|p| p.name.as_str());
    std::iter::once(parameter.name.as_str()).chain(older).chain(newer).collect()
}

fn newer_name(agent: &Metadata, parameter: &Parameter) -> Option<String> {
    let newer = agent.parameters.iter().find(|p| p.obsoletes.as_ref() == Some(&parameter.name))?;
    // `port` and `plug` are both in common use.
    let both = parameter.name == "port" || normalize(&newer.name) == normalize(&parameter.name);
    (parameter.deprecated && !both)
        .then(|| format!("`{}` is an old name: write `{}`", parameter.name, newer.name))
}

fn unknown_parameter(agent: &Metadata, name: &str) -> String {
    let known = agent.parameters.iter().filter(|p| !p.deprecated).map(|p| p.name.as_str());
    let near = known
        .map(|k| (strsim::damerau_levenshtein(name, k), k))
        .filter(|(distance, k)| *distance <= (k.len().max(name.len()) / 3).max(1))
        .min_by_key(|(distance, _)| *distance);
    match near {
        Some((_, near)) => format!("has no parameter `{name}`: write `{near}`"),
        None => {
            format!("has no parameter `{name}`; `{} -o metadata` lists them", agent.name)
        }
    }
}

/// Says what is wrong with a value, if anything.
fn wrong_value(parameter: &Parameter, value: &str) -> Option<String> {
    const WORDS: [&str; 8] = ["1", "0", "yes", "no", "on", "off", "true", "false"];
    let name = &parameter.name;
    match &parameter.kind {
        Kind::Text => None,
        Kind::Bool => (!WORDS.contains(&value.to_lowercase().as_str()))
            .then(|| format!("`{name}` must be true or false, not {value:?}")),
        Kind::Int | Kind::Seconds => value
            .parse::<i64>()
            .is_err()
            .then(|| format!("`{name}` must be a whole number, not {value:?}")),
        Kind::OneOf(words) => (!words.iter().any(|w| w == value))
            .then(|| format!("`{name}` must be one of {}, not {value:?}", words.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fence::metadata::parse;
    use vipd_formats::config::{Secret, SecretSource};

    const AGENT: &str = r#"<resource-agent name="fence_x"><parameters>
<parameter name="action" required="1"><content type="string" default="reboot"/></parameter>
<parameter name="ip" required="1" obsoletes="ipaddr"><content type="string"/></parameter>
<parameter name="ipaddr" required="1" deprecated="1"><content type="string"/></parameter>
<parameter name="username" required="1" obsoletes="login"><content type="string"/></parameter>
<parameter name="login" required="1" deprecated="1"><content type="string"/></parameter>
<parameter name="password" obsoletes="passwd"><content type="string"/></parameter>
<parameter name="lanplus"><content type="boolean"/></parameter>
<parameter name="power_wait"><content type="second" default="0"/></parameter>
<parameter name="privlvl"><content type="select"><option value="user"/><option value="admin"/></content></parameter>
</parameters><actions><action name="off"/>STATUS</actions></resource-agent>"#;

    fn check(parameters: &[(&str, &str)], agent: &str) -> Vec<String> {
        let pair = |(a, b): &(&str, &str)| ((*a).to_owned(), (*b).to_owned());
        let source = SecretSource::Credential("x".to_owned());
        let device = Device {
            agent: "fence_x".to_owned(),
            level: 1,
            timeout: Duration::from_secs(1),
            attempts: 1,
            delay: Duration::ZERO,
            parameters: parameters.iter().map(pair).collect(),
            secrets: vec![Secret { parameter: "password".to_owned(), source }],
        };
        let level = |s: Option<Severity>| match s {
            Some(Severity::Error) => "error",
            Some(Severity::Warning) => "warning",
            None => "note",
        };
        let found = check_device(&device, &parse(agent).unwrap());
        found.into_iter().map(|(s, text)| format!("{}: {text}", level(s))).collect()
    }

    #[test]
    fn unknown_wrong_and_missing_parameters_are_reported() {
        let agent = AGENT.replace("STATUS", "<action name=\"status\"/>");
        let good = [("ip", "1"), ("username", "x"), ("lanplus", "1"), ("power_wait", "2")];
        assert_eq!(check(&good, &agent), [""; 0]);
        let old = check(&[("ipaddr", "1"), ("login", "x")], &agent);
        let expected = [
            "note: `ipaddr` is an old name: write `ip`",
            "note: `login` is an old name: write `username`",
        ];
        assert_eq!(old, expected);
        let bad = [
            ("lanpuls", "1"),
            ("ip", "1"),
            ("lanplus", "ja"),
            ("power_wait", "2s"),
            ("privlvl", "root"),
            ("zzz", "1"),
        ];
        let expected = [
            "error: has no parameter `lanpuls`: write `lanplus`",
            "error: `lanplus` must be true or false, not \"ja\"",
            "error: `power_wait` must be a whole number, not \"2s\"",
            "error: `privlvl` must be one of user, admin, not \"root\"",
            "error: has no parameter `zzz`; `fence_x -o metadata` lists them",
            "error: needs `username`",
        ];
        assert_eq!(check(&bad, &agent), expected);
    }

    #[test]
    fn missing_actions_of_an_agent_are_reported() {
        let good = [("ip", "1"), ("username", "x")];
        let blind = check(&good, &AGENT.replace("STATUS", ""));
        assert!(blind[0].starts_with("warning: cannot tell"), "{blind:?}");
        let fabric = AGENT
            .replace("STATUS", "<action name=\"on\" automatic=\"1\"/><action name=\"status\"/>");
        assert!(check(&good, &fabric)[0].contains("restore its access by hand"));
        let harmless = AGENT.replace("<action name=\"off\"/>STATUS", "<action name=\"status\"/>");
        assert_eq!(check(&good, &harmless), ["error: cannot turn anything off"]);
    }
}
