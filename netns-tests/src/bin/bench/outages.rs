//! How long a client waits after a fault, and how long two hosts answer at once.

use std::time::Duration;

use netns_tests::{ArpProbe, Probe, Proc, Random, Result, Stamp, pause, side_by_side};

use crate::bed::{BACKUP, Bed, HOLDER};
use crate::files::{host_name, vip};
use crate::measure::{Measure, Samples, Table};
use crate::progress::Progress;
use crate::setting::Setting::{
    self, Keepalived, Lease, PatientLease, PatientPair, ShortLease, Vrrp,
};
use crate::setting::{INTERVAL, Size};

/// After three intervals and a skew, every backup has heard the holder.
const CALM: Duration = INTERVAL.saturating_mul(4);
/// The client goes on asking for this time after the first answer.
const AFTERWARDS: Duration = Duration::from_millis(30);
/// With plain VRRP, a stopping vipd has sent priority 0 by now, and no backup has taken over yet.
const RELEASED: Duration = Duration::from_millis(10);
const EXIT: Duration = Duration::from_secs(10);
/// A turn of the patient settings is ten seconds of waiting, so several sets of hosts share the turns.
const PATIENT_SETS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    PowerLoss,
    Stop,
    Deleted,
    /// The daemon is killed, and started again at once.
    Restart,
    /// The daemon of a backup is killed and started again. Clients cannot notice this, so the
    /// measured outage is the cost of a start on the shared processors.
    Control,
}

impl Fault {
    const fn name(self) -> &'static str {
        match self {
            Self::PowerLoss => "power loss",
            Self::Stop => "graceful stop",
            Self::Deleted => "address deleted",
            Self::Restart => "daemon killed",
            Self::Control => "a backup's daemon killed",
        }
    }

    const fn is_for(self, setting: Setting) -> bool {
        match self {
            Self::PowerLoss => true,
            Self::Stop => !matches!(setting, Setting::FastKeepalived | ShortLease),
            Self::Deleted => matches!(setting, Keepalived | Vrrp),
            Self::Restart | Self::Control => matches!(setting, Lease),
        }
    }
}

/// Milliseconds, for each fault.
struct Seen {
    waits: Samples<(Setting, Fault)>,
    /// From the fault until the first host holds the address again.
    two_holders: Samples<(Setting, Fault)>,
}

impl Seen {
    fn wait(&self, setting: Setting, fault: Fault) -> Measure {
        self.waits.row(fault.name(), "ms", setting, fault)
    }

    fn two(&self, setting: Setting, fault: Fault) -> Measure {
        self.two_holders.row(&format!("two holders, {}", fault.name()), "ms", setting, fault)
    }
}

/// Faults after which another host takes the address.
pub(crate) fn of_failures(chosen: &[Setting], turns: usize, progress: &Progress) -> Result<Table> {
    let faults = [Fault::PowerLoss, Fault::Stop];
    let moments = moments(turns);
    let mut seen = run(&faults, &Setting::QUICK, chosen, &moments, progress)?;
    add_patient(&mut seen, &faults, chosen, &moments, progress)?;
    Ok(table_of_failures(&seen, turns))
}

/// Only the power losses, with the fast lease and the times of `vipctl init`.
pub(crate) fn of_power(chosen: &[Setting], turns: usize, progress: &Progress) -> Result<Table> {
    let moments = moments(turns);
    let mut seen = run(&[Fault::PowerLoss], &[Keepalived, Lease], chosen, &moments, progress)?;
    add_patient(&mut seen, &[Fault::PowerLoss], chosen, &moments, progress)?;
    let mut table = table_of_failures(&seen, turns);
    table.rows.retain(|row| !row.name.starts_with(Vrrp.name()));
    Ok(table)
}

/// When the fault of each turn comes, as a share of the time between two adverts.
///
/// An outage is up to an interval shorter if the fault comes late. With purely random moments, the
/// median of twenty would vary by more than the targets allow, so each turn has its own slice.
fn moments(turns: usize) -> Vec<f64> {
    let mut random = Random::new(Stamp::now().nanos());
    let mut share = || random.time_below(Duration::from_secs(1)).as_secs_f64();
    let turns = u32::try_from(turns).unwrap_or(u32::MAX);
    (0..turns).map(|turn| (f64::from(turn) + share()) / f64::from(turns)).collect()
}

/// Measures `faults` with the patient settings.
fn add_patient(
    seen: &mut Seen,
    faults: &[Fault],
    chosen: &[Setting],
    moments: &[f64],
    progress: &Progress,
) -> Result {
    let sets = side_by_side(0..PATIENT_SETS, |set| {
        let share: Vec<f64> = moments.iter().skip(set).step_by(PATIENT_SETS).copied().collect();
        run(faults, &Setting::PATIENT, chosen, &share, progress)
    });
    for set in sets {
        let Seen { waits, two_holders } = set?;
        seen.waits.merge(waits);
        seen.two_holders.merge(two_holders);
    }
    Ok(())
}

fn table_of_failures(seen: &Seen, turns: usize) -> Table {
    let rows = vec![
        seen.wait(PatientPair, Fault::PowerLoss).target(1.1),
        seen.wait(PatientLease, Fault::PowerLoss).target(1.1),
        seen.wait(ShortLease, Fault::PowerLoss).target(1.0),
        seen.wait(Lease, Fault::PowerLoss).target(0.85),
        seen.wait(Vrrp, Fault::PowerLoss).target(1.1),
        seen.wait(PatientPair, Fault::Stop),
        seen.wait(PatientLease, Fault::Stop),
        seen.wait(Lease, Fault::Stop).target(0.25).limit(10.0),
        seen.wait(Vrrp, Fault::Stop).target(1.1),
        seen.two(ShortLease, Fault::PowerLoss).never(),
        seen.two(Lease, Fault::PowerLoss).never(),
        seen.two(PatientLease, Fault::PowerLoss).never(),
        seen.two(PatientPair, Fault::PowerLoss),
        seen.two(Vrrp, Fault::PowerLoss),
        seen.two(PatientLease, Fault::Stop).never(),
        seen.two(Lease, Fault::Stop).never(),
    ];
    let title = format!(
        "The holder fails, {turns} times each: the longest wait of a client that asks every \
         millisecond,\nand the time in which two hosts answer, until the holder is back"
    );
    Table::new(title, rows)
}

/// Faults that the holder repairs by itself.
pub(crate) fn of_repairs(chosen: &[Setting], turns: usize, progress: &Progress) -> Result<Table> {
    let faults = [Fault::Deleted, Fault::Restart, Fault::Control];
    let seen = run(&faults, &Setting::QUICK, chosen, &moments(turns), progress)?;
    let control = seen.waits.of((Lease, Fault::Control));
    let rows = vec![
        seen.wait(Vrrp, Fault::Deleted).target(0.2),
        seen.wait(Lease, Fault::Restart).against("a backup's", control).limit(2.0),
    ];
    let title = format!("The holder stays, {turns} times each: the longest wait of a client");
    Ok(Table::new(title, rows))
}

/// In each turn, one bed after the other gets the fault while the others are quiet. Then all are
/// repaired together.
fn run(
    faults: &[Fault],
    settings: &[Setting],
    chosen: &[Setting],
    moments: &[f64],
    progress: &Progress,
) -> Result<Seen> {
    let turns = moments.len();
    let mut seen = Seen { waits: Samples::new(), two_holders: Samples::new() };
    let is_used = |s: &Setting| turns > 0 && faults.iter().any(|f| f.is_for(*s));
    let wanted: Vec<_> = settings.iter().copied().filter(is_used).map(|s| (s, Size::ONE)).collect();
    progress.show("faults: starting the hosts");
    let mut beds = Bed::start_all(&wanted, chosen)?;
    for (turn, &moment) in (1..).zip(moments) {
        // Each time, another setting is first.
        let first = 1.min(beds.len());
        beds.rotate_left(first);
        for &fault in faults {
            progress.show(&format!("{} {turn}/{turns}", fault.name()));
            pause(CALM);
            let mut failed = Vec::new();
            for bed in beds.iter_mut().filter(|bed| fault.is_for(bed.setting)) {
                let outcome = fail(bed, fault, moment)?;
                seen.waits.add_millis((bed.setting, fault), outcome.wait);
                failed.push((bed, outcome));
            }
            let probes = failed.iter_mut().map(|(bed, outcome)| repair(bed, fault, outcome));
            let probes: Vec<ArpProbe> = probes.collect::<Result<_>>()?;
            for ((bed, outcome), probe) in failed.into_iter().zip(probes) {
                bed.wait_for_answer(&probe, HOLDER)?;
                let both = outcome.two_holders + time_with_two_holders(&probe);
                seen.two_holders.add_millis((bed.setting, fault), both);
            }
        }
    }
    Ok(seen)
}

struct Outcome {
    wait: Duration,
    two_holders: Duration,
    /// The daemon that the fault has ended.
    ended: Option<Proc>,
}

fn fail(bed: &mut Bed, fault: Fault, moment: f64) -> Result<Outcome> {
    let (probe, holders) = (bed.probe()?, bed.arp_probe(vip(0))?);
    wait_for_answer(bed, &probe, |host| host == host_name(HOLDER))?;
    bed.wait_for_moment(moment)?;

    let at = Stamp::now();
    let mut ended = None;
    match fault {
        Fault::PowerLoss => {
            ended = Some(bed.take_daemon(HOLDER)?);
            bed.hosts[HOLDER].halt()?;
        }
        Fault::Stop => ended = Some(stop(bed)?),
        Fault::Deleted => bed.hosts[HOLDER].ip(&format!("addr del {}/32 dev eth0\n", vip(0)))?,
        Fault::Restart => restart(bed, HOLDER)?,
        Fault::Control => restart(bed, BACKUP)?,
    }
    wait_for_answer(bed, &probe, |host| ended.is_none() || host != host_name(HOLDER))?;
    pause(AFTERWARDS);
    let wait = probe.timeline().outage_after(at).length();
    if fault == Fault::PowerLoss {
        bed.hosts[HOLDER].power_loss()?;
    } else if let Some(stopping) = &ended {
        stopping.thaw()?;
    }
    Ok(Outcome { wait, two_holders: time_with_two_holders(&holders), ended })
}

/// Begins to stop the holder's daemon. The caller thaws it after the measurement.
///
/// vipd's last step is to detach its gate, for which the kernel holds its network lock for some 60 ms.
/// The hosts of the lab share that lock, unlike real ones. With plain VRRP, the successor adds the
/// address in just that time, so the rest of the stop has to wait.
fn stop(bed: &mut Bed) -> Result<Proc> {
    let daemon = bed.take_daemon(HOLDER)?;
    daemon.term()?;
    if bed.setting == Vrrp {
        pause(RELEASED);
        daemon.freeze()?;
    }
    Ok(daemon)
}

/// Kills and starts a daemon, and waits until a lease that it did not renew would have ended.
fn restart(bed: &mut Bed, index: usize) -> Result {
    let mut killed = bed.take_daemon(index)?;
    killed.kill()?;
    killed.wait(EXIT)?;
    bed.start_daemon(index)?;
    pause(CALM);
    Ok(())
}

/// Brings the first host back. The result watches its return.
fn repair(bed: &mut Bed, fault: Fault, outcome: &mut Outcome) -> Result<ArpProbe> {
    let holders = bed.arp_probe(vip(0))?;
    if let Some(ended) = &mut outcome.ended {
        ended.wait(EXIT)?;
        if fault == Fault::PowerLoss {
            bed.hosts[HOLDER].power_on()?;
        }
        bed.start_daemon(HOLDER)?;
    }
    Ok(holders)
}

/// Waits until a host that `is_wanted` answers a request that is sent from now on.
fn wait_for_answer(bed: &mut Bed, probe: &Probe, is_wanted: impl Fn(&str) -> bool) -> Result {
    let from = Stamp::now();
    bed.wait("an answer to the client", |_| {
        let last = probe.timeline().answers.pop();
        Ok(last.is_some_and(|answer| answer.sent >= from && is_wanted(&answer.host)))
    })
}

/// A request that two hosts answered counts until the next one.
fn time_with_two_holders(probe: &ArpProbe) -> Duration {
    let rounds = probe.rounds();
    let ends = rounds.iter().skip(1).map(|next| next.at).chain([Stamp::now()]);
    let contested = rounds.iter().zip(ends).filter(|(round, _)| round.macs.len() > 1);
    contested.map(|(round, end)| end.since(round.at)).sum()
}
