//! How bad the service of a host is. The nodes tell each other that.

use vipd_formats::types::named;

use crate::status::rank::Rank;

/// The worst that is known of a host's service for a group. The order is from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Nothing speaks against the host.
    Sound,
    /// The watched port has gone from every host, so the file is probably outdated.
    PortGone,

    /// It lacks a default route that another host has.
    NoRoute,
    /// A port that can be reached on another host is closed here.
    PortClosed,
    /// New clients wait for no visible reason, but some clients are served.
    Slow,
    /// The proxy has as many clients as it takes.
    Full,
    /// Nobody is accepted, but the kernel cannot tell whether the proxy hangs or is full.
    Stalled,

    /// The proxy runs, and a check fails.
    CheckFailing,
    /// HAProxy has no server up, while another host has one.
    NoServer,
    /// The address answered the backups, but not on the service's port.
    PortUnanswered,

    /// Clients wait, and the proxy serves nobody.
    Hung,
    /// The address did not answer the backups, or this host reaches nobody on the clients' network.
    CutOff,
    /// The proxy has ended, or does not start.
    ProxyDown,
    /// An address cannot be added or removed.
    AddressFailed,
}

named!(Standing {
    "sound" => Sound,
    "port-gone" => PortGone,
    "no-route" => NoRoute,
    "port-closed" => PortClosed,
    "slow" => Slow,
    "full" => Full,
    "stalled" => Stalled,
    "check-failing" => CheckFailing,
    "no-server" => NoServer,
    "port-unanswered" => PortUnanswered,
    "hung" => Hung,
    "cut-off" => CutOff,
    "proxy-down" => ProxyDown,
    "address-failed" => AddressFailed,
});

impl Standing {
    /// Whether some clients would fare worse on this host than on a sound one.
    pub fn is_flawed(self) -> bool {
        self >= Self::NoRoute
    }

    /// Whether a holder gives way to any host that is not.
    pub fn is_unfit(self) -> bool {
        self >= Self::CheckFailing
    }

    /// Whether the host serves nobody at all.
    pub fn is_down(self) -> bool {
        self >= Self::Hung
    }

    /// Whether new clients wait for a proxy that may well be healthy.
    pub fn is_crowded(self) -> bool {
        (Self::Slow..=Self::Stalled).contains(&self)
    }

    /// Whether the backups may get no answer on the watched port, although no host would do better.
    pub fn explains_silence(self) -> bool {
        self == Self::PortGone || self.is_crowded()
    }

    /// Whether the clients may have caused it, so that it would follow them to the next host.
    pub fn may_follow_clients(self) -> bool {
        !matches!(self, Self::PortUnanswered | Self::CutOff | Self::ProxyDown | Self::AddressFailed)
    }

    /// The penalty of a backup that would have `usual` otherwise.
    ///
    /// One with a flaw is chosen last, so no preference and no score moves the address to it. One that
    /// is unfit, but runs, is still better than a holder that is worse off.
    pub fn penalty_of_backup(self, usual: u8, is_holder_worse: bool) -> u8 {
        if self.is_unfit() && !self.is_down() && is_holder_worse {
            Rank::LAST_RESORT
        } else if self.is_flawed() {
            usual.max(Rank::LAST_RESORT)
        } else {
            usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_holder_that_is_worse_off_gives_way_to_a_backup_with_a_failing_check() {
        for (backup, is_holder_worse, takes_over) in [
            (Standing::CheckFailing, true, true),
            (Standing::CheckFailing, false, false),
            (Standing::Hung, true, false),
        ] {
            let penalty = backup.penalty_of_backup(Rank::UNFIT, is_holder_worse);
            assert_eq!(penalty < Rank::UNFIT, takes_over, "{backup:?} {is_holder_worse}");
        }
    }

    #[test]
    fn a_flaw_counts_against_a_backup_unless_every_host_has_it() {
        assert_eq!(Standing::PortClosed.penalty_of_backup(0, false), Rank::LAST_RESORT);
        assert_eq!(Standing::PortGone.penalty_of_backup(0, false), 0);
    }
}
