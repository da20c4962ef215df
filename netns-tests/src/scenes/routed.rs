//! Three nodes in three subnets, a router, and clients behind it. Nothing leads out of the lab.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::config::{Group, Node};
use crate::peer::bgp::{self, PASSWORD, Router};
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
    /// Further lines for a group with `bgp`.
    pub group_keys: &'static str,
    /// Further lines for `[bgp]`.
    pub bgp_keys: &'static str,
    /// The configuration of vipd.
    pub config: String,
    /// It has the first address of each subnet.
    pub router: Host,
    far: Host,
    /// The nodes.
    pub cluster: ThreeNodes,
}

/// The addresses of a host in the subnet of node number `n`: 1 is the router, and 2 the node.
pub fn addresses(n: usize, host: u8) -> [IpAddr; 2] {
    let net = u8::try_from(n + 1).unwrap_or_default();
    [[10, 1, net, host].into(), [0xfd01, net.into(), 0, 0, 0, 0, 0, host.into()].into()]
}

fn add_default_routes(host: &Host, n: usize) -> Result {
    host.ip(&addresses(n, 1).map(|router| format!("route add default via {router}\n")).concat())
}

impl Routed {
    /// Makes the hosts without daemons.
    pub fn new(label: &str) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?;
        let (router, far) = (cluster.lab.host("router", &[])?, cluster.lab.host("far", &[])?);
        for key in [
            "ipv4/ip_forward",
            "ipv6/conf/all/forwarding",
            "ipv4/fib_multipath_hash_policy",
            "ipv6/fib_multipath_hash_policy",
        ] {
            router.sysctl(&format!("net/{key}"), "1")?;
        }
        for (n, host) in cluster.hosts.iter().enumerate().chain([(FAR, &far)]) {
            for (end, nic, number) in [(&router, &*format!("eth{}", n + 1), 1), (host, "eth1", 2)] {
                let [v4, v6] = addresses(n, number);
                end.plug(
                    nic,
                    &format!("br{}", n + 1),
                    &[&format!("{v4}/24"), &format!("{v6}/64")],
                )?;
            }
            add_default_routes(host, n)?;
        }
        Ok(Self {
            routing: Vec::new(),
            has_frr_on_nodes: false,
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
        let vips = vips.iter().map(|ip| format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }));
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

    /// Starts the router with the AS number `asn`, and vipd with one session over IPv4, or with two.
    pub fn start_speakers(&mut self, router: Router, asn: u32, sessions: usize) -> Result {
        let nodes: Vec<_> = (0..3).flat_map(|n| addresses(n, 2)).collect();
        self.routing = router.start(&self.router, (asn, NODE_AS), &nodes)?;
        let peers = |n| {
            let all = addresses(n, 1).map(|ip| format!("{{ address = '{ip}', as = {asn} }}"));
            format!("bgp-peers = [{}]", all[..sessions].join(", "))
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
        let nodes: Vec<_> = (0..3).flat_map(|n| addresses(n, 2)).collect();
        self.routing = router.start(&self.router, (ROUTER_AS, NODE_AS), &nodes)?;
        self.has_frr_on_nodes = true;
        (0..3).try_for_each(|n| self.start_frr(n))?;
        self.configure(&VIPS, |_| String::new(), "vrid = 85");
        self.cluster.start_all(&self.config)
    }

    fn start_frr(&mut self, n: usize) -> Result {
        let host = &self.cluster.hosts[n];
        // The route to this address shows that the sessions are up. FRR also takes it as its identifier.
        let marks = addresses(100 + n, 2);
        host.ip(&marks.map(|ip| format!("addr add {ip} dev lo\n")).concat())?;
        self.routing.extend(bgp::frr(
            host,
            (NODE_AS, ROUTER_AS),
            &addresses(n, 1),
            "redistribute connected",
        )?);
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
