//! A power switch for hosts, and a fence agent that uses it. A host has really lost its power
//! before the agent reports success.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::support::worker::Worker;
use crate::{Error, Host, Result, Stamp};

/// How often the switch looks for orders.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A fault of the fence device of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It cannot be reached.
    Dead,
    /// It never answers.
    Hung,
    /// It reports that the power is off, but does nothing.
    Lying,
    /// It takes half a minute for everything.
    Slow,
}

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            Self::Dead => "dead",
            Self::Hung => "hung",
            Self::Lying => "lying",
            Self::Slow => "slow",
        }
    }
}

/// When the power of which host was switched, and whether to on.
pub type PowerHistory = Vec<(Stamp, String, bool)>;

/// The power of some hosts.
#[derive(Debug)]
pub struct PowerSwitch {
    dir: PathBuf,
    history: Arc<Mutex<PowerHistory>>,
    _worker: Worker,
}

impl PowerSwitch {
    /// A switch for `hosts`, with its agent and its state in `dir`.
    pub fn new(dir: &Path, hosts: Vec<Host>) -> Result<Self> {
        let dir = dir.join("power");
        fs::create_dir_all(&dir).map_err(Error::io("make a directory"))?;
        let agent = dir.join("agent");
        fs::write(&agent, AGENT).map_err(Error::io("write an agent"))?;
        fs::set_permissions(&agent, PermissionsExt::from_mode(0o755))
            .map_err(Error::io("make an agent executable"))?;
        for host in &hosts {
            write_state(&dir, host.name(), "power", "on");
        }
        let history = Arc::new(Mutex::new(Vec::new()));
        let (place, done) = (dir.clone(), Arc::clone(&history));
        let worker = Worker::start("power", move |stop| {
            while !stop.after(POLL_INTERVAL) {
                for host in &hosts {
                    carry_out(&place, host, &done);
                }
            }
        })?;
        Ok(Self { dir, history, _worker: worker })
    }

    /// The `fence` key of a node, for the configuration of vipd.
    pub fn device(&self, host: &str) -> String {
        let agent = self.dir.join("agent");
        let dir = self.dir.display();
        format!(
            "{{ agent = \"{}\", plug = \"{host}\", switch = \"{dir}\", timeout = \"5s\", attempts = 1 }}",
            agent.display()
        )
    }

    /// Breaks the device of a host, or repairs it.
    pub fn fault(&self, host: &str, fault: Option<Fault>) {
        write_state(&self.dir, host, "fault", fault.map_or("", Fault::name));
    }

    /// The changes so far.
    pub fn history(&self) -> PowerHistory {
        self.history.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Writes a file in one step, so that the agent never reads half of it.
fn write_state(dir: &Path, host: &str, what: &str, value: &str) {
    let path = dir.join(format!("{host}.{what}"));
    let new = path.with_extension(format!("{what}.new"));
    // Fails if the lab is being removed.
    let _ = fs::write(&new, value).and_then(|()| fs::rename(&new, &path));
}

fn carry_out(dir: &Path, host: &Host, history: &Mutex<PowerHistory>) {
    let path = dir.join(format!("{}.want", host.name()));
    let Ok(wanted) = fs::read_to_string(&path) else { return };
    let _ = fs::remove_file(&path);
    let on = wanted.trim() == "on";
    if on != host.has_power() {
        let done = if on { host.power_on() } else { host.power_loss() };
        if let Err(e) = done {
            eprintln!("the power of {}: {e}", host.name());
            return;
        }
        let at = Stamp::now();
        history.lock().unwrap_or_else(PoisonError::into_inner).push((at, host.name().into(), on));
    }
    write_state(dir, host.name(), "power", if on { "on" } else { "off" });
}

const AGENT: &str = r#"#!/usr/bin/python3 -I
import os, sys, time
given = dict(line.split("=", 1) for line in sys.stdin.read().splitlines() if "=" in line)
verb = given.get("action", "reboot")
if verb == "metadata":
    print("""<?xml version="1.0" ?>
<resource-agent name="lab" shortdesc="The lab's switch">
<parameters>
<parameter name="action" required="1"><content type="string" default="off"/></parameter>
<parameter name="plug" required="1"><content type="string"/></parameter>
<parameter name="switch" required="1"><content type="string"/></parameter>
<parameter name="power_timeout"><content type="second" default="2"/></parameter>
</parameters>
<actions><action name="on"/><action name="off"/><action name="status"/>
<action name="monitor"/><action name="metadata"/></actions>
</resource-agent>""")
    sys.exit(0)
place = os.path.join(given["switch"], given["plug"])
def read(what):
    try:
        with open(place + "." + what) as file:
            return file.read().strip()
    except FileNotFoundError:
        return ""
fault = read("fault")
if fault == "dead":
    print("no route to the device", file=sys.stderr)
    sys.exit(1)
if fault == "hung":
    time.sleep(1000)
if fault == "slow":
    time.sleep(30)
if fault == "lying":
    sys.exit(2 if verb == "status" else 0)
if verb == "status":
    sys.exit(0 if read("power") == "on" else 2)
if verb == "monitor":
    sys.exit(0)
if verb not in ("on", "off"):
    print("no such action", file=sys.stderr)
    sys.exit(1)
with open(place + ".want.mine", "w") as file:
    file.write(verb)
os.rename(place + ".want.mine", place + ".want")
for _ in range(10000):
    if read("power") == verb and not os.path.exists(place + ".want"):
        sys.exit(0)
    time.sleep(0.001)
print("the switch does not move", file=sys.stderr)
sys.exit(1)
"#;
