//! What nodes and clients must know of a request, whatever service it is for.

use std::time::Duration;

use dsync_core::access::Right;
use dsync_core::format::Format;
use futures::future::BoxFuture;
use tarpc::client::RpcError;
use tarpc::context::Context;

use super::{Answer, NodeClient, NodeRequest, NodeResponse, RequestHeader};

/// A request of a client. `rights.rs` has them all.
pub trait ServiceRequest: Clone + Send + Sync {
    /// What it is answered with.
    type Reply: Send;

    /// Who may send it, how long it may wait and how often it may be sent. Each variant is named: a new one
    /// must be thought of.
    fn rules(&self) -> Rules;

    /// The line for the audit log after the request was admitted. `None` for requests that take
    /// nothing away, or that continue one that was already logged.
    fn audit(&self) -> Option<String>;

    /// What it is about, if one node is in charge of that.
    fn affinity(&self) -> Option<Affinity>;

    /// The first format whose nodes can read this request.
    fn since(&self) -> Format {
        Format::FIRST
    }

    /// The message that carries it.
    fn into_message(self, head: RequestHeader) -> NodeRequest;

    /// Its answer, unless the response is that of another service.
    fn answer_in(response: NodeResponse) -> Option<Answer<Self::Reply>>;
}

impl NodeClient {
    /// Sends a request of any service. The generated methods hold it several times, and are compiled in each
    /// crate that awaits them.
    pub(crate) fn call(
        &self,
        context: Context,
        request: NodeRequest,
    ) -> BoxFuture<'_, Result<NodeResponse, RpcError>> {
        Box::pin(self.0.call(context, request))
    }
}

/// What one node is in charge of: whoever answers is worth going to directly next time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Affinity {
    /// All locks.
    Locks,
    /// The queues of that partition.
    Queues(u8),
    /// All keys of the cache.
    Cache,
}

/// What sending a request again does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// Nothing, as the first time: it only reads.
    Read,
    /// Nothing more, however late: it renews a lease, or names what never comes again.
    Harmless,
    /// Nothing more for this long after it was executed: then the cluster has forgotten it.
    Known(Duration),
    /// Perhaps the same once more.
    Harmful,
}

/// What may be done with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// The least right that its caller needs.
    pub needs: Right,
    /// What sending it again does.
    pub repetition: Idempotency,
    /// It asks the node to wait so long for something to happen.
    pub wait: Duration,
    /// It may take as long as its caller has time. Else a node that says nothing for a while is given up for
    /// another one.
    pub is_slow: bool,
}

impl Rules {
    const fn new(needs: Right, repetition: Idempotency) -> Self {
        Self { needs, repetition, wait: Duration::ZERO, is_slow: false }
    }

    /// It only reads.
    pub(super) const fn read(needs: Right) -> Self {
        Self::new(needs, Idempotency::Read)
    }

    /// It changes something, once, however often it is sent.
    pub(super) const fn change(needs: Right) -> Self {
        Self::new(needs, Idempotency::Harmless)
    }

    /// It changes something, once, as long as the cluster knows it again.
    pub(super) const fn known(needs: Right, known_for: Duration) -> Self {
        Self::new(needs, Idempotency::Known(known_for))
    }

    /// It changes something each time. Nobody else may be asked for that, so the node gets all the time there
    /// is.
    pub(super) const fn once(needs: Right) -> Self {
        Self::new(needs, Idempotency::Harmful).slow()
    }

    /// It waits for so many milliseconds.
    pub(super) const fn waits(self, ms: u64) -> Self {
        Self { wait: Duration::from_millis(ms), ..self }
    }

    /// It may take its time.
    pub(super) const fn slow(self) -> Self {
        Self { is_slow: true, ..self }
    }

    /// Whether it only reads, so that its effect is never unknown.
    pub fn is_read(self) -> bool {
        self.repetition == Idempotency::Read
    }

    /// How long after its execution a repetition has no second effect.
    pub const fn known_for(self) -> Duration {
        match self.repetition {
            Idempotency::Read | Idempotency::Harmless => Duration::MAX,
            Idempotency::Known(known_for) => known_for,
            Idempotency::Harmful => Duration::ZERO,
        }
    }

    /// It waits at the node. Such requests have connections of their own: thousands of them must not keep a
    /// keep-alive waiting.
    pub const fn is_wait(self) -> bool {
        !self.wait.is_zero()
    }
}
