//! The requests that the verbs of locks send.

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::{self, AcquireRequest, Service};
use dsync_core::lock::{Command, LockView, Lookup, Outcome, RequestKey, SessionId, SessionView};
use dsync_core::protocol::name::Name;

use super::refusal;
use crate::{Backend, Error, Result, Served};

/// Adapts a backend to the interface that [`oneshot_acquire`] uses to send requests.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "a backend has nothing to show")]
pub struct Locks<'a>(pub &'a dyn Backend);

impl Service for Locks<'_> {
    type Failure = Error;

    async fn ask(&self, request: LockRequest) -> Result<(LockReply, String)> {
        let Served { reply, by } = self.0.lock(request).await?;
        Ok((reply, by))
    }

    fn refusal(&self, outcome: &Outcome, what: &str) -> Error {
        refusal::error_from_outcome(outcome, what).with_request_id(self.0.request_id())
    }

    async fn not_granted(&self, outcome: &Outcome, request: &AcquireRequest) -> Error {
        refusal::not_granted_error(self.0, outcome, request).await
    }

    fn unexpected(&self, served_by: &str) -> Error {
        Error::unexpected_reply(served_by)
    }
}

/// Sends a command under the request id of this run.
pub async fn execute(backend: &dyn Backend, command: Command) -> Result<Outcome> {
    execute_with_key(backend, RequestKey::Detached(backend.request_id()), command).await
}

/// Sends a command with the given request key.
pub async fn execute_with_key(
    backend: &dyn Backend,
    key: RequestKey,
    command: Command,
) -> Result<Outcome> {
    Ok(oneshot_acquire::change(&Locks(backend), key, command).await?.0)
}

/// Sends a read-only request. `read` extracts the result from the expected reply variant.
///
/// # Errors
/// Fails if the request fails, or if `read` does not accept the reply.
pub async fn query<T>(
    backend: &dyn Backend,
    request: LockRequest,
    read: fn(LockReply) -> Option<T>,
) -> Result<T> {
    let Served { reply, by } = backend.lock(request).await?;
    read(reply).ok_or_else(|| Error::unexpected_reply(&by))
}

/// Fetches the outcome of a request, or `None` if it has not been decided.
pub async fn fetch_outcome(backend: &dyn Backend, key: RequestKey) -> Result<Option<Outcome>> {
    let reply = backend.lock(LockRequest::Await { key, wait_ms: 0 }).await?.reply;
    let LockReply::Lookup(Lookup::Done(outcome)) = reply else { return Ok(None) };
    Ok(Some(outcome))
}

/// Fetches a lock. Returns `None` if nobody holds it or waits for it.
pub async fn find(backend: &dyn Backend, lock: &Name) -> Result<Option<LockView>> {
    let read = |reply| if let LockReply::Lock(lock) = reply { Some(lock) } else { None };
    query(backend, LockRequest::Get { lock: lock.clone() }, read).await
}

/// Fetches a session. Returns `None` if it has ended.
pub async fn find_session(backend: &dyn Backend, id: SessionId) -> Result<Option<SessionView>> {
    let request = LockRequest::Sessions { after: SessionId(id.0.saturating_sub(1)), limit: 1 };
    let read =
        |reply| if let LockReply::Sessions { items, .. } = reply { Some(items) } else { None };
    Ok(query(backend, request, read).await?.into_iter().find(|view| view.session == id))
}
