//! Holds writes back while Sentinel replaces the master.
//!
//! Sentinel promotes a replica without telling the old master, which goes on accepting writes that are then
//! lost. But it announces the failover at least two ticks of its timer (100 ms) earlier. Only the Sentinel
//! that leads the failover does so, so the node listens to all, also to those that are not configured.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dsync_core::config::Redis;
use futures::StreamExt as _;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::sentinel::{self, Event};
use crate::task::spawn;

/// Interval at which a Sentinel is asked how its failover goes.
const POLL: Duration = Duration::from_millis(100);
/// Time without an answer after which the failover of a Sentinel counts as given up.
const SILENCE: Duration = Duration::from_secs(5);
/// Pause before subscribing again.
const AGAIN: Duration = Duration::from_secs(1);
/// Interval at which the Sentinels are asked for each other.
const DISCOVER: Duration = Duration::from_secs(5);

/// The failovers that Sentinels have announced. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Failovers {
    state: watch::Sender<State>,
    switched: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    /// How many have begun.
    begun: u64,
    /// The Sentinels whose failover has no result yet.
    pending: BTreeSet<String>,
    /// The new master, which the other Sentinels may not know yet.
    promoted: Option<(String, u16)>,
}

impl Failovers {
    /// Listens to the Sentinels of these settings, if there are any, until `stop`.
    pub(super) fn follow(redis: &Redis, stop: &CancellationToken) -> Self {
        let failovers = Self::default();
        if !redis.sentinels.is_empty() {
            let following = failovers.clone().follow_all(Arc::new(redis.clone()));
            spawn(stop.clone().run_until_cancelled_owned(following));
        }
        failovers
    }

    /// How many have begun so far. A connection is only used while this stays the same.
    pub(super) fn begun(&self) -> u64 {
        self.state.borrow().begun
    }

    /// Waits until more than `count` have begun.
    pub(super) async fn begins_after(&self, count: u64) {
        // The sender is in `self`, so this cannot fail.
        drop(self.state.subscribe().wait_for(|state| state.begun > count).await);
    }

    /// Waits until none is pending. Returns how many have begun, and the master that the last one promoted
    /// unless that was returned before.
    pub(super) async fn settled(&self) -> (u64, Option<(String, u16)>) {
        let mut state = self.state.subscribe();
        let begun = state.wait_for(|state| state.pending.is_empty()).await.map_or(0, |s| s.begun);
        let mut promoted = None;
        self.state.send_modify(|state| promoted = state.promoted.take());
        (begun, promoted)
    }

    /// Waits until a Sentinel names a new master.
    pub(super) async fn switched(&self) {
        self.switched.notified().await;
    }

    async fn follow_all(self, redis: Arc<Redis>) {
        let mut following: BTreeMap<String, DropGuard> = BTreeMap::new();
        let mut all: BTreeSet<String> = redis.sentinels.iter().cloned().collect();
        let mut pause = Duration::ZERO;
        loop {
            // One that is in the middle of a failover is followed to its end.
            let pending = self.state.borrow().pending.clone();
            following.retain(|address, _| all.contains(address) || pending.contains(address));
            for address in &all {
                following.entry(address.clone()).or_insert_with(|| {
                    let stop = CancellationToken::new();
                    let one = self.clone().follow_one(Arc::clone(&redis), address.clone());
                    spawn(stop.clone().run_until_cancelled_owned(one));
                    stop.drop_guard()
                });
            }
            sleep(std::mem::replace(&mut pause, DISCOVER)).await;
            if let Some(others) = sentinel::others(&redis).await {
                all = redis.sentinels.iter().cloned().chain(others).collect();
            }
        }
    }

    async fn follow_one(self, redis: Arc<Redis>, address: String) {
        let mut warned = false;
        loop {
            let events = sentinel::events(&address, &redis).await;
            // It may have begun while nobody listened.
            let known = sentinel::ask(&address, &redis).await;
            if let (Err(why), Ok(_), false) = (&events, &known, warned) {
                warned = true;
                tracing::warn!(
                    "cannot subscribe to the Sentinel at {address}, so a failover can lose a \
                     second of writes: {why}"
                );
            }
            if let Some(known) = known.ok().filter(|known| known.promotes) {
                self.hold(&redis, &address, &known.master).await;
            }
            if let Ok(mut events) = events {
                while let Some(event) = events.next().await {
                    match event {
                        Event::Begins(old) => self.hold(&redis, &address, &old).await,
                        Event::Switched => self.switched.notify_one(),
                    }
                }
            }
            sleep(AGAIN).await;
        }
    }

    /// Counts as pending until that Sentinel has replaced the `old` master, or has given up.
    async fn hold(&self, redis: &Redis, address: &str, old: &(String, u16)) {
        self.state.send_modify(|state| {
            state.begun += 1;
            state.pending.insert(address.to_owned());
        });
        let mut heard = Instant::now();
        let promoted = loop {
            match sentinel::ask(address, redis).await {
                Ok(known) if known.promotes => heard = Instant::now(),
                Ok(known) => break Some(known.master).filter(|master| master != old),
                Err(_) if heard.elapsed() >= SILENCE => break None,
                Err(_) => {}
            }
            sleep(POLL).await;
        };
        self.state.send_modify(|state| {
            state.pending.remove(address);
            state.promoted = promoted.or(state.promoted.take());
        });
    }
}
