//! What a full cache evicts, and what it refuses.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;
use serde_json::json;

use super::connect;

const SMALL: &str = "CACHE_MEMORY_BYTES=1MiB\n";

/// Caches pages, several times as many as 1 MiB holds. Returns the first refusal.
async fn cache_pages(client: &mut Resp) -> Option<String> {
    let value = "x".repeat(1_000);
    for round in 0..40 {
        let write = |n| {
            [format!("HSET page{round}:{n} html {value}"), format!("EXPIRE page{round}:{n} 600")]
        };
        let hashes = (0..50).flat_map(write);
        let strings = (50..100).map(|n| format!("SETEX page{round}:{n} 600 {value}"));
        let replies = client.pipeline(&strings.chain(hashes).collect::<Vec<_>>()).await;
        if let Some(refusal) = replies.into_iter().find(|reply| reply.starts_with('-')) {
            return Some(refusal);
        }
    }
    None
}

async fn write_data(client: &mut Resp) {
    let lock = format!("SET lock {} NX EX 600", "o".repeat(200));
    let lines = ["SET setting on", "SETEX revoked 600 1", "SET sequence 5000", &lock];
    assert_eq!(client.pipeline(&lines).await, ["+OK"; 4]);
}

async fn check_data(client: &mut Resp) {
    client.expect(&[("EXISTS setting revoked lock", ":3"), ("INCR sequence", ":5001")]).await;
}

#[tokio::test]
async fn a_full_cache_loses_no_key_of_a_redis_client_and_says_what_to_do() {
    let nodes = Nodes::start(false, SMALL).await;
    let (mut data, mut pages) = (connect(&nodes, 0).await, connect(&nodes, 1).await);
    write_data(&mut data).await;
    pages.expect(&[("SELECT 1", "+OK")]).await;
    let refusal = cache_pages(&mut pages).await.expect("nothing may be evicted");
    for part in ["-OOM", "set-policy evict --db", "never jobs"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    check_data(&mut data).await;

    pages.expect(&[("PERSIST page0:50", ":1")]).await;
    let declare = ["cache", "set-policy", "evict", "--db", "1", "-o", "json"];
    let asked = nodes.cluster.dsctl(&declare).await;
    assert!(asked.code != 0 && asked.stdout.contains("without a time to live (1)"), "{asked}");
    assert!(cache_pages(&mut pages).await.is_some());
    nodes.cluster.dsctl(&[&declare[..], &["--yes"]].concat()).await.ok();
    assert_eq!(cache_pages(&mut pages).await, None);
    data.expect(&[("EXISTS setting revoked lock sequence", ":4")]).await;

    let policy = nodes.cluster.dsctl(&["cache", "policy", "-o", "json"]).await.ok();
    assert_eq!((&policy["databases"], &policy["prefixes"]), (&json!([1]), &json!([])));
    let [kept, cached] = ["data_bytes", "cached_bytes"].map(|it| policy[it].as_u64().unwrap());
    assert!(kept < 5_000 && cached > 800_000, "{policy}");
    assert!(data.ask("INFO memory").await.contains(&format!("used_memory_data:{kept}")));
}

#[tokio::test]
async fn a_declared_prefix_takes_every_write_beside_data_in_the_same_database() {
    let nodes = Nodes::start(false, &format!("{SMALL}CACHE_EVICT=page\n")).await;
    let mut client = connect(&nodes, 0).await;
    write_data(&mut client).await;
    client.expect(&[("HSET account balance 1", ":1")]).await;
    assert_eq!(cache_pages(&mut client).await, None);
    check_data(&mut client).await;
    client.expect(&[("EXISTS account", ":1")]).await;

    // A stored declaration replaces the setting, unless it is empty.
    nodes.cluster.dsctl(&["cache", "set-policy", "evict", "--db", "1"]).await.expect(0);
    client.expect(&[("FLUSHDB", "+OK")]).await;
    assert!(cache_pages(&mut client).await.is_some());
    nodes.cluster.dsctl(&["cache", "set-policy", "evict"]).await.expect(0);
    assert_eq!(cache_pages(&mut client).await, None);
}

#[tokio::test]
async fn a_worker_drains_a_full_cache_under_every_policy() {
    let nodes = Nodes::start(false, SMALL).await;
    let (mut client, mut producer) = (connect(&nodes, 0).await, connect(&nodes, 1).await);
    let job = "j".repeat(20_000);
    let push = format!("LPUSH celery {job}");
    for policy in ["refuse", "evict"] {
        nodes.cluster.dsctl(&["cache", "set-policy", policy]).await.expect(0);
        while producer.ask(&push).await.starts_with(':') {}
        for _ in 0..3 {
            assert!(client.ask("BRPOP celery 1").await.ends_with(&job));
            while producer.ask(&push).await.starts_with(':') {}
            let record = ["MULTI", "ZADD index 1 tag", &format!("HSET unacked tag {job}"), "EXEC"];
            assert_eq!(client.pipeline(&record).await[3], "*2 :1 :1", "{policy}");
            client.expect(&[("ZREM index tag", ":1"), ("HDEL unacked tag", ":1")]).await;
        }
    }
}

#[tokio::test]
async fn a_job_that_was_taken_from_a_full_cache_can_be_pushed_again() {
    let nodes = Nodes::start(false, SMALL).await;
    let mut producer = connect(&nodes, 0).await;
    let job = "j".repeat(5_000);
    let push = format!("LPUSH queue {job}");
    producer.expect(&[(&format!("ZADD schedule 1 {job}"), ":1")]).await;
    for take in ["EVAL return(redis.call('zpopmin',KEYS[1])[1]) 1 schedule", "BRPOP queue 1"] {
        let mut worker = connect(&nodes, 1).await;
        assert!(worker.ask(take).await.ends_with(&job));
        while producer.ask(&push).await.starts_with(':') {}
        let reply = worker.pipeline(&["MULTI", "SET moved 1", &push, "EXEC"]).await.remove(3);
        assert!(reply.starts_with("*2 +OK :"), "{take}: {reply}");
    }
}

#[tokio::test]
async fn a_refused_transaction_changes_no_key() {
    let nodes = Nodes::start(false, SMALL).await;
    let mut client = connect(&nodes, 0).await;
    client.expect(&[("SET balance 100", "+OK")]).await;
    // One element is too long, and the others are too many for the cache.
    for sizes in [&[600_000][..], &[400_000; 3]] {
        let mut lines = vec!["MULTI".to_owned(), "SET balance 90".to_owned()];
        lines.extend(sizes.iter().map(|size| format!("RPUSH audit {}", "x".repeat(*size))));
        lines.push("EXEC".to_owned());
        let reply = client.pipeline(&lines).await.pop().unwrap();
        assert!(reply.starts_with('-'), "{reply}");
        client.expect(&[("GET balance", "$3 100"), ("EXISTS audit", ":0")]).await;
    }
}

#[tokio::test]
async fn invalidating_everything_asks_before_it_deletes_data() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    nodes.client(0).set("page", "html").await.unwrap();
    nodes.cluster.dsctl(&["cache", "invalidate", "--all"]).await.expect(0);
    client.expect(&[("EXISTS page", ":0"), ("LPUSH queue:default job", ":1")]).await;
    let asked = nodes.cluster.dsctl(&["cache", "invalidate", "--all"]).await;
    assert!(asked.code != 0 && asked.stderr.contains("data (1)"), "{asked}");
    client.expect(&[("DBSIZE", ":1")]).await;
    nodes.cluster.dsctl(&["cache", "invalidate", "--all", "--yes"]).await.expect(0);
    client.expect(&[("DBSIZE", ":0")]).await;
}

#[tokio::test]
async fn expired_keys_make_room_before_lasting_ones_are_evicted() {
    const TTL_MS: u64 = 20;
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=4MiB\nCACHE_EVICT=0\n").await;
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
