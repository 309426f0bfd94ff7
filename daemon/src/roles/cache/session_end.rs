//! Ends a session of this node of its own accord.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync::peer::CacheAnswer;
use dsync_core::cache::item::Session;
use dsync_core::cache::op::Key;
use tokio::time::{Instant, sleep};

use super::remote_calls::Cache;

impl Cache {
    /// Ends the session with the home of a key. The dirty keys would be lost with it, so they are written first.
    /// The caller's own write counts as unanswered meanwhile, and `is_dirty` says whether it is one of them.
    pub(super) async fn end_session(&self, key: &Key, session: Session, is_dirty: bool) {
        let shared = &*self.shared;
        let until = Instant::now() + Duration::from_millis(shared.config.lease_ms);
        shared.active.write().saving += 1;
        shared.ending.fetch_add(usize::from(is_dirty), Ordering::Relaxed);
        while shared.table.dirty() > shared.ending.load(Ordering::Relaxed) && Instant::now() < until
        {
            self.with(true, |ctx| ((), shared.table.flush(ctx.now, ctx)));
            sleep(Duration::from_millis(2)).await;
        }
        self.apply_hints(key, session, CacheAnswer::Over);
        shared.ending.fetch_sub(usize::from(is_dirty), Ordering::Relaxed);
        shared.active.write().saving -= 1;
    }
}
