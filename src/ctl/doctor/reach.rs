//! Tests TCP connections to other hosts, as clients and `vipctl apply` open them.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use vipd_data::finding::Verdict;
use vipd_data::status::Status;
use vipd_formats::config::{Config, Node};
use vipd_formats::types::is_link_local;

use crate::preflight::Diagnosis;

/// How long another host may take to accept a connection.
const LIMIT: Duration = Duration::from_secs(2);

/// Tests the connections that this host can open. `status` is from the vipd that runs here.
pub(super) async fn run_tests(config: &Config, status: &Status) -> Vec<Diagnosis> {
    let (files, clients) = tokio::join!(files(config, status), clients(config, status));
    files.into_iter().chain(clients).collect()
}

/// Whether the hosts on which vipd runs, or may run unheard, accept configuration files.
async fn files(config: &Config, status: &Status) -> Vec<Diagnosis> {
    let port = config.port;
    let runs = |node: &&Node| match &status.voting {
        Some(voting) => voting.voters.iter().any(|v| v.name == node.name && v.alive && !v.me),
        None => config.has_channel() && status.has_just_heard(&node.name),
    };
    // A VRRP backup sends no adverts, so a firewall can hide it from everything but ARP.
    let may_run = |node: &&Node| {
        let mut peers = status.peers.iter().filter(|peer| peer.name == node.name);
        config.has_channel() && status.voting.is_none() && peers.any(|p| p.reachable == Some(true))
    };
    let test = async |node @ Node { name, address, .. }: &Node| {
        let why = connect(SocketAddr::new(*address, port)).await.err()?;
        let text = format!(
            "this host cannot connect to TCP port {port} of {name}: {why}. So `vipctl apply` does \
             not reach it"
        );
        let open = format!("TCP port {port} may pass the firewalls of this host and of {name}");
        Some(if runs(&node) || why.kind() != io::ErrorKind::ConnectionRefused {
            Diagnosis::bad("firewall", text).fix(format!("check that {open}"))
        } else {
            let fix = format!("check that vipd runs there with a `secret`, and that {open}");
            Diagnosis::new("firewall", Verdict::Warning, text).fix(fix)
        })
    };
    let nodes = config.nodes.iter().filter(|node| runs(node) || may_run(node));
    join_all(nodes.map(test)).await.into_iter().flatten().collect()
}

/// Whether clients reach the proxies on the hosts that serve. The ports are those of the checks that
/// connect to the proxy as clients do.
async fn clients(config: &Config, status: &Status) -> Vec<Diagnosis> {
    let served = status.groups.iter().filter_map(|group| {
        let holder = group.active.as_ref().filter(|holder| **holder != status.node)?;
        if group.draining().is_some_and(|drain| drain.node == status.node) {
            // This host still has the address, so its own connections do not leave it.
            return None;
        }
        // With `client-probe = false`, backups cannot reach the address in the way that clients do.
        config.groups.iter().find(|g| g.name == group.name && (g.client_probe || g.is_routed()))?;
        let port = config.checked_port(&group.name)?;
        let addresses = group.addresses.iter().filter_map(|a| a.address.split('/').next());
        let mut addresses = addresses.filter_map(|ip| ip.parse::<IpAddr>().ok());
        let ip = addresses.find(|ip| !is_link_local(*ip))?;
        Some((holder, SocketAddr::new(ip, port)))
    });
    let test = async |(holder, at): (&String, SocketAddr)| {
        let why = connect(at).await.err()?;
        let accepts = async |name: &str| {
            let node = config.nodes.iter().find(|node| node.name == name)?;
            connect(SocketAddr::new(node.address, at.port())).await.ok()
        };
        if why.kind() == io::ErrorKind::ConnectionRefused {
            // Otherwise the proxy does not run, which its check shows.
            accepts(holder).await?;
            let text =
                format!("{holder} refuses clients of {at}, but accepts them on its own address");
            let fix =
                format!("let the proxy on {holder} listen on all addresses: `bind :{}`", at.port());
            return Some(Diagnosis::bad("proxy", text).fix(fix));
        }
        // A port that the proxy opens only to its own host is not for clients.
        accepts(&status.node).await?;
        let text = format!("this host cannot connect to {at}, which {holder} serves: {why}");
        // Silence does not show where packets are lost.
        let fix = format!(
            "find out with `ping {}` from here and from a client whether the network carries it: \
             cable, switch port and VLAN of both hosts. If it does, check that TCP port {} may \
             pass the firewall of {holder}",
            at.ip(),
            at.port()
        );
        Some(Diagnosis::bad("network", text).fix(fix))
    };
    join_all(served.map(test)).await.into_iter().flatten().collect()
}

async fn connect(to: SocketAddr) -> io::Result<()> {
    let connected = timeout(LIMIT, TcpStream::connect(to)).await;
    connected.unwrap_or_else(|_| Err(io::Error::other("no answer"))).map(drop)
}
