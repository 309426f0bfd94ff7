//! Refuses an `Idempotency-Key` that this node has recently seen with another request.
//!
//! The stores recognise retries at any node, but do not remember the contents of a request. So the
//! cache would execute a different change with the same key, and a queue would treat a different
//! job as a duplicate. The lock service compares requests itself.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use dsync_core::Effect;
use dsync_ops::lock::refusal::reused_id_error;
use dsync_ops::queue::{Push, PushBatch};
use dsync_ops::{Method, Operation as _, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::context::Context;
use super::route::Endpoint;

/// How long a key is remembered: the default dedup window of a queue.
const KEPT_FOR: Duration = Duration::from_secs(120);
/// Maximum number of keys, which take about 100 bytes each.
const KEPT_MAX: usize = 50_000;

/// The hashes that identify one use of an idempotency key.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyUsage {
    /// A hash of the request id, the route and the name. One key may be used for several queues, or
    /// for a pop and its ack.
    subject: u64,
    /// A hash of the request's contents.
    request: u64,
}

impl KeyUsage {
    /// Hashes a request that has a key. Returns `None` if its route needs no check.
    pub(super) fn from_request(endpoint: &Endpoint, context: &Context) -> Option<Self> {
        let route = &endpoint.route;
        if route.method == Method::Get || route.path.starts_with("/v1/lock/") {
            return None;
        }
        let (mut subject, mut request) = (DefaultHasher::new(), DefaultHasher::new());
        // Treat both push routes as one, because they derive the same job id from a key.
        let path = if route.path == PushBatch::ROUTE.path { Push::ROUTE.path } else { route.path };
        (context.backend.id, route.method.as_str(), path, context.given.name()).hash(&mut subject);
        route.path.hash(&mut request);
        context.given.hash_request(&mut request);
        for (name, _) in endpoint.headers {
            context.headers.get(*name).hash(&mut request);
        }
        Some(Self { subject: subject.finish(), request: request.finish() })
    }
}

/// The idempotency keys of recent requests that may have had an effect.
#[derive(Debug, Default)]
pub(crate) struct UsedKeys(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    requests: HashMap<u64, u64>,
    /// The `subject` hash of each remembered key with the time of its first use, oldest first.
    order: VecDeque<(Instant, u64)>,
}

impl Recent {
    fn evict_old_keys(&mut self) {
        while let Some(&(since, subject)) = self.order.front()
            && (since.elapsed() > KEPT_FOR || self.order.len() > KEPT_MAX)
        {
            self.order.pop_front();
            self.requests.remove(&subject);
        }
    }
}

impl UsedKeys {
    /// Executes a request, unless its key was already used for a different request.
    pub(super) async fn run_unless_key_reused<T>(
        &self,
        usage: Option<KeyUsage>,
        execute: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(usage) = usage else { return execute.await };
        if self.is_used_by_other_request(usage) {
            return Err(reused_id_error("Idempotency-Key"));
        }
        let result = execute.await;
        // Do not remember the key if the request failed without effect, so that a corrected request
        // can reuse it.
        if !result.as_ref().is_err_and(|error| error.fault.effect == Effect::None) {
            self.remember(usage);
        }
        result
    }

    fn is_used_by_other_request(&self, usage: KeyUsage) -> bool {
        let mut recent = self.0.lock();
        recent.evict_old_keys();
        recent.requests.get(&usage.subject).is_some_and(|first| *first != usage.request)
    }

    fn remember(&self, usage: KeyUsage) {
        let mut recent = self.0.lock();
        if recent.requests.insert(usage.subject, usage.request).is_none() {
            recent.order.push_back((Instant::now(), usage.subject));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn used_keys_are_evicted_by_age_and_by_count() {
        let keys = UsedKeys::default();
        let usage = |subject, request| KeyUsage { subject, request };
        keys.remember(usage(0, 1));
        assert!(
            keys.is_used_by_other_request(usage(0, 2))
                && !keys.is_used_by_other_request(usage(0, 1))
        );
        (1..).take(KEPT_MAX).for_each(|subject| keys.remember(usage(subject, 1)));
        assert!(
            !keys.is_used_by_other_request(usage(0, 2))
                && keys.is_used_by_other_request(usage(1, 2))
        );
        tokio::time::advance(KEPT_FOR * 2).await;
        assert!(!keys.is_used_by_other_request(usage(1, 2)));
    }
}
