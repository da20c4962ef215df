//! The holder has its address, its lease and its proxy, and still answers no client. The hosts talk to
//! each other on `eth0`, and have their client on `eth1`.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use netns_tests::cluster::{printed, wait_condition};
use netns_tests::config::{Address, Config, Group, Safety};
use netns_tests::netns::run_in;
use netns_tests::peer::backend::Backend;
use netns_tests::peer::vipd::Witness;
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Error, Host, HttpProbe, Result, Stamp, wait_until};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(20);
const PORT: u16 = 5000;
const FOUR: &str = "10.20.0.85";
const SIX: &str = "fd00:20::85";
const ADD: &str = "add rule inet own input";
const CHECK: &str = "[[check]]\ntcp = \"127.0.0.1:5000\"\n";

struct Scene {
    client: HttpProbe,
    _servers: Vec<Backend>,
    cluster: ThreeNodes,
    config: Config,
}

impl Scene {
    /// The hosts without daemons. They have addresses of their own on `eth1` if `is_numbered`.
    fn new(label: &str, vip: &str, is_numbered: bool) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?.with_lease(Some(Duration::from_secs(1)));
        for (n, host) in (2..).zip(&cluster.hosts) {
            let own = [format!("10.20.0.13{n}/24"), format!("fd00:20::13{n}/64")];
            let own: Vec<_> = own.iter().map(String::as_str).filter(|_| is_numbered).collect();
            host.plug("eth1", "clients", &own)?;
        }
        cluster.client.plug("eth1", "clients", &["10.20.0.10/24", "fd00:20::10/64"])?;
        let servers = cluster.hosts.iter().map(|host| Backend::start(host, PORT));
        let target = SocketAddr::new(vip.parse().expect("an address"), PORT);
        let (every, timeout) = (Duration::from_millis(20), Duration::from_millis(500));
        let prefix = if target.is_ipv4() { 24 } else { 64 };
        let address = Address::from(format!("{vip}/{prefix}")).interface("eth1");
        let mut config = cluster.builder();
        config.groups = vec![Group::new("postgres", 85).address(address).safety(Safety::Lease)];
        Ok(Self {
            client: HttpProbe::start(&cluster.client, target, every, timeout)?,
            _servers: servers.collect::<Result<_>>()?,
            config,
            cluster,
        })
    }

    /// Starts vipd with further lines after the group, and returns the holder once it is watched.
    fn start(&mut self, more: &str) -> Result<usize> {
        self.cluster.start_all(&format!("{}{more}", self.config))?;
        self.watched_holder(2)
    }

    /// The holder, once it serves the client and knows that so many backups get answers.
    fn watched_holder(&mut self, backups: usize) -> Result<usize> {
        let mut holder = 0;
        wait_until("backups that get answers", LIMIT, || {
            holder = self.serving_host(Stamp::now())?;
            let status = self.cluster.vipd(holder).status()?;
            Ok(probes(&status).iter().filter(|probe| probe["answered"] == true).count() == backups)
        })?;
        Ok(holder)
    }

    fn serving_host(&self, from: Stamp) -> Result<usize> {
        let name = self.client.wait_answer(from, LIMIT)?.host;
        let place = self.cluster.hosts.iter().position(|host| host.name() == name.trim());
        place.ok_or(Error::Answer { what: "the name of a host".into(), text: name })
    }

    /// Causes a fault on the holder, and waits until another host serves the client.
    fn hands_over(&mut self, holder: usize, fault: impl Fn(&Host) -> Result, why: &str) -> Result {
        fault(&self.cluster.hosts[holder])?;
        let from = Stamp::now();
        wait_until("another host", LIMIT, || Ok(self.serving_host(Stamp::now())? != holder))?;
        println!("{why}: gap {:?}", self.client.timeline().outage_after(from).length());
        wait_condition(self.cluster.vipd(holder), "cut-off-from-clients", LIMIT)?;
        self.wait_status(holder, why).map(drop)
    }

    /// Waits until `vipctl status` on a host says this, and returns its exit status.
    fn wait_status(&mut self, host: usize, words: &str) -> Result<Option<i32>> {
        let mut code = None;
        wait_until(words, LIMIT, || {
            let status = self.cluster.vipd(host).ctl(&["status"])?;
            code = status.status.code();
            Ok(printed(&status).split_whitespace().collect::<Vec<_>>().join(" ").contains(words))
        })?;
        Ok(code)
    }
}

fn probes(status: &Value) -> Vec<Value> {
    status["groups"][0]["probes"].as_array().cloned().unwrap_or_default()
}

fn block_port(host: &Host) -> Result {
    host.cut_interface("eth1").map(drop)
}

fn firewall(host: &Host, rule: &str) -> Result {
    let rules = format!(
        "add table inet own; add chain inet own input {{ type filter hook input priority 0; }}; \
         {ADD} {rule}"
    );
    let loaded = host.run(&["nft", &rules])?;
    assert!(loaded.status.success(), "{}", printed(&loaded));
    Ok(())
}

#[test]
fn the_address_leaves_a_blocked_switch_port_and_a_firewall_that_drops_it() -> Result {
    for (vip, family, protocol) in [(FOUR, "ip", "ARP"), (SIX, "ip6", "neighbour discovery")] {
        let mut scene = Scene::new(family, vip, true)?;
        let first = scene.start("")?;
        scene.hands_over(first, block_port, &format!("no answer to {protocol}"))?;
        scene.cluster.lab.heal()?;
        let second = scene.watched_holder(2)?;
        scene.wait_status(second, "OK postgres")?;
        // Neighbour discovery is IP, too, and firewalls let it pass.
        let rule =
            format!("icmpv6 type nd-neighbor-solicit accept; {ADD} {family} daddr {vip} drop");
        scene.hands_over(second, |host| firewall(host, &rule), "neither ping nor TCP")?;
    }
    Ok(())
}

#[test]
fn the_address_leaves_a_firewall_that_closes_only_the_port_of_the_service() -> Result {
    let mut scene = Scene::new("port", FOUR, true)?;
    let holder = scene.start(CHECK)?;
    let rule = "iifname eth1 tcp dport 5000 reject with icmpx admin-prohibited";
    scene.hands_over(holder, |host| firewall(host, rule), "answers ping, but not TCP port 5000")
}

/// The adverts for IPv6 come from link-local addresses, which the file does not name.
#[test]
fn with_plain_vrrp_a_group_with_ipv6_leaves_an_unfit_holder_too() -> Result {
    for (label, has_ipv4, interface) in
        [("both", true, ""), ("six", false, ""), ("apart", true, "interface = \"eth1\"\n")]
    {
        let mut scene = Scene::new(label, SIX, true)?;
        if has_ipv4 {
            scene.config.groups[0].addresses.insert(0, format!("{FOUR}/24").into());
        }
        let plain = scene.config.lease(None).safety(Safety::Vrrp);
        scene.config = plain.map_groups(|group| group.interval(Duration::from_millis(300)));
        let holder = scene.start(interface)?;
        let rule = format!("icmpv6 type nd-neighbor-solicit accept; {ADD} ip6 daddr {SIX} drop");
        scene.hands_over(holder, |host| firewall(host, &rule), "neither ping nor TCP")?;
    }
    Ok(())
}

/// No check shows the port of the service, so the backups have to find it.
#[test]
fn a_new_firewall_that_lets_only_the_service_pass_moves_nothing() -> Result {
    let mut scene = Scene::new("strict", FOUR, true)?;
    let holder = scene.start("")?;
    let rules = format!(
        "ip saddr {{ 10.20.0.132-10.20.0.134 }} tcp dport {PORT} tcp flags syn counter; \
         {ADD} iifname eth1 tcp dport {PORT} accept; {ADD} iifname eth1 meta nfproto ipv4 drop"
    );
    let host = scene.cluster.hosts[holder].clone();
    firewall(&host, &rules)?;
    wait_until("four rounds of both backups", LIMIT, || {
        let listed = printed(&host.run(&["nft", "list table inet own"])?);
        let count = listed.split("packets ").nth(1).and_then(|rest| rest.split(' ').next());
        Ok(count.and_then(|count| count.parse().ok()).is_some_and(|count: u32| count >= 8))
    })?;
    assert_eq!(scene.client.timeline().holders().len(), 1);
    assert_eq!(scene.wait_status(holder, "OK postgres")?, Some(0));
    Ok(())
}

#[test]
fn cards_without_addresses_of_their_own_are_watched_too() -> Result {
    let mut scene = Scene::new("bare", FOUR, false)?;
    let holder = scene.start("")?;
    scene.hands_over(holder, block_port, "no answer to ARP")
}

#[test]
fn in_maintenance_every_host_says_that_nobody_is_served() -> Result {
    let mut scene = Scene::new("maintenance", FOUR, true)?;
    let holder = scene.start("")?;
    scene.cluster.ctl(holder, &["maintenance", "on"])?;
    firewall(&scene.cluster.hosts[holder], &format!("ip daddr {FOUR} drop"))?;
    let line = format!("DOWN postgres {FOUR} is NOT SERVED: hap{} holds it, but", holder + 1);
    for host in 0..3 {
        assert_eq!(scene.wait_status(host, &line)?, Some(2));
    }
    scene.cluster.hosts[holder].run(&["nft", "delete table inet own"])?;
    assert_eq!(scene.serving_host(Stamp::now())?, holder);
    scene.wait_status(holder, "is served by").map(drop)
}

/// The witness is not on the clients' network, so the client is the third machine.
#[test]
fn with_two_nodes_the_backup_learns_of_a_third_machine_from_the_holder() -> Result {
    let mut scene = Scene::new("witness", FOUR, true)?;
    let hap3 = scene.config.nodes.remove(2);
    let config = scene.config.clone().witness(hap3).text();
    scene.cluster.hosts[2].ip("link del eth1\n")?;
    let witness = Witness::start(&scene.cluster.hosts[2], &[&config])?;
    (0..2).try_for_each(|n| scene.cluster.start_with(n, &config))?;
    let holder = scene.watched_holder(1)?;
    let backup = scene.cluster.hosts[1 - holder].clone();
    wait_until("the backup to ask the client", LIMIT, || {
        let known = scene.cluster.client.run(&["ip", "neighbour", "show", "dev", "eth1"])?;
        Ok(printed(&known).contains(&format!("10.20.0.13{} ", 3 - holder)))
    })?;
    assert_eq!(probes(&witness.status()?)[0]["node"], backup.name());
    scene.hands_over(holder, block_port, "no answer to ARP")
}

#[test]
fn a_host_preempts_only_when_its_port_forwards() -> Result {
    let mut scene = Scene::new("preempt", FOUR, true)?;
    scene.start("preempt = true\n")?;
    wait_until("hap1", LIMIT, || Ok(scene.serving_host(Stamp::now())? == 0))?;
    let hap1 = scene.cluster.hosts[0].clone();
    hap1.ip("link set eth1 down\n")?;
    wait_until("hap2", LIMIT, || Ok(scene.serving_host(Stamp::now())? == 1))?;
    let from = Stamp::now();
    block_port(&hap1)?;
    hap1.ip("link set eth1 up\n")?;
    wait_condition(scene.cluster.vipd(0), "cut-off-from-clients", LIMIT)?;
    let taken = scene.cluster.watch.events().into_iter().filter(|e| e.at > from && e.added);
    assert_eq!(taken.filter(|e| e.ip.to_string() == FOUR).count(), 0);
    scene.cluster.lab.heal()?;
    wait_until("hap1 again", LIMIT, || Ok(scene.serving_host(Stamp::now())? == 0)).map(drop)
}

/// The check tests another address of the host, so all that arrives at the listener is the probe.
#[test]
fn the_proxy_never_sees_a_connection_of_the_probe() -> Result {
    let mut scene = Scene::new("unseen", FOUR, true)?;
    let listen = |host: &Host, ip: &str| {
        let address = SocketAddr::new(ip.parse().expect("an address"), 6000);
        host.sysctl("net/ipv4/ip_nonlocal_bind", "1")?;
        run_in(host.namespace(), || TcpListener::bind(address).map_err(Error::io("listen")))
    };
    let all = |ip| scene.cluster.hosts.iter().map(|h| listen(h, ip)).collect::<Result<Vec<_>>>();
    let (_for_checks, for_clients) = (all("127.0.0.1")?, all(FOUR)?);
    let holder = scene.start(&CHECK.replace("5000", "6000"))?;
    let status = scene.cluster.ctl(holder, &["status", "--all"])?;
    assert!(status.contains("answers ARP and TCP port 6000"), "{status}");
    for_clients[holder].set_nonblocking(true).map_err(Error::io("O_NONBLOCK"))?;
    assert_eq!(for_clients[holder].accept().err().map(|e| e.kind()), Some(ErrorKind::WouldBlock));
    Ok(())
}

/// Google's guest agent gives every host a local route for the address.
#[test]
fn without_the_probe_doctor_does_not_ask_for_the_address_either() -> Result {
    let mut scene = Scene::new("no-probe", FOUR, true)?;
    let config = format!("{}client-probe = false\n{CHECK}", scene.config);
    scene.cluster.start_all(&config)?;
    let backup = (scene.serving_host(Stamp::now())? + 1) % 3;
    let host = &scene.cluster.hosts[backup];
    host.ip(&format!("route add local {FOUR} dev eth1\n"))?;
    let (name, file) = (host.name().to_owned(), host.write("same.toml", &config)?);
    let doctor = ["doctor", "--node", &name, &file.to_string_lossy()];
    let found = printed(&scene.cluster.vipd(backup).ctl(&doctor)?);
    assert!(found.contains("check: ") && !found.contains("cannot connect"), "{found}");
    scene.serving_host(Stamp::now()).map(drop)
}
