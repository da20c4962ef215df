//! The packages on the oldest and the newest systemd: three hosts are installed, and vipd and the
//! proxy are killed while a client watches.
//!
//! Needs root, `debootstrap`, `systemd-nspawn` and `rpmbuild`; the first run also needs a Debian
//! mirror and `ziglang` for pip.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::config::{Config, Group};
use netns_tests::nspawn::{DEBIAN_11, DEBIAN_13, Host as Machine, Release, Rootfs};
use netns_tests::three_nodes::KEY;
use netns_tests::{Host, HttpProbe, Lab, Result, ServiceMonitor, Stamp, Watch, guide};

const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
const PORT: u16 = 5000;
/// Port of the echo servers, which answer without HAProxy.
const ECHO: u16 = 7;
const EVERY: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(40);
const HOOK: &str = "#!/bin/sh\nid -un >/var/lib/vipd-commands/user\n";

/// A kind of package, and the commands that install it as `/root/package`.
type Package = (&'static str, &'static str);
const DEB: Package = ("deb", "dpkg -i /root/package");
/// The database of Debian's rpm knows nothing of what dpkg has installed.
const RPM: Package = ("rpm", "rpm -U --nodeps --replacepkgs /root/package");
const TAR: Package = (
    "tar",
    "tar -C / -xf /root/package; systemd-sysusers; /usr/lib/vipd/move-members; systemctl daemon-reload",
);

/// The lease outlasts a restart of vipd, also on a busy machine. Only vipd starts the proxy.
fn config() -> String {
    let proxy = "proxy = { unit = \"haproxy.service\", run = \"active\" }";
    Config::with_nodes(3)
        .secret("/etc/vipd/secret")
        .lease(Duration::from_secs(5))
        .group(Group::new("web", 85).address(format!("{VIP}/24")).keys(proxy))
        .tables("[[hook]]\nrun = [\"/etc/vipd/notify\"]")
        .text()
}

/// Three hosts that serve, and a client that asks all the time.
struct Scene {
    probe: HttpProbe,
    monitor: ServiceMonitor,
    machines: Vec<Machine>,
    watch: Watch,
    _hosts: Vec<Host>,
    _lab: Lab,
}

impl Scene {
    fn start(label: &str, release: Release, packages: [Package; 3]) -> Result<Self> {
        guide::make_portable();
        let rootfs = Rootfs::ensure_release(release).unwrap_or_else(|e| panic!("{e}"));
        let (lab, watch) = (Lab::new(label)?, Watch::new());
        let (mut hosts, mut machines) = (Vec::new(), Vec::new());
        for (n, package) in (1..).zip(packages) {
            let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
            host.echo(ECHO)?;
            watch.follow(&host)?;
            machines.push(install(&rootfs, &lab, &host, package));
            hosts.push(host);
        }
        for machine in &machines {
            machine.sh("vipctl check; systemctl enable --now vipd");
        }
        let client = lab.host("client", &["192.168.34.10/24"])?;
        let probe = HttpProbe::start(&client, (VIP, PORT).into(), EVERY, SECOND)?;
        let monitor = ServiceMonitor::start(&client, &hosts, (VIP, ECHO), EVERY)?;
        hosts.push(client);
        let scene = Self { probe, monitor, machines, watch, _hosts: hosts, _lab: lab };
        scene.wait_until_served("the start", Stamp::now())?;
        Ok(scene)
    }

    /// Waits until all hosts are well and the client gets answers, and returns the holder.
    fn wait_until_served(&self, after: &str, since: Stamp) -> Result<&Machine> {
        for machine in &self.machines {
            machine.wait_until("vipctl status >/dev/null");
        }
        self.answering(after, since)
    }

    /// Waits until the client gets an answer, and returns the host that gave it.
    fn answering(&self, after: &str, since: Stamp) -> Result<&Machine> {
        let by = self.probe.wait_answer(Stamp::now(), TIMEOUT)?.host;
        let gap = self.probe.timeline().outage_after(since).length();
        println!("{after}: served by {by}, longest gap {gap:?}");
        Ok(self.machines.iter().find(|machine| machine.name() == by).expect("a host"))
    }

    /// Kills vipd and then the proxy on the holder, and shuts it down.
    fn survives_faults(mut self) -> Result {
        let holder = self.answering("no fault", Stamp::now())?;
        holder.wait_until("grep -qx vipd-commands /var/lib/vipd-commands/user");
        holder.sh("vipctl doctor");

        let (since, changes) = (Stamp::now(), self.watch.holders(IpAddr::V4(VIP)).len());
        kill(holder, "vipd");
        assert_eq!(self.wait_until_served("vipd killed", since)?.name(), holder.name());
        assert_eq!(holder.sh("journalctl -q -u vipd-cleanup"), "", "systemd has not given up");
        assert_eq!(self.watch.holders(IpAddr::V4(VIP)).len(), changes, "the address stayed");

        let since = Stamp::now();
        kill(holder, "haproxy");
        let name = self.answering("the proxy killed", since)?.name().to_owned();

        let since = Stamp::now();
        let at = self.machines.iter().position(|machine| machine.name() == name).expect("a host");
        self.machines[at].begin_reboot().unwrap_or_else(|e| panic!("{e}"));
        assert_ne!(self.answering("a reboot", since)?.name(), name);
        self.machines[at].power_on().unwrap_or_else(|e| panic!("{e}"));
        self.machines[at].wait_until("systemctl is-active -q vipd");
        let log = self.machines[at].sh("journalctl -b -1 -u vipd");
        assert!(!log.contains("cannot be stopped"), "{log}");
        assert_eq!(self.monitor.report(Stamp::default()).overlaps(), []);
        Ok(())
    }
}

/// Boots a host with HAProxy, and installs and configures vipd there.
fn install(rootfs: &Rootfs, lab: &Lab, host: &Host, (kind, command): Package) -> Machine {
    let netns = format!("/run/netns/{}", host.namespace());
    let haproxy = format!(
        "defaults\n    mode http\n    timeout client 5s\n    timeout server 5s\n    \
         timeout connect 1s\nfrontend front\n    bind :{PORT}\n    \
         http-request return status 200 hdr x-proxy {}\n",
        host.name()
    );
    let drop_in = "/etc/systemd/system/haproxy.service.d/vipd.conf";
    let booted = Machine::boot_from(rootfs, host.name(), Some(&netns)).and_then(|machine| {
        let package = guide::pack(kind, lab.dir());
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        assert!(name.contains(vipd::cli::VERSION), "{name}");
        machine.copy_in(&package, "/root/package", 0o644)?;
        machine.write("/etc/haproxy/haproxy.cfg", haproxy.as_bytes(), 0o644)?;
        machine.write(drop_in, b"[Service]\nRestart=no\n", 0o644)?;
        machine.sh("systemctl disable --now haproxy");
        // As after the first builds of vipd, which had one group for everything.
        machine.sh("systemd-sysusers --inline 'u vipd -'; useradd -G vipd alice");
        machine.sh(command);
        let groups = machine.sh("id -nG alice | xargs -n1 | sort | xargs");
        assert_eq!(groups, "alice vipd-monitor vipd-operator", "{kind}");
        machine.write("/etc/vipd/vipd.toml", config().as_bytes(), 0o644)?;
        machine.write("/etc/vipd/secret", KEY.as_bytes(), 0o600)?;
        machine.write("/etc/vipd/notify", HOOK.as_bytes(), 0o755)?;
        machine.sh("chown vipd /etc/vipd/secret");
        Ok(machine)
    });
    booted.unwrap_or_else(|e| panic!("{e}"))
}

fn main_pid(unit: &str) -> String {
    format!("systemctl show -P MainPID {unit}")
}

/// Kills the processes of a unit, and waits until it runs again.
fn kill(machine: &Machine, unit: &str) {
    let before = machine.sh(&main_pid(unit));
    machine.sh(&format!("pkill -KILL -P {before} || true; kill -KILL {before} || true"));
    let is_new = format!("[ \"$({})\" != {before} ]", main_pid(unit));
    machine.wait_until(&format!("{is_new} && systemctl is-active -q {unit}"));
}

/// What systemd has against the units of the package.
fn complaints(machine: &Machine) -> String {
    let units = machine.sh("cd /usr/lib/systemd/system; ls vipd*");
    units.lines().map(|unit| machine.complaints(unit)).collect()
}

#[test]
fn the_deb_the_rpm_and_the_archive_serve_on_debian_11() -> Result {
    let scene = Scene::start("debian11", DEBIAN_11, [DEB, RPM, TAR])?;
    assert_eq!(complaints(&scene.machines[0]), "");
    scene.survives_faults()
}

#[test]
fn the_deb_serves_on_debian_13_without_polkit() -> Result {
    let scene = Scene::start("debian13", DEBIAN_13, [DEB; 3])?;
    assert_eq!(complaints(&scene.machines[0]), "");
    scene.survives_faults()
}

/// Also shows that the disk is used again although this systemd cannot mount it into the sandbox.
#[test]
fn the_rpm_restarts_vipd_after_an_upgrade_and_hands_over_when_it_is_removed() -> Result {
    let scene = Scene::start("rpm", DEBIAN_11, [RPM; 3])?;
    let holder = scene.answering("no fault", Stamp::now())?;
    holder.sh("id -nG vipd | grep -w haproxy");
    let (since, before) = (Stamp::now(), holder.sh(&main_pid("vipd")));
    holder.sh(RPM.1);
    assert_ne!(holder.sh(&main_pid("vipd")), before);
    assert_eq!(scene.wait_until_served("an upgrade", since)?.name(), holder.name());

    let since = Stamp::now();
    holder.sh("rpm -e vipd");
    assert_ne!(scene.answering("a removal", since)?.name(), holder.name());
    holder.sh("test -e /etc/vipd/vipd.toml; test ! -e /run/vipd-bpf; test ! -e /usr/lib/vipd");
    holder.sh(RPM.1);
    holder.sh("systemctl is-enabled vipd");

    // As a new voter, it must write to its state directory.
    holder.sh("rm /var/lib/vipd/*; mount --bind /var /var; mount -o remount,bind,ro /var");
    holder.sh("systemctl start vipd");
    holder.wait_until("vipctl status --json | grep -q disk-failing");
    holder.sh("mount -o remount,bind,rw /var");
    holder.wait_until("test -s /var/lib/vipd/record");
    Ok(())
}
