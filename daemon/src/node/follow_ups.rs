//! Tells the other nodes of a refused follow-up. See [`dsync_core::queue::follow_ups`].

use std::time::Duration;

use dsync_core::queue::follow_ups::FollowUpNews;
use futures::future::join_all;

use super::Parts;

/// How long to wait for the other nodes. One that does not answer is unlikely to get the task's
/// next request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Tells all known nodes in parallel, because nodes of any role serve SQS.
pub(super) async fn announce(parts: &Parts, news: FollowUpNews) {
    let news = &news;
    let tell = |address: String| async move {
        let peer = parts.discovery.connect(&address).await?;
        peer.follow_up(news.clone(), TIMEOUT).await.ok()?.ok()
    };
    let told = join_all(parts.other_addresses().into_iter().map(tell));
    if tokio::time::timeout(TIMEOUT, told).await.is_err() {
        tracing::debug!("a node has not confirmed the news of a follow-up");
    }
}
