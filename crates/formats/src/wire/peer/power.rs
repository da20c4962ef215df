//! What is to become of the power of a node. The nodes store that, and tell each other.

use serde::{Deserialize, Serialize};

/// What is to become of the power. Of two goals with the same number, the later variant wins.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Wanted {
    /// A fencing may have cut it, so it must be switched on again.
    On,
    /// It was switched on again, and the node was not heard since.
    SwitchedOn,
    /// Nothing is owed.
    #[default]
    AsItIs,
    /// An operator has confirmed that it is off, and may be working on the node.
    Off,
}

impl Wanted {
    /// All of them, in the order of their codes.
    pub(crate) const ALL: [Self; 4] = [Self::On, Self::SwitchedOn, Self::AsItIs, Self::Off];
}

/// The goal for one node. The greater one of two is the newer one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct PowerGoal {
    /// Rises with each change.
    pub number: u64,
    /// The goal.
    pub wanted: Wanted,
}
