//! `make bench-bgp`: how long clients behind a router wait, with vipd's speaker and with FRR on the nodes.

#![allow(clippy::print_stdout, reason = "it prints a table")]

use std::time::Duration;

use netns_tests::peer::bgp::Router;
use netns_tests::routed::{Fault, ROUTER_AS, Routed, VIPS};
use netns_tests::{Result, Stamp, pause};

const ROUNDS: usize = 5;
const EVERY: Duration = Duration::from_millis(5);
/// Longer than the hold time and the restart time, so that a late loss of the route counts.
const WATCH: Duration = Duration::from_millis(3500);

/// One way to announce, and its waits in ms for each fault and family.
struct Site {
    name: String,
    routed: Routed,
    waits: [[Vec<u128>; 2]; Fault::ALL.len()],
}

impl Site {
    fn start(kind: Router, has_speaker: bool) -> Result<Self> {
        let mut routed = Routed::new("bench")?;
        routed.cluster.lease = None;
        // It doubles with each lost session, and would only put off the next fault for minutes.
        routed.group_keys = "recovery-delay = '0s'";
        if has_speaker {
            routed.start_speakers(kind, ROUTER_AS, 2)
        } else {
            routed.start_frr_on_nodes(kind)
        }?;
        let speaker = if has_speaker { "vipd" } else { "FRR on the host" };
        let name = format!("{} | {speaker}", format!("{kind:?}").to_uppercase());
        Ok(Self { name, routed, waits: Default::default() })
    }

    fn measure(&mut self, fault: Fault) -> Result {
        let holder = self.routed.wait_ready()?;
        let clients = self.routed.clients(&VIPS, EVERY)?;
        clients.wait_served_by(|n| n == holder)?;
        let from = Stamp::now();
        self.routed.cause(fault, holder)?;
        pause(WATCH);
        clients.wait_served_by(|n| (n == holder) == (fault == Fault::Restart))?;
        for (all, wait) in self.waits[fault as usize].iter_mut().zip(clients.longest_waits(from)) {
            all.push(wait.as_millis());
            all.sort_unstable();
        }
        self.routed.repair(fault, holder)
    }
}

fn main() -> Result {
    let kinds = [(Router::Frr, true), (Router::Bird, true), (Router::Frr, false)];
    let mut sites = kinds
        .into_iter()
        .map(|(router, own)| Site::start(router, own))
        .collect::<Result<Vec<_>>>()?;
    for round in 1..=ROUNDS {
        for fault in Fault::ALL {
            eprintln!("round {round} of {ROUNDS}: {fault:?}");
            sites.iter_mut().try_for_each(|site| site.measure(fault))?;
        }
    }
    println!(
        "The longest wait of eight clients in ms: the median of {ROUNDS} faults, and the worst.\n"
    );
    println!(
        "| router | speaker | family | move | upgrade | kill | freeze | power loss |\n|{}",
        "---|".repeat(8)
    );
    for site in &sites {
        for (ix, family) in ["IPv4", "IPv6"].into_iter().enumerate() {
            let cells = site
                .waits
                .each_ref()
                .map(|all| format!("{} ({})", all[ix][ROUNDS / 2], all[ix][ROUNDS - 1]));
            println!("| {} | {family} | {} |", site.name, cells.join(" | "));
        }
    }
    Ok(())
}
