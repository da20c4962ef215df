//! Says how the offers of the hosts differ.

use vipd_data::message::Gap;
use vipd_data::status::{Condition, Standing};
use vipd_formats::types::{Instant, VoterIx};

use crate::group::Group;
use crate::parts::offer::SERVERS_SPREAD;
use crate::parts::offer::findings::{Findings, Scene};

use super::snapshot::View;

impl View<'_> {
    pub(super) fn offer_conditions(&self, now: Instant, group: &Group) -> Vec<Condition> {
        let Some(findings) = self.peer_health.findings(group.id) else { return Vec::new() };
        let Some(scene) = findings.scene() else { return Vec::new() };

        // An unfit host has a condition of its own, and its offer may be outdated.
        let is_fit =
            |node: &VoterIx| !self.standing(now, group, *node).is_some_and(Standing::is_unfit);
        let backups: Vec<_> = scene.backups.keys().copied().filter(is_fit).collect();

        // So has a holder without any server.
        let (holder, offer) = &scene.holder;
        let has_servers = offer.haproxies.values().all(|haproxy| haproxy.has_server != Some(false));
        let is_down = self.standing(now, group, *holder).is_some_and(Standing::is_down);
        let mut all = Vec::new();
        if has_servers && !is_down {
            all = self.gaps_of_holder(now, findings, scene, &backups);
        }

        for backup in backups.into_iter().filter(|node| self.answer(now, group, *node).is_some()) {
            let Some(found) = findings.of_backup(backup) else { continue };
            let node = &self.host.voter_name(backup);
            if let Some(absent) = found.absent(now) {
                all.push(Condition::new(
                    absent.since,
                    Gap::BackupLacks { node, what: &absent.what },
                ));
            }
            if let Some(lost) = found.lost(now) {
                all.push(Condition::new(
                    lost.since,
                    Gap::LostOnBackup { node, backends: &lost.what },
                ));
            }
        }
        all
    }

    /// Nothing moves for these, because only the operator knows which ports, sites and backends matter.
    fn gaps_of_holder(
        &self,
        now: Instant,
        findings: &Findings,
        scene: &Scene,
        backups: &[VoterIx],
    ) -> Vec<Condition> {
        let holder = &self.host.voter_name(scene.holder.0);
        let name = |node: &VoterIx| self.host.voter_name(*node);
        let mut all = Vec::new();

        let lost = backups
            .iter()
            .find_map(|node| Some((findings.of_backup(*node)?.lost_on_holder(now)?, node)));
        if let Some((backends, other)) = lost {
            let since = findings.empty.as_ref().map_or(now, |empty| empty.since);
            all.push(Condition::new(
                since,
                Gap::LostOnHolder { holder, backends, other: &name(other) },
            ));
        }
        if let Some(failing) = &findings.failing {
            all.push(Condition::new(
                failing.since,
                Gap::FailsRequests { holder, backends: &failing.what },
            ));
        }

        let may_be_unserved = all.is_empty() && findings.has_only_unchecked;
        if let Some(empty) = findings
            .empty
            .as_ref()
            .filter(|empty| may_be_unserved && now >= empty.since + SERVERS_SPREAD)
        {
            all.push(Condition::new(
                empty.since,
                Gap::OnlyUnchecked { holder, backends: &empty.what },
            ));
        }

        let surplus =
            backups.iter().find_map(|node| Some((findings.overdue_surplus(now, *node)?, node)));
        if let Some((surplus, other)) = surplus {
            let gap = Gap::HolderLacks { holder, what: &surplus.what, other: &name(other) };
            all.push(Condition::new(surplus.since, gap));
        }
        all
    }
}
