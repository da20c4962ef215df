//! Groups conditions by their cause, so that one fault raises one alarm.

use vipd_data::status::{Condition, Name, Severity};

/// Each condition that can be a cause, with the conditions that it explains on the same host.
/// Causes come before their consequences. A condition that is not listed is always reported on its
/// own.
const CAUSES: &[(Name, &[Name])] = &[
    (
        Name::HostRemoved,
        &[
            Name::VoterRefused,
            Name::VoterSilent,
            Name::PeerSilent,
            Name::NoMajority,
            Name::Unsettled,
            Name::VoteLent,
            Name::NobodyServes,
        ],
    ),
    (
        Name::WitnessUnused,
        &[Name::VoterSilent, Name::NoMajority, Name::Unsettled, Name::NobodyServes],
    ),
    (Name::VoteLent, &[Name::NobodyServes, Name::InDoubt, Name::VoterSilent, Name::NoMajority]),
    (Name::DecidesAlone, &[Name::VoterSilent, Name::PeerUnreachable]),
    (Name::SelfFencing, &[Name::AddressStuck, Name::ProxyStuck]),
    (
        Name::DiskFailing,
        &[
            Name::EventsNotKept,
            Name::FailuresNotKept,
            Name::AgreementNotKept,
            Name::DecisionsNotKept,
        ],
    ),
    (Name::KernelBusy, &[Name::AddressFailed, Name::AddressStuck, Name::Opening]),
    (Name::NoInterface, NO_LINK),
    (Name::NoCarrier, NO_LINK),
    (Name::NoAddress, NO_LINK),
    (Name::NoSource, NO_LINK),
    (Name::PortFailed, NO_LINK),
    (Name::GateMissing, &[]),
    (
        Name::VotersPortClosed,
        &[
            Name::PeerSilent,
            Name::VoterSilent,
            Name::NoMajority,
            Name::Unsettled,
            Name::ReloadWaits,
        ],
    ),
    (Name::VoterRefused, &[Name::NoMajority, Name::Unsettled, Name::ReloadWaits]),
    (
        Name::VotersUnknown,
        &[Name::NobodyServes, Name::InDoubt, Name::ReloadWaits, Name::ConfigurationDiffers],
    ),
    (Name::Twin, &[Name::DuplicateNode]),
    (Name::AddressNotHeld, &[Name::AddressListDiffers]),
    (Name::WouldNotServe, &[Name::HookFailed]),
    (Name::ReloadRefused, &[Name::FileNotLoaded, Name::CannotRestart]),
    (Name::FileNotTaken, &[Name::ConfigurationDiffers, Name::FileNotLoaded]),
    (
        Name::ConfigurationDiffers,
        &[
            Name::Unsettled,
            Name::ReloadWaits,
            Name::AddressListDiffers,
            Name::IntervalDiffers,
            Name::AdvertsFiltered,
        ],
    ),
    (Name::ReloadWaits, &[Name::Unsettled]),
    (
        Name::NoMajority,
        &[Name::Unsettled, Name::VoterSilent, Name::NeverHeardPeer, Name::PeerUnreachable],
    ),
    (Name::Unsettled, &[Name::VoterSilent, Name::NeverHeardPeer, Name::PeerUnreachable]),
    // After those that are more serious: a silent host is the same warning on every host.
    (Name::VoterSilent, &[Name::NeverHeardPeer, Name::PeerUnreachable]),
    (Name::NeverHeardPeer, &[Name::PeerUnreachable, Name::PeerSilent]),
    (Name::PeerUnreachable, &[Name::PeerSilent, Name::AdvertsFiltered]),
    (Name::DeviceFailed, &[]),
    (Name::FenceFailed, &[]),
    (
        Name::ProxyFailed,
        &[
            Name::CheckFailing,
            Name::CheckUnknown,
            Name::Unfit,
            Name::FailedOften,
            Name::KeptTogether,
        ],
    ),
    (
        Name::ProxyLeftStopped,
        &[Name::CheckFailing, Name::CheckUnknown, Name::Unfit, Name::KeptTogether],
    ),
    (Name::AddressUnanswered, &[Name::AdvertsFiltered, Name::PeerUnfit, Name::PortClosed]),
    (Name::CutOffFromClients, &[Name::AdvertsFiltered, Name::Unfit]),
    (Name::CheckFailing, &[Name::Unfit]),
    (Name::NoServerUp, &[Name::Unfit]),
    (Name::AddressFailed, &[Name::Unfit]),
    (Name::AddressStuck, &[Name::Unfit]),
    (Name::AddressContended, &[Name::Unfit]),
    (Name::ProxyStuck, &[Name::Unfit, Name::FailedOften]),
    (Name::FailedOften, &[Name::KeptTogether]),
    (Name::Unfit, &[Name::FailedOften, Name::KeptTogether]),
    (Name::ForeignRouter, &[Name::Rival, Name::AddressListDiffers, Name::IntervalDiffers]),
    (Name::NobodyServes, &[Name::InDoubt]),
];

/// The consequences of a host without a working interface.
const NO_LINK: &[Name] = &[
    Name::PeerSilent,
    Name::AdvertsFiltered,
    Name::VoterSilent,
    Name::PeerUnreachable,
    Name::NeverHeardPeer,
    Name::NoMajority,
    Name::Unsettled,
    Name::CheckFailing,
    Name::CheckUnknown,
    Name::Unfit,
];

/// A condition and its consequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cause<'a> {
    /// The condition that is the cause.
    pub(super) condition: &'a Condition,
    /// The groups that it concerns; empty if it concerns the whole host.
    pub(super) groups: Vec<&'a str>,
    /// The highest severity among the condition and its consequences.
    pub(super) severity: Severity,
    /// The names of the consequences.
    pub(super) explains: Vec<&'a Name>,
}

fn position(name: &Name) -> usize {
    CAUSES.iter().position(|(cause, _)| cause == name).unwrap_or(CAUSES.len())
}

/// Merges conditions, each with its group, into causes. The most severe cause comes first, and of
/// the errors the one that says that nobody serves.
pub(super) fn causes<'a>(
    all: impl Iterator<Item = (Option<&'a str>, &'a Condition)>,
) -> Vec<Cause<'a>> {
    let mut found: Vec<Cause<'a>> = Vec::new();
    for (group, condition) in all {
        let is_same = |known: &&mut Cause<'_>| {
            known.condition.name == condition.name && known.condition.text == condition.text
        };
        match found.iter_mut().find(is_same) {
            Some(known) => known.groups.extend(group),
            None => found.push(Cause {
                condition,
                groups: group.into_iter().collect(),
                severity: condition.severity,
                explains: Vec::new(),
            }),
        }
    }
    found.sort_by_key(|cause| (position(&cause.condition.name), cause.condition.since));
    let mut causes: Vec<Cause<'a>> = Vec::new();
    for cause in found {
        let name = &cause.condition.name;
        let is_explained = |known: &&mut Cause<'_>| {
            let explains = CAUSES.get(position(&known.condition.name)).map_or(&[][..], |(_, e)| *e);
            let same_group = known.groups.is_empty()
                || cause.groups.is_empty()
                || cause.groups.iter().all(|group| known.groups.contains(group));
            // Conditions about different hosts have different causes.
            let (theirs, own) = (&known.condition.about, &cause.condition.about);
            let is_fault_of_one_host =
                [&known.condition.name, name].into_iter().any(Name::is_shared);
            let same_host =
                theirs == own || (!is_fault_of_one_host && (theirs.is_none() || own.is_none()));
            explains.contains(name) && same_group && same_host
        };
        if let Some(known) = causes.iter_mut().find(is_explained) {
            known.severity = known.severity.max(cause.severity);
            if !known.explains.contains(&name) {
                known.explains.push(name);
            }
        } else {
            causes.push(cause);
        }
    }
    let is_outage = |cause: &Cause<'_>| cause.condition.name == Name::NobodyServes;
    causes.sort_by_key(|cause| std::cmp::Reverse((cause.severity, is_outage(cause))));
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::condition;

    #[test]
    fn one_unplugged_cable_is_one_alarm() {
        let cable = condition("no-carrier", Severity::Error, "");
        let silent = ["hap2", "hap3"].map(|n| condition("voter-silent", Severity::Warn, n));
        let rest = [
            condition("no-majority", Severity::Error, ""),
            condition("unsettled", Severity::Error, ""),
            condition("peer-unreachable", Severity::Warn, "hap2"),
        ];
        let node = silent.iter().chain(&rest).map(|c| (None, c));
        let groups = ["postgres", "web"].map(|g| (Some(g), &cable));
        let all = causes(node.chain(groups));
        assert_eq!(all.len(), 1, "{all:?}");
        assert_eq!((all[0].condition, all[0].groups.len()), (&cable, 2));
        assert_eq!(all[0].explains.len(), 4);
    }

    #[test]
    fn a_cause_takes_the_severity_of_its_worst_consequence() {
        let refused = condition("voter-refused", Severity::Warn, "hap1");
        let majority = condition("no-majority", Severity::Error, "");
        let hook = condition("hook-failed", Severity::Warn, "");
        let odd = condition("something-new", Severity::Error, "");
        let all = causes([&hook, &majority, &refused, &odd].map(|c| (None, c)).into_iter());
        let names: Vec<_> = all.iter().map(|c| (c.condition.name.as_str(), c.severity)).collect();
        assert_eq!(
            names,
            [
                ("voter-refused", Severity::Error),
                ("something-new", Severity::Error),
                ("hook-failed", Severity::Warn),
            ]
        );
    }

    /// The host that lacks a majority reports that, and not one of the silent hosts as an error.
    #[test]
    fn a_silent_host_is_the_same_warning_on_every_host() {
        let silent = ["hap1", "hap2"].map(|n| condition("voter-silent", Severity::Warn, n));
        for more in ["no-majority", "unsettled"] {
            let more = condition(more, Severity::Error, "");
            let all = causes(silent.iter().chain([&more]).map(|c| (None, c)));
            assert_eq!(all.len(), 1, "{all:?}");
            assert_eq!((all[0].condition, &*all[0].explains), (&more, &[&Name::VoterSilent][..]));
        }
        let all = causes(silent.iter().map(|c| (None, c)));
        assert!(all.len() == 2 && all.iter().all(|c| c.severity == Severity::Warn), "{all:?}");
    }

    #[test]
    fn that_nobody_serves_is_the_first_error() {
        let names = ["device-failed", "fence-failed", "no-majority", "nobody-serves"];
        let all = names.map(|name| condition(name, Severity::Error, ""));
        assert_eq!(causes(all.iter().map(|c| (None, c)))[0].condition.name, Name::NobodyServes);
    }

    #[test]
    fn conditions_about_different_hosts_stay_apart() {
        let silent = condition("voter-silent", Severity::Warn, "hap1");
        let far = condition("peer-unreachable", Severity::Warn, "hap2");
        assert_eq!(causes([&silent, &far].map(|c| (None, c)).into_iter()).len(), 2);
    }
}
