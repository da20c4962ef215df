//! The commands in the report of `vipctl import`, run as printed on new, unfriendly hosts.

use std::time::Duration;

use netns_tests::nspawn::Host as Machine;
use netns_tests::{Host, Lab, Result, guide, http, side_by_side, wait_until};

use super::unfriendly::{self, type_line};
use crate::common::VIP;

/// web3 only votes. nginx starts after a service of its own.
const CIB: &str = "<cib><configuration>
<crm_config><cluster_property_set><nvpair name='stonith-enabled' value='false'/></cluster_property_set></crm_config>
<nodes><node id='1' uname='web1'/><node id='2' uname='web2'/><node id='3' uname='web3'/></nodes>
<resources><group id='site'>
<primitive id='ip' class='ocf' provider='heartbeat' type='IPaddr2'>
<instance_attributes><nvpair name='ip' value='192.168.34.85'/></instance_attributes></primitive>
<primitive id='first' class='systemd' type='slow-network'/>
<primitive id='server' class='systemd' type='nginx'/>
</group></resources>
<constraints><rsc_location id='away' rsc='site' node='web3' score='-INFINITY'/></constraints>
</configuration></cib>";

/// Only web1 has the instance `extra`. Its notify script may not run.
const KEEPALIVED: &str = "global_defs {\nenable_script_security\n}
vrrp_instance site {\ninterface eth0\nvirtual_router_id 85\n@web1 priority 150\n@web2 priority 100
notify_master /bin/true\nvirtual_ipaddress {\n192.168.34.85/24\n}\n}
@web1 vrrp_instance extra {\n@web1 interface eth0\n@web1 virtual_router_id 86
@web1 virtual_ipaddress {\n@web1 192.168.34.86/24\n@web1 }\n@web1 }\n";

struct Imported {
    machines: Vec<Machine>,
    client: Host,
    report: String,
    _lab: Lab,
}

impl Imported {
    /// Imports `file` on web1, where it is called `old`, and copies the new files to the other hosts.
    fn new(label: &str, count: u8, file: &str, sources: &str) -> Result<Self> {
        let (rootfs, lab) = (unfriendly::root(), Lab::new(label)?);
        let package = guide::package(lab.dir());
        let (mut hosts, mut command) = (Vec::new(), format!("sudo vipctl import {sources}"));
        for n in 1..=count {
            let address = format!("192.168.34.{}", 131 + n);
            hosts.push(lab.host(&format!("web{n}"), &[&format!("{address}/24")])?);
            command = format!("{command} --address web{n}={address}");
        }
        let client = lab.host("client", &["192.168.34.10/24"])?;
        let machines = side_by_side(hosts.iter(), |host| {
            let machine = unfriendly::boot(&rootfs, host, &package);
            machine.sh("dpkg -i /home/admin/*.deb; ufw disable; systemctl disable --now nginx");
            unfriendly::allow_root_ssh(&machine);
            machine
        });

        machines[0].write("/home/admin/old", file.as_bytes(), 0o644).expect("a file");
        let report = type_line(&machines[0], &command);
        for n in 2..=count {
            machines[0].sh(&format!("scp -p /etc/vipd/* 192.168.34.{}:/etc/vipd/", 131 + n));
        }
        Ok(Self { machines, client, report, _lab: lab })
    }

    /// Runs the commands of the steps whose text begins with `start`.
    fn run_steps(&self, machine: &Machine, start: &str) {
        for step in self.report.split("\n\n").filter(|step| step.starts_with(start)) {
            let commands: Vec<_> = step.lines().skip(1).collect();
            println!("{}", machine.sh(&commands.join("\n")));
        }
    }

    /// Runs the steps that come before the start, and starts each host's service of `units`.
    fn start(&self, units: &[&str]) {
        side_by_side(self.machines.iter().zip(units), |(machine, unit)| {
            self.run_steps(machine, "On every host");
            self.run_steps(machine, &format!("On {}", machine.name()));
            machine.sh(&format!("systemctl enable --now {unit}"));
        });
    }

    fn wait_served_by(&self, host: &str) -> Result {
        let ask = || http::get(&self.client, (VIP, 80).into(), Duration::from_secs(1));
        wait_until(host, Duration::from_secs(40), || Ok(ask()? == host)).map(drop)
    }
}

#[test]
fn a_node_that_pacemaker_kept_from_the_address_is_banned_as_printed() -> Result {
    let cluster = Imported::new("import-ban", 3, CIB, "old")?;
    cluster.start(&["vipd"; 3]);
    let web1 = &cluster.machines[0];
    web1.sh("vipctl check; vipctl wait");

    cluster.run_steps(web1, "When vipd runs");

    web1.sh("vipctl standby web1");
    cluster.wait_served_by("web2")?;
    assert!(web1.sh("! vipctl move site web3 2>&1").contains("web3 cannot hold site"));
    web1.wait_until("vipctl status --all | grep -q 'vipctl unban site web3'");
    Ok(())
}

#[test]
fn a_node_that_only_votes_becomes_a_witness_as_advised() -> Result {
    let cluster = Imported::new("import-tie", 3, CIB, "old")?;
    assert!(cluster.report.contains("run `systemctl enable --now vipd-witness`"));
    for machine in &cluster.machines {
        let edit =
            r#"s/\[\[node]]\nname = "web3"/[[witness]]\nname = "web3"/; s/, web3 = [0-9]*//"#;
        machine.sh(&format!("sed -zi '{edit}' /etc/vipd/vipd.toml"));
    }
    cluster.start(&["vipd", "vipd", "vipd-witness"]);

    cluster.machines[0].sh("vipctl wait; vipctl standby web1");
    cluster.wait_served_by("web2")
}

#[test]
fn a_host_that_lacked_an_instance_of_keepalived_is_banned_as_printed() -> Result {
    let pair = Imported::new("import-one", 2, KEEPALIVED, "web1=old web2=old")?;
    pair.start(&["vipd"; 2]);
    let web2 = &pair.machines[1];

    let ban = pair.report.split('`').find(|span| span.starts_with("vipctl ban")).expect("a ban");
    web2.sh(ban);

    web2.wait_until("vipctl status --all | grep -q 'vipctl unban extra web2'");
    Ok(())
}

#[test]
fn the_manuals_lines_for_the_list_of_root_work_under_a_strict_umask() -> Result {
    let pair = Imported::new("import-list", 2, KEEPALIVED, "web1=old web2=old")?;
    let web1 = &pair.machines[0];
    let blocks = guide::all_blocks(&guide::document("docs/guides/monitoring.md"));
    let (_, lines) = blocks.iter().find(|(_, text)| text.contains("/allowed")).expect("a block");
    let lines = lines.replace("$ ", "");

    type_line(web1, &lines);
    web1.sh(
        "runuser -u vipd -- cat /etc/vipd/allowed; ! runuser -u nobody -- cat /etc/vipd/allowed",
    );

    let refusal =
        web1.sh("chmod 600 /etc/vipd/allowed; runuser -u vipd -- vipctl check 2>&1 || true");
    assert!(refusal.contains("chmod 640 /etc/vipd/allowed"), "{refusal}");
    Ok(())
}
