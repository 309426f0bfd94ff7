//! The time of day that the queue nodes agree on. Their clocks are read only when it is needed.

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest, RequestHeader};
use dsync_core::protocol::error::CausedFault;
use dsync_core::schedule::{has_majority_agreement, median_wall_clock_ms};
use dsync_ops::human::millis;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::cluster::forward::Forwarder;

/// Timeout for reading the other clocks.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// Age at which the agreed time is refreshed by reading the clocks again. The last result stays in
/// use meanwhile.
const REFRESH: Duration = Duration::from_secs(2);
/// How long the agreed time is used before the clocks must be read again.
const VALID: Duration = Duration::from_secs(5);

/// A future that reads another clock, in milliseconds since 1970. It returns `None` if there is no
/// answer.
pub(super) type Reading<'a> = BoxFuture<'a, Option<u64>>;

/// Access to the clocks of the other nodes and of the store.
pub(super) trait OtherClocks: Sync {
    /// Returns a future for each other clock that reads it.
    fn other_clocks(&self) -> Vec<Reading<'_>>;
}

/// Reads the clock of the node at this address.
pub(super) fn read_node_clock(forwarder: &Forwarder, address: String) -> Reading<'_> {
    let read = async move {
        let head = RequestHeader::default();
        let until = Instant::now() + CLOCK_TIMEOUT;
        let answer = forwarder.forward_request(&address, &head, QueueRequest::Clock, until).await;
        if let Ok(QueueReply::Clock { wall_ms }) = answer.ok()?.result {
            Some(wall_ms)
        } else {
            None
        }
    };
    read.boxed()
}

/// A wall-clock reading, which is extrapolated with the monotonic clock.
#[derive(Debug, Clone, Copy)]
struct Sample {
    ms: u64,
    at: Instant,
}

impl Sample {
    fn new(ms: u64) -> Self {
        Self { ms, at: Instant::now() }
    }

    fn now_ms(self) -> u64 {
        self.ms.saturating_add(millis(self.at.elapsed()))
    }
}

/// One node's view of the wall-clock time that the queue nodes agree on.
#[derive(Debug)]
pub(super) struct TimeOfDay {
    forwarder: Arc<Forwarder>,
    last: Mutex<Option<Sample>>,
    /// One caller reads the clocks; the others wait for its result.
    reading: tokio::sync::Mutex<()>,
}

impl TimeOfDay {
    pub(super) fn new(forwarder: Arc<Forwarder>) -> Self {
        Self { forwarder, last: Mutex::default(), reading: tokio::sync::Mutex::default() }
    }

    /// Returns the agreed wall-clock time in milliseconds since 1970.
    ///
    /// # Errors
    /// `Unavailable` if no other clock answers.
    pub(super) async fn now_ms(&self, others: &dyn OtherClocks) -> Result<u64, CausedFault> {
        self.now_ms_with_max_sample_age(VALID, others).await
    }

    /// Like `now_ms`, but reads the clocks early, so that other callers need not wait for them.
    pub(super) async fn refresh(&self, others: &dyn OtherClocks) -> Result<u64, CausedFault> {
        self.now_ms_with_max_sample_age(REFRESH, others).await
    }

    async fn now_ms_with_max_sample_age(
        &self,
        age: Duration,
        others: &dyn OtherClocks,
    ) -> Result<u64, CausedFault> {
        let known = || self.last.lock().filter(|last| last.at.elapsed() < age).map(Sample::now_ms);
        if let Some(now_ms) = known() {
            return Ok(now_ms);
        }
        let _reading = self.reading.lock().await;
        if let Some(now_ms) = known() {
            return Ok(now_ms);
        }
        let now_ms = self.read_clocks_and_agree(others).await.ok_or_else(|| {
            let me = self.forwarder.node();
            CausedFault::unavailable(format!(
                "node {me} cannot verify its wall clock: no other clock is reachable"
            ))
        })?;
        *self.last.lock() = Some(Sample::new(now_ms));
        Ok(now_ms)
    }

    async fn read_clocks_and_agree(&self, others: &dyn OtherClocks) -> Option<u64> {
        let mut asked: FuturesUnordered<_> = others.other_clocks().into_iter().collect();
        let expected = asked.len() + 1;
        let until = Instant::now() + CLOCK_TIMEOUT;
        // Each reading is extrapolated from the moment it arrives, so a slow reply can never make a
        // clock appear to be ahead.
        let mut samples = vec![Sample::new(self.forwarder.wall_ms())];
        let readings =
            |samples: &[Sample]| samples.iter().map(|one| one.now_ms()).collect::<Vec<_>>();
        while !has_majority_agreement(&readings(&samples), expected) {
            let Ok(Some(answer)) = timeout_at(until, asked.next()).await else { break };
            samples.extend(answer.map(Sample::new));
        }
        let before = self.last.lock().map(Sample::now_ms);
        median_wall_clock_ms(&readings(&samples), expected, before)
    }
}
