//! The lease in the status: who holds each group and until when, who voted, and what is wrong with
//! the voters.

use std::time::Duration;

use vipd_data::message::{self, Name, NoMajority, Silent, Unheard, Voter};
use vipd_data::status::faults::Mismatch;
use vipd_data::status::{
    Condition, LeaseStatus, Majority, RenewalStatus, VoteStatus, VoterStatus, VotingStatus,
};
use vipd_formats::config::Config;
use vipd_formats::types::{FilePlace, Instant, Priority, VoterIx, Voters};

use crate::controllers::lease::refused::{self, RefusedVoters};
use crate::group::Group;
use crate::parts::addresses::links::arp;
use crate::parts::lease::votes::renewals::Delays;
use crate::parts::lease::{Lease, Peer};

use super::snapshot::View;

/// How long a voter must have missed this one before it is reported.
const MIN_DEAF_TIME: Duration = Duration::from_secs(1);
/// A voter that has lost its disk is normally added again within this time.
const USUAL_ADMISSION: Duration = Duration::from_secs(5);

/// The voters of a cluster, as seen by one of them (a node or a witness).
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseView<'a> {
    /// The configuration in force.
    pub config: &'a Config,
    /// The lease of that voter.
    pub lease: &'a Lease,
    /// The voters that it refuses.
    pub refused: &'a RefusedVoters,
}

impl View<'_> {
    pub(crate) fn lease_view(&self) -> Option<LeaseView<'_>> {
        let lease = self.host.lease()?;
        Some(LeaseView { config: self.host.config(), lease, refused: self.refused })
    }

    /// The state of the voters, if any group is leased.
    pub(crate) fn voting_status(&self, now: Instant) -> Option<VotingStatus> {
        self.lease_view().map(|lease_view| lease_view.voting(now))
    }

    pub(crate) fn lease_status(&self, now: Instant, group: &Group) -> Option<LeaseStatus> {
        let lease_view = self.lease_view().filter(|_| group.config.safety.is_leased())?;
        let place = self.host.place(group.id)?;
        lease_view.group(now, place, Some(group.effective_priority()))
    }

    /// Problems that keep this node or another one from voting or from holding a group.
    pub(crate) fn voting_conditions(&self, now: Instant) -> Vec<Condition> {
        let mut found = Vec::from_iter(self.gate.condition(self.host));
        let Some(lease_view) = self.lease_view() else {
            found.extend(self.refused_nodes(now));
            return found;
        };
        found.extend(lease_view.conditions(now, self.host.started()));
        if !self.host.groups().values().any(Group::is_leased) {
            // Until the lease begins, the groups are served without a majority.
            let is_about_all = |c: &Condition| c.name == Name::VoterSilent && c.about.is_none();
            found.retain(|c| {
                ![Name::Unsettled, Name::NoMajority].contains(&c.name) && !is_about_all(c)
            });
        }
        // Silent voters are asked for their hardware address all the time. An answer proves that the
        // host is on only if it is recent, and came after vipd there had fallen silent.
        let limit = lease_view.lease.silence_limit();
        for silent in found.iter_mut().filter(|c| c.name == Name::VoterSilent) {
            let Some(name) = &silent.about else { continue };
            if lease_view.other_voters().any(|(_, voter, peer)| voter == *name && peer.is_stopped())
            {
                continue;
            }
            let mut answers = self
                .host
                .peers
                .iter()
                .filter(|peer| peer.name == *name)
                .filter_map(|peer| peer.answered);
            if answers.any(|at| at > silent.since + limit && now <= at + limit + arp::WINDOW) {
                *silent = Condition::new(silent.since, Silent::OnlyDaemon(name));
            }
        }
        found
    }
}

impl<'a> LeaseView<'a> {
    /// Why the messages of a voter are refused, and since when. A valid message disproves that.
    fn refusal(&self, now: Instant, voter: VoterIx) -> Option<(Mismatch, Instant)> {
        self.refused.get(now, voter).filter(|_| !self.lease.is_alive(now, voter))
    }

    /// Whether this voter hears a majority.
    fn has_majority(&self, now: Instant) -> bool {
        self.lease.reaches_majority(now) && !self.lease.must_meet_majority()
    }

    /// Why this voter does not hear those called `names`.
    fn unheard(&self, now: Instant, names: &[String]) -> Unheard<'a> {
        let voters = self.other_voters().filter(|(_, name, _)| names.contains(name));
        let voters = voters.map(|(voter, name, _)| {
            let other_file = self.lease.is_alive(now, voter).then_some(Mismatch::File);
            (name, self.refusal(now, voter).map(|(why, _)| why).or(other_file))
        });
        Unheard {
            voters: voters.collect(),
            has_majority: self.has_majority(now),
            needs_confirmation: self.lease.is_settled() && self.lease.needs_confirmation(now),
            config: self.config,
        }
    }

    /// Each reason why this host cannot get a majority, and since when if that is known.
    pub(crate) fn no_majority(&self, now: Instant) -> Vec<(NoMajority<'a>, Option<Instant>)> {
        let (lease, mut found) = (self.lease, Vec::new());
        if !lease.is_settled() {
            let unheard = self.unheard(now, &self.not_heard_yet(now));
            found.push((NoMajority::Unsettled(unheard), Some(lease.digest_since())));
        }
        if !lease.knows_majority() {
            let count = lease.voter_count();
            found.push((NoMajority::UnknownVoters { count }, Some(lease.file_since())));
        } else if lease.misses_removed_voter(now) {
            found.push((NoMajority::RemovedVoter, None));
        } else if let Some(why) = self.missing_majority(now) {
            // The majority was lost when the last voter that it needed fell silent.
            let lost = lease.silent_voters(now).filter(|voter| lease.has_vote(*voter));
            let since = lost.filter_map(|voter| lease.peers()[voter.index()].last_heard()).max();
            found.push((why, since));
        }
        found
    }

    fn missing_majority(&self, now: Instant) -> Option<NoMajority<'a>> {
        let lease = self.lease;
        // One of two nodes needs no majority while the other one is stopped or fenced.
        let is_alone = lease.silent_voters(now).any(|voter| lease.is_fenced(voter));
        // Nor does it need one to keep a group.
        let holds = lease.strict_groups().any(|group| lease.held_until(now, group).is_some());
        if is_alone
            || lease.is_pair() && holds
            || !lease.is_settled()
            || lease.reaches_majority(now) && !lease.needs_confirmation(now)
        {
            return None;
        }
        let silent: Vec<_> = lease.silent_voters(now).map(|voter| self.name(voter)).collect();
        let unheard = self.unheard(now, &silent);
        Some(match lease.sole_decider() {
            _ if lease.reaches_majority(now) && lease.must_meet_majority() => {
                NoMajority::MustHearMajority(unheard)
            }
            _ if lease.reaches_majority(now) => NoMajority::MustHearAll(unheard),
            Some(host) => NoMajority::SoleVoterSilent(self.name(host), unheard),
            None => NoMajority::TooFew {
                reached: lease.reachable_votes(now),
                voters: lease.voter_count(),
                needed: lease.majority(),
                unheard,
            },
        })
    }

    /// The state of the voters.
    pub(crate) fn voting(&self, now: Instant) -> VotingStatus {
        let lease = self.lease;
        let file = lease.file_voters();
        let waits_for = self.other_voters().filter(|(_, _, e)| !e.file_has(file));
        let hosts = Voters::first(lease.peers().len());
        let without_vote = hosts.iter().filter(|host| lease.is_settled() && !lease.has_vote(*host));
        let borrowers = lease.loans(now).flat_map(|(_, loan)| loan.nodes.iter());
        let borrowers: Voters = borrowers.filter(|node| !lease.heard(now).has(*node)).collect();
        VotingStatus {
            silent_borrowers: borrowers.iter().map(|node| self.name(node)).collect(),
            voters: self.voters(now),
            majority: lease.majority(),
            majorities: lease
                .majorities(now)
                .map(|(present, needed)| Majority {
                    present: present.iter().map(|host| self.name(host)).collect(),
                    needed,
                })
                .collect(),
            without_vote: without_vote.map(|host| self.name(host)).collect(),
            decides_alone: lease.sole_decider().map(|host| self.name(host)),
            needs_confirmation: lease.needs_confirmation(now),
            settled: lease.is_settled(),
            quiet_until: lease.quiet_until(now),
            waits_for: lease
                .waits_for_files(now)
                .then(|| waits_for.map(|(_, name, _)| name).collect()),
            term_us: micros(lease.terms().term),
            renew_us: micros(lease.terms().renewal_interval()),
            vote_us: micros(lease.terms().vote),
            renewals: self.renewals(now),
        }
    }

    fn renewals(&self, now: Instant) -> Option<RenewalStatus> {
        let (total, recent) = (self.lease.renewals().total(), self.lease.renewals().recent(now));
        (total != Delays::default()).then(|| RenewalStatus {
            granted: total.granted,
            late: total.late,
            expired: total.expired,
            longest_delay_us: micros(recent.longest),
            held_us: micros(recent.held),
        })
    }

    /// The other voters: number, name, state.
    fn other_voters(&self) -> impl Iterator<Item = (VoterIx, String, &Peer)> {
        let lease = self.lease;
        let all = (0..).map(VoterIx).zip(self.config.voters()).zip(lease.peers());
        all.filter(|((voter, _), _)| *voter != lease.me())
            .map(|((voter, is), peer)| (voter, is.name.to_owned(), peer))
    }

    fn voters(&self, now: Instant) -> Vec<VoterStatus> {
        let lease = self.lease;
        let all = (0..).map(VoterIx).zip(self.config.voters()).zip(lease.peers());
        all.map(|((voter, is), peer)| {
            let me = voter == lease.me();
            VoterStatus {
                name: is.name.to_owned(),
                witness: is.witness,
                me,
                alive: me || lease.is_alive(now, voter),
                heard: peer.heard().or(peer.last_heard()),
                stopped: !me && peer.is_stopped(),
                refused: self.refusal(now, voter).is_some(),
                heard_by: self.heard_by(now, voter),
                started: peer.started(),
                hears_us: me || peer.hears(lease.me()),
                same_configuration: peer
                    .head()
                    .map(|head| head.file == lease.file())
                    .or(me.then_some(true)),
                settled: if me {
                    lease.head(now).votes
                } else {
                    peer.head().is_some_and(|h| h.votes)
                },
                twin: peer.recent_duplicate(now),
                clock_ppm: peer.wrong_clock(),
            }
        })
        .collect()
    }

    /// The voters that hear `voter`, as far as this one knows.
    fn heard_by(&self, now: Instant, voter: VoterIx) -> Vec<String> {
        let lease = self.lease;
        let hears = |(by, peer): &(VoterIx, &Peer)| {
            let is_mine = *by == lease.me() && lease.is_alive(now, voter);
            is_mine || lease.is_alive(now, *by) && *by != voter && peer.hears(voter)
        };
        let all = (0..).map(VoterIx).zip(lease.peers());
        all.filter(hears).map(|(by, _)| self.name(by)).collect()
    }

    fn is_witness(&self, voter: VoterIx) -> bool {
        self.config.voters().nth(voter.index()).is_some_and(|voter| voter.witness)
    }

    fn name(&self, voter: VoterIx) -> String {
        let name = self.config.voters().nth(voter.index()).map(|v| v.name.to_owned());
        name.unwrap_or_else(|| format!("voter {}", voter.0))
    }

    /// The lease of the group at `place`; `priority` is this host's, `None` on a witness.
    pub(crate) fn group(
        &self,
        now: Instant,
        place: FilePlace,
        priority: Option<Priority>,
    ) -> Option<LeaseStatus> {
        let lease = self.lease;
        let group_lease = lease.group_lease(place)?;
        let own = lease.held_until(now, place);
        let holder = match own {
            Some(_) => Some(lease.me()),
            None => lease.holder(now, place).map(|(voter, _)| voter),
        };
        let votes = (0..).map(VoterIx).zip(self.config.voters()).map(|(voter, is)| {
            let report =
                lease.peers().get(voter.index())?.report_on(now, place, lease.silence_limit());
            let (vote, priority) = if voter == lease.me() {
                let vote = lease.last_vote(place).filter(|g| now < g.until);
                (vote.map(|g| (g.to, g.until.since(now))), priority)
            } else {
                (report.and_then(|r| r.vote), report.and_then(|r| r.priority))
            };
            Some(VoteStatus {
                voter: is.name.to_owned(),
                to: vote.map(|(to, _)| self.name(to)),
                left_us: vote.map(|(_, left)| micros(left)),
                priority,
                known: voter == lease.me() || report.is_some(),
            })
        });
        let theirs = holder.and_then(|by| {
            lease.peers().get(by.index())?.report_on(now, place, lease.silence_limit())
        });
        let (left, gap) = match own {
            Some(until) => (Some(until.since(now)), group_lease.gap()),
            None => (theirs.map(|r| r.holds), theirs.and_then(|r| r.gap)),
        };
        Some(LeaseStatus {
            holder: holder.map(|v| self.name(v)),
            until: own,
            left_us: left.map(micros),
            preempt: self.config.groups.get(place.index()).is_some_and(|g| g.preempt),
            gap_us: gap.map(micros),
            epoch: group_lease.epoch().max(group_lease.voter().epoch().0),
            granted_by: own
                .map(|_| group_lease.votes().iter().map(|v| self.name(v)).collect())
                .unwrap_or_default(),
            votes: votes.flatten().collect(),
        })
    }

    fn not_heard_yet(&self, now: Instant) -> Vec<String> {
        let (lease, file) = (self.lease, self.lease.file_voters());
        let missing = self
            .other_voters()
            .filter(|(voter, _, peer)| !lease.is_alive(now, *voter) || !peer.file_has(file));
        missing.map(|(_, name, _)| name).collect()
    }

    /// The parts of another voter's file that differ from this one, as far as known.
    fn differing_parts(&self, peer: &Peer) -> Vec<String> {
        let theirs = peer.config_hashes();
        self.config.parts_unlike(|name| theirs.get(&name).copied())
    }

    /// Whether a voter was never heard since this host got its list of voters: it was probably not
    /// started yet.
    fn is_new(&self, peer: &Peer) -> bool {
        !self.lease.is_settled() && peer.last_heard().is_none()
    }

    /// The conditions for voters whose messages are refused.
    fn refused_voters(&self, now: Instant) -> Vec<Condition> {
        let refused = self.other_voters().filter_map(|(voter, name, _)| {
            let (why, since) = self.refusal(now, voter)?;
            Some((name, why, since))
        });
        let refused: Vec<_> = refused.collect();
        refused::conditions(self.config, &refused, self.has_majority(now))
    }

    /// One condition for each silent voter. If all of them are silent, this host is probably the
    /// cause, and there is only one condition.
    fn silent_voters(&self, now: Instant, started: Instant) -> Vec<Condition> {
        let all: Vec<_> = self.other_voters().collect();
        let silent = all.iter().filter(|(voter, ..)| {
            !self.lease.is_alive(now, *voter) && self.refusal(now, *voter).is_none()
        });
        let silent: Vec<_> = silent.map(|(_, name, e)| (name, *e)).collect();
        let is_witness = |name: &str| self.config.node_ix(name).is_none();
        // A host that decides alone has lost the others one by one.
        let is_cut_off = silent.len() == all.len()
            && !self.has_majority(now)
            && silent.iter().all(|(_, e)| !e.is_stopped());
        if silent.len() > 1 && is_cut_off {
            let heard = silent.iter().filter_map(|(_, e)| e.last_heard());
            let since = heard.max().unwrap_or(started);
            let are_new = silent.iter().all(|(_, e)| self.is_new(e));
            let fact = if are_new { Silent::AllNeverHeard } else { Silent::All };
            return vec![Condition::new(since, fact)];
        }
        let describe = |(node, peer): (&String, &Peer)| {
            let fact = if peer.is_stopped() {
                Silent::Stopped { node, is_witness: is_witness(node) }
            } else if self.is_new(peer) {
                Silent::NeverHeard { node, port: self.config.port }
            } else {
                Silent::Host(node)
            };
            Condition::new(peer.last_heard().unwrap_or(self.lease.digest_since()), fact)
        };
        silent.into_iter().map(describe).collect()
    }

    /// Voters that are heard but do not hear this one.
    fn deaf(&self, now: Instant) -> Option<Condition> {
        let lease = self.lease;
        let heard = || self.other_voters().filter(|(voter, ..)| lease.is_alive(now, *voter));
        let since = |e: &Peer| e.deaf_since().filter(|since| now >= *since + MIN_DEAF_TIME);
        let deaf: Vec<_> = heard().filter_map(|(_, name, e)| Some((name, since(e)?))).collect();
        let since = deaf.iter().map(|(_, since)| *since).min()?;
        let names: Vec<_> = deaf.iter().map(|(name, _)| name.as_str()).collect();
        let reached = heard().filter(|(_, _, peer)| peer.hears(lease.me()));
        let reached = reached.fold(Voters::NONE.with(lease.me()), |all, (v, ..)| all.with(v));
        let (port, has_majority) = (self.config.port, lease.is_majority(reached));
        Some(Condition::new(since, Voter::Deaf { nodes: &names, port, has_majority }))
    }

    /// Voters with another file, another clock, a long way, or a name that is used twice.
    fn unusual_voters(&self, now: Instant, started: Instant) -> Vec<Condition> {
        let (lease, file) = (self.lease, self.lease.file_voters());
        let mut found = Vec::new();
        let mut add = |fact: Voter<'_>, since: Option<Instant>| {
            found.push(Condition::new(since.unwrap_or(started), fact));
        };
        let (mut different, mut same_terms, mut differs_since) = (Vec::new(), true, None);
        for (voter, name, peer) in self.other_voters() {
            // A witness needs no other part of the file than the terms and the voters.
            let is_needed = !self.is_witness(voter) && !self.is_witness(lease.me());
            if lease.is_alive(now, voter)
                && peer.head().is_some_and(|head| head.file != lease.file())
                && (is_needed || !peer.file_has(file))
            {
                different.push((name.clone(), self.differing_parts(peer)));
                same_terms &= peer.file_has(file);
                // The files differ since the later of the two came into force.
                let since = peer.active_since().map(|at| at.max(lease.file_since()));
                differs_since = differs_since.into_iter().chain(since).min();
            }
            let took = peer.round_trip();
            if took > lease.terms().longest_answer()
                && peer.has_just_answered(now, lease.silence_limit())
            {
                add(Voter::Far { node: &name, took, term: lease.terms().term }, None);
            }
            if let Some(at) = peer.recent_duplicate(now) {
                add(Voter::Twin(&name), Some(at));
            }
            if let Some(ppm) = peer.wrong_clock() {
                add(Voter::ClockDiffers { node: &name, ppm }, None);
            }
        }
        if !different.is_empty() {
            add(Voter::FileDiffers { nodes: &different, same_terms }, differs_since);
        }
        found
    }

    /// Voters that run, and whose votes are missing for longer than after a start.
    fn missing_votes(&self, now: Instant, started: Instant) -> Vec<Condition> {
        let (lease, mut found) = (self.lease, Vec::new());
        let without_disk: Voters = lease.voters_without_disk(now).collect();
        for voter in lease.heard(now).iter().filter(|voter| lease.has_vote(*voter)) {
            let (name, peer) = (self.name(voter), &lease.peers()[voter.index()]);
            let since = peer.started().unwrap_or(started);
            // A vote that is lent has its own condition.
            let is_quiet = peer.head().is_some_and(|h| h.active == lease.digest() && !h.votes)
                && lease.loans(now).all(|(by, _)| by != voter);
            if without_disk.has(voter) {
                if now >= since + USUAL_ADMISSION {
                    found.push(Condition::new(since, message::Majority::NotAdded(&name)));
                }
            } else if is_quiet {
                let since = since.max(lease.digest_since());
                if now >= since + USUAL_ADMISSION + lease.terms().quiet {
                    found.push(Condition::new(since, message::Majority::NotVoting(&name)));
                }
            }
        }
        found
    }

    /// Problems that keep this host or another one from voting or from holding a group. This host
    /// has been running since `started`.
    pub(crate) fn conditions(&self, now: Instant, started: Instant) -> Vec<Condition> {
        let lease = self.lease;
        let mut found = self.refused_voters(now);
        found.extend(self.silent_voters(now, started));
        found.extend(self.deaf(now));
        found.extend(self.unusual_voters(now, started));
        found.extend(self.missing_votes(now, started));
        for (_, name, peer) in self.other_voters() {
            if let Some((since, percent)) = peer.loss().notable(now) {
                found.push(Condition::new(since, message::Hiccup::Loss { voter: &name, percent }));
            }
        }
        if lease.waits_for_files(now) {
            found.push(Condition::new(lease.file_since(), message::Majority::ReloadWaits));
        }
        for (why, since) in self.no_majority(now) {
            found.push(Condition::new(since.unwrap_or(started), why));
        }
        found
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::lease::Setup;
    use vipd_data::event::Action;
    use vipd_formats::config::{Member, parse};
    use vipd_formats::types::Incarnation;
    use vipd_formats::wire::peer::Message;

    const FILE: &str = "
        [cluster]\nname = \"lb\"\nsecret = \"/s\"
        [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
        [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
        [[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]
        [[group]]\nname = \"stats\"\nvrid = 86\naddresses = [\"192.168.34.86/24\"]
    ";

    fn lease(now: Instant, config: &Config, me: usize) -> Lease {
        let mut lease =
            Lease::new(now, &Setup::new(config, config.voter_ix(Member::Node(me)), Incarnation(1)));
        lease.set_config_hashes(now, config);
        lease
    }

    /// Each sends the other its next report.
    fn talk(now: Instant, all: &mut [Lease; 2]) {
        for (from, to) in [(0, 1), (1, 0)] {
            let mut out = Vec::new();
            all[from].tick(now, &mut out);
            let describe = out.into_iter().filter_map(|action| {
                let Action::Send { to: voter, entry } = action else { return None };
                (voter == all[to].me()).then_some(entry)
            });
            let message = Message { entries: describe.collect(), head: all[from].head(now) };
            let from = all[from].me();
            all[to].receive(now, from, &message, &mut Vec::new());
        }
    }

    #[test]
    fn hosts_that_were_never_heard_are_probably_not_started_yet() {
        let config = parse(FILE).unwrap().0;
        let start = Instant::from_nanos(1_000_000_000);
        let setup = Setup::new(&config, config.voter_ix(Member::Node(0)), Incarnation(1));
        let confirmed = setup.clone().begun();
        for (setup, fact) in [(setup, Silent::AllNeverHeard), (confirmed, Silent::All)] {
            let lease = Lease::new(start, &setup);
            let refused = RefusedVoters::default();
            let lease_view = LeaseView { config: &config, lease: &lease, refused: &refused };
            let silent = lease_view.silent_voters(start + Duration::from_secs(9), start);
            assert_eq!(silent, [Condition::new(start, fact)]);
        }
    }

    #[test]
    fn both_hosts_name_the_parts_that_differ() {
        let other = FILE.replace("34.85/24", "34.95/24");
        let [a, b] = [FILE, &other].map(|text| parse(text).unwrap().0);
        let start = Instant::from_nanos(1_000_000_000);
        let mut all = [lease(start, &a, 0), lease(start, &b, 1)];
        let heartbeat = Duration::from_secs(1);
        let mut now = start + heartbeat;
        for _ in 0..3 {
            talk(now, &mut all);
            now += heartbeat / 10;
        }
        for (lease, config, name) in [(&all[0], &a, "hap2"), (&all[1], &b, "hap1")] {
            let lease_view = LeaseView { config, lease, refused: &RefusedVoters::default() };
            let found = lease_view.conditions(now, start);
            let differs = found.iter().find(|c| c.name == Name::ConfigurationDiffers).unwrap();
            let nodes = &[(name.to_owned(), vec!["group postgres".to_owned()])];
            let expected = Voter::FileDiffers { nodes, same_terms: true };
            assert_eq!(*differs, Condition::new(differs.since, expected));
            assert_eq!(differs.since, start + heartbeat, "when the other was first heard");
        }
    }
}
