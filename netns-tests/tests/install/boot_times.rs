//! After a healthy backup has booted, `vipctl wait` succeeds. These tests print how long that takes.

use std::fmt::Write as _;

use netns_tests::{Lab, Result, Stamp, guide, side_by_side};

use super::unfriendly;
use crate::common::VIP;

const REBOOTS: usize = 3;
const WITNESS: &str = "[[witness]]\nname = \"web3\"\naddress = \"192.168.34.134\"\n";

fn reboot_the_backup(label: &str, nodes: u8, has_witness: bool) -> Result {
    let (rootfs, lab) = (unfriendly::root(), Lab::new(label)?);
    let package = guide::package(lab.dir());
    let add_host = |n: u8| lab.host(&format!("web{n}"), &[&format!("192.168.34.{}/24", 131 + n)]);
    let hosts = (1..=nodes + u8::from(has_witness)).map(add_host).collect::<Result<Vec<_>>>()?;
    let mut machines = side_by_side(hosts.iter(), |host| {
        let machine = unfriendly::boot(&rootfs, host, &package);
        machine.sh("dpkg -i /home/admin/*.deb; ufw allow 8112; ufw allow to 224.0.0.18");
        machine
    });

    let mut init = format!("vipctl init --address {VIP}");
    for n in 2..=nodes {
        write!(init, " web{n}=192.168.34.{}", 131 + n).expect("a string");
    }
    machines[0].sh(&init);
    if has_witness {
        machines[0].sh(&format!("echo '{WITNESS}' >>/etc/vipd/vipd.toml"));
    }
    for (n, machine) in machines.iter().enumerate() {
        for (file, mode) in [("/etc/vipd/vipd.toml", 0o644), ("/etc/vipd/secret", 0o600)] {
            machine.copy_in(&machines[0].path(file), file, mode).expect("a copy of the file");
        }
        let unit = if n < usize::from(nodes) { "vipd" } else { "vipd-witness" };
        machine.sh(&format!("systemctl enable --now {unit}"));
    }
    machines[0].sh("vipctl wait; vipctl move lb web1");

    for _ in 0..REBOOTS {
        machines[0].sh("vipctl wait");
        machines[1].begin_reboot().expect("a shutdown");
        hosts[1].flush_firewall()?;

        let powered_on = Stamp::now();
        machines[1].power_on().expect("a boot");
        machines[1].sh("vipctl wait");
        let time = Stamp::now().since(powered_on);
        println!("{label}: `vipctl wait` succeeded {time:.1?} after the power came on");
    }
    Ok(())
}

#[test]
fn wait_succeeds_after_a_boot_in_a_pair() -> Result {
    reboot_the_backup("pair", 2, false)
}

#[test]
fn wait_succeeds_after_a_boot_in_a_trio() -> Result {
    reboot_the_backup("trio", 3, false)
}

#[test]
fn wait_succeeds_after_a_boot_in_a_pair_with_a_witness() -> Result {
    reboot_the_backup("witness", 2, true)
}
