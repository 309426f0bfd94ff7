//! The properties that nodes and clients need to know about a request of any service.

use std::time::Duration;

use dsync_core::access::Right;
use dsync_core::compat::record::Record;
use dsync_core::node::Role;
use dsync_core::protocol::spec::{Idempotency, Spec};
use futures::future::BoxFuture;
use tarpc::client::RpcError;
use tarpc::context::Context;

use super::{NodeAnswer, NodeClient, NodeRequest, NodeResponse, RequestHeader};

/// A request of a client. `request_rules.rs` implements it for each service.
pub trait ServiceRequest: Clone + Send + Sync {
    /// The type of the reply to this request.
    type Reply: Send;
    /// Whether any node that can reach the request's role can answer it. False for requests about
    /// the receiving node itself.
    #[doc(hidden)]
    const IS_FOR_A_ROLE: bool = true;

    /// Returns the request's required right, idempotency, metric label and minimum format.
    fn spec(&self) -> Spec;

    /// Returns how much longer than usual a healthy node may need to answer this request.
    fn extra_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns how long the request asks the node to wait for an event, as a long poll does.
    fn wait(&self) -> Duration;

    /// Returns how long after it was sent the request may be executed, or `None` if it does not
    /// [expire](dsync_core::protocol::expiry).
    #[doc(hidden)]
    fn lifetime(&self) -> Option<Duration> {
        None
    }

    /// Returns the text that follows the request's name in the audit log.
    fn audit_subject(&self) -> Option<String>;

    /// Returns the resource that the request is about, if one node is in charge of that resource.
    fn affinity(&self) -> Option<Affinity>;

    /// Returns the required right, the retry rule and the wait of this request.
    #[inline]
    fn rules(&self) -> Rules {
        let Spec { right, idempotency, is_slow, .. } = self.spec();
        Rules { needs: right, idempotency, wait: self.wait(), is_slow }
    }

    /// Returns the line to write to the audit log once the request is admitted, if it is audited.
    fn audit(&self) -> Option<String> {
        let Spec { name, is_audited, .. } = self.spec();
        is_audited.then(|| {
            self.audit_subject()
                .map_or_else(|| name.to_owned(), |subject| format!("{name} {subject}"))
        })
    }

    /// Wraps the request and its header in the message that is sent to the node.
    fn into_message(self, head: RequestHeader) -> NodeRequest;

    /// Extracts the answer from `response`. Returns `None` if it belongs to another service.
    fn answer_in(response: NodeResponse) -> Option<NodeAnswer<Self::Reply>>;
}

impl NodeClient {
    /// Sends a request of any service. The futures of the generated methods hold several copies of the
    /// request, and are compiled again in each crate that awaits them.
    pub(crate) fn call(
        &self,
        context: Context,
        request: NodeRequest,
    ) -> BoxFuture<'_, Result<NodeResponse, RpcError>> {
        Box::pin(self.0.call(context, request))
    }
}

/// A request about the cluster of a role.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[doc(hidden)]
pub struct RoleRequest {
    /// The role whose cluster the request applies to.
    pub role: Role,
}

/// A resource that one node is in charge of. A client remembers which node answered for the
/// resource, and sends the next request there first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Affinity {
    /// All locks, which are served by the same node.
    Locks,
    /// The queues in the given partition.
    Queues(u8),
    /// All keys of the cache.
    Cache,
}

/// Who may send a request, and how a client sends it: its [`Spec`] and its wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// The minimum right that the caller needs.
    pub needs: Right,
    /// Whether the request may be retried.
    pub idempotency: Idempotency,
    /// How long the request asks the node to wait for an event.
    pub wait: Duration,
    /// See [`Spec::is_slow`].
    pub is_slow: bool,
}

impl Rules {
    /// Returns whether the request is read-only, in which case its effect is never unknown.
    pub fn is_read(self) -> bool {
        self.idempotency == Idempotency::ReadOnly
    }

    /// Returns how long after the request's execution a retry is guaranteed to have no second
    /// effect.
    pub const fn known_for(self) -> Duration {
        self.idempotency.window()
    }

    /// Returns whether the request is a long poll. Long polls use separate connections, so that
    /// thousands of them cannot delay a keep-alive.
    pub const fn is_wait(self) -> bool {
        !self.wait.is_zero()
    }
}
