//! Leases: a popped job belongs to one consumer for a limited time.

use std::time::Duration;

use dsync_core::queue::{Command, Settled, State};
use dsync_harness::jobs::test_client::{QueueTestClient, ids, job, receipts};
use dsync_harness::timeouts::assert_within;
use tokio::time::{Instant, sleep};

use super::cluster::{Deployment, LONG, NONE, SLACK, SOON};

/// A consumer that dies loses its job when the lease expires, and its receipt becomes stale.
pub(crate) async fn a_dead_consumers_job_is_redelivered_when_its_lease_expires(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create([job("a", "x"), job("b", "y")]).await;
    let lease = Duration::from_secs(3);
    let begun = Instant::now();
    let lost = one.pop_one(lease, NONE).await;
    let taken = Instant::now();
    let kept = one.pop_one(LONG, NONE).await;
    assert!(two.pop(2, LONG, NONE).await.is_empty(), "both are taken");
    let again = two.pop_one(LONG, SOON).await;
    assert!(begun.elapsed() + Duration::from_millis(1) >= lease, "{:?}", begun.elapsed());
    assert_eq!((again.receipt.id.as_str(), again.attempt), ("a", 2));
    assert_eq!(again.last_error.as_deref(), Some("the lease of tester ran out"));
    assert!(again.receipt.token > kept.receipt.token, "tokens rise");
    assert_within(taken.elapsed(), lease + SLACK);
    assert_eq!(three.settle_in_all_ways(&lost.receipt).await, [Settled::Stale; 5]);
    assert_eq!(one.ids(State::Leased).await.len(), 2, "what is stale has no effect");
    let settled = three.ack(vec![again.receipt, kept.receipt, lost.receipt]).await;
    assert_eq!(settled, [Settled::Done, Settled::Done, Settled::Stale]);
}

/// A client that lost the reply to a pop can repeat it without losing jobs.
pub(crate) async fn a_repeated_pop_gives_the_same_jobs(place: &Deployment) {
    let clients = place.clients();
    clients[0].create(["a", "b", "c", "d"].map(|id| job(id, id))).await;
    let pop = || QueueTestClient::pop_command(7, 3, LONG, false);
    let first = clients[0].execute_pop(pop(), NONE).await.jobs;
    assert_eq!(ids(&first), ["a", "b", "c"]);
    for client in &clients {
        let again = client.execute_pop(pop(), NONE).await.jobs;
        assert_eq!(receipts(&again), receipts(&first));
        assert!(again.iter().all(|job| job.attempt == 1 && job.payload.len() == 1));
    }
    let settled = clients[1].ack(vec![first[1].receipt.clone()]).await;
    assert_eq!(settled, [Settled::Done]);
    let left = clients[2].execute_pop(pop(), NONE).await.jobs;
    assert_eq!(ids(&left), ["a", "c"], "what is still leased");
    assert_eq!(ids(&clients[2].pop(9, LONG, NONE).await), ["d"], "another request, another job");
}

pub(crate) async fn giving_back_a_pop_requeues_its_jobs_unless_the_pop_was_retried(
    place: &Deployment,
) {
    let [one, two, three] = place.clients();
    one.create(["a", "b", "c"].map(|id| job(id, ""))).await;
    let taken = one.execute_pop(QueueTestClient::pop_command(1, 2, LONG, false), NONE).await.jobs;
    assert_eq!(two.execute_move(Command::GiveBack { request: 1 }).await, 2);
    assert_eq!(two.execute_move(Command::GiveBack { request: 1 }).await, 0, "once");
    assert_eq!(three.ids(State::Ready).await, ["a", "b", "c"], "in its old order");
    assert_eq!(three.show("a").await.map(|job| job.attempts), Some(0), "not counted");
    assert_eq!(two.ack(receipts(&taken)).await, [Settled::Stale; 2]);
    let pop = || QueueTestClient::pop_command(2, 1, LONG, false);
    let taken = one.execute_pop(pop(), NONE).await.jobs;
    two.execute_pop(pop(), NONE).await;
    assert_eq!(
        two.execute_move(Command::GiveBack { request: 2 }).await,
        0,
        "it was asked for again"
    );
    assert_eq!(three.ack(receipts(&taken)).await, [Settled::Done]);
}

pub(crate) async fn releasing_a_job_does_not_count_as_an_attempt(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create([job("a", ""), job("b", "")]).await;
    let taken = one.pop(1, LONG, NONE).await;
    let receipts = receipts(&taken);
    assert_eq!(ids(&taken), ["a"]);
    let release = || Command::Release { receipts: receipts.clone() };
    assert_eq!(three.settle(release()).await, [Settled::Done]);
    assert_eq!(three.settle(release()).await, [Settled::Done], "a repetition answers as before");
    let again = two.pop_one(LONG, NONE).await;
    assert_eq!((again.receipt.id.as_str(), again.attempt), ("a", 1), "at the head, uncounted");
    assert_eq!(one.ack(receipts).await, [Settled::Stale]);
}

pub(crate) async fn jobs_released_or_nacked_in_one_batch_keep_their_order(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create((100..700).map(|number| job(&number.to_string(), ""))).await;
    let all: Vec<String> = (100..700).map(|number| number.to_string()).collect();
    for delay_ms in [None, Some(0)] {
        let receipts = receipts(&two.pop(600, LONG, NONE).await);
        let back = match delay_ms {
            None => Command::Release { receipts },
            some => Command::Nack { receipts, delay_ms: some, error: String::new() },
        };
        assert_eq!(three.settle(back).await, [Settled::Done; 600]);
    }
    assert_eq!(ids(&one.pop(600, LONG, NONE).await), all);
}

pub(crate) async fn extending_a_lease_prevents_redelivery(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create([job("a", "")]).await;
    // The lease is long enough for even a busy machine to extend it in time.
    let lease = Duration::from_secs(4);
    let begun = Instant::now();
    let taken = one.pop_one(lease, NONE).await;
    let receipts = vec![taken.receipt.clone()];
    let extend = Command::Extend { receipts: receipts.clone(), lease_ms: 8_000 };
    assert_eq!(two.settle(extend).await, [Settled::Done]);
    let extended = Instant::now();
    let in_between = lease + Duration::from_millis(1_500);
    sleep(in_between.saturating_sub(begun.elapsed())).await;
    let early = three.pop(1, LONG, NONE).await;
    assert!(early.is_empty() || extended.elapsed() > Duration::from_secs(8), "{early:?}");
    assert_eq!(two.ack(receipts).await, [Settled::Done], "the lease began anew");
    let fault = one
        .expect_refusal(QueueTestClient::pop_command(9, 1, Duration::from_millis(99), false))
        .await;
    assert!(fault.message.contains("a lease cannot be 99 ms long"), "{fault:?}");
}

/// A pop that acknowledges its jobs delivers them at most once.
pub(crate) async fn a_pop_with_ack_removes_jobs_without_leasing_them(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create(["a", "b", "c"].map(|id| job(id, id))).await;
    let taken = two.execute_pop(QueueTestClient::pop_command(1, 2, LONG, true), NONE).await.jobs;
    assert_eq!(ids(&taken), ["a", "b"]);
    assert_eq!(three.counts().await, [1, 0, 0, 0]);
    assert_eq!(three.stats().await.totals.acked, 2);
    assert_eq!(three.show("a").await, None);
    let release = Command::Release { receipts: receipts(&taken) };
    assert_eq!(one.settle(release).await, [Settled::Stale; 2], "there is no way back");
    let waiting = two.execute_pop(QueueTestClient::pop_command(2, 2, LONG, true), SOON).await.jobs;
    assert_eq!(ids(&waiting), ["c"]);
}
