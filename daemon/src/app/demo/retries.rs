//! Demo step for jobs with priorities, a delay, and a permanent failure.

use std::time::Duration;

use dsync::queue::Job;
use dsync_core::queue::{Query, QueryResult, State};
use tokio::time::Instant;

use super::jobs::{consumer, fetch_queue_stats, format_job_counts, producer, queue, read_queue};
use super::narration::since;
use super::{Narrator, Stage, StepError};

/// Longest wait for a job.
const WAIT: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_millis(300);
const ATTEMPTS: u32 = 2;

pub(super) async fn run_retry_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator
        .begin_step("Urgent jobs first, delayed jobs on time, failing jobs to the dead letters");
    let producer = producer(&stage.client)?;
    let pushed = Instant::now();
    producer.push(Job::new("later").id("later")?.delay(DELAY)).await?;
    producer.push(Job::new("normal").id("normal")?).await?;
    producer.push(Job::new("urgent").id("urgent")?.priority(9)).await?;
    let poisoned = Job::new("poison").id("poisoned")?.priority(1).max_attempts(ATTEMPTS);
    producer.push(poisoned.backoff(Duration::ZERO, Duration::ZERO)).await?;
    narrator.say("pushed: later (in 300 ms), normal, urgent (priority 9), poisoned (priority 1)");

    let worker = consumer(&stage.client, "worker", WAIT)?;
    let mut order = Vec::new();
    let mut early = None;
    while order.len() < 3 + 2 {
        let job = worker.next(WAIT).await?.ok_or_else(|| StepError::new("a job is missing"))?;
        let id = job.id().to_string();
        order.push(id.clone());
        match id.as_str() {
            "poisoned" => {
                job.nack(None, "the worker fails the job").await?;
            }
            "later" => {
                early = (pushed.elapsed() < DELAY).then_some("the delayed job arrived too early");
                narrator
                    .print_action_result("the delayed job arrives when it is due", since(pushed));
                job.ack().await?;
            }
            _ => job.ack().await?,
        }
    }
    narrator.print_action_result("the worker gets them in this order", order.join(", "));
    if let Some(why) = early {
        return Err(StepError::new(why));
    }
    if order != ["urgent", "poisoned", "poisoned", "normal", "later"] {
        return Err(StepError::new(format!(
            "the jobs were delivered in the wrong order: {order:?}"
        )));
    }
    let queue = queue()?;
    let peek = Query::Peek { queue: queue.clone(), state: State::Dead, skip: 0, limit: 10 };
    let QueryResult::Jobs { items, .. } = read_queue(&stage.client, peek).await? else {
        return Err(StepError::new("the dead letters cannot be listed"));
    };
    let [dead] = items.as_slice() else {
        return Err(StepError::new(format!("expected one dead letter: {items:?}")));
    };
    narrator.print_action_result(
        format_args!("dead letter {}: {}", dead.id, dead.cause.as_deref().unwrap_or_default()),
        format_args!("\"{}\"", dead.errors.last().map_or_default(String::as_str)),
    );
    let QueryResult::Audit(found) =
        read_queue(&stage.client, Query::Audit { queue: queue.clone() }).await?
    else {
        return Err(StepError::new("the queue cannot be audited"));
    };
    let stats = fetch_queue_stats(&stage.client, &queue).await?;
    let done = format!(
        "{} pushed, {} done; {}",
        stats.totals.pushed,
        stats.totals.acked,
        format_job_counts(&stats)
    );
    narrator.print_action_result("the audit: every job that was pushed is accounted for", done);
    if !found.is_empty() {
        return Err(StepError::new(found.join("; ")));
    }
    Ok(())
}
