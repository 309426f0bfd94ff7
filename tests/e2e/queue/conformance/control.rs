//! Operator commands on queues, and node failures.

use std::time::Duration;

use dsync::queue::{Queue, Settings};
use dsync_core::queue::{Command, JobId, Limits, Pushed, Receipt, Settled, State};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job};
use dsync_harness::process::web::{ask, ask_with};
use dsync_harness::timeouts::assert_within;
use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::cluster::{Deployment, LONG, NONE, SLACK, SOON};

pub(crate) async fn a_paused_queue_delivers_nothing_until_it_is_resumed(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create([job("a", "")]).await;
    let held = one.pop_one(LONG, NONE).await;
    one.set(Command::Pause { reason: "deploying".to_owned() }).await;
    assert_eq!(two.stats().await.paused.as_deref(), Some("deploying"));
    one.create([job("b", "")]).await;
    let popped = two.execute_pop(QueueTestClient::pop_command(1, 9, LONG, false), NONE).await;
    assert_eq!((popped.jobs.len(), popped.paused.as_deref()), (0, Some("deploying")));
    assert_eq!(three.ack(vec![held.receipt]).await, [Settled::Done], "what was taken goes on");
    let begun = Instant::now();
    let waiter = tokio::spawn(async move {
        // A pop on a paused queue may return without waiting, so keep polling.
        while begun.elapsed() < SOON {
            if let Some(job) = two.pop(1, LONG, SOON).await.pop() {
                return Some((job, Instant::now()));
            }
            sleep(Duration::from_millis(50)).await;
        }
        None
    });
    sleep(Duration::from_millis(500)).await;
    assert!(!waiter.is_finished(), "nothing is delivered");
    let resumed = Instant::now();
    three.set(Command::Resume).await;
    let (taken, at) = waiter.await.unwrap().expect("the job");
    assert_eq!(taken.receipt.id.as_str(), "b");
    assert_eq!(one.stats().await.paused, None);
    assert_within(at - resumed, SLACK);
}

pub(crate) async fn a_purge_removes_all_jobs_except_dead_letters(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create(["dead", "leased", "ready"].map(|id| job(id, ""))).await;
    let dead = one.pop_one(LONG, NONE).await.receipt;
    let reject = Command::Reject { receipts: vec![dead], error: String::new() };
    assert_eq!(one.settle(reject).await, [Settled::Dead]);
    let leased = one.pop_one(LONG, NONE).await;
    assert_eq!(two.execute_move(Command::Purge).await, 2);
    assert_eq!(three.counts().await, [0, 0, 0, 1], "all but the dead letters");
    assert_eq!(three.ack(vec![leased.receipt]).await, [Settled::Stale]);
    let again = three.push([job("leased", ""), job("ready", ""), job("dead", "")]).await;
    let dead = Pushed::Duplicate { state: State::Dead };
    assert_eq!(again, [Pushed::Created, Pushed::Created, dead], "ids are free again");
    assert_eq!(one.stats().await.totals.purged, 2);
}

/// Creates a dead, a done, a leased and a ready job. Returns the receipt of the leased one.
async fn create_jobs_in_four_states(hand: &QueueTestClient) -> Receipt {
    hand.create(["dead", "done", "leased", "ready"].map(|id| job(id, ""))).await;
    let dead = hand.pop_one(LONG, NONE).await.receipt;
    let reject = Command::Reject { receipts: vec![dead], error: String::new() };
    assert_eq!(hand.settle(reject).await, [Settled::Dead]);
    let done = hand.pop_one(LONG, NONE).await.receipt;
    assert_eq!(hand.ack(vec![done]).await, [Settled::Done]);
    hand.pop_one(LONG, NONE).await.receipt
}

/// Deleting a queue permanently removes everything that is stored about it.
pub(crate) async fn deleting_a_queue_removes_its_jobs_limits_and_statistics(place: &Deployment) {
    let [one, two, three] = place.clients();
    let leased = create_jobs_in_four_states(&one).await;
    one.set_limits(Limits { max_jobs: 7, ..Limits::default() }).await;
    one.set(Command::Pause { reason: "for ever".to_owned() }).await;
    assert_eq!(two.execute_move(Command::Delete).await, 3);
    assert!(three.try_stats().await.is_none(), "it is not there");
    assert_eq!(two.execute_move(Command::Delete).await, 0, "nor a second time");
    assert_eq!(three.ack(vec![leased]).await, [Settled::Stale]);
    // A queue that is recreated under the same name starts from scratch.
    three.create(["dead", "done", "leased", "ready"].map(|id| job(id, ""))).await;
    let stats = one.stats().await;
    assert_eq!((stats.limits, stats.paused, stats.totals.pushed), (Limits::default(), None, 4));
    assert_eq!(one.pop(9, LONG, NONE).await.len(), 4);
}

/// A queue stays usable while the node that owns it is down.
pub(crate) async fn queues_stay_available_when_a_node_is_killed(place: &Deployment) {
    // Use enough queues that the killed node owns some of them.
    let names: Vec<String> = (0..24).map(|number| format!("less-{number}")).collect();
    let hand = |node: usize, name: &str| place.at(node).at(name);
    for name in &names {
        hand(0, name).create([job("a", "")]).await;
    }
    let pid = place.cluster.nodes[0].pid().expect("it runs");
    dsync_harness::process::node::send(pid, rustix::process::Signal::KILL);
    let begun = Instant::now();
    let use_it = |name: &str| {
        let one = hand(1, name);
        let two = hand(2, name);
        async move {
            let pushed = one.push([job("a", ""), job("b", "")]).await;
            assert_eq!(pushed[0], Pushed::Duplicate { state: State::Ready });
            let mut taken = two.pop(9, LONG, SOON).await;
            assert_eq!(ids(&taken), ["a", "b"], "{}", one.queue());
            let last = taken.pop().map(|job| job.receipt).expect("two");
            assert_eq!(one.ack(vec![last]).await, [Settled::Done]);
            one.assert_audit_passes().await;
        }
    };
    join_all(names.iter().map(|name| use_it(name))).await;
    let took = begun.elapsed();
    // Allow up to 3 s each for an election and a ring change, plus the work on 24 queues.
    assert_within(took, Duration::from_secs(6) + SLACK);
}

/// A queue has exactly the limits that were last set successfully.
pub(crate) async fn limits_are_stored_and_invalid_limits_change_nothing(place: &Deployment) {
    let [one, two, _] = place.clients();
    let limits = Limits { max_jobs: 9, max_in_flight: 8, dedup_ms: 7, ..Limits::default() };
    one.set_limits(limits.clone()).await;
    assert_eq!(two.stats().await.limits, limits);
    let bad = Limits { rate_per_s: 1_000_001, ..Limits::default() };
    let fault = two.expect_refusal(Command::Limit { limits: bad }).await;
    assert!(fault.message.contains("1000001"), "{fault:?}");
    assert_eq!(one.stats().await.limits, limits);
    assert!(JobId::parse("").is_err());
}

pub(crate) async fn concurrent_changes_to_different_settings_all_take_effect(place: &Deployment) {
    let sqs = [("X-Amz-Target", "AmazonSQS.CreateQueue")];
    for round in 0..8 {
        let name = format!("q{round}");
        let node = |at: usize| &place.cluster.nodes[at].listen;
        let queue = Queue::new(place.at(0).client(), &name).unwrap();
        let attributes =
            json!({"QueueName": name, "Attributes": {"DelaySeconds": "7"}}).to_string();
        let http = format!("POST /v1/queue/limit/{name}?max_in_flight=9");
        let limit = ["queue", "limit", &name, "--max-per-group", "1", "--max-jobs", "50"];
        let create = ["queue", "create", &name, "--lease", "5m"];
        let (limited, created, by_library, by_http, by_sqs) = tokio::join!(
            place.cluster.dsctl(&limit),
            place.cluster.dsctl(&create),
            queue.update(|settings| settings.max_attempts = Some(3)),
            ask(node(1), &http, b""),
            ask_with(node(2), "POST /", &sqs, attributes.as_bytes()),
        );
        assert_eq!((limited.code, created.code, by_library, by_http.status), (0, 0, Ok(()), 200));
        let Settings { max_per_group, lease_ms, max_attempts, sqs, .. } =
            queue.settings().await.unwrap();
        assert_eq!((max_per_group, lease_ms, max_attempts), (1, Some(300_000), Some(3)));
        // SQS refuses to create a queue that exists with other attributes.
        assert_eq!(sqs.delay_s, if by_sqs.status == 200 { 7 } else { 0 });
        let limits = place.at(0).at(&name).stats().await.limits;
        assert_eq!((limits.max_jobs, limits.max_in_flight), (50, 9));
    }
}
