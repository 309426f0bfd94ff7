//! Holds writes back while Sentinel replaces the master.
//!
//! Sentinel promotes a replica without notifying the old master, which keeps accepting writes that
//! are then lost. However, it announces the failover at least two ticks of its timer (100 ms)
//! earlier. Only the Sentinel that leads the failover does so, so the node subscribes to all
//! Sentinels, including those that are not configured.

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

/// Interval at which a Sentinel is polled for the progress of its failover.
const POLL: Duration = Duration::from_millis(100);
/// How long a Sentinel may be unresponsive before its failover counts as aborted.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a failover whose Sentinel does not report its progress.
const SILENT_FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to trust the master named by the Sentinel that led a failover. The other Sentinels keep
/// reporting the old master for several seconds.
const PROMOTION_TRUST_PERIOD: Duration = Duration::from_secs(10);
/// Pause before subscribing again.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(1);
/// Interval at which the configured Sentinels are asked for the addresses of the other Sentinels.
const DISCOVER: Duration = Duration::from_secs(5);

/// The failovers that Sentinels have announced. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Failovers {
    state: watch::Sender<State>,
    switched: Arc<Notify>,
    /// The error from each Sentinel that denies this node access, by address.
    unheard: Arc<Mutex<BTreeMap<String, CausedFault>>>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of failovers that have begun.
    begun: u64,
    /// The Sentinels whose failover has no result yet.
    pending: BTreeSet<String>,
    /// The master promoted by the last failover, and when this node learned of it.
    promoted: Option<(MasterInfo, Instant)>,
}

impl Failovers {
    /// Subscribes to the configured Sentinels, if there are any, until `stop` is cancelled.
    pub(super) fn subscribe_to_sentinels(redis: &Redis, stop: &CancellationToken) -> Self {
        let failovers = Self::default();
        if !redis.sentinels.is_empty() {
            let following = failovers.clone().monitor_all_sentinels(Arc::new(redis.clone()));
            spawn(stop.clone().run_until_cancelled_owned(following));
        }
        failovers
    }

    /// Returns the number of failovers that have begun. A connection is used only while this number
    /// stays the same.
    pub(super) fn started_count(&self) -> u64 {
        self.state.borrow().begun
    }

    /// Waits until more than `count` failovers have begun.
    pub(super) async fn wait_for_failover_after(&self, count: u64) {
        // The sender is in `self`, so this cannot fail.
        drop(self.state.subscribe().wait_for(|state| state.begun > count).await);
    }

    /// Waits until no failover is pending, and returns the number that have begun.
    pub(super) async fn wait_until_none_pending(&self) -> u64 {
        let mut state = self.state.subscribe();
        state.wait_for(|state| state.pending.is_empty()).await.map_or(0, |state| state.begun)
    }

    /// Returns the master that was promoted recently, if any. Callers use it instead of asking the
    /// Sentinels, which may not all know it yet.
    pub(super) fn recently_promoted_master(&self) -> Option<(String, u16)> {
        let state = self.state.borrow();
        let (known, _) =
            state.promoted.as_ref().filter(|(_, at)| at.elapsed() < PROMOTION_TRUST_PERIOD)?;
        Some(known.master.clone())
    }

    /// Returns an error for each Sentinel that denies this node access.
    pub(super) fn refusals(&self) -> Vec<CausedFault> {
        self.unheard.lock().values().cloned().collect()
    }

    /// Waits until a Sentinel names a new master.
    pub(super) async fn wait_for_master_switch(&self) {
        self.switched.notified().await;
    }

    async fn monitor_all_sentinels(self, redis: Arc<Redis>) {
        let mut following: BTreeMap<String, DropGuard> = BTreeMap::new();
        let mut all: BTreeSet<String> = redis.sentinels.iter().cloned().collect();
        let mut pause = Duration::ZERO;
        loop {
            // Keep following a Sentinel until its failover has ended, even if it is no longer
            // listed.
            let pending = self.state.borrow().pending.clone();
            following.retain(|address, _| all.contains(address) || pending.contains(address));
            self.unheard.lock().retain(|address, _| all.contains(address));
            for address in &all {
                following.entry(address.clone()).or_insert_with(|| {
                    let stop = CancellationToken::new();
                    let one = self.clone().monitor_sentinel(Arc::clone(&redis), address.clone());
                    spawn(stop.clone().run_until_cancelled_owned(one));
                    stop.drop_guard()
                });
            }
            sleep(std::mem::replace(&mut pause, DISCOVER)).await;
            if let Some(others) = sentinel::discover_sentinels(&redis).await {
                all = redis.sentinels.iter().cloned().chain(others).collect();
            }
        }
    }

    async fn monitor_sentinel(self, redis: Arc<Redis>, address: String) {
        loop {
            let events = sentinel::subscribe_to_failover_events(&address, &redis).await;
            // A failover may have begun before the subscription.
            let known = sentinel::query_sentinel(&address, &redis).await;
            self.record_refusal(&address, events.as_ref().err().or(known.as_ref().err()));
            if let Some(known) = known.ok().filter(|known| known.promotes) {
                self.track_failover(&redis, &address, &known.master).await;
            }
            if let Ok(mut events) = events {
                while let Some(event) = events.next().await {
                    match event {
                        Event::Begins(old) => self.track_failover(&redis, &address, &old).await,
                        Event::Switched => self.switched.notify_one(),
                    }
                }
            }
            sleep(RESUBSCRIBE_DELAY).await;
        }
    }

    /// Records whether a Sentinel denies this node access. A Sentinel that is down is not recorded,
    /// because it cannot lead a failover.
    fn record_refusal(&self, address: &str, failure: Option<&SentinelError>) {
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

    /// Marks a failover as pending until the Sentinel at `address` has replaced the `old` master,
    /// or has given up.
    async fn track_failover(&self, redis: &Redis, address: &str, old: &(String, u16)) {
        self.state.send_modify(|state| {
            state.begun += 1;
            state.pending.insert(address.to_owned());
        });
        let mut heard = Instant::now();
        let promoted = loop {
            match sentinel::query_sentinel(address, redis).await {
                Ok(known) if known.promotes => heard = Instant::now(),
                Ok(known) if known.master != *old => break Some(known),
                Ok(known) if known.hides_progress && heard.elapsed() < SILENT_FAILOVER_TIMEOUT => {}
                Ok(_) => break None,
                Err(_) if heard.elapsed() >= UNRESPONSIVE_TIMEOUT => break None,
                Err(_) => {}
            }
            sleep(POLL).await;
        };
        self.state.send_modify(|state| {
            state.pending.remove(address);
            let last =
                state.promoted.as_ref().filter(|(_, at)| at.elapsed() < PROMOTION_TRUST_PERIOD);
            let is_later = |new: &MasterInfo| {
                last.is_none_or(|(last, _)| new.hides_progress || new.epoch >= last.epoch)
            };
            if let Some(new) = promoted.filter(is_later) {
                state.promoted = Some((new, Instant::now()));
            }
        });
    }
}
