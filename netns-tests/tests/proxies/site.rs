//! Hosts with systemd, the package and the file of `vipctl init`, and a client.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::three_nodes::VIP;
use netns_tests::{Error, Host, Lab, Result, Watch, guide, wait_until};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const TIMEOUT: Duration = Duration::from_mins(1);
/// How many clients HAProxy accepts.
pub(super) const LIMIT: usize = 10;
const PACKAGES: &str =
    "nginx socat redis-server vsftpd nslcd libnss-ldapd keepalived postgresql-client";
const FINISH: &str =
    r#"chroot "$root" systemctl disable haproxy nginx redis-server vsftpd nslcd keepalived"#;

pub(super) const NGINX: &str = "echo 'pid /run/nginx.pid; events {} http { keepalive_timeout 10m; \
    server { listen 80; return 204; } }' >/etc/nginx/nginx.conf; systemctl enable --now nginx";

fn usual_root() -> Rootfs {
    Rootfs::ensure_with("proxies-2", PACKAGES, FINISH).expect("a root file system")
}

#[test]
#[ignore = "scripts/netns.sh runs it first: the others need its result"]
fn helper_makes_the_root_file_system_of_sites() {
    usual_root();
}

/// How a site is set up.
pub(super) struct Plan<'a> {
    pub(super) label: &'a str,
    pub(super) count: usize,
    /// A script that starts a proxy on each host.
    pub(super) setup: &'a str,
    /// The options of `vipctl init`.
    pub(super) options: &'a str,
    /// A sed script that changes the file.
    pub(super) edit: &'a str,
    /// Another package than that of this build.
    pub(super) package: Option<&'a Path>,
    /// Another root file system than the one with the usual proxies.
    pub(super) root: Option<&'a Rootfs>,
    /// Whether `vipctl wait` must pass on each host.
    pub(super) is_awaited: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn pair(label: &'a str, setup: &'a str) -> Self {
        Self {
            label,
            count: 2,
            setup,
            options: "",
            edit: "",
            package: None,
            root: None,
            is_awaited: true,
        }
    }
}

pub(super) struct Site {
    pub(super) machines: Vec<Machine>,
    pub(super) hosts: Vec<Host>,
    pub(super) client: Host,
    watch: Watch,
    pub(super) lab: Lab,
}

impl Site {
    /// The script `setup` starts a proxy on each host, and the sed script `edit` changes the file.
    pub(super) fn with(label: &str, count: usize, setup: &str, edit: &str) -> Result<Self> {
        Self::start(&Plan { count, edit, ..Plan::pair(label, setup) })
    }

    /// The same with the file that `vipctl init` writes for these options.
    pub(super) fn with_options(
        label: &str,
        count: usize,
        setup: &str,
        options: &str,
    ) -> Result<Self> {
        Self::start(&Plan { count, options, ..Plan::pair(label, setup) })
    }

    /// Hosts that may change their network, with their proxies and the package, before `vipctl init`.
    pub(super) fn tunable(label: &str, count: usize, setup: &str) -> Result<Self> {
        let root = Rootfs::ensure_tunable().expect("a root file system");
        Self::without_file(&Plan { count, root: Some(&root), ..Plan::pair(label, setup) })
    }

    fn without_file(plan: &Plan<'_>) -> Result<Self> {
        let lab = Lab::new(plan.label)?;
        let client = lab.host("client", &["192.168.34.10/24"])?;
        let watch = Watch::new();
        let mut site = Self { machines: Vec::new(), hosts: Vec::new(), client, watch, lab };
        for _ in 0..plan.count {
            site.boot(plan)?;
        }
        Ok(site)
    }

    pub(super) fn start(plan: &Plan<'_>) -> Result<Self> {
        let Plan { count, options, edit, .. } = *plan;
        let site = Self::without_file(plan)?;

        let machines = &site.machines;
        let names: Vec<_> = (2..=count).map(|n| format!("hap{n}=192.168.34.{}", 131 + n)).collect();
        machines[0].sh(&format!("vipctl init {options} --address {VIP} {}", names.join(" ")));
        machines[0].sh(&format!("sed -i '{edit}' /etc/vipd/vipd.toml"));
        for machine in &machines[1..] {
            for file in ["/etc/vipd/vipd.toml", "/etc/vipd/secret"] {
                // Like scp, this keeps the mode, but not the group.
                let mode = machines[0].path(file).metadata().expect("the file").mode() & 0o777;
                machine.copy_in(&machines[0].path(file), file, mode).expect("a copy");
            }
        }
        for machine in machines {
            machine.sh("systemctl enable --now vipd");
        }
        for machine in machines.iter().filter(|_| plan.is_awaited) {
            machine.sh("vipctl wait");
        }
        Ok(site)
    }

    /// Boots one more host, installs the package, and runs the script `setup` there.
    pub(super) fn add_host(&mut self, setup: &str) -> Result {
        self.boot(&Plan::pair("", setup))
    }

    fn boot(&mut self, plan: &Plan<'_>) -> Result {
        let n = self.hosts.len() + 1;
        let host = self.lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
        self.watch.follow(&host)?;

        let root = plan.root.cloned().unwrap_or_else(usual_root);
        let netns = format!("/run/netns/{}", host.namespace());
        self.machines.push(Machine::boot_from(&root, host.name(), Some(&netns)).expect("a host"));
        self.hosts.push(host);

        let package = plan.package.map_or_else(|| guide::package(self.lab.dir()), Path::to_owned);
        self.install(n - 1, &package);
        self.machines[n - 1].sh(plan.setup);
        Ok(())
    }

    /// Installs, upgrades or rolls back vipd on a host.
    pub(super) fn install(&self, host: usize, package: &Path) {
        self.machines[host].copy_in(package, "/root/vipd.deb", 0o644).expect("the package");
        self.machines[host].sh("dpkg -i /root/vipd.deb");
    }

    pub(super) fn holder(&self) -> Option<usize> {
        let holders = self.watch.holders_now(IpAddr::V4(VIP));
        self.hosts.iter().position(|host| holders.contains(host.name()))
    }

    /// Adds lines to the file on all hosts.
    pub(super) fn append(&self, lines: &str) {
        let lines = format!("{lines}\n");
        self.machines[0].write("/root/lines", lines.as_bytes(), 0o644).expect("a file");
        self.machines[0].sh("cd /root; cat /etc/vipd/vipd.toml lines >new; vipctl apply --yes new");
    }

    /// Waits until the cluster is safe, and returns the numbers of its holder and of a backup.
    pub(super) fn settle(&self) -> (usize, usize) {
        for machine in &self.machines {
            machine.sh("vipctl wait");
        }
        let holder = self.holder().expect("a holder");
        (holder, (holder + 1) % self.machines.len())
    }

    pub(super) fn wait_holder(&self, host: usize) -> Result {
        let name = self.hosts[host].name();
        self.watch.wait_holders(IpAddr::V4(VIP), &[name], TIMEOUT).map(drop)
    }

    /// How often a host has added or removed the address.
    pub(super) fn changes(&self) -> usize {
        self.watch.holders(IpAddr::V4(VIP)).len()
    }

    /// A connection that the proxy need not have accepted.
    pub(super) fn open(&self) -> Result<TcpStream> {
        let open = || TcpStream::connect_timeout(&(VIP, 80).into(), SECOND);
        run_in(self.client.namespace(), || open().map_err(Error::io("connect")))
    }

    /// A connection that has been served once.
    pub(super) fn connect(&self) -> Result<TcpStream> {
        let stream = self.open()?;
        request(&stream, SECOND).map_err(Error::io("ask the proxy"))?;
        Ok(stream)
    }

    pub(super) fn wait_for_connection(&self) -> Result<TcpStream> {
        let mut stream = None;
        wait_until("a proxy that serves", TIMEOUT, || {
            stream = Some(self.connect()?);
            Ok(true)
        })?;
        Ok(stream.expect("a connection"))
    }
}

impl Drop for Site {
    #[allow(clippy::print_stdout, reason = "shows why a test has failed")]
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for machine in &self.machines {
            println!("{}", machine.sh("journalctl -u vipd -n 40 -o short-precise"));
        }
    }
}

pub(super) fn request(mut stream: &TcpStream, limit: Duration) -> std::io::Result<()> {
    stream.set_read_timeout(Some(limit))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")?;

    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        answer.extend(byte);
    }
    Ok(())
}
