//! Three hosts that talk to each other on `eth0`, and have their client on `eth1`.

use std::net::SocketAddr;
use std::process::Output;
use std::time::Duration;

use netns_tests::cluster::{conditions, printed, wait_condition};
use netns_tests::peer::vipd::binary;
use netns_tests::three_nodes::{ECHO, GROUP, Kind, ThreeNodes};
use netns_tests::{Host, Probe, Result, Stamp, run, wait_until};

const LIMIT: Duration = Duration::from_secs(15);
const VIPS: [&str; 2] = ["10.20.0.85", "fd00:20::85"];
const BY_NETWORK: &str = r#"addresses = ["10.20.0.85/24", "fd00:20::85/64"]"#;
const BY_NAME: &str = r#"addresses = [
    { address = "10.20.0.85/24", interface = "eth1" },
    { address = "fd00:20::85/64", interface = "eth1" },
]"#;

struct Scene {
    /// The client asks for both addresses all the time.
    probes: Vec<Probe>,
    cluster: ThreeNodes,
}

impl Scene {
    /// The hosts without daemons. They have addresses of their own on `eth1` if `is_numbered`.
    fn new(label: &str, kind: Kind, is_numbered: bool) -> Result<Self> {
        let cluster = ThreeNodes::new(label, kind)?;
        for (n, host) in cluster.hosts.iter().enumerate() {
            let own = own_addresses(n);
            let own: Vec<_> = own.iter().map(String::as_str).filter(|_| is_numbered).collect();
            host.plug("eth1", "clients", &own)?;
            // An address on the wrong card must not seem to work.
            host.sysctl("net/ipv4/conf/all/arp_ignore", "1")?;
        }
        cluster.client.plug("eth1", "clients", &["10.20.0.10/24", "fd00:20::10/64"])?;
        let probe = |vip: &&str| {
            let target = SocketAddr::new(vip.parse().expect("an address"), ECHO);
            Probe::start(&cluster.client, target, Duration::from_millis(20))
        };
        Ok(Self { probes: VIPS.iter().map(probe).collect::<Result<_>>()?, cluster })
    }

    /// The file with these keys of the group. The first host that can serve does.
    fn config(&self, keys: &str) -> String {
        let mut config = self.cluster.builder();
        let group = &mut config.groups[0];
        group.addresses.clear();
        group.interface = None;
        config.map_groups(|group| group.preempt(true).keys(keys)).text()
    }

    fn start(&mut self, keys: &str) -> Result {
        self.cluster.start_all(&self.config(keys))
    }

    /// Waits until this host answers the client on both addresses.
    fn wait_served_by(&self, name: &str) -> Result {
        let served = wait_until(&format!("answers of {name}"), LIMIT, || {
            let from = Stamp::now();
            let is_served =
                |p: &Probe| p.wait_answer(from, LIMIT).map(|answer| answer.host == name);
            self.probes.iter().try_fold(true, |all, probe| Ok(all && is_served(probe)?))
        });
        served.map(drop)
    }

    /// Waits until every host's status has this reason, and is not OK.
    fn wait_reason(&mut self, why: &str) -> Result {
        for n in 0..3 {
            let vipd = self.cluster.vipd(n);
            wait_until(why, LIMIT, || {
                let status = vipd.ctl(&["status", "--all"])?;
                let words: Vec<_> =
                    printed(&status).split_whitespace().map(str::to_owned).collect();
                Ok(!status.status.success() && words.join(" ").contains(why))
            })?;
        }
        Ok(())
    }
}

fn own_addresses(n: usize) -> [String; 2] {
    [format!("10.20.0.13{}/24", n + 2), format!("fd00:20::13{}/64", n + 2)]
}

fn ifup(host: &Host, n: usize, card: &str) -> Result {
    let [four, six] = own_addresses(n);
    host.ip(&format!(
        "addr replace {four} dev {card}\nlink set {card} up\naddr replace {six} dev {card} nodad\n"
    ))
}

fn shown(host: &Host, words: &[&str]) -> Result<String> {
    run::stdout(&[&["ip", "-n", host.namespace()], words].concat())
}

/// The holder loses its second card in each way, and gets it back.
fn card_fails(label: &str, kind: Kind, keys: &str) -> Result {
    type Step = fn(&Host) -> Result;
    let faults: [(Step, &str, Step); 3] = [
        (|h| h.set_cable("eth1", false), "eth1 is down", |h| h.set_cable("eth1", true)),
        (
            |h| h.ip("addr del 10.20.0.132/24 dev eth1\nlink set eth1 down\n"),
            "eth1 is down",
            |h| ifup(h, 0, "eth1"),
        ),
        (|h| h.ip("link del eth1\n"), "eth1 does not exist", |h| h.plug_again("eth1")),
    ];
    let mut scene = Scene::new(label, kind, true)?;
    let hap1 = scene.cluster.hosts[0].clone();
    scene.start(keys)?;
    scene.wait_served_by("hap1")?;
    for (fault, why, repair) in faults {
        fault(&hap1)?;
        scene.wait_served_by("hap2")?;
        scene.wait_reason(why)?;
        repair(&hap1)?;
        scene.wait_served_by("hap1")?;
    }
    Ok(())
}

#[test]
fn with_a_lease_a_named_card_is_watched() -> Result {
    card_fails("named-lease", Kind::Lease, BY_NAME)
}

#[test]
fn with_plain_vrrp_the_card_of_the_network_is_watched() -> Result {
    card_fails("network-vrrp", Kind::Vrrp, BY_NETWORK)
}

/// The cards have no addresses of their own, so IPv6 also needs the route to its network.
#[test]
fn a_renamed_card_serves_again_once_it_has_its_old_name_as_an_alternative() -> Result {
    let mut scene = Scene::new("renamed", Kind::Lease, false)?;
    let hap1 = scene.cluster.hosts[0].clone();
    scene.start(BY_NAME)?;
    scene.wait_served_by("hap1")?;
    hap1.ip("link set eth1 down\nlink set eth1 name enp4s0\nlink set enp4s0 up\n")?;
    scene.wait_served_by("hap2")?;
    scene.wait_reason("eth1 does not exist")?;
    hap1.ip("link property add dev enp4s0 altname eth1\n")?;
    scene.wait_served_by("hap1")
}

#[test]
fn the_route_to_an_ipv6_network_comes_and_goes_and_the_hosts_own_route_stays() -> Result {
    let mut scene = Scene::new("prefix-route", Kind::Vrrp, false)?;
    let hap1 = scene.cluster.hosts[0].clone();
    scene.cluster.start_with(0, &scene.config(BY_NAME))?;
    scene.wait_served_by("hap1")?;
    hap1.ip("route add fd00:20::/64 dev eth1 metric 100\n")?;
    scene.cluster.process(0).term()?;
    wait_until("the end of vipd", LIMIT, || Ok(!scene.cluster.is_running(0)))?;
    let routes = shown(&hap1, &["-6", "route", "show", "fd00:20::/64"])?;
    assert!(routes.lines().count() == 1 && routes.contains("metric 100"), "{routes}");
    Ok(())
}

#[test]
fn a_card_with_another_name_is_used_while_it_has_an_address_in_the_network() -> Result {
    let mut scene = Scene::new("late", Kind::Lease, true)?;
    let hap1 = scene.cluster.hosts[0].clone();
    hap1.ip("addr flush dev eth1\nlink set eth1 down\nlink set eth1 name enp4s0\n")?;
    scene.start(BY_NETWORK)?;
    scene.wait_reason("no interface has an address in the network of 10.20.0.85")?;
    scene.wait_served_by("hap2")?;
    ifup(&hap1, 0, "enp4s0")?;
    scene.wait_served_by("hap1")?;
    hap1.ip("addr del 10.20.0.132/24 dev enp4s0\n")?;
    scene.wait_served_by("hap2")?;
    wait_condition(scene.cluster.vipd(0), "no-interface", LIMIT).map(drop)
}

/// An earlier version left the addresses on `eth0`, as the first file does here.
#[test]
fn a_restart_in_place_moves_the_addresses_to_the_card_of_their_network() -> Result {
    let mut scene = Scene::new("upgrade", Kind::Vrrp, true)?;
    let hap1 = scene.cluster.hosts[0].clone();
    let on_eth0 = || Ok(shown(&hap1, &["addr", "show", "eth0"])?.matches("85/").count());
    scene.cluster.start_with(0, &scene.config(&BY_NAME.replace("eth1", "eth0")))?;
    wait_until("the addresses on eth0", LIMIT, || Ok(on_eth0()? == 2))?;
    scene.cluster.kill(0);
    scene.cluster.start_with(0, &scene.config(BY_NETWORK))?;
    scene.wait_served_by("hap1")?;
    wait_until("nothing on eth0", LIMIT, || Ok(on_eth0()? == 0))?;
    assert!(!shown(&hap1, &["-6", "route", "show", "dev", "eth0"])?.contains("fd00:20::"));
    for own in ["192.168.34.132", "10.20.0.132", "fd00:20::132"] {
        assert!(hap1.has(own.parse().expect("an address"))?, "{own}");
    }
    assert_eq!(scene.cluster.vipd(0).role(GROUP)?, "active");
    assert!(!conditions(scene.cluster.vipd(0))?.contains(&"address-failed".to_owned()));
    Ok(())
}

/// Runs `vipctl` on a host that has its own name.
fn vipctl(host: &Host, words: &[&str]) -> Result<Output> {
    let program = binary("vipctl")?.display().to_string();
    let script = "echo \"$0\" >/proc/sys/kernel/hostname && exec \"$@\"";
    host.run(&[&["unshare", "--uts", "sh", "-c", script, host.name(), &program], words].concat())
}

#[test]
fn check_and_doctor_name_an_interface_that_cannot_serve() -> Result {
    let scene = Scene::new("check-cards", Kind::Vrrp, true)?;
    let hap1 = &scene.cluster.hosts[0];
    hap1.plug("eth2", "other", &[])?;
    hap1.plug("eth3", "other", &[])?;
    hap1.ip("link add br9 type bridge\nlink set eth2 master br9\nlink set eth3 down\n")?;
    let examine = |command: &str, keys: &str| -> Result<String> {
        let file = hap1.write("checked.toml", &scene.config(keys))?.display().to_string();
        Ok(printed(&vipctl(hap1, &[command, &file])?))
    };
    let rows = [
        ("eth9", "error: this host cannot serve group postgres: interface eth9 does not exist"),
        ("eth3", "warning: this host cannot serve group postgres: interface eth3 is down"),
        ("eth2", "error: eth2 is a port of a bridge"),
        ("eth0", "warning: 10.20.0.85 goes on eth0, but it is in the network of eth1"),
    ];
    for (card, expected) in rows {
        let found = examine("check", &BY_NAME.replace("eth1", card))?;
        assert!(found.contains(expected) && found.contains("fix: "), "{found}");
    }
    let found = examine("check", BY_NETWORK)?;
    assert!(!found.contains("goes on") && !found.contains("cannot serve group"), "{found}");
    let found = examine("doctor", &BY_NAME.replace("eth1", "eth3"))?;
    assert!(found.contains("ERROR    interface: this host cannot serve"), "{found}");
    Ok(())
}

#[test]
fn the_times_of_init_hold_when_the_cluster_grows() -> Result {
    let cluster = ThreeNodes::new("init-times", Kind::Vrrp)?;
    let hap1 = &cluster.hosts[0];
    let add = vipd_formats::config::edit::Edit::Add {
        name: "hap9".into(),
        address: [192, 168, 34, 139].into(),
        keys: String::new(),
    };
    let rows = [
        ("", [3000, 3000]),
        ("--fast", [300, 220]),
        ("hap3=192.168.34.134", [3000, 3000]),
        ("hap3=192.168.34.134 --fast", [220, 220]),
    ];
    for (n, (more, expected)) in rows.into_iter().enumerate() {
        let dir = hap1.dir().join(n.to_string()).display().to_string();
        let line = format!(
            "init --dir {dir} --address 192.168.34.85 --vrid 85 hap2=192.168.34.133 {more}"
        );
        vipctl(hap1, &line.split_whitespace().collect::<Vec<_>>())?;
        let file = std::fs::read_to_string(format!("{dir}/vipd.toml")).expect("a file");
        let grown = add.apply(&file).expect("a new name");
        let patience = [&file, &grown].map(|text| {
            let (config, warnings) = vipd_formats::config::parse(text).expect("a valid file");
            assert_eq!(warnings, [], "{text}");
            config.longest_patience().as_millis()
        });
        assert_eq!(patience, expected, "{file}");
    }
    Ok(())
}

#[test]
fn init_and_import_take_the_address_of_the_host_from_the_network_of_the_others() -> Result {
    let scene = Scene::new("init-cards", Kind::Vrrp, true)?;
    let hap1 = &scene.cluster.hosts[0];
    let written = |name: &str, words: &[&str]| -> Result<String> {
        let dir = hap1.dir().join(name);
        let output = vipctl(hap1, &[words, &["--dir", &dir.display().to_string()]].concat())?;
        Ok(std::fs::read_to_string(dir.join("vipd.toml")).unwrap_or_else(|_| printed(&output)))
    };
    let init = ["init", "--address", VIPS[0], "--vrid", "85", "hap2=192.168.34.133"];
    let file = written("init", &init)?;
    assert!(file.contains("\"192.168.34.132\"") && file.contains("10.20.0.85/24"), "{file}");
    let refusal = written("mixed", &[&init[..], &["hap3=10.20.0.134"]].concat())?;
    assert!(refusal.contains("addresses of one network"), "{refusal}");
    let text = "vrrp_instance A {\n interface eth1\n virtual_router_id 85\n \
                virtual_ipaddress {\n 10.20.0.85/24\n }\n}\n";
    let path = hap1.write("keepalived.conf", text)?;
    let [one, two] = ["hap1", "hap2"].map(|host| format!("{host}={}", path.display()));
    let file = written("import", &["import", &one, &two, "--address", "hap2=192.168.34.133"])?;
    assert!(file.contains("\"192.168.34.132\""), "{file}");
    Ok(())
}
