//! `queue push`, for one job or a batch.

use clap::Args;
use dsync::api::Durability;
use dsync_core::Code;
use dsync_core::name::Name;
use dsync_core::queue::{Command, JobId, NewJob, Outcome, Pushed};
use schemars::JsonSchema;
use serde::Serialize;

use super::job::{DurabilityArg, JobFields, Schedule};
use super::repetition;
use super::service::execute_as;
use crate::documents::ids::hex_id;
use crate::lock::refusal::id_reused;
use crate::parameters::{Base64, Object};
use crate::view::View;
use crate::{
    Answer, Backend, Call, Error, Operation, Parameters, Reason, Result, Route, Verdict, batch,
    parse,
};

/// Push a job
#[derive(Debug, Args, Parameters)]
pub struct Push {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// The payload, whatever its type
    #[arg(skip)]
    #[param(body)]
    pub payload: Vec<u8>,
    /// Id of the job, at most 128 bytes without spaces; pushing it again adds no second job [default: a random id]
    #[arg(long, value_parser = parse::job_id)]
    pub id: Option<JobId>,
    /// Its other properties.
    #[command(flatten)]
    pub fields: JobFields,
}

impl Operation for Push {
    const ROUTE: Route = Route::post("/v1/queue/push/{name}");
    type Answer = QueuePush;

    async fn run(self, backend: &dyn Backend) -> Result<QueuePush> {
        let request_id = backend.request_id();
        // The id follows from the request id, so that a retry does not add a second job.
        let id = self.id.unwrap_or_else(|| JobId::random(request_id));
        let job =
            NewJob { id: id.clone(), payload: self.payload, ..self.fields.template(backend)? };
        let wanted = self.fields.durability.map(Into::into);
        let Pushes { mut pushed, reached, mistaken } =
            push(backend, &self.queue, vec![job], wanted).await?;
        if !mistaken.is_empty() {
            return Err(id_reused(self.queue.as_str()));
        }
        let pushed = pushed.pop().ok_or_else(|| Error::unexpected("a node"))?;
        if let Pushed::Refused(limit) = &pushed {
            return Err(queue_full(&self.queue, limit).of_request(request_id));
        }
        let shortfall = durability_not_reached(wanted, reached, "the job is", request_id);
        Ok(QueuePush { shortfall, ..QueuePush::of(&self.queue, &id, &pushed, reached) })
    }
}

/// Push several jobs, in order; a full queue refuses some of them
#[derive(Debug, Parameters)]
pub struct PushBatch {
    /// Name of the queue
    #[param(path)]
    queue: Name,
    /// The jobs, at most 1000
    #[param(required)]
    jobs: Vec<Object<BatchJob>>,
    /// Wait until the push is this durable; the answer says what was reached
    durability: Option<DurabilityArg>,
}

/// One job of a batch
#[derive(Debug, Parameters)]
struct BatchJob {
    /// The payload, as text
    payload: Option<String>,
    /// The payload, in base64
    payload_base64: Option<Base64>,
    /// Id of the job, at most 128 bytes without spaces; pushing it again adds no second job [default: a random id]
    id: Option<JobId>,
    #[param(flatten)]
    schedule: Schedule,
    /// Headers for the consumer
    headers: Vec<(String, String)>,
}

impl Operation for PushBatch {
    const ROUTE: Route = Route::post("/v1/queue/push-batch/{name}");
    type Answer = QueuePushList;

    async fn run(self, backend: &dyn Backend) -> Result<QueuePushList> {
        let mut jobs = Vec::with_capacity(self.jobs.len());
        for (Object(job), at) in self.jobs.into_iter().zip(0..) {
            let id = job.id.unwrap_or_else(|| JobId::random(backend.request_id().wrapping_add(at)));
            let payload = Base64::or_text(job.payload_base64, job.payload, "payload")?;
            jobs.push(NewJob { id, payload, ..job.schedule.job(job.headers, backend)? });
        }
        let ids: Vec<JobId> = jobs.iter().map(|job| job.id.clone()).collect();
        let wanted = self.durability.map(Into::into);
        let Pushes { mut pushed, reached, mistaken } =
            push(backend, &self.queue, jobs, wanted).await?;
        for (_, one) in pushed.iter_mut().enumerate().filter(|(at, _)| mistaken.contains(at)) {
            *one = Pushed::Refused("the request id was already used for another job".to_owned());
        }
        let item = |(id, one): (&JobId, &Pushed)| QueuePushItem {
            push: QueuePush::of(&self.queue, id, one, reached),
            error: if let Pushed::Refused(limit) = one { Some(limit.clone()) } else { None },
        };
        let items: Vec<_> = ids.iter().zip(&pushed).map(item).collect();
        let failed = items.iter().filter(|item| item.error.is_some()).count();
        if !mistaken.is_empty() {
            let error = repetition::after(&pushed, id_reused(self.queue.as_str()));
            return Err(batch::with_items(error, &items).with("failed", failed.into()));
        }
        Ok(QueuePushList { items, queue: self.queue, failed })
    }
}

/// What became of the jobs of a push.
struct Pushes {
    pushed: Vec<Pushed>,
    reached: Durability,
    /// The indexes of the duplicates that are none: the request id was used for other jobs.
    mistaken: Vec<usize>,
}

async fn push(
    backend: &dyn Backend,
    queue: &Name,
    jobs: Vec<NewJob>,
    durability: Option<Durability>,
) -> Result<Pushes> {
    let named_by_request = repetition::named_by_request(backend, &jobs);
    let (count, command) = (jobs.len(), Command::Push { jobs });
    let reply = execute_as(backend, queue, command, Call::of(backend), durability).await?;
    if let Outcome::Pushed(pushed) = reply.outcome
        && pushed.len() == count
    {
        let mistaken = repetition::mistaken(backend, queue, &named_by_request, &pushed).await?;
        return Ok(Pushes { pushed, reached: reply.durability, mistaken });
    }
    Err(Error::unexpected(&reply.served_by))
}

/// The error for a full queue.
pub fn queue_full(queue: &Name, limit: &str) -> Error {
    Error::new(Code::LimitReached, format!("{queue}: {limit}"))
        .because(Reason::QueueFull)
        .hint(
            "push again when there is room, or raise the limit: `dsctl queue limit QUEUE \
             --max-jobs N`",
        )
        .http_hint("push again when there is room")
        .retryable()
}

/// The error if a push is less durable than was asked. Its jobs are in the queue nevertheless.
pub fn durability_not_reached(
    wanted: Option<Durability>,
    reached: Durability,
    what: &str,
    request_id: u128,
) -> Option<Error> {
    let rank = |one: Durability| Durability::ALL.iter().position(|other| *other == one);
    let wanted = wanted.filter(|wanted| rank(reached) < rank(*wanted))?.as_str();
    let (reached, id) = (reached.as_str(), hex_id(request_id));
    let why = format!("{what} pushed, but --durability {wanted} was not reached, only {reached}");
    let hint = format!(
        "repeat the command with --request-id {id} to wait for it again without pushing a second job"
    );
    let error = Error::new(Code::Unavailable, why).because(Reason::DurabilityNotReached);
    Some(error.hint(hint).of_request(request_id).done())
}

/// A job that was pushed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePush {
    /// Name of the queue.
    pub queue: String,
    /// Id of the job.
    pub id: String,
    /// `created`, `duplicate`, or in a batch `refused`.
    pub status: &'static str,
    /// How durable the push is: `memory`, `fsync`, `replica` or `quorum`.
    pub durability: &'static str,
    /// For a duplicate: the state of the job that has this id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<&'static str>,
    #[serde(skip)]
    shortfall: Option<Error>,
}

impl QueuePush {
    /// The document of an outcome.
    pub fn of(queue: &Name, id: &JobId, pushed: &Pushed, durability: Durability) -> Self {
        let (status, state) = match pushed {
            Pushed::Created => ("created", None),
            Pushed::Duplicate { state } => ("duplicate", Some(state.as_str())),
            Pushed::Refused(_) => ("refused", None),
        };
        let (queue, id, durability) = (queue.to_string(), id.to_string(), durability.as_str());
        Self { queue, id, status, durability, state, shortfall: None }
    }
}

const COLUMNS: &str = "QUEUE:queue,ID:id,STATUS:status,STATE:state,DURABILITY:durability";

impl Answer for QueuePush {
    const KIND: &'static str = "QueuePush";

    fn view(&self) -> View {
        View::from(self.document()).columns(COLUMNS).named("id")
    }

    fn verdict(&self) -> Verdict {
        self.shortfall.clone().map_or(Verdict::Done, Verdict::Partly)
    }
}

/// The result for each job of a batch, in its order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePushList {
    items: Vec<QueuePushItem>,
    /// Name of the queue.
    #[schemars(with = "String")]
    queue: Name,
    /// Number of jobs that were refused.
    failed: usize,
}

/// The result for one job of a batch.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePushItem {
    #[serde(flatten)]
    push: QueuePush,
    /// Why it was refused.
    error: Option<String>,
}

impl Answer for QueuePushList {
    const KIND: &'static str = "QueuePushList";
    const ITEM_KIND: Option<&'static str> = Some(QueuePush::KIND);

    fn view(&self) -> View {
        View::from(self.document()).columns(COLUMNS).named("id")
    }

    fn batch_error(&self) -> Option<Error> {
        let limit =
            self.items.first()?.error.as_ref().filter(|_| self.failed == self.items.len())?;
        Some(batch::with_items(queue_full(&self.queue, limit), &self.items))
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::Effect;

    use super::*;

    #[test]
    fn a_push_that_is_less_durable_than_asked_is_done_and_fails() {
        let (memory, replica) = (Durability::Memory, Durability::Replica);
        let shortfall = |wanted, reached| durability_not_reached(wanted, reached, "the job is", 1);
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
