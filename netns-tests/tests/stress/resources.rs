//! A resource of the host is used up, or a disk does not answer: vipd still serves.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use netns_tests::config::Group;
use netns_tests::freezer::StuckDisk;
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes};
use netns_tests::{Error, Host, Lab, Proc, Result, pause, wait_until};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::common::{File, MS, SECOND, VIP_NET, host};

fn file(keys: &str) -> String {
    File { nodes: &[("hap1", 132, 150)], routers: &[], addresses: &[VIP_NET], keys: keys.into() }
        .text()
}

/// Programs that open or execute the file wait, as on a file system that does not answer.
const FILE_LEASE: &str = r#"
import fcntl, os, signal, sys, time
signal.signal(signal.SIGIO, lambda *_: print("asked", flush=True))
file = os.open(sys.argv[1], os.O_RDWR)
fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print("ready", flush=True)
while True: time.sleep(600)
"#;

fn hang(host: &Host, path: &Path) -> Result<Proc> {
    let file_lease =
        host.spawn("lease", &["python3", "-c", FILE_LEASE, &path.to_string_lossy()])?;
    wait_until("a lease on a file", 10 * SECOND, || Ok(file_lease.log().contains("ready")))?;
    Ok(file_lease)
}

#[test]
fn a_hook_on_a_file_system_that_does_not_answer_delays_nothing() -> Result {
    let lab = Lab::new("hung-hook")?;
    let host = host(&lab, "hap1", 132)?;
    let script = host.write("notify", "#!/bin/sh\n")?;
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755))
        .map_err(Error::io("make a script executable"))?;
    let file_lease = hang(&host, &script)?;
    let file = file(&format!("[[hook]]\nrun = [\"{}\"]\n", script.display()));
    let mut vipd = Vipd::start(&host, &file)?;
    wait_until("a call of the hook", 10 * SECOND, || Ok(file_lease.log().contains("asked")))?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;

    // The hanging process has neither the lock nor the sockets of the killed daemon.
    vipd.process.kill()?;
    vipd.process.wait(SECOND)?;
    let mut vipd = Vipd::start(&host, &file)?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;
    Ok(())
}

/// A control group that allows no further threads.
struct NoThreads {
    mount: PathBuf,
    group: PathBuf,
}

impl NoThreads {
    /// `None` if the kernel's control groups are used otherwise.
    fn around(host: &Host, pid: i32) -> Result<Option<Self>> {
        let path = host.dir().join("pids");
        std::fs::create_dir_all(&path).map_err(Error::io("make a directory"))?;
        let group = path.join(format!("vipd-lab-{pid}"));
        if mount(Some("none"), &path, Some("cgroup"), MsFlags::empty(), Some("pids")).is_err() {
            return Ok(None);
        }
        let this = Self { mount: path, group };
        std::fs::create_dir(&this.group).map_err(Error::io("make a control group"))?;
        this.put("cgroup.procs", &pid.to_string())?;
        let count = std::fs::read_to_string(this.group.join("pids.current"))
            .map_err(Error::io("count threads"))?;
        this.put("pids.max", count.trim())?;
        Ok(Some(this))
    }

    fn put(&self, file: &str, text: &str) -> Result {
        std::fs::write(self.group.join(file), text).map_err(Error::io(format!("write {file}")))
    }
}

impl Drop for NoThreads {
    fn drop(&mut self) {
        let _ = wait_until("an empty control group", 5 * SECOND, || {
            let pids = std::fs::read_to_string(self.group.join("cgroup.procs"));
            Ok(pids.is_ok_and(|pids| pids.is_empty()))
        });
        let _ = std::fs::remove_dir(&self.group);
        let _ = umount2(&self.mount, MntFlags::MNT_DETACH);
    }
}

#[test]
fn vipd_survives_when_the_host_can_start_no_thread() -> Result {
    let lab = Lab::new("no-threads")?;
    let host = host(&lab, "hap1", 132)?;
    let mut vipd = Vipd::start(&host, &file(""))?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;
    let Some(_limit) = NoThreads::around(&host, vipd.process.pid())? else { return Ok(()) };
    // This writes to the disk, which needs a thread.
    let output = vipd.ctl(&["maintenance", "on"])?;
    assert!(output.status.success(), "{output:?}\n{}", vipd.process.log());
    vipd.wait_role(GROUP, "active", SECOND)?;
    // The daemon ends before its control group.
    drop(vipd);
    Ok(())
}

#[test]
fn a_disk_that_does_not_answer_delays_a_reload_and_nothing_else() -> Result {
    let mut cluster = ThreeNodes::new("stuck-disk", Kind::Lease)?;
    let dir = cluster.hosts[0].dir().to_owned();
    let disk = StuckDisk::make(&dir)?;
    symlink(disk.path(), dir.join("state")).map_err(Error::io("link a directory"))?;
    cluster.start_all(&cluster.config())?;
    cluster.wait_ready()?;

    disk.freeze()?;
    let more = cluster.builder().group(Group::numbered("more", 86));
    cluster.hosts[0].write("vipd/vipd.toml", &more.text())?;
    let runtime = cluster.vipd(0).runtime().to_string_lossy().into_owned();
    let vipctl = netns_tests::peer::vipd::binary("vipctl")?.to_string_lossy().into_owned();
    let reload =
        cluster.hosts[0].spawn("reload", &[&vipctl, "--runtime-dir", &runtime, "reload"])?;
    for _ in 0..5 {
        pause(100 * MS);
        cluster.vipd(0).status()?;
    }
    disk.thaw()?;
    drop(reload);
    cluster.kill(0);
    Ok(())
}
