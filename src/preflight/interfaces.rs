//! Compares the interfaces of this host with those that the groups need.

use std::io;
use std::time::Duration;

use vipd_core::host::interfaces::{Finding, survey};
use vipd_data::finding::Verdict;
use vipd_formats::config::Member;
use vipd_formats::types::IfIndex;
use vipd_linux::gate::list_links;
use vipd_linux::net::netlink::Requests;
use vipd_linux::net::{local, queues};

use super::{Diagnosis, Preflight, Purpose};

/// How long the kernel may take to list its interfaces, and its addresses.
const LIMIT: Duration = Duration::from_secs(5);

/// A host whose name is not in the file counts as the node whose address it has.
pub(super) fn run_tests(tests: &Preflight) -> Vec<Diagnosis> {
    if matches!(tests.member, Some(Member::Witness(_))) {
        return Vec::new();
    }
    examine(tests).unwrap_or_else(|error| {
        let text = format!("the interfaces of this host cannot be read: {error}");
        let fix = "compare the interfaces in the file with `ip address`";
        let result = Diagnosis::new("interface", Verdict::Warning, text).fix(fix);
        tests.member.map(|_| result).into_iter().collect()
    })
}

fn verdict(finding: Finding, purpose: Purpose) -> Option<Verdict> {
    match (finding, purpose) {
        (Finding::Unusable, _) => Some(Verdict::Error),
        // A vipd that runs reports that by itself.
        (Finding::Down, Purpose::Doctor { is_running }) => (!is_running).then_some(Verdict::Error),
        // `doctor` has a test of its own for the address of the host.
        (Finding::NoAddress | Finding::Guessed, Purpose::Doctor { .. }) => None,
        // A file may be checked while a cable is out, or before the host gets a new address.
        (Finding::Down | Finding::NoAddress | Finding::Doubtful, _) => Some(Verdict::Warning),
        (Finding::Guessed, _) => Some(Verdict::Note),
    }
}

fn examine(tests: &Preflight) -> io::Result<Vec<Diagnosis>> {
    let (config, me) = (&tests.config, tests.node());
    let mut kernel = Requests::open()?;
    let (links, addresses) = (kernel.links(LIMIT)?, kernel.list(LIMIT)?);
    let is_on_card = |ip| {
        let mut same = addresses.iter().filter(|address| address.ip == ip);
        same.any(|a| links.iter().any(|link| link.index == a.index && link.is_ethernet()))
    };
    let Some(me) = me.or_else(|| config.nodes.iter().position(|n| is_on_card(n.address))) else {
        return Ok(Vec::new());
    };
    let found = survey(config, me, links, &addresses);
    let results = found.findings.into_iter().filter_map(|(finding, text, fix)| {
        Some(Diagnosis::new("interface", verdict(finding, tests.purpose)?, text).fix(fix))
    });
    let ports = list_links()?.into_iter().filter(|l| l.skip && found.used.contains(&l.index));
    let ports = ports.map(|port| {
        let name = port.name;
        let text =
            format!("{name} is a port of a bridge or bond, so clients reach no address on it");
        let fix = format!("use the interface that `ip link show {name}` shows after `master`");
        Diagnosis::bad("interface", text).fix(fix)
    });
    let mut results: Vec<_> = results.chain(ports).collect();
    let Some(own) = config.nodes.get(me).map(|node| node.address) else { return Ok(results) };
    if tests.purpose == Purpose::Apply && !local::is_here(own) {
        results.push(Diagnosis::bad("address", format!("it does not have its address {own}")));
    }
    for peer in config.bgp_peers(me) {
        let Some(source) = peer.source.filter(|ip| !ip.is_loopback()) else { continue };
        if !addresses.iter().any(|address| address.ip == source) {
            let router = peer.address.ip();
            let text = format!(
                "this host does not have {source}, so it gets no BGP session with {router}"
            );
            let result = Diagnosis::new("bgp", tests.fault(Verdict::Warning), text);
            results.push(result.fix("set `source` to an address that `ip address` shows"));
        }
    }
    for group in config.on_node(me).groups.iter().filter(|group| group.virtual_mac) {
        let index = match &group.interface {
            Some(name) => nix::net::if_::if_nametoindex(name.as_str()).ok().map(IfIndex),
            None => addresses.iter().find(|address| address.ip == own).map(|a| a.index),
        };
        if index.is_some_and(queues::has_one_mac) {
            let text = format!(
                "group {} is on a macvlan or ipvlan interface, which receives nothing for a virtual \
                 MAC address: clients get no answer from this host",
                group.name
            );
            let result = Diagnosis::new("interface", tests.fault(Verdict::Warning), text);
            results.push(result.fix("remove `virtual-mac`, or use a bridge instead"));
        }
    }
    Ok(results)
}
