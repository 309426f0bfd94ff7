//! Access control: rights of clients, and names of nodes in certificates.

use std::fmt;

mod cluster_tokens;
mod hint;
mod member;
mod tokens;

pub use cluster_tokens::{ClusterTokens, Creation};
pub use hint::{any_token_hint, token_creation_hint};
pub use member::Member;
pub use tokens::{
    Entry, Revocation, TOKENS_FAILURE, TOKENS_LISTED, TOKENS_NAMED, TokenList, check_name, hex,
    scoped_tokens_file,
};

/// The permission level of a client. Each right includes the lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Right {
    /// Read metrics and the health of nodes, but no data.
    Monitor,
    /// Read state, lists and values.
    Reader,
    /// Take locks, push and pop jobs, change cached keys.
    Writer,
    /// Take locks away from others, delete whole queues, change the cluster.
    Admin,
}

impl Right {
    /// All rights, the lowest first.
    pub const ALL: [Self; 4] = [Self::Monitor, Self::Reader, Self::Writer, Self::Admin];

    /// Returns the name used in arguments, files and messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Monitor => "monitor",
            Self::Reader => "reader",
            Self::Writer => "writer",
            Self::Admin => "admin",
        }
    }

    /// Finds a right by its name.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.as_str() == text)
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_are_ordered_and_parse_from_their_names() {
        assert!(Right::Reader < Right::Writer && Right::Writer < Right::Admin);
        for right in Right::ALL {
            assert_eq!(Right::parse(right.as_str()), Some(right));
        }
        assert_eq!(Right::parse("root"), None);
    }
}
