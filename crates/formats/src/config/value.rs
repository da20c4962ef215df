//! Reads the values of declared keys, with their places in the file. A value that cannot be read
//! counts as absent, because [`super::walk`] reports it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use toml::Spanned;
use toml::de::DeValue;

use crate::types::{Priority, Version, VrId};

use super::diag::{Diagnostic, Span};
use super::table::{Key, Kind, Need};
use super::{Net, form};

/// A value of the document.
pub(super) type Toml<'a> = Spanned<DeValue<'a>>;

/// A value with its place in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct At<T> {
    pub(super) at: Span,
    pub(super) value: T,
}

impl<T> At<T> {
    pub(super) fn error(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic::error(self.at.clone(), message)
    }

    pub(super) fn warning(&self, message: impl Into<String>) -> Diagnostic {
        Diagnostic::warning(self.at.clone(), message)
    }
}

/// The value of a key.
#[derive(Debug)]
pub(crate) struct Field<T> {
    given: Option<At<T>>,
    default: Option<T>,
    /// Whether the file has the key, with a valid value or not.
    pub(super) is_written: bool,
}

/// The value of a key that takes a list.
pub(super) type List<T> = Field<Vec<At<T>>>;

impl<T: Clone> Field<T> {
    /// The value in the file.
    pub(super) fn given(&self) -> Option<&At<T>> {
        self.given.as_ref()
    }

    fn current(&self) -> Option<&T> {
        self.given().map(|given| &given.value).or(self.default.as_ref())
    }

    /// The value in the file, or the default if there is one.
    pub(super) fn get(&self) -> Option<T> {
        self.current().cloned()
    }

    /// The value of a key that is required or has a default.
    pub(super) fn value(&self) -> T
    where
        T: Default,
    {
        self.get().unwrap_or_default()
    }

    pub(super) fn is<U: ?Sized>(&self, other: &U) -> bool
    where
        T: PartialEq<U>,
    {
        self.current().is_some_and(|value| value == other)
    }

    /// Sets a default that depends on other keys, and returns the value. A reload reports a change
    /// of this default, too.
    pub(super) fn or(&mut self, default: T) -> T {
        let default = &*self.default.insert(default);
        self.given.as_ref().map_or(default, |given| &given.value).clone()
    }

    /// Removes the value of a key that is another name for a second key. A reload then reports only
    /// the second one.
    pub(super) fn take(&mut self) -> Option<T> {
        self.given.take().map(|given| given.value)
    }
}

impl<T: Clone> Field<Vec<T>> {
    /// The entries in the file.
    pub(super) fn entries(&self) -> &[T] {
        self.given().map_or(&[], |list| &list.value)
    }
}

impl<T: Clone> List<T> {
    /// The entries in the file, or those of the default, without their places.
    pub(super) fn values(&self) -> Vec<T> {
        self.current().into_iter().flatten().map(|entry| entry.value.clone()).collect()
    }
}

/// A value in force, without its type and however it was written. [`super::changes()`] compares them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Setting {
    #[default]
    None,
    Text(String),
    /// The entries of a list, or the values of a table in the order of its keys.
    List(Vec<Setting>),
}

/// A field in the struct of a table.
pub(super) trait Slot {
    fn fill(key: &Key, value: Option<&Toml<'_>>) -> Self;
    fn in_force(&self) -> Setting;
}

impl<T: Value + Clone> Slot for Field<T> {
    fn fill(key: &Key, value: Option<&Toml<'_>>) -> Self {
        let mut default = None;
        if let Need::Default(text) = key.need {
            let read = |value: Toml<'_>| T::read(&value, &key.kind);
            default = match (&key.kind, text.parse()) {
                // Each of thousands of addresses has such keys, and the parser is slow to start.
                (Kind::Bool, Ok(is)) => read(Spanned::new(0..text.len(), DeValue::Boolean(is))),
                _ => DeValue::parse(&key.toml(text)).ok().and_then(read),
            };
            debug_assert!(default.is_some(), "the default of `{}` has another type", key.name);
        }
        Self { given: Slot::fill(key, value), default, is_written: value.is_some() }
    }

    fn in_force(&self) -> Setting {
        self.current().map_or(Setting::None, T::setting)
    }
}

impl<T: Value> Slot for Option<T> {
    fn fill(key: &Key, value: Option<&Toml<'_>>) -> Self {
        T::read(value?, &key.kind)
    }

    fn in_force(&self) -> Setting {
        self.as_ref().map_or(Setting::None, T::setting)
    }
}

impl<T: Value> Slot for Vec<T> {
    fn fill(key: &Key, value: Option<&Toml<'_>>) -> Self {
        let list = value.and_then(|value| value.get_ref().as_array());
        let single = value.filter(|_| matches!(key.kind, Kind::Devices { .. }));
        list.into_iter().flatten().chain(single).filter_map(|v| T::read(v, &key.kind)).collect()
    }

    fn in_force(&self) -> Setting {
        Setting::List(self.iter().map(T::setting).collect())
    }
}

/// A type that a value of the file can have.
pub(crate) trait Value: Sized {
    fn read(value: &Toml<'_>, kind: &Kind) -> Option<Self>;
    fn setting(&self) -> Setting;
}

impl<T: Value> Value for At<T> {
    fn read(value: &Toml<'_>, kind: &Kind) -> Option<Self> {
        Some(Self { at: value.span(), value: T::read(value, kind)? })
    }

    fn setting(&self) -> Setting {
        self.value.setting()
    }
}

impl<T: Value> Value for Vec<At<T>> {
    fn read(value: &Toml<'_>, kind: &Kind) -> Option<Self> {
        let Kind::List { of, .. } = kind else { return None };
        value.get_ref().as_array()?.iter().map(|entry| At::read(entry, of)).collect()
    }

    fn setting(&self) -> Setting {
        self.in_force()
    }
}

/// Values by name, in the order of the file.
pub(super) type Map<T> = Vec<(At<String>, At<T>)>;

impl<T: Value> Value for Map<T> {
    fn read(value: &Toml<'_>, kind: &Kind) -> Option<Self> {
        let kind = if let Kind::Map { of, .. } = kind { of } else { kind };
        let all = value.get_ref().as_table()?.iter().filter_map(|(name, value)| {
            Some((
                At { at: name.span(), value: name.get_ref().to_string() },
                At::read(value, kind)?,
            ))
        });
        let mut all: Self = all.collect();
        all.sort_by_key(|(name, _)| name.at.start);
        Some(all)
    }

    fn setting(&self) -> Setting {
        Setting::List(self.iter().flat_map(|(name, v)| [name.setting(), v.setting()]).collect())
    }
}

/// Implements [`Value`] for each type, with a function that reads it and one that writes it.
macro_rules! values {
    ($($type:ty: $read:expr, $write:expr;)+) => {$(
        impl Value for $type {
            fn read(value: &Toml<'_>, kind: &Kind) -> Option<Self> {
                let read: fn(&DeValue<'_>, &Kind) -> Option<Self> = $read;
                read(value.get_ref(), kind)
            }

            fn setting(&self) -> Setting {
                let write: fn(&Self) -> String = $write;
                Setting::Text(write(self))
            }
        }
    )+};
}

values! {
    bool: |v, _| v.as_bool(), Self::to_string;
    u8: number, Self::to_string;
    u16: number, Self::to_string;
    u32: number, Self::to_string;
    Priority: |v, kind| number(v, kind).filter(|p| *p > 0).map(Self), Self::to_string;
    VrId: |v, kind| Self::new(number(v, kind)?), Self::to_string;
    Version: |v, kind| number::<u8>(v, kind)?.try_into().ok(), Self::to_string;
    String: |v, _| v.as_str().map(Self::from), Self::clone;
    PathBuf: |v, _| v.as_str().map(Self::from), |path| path.display().to_string();
    Duration: |v, _| form::time(v.as_str()?).ok(), |time| show(*time);
    IpAddr: |v, kind| valid(v, kind)?.parse().ok(), Self::to_string;
    Ipv6Addr: |v, kind| valid(v, kind)?.trim_end_matches("/64").parse().ok(), Self::to_string;
    SocketAddr: |v, _| form::socket(v.as_str()?).ok(), Self::to_string;
    Net: |v, _| form::network(v.as_str()?).ok(), Self::to_string;
    // `None` is "never".
    Option<Duration>: |v, _| Some(form::time(v.as_str()?).ok()), |t| t.map_or("never".into(), show);
    // `None` is "default".
    Option<Net>: |v, kind| Some(form::network(valid(v, kind)?).ok()), |net| format!("{net:?}");
}

fn number<T: TryFrom<i64>>(value: &DeValue<'_>, _: &Kind) -> Option<T> {
    integer(value)?.try_into().ok()
}

/// The text, if it has the format that its key requires.
fn valid<'a>(value: &'a DeValue<'_>, kind: &Kind) -> Option<&'a str> {
    let Kind::Text(form) = kind else { return None };
    value.as_str().filter(|text| (form.check)(text).is_ok())
}

/// Gives each variant of an enum its word in the file.
macro_rules! words {
    ($type:ty { $($word:literal => $variant:ident $({ $($fields:tt)+ })?),+ $(,)? }) => {
        impl $type {
            const WORDS: Kind = Kind::Choice(&[$($word),+]);

            /// The name in the file.
            #[allow(unreachable_pub, reason = "some of these enums are public")]
            pub fn name(self) -> &'static str {
                $crate::types::Named::word(self)
            }
        }

        $crate::types::named!($type { $($word => $variant $({ $($fields)+ })?),+ });

        impl Value for $type {
            fn read(value: &Toml<'_>, _: &Kind) -> Option<Self> {
                $crate::types::Named::from_word(value.get_ref().as_str()?)
            }

            fn setting(&self) -> Setting {
                Setting::Text(self.name().to_owned())
            }
        }
    };
}
pub(super) use words;

/// The integer, if it fits into 64 bits.
pub(super) fn integer(value: &DeValue<'_>) -> Option<i64> {
    let n = value.as_integer()?;
    i64::from_str_radix(n.as_str(), n.radix()).ok()
}

/// Formats a time as it is written in the file.
pub(super) fn show(t: Duration) -> String {
    match t.as_secs() {
        0 if t.is_zero() => "0s".to_owned(),
        s if s >= 3600 && s % 3600 == 0 && t.subsec_nanos() == 0 => format!("{}h", s / 3600),
        s if s >= 120 && s % 60 == 0 && t.subsec_nanos() == 0 => format!("{}m", s / 60),
        _ => format!("{t:?}"),
    }
}
