//! Files of the state directory that vipd cannot use.

#![allow(missing_docs, reason = "the words of each variant, right below it, explain it")]

use std::path::Path;

use super::{Name, Words, info, warn};

/// What a stored file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Format,
    Record,
    Voter,
    Decisions,
    Events,
    Fencing,
    Power,
    FenceTimes,
    Failures,
    Leased,
    Applied,
    Applying,
    Replaced,
    Trace,
    Reset,
    Nothing,
}

impl Purpose {
    /// What it means that the file, or a part of it, is not used.
    const fn effect(self) -> &'static str {
        match self {
            Self::Format => "Clients notice nothing: vipd uses the other files that it can read",
            Self::Record => {
                "If vipd has started without it, this host votes only after the others have added \
                 it again, which they do by themselves"
            }
            Self::Voter => {
                "Clients notice nothing. If it names another voter than the file `record`, this \
                 host votes only after the others have added it again"
            }
            Self::Decisions => {
                "A standby, ban or maintenance may be missing, so this host may serve although it \
                 should not: compare with `vipctl status --all`"
            }
            Self::Events => "Clients notice nothing, but `vipctl events` may lack some events",
            Self::Fencing => {
                "vipd may have forgotten a power cut, and may fence a host more often than allowed"
            }
            Self::Power => "Unless another host knows it, a fenced host may be left switched off",
            Self::FenceTimes => {
                "Until vipd has measured the fence devices again, a takeover with fencing may \
                 take longer"
            }
            Self::Failures => {
                "Clients notice nothing, but earlier failures of a proxy may be forgotten"
            }
            Self::Leased => {
                "If a group gave up its lease while vipd was stopped here, two hosts may serve \
                 it until all have the same file"
            }
            Self::Applied => {
                "This host may have missed the last `vipctl apply`, or not pass it on: compare \
                 with `vipctl config`"
            }
            Self::Applying => {
                "An interrupted `vipctl apply` may not be completed: compare with `vipctl config`"
            }
            Self::Replaced => "Clients notice nothing, but `vipctl history` may lack some files",
            Self::Trace => "Clients notice nothing, but `vipctl audit` may lack some leases",
            Self::Reset => {
                "Clients notice nothing, but only the journal may tell why vipd reset this host"
            }
            Self::Nothing => "Clients notice nothing, and vipd does not need its content",
        }
    }
}

/// A stored file, and what has become of it.
#[derive(Clone, Copy)]
pub struct Unused<'a> {
    pub file: &'a Path,
    pub purpose: Purpose,
    /// The paths of its copies, or why there is none.
    pub copies: Result<&'a [String], &'a str>,
}

impl Unused<'_> {
    fn what(&self, flaw: &str) -> String {
        let file = self.file.display();
        match self.copies {
            Ok(all) => format!("{file} {flaw}; it is kept as {}", all.join(" and ")),
            Err(why) => format!("{file} {flaw}; it stays in place until vipd can copy it ({why})"),
        }
    }

    fn step(&self, first: &str) -> String {
        match self.copies {
            Ok(all) => format!("{first}. `rm -r {}` ends this warning", all.join(" ")),
            Err(_) => "Repair the disk or make room on it; vipd tries again".to_owned(),
        }
    }
}

/// Why a stored file, or a part of it, is not used.
pub enum Stored<'a> {
    Damaged(Unused<'a>),
    Newer(Unused<'a>),
    Cut(Unused<'a>),
    Outdated(Unused<'a>),
}

impl From<Stored<'_>> for Words {
    fn from(fact: Stored<'_>) -> Self {
        match fact {
            Stored::Damaged(file) => warn(
                Name::StoredFileDamaged,
                file.what("was damaged or could not be read"),
                file.purpose.effect(),
                file.step("Check the disk with `dmesg`"),
            ),
            Stored::Newer(file) => {
                let (flaw, effect) = if file.purpose == Purpose::Format {
                    (
                        "showed that the whole directory had a later format",
                        "vipd uses the files that it can read, except for the record of who \
                         votes: this host votes only after the others have added it again",
                    )
                } else {
                    ("had a later format", file.purpose.effect())
                };
                let step = "A later vipd has run here: install it again, or stay with this one";
                warn(Name::StoredFileNewer, file.what(flaw), effect, file.step(step))
            }
            Stored::Cut(file) => {
                let what = file.what("had an incomplete line, as after a power loss");
                info(Name::StoredFileCut, format!("{what}. All complete lines are used"))
            }
            Stored::Outdated(file) => {
                let what = file.what("is no longer used, because a vipd of format 1 has run here");
                let next = "The hosts agree anew on who votes. Standbys, bans and maintenances \
                            stay in force";
                info(Name::StoredFileOutdated, format!("{what}. {next}"))
            }
        }
    }
}
