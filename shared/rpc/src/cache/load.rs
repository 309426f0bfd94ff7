//! Loads missing values, so that only one of the callers that miss a key runs its loader.

use std::convert::Infallible;
use std::time::Duration;

use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Action, Bytes, Key, Tag, Value, check, normalize_tags};
use dsync_core::time::millis;
use dsync_core::{Code, Fault};
use tokio::time::{Instant, sleep};

use super::answer::{Changed, Read};
use super::client::{CacheClient, to_set_result, unexpected_reply};
use super::error::CacheError;
use crate::api::{CacheReply, KeyRequest, LoadTurn};

/// The lease of a load. If the loader dies, another caller takes over after this time.
const LEASE: Duration = Duration::from_secs(5);
/// How long one request waits for another loader.
const POLL: Duration = Duration::from_secs(5);

/// Options of [`CacheClient::get_or_load`]. By default the value does not expire, and a caller
/// waits for as long as another caller is loading it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Load {
    ttl: Option<Duration>,
    tags: Vec<Tag>,
    stale: Duration,
    wait: Option<Duration>,
}

impl Load {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the time to live of a loaded value.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Adds a tag to a loaded value.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the tag is not a valid name.
    pub fn tag(mut self, tag: &str) -> Result<Self, Fault> {
        self.tags.push(Tag::parse("tag", tag)?);
        Ok(self)
    }

    /// Accepts a value that expired at most `stale` ago while another caller is loading, and keeps
    /// loaded values that long after they expire. A deleted or invalidated value is never returned.
    #[must_use]
    pub fn stale_while_loading(mut self, stale: Duration) -> Self {
        self.stale = stale;
        self
    }

    /// Sets the maximum time to wait for another caller that is loading the value.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    fn fill_action(&self, bytes: Bytes, ticket: u64) -> Action {
        let value = Value { bytes, tags: normalize_tags(self.tags.clone()) };
        let fill = Edit::new(EditKind::Fill { value, ticket, stale_ms: millis(self.stale) });
        Edit { expiry: self.ttl.map(millis).map_or(Expiry::Never, Expiry::After), ..fill }.into()
    }
}

/// The result of [`CacheClient::get_or_load`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loaded {
    /// The cache had the value, or another caller has loaded it.
    Cached(Read),
    /// This caller ran its loader.
    Fresh {
        /// The value that the loader returned.
        value: Bytes,
        /// The value's version in the cache, or the reason why it was not stored.
        stored: Result<Changed, CacheError>,
    },
}

impl Loaded {
    /// Returns the bytes of the value.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Cached(read) => read.as_bytes().unwrap_or_default(),
            Self::Fresh { value, .. } => value.as_slice(),
        }
    }
}

/// An error from [`CacheClient::get_or_load`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError<E> {
    /// The cache cannot be used; or, with the code `Timeout`, another caller is still loading.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The loader has failed. Nothing was stored, and the next caller loads.
    #[error(transparent)]
    Loader(E),
}

impl CacheClient {
    /// Reads a key, and loads and stores its value if it is missing.
    ///
    /// If several callers miss the key at the same time, even in different processes, one runs its
    /// loader and the others wait for that value.
    ///
    /// ```no_run
    /// # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// use dsync::cache::{CacheClient, Load};
    ///
    /// let cache = CacheClient::new(&client);
    /// let options = Load::new().ttl(Duration::from_secs(60));
    /// let user = cache.get_or_load("user/17", &options, || query_user(17)).await?;
    /// println!("{} bytes", user.as_bytes().len());
    /// # Ok(()) }
    /// # async fn query_user(_: u64) -> std::io::Result<String> { Ok(String::new()) }
    /// ```
    ///
    /// If the key is set, deleted or invalidated while the loader runs, the value is returned but not stored. So a
    /// program that first changes its database and then deletes the key never leaves an old value in the cache.
    ///
    /// The loader must not block its task: a load that is not renewed for 5 s passes to the next caller.
    ///
    /// # Errors
    /// See [`LoadError`].
    ///
    /// # Cancel safety
    /// If the future is dropped while it loads, the next caller loads 5 s later.
    pub async fn get_or_load<V: Into<Vec<u8>>, E, F: Future<Output = Result<V, E>>>(
        &self,
        key: &str,
        options: &Load,
        loader: impl FnOnce() -> F,
    ) -> Result<Loaded, LoadError<E>> {
        check(&options.fill_action(Bytes::default(), 0)).map_err(CacheError::from_unsent_fault)?;
        let read = self.get(key).await?;
        if read.value.is_some() {
            return Ok(Loaded::Cached(read));
        }
        let key = Key::parse("key", key).map_err(CacheError::from)?;
        // Reset the request id, so that a later load is not given the same ticket.
        let cache = self.clone().under(0);
        let ticket = match Box::pin(cache.wait_for_value_or_ticket(&key, options)).await? {
            Ok(read) => return Ok(Loaded::Cached(read)),
            Err(ticket) => ticket,
        };
        let loaded = tokio::select! {
            loaded = loader() => loaded.map(|value| Bytes::from(value.into())),
            never = Box::pin(cache.keep_load_alive(&key, ticket)) => match never {},
        };
        let value = match loaded {
            Ok(value) => value,
            Err(error) => {
                cache.renew_load(&key, ticket, Duration::ZERO).await;
                return Err(LoadError::Loader(error));
            }
        };
        let filled = cache.change(key.clone(), options.fill_action(value.clone(), ticket)).await;
        let stored =
            filled.and_then(|(changed, served_by)| to_set_result(&key, changed, served_by));
        if stored.as_ref().is_err_and(|why| !matches!(why, CacheError::Superseded { .. })) {
            cache.renew_load(&key, ticket, Duration::ZERO).await;
        }
        Ok(Loaded::Fresh { value, stored })
    }

    /// Waits for another caller's value (`Ok`), or for a ticket that lets this caller load (`Err`).
    async fn wait_for_value_or_ticket(
        &self,
        key: &Key,
        options: &Load,
    ) -> Result<Result<Read, u64>, CacheError> {
        let begun = Instant::now();
        loop {
            let left = options.wait.map_or(POLL, |wait| wait.saturating_sub(begun.elapsed()));
            let wait = left.min(POLL);
            let mut patient = self.clone();
            if !patient.options.timeout.is_zero() {
                patient.options.timeout = patient.options.timeout.saturating_add(wait);
            }
            let request = KeyRequest::Load {
                key: key.clone(),
                lease_ms: millis(LEASE),
                wait_ms: millis(wait),
                stale_ms: millis(options.stale),
            };
            let (reply, served_by) = patient.send_request(request).await?;
            let CacheReply::Load(turn) = reply else { return Err(unexpected_reply(&served_by)) };
            match turn {
                LoadTurn::Value(got) => return Ok(Ok(Read::of(got, &served_by))),
                LoadTurn::Yours(ticket) => return Ok(Err(ticket)),
                LoadTurn::Busy if options.wait.is_some_and(|wait| begun.elapsed() >= wait) => {
                    let text = format!("another caller is still loading {key}");
                    return Err(CacheError::Fault(Fault::new(Code::Timeout, text)));
                }
                LoadTurn::Busy => {}
            }
        }
    }

    async fn keep_load_alive(&self, key: &Key, ticket: u64) -> Infallible {
        // Use a short timeout, so that there is time to try another node if one hangs.
        let hasty = self.clone().timeout(LEASE / 2);
        loop {
            sleep(LEASE / 5).await;
            if hasty.renew_load(key, ticket, LEASE).await == Some(false) {
                break;
            }
        }
        std::future::pending().await
    }

    /// Renews a load, or ends it if `lease` is zero. Returns whether the load was still in
    /// progress, or `None` if the request failed.
    async fn renew_load(&self, key: &Key, ticket: u64, lease: Duration) -> Option<bool> {
        let request = KeyRequest::RenewLoad { key: key.clone(), ticket, lease_ms: millis(lease) };
        let (reply, _) = Box::pin(self.send_request(request)).await.ok()?;
        Some(reply == CacheReply::Found(true))
    }
}
