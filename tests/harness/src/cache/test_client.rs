//! A low-level cache client for tests, which sends raw requests to the cache service.

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, Changed, GetResult, Inspected, KeyRequest, ViewReport};
use dsync::{CallOptions, Client, Fault};
use dsync_core::cache::command::Selector;
use dsync_core::cache::op::{Action, Bytes, Condition, Outcome, Value, normalize_tags};

/// The default timeout of a request.
const LIMIT: Duration = Duration::from_secs(8);

/// A client that sends raw cache requests.
#[derive(Debug, Clone)]
pub struct CacheTestClient {
    client: Client,
    limit: Duration,
}

/// Parses `text` into any of the key types.
pub fn key<K: TryFrom<String, Error = Fault>>(text: &str) -> K {
    text.to_owned().try_into().expect("a key")
}

/// Returns an action that sets a key to `text`.
pub fn set(text: &str) -> Action {
    set_if(text, Condition::Always)
}

/// Returns an action that sets a key to `text` if `condition` holds.
pub fn set_if(text: &str, condition: Condition) -> Action {
    set_with(text, condition, None)
}

/// Returns an action that sets a key to `text` with a TTL.
pub fn set_with_ttl(text: &str, ttl_ms: u64) -> Action {
    set_with(text, Condition::Always, Some(ttl_ms))
}

/// Returns an action that sets a key to `text` if `condition` holds, with an optional TTL.
pub fn set_with(text: &str, condition: Condition, ttl_ms: Option<u64>) -> Action {
    let value = Value { bytes: Bytes::from(text.as_bytes()), tags: normalize_tags(Vec::new()) };
    Action::Set { value, condition, ttl_ms }
}

/// Returns the bytes of a value as text.
pub fn text(value: &Value) -> String {
    String::from_utf8_lossy(value.bytes.as_slice()).into_owned()
}

impl CacheTestClient {
    /// Wraps `client`, with the default timeout.
    pub fn new(client: Client) -> Self {
        Self { client, limit: LIMIT }
    }

    /// Sets the timeout of each request.
    #[must_use]
    pub fn with_timeout(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Sends any cache request.
    ///
    /// # Errors
    /// If the node refuses the request or cannot be reached.
    pub async fn ask(&self, request: CacheRequest) -> Result<CacheReply, Fault> {
        let options = CallOptions { timeout: self.limit, ..CallOptions::default() };
        self.client.cache(request, options).await?.result
    }

    /// Reads a key, and returns its value together with its version and source.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn get_with_version(
        &self,
        name: &str,
        max_stale_ms: Option<u64>,
    ) -> Result<GetResult, Fault> {
        let request = KeyRequest::Get { keys: vec![key(name)], max_stale_ms }.into();
        match self.ask(request).await? {
            CacheReply::Read(mut got) => Ok(got.remove(0)),
            other => panic!("{other:?}"),
        }
    }

    /// Reads the value of a key as text.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn get(&self, name: &str) -> Result<Option<String>, Fault> {
        Ok(self.get_with_version(name, None).await?.value.as_ref().map(text))
    }

    /// Applies an action to a key.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn apply_action(&self, name: &str, action: Action) -> Result<Changed, Fault> {
        let request = KeyRequest::Do { changes: vec![(key(name), action)] }.into();
        match self.ask(request).await? {
            CacheReply::Done(mut done) => done.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Sets a key to `text`, and returns the new version.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn set(&self, name: &str, text: &str) -> Result<u64, Fault> {
        let changed = self.apply_action(name, set(text)).await?;
        assert_eq!(changed.outcome, Outcome::Set);
        Ok(changed.version)
    }

    /// Deletes the keys that match a selector, and returns their number.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn invalidate(&self, of: Selector) -> Result<u64, Fault> {
        match self.ask(CacheRequest::Invalidate { of }).await? {
            CacheReply::Invalidated(count) => Ok(count),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the state of a key on every node.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn inspect(&self, name: &str) -> Result<Inspected, Fault> {
        match self.ask(CacheRequest::Key(KeyRequest::Inspect { key: key(name) })).await? {
            CacheReply::Inspected(seen) => Ok(seen),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the memory usage of the backing store.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn usage(&self) -> Result<dsync::cache::Usage, Fault> {
        match self.ask(CacheRequest::Usage).await? {
            CacheReply::Usage(usage) => Ok(usage),
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether the node serves and reaches a leader. The node's own report is not enough,
    /// because it takes a moment to notice that the leader has died.
    pub async fn is_serving(&self) -> bool {
        self.view().await.is_ok_and(|view| view.serving) && self.usage().await.is_ok()
    }

    /// Returns the members of the cache, as this node knows them.
    ///
    /// # Errors
    /// See [`Self::ask`].
    pub async fn view(&self) -> Result<ViewReport, Fault> {
        match self.ask(CacheRequest::View).await? {
            CacheReply::View(view) => Ok(view),
            other => panic!("{other:?}"),
        }
    }
}
