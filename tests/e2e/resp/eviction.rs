//! What a full cache must not evict.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;

use super::connect;

/// Writes several times as much as a cache of 1 MiB holds.
async fn overfill(client: &mut Resp) {
    let value = "x".repeat(1_000);
    for round in 0..40 {
        let sets: Vec<_> = (0..100).map(|n| format!("SET filler{round}:{n} {value}")).collect();
        assert_eq!(client.pipeline(&sets).await, ["+OK"; 100]);
        // Keys that are in use are evicted last, so these outrank the locks, which nobody reads.
        let gets: Vec<_> = (0..100).map(|n| format!("STRLEN filler{round}:{n}")).collect();
        for _ in 0..3 {
            client.pipeline(&gets).await;
        }
    }
}

#[tokio::test]
async fn locks_and_counters_without_a_time_to_live_are_not_evicted() {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1MiB\n").await;
    let mut client = connect(&nodes, 0).await;
    let takes: Vec<_> = (0..20).map(|n| format!("SET lock{n} me NX")).collect();
    assert_eq!(client.pipeline(&takes).await, ["+OK"; 20]);
    client.expect(&[("SETNX older me", ":1"), ("EXPIRE older 600", ":1")]).await;
    client.expect(&[("INCR sequence", ":1"), ("INCR sequence", ":2")]).await;
    overfill(&mut client).await;
    assert_eq!(client.pipeline(&takes).await, ["$-1"; 20], "a lock was granted twice");
    client.expect(&[("SETNX older rival", ":0"), ("INCR sequence", ":3")]).await;
}

#[tokio::test]
async fn locks_that_scripts_keep_in_collections_are_not_evicted() {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1MiB\n").await;
    let mut client = connect(&nodes, 0).await;
    let take = |key: &str, holder: &str| {
        [("sorted", "'zadd',KEYS[1],1,ARGV[1]"), ("hash", "'hincrby',KEYS[1],ARGV[1],1")].map(
            |(kind, add)| {
                format!(
                    "EVAL if(redis.call('exists',KEYS[1])==1)then\treturn(0)end;redis.call({add});\
                     return(redis.call('pexpire',KEYS[1],600000)) 1 {kind}-{key} {holder}"
                )
            },
        )
    };
    let pinned_bytes = async || nodes.client(0).usage().await.unwrap().pinned_bytes;
    assert_eq!(client.pipeline(&take("limit", "tokens")).await, [":1"; 2]);
    assert_eq!(pinned_bytes().await, 0, "the bucket of a rate limiter is no lock");
    assert_eq!(client.pipeline(&take("lock", "1f0c2a9e-4b7d-first")).await, [":1"; 2]);
    assert!(pinned_bytes().await > 0);
    overfill(&mut client).await;
    assert_eq!(client.pipeline(&take("lock", "1f0c2a9e-4b7d-second")).await, [":0"; 2]);

    let mut replies = Vec::new();
    for visitor in 0..10 {
        let windows =
            (0..100).flat_map(|n| take(&format!("{visitor}-{n}"), "a-request-of-a-visitor"));
        replies.extend(client.pipeline(&windows.collect::<Vec<_>>()).await);
    }
    let refused: Vec<_> = replies.iter().skip_while(|reply| *reply == ":1").collect();
    assert!(!refused.is_empty() && refused.iter().all(|it| it.starts_with("-OOM")), "{refused:?}");
    assert_eq!(client.ask("SET other me NX PX 30000").await, "+OK", "they leave room for locks");
}

#[tokio::test]
async fn locks_without_a_time_to_live_take_at_most_half_of_the_cache() {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1MiB\n").await;
    let mut client = connect(&nodes, 0).await;
    let owner = "o".repeat(100);
    let takes: Vec<_> = (0..6_000).map(|n| format!("SET lock{n} {owner} NX")).collect();
    let mut replies = Vec::new();
    for group in takes.chunks(200) {
        replies.extend(client.pipeline(group).await);
    }
    let granted = replies.iter().take_while(|reply| *reply == "+OK").count();
    assert!((1..takes.len()).contains(&granted), "{granted} locks were granted");
    let refusal = &replies[granted];
    assert!(refusal.starts_with("-OOM") && refusal.contains("time to live"), "{refusal}");
    let usage = nodes.client(0).usage().await.unwrap();
    assert!((450_000..550_000).contains(&usage.pinned_bytes), "{usage:?}");
    assert_eq!(client.ask("DBSIZE").await, format!(":{granted}"));
    client.expect(&[("SET plain 1", "+OK"), ("SET brief 1 NX EX 60", "+OK")]).await;
    client.expect(&[("DEL lock0 lock1 lock2", ":3"), ("INCR sequence", ":1")]).await;
}

#[tokio::test]
async fn expired_keys_make_room_before_lasting_ones_are_evicted() {
    const TTL_MS: u64 = 20;
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=4MiB\n").await;
    let mut client = connect(&nodes, 0).await;
    let value = "x".repeat(100);
    let lasting: Vec<_> = (0..3_000).map(|n| format!("SET lasting{n} {value}")).collect();
    assert_eq!(client.pipeline(&lasting).await, vec!["+OK"; 3_000]);
    // The keys of one round fit beside the lasting ones, and have expired before the next round.
    for round in 0..20 {
        let sets = (0..1_500).map(|n| format!("SET brief{round}:{n} {value} PX {TTL_MS}"));
        let all: Vec<_> =
            ["MULTI".to_owned()].into_iter().chain(sets).chain(["EXEC".into()]).collect();
        let reply = client.pipeline(&all).await.pop().unwrap();
        assert!(reply.starts_with("*1500 +OK"), "{reply:.200}");
        tokio::time::sleep(Duration::from_millis(2 * TTL_MS)).await;
    }
    let names = (0..3_000).map(|n| format!("lasting{n}"));
    assert_eq!(client.call(["EXISTS".to_owned()].into_iter().chain(names)).await, ":3000");
}
