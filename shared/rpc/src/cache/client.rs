//! The client of the cache.

use std::time::Duration;

use dsync_core::cache::command::Selector;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Action, Condition, Key, Outcome, Tag, check};
use dsync_core::lock::Token;
use dsync_core::time::millis;
use dsync_core::{Code, Fault};

use super::answer::{Changed, Deleted, IncrementResult, Read};
use super::batch::{ChangeResult, change_all};
use super::error::CacheError;
use super::set::Set;
use crate::api::{self, CacheReply, CacheRequest, KEYS_MAX, KeyRequest};
use crate::client::{CallOptions, Client};

/// Reads and changes keys; clones share the connections of the client.
///
/// # Errors
/// All methods return `InvalidArgument` for an invalid name (keys are 1 to 1 024 bytes of UTF-8
/// without control characters, tags 1 to 255), and [`CacheError::Unavailable`] if no node can be reached, or none
/// can serve the key now. Reads are retried at other nodes within their timeout.
#[derive(Debug, Clone)]
pub struct CacheClient {
    client: Client,
    pub(super) options: CallOptions,
    fence: Option<Token>,
}

impl CacheClient {
    /// Creates a cache client that uses the connections of `client`.
    pub fn new(client: &Client) -> Self {
        let options = CallOptions { timeout: client.call_timeout(), ..CallOptions::default() };
        Self { client: client.clone(), options, fence: None }
    }

    /// Sets the timeout of each request, including all attempts; the default is the client's. If a node
    /// died while it held a key, a change waits for its lease (2 s with the default
    /// `CACHE_LEASE_MS`): use a longer timeout than that.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout;
        self
    }

    /// Sets the request id of the change made with this client. It is safe to repeat the same change
    /// under its id within 8 s of the first attempt, and later **as long as nobody else has changed
    /// the key since**. Use one such client per change: another change under the same id could be
    /// treated as a repetition.
    ///
    /// If there are several changes, the n-th, counted from 0, has the id `request_id + n`.
    #[must_use]
    pub fn under(mut self, request_id: u128) -> Self {
        self.options.request_id = request_id;
        self
    }

    /// Attaches a lock's fencing token to every change made through this client.
    ///
    /// A key that has seen a larger token rejects the change with [`CacheError::StaleFence`]. Equal
    /// tokens and changes without a token are accepted. A key remembers the token for an hour after
    /// it is deleted, expires or is evicted. Invalidations are not fenced.
    #[must_use]
    pub fn fenced(mut self, token: Token) -> Self {
        self.fence = Some(token);
        self
    }

    /// Sends requests only to this node, given by NODE_ID or `host:port`. Only for [`Self::stats`],
    /// [`Self::line`] and [`Self::view`]; the node refuses other requests.
    #[must_use]
    pub fn at(mut self, node: &str) -> Self {
        self.options.target = Some(node.to_owned());
        self
    }

    /// Reads a key. The value is current: it includes every change that was acknowledged before.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn get(&self, key: &str) -> Result<Read, CacheError> {
        self.read(key, None).await
    }

    /// Reads a key like [`Self::get`], but if the current value cannot be read, accepts a copy that
    /// was current at most `max_stale` ago. [`Read::source`] shows whether the value is stale.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn get_stale(&self, key: &str, max_stale: Duration) -> Result<Read, CacheError> {
        self.read(key, Some(millis(max_stale))).await
    }

    async fn read(&self, key: &str, max_stale_ms: Option<u64>) -> Result<Read, CacheError> {
        let keys = vec![Key::parse("key", key)?];
        let (reply, served_by) = self.send_request(KeyRequest::Get { keys, max_stale_ms }).await?;
        let CacheReply::Read(mut all) = reply else { return Err(unexpected_reply(&served_by)) };
        match (all.pop(), all.is_empty()) {
            (Some(got), true) => Ok(Read::of(got, &served_by)),
            _ => Err(unexpected_reply(&served_by)),
        }
    }

    /// Reads several keys, in their order, with as few requests as possible. Each value is current,
    /// but together they are not a consistent snapshot.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn get_many<K: AsRef<str>>(&self, keys: &[K]) -> Result<Vec<Read>, CacheError> {
        let parsed = keys.iter().map(|key| Key::parse("key", key.as_ref()));
        let all: Vec<Key> = parsed.collect::<Result<_, _>>()?;
        let mut read = Vec::with_capacity(all.len());
        loop {
            let rest = all.get(read.len()..).unwrap_or_default();
            let asked = rest.get(..KEYS_MAX).unwrap_or(rest);
            if asked.is_empty() {
                return Ok(read);
            }
            let request = KeyRequest::Get { keys: asked.to_vec(), max_stale_ms: None };
            let (reply, served_by) = self.send_request(request).await?;
            let CacheReply::Read(some) = reply else { return Err(unexpected_reply(&served_by)) };
            if some.is_empty() || some.len() > asked.len() {
                return Err(unexpected_reply(&served_by));
            }
            // If the values are large, the next request gets those that did not fit.
            read.extend(some.into_iter().map(|got| Read::of(got, &served_by)));
        }
    }

    /// Sets a key.
    ///
    /// # Errors
    /// Returns `Unmet` if the condition of the [`Set`] is not met, `TooLarge` if the value is too
    /// large, and `Full` or `NoRoom` if the store has no capacity for it. Returns a `Fault` with
    /// `InvalidArgument` if the time to live is 0 or there are too many tags. After `Unknown`, the
    /// key may have been set.
    ///
    /// # Cancel safety
    /// If the future is dropped, the key may or may not be set.
    pub async fn set(&self, key: &str, set: impl Into<Set>) -> Result<Changed, CacheError> {
        let key = Key::parse("key", key)?;
        let (changed, served_by) = self.change(key.clone(), set.into().action()).await?;
        to_set_result(&key, changed, served_by)
    }

    /// Deletes a key; it is not an error if the key does not exist.
    ///
    /// # Errors
    /// After `Unknown`, the key may have been deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped, the key may or may not be deleted.
    pub async fn delete(&self, key: &str) -> Result<Deleted, CacheError> {
        self.delete_if(key, Condition::Always).await
    }

    /// Deletes a key if it has this version.
    ///
    /// # Errors
    /// Returns `Unmet` if the key has a different version or does not exist. After `Unknown`, the
    /// key may have been deleted.
    ///
    /// # Cancel safety
    /// See [`Self::delete`].
    pub async fn delete_version(&self, key: &str, version: u64) -> Result<Deleted, CacheError> {
        self.delete_if(key, Condition::Version(version)).await
    }

    async fn delete_if(&self, key: &str, condition: Condition) -> Result<Deleted, CacheError> {
        let key = Key::parse("key", key)?;
        let (changed, served_by) = self.change(key.clone(), Action::Delete { condition }).await?;
        to_delete_result(&key, changed, served_by)
    }

    /// Adds to the decimal number that a key holds; a missing key counts as 0. Tags and time to
    /// live are kept.
    ///
    /// # Errors
    /// Can fail with `NotANumber`, `Overflow` or `Full`. After `Unknown`, the increment may have
    /// been applied.
    ///
    /// # Cancel safety
    /// If the future is dropped, the number may or may not be added.
    pub async fn increment(&self, key: &str, by: i64) -> Result<IncrementResult, CacheError> {
        self.increment_with_expiry(key, by, Expiry::Kept).await
    }

    /// Increments a key like [`Self::increment`], and atomically sets `ttl` if the key has no time
    /// to live. A new counter therefore expires `ttl` after its first increment, which suits rate
    /// limits.
    ///
    /// # Errors
    /// See [`Self::increment`].
    ///
    /// # Cancel safety
    /// See [`Self::increment`].
    pub async fn increment_with_ttl(
        &self,
        key: &str,
        by: i64,
        ttl: Duration,
    ) -> Result<IncrementResult, CacheError> {
        self.increment_with_expiry(key, by, Expiry::AfterIfNone(millis(ttl))).await
    }

    async fn increment_with_expiry(
        &self,
        key: &str,
        by: i64,
        expiry: Expiry,
    ) -> Result<IncrementResult, CacheError> {
        let key = Key::parse("key", key)?;
        let edit = Edit { expiry, ..Edit::new(EditKind::Increment(by)) };
        let (changed, served_by) = self.change(key.clone(), edit.into()).await?;
        let Outcome::Number(number) = changed.outcome else {
            return Err(CacheError::of(&key, changed.outcome));
        };
        Ok(IncrementResult { number, version: changed.version, served_by })
    }

    /// Sets a key's time to live, which also changes its version. Returns `None` if the key does
    /// not exist.
    ///
    /// # Errors
    /// After `Unknown`, the key may have been changed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the key may or may not be changed.
    pub async fn expire(&self, key: &str, ttl: Duration) -> Result<Option<Changed>, CacheError> {
        self.update_expiry(key, Expiry::After(millis(ttl))).await
    }

    /// Removes the time to live of a key; otherwise like [`Self::expire`].
    ///
    /// # Errors
    /// See [`Self::expire`].
    ///
    /// # Cancel safety
    /// See [`Self::expire`].
    pub async fn persist(&self, key: &str) -> Result<Option<Changed>, CacheError> {
        self.update_expiry(key, Expiry::Never).await
    }

    /// Marks a key as recently used, which makes its eviction less likely, and keeps its time to
    /// live. Otherwise behaves like [`Self::expire`].
    ///
    /// # Errors
    /// See [`Self::expire`].
    ///
    /// # Cancel safety
    /// See [`Self::expire`].
    pub async fn touch(&self, key: &str) -> Result<Option<Changed>, CacheError> {
        self.update_expiry(key, Expiry::Kept).await
    }

    async fn update_expiry(
        &self,
        key: &str,
        expiry: Expiry,
    ) -> Result<Option<Changed>, CacheError> {
        let key = Key::parse("key", key)?;
        let edit = Edit { expiry, ..Edit::new(EditKind::Touch) };
        let (changed, served_by) = self.change(key.clone(), edit.into()).await?;
        if changed.outcome == Outcome::Unmet(None) {
            return Ok(None);
        }
        to_set_result(&key, changed, served_by).map(Some)
    }

    /// Sets several keys, with as few requests as possible. This is not atomic, and different keys
    /// are set in any order; a key that is given several times keeps the last value. Returns one
    /// result per key. An unmet condition does not stop the others. After an error such as
    /// `Unavailable`, no further requests are sent, and the unsent keys are `NotTried`.
    ///
    /// # Errors
    /// The call as a whole fails only for an invalid name, size, time to live or number of tags,
    /// before anything is sent.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the keys may be set.
    pub async fn set_many<K: AsRef<str>>(
        &self,
        sets: impl IntoIterator<Item = (K, Set)>,
    ) -> Result<Vec<Result<Changed, CacheError>>, CacheError> {
        let changes = sets.into_iter().map(|(key, set)| (key, set.action()));
        let ended = self.change_many(changes).await?;
        let each = ended.into_iter().map(|(key, ended)| {
            let (changed, served_by) = ended?;
            to_set_result(&key, changed, served_by)
        });
        Ok(each.collect())
    }

    /// Deletes several keys, with as few requests as possible. This is not atomic, and the keys are
    /// deleted in any order. Returns one result per key. After an error such as `Unavailable`, no
    /// further requests are sent, and the unsent keys are `NotTried`.
    ///
    /// # Errors
    /// The call as a whole fails only for an invalid name, before anything is sent.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the keys may be deleted.
    pub async fn delete_many<K: AsRef<str>>(
        &self,
        keys: &[K],
    ) -> Result<Vec<Result<Deleted, CacheError>>, CacheError> {
        let delete = Action::Delete { condition: Condition::Always };
        let changes = keys.iter().map(|key| (key, delete.clone()));
        let ended = self.change_many(changes).await?;
        let each = ended.into_iter().map(|(key, ended)| {
            let (changed, served_by) = ended?;
            to_delete_result(&key, changed, served_by)
        });
        Ok(each.collect())
    }

    /// Validates all changes first, and then sends them.
    async fn change_many<K: AsRef<str>>(
        &self,
        changes: impl Iterator<Item = (K, Action)>,
    ) -> Result<Vec<(Key, ChangeResult)>, CacheError> {
        let checked = changes.map(|(key, action)| {
            check(&action).map_err(CacheError::from_unsent_fault)?;
            Ok((Key::parse("key", key.as_ref())?, action))
        });
        let changes: Vec<_> = checked.collect::<Result<_, CacheError>>()?;
        let keys: Vec<_> = changes.iter().map(|(key, _)| key.clone()).collect();
        Ok(keys.into_iter().zip(self.change_all(changes).await).collect())
    }

    pub(super) async fn change(&self, key: Key, action: Action) -> ChangeResult {
        check(&action).map_err(CacheError::from_unsent_fault)?;
        let mut ended = self.change_all(vec![(key, action)]).await;
        ended.pop().unwrap_or_else(|| Err(unexpected_reply("a node")))
    }

    /// Sends changes that were already validated. Returns one result per change.
    async fn change_all(&self, mut changes: Vec<(Key, Action)>) -> Vec<ChangeResult> {
        if let Some(Token(token)) = self.fence {
            for (_, action) in &mut changes {
                *action = Edit { fence: Some(token), ..action.edit() }.into();
            }
        }
        let id = match self.options.request_id {
            0 => rand::random(),
            some => some,
        };
        change_all(id, changes, |id, request| self.send(id, request)).await
    }

    async fn send(
        &self,
        id: u128,
        request: CacheRequest,
    ) -> Result<(CacheReply, String), CacheError> {
        let options = CallOptions { request_id: id, ..self.options.clone() };
        let answer =
            self.client.cache(request, options).await.map_err(CacheError::from_unsent_fault)?;
        Ok((answer.result?, answer.served_by))
    }

    /// Deletes all keys with a prefix; an empty one matches all keys. Returns the number of deleted
    /// keys. A key that is created meanwhile may remain. Use a long timeout, because the keys are
    /// deleted one by one.
    ///
    /// # Errors
    /// `Unavailable`, `Fault`: some keys may have been deleted. It is safe to repeat the call,
    /// which deletes the rest.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the keys may be deleted.
    pub async fn invalidate_prefix(&self, prefix: &str) -> Result<u64, CacheError> {
        self.invalidate(Selector::Prefix(prefix.to_owned())).await
    }

    /// Deletes all keys with this tag. Returns the number of deleted keys.
    ///
    /// # Errors
    /// See [`Self::invalidate_prefix`].
    ///
    /// # Cancel safety
    /// See [`Self::invalidate_prefix`].
    pub async fn invalidate_tag(&self, tag: &str) -> Result<u64, CacheError> {
        self.invalidate(Selector::Tag(Tag::parse("tag", tag)?)).await
    }

    async fn invalidate(&self, of: Selector) -> Result<u64, CacheError> {
        let (reply, served_by) = self.send_request(CacheRequest::Invalidate { of }).await?;
        let CacheReply::Invalidated(count) = reply else {
            return Err(unexpected_reply(&served_by));
        };
        Ok(count)
    }

    pub(super) async fn send_request(
        &self,
        request: impl Into<CacheRequest>,
    ) -> Result<(CacheReply, String), CacheError> {
        let answer = self.client.cache(request.into(), self.options.clone()).await?;
        Ok((answer.result?, answer.served_by))
    }
}

pub(super) fn to_set_result(
    key: &Key,
    changed: api::Changed,
    served_by: String,
) -> Result<Changed, CacheError> {
    let Outcome::Set = changed.outcome else { return Err(CacheError::of(key, changed.outcome)) };
    Ok(Changed { version: changed.version, served_by })
}

fn to_delete_result(
    key: &Key,
    changed: api::Changed,
    served_by: String,
) -> Result<Deleted, CacheError> {
    let Outcome::Deleted(existed) = changed.outcome else {
        return Err(CacheError::of(key, changed.outcome));
    };
    Ok(Deleted { existed, served_by })
}

pub(super) fn unexpected_reply(served_by: &str) -> CacheError {
    let text = format!("{served_by} sent an unexpected reply");
    CacheError::Fault(Fault::new(Code::Incompatible, text))
}
