//! Compares the counts of queues with their jobs, which only reads, in every store.

use dsync_core::doctor::QueuesSeen;
use dsync_core::node::Role;
use dsync_core::queue::{Query, Seen};
use tokio::time::Instant;

use crate::ctx::Ctx;

use super::node_client::ReachedNode;
use super::observe::EACH;

/// Maximum number of queues that are checked.
const MOST: u32 = 100;

/// Audits the first queues through one node that serves them, for at most a second.
pub(super) async fn audit(ctx: &Ctx, met: &[ReachedNode]) -> Option<QueuesSeen> {
    let serves = |one: &&ReachedNode| one.info.role == Role::Queue && one.info.state == "serving";
    let way = &met.iter().find(serves)?.way;
    let until = Instant::now() + EACH;
    let page = Query::Queues { prefix: String::new(), after: None, limit: MOST };
    let Seen::Queues { items, more } = way.queues(ctx, page, EACH).await? else { return None };
    let mut seen = QueuesSeen { more, ..QueuesSeen::default() };
    for queue in items.into_iter().map(|stats| stats.queue) {
        let left = until.saturating_duration_since(Instant::now());
        let asked = way.queues(ctx, Query::Audit { queue: queue.clone() }, left).await;
        let Some(Seen::Audit(found)) = asked else {
            seen.late = Some(queue);
            break;
        };
        seen.audited += 1;
        if !found.is_empty() {
            seen.findings.push((queue, found));
        }
    }
    Some(seen)
}
