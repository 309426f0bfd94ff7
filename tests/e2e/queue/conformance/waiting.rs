//! Consumers that wait for a job to arrive.

use std::time::Duration;

use dsync::queue::{Consumer, ConsumerOptions};
use dsync_core::queue::Settled;
use dsync_harness::jobs::test_client::job;
use dsync_harness::jobs::{QueueTestClient, wait_for_pops};
use dsync_harness::process::local::wait_until;
use dsync_harness::timeouts::assert_within;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::cluster::{Deployment, LONG, NONE, SLACK, SOON};

/// Time allowed for a pop to reach its node and start waiting.
const ENQUEUE_TIME: Duration = Duration::from_millis(500);

fn spawn_waiting_consumer(
    client: &QueueTestClient,
) -> tokio::task::JoinHandle<(String, u32, Instant)> {
    let client = client.clone();
    tokio::spawn(async move {
        let job = client.pop_one(LONG, SOON).await;
        let at = Instant::now();
        assert_eq!(client.ack(vec![job.receipt.clone()]).await, [Settled::Done]);
        (job.receipt.id.to_string(), job.attempt, at)
    })
}

/// Waiting consumers are notified of a push, so they need not poll.
pub(crate) async fn a_push_at_any_node_wakes_a_waiting_consumer(place: &Deployment) {
    let clients = place.clients();
    for consumer in 0..3 {
        for producer in 0..3 {
            let waiter = spawn_waiting_consumer(&clients[consumer]);
            sleep(ENQUEUE_TIME).await;
            let id = format!("{consumer}-{producer}");
            let pushed = Instant::now();
            clients[producer].create([job(&id, "")]).await;
            let (got, attempt, at) = waiter.await.unwrap();
            assert_eq!((got, attempt), (id, 1));
            assert_within(at - pushed, SLACK);
        }
    }
    let begun = Instant::now();
    let nothing = clients[0].pop(1, LONG, Duration::from_millis(700)).await;
    assert!(nothing.is_empty());
    let took = begun.elapsed();
    assert!(took >= Duration::from_millis(690), "{took:?}");
    assert_within(took, SLACK);
    let fault = clients[1]
        .try_execute(QueueTestClient::pop_command(3, 1, LONG, false), Duration::from_secs(21), None)
        .await
        .unwrap_err();
    assert!(fault.message.contains("21000 ms"), "{fault:?}");
}

pub(crate) async fn waiting_consumers_are_served_in_arrival_order(place: &Deployment) {
    let clients = place.clients();
    let mut waiters = Vec::new();
    for number in 0..6 {
        waiters.push(spawn_waiting_consumer(&clients[number * 2 % 3]));
        wait_for_pops(&place.cluster.nodes, number + 1).await;
    }
    for number in 0..3 {
        clients[0].create([job(&number.to_string(), "")]).await;
        // Two consumers that are awake at the same time may take their jobs in either order.
        wait_until("a consumer to take the job", async || {
            (waiters.iter().filter(|waiter| waiter.is_finished()).count() > number).then_some(())
        })
        .await;
    }
    clients[1].create((3..6).map(|number| job(&number.to_string(), ""))).await;
    let got = join_all(waiters).await;
    let got: Vec<String> = got.into_iter().map(|one| one.unwrap().0).collect();
    assert_eq!(got[..3], ["0", "1", "2"], "in the order in which they came");
    let mut rest = got[3..].to_vec();
    rest.sort();
    assert_eq!(rest, ["3", "4", "5"], "one each");
}

/// A job that arrives for a disconnected consumer is delivered to another one.
pub(crate) async fn a_consumer_that_disconnects_while_waiting_keeps_no_job(place: &Deployment) {
    let clients = place.clients();
    for round in 0..9 {
        let at = round % 3;
        // This client has its own connections, which close when it is dropped.
        let gone = place.at(at);
        let waiting = tokio::spawn(async move { gone.pop(1, LONG, SOON).await });
        let name = format!("gone-{round}");
        let library = Consumer::new(
            place.at(at).client(),
            place.queue,
            ConsumerOptions::new(name).lease(LONG),
        )
        .unwrap();
        let next = tokio::spawn(async move { library.next(SOON).await.map(|job| job.is_some()) });
        sleep(ENQUEUE_TIME).await;
        waiting.abort();
        next.abort();
        if round >= 3 {
            // Give the node time to notice the disconnects. In earlier rounds it may only notice
            // them when it replies.
            sleep(Duration::from_millis(300)).await;
        }
        let id = format!("job-{round}");
        clients[(at + 1) % 3].create([job(&id, "")]).await;
        let pushed = Instant::now();
        let taken = clients[(at + 2) % 3].pop_one(LONG, SOON).await;
        assert_eq!((taken.receipt.id.as_str(), taken.attempt), (id.as_str(), 1));
        assert_within(pushed.elapsed(), SLACK);
        assert_eq!(clients[0].ack(vec![taken.receipt]).await, [Settled::Done]);
    }
    assert!(clients[0].pop(1, LONG, NONE).await.is_empty());
    assert_eq!(clients[0].counts().await, [0; 4]);
}
