//! Implements the traits through which the client library sends the lock requests of `dsctl`.

use std::cell::RefCell;
use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::{AcquireRequest, Service};
use dsync::wait::Waiter;
use dsync_core::lock::Outcome;
use dsync_core::lock::wait::Limits;
use dsync_ops::lock::refusal::not_granted_error;

use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::{Failure, Result};
use crate::lock::refusal;

/// Minimum time that polls must keep failing before dsctl gives up waiting for a lock, unless the
/// command's deadline comes first.
const NO_ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time reserved before the command's deadline for the reply to the last poll.
const LAST_POLL_MARGIN: Duration = Duration::from_millis(200);

impl Service for Ctx {
    type Failure = Failure;

    async fn ask(&self, request: LockRequest) -> Result<(LockReply, String)> {
        let answer = self.lock(request).await?;
        Ok((answer.result?, answer.served_by))
    }

    fn refusal(&self, outcome: &Outcome, what: &str) -> Failure {
        refusal::failure_for_outcome(outcome, what).with_request_id(self.request_id)
    }

    async fn not_granted(&self, outcome: &Outcome, request: &AcquireRequest) -> Failure {
        let failure = not_granted_error(self, outcome, request).await.into();
        refusal::add_hint_if_owner_holds_lock(failure, outcome, &request.owner)
    }

    fn unexpected(&self, served_by: &str) -> Failure {
        unexpected_reply_failure(served_by)
    }
}

/// Sends the requests of a `dsctl` command that is waiting for a lock.
#[derive(Debug)]
pub(crate) struct CommandWaiter<'a> {
    ctx: &'a Ctx,
    /// NODE_ID of the node that sent the latest reply.
    pub(super) served_by: RefCell<String>,
}

impl<'a> CommandWaiter<'a> {
    pub(crate) fn new(ctx: &'a Ctx) -> Self {
        Self { ctx, served_by: RefCell::default() }
    }

    /// Returns wait limits that cover the command's remaining time. Within that time, an outage
    /// shorter than `lease` does not end the wait, because the session may survive it.
    pub(crate) fn limits(&self, lease: Duration) -> Limits {
        let deadline = self.now() + self.ctx.time_left();
        let patience = self.ctx.settings.timeout.max(lease).max(NO_ANSWER_TIMEOUT);
        Limits {
            until: deadline.saturating_sub(LAST_POLL_MARGIN),
            parks: false,
            deadline,
            patience,
        }
    }
}

impl Waiter for CommandWaiter<'_> {
    type Failure = Failure;

    fn now(&self) -> Duration {
        self.ctx.net().boot_time()
    }

    async fn send(&self, request: LockRequest, timeout: Option<Duration>) -> Result<LockReply> {
        let ctx = self.ctx;
        let (reply, by) = if let Some(within) = timeout {
            TimedService { ctx, within }.ask(request).await?
        } else if let LockRequest::Await { wait_ms, .. } = request {
            let answer =
                ctx.send_waiting_lock_request(request, Duration::from_millis(wait_ms)).await;
            let answer = answer.inspect_err(|failure| {
                ctx.out.print_verbose(&format!("still waiting: {}", failure.fault.message));
            })?;
            (answer.result?, answer.served_by)
        } else {
            ctx.ask(request).await?
        };
        self.served_by.replace(by);
        Ok(reply)
    }
}

/// A lock service with its own timeout, so that it still works after the command's deadline.
#[derive(Debug)]
pub(super) struct TimedService<'a> {
    pub(super) ctx: &'a Ctx,
    pub(super) within: Duration,
}

impl Service for TimedService<'_> {
    type Failure = Failure;

    async fn ask(&self, request: LockRequest) -> Result<(LockReply, String)> {
        let options = CallOptions { timeout: self.within, ..CallOptions::default() };
        let answer = self.ctx.client().lock(request, options).await?;
        Ok((answer.result?, answer.served_by))
    }

    fn refusal(&self, outcome: &Outcome, what: &str) -> Failure {
        refusal::failure_for_outcome(outcome, what)
    }

    fn unexpected(&self, served_by: &str) -> Failure {
        unexpected_reply_failure(served_by)
    }
}
