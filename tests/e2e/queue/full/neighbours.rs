//! A push to an empty queue is not refused because another queue is full.

use std::time::Duration;

use dsync_core::queue::{Command, JobId, JobResult, NewJob};
use dsync_core::{Code, Fault};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::Cluster;

use super::{LEASE, start_raft, start_redis};
use crate::raft::memory::fill_backlog;

on_both_stores! {
    an_empty_queue_keeps_running_beside_a_full_one: 8,
    a_queue_whose_replies_fill_their_share_closes_no_other: 8,
}

/// Pushes jobs, half of them with chosen ids.
async fn push(queue: &QueueTestClient, count: u32, bytes: usize) -> Result<(), Fault> {
    let jobs = (0..count).map(|number| {
        let chosen = job(&format!("order-{}", rand::random::<u64>()), vec![7; bytes]);
        let id = JobId::random(rand::random());
        if number % 2 == 0 { chosen } else { NewJob { id, ..chosen } }
    });
    queue.try_execute(Command::push(jobs.collect()), Duration::ZERO, None).await.map(drop)
}

async fn an_empty_queue_keeps_running_beside_a_full_one(cluster: &Cluster) {
    fill_backlog(cluster).await;
    let queue = QueueTestClient::new(cluster.client("worker"), "busy");
    for round in 0..80 {
        assert_eq!(push(&queue, 200, 20).await, Ok(()), "round {round}");
        let mut receipts = receipts(&queue.pop(200, LEASE, Duration::ZERO).await);
        let result = JobResult(vec![b'r'; 1_000]);
        queue.settle(Command::ack_with_result(receipts.pop().unwrap(), result)).await;
        queue.ack(receipts).await;
    }
    assert_eq!(queue.stats().await.totals.acked, 16_000);
}

async fn a_queue_whose_replies_fill_their_share_closes_no_other(cluster: &Cluster) {
    fill_backlog(cluster).await;
    let queue = QueueTestClient::new(cluster.client("worker"), "busy");
    let mut refusal = None;
    for _ in 0..200 {
        refusal = push(&queue, 2, 100_000).await.err();
        if refusal.is_some() {
            break;
        }
        // The stored reply holds the jobs.
        let pop = QueueTestClient::pop_command(rand::random(), 2, LEASE, true);
        queue.execute_pop(pop, Duration::ZERO).await;
    }
    assert_eq!(push(&queue.at("quiet"), 1, 20).await, Ok(()));
    let refusal = refusal.unwrap();
    assert_eq!(refusal.code, Code::LimitReached);
    assert!(refusal.message.contains("recent replies of queue busy take"), "{refusal}");
}

#[tokio::test]
async fn redis_stays_near_its_limit_when_full_backlogs_of_tiny_jobs_fail() {
    let (cluster, redis) = start_redis(4).await;
    let client = QueueTestClient::new(cluster.client("worker"), "urgent");
    let queues = ["a", "b", "c", "d"].map(|name| client.at(name));
    let mut is_full = false;
    while !is_full {
        for queue in &queues {
            is_full |= push(queue, 100, 1).await.is_err();
        }
    }
    for (number, queue) in queues.iter().enumerate() {
        while let jobs @ [_, ..] = queue.pop(500, LEASE, Duration::ZERO).await.as_slice() {
            let (receipts, error) = (receipts(jobs), format!("KeyError: {}", "x".repeat(200)));
            let failure = match number % 2 {
                0 => Command::Reject { receipts, error },
                _ => Command::Nack { receipts, delay_ms: Some(600_000), error },
            };
            queue.settle(failure).await;
        }
    }
    let [used, uncounted, limit] = ["used_memory", "mem_not_counted_for_evict", "maxmemory"]
        .map(|field| redis.info(field).unwrap().parse::<u64>().unwrap());
    assert!(used - uncounted < limit * 3 / 2, "{used} of {limit} bytes");
    assert_eq!(push(&client, 1, 20).await, Ok(()));
}
