//! Sends requests to this node with the rights of one caller, and retries them while that is safe.
//!
//! Every request of every gateway passes [`ScopedClient::ask`], which enforces the prefixes of a
//! token: [`limited`].

mod limited;
mod own_sessions;
pub(super) mod redaction;
pub(super) mod scope;

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, Expiry, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader,
};
use dsync_core::lock::SessionView;
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::protocol::unknown_outcome::UnknownOutcome;
use dsync_core::{Code, Effect};
use dsync_ops::Served;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::limited::{Confined, Limited};
use self::scope::NameScope;
use crate::inbound::memory::Share;
use crate::inbound::replies::call_within_reply_memory_budget;
use crate::inbound::{Authenticator, AuthorizedHandler};

/// Time limit of a request, not counting its `wait`.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The prefix of the metadata of every session that is opened over HTTP.
pub(super) const HTTP_SESSION_PREFIX: &str = "http ";
/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(50);
/// The minimum time that must remain before the deadline for a request to be retried.
const LAST_ATTEMPT: Duration = Duration::from_millis(200);

/// A request that the node answers for this gateway.
pub(super) trait Dispatch: Confined {
    /// Passes the request to the handler of its service.
    fn ask(
        self,
        node: &dyn AuthorizedHandler,
        until: Instant,
        head: RequestHeader,
    ) -> BoxFuture<'_, NodeAnswer<Self::Reply>>;
}

macro_rules! dispatch {
    ($($request:ty, $reply:ty, $method:ident;)+) => {$(
        impl Dispatch for $request {
            fn ask(
                self,
                node: &dyn AuthorizedHandler,
                until: Instant,
                head: RequestHeader,
            ) -> BoxFuture<'_, NodeAnswer<$reply>> {
                node.$method(until, head, self)
            }
        }
    )+};
}

dispatch! {
    LockRequest, LockReply, lock;
    QueueRequest, QueueReply, queue;
    CacheRequest, CacheReply, cache;
    AdminRequest, AdminReply, admin;
}

/// The node's handlers, with the caller's rights.
#[derive(Clone)]
pub(super) struct ScopedClient {
    pub(super) access: Arc<dyn AuthorizedHandler>,
    pub(super) authenticator: Arc<dyn Authenticator>,
    /// The memory reservation for replies to this caller. `None` for the Redis gateway, which
    /// accounts for its replies itself, and for the web page's background sampler.
    pub(super) reply_memory: Option<Arc<Share>>,
    /// How long the caller's request may have waited before the gateway received it.
    pub(super) delay: Duration,
    /// Cancelled when the node stops.
    pub(super) stop: CancellationToken,
}

impl ScopedClient {
    /// Returns a future that completes when the caller's token is revoked or expires.
    pub(super) fn token_invalidated(&self) -> BoxFuture<'static, ()> {
        self.authenticator.invalidated(self.access.caller())
    }

    /// Returns the metadata of the sessions that this caller opens, by which a prefix-limited token
    /// finds its own sessions.
    pub(super) fn session_meta(&self) -> String {
        format!("{HTTP_SESSION_PREFIX}{}", self.access.caller().admission.who)
    }

    /// Whether the caller's token has opened this session.
    fn has_opened(&self, session: &SessionView) -> bool {
        session.meta == self.session_meta()
    }

    /// Returns the prefixes that the caller's token is limited to, if any.
    pub(super) fn prefixes(&self) -> Option<&[String]> {
        self.access.caller().admission.prefixes.as_deref()
    }

    /// Like [`Self::prefixes`], for the keys of the cache.
    pub(super) fn key_prefixes(&self) -> Option<&[String]> {
        self.access.caller().admission.key_prefixes.as_deref()
    }

    /// Checks that these names are within the prefixes of the caller's token.
    pub(super) fn check_name_scope(&self, scope: &NameScope<'_>) -> Result<(), CausedFault> {
        self.check_scope(scope, self.prefixes())
    }

    /// Like [`Self::check_name_scope`], for the keys of the cache.
    pub(super) fn check_key_scope(&self, scope: &NameScope<'_>) -> Result<(), CausedFault> {
        self.check_scope(scope, self.key_prefixes())
    }

    fn check_scope(
        &self,
        scope: &NameScope<'_>,
        prefixes: Option<&[String]>,
    ) -> Result<(), CausedFault> {
        match prefixes {
            Some(prefixes) if !scope.is_within(prefixes) => {
                self.authenticator.record_permission_denied();
                let names = self.prefixes().unwrap_or_default().join(", ");
                let text = format!("this token is only for names that begin with {names}");
                let hint = "use a name with an allowed prefix, or a token that covers this name: `dsctl token create --help`";
                Err(CausedFault::new(Code::Denied, text).hint(hint))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Sends a request. This is the only way to the node, so no route can forget the limits of a token.
    pub(super) async fn ask<R: Dispatch>(
        &self,
        request: R,
        head: &RequestHeader,
        until: Instant,
    ) -> Result<Served<R::Reply>, CausedFault> {
        let Some(prefixes) = R::prefixes(self) else {
            return self.send(request, head, until).await;
        };
        let limited = Limited { node: self, prefixes, head, until };
        Box::pin(limited.ask(request)).await
    }

    /// Returns the expiry of a request that is sent now, and whose caller is answered by `until`.
    ///
    /// A verb may send its change after other requests or a wait. The limit of `until` keeps a
    /// freeze during those from giving the change a new lifetime.
    fn expiry(&self, request: &impl Dispatch, until: Instant) -> Expiry {
        let Some(lifetime) = request.lifetime() else { return Expiry::Unset };
        let now = Instant::now();
        let undelayed = (now + lifetime).min(until + LIFETIME.saturating_sub(ANSWER_TIMEOUT));
        Expiry::At(undelayed.checked_sub(self.delay).unwrap_or(now))
    }

    /// Sends a request without checking its names. Retries it while the service is unavailable, if that is safe.
    async fn send<R: Dispatch>(
        &self,
        request: R,
        head: &RequestHeader,
        mut until: Instant,
    ) -> Result<Served<R::Reply>, CausedFault> {
        let begun = Instant::now();
        let expiry = self.expiry(&request, until);
        let mut doubt = UnknownOutcome::new(request.rules().known_for());
        loop {
            let sent = begun.elapsed();
            let ask = move |request: R| {
                request.ask(&*self.access, until, RequestHeader { expiry, ..head.clone() })
            };
            let answer = match &self.reply_memory {
                Some(reply_memory) => {
                    call_within_reply_memory_budget(reply_memory, request.clone(), until, ask).await
                }
                None => ask(request.clone()).await,
            };
            if self.reply_memory.as_ref().is_some_and(|share| share.account().needs_throttling()) {
                // Yield before processing a large reply, so that the server can schedule that work
                // fairly.
                tokio::task::yield_now().await;
            }
            let mut fault = match answer.result {
                Ok(reply) => return Ok(Served { reply, by: answer.served_by }),
                Err(fault) => fault,
            };
            doubt.record_failed_attempt(sent, &fault);
            until = begun + doubt.deadline(until.saturating_duration_since(begun));
            let is_cut_off = matches!(fault.cause(), Some(Cause::CutOff { .. }));
            let again = fault.retryable && fault.effect != Effect::Done && !is_cut_off;
            let is_late = Instant::now() + PAUSE + LAST_ATTEMPT > until || expiry.has_passed();
            if !again || is_late || self.stop.is_cancelled() {
                if doubt.may_have_executed() && fault.effect == Effect::None {
                    fault.effect = Effect::Unknown;
                }
                return Err(fault);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
