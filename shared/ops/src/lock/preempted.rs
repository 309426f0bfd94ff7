//! Finds the holders that lose their locks to a `wound-wait` request.

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::{AcquireRequest, PendingAcquire, Waiting};
use dsync_core::lock::{GrantStatus, Policy};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::query;
use crate::{Backend, Long, human};

/// A holder that loses a lock to this request.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct PreemptedHolder {
    /// Name of the lock.
    pub(super) name: String,
    /// The holder's owner label.
    owner: String,
    /// The holder's fencing token.
    token: Long,
    /// The time that the holder had left when the request was made, or 0 if it had released the lock.
    grace_ms: u64,
}

impl PreemptedHolder {
    /// Returns a sentence for the user who sent the request.
    pub fn describe(&self) -> String {
        let Self { name, owner, token: Long(token), grace_ms } = self;
        let when = match grace_ms {
            0 => "has released it".to_owned(),
            _ => format!("loses it in {} if this request is still waiting", human::ms(*grace_ms)),
        };
        format!("wound-wait takes {name} from {owner} (token {token}), who {when}")
    }
}

/// Returns the holders that a request has preempted. The lookup is best effort, so the list is
/// incomplete if the cluster is slow or fails.
pub async fn preempted_holders(
    backend: &dyn Backend,
    request: &AcquireRequest,
    pending: &PendingAcquire,
) -> Vec<PreemptedHolder> {
    let mut found = Vec::new();
    if let (Policy::WoundWait, Err(waiting)) = (request.policy, &pending.grants) {
        // Limit the search time, because the lease of the queued request is not renewed meanwhile.
        let search = find_preempted_holders(backend, request, waiting, &mut found);
        tokio::time::timeout(request.waiting / 4, search).await.unwrap_or_default();
    }
    found
}

async fn find_preempted_holders(
    backend: &dyn Backend,
    request: &AcquireRequest,
    waiting: &Waiting,
    found: &mut Vec<PreemptedHolder>,
) {
    for holder in &waiting.blockers {
        for want in &request.wants {
            let lock = want.lock.clone();
            let token = holder.token;
            let holding =
                LockRequest::Holding { lock, token, known: GrantStatus::Held, wait_ms: 0 };
            let read =
                |reply| if let LockReply::Holding(status) = reply { Some(status) } else { None };
            let grace_ms = match query(backend, holding, read).await {
                Ok(GrantStatus::Revoked { by, grace_ms }) if by == request.owner => grace_ms.max(1),
                // A holder that watches its grant may have released the lock before this query.
                Ok(GrantStatus::Gone) if request.wants.len() == 1 => 0,
                _ => continue,
            };
            let name = want.lock.to_string();
            let owner = holder.owner.to_string();
            found.push(PreemptedHolder { name, owner, token: Long(token.0), grace_ms });
        }
    }
}
