//! Sends requests to other cache nodes and the backing store, and dispatches those of peers.

pub(super) mod peer_requests;
pub(super) mod peers;
pub(super) mod store_calls;
