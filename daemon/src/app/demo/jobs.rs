//! Demo step in which a job survives the death of its consumer and of the leader.

use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest};
use dsync::queue::{Consumer, ConsumerOptions, Job, Producer, Status};
use dsync::{CallOptions, Client};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome, Query, QueryResult, Settled, Stats};
use tokio::time::Instant;

use super::narration::since;
use super::{Narrator, Stage, StepError};

const QUEUE: &str = "invoices";
/// Lease of the consumer that dies.
const SHORT: Duration = Duration::from_millis(500);
/// Longest wait for a job.
const WAIT: Duration = Duration::from_secs(10);

pub(super) async fn run_job_failover_step(
    stage: &mut Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("A job survives its consumer, and the leader of its queue");
    let producer = Producer::new(&stage.client, QUEUE)?;
    let invoice = Job::new("invoice 1").id("invoice-1")?;
    let begun = Instant::now();
    producer.push(&invoice).await?;
    narrator.print_action_result(
        "push invoice-1 through a lock node, which forwards it",
        format_args!("on a majority of the disks after {}", since(begun)),
    );
    let again = producer.push(&invoice).await?;
    let Status::Duplicate(state) = again.status else {
        return Err(StepError::new("a repeated push added a second job"));
    };
    narrator.print_action_result(
        "the producer repeats the push, as if the answer was lost",
        format_args!("a duplicate, {}", state.as_str()),
    );

    let alice = consumer(&stage.client, "alice", SHORT)?;
    let lost = alice.next(WAIT).await?.ok_or_else(|| StepError::new("alice found no job"))?;
    let old = lost.receipt().clone();
    narrator.print_action_result(
        "alice pops it with a lease of 500 ms, and dies",
        format_args!("receipt {old}"),
    );
    drop(lost);

    let leader = stage.queues.wait_for_leader().await?;
    stage.queues.kill(stage.queues.node_index(&leader.node)?).await?;
    narrator.say(format_args!("kill {}, the leader of the queue nodes", leader.node));

    let bob = consumer(&stage.client, "bob", WAIT)?;
    let begun = Instant::now();
    let job = bob.next(WAIT).await?.ok_or_else(|| StepError::new("the job is lost"))?;
    narrator.print_action_result(
        format_args!("bob gets the job {} later, attempt {}", since(begun), job.attempt()),
        format_args!("receipt {}", job.receipt()),
    );
    if job.payload() != b"invoice 1" || job.attempt() != 2 {
        return Err(StepError::new(format!("bob got an unexpected job: {job:?}")));
    }
    let queue = Name::parse("queue", QUEUE)?;
    let late = Command::ack(vec![old]);
    let answer = run_command(&stage.client, &queue, late).await?;
    if answer != Outcome::Settled(vec![Settled::Stale]) {
        return Err(StepError::new(format!("a stale receipt was accepted: {answer:?}")));
    }
    narrator.print_action_result(
        "alice wakes up and acknowledges the job",
        "refused: her receipt is stale",
    );
    job.ack().await?;
    let left = fetch_queue_stats(&stage.client, &queue).await?;
    narrator.print_action_result("bob acknowledges it", format_job_counts(&left));
    if left.ready + left.leased + left.delayed + left.dead > 0 {
        return Err(StepError::new("the queue is not empty"));
    }
    let number = stage.queues.node_index(&leader.node)?;
    stage.queues.start_node(number).await.map_err(|error| StepError::new(error.what.message))
}

pub(super) fn consumer(
    client: &Client,
    name: &str,
    lease: Duration,
) -> Result<Consumer, StepError> {
    let queue = QUEUE;
    let options = ConsumerOptions::new(name).lease(lease);
    Ok(Consumer::new(client, queue, options)?)
}

pub(super) fn producer(client: &Client) -> Result<Producer, StepError> {
    Ok(Producer::new(client, QUEUE)?)
}

pub(super) fn queue() -> Result<Name, StepError> {
    Ok(Name::parse("queue", QUEUE)?)
}

/// Formats the job counts of a queue.
pub(super) fn format_job_counts(stats: &Stats) -> String {
    let Stats { ready, delayed, leased, dead, .. } = stats;
    format!("{ready} ready, {delayed} delayed, {leased} leased, {dead} dead")
}

pub(super) async fn run_command(
    client: &Client,
    queue: &Name,
    command: Command,
) -> Result<Outcome, StepError> {
    let request = QueueRequest::Do { queue: queue.clone(), command, wait_ms: 0, durability: None };
    let reply = client.queue(request, CallOptions::default()).await?.result?;
    if let QueueReply::Outcome { outcome, .. } = reply {
        return Ok(outcome);
    }
    Err(StepError::new(format!("unexpected reply: {reply:?}")))
}

pub(super) async fn read_queue(client: &Client, query: Query) -> Result<QueryResult, StepError> {
    let reply = client.queue(QueueRequest::Read(query), CallOptions::default()).await?.result?;
    if let QueueReply::Seen { seen, .. } = reply {
        return Ok(seen);
    }
    Err(StepError::new(format!("unexpected reply: {reply:?}")))
}

pub(super) async fn fetch_queue_stats(client: &Client, queue: &Name) -> Result<Stats, StepError> {
    let seen = read_queue(client, Query::Stats { queue: queue.clone() }).await?;
    if let QueryResult::Stats(Some(stats)) = seen {
        return Ok(stats);
    }
    Err(StepError::new(format!("expected queue statistics, got {seen:?}")))
}
