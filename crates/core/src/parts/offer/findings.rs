//! How the backups of one group differ from its holder, and since when.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::message::{Absent, Names};
use vipd_data::status::answer::{Answer, Requirement};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::offer::Backend;

use super::comparison::{Comparison, Missing, Relief, Rules, compare};
use super::{Offer, SERVERS_SPREAD, has_only_unchecked};

/// The ports and sites of the hosts are listed up to this far apart.
const LISTING_SPREAD: Duration = Duration::from_secs(6);
/// A change that begins on a backup should have reached the holder within this time.
const ROLLOUT_TIME: Duration = Duration::from_mins(10);

/// A finding, and since when there has been one of its kind without a break.
#[derive(Clone, Debug)]
pub(crate) struct Since<T> {
    pub(crate) what: T,
    pub(crate) since: Instant,
}

impl<T> Since<T> {
    fn renew(slot: &mut Option<Self>, now: Instant, what: Option<T>) {
        let since = slot.as_ref().map_or(now, |known| known.since);
        *slot = what.map(|what| Self { what, since });
    }

    fn after(&self, now: Instant, time: Duration) -> Option<&Self> {
        (now >= self.since + time).then_some(self)
    }
}

impl Since<Names> {
    /// Begins anew whenever the list changes.
    fn replace(slot: &mut Option<Self>, now: Instant, what: Option<Names>) {
        slot.take_if(|known| Some(&known.what) != what.as_ref());
        Self::renew(slot, now, what);
    }
}

/// All that is compared at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scene {
    pub(crate) holder: (VoterIx, Offer),
    pub(crate) backups: BTreeMap<VoterIx, Offer>,
    pub(crate) rules: Rules,
}

/// How one backup differs: see [`Comparison`].
#[derive(Debug, Default)]
pub(crate) struct OfBackup {
    absent: Option<Since<Absent>>,
    lost: Option<Since<Names>>,
    surplus: Option<Since<Absent>>,
    lost_on_holder: Option<Since<Names>>,
    /// The holder has closed a port that is still open here. Clients may be using that.
    keeps_closed_port: bool,
    pub(crate) is_on_purpose: bool,
    relief: BTreeMap<Box<str>, Relief>,
}

impl OfBackup {
    fn update(&mut self, now: Instant, found: Comparison, has_holder_closed_port: bool) {
        self.keeps_closed_port =
            (self.keeps_closed_port || has_holder_closed_port) && !found.surplus.ports.is_empty();
        Since::renew(&mut self.absent, now, shorten(&found.absent));
        Since::renew(&mut self.lost, now, names(&found.lost));
        Since::renew(&mut self.surplus, now, shorten(&found.surplus));
        Since::renew(&mut self.lost_on_holder, now, names(&found.lost_on_holder));
        self.is_on_purpose = found.is_on_purpose;
        self.relief = found.relief;
    }

    /// What it lacks, once every host has had the time to notice the same change.
    pub(crate) fn absent(&self, now: Instant) -> Option<&Since<Absent>> {
        self.absent.as_ref()?.after(now, LISTING_SPREAD)
    }

    pub(crate) fn lost(&self, now: Instant) -> Option<&Since<Names>> {
        self.lost.as_ref()?.after(now, SERVERS_SPREAD)
    }

    pub(crate) fn lost_on_holder(&self, now: Instant) -> Option<&Names> {
        Some(&self.lost_on_holder.as_ref()?.after(now, SERVERS_SPREAD)?.what)
    }

    /// Whether it is ready, as far as its offer shows.
    pub(crate) fn answer(&self, now: Instant) -> Answer {
        let answer = |unmet, is_certain| {
            if is_certain { Answer::No(unmet) } else { Answer::NotYetKnown(unmet) }
        };

        let for_absent = self.absent.as_ref().map(|absent| {
            answer(
                Requirement::Offer.unmet_for(&[&absent.what.to_string()]),
                self.absent(now).is_some(),
            )
        });
        let for_lost = self.lost.as_ref().map(|lost| {
            answer(Requirement::Backends.unmet_for(&[&lost.what.words()]), self.lost(now).is_some())
        });
        Answer::worst(for_absent.into_iter().chain(for_lost))
    }
}

/// What the comparisons for one group have found.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// It outlasts the holder, so that the next one can be told from it.
    scene: Option<Scene>,
    /// Whether that holder is still there.
    is_current: bool,
    backups: BTreeMap<VoterIx, OfBackup>,
    /// The earlier holder, while it has something that clients have lost with the move.
    former: Option<VoterIx>,
    /// The holder's backends whose regular servers are all gone.
    pub(crate) empty: Option<Since<Names>>,
    /// Those that have worked and now fail requests, except for the ones that work on a backup.
    pub(crate) failing: Option<Since<Names>>,
    /// Besides those in `empty`, the holder has only servers without a check.
    pub(crate) has_only_unchecked: bool,
}

impl Findings {
    /// Compares the offers, unless they are the same as last time. There is no scene between two holders.
    pub(crate) fn update(&mut self, now: Instant, scene: Option<Scene>) {
        self.is_current = scene.is_some();
        let Some(scene) = scene.filter(|scene| Some(scene) != self.scene.as_ref()) else { return };
        let (holder, offer) = &scene.holder;

        let before = self.scene.as_ref().map(|before| before.holder.0);
        if before != Some(*holder) {
            self.change_holder(before, *holder);
        }

        let earlier_ports = self.scene.as_ref().and_then(|earlier| earlier.holder.1.ports.as_ref());
        let has_closed_port =
            earlier_ports.zip(offer.ports.as_ref()).is_some_and(|(old, new)| !old.is_subset(new));

        self.backups.retain(|node, _| scene.backups.contains_key(node));
        let mut elsewhere = BTreeSet::new();
        for (node, of_backup) in &scene.backups {
            let found = compare(offer, of_backup, &scene.rules);
            if found.surplus == Missing::default() && is_reported(offer, of_backup) {
                self.former.take_if(|former| former == node);
            }

            let is_working = of_backup.haproxies.values().any(|one| one.has_server.is_some());
            elsewhere.extend(found.lost_on_holder.iter().filter(|_| is_working).cloned());
            self.backups.entry(*node).or_default().update(now, found, has_closed_port);
        }

        self.review_holder(now, offer, &scene.rules, &elsewhere);
        self.scene = Some(scene);
    }

    /// Begins anew, but what the new holder has lacked as a backup needs no time to be proven again.
    fn change_holder(&mut self, before: Option<VoterIx>, holder: VoterIx) {
        let OfBackup { absent, lost, .. } = self.backups.remove(&holder).unwrap_or_default();
        let former = before.filter(|_| absent.is_some() || lost.is_some());

        let of_former = OfBackup { lost_on_holder: lost, ..OfBackup::default() };
        let backups = former.map(|former| (former, of_former)).into_iter().collect();
        *self = Self { is_current: true, backups, former, ..Self::default() };
    }

    fn review_holder(
        &mut self,
        now: Instant,
        offer: &Offer,
        rules: &Rules,
        elsewhere: &BTreeSet<String>,
    ) {
        let tables = || offer.haproxies.values().filter_map(|one| one.backends.as_deref());
        let listed = |is_so: &dyn Fn(&String, &Backend) -> bool| {
            let all = tables().flatten().filter(|(name, backend)| is_so(name, backend));
            names(all.map(|(name, _)| name).filter(|name| rules.counts(name)))
        };

        let empty = listed(&|_, backend| {
            let has_servers = backend.was_served || !backend.servers.is_empty();
            has_servers && backend.servers.values().all(|state| state.is_out())
        });
        let failing = listed(&|name, backend| {
            backend.was_served && backend.is_asked && !elsewhere.contains(name)
        });

        Since::replace(&mut self.empty, now, empty);
        Since::replace(&mut self.failing, now, failing);
        self.has_only_unchecked = tables().any(has_only_unchecked);
    }

    /// What was compared, while its holder is there.
    pub(crate) fn scene(&self) -> Option<&Scene> {
        self.scene.as_ref().filter(|_| self.is_current)
    }

    pub(crate) fn of_backup(&self, node: VoterIx) -> Option<&OfBackup> {
        self.backups.get(&node).filter(|_| self.is_current)
    }

    /// What only this backup offers, once that is no longer the beginning of a change.
    pub(crate) fn overdue_surplus(&self, now: Instant, node: VoterIx) -> Option<&Since<Absent>> {
        let found = self.of_backup(node)?;
        let patience = if self.former == Some(node) {
            Duration::ZERO
        } else if found.keeps_closed_port {
            LISTING_SPREAD
        } else {
            ROLLOUT_TIME
        };
        found.surplus.as_ref()?.after(now, patience)
    }

    /// Whether `holder` may give way if this check finds no server there. Any backup could get the address,
    /// so one that is barred counts for all.
    pub(crate) fn has_relief(&self, holder: VoterIx, check: &str) -> bool {
        let reliefs = self.backups.values().filter_map(|backup| backup.relief.get(check));
        self.scene().is_some_and(|scene| scene.holder.0 == holder)
            && reliefs.max() == Some(&Relief::Offered)
    }
}

/// Whether a backup has reported each kind of thing that the holder has. Just after a boot, it has not.
fn is_reported(holder: &Offer, backup: &Offer) -> bool {
    let kinds = |offer: &Offer| {
        let tables = offer.haproxies.values().filter(|one| one.backends.is_some()).count();
        (
            offer.ports.is_some(),
            offer.sites.as_ref().is_some_and(|sites| sites.names.is_some()),
            tables,
        )
    };
    kinds(holder) == kinds(backup)
}

fn names<T: AsRef<str>>(all: impl IntoIterator<Item = T>) -> Option<Names> {
    Some(Names::from_iter(all)).filter(|names| !names.is_empty())
}

fn shorten(missing: &Missing) -> Option<Absent> {
    let Missing { ports, sites, backends } = missing;
    let [ports, sites, backends] = [ports, sites, backends].map(Names::from_iter);
    Some(Absent { ports, sites, backends }).filter(|absent| !absent.is_empty())
}
