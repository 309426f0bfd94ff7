//! Limits on a queue's length, delivery rate and jobs in flight.

use std::time::Duration;

use dsync_core::queue::{Limits, NewJob, Overflow, Pushed, Settled, State};
use dsync_harness::jobs::test_client::{QueueTestClient, job};
use dsync_harness::timeouts::assert_within;
use tokio::time::{Instant, sleep};

use super::cluster::{Deployment, LONG, NONE, SLACK, SOON};

pub(crate) async fn a_full_queue_refuses_new_jobs(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.set_limits(Limits { max_jobs: 3, ..Limits::default() }).await;
    let delayed = NewJob { delay_ms: 60_000, ..job("delayed", "") };
    two.create([NewJob { priority: 5, ..job("leased", "") }, delayed]).await;
    let leased = two.pop_one(LONG, NONE).await.receipt;
    let pushed = three.push([job("a", ""), job("b", ""), job("a", "")]).await;
    assert!(matches!(&pushed[1], Pushed::Refused(why) if why.contains("3 jobs")), "{pushed:?}");
    assert_eq!(pushed[0], Pushed::Created);
    assert_eq!(pushed[2], Pushed::Duplicate { state: State::Ready }, "no second one, no refusal");
    assert_eq!(two.show("b").await, None);
    assert_eq!(two.ack(vec![leased]).await, [Settled::Done]);
    one.create([job("b", "")]).await;
    assert_eq!(one.stats().await.totals.refused, 1);
}

pub(crate) async fn a_full_queue_with_drop_oldest_dead_letters_the_oldest_ready_job(
    place: &Deployment,
) {
    let [one, two, three] = place.clients();
    let high = |id| NewJob { priority: 9, ..job(id, "") };
    one.create([NewJob { delay_ms: 60_000, ..job("delayed", "") }, high("b"), job("a", "")]).await;
    one.set_limits(Limits { max_jobs: 3, overflow: Overflow::DropOldest, ..Limits::default() })
        .await;
    one.create([high("c")]).await;
    let dropped = three.show("a").await.unwrap();
    assert_eq!(dropped.state, State::Dead, "the oldest of the lowest priority");
    assert!(dropped.cause.is_some_and(|cause| cause.starts_with("dropped")));
    one.create([NewJob { priority: 0, ..job("d", "") }]).await;
    assert_eq!(three.ids(State::Ready).await, ["c", "d"]);
    assert_eq!(three.ids(State::Dead).await, ["a", "b"], "none is gone without a word");
    two.pop(9, LONG, NONE).await;
    let pushed = one.push([job("e", "")]).await;
    assert!(matches!(&pushed[..], [Pushed::Refused(_)]), "nothing ready to drop: {pushed:?}");
    assert_eq!(one.stats().await.totals.refused, 1);
}

pub(crate) async fn rate_and_in_flight_limits_throttle_delivery(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.set_limits(Limits { rate_per_s: 5, burst: 2, ..Limits::default() }).await;
    one.create((0..7).map(|number| job(&number.to_string(), ""))).await;
    // Wait for the rate limiter's token bucket to fill.
    sleep(Duration::from_millis(500)).await;
    let begun = Instant::now();
    let mut taken = 0;
    while taken < 7 {
        let jobs = two.pop(7, LONG, SOON).await;
        assert!(!jobs.is_empty(), "a waiting pop gets what comes in time");
        taken += jobs.len();
    }
    let took = begun.elapsed();
    // The burst covers two jobs. The other five take 1 s at five per second.
    assert!(took >= Duration::from_millis(950), "{took:?}");
    assert_within(took, Duration::from_secs(1) + SLACK);

    one.set_limits(Limits { max_in_flight: 9, ..Limits::default() }).await;
    one.create((0..4).map(|number| job(&format!("more-{number}"), ""))).await;
    let jobs = two.pop(4, LONG, NONE).await;
    assert_eq!(jobs.len(), 2, "seven are in flight already");
    let waiter = tokio::spawn(async move { three.pop_one(LONG, SOON).await });
    sleep(Duration::from_millis(300)).await;
    assert!(!waiter.is_finished());
    let acked = Instant::now();
    assert_eq!(one.ack(vec![jobs[0].receipt.clone()]).await, [Settled::Done]);
    assert_eq!(waiter.await.unwrap().receipt.id.as_str(), "more-2");
    assert_within(acked.elapsed(), SLACK);
}

/// Each waiting consumer gets a job as soon as the rate limit allows it.
pub(crate) async fn waiting_consumers_are_served_as_fast_as_the_rate_limit_allows(
    place: &Deployment,
) {
    let [one, two, three] = place.clients();
    one.set_limits(Limits { rate_per_s: 10, burst: 1, ..Limits::default() }).await;
    let wait = |client: &QueueTestClient| {
        let client = client.clone();
        tokio::spawn(async move { client.pop_one(LONG, SOON).await })
    };
    let waiters: Vec<_> = (0..5).flat_map(|_| [wait(&two), wait(&three)]).collect();
    sleep(Duration::from_millis(700)).await;
    let begun = Instant::now();
    one.create((0..10).map(|number| job(&number.to_string(), ""))).await;
    for waiter in waiters {
        assert_eq!(waiter.await.unwrap().attempt, 1);
    }
    let took = begun.elapsed();
    assert!(took >= Duration::from_millis(850), "{took:?}");
    assert_within(took, Duration::from_secs(1) + SLACK);
}

pub(crate) async fn jobs_with_many_headers_fit_into_their_replies(place: &Deployment) {
    let [one, two, _] = place.clients();
    let headers: Vec<_> = (100..290).map(|name| (name.to_string(), "x".to_owned())).collect();
    for part in 0..10 {
        let new = |at| NewJob { headers: headers.clone(), ..job(&format!("{part}-{at}"), "") };
        one.create((0..100).map(new)).await;
    }
    let mut left = 1_000;
    while left > 0 {
        let taken = two.pop(1_000, LONG, NONE).await.len();
        assert!(taken > 0, "{left} are missing");
        left -= taken;
    }
}
