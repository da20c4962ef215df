//! Turns the single runs of a check into verdicts. The daemon and the simulator only add the probes
//! and the waiting.

use std::ops::Range;
use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_data::progress::{Clues, Grace, Sign};
use vipd_formats::config::{self, SHORTEST_HANG};
use vipd_formats::types::Instant;

use crate::parts::offer::SERVERS_SPREAD;

/// If a run ends this long after its time limit, this host has paused.
const OVERRUN: Duration = Duration::from_millis(100);

/// A pause between two runs may be shortened by less than one part in so many.
const JITTER: u32 = 7;

/// A proxy at its limit has room now and then. It counts as full until it has had room for this long.
const FULL_FOR: Duration = Duration::from_secs(10);

/// One finished run of a check.
#[derive(Clone, Debug)]
pub struct CheckRun {
    /// When it began.
    pub began: Instant,
    /// How long it took.
    pub took: Duration,
    /// Whether it passed; `None` if the check could not be run.
    pub passed: Option<bool>,
    /// The details, as text.
    pub found: Box<str>,
    /// What it has shown about the proxy.
    pub clues: Clues,
}

/// What follows from a run.
#[derive(Clone, Debug)]
pub enum RunOutcome {
    /// This host paused during the run, so the run does not count and is repeated at once.
    Discarded,
    /// The run counts, and tells the core nothing new.
    Counted,
    /// The run counts, and the core must get this result.
    Reported(CheckResult),
}

/// The runs of one check since it was started.
#[derive(Clone, Debug)]
pub struct CheckRuns {
    check: config::Check,
    debounce: Debounce,
    reported_reason: Box<str>,
    reported_clues: Clues,
    /// The last run that has found the proxy full or slow, while that still counts.
    last_full: Option<CheckRun>,
    /// When the first and the last run began that the proxy has left waiting, until it answers one.
    wait: Option<Range<Instant>>,
    /// If only time is missing until a silent check fails: how long until a run can decide that.
    decides_in: Duration,
}

impl CheckRuns {
    /// The state before the first run.
    pub fn new(check: &config::Check) -> Self {
        Self {
            check: check.clone(),
            debounce: Debounce::new(check.rise, check.fall),
            reported_reason: Box::default(),
            reported_clues: Clues::default(),
            last_full: None,
            wait: None,
            decides_in: Duration::ZERO,
        }
    }

    /// See [`Debounce::begin`].
    pub fn begin(&mut self, asked: bool) {
        self.debounce.begin(asked);
    }

    /// Counts a run. `patience` is how long the check may go without an answer.
    pub fn end(&mut self, run: &CheckRun, patience: Duration) -> RunOutcome {
        let has_timed_out = run.passed == Some(false) && run.took >= self.check.timeout;
        if has_timed_out && self.debounce.discards(run.took.saturating_sub(self.check.timeout)) {
            return RunOutcome::Discarded;
        }

        let waited = self.follow_wait(run);
        let time_to_fail = match run.clues.grace {
            // The runs that passed while the kernel watched the hang have used up the patience.
            _ if run.clues.sign == Some(Sign::Hung) && self.wait.is_some() => Some(Duration::ZERO),
            Some(Grace::Servers) => Some(SERVERS_SPREAD.saturating_sub(waited)),
            Some(Grace::Reload) => Some(patience),
            None => has_timed_out.then_some(patience),
        };
        let is_news = match time_to_fail {
            Some(time) => self.debounce.end_unanswered(run.began, time),
            None => self.debounce.end(run.passed),
        };

        let decides_at =
            self.debounce.silent_since().zip(time_to_fail).map(|(since, time)| since + time);
        let is_awaited = has_timed_out && self.debounce.fails_with_next_run();
        self.decides_in = decides_at
            .filter(|_| is_awaited)
            .map_or(Duration::ZERO, |at| at.since(run.began + run.took));

        // Operators need the current reason of a failure.
        let verdict = self.debounce.verdict();
        let has_new_reason =
            verdict != Some(true) && run.passed == verdict && run.found != self.reported_reason;

        let mut shown = run.clone();
        if run.clues.sign == Some(Sign::Waiting) && waited >= patience.max(SHORTEST_HANG) {
            shown.clues.sign = Some(Sign::Slow);
        }
        let CheckRun { clues, found, .. } = self.remember_full(shown);
        let has_new_clue = clues != self.reported_clues
            || (clues.sign == Some(Sign::Full) && found != self.reported_reason);
        if !is_news && !has_new_reason && !has_new_clue {
            return RunOutcome::Counted;
        }

        let hung_for = clues.hung_for.max(patience);
        let hung_since = (clues.sign == Some(Sign::Hung)).then(|| run.began.before(hung_for));

        self.reported_reason.clone_from(&found);
        self.reported_clues.clone_from(&clues);
        RunOutcome::Reported(CheckResult {
            name: self.check.name.as_str().into(),
            began: run.began,
            passed: run.passed,
            verdict,
            found,
            silent_since: self.debounce.silent_since().into_iter().chain(hung_since).min(),
            sign: clues.sign,
            backends: clues.backends,
            replication: clues.replication,
        })
    }

    /// Returns for how long the proxy has left the runs waiting since it last answered one.
    fn follow_wait(&mut self, run: &CheckRun) -> Duration {
        if run.clues.sign.is_some_and(Sign::leaves_check_waiting) {
            self.wait.get_or_insert(run.began..run.began).end = run.began;
        } else if run.passed == Some(true) {
            self.wait = None;
        }
        self.wait.as_ref().map_or(Duration::ZERO, |wait| wait.end.since(wait.start))
    }

    /// Returns the run to show, which is an earlier one while that counts.
    fn remember_full(&mut self, run: CheckRun) -> CheckRun {
        if matches!(run.clues.sign, Some(Sign::Full | Sign::Slow)) {
            self.last_full = Some(run.clone());
        } else if matches!(run.clues.sign, Some(Sign::Stalled | Sign::Hung | Sign::PortGone)) {
            self.last_full = None;
        }

        // A proxy that was slow for a moment must be well again before an alert is due.
        let passes = self.debounce.verdict() == Some(true);
        self.last_full.take_if(|full| {
            let time = if full.clues.sign == Some(Sign::Full) { FULL_FOR } else { FULL_FOR / 2 };
            !passes || run.began >= full.began + time
        });
        self.last_full.clone().unwrap_or(run)
    }

    /// Whether the runs so far have made the check fail.
    pub fn has_failed(&self) -> bool {
        self.debounce.verdict() == Some(false)
    }

    /// The time until the next run.
    pub fn pause(&self) -> Duration {
        let usual = self.debounce.pause(self.check.interval, self.check.fast_interval);

        // A run that began just too early to decide would put the verdict off by its whole time limit.
        let would_delay_verdict = self.decides_in < usual + self.check.timeout;
        if would_delay_verdict {
            usual.max(self.decides_in + self.decides_in / JITTER)
        } else {
            usual
        }
    }
}

/// Turns single runs into a verdict: a number of equal runs in a row (rise or fall) changes it. Before
/// the first verdict, one passing run is enough, but a failure needs as many runs as later.
///
/// It also selects the runs to report to the core: those that change the verdict, and after a
/// request each one until one passes.
///
/// A run without a result (`None`) neither passes nor fails. The verdict becomes unknown after as
/// many of them as make a check fail, until a run passes or it fails.
#[derive(Clone, Debug)]
pub struct Debounce {
    rise: u32,
    fall: u32,
    /// The verdict from the runs with a result.
    verdict: Option<bool>,
    /// Runs in a row that contradict the verdict.
    contrary_runs: u32,
    /// Runs in a row without a result.
    unknown_runs: u32,
    ran: bool,
    /// The core has asked for a run, and none that began since has passed.
    report_until_pass: bool,
    /// When the first of the latest runs began, if all of them have timed out.
    silent_since: Option<Instant>,
    /// A run was discarded, and none has ended in time since.
    has_discarded: bool,
}

impl Debounce {
    /// The state before the first run.
    pub fn new(rise: u32, fall: u32) -> Self {
        Self {
            rise,
            fall,
            verdict: None,
            contrary_runs: 0,
            unknown_runs: 0,
            ran: false,
            report_until_pass: false,
            silent_since: None,
            has_discarded: false,
        }
    }

    /// The verdict; `None` before the first one, and while the latest runs have no result.
    pub fn verdict(&self) -> Option<bool> {
        self.verdict.filter(|_| self.unknown_runs < self.fall.max(1))
    }

    /// Notes that a run begins. `asked`: the core has asked for one since the last began.
    pub fn begin(&mut self, asked: bool) {
        self.report_until_pass |= asked;

        // The request for a new check's first run may arrive when that is over. Two failures in the
        // same moment would move the address before the other hosts have got the new file.
        if asked && self.verdict.is_none() {
            self.contrary_runs = 0;
        }
    }

    /// Notes the result of a run. Returns whether to report it to the core.
    pub fn end(&mut self, passed: impl Into<Option<bool>>) -> bool {
        self.silent_since = None;
        self.has_discarded = false;
        self.finish(passed.into(), true)
    }

    /// The same for a run that got no answer in time. The network may only have paused, so the
    /// check fails only by a run that `began` when the silence had already lasted for `patience`.
    pub(crate) fn end_unanswered(&mut self, began: Instant, patience: Duration) -> bool {
        let since = *self.silent_since.get_or_insert(began);
        self.finish(Some(false), began >= since + patience)
    }

    /// Whether to repeat a failed run that ended `overrun` after its time limit, instead of counting
    /// it. That happens only once in a row, so that a check can still fail on an overloaded host.
    pub(crate) fn discards(&mut self, overrun: Duration) -> bool {
        overrun >= OVERRUN && !std::mem::replace(&mut self.has_discarded, true)
    }

    /// Whether enough runs have failed for one more to make the check fail.
    fn fails_with_next_run(&self) -> bool {
        self.verdict != Some(false) && self.contrary_runs + 1 >= self.fall
    }

    /// Since when no run has got an answer.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        self.silent_since
    }

    fn finish(&mut self, passed: Option<bool>, may_decide: bool) -> bool {
        let was = self.verdict();
        let ran = self.ran;
        let requested = self.report_until_pass;
        self.report_until_pass &= passed != Some(true);
        self.ran = true;
        match passed {
            Some(passed) => {
                self.count(passed, may_decide);
                // A run that fails must not bring back a good verdict from before.
                if passed || was.is_some() || self.verdict == Some(false) {
                    self.unknown_runs = 0;
                }
            }
            None => self.unknown_runs = self.unknown_runs.saturating_add(1),
        }
        !ran || self.verdict() != was || requested
    }

    /// The time until the next run. It is short after the first failures, to reach a verdict soon.
    /// It is not shortened for a recovering check: passing for a moment is no recovery.
    pub fn pause(&self, interval: Duration, fast: Duration) -> Duration {
        let falls = self.verdict != Some(false) && self.contrary_runs > 0;
        if falls { fast } else { interval }
    }

    /// Counts a run that has a result.
    fn count(&mut self, passed: bool, may_decide: bool) {
        if passed {
            self.verdict.get_or_insert(true);
        }

        let verdict = self.verdict.unwrap_or(true);
        self.contrary_runs = if passed == verdict { 0 } else { self.contrary_runs + 1 };
        let needed = if verdict { self.fall } else { self.rise };
        if may_decide && self.contrary_runs >= needed.max(1) {
            self.verdict = Some(passed);
            self.contrary_runs = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn runs_in_a_row_change_a_verdict() {
        let mut check = Debounce::new(2, 3);
        let runs = [
            (true, Some(true)),
            (false, Some(true)),
            (false, Some(true)),
            (true, Some(true)),
            (false, Some(true)),
            (false, Some(true)),
            (false, Some(false)),
            (true, Some(false)),
            (false, Some(false)),
            (true, Some(false)),
            (true, Some(true)),
        ];
        for (run, (passed, verdict)) in runs.into_iter().enumerate() {
            let was = check.verdict();
            check.begin(false);
            assert_eq!(check.end(passed), was != verdict, "run {run}");
            assert_eq!(check.verdict(), verdict, "run {run}");
        }
    }

    #[test]
    fn a_failing_check_is_repeated_sooner_but_a_recovering_one_is_not() {
        let mut check = Debounce::new(2, 3);
        let fast = S / 5;
        assert_eq!(check.pause(S, fast), S, "before the first");
        let runs = [
            (true, S, "good"),
            (false, fast, "one bad"),
            (true, S, "good again"),
            (false, fast, "one bad"),
            (false, fast, "two bad"),
            (false, S, "it has failed"),
            (false, S, "it still fails"),
            (true, S, "one good"),
            (false, S, "bad again"),
            (true, S, "one good"),
            (true, S, "it passes"),
        ];
        for (passed, pause, words) in runs {
            check.end(passed);
            assert_eq!(check.pause(S, fast), pause, "{words}");
        }
        let mut check = Debounce::new(1, 1);
        for passed in [false, true, false] {
            check.end(passed);
            assert_eq!(check.pause(S, fast), S, "one run decides");
        }
    }

    #[test]
    fn after_a_request_each_run_is_reported_until_one_passes() {
        let mut check = Debounce::new(1, 3);
        assert!(check.end(true), "the first");
        for (asked, passed, reported) in [
            (false, true, false),
            (true, false, true),
            (false, false, true),
            (false, true, true),
            (false, true, false),
        ] {
            check.begin(asked);
            assert_eq!(check.end(passed), reported, "{asked} {passed}");
        }
    }

    #[test]
    fn a_request_hastens_no_first_verdict() {
        let fails_after = |runs: &[(bool, bool)]| {
            let mut check = Debounce::new(2, 2);
            for (asked, passed) in runs {
                check.begin(*asked);
                check.end(*passed);
            }
            check.verdict() == Some(false)
        };

        assert!(!fails_after(&[(false, false), (true, false)]), "the first run, twice");
        assert!(fails_after(&[(false, false), (true, false), (false, false)]));
        assert!(fails_after(&[(true, false), (false, false)]), "the request came in time");
        assert!(fails_after(&[(false, true), (false, false), (true, false)]), "it passed before");
    }

    #[test]
    fn runs_without_a_result_neither_pass_nor_fail_a_check() {
        let mut check = Debounce::new(2, 2);
        let runs = [
            (None, None, true, "the first run is always reported"),
            (Some(true), Some(true), true, "good"),
            (None, Some(true), false, "one run without a result changes nothing"),
            (Some(false), Some(true), false, "one bad"),
            (Some(true), Some(true), false, "good again"),
            (None, Some(true), false, "HAProxy is reloaded"),
            (None, None, true, "two of them: unknown"),
            (None, None, false, "still unknown"),
            (Some(false), None, false, "one bad run neither fails nor passes it"),
            (Some(false), Some(false), true, "two bad runs fail it"),
            (None, Some(false), false, "a failed check stays failed"),
        ];
        for (passed, verdict, reported, words) in runs {
            assert_eq!((check.end(passed), check.verdict()), (reported, verdict), "{words}");
        }
    }

    #[test]
    fn silence_must_outlast_the_patience_but_a_refusal_need_not() {
        let mut check = Debounce::new(1, 2);
        for start in [10, 20] {
            check.end(true);
            for second in start..start + 3 {
                assert!(!check.end_unanswered(at(second), 3 * S));
                assert_eq!(check.pause(S, S / 5), S / 5);
            }
        }
        let mut refused = check.clone();
        assert!(refused.end(false) && check.end_unanswered(at(23), 3 * S));
        assert_eq!([refused.verdict(), check.verdict()], [Some(false); 2]);
    }

    const ANSWERED: (bool, Option<Sign>, Option<Grace>) = (true, None, None);
    const WAITS: (bool, Option<Sign>, Option<Grace>) = (true, Some(Sign::Waiting), None);
    const CLOSED: (bool, Option<Sign>, Option<Grace>) = (false, None, Some(Grace::Servers));

    /// What the core knows after each of these runs, which are a second apart. The patience is 3 s.
    fn reports(all: &[(bool, Option<Sign>, Option<Grace>)]) -> Vec<CheckResult> {
        let text = "cluster = { name = 'c' }\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
                    [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
                    [[check]]\npostgresql = '127.0.0.1:5000'\nuser = 'u'\n";
        let check = &config::parse(text).unwrap().0.checks[0];
        let mut runs = CheckRuns::new(check);

        let mut known: Vec<CheckResult> = Vec::new();
        for (second, &(passed, sign, grace)) in (1..).zip(all) {
            let run = CheckRun {
                began: at(second),
                took: if sign.is_some() { check.timeout } else { Duration::ZERO },
                passed: Some(passed),
                found: Box::default(),
                clues: Clues { sign, grace, ..Clues::default() },
            };
            match runs.end(&run, 3 * S) {
                RunOutcome::Reported(result) => known.push(result),
                RunOutcome::Counted | RunOutcome::Discarded => known.extend(known.last().cloned()),
            }
        }
        known
    }

    fn first_failure(all: &[(bool, Option<Sign>, Option<Grace>)]) -> Option<usize> {
        reports(all).iter().position(|result| result.verdict == Some(false))
    }

    #[test]
    fn a_proxy_that_hangs_is_not_remembered_as_slow_and_gets_no_further_time() {
        let hung = (false, Some(Sign::Hung), None);
        let runs = [(true, Some(Sign::Slow), None), hung, hung];
        assert_eq!(reports(&runs)[1].sign, Some(Sign::Hung));
        assert_eq!(first_failure(&runs), Some(2));
    }

    #[test]
    fn a_hang_counts_from_when_the_proxy_began_to_stand_still() {
        let text = "cluster = { name = 'c' }\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
                    [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
                    [[check]]\nweb-server = '127.0.0.1:80'\n";
        let mut runs = CheckRuns::new(&config::parse(text).unwrap().0.checks[0]);

        let clues = Clues { sign: Some(Sign::Hung), hung_for: 10 * S, ..Clues::default() };
        let run = CheckRun {
            began: at(30),
            took: Duration::ZERO,
            passed: Some(false),
            found: Box::default(),
            clues,
        };
        assert!(
            matches!(runs.end(&run, 3 * S), RunOutcome::Reported(is) if is.silent_since == Some(at(20)))
        );
    }

    #[test]
    fn only_a_wait_that_lasts_makes_the_proxy_slow() {
        let slow_runs = |waits| {
            let runs = [vec![WAITS; waits], vec![ANSWERED; 10]].concat();
            reports(&runs).iter().filter(|result| result.sign == Some(Sign::Slow)).count()
        };
        assert_eq!([1, 3, 4, 20].map(slow_runs), [0, 0, 5, 21]);
    }

    #[test]
    fn a_closed_port_gets_the_time_of_a_silence_only_while_the_unit_runs() {
        let reloads = (false, None, Some(Grace::Reload));
        assert_eq!(first_failure(&[ANSWERED, reloads, reloads, reloads, ANSWERED]), None);
        assert_eq!(first_failure(&[ANSWERED, reloads, reloads, reloads, reloads]), Some(4));
        assert_eq!(first_failure(&[ANSWERED, reloads, (false, None, None)]), Some(2));
    }

    #[test]
    fn a_lost_database_counts_when_the_other_proxies_have_had_time_to_notice() {
        assert_eq!(first_failure(&[vec![ANSWERED], vec![CLOSED; 9]].concat()), Some(6));
        assert_eq!(first_failure(&[vec![WAITS; 9], vec![CLOSED; 9]].concat()), Some(10));
    }

    #[test]
    fn a_run_that_spans_a_pause_is_repeated_once() {
        let mut check = Debounce::new(1, 1);
        assert_eq!([Duration::ZERO, S, S].map(|late| check.discards(late)), [false, true, false]);
        check.end(true);
        assert!(check.discards(S));
    }
}
