//! What `vipctl check`, `vipctl doctor` and `vipctl import` report to the operator.

use serde::{Deserialize, Serialize};

/// Something that the operator has to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Step {
    /// Where, when and why.
    pub text: String,
    /// The commands for a shell.
    pub commands: Vec<String>,
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Finding {
    /// What was examined: for a file its name, else a word.
    pub about: String,
    /// The result.
    pub verdict: Verdict,
    /// What was found.
    pub text: String,
    /// How to correct it.
    pub fix: Option<String>,
    /// The line of the file.
    pub line: Option<usize>,
    /// The column in that line, in characters.
    pub column: Option<usize>,
}

/// How good or bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// In order.
    Ok,
    /// Good to know.
    Note,
    /// It works, but should be improved.
    Warning,
    /// It does not work.
    Error,
}
