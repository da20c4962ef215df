//! The input of a new lease.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::config;
use vipd_formats::types::{
    Digest, FilePlace, GateId, GroupId, Incarnation, NameId, Priority, VoterIx,
};
use vipd_formats::wire::peer::record::{Record, VoterId};

/// What a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LeaseKey {
    /// The addresses of a group.
    Group(FilePlace),
    /// The right to fence a node. So only one node fences it, and that one has a majority.
    Fence(VoterIx),
}

impl LeaseKey {
    /// The group, if the lease is for one.
    pub(crate) fn place(self) -> Option<FilePlace> {
        match self {
            Self::Group(place) => Some(place),
            Self::Fence(_) => None,
        }
    }
}

impl From<FilePlace> for LeaseKey {
    fn from(place: FilePlace) -> Self {
        Self::Group(place)
    }
}

/// The input of a new lease.
#[derive(Clone, Debug)]
pub struct Setup {
    /// This voter's number.
    pub me: VoterIx,
    /// The names of the voters in the file.
    pub names: Vec<NameId>,
    /// The times in the file.
    pub terms: config::Lease,
    /// A hash of these voters and times.
    pub digest: Digest,
    /// How long a silent host keeps its vote; `None` if votes are neither lost nor lent.
    pub voter_timeout: Option<Duration>,
    /// This node's gate; `None` for a witness.
    pub gate: Option<GateId>,
    /// What an earlier run stored about the record.
    pub record: StoredRecord,
    /// How many voters are nodes, which can hold groups. They have the first numbers.
    pub nodes: usize,
    /// The addresses of each group, and the right to fence each node that has a fence device.
    pub lists: BTreeMap<LeaseKey, AddressList>,
    /// The ids of the groups in the order of the file. A host without a gate needs none.
    pub group_ids: Vec<GroupId>,
    /// Identifies this run.
    pub run: Incarnation,
    /// Whether no vote of an earlier run is missing. Else this voter grants nothing at first, for as
    /// long as a vote can last.
    pub remembers: bool,
    /// The priorities that the file gives the nodes, for groups whose checks cost points.
    pub priorities: BTreeMap<LeaseKey, Vec<Priority>>,
}

impl Setup {
    /// The input for voter `me`, without a gate and without earlier votes.
    pub fn new(config: &config::Config, me: VoterIx, run: Incarnation) -> Self {
        let groups = FilePlace::all()
            .map(LeaseKey::Group)
            .zip(&config.groups)
            .filter(|(_, g)| g.safety.is_leased());
        let groups = groups.map(|(place, group)| (place, AddressList::of(group)));
        let fenced = VoterIx::all()
            .map(LeaseKey::Fence)
            .zip(&config.nodes)
            .filter(|(_, n)| !n.fence.is_empty());
        let fenced = fenced.map(|(place, node)| (place, AddressList::fence_right(&node.name)));
        // A cluster of two nodes has no such right: each may fence the other.
        let is_pair = config.nodes.len() == 2 && config.witnesses.is_empty();
        let fenced = fenced.filter(|_| !is_pair);
        Self {
            me,
            names: config.voters().map(|voter| voter.id()).collect(),
            terms: config.lease,
            digest: config.digest(),
            voter_timeout: config.voter_timeout,
            gate: None,
            record: StoredRecord::default(),
            nodes: config.nodes.len(),
            lists: groups.chain(fenced).collect(),
            group_ids: Vec::new(),
            run,
            remembers: false,
            priorities: FilePlace::all()
                .map(LeaseKey::Group)
                .zip(&config.groups)
                .filter(|(_, g)| config.has_scores(&g.name))
                .map(|(place, g)| (place, g.priorities.clone()))
                .collect(),
        }
    }

    pub(super) fn group_id(&self, key: LeaseKey) -> Option<GroupId> {
        self.group_ids.get(key.place()?.index()).copied()
    }

    /// The same on a host whose voters have agreed on their first record. The number of each disk
    /// is that of its voter.
    #[must_use]
    pub fn begun(self) -> Self {
        let disk = |me: usize| u64::try_from(me).unwrap_or_default() + 1;
        let voter = |(ix, name): (usize, &NameId)| VoterId { name: *name, disk: disk(ix) };
        let voters = self.names.iter().enumerate().map(voter).collect();
        let record = Some(Record::first(voters, self.terms.into()));
        let record =
            StoredRecord { disk: disk(self.me.index()), record, ..StoredRecord::default() };
        Self { record, ..self }
    }
}
