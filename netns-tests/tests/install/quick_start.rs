//! The README's quick start and the Ansible playbook, run as written on two new hosts with systemd,
//! nginx and ssh.

#![allow(clippy::print_stdout, reason = "prints what a reader of the page would see")]

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use netns_tests::guide::{self, block, blocks, document};
use netns_tests::nspawn::{Host as Machine, Rootfs, TRUST_SSH};
use netns_tests::{Host, Lab, Result, Watch, http, wait_until};

const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 34, 85));
const PACKAGES: &str = "nginx openssh-server openssl python3-apt ansible-core";
/// Leaves nginx as the only proxy.
const FINISH: &str = r#"chroot "$root" systemctl disable haproxy"#;

pub(super) fn web_root() -> Rootfs {
    Rootfs::ensure_with("web-1", PACKAGES, &[FINISH, TRUST_SSH].concat())
        .expect("a root file system")
}

/// Two web servers that have the package in root's home directory, and a client.
struct WebPair {
    machines: Vec<Machine>,
    client: Host,
    watch: Watch,
    _lab: Lab,
}

impl WebPair {
    fn boot(label: &str) -> Result<Self> {
        let rootfs = web_root();
        let lab = Lab::new(label)?;
        let package = guide::package(lab.dir());
        let copy = format!("/root/{}", package.file_name().unwrap_or_default().display());
        let watch = Watch::new();
        let mut machines = Vec::new();
        for (name, address) in [("web1", "192.168.34.132/24"), ("web2", "192.168.34.133/24")] {
            let host = lab.host(name, &[address])?;
            watch.follow(&host)?;
            let netns = format!("/run/netns/{}", host.namespace());
            let machine = Machine::boot_from(&rootfs, name, Some(&netns)).expect("a host");
            machine.copy_in(&package, &copy, 0o644).expect("a copy of the package");
            machine.sh(&format!("printf {name} >/var/www/html/index.html"));
            machines.push(machine);
        }
        let client = lab.host("client", &["192.168.34.10/24"])?;
        Ok(Self { machines, client, watch, _lab: lab })
    }

    /// Waits until only one host has the address and answers the client there. Returns its index.
    fn holder(&self) -> Result<usize> {
        let mut name = String::new();
        wait_until("an answer by the only holder", Duration::from_secs(40), || {
            name = http::get(&self.client, (VIP, 80).into(), Duration::from_secs(1))?;
            Ok(self.watch.holders_now(VIP).into_iter().eq([name.clone()]))
        })?;
        Ok(self.machines.iter().position(|machine| machine.name() == name).expect("a host"))
    }
}

/// Runs the commands of a block in root's home directory, and returns their output.
fn run(machine: &Machine, block: &str) -> String {
    let mut output = String::new();
    for line in block.lines() {
        let command = line.trim_start_matches(['#', '$', ' ']);
        let printed = machine.sh(&format!("export HOME=/root; cd; {command}"));
        println!("{}# {command}\n{printed}", machine.name());
        output += &printed;
    }
    output
}

#[test]
fn two_hosts_with_nginx_serve_and_survive_a_drill() -> Result {
    let pair = WebPair::boot("quick")?;
    let readme = document("README.md");
    for (info, text) in blocks(&readme, "## Quick start") {
        match &*info {
            "console each" => pair.machines.iter().for_each(|machine| drop(run(machine, &text))),
            "console web1" => {
                run(&pair.machines[0], &text);
                let before_start = run(&pair.machines[0], "vipctl doctor || true");
                assert!(!before_start.contains("not on a BPF file system"), "{before_start}");
            }
            "console backup" => {
                let backup = 1 - pair.holder()?;
                run(&pair.machines[backup], &text.replace("drill", "drill --yes"));
                assert_eq!(pair.holder()?, backup);
            }
            _ => panic!("on which host? {info}"),
        }
    }
    let shown = block(&guide::all_blocks(&readme), "toml");
    let written = run(&pair.machines[0], "grep -v '^#' /etc/vipd/vipd.toml");
    assert_eq!(written, shown.trim_end());
    for machine in &pair.machines {
        run(machine, "vipctl wait\nvipctl doctor\nvipctl status || true");
    }

    let daily = guide::all_blocks(&document("docs/guides/proxies.md"));
    let holder = pair.holder()?;
    run(&pair.machines[holder], &block(&daily, "console reload"));
    assert_eq!(pair.holder()?, holder);
    let machine = &pair.machines[holder];
    run(machine, &block(&daily, "console standby").replace("web1", machine.name()));
    assert_eq!(pair.holder()?, 1 - holder);
    Ok(())
}

#[test]
#[ignore = "takes long with the others: make test-slow"]
fn the_playbook_sets_up_two_hosts_and_changes_nothing_the_second_time() -> Result {
    let pair = WebPair::boot("ansible")?;
    let controller = &pair.machines[0];
    controller.sh("echo 'password of the test' >/root/.vault-password");
    let page = blocks(&document("docs/guides/ansible.md"), "## Run the playbook");
    run(controller, &block(&page, "console files"));
    run(controller, &block(&page, "console key"));

    let first = run(controller, &block(&page, "console play"));
    assert!(!first.contains("changed=0"), "{first}");
    let holder = pair.holder()?;
    let second = run(controller, &block(&page, "console play"));
    assert_eq!(second.matches("changed=0").count(), 2, "{second}");
    assert_eq!(pair.holder()?, holder);
    Ok(())
}
