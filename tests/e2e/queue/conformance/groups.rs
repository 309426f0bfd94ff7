//! Job groups, which limit how many of their jobs run at the same time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dsync::queue::{ConsumerOptions, Delivered, Job, JobGuard, Settings, StopReason};
use dsync_core::queue::{Command, Limits, Overflow, State};
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::Barrier;

use super::cluster::{Deployment, LONG, NONE};
use super::library::{Library, consumer, job};

async fn library_with_group_limit(place: &Deployment, max_per_group: u32) -> Library {
    let it = Library::for_deployment(place);
    it.queue.configure(Settings { max_per_group, ..Settings::default() }).await.unwrap();
    it
}

fn group_job(group: &str, id: &str) -> Job {
    job(id, "").group(group).unwrap()
}

pub(crate) async fn by_default_a_group_delivers_jobs_serially_in_push_order(place: &Deployment) {
    let it = Library::for_deployment(place);
    let jobs = [
        group_job("g", "a"),
        group_job("g", "b"),
        group_job("g", "c").priority(9),
        group_job("g", "d"),
        group_job("g", "e"),
    ];
    it.producer.push_many(&jobs).await.unwrap();
    let first = it.pop_expecting("a").await;
    assert_eq!(first.group(), Some("g"));
    assert!(it.has_none_ready().await && it.details("b").await.waits_for_group);
    first.nack(Some(LONG), "later").await.unwrap();
    assert!(it.has_none_ready().await, "a job that waits for its retry holds the group");
    it.queue.run_now("a").await.unwrap();
    it.pop_expecting("a").await.reject("never").await.unwrap();
    it.pop_expecting("b").await.ack().await.unwrap();
    cancelled_jobs_free_the_group(&it).await;
    assert_eq!(place.at(0).counts().await, [0, 0, 0, 1]);
}

async fn cancelled_jobs_free_the_group(it: &Library) {
    let cancelled = it.pop_expecting("c").await;
    for id in ["c", "d"] {
        it.queue.cancel(id).await.unwrap();
    }
    cancelled.extend(LONG).await.unwrap_err();
    assert_eq!(cancelled.stop_reason(), Some(StopReason::Cancelled));
    assert!(it.has_none_ready().await, "its consumer may still be at work");
    cancelled.release().await.unwrap();
    it.pop_expecting("e").await.ack().await.unwrap();
}

pub(crate) async fn a_group_limit_of_three_holds_across_many_consumers(place: &Deployment) {
    let it = library_with_group_limit(place, 3).await;
    let jobs: Vec<_> = (0..48).map(|n| group_job(["x", "y"][n % 2], &n.to_string())).collect();
    it.producer.push_many(&jobs).await.unwrap();
    let running = Arc::new(Mutex::new(BTreeMap::<String, (u32, u32)>::new()));
    // The barrier opens only if both groups run three jobs at once.
    let together = Arc::new(Barrier::new(6));
    let handler = |job: Delivered, running: Arc<Mutex<BTreeMap<_, _>>>, together: Arc<Barrier>| async move {
        let count = |change: fn(u32) -> u32| {
            let mut all = running.lock();
            let (now, most): &mut (u32, u32) =
                all.entry(job.group().unwrap().to_owned()).or_default();
            *now = change(*now);
            *most = (*most).max(*now);
        };
        count(|now| now + 1);
        together.wait().await;
        tokio::time::sleep(Duration::from_millis(30)).await;
        count(|now| now - 1);
        Ok(())
    };
    let options = ConsumerOptions::new("tester").concurrency(4);
    let workers = [0, 1, 2].map(|node| consumer(place, node, options.clone()));
    let working = try_join_all(workers.iter().map(|worker| {
        let running = Arc::clone(&running);
        let together = Arc::clone(&together);
        worker.run(move |job| handler(job, Arc::clone(&running), Arc::clone(&together)))
    }));
    let ending = async {
        let done = async || (place.at(0).stats().await.totals.acked == 48).then_some(());
        place.cluster.wait_until("all jobs to be done", done).await;
        workers.iter().for_each(dsync::queue::Consumer::shutdown);
    };
    tokio::join!(working, ending).0.unwrap();
    assert_eq!(running.lock().values().copied().collect::<Vec<_>>(), [(0, 3); 2]);
}

pub(crate) async fn a_large_group_does_not_hold_up_a_small_one(place: &Deployment) {
    let it = library_with_group_limit(place, 1).await;
    let mut jobs: Vec<_> = (0..5_000).map(|n| group_job("large", &n.to_string())).collect();
    jobs.extend([group_job("small", "small"), job("none", "")]);
    it.producer.push_many(&jobs).await.unwrap();
    let taken = it.consumer.next_batch(10, NONE).await.unwrap();
    let ids: Vec<_> = taken.iter().map(|job| job.id().as_str()).collect();
    assert_eq!(ids, ["0", "small", "none"]);
}

pub(crate) async fn a_group_limit_also_applies_to_jobs_that_failed_before_it_was_set(
    place: &Deployment,
) {
    // Set the limit after every job has failed once, while the last one still waits for its retry.
    let it = library_with_group_limit(place, 0).await;
    let ids = ["1", "2", "3", "4", "5"];
    it.producer.push_many(&ids.map(|id| group_job("g", id))).await.unwrap();
    for job in it.consumer.next_batch(5, NONE).await.unwrap().into_iter().rev() {
        let delay = if job.id().as_str() == "5" { LONG } else { NONE };
        job.nack(Some(delay), "no").await.unwrap();
    }
    it.queue.update(|settings| settings.max_per_group = 1).await.unwrap();
    it.pop_expecting("1").await.ack().await.unwrap();

    it.queue.reschedule("2", LONG).await.unwrap();
    let running = it.pop_expecting("3").await;
    assert!(it.has_none_ready().await);
    for (id, why) in [("2", "time"), ("4", "group")] {
        let show = ["queue", "job", "show", place.queue, id, "-o", "json"];
        let shown = place.cluster.dsctl(&show).await.ok();
        assert_eq!([&shown["state"], &shown["waits_for"]], ["delayed", why]);
    }
    a_purged_lease_still_blocks_its_group(place, &it, running).await;
}

async fn a_purged_lease_still_blocks_its_group(
    place: &Deployment,
    it: &Library,
    running: JobGuard,
) {
    place.at(0).execute_move(Command::Purge).await;
    it.push(group_job("g", "after")).await;
    assert!(it.has_none_ready().await, "the consumer of the purged job is still at work");
    running.ack().await.unwrap_err();
    it.pop_expecting("after").await.ack().await.unwrap();
}

pub(crate) async fn a_full_queue_drops_from_the_group_that_has_waited_longest(place: &Deployment) {
    let it = library_with_group_limit(place, 1).await;
    place
        .at(0)
        .set_limits(Limits { max_jobs: 10, overflow: Overflow::DropOldest, ..Limits::default() })
        .await;
    let big: Vec<_> = (0..9).map(|n| group_job("big", &n.to_string())).collect();
    it.producer.push_many(&big).await.unwrap();
    let _running = it.pop_expecting("0").await;
    for (group, id) in [("small", "s"), ("big", "9"), ("small", "t")] {
        it.push(group_job(group, id)).await;
    }
    assert_eq!(place.at(0).ids(State::Dead).await, ["1", "2"]);
    it.pop_expecting("s").await.ack().await.unwrap();
}
