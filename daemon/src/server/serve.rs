//! Passes the requests of one connection to their handlers. On the way it checks the caller's
//! rights, updates the request counters, and turns a handler's panic into an error reply.

use std::collections::VecDeque;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{
    Expiry, LockRequest, NodeAnswer, NodeRequest, NodeResponse, RequestHeader, ServiceRequest,
};
use dsync::codec::{LONG, Size};
use dsync::oneshot_acquire::new_key;
use dsync::peer::{PeerRequest, PeerResponse};
use dsync::preamble::Plane;
use dsync::transport::run_cooperatively;
use dsync::transport::serve::{Answered, Service};
use dsync_core::access::token_creation_hint;
use dsync_core::lock::{Command, Request, RequestKey};
use dsync_core::logs::NodeEvent;
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::spec::{Idempotency, RequestKind};
use dsync_core::work::refusals::Refused;
use dsync_core::{Code, Effect};
use dsync_ops::human::millis;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use super::handler::{Call, NodeHandler, PeerHandler};
use super::placement::Placement;
use crate::gateways::http::FollowUps;
use crate::gateways::resp;
use crate::inbound::memory::{Accounts, Share};
use crate::inbound::refusals::{LONGER_LEASE_HINT, Mistake, Named, is_refusal};
use crate::inbound::replies::{
    UNCOUNTED_BYTES_MAX, call_within_reply_memory_budget, out_of_memory_fault,
};
use crate::inbound::{AuthorizedHandler, Caller, Counters, Gauge, Identity, increment_counter};
use crate::telemetry::{ADMIN, panic_message};

/// Number of lock conversions (changes between shared and exclusive mode) that are remembered per
/// connection. `dsctl` only runs one at a time.
const CONVERSIONS_KEPT: usize = 8;
/// Timeout for cancelling one lock conversion.
const CANCEL_CONVERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The state shared by the requests of one connection.
#[derive(Clone)]
pub(super) struct Scope {
    /// The connection's protocol: `dsync`, `http` or `resp`.
    pub(super) protocol: &'static str,
    pub(super) caller: Arc<Caller>,
    pub(super) identity: Arc<Identity>,
    pub(super) counters: Arc<Counters>,
    pub(super) memory: Accounts,
    /// The latest lock conversions that may still be waiting. They use the lease of their grant, so
    /// they would outlive the caller's access token unless they were cancelled.
    pub(super) conversions: Arc<Mutex<VecDeque<RequestKey>>>,
    pub(super) placement: Placement,
    /// When this node accepted the handshake. A client sends the expiry of a request as a time
    /// since this instant.
    pub(super) accepted: Instant,
}

impl Scope {
    pub(super) fn new_call_context(&self, deadline: Instant) -> Call {
        Call { caller: Arc::clone(&self.caller), deadline }
    }

    /// Refuses requests that the caller's role does not allow, and writes the audit log.
    fn authorize_and_audit(
        &self,
        head: &RequestHeader,
        request: &impl ServiceRequest,
    ) -> Result<(), CausedFault> {
        let has = self.caller.admission.right;
        let needs = request.rules().needs;
        if has >= needs {
            // Forwarded requests were already logged by the first node.
            if self.caller.plane == Plane::Client
                && let Some(action) = request.audit()
            {
                self.audit(&action, Some(head.request_id));
            }
            return Ok(());
        }
        increment_counter(&self.counters.denied);
        let text = format!("this needs a token with role {needs}; the token used has role {has}");
        let hint = token_creation_hint(
            needs,
            self.caller.admission.prefixes.as_deref().unwrap_or_default(),
        );
        Err(CausedFault::new(Code::Denied, text).hint(hint))
    }

    pub(super) fn audit(&self, action: &str, request_id: Option<u128>) {
        let _entered = self.placement.node_span().entered();
        tracing::info!(
            target: ADMIN,
            event = %NodeEvent::AdminAction,
            who = %self.caller.admission.who,
            caller = %self.caller.id,
            address = %self.caller.address,
            request = request_id.map(|id| format!("{id:032x}")),
            "admin action: {action}"
        );
    }

    fn track_lock_conversion(&self, request: &NodeRequest) {
        if let NodeRequest::Lock { request: LockRequest::Do(request), .. } = request
            && let (RequestKey::Detached(_), Command::Convert { wait_ms: 1.., .. }) =
                (request.key, &request.command)
        {
            let mut all = self.conversions.lock();
            all.truncate(CONVERSIONS_KEPT - 1);
            all.push_front(request.key);
        }
    }

    /// Reserves memory for a client's request, tripled to allow for copies.
    /// Returns `None` for small or forwarded requests, which are not charged.
    fn reserve_memory(&self, request: &impl Serialize) -> Result<Option<Share>, CausedFault> {
        // A forwarded request was already charged by the node that first received it.
        if self.caller.plane != Plane::Client {
            return Ok(None);
        }
        let size = Size::of(request);
        // The gateways count the requests of their own protocols.
        if self.protocol == "dsync" {
            self.memory.meter.count(1, size.bytes);
        }
        // A long message is already charged to `MAX_ARRIVING_BYTES` until it is answered, so charge
        // only the overhead of its decoded form here.
        let bytes = if size.bytes > LONG { size.overhead } else { size.memory_bytes() };
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }
        let share = self.memory.requests.new_reservation();
        if share.try_grow(3 * bytes) {
            Ok(Some(share))
        } else {
            Err(out_of_memory_fault("requests"))
        }
    }

    /// Runs a handler and updates the request counters. If the handler panics, returns the reply
    /// that `failed` builds. The future is passed pinned, so that each layer does not copy it.
    async fn run_handler_catching_panics<T>(
        &self,
        what: &str,
        request_id: Option<u128>,
        handler: Pin<&mut impl Future<Output = T>>,
        failed: impl FnOnce(CausedFault) -> T,
    ) -> T {
        increment_counter(&self.counters.requests);
        let _in_flight = [&self.counters.in_flight, &self.memory.in_flight].map(Gauge::increment);
        let mut dropped = CountDrop { counters: &self.counters, armed: true };
        let result = AssertUnwindSafe(handler).catch_unwind().await;
        dropped.armed = false;
        result.unwrap_or_else(|panic| {
            increment_counter(&self.counters.panics);
            let request = request_id.map(|id| format!("{id:032x}"));
            let why = panic_message(&*panic);
            tracing::error!(
                what,
                request,
                caller = %self.caller.id,
                connection = self.caller.connection,
                "a handler panicked: {why}"
            );
            failed(panic_fault(what, request.as_deref()))
        })
    }

    /// Checks the caller's rights, and passes a client request to its handler.
    pub(super) async fn answer<
        R: ServiceRequest<Reply: Mistake> + Named + Serialize,
        F: Future<Output = NodeAnswer<R::Reply>>,
    >(
        &self,
        role: Option<Role>,
        head: RequestHeader,
        request: R,
        handle: impl FnOnce(RequestHeader, R) -> F,
    ) -> NodeAnswer<R::Reply> {
        let spec = request.spec();
        let name = request.name().cloned();
        let name = name.as_ref().map(AsRef::as_ref);
        let _memory = match self
            .authorize_and_audit(&head, &request)
            .and_then(|()| self.reserve_memory(&request))
        {
            Ok(memory) => memory,
            Err(fault) => return self.record_if_refused::<R>(spec.name, name, self.refuse(fault)),
        };
        if let Some((queue, jobs)) = request.pushed() {
            self.memory.meter.count_push(queue, jobs);
        }
        let is_local = role.is_some_and(|role| self.placement.record_request(role));
        let span = if is_local { Span::none() } else { self.placement.node_span() };
        // If this connection is about to move to its role's thread, let it move first: forwarding
        // may open a connection to the leader, which stays on the thread that opens it. Only HTTP
        // yields, because in other protocols a later request could overtake this one.
        if self.placement.is_thread_move_pending() && self.protocol == "http" {
            tokio::task::yield_now().await;
        }
        let what = role.map_or("admin", Role::as_str);
        let id = Some(head.request_id);
        // Only reads and pops may be delayed for fairness. Writes must start in order, and their
        // cost is bounded by their size, which was counted when they were decoded.
        let may_wait = spec.idempotency == Idempotency::ReadOnly || spec.kind == RequestKind::Pop;
        let handled = pin!(handle(head, request));
        let handled = if may_wait {
            run_cooperatively(handled).left_future()
        } else {
            handled.right_future()
        };
        let handled = pin!(handled.instrument(span));
        self.record_if_refused::<R>(
            spec.name,
            name,
            self.run_handler_catching_panics(what, id, handled, |fault| self.refuse(fault)).await,
        )
    }

    /// Records `answer` for the doctor if it refuses a client, and returns it. Admin requests are
    /// excluded, because the doctor itself sends some that its token may not permit.
    fn record_if_refused<R: ServiceRequest<Reply: Mistake>>(
        &self,
        asked: &str,
        name: Option<&str>,
        answer: NodeAnswer<R::Reply>,
    ) -> NodeAnswer<R::Reply> {
        let fault = match &answer.result {
            Ok(reply) => reply.client_mistake(),
            Err(fault) if fault.code == Code::SessionExpired => {
                Some(fault.clone().hint(LONGER_LEASE_HINT).into())
            }
            Err(fault) => is_refusal(fault.code).then(|| fault.clone().into()),
        };
        let (protocol, Caller { plane, address, admission, .. }) = (self.protocol, &*self.caller);
        // The HTTP gateway records its own errors, together with their routes.
        if let Some(fault) = fault.filter(|fault| protocol != "http" || !is_refusal(fault.code))
            && R::IS_FOR_A_ROLE
            && *plane == Plane::Client
        {
            let code = fault.code;
            let why = &fault.message;
            let fix = fault.hint.as_deref();
            self.counters.refusals.record(
                *address,
                admission.token_name(),
                Refused { protocol, code, asked, name, why, fix },
            );
        }
        answer
    }

    fn refuse<T>(&self, fault: CausedFault) -> NodeAnswer<T> {
        NodeAnswer::new(self.identity.node.clone(), self.identity.address.clone(), Err(fault))
    }
}

fn panic_fault(what: &str, request: Option<&str>) -> CausedFault {
    let name = request.map_or_default(|id| format!(" (request {id})"));
    CausedFault {
        effect: Effect::Unknown,
        ..CausedFault::new(Code::Internal, format!("the node failed while processing {what}{name}"))
            .hint("this is a bug in dsync; the node's log has the details")
    }
}

/// Counts a handler that is dropped before it has answered.
struct CountDrop<'a> {
    counters: &'a Counters,
    armed: bool,
}

impl Drop for CountDrop<'_> {
    fn drop(&mut self) {
        if self.armed {
            increment_counter(&self.counters.dropped);
        }
    }
}

/// Serves requests of clients.
pub(super) struct ClientService<N> {
    pub(super) handler: N,
    pub(super) scope: Scope,
}

impl<N: NodeHandler> ClientService<N> {
    /// Cancels the waiting lock conversions of a caller whose access token is no longer valid.
    /// Completed conversions are not undone.
    pub(super) async fn cancel_lock_conversions(&self) {
        let all = std::mem::take(&mut *self.scope.conversions.lock());
        for target in all {
            let key = new_key();
            let command = Command::Cancel { target };
            let request = LockRequest::Do(Request { key, first_outstanding: 0, command });
            let until = Instant::now() + CANCEL_CONVERSION_TIMEOUT;
            if let Err(fault) = self.lock(until, RequestHeader::default(), request).await.result {
                tracing::debug!("cannot cancel a lock conversion: {fault}");
            }
        }
    }
}

impl<N: NodeHandler> Service<NodeRequest, NodeResponse> for ClientService<N> {
    fn answer(
        &self,
        until: Instant,
        request: Box<NodeRequest>,
    ) -> BoxFuture<'_, Answered<NodeResponse>> {
        macro_rules! by {
            ($service:ident, $response:ident, $head:ident, $request:ident) => {
                Box::pin(async move {
                    let kept = self.scope.memory.replies.new_reservation();
                    let expiry = $head.expiry.received(self.scope.accepted);
                    let head = RequestHeader { expiry, ..$head };
                    let ask = |request| self.$service(until, head.clone(), request);
                    // An expired request is not counted as a failure. After a long silence the
                    // client's estimate of this node's clock is too early, and the refusal only
                    // corrects that estimate.
                    let mut answer = if expiry.has_passed() {
                        self.scope.refuse(Expiry::fault())
                    } else {
                        call_within_reply_memory_budget(&kept, $request, until, ask).await
                    };
                    answer.fields.clock_ms =
                        expiry.instant().map(|_| millis(self.scope.accepted.elapsed()));
                    let reply = Box::new(NodeResponse::$response(answer));
                    Answered {
                        reply,
                        memory: if kept.is_empty() { None } else { Some(Arc::new(kept)) },
                    }
                })
            };
        }
        self.scope.track_lock_conversion(&request);
        match *request {
            NodeRequest::Lock { head, request } => by!(lock, Lock, head, request),
            NodeRequest::Admin { head, request } => by!(admin, Admin, head, request),
            NodeRequest::Queue { head, request } => by!(queue, Queue, head, request),
            NodeRequest::Cache { head, request } => by!(cache, Cache, head, request),
        }
    }

    fn answer_at_once(&self, request: &NodeRequest) -> Option<Box<NodeResponse>> {
        let NodeRequest::Cache { head, request } = request else { return None };
        // Refusals and panics are left to the normal request path, which reports them.
        if self.scope.caller.admission.right < request.rules().needs {
            return None;
        }
        let answer = AssertUnwindSafe(|| self.handler.cache_at_once(head, request));
        let answer = std::panic::catch_unwind(answer).ok()??;
        increment_counter(&self.scope.counters.requests);
        self.scope.memory.meter.count(1, 0);
        self.scope.placement.record_request(Role::Cache);
        Some(Box::new(NodeResponse::Cache(answer)))
    }
}

/// Serves requests of nodes.
pub(super) struct PeerService<P> {
    pub(super) handler: P,
    pub(super) resp: Arc<resp::Common>,
    pub(super) follow_ups: Arc<FollowUps>,
    pub(super) scope: Scope,
}

impl<P: PeerHandler> Service<PeerRequest, PeerResponse> for PeerService<P> {
    fn answer(
        &self,
        until: Instant,
        request: Box<PeerRequest>,
    ) -> BoxFuture<'_, Answered<PeerResponse>> {
        let Self { handler, resp, follow_ups, scope } = self;
        let call = scope.new_call_context(until);
        // Use a separate future for each kind of request, so that frequent requests do not need the
        // memory of the much larger hello future.
        match *request {
            PeerRequest::Hello { from } => Box::pin(async move {
                let handled = pin!(handler.hello(call, from));
                Box::new(PeerResponse::Hello(
                    scope.run_handler_catching_panics("hello", None, handled, Err).await,
                ))
                .into()
            }),
            PeerRequest::Raft { to, call: request } => Box::pin(async move {
                let handled = pin!(handler.raft(call, to, request));
                Box::new(PeerResponse::Raft(
                    scope.run_handler_catching_panics("raft", None, handled, Err).await,
                ))
                .into()
            }),
            PeerRequest::Cache { cluster, call: request } => Box::pin(async move {
                let handled = pin!(handler.cache(call, cluster, request));
                Box::new(PeerResponse::Cache(
                    scope.run_handler_catching_panics("cache", None, handled, Err).await,
                ))
                .into()
            }),
            PeerRequest::Exits { exit } => Box::pin(async move {
                let handled = pin!(handler.exits(call, exit));
                Box::new(PeerResponse::Exits(
                    scope.run_handler_catching_panics("exits", None, handled, Err).await,
                ))
                .into()
            }),
            PeerRequest::Tokens { news } => Box::pin(async move {
                let handled = pin!(async { handler.tokens(news) });
                Box::new(PeerResponse::Tokens(
                    scope.run_handler_catching_panics("tokens", None, handled, Err).await,
                ))
                .into()
            }),
            PeerRequest::ScanCursor { cursor } => Box::pin(async move {
                Box::new(PeerResponse::ScanCursor(Ok(resp.key_for_cursor(cursor)))).into()
            }),
            PeerRequest::FollowUp { news } => Box::pin(async move {
                follow_ups.apply(news);
                Box::new(PeerResponse::FollowUp(Ok(()))).into()
            }),
        }
    }
}
