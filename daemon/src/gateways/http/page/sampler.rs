//! Counts all queues every few seconds, once for all pages that are open at this node.
//!
//! It begins with the first request, so a cluster that nobody looks at pays nothing.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::error::CausedFault;
use dsync_core::queue::history::{StatsHistory, pause_ms};
use dsync_core::queue::{Query, QueryResult, Stats};
use dsync_ops::queue::service::query;
use dsync_ops::{Result, human};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::gateways::http::backend::NodeBackend;
use crate::gateways::node::Node;
use crate::task::spawn;

/// It goes on for so long after the last request: over a weekend.
const UNATTENDED: Duration = Duration::from_secs(72 * 3_600);
/// How long a request waits for the first count.
const FIRST: Duration = Duration::from_millis(500);
/// Queues in one request. Writes wait while it is answered.
const PAGE: u32 = 200;

/// The task that counts, and what it has found.
pub(crate) struct Sampler {
    /// When somebody last asked; `None`: the task does not run.
    asked: Mutex<Option<Instant>>,
    begun: Instant,
    found: watch::Sender<Found>,
}

/// The counts of all queues, whatever the token of the caller is for.
#[derive(Default)]
pub(super) struct Found {
    pub(super) history: StatsHistory,
    /// Why the latest count has failed.
    pub(super) fault: Option<CausedFault>,
}

impl Default for Sampler {
    fn default() -> Self {
        Self { asked: Mutex::new(None), begun: Instant::now(), found: watch::Sender::default() }
    }
}

impl Sampler {
    /// Reads what was found, with the time on the clock of the history. Starts the task if necessary.
    pub(super) async fn read<T>(
        self: &Arc<Self>,
        caller: &Node,
        read: impl FnOnce(&Found, u64) -> T,
    ) -> T {
        let was_idle = self.asked.lock().replace(Instant::now()).is_none();
        if was_idle {
            // Not with the caller's token, which may be limited, or be revoked.
            let access = caller.authenticator.for_probe();
            spawn(Arc::clone(self).run(Node { access, reply_memory: None, ..caller.clone() }));
        }
        let mut found = self.found.subscribe();
        let is_there = |found: &Found| found.history.at_ms.is_some() || found.fault.is_some();
        drop(timeout(FIRST, found.wait_for(is_there)).await);
        read(&self.found.borrow(), self.now_ms())
    }

    fn now_ms(&self) -> u64 {
        human::millis(self.begun.elapsed())
    }

    async fn run(self: Arc<Self>, node: Node) {
        let counting = async {
            while self.is_wanted() {
                let begun = Instant::now();
                let counted = count(&node).await;
                let queues = counted.as_ref().map_or(0, Vec::len);
                let pause = pause_ms(queues, human::millis(begun.elapsed()));
                self.found.send_modify(|found| match counted {
                    Ok(queues) => {
                        found.history.add(self.now_ms(), queues);
                        found.fault = None;
                    }
                    Err(error) => {
                        found.history.miss();
                        found.fault = Some(error.into());
                    }
                });
                sleep(Duration::from_millis(pause)).await;
            }
        };
        node.stop.run_until_cancelled(counting).await;
    }

    /// If not, forgets all: the next request starts anew.
    fn is_wanted(&self) -> bool {
        let mut asked = self.asked.lock();
        if asked.take_if(|asked| asked.elapsed() > UNATTENDED).is_some() {
            self.found.send_replace(Found::default());
        }
        asked.is_some()
    }
}

/// The counts of all queues, sorted by name.
async fn count(node: &Node) -> Result<Vec<Stats>> {
    let read = |result| {
        if let QueryResult::Queues { items, more } = result { Some((items, more)) } else { None }
    };
    let mut all: Vec<Stats> = Vec::new();
    loop {
        let after = all.last().map(|stats| stats.queue.clone());
        let page = Query::Queues { prefix: String::new(), after, limit: PAGE };
        let backend = NodeBackend::new(node.clone(), rand::random::<u128>().max(1));
        let (items, more) = query(&backend, page, read).await?.found;
        let is_last = !more || items.is_empty();
        all.extend(items);
        if is_last {
            return Ok(all);
        }
    }
}
