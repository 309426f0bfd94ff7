//! Printing the events of locks as they happen.

use std::time::Duration;

use dsync::api::{EventPage, LockRequest};
use dsync_core::Code;
use dsync_core::lock::Event;
use dsync_ops::Answer as _;
use dsync_ops::lock::LockEvent;

use super::{Ctx, unexpected};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;

/// Maximum wait of one long poll.
const SLICE: Duration = Duration::from_secs(5);
/// Pause before a retry during an outage.
const PAUSE: Duration = Duration::from_millis(250);

/// The locks that are watched.
pub(super) trait Watched {
    /// Prints how they stand.
    async fn list(&mut self, ctx: &Ctx) -> Result<()>;
    /// Whether to print this event.
    fn wants(&mut self, event: &Event) -> bool;
    /// Called before each wait.
    async fn refresh(&mut self, ctx: &Ctx) -> Result<()>;
}

/// Prints the locks and then their events, until stdout has no reader any more. Once it has begun, it outlasts any outage.
pub(super) async fn follow(ctx: &Ctx, mut watched: impl Watched) -> Result<Exit> {
    let (mut next, mut is_out) = (step(ctx, None, &mut watched).await?, false);
    loop {
        // A watch runs until it is stopped, so the time limit applies to each page.
        ctx.renew_time();
        ctx.extend(SLICE);
        let stepped = tokio::select! {
            stepped = step(ctx, next, &mut watched) => stepped,
            () = ctx.out.unread() => return Ok(Exit::Done),
        };
        match stepped {
            Err(failure) if is_outage(&failure) => {
                if !std::mem::replace(&mut is_out, true) {
                    ctx.out.note(&format!("{}; still watching", failure.fault.message));
                }
                tokio::time::sleep(PAUSE).await;
            }
            other => (next, is_out) = (other?, false),
        }
    }
}

fn is_outage(failure: &Failure) -> bool {
    failure.fault.retryable || matches!(failure.fault.code, Code::Timeout | Code::Unavailable)
}

/// Prints one page of events from this index on, or without one the listing. Returns where to go on.
async fn step(ctx: &Ctx, from: Option<u64>, watched: &mut impl Watched) -> Result<Option<u64>> {
    let Some(from) = from else {
        // The events start before the listing, so that no change is missed.
        let next = page(ctx, 0, Duration::ZERO).await?.next_index;
        return watched.list(ctx).await.map(|()| Some(next));
    };
    watched.refresh(ctx).await?;
    let page = page(ctx, from, SLICE).await?;
    if page.gap {
        ctx.out.note("some events were missed; listing again");
        return Ok(None);
    }
    for one in page.items.iter().filter(|one| watched.wants(&one.event)) {
        ctx.out.show_next(&LockEvent::of(one).view())?;
    }
    Ok(Some(page.next_index))
}

async fn page(ctx: &Ctx, from_index: u64, wait: Duration) -> Result<EventPage> {
    let request = LockRequest::Watch { from_index, wait_ms: human::millis(wait) };
    let answer = ctx.lock_waiting(request, wait).await?;
    answer.result?.into_events().ok_or_else(|| unexpected(&answer.served_by))
}
