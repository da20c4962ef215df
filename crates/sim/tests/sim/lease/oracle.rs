//! The invariants that are checked after every step. They refer to the real time and the state of
//! the kernels, not to what the daemons assume.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredVote;
use vipd_formats::config::name_id;
use vipd_formats::types::{GateId, GroupId, Instant, ListId, Priority, VoterIx};
use vipd_formats::wire::peer::{Entry, Payload};

use super::excuses::Excuse;
use super::plan::{MS, Real, nanos};
use super::world::World;

/// A vote that was given, even if the voter has forgotten it.
#[derive(Clone, Debug)]
struct GivenVote {
    list: AddressList,
    gate: GateId,
    until: Real,
}

/// The state of the oracle.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    pub(crate) violation: Option<String>,
    pub(crate) excuses: BTreeSet<Excuse>,
    /// For each host, its votes by address list. They remain if the host forgets them.
    given: Vec<BTreeMap<ListId, GivenVote>>,
    /// For each host that lends its vote: the gate of the borrower, and until when it may use the
    /// vote.
    lent: BTreeMap<usize, (GateId, Real)>,
    /// For each group: the gate, epoch and addresses of the last holder, and how many hosts had
    /// lost their votes by then.
    owner: BTreeMap<String, (GateId, u64, u32, Vec<IpAddr>)>,
    /// The last round of each request, by sender, receiver, gate and address list.
    rounds: BTreeMap<([usize; 2], GateId, ListId), u64>,
    shut: BTreeMap<String, (usize, Real)>,
    losses: u32,
    /// How often a gate opened.
    pub(crate) opened: u64,
    /// How often a gate opened so soon after another one closed that frames of the other may still
    /// have been under way.
    pub(crate) overlaps: u64,
    pub(crate) checks: u64,
    /// The longest time until every group was held again.
    pub(crate) slowest: Real,
}

impl Oracle {
    pub(crate) fn new(hosts: usize) -> Self {
        Self { given: vec![BTreeMap::new(); hosts], ..Self::default() }
    }

    pub(crate) fn add_host(&mut self) {
        self.given.push(BTreeMap::new());
    }

    /// A host lost its votes. The votes that it gave remain valid.
    pub(crate) fn votes_lost(&mut self, _host: usize) {
        self.losses += 1;
    }

    pub(crate) fn shut(&mut self, now: Real, host: usize, group: &str) {
        self.shut.insert(group.to_owned(), (host, now));
    }
}

impl World {
    /// The host lends its vote to the host with that name, or takes it back.
    pub(crate) fn set_loan(&mut self, host: usize, to: Option<&str>) {
        self.hosts[host].stored.lent = to.map(str::to_owned);
        let Some(to) = to else {
            let longest = self.files[self.latest()].config.lease.with_long_restart().quiet;
            let until = self.now + 2 * nanos(longest);
            self.oracle.lent.entry(host).and_modify(|(_, at)| *at = until.min(*at));
            return;
        };
        self.note(host, || format!("lends its vote to {to}"));
        if let Some(borrower) = self.hosts.iter().find(|h| h.name == to && !h.is_duplicate) {
            self.oracle.lent.insert(host, (borrower.gate, Real::MAX));
        }
    }

    /// At most one host may serve an address. Only the last event on `host` can have violated this.
    pub(crate) fn check_all(&mut self, host: usize) {
        let addresses: Vec<IpAddr> = self.hosts[host].addresses.iter().copied().collect();
        for ip in addresses {
            self.oracle.checks += 1;
            if !self.hosts[host].serves(self.now, ip) {
                continue;
            }
            let other = (0..self.hosts.len())
                .find(|other| *other != host && self.hosts[*other].serves(self.now, ip));
            if let Some(other) = other {
                let (a, b) = (self.describe_gate(host, ip), self.describe_gate(other, ip));
                self.fail(format!("one-holder: two hosts serve {ip}: {a} and {b}"));
            }
        }
    }

    fn describe_gate(&self, host: usize, ip: IpAddr) -> String {
        let this = &self.hosts[host];
        let group = this.guard.get(&ip);
        let left = group.and_then(|g| this.gates.get(g)).map(|gate| {
            let until = this.boot.real(gate.shuts);
            i128::from(until) - i128::from(self.now)
        });
        let clone = if this.is_duplicate { " (clone)" } else { "" };
        format!("{}{clone} (gate of {group:?}, {left:?} ns left)", this.name)
    }

    /// A vote was given or released.
    pub(crate) fn check_vote(&mut self, host: usize, list: &AddressList, vote: &StoredVote) {
        self.oracle.checks += 1;
        let Some(grant) = vote.grant else {
            self.oracle.given[host].remove(&list.id());
            return;
        };
        if grant.round == 0 {
            // This is no vote: a voter without its votes only records the holder.
            return;
        }
        // A host with the only vote opens its gate before its request is sent.
        if grant.gate == self.hosts[host].gate
            && let Some(group) = self.group_of(host, list.id()).cloned()
        {
            self.hosts[host].epoch.insert(group, vote.epoch.0);
        }
        let until = self.hosts[host].clock.real(grant.until);
        let new = GivenVote { list: list.clone(), gate: grant.gate, until };
        self.oracle.given[host].insert(list.id(), new);
        if until <= self.now {
            // A reload stores all votes again, also those that have ended.
            return;
        }
        // A host that was powered off no longer counts.
        let exists = |gate| self.hosts.iter().any(|h| h.powered && h.gate == gate);
        let shares = |given: &&GivenVote| given.list.addresses().iter().any(|ip| list.has(*ip));
        let others = self.oracle.given[host].values().filter(shares);
        let mut others = others.filter(|old| old.gate != grant.gate && self.now < old.until);
        if let Some(old) = others.find(|old| exists(old.gate)) {
            let name = &self.hosts[host].name;
            let left = old.until - self.now;
            let what = format!(
                "one-vote: {name} gave its vote for {:?} to gate {:x}, although gate {:x} has it for {:?} for \
                 another {left} ns",
                list.addresses(),
                grant.gate.0,
                old.gate.0,
                old.list.addresses()
            );
            self.fail(what);
        }
    }

    /// The voters whose votes let `gate` serve an address until `shuts`, without their votes for
    /// the list `but`.
    fn voters_for(&self, gate: GateId, ip: IpAddr, shuts: Real, but: ListId) -> Vec<usize> {
        // A strict vote stays unresolved after its term, so a host whose clock stood still may
        // still use it.
        let lasts = |g: &GivenVote| g.list.is_strict() || g.until >= shuts;
        let is_one =
            |g: &GivenVote| g.gate == gate && lasts(g) && g.list.has(ip) && g.list.id() != but;
        let lent = |voter: &usize| {
            let loan = self.oracle.lent.get(voter);
            loan.is_some_and(|(of, until)| *of == gate && *until >= shuts)
        };
        let voters = (0..self.hosts.len())
            .filter(|voter| self.oracle.given[*voter].values().any(is_one) || lent(voter))
            .map(|voter| self.hosts[voter].voter);
        let mut all: Vec<_> = voters.collect();
        all.dedup();
        all
    }

    /// Whether the votes of these voters are enough for a gate of this host: under the record in
    /// force there, or under the one before, as the gate stays open when the record changes.
    fn is_quorum(&self, host: usize, voters: &[usize]) -> bool {
        let names: BTreeSet<_> = voters.iter().map(|v| name_id(&self.names[*v])).collect();
        self.hosts[host].records.iter().flatten().any(|record| {
            let all = record.voters.union(&record.next);
            record.is_quorum(&all.filter(|voter| names.contains(&voter.name)).copied().collect())
        })
    }

    /// Whether the file of a host gives the group a lease, and that lease has begun there.
    fn is_leased(&self, host: usize, group: &str) -> bool {
        let this = &self.hosts[host];
        let mut groups = this.daemon.iter().flat_map(|daemon| &daemon.config().groups);
        groups.any(|g| g.name == group && g.safety.is_leased())
            && !this.stored.plain.iter().any(|name| name == group)
    }

    /// Every address behind an open gate must be covered by votes, even after the addresses have
    /// changed.
    pub(crate) fn check_covered(&mut self, host: usize) {
        let this = &self.hosts[host];
        let Some(daemon) = this.daemon.as_ref().filter(|_| !this.gates_stuck) else { return };
        let config = daemon.config();
        if self.shape.strict > 0 && config.voters().count() == 2 {
            return;
        }
        let wrong = this.guard.iter().find_map(|(ip, name)| {
            let gate = this.gates.get(name).filter(|_| self.is_leased(host, name))?;
            // The kernel closes a gate a little before the lease ends, and a new run relies on that.
            let open = this.is_open(self.now, name) && this.boot.local(self.now) < gate.shuts;
            let shuts = this.clock.real(gate.until) + self.shape.queue * MS;
            let voters = self.voters_for(this.gate, *ip, shuts, ListId::NONE);
            (open && !self.is_quorum(host, &voters)).then(|| {
                format!(
                    "addresses-covered: {} serves {ip} in {name} with votes of only {voters:?}",
                    this.name
                )
            })
        });
        self.oracle.checks += 1;
        if let Some(wrong) = wrong {
            self.fail(wrong);
        }
    }

    /// A gate opens, or stays open for longer.
    pub(crate) fn check_gate(&mut self, host: usize, group: &str, until: Instant, was: bool) {
        self.oracle.checks += 1;
        let this = &self.hosts[host];
        let (gate, name) = (this.gate, this.name.clone());
        let Some(daemon) = &this.daemon else { return };
        let config = daemon.config();
        let is_plain = config.groups.iter().any(|g| g.name == group && !g.safety.is_leased());
        if is_plain || this.stored.plain.iter().any(|name| name == group) {
            return;
        }
        let shuts = this.clock.real(until) + self.shape.queue * MS;
        let guarded = this.guard.iter().filter(|(_, by)| *by == group).map(|(ip, _)| *ip);
        let outlive = guarded.map(|ip| self.voters_for(gate, ip, shuts, ListId::NONE));
        let Some(outlive) = outlive.min_by_key(Vec::len) else { return };
        // With two nodes, a proof that the other node is off replaces its vote.
        let pair = self.shape.strict > 0 && config.voters().count() == 2;
        if !self.is_quorum(host, &outlive) && until > this.local(self.now) && !was && !pair {
            let what = format!(
                "gate-within-votes: {name} opens {group}, but only the votes of {outlive:?} last long \
                 enough"
            );
            return self.fail(what);
        }
        if !was {
            self.check_epoch(host, group, gate);
        }
    }

    fn check_epoch(&mut self, host: usize, group: &str, gate: GateId) {
        self.oracle.opened += 1;
        let drain = self.shape.queue * MS;
        if let Some((by, at)) = self.oracle.shut.get(group)
            && *by != host
            && self.now < at + drain
        {
            self.oracle.overlaps += 1;
        }
        let epoch = self.hosts[host].epoch.get(group).copied().unwrap_or_default();
        let losses = self.oracle.losses;
        let guarded = self.hosts[host].guard.iter().filter(|(_, by)| *by == group);
        let own: Vec<_> = guarded.map(|(ip, _)| *ip).collect();
        // Different files may have groups with the same name and no common address. Each has its
        // own epochs.
        let is_same = |ips: &[IpAddr]| ips.iter().any(|ip| own.contains(ip));
        let now = (gate, epoch, losses, own.clone());
        let old = self.oracle.owner.insert(group.to_owned(), now);
        if let Some((of, last, lost, ips)) = old
            && of != gate
            && lost == losses
            && epoch <= last
            && is_same(&ips)
        {
            self.fail(format!(
                "epochs-rise: {group} has epoch {epoch} after epoch {last} of another host"
            ));
        }
    }

    /// A host sends `entry` to another voter, together with all `entries`.
    pub(crate) fn check_message(
        &mut self,
        (host, to): (usize, VoterIx),
        entry: &Entry,
        entries: &[Entry],
    ) {
        let this = &self.hosts[host];
        let Some(daemon) = &this.daemon else { return };
        match entry.payload {
            Payload::Release { round, .. } if !this.gates_stuck => {
                // A gate that opened in this step uses a later round.
                let later = |e: &Entry| {
                    e.list == entry.list
                        && matches!(e.payload, Payload::Request { round: other, .. } if other > round)
                };
                let pair = self.shape.strict > 0 && daemon.config().voters().count() == 2;
                if pair || (!this.just_opened.is_empty() && entries.iter().any(later)) {
                    return;
                }
                // The gate may stay open with votes for another list.
                let given = self.oracle.given.iter().find_map(|given| given.get(&entry.list));
                let addresses = given.map(|given| given.list.clone());
                let rests = |ip: &&IpAddr| {
                    let name = this.guard.get(*ip).filter(|name| this.is_open(self.now, name));
                    let leased = name.filter(|name| !this.stored.plain.contains(name));
                    let gate = leased.and_then(|name| this.gates.get(name));
                    // A new run knows only the kernel's deadline, which is the earlier one.
                    gate.filter(|gate| self.now < this.boot.real(gate.shuts)).is_some_and(|gate| {
                        let shuts = this.clock.real(gate.until) + self.shape.queue * MS;
                        let voters = self.voters_for(this.gate, **ip, shuts, entry.list);
                        !self.is_quorum(host, &voters)
                    })
                };
                let wrong = addresses.iter().flat_map(AddressList::addresses).find(rests).copied();
                if let Some(ip) = wrong {
                    let name = this.name.clone();
                    self.fail(format!(
                        "close-before-release: {name} releases votes that it still needs for {ip}"
                    ));
                }
            }
            Payload::Request { gate, round, epoch, .. } => {
                let last = self.oracle.rounds.insert(([host, to.index()], gate, entry.list), round);
                if last.is_some_and(|last| round < last) {
                    self.fail(format!(
                        "rounds-rise: round {round} of {:?} comes after {last:?}",
                        entry.list
                    ));
                }
                if let Some(group) = self.group_of(host, entry.list).cloned() {
                    self.hosts[host].epoch.insert(group, epoch);
                }
            }
            _ => {}
        }
    }

    /// Only a host that serves may advertise. With `late`, the daemon was frozen after its decision
    /// and could not know.
    pub(crate) fn check_advert(
        &mut self,
        host: usize,
        id: GroupId,
        priority: Priority,
        late: bool,
    ) {
        let this = &self.hosts[host];
        let Some(daemon) = &this.daemon else { return };
        let Some(group) = daemon.group_name(id).map(str::to_owned) else { return };
        let leased = self.is_leased(host, &group);
        let open = this.is_open(self.now, &group);
        self.oracle.checks += 1;
        if !late && !this.gates_stuck && leased && open != (priority != Priority::RELEASE) {
            let name = this.name.clone();
            let what = format!(
                "announce-while-open: {name} advertises {group} with {priority}, gate open: {open}"
            );
            self.fail(what);
        }
    }

    pub(crate) fn check_announced(&mut self, host: usize, ip: IpAddr, late: bool) {
        let this = &self.hosts[host];
        let open = this.guard.get(&ip).is_some_and(|group| this.is_open(self.now, group));
        self.oracle.checks += 1;
        if !late && !this.gates_stuck && !open {
            let name = this.name.clone();
            self.fail(format!(
                "announce-while-open: {name} announces {ip} although its gate is closed"
            ));
        }
    }
}
