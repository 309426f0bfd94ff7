//! The lock service, as requests for locks reach it.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::{AcquireRequest, Service};
use dsync_core::lock::Outcome;
use dsync_ops::lock::refusal::not_granted;

use crate::ctx::{Ctx, unexpected};
use crate::error::{Failure, Result};
use crate::lock::refusal;

impl Service for Ctx {
    type Failure = Failure;

    async fn ask(&self, request: LockRequest) -> Result<(LockReply, String)> {
        let answer = self.lock(request).await?;
        Ok((answer.result?, answer.served_by))
    }

    fn refusal(&self, outcome: &Outcome, what: &str) -> Failure {
        refusal::of(outcome, what).of_request(self.request_id)
    }

    async fn not_granted(&self, outcome: &Outcome, request: &AcquireRequest) -> Failure {
        let failure = not_granted(self, outcome, request).await.into();
        refusal::for_owner(failure, outcome, &request.owner)
    }

    fn unexpected(&self, served_by: &str) -> Failure {
        unexpected(served_by)
    }
}

/// The lock service for what is left to do when the time for a command is over.
#[derive(Debug)]
pub(super) struct CleanupService<'a> {
    pub(super) ctx: &'a Ctx,
    pub(super) within: Duration,
}

impl Service for CleanupService<'_> {
    type Failure = Failure;

    async fn ask(&self, request: LockRequest) -> Result<(LockReply, String)> {
        let options = CallOptions { timeout: self.within, ..CallOptions::default() };
        let answer = self.ctx.client().lock(request, options).await?;
        Ok((answer.result?, answer.served_by))
    }

    fn refusal(&self, outcome: &Outcome, what: &str) -> Failure {
        refusal::of(outcome, what)
    }

    fn unexpected(&self, served_by: &str) -> Failure {
        unexpected(served_by)
    }
}
