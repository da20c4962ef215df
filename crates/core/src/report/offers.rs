//! Says how the offers of the hosts differ, and what could not be compared.

use vipd_data::message::{Gap, Names, Untested};
use vipd_data::status::{Condition, Standing};
use vipd_formats::config::Run;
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

    /// Why the service of a backup could not be tested.
    pub(super) fn untested(&self, now: Instant, group: &Group, backup: VoterIx) -> Option<String> {
        if group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active) {
            return Some(Untested::RunsOnlyOnHolder.to_string());
        }

        let closed = self.client_probe.untested_ports(group.id, &self.host.voter_name(backup));
        let closed: Names =
            closed.iter().map(u16::to_string).filter(|port| group.config.compares(port)).collect();
        if !closed.is_empty() {
            return Some(Untested::ClosedPorts(&closed).to_string());
        }

        let findings = self.peer_health.findings(group.id)?;
        if findings.of_backup(backup)?.is_on_purpose {
            return Some(Untested::OnPurpose.to_string());
        }

        let scene = findings.scene()?;
        let (holder, of_holder) = &scene.holder;
        [(*holder, of_holder), (backup, scene.backups.get(&backup)?)].into_iter().find_map(
            |(host, offer)| {
                let node = &self.host.voter_name(host);
                if self.peer_health.misses_offers(now, host) {
                    return Some(Untested::NoOffer { node }.to_string());
                }
                Some(
                    Untested::Sites { node, why: offer.sites.as_ref()?.doubt.as_ref()? }
                        .to_string(),
                )
            },
        )
    }
}
