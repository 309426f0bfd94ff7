//! Exercises the rules that trim results, errors and dead letters.

use dsync_core::migrate::Replay;
use dsync_core::migrate::queue::history_limits::DEAD_MS;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, Batch, Command, JobId, JobResult, NewJob, Outcome, QueueMachine, Receipt, Request,
    SettingsChange, Trim,
};

use crate::released::script::Script;

pub(super) fn discard_history(script: &mut Script<'_, QueueMachine>) {
    // Time jumps first, so that the trimmed history is still there when the state is hashed.
    reject_job(script, "too-old");
    script.advance_time(DEAD_MS);
    reject_job(script, "first-dead");
    let ids = vec![job_id("too-old")];
    let redriven = send(script, Command::Redrive { ids, max: 1 });
    let kept = u64::from(script.machine().format().has(Replay::UnlimitedHistory));
    script.require("only old formats drop a dead letter", moved_job_count(&redriven) == Some(kept));

    reject_job(script, "second-dead");
    let trimmed = send(script, Command::Trim(Trim::Errors { count: 1 }));
    script.require("a long error is shortened", moved_job_count(&trimmed) == Some(1));

    complete_job(script, "old");
    script.advance_time(10_000);
    for id in ["recent-1", "recent-2", "recent-3"] {
        complete_job(script, id);
    }
    let trim = Trim::Results { count: 10, keep: 1 };
    let trimmed = send(script, Command::Trim(trim));
    script.require("old results are trimmed first", moved_job_count(&trimmed) == Some(1));
    let trimmed = send(script, Command::Trim(trim));
    script.require(
        "a trim keeps the requested number of results",
        moved_job_count(&trimmed) == Some(2),
    );
}

/// Exercises `Replay::TrimKeepsSummary` and `Replay::DeleteDeadLetters`.
pub(super) fn trim_failed_jobs(script: &mut Script<'_, QueueMachine>) {
    let receipt = push_and_pop(script, "with-progress");
    send(script, Command::Progress { receipt: receipt.clone(), text: "half done".to_owned() });
    let error = format!("ValueError: {}\n\n{}", "long ".repeat(30), "frame\n".repeat(100));
    send(script, Command::Reject { receipts: vec![receipt], error });
    let trimmed = send(script, Command::Trim(Trim::Errors { count: 10 }));
    script.require("progress and an error are trimmed", moved_job_count(&trimmed) == Some(2));

    let trim = Command::Trim(Trim::DeadLetters { count: 1 });
    let trimmed = send(script, trim.clone());
    script.require("dead letters stay by default", moved_job_count(&trimmed) == Some(0));
    let change = SettingsChange { deletes_dead_letters: Some(true), ..SettingsChange::default() };
    send(script, Command::Adjust(Box::new(change)));
    reject_job(script, "newer");
    let trimmed = send(script, trim);
    script.require("a dead letter is deleted", moved_job_count(&trimmed) == Some(1));
}

fn moved_job_count(outcome: &Outcome) -> Option<u64> {
    if let Outcome::Moved(count) = outcome { Some(*count) } else { None }
}

fn reject_job(script: &mut Script<'_, QueueMachine>, id: &str) {
    let receipts = vec![push_and_pop(script, id)];
    // Multi-byte characters make the log record how an error is cut at character boundaries.
    send(script, Command::Reject { receipts, error: "größer ".repeat(100) });
}

fn complete_job(script: &mut Script<'_, QueueMachine>, id: &str) {
    let receipt = push_and_pop(script, id);
    send(script, Command::ack_with_result(receipt, JobResult(b"done".to_vec())));
}

pub(super) fn new_job(id: &str) -> NewJob {
    NewJob {
        id: job_id(id),
        payload: Vec::new(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 1,
        backoff: Backoff { base_ms: 1_000, max_ms: 1_000 },
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    }
}

fn push_and_pop(script: &mut Script<'_, QueueMachine>, id: &str) -> Receipt {
    send(script, Command::push(vec![new_job(id)]));
    let request = u128::from(script.machine().index());
    let consumer = Name::parse("consumer", "worker").expect("the name is valid");
    let pop = Command::Pop { request, max: 1, lease_ms: 5_000, ack: false, consumer };
    let outcome = send(script, pop);
    let job = if let Outcome::Popped(popped) = &outcome { popped.jobs.first() } else { None };
    job.expect("the pushed job is delivered").receipt.clone()
}

fn job_id(id: &str) -> JobId {
    JobId::parse(id).expect("the id is valid")
}

fn send(script: &mut Script<'_, QueueMachine>, command: Command) -> Outcome {
    let queue = Name::parse("queue", "history").expect("the name is valid");
    let batch = Batch { requests: vec![Request { queue, command }] };
    script.apply(&batch).outcomes.pop().expect("each request has an outcome")
}
