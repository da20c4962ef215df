//! An address that is deleted by hand is restored.

use std::net::Ipv4Addr;
use std::time::Duration;

use netns_tests::config::{Config, Group, Safety};
use netns_tests::peer::vipd::Vipd;
use netns_tests::{Host, Lab, Random, Result, Stamp, Watch, assert_fast, pause};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);

const GROUP: &str = "postgres";

/// The configuration of two nodes without a proxy.
fn config() -> String {
    let group = Group::postgres().safety(Safety::Vrrp).interval(100 * MS).preempt(false);
    Config::pair(group).map_nodes(|n, node| node.priority([120, 110][n])).text()
}

/// Deletes the address on `host`, and returns how long it was missing.
fn delete(host: &Host, vipd: &Vipd, watch: &Watch) -> Result<Duration> {
    let at = Stamp::now();
    host.ip(&format!("addr del {VIP} dev eth0\n"))?;
    let gone = watch.wait_event(VIP.into(), false, at, SECOND)?;
    let back = watch
        .wait_event(VIP.into(), true, gone.at, 2 * SECOND)
        .inspect_err(|_| eprintln!("{:?}\n{}", vipd.status(), vipd.process.log()))?;

    pause(20 * MS);
    assert!(host.has(VIP.into())?, "it stays\n{}", vipd.process.log());
    Ok(back.at.since(gone.at))
}

#[test]
fn a_deleted_address_is_back_each_time() -> Result {
    let lab = Lab::new("deleted")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let watch = Watch::new();
    watch.follow(&host)?;
    let mut vipd = Vipd::start(&host, &config())?;
    vipd.wait_role(GROUP, "active", 5 * SECOND)?;
    let mut random = Random::new(Stamp::now().nanos());
    // Fewer than the restore limit of a minute.
    for _ in 0..4 {
        pause(300 * MS + random.time_below(100 * MS));
        let missing = delete(&host, &vipd, &watch)?;
        assert_fast!(missing < 50 * MS, "{missing:?}");
    }
    assert_eq!(vipd.role(GROUP)?, "active");
    Ok(())
}

/// vipd itself deletes the address when the carrier is lost. It must not confuse this with the
/// later deletion by hand.
#[test]
fn a_deleted_address_is_back_also_after_a_loss_of_the_carrier() -> Result {
    for _ in 0..5 {
        let lab = Lab::new("deleted-later")?;
        let host = lab.host("hap1", &["192.168.34.132/24"])?;
        let watch = Watch::new();
        watch.follow(&host)?;
        let mut vipd = Vipd::start(&host, &config())?;
        vipd.wait_role(GROUP, "active", 5 * SECOND)?;
        for _ in 0..2 {
            host.carrier_down()?;
            watch.wait_holders(VIP.into(), &[], 2 * SECOND)?;
            host.carrier_up()?;
            vipd.wait_role(GROUP, "active", 5 * SECOND)?;
            watch.wait_holders(VIP.into(), &["hap1"], SECOND)?;
        }
        delete(&host, &vipd, &watch)?;
    }
    Ok(())
}
