//! The queue role: pushes, pops and other commands, at any node.

mod activity;
mod counters;
mod explain;
mod pops;
mod raft;
mod redis;
mod schedules;
mod serve;
mod time_of_day;
mod waiting;

use std::time::Duration;

use dsync::api::{
    ACK_WAIT, Expiry, NodeAnswer, POP_WAIT_MAX_MS, QueueReply, QueueRequest, RequestHeader,
    ServiceRequest as _,
};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::protocol::spec::Spec;
use dsync_core::protocol::unknown_outcome::UnknownOutcome;
use dsync_core::queue::{Batch, Command, Outcome, check};
use dsync_core::{Code, Effect};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::raft::{COMMAND_MAX, QueueState, RaftQueues};
pub use self::redis::{NodeIdentity, RedisQueues};
pub use self::schedules::calendar::Times;
use super::leader::node_stopping_fault;
use crate::cluster::forward::Forwarder;
use crate::telemetry::QueueFigures;

/// Maximum time that a request waits here for a leader or for the store, in addition to its own
/// wait.
const BUDGET: Duration = Duration::from_secs(10);

/// Timeout for answering a waiting pop when the node stops.
const FINAL_POP_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a log entry without commands.
pub fn empty_batch() -> Batch {
    Batch::default()
}

/// The queue service of one node.
#[derive(Debug, Clone)]
pub enum QueueRole {
    /// The jobs are in the nodes' own log.
    Raft(RaftQueues),
    /// The jobs are in Redis.
    Redis(RedisQueues),
}

impl QueueRole {
    /// Handles a queue request, forwarding it to the leader or the queue's owner if necessary.
    ///
    /// # Errors
    /// See [`CausedFault`]: after effect `Unknown` the same command may be repeated under its id, for
    /// as long as it is [known](dsync_core::queue::Command::known_for).
    ///
    /// # Cancel safety
    /// A command that reached the store may still be executed. The jobs of a dropped pop return
    /// to the queue.
    pub async fn call(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        within: Duration,
    ) -> NodeAnswer<QueueReply> {
        if head.expiry.has_passed() {
            return self.forwarder().wrap_local_result(Err(Expiry::fault()));
        }
        // A request that this node has created itself has no expiry yet, so give it one.
        let expires = head.expiry.instant().or_else(|| Some(Instant::now() + request.lifetime()?));
        let mut head =
            RequestHeader { expiry: expires.map_or(Expiry::Unset, Expiry::At), ..head.clone() };
        let Some(wait) = pop_wait(&request) else {
            return self.execute_request(&head, request, within).await;
        };
        // A stopping node ends the wait, and repeats the pop once without waiting.
        let at_once = with_wait(&request, Duration::ZERO);
        tokio::select! {
            answer = Box::pin(self.wait_for_jobs(&mut head, request, wait, within)) => return answer,
            () = self.shutdown_token().cancelled() => {}
        }
        Box::pin(self.finish_pop_at_shutdown(&head, at_once, within)).await
    }

    /// Answers a pop that waits for jobs. An auto-acknowledging pop waits in slices of
    /// [`ACK_WAIT`]. Empty answers are not stored, so all slices can use the same request id.
    ///
    /// An empty answer extends the pop's expiry. That is safe: the answer shows that no copy of the
    /// request had taken jobs when the slice began, and the store remembers any later copy for the
    /// retry window plus [`LIFETIME`].
    async fn wait_for_jobs(
        &self,
        head: &mut RequestHeader,
        request: QueueRequest,
        wait: Duration,
        within: Duration,
    ) -> NodeAnswer<QueueReply> {
        let begun = Instant::now();
        loop {
            let [wait, within] = [wait, within].map(|time| time.saturating_sub(begun.elapsed()));
            let is_last = !is_auto_ack_pop(&request) || wait <= ACK_WAIT || within <= ACK_WAIT * 2;
            let part = with_wait(&request, if is_last { wait } else { ACK_WAIT });
            let slice_begun = Instant::now();
            let answer = self.execute_request(head, part, within).await;
            if is_last || !is_empty_pop(&answer) {
                return answer;
            }
            if !asks_for_retry(&answer) {
                head.expiry = Expiry::At(slice_begun + request.rules().known_for() + LIFETIME);
            }
        }
    }

    async fn execute_request(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        within: Duration,
    ) -> NodeAnswer<QueueReply> {
        let begun = Instant::now();
        let mut unknown = UnknownOutcome::new(request.rules().known_for());
        let acknowledges = is_auto_ack_pop(&request);
        let mut answer = match self {
            Self::Raft(queues) => queues.call(head, request, within).await,
            Self::Redis(queues) => queues.call(head, request, within).await,
        };
        if acknowledges && let Err(fault) = &mut answer.result {
            // Clients retry for as long as the fault is retryable. Once the store has forgotten the
            // request id, a retry would take more jobs, so forbid retries before then.
            unknown.record_failed_attempt(Duration::ZERO, fault);
            fault.retryable &= unknown.may_repeat(begun.elapsed() + FINAL_POP_TIMEOUT);
        }
        answer
    }

    /// Answers a pop that was waiting when the node began to stop. It may have just been given
    /// jobs, which a retry with its request id returns. Without jobs, the client can wait at
    /// another node.
    async fn finish_pop_at_shutdown(
        &self,
        head: &RequestHeader,
        at_once: QueueRequest,
        within: Duration,
    ) -> NodeAnswer<QueueReply> {
        let mut answer = self.execute_request(head, at_once, within.min(FINAL_POP_TIMEOUT)).await;
        if is_empty_pop(&answer) {
            answer.result = Err(node_stopping_fault());
        } else if let Err(fault) = &mut answer.result {
            fault.effect = Effect::Unknown;
        }
        answer
    }

    fn forwarder(&self) -> &Forwarder {
        match self {
            Self::Raft(queues) => queues.forwarder(),
            Self::Redis(queues) => &queues.forwarder,
        }
    }

    /// Returns the token that is cancelled when the node stops.
    fn shutdown_token(&self) -> &CancellationToken {
        match self {
            Self::Raft(queues) => queues.shutdown_token(),
            Self::Redis(queues) => &queues.stopping,
        }
    }

    /// Returns the per-queue metrics, if this node is the one that exports them.
    pub async fn collect_queue_metrics(&self, until: Instant) -> Option<QueueFigures> {
        match self {
            Self::Raft(queues) => explain::collect_metrics(queues, until).await,
            Self::Redis(queues) => explain::collect_metrics(queues, until).await,
        }
    }

    /// Returns why Redis refuses writes although it is reachable. Always `None` with Raft.
    pub fn write_refusal(&self) -> Option<CausedFault> {
        match self {
            Self::Raft(_) => None,
            Self::Redis(queues) => queues.write_refusal(),
        }
    }

    /// Returns the number of waiting consumers.
    pub fn waiting_consumer_count(&self) -> usize {
        match self {
            Self::Raft(queues) => queues.waiting_consumer_count(),
            Self::Redis(queues) => queues.waiting_consumer_count(),
        }
    }

    /// Leaves the ring that assigns queues to nodes, so that other nodes take over this node's
    /// queues.
    pub async fn leave(&self) {
        match self {
            // There is no ring to leave: the Raft group transfers the leadership when the node
            // stops.
            Self::Raft(_) => {}
            Self::Redis(queues) => queues.leave().await,
        }
    }
}

/// Checks a request, and returns its deadline.
fn validate_request(request: &QueueRequest, within: Duration) -> Result<Instant, CausedFault> {
    let mut budget = BUDGET;
    if let QueueRequest::Schedule { request, .. } = request {
        request.check()?;
    }
    if let QueueRequest::Do { command, wait_ms, .. } = request {
        check(command)?;
        if command.is_internal() {
            let text = "only nodes may send the commands Once, SwapSchedule and SetClock";
            return Err(CausedFault::new(Code::InvalidArgument, text));
        }
        if *wait_ms > POP_WAIT_MAX_MS {
            let text = format!("a pop cannot wait {wait_ms} ms: the limit is {POP_WAIT_MAX_MS} ms");
            return Err(CausedFault::new(Code::InvalidArgument, text)
                .hint("use a shorter wait, and repeat the pop"));
        }
        budget += Duration::from_millis(*wait_ms);
        if !command.may_repeat() {
            // The caller cannot repeat the request, so it waits for the answer as long as
            // necessary.
            budget = budget.max(within);
        }
    }
    Ok(Instant::now() + within.min(budget))
}

/// Returns the fault for a request that is newer than the active format. Nodes of the earlier
/// version could not read it from the log, or would not follow its rules in Redis.
fn upgrade_required_fault(Spec { name, .. }: Spec) -> CausedFault {
    let text =
        format!("{name} needs the latest format: finish the upgrade of the queue nodes first");
    CausedFault::new(Code::Incompatible, text).hint("see `dsctl cluster upgrade`")
}

/// Returns how long a pop waits for jobs, or `None` for other requests and for a zero or invalid
/// wait.
const fn pop_wait(request: &QueueRequest) -> Option<Duration> {
    match request {
        QueueRequest::Do {
            command: Command::Pop { .. },
            wait_ms: ms @ 1..=POP_WAIT_MAX_MS,
            ..
        } => Some(Duration::from_millis(*ms)),
        QueueRequest::Do { .. }
        | QueueRequest::Read(_)
        | QueueRequest::Ring { .. }
        | QueueRequest::Schedule { .. }
        | QueueRequest::AckAndPop(_)
        | QueueRequest::Explain(_)
        | QueueRequest::Clock => None,
    }
}

/// Returns a copy of `request` with a different wait.
fn with_wait(request: &QueueRequest, wait: Duration) -> QueueRequest {
    let mut request = request.clone();
    if let QueueRequest::Do { wait_ms, .. } = &mut request {
        *wait_ms = u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(POP_WAIT_MAX_MS);
    }
    request
}

/// Returns whether the request is a pop that acknowledges its jobs as it delivers them.
const fn is_auto_ack_pop(request: &QueueRequest) -> bool {
    matches!(request, QueueRequest::Do { command: Command::Pop { ack: true, .. }, .. })
}

/// Returns whether `answer` is the reply to a pop that found no job.
fn is_empty_pop(answer: &NodeAnswer<QueueReply>) -> bool {
    matches!(
        &answer.result,
        Ok(QueueReply::Outcome { outcome: Outcome::Popped(popped), .. }) if popped.jobs.is_empty()
    )
}

/// Returns whether `answer` tells a pop to try again at once. Such an answer may not come from the
/// store, so it does not prove that no other copy of the pop has run.
fn asks_for_retry(answer: &NodeAnswer<QueueReply>) -> bool {
    matches!(
        &answer.result,
        Ok(QueueReply::Outcome { outcome: Outcome::Popped(popped), .. }) if popped.next_ms == Some(0)
    )
}

/// Returns the error for a combined request that the node should have split into commands before
/// passing it to the queue role.
fn unexpected_combined_request_fault() -> CausedFault {
    CausedFault::new(
        Code::Internal,
        "a combined ack-and-pop request reached the queue role without being split",
    )
}

/// Marks a fault as having no effect, for operations that never change the queues.
fn without_effect(fault: CausedFault) -> CausedFault {
    CausedFault { effect: Effect::None, ..fault }
}

/// Converts an unsuccessful or unexpected outcome into a fault.
fn outcome_to_fault(outcome: Outcome) -> CausedFault {
    let other = || CausedFault::new(Code::Internal, "unexpected reply type for a queue command");
    outcome.into_result().err().map_or_else(other, CausedFault::from)
}
