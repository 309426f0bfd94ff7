//! The answers, warnings and errors that report the outcome of a push.

use dsync::api::Durability;
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{IfExists, JobId, NewJob, Pushed, State};
use schemars::JsonSchema;
use serde::Serialize;

use super::jobs::QueueJobStatus;
use crate::documents::ids::hex_id;
use crate::view::{Look, View};
use crate::{Answer, Error, Reason, Verdict, batch};

/// The properties of a submitted job that are needed to explain the outcome of its push.
#[derive(Debug)]
pub struct SentJob {
    pub(super) id: JobId,
    refuses_duplicate: bool,
    expires_first: bool,
}

impl SentJob {
    /// Copies the relevant properties from a job.
    pub fn from_job(job: &NewJob) -> Self {
        Self {
            id: job.id.clone(),
            refuses_duplicate: job.if_exists == IfExists::Refuse,
            expires_first: job.ttl_ms > 0 && job.ttl_ms <= job.delay_ms,
        }
    }

    /// Returns an error if the outcome means that the job was refused.
    pub fn refusal_error(&self, queue: &Name, pushed: &Pushed) -> Option<Error> {
        match pushed {
            Pushed::Refused(limit) => Some(queue_full_error(queue, limit)),
            Pushed::StaleFence(largest) => Some(stale_fence_error(queue, *largest)),
            Pushed::Duplicate { state } if self.refuses_duplicate => {
                let text = format!("{queue}: job {} exists: it is {}", self.id, state.as_str());
                let error = Error::new(Code::Conflict, text).with_reason(Reason::JobExists);
                Some(error.with_field("state", state.as_str().into()))
            }
            Pushed::Created | Pushed::Duplicate { .. } | Pushed::Replaced | Pushed::Follows => None,
        }
    }

    /// Returns a warning if the push succeeded but the job will not run.
    pub fn will_not_run_warning(&self, pushed: &Pushed) -> Option<&'static str> {
        if *pushed == (Pushed::Duplicate { state: State::Dead }) && !self.refuses_duplicate {
            return Some(
                "a dead letter has this id, so nothing was added: redrive it, or push again after \
                 the dedup window",
            );
        }
        (self.expires_first && pushed.is_accepted()).then_some(
            "the time to live ends before the job is due, so it will not be delivered: the ttl \
             counts from the push",
        )
    }
}

/// Returns the error for a push to a full queue.
pub fn queue_full_error(queue: &Name, limit: &str) -> Error {
    Error::new(Code::LimitReached, format!("{queue}: {limit}"))
        .with_reason(Reason::QueueFull)
        .hint(
            "push again when there is room, or raise the limit: `dsctl queue limit QUEUE \
             --max-jobs N`",
        )
        .http_hint("push again when there is room")
        .retryable()
}

fn stale_fence_error(queue: &Name, largest: u64) -> Error {
    Error::new(Code::Conflict, format!("{queue} has seen the larger fencing token {largest}"))
        .with_reason(Reason::StaleFence)
        .with_field("fence", largest.to_string().into())
        .hint("the lock was lost; if that token is wrong, run `dsctl queue clear-fence QUEUE`")
        .http_hint("the lock was lost; if that token is wrong, POST /v1/queue/clear-fence/QUEUE")
}

/// Returns an error if a push did not reach the requested durability. The jobs are in the queue
/// nevertheless.
pub fn durability_error(
    wanted: Option<Durability>,
    reached: Durability,
    what: &str,
    request_id: u128,
) -> Option<Error> {
    let rank = |one: Durability| Durability::ALL.iter().position(|other| *other == one);
    let wanted = wanted.filter(|wanted| rank(reached) < rank(*wanted))?.as_str();
    let reached = reached.as_str();
    let id = hex_id(request_id);
    let why = format!("{what} pushed, but --durability {wanted} was not reached, only {reached}");
    let hint = format!(
        "repeat the command with --request-id {id} to wait for it again without pushing a second job"
    );
    let error = Error::new(Code::Unavailable, why).with_reason(Reason::DurabilityNotReached);
    Some(error.hint(hint).with_request_id(request_id).with_effect_done())
}

/// A job that was pushed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePush {
    /// Name of the queue.
    pub queue: String,
    /// Id of the job.
    pub id: String,
    /// `created`, `duplicate`, `replaced`, `follows`, or in a batch `refused`.
    pub status: &'static str,
    /// How durable the push is: `memory`, `fsync`, `replica` or `quorum`.
    pub durability: &'static str,
    /// For a duplicate: the state of the job that has this id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<&'static str>,
    /// A human-readable warning that the job will not run, although the push succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<&'static str>,
    /// For an awaited push: pass this value to job-wait to get the outcome of this job, even after
    /// another job has reused its id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<String>,
    /// The status of the job when it ended, or when the wait timed out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Box<QueueJobStatus>>,
    #[serde(skip)]
    pub(super) shortfall: Option<Error>,
}

impl QueuePush {
    /// Builds the answer from the outcome of pushing one job.
    pub fn from_outcome(queue: &Name, id: &JobId, pushed: &Pushed, durability: Durability) -> Self {
        let (status, state) = match pushed {
            Pushed::Created => ("created", None),
            Pushed::Duplicate { state } => ("duplicate", Some(state.as_str())),
            Pushed::Replaced => ("replaced", None),
            Pushed::Follows => ("follows", None),
            Pushed::Refused(_) | Pushed::StaleFence(_) => ("refused", None),
        };
        let queue = queue.to_string();
        let id = id.to_string();
        let durability = durability.as_str();
        Self {
            queue,
            id,
            status,
            durability,
            state,
            note: None,
            generation: None,
            job: None,
            shortfall: None,
        }
    }
}

const COLUMNS: &str = "QUEUE:queue,ID:id,STATUS:status,STATE:state,DURABILITY:durability";

impl Answer for QueuePush {
    const KIND: &'static str = "QueuePush";
    const IS_FREQUENT: bool = true;

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table(COLUMNS)
            .style_columns("STATE", Look::IfAny)
            .with_name_field("id")
    }

    fn verdict(&self) -> Verdict {
        let waited = self.job.as_ref().and_then(|job| job.why_not_done());
        waited.or_else(|| self.shortfall.clone()).map_or(Verdict::Done, Verdict::Partly)
    }
}

/// The result for each job of a batch, in its order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePushList {
    pub(super) items: Vec<QueuePushItem>,
    /// Name of the queue.
    queue: String,
    /// Number of jobs that were refused.
    pub(super) failed: usize,
}

impl QueuePushList {
    /// Builds the answer from the outcome of each job in a batch.
    pub(super) fn from_outcomes(
        queue: &Name,
        jobs: &[SentJob],
        all: &[Pushed],
        reached: Durability,
    ) -> Self {
        let item = |(job, pushed): (&SentJob, &Pushed)| {
            let refusal = job.refusal_error(queue, pushed);
            let mut push = QueuePush::from_outcome(queue, &job.id, pushed, reached);
            push.note = job.will_not_run_warning(pushed);
            if refusal.is_some() {
                push.status = "refused";
            }
            let error = match pushed {
                Pushed::Refused(limit) => Some(limit.clone()),
                Pushed::Created
                | Pushed::Duplicate { .. }
                | Pushed::Replaced
                | Pushed::Follows
                | Pushed::StaleFence(_) => {
                    refusal.as_ref().map(|error| error.fault.message.clone())
                }
            };
            let code = refusal.as_ref().and_then(|error| error.reason).map(Reason::as_str);
            QueuePushItem { push, error, code, refusal }
        };
        let items: Vec<_> = jobs.iter().zip(all).map(item).collect();
        let failed = items.iter().filter(|item| item.refusal.is_some()).count();
        Self { items, queue: queue.to_string(), failed }
    }
}

/// The result for one job of a batch.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePushItem {
    #[serde(flatten)]
    pub(super) push: QueuePush,
    /// Why the job was refused.
    error: Option<String>,
    /// If it was refused: `queue_full`, `job_exists`, `stale_fence` or `request_id_reused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) code: Option<&'static str>,
    #[serde(skip)]
    refusal: Option<Error>,
}

impl Answer for QueuePushList {
    const KIND: &'static str = "QueuePushList";
    const IS_FREQUENT: bool = true;
    const ITEM_KIND: Option<&'static str> = Some(QueuePush::KIND);

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table(COLUMNS)
            .style_columns("STATE", Look::IfAny)
            .with_name_field("id")
    }

    fn batch_error(&self) -> Option<Error> {
        let first = self.items.iter().find_map(|item| item.refusal.clone())?;
        Some(batch::with_items(first, self.failed, &self.items))
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::Effect;

    use super::*;

    #[test]
    fn insufficient_durability_is_an_error_that_reports_the_push_as_done() {
        let memory = Durability::Memory;
        let replica = Durability::Replica;
        let shortfall = |wanted, reached| durability_error(wanted, reached, "the job is", 1);
        assert_eq!(shortfall(None, memory), None);
        assert_eq!(shortfall(Some(memory), replica), None);
        assert_eq!(shortfall(Some(replica), replica), None);
        assert_eq!(shortfall(Some(replica), Durability::Quorum), None);
        let fault = shortfall(Some(replica), memory).unwrap().into_fault();
        assert_eq!((fault.code, fault.effect), (Code::Unavailable, Effect::Done));
        assert_eq!(
            fault.message,
            "the job is pushed, but --durability replica was not reached, only memory"
        );
    }
}
