//! Collects what each node offers for each group, and has [that compared](crate::parts::offer).

use std::collections::BTreeMap;

use vipd_data::event::Action;
use vipd_formats::config::{Effect, Hook, Product, Run};
use vipd_formats::types::{GroupId, Instant, VoterIx};
use vipd_formats::wire::offer::{Listing, Offers};
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::offer::OfferEntry;
use vipd_formats::wire::peer::{Entry, Payload};

use crate::group::Group;
use crate::host::Host;
use crate::parts::health::check::CheckState;
use crate::parts::offer::comparison::Rules;
use crate::parts::offer::findings::{Findings, Scene};
use crate::parts::offer::{Haproxy, Offer};

use super::{PeerHealth, present};

impl PeerHealth {
    pub(crate) fn set_listing(&mut self, listing: Listing) {
        self.listing = listing;
        self.mark_new_verdict();
    }

    /// The entry that names the offers of this node.
    pub(super) fn announce_offers(&mut self, host: &Host) -> Payload {
        let checks = host.groups().values().flat_map(|group| group.health.checks());
        let tables = checks
            .filter_map(|check| Some((check.name.to_string(), check.servers.backends.clone()?)));

        let offers = Offers { listing: self.listing.clone(), backends: tables.collect() };
        Payload::Offer(self.published.announce(offers))
    }

    pub(super) fn receive_offer(
        &mut self,
        now: Instant,
        from: VoterIx,
        entry: OfferEntry,
        out: &mut Vec<Action>,
    ) {
        let Some(node) = self.nodes.get_mut(from.index()) else { return };
        let send = |entry| Action::Send { to: from, entry: Entry::general(Payload::Offer(entry)) };

        match entry {
            OfferEntry::Ask { hash, offset } => {
                out.extend(self.published.answer(hash, offset).map(send));
            }
            OfferEntry::Current { hash, length } => {
                out.extend(node.offers.on_current(now, hash, length).map(send));
            }
            OfferEntry::Part { hash, offset, piece } => {
                out.extend(node.offers.on_part(now, hash, offset, &piece).map(send));
                self.has_news = true;
            }
        }
    }

    /// Whether a node has offers that this one has not been able to fetch.
    pub(super) fn misses_offers(&self, now: Instant, node: VoterIx) -> bool {
        let offers = self.nodes.get(node.index()).map(|node| &node.offers);
        offers.is_some_and(|offers| offers.is_announced(now) && offers.offers(now).is_none())
    }

    pub(crate) fn findings(&self, group: GroupId) -> Option<&Findings> {
        self.findings.get(&group)
    }

    /// Compares each backup with the holder, if the readiness is about to be reviewed.
    pub(crate) fn compare_offers(&mut self, host: &Host, now: Instant) {
        if !self.is_review_due(now, self.has_news) {
            return;
        }

        for group in host.groups().values().filter(|group| has_offer(host, group)) {
            let scene = self.scene(host, now, group);
            self.findings.entry(group.id).or_default().update(now, scene);
        }
    }

    fn scene(&self, host: &Host, now: Instant, group: &Group) -> Option<Scene> {
        let holder = host.node_ix(host.active_node(now, group).as_deref())?;
        let nodes = present(host, now).chain([host.me()]);
        let mut offers: BTreeMap<_, _> =
            nodes.filter_map(|node| Some((node, self.offer(host, now, group, node)?))).collect();

        let holder = offers.remove_entry(&holder)?;
        if group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active) {
            // What a stopped proxy has last offered shows nothing.
            offers.clear();
        }

        let rules = Rules {
            exempt: group.config.not_compared.clone(),
            nodes: host.config().nodes.iter().map(|node| node.name.clone()).collect(),
        };
        Some(Scene { holder, backups: offers, rules })
    }

    /// `None` for a node that is not heard.
    fn offer(&self, host: &Host, now: Instant, group: &Group, node: VoterIx) -> Option<Offer> {
        let is_me = node == host.me();
        let known = self.nodes.get(node.index())?;
        if !is_me && !known.has_reported_lately(now) {
            return None;
        }

        let theirs = known.offers.offers(now);
        let haproxy = |check: &CheckState| {
            let (has_server, backends) = if is_me {
                (check.servers.has_any, check.servers.backends.clone())
            } else {
                let servers = self.fact(now, node, Fact::Servers { check: &check.name });
                let backends = theirs.and_then(|offers| offers.backends.get(&*check.name));
                (servers.and_then(|servers| servers.verdict), backends.cloned())
            };
            let only_warns = check.effect == Effect::Warn;
            let has_lost_last = is_me && check.servers.has_lost_last();
            (check.name.clone(), Haproxy { only_warns, has_server, backends, has_lost_last })
        };
        let checks = group.health.checks().iter().filter(|check| check.counts_servers());

        let listing =
            if is_me { Some(&self.listing) } else { theirs.map(|offers| &offers.listing) };
        let ports = listing.and_then(|listing| listing.ports.get(&group.config.name));
        let proxy = group.config.proxy.as_ref();
        let sites = listing.zip(proxy).and_then(|(listing, proxy)| listing.sites.get(proxy.name()));
        Some(Offer {
            ports: ports.filter(|_| keeps_its_ports(host, group)).cloned(),
            sites: sites.cloned(),
            haproxies: checks.map(haproxy).collect(),
        })
    }
}

pub(super) fn has_offer(host: &Host, group: &Group) -> bool {
    group.config.proxy.is_some()
        || group.health.checks().iter().any(CheckState::counts_servers)
        || keeps_its_ports(host, group)
}

/// Whether a backup's service listens as it will after a takeover. A name server begins to listen when its
/// host gets the address, and a hook may start or restart anything.
pub(crate) fn keeps_its_ports(host: &Host, group: &Group) -> bool {
    let runs_everywhere = match &group.config.proxy {
        Some(proxy) => proxy.run == Run::Always && proxy.product() != Product::Dns,
        None => group.health.checks().iter().any(|check| check.effect == Effect::Role),
    };

    let mut hooks = host.config().hooks.iter().filter(|hook| hook.is_about(&group.config.name));
    runs_everywhere && !hooks.any(Hook::may_start_service)
}
