//! Compares the counts of queues with their jobs, which only reads, in every store.

use dsync_core::doctor::QueuesObservation;
use dsync_core::node::Role;
use dsync_core::queue::{Query, QueryResult};
use tokio::time::Instant;

use crate::ctx::Ctx;

use super::node_client::ReachedNode;
use super::observe::EACH;

/// Maximum number of queues that are checked.
const MOST: u32 = 100;

/// Audits the first queues through one node that serves them, for at most a second.
pub(super) async fn audit(ctx: &Ctx, met: &[ReachedNode]) -> Option<QueuesObservation> {
    let serves = |one: &&ReachedNode| one.info.role == Role::Queue && one.info.state == "serving";
    let route = &met.iter().find(serves)?.route;
    let until = Instant::now() + EACH;
    let page = Query::Queues { prefix: String::new(), after: None, limit: MOST };
    let QueryResult::Queues { items, more } = route.queues(ctx, page, EACH).await? else {
        return None;
    };
    let mut observed = QueuesObservation { more, ..QueuesObservation::default() };
    for queue in items.into_iter().map(|stats| stats.queue) {
        let left = until.saturating_duration_since(Instant::now());
        let asked = route.queues(ctx, Query::Audit { queue: queue.clone() }, left).await;
        let Some(QueryResult::Audit(found)) = asked else {
            observed.late = Some(queue);
            break;
        };
        observed.audited += 1;
        if !found.is_empty() {
            observed.findings.push((queue, found));
        }
    }
    Some(observed)
}
