//! Two hosts that share a key, on real kernels and with clients that keep connections open.

use std::time::Duration;

use netns_tests::config::Node;
use netns_tests::peer::vipd::Vipd;
use netns_tests::session::{Activity, Database, Session, wait_all_ended};
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Result, Stamp, wait_until};

const LIMIT: Duration = Duration::from_secs(15);
const PORT: u16 = 5000;

struct Pair {
    _databases: Vec<Database>,
    nodes: ThreeNodes,
}

impl Pair {
    /// A pair with the times of `vipctl init`, in which hap2 serves although its priority is lower.
    fn start(label: &str) -> Result<Self> {
        let mut nodes = ThreeNodes::new(label, Kind::Vrrp)?;
        let text = netns_tests::config::without_interval(&nodes.config_of(&[0, 1]))
            + "interval = \"1s\"\n";
        let mut databases = Vec::new();
        for n in 0..2 {
            databases.push(Database::start(&nodes.hosts[n], PORT)?);
            nodes.start_with(n, &text)?;
        }
        nodes.wait_ready()?;
        nodes.ctl(0, &["wait"])?;
        nodes.ctl(0, &["move", GROUP, "hap2"])?;
        assert_eq!(nodes.wait_holder(LIMIT)?, 1);
        Ok(Self { _databases: databases, nodes })
    }

    /// Opens an idle connection, and waits until the backup knows of it.
    fn connect(&mut self) -> Result<Session> {
        let session = Session::open(&self.nodes.client, (VIP, PORT).into(), Activity::Idle)?;
        wait_until("the list of connections", LIMIT, || {
            Ok(self.nodes.vipd(0).status()?["connections"][0]["known"] == 1)
        })?;
        Ok(session)
    }

    fn wait_status(&mut self, host: usize, exit: i32, words: &str) -> Result {
        let mut text = String::new();
        let found = wait_until("the status", LIMIT, || {
            let output = self.nodes.vipd(host).ctl(&["status"])?;
            text = String::from_utf8_lossy(&output.stdout)
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ");
            Ok(output.status.code() == Some(exit) && text.contains(words))
        });
        assert!(found.is_ok(), "no {words:?} with exit status {exit}: {text}");
        found.map(drop)
    }
}

#[test]
fn with_filtered_adverts_one_host_serves_and_a_drill_resets_waiting_clients() -> Result {
    let mut pair = Pair::start("filtered")?;
    let session = pair.connect()?;
    let (monitor, began) = (pair.nodes.monitor(Duration::from_millis(10))?, Stamp::now());
    let rules = "add table inet f; add chain inet f i { type filter hook input priority 0; }; \
                 add rule inet f i meta l4proto 112 drop";
    for host in &pair.nodes.hosts {
        assert!(host.run(&["nft", rules])?.status.success());
    }
    for host in 0..2 {
        pair.wait_status(host, 1, "`ufw allow from 192.168.34.133 to 224.0.0.18`")?;
    }
    assert!(session.end().is_none());
    let report = pair.nodes.ctl(0, &["drill", GROUP, "--yes"])?;
    assert!(report.contains("hap1 has taken over"), "{report}");
    wait_all_ended(&[session], LIMIT)?;
    assert!(monitor.report(began).overlaps().is_empty());
    Ok(())
}

#[test]
fn a_backup_that_was_cut_off_gives_way_and_one_without_vipd_is_a_warning() -> Result {
    let mut pair = Pair::start("cut-backup")?;
    let session = pair.connect()?;
    pair.nodes.hosts[0].cut()?;
    pair.nodes.vipd(0).wait_role(GROUP, "active", LIMIT)?;
    pair.nodes.hosts[0].heal()?;
    for host in 0..2 {
        pair.wait_status(host, 0, "is served by hap2")?;
    }
    pair.nodes.kill(0);
    pair.wait_status(1, 1, "no message comes from vipd on hap1")?;
    assert!(session.end().is_none());
    let refused = pair.nodes.vipd(1).ctl(&["move", GROUP, "hap1"])?;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    Ok(())
}

#[test]
fn a_backup_whose_firewall_drops_everything_draws_no_client_away() -> Result {
    let mut pair = Pair::start("walled")?;
    let session = pair.connect()?;
    let rules = "add table inet f; \
                 add chain inet f i { type filter hook input priority 0; policy drop; }; \
                 add chain inet f o { type filter hook output priority 0; policy drop; }";
    assert!(pair.nodes.hosts[0].run(&["nft", rules])?.status.success());
    pair.wait_status(0, 2, "SERVED BY TWO HOSTS")?;
    Session::open(&pair.nodes.client, (VIP, PORT).into(), Activity::Idle)?;
    assert!(pair.nodes.hosts[0].run(&["nft", "delete table inet f"])?.status.success());
    for host in 0..2 {
        pair.wait_status(host, 0, "is served by hap2")?;
    }
    assert!(session.end().is_none());
    Ok(())
}

#[test]
fn a_neighbour_with_the_same_vrid_is_ignored_also_in_a_failover() -> Result {
    let mut pair = Pair::start("neighbour")?;
    let session = pair.connect()?;
    let mut config = pair.nodes.builder_of(&[]).node(Node::numbered(2).priority(254));
    config.groups[0].addresses = vec!["192.168.34.86/24".into()];
    let text = config.map_groups(|group| group.preempt(true)).text();
    let _neighbour = Vipd::start(&pair.nodes.hosts[2], &text)?;
    pair.wait_status(1, 1, "192.168.34.134 uses the VRID of this group for other addresses")?;
    assert!(session.end().is_none());
    pair.nodes.power_loss(1)?;
    wait_all_ended(&[session], LIMIT)?;
    Session::open(&pair.nodes.client, (VIP, PORT).into(), Activity::Idle).map(drop)
}
