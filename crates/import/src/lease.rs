//! Chooses the lease that replaces VRRP's timers at the end of a migration from keepalived, and reports
//! the times that change.

use std::time::Duration;

use vipd_formats::config::{Check, Config, Effect, Group, Lease, Probe};

use super::notes::{Notes, Place};
use super::plan;

/// The line above an imported group, until the migration is finished.
pub const NO_LEASE_COMMENT: &str =
    "# keepalived has no lease, so `safety` is \"vrrp\" until `vipctl migrate --finish`.\n";

/// The lease for a file with plain VRRP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseAdvice {
    /// The term that tolerates the same pauses as the timers of the most patient group.
    needed: Duration,
}

impl LeaseAdvice {
    /// `None` if the file has other routers in every group.
    pub fn of(config: &Config) -> Option<Self> {
        let groups = config.groups.iter().filter(|group| group.routers.is_empty());
        groups.map(needed_term).max().map(|needed| Self { needed })
    }

    /// The value of the key `lease`.
    pub fn term(self) -> String {
        time(self.needed.min(Lease::LONGEST))
    }

    /// What the lease changes for clients.
    pub fn describe(self) -> String {
        let patience = if self.needed > Lease::LONGEST {
            format!(
                "That is the longest lease, so it cannot tolerate pauses for as long as keepalived \
                 did, which would need {}",
                time(self.needed)
            )
        } else {
            "That tolerates pauses for as long as three adverts of keepalived did".to_owned()
        };
        format!(
            "With `vipctl migrate --finish`, the hosts get a lease of {}, which prevents split brain. \
             {patience}. From then on, a host serves only with a majority: if two of three hosts \
             crash, the third one does not take over",
            self.term()
        )
    }
}

/// With VRRP, the holder is replaced when the timer of the best backup ends. A pause may begin just
/// before an advert, so the pause that never moves the address is one interval shorter.
fn needed_term(group: &Group) -> Duration {
    let mut priorities = group.priorities.clone();
    priorities.sort_unstable();
    let backup = priorities.iter().rev().nth(1).or(priorities.first());
    let silence = backup.map(|backup| group.interval.down_interval(group.version, *backup));
    let silence = silence.unwrap_or_default();
    let pause = silence.saturating_sub(group.interval.duration());
    Lease::term_for_delay(pause).max(silence)
}

/// Rounds up to a tenth of a second.
fn time(time: Duration) -> String {
    plan::time(u64::try_from(time.as_millis().next_multiple_of(100)).unwrap_or(u64::MAX))
}

pub(super) fn report(config: &Config, at: &Place, notes: &mut Notes) {
    report_hanging_scripts(config, at, notes);

    if let Some(advice) = LeaseAdvice::of(config).filter(|_| config.voters().count() >= 3) {
        notes.changed(at, advice.describe());
        if config.checks.iter().any(|check| matches!(check.effect, Effect::Score(_))) {
            let text = "when a check with a weight fails on the holder, the backups run their own checks \
                        again. The one that finishes first may be MASTER for a moment before the best one \
                        takes over. With the lease, that happens only if it is 0.2 s quicker";
            notes.changed(at, text);
        }
    }
}

/// keepalived fails a script at its timeout. vipd first rules out a pause of the whole host.
fn report_hanging_scripts(config: &Config, at: &Place, notes: &mut Notes) {
    let patience = config.longest_patience();
    let is_quicker = |check: &&Check| {
        matches!(check.what, Probe::Run { .. }) && check.timeout * check.fall < patience
    };
    let names: Vec<_> = config.checks.iter().filter(is_quicker).map(|c| c.name.as_str()).collect();
    if !names.is_empty() {
        let text = format!(
            "{}: a script that hangs takes longer to move the address. It fails only after it has \
             timed out for {}, so that a pause of the host moves nothing",
            names.join(", "),
            time(patience)
        );
        notes.changed(at, text);
    }
}
