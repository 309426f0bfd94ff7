//! Holds writes back while Sentinel replaces the master.
//!
//! Sentinel promotes a replica without telling the old master, which goes on accepting writes that are then
//! lost. But it announces the failover at least two ticks of its timer (100 ms) earlier. Only the Sentinel
//! that leads the failover does so, so the node listens to all, also to those that are not configured.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dsync_core::config::Redis;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::sentinel::{self, Event, MasterInfo, SentinelError};
use crate::task::spawn;

/// Interval at which a Sentinel is asked how its failover goes.
const POLL: Duration = Duration::from_millis(100);
/// Time without an answer after which the failover of a Sentinel counts as given up.
const SILENCE: Duration = Duration::from_secs(5);
/// How long a failover is waited for if its Sentinel does not say how it goes.
const SILENT_FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the word of the leading Sentinel counts: the others name the old master for seconds more.
const TRUST: Duration = Duration::from_secs(10);
/// Pause before subscribing again.
const AGAIN: Duration = Duration::from_secs(1);
/// Interval at which the Sentinels are asked for each other.
const DISCOVER: Duration = Duration::from_secs(5);

/// The failovers that Sentinels have announced. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Failovers {
    state: watch::Sender<State>,
    switched: Arc<Notify>,
    /// Why Sentinels that refuse this node cannot be followed, by address.
    unheard: Arc<Mutex<BTreeMap<String, CausedFault>>>,
}

#[derive(Debug, Default)]
struct State {
    /// How many have begun.
    begun: u64,
    /// The Sentinels whose failover has no result yet.
    pending: BTreeSet<String>,
    /// The result of the last one, and when it came.
    promoted: Option<(MasterInfo, Instant)>,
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

    /// Waits until none is pending. Returns how many have begun.
    pub(super) async fn settled(&self) -> u64 {
        let mut state = self.state.subscribe();
        state.wait_for(|state| state.pending.is_empty()).await.map_or(0, |state| state.begun)
    }

    /// The master that was promoted a moment ago. Until all Sentinels know it, none of them is asked.
    pub(super) fn promoted(&self) -> Option<(String, u16)> {
        let state = self.state.borrow();
        let (known, _) = state.promoted.as_ref().filter(|(_, at)| at.elapsed() < TRUST)?;
        Some(known.master.clone())
    }

    /// Describes each Sentinel that refuses this node.
    pub(super) fn unheard(&self) -> Vec<CausedFault> {
        self.unheard.lock().values().cloned().collect()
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
            self.unheard.lock().retain(|address, _| all.contains(address));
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
        loop {
            let events = sentinel::events(&address, &redis).await;
            // It may have begun while nobody listened.
            let known = sentinel::ask(&address, &redis).await;
            self.note(&address, events.as_ref().err().or(known.as_ref().err()));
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

    /// Remembers why a Sentinel refuses this node, or that it does not. One that is down leads no failover.
    fn note(&self, address: &str, failure: Option<&SentinelError>) {
        let mut unheard = self.unheard.lock();
        let Some(why) = failure.filter(|why| matches!(why, SentinelError::Refused(_))) else {
            unheard.remove(address);
            return;
        };
        let failure = KnownError::SentinelRefuses.at(address);
        let text =
            format!("{failure}, so a failover led by this Sentinel can lose 2 s of writes: {why}");
        if unheard
            .insert(address.to_owned(), CausedFault::unavailable(&text).because(failure))
            .is_none()
        {
            tracing::warn!("{text}");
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
                Ok(known) if known.master != *old => break Some(known),
                Ok(known) if known.is_mute && heard.elapsed() < SILENT_FAILOVER_TIMEOUT => {}
                Ok(_) => break None,
                Err(_) if heard.elapsed() >= SILENCE => break None,
                Err(_) => {}
            }
            sleep(POLL).await;
        };
        self.state.send_modify(|state| {
            state.pending.remove(address);
            let last = state.promoted.as_ref().filter(|(_, at)| at.elapsed() < TRUST);
            let is_later = |new: &MasterInfo| {
                last.is_none_or(|(last, _)| new.is_mute || new.epoch >= last.epoch)
            };
            if let Some(new) = promoted.filter(is_later) {
                state.promoted = Some((new, Instant::now()));
            }
        });
    }
}
