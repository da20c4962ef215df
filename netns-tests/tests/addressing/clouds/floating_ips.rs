//! The agent for Hetzner waits for its own actions, and for those of others.

use std::net::IpAddr;

use netns_tests::peer::cloud::hetzner::floating_ips;
use netns_tests::peer::cloud::{ADDRESS, Cloud, TOKEN};
use netns_tests::routed::{Fault, LIMIT, Routed, VIP};
use netns_tests::{Result, Stamp, wait_until};

use super::{assert_no_run_failed, call, hetzner_with};
use crate::common::MS;

#[test]
fn six_addresses_move_ten_times_without_a_failed_run() -> Result {
    let vips = floating_ips().map(IpAddr::V4);
    let (mut site, cloud) = hetzner_with("six", &vips)?;
    cloud.state().hetzner.action_time = 500 * MS;
    let clients = site.clients(&vips, 100 * MS)?;
    clients.wait_served_by(|_| true)?;
    for _ in 0..10 {
        let (old, from) = (site.wait_ready()?, Stamp::now());
        site.cause(Fault::Move, old)?;
        clients.wait_served_by(|n| n == (old + 1) % 3)?;
        println!("the clients of each address waited {:.1?}", clients.longest_waits(from));
    }
    assert_no_run_failed(&mut site)
}

#[test]
fn the_agent_outwaits_a_lock_and_reports_the_result_of_its_action() -> Result {
    let site = Routed::new("locked")?;
    let cloud = Cloud::start(&site)?;
    let start = |n, timeout_ms: u32| {
        let keys = format!(
            "OCF_RESKEY_endpoint=http://{ADDRESS}/v1 OCF_RESKEY_token={TOKEN} VIPD_ADDRESSES={VIP} \
             OCF_RESKEY_CRM_meta_timeout={timeout_ms}"
        );
        call(&site, n, ("hetzner", "start"), &keys)
    };
    cloud.state().hetzner.action_time = 500 * MS;
    cloud.state().hetzner.held_back.insert(0);
    assert_eq!(start(0, 1000), (0, String::new()), "a slow action is no error");
    let (status, text) = start(1, 1000);
    assert!(status == 1 && text.contains("423: locked"), "{text}");

    cloud.state().hetzner.locked = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_until("a refusal", LIMIT, || Ok(cloud.state().hetzner.locked > 0)).unwrap();
            cloud.state().hetzner.held_back.clear();
        });
        assert_eq!(start(1, 40_000), (0, String::new()));
    });
    assert_eq!(cloud.state().hetzner.targets[&VIP], 1);

    cloud.state().hetzner.actions_fail = true;
    let (status, text) = start(2, 40_000);
    assert!(status == 1 && text.contains("action_failed"), "{text}");
    Ok(())
}
