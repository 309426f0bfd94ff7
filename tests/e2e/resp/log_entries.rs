//! Commands that frameworks typically send are batched into few Raft log entries.

use dsync_harness::cache::nodes::Nodes;
use futures::future::join_all;

use super::connect;

/// Increments a key if it exists, as django-redis does.
const INCR: &str = "local exists = redis.call('EXISTS', KEYS[1]) if (exists == 1) then \
    return redis.call('INCRBY', KEYS[1], ARGV[1]) else return false end";
const CLIENTS: usize = 48;
const ROUNDS: usize = 10;

async fn count_log_entries(nodes: &Nodes, work: impl Future) -> u64 {
    let last = async || {
        nodes.cluster.raft().await.iter().flatten().map(|it| it.last_log_index).max().unwrap_or(0)
    };
    let before = last().await;
    work.await;
    last().await - before
}

#[tokio::test]
async fn a_transaction_of_a_hundred_writes_needs_few_log_entries() {
    let nodes = Nodes::start(false, "").await;
    let sets = (0..100).map(|n| format!("SETEX k{n} 600 x"));
    let all: Vec<_> = ["MULTI".to_owned()].into_iter().chain(sets).chain(["EXEC".into()]).collect();
    let mut client = connect(&nodes, 0).await;
    let entries = count_log_entries(&nodes, client.pipeline(&all)).await;
    assert_eq!(client.ask("DBSIZE").await, ":100");
    assert!(entries < 50, "{entries}");
}

#[tokio::test]
async fn contended_rate_limit_updates_share_log_entries() {
    let nodes = Nodes::start(false, "").await;
    let add_then_incr = async |number| {
        let mut client = connect(&nodes, number % 3).await;
        for _ in 0..ROUNDS {
            client.ask("SET django 0 NX EX 600").await;
            client.call(["EVAL", INCR, "1", "django", "1"]).await;
        }
    };
    let incr_then_expire = async |number| {
        let mut client = connect(&nodes, number % 3).await;
        for _ in 0..ROUNDS {
            let replies =
                client.pipeline(&["MULTI", "INCR multi", "EXPIRE multi 600 NX", "EXEC"]).await;
            assert_eq!(
                replies[3].starts_with("*2 :1 "),
                replies[3].ends_with(" :1"),
                "{replies:?}"
            );
        }
    };
    let entries = [
        count_log_entries(&nodes, join_all((0..CLIENTS).map(add_then_incr))).await,
        count_log_entries(&nodes, join_all((0..CLIENTS).map(incr_then_expire))).await,
    ];
    let mut client = connect(&nodes, 0).await;
    client.expect(&[("MGET django multi", "*2 $3 480 $3 480"), ("PERSIST multi", ":1")]).await;
    assert!(entries.iter().all(|entries| *entries < 360), "{entries:?} for 480 requests each");
}

#[tokio::test]
async fn contended_read_modify_write_commands_share_log_entries() {
    let nodes = Nodes::start(false, "").await;
    connect(&nodes, 0).await.ask("SET session value").await;
    let window = ["MULTI", "SET window 0 NX EX 600", "INCR window", "EXEC"];
    for commands in
        [&["GETEX session EX 600"][..], &["INCRBYFLOAT sum 0.5"], &["GETSET last x"], &window]
    {
        let repeat = async |number| {
            let mut client = connect(&nodes, number % 3).await;
            for _ in 0..ROUNDS {
                let replies = client.pipeline(commands).await;
                assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{replies:?}");
            }
        };
        let entries = count_log_entries(&nodes, join_all((0..CLIENTS).map(repeat))).await;
        assert!(entries < 360, "{entries} for 480 times {commands:?}");
    }
    connect(&nodes, 1).await.expect(&[("MGET sum window", "*2 $3 240 $3 480")]).await;
}

#[tokio::test]
async fn a_pipeline_of_mixed_commands_needs_few_log_entries() {
    let nodes = Nodes::start(false, "").await;
    let commands =
        |n| [format!("SETNX k{n} 1"), format!("EXPIRE k{n} 600"), format!("EXISTS k{n}")];
    let all: Vec<String> = (0..250).flat_map(commands).collect();
    let mut client = connect(&nodes, 0).await;
    let run = async { assert_eq!(client.pipeline(&all).await, [":1"; 750]) };
    let entries = count_log_entries(&nodes, run).await;
    assert!(entries < 30, "{entries}");
}

#[tokio::test]
async fn flushing_many_keys_needs_few_log_entries() {
    let nodes = Nodes::start(false, "").await;
    let pairs = (0..30_000).flat_map(|n| [format!("k{n}"), "x".to_owned()]);
    let mut client = connect(&nodes, 0).await;
    assert_eq!(client.call(["MSET".to_owned()].into_iter().chain(pairs)).await, "+OK");
    let entries = count_log_entries(&nodes, client.expect(&[("FLUSHDB", "+OK")])).await;
    connect(&nodes, 1).await.expect(&[("GET k9999", "$-1"), ("DBSIZE", ":0")]).await;
    assert!(entries < 50, "{entries}");
}
