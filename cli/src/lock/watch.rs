//! Printing the events of locks as they happen.

use std::time::Duration;

use dsync::api::{EventPage, LockRequest};
use dsync_core::Code;
use dsync_core::lock::Event;
use dsync_ops::Answer as _;
use dsync_ops::lock::LockEvent;

use super::{Ctx, unexpected_reply_failure};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;

/// Maximum wait of one long poll.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a retry during an outage.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The locks that are watched.
pub(super) trait Watched {
    /// Prints the current state of the watched locks.
    async fn print_state(&mut self, ctx: &Ctx) -> Result<()>;
    /// Returns whether to print this event.
    fn wants(&mut self, event: &Event) -> bool;
    /// Updates the state that `wants` depends on. Called before each long poll for events.
    async fn refresh(&mut self, ctx: &Ctx) -> Result<()>;
}

/// Prints the locks and then streams their events, until the reader of stdout goes away. After the
/// first listing has succeeded, requests are retried through any outage.
pub(super) async fn print_state_and_follow_events(
    ctx: &Ctx,
    mut watched: impl Watched,
) -> Result<Exit> {
    let mut next = print_state_or_next_events(ctx, None, &mut watched).await?;
    let mut in_outage = false;
    loop {
        // A watch runs until it is stopped, so the time limit applies to each page.
        ctx.renew_time();
        ctx.extend_deadline(LONG_POLL_TIMEOUT);
        let result = tokio::select! {
            result = print_state_or_next_events(ctx, next, &mut watched) => result,
            () = ctx.out.wait_until_reader_gone() => return Ok(Exit::Done),
        };
        match result {
            Err(failure) if is_outage(&failure) => {
                if !std::mem::replace(&mut in_outage, true) {
                    ctx.out.note(&format!("{}; still watching", failure.fault.message));
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            other => (next, in_outage) = (other?, false),
        }
    }
}

fn is_outage(failure: &Failure) -> bool {
    failure.fault.retryable || matches!(failure.fault.code, Code::Timeout | Code::Unavailable)
}

/// Prints one page of events starting at index `from`, or the current state if `from` is `None`.
/// Returns the value of `from` for the next call.
async fn print_state_or_next_events(
    ctx: &Ctx,
    from: Option<u64>,
    watched: &mut impl Watched,
) -> Result<Option<u64>> {
    let Some(from) = from else {
        // Get the event index before listing the locks, so that no change is missed.
        let next = fetch_events(ctx, 0, Duration::ZERO).await?.next_index;
        return watched.print_state(ctx).await.map(|()| Some(next));
    };
    watched.refresh(ctx).await?;
    let page = fetch_events(ctx, from, LONG_POLL_TIMEOUT).await?;
    if page.gap {
        ctx.out.note("some events were missed; listing again");
        return Ok(None);
    }
    for one in page.items.iter().filter(|one| watched.wants(&one.event)) {
        ctx.out.show_next(&LockEvent::from_details(one).view())?;
    }
    Ok(Some(page.next_index))
}

async fn fetch_events(ctx: &Ctx, from_index: u64, wait: Duration) -> Result<EventPage> {
    let request = LockRequest::Events { from_index, wait_ms: human::millis(wait) };
    let answer = ctx.send_waiting_lock_request(request, wait).await?;
    answer.result?.into_events().ok_or_else(|| unexpected_reply_failure(&answer.served_by))
}
