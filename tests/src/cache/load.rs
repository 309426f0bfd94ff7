//! Clients at work on few keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{Changed, GetResult, Source};
use dsync_core::cache::op::{Action, Condition, Outcome};
use dsync_core::{Effect, Fault};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::impatient::Impatient;
use super::journal::{Journal, Observed};
use super::test_client::{CacheTestClient, set, set_for, set_if, set_with, text};

/// What clients do.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// Keys that are set.
    pub keys: u32,
    /// Keys that are counted up.
    pub counters: u32,
    /// Longest pause between two requests.
    pub pause_ms: u64,
    /// Of a hundred requests so many are reads, at most 95.
    pub reads: u32,
    /// Keys are deleted, too.
    pub deletes: bool,
    /// Longest time to live of values that have one; 0: none has.
    pub ttl_ms: u64,
    /// The store evicts: keys may go at any time, but not the counters, which begin as locks.
    pub evicts: bool,
    /// Clients also hang up, invalidate keys, and send bursts of changes that a node merges.
    pub impatient: bool,
}

impl Mix {
    /// The name of a key; the counters come last.
    pub fn name(&self, which: u32) -> String {
        if which < self.keys { format!("key-{which}") } else { format!("counter-{which}") }
    }
}

/// What is shared by the clients of a run.
#[derive(Debug, Default)]
pub struct Work {
    /// What they saw.
    pub journal: Journal,
    /// They end.
    pub stop: AtomicBool,
    /// Reads that a node answered from its own lines.
    pub local: AtomicU64,
}

/// Works until it is told to stop: reads mostly, and writes of all kinds. Each request goes to one of
/// the hands.
pub async fn work(number: u32, seed: u64, mix: Mix, hands: Vec<CacheTestClient>, work: Arc<Work>) {
    let mut rng = StdRng::seed_from_u64(seed ^ u64::from(number));
    let client = format!("client-{number}");
    let mut serial = 0_u64;
    let mut is_pinned = vec![!mix.evicts; usize::try_from(mix.counters).expect("few")];
    for which in (0..mix.keys).filter(|_| mix.evicts) {
        work.journal.note(&client, &mix.name(which), Duration::ZERO, Observed::PerhapsDeleted);
    }
    while !work.stop.load(Ordering::Relaxed) {
        let at = rng.random_range(0..hands.len());
        let user = hands.get(at).expect("below the length");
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
            client.act(&mut rng, which, serial).await;
            Vec::new()
        } else if counter {
            let at = usize::try_from(which - mix.keys).expect("few");
            let is_pinned = is_pinned.get_mut(at).expect("one of them");
            *is_pinned = *is_pinned || pin(user, &name).await;
            if *is_pinned { count(user, &name).await.into_iter().collect() } else { Vec::new() }
        } else {
            serial += 1;
            let rest = 100 - mix.reads;
            let share = (kind - mix.reads) * 20 / rest;
            let value = format!("{client}:{serial}");
            if share < 4 && mix.ttl_ms > 0 {
                let ttl_ms = rng.random_range(1..=mix.ttl_ms);
                let ends = Observed::Ends(value.clone(), Duration::from_millis(ttl_ms));
                work.journal.note(&client, &name, begun, ends);
                done(user, &name, value.clone(), set_for(&value, ttl_ms)).await
            } else {
                change(user, &name, value, (share, mix.deletes)).await
            }
        };
        for seen in seen {
            work.journal.note(&client, &name, begun, seen);
        }
        let pause = rng.random_range(0..mix.pause_ms);
        sleep(Duration::from_millis(pause)).await;
    }
}

/// Reads at one node until it is told to stop, with hardly a pause: what others write must be seen
/// there at once, or nothing.
pub async fn look_on(number: u32, seed: u64, mix: Mix, user: CacheTestClient, work: Arc<Work>) {
    let mut rng = StdRng::seed_from_u64(seed ^ u64::from(number) << 8);
    let client = format!("client-{number}");
    while !work.stop.load(Ordering::Relaxed) {
        let name = mix.name(rng.random_range(0..mix.keys + mix.counters));
        let begun = work.journal.now();
        if let Some(seen) = read(&user, &name, &work).await {
            work.journal.note(&client, &name, begun, seen);
        }
        let pause = rng.random_range(0..mix.pause_ms);
        sleep(Duration::from_millis(pause)).await;
    }
}

async fn read(user: &CacheTestClient, name: &str, work: &Work) -> Option<Observed> {
    let got = user.got(name, None).await.ok()?;
    if matches!(got.from, Source::Shared | Source::Exclusive | Source::Modified) {
        work.local.fetch_add(1, Ordering::Relaxed);
    }
    Some(seen(&got))
}

/// What was read.
pub fn seen(got: &GetResult) -> Observed {
    match &got.value {
        Some(value) => Observed::Read(got.version, text(value)),
        None => Observed::Absent(got.version),
    }
}

/// One of twenty kinds of changes.
async fn change(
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
            // As of what is there now: somebody may be quicker.
            let Ok(now) = user.got(name, None).await else { return Vec::new() };
            set_if(&value, Condition::Version(now.version))
        }
        _ if deletes => return delete(user, name).await.into_iter().collect(),
        _ => set(&value),
    };
    done(user, name, value, action).await
}

pub(super) async fn done(
    user: &CacheTestClient,
    name: &str,
    value: String,
    action: Action,
) -> Vec<Observed> {
    // As the manual says of commands that time out: these would have replaced any old value.
    let may_evict = matches!(action.edit().condition, Condition::Always | Condition::Present);
    match user.act(name, action).await {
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

pub(super) async fn delete(user: &CacheTestClient, name: &str) -> Option<Observed> {
    match user.act(name, Action::Delete { condition: Condition::Always }).await {
        Ok(Changed { outcome: Outcome::Deleted(true), version }) => {
            Some(Observed::Deleted(version))
        }
        Ok(Changed { version, .. }) => Some(Observed::Absent(version)),
        Err(Fault { effect: Effect::None, .. }) => None,
        Err(_) => Some(Observed::PerhapsDeleted),
    }
}

/// Makes sure that a counter exists as a lock.
async fn pin(user: &CacheTestClient, name: &str) -> bool {
    let done = user.act(name, set_with("0", Condition::Absent, Some(3_600_000))).await;
    done.is_ok_and(|done| matches!(done.outcome, Outcome::Set | Outcome::Unmet(_)))
}

pub(super) async fn count(user: &CacheTestClient, name: &str) -> Option<Observed> {
    match user.act(name, Action::Increment { by: 1 }).await {
        Ok(Changed { outcome: Outcome::Number(sum), version }) => {
            Some(Observed::Counted(sum, version))
        }
        // A disk had no room, or nobody was there.
        Ok(Changed { outcome: Outcome::Full { .. }, .. })
        | Err(Fault { effect: Effect::None, .. }) => None,
        Ok(other) => panic!("{other:?}"),
        Err(_) => Some(Observed::PerhapsCounted),
    }
}
