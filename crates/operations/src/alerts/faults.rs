//! Faults that only one host can see, and that every host shows.

use vipd_data::event::Flaws;
use vipd_data::event::notice::{Notice, PeerNotices};
use vipd_data::message::row::Sharing;
use vipd_data::message::{Monitoring, headline};
use vipd_data::status::{BuildStatus, Condition, Name, Role, Severity, Status};
use vipd_formats::config::Config;
use vipd_formats::types::{Family, Instant};
use vipd_formats::wire::peer::fact::Fact;

/// The faults of this host, for the others.
pub(super) fn notices(status: &Status) -> Vec<Notice> {
    let mut all = Vec::new();
    let own =
        status.conditions.iter().filter(|c| c.about.is_none() && c.severity >= Severity::Warn);
    let shared: Vec<_> = own.filter(|condition| condition.name.is_shared()).collect();
    for fault in &shared {
        all.push(Notice {
            detail: headline(&fault.text).to_owned(),
            ..Notice::new(Fact::Fault { condition: fault.name.as_str() }, fault.since)
        });

        let concerns_all =
            shared.iter().any(|same| same.name == fault.name && same.groups.is_empty());
        for group in fault.groups.iter().filter(|_| !concerns_all) {
            all.push(Notice::new(
                Fact::FaultOfGroup { condition: fault.name.as_str(), group },
                fault.since,
            ));
        }
    }

    // Only a backup can compare the addresses, because it sends no adverts itself.
    for group in status.groups.iter().filter(|group| group.role != Role::Active) {
        let own = group
            .conditions
            .iter()
            .filter(|c| c.severity >= Severity::Warn)
            .find(|c| c.name == Name::AddressListDiffers && c.about.is_none());
        all.extend(
            own.map(|fault| Notice::new(Fact::OtherAddresses { group: &group.name }, fault.since)),
        );
    }
    all
}

/// Those that count for the rank and the readiness of this host.
pub(super) fn flaws(status: &Status) -> Flaws {
    let flawed = status.groups.iter().filter(|group| status.flaw(group, &status.node).is_some());
    let mut own = status.conditions.iter().filter(|condition| condition.about.is_none());

    Flaws {
        groups: flawed.map(|group| group.name.clone()).collect(),
        lacks_route: own.any(|condition| condition.name == Name::NoDefaultRoute),
    }
}

pub(super) fn add_those_of_peers(status: &mut Status) {
    for name in Name::ALL {
        let Sharing::Shared(effect) = name.meaning().sharing else { continue };

        // If this host cannot reach the receiver either, one warning is enough.
        if *name == Name::AlertUndelivered && status.conditions.iter().any(|c| c.name == *name) {
            continue;
        }
        for (node, Notice { since, detail, .. }) in
            status.notices.about(Fact::Fault { condition: name.as_str() })
        {
            let fact = Monitoring::OfPeer { node, name: name.clone(), what: detail, effect };

            let is_named = |group: &String| {
                let named = Fact::FaultOfGroup { condition: name.as_str(), group };
                status.notices.about(named).any(|(by, _)| by == node)
            };
            let groups: Vec<_> =
                status.groups.iter().map(|group| group.name.clone()).filter(is_named).collect();
            status.conditions.push(Condition::new(*since, fact).for_groups(&groups));
        }
    }

    for group in &mut status.groups {
        for (node, notice) in status.notices.about(Fact::OtherAddresses { group: &group.name }) {
            group
                .conditions
                .push(Condition::new(notice.since, Monitoring::OtherAddresses { node }));
        }
    }
}

/// Warns of each host that is heard, and runs a release with which this one does not work.
pub(super) fn add_old_releases(status: &mut Status) {
    const OLDEST: &str = "0.8.0";
    let numbers = |version: &str| -> Option<Vec<u32>> {
        version.split('.').map(|number| number.parse().ok()).collect()
    };

    for BuildStatus { host, version, heard, .. } in &status.builds {
        let is_heard = heard.is_some_and(|at| status.now < at + Status::SILENCE);
        if is_heard && numbers(version).is_some_and(|its| Some(its) < numbers(OLDEST)) {
            let fact = Monitoring::ReleaseTooOld { host, version, oldest: OLDEST };
            status.conditions.push(Condition::new(status.started, fact));
        }
    }
}

/// The default routes of this host, in the families of the virtual addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DefaultRoutes {
    present: Vec<Family>,
    missing: Vec<(Family, Instant)>,
}

impl DefaultRoutes {
    pub(super) fn update(&mut self, config: &Config, now: Instant, present: &[Family]) {
        let before = std::mem::take(self);
        // A route that belongs to a group is meant to be on one host only.
        if config.groups.iter().any(|group| !group.routes.is_empty()) {
            return;
        }

        let is_used = |family: &Family| {
            config.groups.iter().any(|group| group.families().any(|used| used == *family))
        };
        for family in [Family::V4, Family::V6].into_iter().filter(is_used) {
            if present.contains(&family) {
                self.present.push(family);
            } else {
                let known = before.missing.iter().find(|(known, _)| *known == family);
                self.missing.push(known.copied().unwrap_or((family, now)));
            }
        }
    }

    pub(super) fn notices(&self) -> impl Iterator<Item = Notice> {
        self.present.iter().map(|family| Notice::new(Fact::DefaultRoute(*family), Instant::BOOT))
    }

    /// Some networks have no router, so a route is only missed if another host has it.
    pub(super) fn condition(&self, peers: &PeerNotices) -> Option<Condition> {
        self.missing.iter().find_map(|&(family, since)| {
            let (other, _) = peers.about(Fact::DefaultRoute(family)).next()?;
            Some(Condition::new(since, Monitoring::NoDefaultRoute { family, other }))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_before_the_last_one_gets_a_warning() {
        for (version, warnings) in [("0.7.0", 1), ("0.8.0", 0), ("0.10.0", 0), ("1.0.0-rc1", 0)] {
            let build = BuildStatus {
                host: "hap2".into(),
                version: version.into(),
                commit: None,
                heard: Some(Instant::BOOT),
            };
            let mut status = Status { builds: vec![build], ..Status::default() };

            add_old_releases(&mut status);
            assert_eq!(status.conditions.len(), warnings, "{version}");
        }
    }
}
