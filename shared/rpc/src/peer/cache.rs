//! Requests between cache nodes.

use dsync_core::cache::command::{StoreReply, StoreRequest};
use dsync_core::cache::op::Key;
use dsync_core::resp::pubsub::{Counts, Inquiry};
use serde::{Deserialize, Serialize};

/// A request of one cache node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheCall {
    /// A request for the leader. Another node forwards it.
    Store {
        /// The request.
        request: StoreRequest,
        /// How often the request has been sent from one node to another.
        hops: u8,
    },
    /// Asks how often the node's clients have used these keys lately.
    Reads(Vec<Key>),
    /// Asks about the subscriptions of the node's Redis clients.
    Subscriptions(Inquiry),
}

/// The reply of a cache node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheAnswer {
    /// Reply to `Store`.
    Store(StoreReply),
    /// Reply to `Reads`: a count for each key.
    Reads(Vec<u8>),
    /// Reply to `Subscriptions`, or `None` if it would be too long.
    Subscriptions(Option<Counts>),
}
