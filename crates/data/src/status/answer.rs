//! What a host answers when it is asked whether it could take over now.

use vipd_formats::types::{Named as _, named};

/// What a backup must show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// It and the holder hear each other.
    Contact,
    /// Nothing is known to be wrong with its service.
    Health,
    /// Its proxy runs.
    Proxy,
    /// It does not keep failing, and after repeated failures its proxy has run for some time.
    Stability,
    /// Its checks have passed with that proxy.
    Checks,
    /// Its HAProxy has checked the servers, and has one up if another host has.
    Servers,
    /// It has lost no backend that works on the holder.
    Backends,
    /// Its ports answer the other hosts, if those of another host do.
    Ports,
    /// It has each port, site and backend of the holder.
    Offer,
    /// The floating address has not failed here in a way whose repair cannot be seen.
    Address,
    /// It is ready for the groups that are kept together with this one.
    Partners,
    /// Its database streams from the primary.
    Stream,
}

named!(Requirement {
    "contact" => Contact,
    "health" => Health,
    "proxy" => Proxy,
    "stability" => Stability,
    "checks" => Checks,
    "servers" => Servers,
    "backends" => Backends,
    "ports" => Ports,
    "offer" => Offer,
    "address" => Address,
    "partners" => Partners,
    "stream" => Stream,
});

/// A requirement that is not met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmet {
    pub requirement: Requirement,
    /// The checks, backends or groups concerned, separated by spaces. For an offer, it is a phrase.
    pub names: String,
}

impl Requirement {
    pub fn unmet(self) -> Unmet {
        self.unmet_for(&[])
    }

    pub fn unmet_for(self, names: &[&str]) -> Unmet {
        Unmet { requirement: self, names: names.join(" ") }
    }
}

/// Whether a host could take over now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Yes,
    NotYetKnown(Unmet),
    No(Unmet),
}

impl Answer {
    /// The answer while a host has not said anything in its present run.
    pub fn awaited() -> Self {
        Self::NotYetKnown(Requirement::Contact.unmet())
    }

    /// The verdict and the text with which it is sent.
    pub fn write(&self) -> (Option<bool>, String) {
        let text = |unmet: &Unmet| format!("{} {}", unmet.requirement.word(), unmet.names);
        match self {
            Self::Yes => (Some(true), String::new()),
            Self::NotYetKnown(unmet) => (None, text(unmet)),
            Self::No(unmet) => (Some(false), text(unmet)),
        }
    }

    /// The answer of another host. A later release may have further requirements.
    pub fn read(verdict: Option<bool>, text: &str) -> Self {
        let (word, names) = text.split_once(' ').unwrap_or((text, ""));
        let requirement = Requirement::from_word(word).unwrap_or(Requirement::Health);
        match verdict {
            Some(true) => Self::Yes,
            None => Self::NotYetKnown(requirement.unmet_for(&[names])),
            Some(false) => Self::No(requirement.unmet_for(&[names])),
        }
    }

    /// The worst of some answers, and of equals the first.
    pub fn worst(answers: impl IntoIterator<Item = Self>) -> Self {
        let worse = |worst: Self, next: Self| if next.is_worse_than(&worst) { next } else { worst };
        answers.into_iter().fold(Self::Yes, worse)
    }

    pub fn is_worse_than(&self, other: &Self) -> bool {
        let merit = |answer: &Self| match answer {
            Self::No(_) => 0,
            Self::NotYetKnown(_) => 1,
            Self::Yes => 2,
        };
        merit(self) < merit(other)
    }
}
