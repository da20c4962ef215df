//! The voters, the majority, the kernel's gate, and why nobody serves a group.

use std::time::Duration;

use vipd_formats::config::{self, Config};
use vipd_formats::types::Instant;

use crate::event::fencing::Phase;
use crate::status::faults::Mismatch;

use super::{AFTER_SNAPSHOT, APPLY_FILE, Confirmation, Name, Words, error, info, warn};

/// How many differing parts of a file are named.
const MAX_SHOWN_PARTS: usize = 8;

/// The kernel's gate.
pub enum Gate<'a> {
    Ready,
    Missing { why: &'a str, leased: bool },
}

impl From<Gate<'_>> for Words {
    fn from(fact: Gate<'_>) -> Self {
        let step = "`vipctl explain gate-missing` has the repairs; vipd tries again by itself";
        match fact {
            Gate::Ready => info(
                Name::GateReady,
                "the kernel's gate is in place: this host stops serving in time even if vipd hangs",
            ),
            Gate::Missing { why, leased: true } => {
                error(Name::GateMissing, why, "This host serves no group that needs a lease", step)
            }
            Gate::Missing { why, leased: false } => warn(
                Name::GateMissing,
                why,
                "If vipd is killed or hangs, its addresses stay on this host",
                step,
            ),
        }
    }
}

/// Voters that send nothing.
pub enum Silent<'a> {
    All,
    AllNeverHeard,
    Host(&'a str),
    NeverHeard { node: &'a str, port: u16 },
    Stopped { node: &'a str, is_witness: bool },
    OnlyDaemon(&'a str),
}

impl From<Silent<'_>> for Words {
    fn from(fact: Silent<'_>) -> Self {
        let own_network = "network of this host: cable, switch port, VLAN, firewall";
        let all = |what: &str, step: String| {
            warn(Name::VoterSilent, what, "This host cannot serve without their votes", step)
        };
        let one = |node: &str, what: String, step: &str| {
            warn(Name::VoterSilent, what, "It does not vote and cannot take over", step).about(node)
        };
        match fact {
            Silent::All => all(
                "this host hears no other host",
                format!("Check that they run, and the {own_network}"),
            ),
            Silent::AllNeverHeard => all(
                "no other host has answered yet",
                format!("Start vipd on all of them. If it runs there, check the {own_network}"),
            ),
            Silent::Host(node) => one(
                node,
                format!("{node} does not answer"),
                "Check its power, its network, and that vipd runs there",
            ),
            Silent::NeverHeard { node, port } => one(
                node,
                format!("{node} has not answered yet"),
                &format!(
                    "Start vipd there. If it runs, check that no firewall drops UDP port {port}"
                ),
            ),
            Silent::Stopped { node, is_witness } => {
                let unit = if is_witness { "vipd-witness" } else { "vipd" };
                let step = format!(
                    "Unless it only reboots, run `systemctl start {unit}` there, or start its \
                     container. If that fails, `journalctl -u {unit}` or the log of the container \
                     says why"
                );
                one(node, format!("vipd was stopped on {node}"), &step)
            }
            Silent::OnlyDaemon(node) => one(
                node,
                format!("the host {node} answers, but vipd on it does not"),
                "Check that vipd runs there, and that no firewall drops its packets",
            ),
        }
    }
}

/// Voters that run, but have a problem.
pub enum Voter<'a> {
    Refused {
        nodes: &'a [&'a str],
        why: Mismatch,
        has_majority: bool,
        config: &'a Config,
    },
    Deaf {
        nodes: &'a [&'a str],
        port: u16,
        has_majority: bool,
    },
    Far {
        node: &'a str,
        took: Duration,
        term: Duration,
    },
    Twin(&'a str),
    ClockDiffers {
        node: &'a str,
        ppm: i64,
    },
    /// Each node with the parts of its file that differ.
    FileDiffers {
        nodes: &'a [(String, Vec<String>)],
        same_terms: bool,
    },
}

impl From<Voter<'_>> for Words {
    fn from(fact: Voter<'_>) -> Self {
        match fact {
            Voter::Refused { nodes, why, has_majority, config } => {
                refused(nodes, why, has_majority, config)
            }
            Voter::Deaf { nodes, port, has_majority } => {
                let what = format!("packets of this host do not reach {}", nodes.join(" and "));
                let step = format!(
                    "Check that no firewall drops them on UDP port {port}, with `nft list ruleset` on \
                     both sides. {AFTER_SNAPSHOT}"
                );
                if has_majority {
                    warn(Name::NotHeard, what, "This host lacks their votes, but has enough", step)
                } else {
                    error(Name::NotHeard, what, "This host cannot take over", step)
                }
            }
            Voter::Far { node, took, term } => {
                let longer = config::Lease::term_for_round_trip(took).as_millis();
                let (took, term) = (took.as_millis(), term.as_millis());
                warn(
                    Name::VoterFar,
                    format!("{node} takes {took} ms to answer, too long for a lease of {term} ms"),
                    "If another voter fails, nobody may be able to serve",
                    format!(
                        "Set `lease = \"{longer}ms\"` under [cluster] in the file of all hosts"
                    ),
                )
            }
            Voter::Twin(node) => error(
                Name::Twin,
                format!("two machines use the name {node}, or an old snapshot of it is running"),
                "Neither can serve while both run",
                "Stop one of them, or rename it",
            ),
            Voter::ClockDiffers { node, ppm } => warn(
                Name::ClockDiffers,
                format!("the clock of {node} differs from this host's by {ppm} parts per million"),
                "With a wrong clock, two hosts may serve at the same time",
                format!(
                    "If all hosts report {node}, check its clock source (`dmesg | grep \
                     clocksource`); else check this host's"
                ),
            ),
            Voter::FileDiffers { nodes, same_terms } => {
                let nodes: Vec<_> =
                    nodes.iter().map(|(node, parts)| with_parts(node, parts)).collect();
                let effect = if same_terms {
                    "Each host follows its own file, and votes still count"
                } else {
                    "The files name different hosts or lease times, and those of the majority \
                     count"
                };
                let what = format!("different configuration on {}", nodes.join("; "));
                warn(Name::ConfigurationDiffers, what, effect, APPLY_FILE)
            }
        }
    }
}

fn with_parts(node: &str, parts: &[String]) -> String {
    let (shown, hidden) = parts.split_at(parts.len().min(MAX_SHOWN_PARTS));
    match (shown.join(", "), hidden.len()) {
        _ if parts.is_empty() => node.to_owned(),
        (shown, 0) => format!("{node} (in: {shown})"),
        (shown, more) => format!("{node} (in: {shown} and {more} more)"),
    }
}

fn refused(nodes: &[&str], why: Mismatch, has_majority: bool, config: &Config) -> Words {
    let names = nodes.join(" and ");
    let other = match why {
        Mismatch::Key => "key",
        Mismatch::File => "cluster name or list of hosts",
        Mismatch::Version => "version of vipd",
    };
    let effect = match (has_majority, config.needs_lease()) {
        (true, _) => format!("{names} cannot take over"),
        (false, true) => "This host cannot serve".to_owned(),
        (false, false) => {
            "The hosts fall back to plain VRRP, and do not share what operators decide".to_owned()
        }
    };
    let what = format!("vipd runs on {names}, but with another {other} than here");
    warn(Name::VoterRefused, what, effect, repair(why, &names, has_majority, config))
        .about(nodes.first().copied().filter(|_| nodes.len() == 1))
}

/// Only a host that hears a majority knows that the refused `nodes` are the wrong ones.
fn repair(why: Mismatch, nodes: &str, has_majority: bool, config: &Config) -> String {
    let wrong = if has_majority { nodes } else { "the others" };
    match (why, &config.secret) {
        (Mismatch::Key, Some(secret)) => {
            let is_witness = config.witnesses.iter().any(|witness| witness.name == nodes);
            let reload = match (has_majority, is_witness) {
                (true, true) => "`systemctl reload vipd-witness` there",
                (false, _) if !config.witnesses.is_empty() => {
                    "`systemctl reload vipd` there (`vipd-witness` on a witness)"
                }
                (_, _) => "`systemctl reload vipd` there",
            };
            format!(
                "Copy {} from a host that works to {wrong}, and run {reload}. In a container, run \
                 `vipctl reload` instead",
                secret.display()
            )
        }
        (Mismatch::Version, _) => {
            "Give the remaining hosts the same version, all at the same moment".to_owned()
        }
        (Mismatch::Key, None) | (Mismatch::File, _) => {
            "Install the same file on all hosts, and run `vipctl reload`".to_owned()
        }
    }
}

/// The voters that this host needs and does not hear.
pub struct Unheard<'a> {
    /// Each with the reason why it is refused; `None` if it is silent.
    pub voters: Vec<(String, Option<Mismatch>)>,
    pub has_majority: bool,
    pub needs_confirmation: bool,
    pub config: &'a Config,
}

impl Unheard<'_> {
    fn names(&self, filter: fn(&Option<Mismatch>) -> bool) -> Vec<&str> {
        self.voters.iter().filter(|(_, why)| filter(why)).map(|(name, _)| name.as_str()).collect()
    }

    fn steps(&self) -> String {
        let (silent, mut steps) = (self.names(Option::is_none), Vec::new());
        if self.voters.is_empty() {
            return "If this lasts, compare `vipctl status` on all hosts".to_owned();
        }
        if !silent.is_empty() {
            let names = silent.join(" and ");
            steps.push(format!("Start vipd on {names}, or check the network and the firewalls"));
        }
        if let Some(why) = self.voters.iter().find_map(|(_, why)| *why) {
            let names = self.names(Option::is_some).join(" and ");
            steps.push(repair(why, &names, self.has_majority, self.config));
        } else if self.needs_confirmation {
            steps.push(format!(
                "If you have verified that the power is off there, run `vipctl fence confirm {}`",
                silent.join(" ")
            ));
            let mut nodes = self.config.nodes.iter().filter(|node| silent.contains(&&*node.name));
            if nodes.any(|node| !node.fence.is_empty()) {
                steps.push("If a fence device wrongly says \"on\", add `--overrule`".to_owned());
            }
        }
        steps.join(". ")
    }
}

/// Why this host cannot get the votes of a majority.
pub enum NoMajority<'a> {
    Unsettled(Unheard<'a>),
    UnknownVoters { count: usize },
    RemovedVoter,
    MustHearMajority(Unheard<'a>),
    MustHearAll(Unheard<'a>),
    SoleVoterSilent(String, Unheard<'a>),
    TooFew { reached: usize, voters: usize, needed: usize, unheard: Unheard<'a> },
}

impl NoMajority<'_> {
    fn what_and_step(&self) -> (String, String) {
        match self {
            Self::Unsettled(unheard) if unheard.voters.is_empty() => {
                ("the hosts have only just met, and must first agree on who votes".to_owned(), unheard.steps())
            }
            Self::Unsettled(unheard) => (
                format!(
                    "all hosts in the file must have been in contact once. Still missing: {}",
                    unheard.names(|_| true).join(", ")
                ),
                format!(
                    "{}. If that is not possible, run `vipctl explain unsettled`",
                    unheard.steps()
                ),
            ),
            Self::UnknownVoters { count } => (
                format!("{count} hosts vote, and the file of this host does not name most of them"),
                "Put them back into the file. If they are off for good, run `vipctl explain \
                 voters-unknown`"
                    .to_owned(),
            ),
            Self::RemovedVoter => (
                "too few voters can be reached, and one of them is no longer in the file".to_owned(),
                "Start vipd on the silent hosts. If they are off and stay so, put the removed host back \
                 into the file here, and restart vipd. The status then says how to confirm that"
                    .to_owned(),
            ),
            Self::MustHearMajority(unheard) => (
                "since its start, this host has not heard a majority of the hosts in its file, which \
                 may have gone on without it"
                    .to_owned(),
                unheard.steps(),
            ),
            Self::MustHearAll(unheard) => (
                "after a restart or a lost disk, this host must first hear all others".to_owned(),
                unheard.steps(),
            ),
            Self::SoleVoterSilent(node, unheard) => {
                (format!("{node} has the only vote, and does not answer"), unheard.steps())
            }
            Self::TooFew { reached, voters, needed, unheard } => (
                format!(
                    "only {reached} of {voters} voters can be reached, and {needed} are needed"
                ),
                unheard.steps(),
            ),
        }
    }
}

impl From<NoMajority<'_>> for Words {
    fn from(fact: NoMajority<'_>) -> Self {
        let (name, effect) = match fact {
            NoMajority::Unsettled(_) => (Name::Unsettled, "Until then this host cannot serve"),
            NoMajority::UnknownVoters { .. } => (Name::VotersUnknown, "This host cannot serve"),
            NoMajority::RemovedVoter
            | NoMajority::MustHearMajority(_)
            | NoMajority::MustHearAll(_)
            | NoMajority::SoleVoterSilent(..)
            | NoMajority::TooFew { .. } => {
                (Name::NoMajority, "Without a majority, no host may serve")
            }
        };
        let (what, step) = fact.what_and_step();
        error(name, what, effect, step)
    }
}

/// A group does not yet have the safety of the file.
pub enum OldSafety<'a> {
    StillPlain { groups: &'a [&'a str] },
    StillLeased { nodes: &'a [&'a str] },
}

impl From<OldSafety<'_>> for Words {
    fn from(fact: OldSafety<'_>) -> Self {
        match fact {
            OldSafety::StillPlain { groups } => warn(
                Name::SafetyWaits,
                format!("the lease for {} has not begun yet", groups.join(", ")),
                "Clients are served without a lease, so two hosts may serve if the network is cut",
                "Start vipd with this file on all hosts. `vipctl config` shows which have it",
            ),
            OldSafety::StillLeased { nodes } => warn(
                Name::SafetyWaits,
                format!("the lease is given up when this file is also on {}", nodes.join(", ")),
                "Until then, clients are served only with the votes of a majority",
                "Load the file there. If that host is off, run `vipctl reload --yes` here",
            ),
        }
    }
}

/// The votes that count differ from those of the file.
pub enum Majority<'a> {
    ReloadWaits,
    NotAdded(&'a str),
    NotVoting(&'a str),
    /// `by` is `None` for this host.
    VoteLent {
        by: Option<&'a str>,
        to: &'a str,
    },
    DecidesAlone {
        me: &'a str,
        missing: &'a [String],
    },
}

impl From<Majority<'_>> for Words {
    fn from(fact: Majority<'_>) -> Self {
        match fact {
            Majority::ReloadWaits => warn(
                Name::ReloadWaits,
                "the file of this host has other voters or lease times than most hosts",
                "Clients are served, and the previous settings stay in force",
                "Copy the file to all hosts, and run `vipctl reload` there",
            ),
            Majority::NotAdded(node) => warn(
                Name::VoterNotAdded,
                format!("{node} lost its state directory, and the others have not added it again"),
                "It has no vote, so one host fewer may fail",
                "Run `vipctl status` on the other hosts: most of them must run and be able to \
                 write to /var/lib/vipd",
            ),
            Majority::NotVoting(node) => warn(
                Name::VoterNotVoting,
                format!("vipd runs on {node}, but does not vote"),
                "One host fewer may fail",
                format!("Run `vipctl status` on {node}, which names the cause"),
            ),
            Majority::VoteLent { by, to } => {
                let host = by.unwrap_or("this host");
                error(
                    Name::VoteLent,
                    format!(
                        "{host} gave its vote to {to} when its vipd stopped or its file changed, and has \
                         not heard {to} since"
                    ),
                    format!("{to} may still serve, so no other host may take over"),
                    format!("Start vipd on {to}. {}", Confirmation::Plain.step(to)),
                )
            }
            Majority::DecidesAlone { me, missing } => {
                let missing = missing.join(" and ");
                warn(
                    Name::DecidesAlone,
                    format!("vipd does not answer on {missing}, so {me} decides alone"),
                    format!(
                        "If {me} fails, clients get no answer until it and a second host are back, or \
                         until you run `vipctl fence confirm`"
                    ),
                    format!("Start vipd on {missing}"),
                )
            }
        }
    }
}

/// Why no host serves a group.
pub enum Unserved<'a> {
    /// An unreachable node may still hold it.
    Blocked {
        node: String,
        fencing: Option<&'a Phase>,
        /// The other node that fences it.
        fenced_by: Option<String>,
        /// Whether vipd does not fence it by itself.
        needs_order: bool,
        /// Whether it is the only other voter, so that it may well serve.
        is_pair: bool,
        has_device: bool,
        reset: Option<Instant>,
        confirmation: Confirmation,
    },
    NoMajority(NoMajority<'a>),
    NoCandidate {
        why: Option<String>,
    },
}

impl Unserved<'_> {
    /// The node that blocks the group, if nothing is under way to fence it.
    pub fn node_in_doubt(&self) -> Option<Words> {
        let Self::Blocked {
            node,
            fencing: None | Some(Phase::Idle),
            fenced_by: None,
            confirmation,
            ..
        } = self
        else {
            return None;
        };
        let what = format!("{node} is unreachable and may still serve, and is not being fenced");
        let effect = "No other host may take over";
        Some(error(Name::InDoubt, what, effect, confirmation.step(node)).about(node.as_str()))
    }

    pub fn of(self, group: &str, now: Instant) -> Words {
        let seconds = |at: &Instant| at.since(now).as_secs() + 1;
        let (what, effect) = if let Self::Blocked { node, is_pair: true, .. } = &self {
            let effect = format!("Clients get no answer, unless they still reach {node}");
            (format!("this host does not serve {group}"), effect)
        } else {
            (format!("nobody serves {group}"), "Clients get no answer".to_owned())
        };
        let (why, step) = match self {
            Self::NoMajority(why) => why.what_and_step(),
            Self::NoCandidate { why } => (
                why.unwrap_or_else(|| "no host can take it now".to_owned()),
                format!("`vipctl explain {group}` shows the reason for each host"),
            ),
            Self::Blocked {
                node,
                fencing,
                fenced_by,
                needs_order,
                has_device,
                reset,
                confirmation,
                ..
            } => {
                let mut why = vec![format!("{node} is unreachable and may still hold it")];
                why.extend(fencing.and_then(|phase| match phase {
                    Phase::Delayed { until, .. } if *until > now && has_device => Some(format!(
                        "vipd tries to power it off in {} s, unless it answers by then",
                        seconds(until)
                    )),
                    Phase::Fencing { .. } => Some("It is being powered off".to_owned()),
                    Phase::Failed { text, again, .. } => Some(format!(
                        "Powering it off failed ({text}); the next attempt is in {} s",
                        seconds(again)
                    )),
                    Phase::Limited { .. } => Some(format!(
                        "It was fenced too often within an hour. To fence it once more, run \
                         `vipctl fence {node}`"
                    )),
                    Phase::Down { .. } => Some("It is off, and another host takes over".to_owned()),
                    Phase::Asking { .. } | Phase::Delayed { .. } | Phase::Idle => None,
                }));
                why.extend(fenced_by.map(|by| format!("{by} is powering it off")));
                if needs_order {
                    why.push(format!(
                        "vipd has not heard it since this host booted, so it does not fence it. First \
                         test whether clients are served, because it may only be cut off from this \
                         host. If they are not and it has power, run `vipctl fence {node}`"
                    ));
                }
                why.extend(reset.filter(|at| *at > now).map(|at| {
                    format!(
                        "Its watchdog resets it within {} s, and then another host takes over",
                        seconds(&at)
                    )
                }));
                (why.join(". "), confirmation.step(&node))
            }
        };
        error(Name::NobodyServes, format!("{what}: {why}"), effect, step)
    }
}
