//! Compares the result with the targets of vipd.

use std::fmt::Write as _;
use std::time::Duration;

use super::report::{Measured, Report, Span};
use super::run::Manager;
use super::step::Step;

/// The load balancer is lost.
const LOSS: [Step; 2] = [Step::PowerLoss, Step::NetworkCut];
/// Only a check notices these faults.
const UNHEALTHY: [Step; 2] = [Step::ProxyHangs, Step::DatabasesCut];
/// The proof of a hang takes 2 s, also with a short lease.
const HANG_MS: u64 = 4000;
/// A holder that is cut off from the databases waits for HAProxy's own checks, and at least 5 s.
const CUT_OFF_MS: u64 = 8000;
/// This work must cut no connection.
const HARMLESS: [Step; 4] =
    [Step::ProxyReload, Step::ManagerReload, Step::NewAddress, Step::ManagerRestart];

struct Target {
    what: &'static str,
    limit: String,
    measured: String,
    is_met: bool,
}

impl Target {
    fn time(what: &'static str, measured: Duration, limit: Duration) -> Self {
        let show = |time: Duration| format!("{} ms", time.as_millis());
        Self { what, limit: show(limit), measured: show(measured), is_met: measured <= limit }
    }

    fn none(what: &'static str, count: usize) -> Self {
        Self { what, limit: "0".to_owned(), measured: count.to_string(), is_met: count == 0 }
    }
}

impl Report {
    /// Whether no write was lost, and two hosts with vipd never answered at once. A busy machine
    /// can miss the other targets, but not these.
    pub fn is_safe(&self) -> bool {
        self.lost == 0 && self.two_hosts().is_zero()
    }

    pub(super) fn table_of_targets(&self) -> String {
        let mut table =
            "| target of vipd | at most | measured | result |\n|---|---|---|---|\n".to_owned();
        for Target { what, limit, measured, is_met } in self.targets() {
            let result = if is_met { "met" } else { "**not met**" };
            let _ = writeln!(table, "| {what} | {limit} | {measured} | {result} |");
        }
        table
            + "\nThe last three targets hold for both leases, and the others for the lease of 220 ms.\n\
               A loss is a power loss or a network cut. A time is that of the worst event, unless it is a mean.\n"
    }

    fn targets(&self) -> Vec<Target> {
        let compared = |what, other, divisor: u32| {
            Some(Target::time(
                what,
                self.mean_gap(Manager::FastVipd)?,
                self.mean_gap(other)? / divisor,
            ))
        };
        let compared = [
            compared(
                "mean write gap after a loss: a third of keepalived's",
                Manager::Keepalived,
                3,
            ),
            compared(
                "mean write gap after a loss: that of keepalived at 100 ms",
                Manager::FastKeepalived,
                1,
            ),
        ];
        let worst = |what, steps: &[Step], time: fn(Measured) -> Span, limit| {
            let worst = self.of(Manager::FastVipd, steps).map(|m| time(m).length).max();
            Target::time(what, worst.unwrap_or_default(), Duration::from_millis(limit))
        };
        let after_writes =
            |m: Measured| Span { length: m.stuck.length.saturating_sub(m.write.length), ..m.stuck };
        let harmless =
            self.of(Manager::Vipd, &HARMLESS).chain(self.of(Manager::FastVipd, &HARMLESS));
        let cuts = harmless.map(|m| m.cuts).sum();
        let fixed = [
            worst("write gap: hung proxy", &[Step::ProxyHangs], |m| m.write, HANG_MS),
            worst(
                "write gap: cut off from the databases",
                &[Step::DatabasesCut],
                |m| m.write,
                CUT_OFF_MS,
            ),
            worst(
                "waiting client told after these two, beyond the write gap",
                &UNHEALTHY,
                after_writes,
                500,
            ),
            worst("waiting client told after a loss", &LOSS, |m| m.stuck, 500),
            worst("lock free after a loss", &LOSS, |m| m.lock, 1000),
            worst(
                "lock free after a cut from the databases",
                &[Step::DatabasesCut],
                |m| m.lock,
                CUT_OFF_MS,
            ),
            Target::none(
                "connections cut by a reload of HAProxy or vipd, or a restart of vipd",
                cuts,
            ),
            Target::time("two hosts answering", self.two_hosts(), Duration::ZERO),
            Target::none("confirmed writes lost", self.lost),
        ];
        compared.into_iter().flatten().chain(fixed).collect()
    }

    fn of(&self, manager: Manager, steps: &[Step]) -> impl Iterator<Item = Measured> {
        let rows =
            self.rows.iter().filter(move |row| row.manager == manager && steps.contains(&row.step));
        rows.map(|row| row.measured)
    }

    /// `None` if the program did not run.
    fn mean_gap(&self, manager: Manager) -> Option<Duration> {
        let gaps: Vec<_> = self.of(manager, &LOSS).map(|m| m.write.length).collect();
        gaps.iter().sum::<Duration>().checked_div(u32::try_from(gaps.len()).ok()?)
    }

    fn two_hosts(&self) -> Duration {
        let rows = self.rows.iter().filter(|row| row.manager.is_vipd());
        rows.map(|row| row.measured.two_hosts).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::Row;
    use super::*;

    fn power_loss(manager: Manager, gap: u64, two_hosts: u64) -> Row {
        let span = Span { length: Duration::from_millis(gap), is_over: true };
        let two_hosts = Duration::from_millis(two_hosts);
        let measured = Measured {
            write: span,
            read: span,
            stuck: span,
            lock: span,
            repair: span,
            cuts: 0,
            two_hosts,
        };
        Row { manager, step: Step::PowerLoss, database_off: false, measured }
    }

    #[test]
    fn only_a_lost_write_or_two_hosts_with_vipd_fail_the_run() {
        let judge = |gap, two_hosts, lost| {
            let rows = vec![
                power_loss(Manager::FastVipd, gap, two_hosts),
                power_loss(Manager::Keepalived, 900, 5),
            ];
            let report = Report { rows, written: 9, lost };
            (report.is_safe(), report.targets().iter().filter(|target| !target.is_met).count())
        };
        assert_eq!(judge(300, 0, 0), (true, 0));
        assert_eq!(judge(301, 0, 0), (true, 1));
        assert_eq!(judge(300, 1, 0), (false, 1));
        assert_eq!(judge(300, 0, 1), (false, 1));
    }
}
