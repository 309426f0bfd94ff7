//! Finds the position of a `SCAN` cursor that another node has issued.
//!
//! Redis clients treat a cursor as a number, which is too short to hold a key. So the issuing node
//! remembers the key, and the node that receives the next call asks for it.

use std::time::Duration;

use dsync_core::cache::op::Key;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::Parts;

/// How long to wait for each node's answer: less than the usual timeouts of Redis clients.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks all known nodes in parallel, and returns as soon as one has the cursor, so that an
/// unresponsive node does not delay scans begun elsewhere. Nodes of any role can issue cursors.
pub(super) async fn find(parts: &Parts, cursor: u64) -> Option<Key> {
    let lookup = |address: String| async move {
        let peer = parts.discovery.connect(&address).await?;
        peer.scan_cursor(cursor, LOOKUP_TIMEOUT).await.ok()?.ok()?
    };
    let lookups: FuturesUnordered<_> = parts.other_addresses().into_iter().map(lookup).collect();
    lookups.filter_map(std::future::ready).next().await
}
