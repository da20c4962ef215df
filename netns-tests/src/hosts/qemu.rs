//! An emulated machine with another kernel, and a watchdog that really resets it: `QEMU`.
//!
//! It boots the kernel of Debian with Debian's default sysctls, `busybox` and the daemon only, and
//! has no network card. It runs the commands that arrive on its second serial line. Files below
//! `/state` survive a reset.
//!
//! Needs `qemu-system-x86`, `busybox-static`, `cpio` and `kmod`; the first run also needs a Debian
//! mirror.

mod architecture;
mod cluster;
mod debian;
mod image;
mod qmp;
mod unit;

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use crate::clock::{pause, wait_until};
use crate::{Error, Result, run};

pub use cluster::{Cluster, HOSTS, Network, VIP, VIP6};
use debian::Kernel;
pub use debian::Release;
use image::Programs;
pub use qmp::Event;
use qmp::Qmp;

/// How long it may take to boot: four seconds on an idle machine.
const BOOT: Duration = Duration::from_mins(5);
/// How long a command in it may take: a tenth of a second on an idle machine.
const COMMAND: Duration = Duration::from_mins(3);

/// The machine. It is killed when this is dropped.
#[derive(Debug)]
pub struct Machine {
    process: Child,
    dir: PathBuf,
    qmp: Qmp,
    line: BufReader<UnixStream>,
}

impl Machine {
    /// Boots a machine; `watchdog` are parameters of the watchdog module, such as `nowayout=1`.
    pub fn boot(name: &str, watchdog: &str) -> Result<Self> {
        Self::with(name, Release::Bookworm, watchdog, &[])
    }

    /// The same with the kernel of a release, and with more programs of this machine.
    pub fn with(
        name: &str,
        release: Release,
        watchdog: &str,
        programs: &[PathBuf],
    ) -> Result<Self> {
        Self::start(name, release, watchdog, Programs::Native(programs))
    }

    fn start(name: &str, release: Release, watchdog: &str, programs: Programs<'_>) -> Result<Self> {
        let architecture = programs.architecture();
        let kernel = Kernel::get(release, architecture)?;
        let mut emulator = architecture.emulator()?;
        let dir = std::env::temp_dir().join(format!("vipd-qemu-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&dir).map_err(Error::io("make a directory for a machine"))?;
        let disk = image::disk(&dir)?;
        let path = |name: &str| dir.join(name).display().to_string();
        let initrd = image::initrd(&dir, &kernel, watchdog, programs)?;
        let memory = if programs.is_only_vipd() { "512" } else { "1024" };
        let parameters =
            format!("{} quiet panic=-1 random.trust_cpu=on", architecture.serial_lines());
        let process = emulator
            .args(["-accel", "tcg", "-m", memory, "-nodefaults", "-no-user-config"])
            .args(["-display", "none", "-nic", "none"])
            .args(["-device", "i6300esb", "-action", "watchdog=reset"])
            .args(["-chardev", &format!("file,id=console,path={}", path("console"))])
            .args(["-chardev", &format!("socket,id=line,path={},server=on,wait=off", path("line"))])
            .args(["-qmp", &format!("unix:{},server=on,wait=off", path("qmp"))])
            .args(["-drive", &format!("file={},if=none,id=state,format=raw", disk.display())])
            .args(["-device", "virtio-blk-pci,drive=state"])
            .args(["-append", &parameters])
            .arg("-kernel")
            .arg(kernel.image())
            .arg("-initrd")
            .arg(initrd)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(Error::io("run QEMU"))?;
        let mut guard = Guard(Some(process), dir.clone());
        let line = connect(&dir.join("line"), &mut guard)?;
        let qmp = Qmp::open(connect(&dir.join("qmp"), &mut guard)?)?;
        let process = guard.0.take().ok_or_else(|| guard.died())?;
        let mut machine = Self { process, dir, qmp, line: BufReader::new(line) };
        machine.booted()?;
        Ok(machine)
    }

    /// Waits until it has booted.
    pub fn booted(&mut self) -> Result {
        self.limit(BOOT)?;
        self.until("READY").map(drop).map_err(|error| {
            let console = std::fs::read(self.dir.join("console")).unwrap_or_default();
            let console = String::from_utf8_lossy(&console);
            Error::Answer { what: format!("a machine that boots ({error})"), text: console.into() }
        })
    }

    /// Runs a shell command in the machine, and returns its output.
    ///
    /// # Errors
    /// If it fails, with what it printed.
    pub fn run(&mut self, command: &str) -> Result<String> {
        let (status, output) = self.try_run(command)?;
        if status == "0" {
            return Ok(output);
        }
        Err(Error::Command { command: command.to_owned(), status, output })
    }

    /// The same, but returns the exit status and the output.
    pub fn try_run(&mut self, command: &str) -> Result<(String, String)> {
        self.run_for(command, COMMAND)
    }

    /// The same for a command that may take long.
    pub fn run_for(&mut self, command: &str, limit: Duration) -> Result<(String, String)> {
        self.send(command)?;
        self.limit(limit)?;
        self.until("::").map_err(|error| Error::Answer {
            what: format!("`{command}` in the machine"),
            text: error.to_string(),
        })
    }

    /// Sends a shell command that does not return.
    pub fn send(&mut self, command: &str) -> Result {
        let line = format!("{command}\n");
        let sent = self.line.get_mut().write_all(line.as_bytes());
        sent.map_err(Error::io("write to the machine's serial line"))
    }

    /// Writes a file in it.
    pub fn write(&mut self, path: &str, text: &str) -> Result {
        let lines = text.lines().map(|l| format!("'{l}'")).collect::<Vec<_>>().join(" ");
        self.run(&format!("printf '%s\\n' {lines} >{path}")).map(drop)
    }

    /// Reads up to a line that begins with `mark`. Returns the rest of that line, then everything
    /// before it.
    fn until(&mut self, mark: &str) -> Result<(String, String)> {
        let mut before = String::new();
        loop {
            let mut bytes = Vec::new();
            let read = self.line.read_until(b'\n', &mut bytes);
            if read.map_err(Error::io("read from the machine's serial line"))? == 0 {
                let text = before;
                return Err(Error::Answer { what: "a machine that ended".to_owned(), text });
            }
            let line = String::from_utf8_lossy(&bytes);
            // A reset can cut a line off, so `READY` may follow in the same line.
            if let Some(at) = line.find(mark).filter(|at| *at == 0 || mark != "::") {
                return Ok((line[at + mark.len()..].trim().to_owned(), before));
            }
            before.push_str(&line);
        }
    }

    /// The new events from the monitor of the machine.
    pub fn events(&mut self) -> Vec<Event> {
        self.qmp.events()
    }

    /// Waits for an event called `name`; every event until then, with it.
    pub fn wait_for(&mut self, name: &str, within: Duration) -> Result<Vec<Event>> {
        self.qmp.wait_for(name, within)
    }

    fn limit(&self, limit: Duration) -> Result {
        self.line.get_ref().set_read_timeout(Some(limit)).map_err(Error::io("set a limit"))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        end(&mut self.process, &self.dir);
    }
}

/// Finds programs of this machine, for [`Machine::with`].
pub fn tools(names: &[&str]) -> Result<Vec<PathBuf>> {
    let find = |name| format!("PATH=/usr/sbin:/sbin:$PATH command -v {name}");
    names.iter().map(|name| Ok(run::stdout(&["sh", "-c", &find(name)])?.trim().into())).collect()
}

/// Kills QEMU if the machine does not start.
struct Guard(Option<Child>, PathBuf);

impl Guard {
    fn died(&mut self) -> Error {
        let mut printed = String::new();
        if let Some(mut stderr) = self.0.as_mut().and_then(|c| c.stderr.take()) {
            let _ = std::io::Read::read_to_string(&mut stderr, &mut printed);
        }
        Error::Answer { what: "QEMU".to_owned(), text: printed }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(process) = &mut self.0 {
            end(process, &self.1);
        }
    }
}

fn end(process: &mut Child, dir: &Path) {
    // It may have ended by itself.
    let _ = process.kill();
    let _ = process.wait();
    let _ = std::fs::remove_dir_all(dir);
}

fn connect(path: &Path, guard: &mut Guard) -> Result<UnixStream> {
    let mut connected = None;
    let waited = wait_until("the machine's sockets", Duration::from_secs(10), || {
        connected = UnixStream::connect(path).ok();
        let dead = guard.0.as_mut().is_some_and(|c| matches!(c.try_wait(), Ok(Some(_))));
        Ok(connected.is_some() || dead)
    });
    pause(Duration::from_millis(10));
    match connected {
        Some(stream) => Ok(stream),
        None => waited.and_then(|_| Err(guard.died())),
    }
}
