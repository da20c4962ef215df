//! How a key is declared. The reader, the messages about wrong values, the schema, the reference
//! and the list of changes all follow from that declaration.

use super::form::Form;

/// Declares a table of the file: a [`Table`] that describes its keys, and a struct with their values.
///
/// The doc comments are the text of the reference. A field is a [`Field`](super::value::Field) for
/// a value, an `Option` for a table, or a `Vec` for a list of tables. A last field after `..` is
/// read from the whole table.
macro_rules! table {
    (
        $(#[doc = $about:literal])+
        static $table:ident = $header:literal;
        struct $keys:ident {
            $( $(#[doc = $doc:literal])+ $field:ident: $type:ty = $key:expr; )+
            $( ..$rest:ident: $rest_type:ty; )?
        }
    ) => {
        pub(crate) static $table: Table = Table {
            header: $header,
            doc: concat!($($about),+).trim_ascii(),
            keys: &[$( $key.doc(concat!($($doc),+)) ),+],
        };

        #[derive(Debug)]
        pub(crate) struct $keys {
            #[allow(dead_code, reason = "only some tables have a rule that points at the header")]
            pub(crate) at: Span,
            $( pub(crate) $field: $type, )+
            $( pub(crate) $rest: $rest_type, )?
        }

        impl $keys {
            pub(crate) fn new(at: Span, map: &DeTable<'_>) -> Self {
                let [$($field),+] = std::array::from_fn(|ix| &$table.keys[ix]);
                Self {
                    at,
                    $( $field: Slot::fill($field, map.get($field.name)), )+
                    $( $rest: <$rest_type>::new(map), )?
                }
            }
        }

        impl Default for $keys {
            fn default() -> Self {
                Self::new(0..0, &DeTable::new())
            }
        }

        impl Value for $keys {
            fn read(value: &Toml<'_>, _: &Kind) -> Option<Self> {
                Some(Self::new(value.span(), value.get_ref().as_table()?))
            }

            fn setting(&self) -> Setting {
                Setting::List(vec![$( self.$field.in_force(), )+ $( self.$rest.setting() )?])
            }
        }
    };
}
pub(super) use table;

/// A table of the file.
#[derive(Debug)]
pub(crate) struct Table {
    /// The header in the file.
    pub(super) header: &'static str,
    /// What the table is for, as a sentence.
    pub(super) doc: &'static str,
    /// Its keys, in the order of the reference.
    pub(super) keys: &'static [Key],
}

impl Table {
    pub(super) fn key(&self, name: &str) -> Option<&'static Key> {
        self.keys.iter().find(|k| k.name == name)
    }

    /// All tables below this one, in the order of the reference.
    pub(super) fn descendants(&self) -> Vec<&'static Self> {
        let children = self.keys.iter().filter_map(|key| key.kind.table());
        let mut all: Vec<&Self> = Vec::new();
        for table in children.flat_map(|child| [child].into_iter().chain(child.descendants())) {
            // Two keys may share a table.
            all.retain(|known| known.header != table.header);
            all.push(table);
        }
        all
    }
}

/// A key of a table.
#[derive(Debug)]
pub(crate) struct Key {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) need: Need,
    example: &'static str,
    /// The meaning, as a sentence.
    pub(super) doc: &'static str,
    /// Whether it says what a check tests. A check has exactly one such key.
    pub(super) is_probe: bool,
    /// The kinds of checks that it applies to; empty for all.
    pub(super) only_for: &'static [&'static str],
    /// It is required unless the table has one of these keys.
    required_without: &'static [&'static str],
}

/// Whether a key is required, and what applies without it.
#[derive(Debug)]
pub(super) enum Need {
    Required,
    /// There is no fixed default; the text says what applies.
    Optional(&'static str),
    Default(&'static str),
}

/// An optional key. Its default and its example are TOML, but a single string has no quotes.
pub(super) const fn key(name: &'static str, kind: Kind) -> Key {
    let need = Need::Optional("none");
    Key {
        name,
        kind,
        need,
        example: "",
        doc: "",
        is_probe: false,
        only_for: &[],
        required_without: &[],
    }
}

impl Key {
    pub(super) const fn required(self) -> Self {
        Self { need: Need::Required, ..self }
    }

    pub(super) const fn required_without(self, keys: &'static [&'static str]) -> Self {
        Self { required_without: keys, ..self }
    }

    /// Whether a table needs this key, if it `has` certain others.
    pub(super) fn is_required(&self, has: impl Fn(&str) -> bool) -> bool {
        let others = self.required_without;
        matches!(self.need, Need::Required) || !others.is_empty() && !others.iter().any(|k| has(k))
    }

    /// Sets the default, which is also the example unless one follows.
    pub(super) const fn default(self, value: &'static str) -> Self {
        Self { need: Need::Default(value), example: value, ..self }
    }

    /// Says in words what applies without the key.
    pub(super) const fn otherwise(self, words: &'static str) -> Self {
        Self { need: Need::Optional(words), ..self }
    }

    pub(super) const fn example(self, example: &'static str) -> Self {
        Self { example, ..self }
    }

    pub(super) const fn probe(self) -> Self {
        Self { is_probe: true, ..self }
    }

    pub(super) const fn only_for(self, only_for: &'static [&'static str]) -> Self {
        Self { only_for, ..self }
    }

    pub(super) const fn doc(self, doc: &'static str) -> Self {
        assert!(!self.example.is_empty(), "a key needs an example or a default");
        Self { doc: doc.trim_ascii(), ..self }
    }

    /// The default or the example as TOML.
    pub(super) fn toml(&self, value: &str) -> String {
        let is_string = matches!(self.kind, Kind::Text(_) | Kind::Time { .. } | Kind::Choice(_));
        if is_string { format!("\"{value}\"") } else { value.to_owned() }
    }

    /// The key with its example, as a line of the file.
    pub(super) fn line(&self) -> String {
        format!("{} = {}", self.name, self.toml(self.example))
    }
}

/// The type of a value.
#[derive(Debug)]
pub(crate) enum Kind {
    Text(&'static Form),
    Bool,
    Int {
        min: u32,
        max: u32,
    },
    /// A time with its limits in milliseconds, or the word `never`.
    Time {
        min: u64,
        max: u64,
        never: bool,
    },
    Choice(&'static [&'static str]),
    List {
        of: &'static Kind,
        min: usize,
        max: usize,
    },
    /// A text, or a table with more details.
    Either(&'static Form, &'static Table),
    /// A table with any keys, which `name` describes, and values of one type.
    Map {
        name: &'static str,
        of: &'static Kind,
    },
    Table(&'static Table),
    Tables {
        of: &'static Table,
        max: usize,
    },
    /// A table whose unknown keys are parameters of an agent.
    Agent(&'static Table),
    /// A table or a list of tables. Unknown keys are parameters of a fence agent.
    Devices {
        of: &'static Table,
        max: usize,
    },
}

impl Kind {
    /// The table that the value, or each of its entries, can be.
    fn table(&self) -> Option<&'static Table> {
        match self {
            Self::Table(of)
            | Self::Agent(of)
            | Self::Either(_, of)
            | Self::Tables { of, .. }
            | Self::Devices { of, .. } => Some(of),
            Self::List { of, .. } | Self::Map { of, .. } => of.table(),
            Self::Text(_) | Self::Bool | Self::Int { .. } | Self::Time { .. } | Self::Choice(_) => {
                None
            }
        }
    }
}

pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;

pub(super) const fn int(min: u32, max: u32) -> Kind {
    Kind::Int { min, max }
}

pub(super) const fn time(min: u64, max: u64) -> Kind {
    Kind::Time { min, max, never: false }
}

pub(super) const fn list(of: &'static Kind, min: usize, max: usize) -> Kind {
    Kind::List { of, min, max }
}

pub(super) const fn tables(of: &'static Table, max: usize) -> Kind {
    Kind::Tables { of, max }
}
