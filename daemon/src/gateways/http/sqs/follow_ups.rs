//! Keeps a Celery task as a dead letter if it could not send its retry or the next task of its
//! chain. See [`dsync_core::queue::follow_ups`].

use dsync_core::protocol::name::Name;
use dsync_core::queue::follow_ups::{FollowUp, FollowUpNews, RefusedFollowUps, TaskKey};
use dsync_core::queue::{Command, Delivery, JobLookup, Receipt};
use dsync_ops::human;
use dsync_ops::queue::CeleryTask;
use dsync_ops::queue::service::execute;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::Call;
use super::error::{Error, Result};
use super::settle::look_up;

/// This node's table of refused follow-ups. It is almost always empty, and then costs no request.
#[derive(Debug)]
pub(crate) struct FollowUps {
    started: Instant,
    refused: Mutex<RefusedFollowUps>,
}

impl Default for FollowUps {
    fn default() -> Self {
        Self { started: Instant::now(), refused: Mutex::default() }
    }
}

impl FollowUps {
    /// Applies a change that this node or another has made.
    pub(crate) fn apply(&self, news: FollowUpNews) {
        self.refused.lock().apply(human::millis(self.started.elapsed()), news);
    }

    fn current(&self) -> MutexGuard<'_, RefusedFollowUps> {
        let mut refused = self.refused.lock();
        refused.expire(human::millis(self.started.elapsed()));
        refused
    }

    /// Returns the task in a payload and the reason why its follow-up was refused, if one was.
    fn refusal_of(&self, payload: &[u8]) -> Option<(TaskKey, String)> {
        let task = CeleryTask::parse(payload)?.key();
        Some((task, self.current().reason(task)?.to_owned()))
    }
}

/// Changes the table at every node. The caller waits, because its next request may go to any node.
async fn announce(call: &Call<'_>, news: FollowUpNews) {
    call.state.follow_ups.apply(news.clone());
    call.backend.node.access.announce_follow_up(news).await;
}

/// Records whether a follow-up was accepted.
pub(super) async fn record_send(
    call: &Call<'_>,
    queue: &Name,
    follow_up: FollowUp,
    error: Option<&Error>,
) {
    if let Some(error) = error {
        let reason = format!("a task that it sent to {queue} was refused: {}", error.message);
        announce(call, FollowUpNews::refused(follow_up, &reason)).await;
    } else if call.state.follow_ups.current().is_resolved_by(follow_up) {
        announce(call, FollowUpNews::Safe(follow_up.sender)).await;
    }
}

/// Forgets the refusals of tasks that run again, and so will send their follow-ups again.
pub(super) async fn record_deliveries(call: &Call<'_>, jobs: &[Delivery]) {
    if call.state.follow_ups.current().is_empty() {
        return;
    }
    for job in jobs {
        if let Some((task, _)) = call.state.follow_ups.refusal_of(&job.payload) {
            announce(call, FollowUpNews::Safe(task)).await;
        }
    }
}

/// Moves the tasks whose follow-up was refused to the dead letters, and returns the other receipts.
/// If the lease of such a task has ended, it stays in the queue and runs again.
pub(super) async fn keep_unfinished_tasks(
    call: &Call<'_>,
    queue: &Name,
    receipts: Vec<Receipt>,
) -> Result<Vec<Receipt>> {
    if call.state.follow_ups.current().is_empty() {
        return Ok(receipts);
    }
    let mut finished = Vec::new();
    for receipt in receipts {
        let refusal = match look_up(call, queue, &receipt.id, true).await? {
            JobLookup::Present(job) => call.state.follow_ups.refusal_of(&job.view.payload),
            JobLookup::Unknown | JobLookup::Ended(_) => None,
        };
        let Some((task, error)) = refusal else {
            finished.push(receipt);
            continue;
        };
        execute(&call.backend, queue, Command::Reject { receipts: vec![receipt], error }).await?;
        announce(call, FollowUpNews::Safe(task)).await;
    }
    Ok(finished)
}
