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

const AGENT: &str = r#"#!/bin/sh
while IFS== read -r key value; do
    case $key in
    action) action=$value ;;
    plug) plug=$value ;;
    switch) switch=$value ;;
    esac
done
place=$switch/$plug
state() { cat "$place.$1" 2>/dev/null; }
fail() { echo "$1" >&2; exit 1; }

if [ "$action" = metadata ]; then
    echo '<?xml version="1.0" ?>
<resource-agent name="lab" shortdesc="The switch of the lab">
<parameters>
<parameter name="action" required="1"><content type="string" default="off"/></parameter>
<parameter name="plug" required="1"><content type="string"/></parameter>
<parameter name="switch" required="1"><content type="string"/></parameter>
<parameter name="power_timeout"><content type="second" default="2"/></parameter>
</parameters>
<actions><action name="on"/><action name="off"/><action name="status"/>
<action name="monitor"/><action name="metadata"/></actions>
</resource-agent>'
    exit 0
fi

case $(state fault) in
dead) fail "no route to the device" ;;
hung) sleep 1000 ;;
slow) sleep 30 ;;
lying) if [ "$action" = status ]; then exit 2; else exit 0; fi ;;
esac

case $action in
monitor) exit 0 ;;
status) if [ "$(state power)" = on ]; then exit 0; else exit 2; fi ;;
on | off) ;;
*) fail "no such action" ;;
esac

echo "$action" >"$place.want.$$"
mv "$place.want.$$" "$place.want"
for _ in $(seq 1000); do
    [ "$(state power)" = "$action" ] && [ ! -e "$place.want" ] && exit 0
    sleep 0.01
done
fail "the switch does not move"
"#;
