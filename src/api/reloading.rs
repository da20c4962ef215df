//! `vipctl reload`: decides from the status whether a new file may be applied now. PURE.

use std::net::IpAddr;

use crate::config::Config;
use crate::core::status::{GroupStatus, Majority, Status, VotingStatus};

/// Refuses a new file that gives up the lease or a vote that is needed, unless the operator insists.
///
/// A node without a lease takes the addresses as soon as it misses the holder's adverts. Nodes that
/// still have the old file serve by lease and advertise rarely, so two nodes could serve at once.
///
/// # Errors
/// What the danger is, and what to do.
pub fn check_reload(status: &Status, new: &Config) -> Result<(), String> {
    if let Some(voting) = status.voting.as_ref().filter(|_| new.needs_lease()) {
        check_leaving_voters(voting, new)?;
    }
    let voters = status.voting.iter().flat_map(|voting| &voting.voters);
    let others: Vec<_> = voters.filter(|v| !v.witness && !v.me).map(|v| v.name.as_str()).collect();
    let loses_lease = |group: &&GroupStatus| {
        group.lease.is_some()
            && new.groups.iter().filter(|g| !g.safety.is_leased()).any(|g| {
                g.name == group.name || g.addresses.iter().any(|a| has_address(group, a.ip))
            })
    };
    let groups: Vec<_> =
        status.groups.iter().filter(loses_lease).map(|g| g.name.as_str()).collect();
    if others.is_empty() || groups.is_empty() {
        return Ok(());
    }
    let (groups, others) = (groups.join(", "), others.join(", "));
    Err(format!(
        "the new file has safety = \"vrrp\" for {groups}. Until all hosts have the new file, two \
         of them can serve these addresses at the same time. Stop vipd on {others}, run `vipctl \
         reload --yes` here, then start vipd on the others with the new file"
    ))
}

/// A host exchanges votes only with the hosts of its file, and the voters choose the next ones. So a
/// majority of them must stay in the file.
pub(super) fn check_leaving_voters(voting: &VotingStatus, new: &Config) -> Result<(), String> {
    for Majority { present, needed } in &voting.majorities {
        let stays = |name: &&str| new.voters().any(|voter| voter.name == *name);
        let (staying, leaving): (Vec<_>, Vec<_>) =
            present.iter().map(String::as_str).partition(stays);
        if present.len() >= *needed && staying.len() < *needed {
            let leaving = leaving.join(", ");
            return Err(format!(
                "nobody could serve with this file, because the majority needs the vote of \
                 {leaving}. Remove one host at a time. If another host has just failed or returned, \
                 try again in 15 s. If {leaving} alone decides, first move its groups with `vipctl \
                 move`"
            ));
        }
    }
    Ok(())
}

fn has_address(group: &GroupStatus, ip: IpAddr) -> bool {
    let address = |text: &str| text.split('/').next().and_then(|ip| ip.parse().ok());
    group.addresses.iter().any(|a| address(&a.address) == Some(ip))
}
