//! `vipctl fence`: decides from the status whether an order is possible.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use vipd_data::message::duration::format_duration;
use vipd_data::status::{FenceState, Status, VoterStatus};
use vipd_formats::types::VoterIx;

/// An operator's order about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FenceOrder {
    /// Cut its power.
    Off,
    /// Believe that it is off: the operator has verified that.
    Confirm,
    /// The same, even if its fence device says that it has power.
    Overrule,
}

/// Returns the place of a node that can be fenced, or confirmed to be off.
///
/// # Errors
/// Why the order is impossible.
pub fn check_fence(status: &Status, node: &str, order: FenceOrder) -> Result<VoterIx, String> {
    if status.node == node {
        return Err(format!("{node} is this host. Run the command on another host"));
    }
    // Overruling a device overrules no sign of life.
    let order = if order == FenceOrder::Overrule { FenceOrder::Confirm } else { order };

    let voters = status.voting.as_ref().map_or(&[][..], |voting| &voting.voters);
    let voter = voters.iter().find(|voter| voter.name == node);
    if order == FenceOrder::Confirm && voter.is_some_and(|voter| voter.refused) {
        return Err(format!(
            "{node} is running: it sends messages, though with another key or file. Nothing was \
             confirmed, because it may serve. Copy the current key and file to the host that lacks \
             them, and run `vipctl reload` there"
        ));
    }
    let sign = voter.filter(|_| order == FenceOrder::Confirm).and_then(|v| sign_of_life(status, v));
    if let Some(sign) = sign {
        return Err(format!(
            "{node} is running: {sign}. Nothing was confirmed. To keep it from serving, run \
             `vipctl standby {node}`. To switch it off, run `systemctl poweroff` there"
        ));
    }
    if order == FenceOrder::Confirm
        && status.voting.as_ref().is_some_and(|voting| voting.needs_confirmation)
        && let Some((place, _)) = VoterIx::all().zip(voters).find(|(_, voter)| voter.name == node)
    {
        return Ok(place);
    }
    match (status.fencing.iter().find(|f| f.node == node), order) {
        (Some(found), FenceOrder::Off) if found.state == FenceState::Fencing => {
            Err(format!("vipd is already fencing {node}: `vipctl events` shows the result"))
        }
        (Some(found), _) if order == FenceOrder::Confirm || !found.devices.is_empty() => {
            Ok(found.place)
        }
        (None, FenceOrder::Confirm) if voter.is_some() => Err(format!(
            "no host waits for this confirmation: the others can take over from {node} without it. \
             `vipctl status` shows what else is wrong"
        )),
        (None, _) if voter.is_none() => {
            let fenced = status.fencing.iter().map(|f| f.node.as_str());
            let all: BTreeSet<_> = voters.iter().map(|v| v.name.as_str()).chain(fenced).collect();
            let all: Vec<_> = all.into_iter().collect();
            Err(format!("there is no node {node:?}. The file has: {}", all.join(", ")))
        }
        (Some(_) | None, _) => {
            Err(format!("{node} has no fence devices: add `fence` to its [[node]] in the file"))
        }
    }
}

/// What shows that a host is not off.
fn sign_of_life(status: &Status, voter: &VoterStatus) -> Option<String> {
    let since = voter.started.filter(|_| voter.alive).map_or_else(String::new, |at| {
        format!(" ({} for {})", status.node, format_duration(status.now.since(at)))
    });
    let by = voter.heard_by.join(" and ");
    (!by.is_empty()).then(|| format!("its messages reach {by}{since}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_data::status::{DeviceStatus, FencingStatus, VotingStatus};
    use vipd_formats::types::Instant;

    /// hap2 and hap5 are heard, hap6 has another key.
    fn status() -> Status {
        let device = DeviceStatus { level: 1, agent: "fence_dummy".to_owned(), answer: None };
        let of = |place, node: &str, devices| FencingStatus {
            devices,
            ..FencingStatus::idle(node.to_owned(), VoterIx(place))
        };
        let fencing = vec![
            of(1, "hap2", vec![device.clone()]),
            of(2, "hap3", vec![device]),
            of(3, "hap4", Vec::new()),
        ];
        let voter = |n: u8| VoterStatus { name: format!("hap{n}"), ..VoterStatus::default() };
        let mut voters: Vec<_> = (1..=7).map(voter).collect();
        (voters[1].alive, voters[1].started) = (true, Some(Instant::BOOT));
        voters[1].heard_by = vec!["hap1".to_owned(), "hap5".to_owned()];
        voters[4].heard_by = vec!["hap2".to_owned()];
        voters[5].refused = true;
        let voting = VotingStatus {
            voters,
            majority: 4,
            settled: true,
            quiet_until: None,
            waits_for: None,
            term_us: 0,
            renew_us: 0,
            vote_us: 0,
            ..VotingStatus::default()
        };
        let now = Instant::from_nanos(200_000_000_000);
        let (node, voting) = ("hap1".to_owned(), Some(voting));
        Status { node, now, voting, fencing, ..Status::default() }
    }

    #[test]
    fn impossible_orders_are_refused_with_the_reason() {
        let rows = [
            ("hap2", FenceOrder::Off, Ok(1)),
            ("hap3", FenceOrder::Confirm, Ok(2)),
            ("hap4", FenceOrder::Confirm, Ok(3)),
            ("hap1", FenceOrder::Off, Err("this host")),
            ("hap2", FenceOrder::Confirm, Err("reach hap1 and hap5 (hap1 for 3m 20s)")),
            ("hap5", FenceOrder::Confirm, Err("hap5 is running: its messages reach hap2.")),
            ("hap3", FenceOrder::Overrule, Ok(2)),
            ("hap5", FenceOrder::Overrule, Err("hap5 is running")),
            ("hap6", FenceOrder::Confirm, Err("Copy the current key")),
            ("hap7", FenceOrder::Confirm, Err("no host waits")),
            ("hap4", FenceOrder::Off, Err("no fence devices")),
            ("hap7", FenceOrder::Off, Err("no fence devices")),
            ("hap9", FenceOrder::Off, Err("hap1, hap2, hap3")),
        ];
        for (node, order, expected) in rows {
            match (check_fence(&status(), node, order), expected) {
                (Ok(place), Ok(expected)) => assert_eq!(place, VoterIx(expected), "{node}"),
                (Err(refusal), Err(expected)) => {
                    assert!(refusal.contains(expected), "{node}: {refusal}");
                }
                (result, _) => panic!("{node} {order:?}: {result:?}"),
            }
        }
    }
}
