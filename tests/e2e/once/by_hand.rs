//! Repeats `dsctl` commands that manage a queue, with the same `--request-id`.

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome};
use dsync_harness::process::Cluster;

use super::table::{job, pop_command, send_command};
use super::{dsctl_queue, queue_stat, start_node, start_redis};

/// Adds `letters` dead letters to the queue `q`.
async fn add_dead_letters(cluster: &Cluster, letters: usize) {
    let client = cluster.client("once");
    let name = Name::parse("queue", "q").unwrap();
    for some in vec![(); letters].chunks(500) {
        // Use the highest priority, so that the pop takes these jobs and not those that are already
        // ready.
        let jobs = some.iter().map(|()| job(9)).collect();
        send_command(&client, &name, Command::push(jobs), 0).await;
        let taking = pop_command(u32::try_from(some.len()).unwrap(), false);
        let Outcome::Popped(popped) = send_command(&client, &name, taking, 0).await else {
            panic!("no pop")
        };
        let receipts = popped.jobs.into_iter().map(|job| job.receipt).collect();
        send_command(&client, &name, Command::Reject { receipts, error: String::new() }, 0).await;
    }
}

#[expect(clippy::cognitive_complexity, reason = "a story of many steps")]
async fn check_repeated_commands(cluster: &Cluster) {
    for verb in ["purge", "delete"] {
        let words = format!("{verb} q --confirm q --request-id 77");
        dsctl_queue(cluster, "push q old").await.ok();
        let first = dsctl_queue(cluster, &words).await.ok();
        assert_eq!(dsctl_queue(cluster, &words).await.ok(), first);
        dsctl_queue(cluster, "push q new").await.ok();
        assert_eq!(dsctl_queue(cluster, &words).await.ok(), first);
        assert_eq!(queue_stat(cluster, "ready").await, 1, "{verb}");
    }
    dsctl_queue(cluster, "delete nothing --confirm nothing --request-id 77").await.expect(66);
    for verb in ["redrive", "purge"] {
        let words = format!("dlq {verb} q --all --request-id 77");
        add_dead_letters(cluster, 3).await;
        let first = dsctl_queue(cluster, &words).await.ok();
        add_dead_letters(cluster, 5).await;
        assert_eq!(dsctl_queue(cluster, &words).await.ok(), first);
        assert_eq!(queue_stat(cluster, "dead").await, 5, "{verb}");
    }
    // A large purge sends several identical commands, which must not be deduplicated.
    for id in ["", " --request-id 78"] {
        add_dead_letters(cluster, 2_100).await;
        dsctl_queue(cluster, &format!("dlq purge q --all{id}")).await.ok();
        assert_eq!(queue_stat(cluster, "dead").await, 0);
    }
}

#[tokio::test]
async fn a_repeated_purge_delete_or_redrive_takes_effect_once_with_raft() {
    check_repeated_commands(&start_node(Role::Queue, None).await).await;
}

#[tokio::test]
async fn a_repeated_purge_delete_or_redrive_takes_effect_once_with_redis() {
    let redis = start_redis().await;
    check_repeated_commands(&start_node(Role::Queue, Some(redis.port())).await).await;
}
