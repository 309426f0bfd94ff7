//! Commands that delete many keys. They are invalidations, which also end loads, and remove values that are kept after
//! they have expired.

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, KeyRequest};
use dsync_core::cache::command::Selector;
use dsync_core::resp::reply::Failure;
use dsync_core::resp::{glob, keys};
use tokio::time::{Instant, sleep};

use super::listing::Walk;
use super::store::Store;
use crate::gateways::node::ANSWER_TIMEOUT;
use crate::gateways::node::scope::narrowed;

/// Time limit of an invalidation.
const WITHIN: Duration = Duration::from_secs(600);
/// Time between two checks that the cache still serves.
const CHECK: Duration = Duration::from_secs(1);

impl Store<'_> {
    /// Deletes the keys of a database, or of all.
    pub(super) async fn flush(self, db: Option<u8>) -> Result<(), Failure> {
        match db {
            None => self.invalidate(&[String::new()]).await,
            Some(0) => self.flush_first_database().await,
            Some(db) => self.invalidate(&keys::escaped(db)).await,
        }
    }

    /// Its keys have no common prefix.
    async fn flush_first_database(self) -> Result<(), Failure> {
        let mut prefixes = keys::escaped(0).to_vec();
        if let Some(own) = self.node.prefixes() {
            prefixes.extend(own.iter().filter(|own| !own.starts_with(keys::ESCAPE)).cloned());
            return self.invalidate(&prefixes).await;
        }
        let request = KeyRequest::InvalidateExcept { prefix: keys::ESCAPE.to_owned() };
        match self.ask_while_serving(request.into()).await {
            Ok(_) => self.invalidate(&prefixes).await.map_err(Failure::in_part),
            // Until an upgrade is finished, nodes do not know that request, and there are no loads.
            Err(Failure::Refused(_)) => Walk::new(self, 0, b"*", None).delete().await,
            Err(failure) => Err(failure),
        }
    }

    /// Deletes the keys that match a pattern.
    pub(super) async fn clear(self, db: u8, pattern: &[u8]) -> Result<(), Failure> {
        let begin = glob::literal_prefix(pattern);
        if pattern == b"*" {
            return self.flush(Some(db)).await;
        }
        if pattern.strip_suffix(b"*") == Some(&begin) {
            return self.invalidate(&keys::prefixes(db, &begin)).await;
        }
        Walk::new(self, db, pattern, None).delete().await
    }

    /// Deletes the keys with these prefixes, as far as the token is for them.
    async fn invalidate(self, prefixes: &[String]) -> Result<(), Failure> {
        let mut is_begun = false;
        for wanted in prefixes {
            for prefix in
                self.node.prefixes().map_or_else(|| vec![&**wanted], |own| narrowed(wanted, own))
            {
                let request = CacheRequest::Invalidate { of: Selector::Prefix(prefix.to_owned()) };
                let done = self.ask_while_serving(request).await;
                done.map_err(|failure| if is_begun { failure.in_part() } else { failure })?;
                is_begun = true;
            }
        }
        Ok(())
    }

    /// Many keys take long, but without its store the cache fails as soon as for any other command.
    async fn ask_while_serving(self, request: CacheRequest) -> Result<CacheReply, Failure> {
        let outage = async {
            let mut served = Instant::now();
            while served.elapsed() < ANSWER_TIMEOUT {
                sleep(CHECK).await;
                if self.members().await.is_some() {
                    served = Instant::now();
                }
            }
        };
        tokio::select! {
            biased;
            reply = self.ask(request, WITHIN) => reply,
            () = Box::pin(outage) => {
                Err(Failure::Unknown("the backing store does not answer".to_owned()))
            }
        }
    }
}
