//! Keys of the status that were renamed after a release. Programs depend on either name, so vipd
//! writes both, and `vipctl` reads whichever is there.
//!
//! A field with two names is flattened into its object, through `write` and `read` of one of these
//! types. `#[serde(alias)]` would refuse a status that has both names.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! renamed {
    ($name:ident { $(#[$doc:meta])* $now:ident, was $earlier:ident }) => {
        #[derive(Serialize, Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        pub(crate) struct $name<T> {
            $(#[$doc])*
            $now: T,
            #[doc = concat!("The same as `", stringify!($now), "`, under its earlier name.")]
            $earlier: T,
        }

        impl<T> $name<T> {
            pub(crate) fn write<S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error>
            where
                T: Serialize,
            {
                $name { $now: value, $earlier: value }.serialize(to)
            }

            pub(crate) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<T, D::Error>
            where
                T: Deserialize<'de> + Default,
            {
                let both = $name::<Option<T>>::deserialize(from)?;
                Ok(both.$now.or(both.$earlier).unwrap_or_default())
            }
        }
    };
}

renamed!(Candidates {
    /// How each node ranks as a candidate for the group.
    candidates, was standings
});

renamed!(Penalty {
    /// The penalty for failing checks; `None` also if the node is unhealthy.
    penalty, was points
});

renamed!(Epoch {
    /// A number that rises with every new holder. It can be used as a fencing token.
    epoch, was tenure
});
