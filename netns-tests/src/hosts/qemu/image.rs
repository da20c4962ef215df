//! The file systems of a machine, which are made each time it is started.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::architecture::Architecture;
use super::debian::{self, Kernel, Release};
use crate::peer::vipd::binary;
use crate::{Error, Result, run};

/// Modules that the machine loads, in this order, each after its dependencies.
const MODULES: [&str; 12] = [
    "i6300esb",
    "dummy",
    "virtio_pci",
    "virtio_blk",
    "ext4",
    "sch_ingress",
    "cls_bpf",
    "veth",
    "tun",
    "bridge",
    // The next module requests this one when it is loaded.
    "crc32c_generic",
    "nf_tables",
];

/// Further modules of a machine for tests of the network.
const NETWORK_MODULES: [&str; 13] = [
    "ip_vs",
    "ip_vs_rr",
    "bonding",
    "8021q",
    "vrf",
    "ifb",
    "cls_u32",
    "act_mirred",
    "nf_conntrack_netlink",
    "nft_chain_nat",
    "nft_nat",
    "nft_ct",
    "tcp_diag",
];

/// Sets the machine up, then runs the commands from the serial line.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/usr/bin:/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mount -t bpf bpf /sys/fs/bpf
mount -t tmpfs cgroup /sys/fs/cgroup
mkdir /sys/fs/cgroup/freezer
mount -t cgroup -o freezer cgroup /sys/fs/cgroup/freezer
while read -r module parameters; do insmod /modules/$module $parameters; done </modules/list
mount -t ext4 /dev/vda /state
sysctl -q -p /etc/sysctl.conf
hostname hap1
ip link set lo up
ip link add eth0 type dummy
ip link set eth0 up
ip addr add 192.0.2.1/24 dev eth0
stty -F $commands raw -echo
exec <$commands >$commands 2>&1
echo READY
# `read` loses what it has read when a child of its shell ends. A subshell has no children.
while line=$(read -r line && printf %s "$line"); do eval "$line"; echo "::$?"; done
"#;

/// Where the programs of a machine come from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Programs<'a> {
    /// vipd as it was built for the tests, and these further programs of this machine.
    Native(&'a [PathBuf]),
    /// This package of vipd for arm64, and the programs of Debian that a cluster needs.
    Arm64(&'a Path),
}

impl Programs<'_> {
    pub(super) fn architecture(self) -> Architecture {
        match self {
            Self::Native(_) => Architecture::NATIVE,
            Self::Arm64(_) => Architecture::Arm64,
        }
    }

    pub(super) fn is_only_vipd(self) -> bool {
        matches!(self, Self::Native([]))
    }
}

/// An empty disk. Its file system has a journal, because tests reset the machine.
pub(super) fn disk(dir: &Path) -> Result<PathBuf> {
    let path = dir.join("state.img");
    let file = File::create(&path).map_err(Error::io("make a disk"))?;
    file.set_len(8 << 20).map_err(Error::io("make a disk"))?;
    run::stdout(&["mkfs.ext4", "-q", &path.display().to_string()])?;
    Ok(path)
}

/// The root file system of a machine. `watchdog` are parameters of the watchdog module. With
/// more programs than those of vipd, it also gets the modules for tests of the network.
pub(super) fn initrd(
    dir: &Path,
    kernel: &Kernel,
    watchdog: &str,
    programs: Programs<'_>,
) -> Result<PathBuf> {
    let root = dir.join("root");
    let make = |name: &str| {
        fs::create_dir_all(root.join(name)).map_err(Error::io(format!("make /{name} of a machine")))
    };
    for name in
        ["bin", "usr/bin", "dev", "proc", "sys", "run", "tmp", "mnt", "state", "modules", "etc"]
    {
        make(name)?;
    }
    match programs {
        Programs::Native(more) => add_native(&root, more)?,
        Programs::Arm64(package) => add_arm64(&root, package)?,
    }
    fs::write(root.join("etc/sysctl.conf"), kernel.sysctls()?)
        .map_err(Error::io("write sysctls"))?;
    let network = if programs.is_only_vipd() { [].as_slice() } else { &NETWORK_MODULES };
    modules(&root.join("modules"), kernel, network, watchdog)?;
    // A proxy that is a command runs as nobody.
    let nobody = "root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n";
    fs::write(root.join("etc/passwd"), nobody).map_err(Error::io("write /etc/passwd"))?;
    let group = "root:x:0:\nnogroup:x:65534:\n";
    fs::write(root.join("etc/group"), group).map_err(Error::io("write /etc/group"))?;
    let init = root.join("init");
    fs::write(&init, INIT).map_err(Error::io("write /init"))?;
    run::stdout(&["chmod", "755", &init.display().to_string()])?;
    symlink("/proc/self/mounts", root.join("etc/mtab")).map_err(Error::io("link"))?;
    pack(&root, &dir.join("initrd"))
}

fn add_native(root: &Path, programs: &[PathBuf]) -> Result {
    copy("/bin/busybox".as_ref(), &root.join("bin/busybox"))
        .or_else(|_| copy("/usr/bin/busybox".as_ref(), &root.join("bin/busybox")))?;
    let mut libraries = BTreeSet::new();
    let programs = programs.iter().cloned().map(Ok);
    for program in ["vipd", "vipctl"].into_iter().map(binary).chain(programs) {
        let from = program?;
        let name = from.file_name().unwrap_or_default();
        let [of, to] = [&from, &root.join("usr/bin").join(name)].map(|p| p.display().to_string());
        run::stdout(&["strip", "-o", &to, &of])?;
        libraries.extend(needed(&run::stdout(&["ldd", &of])?));
    }
    for library in libraries {
        let to = root.join(library.trim_start_matches('/'));
        fs::create_dir_all(to.parent().unwrap_or(root)).map_err(Error::io("make a directory"))?;
        copy(library.as_ref(), &to)?;
    }
    Ok(())
}

fn add_arm64(root: &Path, package: &Path) -> Result {
    let packages = ["busybox-static", "iproute2", "util-linux"];
    let tools = debian::unpack("arm64-tools", Release::Bookworm, Architecture::Arm64, &packages)?;
    copy(&tools.join("bin/ip"), &root.join("usr/bin/ip"))?;
    let [tools, root, package] = [&tools, root, package].map(|path| path.display().to_string());
    for path in ["bin/busybox", "usr/bin/prlimit", "usr/bin/setpriv", "lib", "usr/lib"] {
        run::stdout(&["cp", "-a", &format!("{tools}/{path}"), &format!("{root}/{path}")])?;
    }
    run::stdout(&["dpkg-deb", "--extract", &package, &root]).map(drop)
}

fn copy(from: &Path, to: &Path) -> Result {
    let what = format!("copy {} into a machine", from.display());
    fs::copy(from, to).map(drop).map_err(Error::io(what))
}

/// The paths in what `ldd` prints.
fn needed(ldd: &str) -> impl Iterator<Item = String> {
    let words = ldd.split_whitespace().filter(|word| word.starts_with('/'));
    words.map(str::to_owned).collect::<Vec<_>>().into_iter()
}

/// Copies the modules and their dependencies into the machine, with a list in the order of loading.
fn modules(to: &Path, kernel: &Kernel, more: &[&str], watchdog: &str) -> Result {
    let from = kernel.modules();
    let read =
        |name: &str| fs::read_to_string(from.join(name)).map_err(Error::io(format!("read {name}")));
    let (depends, built_in) = (read("modules.dep")?, read("modules.builtin")?);
    let mut list: Vec<&str> = Vec::new();
    for module in MODULES.iter().chain(more) {
        let file = format!("/{module}.ko");
        if built_in.lines().any(|line| line.ends_with(&file)) {
            continue;
        }
        // The file may be compressed.
        let is_it = |line: &&str| line.split(':').next().is_some_and(|path| path.contains(&file));
        let line = depends.lines().find(is_it);
        let line = line.ok_or_else(|| Error::Answer {
            what: "the modules of Debian's kernel".to_owned(),
            text: format!("no {module}"),
        })?;
        let (path, needs) = line.split_once(':').unwrap_or((line, ""));
        // Indirect dependencies are at the end of a line.
        let chain = needs.split_whitespace().rev().chain([path]);
        for path in chain {
            if !list.contains(&path) {
                list.push(path);
            }
        }
    }
    let mut text = String::new();
    for path in list {
        let name = path.rsplit('/').next().unwrap_or(path);
        copy(&from.join(path), &to.join(name))?;
        let name = if let Some(plain) = name.strip_suffix(".xz") {
            run::stdout(&["xz", "-d", &to.join(name).display().to_string()])?;
            plain
        } else {
            name
        };
        let parameters = if name == "i6300esb.ko" { watchdog } else { "" };
        text.push_str(&format!("{name} {parameters}\n"));
    }
    fs::write(to.join("list"), text).map_err(Error::io("write a list of modules"))
}

fn pack(root: &Path, to: &Path) -> Result<PathBuf> {
    let mut names = vec![".".to_owned()];
    list(root, root, &mut names)?;
    let file = File::create(to).map_err(Error::io("make an initrd"))?;
    let mut cpio = Command::new("cpio")
        .args(["--quiet", "-o", "-H", "newc"])
        .current_dir(root)
        .stdin(Stdio::piped())
        .stdout(file)
        .spawn()
        .map_err(Error::io("run cpio"))?;
    if let Some(mut stdin) = cpio.stdin.take() {
        std::io::Write::write_all(&mut stdin, names.join("\n").as_bytes())
            .map_err(Error::io("write to cpio"))?;
    }
    let status = cpio.wait().map_err(Error::io("wait for cpio"))?;
    if status.success() {
        return Ok(to.to_owned());
    }
    let (command, status) = ("cpio".to_owned(), status.to_string());
    Err(Error::Command { command, status, output: String::new() })
}

/// Everything below `dir`, by its path from `root`; a directory before what is in it.
fn list(root: &Path, dir: &Path, names: &mut Vec<String>) -> Result {
    for entry in fs::read_dir(dir).map_err(Error::io("list a directory"))?.flatten() {
        let path = entry.path();
        if let Ok(name) = path.strip_prefix(root) {
            names.push(name.display().to_string());
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            list(root, &path, names)?;
        }
    }
    Ok(())
}
