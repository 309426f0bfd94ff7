//! Queries for operators: the state of a key, statistics, members.

use dsync_core::public_api::cache::{LongKey, Policy, Selector, Usage};

use super::answer::LongPage;
use super::client::{CacheClient, unexpected_reply};
use super::error::CacheError;
use crate::api::{
    CacheReply, CacheRequest, CacheStats, Inspected, KeyRequest, LineView, ViewReport,
};

impl CacheClient {
    /// Returns the state of a key at the leader and at each node. The result is not a consistent
    /// snapshot.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self, key: &str) -> Result<Inspected, CacheError> {
        let key = LongKey::parse("key", key)?;
        let (reply, served_by) = self.send_request(KeyRequest::Inspect { key }).await?;
        let CacheReply::Inspected(inspected) = reply else {
            return Err(unexpected_reply(&served_by));
        };
        Ok(inspected)
    }

    /// Returns the state of a key at one node, selected by [`Self::at`].
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn line(&self, key: &str) -> Result<LineView, CacheError> {
        let key = LongKey::parse("key", key)?;
        let (reply, served_by) = self.send_request(KeyRequest::Line { key }).await?;
        let CacheReply::Line(line) = reply else { return Err(unexpected_reply(&served_by)) };
        Ok(line)
    }

    /// Lists the keys that match `of`, sorted by name and starting after `after`.
    ///
    /// Returns at most `limit` keys, and never more than 200. A page may be shorter than `limit`
    /// even if more keys follow.
    ///
    /// ```no_run
    /// # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use dsync::cache::{CacheClient, LongKey, Selector};
    ///
    /// let cache = CacheClient::new(&client);
    /// let users = Selector::Prefix("user/".to_owned());
    /// let mut after: Option<LongKey> = None;
    /// loop {
    ///     let page = cache.list(&users, after.as_ref(), 200).await?;
    ///     for item in page.items {
    ///         println!("{}", item.key);
    ///         after = Some(item.key);
    ///     }
    ///     if !page.more {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn list(
        &self,
        of: &Selector,
        after: Option<&LongKey>,
        limit: u32,
    ) -> Result<LongPage, CacheError> {
        let request = KeyRequest::Keys { of: of.clone(), after: after.cloned(), limit };
        let (reply, served_by) = self.send_request(request).await?;
        let (items, more) = reply.into_page().ok_or_else(|| unexpected_reply(&served_by))?;
        Ok(LongPage { items, more })
    }

    /// Returns how full the cache is, and its eviction policy.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn usage(&self) -> Result<Usage, CacheError> {
        self.request_usage(CacheRequest::Usage).await
    }

    /// Sets the policy that applies when the cache is full. `Evict` also withdraws the databases and
    /// prefixes that were declared as cached. Requires admin rights.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the policy may or may not be set.
    pub async fn set_policy(&self, policy: Policy) -> Result<Usage, CacheError> {
        self.request_usage(CacheRequest::SetPolicy(policy)).await
    }

    async fn request_usage(&self, request: CacheRequest) -> Result<Usage, CacheError> {
        let (reply, served_by) = self.send_request(request).await?;
        let CacheReply::Usage(usage) = reply else { return Err(unexpected_reply(&served_by)) };
        Ok(usage)
    }

    /// Clears the fencing token that a key has recorded, and returns whether there was one.
    /// Requires admin rights.
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the fence may or may not be cleared.
    pub async fn clear_fence(&self, key: &str) -> Result<bool, CacheError> {
        let key = LongKey::parse("key", key)?;
        let (reply, served_by) = self.send_request(KeyRequest::ClearFence { key }).await?;
        let CacheReply::Found(had) = reply else { return Err(unexpected_reply(&served_by)) };
        Ok(had)
    }

    /// Returns statistics of one node since its start, selected by [`Self::at`].
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn stats(&self) -> Result<CacheStats, CacheError> {
        let (reply, served_by) = self.send_request(CacheRequest::Stats).await?;
        let CacheReply::Stats(stats) = reply else { return Err(unexpected_reply(&served_by)) };
        Ok(*stats)
    }

    /// Returns the cache's membership as seen by one node, selected by [`Self::at`].
    ///
    /// # Errors
    /// See [`CacheClient`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn view(&self) -> Result<ViewReport, CacheError> {
        let (reply, served_by) = self.send_request(CacheRequest::View).await?;
        let CacheReply::View(view) = reply else { return Err(unexpected_reply(&served_by)) };
        Ok(view)
    }
}
