//! How the hosts differ in what they offer.

use std::fmt;

use super::{Name, Words, warn};

/// A message names so many things of one kind, and counts the rest.
const MOST_NAMES: usize = 10;
/// It names fewer if they are longer than this together.
const MOST_LETTERS: usize = 120;

/// Some ports, sites or backends, in a size that fits into a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    shown: Vec<String>,
    more: usize,
}

impl<T: AsRef<str>> FromIterator<T> for Names {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Self {
        let (mut names, mut letters) = (Self::default(), 0);
        for name in all {
            letters += name.as_ref().len();
            let has_room = names.shown.len() < MOST_NAMES && letters <= MOST_LETTERS;
            if has_room || names.shown.is_empty() {
                names.shown.push(name.as_ref().replace(char::is_control, "?"));
            } else {
                names.more += 1;
            }
        }
        names
    }
}

impl Names {
    pub fn is_empty(&self) -> bool {
        self.shown.is_empty()
    }

    /// Reads what [`Self::words`] has written.
    pub(super) fn from_words(text: &str) -> Self {
        let (names, more) = text.rsplit_once(" +").unwrap_or((text, ""));
        let shown = names.split_whitespace().map(str::to_owned).collect();
        Self { shown, more: more.parse().unwrap_or(0) }
    }

    /// Such as "shop blog +3", for another host.
    pub fn words(&self) -> String {
        let names = self.shown.join(" ");
        if self.more == 0 { names } else { format!("{names} +{}", self.more) }
    }

    /// Such as "the backends shop, blog and 3 more".
    pub fn phrase(&self, noun: &str) -> String {
        let plural = if self.shown.len() + self.more == 1 { "" } else { "s" };
        let more = if self.more == 0 { String::new() } else { format!(" and {} more", self.more) };
        format!("the {noun}{plural} {}{more}", self.shown.join(", "))
    }
}

/// What one host offers and another one does not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Absent {
    pub ports: Names,
    pub sites: Names,
    pub backends: Names,
}

impl Absent {
    pub fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.sites.is_empty() && self.backends.is_empty()
    }
}

impl fmt::Display for Absent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [("site", &self.sites), ("backend", &self.backends), ("port", &self.ports)];
        let present = kinds.into_iter().filter(|(_, names)| !names.is_empty());
        let phrases: Vec<_> = present.map(|(noun, names)| names.phrase(noun)).collect();
        f.write_str(&phrases.join(", and "))
    }
}

/// Something that a host does not offer.
pub enum Gap<'a> {
    BackupLacks { node: &'a str, what: &'a Absent },
    HolderLacks { holder: &'a str, what: &'a Absent, other: &'a str },
    LostOnBackup { node: &'a str, backends: &'a Names },
    LostOnHolder { holder: &'a str, backends: &'a Names, other: &'a str },
    FailsRequests { holder: &'a str, backends: &'a Names },
    OnlyUnchecked { holder: &'a str, backends: &'a Names },
}

const EXEMPT: &str = "If that is meant for one host, add it to the group's `not-compared`";

impl From<Gap<'_>> for Words {
    fn from(fact: Gap<'_>) -> Self {
        match fact {
            Gap::BackupLacks { node, what } => warn(
                Name::BackupLacks,
                lacks(node, &what.to_string()),
                format!("If {node} takes over, those clients are not served"),
                format!("Give its proxy the same files as the holder's, and reload it. {EXEMPT}"),
            )
            .about(node),
            Gap::HolderLacks { holder, what, other } => warn(
                Name::HolderLacks,
                format!("the proxy on {holder} lacks {what}, unlike that on {other}"),
                "Those clients are not served. The address stays",
                format!("Give both proxies the same files, and reload them. {EXEMPT}"),
            )
            .about(holder),
            Gap::LostOnBackup { node, backends } => warn(
                Name::BackendDown,
                has_lost(node, backends),
                format!("If {node} takes over, their clients get errors or a backup server"),
                format!("Repair those servers, or the way from {node} to them. {EXEMPT}"),
            )
            .about(node),
            Gap::LostOnHolder { holder, backends, other } => backend_down(
                (holder, backends),
                &format!("unlike that on {other}"),
                "Their clients get errors or a backup server. The address stays, because other backends work",
                format!(
                    "If those servers are in MAINT on {holder}, enable them, and otherwise repair the way to \
                     them. To have the address move for a backend, name it with the key `backend` in a \
                     `haproxy` check"
                ),
            ),
            Gap::FailsRequests { holder, backends } => backend_down(
                (holder, backends),
                "and fails their requests",
                "Those clients get errors. The address stays, because other backends work",
                "Repair those servers. If a backend is retired, remove it from HAProxy's file"
                    .to_owned(),
            ),
            Gap::OnlyUnchecked { holder, backends } => backend_down(
                (holder, backends),
                "and does not check its other servers",
                "vipd cannot tell whether clients are served, so the address stays",
                "Repair those servers, or add `check` to the ones that your clients need"
                    .to_owned(),
            ),
        }
    }
}

/// Each backend that is named gets one alert.
fn backend_down(
    (holder, backends): (&str, &Names),
    how: &str,
    effect: &str,
    step: String,
) -> Words {
    let what =
        format!("HAProxy on {holder} has no server up for {}, {how}", backends.phrase("backend"));
    warn(Name::BackendDown, what, effect, step).about(holder).subject(&backends.shown.join(" "))
}

pub(super) fn lacks(node: &str, what: &str) -> String {
    format!("the proxy on {node} lacks {what}, unlike the holder's")
}

pub(super) fn has_lost(node: &str, backends: &Names) -> String {
    format!(
        "HAProxy on {node} has no server up for {}, unlike the holder's",
        backends.phrase("backend")
    )
}

/// Why nobody knows whether a backup would serve as the holder does.
pub enum Untested<'a> {
    RunsOnlyOnHolder,
    ClosedPorts(&'a Names),
    OnPurpose,
    Stream,
    Sites { node: &'a str, why: &'a str },
    NoOffer { node: &'a str },
}

impl fmt::Display for Untested<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RunsOnlyOnHolder => f.write_str("the proxy runs only on the holder"),
            Self::ClosedPorts(ports) => {
                write!(f, "the hosts cannot reach each other on {}", ports.phrase("port"))
            }
            Self::OnPurpose => f.write_str("the hosts have their servers in different backends"),
            Self::Stream => f.write_str("vipd cannot see whether its database follows the primary"),
            Self::Sites { node, why } => {
                write!(f, "the sites of nginx on {node} are not reported: {why}")
            }
            Self::NoOffer { node } => write!(f, "the list of what {node} offers has not arrived"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_counts_what_it_does_not_name() {
        let names: Names = (0..300).map(|n| format!("b{n}")).collect();
        assert_eq!(
            names.phrase("backend"),
            "the backends b0, b1, b2, b3, b4, b5, b6, b7, b8, b9 and 290 more"
        );
        assert_eq!(Names::from_words(&names.words()), names);

        let long: Names = ["x".repeat(200), "y".to_owned()].into_iter().collect();
        assert!(long.phrase("site").ends_with("xx and 1 more"));
    }
}
