//! The client probe in the status: what each backup finds, and the conditions that follow.

use vipd_data::message::row::About;
use vipd_data::message::{self, Outcome, Probe};
use vipd_data::status::{CandidateStatus, Condition, Evidence, GroupStatus, ProbeStatus, Standing};
use vipd_formats::types::{GroupId, Instant};
use vipd_formats::wire::peer::client_probe::{Finding, Reach};
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::peer::notice::Reply;

use crate::group::Group;
use crate::host::Host;
use crate::parts::health::fitness::Hold;

use super::ClientProbe;
use super::network::Network;
use super::pass::Way;
use super::reports::{self, LIFETIME, Seen};

impl ClientProbe {
    /// Adds the findings of all backups to the status of a group.
    pub(crate) fn describe(&self, host: &Host, now: Instant, status: &mut GroupStatus) {
        let config = host.config();
        let is_on = config.groups.iter().any(|g| g.name == status.name && config.probes(g));
        let Some(holder) = status.active.as_deref().filter(|_| is_on) else { return };
        let group = name_hash(&status.name);
        let probe = self.groups.values().find(|probe| probe.lookout.group() == group);
        let own = probe.and_then(|probe| probe.lookout.own(host, now));
        let all = self.reports.with(own, now, group, name_hash(holder));
        let of_holder = all.iter().find(|seen| seen.node == holder).map(|seen| seen.sighting);
        let of_holder = of_holder.or_else(|| probe?.own_clients(host));
        let has_clients = of_holder.is_some();

        let port = config.client_port(&status.name);
        let backups = config.nodes.iter().map(|node| node.name.as_str());
        let backups = backups.filter(|node| *node != holder && self.is_in_use(host));

        // An overload explains the silence better than a firewall does.
        let is_overload = status.conditions.iter().any(|c| c.name.meaning().about == About::Load);
        // The firewalls of all hosts may admit only the clients, as for a CDN. A backup that is away shows nothing.
        let reply_of = |node: &str| probe?.comparison.reply(name_hash(node), port?);
        let mut replies = backups.clone().filter_map(reply_of).peekable();
        let is_closed_everywhere =
            replies.peek().is_some() && replies.all(|reply| reply == Reply::Nothing);
        let is_unexplained = has_clients && !is_overload && !is_closed_everywhere;

        status.probes = backups
            .map(|node| {
                let seen = all.iter().find(|seen| seen.node == node).map(|seen| seen.sighting);
                let finding = seen.map(|seen| seen.finding);
                let is_known = finding >= Some(Finding::Answered) && !has_clients;
                let found = match (&self.failure, seen) {
                    (Some(why), _) if node == host.name() => format!("cannot ask: {why}"),
                    (_, Some(seen)) => message::sighting(seen, holder, port),
                    (_, None) => message::no_sighting(config.has_channel()).to_owned(),
                };
                ProbeStatus {
                    node: node.to_owned(),
                    answered: is_known.then_some(finding == Some(Finding::Answered)),
                    judges: is_known && matches!(finding, Some(Finding::Answered | Finding::Lost)),
                    is_shut_out: is_unexplained && finding == Some(Finding::Lost),
                    found,
                }
            })
            .collect();

        if is_overload {
            return;
        }
        let virtual_mac = config.groups.iter().any(|g| g.name == status.name && g.virtual_mac);
        let is_port_gone =
            |node: &CandidateStatus| node.standing == Some(Standing::PortGone.into());
        let if_agreed = if of_holder.is_some_and(|sighting| sighting.reach == Reach::Ip) {
            Outcome::Unused
        } else if has_clients {
            Outcome::OpenToClients
        } else if status.candidates.iter().any(|node| node.holds && is_port_gone(node)) {
            Outcome::Shared
        } else if config.has_channel() {
            Outcome::Agreed
        } else {
            Outcome::AgreedUntold
        };
        status.conditions.extend(unanswered(&all, holder, port, if_agreed, virtual_mac));
        let closed = self.closed_ports(now, status);
        let own = probe.and_then(|probe| probe.lookout.closed());
        let found = self.reports.closed(now, group).chain(own);
        let worst = found
            .filter(|(closed, _)| closed.holder == name_hash(holder))
            .min_by_key(|(closed, since)| (!closed.refuses, closed.address, *since));
        let of_address = worst.zip(port).map(|((closed, since), port)| {
            Condition::new(since, Probe::AddressClosed { holder, closed, port })
        });

        // One warning about the holder's port is enough.
        let is_told = |new: &Condition| {
            closed.iter().any(|old| old.about == new.about && old.subject == new.subject)
        };
        status.conditions.extend(of_address.filter(|new| !is_told(new)));
        status.conditions.extend(closed);
    }

    pub(crate) fn evidence(&self, id: GroupId) -> Evidence {
        let Some(probe) = self.groups.get(&id) else { return Evidence::default() };
        Evidence {
            is_isolated: !self.networks.is_empty()
                && self.networks.values().all(Network::is_isolated),
            address: probe.vacancy.answer(),
            ..Evidence::default()
        }
    }

    /// One condition for each node on which ports of the proxy are closed.
    fn closed_ports(&self, now: Instant, status: &GroupStatus) -> Vec<Condition> {
        let group = name_hash(&status.name);
        let Some(probe) = self.groups.values().find(|probe| probe.lookout.group() == group) else {
            return Vec::new();
        };

        let condition = |candidate: &CandidateStatus| {
            let node = name_hash(&candidate.node);
            let own: Vec<_> =
                probe.comparison.confirmed(now).filter(|(door, _)| door.node == node).collect();
            let (_, first) = own.first()?;
            if first.reply == Reply::Refused && !candidate.can_serve() {
                return None;
            }

            let better =
                status.candidates.iter().find(|other| name_hash(&other.node) == first.better)?;

            let mut ports: Vec<_> = own.iter().map(|(door, _)| door.port).collect();
            ports.dedup();
            let fact = Probe::PortsClosed {
                node: &candidate.node,
                ports,
                only_ipv6: own.iter().all(|(door, _)| door.way == Way::Ipv6),
                reply: first.reply,
                open_on: &better.node,
                holds: candidate.holds,
            };
            Some(Condition::new(first.since, fact))
        };
        status.candidates.iter().filter_map(condition).collect()
    }

    /// Whether this host asks, or learns what the others find.
    fn is_in_use(&self, host: &Host) -> bool {
        self.started.is_some() || self.failure.is_some() || host.is_witness()
    }

    /// The conditions for what keeps this host from taking a group.
    pub(crate) fn conditions(&self, now: Instant, group: &Group) -> Vec<Condition> {
        let limits = &group.fitness.client_limits;
        let mut all = Vec::new();
        if let Some(fault) = &limits.fault {
            let fact =
                Probe::Unreachable { why: &fault.why, virtual_mac: group.config.virtual_mac };
            all.push(Condition::new(fault.down_since, fact));
        }
        let waits =
            group.config.preempt && !group.is_active() && group.lifecycle.not_ready().is_none();
        let has_begun = self.started.is_some_and(|started| now >= started + LIFETIME);
        match limits.hold.as_ref().filter(|_| waits && has_begun && limits.fault.is_none()) {
            Some(Hold::InDoubt) => all.push(Condition::new(group.since(), Probe::InDoubt)),
            Some(Hold::Unheard(interface)) => {
                all.push(Condition::new(group.since(), Probe::Unheard { interface }));
            }
            None => {}
        }
        all
    }
}

/// The condition for a holder that does not answer some backups.
fn unanswered(
    all: &[Seen<'_>],
    holder: &str,
    port: Option<u16>,
    if_agreed: Outcome,
    virtual_mac: bool,
) -> Option<Condition> {
    let silent: Vec<_> = all.iter().filter(|seen| seen.sighting.finding.is_silent()).collect();
    let worst = silent.iter().max_by_key(|seen| seen.sighting.finding)?.sighting;
    let outcome = match reports::agreed_loss(all) {
        _ if matches!(if_agreed, Outcome::OpenToClients | Outcome::Unused) => if_agreed,
        Some(loss) if if_agreed == Outcome::Shared && loss.reach < Reach::Ip => Outcome::Agreed,
        Some(_) => if_agreed,
        None if reports::gets_further(all, worst.reach) => Outcome::Disputed,
        None => Outcome::Open,
    };
    let backups = &silent.iter().map(|seen| seen.node).collect::<Vec<_>>();
    let fact = Probe::Unanswered { holder, backups, worst, port, outcome, virtual_mac };
    Some(Condition::new(silent.iter().map(|seen| seen.since).min()?, fact))
}
