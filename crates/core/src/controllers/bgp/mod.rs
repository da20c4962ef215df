//! The BGP speaker. Every node keeps its sessions up, and the holder of a group announces its addresses.
//!
//! Each holder has a higher epoch than the one before, and so a lower MED. Routers prefer its route at
//! once, although that of a dead holder stays until its hold time is over. `Config::bgp_wait` says
//! where they cannot.

mod session;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::bgp::FAMILIES;
use vipd_data::event::bgp::settings;
use vipd_data::event::check::CheckResult;
use vipd_data::event::reach::{BgpConnection, BgpEvent};
use vipd_data::status::Status;
use vipd_formats::types::{Family, FilePlace, GroupId, Instant};
use vipd_formats::wire::bgp::Notification;

use crate::group::Group;
use crate::host::Host;

use session::{Routes, Session};

/// How long a takeover waits at most for a message of a router: a bit more than its default pause.
const CONFIRMATION: Duration = Duration::from_millis(1200);

#[derive(Debug, Default)]
pub(crate) struct Speaker {
    sessions: Vec<Session>,
    groups: BTreeMap<GroupId, Announced>,
    routes: Routes,
    /// Whether an earlier run has left a group open. A session without its routes would withdraw them.
    is_resuming: bool,
}

/// A group with `bgp = true`.
#[derive(Debug)]
struct Announced {
    place: FilePlace,
    check: String,
    families: Vec<Family>,
    /// While it is served here: its MED, and the revision of its addresses.
    served: Option<(u32, u64)>,
}

impl Speaker {
    /// Takes the configuration in force. Sessions with the same settings go on.
    pub(crate) fn load(&mut self, host: &Host, now: Instant, out: &mut Vec<Action>) {
        let mut old = std::mem::take(&mut self.sessions);
        for settings in settings(host.config(), host.me().index()) {
            let same = old.extract_if(.., |session| session.settings == settings).next();
            self.sessions.push(same.unwrap_or_else(|| Session::new(now, settings)));
        }
        if let Some(bgp) = &host.config().bgp {
            for session in &mut self.sessions {
                session.set_communities(now, &bgp.communities);
            }
        }
        for session in old {
            session.close(&Notification::RECONFIGURED, out);
        }
        let old = std::mem::take(&mut self.groups);
        let all = FilePlace::all().zip(host.order()).zip(&host.config().groups);
        for ((place, id), group) in all.filter(|(_, group)| group.bgp) {
            let has = |family: &Family| group.addresses.iter().any(|a| Family::of(a.ip) == *family);
            let families = FAMILIES.into_iter().filter(has).collect();
            let served = old.get(id).and_then(|old| old.served);
            self.groups
                .insert(*id, Announced { place, check: group.bgp_check(), families, served });
        }
        self.announce(host, out);
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.sessions.iter().map(Session::deadline).min().filter(|_| !self.is_resuming)
    }

    pub(crate) fn on_event(
        &mut self,
        now: Instant,
        connection: BgpConnection,
        event: BgpEvent,
        out: &mut Vec<Action>,
    ) {
        if let Some(session) = self.sessions.iter_mut().find(|session| session.uses(connection)) {
            session.on_event(now, event, &self.routes, out);
        }
    }

    /// Lets the routes follow the groups, and runs the timers.
    pub(crate) fn update(&mut self, host: &Host, now: Instant, out: &mut Vec<Action>) {
        let mut has_changed = false;
        self.is_resuming = false;
        for (id, this) in &mut self.groups {
            let Some(group) = host.groups().get(id) else { continue };
            self.is_resuming |= group.lifecycle.is_resuming();
            // Thousands of addresses are announced together.
            if !group.is_active() || group.addresses.settled() {
                let lease = host.lease().and_then(|lease| lease.group_lease(this.place));
                let lease = lease.filter(|_| group.is_active());
                let served = lease.map(|lease| (med(lease.epoch()), group.addresses.revision()));
                has_changed |= std::mem::replace(&mut this.served, served) != served;
            }
        }
        if has_changed {
            self.announce(host, out);
        }
        for session in self.sessions.iter_mut().filter(|_| !self.is_resuming) {
            session.tick(now, &self.routes, out);
        }
    }

    fn announce(&mut self, host: &Host, out: &mut Vec<Action>) {
        self.routes.clear();
        for (id, this) in &self.groups {
            let Some((group, (med, _))) = host.groups().get(id).zip(this.served) else { continue };
            self.routes.extend(group.addresses.held().map(|spec| (spec.ip, med)));
        }
        for session in &mut self.sessions {
            session.announce(&self.routes, out);
        }
        if !self.routes.is_empty() {
            out.push(Action::Routed(self.routes.keys().copied().collect()));
        }
    }

    /// The results of the groups' checks that have changed or are awaited.
    pub(crate) fn results(&self, host: &Host, now: Instant) -> Vec<CheckResult> {
        let all = self.groups.iter();
        all.filter_map(|(id, this)| self.result(now, this, host.groups().get(id)?)).collect()
    }

    fn result(&self, now: Instant, this: &Announced, group: &Group) -> Option<CheckResult> {
        let is_carried =
            |family| self.sessions.iter().flat_map(Session::families).any(|f| f == family);
        let missing = this.families.iter().find(|family| !is_carried(**family));
        let is_early = missing.is_some() && self.sessions.iter().any(Session::is_starting);
        // The router that the holder has lost may be gone for this host, too.
        let is_confirmed = |since| {
            now >= since + CONFIRMATION || self.sessions.iter().any(|s| s.was_heard_after(since))
        };
        let is_awaited =
            missing.is_none() && group.health.awaits(&this.check).is_some_and(is_confirmed);
        let verdict = Some(missing.is_none());
        let is_new = group.health.get(&this.check)?.verdict != verdict;
        (is_awaited || is_new && !is_early).then(|| {
            let found = match missing {
                Some(family) => format!("no BGP session carries {family}").into(),
                None => "a session is established".into(),
            };
            CheckResult {
                name: this.check.as_str().into(),
                began: now,
                passed: verdict,
                verdict,
                found,
                ..CheckResult::default()
            }
        })
    }

    /// A router that would drop the routes during a restart, if clients fare better with a stop: a fit
    /// host can take each group that is served here.
    pub(crate) fn router_against_restart(&self, host: &Host, now: Instant) -> Option<IpAddr> {
        let session = self.sessions.iter().find(|session| session.loses_routes_in_restart())?;
        let lease = host.lease()?;
        let can_move = |group: &Group| {
            let has_successor = |place| lease.has_fit_successor(now, place);
            !group.is_in_maintenance()
                && (!group.is_leased() || host.place(group.id).is_some_and(has_successor))
        };
        let mut served = host.groups().values().filter(|group| group.is_active());
        served.all(can_move).then_some(session.settings.router.address.ip())
    }

    /// vipd stops for good.
    pub(crate) fn stop(&mut self, out: &mut Vec<Action>) {
        for session in std::mem::take(self).sessions {
            session.close(&Notification::SHUTDOWN, out);
        }
    }

    pub(crate) fn describe(&self, status: &mut Status) {
        status.bgp = self.sessions.iter().map(Session::status).collect();
        status.conditions.extend(self.sessions.iter().filter_map(Session::condition));
    }
}

/// Falls with the epoch, and wraps. Some routers take the highest value for "unreachable".
fn med(epoch: u64) -> u32 {
    u32::MAX - 1 - u32::try_from(epoch % u64::from(u32::MAX)).unwrap_or_default()
}
