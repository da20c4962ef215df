//! What follows from an event, in the same order at every step.
//!
//! Each phase works on the groups that are `touched`, and widens that if it has changed others.

use vipd_data::event::Action;
use vipd_data::event::range::{EVERY_GROUP, GroupRange, within};
use vipd_formats::types::Instant;

use crate::controllers::commands::moves;
use crate::controllers::proxy_failures;
use crate::host::presence;

use super::Node;

impl Node {
    /// Applies the consequences of an event to the groups that it may have changed.
    pub(super) fn finish_step(
        &mut self,
        now: Instant,
        mut touched: GroupRange,
        out: &mut Vec<Action>,
    ) {
        self.take_orders(now, &mut touched, out);
        self.weigh_evidence(now, &mut touched, out);
        self.choose_holders(now, &mut touched, out);
        self.deal_with_old_holders(now, &mut touched, out);
        self.record_outcome(now, &touched, out);
        self.finish_actions(now, &touched, out);
    }

    /// Operators come first: a cleanup wipes out evidence, and a standby overrules it.
    fn take_orders(&mut self, now: Instant, touched: &mut GroupRange, out: &mut Vec<Action>) {
        if self.operator.apply(&mut self.host, now, out) {
            self.lifecycle.record_decision(now);
            self.client_probe.forgive(&self.operator.take_cleaned());
            *touched = EVERY_GROUP;
        }
    }

    /// Finds out how good this host is for each group, because the leases ask for that. The probe needs the
    /// links, and readiness needs both the probe and the reports of the other hosts.
    fn weigh_evidence(&mut self, now: Instant, touched: &mut GroupRange, out: &mut Vec<Action>) {
        let mut has_changed = self.refresh_links(now, out);

        let Self { host, kernel, peer_health, arp, .. } = self;
        if self.client_probe.update(host, kernel, peer_health, now, arp, out) {
            peer_health.mark_changed();
            has_changed = true;
        }

        peer_health.compare_offers(host, now);
        let has_news = peer_health.has_news();
        let informed = if has_changed { &EVERY_GROUP } else { &*touched };
        has_changed |= peer_health.inform_groups(host, now, informed, out);
        has_changed |= peer_health.review_readiness(host, now, has_news);
        let closed = |group, node: &str| self.client_probe.untested_ports(group, node);
        peer_health.review_untested(host, now, closed);
        has_changed |= host.share_proxies(now, out);

        if has_changed {
            *touched = EVERY_GROUP;
        }
    }

    /// Lets the leases decide, now that the ranks are known.
    fn choose_holders(&mut self, now: Instant, touched: &mut GroupRange, out: &mut Vec<Action>) {
        self.update_affinity(now, touched, out);
        self.update_leases(now, touched, out);

        // The leases may just have asked for the checks of BGP, which answer at once.
        let results = self.bgp.results(&self.host, now);
        if !results.is_empty() {
            for result in &results {
                self.on_check_result(now, result, out);
            }
            *touched = EVERY_GROUP;
            self.update_affinity(now, touched, out);
            self.update_leases(now, touched, out);
        }

        // A new vote of this node may allow a group to have more addresses.
        if self.refresh_links(now, out) {
            *touched = EVERY_GROUP;
        }
    }

    /// Fencing, drains and kept connections depend on who holds each group now.
    fn deal_with_old_holders(
        &mut self,
        now: Instant,
        touched: &mut GroupRange,
        out: &mut Vec<Action>,
    ) {
        self.update_fencing(now, out);
        if let Some(why) = self.self_fence.update(&self.host, now, touched) {
            self.reset_host(now, why, out);
            *touched = EVERY_GROUP;
        }

        self.update_drains(now, touched, out);

        if !self.host.contacts.hears_anybody(now) {
            let (groups, out) = self.host.groups_and_out(out);
            for (_, group) in groups.range_mut(within(touched)) {
                group.prolong_suspension(now, &out);
            }
        }
    }

    /// No role changes any more in this step, so whatever follows the holders can look.
    fn record_outcome(&mut self, now: Instant, touched: &GroupRange, out: &mut Vec<Action>) {
        moves::probe_gaps(&mut self.host, now, out);
        self.holders.update(&self.host, &self.fencing, now, touched, out);
        self.arp_moves.update(&self.host, &self.holders, now, touched, &mut self.arp);
        self.client_probe.follow_holders(
            (&self.host, &self.holders),
            now,
            touched,
            &mut self.arp,
            out,
        );
        self.hiccups.update(&mut self.host, now, touched);

        let has_new_role = self.attachments.update(&self.host, now, out);
        let has_new_failure = proxy_failures::save(&mut self.host, now, touched, out);
        if self.host.interfaces.take_news() || has_new_role || has_new_failure {
            self.peer_health.mark_changed();
        }
        self.peer_health.schedule(&self.host, now);
    }

    /// The kernel and the network are told last, so that they never see a decision that the same step takes
    /// back. A step that has decided nothing needs only this phase.
    pub(super) fn finish_actions(
        &mut self,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) {
        self.kernel.spare_served_addresses(&self.host, out);
        self.routing.update(&self.host, touched, out);
        self.kernel.reconcile(&mut self.host, now, touched, out);
        self.kernel.announce(&mut self.host, &mut self.arp, now, touched, out);
        self.kernel.lifetimes.renew(&self.host, now, self.lifecycle.is_restarting(), out);

        if self.pairs.send(&mut self.host, now, touched, out) {
            self.client_probe.ask_now(now, &mut self.arp, out);
        }
        self.bgp.update(&self.host, now, out);
        presence::probe_peers(&mut self.host, &mut self.arp, now, out);
        self.arp.tick(now, out);

        let renew = self.host.lease().map(|lease| lease.terms().renewal_interval());
        for group in self.host.groups_mut(touched) {
            group.update_due(renew);
        }

        self.save_memory(out);
        self.lifecycle.finish_restart(&self.host, now, self.kernel.lifetimes.is_waiting(), out);
        self.finish_stop(now, out);
    }

    /// Returns whether the links or the addresses were outdated.
    fn refresh_links(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        let was_outdated = self.kernel.refresh_if_outdated(&mut self.host, now, out);
        if was_outdated {
            self.client_probe.follow_links(&self.host, now);
        }
        was_outdated
    }
}
