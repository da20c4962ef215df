//! The manual's steps that take a witness out of a running cluster, and bring that machine back as a node.

use netns_tests::Result;
use netns_tests::guide::{block, blocks, document};

use super::site::{NGINX, SECOND, Site, request};
use crate::common::wait_ok_and_safe;

fn join(site: &Site) {
    let invitation = site.machines[0].sh("vipctl node add hap3 192.168.34.134");
    let token =
        invitation.split_whitespace().find(|word| word.starts_with("hap3@")).expect("a token");
    site.machines[2].sh(&format!("echo '{token}' | vipctl join"));
}

#[test]
fn a_witness_is_removed_and_becomes_a_node_without_cutting_a_client() -> Result {
    let mut site = Site::with("promotion", 2, NGINX, "")?;
    site.add_host(NGINX)?;
    let client = site.connect()?;

    site.append("[[witness]]\nname = \"hap3\"\naddress = \"192.168.34.134\"");
    join(&site);
    site.machines[..2].iter().try_for_each(wait_ok_and_safe)?;

    site.machines[0]
        .sh("cd /root; sed '/^..witness/,+2d' /etc/vipd/vipd.toml >new; vipctl apply --yes new");
    let steps = blocks(&document("docs/guides/hosts.md"), "## Add a witness");
    site.machines[2].sh(&block(&steps, "console witness").replace("$ sudo ", ""));
    site.machines[..2].iter().try_for_each(wait_ok_and_safe)?;

    join(&site);
    site.machines.iter().try_for_each(wait_ok_and_safe)?;
    assert_eq!(site.machines[2].sh("systemctl is-active vipd"), "active");
    request(&client, 5 * SECOND).expect("an answer");
    Ok(())
}
