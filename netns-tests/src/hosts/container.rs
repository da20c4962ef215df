//! vipd's image under crun, with the least that `docs/guides/containers.md` asks for.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::cluster::printed;
use crate::peer::vipd::binary;
use crate::{Error, Host, Proc, Result, run, tree, wait_until};

const LIMIT: Duration = Duration::from_mins(2);
const CAPABILITIES: [&str; 5] =
    ["CAP_NET_ADMIN", "CAP_NET_RAW", "CAP_BPF", "CAP_SETUID", "CAP_SETGID"];
/// A host of the lab has no cgroups. Its first argument is the directory of crun's state.
const CRUN: &str = "mount -t tmpfs none /sys/fs/cgroup && exec crun --cgroup-manager=disabled --root \"$0\" \"$@\"";

/// Builds the image of this build in `dir`. Returns the archive.
pub fn build_image(dir: &Path) -> Result<PathBuf> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/image.sh");
    let [build, out] =
        [&binary("vipd")?.with_file_name(""), dir].map(|path| path.display().to_string());
    make(&[script, &build, &out]).map(PathBuf::from)
}

/// Builds the image, and unpacks it below `dir`. Returns the bundle.
pub fn unpack_image(dir: &Path) -> Result<PathBuf> {
    let commands =
        r#"cd "$1" && mkdir oci && tar -C oci -xf "$0" && umoci unpack --image "oci:$2" bundle"#;
    let [archive, out] = [&build_image(dir)?, dir].map(|path| path.display().to_string());
    make(&["sh", "-c", commands, &archive, &out, vipd::cli::VERSION])?;
    Ok(dir.join("bundle"))
}

/// Runs a step in the making of the image, and returns its output.
fn make(argv: &[&str]) -> Result<String> {
    let made = run::output(argv, "", LIMIT)?;
    if !made.status.success() {
        return Err(Error::Answer { what: "the image".to_owned(), text: printed(&made) });
    }
    Ok(String::from_utf8_lossy(&made.stdout).trim().to_owned())
}

/// A running container. Its `/etc/vipd` is the directory `etc` of its host.
#[derive(Debug)]
pub struct Container {
    /// crun, which ends with the container's exit status and has its log.
    pub process: Proc,
    host: Host,
    state: String,
}

impl Container {
    /// Starts the unpacked `image`. `etc` is "ro" or "rw".
    pub fn start(host: &Host, image: &Path, etc: &str) -> Result<Self> {
        let text =
            std::fs::read(image.join("config.json")).map_err(Error::io("read the bundle"))?;
        let of_image: Value = serde_json::from_slice(&text).unwrap_or_default();
        let mut mounts = vec![
            json!({ "destination": "/proc", "type": "proc", "source": "proc" }),
            json!({ "destination": "/dev", "type": "tmpfs", "source": "tmpfs" }),
            json!({ "destination": "/sys", "type": "sysfs", "source": "sysfs", "options": ["ro"] }),
        ];
        for (source, destination, access) in [
            (host.dir().join("etc"), "/etc/vipd", etc),
            (host.dir().join("state"), "/var/lib/vipd", "rw"),
            (host.run_dir()?.join("vipd"), "/run/vipd", "rw"),
            (host.gate_dir()?.join("vipd"), "/run/vipd-bpf", "rw"),
        ] {
            std::fs::create_dir_all(&source).map_err(Error::io("make a volume"))?;
            mounts.push(json!({ "destination": destination, "type": "bind", "source": source, "options": ["bind", access] }));
        }
        let mut process = of_image["process"].clone();
        process["terminal"] = false.into();
        process["capabilities"] = json!({ "bounding": CAPABILITIES, "effective": CAPABILITIES, "permitted": CAPABILITIES });
        let namespaces = ["pid", "mount", "ipc", "uts"].map(|kind| json!({ "type": kind }));
        let config = json!({
            "ociVersion": "1.0.0",
            "hostname": host.name(),
            "root": { "path": image.join("rootfs"), "readonly": true },
            "process": process,
            "mounts": mounts,
            "linux": { "namespaces": namespaces },
        });
        host.write("config.json", &config.to_string())?;
        let [bundle, state] =
            [host.dir(), &host.run_dir()?.join("crun")].map(|path| path.display().to_string());
        let process = host.spawn(
            "vipd",
            &["sh", "-c", CRUN, &state, "run", "--no-new-keyring", "--bundle", &bundle, "vipd"],
        )?;
        let this = Self { process, host: host.clone(), state };
        wait_until("the container", LIMIT / 10, || Ok(this.run("true", "")?.status.success()))?;
        Ok(this)
    }

    /// Runs a shell command in it, as `docker exec -i` does.
    pub fn run(&self, command: &str, input: &str) -> Result<Output> {
        let crun = ["ip", "netns", "exec", self.host.namespace(), "sh", "-c", CRUN, &self.state];
        run::output(&[&crun[..], &["exec", "vipd", "sh", "-c", command]].concat(), input, LIMIT)
    }

    /// Its processes, beginning with process 1.
    pub fn processes(&self) -> Vec<i32> {
        tree(self.process.pid()).split_off(1)
    }

    /// Signals process 1, and returns the exit status of the container.
    pub fn end(&mut self, signal: Signal) -> Result<Option<i32>> {
        for pid in self.processes().into_iter().take(1) {
            kill(Pid::from_raw(pid), signal).map_err(Error::errno("signal a container"))?;
        }
        Ok(self.process.wait(LIMIT)?.code())
    }
}
