//! Commands that go through the keys of a database. The cache lists them by name, a page at a time.

use dsync_core::cache::op::Key;
use dsync_core::cache::stream::{Rights, Transaction};
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::request::{Listing, scan_reply};

use super::store::{Store, unexpected_reply_failure};

/// Maximum number of pages that one `SCAN` call reads.
const SCAN_PAGES: usize = 10;

/// A walk through the keys that match a pattern, in the order of their names in the cache.
struct Walk<'a> {
    store: Store<'a>,
    db: u8,
    pattern: &'a [u8],
    /// The type that the keys must have, as `TYPE` names it.
    wanted_type: Option<&'a str>,
    /// The last key of the previous page. It is `None` before the first page and after the last.
    after: Option<Key>,
}

impl<'a> Walk<'a> {
    const fn new(store: Store<'a>, db: u8, pattern: &'a [u8], after: Option<Key>) -> Self {
        Self { store, db, pattern, wanted_type: None, after }
    }

    /// Returns the names of the matching keys of the next page.
    async fn next(&mut self) -> Result<Vec<Reply>, Failure> {
        let after = self.after.as_ref().map_or("", Key::as_str);
        let mut words = vec![b"dsync.page", self.pattern, after.as_bytes()];
        words.extend(self.wanted_type.map(str::as_bytes));
        let Reply::Array(page) = self.store.read(Call::new(self.db, &words)).await? else {
            return Err(unexpected_reply_failure());
        };
        let Ok([last, Reply::Array(names)]) = <[Reply; 2]>::try_from(page) else {
            return Err(unexpected_reply_failure());
        };
        self.after = None;
        if let Reply::Bulk(last) = last {
            let last = Key::parse("key", &String::from_utf8_lossy(last.as_slice()));
            self.after = Some(last.map_err(|_| unexpected_reply_failure())?);
            // The replica answers without waiting, so a long walk would keep the thread.
            tokio::task::yield_now().await;
        }
        Ok(names)
    }

    /// Collects matching keys until it has found `keys` of them, or has read `pages` pages.
    async fn collect(&mut self, keys: usize, pages: usize) -> Result<Vec<Reply>, Failure> {
        let mut found = Vec::new();
        for _ in 0..pages {
            found.append(&mut self.next().await?);
            if found.len() >= keys || self.after.is_none() {
                break;
            }
        }
        Ok(found)
    }

    async fn count(mut self) -> Result<usize, Failure> {
        let (mut count, reserved) = (0, self.store.reply_memory.bytes());
        loop {
            count += self.next().await?.len();
            self.store.reply_memory.shrink_to(reserved);
            if self.after.is_none() {
                return Ok(count);
            }
        }
    }
}

impl Store<'_> {
    pub(super) async fn list(self, db: u8, listing: Listing) -> Result<Reply, Failure> {
        if let Some(action) = listing.audit_text_if_admin_only(db) {
            self.node.access.audit(&action);
        }
        let walk = |pattern| Walk::new(self, db, pattern, None);
        Ok(match &listing {
            Listing::Keys(pattern) => {
                Reply::Array(walk(pattern).collect(usize::MAX, usize::MAX).await?)
            }
            Listing::Scan(cursor, pattern, keys, wanted) => {
                self.scan(db, *cursor, pattern, *keys, wanted.as_deref()).await?
            }
            Listing::Random => {
                let mut first = walk(b"*").collect(1, usize::MAX).await?;
                if first.is_empty() {
                    Reply::Nil
                } else {
                    first.swap_remove(rand::random_range(0..first.len()))
                }
            }
            Listing::Count => {
                let known = self.read(Call::new(db, &[b"dsync.count"])).await?;
                if known == Reply::Nil { Reply::count(walk(b"*").count().await?) } else { known }
            }
            Listing::Flush { is_all } => {
                self.flush((!is_all).then_some(db)).await.and(Ok(Reply::OK))?
            }
        })
    }

    /// Runs a command that only reads, and reserves the memory for its reply.
    async fn read(self, call: Call) -> Result<Reply, Failure> {
        let rights =
            Rights { prefixes: self.node.key_prefixes().map(Into::into), may_flush: false };
        let transaction = Transaction { rights, ..Transaction::new([call]) };
        let answer = self.run_pipeline(vec![transaction]).await.pop().transpose()?;
        answer.flatten().and_then(|mut replies| replies.pop()).ok_or_else(unexpected_reply_failure)
    }

    /// Executes one `SCAN` call. A cursor identifies a key instead of an offset, so deleting keys
    /// during a scan does not make it skip others.
    async fn scan(
        self,
        db: u8,
        cursor: u64,
        pattern: &[u8],
        keys: usize,
        wanted_type: Option<&str>,
    ) -> Result<Reply, Failure> {
        let after = match self.common.key_for_cursor(cursor) {
            // Behind a load balancer, a connection pool spreads one scan over several nodes.
            None if cursor != 0 => {
                self.node.access.local_cache().find_key_for_scan_cursor(cursor).await
            }
            known => known,
        };
        if cursor != 0 && after.is_none() {
            return Ok(Reply::error("invalid cursor"));
        }
        let mut walk = Walk { wanted_type, ..Walk::new(self, db, pattern, after) };
        let found = walk.collect(keys, SCAN_PAGES).await?;
        Ok(scan_reply(walk.after.map_or(0, |after| self.common.new_cursor(after)), found))
    }
}
