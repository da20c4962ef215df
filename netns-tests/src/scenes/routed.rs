//! Three nodes in three subnets, a router, and clients behind it. Nothing leads out of the lab.
//!
//! With two racks, that router is the spine. hap1 is below the first rack's router, and the others are
//! below the second one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cluster::printed;
use crate::config::{Group, Node};
use crate::peer::bgp::{self, PASSWORD, Router, Settings};
use crate::peer::frr;
use crate::three_nodes::{ECHO, GROUP, Kind, ThreeNodes};
use crate::{Error, Host, Probe, Proc, Result, ServiceMonitor, Stamp, wait_until};

/// The virtual IPv4 address.
pub const VIP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 85);
/// Both virtual addresses.
pub const VIPS: [IpAddr; 2] =
    [IpAddr::V4(VIP), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x85))];
/// The AS number of the nodes, which needs four bytes.
pub const NODE_AS: u32 = 4_200_000_100;
/// That of the router.
pub const ROUTER_AS: u32 = 65_000;
/// Long enough for a busy machine.
pub const LIMIT: Duration = Duration::from_secs(30);
/// The number of the clients' subnet.
const FAR: usize = 8;
/// The number of the subnet between the spine and the first rack.
const UPLINK: usize = 10;
/// The rack of each node.
const RACK_OF: [usize; 3] = [0, 1, 1];
/// The AS number of each rack.
const RACK_AS: [u32; 2] = [65_001, 65_002];

/// What happens to a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `vipctl move`.
    Move,
    /// vipd restarts, as for an upgrade.
    Restart,
    /// vipd is killed, and stays away.
    Kill,
    /// vipd is frozen.
    Freeze,
    /// The host loses its power, and the router's link stays up.
    PowerLoss,
}

impl Fault {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::Move, Self::Restart, Self::Kill, Self::Freeze, Self::PowerLoss];
}

/// The hosts. The first network of the nodes only serves [`Routed::monitor`].
#[derive(Debug)]
pub struct Routed {
    /// The routing daemons.
    pub routing: Vec<Proc>,
    has_frr_on_nodes: bool,
    /// Whether FRR on the nodes has BFD and its default hold time of 180 s, instead of one of 3 s.
    pub has_bfd: bool,
    /// Further lines for routers with FRR.
    pub frr_lines: &'static str,
    /// Further lines for each node with vipd's speaker.
    pub node_keys: fn(usize) -> String,
    /// Further lines for the group.
    pub group_keys: &'static str,
    /// Further lines for `[bgp]`.
    pub bgp_keys: &'static str,
    /// The configuration of vipd.
    pub config: String,
    /// It has the first address of each of its subnets.
    pub router: Host,
    /// The routers of the racks, if there are any.
    pub racks: Vec<Host>,
    far: Host,
    /// The nodes.
    pub cluster: ThreeNodes,
}

/// The addresses of a host in the subnet of node number `n`: 1 is the router, and 2 the node.
pub fn addresses(n: usize, host: u8) -> [IpAddr; 2] {
    let net = u8::try_from(n + 1).unwrap_or_default();
    [[10, 1, net, host].into(), [0xfd01, net.into(), 0, 0, 0, 0, 0, host.into()].into()]
}

fn host_prefix(ip: IpAddr) -> String {
    format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 })
}

fn add_default_routes(host: &Host, n: usize) -> Result {
    host.ip(&addresses(n, 1).map(|router| format!("route add default via {router}\n")).concat())
}

/// Makes subnet number `n`, with the interface `nic` of `host` in it.
fn connect(router: &Host, host: &Host, n: usize, nic: &str) -> Result {
    for (end, nic, number) in [(router, &*format!("eth{}", n + 1), 1), (host, nic, 2)] {
        let [v4, v6] = addresses(n, number);
        end.plug(nic, &format!("br{}", n + 1), &[&format!("{v4}/24"), &format!("{v6}/64")])?;
    }
    add_default_routes(host, n)
}

impl Routed {
    /// Makes the hosts without daemons.
    pub fn new(label: &str) -> Result<Self> {
        Self::with_racks(label, &[])
    }

    /// The same with a spine and two racks, each in its own AS.
    pub fn in_two_racks(label: &str) -> Result<Self> {
        Self::with_racks(label, &["rack1", "rack2"])
    }

    fn with_racks(label: &str, names: &[&str]) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?;
        let (router, far) = (cluster.lab.host("router", &[])?, cluster.lab.host("far", &[])?);
        let racks =
            names.iter().map(|name| cluster.lab.host(name, &[])).collect::<Result<Vec<_>>>()?;
        for key in [
            "ipv4/ip_forward",
            "ipv6/conf/all/forwarding",
            "ipv4/fib_multipath_hash_policy",
            "ipv6/fib_multipath_hash_policy",
        ] {
            for host in racks.iter().chain([&router]) {
                host.sysctl(&format!("net/{key}"), "1")?;
            }
        }
        for (n, rack) in racks.iter().enumerate() {
            connect(&router, rack, UPLINK + n, "uplink")?;
        }
        for (n, host) in cluster.hosts.iter().enumerate() {
            connect(racks.get(RACK_OF[n]).unwrap_or(&router), host, n, "eth1")?;
            if !racks.is_empty() {
                for (node, rack) in addresses(n, 2).iter().zip(addresses(UPLINK + RACK_OF[n], 2)) {
                    router.ip(&format!("route add {node} via {rack}"))?;
                }
            }
        }
        connect(&router, &far, FAR, "eth1")?;
        Ok(Self {
            routing: Vec::new(),
            racks,
            has_frr_on_nodes: false,
            has_bfd: false,
            frr_lines: "",
            node_keys: |_| String::new(),
            group_keys: "",
            bgp_keys: "",
            config: String::new(),
            router,
            far,
            cluster,
        })
    }

    /// Sets the configuration, with the lines of `node` for each node, and `rest` after the addresses.
    pub fn configure(&mut self, vips: &[IpAddr], node: impl Fn(usize) -> String, rest: &str) {
        let mut config = self.cluster.builder_of(&[]);
        for n in 0..3 {
            let [v4, v6] = addresses(n, 2).map(|ip| ip.to_string());
            config = config.node(Node::numbered(n).address(&v4).address6(&v6).keys(&node(n)));
        }
        let vips = vips.iter().map(|ip| host_prefix(*ip));
        config.groups = vec![Group::new(GROUP, None).addresses(vips).keys(rest)];
        self.config = config.text();
    }

    /// Writes a secret, and returns its path.
    pub fn secret(&self, name: &str, text: &str) -> Result<String> {
        let path = self.router.write(name, text)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))
            .map_err(Error::io("hide a secret"))?;
        Ok(path.display().to_string())
    }

    /// Gives all nodes another configuration.
    pub fn reload(&mut self, config: String) -> Result {
        self.config = config;
        for n in 0..3 {
            self.cluster.hosts[n].write("vipd/vipd.toml", &self.config)?;
            self.cluster.ctl(n, &["reload", "--yes"])?;
        }
        Ok(())
    }

    /// What `vipctl check` or `vipctl doctor` says about the configuration on node number `n`.
    pub fn examine(&mut self, command: &str, n: usize) -> Result<String> {
        let file = self.cluster.hosts[n].write("vipd/vipd.toml", &self.config)?;
        let (file, name) = (file.display().to_string(), format!("hap{}", n + 1));
        Ok(printed(&self.cluster.vipd(n).ctl(&[command, "--node", &name, &file])?))
    }

    /// The AS number of each node's router, if the topmost one has `asn`.
    fn router_numbers(&self, asn: u32) -> [u32; 3] {
        if self.racks.is_empty() { [asn; 3] } else { RACK_OF.map(|rack| RACK_AS[rack]) }
    }

    fn start_routers(&mut self, router: Router, asn: u32) -> Result {
        let settings = |id, asn| Settings {
            asn,
            id,
            frr_lines: self.frr_lines.to_owned(),
            ..Settings::default()
        };
        let (mut top, mut racks) = (settings(1, asn), Vec::new());
        for (n, own) in RACK_AS.into_iter().enumerate().take(self.racks.len()) {
            top.below.extend(addresses(UPLINK + n, 2).map(|ip| (ip, own)));
            let above = addresses(UPLINK + n, 1).map(|ip| (ip, asn)).into();
            racks.push(Settings { above, ..settings(2 + n, own) });
        }
        for (n, rack) in RACK_OF.into_iter().enumerate() {
            let next = racks.get_mut(rack).unwrap_or(&mut top);
            next.below.extend(addresses(n, 2).map(|ip| (ip, NODE_AS)));
            if self.has_bfd {
                next.bfd.extend(addresses(n, 2));
            }
        }
        self.routing = router.start(&self.router, &top)?;
        for (host, settings) in self.racks.iter().zip(&racks) {
            self.routing.extend(router.start(host, settings)?);
        }
        Ok(())
    }

    /// Starts the router with the AS number `asn`, and vipd with one session over IPv4, or with two.
    pub fn start_speakers(&mut self, router: Router, asn: u32, sessions: usize) -> Result {
        self.start_routers(router, asn)?;
        let (numbers, node_keys) = (self.router_numbers(asn), self.node_keys);
        let peers = |n| {
            let all =
                addresses(n, 1).map(|ip| format!("{{ address = '{ip}', as = {} }}", numbers[n]));
            format!("bgp-peers = [{}]\n{}", all[..sessions].join(", "), node_keys(n))
        };
        let password = self.secret("password", PASSWORD)?;
        self.configure(
            &VIPS,
            peers,
            &format!(
                "bgp = true\n{}\n[bgp]\nas = {NODE_AS}\npassword-file = '{password}'\n{}",
                self.group_keys, self.bgp_keys
            ),
        );
        self.cluster.start_all(&self.config)
    }

    /// Starts the router, and on each node an FRR that announces the addresses of the host.
    pub fn start_frr_on_nodes(&mut self, router: Router) -> Result {
        self.start_routers(router, ROUTER_AS)?;
        self.has_frr_on_nodes = true;
        (0..3).try_for_each(|n| self.start_frr(n))?;
        self.configure(&VIPS, |_| String::new(), &format!("vrid = 85\n{}", self.group_keys));
        self.cluster.start_all(&self.config)
    }

    fn start_frr(&mut self, n: usize) -> Result {
        let host = &self.cluster.hosts[n];
        // The route to this address shows that the sessions are up.
        let marks = addresses(100 + n, 2);
        host.ip(&marks.map(|ip| format!("addr add {ip} dev lo\n")).concat())?;
        let above = addresses(n, 1).map(|ip| (ip, self.router_numbers(ROUTER_AS)[n])).into();
        let mut settings = Settings { asn: NODE_AS, id: 100 + n, above, ..Settings::default() };
        if self.has_bfd {
            settings.frr_lines += " bgp network import-check\n";
            settings.bfd = addresses(n, 1).into();
            for ip in VIPS.into_iter().chain(marks) {
                settings.frr_lines += &bgp::in_family(ip, &format!("network {}", host_prefix(ip)));
            }
        } else {
            let families = VIPS.map(|ip| bgp::in_family(ip, "redistribute connected"));
            settings.frr_lines = format!(" timers bgp 1 3\n{}", families.concat());
        }
        self.routing.extend(Router::Frr.start(host, &settings)?);
        if self.has_bfd {
            wait_until("both sessions of BFD", LIMIT, || {
                Ok(frr::ask(host, "bfdd", "show bfd peers")?.matches("Status: up").count() == 2)
            })?;
        }
        wait_until("the routes of FRR", LIMIT, || {
            Ok(self.is_routed(marks[0])? && self.is_routed(marks[1])?)
        })
        .map(drop)
    }

    /// Whether the router's kernel has a route to `ip`.
    pub fn is_routed(&self, ip: IpAddr) -> Result<bool> {
        Ok(self.router.run(&["ip", "route", "get", &ip.to_string()])?.status.success())
    }

    /// Waits until each host could take over at once, and returns the number of the holder.
    pub fn wait_ready(&mut self) -> Result<usize> {
        let mut holder = None;
        wait_until("a holder and two fit backups", LIMIT, || {
            let groups =
                (0..3).map(|n| self.cluster.vipd(n).group(GROUP)).collect::<Result<Vec<_>>>()?;
            holder = groups.iter().position(|group| group["role"] == "active");
            Ok(holder.is_some()
                && groups.iter().all(|group| {
                    let mut all = group["candidates"].as_array().into_iter().flatten();
                    group["may-fail"] == 1 && all.all(|node| node["priority"].as_u64() > Some(100))
                }))
        })?;
        Ok(holder.unwrap_or_default())
    }

    /// Asks each node directly, to see whether two answer at once.
    pub fn monitor(&self) -> Result<ServiceMonitor> {
        ServiceMonitor::start(
            &self.cluster.client,
            &self.cluster.hosts,
            (VIP, ECHO),
            Duration::from_millis(5),
        )
    }

    /// Eight clients for each address. The router spreads them over equal routes.
    pub fn clients(&self, vips: &[IpAddr], every: Duration) -> Result<Clients> {
        let all = vips
            .iter()
            .flat_map(|ip| [*ip; 8])
            .map(|ip| Probe::start(&self.far, (ip, ECHO).into(), every));
        all.collect::<Result<_>>().map(Clients)
    }

    /// Lets `fault` happen to host number `n`.
    pub fn cause(&mut self, fault: Fault, n: usize) -> Result {
        let cluster = &mut self.cluster;
        match fault {
            Fault::Move => {
                cluster.ctl(n, &["move", GROUP, &format!("hap{}", (n + 1) % 3 + 1)]).map(drop)
            }
            Fault::Restart => {
                cluster.process(n).signal(Signal::SIGQUIT)?;
                cluster.vipd(n).process.wait(LIMIT)?;
                cluster.start_with(n, &self.config)
            }
            Fault::Kill => cluster.process(n).kill(),
            Fault::Freeze => cluster.process(n).freeze(),
            Fault::PowerLoss => cluster.hosts[n].halt().map(drop),
        }
    }

    /// Ends it.
    pub fn repair(&mut self, fault: Fault, n: usize) -> Result {
        match fault {
            Fault::Move | Fault::Restart => return Ok(()),
            Fault::Freeze => return self.cluster.process(n).thaw(),
            Fault::Kill => self.cluster.kill(n),
            Fault::PowerLoss => {
                self.cluster.power_loss(n)?;
                self.cluster.hosts[n].power_on()?;
                add_default_routes(&self.cluster.hosts[n], n)?;
                if self.has_frr_on_nodes {
                    self.start_frr(n)?;
                }
            }
        }
        self.cluster.start_with(n, &self.config)
    }
}

/// Clients behind the router.
#[derive(Debug)]
pub struct Clients(Vec<Probe>);

impl Clients {
    /// Waits until each gets an answer of a node with one of these numbers.
    pub fn wait_served_by(&self, is_wanted: impl Fn(usize) -> bool) -> Result {
        let names: Vec<_> =
            (0..3).filter(|n| is_wanted(*n)).map(|n| format!("hap{}", n + 1)).collect();
        let (from, what) = (Stamp::now(), format!("an answer of one of {names:?}"));
        for client in &self.0 {
            wait_until(
                &what,
                LIMIT,
                || Ok(names.contains(&client.wait_answer(from, LIMIT)?.host)),
            )?;
        }
        Ok(())
    }

    /// For each address, the longest wait of a client since `from`.
    pub fn longest_waits(&self, from: Stamp) -> Vec<Duration> {
        let wait = |client: &Probe| client.timeline().outage_after(from).length();
        self.0.chunks(8).filter_map(|clients| clients.iter().map(wait).max()).collect()
    }

    /// Waits until every request so far has its answer.
    pub fn wait_nothing_lost(&self) -> Result {
        let wait = |client: &Probe| {
            wait_until("all answers", LIMIT / 6, || Ok(client.timeline().lost() == 0))
        };
        self.0.iter().try_for_each(|client| wait(client).map(drop))
    }
}
