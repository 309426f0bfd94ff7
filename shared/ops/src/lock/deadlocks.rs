//! `lock deadlocks`.

use clap::Args;
use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::CycleStep;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::query;
use crate::view::View;
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route};

/// Show which owners wait for which
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl lock deadlocks")]
pub struct Deadlocks;

impl Operation for Deadlocks {
    const ROUTE: Route = Route::get("/v1/lock/deadlocks");
    type Answer = LockWaitGraph;

    async fn run(self, backend: &dyn Backend) -> Result<LockWaitGraph> {
        let read = |reply| {
            let LockReply::WaitGraph { steps, more } = reply else { return None };
            Some(LockWaitGraph::from_steps(&steps, more))
        };
        query(backend, LockRequest::WaitGraph, read).await
    }
}

/// One owner that waits behind another.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct LockWait {
    waiter: String,
    /// The session of the waiter.
    session: Long,
    /// The lock that it waits for.
    lock: String,
    /// The owner that is in its way.
    holder: String,
}

impl LockWait {
    pub(super) fn from_step(step: &CycleStep) -> Self {
        Self {
            waiter: step.waiter.to_string(),
            session: Long(step.session.0),
            lock: step.lock.to_string(),
            holder: step.holder.to_string(),
        }
    }
}

/// Who waits for whom. It has no cycle: a request that would close one is refused.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockWaitGraph {
    items: Vec<LockWait>,
    /// Only those that have waited longest are listed.
    more: bool,
}

impl LockWaitGraph {
    /// Builds the answer from the edges of the wait-for graph.
    pub fn from_steps(steps: &[CycleStep], more: bool) -> Self {
        Self { items: steps.iter().map(LockWait::from_step).collect(), more }
    }
}

impl Answer for LockWaitGraph {
    const KIND: &'static str = "LockWaitGraph";
    const ITEM_KIND: Option<&'static str> = Some("LockWait");

    fn view(&self) -> View {
        let note = match self.items.len() {
            0 => "there are no waiters",
            _ => {
                "a request that would cause a deadlock is refused (exit 81), but only commands with the same --id, \
                 or inside one `lock run`, are known to belong together; others can still deadlock"
            }
        };
        let view = View::from(self.document())
            .with_column_table("WAITER:waiter,SESSION:session,WAITS FOR:lock,BEHIND:holder")
            .note(note)
            .with_name_field("waiter");
        if self.more {
            view.note("not all waiters are shown, only those that have waited longest")
        } else {
            view
        }
    }
}
