//! The images that a machine boots: a kernel of Debian, which is kept, and a file system with the
//! daemon, which is made each time.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};

use crate::peer::vipd::binary;
use crate::{Error, Result, run};

/// This package depends on the current kernel of a release.
const PACKAGE: &str = "linux-image-amd64";
/// The mirror that `debootstrap` also uses.
const MIRROR: &str = "http://deb.debian.org/debian";
/// Where downloads are kept.
const CACHE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/qemu");
/// Time limit for a download.
const DOWNLOAD: Duration = Duration::from_mins(5);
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

/// A Debian release, for its kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Debian 11, with Linux 5.10: BPF maps count as locked memory.
    Bullseye,
    /// Debian 12, with Linux 6.1: BPF programs are filters of `tc`.
    Bookworm,
    /// Debian 13, with Linux 6.12, which has TCX.
    Trixie,
}

impl Release {
    fn codename(self) -> &'static str {
        match self {
            Self::Bullseye => "bullseye",
            Self::Bookworm => "bookworm",
            Self::Trixie => "trixie",
        }
    }
}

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
hostname hap1
ip link set lo up
ip link add eth0 type dummy
ip link set eth0 up
ip addr add 192.0.2.1/24 dev eth0
stty -F /dev/ttyS1 raw -echo
exec </dev/ttyS1 >/dev/ttyS1 2>&1
echo READY
while read -r line; do eval "$line"; echo "::$?"; done
"#;

/// A kernel with its modules.
#[derive(Debug)]
pub(super) struct Kernel {
    root: PathBuf,
    version: String,
}

impl Kernel {
    pub(super) fn image(&self) -> PathBuf {
        self.root.join("boot").join(format!("vmlinuz-{}", self.version))
    }

    fn modules(&self) -> PathBuf {
        self.root.join("lib/modules").join(&self.version)
    }
}

/// Where to look for QEMU: `scripts/deps.sh` only unpacks it if it conflicts with another package.
pub(super) fn search_path() -> String {
    format!("{}:{CACHE}/emulator/usr/bin", std::env::var("PATH").unwrap_or_default())
}

/// Finds the kernel of a release below `target/qemu`, or gets it from a mirror.
pub(super) fn kernel(release: Release) -> Result<Kernel> {
    let base = Path::new(CACHE);
    fs::create_dir_all(base).map_err(Error::io("make target/qemu"))?;
    let lock = File::create(base.join("lock")).map_err(Error::io("make a lock"))?;
    let _one_at_a_time = Flock::lock(lock, FlockArg::LockExclusive)
        .map_err(|(_, errno)| Error::errno("lock target/qemu")(errno))?;
    let root = base.join(release.codename());
    if !root.exists() {
        let partial = base.join(format!("{}.partial", release.codename()));
        let _ = fs::remove_dir_all(&partial);
        fs::create_dir_all(&partial).map_err(Error::io("make target/qemu"))?;
        fetch(&partial, release)?;
        fs::rename(&partial, &root).map_err(Error::io("put the kernel in place"))?;
    }
    let version = only(&root.join("lib/modules"))?;
    Ok(Kernel { root, version })
}

/// Downloads a kernel, with separate package lists: this machine may have another release.
fn fetch(dir: &Path, release: Release) -> Result {
    let apt = dir.join("apt");
    fs::create_dir_all(apt.join("lists/partial")).map_err(Error::io("make target/qemu"))?;
    let sources = format!("deb {MIRROR} {} main\n", release.codename());
    fs::write(apt.join("sources.list"), sources).map_err(Error::io("write a list of sources"))?;
    let apt = apt.display();
    let options = [
        format!("-oDir::State::lists={apt}/lists"),
        format!("-oDir::Etc::sourcelist={apt}/sources.list"),
        "-oDir::Etc::sourceparts=-".to_owned(),
        format!("-oDir::Cache={apt}"),
        "-oAPT::Sandbox::User=root".to_owned(),
    ];
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let apt = |program, words: &[&'static str]| [&[program], &*options, words].concat();
    run::output(&apt("apt-get", &["-q", "update"]), "", DOWNLOAD)?;
    let depends = run::output(&apt("apt-cache", &["depends", PACKAGE]), "", DOWNLOAD)?.stdout;
    let depends = String::from_utf8_lossy(&depends);
    let package = depends.lines().find_map(|l| l.trim().strip_prefix("Depends: "));
    let package = package.ok_or_else(|| Error::Answer {
        what: format!("apt-cache depends {PACKAGE}"),
        text: depends.to_string(),
    })?;
    let got = Command::new("timeout")
        .args([&DOWNLOAD.as_secs().to_string(), "apt-get"])
        .args(&options)
        .args(["download", "-q", package])
        .current_dir(dir)
        .stdin(Stdio::null())
        .output()
        .map_err(Error::io("run apt-get download"))?;
    if !got.status.success() {
        return Err(Error::Command {
            command: format!("apt-get download {package}"),
            status: got.status.to_string(),
            output: String::from_utf8_lossy(&got.stderr).into_owned(),
        });
    }
    fs::remove_dir_all(dir.join("apt")).map_err(Error::io("remove lists of packages"))?;
    let file = dir.join(only(dir)?).display().to_string();
    let to = dir.display().to_string();
    run::output(&["dpkg", "-x", &file, &to], "", DOWNLOAD)?;
    fs::remove_file(file).map_err(Error::io("remove a package"))?;
    if !dir.join("lib").exists() {
        symlink("usr/lib", dir.join("lib")).map_err(Error::io("link /lib"))?;
    }
    let kernel = only(&dir.join("lib/modules"))?;
    run::output(&["depmod", "-b", &to, &kernel], "", DOWNLOAD).map(drop)
}

/// The name of the only entry of a directory.
fn only(dir: &Path) -> Result<String> {
    let what = format!("list {}", dir.display());
    let first = fs::read_dir(dir).map_err(Error::io(what.clone()))?.flatten().next();
    let first = first.ok_or_else(|| Error::Answer { what, text: "nothing".to_owned() })?;
    Ok(first.file_name().to_string_lossy().into_owned())
}

/// An empty disk. Its file system has a journal, because tests reset the machine.
pub(super) fn disk(dir: &Path) -> Result<PathBuf> {
    let path = dir.join("state.img");
    let file = File::create(&path).map_err(Error::io("make a disk"))?;
    file.set_len(8 << 20).map_err(Error::io("make a disk"))?;
    run::stdout(&["mkfs.ext4", "-q", &path.display().to_string()])?;
    Ok(path)
}

/// The root file system of a machine. `watchdog` are parameters of the watchdog module; `programs`
/// are added to those of vipd, and with them the modules for tests of the network.
pub(super) fn initrd(
    dir: &Path,
    kernel: &Kernel,
    watchdog: &str,
    programs: &[PathBuf],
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
    copy("/bin/busybox".as_ref(), &root.join("bin/busybox"))
        .or_else(|_| copy("/usr/bin/busybox".as_ref(), &root.join("bin/busybox")))?;
    let network = if programs.is_empty() { [].as_slice() } else { &NETWORK_MODULES };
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
        fs::create_dir_all(to.parent().unwrap_or(&root)).map_err(Error::io("make a directory"))?;
        copy(library.as_ref(), &to)?;
    }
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
