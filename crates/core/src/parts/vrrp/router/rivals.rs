//! The other routers: which of them are nodes, which are Active, and how they compare with this one.

use std::net::IpAddr;

use vipd_data::message;
use vipd_data::status::rank::Rank;
use vipd_formats::config;
use vipd_formats::types::{Family, Instant, Priority, is_link_local};

use crate::parts::out::Out;
use crate::parts::vrrp::election::{Election, Heard, Rival};

use super::Router;

/// How many addresses of other nodes are remembered.
const MAX_RIVALS: usize = 512;

impl Router {
    /// The entry of [`RouterSettings::rivals`](super::RouterSettings::rivals) for the sender of an
    /// advert, if that is a node.
    ///
    /// Without a `secret`, nodes cannot tell each other their link-local addresses. Such a sender is
    /// a node unless the file names it as a router: the one that advertises the other family.
    pub(super) fn rival(
        &self,
        config: &config::Group,
        from: IpAddr,
    ) -> Option<(IpAddr, Option<Priority>)> {
        let known = |ip: IpAddr| self.settings.rivals.iter().find(|(of, _)| *of == ip).copied();
        if let Some(rival) = known(from) {
            return Some(rival);
        }

        let is_router = |ip: IpAddr| config.routers.iter().any(|router| router.address == ip);
        let other = self.heard().map(|heard| heard.from).find(IpAddr::is_ipv4);
        if !is_link_local(from) || is_router(from) || other.is_some_and(is_router) {
            return None;
        }
        other.and_then(known).or(Some((from, None)))
    }

    /// Whether the sender of an advert is a node, and not the router of another vendor.
    pub(crate) fn is_node(&self, config: &config::Group, from: IpAddr) -> bool {
        self.rival(config, from).is_some()
    }

    /// A node advertises from an address that the file does not name.
    pub(crate) fn add_rival(&mut self, ip: IpAddr, priority: Option<Priority>) {
        if self.settings.rivals.len() < MAX_RIVALS
            && self.settings.rivals.iter().all(|(known, _)| *known != ip)
        {
            self.settings.rivals.push((ip, priority));
        }
    }

    /// Takes the priority that a node has in its own file, by which it advertises.
    pub(crate) fn correct_priority(&mut self, node: &str, reported: Priority, out: &Out<'_>) {
        for (ip, priority) in &mut self.settings.rivals {
            if priority.is_some() && out.is_of_node(*ip, node) {
                *priority = Some(reported);
            }
        }
    }

    /// The last advert that each election has accepted.
    pub(crate) fn heard(&self) -> impl Iterator<Item = Heard> {
        self.elections.iter().filter_map(|election| election.heard)
    }

    pub(crate) fn last_advert(&self) -> Option<Instant> {
        self.heard().map(|heard| heard.at).max()
    }

    /// The last advert of each family whose sender still counts as Active.
    pub(crate) fn advertisers(&self, now: Instant, own: Priority) -> impl Iterator<Item = Heard> {
        self.elections.iter().filter_map(move |election| {
            let down = election.learned.down_interval(election.version, own);
            election
                .heard
                .filter(|heard| heard.priority != Priority::RELEASE && now <= heard.at + down)
        })
    }

    /// The ranks of this node and of a sender that advertises `priority`, and that holds `conflicts`
    /// groups which should be apart from this one. Both sides must compare the same values, or both
    /// might consider themselves better.
    pub(crate) fn ranks_against(
        &self,
        config: &config::Group,
        own: Rank,
        from: IpAddr,
        priority: Priority,
        conflicts: usize,
    ) -> (Rank, Rank) {
        // The router of another vendor knows only the advertised priorities.
        let Some((_, configured)) = self.rival(config, from) else {
            return (Rank::new(own.effective(), 0), Rank::new(priority, 0));
        };

        if let Some(configured) = configured
            && !self.disputes.is_established(from)
        {
            return (own, Rank::reported(configured, priority).with_conflicts(conflicts));
        }

        let own = advertised(own.effective()).with_conflicts(own.conflicts().into());
        (own, advertised(priority).with_conflicts(conflicts))
    }

    /// Called when another Active router appears to be worse. Returns whether this node must give way
    /// all the same, because of a dispute that the other node wins by its advertised priority.
    pub(crate) fn must_give_way(
        &mut self,
        config: &config::Group,
        own: Priority,
        active_since: Instant,
        heard: Heard,
        out: &mut Out<'_>,
    ) -> bool {
        let Heard { from, priority, at: now } = heard;
        let source = out.source(self.port, Family::of(from));
        let rival = Election::compare(advertised(own), source, from, advertised(priority));
        if !self.is_node(config, from) || rival != Rival::Better {
            return false;
        }

        let interval = config.interval.duration();
        if !self.disputes.record(now, from, priority, interval) {
            return false;
        }
        if now < active_since + interval {
            // This may be the last advert of a node that has just given way. Nobody would serve.
            return false;
        }

        if self.anomalies.priorities.record(now, from) {
            out.note_advert(now, &self.name, from, message::Advert::PrioritiesDiffer);
        }
        true
    }
}

/// The rank of a node of which only the advertised priority counts.
fn advertised(priority: Priority) -> Rank {
    Rank::reported(priority, priority)
}
