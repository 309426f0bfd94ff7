//! `queue push`, for one job or a batch.

use std::time::Duration;

use clap::Args;
use dsync::api::Durability;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, DEFAULT_RETENTION_MS, IfExists, JobId, NewJob, Outcome, Pushed};

use super::fence::FenceFlags;
use super::job::{DurabilityArg, JobFields, blank_job};
use super::jobs::{Generation, wait_until_ended};
use super::pushed::{QueuePush, QueuePushList, SentJob, durability_error};
use super::reader::{JobText, read_job};
use super::repetition;
use super::service::{execute_with_options, fetch_details};
use crate::lock::refusal::reused_id_error;
use crate::{Backend, Call, Error, Operation, Parameters, Reason, Result, Route, batch, parse};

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
    /// Wait this long until the job has ended, and print its result; the exit code is 82 if it
    /// is a dead letter, 83 if it was cancelled, and 75 if it has not ended
    #[arg(long, value_name = "DURATION", value_parser = parse::wait, allow_hyphen_values = true)]
    #[param(
        about = "Wait until the job has ended, at most 20s; the answer then has the field job"
    )]
    pub wait: Option<Duration>,
}

impl Operation for Push {
    const ROUTE: Route = Route::post("/v1/queue/push/{name}");
    type Answer = QueuePush;

    async fn run(self, backend: &dyn Backend) -> Result<QueuePush> {
        let Self { queue, payload, id, fields, wait } = self;
        let request_id = backend.request_id();
        let mut new = fields.template(backend)?;
        if id.is_none() && matches!(new.if_exists, IfExists::Replace | IfExists::Again) {
            let how = backend.spell("if_exists");
            let id = backend.spell("id");
            return Err(Error::usage(format!("{how} needs {id}: without one, every job is new")));
        }
        if wait.is_some() && new.retention_ms == Some(0) {
            let wait = backend.spell("wait");
            return Err(Error::usage(format!(
                "{wait} needs a retention above 0, so that the result is kept"
            )));
        }
        if id.is_none() {
            // A generated id can only collide with a retry of this push, which must keep the
            // existing job.
            new.if_exists = IfExists::Keep;
        }
        // The default job id is derived from the request id, so that a retry does not add a second
        // job.
        (new.id, new.payload) = (id.unwrap_or_else(|| JobId::random(request_id)), payload);
        if wait.is_some() && new.retention_ms.is_none() {
            new.retention_ms = retention_for_awaited_job(backend, &queue).await?;
        }
        let sent = SentJob::from_job(&new);
        let wanted = fields.durability.map(Into::into);
        let PushOutcome { mut pushed, reached, mistaken, generation } =
            push(backend, &queue, vec![new], wait.is_some(), wanted).await?;
        if !mistaken.is_empty() {
            return Err(reused_id_error(queue.as_str()));
        }
        let pushed = pushed.pop().ok_or_else(|| Error::unexpected_reply("a node"))?;
        if let Some(error) = sent.refusal_error(&queue, &pushed) {
            return Err(error.with_request_id(request_id));
        }
        let mut answer = QueuePush::from_outcome(&queue, &sent.id, &pushed, reached);
        answer.shortfall = durability_error(wanted, reached, "the job is", request_id);
        answer.note = sent.will_not_run_warning(&pushed).inspect(|note| backend.note(note));
        answer.generation = generation.map(|generation| generation.to_string());
        if let Some(wait) = wait {
            let job = wait_until_ended(backend, &queue, &sent.id, generation, wait).await.map_err(
                |mut error| {
                    error.fault.message =
                        format!("job {} is pushed; {}", sent.id, error.fault.message);
                    error.with_request_id(request_id).with_effect_done()
                },
            )?;
            answer.job = Some(Box::new(job));
        }
        Ok(answer)
    }
}

/// Returns the retention that a job needs so that a waiting producer can see its result, or `None`
/// if the queue already has a retention.
async fn retention_for_awaited_job(backend: &dyn Backend, queue: &Name) -> Result<Option<u64>> {
    let own = fetch_details(backend, queue).await?.and_then(|found| found.settings?.retention_ms);
    Ok(own.is_none_or(|ms| ms == 0).then_some(DEFAULT_RETENTION_MS))
}

/// Push several jobs, in order; the queue may refuse some of them
#[derive(Debug, Parameters)]
pub struct PushBatch {
    /// Name of the queue
    #[param(path)]
    queue: Name,
    /// The jobs, at most 1000
    #[param(required)]
    jobs: Vec<JobText>,
    #[param(flatten)]
    fence: FenceFlags,
    /// Wait until the push is this durable; the answer says what was reached
    durability: Option<DurabilityArg>,
    /// Return a generation to pass to job-wait; the batch must contain exactly one job
    awaited: bool,
}

impl Operation for PushBatch {
    const ROUTE: Route = Route::post("/v1/queue/push-batch/{name}");
    type Answer = QueuePushList;

    async fn run(self, backend: &dyn Backend) -> Result<QueuePushList> {
        let mut template = blank_job();
        template.fence = self.fence.fence(backend)?;
        let read = |(JobText(json), at): (&JobText, u128)| {
            read_job(json, &template, backend.request_id().wrapping_add(at)).map_err(|mut error| {
                error.fault.message = format!("jobs[{at}]: {}", error.fault.message);
                error
            })
        };
        let jobs = self.jobs.iter().zip(0..).map(read).collect::<Result<Vec<_>>>()?;
        let sent: Vec<_> = jobs.iter().map(SentJob::from_job).collect();
        let wanted = self.durability.map(Into::into);
        let PushOutcome { mut pushed, reached, mistaken, generation } =
            push(backend, &self.queue, jobs, self.awaited, wanted).await?;
        for (_, one) in pushed.iter_mut().enumerate().filter(|(at, _)| mistaken.contains(at)) {
            *one = Pushed::Refused("the request id was already used for another job".to_owned());
        }
        let mut list = QueuePushList::from_outcomes(&self.queue, &sent, &pushed, reached);
        if let Some(item) = list.items.first_mut() {
            item.push.generation = generation.map(|generation| generation.to_string());
        }
        if mistaken.is_empty() {
            return Ok(list);
        }
        for (_, item) in list.items.iter_mut().enumerate().filter(|(at, _)| mistaken.contains(at)) {
            item.code = Some(Reason::RequestIdReused.as_str());
        }
        let error = repetition::mark_done_if_pushed(&pushed, reused_id_error(self.queue.as_str()));
        Err(batch::with_items(error, list.failed, &list.items))
    }
}

/// The outcome of a push request.
struct PushOutcome {
    pushed: Vec<Pushed>,
    reached: Durability,
    /// The indexes of jobs that were wrongly reported as duplicates, because the request id was
    /// already used for different jobs.
    mistaken: Vec<usize>,
    /// The generation of the pushed job, if the push is awaited and the nodes report generations.
    generation: Option<Generation>,
}

async fn push(
    backend: &dyn Backend,
    queue: &Name,
    jobs: Vec<NewJob>,
    is_awaited: bool,
    durability: Option<Durability>,
) -> Result<PushOutcome> {
    let named_by_request = repetition::jobs_with_derived_ids(backend, &jobs);
    let count = jobs.len();
    let command = match jobs.as_slice() {
        _ if !is_awaited => Command::push(jobs),
        [job] => Command::awaited_push(job.clone(), backend.request_id()),
        _ => return Err(Error::usage("awaited requires a batch of exactly one job")),
    };
    let reply =
        execute_with_options(backend, queue, command, Call::for_backend(backend), durability)
            .await?;
    if let (Outcome::Pushed(pushed), generation) = reply.outcome.with_generation()
        && pushed.len() == count
    {
        let mistaken =
            repetition::find_false_duplicates(backend, queue, &named_by_request, &pushed).await?;
        let generation = (generation > 0).then_some(Generation(generation));
        return Ok(PushOutcome { pushed, reached: reply.durability, mistaken, generation });
    }
    Err(Error::unexpected_reply(&reply.served_by))
}
