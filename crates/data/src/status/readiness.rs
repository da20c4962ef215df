//! Whether a backup could take over now, as the status says it.

use serde::{Deserialize, Serialize};

use crate::message::row::Takeover;
use crate::message::{awaited, why_not_ready};
use crate::status::answer::Answer;

use super::{CandidateStatus, Condition, GroupStatus, Severity, Status};

/// Whether a host could take a group over now, and would serve it as the holder does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Readiness {
    /// `yes`, `not-yet-known` or `no`.
    pub ready: Ready,
    /// What is awaited, or why the host is not ready, for people. It is empty for `yes`.
    pub why: String,
    /// With `yes`: why its service could not be tested, for people. It would take over, and may not serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untested: Option<String>,
}

/// The three answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Ready {
    /// It has been seen to do what the holder does, as far as that can be compared.
    #[default]
    Yes,
    /// It has just started or changed, and vipd soon knows more.
    NotYetKnown,
    /// It takes over only if no better host can, or not at all.
    No,
}

impl Readiness {
    /// The answer that `node` has given about itself, in words.
    pub fn of(node: &str, answer: &Answer) -> Self {
        match answer {
            Answer::Yes => Self::default(),
            Answer::NotYetKnown(unmet) => {
                Self { ready: Ready::NotYetKnown, why: awaited(node, unmet), untested: None }
            }
            Answer::No(unmet) => Self::no(why_not_ready(node, unmet)),
        }
    }

    /// The readiness of a backup whose rank and votes let it take over or not. It gives no `answer` if it is
    /// absent or kept from serving, or cannot be compared.
    pub fn of_backup(node: &str, is_able: bool, answer: Option<&Answer>) -> Self {
        match answer {
            None | Some(Answer::Yes) if !is_able => Self::no(format!("{node} cannot take over")),
            Some(answer) => Self::of(node, answer),
            None => Self::default(),
        }
    }

    fn no(why: String) -> Self {
        Self { ready: Ready::No, why, untested: None }
    }
}

impl Status {
    /// Whether a node could take a group over now. That is its own answer, but a flaw shows at once, and in
    /// its own words.
    pub fn readiness(&self, group: &GroupStatus, node: &CandidateStatus) -> Readiness {
        if let Some(flaw) = self.flaw(group, &node.node) {
            return Readiness::no(flaw.text.clone());
        }

        node.readiness.clone().unwrap_or_default()
    }

    /// The first condition whose row says that `node` is not ready for the group.
    pub fn flaw<'a>(&'a self, group: &'a GroupStatus, node: &str) -> Option<&'a Condition> {
        let counts = |condition: &&Condition| {
            let is_about_node = condition.about.as_ref().unwrap_or(&self.node) == node;
            match condition.name.meaning().takeover {
                Takeover::Flawed | Takeover::NoService => is_about_node,
                Takeover::Unheard => is_about_node && condition.about.is_some(),
                Takeover::OtherAddresses => group.active.as_deref() != Some(node),
                Takeover::Able | Takeover::Unable | Takeover::UntilReboot => false,
            }
        };

        let all = self.conditions.iter().chain(&group.conditions);
        all.filter(|condition| {
            condition.severity >= Severity::Warn && condition.concerns(&group.name)
        })
        .find(counts)
    }
}
