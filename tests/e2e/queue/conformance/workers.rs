//! Batching of requests from concurrent tasks, and prefetching of jobs by workers.

use std::sync::Arc;
use std::time::Duration;

use dsync::queue::{ConsumerOptions, Finished, Job, JobGuard, QueueError, State, Status};
use dsync_core::Code;
use futures::future::join_all;
use tokio::sync::{Notify, mpsc};

use super::cluster::{Deployment, LONG, SOON};
use super::library::{Library, consumer, job};

pub(crate) async fn concurrent_pushes_each_get_their_own_result(place: &Deployment) {
    let it = Library::for_deployment(place);
    let push_all = async |jobs: &[Job]| {
        let answers = join_all(jobs.iter().map(|job| it.producer.push(job))).await;
        let status = |answer: Result<dsync::queue::Pushed, _>| match answer {
            Ok(pushed) => Ok((pushed.id.to_string(), pushed.status)),
            Err(QueueError::Fault(fault)) => Err(fault.code),
            Err(other) => panic!("{other}"),
        };
        answers.into_iter().map(status).collect::<Vec<_>>()
    };
    let created = |id: &str| Ok((id.to_owned(), Status::Created));
    let again = Ok(("a".to_owned(), Status::Duplicate(State::Ready)));
    let answers = push_all(&[job("a", ""), job("b", ""), job("a", "")]).await;
    assert_eq!(answers, [created("a"), created("b"), again]);
    let answers = push_all(&[job("c", ""), job("d", "").header("", "no name"), job("e", "")]).await;
    assert_eq!(answers, [created("c"), Err(Code::InvalidArgument), created("e")]);
    let large: Vec<_> = (0..4).map(|_| Job::new(vec![7; 500_000])).collect();
    assert!(push_all(&large).await.iter().all(Result::is_ok));
    assert_eq!(place.at(0).counts().await, [8, 0, 0, 0]);
}

pub(crate) async fn concurrent_acks_each_get_their_own_result(place: &Deployment) {
    let it = Library::for_deployment(place);
    it.producer.push_many(&[job("a", ""), job("b", ""), job("c", "")]).await.unwrap();
    let jobs = it.consumer.next_batch(3, SOON).await.unwrap();
    let taken_away = jobs[1].receipt().clone();
    it.queue.force_release("b", "a test").await.unwrap();
    let answers = join_all(jobs.into_iter().map(JobGuard::ack)).await;
    assert_eq!(answers, [Ok(()), Err(QueueError::Stale { receipt: taken_away }), Ok(())]);
    assert_eq!(place.at(0).counts().await, [1, 0, 0, 0]);
}

pub(crate) async fn an_ack_sent_with_a_pop_succeeds_even_if_the_pop_fails_or_waits(
    place: &Deployment,
) {
    let it = Library::for_deployment(place);
    it.producer.push_many(&["a", "b", "c"].map(|id| job(id, ""))).await.unwrap();
    let (acked, next) =
        tokio::join!(biased; it.pop_expecting("a").await.ack(), it.consumer.next(SOON));
    assert_eq!(acked, Ok(()));
    // The pop is refused.
    let (acked, refused) =
        tokio::join!(biased; next.unwrap().unwrap().ack(), it.consumer.next_batch(1_001, SOON));
    assert_eq!((acked, refused.is_err()), (Ok(()), true));
    // The pop waits.
    let last = it.pop_expecting("c").await;
    tokio::select! {
        biased;
        acked = last.ack() => acked.unwrap(),
        next = it.consumer.next(LONG) => panic!("{next:?}"),
    }
    assert_eq!(place.at(0).counts().await, [0, 0, 0, 0]);
}

pub(crate) async fn each_job_of_a_batch_is_renewed_until_its_guard_is_dropped(place: &Deployment) {
    let it = Library::for_deployment(place);
    let ids = ["acked", "dropped-at-once", "dropped-later", "kept"];
    it.producer.push_many(&ids.map(|id| job(id, ""))).await.unwrap();
    // The lease must survive a renewal that is two seconds late.
    let worker = consumer(place, 1, ConsumerOptions::new("w").lease(Duration::from_secs(4)));
    let jobs: [JobGuard; 4] = worker.next_batch(4, SOON).await.unwrap().try_into().unwrap();
    let [acked, at_once, later, kept] = jobs;
    // Keeping a job's `Delivered` handle without its guard does not renew the lease.
    let _seen = [at_once.delivered(), later.delivered()];
    drop(at_once);
    acked.ack().await.unwrap();
    for (guard, ready, leased) in [(None, 1, 2), (Some(later), 2, 1)] {
        drop(guard);
        let has_ended =
            async || (place.at(0).counts().await == [ready, 0, leased, 0]).then_some(());
        place.cluster.wait_until("the end of one lease", has_ended).await;
    }
    kept.ack().await.unwrap();
}

pub(crate) async fn prefetched_jobs_are_returned_to_the_queue_in_order(place: &Deployment) {
    let it = Library::for_deployment(place);
    let jobs: Vec<_> = (0..60).map(|n| job(&n.to_string(), "")).collect();
    it.producer.push_many(&jobs).await.unwrap();
    let worker = consumer(place, 1, ConsumerOptions::new("eager")).prefetch(8);
    let go_on = Arc::new(Notify::new());
    let (started, mut starts) = mpsc::channel(100);
    let waits_for = Arc::clone(&go_on);
    let working = worker.run(move |job| {
        started.try_send(job.id().to_string()).unwrap();
        let go_on = Arc::clone(&waits_for);
        async move {
            if job.id().as_str() == "40" {
                go_on.notified().await;
            }
            Ok(())
        }
    });
    let watching = async {
        for n in 0..=40 {
            assert_eq!(starts.recv().await, Some(n.to_string()));
        }
        // While the slow job runs, prefetched jobs return to the queue and finished ones are
        // acknowledged.
        let is_alone = async || (place.at(0).counts().await == [19, 0, 1, 0]).then_some(());
        place.cluster.wait_until("the return of the other jobs", is_alone).await;
        worker.shutdown();
        go_on.notify_one();
    };
    tokio::join!(working, watching).0.unwrap();
    let rest = it.consumer.next_batch(100, SOON).await.unwrap();
    let rest: Vec<_> = rest.iter().map(|job| (job.id().to_string(), job.attempt())).collect();
    assert_eq!(rest, (41..60).map(|n| (n.to_string(), 1)).collect::<Vec<_>>());
    let stats = place.at(0).stats().await;
    assert!(stats.totals.delivered > 60, "some were fetched ahead: {stats:?}");
}

pub(crate) async fn a_handler_that_returns_after_seeing_a_stop_is_not_acknowledged(
    place: &Deployment,
) {
    let it = Library::for_deployment(place);
    it.producer.push_many(&[job("gives-up", ""), job("finishes", "")]).await.unwrap();
    let queue = it.queue.clone();
    let drained = it.consumer.drain(move |job| {
        let queue = queue.clone();
        async move {
            queue.cancel(job.id().as_str()).await.unwrap();
            if job.id().as_str() == "gives-up" {
                job.progress("half done").await.unwrap_err();
            }
            Ok(())
        }
    });
    drained.await.unwrap();
    assert_eq!(it.queue.wait("gives-up", SOON).await, Ok(Some(Finished::Cancelled)));
    assert_eq!(it.queue.wait("finishes", SOON).await, Ok(Some(Finished::Done(None))));
}
