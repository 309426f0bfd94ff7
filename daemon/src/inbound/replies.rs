//! Keeps the replies to clients within their budget.
//!
//! The size of a reply is known only when it is there, and a megabyte for every request that waits would leave room
//! for a handful. So a reply without room is dropped at once. A read is then made again, after its memory was taken.
//! The reply to a change counts as lost: clients get that again by the id of their request.

use dsync::api::{NodeAnswer, ServiceRequest};
use dsync::codec::Size;
use dsync_core::Effect;
use dsync_core::budget::MESSAGE;
use dsync_core::error::Fault;
use futures::future::BoxFuture;
use serde::Serialize;
use tokio::time::Instant;

use super::memory::Share;

/// Smaller messages are not counted: `MAX_IN_FLIGHT` limits them.
pub(crate) const UNCOUNTED: usize = 2 * 1024;
/// No verb keeps more of the replies that it has got. One that reads more goes through pages.
const KEPT_MAX: usize = 12 * MESSAGE;

/// The error for a caller whose request or reply has no room.
pub(crate) fn crowded(what: &str) -> Fault {
    Fault::unavailable(format!("this node has no memory for more {what} now"))
        .hint("try again; send less at once, and read replies as they come")
}

/// Gets the answer to a request, and adds its memory to `kept`.
pub(crate) async fn within_budget<'a, R: ServiceRequest<Reply: Serialize>>(
    kept: &Share,
    (request, until): (R, Instant),
    ask: impl Fn(R) -> BoxFuture<'a, NodeAnswer<R::Reply>>,
) -> NodeAnswer<R::Reply> {
    let size = |answer: &NodeAnswer<R::Reply>| {
        let bytes = answer.result.as_ref().map_or(0, |reply| Size::of(reply).in_memory());
        let is_counted = bytes > UNCOUNTED && kept.bytes() < KEPT_MAX;
        if is_counted { bytes.min(MESSAGE) } else { 0 }
    };
    if !request.rules().is_read() {
        let mut answer = ask(request).await;
        if !kept.try_grow(size(&answer)) {
            answer.result = Err(Fault { effect: Effect::Unknown, ..crowded("replies") });
        }
        return answer;
    }
    let reserved = kept.account().share();
    loop {
        let mut answer = ask(request.clone()).await;
        let bytes = size(&answer);
        if reserved.try_grow(bytes.saturating_sub(reserved.bytes())) {
            kept.join(&reserved);
            return answer;
        }
        answer.result = Err(crowded("replies"));
        reserved.shrink_to(0);
        if !reserved.grow(bytes, usize::MAX, until).await {
            return answer;
        }
    }
}
