//! Measures the hits per second of one cache shard on a single thread.
//!
//! `cargo run --release -p dsync-core --example cache_store_rate`
#![expect(clippy::print_stdout, reason = "the figure is the point")]
#![expect(clippy::disallowed_methods, reason = "a measurement looks at the clock")]
#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on ends")]
#![expect(clippy::as_conversions, reason = "counts are small")]
#![expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]

use std::hint::black_box;
use std::time::Instant;

use dsync_core::cache::store::{Config, Limits, Policy, Shard, Verdict};

const LOOKUPS: usize = 10_000_000;

type Store = Shard<Box<str>, Vec<u8>>;

fn main() {
    // Run the largest size first, because later runs reuse memory that is already resident.
    for entries in [1_000_000, 100_000, 10_000, 1_000] {
        for policy in [Policy::TinyLfu, Policy::Lru] {
            measure(policy, entries);
        }
    }
}

fn measure(policy: Policy, entries: usize) {
    let before = resident_kb();
    let limits = Limits { bytes: None, entries: Some(entries as u64) };
    let mut shard = Store::new(Config { policy, limits, seed: 1 });
    let keys: Vec<Box<str>> = (0..entries).map(|n| format!("key:{n:012}").into()).collect();
    let keys_kb = resident_kb().saturating_sub(before);
    for key in &keys {
        shard.insert(key.clone(), vec![7; 100], key.len() as u64 + 100).unwrap();
        while shard.propose(|_, _| Verdict::Evict).is_some() {}
    }
    let resident = resident_kb().saturating_sub(before + keys_kb);
    let counted = shard.bytes() / 1024;
    let all = measure_hits(&mut shard, &keys, &random_indexes(|unit| unit * entries as f64));
    // Invert the cumulative sum of 1/x to get a Zipf distribution with exponent 1.
    let zipf =
        measure_hits(&mut shard, &keys, &random_indexes(|unit| (entries as f64).powf(unit) - 1.0));
    let misses = measure_misses(&mut shard);
    println!(
        "{policy:?}, {entries} entries: {all:.1} M hits/s of all alike, {zipf:.1} M of Zipf 1; \
         {misses:.1} M misses/s with insertion and eviction; {counted} KB counted, {resident} KB \
         more resident",
    );
}

/// Generates key indexes by applying `place` to random numbers from 0 to 1. They are generated
/// before the measurement starts.
fn random_indexes(place: impl Fn(f64) -> f64) -> Vec<u32> {
    let mut state = 1_u64;
    let draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
        let unit = (state >> 11) as f64 / (1_u64 << 53) as f64;
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "in range")]
        let place = place(unit) as u32;
        place
    };
    std::iter::repeat_with(draw).take(LOOKUPS / 10).collect()
}

/// Measures lookups of existing keys, in millions per second.
fn measure_hits(shard: &mut Store, keys: &[Box<str>], draws: &[u32]) -> f64 {
    let begun = Instant::now();
    let found: usize = draws
        .iter()
        .cycle()
        .take(LOOKUPS)
        .map(|at| keys.get(*at as usize).and_then(|key| shard.get(&**key)).map_or(0, Vec::len))
        .sum();
    assert_eq!(black_box(found), LOOKUPS * 100);
    LOOKUPS as f64 / begun.elapsed().as_secs_f64() / 1e6
}

/// Measures misses with insertion and eviction, in millions per second.
fn measure_misses(shard: &mut Store) -> f64 {
    let begun = Instant::now();
    let mut gone = 0;
    for n in 0..LOOKUPS / 10 {
        let key: Box<str> = format!("new:{n:012}").into();
        shard.get(&*key);
        shard.insert(key, vec![7; 100], 116).unwrap();
        while shard.propose(|_, _| Verdict::Evict).is_some() {
            gone += 1;
        }
    }
    assert_eq!(gone, LOOKUPS / 10);
    (LOOKUPS / 10) as f64 / begun.elapsed().as_secs_f64() / 1e6
}

/// Returns the resident memory of this process, in KiB.
fn resident_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kb| kb.parse().ok()).unwrap_or(0)
}
