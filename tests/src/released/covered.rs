//! Which variants of commands and outcomes a log has: one that lacks some is not recorded.

use std::collections::BTreeMap;

use dsync_core::compat::format::Format;

/// Format 3.
pub(super) const THIRD: Format = Format(3);
/// Format 4.
pub(super) const FOURTH: Format = Format(4);
/// Format 5.
pub(super) const FIFTH: Format = Format(5);
/// Format 6.
pub(super) const SIXTH: Format = Format(6);
/// The time of day at the beginning of cluster time, about.
pub(super) const EPOCH_MS: u64 = 1_800_000_000_000;

/// An enum whose variants a log must have.
pub trait Variants {
    /// Those that it must have, each from a format on.
    const ALL: &'static [(Format, &'static str)];
    /// The variant that this is.
    fn variant(&self) -> &'static str;
}

/// Lists the variants of enums. One that is new does not compile before it stands here: either a log must
/// have it, and the source of commands brings it about, or it stands behind `never:`, with the reason.
/// Earlier formats do not have those behind `since N:`.
macro_rules! variants {
    ($($type:ident { $($variant:ident)* $(, since $since:literal: $($later:ident)*)* $(; never: $($never:ident)*)? })*) => { $(
        impl $crate::released::covered::Variants for $type {
            const ALL: &'static [(Format, &'static str)] = &[
                $((Format::FIRST, concat!(stringify!($type), "::", stringify!($variant))),)*
                $($((Format($since), concat!(stringify!($type), "::", stringify!($later))),)*)*
            ];

            fn variant(&self) -> &'static str {
                match self {
                    $($(Self::$later { .. } =>
                        concat!(stringify!($type), "::", stringify!($later)),)*)*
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
        let due = T::ALL.iter().filter(|(since, _)| format >= *since).map(|(_, name)| *name);
        self.missing_of(&due.collect::<Vec<_>>())
    }

    /// Those of a list that did not come.
    pub fn missing_of(&self, all: &[&'static str]) -> Vec<&'static str> {
        all.iter().filter(|name| !self.0.contains_key(*name)).copied().collect()
    }
}
