//! Benchmarks of cache eviction: `cache_evict hits|churn|tags`.
//!
//! Run by `tests/bench`, in a release build. Each run has three nodes of its own, and prints one line per figure.

use std::sync::atomic::{AtomicU32, Ordering};

use dsync::cache::{CacheClient, Set};
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::{Redis, RedisPlan};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Number of distinct keys in the Zipf distribution. The store holds about a tenth of them.
const KEYS: u32 = 50_000;
/// Number of reads in a run. Only the second half is measured.
const READS: usize = 200_000;
/// Number of reads in one batch.
const BATCH: usize = 50;
const CLIENTS: u32 = 64;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("hits") => {
            measure_hit_rate(0.8).await;
            measure_hit_rate(1.0).await;
        }
        Some("churn") => measure_churn().await,
        Some("tags") => measure_tag_memory().await,
        _ => panic!("usage: cache_evict hits | churn | tags"),
    }
}

fn to_f64(count: impl TryInto<u32>) -> f64 {
    count.try_into().map_or(f64::INFINITY, f64::from)
}

/// Generates the keys to read, with a Zipf distribution. One read in five belongs to a scan of keys
/// that are never read again.
fn generate_trace(skew: f64) -> Vec<String> {
    let mut sum = 0.0;
    let sums: Vec<f64> = (1..=KEYS)
        .map(|rank| {
            sum += f64::from(rank).powf(-skew);
            sum
        })
        .collect();
    let mut rng = StdRng::seed_from_u64(1);
    let key = |at: usize| {
        let drawn = rng.random::<f64>() * sum;
        let rank = sums.partition_point(|sum| *sum < drawn);
        if at % 20_000 < 4_000 { format!("scan:{at:07}") } else { format!("user:{rank:07}") }
    };
    (0..READS).map(key).collect()
}

/// Compares the cache-aside hit rate of three nodes with that of an `allkeys-lfu` Redis that holds
/// the same number of keys.
async fn measure_hit_rate(skew: f64) {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=2500KiB\n").await;
    let caches = [0, 1, 2].map(|node| nodes.client(node));
    let trace = generate_trace(skew);
    let mut hits = 0;
    let mut held = Vec::new();
    for ((at, keys), cache) in trace.chunks(BATCH).enumerate().zip(caches.iter().cycle()) {
        let reads = cache.get_many(keys).await.expect("they are read");
        let missed = keys.iter().zip(reads).filter(|(_, read)| read.value.is_none());
        let set = cache.set_many(missed.map(|(key, _)| (key, Set::new(vec![0; 100])))).await;
        let set = set.expect("they are good");
        assert!(set.iter().all(Result::is_ok), "{set:?}");
        if at * BATCH >= READS / 2 {
            hits += BATCH - set.len();
            held.push(cache.usage().await.expect("it has a usage").size.keys);
        }
    }
    let keys = to_f64(held.iter().sum::<u64>()) / to_f64(held.len());
    let (peer_hits, peer_keys) = replay_on_redis_lfu(&trace, keys).await;
    let percent = |hits: usize| to_f64(hits) * 200.0 / to_f64(READS);
    println!(
        "hits     Zipf {skew:.1} with scans: dsync {:.1} % with {keys:.0} keys, Redis allkeys-lfu {:.1} % with {peer_keys:.0}",
        percent(hits),
        percent(peer_hits)
    );
}

/// Replays the trace against Redis with `allkeys-lfu`. Returns the hits and the average number of
/// stored keys in the second half of the trace.
async fn replay_on_redis_lfu(trace: &[String], keys: f64) -> (usize, f64) {
    let server = Redis::start(RedisPlan::default()).await;
    let mut redis = server.connection();
    let mut run = |words: &str| -> redis::Value {
        let mut command = redis::Cmd::new();
        command.arg(words.split(' ').collect::<Vec<_>>()).query(&mut redis).expect("it is there")
    };
    run("CONFIG SET maxmemory-policy allkeys-lfu");
    let mut limit = keys.mul_add(180.0, 1_200_000.0);
    let mut hits = 0;
    let mut held = Vec::new();
    let value = "x".repeat(100);
    for (at, key) in trace.iter().enumerate() {
        if at % 500 == 0 {
            let now = to_f64(redis::from_redis_value::<u64>(run("DBSIZE")).expect("a number"));
            // Redis cannot limit the number of keys, so adjust `maxmemory` to approach that number.
            limit += if at < READS / 10 { 0.0 } else { (keys - now) * 50.0 };
            run(&format!("CONFIG SET maxmemory {limit:.0}"));
            held.extend((at >= READS / 2).then_some(now));
        }
        if run(&format!("GET {key}")) == redis::Value::Nil {
            run(&format!("SET {key} {value}"));
        } else if at >= READS / 2 {
            hits += 1;
        }
    }
    (hits, held.iter().sum::<f64>() / to_f64(held.len()))
}

/// Returns the peak resident memory of a process, in MiB.
fn peak_mib(pid: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it is told");
    line.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") / 1_024.0
}

/// Returns the peak resident memory of the largest node, in MiB.
fn store_mib(nodes: &Nodes) -> f64 {
    let pids = nodes.cluster.nodes.iter().map(|node| node.pid().expect("it runs"));
    pids.map(peak_mib).fold(0.0, f64::max)
}

/// Sets `count` keys, numbered from `next`, and returns the writes per second.
async fn write_keys(
    nodes: &Nodes,
    (next, count): (&AtomicU32, u32),
    set: impl Fn(u32) -> Set,
) -> f64 {
    let begun = Instant::now();
    let end = next.load(Ordering::Relaxed) + count;
    let caches = [0, 1, 2].map(|node| nodes.client(node));
    let client = async |cache: &CacheClient| {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for number in numbers.take_while(|number| *number < end) {
            cache.set(&format!("user:{number:08}"), set(number)).await.expect("it is set");
        }
    };
    join_all((0..CLIENTS).zip(caches.iter().cycle()).map(|(_, cache)| client(cache))).await;
    f64::from(count) / begun.elapsed().as_secs_f64()
}

/// Measures the write rate and memory growth while ten times the store's capacity is written.
async fn measure_churn() {
    const MIB: u32 = 64;
    let lines = format!("CACHE_MEMORY_BYTES={MIB}MiB\n");
    let nodes = Nodes::start(false, &lines).await;
    let idle = store_mib(&nodes);
    let next = AtomicU32::new(0);
    let value = |_| Set::new(vec![0; 2_000]);
    write_keys(&nodes, (&next, 2_000), value).await;
    let usage = nodes.test_client_for_any_node().usage().await.expect("it has a usage");
    let fit = u32::try_from(usage.size.limit / (usage.size.bytes / usage.size.keys)).expect("few");
    write_keys(&nodes, (&next, fit), value).await;
    // Alternate with a baseline store of the same capacity in which keys are only overwritten. It
    // evicts nothing, but has a similar log and similar snapshots.
    let roomy = Nodes::start(false, &lines).await;
    let replace = async || write_keys(&roomy, (&AtomicU32::new(0), fit * 8 / 10), value).await;
    replace().await;
    let (mut full, mut with_room) = (Vec::new(), Vec::new());
    for _ in 0..9 {
        full.push(write_keys(&nodes, (&next, fit), value).await);
        with_room.push(replace().await);
    }
    let [full, with_room] = [full, with_room].map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        *rates.get(4).expect("the median")
    });
    let grown = store_mib(&nodes) - idle;
    println!(
        "churn    sets when full {:.2}x of those with room ({full:.0} and {with_room:.0}/s); the store has grown by {grown:.0} MiB at most, {:.2}x of its limit",
        full / with_room,
        grown / f64::from(MIB)
    );
}

/// Compares accounted and resident memory for keys that each have 16 unique tags.
async fn measure_tag_memory() {
    const COUNT: u32 = 50_000;
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1GiB\n").await;
    let idle = store_mib(&nodes);
    let tagged = |number| {
        let tag = |set: Set, tag| set.tag(&format!("{number}-{tag}")).expect("a good tag");
        (0..16).fold(Set::new(vec![0; 100]), tag)
    };
    write_keys(&nodes, (&AtomicU32::new(0), COUNT), tagged).await;
    let mib = |bytes: u64| to_f64(bytes >> 10) / 1_024.0;
    let counted =
        mib(nodes.test_client_for_any_node().usage().await.expect("it has a usage").size.bytes);
    let grown = store_mib(&nodes) - idle;
    println!("tags     store: {counted:.0} MiB counted, {grown:.0} MiB resident");
}
