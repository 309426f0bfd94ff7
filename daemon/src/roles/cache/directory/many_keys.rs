//! Reads and changes of several keys, each of which goes to its own home.

use std::collections::BTreeMap;

use dsync::api::{CacheReply, Changed, GetResult};
use dsync_core::cache::op::{Key, Op};
use dsync_core::cache::stream::REPLY_BYTES;
use dsync_core::protocol::error::CausedFault;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::roles::cache::CacheRole;
use crate::roles::cache::api::requests::reply_size;
use crate::roles::cache::shared::unexpected_reply;

/// Maximum number of keys that are read or changed in parallel.
pub(crate) const TOGETHER: usize = 64;
/// Number of keys that a multi-key read fetches first. It is small because the values may be large.
const INITIAL_CONCURRENCY: usize = 4;

impl CacheRole {
    pub(crate) async fn read_many(
        &self,
        keys: &[Key],
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        let mut all = Vec::with_capacity(keys.len());
        let mut room = REPLY_BYTES;
        // Values beyond the reply's size limit would be fetched and then discarded, so start with a
        // few keys and fetch more while the values fit.
        let mut rest = keys;
        let mut some = INITIAL_CONCURRENCY;
        while !rest.is_empty() {
            let (now, later) = rest.split_at(some.min(rest.len()));
            let read = self.read_until_size_limit(now, room, max_stale_ms, until).await?;
            let is_full = read.len() < now.len();
            room -= read.iter().map(reply_size).sum::<usize>();
            all.extend(read);
            // The reply always has at least one value, and the client requests the remaining keys.
            if is_full {
                break;
            }
            (rest, some) = (later, (some * 2).min(TOGETHER));
        }
        Ok(CacheReply::Read(all))
    }

    /// Reads `keys` concurrently, and returns the leading results that fit into `max_bytes`. The
    /// other results are dropped as they arrive.
    async fn read_until_size_limit(
        &self,
        keys: &[Key],
        max_bytes: usize,
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<Vec<GetResult>, CausedFault> {
        let mut read: Vec<Option<GetResult>> =
            keys.iter().map(|key| self.cache.hit(key.as_str())).collect();
        let missing = keys.iter().zip(&read).enumerate().filter(|(_, (_, got))| got.is_none());
        let fetches = missing.map(|(place, (key, _))| {
            let cache = self.cache.clone();
            let key = key.clone();
            async move { (place, cache.get(&key, max_stale_ms, until).await) }
        });
        let mut fetches: FuturesUnordered<_> = fetches.collect();
        let mut bytes: usize = read.iter().flatten().map(reply_size).sum();
        loop {
            while bytes > max_bytes {
                bytes -= read.pop().flatten().as_ref().map_or(0, reply_size);
            }
            if read.iter().all(Option::is_some) {
                return Ok(read.into_iter().flatten().collect());
            }
            let (place, got) = fetches.next().await.ok_or_else(unexpected_reply)?;
            if let Some(place) = read.get_mut(place) {
                bytes += reply_size(place.insert(got?));
            }
        }
    }

    /// Executes the changes of one key in order, and those of different keys in parallel.
    pub(crate) async fn change_many(
        &self,
        changes: Vec<(Key, Op)>,
        until: Instant,
    ) -> Vec<Result<Changed, CausedFault>> {
        // Fast path: most requests change a single key, so there is nothing to run concurrently.
        let changes = match <[_; 1]>::try_from(changes) {
            Ok([(key, op)]) => return vec![self.cache.accept_change(key, op).run(until).await],
            Err(several) => several,
        };
        let mut of_keys: BTreeMap<Key, Vec<_>> = BTreeMap::new();
        for (place, (key, op)) in changes.into_iter().enumerate() {
            let accepted = self.cache.accept_change(key.clone(), op);
            of_keys.entry(key).or_default().push((place, accepted));
        }
        let mut made = Vec::with_capacity(of_keys.len());
        for changes in of_keys.into_values() {
            made.push(async move {
                let mut made = Vec::with_capacity(changes.len());
                for (place, accepted) in changes {
                    made.push((place, Box::pin(accepted.run(until)).await));
                }
                made
            });
        }
        let made = futures::stream::iter(made).buffer_unordered(TOGETHER);
        let mut made: Vec<_> = made.collect::<Vec<_>>().await.into_iter().flatten().collect();
        made.sort_unstable_by_key(|(place, _)| *place);
        made.into_iter().map(|(_, changed)| changed).collect()
    }
}
