//! Sends requests that expire, with their expiry in the time of the receiving node.

use std::time::Duration;

use dsync_core::protocol::error::Cause;
use dsync_core::protocol::expiry::RemoteClock;
use tokio::time::Instant;

use super::{CallError, NodeConnection};
use crate::api::{Expiry, NodeAnswer, RequestHeader, ServiceRequest};

/// The age at which the last reading of the node's clock counts as stale. The allowance for clock
/// drift then makes requests expire noticeably early.
const READING_AGE_MAX: Duration = Duration::from_secs(10);

impl NodeConnection {
    /// Sends a request that must not be executed from `expires` on.
    ///
    /// After a long silence, the estimate of the node's clock is so early that the node may refuse
    /// a new request. That refusal carries the node's time, so the request is sent again at once.
    pub(super) async fn send_expiring<R: ServiceRequest>(
        &self,
        head: RequestHeader,
        request: R,
        limit: Duration,
        expires: Instant,
    ) -> Result<NodeAnswer<R::Reply>, CallError> {
        let begun = Instant::now();
        let is_stale = begun - self.shared.node_clock.lock().received > READING_AGE_MAX;
        let mut spare = is_stale.then(|| Box::new(request.clone()));
        let (mut request, mut left) = (request, limit);
        loop {
            let expiry = Expiry::OnConnection(self.shared.node_clock.lock().time_at(expires));
            let mut answer =
                self.exchange(RequestHeader { expiry, ..head.clone() }, request, left).await?;
            let received = Instant::now();
            if let Some(remote_ms) = answer.fields.clock_ms.take() {
                *self.shared.node_clock.lock() = RemoteClock { remote_ms, received };
            }
            left = limit.saturating_sub(received - begun);
            let is_refused = answer.result.as_ref().is_err_and(|fault| {
                fault.cause() == Some(&Cause::Expired) && fault.effect == dsync_core::Effect::None
            });
            match spare.take() {
                Some(again) if is_refused && received < expires && !left.is_zero() => {
                    request = *again;
                }
                Some(_) | None => return Ok(answer),
            }
        }
    }
}
