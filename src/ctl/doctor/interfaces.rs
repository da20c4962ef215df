//! Compares the interfaces of this host with those that the groups need.

use std::io;
use std::time::Duration;

use crate::config::{Config, Member};
use crate::core::host::interfaces::{Finding, survey};
use crate::gate::list_links;
use crate::io::net::netlink::Requests;

use super::{Diagnosis, Verdict};

/// How long the kernel may take to list its interfaces, and its addresses.
const LIMIT: Duration = Duration::from_secs(5);

/// The results for `vipctl check` on the host called `name`. If the file has no such node, it is the
/// one whose address this host has. There are none on other hosts.
///
/// A result with [`Verdict::Good`] is a note.
pub fn before_start(config: &Config, name: &str) -> Vec<Diagnosis> {
    let me = match config.find(name) {
        Ok(Member::Node(me)) => Some(me),
        Ok(Member::Witness(_)) => return Vec::new(),
        Err(_) => None,
    };
    results(config, me, |finding| {
        Some(match finding {
            Finding::Unusable => Verdict::Bad,
            // A file may be checked while a cable is out, or before the host gets a new address.
            Finding::Down | Finding::NoAddress | Finding::Doubtful => Verdict::Warning,
            Finding::Guessed => Verdict::Good,
        })
    })
}

/// The results for `vipctl doctor`. A vipd that runs reports by itself that an interface is down.
pub(super) fn run_tests(config: &Config, me: usize, is_running: bool) -> Vec<Diagnosis> {
    results(config, Some(me), |finding| match finding {
        // The file may be another one than vipd has loaded.
        Finding::Unusable => Some(Verdict::Bad),
        Finding::Down => (!is_running).then_some(Verdict::Bad),
        Finding::Doubtful => Some(Verdict::Warning),
        // The address of the host has a test of its own.
        Finding::NoAddress | Finding::Guessed => None,
    })
}

fn results(
    config: &Config,
    me: Option<usize>,
    verdict: impl Fn(Finding) -> Option<Verdict>,
) -> Vec<Diagnosis> {
    examine(config, me, verdict).unwrap_or_else(|error| {
        let text = format!("the interfaces of this host cannot be read: {error}");
        let fix = "compare the interfaces in the file with `ip address`";
        let result = Diagnosis::new("interface", Verdict::Warning, text).fix(fix);
        me.map(|_| result).into_iter().collect()
    })
}

fn examine(
    config: &Config,
    me: Option<usize>,
    verdict: impl Fn(Finding) -> Option<Verdict>,
) -> io::Result<Vec<Diagnosis>> {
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
        Some(Diagnosis::new("interface", verdict(finding)?, text).fix(fix))
    });
    let ports = list_links()?.into_iter().filter(|l| l.skip && found.used.contains(&l.index));
    let ports = ports.map(|port| {
        let name = port.name;
        let text =
            format!("{name} is a port of a bridge or bond, so clients reach no address on it");
        let fix = format!("use the interface that `ip link show {name}` shows after `master`");
        Diagnosis::bad("interface", text).fix(fix)
    });
    Ok(results.chain(ports).collect())
}
