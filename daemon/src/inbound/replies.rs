//! Keeps the replies to clients within their budget.
//!
//! The size of a reply is known only when it is there, and a megabyte for every request that waits would leave room
//! for a handful. So a reply without room is dropped at once. The request is then made again, after its memory was taken:
//! a pop gets the same jobs by its id. The other changes have small replies, which count as lost.
//!
//! The jobs of a pop that acknowledges are gone if that takes too long. One copy of such a reply is always kept.

use dsync::api::{
    AdminRequest, CacheRequest, LockRequest, NodeAnswer, QueueRequest, ServiceRequest,
};
use dsync::codec::Size;
use dsync_core::Effect;
use dsync_core::budget::MESSAGE;
use dsync_core::error::Fault;
use dsync_core::queue::Command;
use dsync_core::spec::{Idempotency, RequestKind};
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

/// A request whose reply is counted.
pub(crate) trait Budgeted: ServiceRequest<Reply: Serialize> {
    /// Its id, if its reply has jobs that are in no queue any more.
    fn last_copy(&self) -> Option<u128> {
        None
    }
}

impl Budgeted for LockRequest {}
impl Budgeted for CacheRequest {}
impl Budgeted for AdminRequest {}
impl Budgeted for QueueRequest {
    fn last_copy(&self) -> Option<u128> {
        let Self::Do { command: Command::Pop { request, ack: true, .. }, .. } = self else {
            return None;
        };
        Some(*request)
    }
}

/// Gets the answer to a request, and adds its memory to `kept`.
pub(crate) async fn within_budget<'a, R: Budgeted>(
    kept: &Share,
    (request, until): (R, Instant),
    ask: impl Fn(R) -> BoxFuture<'a, NodeAnswer<R::Reply>>,
) -> NodeAnswer<R::Reply> {
    let size = |answer: &NodeAnswer<R::Reply>| {
        let bytes = answer.result.as_ref().map_or(0, |reply| Size::of(reply).in_memory());
        let is_counted = bytes > UNCOUNTED && kept.bytes() < KEPT_MAX;
        if is_counted { bytes } else { 0 }
    };
    let lost = |mut answer: NodeAnswer<R::Reply>, effect| {
        answer.result = Err(Fault { effect, ..crowded("replies") });
        answer
    };
    let spec = request.spec();
    let is_read = spec.idempotency == Idempotency::ReadOnly;
    if !is_read && !matches!(spec.kind, RequestKind::Pop | RequestKind::Load) {
        let answer = ask(request).await;
        return if kept.try_grow(size(&answer)) { answer } else { lost(answer, Effect::Unknown) };
    }
    let (reserved, mut dropped) = (kept.account().share(), None);
    loop {
        let mut answer = ask(request.clone()).await;
        if let (Err(fault), Some(_), false) = (&mut answer.result, dropped, is_read) {
            fault.effect = Effect::Unknown;
        }
        let bytes = size(&answer);
        if reserved.try_grow(bytes.saturating_sub(reserved.bytes())) {
            kept.join(&reserved);
            return answer;
        }
        if request.last_copy().is_some_and(|id| kept.exempt(id)) {
            return answer;
        }
        let answer = lost(answer, if is_read { Effect::None } else { Effect::Unknown });
        reserved.shrink_to(0);
        // The store must still know the id then.
        let since = dropped.get_or_insert_with(Instant::now).elapsed();
        let known = (spec.idempotency.window() / 2).saturating_sub(since);
        let within = known.min(until.saturating_duration_since(Instant::now()));
        if within.is_zero() || !reserved.grow(bytes, usize::MAX, within).await {
            return answer;
        }
    }
}
