//! Samples the job counts of all queues. All web pages that are open at this node share the
//! samples.
//!
//! It counts every few seconds while a page is open, and otherwise just often enough to plot the
//! last hour. A node without the queue role starts at the first request.

use std::sync::{Arc, Once};
use std::time::Duration;

use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::history::{StatsHistory, pause_ms};
use dsync_core::queue::{Query, QueryResult, Stats};
use dsync_ops::queue::service::{fetch_summaries, query};
use dsync_ops::{Result, human};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::gateways::http::backend::HttpBackend;
use crate::gateways::node::ScopedClient;
use crate::inbound::Authenticator;
use crate::task::spawn;

/// How long after the last request the page counts as open.
const OPEN_PAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The extra pause between two counts while no page is open.
const IDLE_PAUSE: Duration = Duration::from_secs(55);
/// How long the first request of a page waits for a fresh count.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of queues read per request. It is limited because writes wait while the request is
/// answered.
const PAGE: u32 = 200;

/// A background task that counts the jobs of all queues, and its results.
pub(crate) struct Sampler {
    started: Once,
    /// When a web page last requested the counts.
    asked: Mutex<Option<Instant>>,
    page_opened: Notify,
    begun: Instant,
    found: watch::Sender<Samples>,
}

/// The sampled counts of all queues, not filtered by any token's prefixes.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) history: StatsHistory,
    /// Why the latest count has failed.
    pub(super) fault: Option<CausedFault>,
}

impl Default for Sampler {
    fn default() -> Self {
        Self {
            started: Once::new(),
            page_opened: Notify::new(),
            asked: Mutex::new(None),
            begun: Instant::now(),
            found: watch::Sender::default(),
        }
    }
}

impl Sampler {
    /// Starts the task, unless it is running.
    pub(crate) fn start(
        self: &Arc<Self>,
        authenticator: Arc<dyn Authenticator>,
        stop: CancellationToken,
    ) {
        self.started.call_once(|| {
            // Do not use a caller's token, which may be limited to prefixes or be revoked.
            let access = authenticator.for_probe();
            spawn(Arc::clone(self).run(ScopedClient {
                access,
                authenticator,
                reply_memory: None,
                delay: Duration::ZERO,
                stop,
            }));
        });
    }

    /// Calls `read` with the samples and the current time on the history's clock. Starts the task
    /// if necessary.
    pub(super) async fn read<T>(
        self: &Arc<Self>,
        caller: &ScopedClient,
        read: impl FnOnce(&Samples, u64) -> T,
    ) -> T {
        let was_open = self.is_page_open();
        let mut found = self.found.subscribe();
        *self.asked.lock() = Some(Instant::now());
        if !was_open {
            self.start(Arc::clone(&caller.authenticator), caller.stop.clone());
            self.page_opened.notify_one();
        }
        if !was_open || found.borrow().history.at_ms.is_none() && found.borrow().fault.is_none() {
            drop(timeout(FIRST_SAMPLE_TIMEOUT, found.changed()).await);
        }
        read(&self.found.borrow(), self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        human::millis(self.begun.elapsed())
    }

    async fn run(self: Arc<Self>, node: ScopedClient) {
        let counting = async {
            loop {
                if !self.is_page_open() {
                    timeout(IDLE_PAUSE, self.page_opened.notified()).await.unwrap_or_default();
                }
                let begun = Instant::now();
                let counted = fetch_queue_counts(&node).await;
                let summaries = fetch_summaries(&new_backend(&node)).await;
                let queues = counted.as_ref().map_or(0, Vec::len);
                let pause = pause_ms(queues, human::millis(begun.elapsed()));
                self.found.send_modify(|found| match counted {
                    Ok(queues) => {
                        found.history.add(self.now_ms(), queues);
                        if let Ok(summaries) = summaries {
                            found.history.add_summaries(summaries);
                        }
                        found.fault = None;
                    }
                    Err(error) => {
                        found.history.record_failed_sample();
                        found.fault = Some(error.into());
                    }
                });
                sleep(Duration::from_millis(pause)).await;
            }
        };
        node.stop.run_until_cancelled(counting).await;
    }

    fn is_page_open(&self) -> bool {
        self.asked.lock().is_some_and(|asked| asked.elapsed() < OPEN_PAGE_TIMEOUT)
    }
}

fn new_backend(node: &ScopedClient) -> HttpBackend {
    HttpBackend::new(node.clone(), rand::random::<u128>().max(1))
}

/// Fetches the counts of all queues, sorted by name.
async fn fetch_queue_counts(node: &ScopedClient) -> Result<Vec<Stats>> {
    let read = |result| {
        if let QueryResult::Queues { items, more } = result { Some((items, more)) } else { None }
    };
    let mut all: Vec<Stats> = Vec::new();
    loop {
        let after = all.last().map(|stats| stats.queue.clone());
        let page = Query::Queues { prefix: String::new(), after, limit: PAGE };
        let (items, more) = query(&new_backend(node), page, read).await?.found;
        let is_last = !more || items.is_empty();
        all.extend(items);
        if is_last {
            return Ok(all);
        }
    }
}
