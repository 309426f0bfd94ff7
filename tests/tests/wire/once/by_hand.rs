//! A command of `dsctl` that manages a queue is given again, with its `--request-id`.

use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest, RequestHeader};
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome};
use dsync_tests::process::Cluster;

use super::table::{ask, job, pop};
use super::{count, node, queue, redis};

/// Adds so many dead letters to the queue `q`.
async fn bury(cluster: &Cluster, letters: usize) {
    let client = cluster.client("once");
    let name = Name::parse("queue", "q").unwrap();
    for some in vec![(); letters].chunks(500) {
        // Before those that are ready.
        let jobs = some.iter().map(|()| job(9)).collect();
        ask(&client, &name, Command::Push { jobs }, 0).await;
        let taking = pop(u32::try_from(some.len()).unwrap(), false);
        let Outcome::Popped(popped) = ask(&client, &name, taking, 0).await else {
            panic!("no pop")
        };
        let receipts = popped.jobs.into_iter().map(|job| job.receipt).collect();
        ask(&client, &name, Command::Reject { receipts, error: String::new() }, 0).await;
    }
}

#[expect(clippy::cognitive_complexity, reason = "a story of many steps")]
async fn twice(cluster: &Cluster) {
    for verb in ["purge", "delete"] {
        let words = format!("{verb} q --confirm q --request-id 77");
        queue(cluster, "push q old").await.ok();
        let first = queue(cluster, &words).await.ok();
        assert_eq!(queue(cluster, &words).await.ok(), first);
        queue(cluster, "push q new").await.ok();
        assert_eq!(queue(cluster, &words).await.ok(), first);
        assert_eq!(count(cluster, "ready").await, 1, "{verb}");
    }
    queue(cluster, "delete nothing --confirm nothing --request-id 77").await.expect(66);
    for verb in ["redrive", "purge"] {
        let words = format!("dlq {verb} q --all --request-id 77");
        bury(cluster, 3).await;
        let first = queue(cluster, &words).await.ok();
        bury(cluster, 5).await;
        assert_eq!(queue(cluster, &words).await.ok(), first);
        assert_eq!(count(cluster, "dead").await, 5, "{verb}");
    }
    // Several equal commands are not repetitions of each other.
    for id in ["", " --request-id 78"] {
        bury(cluster, 2_100).await;
        queue(cluster, &format!("dlq purge q --all{id}")).await.ok();
        assert_eq!(count(cluster, "dead").await, 0);
    }
    // Nor if they have one id, as with `dsctl` of earlier versions.
    bury(cluster, 2).await;
    let client = cluster.client("earlier");
    let name = Name::parse("queue", "q").unwrap();
    let command = Command::PurgeDead { ids: Vec::new(), max: 1 };
    let request = QueueRequest::Do { queue: name, command, wait_ms: 0, durability: None };
    for _ in 0..2 {
        let head = RequestHeader { request_id: 79, ..RequestHeader::default() };
        let answer = client.hand_on_queue(head, request.clone(), Duration::ZERO).await.unwrap();
        assert!(matches!(answer.result, Ok(QueueReply::Outcome { .. })), "{answer:?}");
    }
    assert_eq!(count(cluster, "dead").await, 0);
}

#[tokio::test]
async fn what_removes_jobs_does_it_once_with_raft() {
    twice(&node(Role::Queue, None).await).await;
}

#[tokio::test]
async fn what_removes_jobs_does_it_once_with_redis() {
    let redis = redis().await;
    twice(&node(Role::Queue, Some(redis.port())).await).await;
}
