//! Lets acknowledgements travel with the next pop, which saves requests and log entries.
//!
//! A worker has one pop in flight. A job that ends meanwhile is replaced only by the following pop,
//! so holding its acknowledgement until then delays no job.

use std::time::Duration;

use tokio::sync::RwLock;
use tokio::time::timeout;

/// How long an acknowledgement waits for a pop that is slow to return.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Is closed while a pop is in flight. The lock is fair, so the acknowledgements that have waited
/// are queued before the next pop is sent.
#[derive(Debug, Default)]
pub(super) struct AckGate(RwLock<()>);

impl AckGate {
    /// Keeps the gate closed during a pop. That pop must not wait for jobs, because a limit of the
    /// queue may hold them back until an acknowledgement arrives.
    pub(super) async fn close_during<T>(&self, pop: impl Future<Output = T>) -> T {
        let _closed = self.0.write().await;
        pop.await
    }

    /// Waits until an acknowledgement may be sent.
    pub(super) async fn pass(&self) {
        drop(timeout(WAIT_MAX, self.0.read()).await);
    }
}
