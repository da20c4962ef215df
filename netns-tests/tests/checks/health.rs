//! The address follows health: a check that fails on one host, and on all.

use std::fs;
use std::time::Duration;

use netns_tests::peer::backend::Backend;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Host, Result, Stamp, http, pause, wait_until};

const SECOND: Duration = Duration::from_secs(1);
const DATABASE: u16 = 5432;

/// Three hosts that check a database.
struct Scene {
    cluster: ThreeNodes,
    database: Host,
    _backend: Backend,
}

impl Scene {
    fn new(label: &str, kind: Kind, effect: &str) -> Result<Self> {
        Self::on(ThreeNodes::new(label, kind)?, effect)
    }

    fn on(mut cluster: ThreeNodes, effect: &str) -> Result<Self> {
        let database = cluster.lab.host("pg1", &["192.168.34.10/24"])?;
        let backend = Backend::start(&database, DATABASE)?;
        let config = cluster.config()
            + &format!(
                "\n[[check]]\nname = \"database\"\ntcp = \"192.168.34.10:{DATABASE}\"\n\
                 interval = \"200ms\"\ntimeout = \"200ms\"\nrise = 2\nfall = 2\n{effect}\n"
            );
        cluster.start_all(&config)?;
        let mut scene = Self { cluster, database, _backend: backend };
        (0..3).try_for_each(|n| scene.wait_verdict(n, true))?;
        // Time for the hosts to tell each other the results.
        pause(SECOND);
        scene.cluster.wait_ready()?;
        Ok(scene)
    }

    /// Whether host number `n` says that the check passes.
    fn passes(&mut self, n: usize) -> Result<Option<bool>> {
        Ok(self.cluster.vipd(n).status()?["groups"][0]["checks"][0]["verdict"].as_bool())
    }

    fn wait_verdict(&mut self, n: usize, verdict: bool) -> Result {
        wait_until("a verdict", 5 * SECOND, || Ok(self.passes(n)? == Some(verdict)))?;
        Ok(())
    }

    /// The number of address changes so far.
    fn address_changes(&self) -> usize {
        self.cluster.watch.events().len()
    }
}

/// Only the holder loses the database. A check of the process would not notice it, and the address
/// would stay.
fn only_the_holder_fails(label: &str, kind: Kind, effect: &str) -> Result {
    let mut scene = Scene::new(label, kind, effect)?;
    let holder = scene.cluster.wait_holder(SECOND)?;
    let at = Stamp::now();
    scene.cluster.hosts[holder].cut_between(&scene.database)?;
    let next = scene.cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    println!("{label}: moved {:?} after the holder lost the database", Stamp::now().since(at));
    wait_until("the old holder without the address", 5 * SECOND, || {
        Ok(scene.cluster.holders()? == [next])
    })?;
    let printed = scene.cluster.ctl(holder, &["status", "--all"])?;
    assert!(printed.contains("FAILS"), "{printed}");
    let printed = scene.cluster.ctl(holder, &["explain", GROUP])?;
    println!("{printed}");
    let score = effect.contains("score");
    let how = if score { "(penalty 5)" } else { "cannot serve well" };
    assert!(printed.contains(how) && printed.contains("database fails"), "{printed}");
    let printed = scene.cluster.ctl(next, &["explain", GROUP])?;
    println!("{printed}");
    assert!(printed.contains(&format!("hap{} (this node) holds it", next + 1)), "{printed}");
    assert!(printed.contains(&format!("if hap{} died now", next + 1)), "{printed}");
    // With plain VRRP, a Backup does not report its health.
    assert!(printed.contains(how) || kind == Kind::Vrrp, "{printed}");

    // The database is back, and nothing moves: no host is better than the holder.
    scene.cluster.hosts[holder].heal()?;
    scene.wait_verdict(holder, true)?;
    let address_changes = scene.address_changes();
    pause(4 * SECOND);
    assert_eq!(scene.address_changes(), address_changes);
    assert_eq!(scene.cluster.holders()?, [next]);
    Ok(())
}

#[test]
fn a_holder_that_cannot_reach_the_database_is_replaced() -> Result {
    only_the_holder_fails("alone", Kind::Lease, "")
}

#[test]
fn a_holder_that_cannot_reach_the_database_is_replaced_in_plain_vrrp() -> Result {
    only_the_holder_fails("alone-vrrp", Kind::Vrrp, "")
}

/// A server that runs on one host stands in for the primary. `install::stack` has the real databases.
#[test]
fn only_a_host_that_passes_a_required_check_has_the_address() -> Result {
    let mut cluster = ThreeNodes::new("required", Kind::Lease)?;
    let check = format!(
        "\n[[check]]\nname = \"primary\"\ntcp = \"127.0.0.1:{DATABASE}\"\neffect = \"require\"\n\
         interval = \"200ms\"\ntimeout = \"1s\"\n"
    );
    cluster.start_all(&(cluster.config() + &check))?;

    for n in [2, 1] {
        let host = cluster.hosts[n].clone();
        let primary = Backend::start(&host, DATABASE)?;
        wait_until("an answer from the primary", 20 * SECOND, || {
            let answer = http::get(&cluster.client, (VIP, DATABASE).into(), SECOND);
            Ok(answer.is_ok_and(|name| name == host.name()))
        })?;

        drop(primary);
        wait_until("no host with the address", 20 * SECOND, || Ok(cluster.holders()?.is_empty()))?;
    }

    let events = cluster.watch.events();
    assert!(events.iter().all(|event| event.ip != VIP || event.host != "hap1"), "{events:?}");
    Ok(())
}

#[test]
fn a_check_without_an_answer_moves_the_address_only_after_the_lease_time() -> Result {
    let cluster = ThreeNodes::new("hiccup", Kind::Lease)?.with_lease(Some(3 * SECOND));
    let mut scene = Scene::on(cluster, "")?;
    let holder = scene.cluster.wait_ready()?;
    let monitor = scene.cluster.monitor(SECOND / 100)?;
    let from = scene.cluster.hosts[holder].cut_between(&scene.database)?;
    pause(2 * SECOND);
    scene.cluster.hosts[holder].heal()?;
    wait_until("a run that passes", 5 * SECOND, || {
        Ok(scene.cluster.vipd(holder).group(GROUP)?["checks"][0]["passed"] == true)
    })?;
    monitor.assert_undisturbed("a pause", scene.cluster.hosts[holder].name(), from);
    scene.cluster.hosts[holder].cut_between(&scene.database)?;
    scene.cluster.wait_holder_but(Some(holder), 20 * SECOND).map(drop)
}

/// A weight counts even if it is smaller than the gap between the priorities.
#[test]
fn a_check_with_a_small_weight_moves_the_address() -> Result {
    only_the_holder_fails("points", Kind::Lease, "effect = \"score\"\nweight = 5")
}

/// All hosts lose the database, and reach it again one after the other, the holder last. The
/// address never moves.
fn all_hosts_fail(label: &str, kind: Kind) -> Result {
    let mut scene = Scene::new(label, kind, "")?;
    let holder = scene.cluster.wait_holder(SECOND)?;
    let address_changes = scene.address_changes();
    // The cable cuts all hosts off at the same moment; the cuts can then be healed one by one.
    scene.database.carrier_down()?;
    for n in 0..3 {
        scene.cluster.hosts[n].cut_between(&scene.database)?;
    }
    scene.database.carrier_up()?;
    for n in 0..3 {
        scene.wait_verdict(n, false)?;
    }
    pause(2 * SECOND);
    assert_eq!(scene.cluster.holders()?, [holder]);
    let printed = scene.cluster.vipd(holder).status()?["groups"][0].to_string();
    assert!(printed.contains("check-failing") && printed.contains("\"unfit\""), "{printed}");
    let printed = scene.cluster.ctl(holder, &["explain", GROUP])?;
    println!("{printed}");
    assert!(printed.contains("though it cannot serve well: nobody better is known"), "{printed}");
    for n in (0..3).filter(|n| *n != holder).chain([holder]) {
        scene.cluster.hosts[n].heal()?;
        pause(SECOND / 10);
    }
    for n in 0..3 {
        scene.wait_verdict(n, true)?;
    }
    pause(3 * SECOND);
    assert_eq!(scene.address_changes(), address_changes, "no event of any address");
    assert_eq!(scene.cluster.watch.holders_now(VIP.into()).len(), 1);
    let events = scene.cluster.ctl(holder, &["events", "--group", GROUP])?;
    assert!(!events.contains("releasing"), "{events}");
    Ok(())
}

#[test]
fn the_address_stays_when_a_check_fails_on_every_host() -> Result {
    all_hosts_fail("common", Kind::Lease)
}

#[test]
fn the_address_stays_when_a_check_fails_on_every_host_in_plain_vrrp() -> Result {
    all_hosts_fail("common-vrrp", Kind::Vrrp)
}

#[test]
fn a_hook_repairs_a_failing_holder_that_nobody_replaces() -> Result {
    let mut cluster = ThreeNodes::new("repair", Kind::Vrrp)?;
    let broken = cluster.lab.dir().join("broken");
    let config = cluster.config()
        + &format!(
            "\n[[check]]\nfile = {broken:?}\ninterval = '200ms'\n\
             [[hook]]\nrun = ['/usr/bin/rm', {broken:?}]\nuser = 'root'\non = ['failing']\n"
        );
    cluster.start_with(0, &config)?;
    cluster.wait_holder(10 * SECOND)?;
    fs::write(&broken, "").unwrap();
    wait_until("the repair", 10 * SECOND, || Ok(!broken.exists())).map(drop)
}
