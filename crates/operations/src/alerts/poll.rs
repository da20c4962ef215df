//! What the monitor sees of one group at one moment.

use vipd_data::message::headline;
use vipd_data::status::{Condition, GroupStatus, Name, Severity, Status};
use vipd_formats::config::EffectKind;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::fact::Fact;

use crate::verdict::{Group, Problem, Summary};

use super::times::INTERVAL;

/// One group at one poll.
pub(super) struct Poll<'a> {
    pub(super) now: Instant,
    pub(super) status: &'a Status,
    pub(super) summary: &'a Summary,
    pub(super) group: &'a Group,
    pub(super) details: &'a GroupStatus,
    /// Whether the group goes where the primary of a database is.
    pub(super) follows_primary: bool,
    /// Whether checks of this host have failed without a break since before an operator kept it from serving.
    pub(super) has_failed_in_service: bool,
}

impl<'p> Poll<'p> {
    pub(super) fn of(
        status: &'p Status,
        summary: &'p Summary,
        group: &'p Group,
        details: &'p GroupStatus,
    ) -> Self {
        let now = status.now;
        Self {
            now,
            status,
            summary,
            group,
            details,
            follows_primary: false,
            has_failed_in_service: false,
        }
    }

    pub(super) fn failing_checks(&self) -> impl Iterator<Item = &'p Condition> + use<'p> {
        self.details.conditions.iter().filter(|condition| condition.name == Name::CheckFailing)
    }

    /// A check that fails on this host, and is no warning only because an operator keeps the host from serving.
    /// A check of the service that has failed only since then shows the operator's work.
    pub(super) fn excused_failure(&self) -> Option<&'p str> {
        let only_warns = |condition: &Condition| {
            let mut checks = self.details.checks.iter();
            checks.any(|check| {
                check.effect == EffectKind::Warn && condition.subject.as_ref() == Some(&check.name)
            })
        };
        let mut excused =
            self.failing_checks().filter(|condition| condition.severity < Severity::Warn);
        let failure =
            excused.find(|condition| self.has_failed_in_service || only_warns(condition))?;
        Some(headline(&failure.text))
    }

    /// The warnings that are no concern of this host, each with the host that has it.
    pub(super) fn distant_warnings(&self) -> impl Iterator<Item = (&'p str, &'p str)> {
        let notices = self.status.notices.about(Fact::Warns { group: &self.group.name });
        let of_peers = notices.map(|(host, notice)| (host.as_str(), notice.detail.as_str()));
        let own = self.excused_failure().map(|what| (self.status.node.as_str(), what));
        of_peers.filter(|(_, what)| !what.is_empty()).chain(own)
    }

    pub(super) fn has_distant_warning(&self) -> bool {
        self.distant_warnings().next().is_some()
    }

    pub(super) fn is_gone(&self, name: &str) -> bool {
        self.summary.hosts.iter().any(|host| host.name == name && host.state.is_gone())
    }

    /// Whether the client probe has only just missed its answers, as it also does in each pause.
    pub(super) fn may_be_pause(&self) -> bool {
        let mut lost = self.details.conditions.iter().filter(|c| c.name == Name::AddressUnanswered);
        lost.any(|loss| self.now < loss.since + 2 * INTERVAL)
    }

    /// The host that a problem is about.
    pub(super) fn host_of<'a>(&'a self, problem: &'a Problem) -> &'a str {
        problem.host.as_ref().unwrap_or(&self.status.node)
    }

    /// The warnings and errors that concern the group, the most severe first.
    pub(super) fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.summary.problems.iter().filter(|problem| problem.troubles(&self.group.name))
    }
}
