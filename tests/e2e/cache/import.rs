//! Tests the one-time import of the cache that earlier versions kept in Redis.

mod old_cache;
mod pausing_proxy;

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::cluster::Plan;
use dsync_harness::process::redis_sets::Watched;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Cluster, Redis, RedisPlan};
use dsync_harness::released::data::{Opened, releases_with_cache_in_redis};
use dsync_harness::timeouts::assert_within;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::old_cache::{OldCache, VERSION};
use self::pausing_proxy::PausingProxy;

/// Enough keys for three pages.
const KEYS: u64 = 2_500;
/// Each operation of the import in the order of its use, and how many calls of it to let pass.
const STEPS: [(&str, usize); 7] = [
    ("head", 0),
    ("keys", 1),
    ("claim", 0),
    // The claim was interrupted, so all three pages are measured again first.
    ("keys", 4),
    ("fences", 0),
    ("claim", 0),
    ("delete", 0),
];
/// The number of [`STEPS`] that come before the cache opens.
const CLOSED_STEPS: usize = 5;

async fn durable_redis() -> Redis {
    Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await
}

fn redis_lines(port: u16) -> String {
    format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\n")
}

fn prepare(size: usize, lines: String) -> Cluster {
    Cluster::prepare(Plan { size, role: Some(Role::Cache), lines, ..Plan::default() })
}

async fn start(size: usize, lines: String) -> Cluster {
    let mut cluster = prepare(size, lines);
    cluster.spawn_all().await;
    cluster
}

async fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    cluster.dsctl(&[arguments, &["-o", "json"]].concat()).await.ok()
}

async fn status(cluster: &Cluster) -> Option<Value> {
    let run = cluster.dsctl(&["cache", "import", "-o", "json"]).await;
    (run.code == 0).then(|| run.json())
}

/// Waits until the import has ended in `state`, and the cache no longer needs Redis.
async fn wait_for_end(cluster: &Cluster, state: &str) -> Value {
    let has_ended = |status: &Value| status["state"] == state && status["needs_redis"] == false;
    cluster.wait_until(state, async || status(cluster).await.filter(has_ended)).await
}

/// Waits until the import reports a problem that contains `text`, and checks that the cache is closed.
async fn wait_for_problem(cluster: &Cluster, text: &str) -> Value {
    let has_problem =
        |status: &Value| status["problem"].as_str().is_some_and(|it| it.contains(text));
    let found = cluster.wait_until(text, async || status(cluster).await.filter(has_problem)).await;
    assert!(found["fix"].as_str().unwrap().contains("dsctl cache import --skip"), "{found:#}");
    assert_closed(cluster).await;
    found
}

async fn assert_closed(cluster: &Cluster) {
    for node in &cluster.nodes {
        // A node that has not yet heard of the import lets a command wait for the leader.
        let has_heard = async || {
            let reply = Resp::try_open(&node.listen).await?.ask("PING").await;
            reply.contains("importing").then_some(())
        };
        let Some(mut client) = Resp::try_open(&node.listen).await else { continue };
        cluster.wait_until("the node to report the import", has_heard).await;
        let reply = client.ask("SET lock mine NX PX 60000").await;
        assert_eq!(reply, "", "{} closes the connection", node.name);
    }
}

async fn key_count(cluster: &Cluster) -> Value {
    json(cluster, &["cache", "policy"]).await["keys"].clone()
}

/// Checks the pin and the fences that [`OldCache::fill`] stores.
async fn assert_pin_and_fences_hold(cluster: &Cluster) {
    let lock = json(cluster, &["cache", "get", "lock"]).await;
    assert_eq!(lock["value"], "owner");
    assert!((1..=3_600_000).contains(&lock["ttl_ms"].as_u64().unwrap()), "{lock:#}");
    for key in ["lock", "deleted"] {
        assert_fence(cluster, key, 8).await;
    }
}

async fn assert_fence(cluster: &Cluster, key: &str, token: u64) {
    let older = (token - 1).to_string();
    let late = cluster.dsctl(&["cache", "set", key, "late", "--fence", &older, "-o", "json"]).await;
    assert_eq!(late.json()["error"]["code"], "stale_fence", "{}", late.stdout);
}

/// Checks that the cache has exactly what [`OldCache::fill`] stored.
async fn assert_complete(cluster: &Cluster, keys: u64) {
    assert_eq!(key_count(cluster).await, keys + 1);
    for number in [1, keys / 2, keys] {
        let found = json(cluster, &["cache", "get", &format!("key/{number}")]).await;
        assert_eq!(found["value"], format!("value {number}"));
        assert_eq!(
            (&found["version"], &found["tags"][0]),
            (&number.to_string().into(), &"all".into())
        );
    }
    assert_pin_and_fences_hold(cluster).await;
    let set = json(cluster, &["cache", "set", "new", "value"]).await;
    assert!(set["version"].as_str().unwrap().parse::<u64>().unwrap() > VERSION, "{set:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_claim_restarts_the_import_and_lost_data_stops_it() {
    let mut redis = durable_redis().await;
    OldCache::of(&redis).fill(KEYS, "evict");
    // Each attempt scans the fences twice, and copies them in the second scan.
    let mut proxy = PausingProxy::start(redis.port(), &[("fences", 1), ("fences", 1)]).await;
    let cluster = start(1, redis_lines(proxy.port())).await;

    proxy.wait_for_pause().await;
    OldCache::of(&redis).delete(&["heir", "format", "k:key/1"]);
    redis.restart().await;
    proxy.wait_for_pause().await;
    assert_eq!(status(&cluster).await.unwrap()["copied"], KEYS, "the deleted key is dropped");

    redis.restart_in(tempfile::tempdir().unwrap()).await;
    wait_for_problem(&cluster, "has lost cached values").await;
    assert_eq!(json(&cluster, &["cache", "import", "--skip"]).await["state"], "skipped");
    assert_eq!(key_count(&cluster).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_group_does_not_import_outdated_values() {
    let mut redis = durable_redis().await;
    OldCache::of(&redis).fill(10, "evict");
    redis.kill9();
    let mut cluster = start(3, redis_lines(redis.port())).await;
    wait_for_problem(&cluster, "cannot be reached").await;
    json(&cluster, &["cache", "import", "--skip"]).await;
    json(&cluster, &["cache", "set", "key/1", "newer"]).await;
    redis.restart().await;
    wait_for_end(&cluster, "skipped").await;
    assert!(OldCache::of(&redis).keys().contains(&"k:key/1".to_owned()), "a skip deletes nothing");

    wipe(&mut cluster).await;
    wait_for_end(&cluster, "skipped").await;
    assert_eq!(key_count(&cluster).await, 0);

    // The earlier group may have served without being able to mark its claim as done.
    OldCache::of(&redis).set_claim("0123456789abcd0e 1");
    wipe(&mut cluster).await;
    wait_for_problem(&cluster, "0123456789abcd0e has begun").await;
}

async fn wipe(cluster: &mut Cluster) {
    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.wipe();
    }
    cluster.spawn_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_redis_is_left_unchanged() {
    let redis = durable_redis().await;
    let cluster = start(3, redis_lines(redis.port())).await;
    wait_for_end(&cluster, "imported").await;
    json(&cluster, &["cache", "set", "key", "value"]).await;
    assert_eq!(redis::cmd("DBSIZE").query::<u64>(&mut redis.connection()).unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_peers_do_not_become_one_cache_each() {
    let redis = durable_redis().await;
    let mut old = OldCache::of(&redis);
    old.fill(10, "evict");
    old.set_view(&["node-cache-1", "node-cache-2"], 0);
    let mut cluster = prepare(2, redis_lines(redis.port()));
    for node in &cluster.nodes {
        node.set_peer_addresses(&[]);
    }
    cluster.node(0).spawn();
    assert_ne!(cluster.node(0).exit_code(Duration::from_secs(30)).await, 0);
    let log = cluster.node(0).logged();
    assert!(log.contains("shared its cache through Redis with node-cache-2"), "{log}");

    // Nodes that were stopped gracefully have left the view.
    old.set_view(&[], 0);
    cluster.node(0).spawn();
    wait_for_end(&cluster, "imported").await;
    cluster.node(0).kill();
    cluster.node(1).spawn();
    wait_for_problem(&cluster, "has taken over the cache").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_evictable_values_are_left_out_for_lack_of_room() {
    let keys = 5_000;
    let redis = durable_redis().await;
    let mut old = OldCache::of(&redis);
    old.fill(keys, "refuse");
    let before = old.keys();
    let cluster =
        start(1, redis_lines(redis.port()) + "CACHE_MEMORY_BYTES=1048576\nCACHE_EVICT=key/\n")
            .await;
    let blocked = wait_for_problem(&cluster, "but the limit is 1048576").await;
    assert!(blocked["fix"].as_str().unwrap().contains("CACHE_MEMORY_BYTES"), "{blocked:#}");
    assert_eq!(old.keys(), before, "Redis is unchanged");

    old.set_policy("evict");
    let left_out = wait_for_end(&cluster, "imported").await["left_out"].as_u64().unwrap();
    assert!((1..keys - 1_000).contains(&left_out), "{left_out}");
    json(&cluster, &["cache", "get", &format!("key/{keys}")]).await;
    cluster.dsctl(&["cache", "get", "key/1"]).await.expect(66);
    assert_pin_and_fences_hold(&cluster).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_million_keys_take_under_two_minutes_within_the_memory_budget() {
        let (keys, budget_kib) = (1_000_000, 1_536 * 1_024);
        let redis = Redis::start(RedisPlan::default()).await;
        OldCache::of(&redis).fill(keys, "refuse");
        let memory =
            format!("CACHE_MEMORY_BYTES={}\nMAX_MEMORY_BYTES={}\n", 600 << 20, budget_kib * 1_024);
        let begun = Instant::now();
        let cluster = start(3, redis_lines(redis.port()) + &memory).await;
        while status(&cluster).await.is_none_or(|status| status["state"] != "imported") {
            assert_within(begun.elapsed(), Duration::from_secs(120));
            sleep(Duration::from_millis(500)).await;
        }
        assert_complete(&cluster, keys).await;
        for node in &cluster.nodes {
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
            let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
            let peak_kib: u64 = peak.trim_end_matches("kB").trim().parse().unwrap();
            assert!(peak_kib < budget_kib, "{} has used {peak_kib} KiB", node.name);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_release_is_imported_and_then_served_without_redis() {
        for release in releases_with_cache_in_redis() {
            let mut nodes = Opened::start(&release, Role::Cache, true).await;
            wait_for_end(&nodes.cluster, "imported").await;
            OldCache::of(&nodes.redis.take().unwrap()).assert_deleted();
            nodes.restart().await;

            let facts = nodes.facts["cache"]["redis"].as_object().unwrap();
            // The keys with a time to live may have expired since the recording.
            for (key, fact) in
                facts.iter().filter(|(key, _)| nodes.facts["ends_after_ms"][key].is_null())
            {
                let found = nodes.dsctl_json(&["cache", "get", key]).await;
                assert_eq!((&found["value"], &found["version"]), (&fact[0], &fact[1]), "{found:#}");
            }
            let has_policy = nodes.facts["format"].as_u64() >= Some(3);
            let usage = nodes.dsctl_json(&["cache", "policy"]).await;
            assert_eq!(usage["policy"], if has_policy { "evict" } else { "legacy" }, "{release:?}");
            if has_policy {
                assert_fence(&nodes.cluster, "fenced", 8).await;
            }
            let status = nodes.dsctl_json(&["cluster", "status"]).await.to_string();
            assert!(!status.contains("Redis"), "{status}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn sentinel_replaces_the_master_during_the_import() {
        let keys = 30_000;
        let mut watched = Watched::start().await;
        let mut old = OldCache::of(&watched.servers[0]);
        old.fill(keys, "evict");
        old.wait_for_replicas(2);
        let cluster = start(3, watched.env_lines()).await;
        cluster.wait_until("the claim", async || old.claim()).await;
        watched.kill9(0);
        wait_for_end(&cluster, "imported").await;
        assert_complete(&cluster, keys).await;
        OldCache::of(&watched.servers[watched.master().unwrap()]).assert_deleted();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn leader_is_killed_at_each_step() {
        let redis = durable_redis().await;
        OldCache::of(&redis).fill(KEYS, "evict");
        let mut proxy = PausingProxy::start(redis.port(), &STEPS).await;
        let mut cluster = start(3, redis_lines(proxy.port())).await;
        for step in 0..STEPS.len() {
            proxy.wait_for_pause().await;
            cluster.wait_for_convergence().await;
            if step < CLOSED_STEPS {
                assert_closed(&cluster).await;
            }
            let leader = cluster.wait_for_leader().await.at;
            cluster.node(leader).kill();
            cluster.node(leader).spawn();
        }
        assert_eq!(wait_for_end(&cluster, "imported").await["copied"], KEYS + 1);
        assert_complete(&cluster, KEYS).await;
        OldCache::of(&redis).assert_deleted();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn redis_is_killed_at_each_step() {
        let mut redis = durable_redis().await;
        OldCache::of(&redis).fill(KEYS, "evict");
        let mut proxy = PausingProxy::start(redis.port(), &STEPS).await;
        let cluster = start(3, redis_lines(proxy.port())).await;
        for step in 0..STEPS.len() {
            proxy.wait_for_pause().await;
            if step < CLOSED_STEPS {
                assert_closed(&cluster).await;
            }
            if step == CLOSED_STEPS - 1 {
                let status = json(&cluster, &["cluster", "status"]).await;
                assert_eq!(status["cache_import"]["copied"], KEYS + 1, "{status:#}");
            }
            redis.restart().await;
        }
        wait_for_end(&cluster, "imported").await;
        assert_complete(&cluster, KEYS).await;
        OldCache::of(&redis).assert_deleted();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn cache_stays_closed_until_the_leases_of_old_nodes_have_ended() {
        let lease = Duration::from_secs(3);
        let redis = durable_redis().await;
        let mut old = OldCache::of(&redis);
        old.fill(10, "evict");
        old.set_view(&["node-cache-1"], lease.as_millis().try_into().unwrap());
        old.begin_removal(5, "key/");
        let begun = Instant::now();
        let cluster = start(1, redis_lines(redis.port())).await;
        wait_for_end(&cluster, "imported").await;
        assert!(begun.elapsed() > lease);
        assert_eq!(key_count(&cluster).await, 6, "the pending removal covers five keys");
    }
}
