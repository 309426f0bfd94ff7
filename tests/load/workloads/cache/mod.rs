//! Cache clients that send random requests for a small set of keys.

mod impatient;
pub mod resp_load;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{Changed, GetResult, Source};
use dsync_core::cache::op::{Action, Condition, Outcome};
use dsync_core::{Effect, Fault};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use self::impatient::Impatient;
use crate::cache::journal::{Journal, Observed};
use crate::cache::test_client::{CacheTestClient, set, set_if, set_with_ttl, text};

/// The parameters of the random cache workload.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// Number of keys that are set.
    pub keys: u32,
    /// Number of keys that are incremented.
    pub counters: u32,
    /// Longest pause between two requests.
    pub pause_ms: u64,
    /// Percentage of requests that are reads, at most 95.
    pub reads: u32,
    /// Whether ordinary writes include deletes. Impatient clients delete keys regardless.
    pub deletes: bool,
    /// The longest TTL that a value gets, or 0 if no value gets one.
    pub ttl_ms: u64,
    /// Whether the store evicts. The nodes must then declare the prefix `key`, so that all keys but
    /// the counters may disappear at any time.
    pub evicts: bool,
    /// Clients also hang up, invalidate keys, and send bursts of changes.
    pub impatient: bool,
}

impl Mix {
    /// Returns the name of key number `which`. The counters come after the ordinary keys.
    pub fn name(&self, which: u32) -> String {
        if which < self.keys { format!("key-{which}") } else { format!("counter-{which}") }
    }
}

/// State shared by the clients of a run.
#[derive(Debug, Default)]
pub struct Work {
    /// The observations of all clients.
    pub journal: Journal,
    /// Set to make the clients stop.
    pub stop: AtomicBool,
    /// Number of reads that a node answered from its own replica.
    pub local: AtomicU64,
}

/// Sends random reads and writes until `work.stop` is set. Each request goes through a random
/// client from `connections`.
pub async fn work(
    number: u32,
    seed: u64,
    mix: Mix,
    connections: Vec<CacheTestClient>,
    work: Arc<Work>,
) {
    let mut rng = StdRng::seed_from_u64(seed ^ u64::from(number));
    let client = format!("client-{number}");
    let mut serial = 0_u64;
    for which in (0..mix.keys).filter(|_| mix.evicts) {
        work.journal.record(&client, &mix.name(which), Duration::ZERO, Observed::PerhapsDeleted);
    }
    while !work.stop.load(Ordering::Relaxed) {
        let at = rng.random_range(0..connections.len());
        let user = connections.get(at).expect("below the length");
        let which = rng.random_range(0..mix.keys + mix.counters);
        let counter = which >= mix.keys;
        let name = mix.name(which);
        let begun = work.journal.now();
        let kind = rng.random_range(0..100);
        let seen = if kind < mix.reads {
            read(user, &name, &work).await.into_iter().collect()
        } else if mix.impatient && rng.random_ratio(1, 3) {
            serial += 1;
            let client = Impatient { user, name: &client, journal: &work.journal, mix };
            client.perform_random_action(&mut rng, which, serial).await;
            Vec::new()
        } else if counter {
            increment(user, &name).await.into_iter().collect()
        } else {
            serial += 1;
            let rest = 100 - mix.reads;
            let share = (kind - mix.reads) * 20 / rest;
            let value = format!("{client}:{serial}");
            if share < 4 && mix.ttl_ms > 0 {
                let ttl_ms = rng.random_range(1..=mix.ttl_ms);
                let ends = Observed::Ends(value.clone(), Duration::from_millis(ttl_ms));
                work.journal.record(&client, &name, begun, ends);
                write_and_observe(user, &name, value.clone(), set_with_ttl(&value, ttl_ms)).await
            } else {
                random_write(user, &name, value, (share, mix.deletes)).await
            }
        };
        for seen in seen {
            work.journal.record(&client, &name, begun, seen);
        }
        let pause = rng.random_range(0..mix.pause_ms);
        sleep(Duration::from_millis(pause)).await;
    }
}

/// Reads from one node with short pauses until `work.stop` is set. This catches a node that serves
/// a stale value right after a write elsewhere.
pub async fn read_at_one_node(
    number: u32,
    seed: u64,
    mix: Mix,
    user: CacheTestClient,
    work: Arc<Work>,
) {
    let mut rng = StdRng::seed_from_u64(seed ^ u64::from(number) << 8);
    let client = format!("client-{number}");
    while !work.stop.load(Ordering::Relaxed) {
        let name = mix.name(rng.random_range(0..mix.keys + mix.counters));
        let begun = work.journal.now();
        if let Some(seen) = read(&user, &name, &work).await {
            work.journal.record(&client, &name, begun, seen);
        }
        let pause = rng.random_range(0..mix.pause_ms);
        sleep(Duration::from_millis(pause)).await;
    }
}

async fn read(user: &CacheTestClient, name: &str, work: &Work) -> Option<Observed> {
    let got = user.get_with_version(name, None).await.ok()?;
    if got.from == Source::Shared {
        work.local.fetch_add(1, Ordering::Relaxed);
    }
    Some(read_observation(&got))
}

/// Converts the result of a read into a journal observation.
pub fn read_observation(got: &GetResult) -> Observed {
    match &got.value {
        Some(value) => Observed::Read(got.version, text(value)),
        None => Observed::Absent(got.version),
    }
}

/// Performs the kind of write that `share`, a number below 20, selects.
async fn random_write(
    user: &CacheTestClient,
    name: &str,
    value: String,
    (share, deletes): (u32, bool),
) -> Vec<Observed> {
    let action = match share {
        0..=9 => set(&value),
        10 | 11 => set_if(&value, Condition::Present),
        12 | 13 => set_if(&value, Condition::Absent),
        14..=16 => {
            // Compare-and-set on the current version, which another client may change first.
            let Ok(now) = user.get_with_version(name, None).await else { return Vec::new() };
            set_if(&value, Condition::Version(now.version))
        }
        _ if deletes => return delete(user, name).await.into_iter().collect(),
        _ => set(&value),
    };
    write_and_observe(user, name, value, action).await
}

async fn write_and_observe(
    user: &CacheTestClient,
    name: &str,
    value: String,
    action: Action,
) -> Vec<Observed> {
    // As the manual says, a write that times out may remove the old value if it would have replaced
    // any value.
    let may_evict = matches!(action.edit().condition, Condition::Always | Condition::Present);
    match user.apply_action(name, action).await {
        Ok(Changed { outcome: Outcome::Set, version }) => vec![Observed::Wrote(value, version)],
        Ok(Changed { outcome: Outcome::Unmet(now), version }) => {
            let had = now.map_or(Observed::Absent(version), Observed::Had);
            vec![Observed::Refused(value), had]
        }
        Ok(_) => vec![Observed::Refused(value)],
        Err(fault) if fault.effect == Effect::None => vec![Observed::Refused(value)],
        Err(_) if may_evict => vec![Observed::Perhaps(value), Observed::PerhapsDeleted],
        Err(_) => vec![Observed::Perhaps(value)],
    }
}

async fn delete(user: &CacheTestClient, name: &str) -> Option<Observed> {
    match user.apply_action(name, Action::Delete { condition: Condition::Always }).await {
        Ok(Changed { outcome: Outcome::Deleted(true), version }) => {
            Some(Observed::Deleted(version))
        }
        Ok(Changed { version, .. }) => Some(Observed::Absent(version)),
        Err(Fault { effect: Effect::None, .. }) => None,
        Err(_) => Some(Observed::PerhapsDeleted),
    }
}

async fn increment(user: &CacheTestClient, name: &str) -> Option<Observed> {
    match user.apply_action(name, Action::Increment { by: 1 }).await {
        Ok(Changed { outcome: Outcome::Number(sum), version }) => {
            Some(Observed::Counted(sum, version))
        }
        // The disk was full, or no node was reachable.
        Ok(Changed { outcome: Outcome::Full { .. }, .. })
        | Err(Fault { effect: Effect::None, .. }) => None,
        Ok(other) => panic!("{other:?}"),
        Err(_) => Some(Observed::PerhapsCounted),
    }
}
