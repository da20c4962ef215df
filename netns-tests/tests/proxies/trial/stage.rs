//! The hosts of a story: systemd, the proxy, the package, and the file that `vipctl init` writes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use netns_tests::nspawn::{Host as Machine, Rootfs};
use netns_tests::three_nodes::VIP;
use netns_tests::{Host, Lab, Result, Watch, guide, run, wait_until};

use super::application::Application;
use super::files::{
    APPLICATION, APPLICATION_PORT, LOG, PEM, ProxyFile, SECOND_PORT, SIDE_PORT, STAGING_PORT,
    TLS_PORT, first_ports,
};
use super::keepalived;
use super::protocols::Protocol;
use super::story::{Feature, Proxy, Story};

pub(super) const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 0, 0x85);
pub(super) const CLIENT: &str = "192.168.34.10";
const FILE: &str = "/etc/vipd/vipd.toml";

const PACKAGES: &str = "nginx apache2 pgbouncer dnsmasq postfix keepalived curl socat";
const FINISH: &str = r#"chroot "$root" systemctl disable haproxy nginx apache2 pgbouncer dnsmasq postfix keepalived"#;

/// The program that moves the address.
#[derive(Clone, Copy, Debug)]
pub(super) enum Daemon {
    Vipd,
    Keepalived,
}

pub(super) struct Stage {
    pub(super) story: Story,
    pub(super) machines: Vec<Machine>,
    pub(super) hosts: Vec<Host>,
    pub(super) client: Host,
    pub(super) backend: Host,
    pub(super) protocol: Protocol,
    pub(super) watch: Watch,
    _applications: Vec<Application>,
    pub(super) lab: Lab,
}

fn root() -> Rootfs {
    Rootfs::ensure_with("trial-2", PACKAGES, FINISH).expect("a root file system")
}

#[test]
#[ignore = "scripts/netns.sh runs it first: the others need its result"]
fn helper_makes_the_root_file_system_of_the_trial() {
    root();
}

/// The address of host number `n`, in the family of `like`.
pub(super) fn own_address(n: usize, like: IpAddr) -> IpAddr {
    let last = 132 + u8::try_from(n).expect("few hosts");
    if like.is_ipv4() {
        Ipv4Addr::new(192, 168, 34, last).into()
    } else {
        Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 1, last.into()).into()
    }
}

/// The file with which host number `n` begins.
pub(super) fn first_file(story: &Story, n: usize) -> ProxyFile {
    ProxyFile {
        own_address: own_address(n, VIP.into()).to_string(),
        ports: first_ports(story),
        has_ipv6: story.has(Feature::TwoFamilies),
        has_site: false,
        extra: "",
    }
}

impl Stage {
    /// Host number `n` gets `packages[n]`, or else the package of this build.
    pub(super) fn set_up(story: &Story, daemon: Daemon, packages: &[PathBuf]) -> Result<Self> {
        let root = root();
        let lab = Lab::new("trial")?;
        let backend = lab.host("backend", &[&format!("{APPLICATION}/24"), "fd00:34::20/64"])?;
        let client = lab.host("client", &[&format!("{CLIENT}/24"), "fd00:34::10/64"])?;
        let ports = [APPLICATION_PORT, SECOND_PORT, SIDE_PORT, STAGING_PORT];
        let mut applications = ports
            .into_iter()
            .map(|port| Application::start(&backend, port))
            .collect::<Result<Vec<_>>>()?;
        let pem = make_certificate(lab.dir())?;

        let mut packages = packages.to_vec();
        if packages.len() < story.hosts {
            packages.resize(story.hosts, guide::package(lab.dir()));
        }

        let watch = Watch::new();
        let (mut hosts, mut machines) = (Vec::new(), Vec::new());
        for (n, package) in packages.iter().enumerate().take(story.hosts) {
            let v4 = format!("{}/24", own_address(n, VIP.into()));
            let v6 = format!("{}/64", own_address(n, VIP6.into()));
            let host = lab.host(&format!("hap{}", n + 1), &[&v4, &v6])?;
            host.ip(&format!("route add default via {APPLICATION}"))?;
            watch.follow(&host)?;
            prepare_network(story, &host)?;
            applications.push(Application::start(&host, APPLICATION_PORT)?);

            let netns = format!("/run/netns/{}", host.namespace());
            let machine = Machine::boot_from(&root, host.name(), Some(&netns)).expect("a host");
            machine.copy_in(&pem, PEM, 0o644).expect("the certificate");
            machine.copy_in(package, "/root/vipd.deb", 0o644).expect("the package");
            start_proxy(story, &machine, &first_file(story, n));

            hosts.push(host);
            machines.push(machine);
        }

        let stage = Self {
            story: story.clone(),
            machines,
            hosts,
            client,
            backend,
            protocol: Protocol::new(story.proxy, &pem),
            watch,
            _applications: applications,
            lab,
        };
        match daemon {
            Daemon::Vipd => stage.start_vipd(),
            Daemon::Keepalived => stage.start_keepalived()?,
        }
        Ok(stage)
    }

    fn start_keepalived(&self) -> Result {
        for (n, machine) in self.machines.iter().enumerate() {
            keepalived::start(&self.story, machine, 150 - n);
            let has_holder = || Ok(self.watch.events().iter().any(|event| event.ip == VIP));
            wait_until("a holder", Duration::from_secs(30), has_holder)?;
        }
        Ok(())
    }

    fn start_vipd(&self) {
        let (first, others) = self.machines.split_first().expect("a host");
        let argument = |(n, machine): (usize, &Machine)| {
            format!(" {}={}", machine.name(), own_address(n + 1, VIP.into()))
        };
        let names: Vec<_> = others.iter().enumerate().map(argument).collect();
        let proxy = if self.story.proxy == Proxy::Postfix { "--proxy postfix@-" } else { "" };
        first.sh(&format!("vipctl init {proxy} --address {VIP}{}", names.concat()));

        if self.story.has(Feature::TwoFamilies) {
            first.sh(&format!("sed -i '/^addresses/s|]|, \"{VIP6}/64\"]|' {FILE}"));
        }
        if self.story.has(Feature::ApplicationCheck) {
            first.sh(&format!("cat >>{FILE} <<END\n[[check]]\n{}\nEND", self.application_check()));
        }
        if self.story.has(Feature::SideCheck) {
            let check = format!("name = \"side\"\ntcp = \"{APPLICATION}:{SIDE_PORT}\"");
            first.sh(&format!("cat >>{FILE} <<END\n[[check]]\n{check}\nEND"));
        }

        for machine in others {
            for file in [FILE, "/etc/vipd/secret"] {
                let mode = first.path(file).metadata().expect("the file").mode() & 0o777;
                machine.copy_in(&first.path(file), file, mode).expect("a copy");
            }
        }
        for command in ["systemctl enable --now vipd", "vipctl wait"] {
            for machine in &self.machines {
                machine.sh(command);
            }
        }
    }

    fn application_check(&self) -> String {
        if self.story.proxy == Proxy::Pool {
            return "name = \"writes\"\npostgresql = \"127.0.0.1:5000\"\nuser = \"vipd\""
                .to_owned();
        }

        let url = if first_ports(&self.story)[0] == TLS_PORT {
            "\"https://127.0.0.1/health\"\ntls = \"unverified\""
        } else {
            "\"http://127.0.0.1/health\""
        };
        format!(
            "name = \"application\"\nhttp = {url}\ninterval = \"2s\"\ntimeout = \"1s\"\nfall = 3"
        )
    }

    /// The host that took the address last. During a drain, two have it.
    pub(super) fn holder(&self) -> usize {
        let events = self.watch.events();
        let last = events.iter().rfind(|event| event.added && event.ip == VIP).expect("a holder");
        self.number_of(&last.host)
    }

    pub(super) fn number_of(&self, name: &str) -> usize {
        self.hosts.iter().position(|host| host.name() == name).expect("a host of the story")
    }
}

fn make_certificate(dir: &Path) -> Result<PathBuf> {
    let path = dir.join("site.pem");
    let command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - \
         -subj /CN=site.test -addext subjectAltName=DNS:site.test -addext basicConstraints=CA:FALSE";
    let pem = run::stdout(&command.split_whitespace().collect::<Vec<_>>())?;
    std::fs::write(&path, pem).expect("a file in the lab");
    Ok(path)
}

fn prepare_network(story: &Story, host: &Host) -> Result {
    if story.has(Feature::NamedAddresses) {
        host.sysctl("net/ipv4/ip_nonlocal_bind", "1")?;
    }
    if story.has(Feature::RateLimit) {
        // The address of the client stands for many.
        let rule = format!(
            "iifname eth0 ip saddr != {CLIENT} tcp dport {} ct state new \
             meter often {{ ip saddr limit rate over 2/minute burst 5 packets }} reject",
            first_ports(story)[0]
        );
        add_rule(host, "limit_rate", &rule)?;
    }
    Ok(())
}

/// Adds a table with one rule for arriving packets.
pub(super) fn add_rule(host: &Host, table: &str, rule: &str) -> Result {
    let chain = format!("chain arriving {{ type filter hook input priority 0; {rule}; }}");
    nft(host, &format!("table inet {table} {{ {chain}; }}"))
}

pub(super) fn nft(host: &Host, command: &str) -> Result {
    let output = host.run(&["nft", command])?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn start_proxy(story: &Story, machine: &Machine, file: &ProxyFile) {
    machine.write(story.proxy.path(), file.text(story).as_bytes(), 0o644).expect("the file");

    let dns_seconds = if story.has(Feature::PatientResolver) { 9 } else { 6 };
    machine.sh(&format!(
        "dpkg -i /root/vipd.deb
         echo 'unit postfix@-.service' >/etc/vipd/allowed
         echo '\"app\" \"\"' >/etc/pgbouncer/userlist.txt
         printf 'nameserver {APPLICATION}\\noptions timeout:{dns_seconds} attempts:1\\n' >/etc/resolv.conf
         mkfifo -m 666 {LOG}; systemd-run --unit log sh -c 'exec cat <>{LOG} >/dev/null'
         systemctl start {}",
        story.proxy.unit()
    ));
}
