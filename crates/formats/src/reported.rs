//! Enums to which a later release of vipd, or of another program, may add values.

use std::fmt;

use crate::types::Named;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that another process reports as a word. Unknown words are kept, so that `vipctl`, for
/// example, can show the status of a newer daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported<T> {
    /// A value of this release.
    Known(T),
    /// A word of another release. It is empty if that release does not have the field.
    Other(String),
}

impl<T: Named> Reported<T> {
    /// The value, if this release knows it.
    pub fn known(&self) -> Option<T> {
        match self {
            Self::Known(value) => Some(*value),
            Self::Other(_) => None,
        }
    }

    /// The word as it was reported.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Known(value) => value.word(),
            Self::Other(word) => word,
        }
    }
}

impl<T> Default for Reported<T> {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl<T: Named> From<T> for Reported<T> {
    fn from(value: T) -> Self {
        Self::Known(value)
    }
}

impl<T: Named> From<&str> for Reported<T> {
    fn from(word: &str) -> Self {
        T::from_word(word).map_or_else(|| Self::Other(word.to_owned()), Self::Known)
    }
}

impl<T: Named + PartialEq> PartialEq<T> for Reported<T> {
    fn eq(&self, value: &T) -> bool {
        self.known() == Some(*value)
    }
}

impl<T: Named> fmt::Display for Reported<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl<T: Named> Serialize for Reported<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de, T: Named> Deserialize<'de> for Reported<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(String::deserialize(deserializer)?.as_str().into())
    }
}

#[cfg(feature = "schema")]
impl<T> schemars::JsonSchema for Reported<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        String::json_schema(generator)
    }
}
