//! `vipctl reload`: decides from the status whether a new file may be applied now.

use std::net::IpAddr;

use vipd_data::status::{GroupStatus, Majority, Status, VoterStatus, VotingStatus};
use vipd_formats::config::Config;
use vipd_formats::wire::peer::Keyring;

/// Refuses a new file that gives up a vote that is needed, or a lease that a silent node may hold,
/// unless the operator insists.
///
/// A node without a lease takes the addresses as soon as it misses the holder's adverts. It waits
/// with that until the nodes that it hears have the same file, but not for the others.
///
/// # Errors
/// What the danger is, and what to do.
pub fn check_reload(status: &Status, new: &Config) -> Result<(), String> {
    let Some(voting) = &status.voting else { return Ok(()) };
    let loses_lease = |group: &&GroupStatus| {
        group.lease.is_some()
            && new.groups.iter().filter(|g| !g.safety.is_leased()).any(|g| {
                g.name == group.name || g.addresses.iter().any(|a| has_address(group, a.ip))
            })
    };
    let groups: Vec<_> =
        status.groups.iter().filter(loses_lease).map(|g| g.name.as_str()).collect();
    let stays = |name: &str| new.nodes.iter().any(|node| node.name == name);
    let may_serve = |v: &&VoterStatus| {
        if stays(&v.name) {
            !v.me && (!v.alive || !new.has_channel())
        } else {
            // A node that leaves cannot serve while the others have a majority.
            !v.witness && !v.alive && !v.stopped && voting.needs_confirmation
        }
    };
    let others: Vec<_> = voting.voters.iter().filter(may_serve).map(|v| v.name.as_str()).collect();
    if !others.is_empty() && !groups.is_empty() {
        let (groups, others) = (groups.join(", "), others.join(", "));
        let why = if new.has_channel() {
            "vipd does not answer there"
        } else {
            "the file has no `secret`"
        };
        return Err(format!(
            "the new file has safety = \"vrrp\" for {groups}, and this host cannot wait until \
             that file is also on {others}, because {why}. Two hosts could serve at the same \
             time. Stop vipd on {others}, run `vipctl reload --yes` here, then start vipd there \
             with the new file"
        ));
    }
    if new.needs_lease() || !groups.is_empty() { check_leaving_voters(voting, new) } else { Ok(()) }
}

/// Refuses the keys of a new file if this host would lose one that it hears now. Nothing is known about
/// the keys of a silent host.
///
/// # Errors
/// Which hosts would be lost, and what to do.
pub fn check_keys(status: &Status, new: &Config, keys: Option<&Keyring>) -> Result<(), String> {
    let Some((path, keys)) = new.secret.as_ref().zip(keys) else { return Ok(()) };
    let mut lost = status.lost_with(&keys.ids().collect::<Vec<_>>());
    lost.retain(|host| new.find(host).is_ok());
    if lost.is_empty() {
        return Ok(());
    }

    let (path, lost) = (path.display(), lost.join(" and "));
    Err(format!(
        "{path} has none of the keys of {lost}, so this host would lose contact. It keeps its old \
         keys\nCollect the different keys of all hosts in one file, copy that to every host, and reload \
         each. Only then delete all but its first key. To lose contact on purpose, as with a stolen key, \
         run `vipctl reload --yes`"
    ))
}

/// A host exchanges votes only with the hosts of its file, and the voters choose the next ones. So a
/// majority of them must stay in the file.
///
/// # Errors
/// Which host must stay, and what to do.
pub fn check_leaving_voters(voting: &VotingStatus, new: &Config) -> Result<(), String> {
    check_leaving_borrowers(voting, new)?;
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

/// Only the borrower can return a vote, and only a host of the file can be confirmed as off.
pub(crate) fn check_leaving_borrowers(voting: &VotingStatus, new: &Config) -> Result<(), String> {
    if let Some(node) = voting.silent_borrowers.iter().find(|node| new.node_ix(node).is_none()) {
        return Err(format!(
            "the new configuration removes {node}, which still has a vote that another host lent it. {node} does \
             not answer and may still serve. Start {node}. If you have verified that it is off, run \
             `vipctl fence confirm {node}` first"
        ));
    }
    Ok(())
}

fn has_address(group: &GroupStatus, ip: IpAddr) -> bool {
    let address = |text: &str| text.split('/').next().and_then(|ip| ip.parse().ok());
    group.addresses.iter().any(|a| address(&a.address) == Some(ip))
}
