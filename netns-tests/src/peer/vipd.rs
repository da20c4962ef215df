//! The daemon itself, and its command line.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use serde_json::Value;

use crate::clock::{Stamp, wait_until};
use crate::hosts::host::Host;
use crate::hosts::process::Proc;
use crate::{Error, Result};

/// A running `vipd`.
#[derive(Debug)]
pub struct Vipd {
    /// Its process.
    pub process: Proc,
    host: Host,
    runtime: PathBuf,
}

impl Vipd {
    /// Starts it on `host` with the configuration `config`. The node has the name of the host.
    pub fn start(host: &Host, config: &str) -> Result<Self> {
        Self::start_with(host, config, &[])
    }

    /// The same, with further arguments.
    pub fn start_with(host: &Host, config: &str, more: &[&str]) -> Result<Self> {
        Self::start_in(host, config, more, &[])
    }

    /// The same, with variables added to its environment.
    pub fn start_in(
        host: &Host,
        config: &str,
        more: &[&str],
        env: &[(&str, &str)],
    ) -> Result<Self> {
        Self::start_program(&binary("vipd")?, host, config, more, env)
    }

    /// The same with another build of vipd.
    pub fn start_program(
        program: &Path,
        host: &Host,
        config: &str,
        more: &[&str],
        env: &[(&str, &str)],
    ) -> Result<Self> {
        let file = host.write("vipd/vipd.toml", config)?;
        let runtime = host.run_dir()?.join("vipd");
        let (gate, state) = (host.gate_dir()?, host.dir().join("state"));
        let [program, file, dir, gate, state] =
            [program, &file, &runtime, &gate, &state].map(|p| p.to_string_lossy().into_owned());
        let mut argv = vec![
            program.as_str(),
            "--config",
            file.as_str(),
            "--node",
            host.name(),
            "--runtime-dir",
            dir.as_str(),
            "--gate-dir",
            gate.as_str(),
            "--state-dir",
            state.as_str(),
        ];
        argv.extend(more);
        let process = host.spawn_with("vipd", &argv, env)?;
        Ok(Self { process, host: host.clone(), runtime })
    }

    /// Runs `vipctl` with `arguments` against it.
    pub fn ctl(&self, arguments: &[&str]) -> Result<Output> {
        ctl(&self.host, &self.runtime, arguments)
    }

    /// The full status, as from `GET /v1/status`.
    pub fn status(&self) -> Result<Value> {
        status(&self.host, &self.runtime)
    }

    /// Its role in `group`: `init`, `backup`, `active`, `releasing`.
    pub fn role(&self, group: &str) -> Result<String> {
        Ok(self.group(group)?["role"].as_str().unwrap_or_default().to_owned())
    }

    /// The status of the group called `name`.
    pub fn group(&self, name: &str) -> Result<Value> {
        let status = self.status()?;
        let mut groups = status["groups"].as_array().into_iter().flatten();
        groups.find(|group| group["name"] == name).cloned().ok_or_else(|| Error::Answer {
            what: format!("the group {name} on {}", self.host.name()),
            text: status.to_string(),
        })
    }

    /// Whether the proxy of `group` runs.
    pub fn proxy_runs(&self, group: &str) -> Result<bool> {
        Ok(self.group(group)?["proxy"]["state"] == "running")
    }

    /// Waits until it has `role` in `group`, and as `active` also the addresses. It may not answer yet.
    pub fn wait_role(&mut self, group: &str, role: &str, within: Duration) -> Result<Stamp> {
        let what = format!("{role} on {}", self.host.name());
        wait_until(&what, within, || {
            if !self.process.is_running() {
                return Err(Error::Answer { what: "vipd".into(), text: self.process.log() });
            }
            let group = self.group(group)?;
            let mut addresses = group["addresses"].as_array().into_iter().flatten();
            Ok(group["role"] == role
                && (role != "active" || addresses.all(|a| a["state"] == "present")))
        })
    }

    /// The directory of its sockets.
    pub fn runtime(&self) -> &Path {
        &self.runtime
    }
}

/// A running `vipd --witness`.
#[derive(Debug)]
pub struct Witness {
    /// Its process.
    pub process: Proc,
    host: Host,
    runtime: PathBuf,
}

impl Witness {
    /// Starts it on `host` with a file for each of `configs`. The witness has the name of the host.
    pub fn start(host: &Host, configs: &[&str]) -> Result<Self> {
        let runtime = host.run_dir()?.join("witness");
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let state = host.dir().join("state");
        let mut argv = [text(&binary("vipd")?), "--witness".into(), "--node".into()].to_vec();
        argv.extend([host.name().to_owned(), "--runtime-dir".into(), text(&runtime)]);
        argv.extend(["--state-dir".to_owned(), text(&state)]);
        for (n, config) in configs.iter().enumerate() {
            let (name, dir) = (format!("witness/{n}.toml"), host.dir());
            // A restart does not change the time of the file.
            let is_there = std::fs::read_to_string(dir.join(&name)).is_ok_and(|old| old == *config);
            let file = if is_there { dir.join(&name) } else { host.write(&name, config)? };
            argv.extend(["--config".to_owned(), text(&file)]);
        }
        let argv: Vec<_> = argv.iter().map(String::as_str).collect();
        let process = host.spawn("witness", &argv)?;
        Ok(Self { process, host: host.clone(), runtime })
    }

    /// Runs `vipctl` with `arguments` against it.
    pub fn ctl(&self, arguments: &[&str]) -> Result<Output> {
        ctl(&self.host, &self.runtime, arguments)
    }

    /// The full status, as from `GET /v1/status`.
    pub fn status(&self) -> Result<Value> {
        status(&self.host, &self.runtime)
    }
}

/// The full status of the daemon in `runtime` on `host`.
pub fn status(host: &Host, runtime: &Path) -> Result<Value> {
    let output = ctl(host, runtime, &["status", "--all", "--json"])?;
    let text = String::from_utf8_lossy(&output.stdout);
    let detail = serde_json::from_str(&text).map(|mut output: Value| output["detail"].take());
    detail.map_err(|e| Error::Answer {
        what: format!("vipctl status --all --json on {}", host.name()),
        text: format!("{e}: {text}{}", String::from_utf8_lossy(&output.stderr)),
    })
}

/// Runs `vipctl` with `arguments` on `host` against the daemon in `runtime`.
pub fn ctl(host: &Host, runtime: &Path, arguments: &[&str]) -> Result<Output> {
    let program = binary("vipctl")?.to_string_lossy().into_owned();
    let runtime = runtime.to_string_lossy().into_owned();
    let mut argv = vec![program.as_str(), "--runtime-dir", runtime.as_str()];
    argv.extend(arguments);
    host.run(&argv)
}

/// The program `name` of this project: in `VIPD_BIN`, or beside this program.
pub fn binary(name: &str) -> Result<PathBuf> {
    if let Some(dir) = std::env::var_os("VIPD_BIN") {
        return found(Path::new(&dir).join(name));
    }
    let here = std::env::current_exe().map_err(Error::io("find this program"))?;
    // target/PROFILE/demo, or target/PROFILE/deps/lab-0123456789abcdef.
    let places = here.ancestors().skip(1).take(2).map(|dir| dir.join(name));
    found(places.clone().find(|path| path.is_file()).unwrap_or_else(|| here.with_file_name(name)))
}

fn found(path: PathBuf) -> Result<PathBuf> {
    if path.is_file() {
        return Ok(path);
    }
    let what = path.display().to_string();
    Err(Error::Answer { what, text: "not there: build it first, with `make build`".to_owned() })
}
