//! The tokens of a cluster on the wire. Each list is the text of a [`dsync_core::access::ClusterTokens`].

use dsync_core::record::Record;

/// Tokens and revocations that a node adds to its own.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct TokenChange {
    /// The additions; empty: the list is only read.
    pub list: String,
}

/// The tokens of a node, after they were stored.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct TokenReport {
    /// Those of the cluster, and all revocations.
    pub list: String,
    /// Those that it accepts: with the ones in its `TOKENS_FILE`.
    pub accepted: String,
}

/// What two nodes tell each other until their lists are equal.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct TokenNews {
    /// The digest of the sender's list.
    pub digest: u128,
    /// That list; empty unless the receiver is known to have another digest.
    pub list: String,
}
