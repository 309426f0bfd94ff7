//! Keeps replies to clients within the memory budget.
//!
//! The size of a reply is not known in advance, and reserving a megabyte for every waiting request
//! would allow only a handful of them. So a reply that does not fit is dropped immediately. A read,
//! pop or load is then repeated once the memory has been reserved; a repeated pop returns the same
//! jobs because it has the same id. Other writes usually have small replies. If such a reply does
//! not fit, the client is told that the outcome is unknown.
//!
//! A pop that also acknowledges its jobs would lose them if the retry came too late, so one copy of
//! its reply is always kept.

use dsync::api::{
    AdminRequest, CacheRequest, LockRequest, NodeAnswer, QueueRequest, ServiceRequest,
};
use dsync::codec::Size;
use dsync_core::Effect;
use dsync_core::limits::budget::MESSAGE;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::spec::{Idempotency, RequestKind};
use dsync_core::queue::Command;
use futures::future::BoxFuture;
use serde::Serialize;
use tokio::time::Instant;

use super::memory::Share;

/// Messages up to this size are not charged to a budget, because `MAX_IN_FLIGHT` bounds them.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 2 * 1024;
/// Once an operation has been charged this many reply bytes, its further replies are not charged.
/// An operation that reads more is expected to process and drop its replies page by page.
const KEPT_MAX: usize = 12 * MESSAGE;

/// Returns the error for a request or reply that does not fit into its memory budget.
pub(crate) fn out_of_memory_fault(what: &str) -> CausedFault {
    CausedFault::unavailable(format!("this node is temporarily out of memory for {what}"))
        .hint("try again with fewer or smaller concurrent requests, and read replies promptly")
}

/// A request whose reply is charged to the memory budget.
pub(crate) trait Budgeted: ServiceRequest<Reply: Serialize> {
    /// Returns the request id if the reply holds the only copy of jobs that have left their queue.
    fn request_id_if_reply_is_only_copy(&self) -> Option<u128> {
        None
    }
}

impl Budgeted for LockRequest {}
impl Budgeted for CacheRequest {}
impl Budgeted for AdminRequest {}
impl Budgeted for QueueRequest {
    fn request_id_if_reply_is_only_copy(&self) -> Option<u128> {
        let Self::Do { command: Command::Pop { request, ack: true, .. }, .. } = self else {
            return None;
        };
        Some(*request)
    }
}

/// Executes `request` with `ask`, and charges the memory of the reply to `kept`.
pub(crate) async fn call_within_reply_memory_budget<'a, R: Budgeted>(
    kept: &Share,
    request: R,
    until: Instant,
    ask: impl Fn(R) -> BoxFuture<'a, NodeAnswer<R::Reply>>,
) -> NodeAnswer<R::Reply> {
    let size = |answer: &NodeAnswer<R::Reply>| {
        let bytes = answer.result.as_ref().map_or(0, |reply| Size::of(reply).memory_bytes());
        let is_counted = bytes > UNCOUNTED_BYTES_MAX && kept.bytes() < KEPT_MAX;
        if is_counted { bytes } else { 0 }
    };
    let lost = |mut answer: NodeAnswer<R::Reply>, effect| {
        answer.result = Err(CausedFault { effect, ..out_of_memory_fault("replies") });
        answer
    };
    let spec = request.spec();
    let is_read = spec.idempotency == Idempotency::ReadOnly;
    if !is_read && !matches!(spec.kind, RequestKind::Pop | RequestKind::Load) {
        let answer = ask(request).await;
        return if kept.try_grow(size(&answer)) { answer } else { lost(answer, Effect::Unknown) };
    }
    let reserved = kept.account().new_reservation();
    let mut dropped = None;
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
        if request
            .request_id_if_reply_is_only_copy()
            .is_some_and(|id| kept.try_exempt_from_budget(id))
        {
            return answer;
        }
        let answer = lost(answer, if is_read { Effect::None } else { Effect::Unknown });
        reserved.shrink_to(0);
        // Retry only while the store still remembers the request id.
        let since = dropped.get_or_insert_with(Instant::now).elapsed();
        let known = (spec.idempotency.window() / 2).saturating_sub(since);
        let within = known.min(until.saturating_duration_since(Instant::now()));
        if within.is_zero() || !reserved.grow(bytes, usize::MAX, within).await {
            return answer;
        }
    }
}
