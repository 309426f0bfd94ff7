//! Messages that carry a cluster's access tokens. Each list is a
//! [`dsync_core::access::ClusterTokens`] in text form.

use dsync_core::compat::record::Record;

/// Tokens and revocations for a node to merge into its own list.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct TokenChange {
    /// The entries to add. If this is empty, the request only reads the node's list.
    pub list: String,
}

/// A node's access tokens, reported after any change has been stored.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct TokenReport {
    /// The cluster's tokens and all revocations.
    pub list: String,
    /// The node's named tokens that are not revoked, including expired ones and those in its
    /// `TOKENS_FILE`.
    pub accepted: String,
}

/// A message that two nodes exchange until their token lists are equal.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct TokenNews {
    /// The digest of the sender's list.
    pub digest: u128,
    /// The sender's token list. Empty unless the receiver is known to have a different digest.
    pub list: String,
}
