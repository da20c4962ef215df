//! `vipctl import`: with the imported configuration, vipd does what keepalived did.

use std::time::Duration;

use netns_tests::peer::keepalived;
use netns_tests::peer::vipd::{Vipd, ctl};
use netns_tests::{Host, Lab, Proc, Result, Watch};

use crate::common::{SECOND, host, watch};

const VIP: &str = "192.168.34.85";
const TIMEOUT: Duration = Duration::from_secs(15);

/// The configuration of keepalived on a host, as in many tutorials.
fn keepalived_config(own: u8, other: u8, state: &str, priority: u8) -> String {
    format!(
        "global_defs {{\n  router_id LB\n  vrrp_garp_master_delay 1\n}}\n\
         vrrp_script chk_proxy {{\n  script \"/usr/bin/test -d /etc\"\n  interval 1\n}}\n\
         vrrp_instance VI_1 {{\n  state {state}\n  interface eth0\n  virtual_router_id 51\n  \
         priority {priority}\n  advert_int 1\n  unicast_src_ip 192.168.34.{own}\n  \
         unicast_peer {{\n    192.168.34.{other}\n  }}\n  authentication {{\n    auth_type PASS\n    \
         auth_pass 1111\n  }}\n  virtual_ipaddress {{\n    {VIP}/24\n  }}\n  \
         track_script {{\n    chk_proxy\n  }}\n}}\n"
    )
}

/// Checks that the preferred host has the address, the other one when it stops, and then the
/// preferred host again.
fn check_failover(
    watch: &Watch,
    hosts: &[Host; 2],
    mut start: impl FnMut(usize) -> Result<Proc>,
) -> Result {
    let ip = VIP.parse().expect("an address");
    let names = hosts.each_ref().map(Host::name);
    let (mut first, mut second) = (start(0)?, start(1)?);
    watch.wait_holders(ip, &names[..1], TIMEOUT)?;
    first.term()?;
    first.wait(10 * SECOND)?;
    watch.wait_holders(ip, &names[1..], TIMEOUT)?;
    first = start(0)?;
    watch.wait_holders(ip, &names[..1], TIMEOUT)?;
    for process in [&mut second, &mut first] {
        process.term()?;
        process.wait(10 * SECOND)?;
    }
    watch.wait_holders(ip, &[], TIMEOUT).map(drop)
}

#[test]
fn an_imported_pair_fails_over_as_with_keepalived() -> Result {
    let lab = Lab::new("import")?;
    let hosts = [host(&lab, "hap1", 132)?, host(&lab, "hap2", 133)?];
    let watch = watch(&[&hosts[0], &hosts[1]])?;
    let files =
        [keepalived_config(132, 133, "MASTER", 101), keepalived_config(133, 132, "BACKUP", 100)];
    check_failover(&watch, &hosts, |n| keepalived::start_with(&hosts[n], &files[n]))?;

    let paths = hosts.each_ref().map(|host| host.dir().join("keepalived/keepalived.conf"));
    let files = [0, 1].map(|n| format!("{}={}", hosts[n].name(), paths[n].display()));
    let dir = lab.dir().join("imported");
    let place = dir.to_string_lossy();
    let printed = ctl(&hosts[0], &dir, &["import", &files[0], &files[1], "--dir", &place])?;
    assert!(printed.status.success(), "{printed:?}");
    let text = std::fs::read_to_string(dir.join("vipd.toml")).expect("it was written just now");
    check_failover(&watch, &hosts, |n| Ok(Vipd::start(&hosts[n], &text)?.process))
}
