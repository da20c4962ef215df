//! `[group.attach]`: the agent that makes a cloud send a group's addresses to its holder.

use super::fence::{AgentInput, Secret, stem};
use super::prelude::*;
use crate::config::form::CLOUD_AGENT;

/// Where the package puts its agents.
const AGENTS: &str = "/usr/lib/vipd/attach";

table! {
    /// The agent that makes a cloud send the addresses to their holder. All other keys are parameters
    /// of the agent, with `_` or `-`. For a secret parameter `X`, write `X-file` with the path of a file.
    static ATTACH = "[group.attach]";
    struct AttachKeys {
        /// "aws", "hetzner", or the path of a program with the actions `start` and `monitor` of OCF.
        agent: Field<String> = key("agent", Text(&CLOUD_AGENT)).required().example("aws");
        /// How long one run of the agent may take before it is killed.
        timeout: Field<Duration> =
            key("timeout", time(1000, 10 * MINUTE)).default("20s").example("60s");
        /// Whether the cloud translates the addresses to the host's own one. Then the gate cannot
        /// silence an old holder, and the status says so.
        nat: Field<bool> = key("nat", Bool)
            .otherwise(r#"true with `mode = "elastic-ip"` and for awseip"#).example("true");
        ..for_agent: AttachInput;
    }
}

/// The keys that the agent receives.
#[derive(Debug)]
pub(crate) struct AttachInput(AgentInput);

impl AttachInput {
    fn new(map: &DeTable<'_>) -> Self {
        Self(AgentInput::beside(&ATTACH, map))
    }

    fn setting(&self) -> Setting {
        self.0.setting()
    }
}

impl AttachKeys {
    pub(in crate::config) fn build(&mut self) -> Attach {
        let (agent, AttachInput(input)) = (self.agent.value(), &self.for_agent);
        let given = input.parameters.iter();
        let parameters: Vec<_> = given.map(|(n, v)| (n.value.clone(), v.value.clone())).collect();
        let is_elastic = parameters.iter().any(|(n, v)| n == "mode" && v == "elastic-ip");
        Attach {
            nat: self.nat.or(is_elastic || stem(&agent) == "awseip"),
            secrets: input.secrets.iter().map(|secret| secret.value.clone()).collect(),
            timeout: self.timeout.value(),
            agent,
            parameters,
        }
    }
}

/// The agent of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attach {
    /// Its name or path.
    pub agent: String,
    /// The time limit of a run.
    pub timeout: Duration,
    /// Whether clients' packets arrive for the host's own address, which has no gate.
    pub nat: bool,
    /// Its parameters, with `_` in their names.
    pub parameters: Vec<(String, String)>,
    /// Those whose values are in files.
    pub secrets: Vec<Secret>,
}

impl Attach {
    /// The longest pause after a failed run.
    pub const LONGEST_RETRY: Duration = Duration::from_secs(15);

    /// The value of a parameter, whose name is written with `_`.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Whether the agent for AWS moves an Elastic IP.
    pub fn is_elastic_ip(&self) -> bool {
        stem(&self.agent) == "aws" && self.parameter("mode") == Some("elastic-ip")
    }

    /// The path of the agent.
    pub fn path(&self) -> PathBuf {
        // `join` replaces the directory if the agent is an absolute path.
        PathBuf::from(AGENTS).join(&self.agent)
    }
}
