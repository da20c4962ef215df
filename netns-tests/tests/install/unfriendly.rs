//! A host as a company or a cloud hands it out: `sudo` without root's ssh, a umask of 077, an active
//! firewall, dbus-broker, and a network that needs seconds at boot. It runs nginx.

use std::path::Path;

use netns_tests::Host;
use netns_tests::nspawn::{DEBIAN_13, Host as Machine, Rootfs, TRUST_SSH};

const PACKAGES: &str = "nginx openssh-server openssl python3-apt ansible-core sudo ufw dbus-broker";
const FINISH: &str = r#"
chroot "$root" useradd --create-home --password '*' admin
chroot "$root" sh -c 'mv /root/.ssh /home/admin/; chown -R admin: /home/admin'
printf 'Defaults umask=077, !fqdn\nadmin ALL=(ALL) NOPASSWD: ALL\n' >"$root/etc/sudoers.d/admin"
printf '[Unit]\nBefore=network-online.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sleep 3
[Install]\nWantedBy=network-online.target\n' >"$root/etc/systemd/system/slow-network.service"
chroot "$root" systemctl enable slow-network dbus-broker
chroot "$root" systemctl disable haproxy
sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' "$root/etc/ufw/ufw.conf"
"#;

pub(super) fn root() -> Rootfs {
    Rootfs::ensure_with("web-2", PACKAGES, &[TRUST_SSH, FINISH].concat())
        .expect("a root file system")
}

/// The same with Debian 13, whose ansible-core is 2.19 instead of 2.14.
pub(super) fn root_of_debian_13() -> Rootfs {
    let plain = Rootfs::ensure_release(DEBIAN_13).expect("a root file system");
    plain.extend("web-trixie-1", PACKAGES, &[TRUST_SSH, FINISH].concat()).expect("its packages")
}

/// Debian 12 with a dnsmasq that knows `example.com`.
pub(super) fn root_with_dns() -> Rootfs {
    let zone = r#"echo address=/example.com/192.0.2.1 >"$root/etc/dnsmasq.d/example""#;
    let packages = format!("{PACKAGES} dnsmasq bind9-host");
    Rootfs::ensure_with("web-dns-1", &packages, &[TRUST_SSH, FINISH, zone].concat())
        .expect("a root file system")
}

/// Boots a host whose user `admin` has the package. Only ssh, the web server and echo pass its firewall.
pub(super) fn boot(rootfs: &Rootfs, host: &Host, package: &Path) -> Machine {
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot_from(rootfs, host.name(), Some(&netns)).expect("a host");
    let copy = format!("/home/admin/{}", package.file_name().unwrap_or_default().display());
    machine.copy_in(package, &copy, 0o644).expect("a copy of the package");

    machine.sh("pgrep -x dbus-broker; ufw allow 22,80/tcp; ufw allow 7; ufw --force enable");
    machine.sh(&format!("printf {} >/var/www/html/index.html", host.name()));
    machine
}

/// Types a line as `admin`, and returns what it prints.
pub(super) fn type_line(machine: &Machine, line: &str) -> String {
    machine.write("/run/typed", format!("umask 077; {line}").as_bytes(), 0o644).expect("a file");
    let printed = machine.sh("cd /home/admin; runuser -u admin -- sh -e /run/typed 2>&1");
    println!("{}$ {line}\n{printed}", machine.name());
    printed
}

/// Types the rules for the firewall that a command has printed.
pub(super) fn open_firewall(machine: &Machine, printed: &str) {
    let rules: Vec<_> = printed.lines().filter(|line| line.starts_with("  sudo ufw")).collect();
    type_line(machine, &rules.join(";"));
}

pub(super) fn allow_root_ssh(machine: &Machine) {
    machine.sh("cp -r /home/admin/.ssh /root/");
}
