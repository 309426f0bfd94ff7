//! Commands that delete many keys. They are invalidations, which also end loads, and remove values that are kept after
//! they have expired.

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, KeyRequest, RequestHeader};
use dsync_core::cache::command::Selector;
use dsync_core::resp::keys;
use dsync_core::resp::reply::Failure;
use tokio::time::{Instant, sleep};

use super::store::{Caller, Store};
use crate::gateways::node::ANSWER_TIMEOUT;
use crate::gateways::node::scope::intersect_prefixes;

/// Time limit of an invalidation.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(600);
/// Time between two checks that the cache still serves.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a flush whose client has disconnected waits for a possible refusal, which occurs if the
/// token has too many prefixes for one request.
const REFUSAL_WAIT: Duration = Duration::from_millis(10);

impl Store<'_> {
    /// Deletes the keys of a database, or of all. Returns as soon as no node serves them.
    pub(super) async fn flush(self, db: Option<u8>) -> Result<(), Failure> {
        let (prefixes, outside) = keys::flush_scope(db, self.node.key_prefixes());
        self.invalidate(&prefixes, outside.as_deref()).await
    }

    /// Deletes the keys under the `wanted` prefixes that the token may access. If `outside` is set,
    /// also deletes every key that does not start with it.
    async fn invalidate(self, wanted: &[String], outside: Option<&str>) -> Result<(), Failure> {
        let prefixes = self.node.key_prefixes().map_or_else(
            || wanted.to_vec(),
            |own| {
                wanted
                    .iter()
                    .flat_map(|wanted| intersect_prefixes(wanted, own))
                    .map(str::to_owned)
                    .collect()
            },
        );
        let is_gone = self.caller.is_gone();
        let to_the_end = Self { caller: Caller::Ignored, ..self };
        let request = KeyRequest::Flush {
            prefixes: prefixes.clone(),
            outside: outside.map(str::to_owned),
            is_async: true,
        };
        let result = if is_gone {
            self.flush_in_background(request.into()).await
        } else {
            self.send_with_outage_check(request.into()).await
        };
        match result {
            Err(Failure::Refused(_)) if outside.is_none() => {
                Box::pin(to_the_end.invalidate_each_prefix(prefixes)).await
            }
            done => done.map(drop),
        }
    }

    /// Sends the flush of a disconnected client from a background task. Waiting for the store would
    /// delay the client's remaining commands, which could then remove values that were written
    /// since.
    async fn flush_in_background(self, request: CacheRequest) -> Result<CacheReply, Failure> {
        let node = self.node.clone();
        let asking = crate::task::spawn(async move {
            let head = RequestHeader { request_id: rand::random(), ..RequestHeader::default() };
            Box::pin(node.ask(request, &head, Instant::now() + ANSWER_TIMEOUT)).await
        });
        match tokio::time::timeout(REFUSAL_WAIT, asking).await {
            Ok(Ok(served)) => Ok(served?.reply),
            Ok(Err(_)) | Err(_) => Err(Failure::Unknown("the flush is still running".to_owned())),
        }
    }

    /// Deletes the keys with one request per prefix, for prefixes that exceed the limits of a single
    /// flush request.
    async fn invalidate_each_prefix(self, prefixes: Vec<String>) -> Result<(), Failure> {
        for (done, prefix) in prefixes.into_iter().enumerate() {
            let request = CacheRequest::Invalidate { of: Selector::Prefix(prefix) };
            match self.send_with_outage_check(request).await {
                Ok(_) => {}
                Err(failure) if done > 0 => return Err(failure.mark_partially_applied()),
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Sends a request with a long timeout, because deleting many keys takes time. If the store is
    /// down, fails after the normal timeout instead.
    async fn send_with_outage_check(self, request: CacheRequest) -> Result<CacheReply, Failure> {
        let outage = async {
            let mut served = Instant::now();
            while served.elapsed() < ANSWER_TIMEOUT {
                sleep(OUTAGE_CHECK_INTERVAL).await;
                if self.check_serving().await.is_ok() {
                    served = Instant::now();
                }
            }
        };
        tokio::select! {
            biased;
            reply = self.send_cache_request(request, INVALIDATION_TIMEOUT) => reply,
            () = Box::pin(outage) => {
                Err(Failure::Unknown("the cache does not answer".to_owned()))
            }
        }
    }
}
