//! The lock service, as requests for locks reach it.

use dsync::api::{LockReply, LockRequest, RequestHeader};
use dsync::oneshot_acquire::Service;
use dsync_core::lock::Outcome;
use tokio::time::Instant;

use super::refusal;
use crate::gateways::http::context::{Asked, Node, PATIENCE};
use crate::gateways::http::problem::{Problem, Result};

/// The lock service, asked by this node.
#[derive(Clone)]
pub(super) struct Locks {
    node: Node,
    head: RequestHeader,
    until: Instant,
}

impl Locks {
    /// For a request of a caller.
    pub(super) fn of(asked: &Asked) -> Self {
        let head = RequestHeader { request_id: asked.id, hops: 0, target: None };
        Self { node: asked.node.clone(), head, until: asked.until }
    }

    /// The same for what is to be done now, whatever time the caller had.
    pub(super) fn now(self) -> Self {
        Self { until: Instant::now() + PATIENCE, ..self }
    }
}

impl Service for Locks {
    type Failure = Problem;

    async fn ask(&self, request: LockRequest) -> Result<(LockReply, String)> {
        let said = self.node.ask(request, &self.head, self.until).await?;
        Ok((said.reply, said.by))
    }

    fn refusal(&self, outcome: &Outcome, what: &str) -> Problem {
        refusal::of(outcome, what)
    }

    fn unexpected(&self, served_by: &str) -> Problem {
        Problem::unexpected(served_by)
    }
}
