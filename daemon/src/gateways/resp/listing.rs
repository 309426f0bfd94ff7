//! Commands that go through the keys of a database. The cache lists them by name, a page at a time.

use std::collections::VecDeque;

use dsync::api::KeyRequest;
use dsync_core::cache::command::{PAGE_MAX, Selector};
use dsync_core::cache::op::Key;
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::request::{Listing, scan_reply};
use dsync_core::resp::{glob, keys};

use super::store::{Store, unexpected_reply_failure};
use crate::gateways::node::ANSWER_TIMEOUT;
use crate::gateways::node::scope::NameScope;

/// Maximum number of pages that one `SCAN` call reads.
const SCAN_PAGES: usize = 50;
/// Amount of matching work after which a walk yields to other tasks. One match may cost the
/// pattern's length times the key's.
const WORK_AT_ONCE: usize = 1 << 18;

/// A walk through the keys that match a pattern, in the order of their names in the cache.
struct Walk<'a> {
    store: Store<'a>,
    db: u8,
    pattern: &'a [u8],
    /// The prefixes that are left; the first is being listed.
    prefixes: VecDeque<String>,
    /// The type that the keys must have, as `TYPE` names it.
    wanted_type: Option<&'a str>,
    /// The last name that was listed.
    after: Option<Key>,
}

impl<'a> Walk<'a> {
    fn new(store: Store<'a>, db: u8, pattern: &'a [u8], after: Option<Key>) -> Self {
        let begin = glob::literal_prefix(pattern);
        let mut prefixes = keys::prefixes(db, &begin);
        prefixes.retain(|prefix| {
            let is_done =
                |last: &Key| last.as_str() > prefix.as_str() && !last.as_str().starts_with(prefix);
            let is_visible = |own| NameScope::Visible(prefix).is_within(own);
            !after.as_ref().is_some_and(is_done) && store.node.key_prefixes().is_none_or(is_visible)
        });
        Self { store, db, pattern, prefixes: prefixes.into(), wanted_type: None, after }
    }

    /// Returns the matching keys of the next page, each with its Redis name, or `None` at the end
    /// of the walk.
    async fn next(&mut self) -> Result<Option<Vec<(Key, Vec<u8>)>>, Failure> {
        let Some(prefix) = self.prefixes.front() else { return Ok(None) };
        let after = self.after.clone().filter(|last| last.as_str().starts_with(prefix));
        let request =
            KeyRequest::Keys { of: Selector::Prefix(prefix.clone()), after, limit: PAGE_MAX };
        let reply = self
            .store
            .send_cache_request(request, ANSWER_TIMEOUT)
            .await
            .map_err(Failure::for_read_command)?;
        let (page, more) = reply.into_page().ok_or_else(unexpected_reply_failure)?;
        if !more || page.is_empty() {
            self.prefixes.pop_front();
        }
        self.after = page.last().map(|view| view.key.clone()).or_else(|| self.after.take());
        let mut found = Vec::new();
        let mut work = 0;
        for view in page {
            let of_db = keys::decode_cache_key(view.key.as_str()).filter(|(db, _)| *db == self.db);
            let Some((_, key)) = of_db else { continue };
            work += self.pattern.len() * key.len();
            if work > WORK_AT_ONCE {
                work = 0;
                tokio::task::yield_now().await;
            }
            let type_name = view.collection.map_or("string", |(kind, _)| kind.as_str());
            if self.wanted_type.is_none_or(|it| it == type_name)
                && glob::matches(self.pattern, &key)
            {
                found.push((view.key, key));
            }
        }
        Ok(Some(found))
    }

    /// Collects matching keys until it has found `keys` of them, or has read `pages` pages.
    async fn collect(&mut self, keys: usize, pages: usize) -> Result<Vec<Reply>, Failure> {
        let mut found = Vec::new();
        for _ in 0..pages {
            let Some(page) = self.next().await? else { break };
            let bytes = page.iter().map(|(_, key)| size_of::<Reply>() * 2 + key.len()).sum();
            self.store.reserve_reply_memory(bytes).await?;
            found.extend(page.into_iter().map(|(_, key)| Reply::bulk(key)));
            if found.len() >= keys {
                break;
            }
        }
        Ok(found)
    }

    async fn count(mut self) -> Result<usize, Failure> {
        let mut count = 0;
        while let Some(page) = self.next().await? {
            count += page.len();
        }
        Ok(count)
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
            Listing::Count => Reply::count(walk(b"*").count().await?),
            Listing::Flush { is_all } => {
                self.flush((!is_all).then_some(db)).await.and(Ok(Reply::OK))?
            }
        })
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
        let after = walk.after.filter(|_| !walk.prefixes.is_empty());
        Ok(scan_reply(after.map_or(0, |after| self.common.new_cursor(after)), found))
    }
}
