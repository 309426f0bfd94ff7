//! Operations on a single job by its id: cancel, reschedule, force-release and wait.

use std::time::{Duration, SystemTime};

use dsync::queue::{
    Delivered, Failure, Finished, IfExists, JobLookup, QueueError, State, StopReason,
};
use dsync_core::queue::PAYLOAD_MAX;
use dsync_harness::process::web::ask;
use serde_json::json;
use tokio::sync::mpsc;

use super::cluster::{Deployment, LONG, NONE, SOON};
use super::library::{Library, consumer, job, short_lease_options};

pub(crate) async fn waiting_jobs_can_be_cancelled_and_rescheduled(place: &Deployment) {
    let it = Library::for_deployment(place);
    let jobs = [job("ready", ""), job("delayed", "").delay(LONG), job("moved", "")];
    it.producer.push_many(&jobs).await.unwrap();
    for (id, state) in [("ready", State::Ready), ("delayed", State::Delayed)] {
        assert_eq!(it.queue.cancel(id).await, Ok(state));
        assert_eq!(it.queue.wait(id, NONE).await, Ok(Some(Finished::Cancelled)));
    }
    assert!(matches!(it.queue.cancel("other").await, Err(QueueError::NoSuchJob { .. })));
    assert_eq!(it.queue.lookup("other").await, Ok(JobLookup::Unknown));
    check_rescheduling(&it).await;
}

async fn check_rescheduling(it: &Library) {
    it.queue.reschedule("moved", LONG).await.unwrap();
    assert!(it.has_none_ready().await);
    it.queue.reschedule_at("moved", SystemTime::now() + LONG * 10).await.unwrap();
    assert!(Duration::from_millis(it.details("moved").await.view.time_ms) > LONG * 9);
    it.queue.run_now("moved").await.unwrap();
    let running = it.pop_expecting("moved").await;
    let late = it.queue.reschedule("moved", LONG).await;
    assert!(matches!(late, Err(QueueError::WrongState { state: State::Leased, .. })), "{late:?}");
    running.ack().await.unwrap();
}

pub(crate) async fn a_forced_release_revokes_the_lease_and_redelivers_the_job(place: &Deployment) {
    let it = Library::for_deployment(place);
    it.push(job("a", "").max_attempts(1)).await;
    let first = it.pop_expecting("a").await;
    assert_eq!(it.details("a").await.token, Some(first.receipt().token));
    it.queue.force_release("a", "its host is gone").await.unwrap();
    let second = it.pop_expecting("a").await;
    assert_eq!(second.attempt(), 1);
    assert_eq!(second.last_error(), Some("released by force: its host is gone"));
    assert!(matches!(first.progress("late").await, Err(QueueError::Stale { .. })));
    assert_eq!(first.stop_reason(), Some(StopReason::LeaseLost));
    second.ack().await.unwrap();
}

pub(crate) async fn progress_and_results_reach_the_producer(place: &Deployment) {
    let it = Library::for_deployment(place);
    let working = async {
        let job = it.pop_expecting("sum").await;
        job.progress("half").await.unwrap();
        assert_eq!(it.details("sum").await.progress.as_deref(), Some("half"));
        assert_eq!(it.queue.wait("sum", Duration::from_millis(50)).await, Ok(None));
        job.set_result(vec![0xff; PAYLOAD_MAX]).unwrap();
        job.ack().await.unwrap();
        for _ in 0..2 {
            let job = it.consumer.next(SOON).await.unwrap().unwrap();
            job.set_result(vec![0; PAYLOAD_MAX + 1]).unwrap();
            job.ack().await.unwrap();
        }
        it.pop_expecting("plain").await.ack().await.unwrap();
        it.pop_expecting("bad").await.reject("no such user").await.unwrap();
    };
    let asking = async {
        let ask = async |id| it.producer.push_and_wait(job(id, ""), SOON).await.unwrap().unwrap();
        assert!(ask("sum").await == Finished::Done(Some(vec![0xff; PAYLOAD_MAX])));
        let huge = it.producer.push_and_wait(job("huge", ""), SOON).await;
        assert!(matches!(huge, Err(QueueError::ResultNotKept { .. })), "{huge:?}");
        let push = ["queue", "push", place.queue, "x", "--wait", "60s"];
        let run = place.cluster.dsctl(&push).await;
        assert!(run.expect(65).stderr.contains("more than 524288 bytes"), "{run}");
        assert_eq!(ask("plain").await, Finished::Done(None));
        let cause = "rejected".to_owned();
        let errors = vec!["no such user".to_owned()];
        assert_eq!(ask("bad").await, Finished::Dead { cause, errors });
    };
    tokio::join!(working, asking);
    let plain = it.queue.lookup("plain").await.unwrap();
    assert!(matches!(&plain, JobLookup::Ended(end) if end.kept_ms.is_some()), "{plain:?}");

    it.push(job("brief", "").retention(Duration::from_millis(200))).await;
    let brief = it.pop_expecting("brief").await;
    brief.set_result("42").unwrap();
    brief.ack().await.unwrap();
    let forgotten = async || {
        matches!(it.queue.wait("brief", NONE).await, Err(QueueError::NoSuchJob { .. }))
            .then_some(())
    };
    place.cluster.wait_until("the result to be forgotten", forgotten).await;
}

pub(crate) async fn a_cancellation_and_a_time_limit_stop_the_handler(place: &Deployment) {
    let it = Library::for_deployment(place);
    let limit = Duration::from_millis(300);
    let jobs = [job("endless", ""), job("slow", "").time_limit(limit).max_attempts(2)];
    it.producer.push_many(&jobs).await.unwrap();
    let (begun, mut seen) = mpsc::channel(8);
    let handler = move |job: Delivered| {
        begun.try_send(job).unwrap();
        std::future::pending::<Result<(), Failure>>()
    };
    let worker = consumer(place, 2, short_lease_options());
    let cancelling = async {
        let endless = seen.recv().await.unwrap();
        assert_eq!(it.queue.cancel("endless").await, Ok(State::Leased));
        // The worker runs one job at a time, so the first handler has ended by now.
        let slow = seen.recv().await.unwrap();
        assert_eq!(endless.stop_reason(), Some(StopReason::Cancelled));
        slow.lost().await;
        assert_eq!(slow.stop_reason(), Some(StopReason::TimeLimit(limit)));
    };
    let (drained, ()) = tokio::join!(worker.drain(handler), cancelling);
    assert_eq!(drained, Err(QueueError::JobsFailed { dead: 1, retrying: 0 }));
    assert_eq!(it.queue.wait("endless", NONE).await, Ok(Some(Finished::Cancelled)));
    assert_eq!(it.details("slow").await.view.errors, ["the time limit of 300 ms was exceeded"; 2]);
    assert_eq!(place.at(0).stats().await.totals.expired, 0, "the worker has settled both");
}

pub(crate) async fn push_and_wait_never_reports_another_job_with_the_same_id(place: &Deployment) {
    let it = Library::for_deployment(place);
    it.push(job("x", "old")).await;
    let old = it.pop_expecting("x").await;
    let push = ["queue", "push", place.queue, "new", "--id", "x", "--if-exists", "replace"];
    let push = [&push[..], &["--wait", "60s"]].concat();
    let cancel = async {
        let follows = async || it.details("x").await.has_successor.then_some(());
        place.cluster.wait_until("the push", follows).await;
        it.queue.cancel("x").await.unwrap();
        old.set_result("of the old payload").unwrap();
        old.ack().await.unwrap();
    };
    let (waiter, ()) = tokio::join!(place.cluster.dsctl(&push), cancel);
    assert_eq!((waiter.code, waiter.stdout.as_str()), (83, ""));

    // Another job reuses the id before the waiter has fetched its result.
    let first = job("y", "first");
    let work = async {
        let running = it.pop_expecting("y").await;
        running.set_result("own").unwrap();
        running.ack().await.unwrap();
        it.push(job("y", "second").if_exists(IfExists::Again)).await;
    };
    let (end, ()) = tokio::join!(it.producer.push_and_wait(&first, SOON), work);
    assert_eq!(end, Ok(Some(Finished::Done(Some(b"own".to_vec())))));
}

pub(crate) async fn waiting_for_a_job_whose_result_has_expired_exits_66(place: &Deployment) {
    let it = Library::for_deployment(place);
    it.producer.push_many(&[job("with", "").retention(NONE), job("without", "")]).await.unwrap();
    let with = it.pop_expecting("with").await;
    with.set_result("5").unwrap();
    with.ack().await.unwrap();
    it.pop_expecting("without").await.ack().await.unwrap();
    for (id, code) in [("with", 66), ("without", 0)] {
        place.cluster.dsctl(&["queue", "job", "wait", place.queue, id]).await.expect(code);
    }
}

pub(crate) async fn a_replacement_takes_over_when_the_running_job_fails(place: &Deployment) {
    let it = Library::for_deployment(place);
    for (mode, next) in [(IfExists::Replace, "good"), (IfExists::Again, "bad")] {
        it.push(job("x", "bad").if_exists(IfExists::Replace)).await;
        let bad = it.pop_expecting("x").await;
        it.push(job("x", "good").if_exists(mode)).await;
        bad.nack(None, "no").await.unwrap();
        let again = it.pop_expecting("x").await;
        assert_eq!(again.payload(), next.as_bytes());
        again.ack().await.unwrap();
    }
}

pub(crate) async fn a_release_with_a_delay_postpones_the_job_without_using_an_attempt(
    place: &Deployment,
) {
    let it = Library::for_deployment(place);
    it.push(job("x", "").max_attempts(1)).await;
    it.pop_expecting("x").await.release_after(LONG).await.unwrap();
    assert!(it.has_none_ready().await);
    it.queue.run_now("x").await.unwrap();
    let receipt = place.at(0).pop_one(LONG, SOON).await.receipt.to_string();
    let release = ["queue", "release", place.queue, &receipt, "--delay", "1h"];
    place.cluster.dsctl(&release).await.expect(0);
    let view = it.details("x").await.view;
    assert_eq!((view.state, view.attempts), (State::Delayed, 0));
}

pub(crate) async fn the_reason_for_a_release_reaches_the_next_consumer(place: &Deployment) {
    let it = Library::for_deployment(place);
    it.push(job("x", "").max_attempts(1)).await;
    let receipt = place.at(0).pop_one(LONG, SOON).await.receipt;
    let release = format!("POST /v1/queue/release/{}?receipt={receipt}&reason=busy", place.queue);
    // A repeated release gets the same answer as the first, and records no second error.
    for node in &place.cluster.nodes {
        ask(&node.listen, &release, b"").await.expect(200);
    }
    let again = place.at(1).pop_one(LONG, SOON).await;
    assert_eq!((again.attempt, again.last_error.as_deref()), (1, Some("released: busy")));
    assert_eq!(it.details("x").await.view.errors.len(), 1);
}

pub(crate) async fn an_http_pop_can_carry_the_results_of_earlier_jobs(place: &Deployment) {
    let it = Library::for_deployment(place);
    let mut receipts = Vec::new();
    for id in ["plain", "with"] {
        it.push(job(id, "")).await;
        receipts.push(place.at(0).pop_one(LONG, SOON).await.receipt.to_string());
    }
    it.push(job("next", "")).await;
    let node = &place.cluster.nodes[1].listen;
    let pop = format!("POST /v1/queue/pop/{}", place.queue);
    let result = |receipt: &str| json!({"receipt": receipt, "result_base64": "NDI="});
    let too_many = json!({"results": vec![result(&receipts[1]); 17]});
    ask(node, &pop, too_many.to_string().as_bytes()).await.expect(400);
    let body = json!({"done": [receipts[0]], "results": [result(&receipts[1]), result("gone:1")]});
    let popped = ask(node, &pop, body.to_string().as_bytes()).await.expect(200);
    let done: Vec<_> =
        popped["done"].as_array().unwrap().iter().map(|one| &one["result"]).collect();
    assert_eq!(json!([done, popped["items"][0]["id"]]), json!([["done", "done", "stale"], "next"]));
    let show = format!("GET /v1/queue/job-show/{}?id=with", place.queue);
    assert_eq!(ask(node, &show, b"").await.expect(200)["result"], "42");
}
