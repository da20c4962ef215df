//! How long the fence devices take to switch a node off. When two nodes lose each other, one waits
//! for that long before it fences the other, so that they never switch each other off.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use vipd_formats::config::{Config, Device, POWER_TIMEOUT, Safety};

use crate::state::durable;
use crate::state::stored::{self, Shape, StoredFile};

use super::{Agents, Metadata};

/// How often a device is asked until the power is known to be off: status, off, status.
const REQUESTS: u32 = 3;

/// The file `fence-times`.
pub const FILE: StoredFile = StoredFile {
    name: "fence-times",
    shape: Shape::Whole,
    check: stored::json::<BTreeMap<String, u64>>,
};

/// The measured times. Those of real power cuts are kept in the state directory.
#[derive(Clone, Debug, Default)]
pub struct Times {
    path: PathBuf,
    /// How long each device took to switch a node off, in milliseconds.
    cuts: BTreeMap<String, u64>,
    /// How long each device took to answer when it was asked last.
    answers: BTreeMap<String, Duration>,
}

/// How long switching a node off may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The node.
    pub node: String,
    /// The time.
    pub time: Duration,
    /// An agent that has never switched the node off. `time` is what it allows for that.
    pub untested: Option<String>,
}

impl Times {
    /// Reads the times from directory `dir`.
    pub fn open(dir: &Path) -> Self {
        let path = FILE.path(dir);
        let cuts = stored::read(&path).unwrap_or_default();
        Self { path, cuts, answers: BTreeMap::new() }
    }

    /// Records that a device took `took` to switch `node` off. A slower cut counts at once, and each
    /// faster one takes a quarter off: some devices are slow only sometimes.
    pub fn record_cut(&mut self, node: &str, device: &Device, took: Duration) {
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let known = self.cuts.entry(device_key(node, device)).or_default();
        *known = took.max(*known / 4 * 3);
    }

    /// Stores the times of the power cuts.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write(&self) -> io::Result<()> {
        FILE.protect(&self.path)?;
        durable::replace(&self.path, 0o640, &serde_json::to_vec(&self.cuts)?)
    }

    /// Records how long a device took to answer.
    pub fn record_answer(&mut self, node: &str, device: &Device, took: Duration) {
        self.answers.insert(device_key(node, device), took);
    }

    /// How long `devices` may take to switch `node` off; `None` if none of them cuts power.
    pub async fn estimate(
        &self,
        agents: &Agents,
        node: &str,
        devices: &[Device],
    ) -> Option<Estimate> {
        let cuts = || devices.iter().filter(|device| device.switches_power());
        let first = cuts().map(|device| device.level).min()?;
        let mut untested = None;
        // The devices of a level are used one after the other.
        let mut levels: BTreeMap<u8, Duration> = BTreeMap::new();
        for device in cuts() {
            let key = device_key(node, device);
            let cut = self.cuts.get(&key).copied().map(Duration::from_millis);
            let answer = self.answers.get(&key).map(|took| *took * REQUESTS).unwrap_or_default();
            let time = match cut {
                Some(cut) => cut.max(answer),
                // The other levels are used only after a failure, so nobody can test them.
                None if device.level != first => answer,
                None => {
                    untested = Some(device.agent.clone());
                    power_timeout(device, agents.metadata(device).await.ok().as_ref())
                }
            };
            *levels.entry(device.level).or_default() += time;
        }
        let time = levels.into_values().max()?;
        Some(Estimate { node: node.to_owned(), time, untested })
    }
}

/// How long an agent waits until the power is off.
fn power_timeout(device: &Device, metadata: Option<&Metadata>) -> Duration {
    let written = device.parameter(&["power_timeout"]);
    let default = || metadata?.parameter("power_timeout")?.default.as_deref();
    let seconds = written.or_else(default).and_then(|seconds| seconds.parse().ok());
    seconds.map_or(POWER_TIMEOUT, Duration::from_secs)
}

fn device_key(node: &str, device: &Device) -> String {
    format!("{node} {} {}", device.level, device.agent)
}

impl Estimate {
    /// What the time means if two nodes without a witness lose each other, and how to shorten the
    /// wait. `None` with more voters, where a majority decides.
    pub fn describe(&self, config: &Config) -> Option<(String, Option<String>)> {
        let strict = config.groups.iter().any(|g| g.safety == Safety::LeaseFence);
        if !strict || config.voters().count() != 2 {
            return None;
        }
        let Self { node, time, untested } = self;
        let wait = config.fencing.turn(*time).as_secs_f64();
        let time = time.as_secs_f64();
        let means = format!(
            "if the two hosts lose each other, the second one waits {wait:.0} s longer than the \
             first before it fences"
        );
        Some(match untested {
            Some(agent) => (
                format!(
                    "{agent} has never switched {node} off from this host. vipd allows {time:.0} s \
                     for it: {means}"
                ),
                Some(format!(
                    "run `vipctl fence {node}` once while it serves nothing: then vipd knows the \
                     real time"
                )),
            ),
            None => (format!("switching {node} off takes up to {time:.1} s: {means}"), None),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::config::KDUMP;

    const S: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn a_device_counts_as_slow_until_it_has_cut_the_power() {
        let dir = std::env::temp_dir().join(format!("vipd-times-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let agents = Agents::new(&dir);
        let plug = Device { level: 2, ..Device::of("fence_plug") };
        let devices = [Device::of("fence_x"), Device::of("fence_y"), plug, Device::of(KDUMP)];
        let estimate = async |times: &Times| {
            times.estimate(&agents, "hap2", &devices).await.map(|e| (e.time, e.untested.is_some()))
        };
        let mut times = Times::open(&dir);
        assert_eq!(estimate(&times).await, Some((2 * POWER_TIMEOUT, true)));
        times.record_cut("hap2", &devices[0], 8 * S);
        times.record_cut("hap2", &devices[1], S);
        times.write().unwrap();
        assert_eq!(estimate(&Times::open(&dir)).await, Some((9 * S, false)));
        // One fast cut does not make a device fast, and slow answers count, too.
        times.record_cut("hap2", &devices[0], S);
        assert_eq!(estimate(&times).await, Some((7 * S, false)));
        times.record_answer("hap2", &devices[1], 2 * S);
        assert_eq!(estimate(&times).await, Some((12 * S, false)));
        times.record_answer("hap2", &devices[2], 5 * S);
        assert_eq!(estimate(&times).await, Some((15 * S, false)));
        assert_eq!(times.estimate(&agents, "hap2", &devices[3..]).await, None);
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn an_untested_agent_gets_the_time_that_it_allows_itself() {
        let xml = "<resource-agent name=\"x\"><parameters><parameter name=\"power_timeout\">\
                   <content type=\"second\" default=\"60\"/></parameter></parameters><actions>\
                   <action name=\"off\"/></actions></resource-agent>";
        let metadata = super::super::metadata::parse(xml).unwrap();
        let mut device = Device::of("fence_x");
        assert_eq!(power_timeout(&device, None), POWER_TIMEOUT);
        assert_eq!(power_timeout(&device, Some(&metadata)), 60 * S);
        device.parameters = vec![("power_timeout".to_owned(), "5".to_owned())];
        assert_eq!(power_timeout(&device, Some(&metadata)), 5 * S);
    }
}
