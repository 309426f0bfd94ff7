//! Commands that delete many keys. They are invalidations, which also end loads, and remove values that are kept after
//! they have expired.

use std::time::Duration;

use dsync::api::{CacheRequest, KeyRequest};
use dsync_core::cache::command::Selector;
use dsync_core::logs::NodeEvent;
use dsync_core::resp::reply::Failure;
use dsync_core::resp::{glob, keys};

use super::listing::Walk;
use super::store::Store;
use crate::gateways::node::scope::narrowed;
use crate::telemetry::ADMIN;

/// Time limit of an invalidation.
const WITHIN: Duration = Duration::from_secs(600);

impl Store<'_> {
    /// Deletes the keys of a database, or of all.
    pub(super) async fn flush(self, db: Option<u8>) -> Result<(), Failure> {
        let caller = self.node.access.caller();
        tracing::info!(
            target: ADMIN,
            event = %NodeEvent::AdminAction,
            who = %caller.admission.who,
            caller = %caller.id,
            address = %caller.address,
            "admin action: {}",
            db.map_or_else(|| "FLUSHALL".to_owned(), |db| format!("FLUSHDB of database {db}"))
        );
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
        match self
            .ask(KeyRequest::InvalidateExcept { prefix: keys::ESCAPE.to_owned() }, WITHIN)
            .await
        {
            Ok(_) => self.invalidate(&prefixes).await.map_err(Failure::in_part),
            // Until an upgrade is finished, nodes do not know that request, and there are no loads.
            Err(Failure::Refused(_)) => Walk::new(self, 0, b"*", None).delete().await,
            Err(failure) => Err(failure),
        }
    }

    /// Deletes the keys that match a pattern.
    pub(super) async fn clear(self, db: u8, pattern: &[u8]) -> Result<(), Failure> {
        let begin = glob::literal_prefix(pattern);
        if !begin.is_empty() && pattern.strip_suffix(b"*") == Some(&begin) {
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
                let done = self.ask(request, WITHIN).await;
                done.map_err(|failure| if is_begun { failure.in_part() } else { failure })?;
                is_begun = true;
            }
        }
        Ok(())
    }
}
