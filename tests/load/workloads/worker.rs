//! A test client that acquires and releases locks until it is told to stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::Client;
use dsync_core::lock::Mode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::locks::SessionEnded;
use super::mix::Mix;
use super::session::Session;
use crate::history::{Granted, SharedHistory};

/// Runs rounds until `stop` is set, and opens a new session whenever the current one becomes
/// unusable.
pub async fn work(
    client: Client,
    recorder: SharedHistory,
    number: u32,
    seed: u64,
    mix: Mix,
    stop: Arc<AtomicBool>,
) {
    let mut random = SmallRng::seed_from_u64(seed ^ (u64::from(number) << 32));
    while !stop.load(Ordering::Relaxed) {
        let opened = Session::open(
            client.clone(),
            Arc::clone(&recorder),
            number,
            mix.ttl_ms,
            random.random(),
        );
        let Some(session) = opened.await else { continue };
        let mut useful = true;
        while useful && !session.has_expired() && !stop.load(Ordering::Relaxed) {
            useful = run_round(&session, &mut random, mix).await.is_ok();
            sleep(Duration::from_millis(random.random_range(0..=mix.pause_ms))).await;
        }
        if useful && !session.has_expired() { session.close().await } else { session.abandon() }
    }
}

/// Runs one round under a new owner label: acquires some locks, uses them and releases them.
/// Sometimes it also reads the holders of a lock.
async fn run_round(session: &Session, random: &mut SmallRng, mix: Mix) -> Result<(), SessionEnded> {
    if random.random_bool(0.2) {
        session.get(&mix.any_lock(random)).await;
    }
    let owner = session.new_owner();
    let wants = mix.pick_locks(random);
    let way = mix.pick_wait_mode(random);
    let Some(mut held) = session.acquire(&owner, &wants, way).await? else { return Ok(()) };
    use_locks(session, random, mix, &held).await;
    if random.random_bool(mix.reenter) {
        reenter_random_lock(session, &owner, random, mix, &mut held).await?;
    }
    if random.random_bool(mix.nested)
        && let Some(want) = mix.pick_unheld_lock(random, |lock| held.iter().any(|h| h.lock == lock))
    {
        let more = session.acquire(&owner, &[want], mix.pick_wait_mode(random)).await?;
        held.extend(more.into_iter().flatten());
    }
    if random.random_bool(mix.convert) {
        convert(session, &owner, random, mix, &mut held).await?;
    }
    use_locks(session, random, mix, &held).await;
    if random.random_bool(mix.dies) {
        return Err(SessionEnded);
    }
    while !held.is_empty() {
        let mut grant = held.swap_remove(random.random_range(0..held.len()));
        // Release either all re-entry levels or just one.
        let all = random.random_bool(0.7);
        grant.count = session.release(&owner, &grant, all).await?;
        if grant.count > 0 {
            held.push(grant);
        }
    }
    Ok(())
}

/// Writes to the resource of each exclusively held lock, and then pauses briefly.
async fn use_locks(session: &Session, random: &mut SmallRng, mix: Mix, held: &[Granted]) {
    for grant in held.iter().filter(|grant| grant.mode == Mode::Exclusive) {
        session.write(grant);
    }
    sleep(Duration::from_millis(random.random_range(0..=mix.hold_ms) / 2)).await;
}

async fn reenter_random_lock(
    session: &Session,
    owner: &str,
    random: &mut SmallRng,
    mix: Mix,
    held: &mut [Granted],
) -> Result<(), SessionEnded> {
    let at = random.random_range(0..held.len());
    let Some(grant) = held.get_mut(at) else { return Ok(()) };
    let want = (grant.lock.clone(), grant.mode);
    let again = session.acquire(owner, &[want], mix.pick_wait_mode(random)).await?;
    if let Some(again) = again.and_then(|grants| grants.into_iter().next()) {
        *grant = again;
    }
    Ok(())
}

/// Downgrades a random grant if it is exclusive, or upgrades it if it is shared. Permits are left
/// unchanged.
async fn convert(
    session: &Session,
    owner: &str,
    random: &mut SmallRng,
    mix: Mix,
    held: &mut [Granted],
) -> Result<(), SessionEnded> {
    let at = random.random_range(0..held.len());
    let Some(grant) = held.get_mut(at) else { return Ok(()) };
    let to = match grant.mode {
        Mode::Exclusive => Mode::Shared,
        Mode::Shared => Mode::Exclusive,
        Mode::Permits { .. } => return Ok(()),
    };
    if let Some(converted) = session.convert(owner, grant, to, mix.pick_wait_mode(random)).await? {
        *grant = converted;
    }
    Ok(())
}
