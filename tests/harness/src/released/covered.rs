//! Tracks which variants of commands and outcomes a log covers. A log that lacks some is not
//! recorded.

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
/// Format 7.
pub(super) const SEVENTH: Format = Format(7);
/// The approximate Unix time at which cluster time is zero.
pub(super) const EPOCH_MS: u64 = 1_800_000_000_000;

/// An enum whose variants a log must have.
pub trait Variants {
    /// The required variants, each with the first format that has it.
    const ALL: &'static [(Format, &'static str)];
    /// Returns the name of this value's variant.
    fn variant(&self) -> &'static str;
}

/// Lists the variants of enums, so that a new variant does not compile until it is added here.
///
/// Either the command generator must produce the variant, or it is listed after `never:` with a
/// reason. Variants after `since N:` do not exist before format N.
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

/// How often each variant has occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Covered(BTreeMap<&'static str, u64>);

impl Covered {
    /// Counts an occurrence of a variant.
    pub fn count_variant(&mut self, one: &impl Variants) {
        self.count_behavior(one.variant());
    }

    /// Counts an occurrence of a behavior that has no variant of its own.
    pub fn count_behavior(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    /// Returns the variants of `T` that exist in `format` but have not occurred.
    pub fn missing<T: Variants>(&self, format: Format) -> Vec<&'static str> {
        let due = T::ALL.iter().filter(|(since, _)| format >= *since).map(|(_, name)| *name);
        self.missing_of(&due.collect::<Vec<_>>())
    }

    /// Returns the names in `all` that have not occurred.
    pub fn missing_of(&self, all: &[&'static str]) -> Vec<&'static str> {
        all.iter().filter(|name| !self.0.contains_key(*name)).copied().collect()
    }
}
