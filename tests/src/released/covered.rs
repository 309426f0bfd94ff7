//! Which variants of commands and outcomes a log has: one that lacks some is not recorded.

use std::collections::BTreeMap;

use dsync_core::format::Format;

/// Format 3.
pub(super) const THIRD: Format = Format(3);

/// An enum whose variants a log must have.
pub trait Variants {
    /// Those that it must have.
    const ALL: &'static [&'static str];
    /// Those that a log of format 3 must have besides.
    const SINCE_3: &'static [&'static str];
    /// The variant that this is.
    fn variant(&self) -> &'static str;
}

/// Lists the variants of enums. One that is new does not compile before it stands here: either a log must
/// have it, and the source of commands brings it about, or it stands behind `never:`, with the reason.
/// Earlier formats do not have those behind `since_3:`.
macro_rules! variants {
    ($($type:ident { $($variant:ident)* $(, since_3: $($later:ident)*)? $(; never: $($never:ident)*)? })*) => { $(
        impl $crate::released::covered::Variants for $type {
            const ALL: &'static [&'static str] =
                &[$(concat!(stringify!($type), "::", stringify!($variant))),*];
            const SINCE_3: &'static [&'static str] =
                &[$($(concat!(stringify!($type), "::", stringify!($later))),*)?];

            fn variant(&self) -> &'static str {
                match self {
                    $($(Self::$later { .. } =>
                        concat!(stringify!($type), "::", stringify!($later)),)*)?
                    $(Self::$variant { .. } =>
                        concat!(stringify!($type), "::", stringify!($variant)),)*
                    $($(Self::$never { .. } =>
                        concat!(stringify!($type), "::", stringify!($never)),)*)?
                }
            }
        }
    )* };
}
pub(super) use variants;

/// How often each variant came.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Covered(BTreeMap<&'static str, u64>);

impl Covered {
    /// Counts one.
    pub fn saw(&mut self, one: &impl Variants) {
        self.note(one.variant());
    }

    /// Counts something that is no variant.
    pub fn note(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    /// Those of an enum that did not come, although that format has them.
    pub fn missing<T: Variants>(&self, format: Format) -> Vec<&'static str> {
        let later = if format >= THIRD { T::SINCE_3 } else { &[] };
        self.missing_of(&[T::ALL, later].concat())
    }

    /// Those of a list that did not come.
    pub fn missing_of(&self, all: &[&'static str]) -> Vec<&'static str> {
        all.iter().filter(|name| !self.0.contains_key(*name)).copied().collect()
    }
}
