//! The result of `vipctl audit`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use vipd_data::status::GroupStatus;
use vipd_data::votes::trace::{Entry, Line, Period};
use vipd_operations::audit::{self, Audit, Broken, Noted};

use vipd_operations::verdict::FORMAT;

/// The text shows so many of the latest leases and violations.
const SHOWN: usize = 15;

/// What the lease traces of the nodes show.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct AuditReport {
    /// The version of this format: 1.
    pub format: u32,
    /// The nodes whose traces were compared, and when each trace begins.
    pub nodes: BTreeMap<String, Timestamp>,
    /// For each trace that could not be read, the reason.
    pub missing: Vec<String>,
    /// Who had which lease, oldest first.
    pub leases: Vec<HeldLease>,
    /// How many votes were compared, without their renewals.
    pub votes: usize,
    /// The rules that were broken.
    pub violations: Vec<Violation>,
    /// The groups about which the audit says nothing, because they have no lease. It is empty if traces
    /// were named.
    #[serde(default)]
    pub without_lease: Vec<String>,
    /// Whether the traces show that no two hosts have served at once. Without a lease, they cannot.
    #[serde(default)]
    pub passed: bool,
}

/// A time in which the gate of a node was open.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct HeldLease {
    /// The node.
    pub node: String,
    /// The addresses.
    pub addresses: Vec<String>,
    /// The epoch with which it began.
    pub epoch: u64,
    /// The beginning, by the clock of that node.
    pub from: Timestamp,
    /// The end, or the last moment that the trace has.
    pub until: Timestamp,
    /// Whether the trace has the end. It has none while the lease lasts, and after a crash.
    pub is_over: bool,
}

/// A broken rule.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Violation {
    /// `two-gates`, `two-votes` or `epoch`.
    pub name: String,
    /// When it began.
    pub time: Timestamp,
    /// What happened.
    pub text: String,
}

fn timestamp(nanos: i128) -> Timestamp {
    Timestamp::from_nanosecond(nanos).unwrap_or_default()
}

impl From<(Noted<'_>, u64)> for HeldLease {
    fn from((noted, epoch): (Noted<'_>, u64)) -> Self {
        Self {
            node: noted.line.node.clone(),
            addresses: noted.period.addresses.iter().map(ToString::to_string).collect(),
            epoch,
            from: timestamp(noted.began()),
            until: timestamp(noted.line.time_of_day(noted.period.until)),
            is_over: noted.period.is_over,
        }
    }
}

impl From<audit::Violation<'_>> for Violation {
    fn from(audit::Violation { broken, address, periods }: audit::Violation<'_>) -> Self {
        let [a, b] = periods.map(|noted| &noted.line.node);
        let (name, text) = match broken {
            Broken::TwoGates(length) => (
                "two-gates",
                format!("{a} and {b} both served {address} for at least {length:.1?}"),
            ),
            Broken::TwoVotes(voter, length) => {
                let text = format!("{a} and {b} both had the vote of {voter} for {address}");
                ("two-votes", format!("{text} for at least {length:.1?}"))
            }
            Broken::Epoch => {
                ("epoch", format!("{b} took {address} from {a} without a higher epoch"))
            }
        };
        Self { name: name.to_owned(), time: timestamp(periods[1].began()), text }
    }
}

impl AuditReport {
    /// Compares the lines of all traces. `groups` are those of this host, if it has collected the traces.
    pub fn new(lines: &[Line], missing: Vec<String>, groups: &[GroupStatus]) -> Self {
        let audit = Audit::new(lines);
        let mut nodes = BTreeMap::new();
        for line in lines {
            let (Entry::Period(Period { from: at, .. })
            | Entry::Heard { at, .. }
            | Entry::VotesLost(at)) = line.entry;
            let at = timestamp(line.time_of_day(at));
            let first = nodes.entry(line.node.clone()).or_insert(at);
            *first = at.min(*first);
        }

        let leases: Vec<_> = audit.leases().map(HeldLease::from).collect();
        let violations: Vec<_> = audit.violations().into_iter().map(Violation::from).collect();
        let plain = groups.iter().filter(|group| group.lease.is_none());
        let without_lease: Vec<_> = plain.map(|group| group.name.clone()).collect();

        // The traces may be from a time in which the cluster had a lease.
        let has_lease = groups.is_empty() || without_lease.len() < groups.len();
        let passed = has_lease && !leases.is_empty() && violations.is_empty() && missing.is_empty();
        let votes = audit.votes();
        Self { format: FORMAT, nodes, missing, leases, votes, violations, without_lease, passed }
    }

    /// The report for people, with the verdict last.
    pub fn text(&self, zone: &TimeZone) -> String {
        let time = |at: Timestamp| at.to_zoned(zone.clone()).strftime("%b %d %H:%M:%S%.3f");
        let mut out = format!("{:<21}{:<22}EPOCH  HOLDER\n", "FROM", "UNTIL (+: OR LATER)");
        for lease in self.leases.iter().rev().take(SHOWN).rev() {
            let HeldLease { node, addresses, epoch, from, until, is_over } = lease;
            let (from, until, later) =
                (time(*from), time(*until), if *is_over { ' ' } else { '+' });
            let first = addresses.first().map_or("", String::as_str);
            let more = if addresses.len() > 1 { " and more" } else { "" };
            let _ = writeln!(out, "{from}  {until}{later}  {epoch:>5}  {node}: {first}{more}");
        }
        let (leases, votes) = (self.leases.len(), self.votes);
        let hidden = if leases > SHOWN { "; --json lists the earlier leases" } else { "" };
        let _ = writeln!(out, "\nCompared {leases} leases and {votes} votes{hidden}.");
        out.extend(self.nodes.iter().map(|(node, first)| {
            format!("Nothing is known about {node} before {}.\n", time(*first))
        }));
        out.extend(self.missing.iter().map(|why| format!("MISSING  {why}\n")));
        let violations = self.violations.iter().rev().take(SHOWN).rev();
        out.extend(
            violations.map(|found| format!("ERROR    {}: {}\n", time(found.time), found.text)),
        );

        let has_unknown =
            !self.without_lease.is_empty() || (leases == 0 && self.missing.is_empty());
        if has_unknown {
            let about = if self.without_lease.is_empty() {
                "anything".to_owned()
            } else {
                self.without_lease.join(", ")
            };
            let _ = writeln!(
                out,
                "UNKNOWN  Without a lease, the audit cannot tell whether two hosts served {about}.\n         \
                 Run `vipctl events` on each node, and look for \"served at the same time\"."
            );
        }

        out += if !self.violations.is_empty() {
            "Was a running host confirmed as off? See `vipctl fence history`.\n\
             If not, report this as a bug, with the archive of `vipctl report`.\n"
        } else if self.passed {
            "OK       The traces show no two open gates, and no vote for two nodes.\n         \
             The epochs rose, except after nodes had lost their votes by a stop or a reboot.\n"
        } else if self.missing.is_empty() || (has_unknown && self.leases.is_empty()) {
            ""
        } else {
            "The audit is incomplete. Run `vipctl audit --export >FILE` as root on each node,\n\
             copy the files to one host, and run `vipctl audit FILE...` there.\n"
        };
        out.retain(|c| c == '\n' || !c.is_control());
        out
    }
}
