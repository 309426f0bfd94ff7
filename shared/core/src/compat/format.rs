//! The format level: defines what nodes may write, so that all nodes of a cluster can read it.
//!
//! During a rolling upgrade, nodes of two versions run side by side, and the earlier version may be
//! started again. So new records, and new rules for old records, are used only when all nodes
//! support them:
//! - G1 The active level never falls, and rises only by a log entry, which all nodes apply at the
//!   same index.
//! - G2 It rises only when every member has announced the new level, including members that are
//!   down.
//! - G3 A new cluster starts at the lowest level that its nodes announced when it formed.
//!
//! Levels below [`Format::OLDEST_SERVED`] are exempt from G2: their programs cannot connect, so the
//! first leader raises the level to that one, and no further. See [`crate::migrate`].
//!
//! [`Rule`] lists what each later format introduces. `docs/contribute/formats.md` explains how to
//! add a rule.

mod upgrade;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::upgrade::{Member, Upgrade, pending_upgrade_message};

/// A format level.
///
/// `docs/contribute/formats.md` lists what each level introduces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Format(pub u16);

impl Format {
    /// The lowest level, which is assumed for nodes that do not announce one.
    pub const FIRST: Self = Self(1);
    /// The highest level that this program supports.
    pub const LATEST: Self = Self(8);
    /// The lowest level that this program serves. Data of earlier levels is replayed and then
    /// raised to this one, and their programs are refused in the handshake.
    pub const OLDEST_SERVED: Self = Self(7);

    /// Returns whether `rule` applies in this format.
    #[doc(hidden)]
    pub fn has(self, rule: impl Introduced) -> bool {
        self >= rule.since()
    }

    /// Checks that this program supports the level.
    ///
    /// # Errors
    /// Returns a message with upgrade advice if the level requires a later version.
    pub fn check(self) -> Result<Self, String> {
        if self <= Self::LATEST {
            return Ok(self);
        }
        Err(format!(
            "the cluster uses format {self}, but this version of dsd supports formats up to {}: \
             run the later version on this node",
            Self::LATEST
        ))
    }
}

/// A rule that one format introduces, and that all later formats keep.
pub trait Introduced {
    /// Returns the first format that has this rule.
    fn since(self) -> Format;
}

/// Defaults to the latest format, so that a new state machine uses the latest rules.
impl Default for Format {
    fn default() -> Self {
        Self::LATEST
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Defines an enum of rules from a table of formats and the rules that each one introduces.
macro_rules! rules {
    (
        $(#[$meta:meta])* pub enum $name:ident;
        $($format:expr => { $($(#[$doc:meta])+ $rule:ident,)* })*
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($($(#[$doc])+ $rule,)*)*
        }

        impl $name {
            /// All rules, with their names.
            pub const ALL: &[(&str, Self)] = &[$($((stringify!($rule), Self::$rule),)*)*];
        }

        impl $crate::compat::format::Introduced for $name {
            fn since(self) -> $crate::compat::format::Format {
                match self {
                    $($(Self::$rule => $format,)*)*
                }
            }
        }
    };
}
pub(crate) use rules;

rules! {
    /// A record or a behavior that some of the served formats lack.
    ///
    /// Rules are never stored or sent, so they can be renamed and reordered. The format of a
    /// released rule must not change, because logs would then replay to other states.
    pub enum Rule;
    Format(8) => {
        /// The cache stores the places that the operator has declared, and pins no data.
        DeclaredPlaces,
        /// A blocking pop is provisional until it is delivered.
        ProvisionalPops,
        /// A shortened Redis key keeps its whole name.
        WholeKeyNames,
        /// A late flush or invalidation spares newer values.
        LateRemovals,
        /// A token may have the role `monitor`.
        MonitorTokens,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrate::Replay;

    #[test]
    fn rule_applies_in_its_format_and_all_later_ones() {
        let holds = [1, 2, 3, 4].map(|number| Format(number).has(Replay::Levels));
        assert_eq!(holds, [false, false, true, true]);
    }

    #[test]
    fn unsupported_format_is_refused_with_upgrade_advice() {
        assert_eq!(Format::LATEST.check(), Ok(Format::LATEST));
        let why = Format(Format::LATEST.0 + 1).check().unwrap_err();
        assert!(why.contains("uses format 9") && why.contains("up to 8: run the later"), "{why}");
    }
}
