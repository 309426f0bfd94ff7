//! The notes and ages of grants, which are fetched separately from the locks.

use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{HolderDetails, LockView, Token};
use dsync_core::protocol::name::Name;
use dsync_core::work::{Finding, explain_lock};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::query;
use crate::{Backend, Result};

/// Maximum number of locks per request, chosen so that their first holders fit into one reply even
/// with the longest notes.
const LOCKS_AT_ONCE: usize = 256;

/// The holders of some locks, sorted by lock and token.
#[derive(Debug, Default)]
pub struct Holders(pub Vec<HolderDetails>);

/// The note and the age of a grant.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub(super) struct NoteFields {
    /// The note that the lock was acquired with.
    pub(super) note: Option<String>,
    /// Time since the grant. Unknown for one that was made before an upgrade was finished.
    pub(super) held_ms: Option<u64>,
}

impl Holders {
    /// Fetches at most `each` holders of each lock. The data is optional, so a failed request only
    /// shortens the result.
    pub async fn fetch(backend: &dyn Backend, locks: &[Name], each: u32) -> Self {
        let mut all = Vec::new();
        for locks in locks.chunks(LOCKS_AT_ONCE) {
            let read = |reply| if let LockReply::Holders(some) = reply { Some(some) } else { None };
            let request = LockRequest::Holders { locks: locks.to_vec(), each };
            let Ok(some) = query(backend, request, read).await else { break };
            all.extend(some);
        }
        all.sort_by(|a, b| (&a.lock, a.holder.token).cmp(&(&b.lock, b.holder.token)));
        Self(all)
    }

    /// Fetches the first holder of each lock.
    pub async fn fetch_first_holders(backend: &dyn Backend, locks: &[LockView]) -> Self {
        let names: Vec<_> = locks.iter().map(|lock| lock.name.clone()).collect();
        Self::fetch(backend, &names, 1).await
    }

    fn find(&self, lock: &Name, token: Token) -> Option<&HolderDetails> {
        let found =
            self.0.binary_search_by(|one| (&one.lock, one.holder.token).cmp(&(lock, token)));
        self.0.get(found.ok()?)
    }

    /// Returns the holder's note and how long the lock has been held with `token`, if known.
    pub(super) fn note(&self, lock: &Name, token: Token) -> NoteFields {
        self.find(lock, token).map_or_default(NoteFields::from_holder)
    }

    /// Returns the finding that explains why the waiters of `lock` are blocked, if any.
    pub(crate) fn blocking_finding(&self, lock: &LockView) -> Option<Finding> {
        explain_lock(lock, self.find(&lock.name, lock.holders.first()?.token))
    }
}

impl NoteFields {
    pub(super) fn from_holder(holder: &HolderDetails) -> Self {
        Self { note: holder.note.clone(), held_ms: holder.held_ms }
    }
}

/// Fetches the findings about locks that clients repeatedly fail to acquire.
pub(crate) async fn fetch_failed_acquire_findings(
    backend: &dyn Backend,
    lock: Option<Name>,
) -> Result<Vec<(Name, Finding)>> {
    let read = |reply| if let LockReply::Skipped(all) = reply { Some(all) } else { None };
    query(backend, LockRequest::Skipped { lock }, read).await
}
