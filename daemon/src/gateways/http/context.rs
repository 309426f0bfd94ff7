//! The request context that is passed to the handler of a route.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::Code;
use dsync_ops::parameters::Given;
use dsync_ops::{Answer, Error, Parameters, Result};
use http::HeaderMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Sampler;
use super::backend::HttpBackend;
use super::reply::Reply;

/// Maximum wait of one request. Many proxies time out requests after 30 s.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(20);

/// The context of one authenticated request.
pub(super) struct Context {
    pub(super) backend: HttpBackend,
    pub(super) given: Given,
    pub(super) headers: HeaderMap,
    /// Permits for requests that wait, shared by all connections.
    pub(super) waits: Arc<Semaphore>,
    /// The sampler of the queues' recent job counts.
    pub(super) sampler: Arc<Sampler>,
}

impl Context {
    /// Parses the parameters of the request.
    pub(super) fn parameters<P: Parameters>(&self) -> Result<P> {
        P::read(&self.given)
    }

    /// Builds the reply for `answer`.
    pub(super) fn reply<A: Answer>(&self, answer: &A) -> Reply {
        if A::IS_FREQUENT
            && matches!(self.given.field(), Ok(None))
            && let Some(reply) = Reply::serialize_if_small(answer)
        {
            return reply.with_served_by(self.backend.served_by());
        }
        Reply::from_document(answer.document(), self.backend.served_by())
    }

    /// Extends the request's deadline by `wait`, and takes a permit for waiting unless `wait` is
    /// zero.
    ///
    /// # Errors
    /// Fails if too many requests are already waiting.
    pub(super) fn wait(&mut self, wait: Duration) -> Result<Option<OwnedSemaphorePermit>> {
        self.backend.until += wait;
        if wait.is_zero() {
            return Ok(None);
        }
        Arc::clone(&self.waits).try_acquire_owned().map(Some).map_err(|_| {
            Error::new(
                Code::LimitReached,
                "too many requests are waiting at this node (the limit is half of MAX_CLIENTS)",
            )
            .hint("retry on another node, or without the wait parameter")
            .retryable()
        })
    }
}
