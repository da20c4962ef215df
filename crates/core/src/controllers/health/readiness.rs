//! Collects the evidence for [the readiness](crate::parts::health::readiness) of this host, and knows the answers
//! of the other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::range::EVERY_GROUP;
use vipd_data::status::answer::{Answer, Requirement};
use vipd_formats::types::{GroupId, Instant, VoterIx};
use vipd_formats::wire::peer::fact::Fact;

use crate::group::Group;
use crate::host::Host;
use crate::parts::health::readiness::{Contact, Evidence, Stream};
use crate::parts::proxy::ProxySupervisor;

use super::{PeerHealth, present};

/// Within this time, a new run of vipd has sent its reports, and the monitor here has compared them.
const FIRST_REPORTS: Duration = Duration::from_secs(3);
/// Without news, the answers are reviewed at the first step after this time.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// What the other nodes mean for the readiness of this host for one group.
struct Comparison {
    holder: Option<VoterIx>,
    /// `None` between two holders, when there is nothing to compare with.
    contact: Option<Contact>,
    by_offer: Answer,
    stream: Stream,
    /// The best answer of another backup.
    rival: Option<Answer>,
    /// Another backup is ready, and the agent of its cloud has no warning.
    has_harmless_rival: bool,
}

impl PeerHealth {
    /// A new run of vipd on `node` has begun to talk. What an earlier one has said is no evidence.
    pub(crate) fn session_started(&mut self, host: &Host, now: Instant, node: VoterIx) {
        let Some(known) = self.nodes.get_mut(node.index()) else { return };
        known.session_since = Some(now);
        for group in &host.config().groups {
            known.results.remove(&Fact::Ready { group: &group.name }.id());
        }
        self.has_news = true;
    }

    fn is_new_session(&self, now: Instant, node: VoterIx) -> bool {
        let since = self.nodes.get(node.index()).and_then(|known| known.session_since);
        since.is_some_and(|since| now < since + FIRST_REPORTS)
    }

    /// The answer of another node, and since when it gives it.
    pub(crate) fn answer(
        &self,
        now: Instant,
        node: VoterIx,
        group: &str,
    ) -> Option<(Answer, Instant)> {
        if let Some(report) = self.fact(now, node, Fact::Ready { group }) {
            return Some((Answer::read(report.verdict, report.text), report.since));
        }

        let known = self.nodes.get(node.index())?;
        let has_reported = known.results.values().any(|(at, _)| Some(*at) >= known.session_since);
        (self.is_new_session(now, node) && !has_reported).then(|| (Answer::awaited(), now))
    }

    /// What the offer of a backup says about its readiness.
    pub(crate) fn answer_by_offer(&self, now: Instant, group: &Group, node: VoterIx) -> Answer {
        let found = self.findings(group.id).and_then(|findings| findings.of_backup(node));
        found.map_or(Answer::Yes, |found| found.answer(now))
    }

    pub(super) fn is_review_due(&self, now: Instant, has_news: bool) -> bool {
        has_news || self.changed || now >= self.reviewed_at + REVIEW_INTERVAL
    }

    /// Gives each group its answer, if that is due. Returns whether a group may rank or ask differently.
    pub(crate) fn review_readiness(
        &mut self,
        host: &mut Host,
        now: Instant,
        has_news: bool,
    ) -> bool {
        if !self.is_review_due(now, has_news) {
            return false;
        }
        self.reviewed_at = now;

        let compared = host.groups().values().filter(|group| group.pair.has_peers());
        let comparisons: BTreeMap<_, _> =
            compared.map(|group| (group.id, self.compare(host, now, group))).collect();

        let mut answers = BTreeMap::new();
        for group in host.groups_mut(&EVERY_GROUP) {
            answers.extend(
                comparisons.get(&group.id).map(|with| (group.id, assess(now, group, with))),
            );
        }
        let answers = with_partners(host, &answers);

        let (me, mut has_changed) = (host.me(), false);
        for (group, answer) in host.groups_mut(&EVERY_GROUP).filter_map(|group| {
            let answer = answers.get(&group.id)?;
            Some((group, answer))
        }) {
            let Comparison { holder, contact, rival, has_harmless_rival, .. } =
                &comparisons[&group.id];
            let readiness = &mut group.readiness;
            let before = (readiness.allows_move(), readiness.is_chosen_last);

            self.changed |= readiness.set(now, answer.clone());
            readiness.is_current = holder.is_some_and(|holder| holder != me);
            // The loss of the holder must not change the order of the backups.
            if contact.is_some_and(|contact| contact != Contact::Missing) {
                readiness.is_chosen_last =
                    rival.as_ref().is_some_and(|rival| answer.is_worse_than(rival))
                        || (readiness.would_harm && *has_harmless_rival);
            }
            has_changed |= before != (readiness.allows_move(), readiness.is_chosen_last);
        }
        has_changed
    }

    fn compare(&self, host: &Host, now: Instant, group: &Group) -> Comparison {
        let holder = host.node_ix(host.active_node(now, group).as_deref());
        let contact = match (holder, group.readiness.holder) {
            (Some(holder), _) if holder == host.me() => Some(Contact::Established),
            (Some(holder), _) if only_advertises(host, group, holder) => Some(Contact::Established),
            (Some(holder), _) => Some(self.contact(host, now, group, holder)),
            // The last holder may still serve, without this host hearing it.
            (None, Some(last)) if self.contact(host, now, group, last) != Contact::Missing => None,
            (None, _) => Some(Contact::Missing),
        };

        let by_offer = self.answer_by_offer(now, group, host.me());

        let backups = || present(host, now).filter(|node| holder != Some(*node));
        let answers = backups().filter_map(|node| self.answer_of_backup(host, now, group, node));
        let rival =
            answers.reduce(|best, next| if best.is_worse_than(&next) { next } else { best });

        let is_harmless = |node: &VoterIx| {
            let attached = self.fact(now, *node, Fact::Attached { group: &group.config.name });
            attached.is_some_and(|report| report.text != Fact::WOULD_HARM)
        };
        let has_harmless_rival = backups()
            .filter(is_harmless)
            .any(|node| self.answer_of_backup(host, now, group, node) == Some(Answer::Yes));

        let stream = self.stream(host, now, group, holder);
        Comparison { holder, contact, by_offer, stream, rival, has_harmless_rival }
    }

    fn contact(&self, host: &Host, now: Instant, group: &Group, node: VoterIx) -> Contact {
        let is_heard = host.contacts.of(node).is_some_and(|contact| contact.is_running(now));
        let hears = if let Some(lease) = host.lease().filter(|_| group.is_leased()) {
            lease.peers().get(node.index()).is_some_and(|peer| peer.hears(host.me()))
        } else {
            let state = group.pair.peer(node).and_then(|peer| peer.state(now));
            state.is_none_or(|state| state.gets_messages)
        };

        if !is_heard || !hears {
            Contact::Missing
        } else if self.is_new_session(now, node) {
            Contact::New
        } else {
            Contact::Established
        }
    }

    /// The answer of another node. A missing one is yes, unless it reports trouble.
    fn answer_of_backup(
        &self,
        host: &Host,
        now: Instant,
        group: &Group,
        node: VoterIx,
    ) -> Option<Answer> {
        let name = &group.config.name;
        if !host.contacts.of(node)?.is_running(now) || self.trouble(now, node, name).is_some() {
            return None;
        }
        Some(self.answer(now, node, name).map_or(Answer::Yes, |(answer, _)| answer))
    }
}

/// Whether the holder sends adverts but no messages, as keepalived does during a migration. Plain VRRP needs
/// no more.
fn only_advertises(host: &Host, group: &Group, holder: VoterIx) -> bool {
    let Some(advert_at) = group.router.last_advert() else { return false };
    let has_talked = host.contacts.of(holder).is_some_and(|contact| contact.is_running(advert_at));
    !group.is_leased() && !has_talked
}

/// The answer for one group alone.
fn assess(now: Instant, group: &mut Group, comparison: &Comparison) -> Answer {
    let Some(contact) = comparison.contact else {
        return group.readiness.carry_over(now, comparison.stream);
    };
    if comparison.holder.is_some() && !group.lifecycle.is_held() {
        group.readiness.holder = comparison.holder;
    }

    let evidence = Evidence {
        contact,
        standing: group.standing(),
        has_flaw: group.fitness.has_flaw,
        lacks_proxy: group.lacks_proxy(),
        is_proxy_on_trial: group.proxy.as_ref().is_some_and(ProxySupervisor::runs_on_trial),
        keeps_failing: group.fitness.streak.last_recovery(now).is_some(),
        health: &group.health,
        limits: &group.fitness.client_limits,
        by_offer: &comparison.by_offer,
        stream: comparison.stream,
    };
    group.readiness.assess(now, evidence)
}

/// Groups that are kept together also move together, so none is readier than its partners.
fn with_partners(host: &Host, own: &BTreeMap<GroupId, Answer>) -> BTreeMap<GroupId, Answer> {
    let mut all = own.clone();
    for (id, answer) in own.iter().filter(|(_, answer)| **answer != Answer::Yes) {
        let config = &host.groups()[id].config;
        if config.sync.is_none() {
            continue;
        }

        let unmet = Requirement::Partners.unmet_for(&[&config.name]);
        let shared = if matches!(answer, Answer::No(_)) {
            Answer::No(unmet)
        } else {
            Answer::NotYetKnown(unmet)
        };
        for (other, known) in &mut all {
            if host.groups()[other].config.sync == config.sync && shared.is_worse_than(known) {
                known.clone_from(&shared);
            }
        }
    }
    all
}
