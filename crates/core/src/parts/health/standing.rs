//! The one judgement of a host's service.
//!
//! The unit, the checks and the client probe each report facts. `judge` turns them into one
//! [`Standing`], which the nodes tell each other. The handover, the restart of a hung proxy, the brake
//! and the verdict read that.

use vipd_data::progress::Sign;
use vipd_data::status::Standing;

use super::check::{CheckState, Health};

/// What this host knows about its service.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) has_address_trouble: bool,
    pub(crate) proxy: ProxyFact,
    pub(crate) health: &'a Health,
    /// What the client probe has found out, if anything.
    pub(crate) reachability: Option<Standing>,
    pub(crate) lacks_route: bool,
}

/// What the supervisor knows about the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProxyFact {
    /// It runs, or need not.
    AsIntended,
    /// It is being restarted. That counts only once a check has noticed.
    Away,
    /// It has failed too often, does not start, or was stopped by an operator.
    Failed,
}

pub(crate) fn judge(facts: Facts<'_>) -> Standing {
    if facts.has_address_trouble {
        return Standing::AddressFailed;
    }

    let by_checks = facts.health.checks().iter().map(judge_check).max().unwrap_or(Standing::Sound);
    let is_missed = facts.proxy == ProxyFact::Away && by_checks.is_unfit();
    if facts.proxy == ProxyFact::Failed || is_missed {
        return Standing::ProxyDown;
    }

    let by_route = if facts.lacks_route { Standing::NoRoute } else { Standing::Sound };
    by_checks.max(by_route).max(facts.reachability.unwrap_or(Standing::Sound))
}

/// The standing of a host about which nothing else is known.
pub(super) fn judge_check(check: &CheckState) -> Standing {
    match check.sign {
        Some(Sign::Hung) if check.makes_unfit() => Standing::Hung,
        _ if check.servers.is_behind => Standing::NoServer,
        _ if check.makes_unfit() => Standing::CheckFailing,
        Some(Sign::Stalled) => Standing::Stalled,
        Some(Sign::Full) => Standing::Full,
        Some(Sign::Slow) => Standing::Slow,
        _ if check.is_outdated => Standing::PortGone,
        _ => Standing::Sound,
    }
}
