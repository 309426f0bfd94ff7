//! Printing the events of locks as they happen.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::Event;
use dsync_ops::Answer as _;
use dsync_ops::lock::LockEvent;

use crate::error::Result;
use crate::output::human;

use super::{Ctx, unexpected};

/// Maximum wait of one long poll.
const SLICE: Duration = Duration::from_secs(5);

/// Selects events.
pub(super) trait EventFilter {
    /// Whether to print this event.
    fn wants(&mut self, event: &Event) -> bool;

    /// Called before each wait.
    async fn refresh(&mut self, ctx: &Ctx) -> Result<()>;
}

/// One page of events.
struct Page {
    items: Vec<Event>,
    next: u64,
    gap: bool,
}

/// The index of the next event.
pub(super) async fn events_from_now(ctx: &Ctx) -> Result<u64> {
    Ok(page(ctx, 0, Duration::ZERO).await?.next)
}

/// Prints events from this index on. If events were missed, returns the index to continue from;
/// `None` if stdout has no reader any more.
pub(super) async fn follow(
    ctx: &Ctx,
    from: u64,
    filter: &mut impl EventFilter,
) -> Result<Option<u64>> {
    let mut next = from;
    loop {
        // A watch runs until it is stopped, so the time limit applies to each page.
        ctx.renew_time();
        ctx.extend(SLICE);
        // As for a page, a node that is briefly unreachable does not end the watch.
        match filter.refresh(ctx).await {
            Err(failure) if !failure.fault.retryable => return Err(failure),
            Ok(()) | Err(_) => {}
        }
        let page = tokio::select! {
            page = page(ctx, next, SLICE) => page?,
            () = ctx.out.unread() => return Ok(None),
        };
        if page.gap {
            ctx.out.note("some events were missed; listing again");
            return Ok(Some(page.next));
        }
        for one in &page.items {
            if filter.wants(one) {
                ctx.out.show_next(&LockEvent::of(one).view())?;
            }
        }
        next = page.next;
    }
}

/// One long poll. It is retried until the time limit if a node is briefly unreachable.
async fn page(ctx: &Ctx, from_index: u64, wait: Duration) -> Result<Page> {
    loop {
        let request = LockRequest::Events { from_index, wait_ms: human::millis(wait) };
        let answer = match ctx.lock_waiting(request, wait).await {
            Ok(answer) => answer,
            Err(failure) if failure.fault.retryable && ctx.left() > Duration::from_millis(200) => {
                ctx.out.detail(&format!("retrying: {}", failure.fault.message));
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        return match answer.result {
            Ok(LockReply::Events { items, next_index, gap }) => {
                Ok(Page { items, next: next_index, gap })
            }
            _ => Err(unexpected(&answer.served_by)),
        };
    }
}
