//! What a node does before it ends a session of its own accord.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::remote_calls::Cache;

/// The longest delay of the write that ends the session.
const SAVING: Duration = Duration::from_millis(500);

impl Cache {
    /// Writes the dirty keys, which would be lost with the session; a change of the store's leader is enough for that.
    /// The caller's own write counts as unanswered meanwhile, and `is_dirty` says whether it is one of them.
    pub(super) async fn save_dirty_keys(&self, is_dirty: bool) {
        let (shared, until) = (&*self.shared, Instant::now() + SAVING);
        shared.ending.fetch_add(usize::from(is_dirty), Ordering::Relaxed);
        while shared.table.dirty() > shared.ending.load(Ordering::Relaxed) && Instant::now() < until
        {
            self.with(true, |ctx| ((), shared.table.flush(ctx.now, ctx)));
            sleep(Duration::from_millis(2)).await;
        }
        shared.ending.fetch_sub(usize::from(is_dirty), Ordering::Relaxed);
    }
}
