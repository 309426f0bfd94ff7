//! Scenarios for workers: which jobs they acknowledge, and how they shut down.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

use super::{
    ENDLESS, LONG, PATIENT, expect_job_done, sleep_secs, start_blocked_worker, start_idle_worker,
};
use crate::cell::{Cell, Options};
use crate::driver::Driver;
use crate::observer::string_or_empty;

/// Time for a worker to notice a signal.
const NOTICED: Duration = Duration::from_secs(1);

/// The exit codes of a drain in which a job became a dead letter, or failed and awaits a retry.
const DEAD: i32 = 82;
const RETRYING: i32 = 75;

async fn start_busy_worker(cell: &Cell<'_>, lease: &str) -> Driver {
    start_blocked_worker(cell, ["work", cell.name, lease], Options::default()).await
}

/// Asserts that the queue has one ready job, and that no attempt has been counted for it.
async fn assert_job_returned_uncounted(cell: &Cell<'_>) {
    cell.observer.await_counts(cell.name, &[("ready", 1), ("leased", 0), ("dead", 0)]).await;
    assert_eq!(cell.observer.first_job_in_state(cell.name, "ready").await["attempts"], 0);
}

/// Drains the queue, and asserts that the worker exits with code 0.
async fn drain(cell: &Cell<'_>) {
    assert_eq!(exit_code_of_drain(cell).await, 0, "the exit code");
}

async fn exit_code_of_drain(cell: &Cell<'_>) -> i32 {
    cell.start(&["drain", cell.name, LONG]).await.exit_code().await
}

pub(crate) async fn the_answer_of_a_pop_is_lost(cell: &Cell<'_>) {
    lose_answers_of_a_pop(cell, PATIENT, 0).await;
}

/// The call ends as `unknown`, so the worker itself must repeat it under the same id.
pub(crate) async fn all_answers_of_a_pop_are_lost(cell: &Cell<'_>) {
    lose_answers_of_a_pop(cell, Options { timeout: Some(3), ..PATIENT }, 30).await;
}

async fn lose_answers_of_a_pop(cell: &Cell<'_>, options: Options, seconds: u64) {
    let worker = start_idle_worker(cell, ["work", cell.name, LONG], options).await;
    // Give the worker time to get the reply to its acknowledgement and to request the next job.
    sleep_secs(1).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    cell.observer.push(cell.name, "ok").await;
    cell.observer.await_counts(cell.name, &[("leased", 1)]).await;
    sleep_secs(seconds).await;
    cell.at_barrier(async |world| world.break_connections().await).await;
    expect_job_done(&worker).await;
    cell.observer.await_counts(cell.name, &[("acked", 2), ("dead", 0)]).await;
}

pub(crate) async fn a_job_has_odd_texts(cell: &Cell<'_>) {
    let queue = format!("{}/../a b//?c=#&%2F+é", cell.name);
    let id = "ann+news@example.org/../%41&é:1=#,\"";
    cell.start(&["push", &queue, "@ok +&\n☃", id]).await.expect("pushed").await;
    let job = cell.observer.first_job_in_state(&queue, "ready").await;
    assert!(job["id"] == id && job["payload"] == "@ok +&\n☃", "{job}");
    cell.observer.push(&queue, "fail").await;
    assert_eq!(cell.start(&["drain", &queue, LONG]).await.exit_code().await, DEAD, "the exit code");
    cell.observer.expect_counts(&queue, &[("acked", 1), ("dead", 1)]).await;
    let error =
        string_or_empty(&cell.observer.first_job_in_state(&queue, "dead").await["errors"][0]);
    assert!(error.contains("é☃"), "the error of the dead letter: {error}");
}

pub(crate) async fn handlers_end_badly(cell: &Cell<'_>) {
    for payload in ["fail", "crash", "quit", "ok"] {
        cell.observer.push(cell.name, payload).await;
    }
    assert_eq!(exit_code_of_drain(cell).await, DEAD, "the exit code");
    cell.observer.expect_counts(cell.name, &[("dead", 3), ("acked", 1), ("delivered", 4)]).await;
}

pub(crate) async fn a_drain_reports_only_jobs_that_still_fail(cell: &Cell<'_>) {
    cell.observer.push_with(cell.name, "flaky", "backoff=0s").await;
    drain(cell).await;
    cell.observer.expect_counts(cell.name, &[("failed", 1), ("acked", 1)]).await;
    cell.observer.push_with(cell.name, "fail", "backoff=10m").await;
    cell.observer.push(cell.name, "ok").await;
    assert_eq!(exit_code_of_drain(cell).await, RETRYING, "the exit code");
    cell.observer.expect_counts(cell.name, &[("delayed", 1), ("acked", 2)]).await;
}

pub(crate) async fn a_worker_takes_its_lease_from_the_queue(cell: &Cell<'_>) {
    cell.observer.post("queue/defaults", cell.name, "lease=30m").await;
    let _worker = start_busy_worker(cell, "-").await;
    let job = cell.observer.first_job_in_state(cell.name, "leased").await;
    assert!(job["expires_in_ms"].as_u64().unwrap() > 20 * 60_000, "{job}");
}

pub(crate) async fn a_handler_is_asynchronous(cell: &Cell<'_>) {
    cell.observer.push(cell.name, "gate").await;
    let mut worker = cell.start(&["defer", cell.name, LONG]).await;
    let event = worker.expect("").await;
    if event == "refused" {
        return cell.observer.expect_counts(cell.name, &[("delivered", 0)]).await;
    }
    assert_eq!(event, "started");
    assert_acked_only_after_gate_opens(cell, &worker).await;
    assert_eq!(worker.exit_code().await, 0, "the exit code");
}

pub(crate) async fn a_child_of_the_handler_ends(cell: &Cell<'_>) {
    cell.observer.push(cell.name, "fork").await;
    let worker = cell.start(&["work", cell.name, LONG]).await;
    worker.expect("started").await;
    worker.expect("forked").await;
    assert_acked_only_after_gate_opens(cell, &worker).await;
}

async fn assert_acked_only_after_gate_opens(cell: &Cell<'_>, worker: &Driver) {
    sleep_secs(1).await;
    cell.observer.expect_counts(cell.name, &[("leased", 1), ("acked", 0)]).await;
    cell.open_gate();
    worker.expect("ended").await;
    cell.observer.await_counts(cell.name, &[("acked", 1), ("dead", 0)]).await;
}

pub(crate) async fn a_worker_is_killed(cell: &Cell<'_>) {
    start_busy_worker(cell, "6").await.signal(Signal::KILL);
    cell.observer.await_counts(cell.name, &[("dead", 1), ("acked", 0)]).await;
}

/// By the time the worker resumes and its handler returns, another consumer has the job.
pub(crate) async fn a_worker_is_paused(cell: &Cell<'_>) {
    let queue = cell.name;
    let observer = &cell.observer;
    observer.push_with(queue, "gate", "backoff=0s").await;
    let worker = cell.start(&["work", queue, "6"]).await;
    worker.expect("started").await;
    worker.signal(Signal::STOP);
    observer.await_counts(queue, &[("ready", 1)]).await;
    observer.post("queue/pop", queue, "lease=10m").await;
    observer.push(queue, "ok").await;
    cell.open_gate();
    worker.signal(Signal::CONT);
    observer.await_counts(queue, &[("acked", 1), ("ready", 0), ("leased", 1)]).await;
    assert_eq!(observer.first_job_in_state(queue, "leased").await["payload"], "gate");
}

/// The outage is longer than every call timeout, and shorter than the lease.
pub(crate) async fn a_job_ends_in_an_outage(cell: &Cell<'_>) {
    let worker = start_busy_worker(cell, "90").await;
    cell.at_barrier(async |world| world.begin_outage()).await;
    cell.open_gate();
    worker.expect("ended").await;
    sleep_secs(17).await;
    cell.at_barrier(async |world| world.end_outage().await).await;
    cell.observer.await_counts(cell.name, &[("acked", 1), ("dead", 0)]).await;
}

pub(crate) async fn the_answer_of_an_ack_is_lost(cell: &Cell<'_>) {
    let worker = start_busy_worker(cell, LONG).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    cell.open_gate();
    worker.expect("ended").await;
    cell.observer.await_counts(cell.name, &[("acked", 1)]).await;
    cell.at_barrier(async |world| world.break_connections().await).await;
    cell.observer.push(cell.name, "ok").await;
    expect_job_done(&worker).await;
    cell.observer.await_counts(cell.name, &[("acked", 2), ("failed", 0)]).await;
    let complaints = cell.stderr_lines_containing(&["fail", "lost", "stale"]);
    assert!(complaints.is_empty(), "finished work is reported as {complaints:?}");
}

pub(crate) async fn a_busy_worker_is_signalled(cell: &Cell<'_>) {
    let mut worker = start_busy_worker(cell, "6").await;
    cell.observer.push(cell.name, "ok").await;
    worker.terminate();
    // The worker must keep renewing the lease during this time.
    sleep_secs(7).await;
    cell.open_gate();
    worker.expect("ended").await;
    assert_eq!(worker.exit_code().await, 0, "the exit code");
    worker.expect_silence();
    cell.observer.expect_counts(cell.name, &[("acked", 1)]).await;
    assert_job_returned_uncounted(cell).await;
}

/// A job arrives while the stopping worker's last pop may still be waiting at a node.
pub(crate) async fn an_idle_worker_is_signalled(cell: &Cell<'_>) {
    let mut worker = start_idle_worker(cell, ["work", cell.name, LONG], Options::default()).await;
    worker.terminate();
    sleep(NOTICED / 2).await;
    cell.observer.push(cell.name, "ok").await;
    assert_eq!(worker.exit_code().await, 0, "the exit code");
    worker.expect_silence();
    assert_job_returned_uncounted(cell).await;
}

pub(crate) async fn a_worker_is_signalled_twice(cell: &Cell<'_>) {
    let mut worker = start_busy_worker(cell, LONG).await;
    worker.terminate();
    sleep(NOTICED).await;
    cell.observer.expect_counts(cell.name, &[("leased", 1)]).await;
    worker.terminate();
    worker.exit_code().await;
    assert_job_returned_uncounted(cell).await;
}

pub(crate) async fn the_grace_period_ends(cell: &Cell<'_>) {
    let mut worker =
        start_blocked_worker(cell, ["hurry", cell.name, LONG], Options::default()).await;
    worker.terminate();
    worker.exit_code().await;
    assert_job_returned_uncounted(cell).await;
}

pub(crate) async fn a_rate_limit_holds_jobs_back(cell: &Cell<'_>) {
    cell.observer.post("queue/limit", cell.name, "rate=1").await;
    for _ in 0..4 {
        cell.observer.push(cell.name, "ok").await;
    }
    drain(cell).await;
    cell.observer.expect_counts(cell.name, &[("acked", 4)]).await;
}

pub(crate) async fn another_consumer_holds_jobs_back(cell: &Cell<'_>) {
    cell.observer.post("queue/limit", cell.name, "max_in_flight=1").await;
    for _ in 0..2 {
        cell.observer.push(cell.name, "ok").await;
    }
    let taken = cell.observer.post("queue/pop", cell.name, "lease=10m").await;
    let mut worker = cell.start(&["drain", cell.name, LONG]).await;
    sleep_secs(4).await;
    let receipt = string_or_empty(&taken["items"][0]["receipt"]);
    cell.observer.post("queue/ack", cell.name, &format!("receipt={receipt}")).await;
    assert_eq!(worker.exit_code().await, 0, "the exit code");
    cell.observer.expect_counts(cell.name, &[("acked", 2)]).await;
}

/// The queue does not exist, has only a delayed job, or is paused.
pub(crate) async fn nothing_can_be_taken(cell: &Cell<'_>) {
    drain(cell).await;
    cell.observer.push_with(cell.name, "ok", "delay=10m").await;
    drain(cell).await;
    cell.observer.push(cell.name, "ok").await;
    cell.observer.post("queue/pause", cell.name, "reason=test").await;
    drain(cell).await;
    cell.observer.expect_counts(cell.name, &[("delivered", 0)]).await;
}

pub(crate) async fn a_worker_is_cancelled_in_an_outage(cell: &Cell<'_>) {
    let mut worker = start_idle_worker(cell, ["work", cell.name, LONG], ENDLESS).await;
    cell.at_barrier(async |world| world.cut_off_clients()).await;
    for _ in 0..2 {
        // Signals that arrive together count as one.
        sleep_secs(1).await;
        worker.terminate();
    }
    worker.exit_code().await;
}
