//! Why the service of a backup could not be tested.
//!
//! A node knows that of every backup. A witness compares nothing, so each node sends it its own reason.

use vipd_data::event::range::EVERY_GROUP;
use vipd_data::message::{Names, Untested};
use vipd_formats::config::Run;
use vipd_formats::types::{GroupId, Instant, VoterIx};
use vipd_formats::wire::peer::fact::Fact;

use crate::group::Group;
use crate::host::Host;

use super::PeerHealth;

impl PeerHealth {
    /// `closed` are the ports on which the hosts cannot reach each other.
    pub(crate) fn untested(
        &self,
        host: &Host,
        now: Instant,
        (group, backup): (&Group, VoterIx),
        closed: &[u16],
    ) -> Option<String> {
        // Only a replica itself knows what its Patroni says.
        let of_replica = || {
            if backup == host.me() {
                return group.readiness.is_stream_untested.then(|| Untested::Stream.to_string());
            }
            let follows_primary = host.config().follows_primary(&group.config);
            follows_primary.then(|| self.sent_untested(now, backup, &group.config.name))?
        };
        self.untested_proxy(host, now, (group, backup), closed).or_else(of_replica)
    }

    fn untested_proxy(
        &self,
        host: &Host,
        now: Instant,
        (group, backup): (&Group, VoterIx),
        closed: &[u16],
    ) -> Option<String> {
        if group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active) {
            return Some(Untested::RunsOnlyOnHolder.to_string());
        }

        let closed: Names =
            closed.iter().map(u16::to_string).filter(|port| group.config.compares(port)).collect();
        if !closed.is_empty() {
            return Some(Untested::ClosedPorts(&closed).to_string());
        }

        let findings = self.findings(group.id)?;
        if findings.of_backup(backup)?.is_on_purpose {
            return Some(Untested::OnPurpose.to_string());
        }

        let scene = findings.scene()?;
        let (holder, of_holder) = &scene.holder;
        for (voter, offer) in [(*holder, of_holder), (backup, scene.backups.get(&backup)?)] {
            let node = &host.voter_name(voter);
            if self.misses_offers(now, voter) {
                return Some(Untested::NoOffer { node }.to_string());
            }
            if let Some(why) = offer.sites.as_ref().and_then(|sites| sites.doubt.as_ref()) {
                return Some(Untested::Sites { node, why }.to_string());
            }
        }
        None
    }

    /// Gives each group the reason that this node sends with a yes, if the readiness has just been reviewed.
    pub(crate) fn review_untested(
        &mut self,
        host: &mut Host,
        now: Instant,
        closed: impl Fn(GroupId, &str) -> Vec<u16>,
    ) {
        if self.reviewed_at != now {
            return;
        }

        let reason = |group: &Group| {
            self.untested(host, now, (group, host.me()), &closed(group.id, host.name()))
        };
        let compared = host.groups().values().filter(|group| group.pair.has_peers());
        let reasons: Vec<_> = compared.map(reason).collect();

        let compared = host.groups_mut(&EVERY_GROUP).filter(|group| group.pair.has_peers());
        for (group, reason) in compared.zip(reasons) {
            self.changed |= group.readiness.untested != reason;
            group.readiness.untested = reason;
        }
    }

    /// The reason that another node has sent.
    pub(crate) fn sent_untested(&self, now: Instant, node: VoterIx, group: &str) -> Option<String> {
        let report = self.fact(now, node, Fact::Ready { group })?;
        let has_reason = report.verdict == Some(true) && !report.text.is_empty();
        has_reason.then(|| report.text.to_owned())
    }
}
