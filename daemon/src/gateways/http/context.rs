//! One request, and how it asks the node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dsync::api::{
    AdminReply, AdminRequest, Answer, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest, RequestHeader, ServiceRequest,
};
use dsync_core::name::Name;
use dsync_core::unknown_outcome::UnknownOutcome;
use dsync_core::{Code, Effect, Fault};
use futures::future::BoxFuture;
use http::{HeaderMap, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::parameters::Parameters;
use super::problem::{Problem, Result};
use super::scope::{self, About};
use crate::server::{Authenticator, NodeAccess};

/// Maximum time for an answer, beside the time that a request wants to wait.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
/// Maximum wait of one request: many proxies end those of 30 s.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(20);
/// Pause before a request is made again.
const PAUSE: Duration = Duration::from_millis(50);
/// Minimum time for an attempt.
const LAST_ATTEMPT: Duration = Duration::from_millis(200);

/// One request.
pub(super) struct Asked {
    pub(super) node: Node,
    /// The name in the path.
    pub(super) name: String,
    pub(super) parameters: Parameters,
    pub(super) headers: HeaderMap,
    /// The payload, if the route has one.
    pub(super) body: Bytes,
    /// Id of the request.
    pub(super) id: u128,
    /// The caller has chosen the id, and may ask again.
    pub(super) named: bool,
    /// When the caller wants an answer.
    pub(super) until: Instant,
    /// Requests that wait.
    pub(super) waits: Arc<Semaphore>,
}

/// A request that a node answers to callers of this door.
pub(super) trait ForNode: ServiceRequest {
    /// The names that it is about.
    fn about(&self) -> About<'_>;

    /// Asks the node.
    fn ask(
        self,
        node: &dyn NodeAccess,
        until: Instant,
        head: RequestHeader,
    ) -> BoxFuture<'_, Answer<Self::Reply>>;
}

macro_rules! for_node {
    ($($request:ty, $reply:ty, $method:ident, $about:path;)+) => {$(
        impl ForNode for $request {
            fn about(&self) -> About<'_> {
                $about(self)
            }

            fn ask(
                self,
                node: &dyn NodeAccess,
                until: Instant,
                head: RequestHeader,
            ) -> BoxFuture<'_, Answer<$reply>> {
                node.$method(until, head, self)
            }
        }
    )+};
}

for_node! {
    LockRequest, LockReply, lock, scope::of_lock;
    QueueRequest, QueueReply, queue, scope::of_queue;
    CacheRequest, CacheReply, cache, scope::of_cache;
    AdminRequest, AdminReply, admin, scope::of_nodes;
}

/// What a node answered.
#[derive(Debug)]
pub(super) struct Said<T> {
    pub(super) reply: T,
    /// NODE_ID of the node that answered.
    pub(super) by: String,
}

/// The node, as its caller may use it.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) access: Arc<dyn NodeAccess>,
    pub(super) authenticator: Arc<dyn Authenticator>,
    pub(super) token: Option<Arc<str>>,
    /// Cancelled when the node stops.
    pub(super) stop: CancellationToken,
}

impl Node {
    /// Whether the caller would still be let in: its token may have been revoked.
    pub(super) fn is_authorized(&self) -> bool {
        self.authenticator.admit(self.token.as_deref()).is_ok()
    }

    /// Checks that the caller's token is for these names.
    pub(super) fn permit(&self, about: &About<'_>) -> Result<()> {
        match &self.access.caller().admission.prefixes {
            Some(prefixes) if !about.is_within(prefixes) => {
                self.authenticator.denied();
                let names = prefixes.join(", ");
                let text = format!("this token is only for names that begin with {names}");
                Err(Problem::new(Code::Denied, text))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Asks the node, if the caller may.
    pub(super) async fn ask<R: ForNode>(
        &self,
        request: R,
        head: &RequestHeader,
        until: Instant,
    ) -> Result<Said<R::Reply>> {
        self.permit(&request.about())?;
        self.send(request, head, until).await
    }

    /// Asks the node, and asks again while it is not available and that does no harm. The caller has permission.
    pub(super) async fn send<R: ForNode>(
        &self,
        request: R,
        head: &RequestHeader,
        mut until: Instant,
    ) -> Result<Said<R::Reply>> {
        let (begun, mut doubt) = (Instant::now(), UnknownOutcome::new(request.rules().known_for()));
        loop {
            let sent = begun.elapsed();
            let answer = request.clone().ask(&*self.access, until, head.clone()).await;
            let mut fault = match answer.result {
                Ok(reply) => return Ok(Said { reply, by: answer.served_by }),
                Err(fault) => fault,
            };
            doubt.add(sent, &fault);
            until = begun + doubt.deadline(until.saturating_duration_since(begun));
            let again = fault.retryable && fault.effect != Effect::Done;
            let is_late = Instant::now() + PAUSE + LAST_ATTEMPT > until;
            if !again || is_late || self.stop.is_cancelled() {
                if doubt.is_there() && fault.effect == Effect::None {
                    fault.effect = Effect::Unknown;
                }
                return Err(fault.into());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

impl Asked {
    /// The name in the path as that of a lock, a queue or a key.
    pub(super) fn name_of(&self, what: &str) -> Result<Name> {
        Ok(Name::parse(what, &self.name)?)
    }

    /// Who asks, as a name for others to read: that of the token, and the address.
    pub(super) fn caller(&self) -> String {
        let caller = self.node.access.caller();
        let token = caller.admission.who.strip_prefix("token ").unwrap_or(&caller.id);
        format!("{token}@{}", caller.address.ip())
    }

    /// Gives the request more time, and takes one of the places for those that wait. The place is free again
    /// when the result is dropped.
    ///
    /// # Errors
    /// Too many requests wait.
    pub(super) fn wait(&mut self, wait: Duration) -> Result<Option<OwnedSemaphorePermit>> {
        self.until += wait;
        if wait.is_zero() {
            return Ok(None);
        }
        Arc::clone(&self.waits).try_acquire_owned().map(Some).map_err(|_| {
            Problem::new(
                Code::LimitReached,
                "too many requests wait at this node (half of MAX_CLIENTS)",
            )
            .hint("ask another node, or without a wait")
            .retryable()
        })
    }

    /// Asks the node.
    pub(super) async fn ask<R: ForNode>(&self, request: R) -> Result<Said<R::Reply>> {
        let head = RequestHeader { request_id: self.id, hops: 0, target: None };
        self.node.ask(request, &head, self.until).await
    }
}

/// The failure of a request whose id has named another one.
pub(super) fn reused(what: &str) -> Problem {
    let text = format!("{what}: this Idempotency-Key has named another request");
    Problem::from(Fault::new(Code::Conflict, text))
        .named(StatusCode::CONFLICT, "request_id_reused")
        .hint("use a key again only to repeat the same request")
}
