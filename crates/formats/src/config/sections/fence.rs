//! `[fencing]` and `[node.fence]`: the devices that cut a node's power, and when they are used.

use crate::config::value::integer;
use crate::config::{Config, is_secret};

use super::prelude::*;

table! {
    /// When a node's power is cut, and how.
    static FENCING = "[fencing]";
    struct FencingKeys {
        /// When the cluster fences a node automatically. "lost-holder": the holder of a group with
        /// "lease+fence" is silent. "stuck": a host reports that it cannot release an address or
        /// stop a proxy. "rival": a host serves addresses that another host holds.
        when: List<When> = key("when", list(&When::WORDS, 0, 3))
            .default(r#"["lost-holder", "stuck", "rival"]"#).example(r#"["lost-holder"]"#);
        /// "reboot": switch the power off, verify that, and switch it on again; the others do not
        /// wait for the node. "off": leave the power off until a person switches it on.
        action: Field<FenceAction> =
            key("action", FenceAction::WORDS).default("reboot").example("off");
        /// How long a node must be silent to all voters before it is fenced, so that a short
        /// network failure does not cost its power. There is no wait if its device reports that the
        /// power is off already.
        wait: Field<Duration> = key("wait", time(0, 10 * MINUTE)).default("4s").example("10s");
        /// With only two voters, one waits at least this much longer than the other before it
        /// fences, so that they never switch each other off. vipd extends the time for slow
        /// devices.
        head_start: Field<Duration> =
            key("head-start", time(0, 10 * MINUTE)).default("5s").example("10s");
        /// The maximum of a random time that is added to `wait`. Two voters need none: they take
        /// turns.
        random_delay: Field<Duration> =
            key("random-delay", time(0, 10 * MINUTE)).default("0s").example("1s");
        /// How long after its start a node does not fence nodes that it has never heard.
        startup_wait: Field<Duration> =
            key("startup-wait", time(0, HOUR)).default("30s").example("1m");
        /// How often per hour a node is fenced automatically. After that, an operator has to
        /// decide.
        limit: Field<u32> = key("limit", int(1, 60)).default("3");
        /// How often vipd asks every device for its status, or "never".
        check: Field<Option<Duration>> =
            key("check", Kind::Time { min: 1000, max: 24 * HOUR, never: true })
            .default("1m").example("never");
    }
}

table! {
    /// A device that cuts the node's power, or several as `[[node.fence]]`. All other keys are
    /// parameters of the agent, with `_` or `-`. For a secret parameter `X`, write `X-file` with
    /// the path of a file.
    static DEVICE = "[node.fence]";
    struct DeviceKeys {
        /// The fence agent: a name in /usr/sbin, or the path of any program with the same
        /// interface.
        agent: Field<String> = key("agent", Text(&AGENT)).required().example("fence_ipmilan");
        /// All devices of a level must succeed; if one fails the next level is tried.
        level: Field<u8> = key("level", int(1, 9)).default("1").example("2");
        /// How long one run of the agent may take before it is killed.
        timeout: Field<Duration> = key("timeout", time(1000, HOUR)).default("60s").example("30s");
        /// How often the agent is tried before the device counts as failed.
        attempts: Field<u32> = key("attempts", int(1, 10)).default("2").example("1");
        /// How long to wait before this device cuts the power.
        delay: Field<Duration> = key("delay", time(0, 10 * MINUTE)).default("0s").example("5s");
        /// File with the password of the device, which only vipd may read.
        password_file: Field<PathBuf> =
            key("password-file", Text(&SECRET)).otherwise("no password").example("/etc/vipd/bmc1");
        /// The name of a systemd credential with the password (`LoadCredential=`).
        password_credential: Field<String> =
            key("password-credential", Text(&CREDENTIAL)).otherwise("no password").example("bmc1");
        ..for_agent: AgentInput;
    }
}

words!(When { "lost-holder" => LostHolder, "stuck" => Stuck, "rival" => Rival });
words!(FenceAction { "reboot" => Reboot, "off" => Off });

impl FencingKeys {
    pub(in crate::config) fn build(&self) -> Fencing {
        Fencing {
            when: When::ALL.into_iter().filter(|when| self.when.values().contains(when)).collect(),
            action: self.action.value(),
            wait: self.wait.value(),
            head_start: self.head_start.value(),
            random_delay: self.random_delay.value(),
            startup_wait: self.startup_wait.value(),
            limit: self.limit.value(),
            check: self.check.value(),
        }
    }
}

impl DeviceKeys {
    /// Whether its agent has this file name.
    pub(crate) fn is(&self, agent: &str) -> bool {
        stem(&self.agent.value()) == agent
    }

    /// The value of a parameter that may have several names.
    pub(crate) fn parameter(&self, names: &[&str]) -> Option<&At<String>> {
        let mut all = self.for_agent.parameters.iter();
        all.find(|(name, _)| names.contains(&name.value.as_str())).map(|(_, value)| value)
    }

    /// Makes a device of the node with the addresses `of`.
    pub(in crate::config) fn build(&mut self, of: &[IpAddr]) -> Device {
        let given = self.for_agent.parameters.iter();
        let mut parameters: Vec<_> =
            given.map(|(n, v)| (n.value.clone(), v.value.clone())).collect();
        if self.is(KDUMP) {
            // This agent only waits for a message from the node, so one attempt is enough.
            self.attempts.or(1);
            let same = |ip: &&IpAddr| of.first().is_some_and(|own| own.is_ipv4() == ip.is_ipv4());
            let from: Vec<_> = of.iter().filter(same).map(ToString::to_string).collect();
            parameters.push(("nodename".to_owned(), from.join(",")));
            // The agent must end by itself before it is killed.
            let seconds = self.timeout.value().as_secs().saturating_sub(1).max(1);
            parameters.push(("timeout".to_owned(), seconds.to_string()));
        }
        Device {
            agent: self.agent.value(),
            level: self.level.value(),
            timeout: self.timeout.value(),
            attempts: self.attempts.value(),
            delay: self.delay.value(),
            parameters,
            secrets: self.for_agent.secrets.iter().map(|secret| secret.value.clone()).collect(),
        }
    }
}

/// The keys of a device that its agent receives, with the agent's names, in the order of the file.
#[derive(Debug)]
pub(crate) struct AgentInput {
    pub(super) parameters: Map<String>,
    pub(crate) secrets: Vec<At<Secret>>,
}

impl AgentInput {
    fn new(map: &DeTable<'_>) -> Self {
        Self::beside(&DEVICE, map)
    }

    /// The secrets in `map`, and its keys that `table` does not have.
    pub(super) fn beside(table: &Table, map: &DeTable<'_>) -> Self {
        let (mut parameters, mut secrets) = (Vec::new(), Vec::new());
        for (name, value) in map {
            let plain = name.get_ref().to_lowercase().replace('_', "-");
            let source = match value.get_ref().as_str() {
                Some(s) if plain == "password-credential" => {
                    Some(("password", SecretSource::Credential(s.to_owned())))
                }
                Some(s) => secret_file(&plain).map(|of| (of, SecretSource::File(PathBuf::from(s)))),
                None => None,
            };
            if let Some((of, source)) = source {
                let secret = Secret { parameter: of.replace('-', "_"), source };
                secrets.push(At { at: name.span(), value: secret });
            } else if table.key(name.get_ref()).is_none()
                && let Some(text) = written(value.get_ref())
            {
                let name = At { at: name.span(), value: name.get_ref().replace('-', "_") };
                parameters.push((name, At { at: value.span(), value: text }));
            }
        }
        parameters.sort_by_key(|(name, _)| name.at.start);
        secrets.sort_by_key(|s| s.at.start);
        Self { parameters, secrets }
    }

    pub(super) fn setting(&self) -> Setting {
        let secrets = self.secrets.iter().map(|s| Setting::Text(format!("{:?}", s.value)));
        Setting::List(secrets.chain([self.parameters.setting()]).collect())
    }
}

/// Converts a value into the text that the agent receives.
fn written(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(s) => Some(s.to_string()),
        DeValue::Integer(_) => integer(value).map(|n| n.to_string()),
        DeValue::Boolean(b) => Some(if *b { "1" } else { "0" }.to_owned()),
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    }
}

/// `[fencing]`: when a node is fenced, and how.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fencing {
    /// When the cluster fences a node automatically; each entry once, in the order of
    /// [`When::ALL`].
    pub when: Vec<When>,
    /// What happens to the node's power.
    pub action: FenceAction,
    /// How long a node must be silent to all voters before it is fenced.
    pub wait: Duration,
    /// With two voters: how much longer the second node waits at least, so that they never fence
    /// each other. See [`Fencing::turn`].
    pub head_start: Duration,
    /// The maximum of a random time that is added to `wait`.
    pub random_delay: Duration,
    /// How long after its start a node does not fence nodes that it has never heard.
    pub startup_wait: Duration,
    /// How often per hour a node is fenced before an operator has to decide.
    pub limit: u32,
    /// How often vipd asks every device for its status; `None` for never.
    pub check: Option<Duration>,
}

impl Default for Fencing {
    fn default() -> Self {
        FencingKeys::default().build()
    }
}

impl Fencing {
    /// Two nodes fence each other in turns, and their devices must be faster than a turn. Returns
    /// its length for devices that take `longest`.
    pub fn turn(&self, longest: Duration) -> Duration {
        self.head_start.max(longest + longest / 2)
    }
}

/// How long a fence agent waits until the power is off, if its metadata say nothing else.
pub const POWER_TIMEOUT: Duration = Duration::from_secs(20);

/// When the cluster fences a node automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum When {
    /// The holder of a group with `safety = "lease+fence"` is silent.
    LostHolder,
    /// A host reports that it cannot release an address or stop a proxy.
    Stuck,
    /// A host serves addresses that another host holds.
    Rival,
}

impl When {
    /// All values.
    pub(crate) const ALL: [Self; 3] = [Self::LostHolder, Self::Stuck, Self::Rival];
}

/// What fencing does to a node's power.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum FenceAction {
    /// Switch it off, verify that, and switch it on again without waiting for the node.
    #[default]
    Reboot,
    /// Switch it off. A person switches it on again.
    Off,
}

/// A device that can cut a node's power, and the agent that controls it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The agent: a name in /usr/sbin, or an absolute path.
    pub agent: String,
    /// All devices of a level must succeed. Levels are tried in ascending order.
    pub level: u8,
    /// The time limit of one run of the agent.
    pub timeout: Duration,
    /// How often the agent is tried before the device counts as failed.
    pub attempts: u32,
    /// How long to wait before the device cuts the power.
    pub delay: Duration,
    /// The parameters of the agent, with its own names, in the order of the file.
    pub parameters: Vec<(String, String)>,
    /// The parameters whose values are stored outside of the file.
    pub secrets: Vec<Secret>,
}

impl Device {
    /// A device of level 1 with the default settings.
    pub fn of(agent: &str) -> Self {
        Self { agent: agent.to_owned(), ..DeviceKeys::default().build(&[]) }
    }

    /// The name of its agent, without a path.
    pub fn stem(&self) -> &str {
        stem(&self.agent)
    }

    /// Whether it cuts no power, but only permits the other devices of its level to do so.
    pub fn is_test(&self) -> bool {
        self.stem() == PING_TEST
    }

    /// Whether it switches power. The others only test something or wait for a message.
    pub fn switches_power(&self) -> bool {
        !self.is_test() && self.stem() != KDUMP
    }

    /// The value of a parameter that the agent may know by several names.
    pub fn parameter(&self, names: &[&str]) -> Option<&str> {
        let found = self.parameters.iter().find(|(name, _)| names.contains(&name.as_str()));
        found.map(|(_, value)| value.as_str())
    }

    /// The path of the agent.
    pub fn path(&self) -> PathBuf {
        // `join` replaces the directory if the agent is an absolute path.
        PathBuf::from("/usr/sbin").join(&self.agent)
    }
}

/// The agent that permits fencing only if certain hosts answer ping. vipd does this itself.
pub const PING_TEST: &str = "fence_heuristics_ping";
/// The agent that waits for a message that a crashed kernel is saving its memory.
pub const KDUMP: &str = "fence_kdump";

/// The file name of a program.
pub(crate) fn stem(agent: &str) -> &str {
    agent.rsplit('/').next().unwrap_or(agent)
}

/// A parameter whose value is stored outside of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secret {
    /// The agent's name of the parameter.
    pub parameter: String,
    /// Where the value is stored.
    pub source: SecretSource,
}

impl Secret {
    pub(in crate::config) fn file(&self) -> Option<&std::path::Path> {
        match &self.source {
            SecretSource::File(path) => Some(path),
            SecretSource::Credential(_) => None,
        }
    }
}

/// Where a secret is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// In a file.
    File(PathBuf),
    /// In a credential of the systemd unit: a file of this name in `$CREDENTIALS_DIRECTORY`.
    Credential(String),
}

/// How much longer than `wait` a host that is cut off continues before it resets itself.
const RESET_MARGIN: Duration = Duration::from_secs(1);
/// How late a watchdog may reset the host, because many count whole seconds.
pub const TICK: Duration = Duration::from_secs(1);

impl Config {
    /// How long a holder without a majority continues before it resets itself. `None` if the others
    /// do not wait for that. With two voters, each would reset itself when the other one fails.
    pub fn cut_off_limit(&self) -> Option<Duration> {
        let wanted = self.watchdog.as_ref().is_some_and(|w| w.fence);
        (wanted && self.voters().count() > 2).then(|| self.fencing.wait + RESET_MARGIN)
    }

    /// The longest time from a holder's last message to its reset.
    pub fn reset_after(&self) -> Option<Duration> {
        let watchdog = self.watchdog.as_ref()?;
        Some(self.lease.term + self.cut_off_limit()? + watchdog.timeout + TICK)
    }

    /// Whether a node can be fenced, or resets itself.
    pub fn can_fence(&self) -> bool {
        self.has_devices() || self.cut_off_limit().is_some()
    }

    /// Whether any node has a device.
    pub fn has_devices(&self) -> bool {
        self.nodes.iter().any(|n| !n.fence.is_empty())
    }
}

/// The parameter `X` whose secret is in the file that `X-file` names.
pub(crate) fn secret_file(plain: &str) -> Option<&str> {
    plain.strip_suffix("-file").filter(|of| is_secret(of))
}
