//! Lets this node end its own session with a home node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync::peer::CacheAnswer;
use dsync_core::cache::item::Session;
use dsync_core::cache::op::Key;
use tokio::time::{Instant, sleep};

use crate::roles::cache::shared::Cache;

impl Cache {
    /// Ends the session with the home of `key`. Dirty keys would be lost with the session, so this
    /// first waits up to one lease period for them to be written. Set `is_dirty` if the caller is
    /// itself flushing a dirty key, so that this function does not wait for that key.
    pub(crate) async fn end_session(&self, key: &Key, session: Session, is_dirty: bool) {
        let shared = &*self.shared;
        let until = Instant::now() + Duration::from_millis(shared.config.lease_ms);
        shared.active.write().flushing_sessions += 1;
        shared.ending.fetch_add(usize::from(is_dirty), Ordering::Relaxed);
        while shared.table.dirty_line_count() > shared.ending.load(Ordering::Relaxed)
            && Instant::now() < until
        {
            self.with_context(true, |ctx| ((), shared.table.flush(ctx.now, ctx)));
            sleep(Duration::from_millis(2)).await;
        }
        self.apply_hints(key, session, CacheAnswer::Over);
        shared.ending.fetch_sub(usize::from(is_dirty), Ordering::Relaxed);
        shared.active.write().flushing_sessions -= 1;
    }
}
