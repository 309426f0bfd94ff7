//! Clients that use the lock library as applications do, with guards and with futures that are
//! dropped early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, LockError, LockGuard, Mode, Session, SessionOptions};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

/// Number of locks that the workers share.
const LOCKS: u32 = 4;
/// Pause after a session could not be opened, or a request failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Tracks the current holders of each lock as the clients see them, and the largest token of each
/// lock.
#[derive(Debug, Default)]
pub struct Ledger {
    locks: Mutex<BTreeMap<String, Entry>>,
    /// Number of holds that were recorded.
    pub entered: AtomicU64,
    /// Requests that were dropped before they were decided.
    pub dropped: AtomicU64,
}

#[derive(Debug, Default)]
struct Entry {
    largest: u64,
    inside: BTreeMap<u64, Holder>,
}

#[derive(Debug)]
struct Holder {
    exclusive: bool,
    session: Session,
}

impl Ledger {
    /// Records a new holder. A guard whose session is lost holds nothing, and is ignored.
    ///
    /// # Panics
    /// If a conflicting holder exists, or the token of an exclusive hold is not larger than all
    /// earlier ones.
    fn record_acquire(&self, session: &Session, guard: &LockGuard) {
        if !guard.is_valid() {
            return;
        }
        let token = guard.token().0;
        let exclusive = guard.mode() == Mode::Exclusive;
        let mut locks = self.locks.lock();
        let entry = locks.entry(guard.name().to_string()).or_default();
        entry.inside.retain(|_, other| other.session.is_valid());
        for (other, inside) in &entry.inside {
            let apart = !exclusive && !inside.exclusive;
            assert!(apart, "{} is held by token {other} and by token {token}", guard.name());
        }
        if exclusive {
            let largest = entry.largest;
            assert!(token > largest, "{}: token {token} after {largest}", guard.name());
        }
        entry.largest = entry.largest.max(token);
        entry.inside.insert(token, Holder { exclusive, session: session.clone() });
        self.entered.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a holder is about to release its lock.
    fn record_release(&self, guard: &LockGuard) {
        if let Some(entry) = self.locks.lock().get_mut(guard.name().as_str()) {
            entry.inside.remove(&guard.token().0);
        }
    }
}

/// Takes and releases locks until `stop` is set. Returns the session still open, so that the caller
/// can detect locks that the library has leaked.
pub async fn use_library(
    client: Client,
    ledger: Arc<Ledger>,
    number: u32,
    seed: u64,
    stop: Arc<AtomicBool>,
) -> Option<Session> {
    let mut random = SmallRng::seed_from_u64(seed ^ (u64::from(number) << 32));
    let mut open: Option<Session> = None;
    let mut label = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        let Some(session) = open.clone().filter(Session::is_valid) else {
            let options = SessionOptions::new(format!("library-{number}"));
            open = Session::open(&client, options).await.ok();
            sleep(if open.is_some() { Duration::ZERO } else { RETRY_PAUSE }).await;
            continue;
        };
        let owner = format!("library-{number}/{label}");
        if !run_round(&session, &ledger, &owner, &mut random).await {
            label += 1;
        }
    }
    open
}

/// Makes one request and releases what it gets. Returns false if a release may still be running in
/// the background, in which case the same owner would re-enter the lock.
async fn run_round(session: &Session, ledger: &Ledger, owner: &str, random: &mut SmallRng) -> bool {
    let lock = |random: &mut SmallRng| format!("library-{}", random.random_range(0..LOCKS));
    let (one, two) = (lock(random), lock(random));
    let shared = random.random_bool(0.2);
    let how = if shared { Acquire::shared() } else { Acquire::exclusive() };
    let how = Acquire { owner: Some(owner.to_owned()), ..how };
    let patience = Duration::from_millis(random.random_range(0..40));
    let asked = match random.random_range(0..10) {
        // Drop the future at a random moment: before it is sent, while it waits, or just as it is
        // granted.
        0..=4 => {
            let Ok(asked) = timeout(patience, session.acquire(&one, &how)).await else {
                ledger.dropped.fetch_add(1, Ordering::Relaxed);
                return true;
            };
            asked.map(|guard| vec![guard])
        }
        5 if one != two => {
            let wants = [(one.as_str(), how.mode), (two.as_str(), how.mode)];
            let Ok(asked) = timeout(4 * patience, session.acquire_many(&wants, &how)).await else {
                ledger.dropped.fetch_add(1, Ordering::Relaxed);
                return true;
            };
            asked
        }
        6 => session.try_acquire(&one, &how).await.map(|guard| guard.into_iter().collect()),
        _ => session.acquire(&one, &how).await.map(|guard| vec![guard]),
    };
    let mut free = true;
    match asked {
        Ok(guards) => {
            for guard in guards {
                free &= hold_and_release(session, ledger, guard, random).await;
            }
        }
        Err(LockError::SessionLost | LockError::Timeout | LockError::WouldBlock { .. }) => {}
        Err(LockError::Fault(fault)) if fault.retryable => sleep(RETRY_PAUSE).await,
        Err(error) => panic!("{one}: {error}"),
    }
    free
}

/// Holds a lock briefly, and releases it in a randomly chosen way. Returns whether the release was
/// confirmed.
async fn hold_and_release(
    session: &Session,
    ledger: &Ledger,
    guard: LockGuard,
    random: &mut SmallRng,
) -> bool {
    ledger.record_acquire(session, &guard);
    sleep(Duration::from_millis(random.random_range(0..8))).await;
    ledger.record_release(&guard);
    match random.random_range(0..3) {
        0 => drop(guard),
        // A release whose future is dropped continues in the background.
        1 => drop(timeout(Duration::from_millis(1), guard.release()).await),
        _ => match guard.release().await {
            Ok(()) => return true,
            Err(LockError::SessionLost | LockError::Fault(_)) => {}
            Err(error) => assert!(!session.is_valid(), "a release failed: {error}"),
        },
    }
    false
}
