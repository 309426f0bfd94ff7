//! Handles the requests of a token that is limited to name prefixes. Each request passes four
//! steps:
//!
//! 1. The names that it touches must be within the prefixes: [`scope`].
//! 2. A lease covers locks of any name, so only the token's own sessions are changed: [`own_sessions`].
//! 3. A listing is narrowed to the prefixes.
//! 4. What the reply says of other names is removed: [`redaction`].

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, Explain, KeyRequest, LockReply,
    LockRequest, QueueReply, QueueRequest, RequestHeader, ServiceRequest,
};
use dsync::cache::Selector;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::{Query, QueryResult};
use dsync_ops::Served;
use tokio::time::Instant;

use super::scope::{self, NameScope};
use super::{Dispatch, ScopedClient, own_sessions, redaction};
use crate::inbound::replies::Budgeted;

/// The result of a request.
pub(super) type Asked<R> = Result<Served<<R as ServiceRequest>::Reply>, CausedFault>;

/// Finds the items of a listing in a reply, and whether more follow.
type FindPage<Reply, T> = fn(&mut Reply) -> Option<(&mut Vec<T>, &mut bool)>;

/// The context of one request from a prefix-limited token.
pub(in crate::gateways) struct Limited<'a> {
    pub(super) node: &'a ScopedClient,
    pub(super) prefixes: &'a [String],
    pub(super) head: &'a RequestHeader,
    pub(super) until: Instant,
}

/// How the requests of a service are kept within the prefixes of a token.
pub(in crate::gateways) trait Confined: Budgeted {
    /// Returns the prefixes of the service's names that the caller is limited to, if any.
    fn prefixes(node: &ScopedClient) -> Option<&[String]> {
        node.prefixes()
    }

    /// Returns the names that the request reads or changes.
    fn scope(&self) -> NameScope<'_>;

    /// Sends the request, whose names have already been checked.
    fn send(self, limited: &Limited<'_>) -> impl Future<Output = Asked<Self>> + Send;

    /// Removes information about other names from the reply.
    fn redact(reply: &mut Self::Reply, limited: &Limited<'_>);
}

impl Limited<'_> {
    /// Checks a request's names, sends it, and redacts the reply.
    pub(super) async fn ask<R: Confined>(&self, request: R) -> Asked<R> {
        self.node.check_scope(&request.scope(), Some(self.prefixes))?;
        let mut served = request.send(self).await.map_err(redaction::redact_fault)?;
        R::redact(&mut served.reply, self);
        Ok(served)
    }

    /// Sends a request without checking or redacting anything.
    pub(super) async fn send<R: Dispatch>(&self, request: R) -> Asked<R> {
        self.node.send(request, self.head, self.until).await
    }

    /// Returns whether `name` is within the token's prefixes.
    pub(super) fn can_access(&self, name: impl AsRef<str>) -> bool {
        NameScope::All(name.as_ref()).is_within(self.prefixes)
    }

    /// Builds one page of a listing by concatenating the listings of the token's prefixes.
    async fn list<R: Dispatch, T: Send>(
        &self,
        wanted: &str,
        limit: u32,
        request: impl Fn(String) -> R + Send,
        page: FindPage<R::Reply, T>,
    ) -> Asked<R> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).max(1);
        let mut prefixes = scope::intersect_prefixes(wanted, self.prefixes).into_iter().peekable();
        let mut earlier = Vec::new();
        while let Some(prefix) = prefixes.next() {
            let mut served = self.send(request(prefix.to_owned())).await?;
            let Some((items, more)) = page(&mut served.reply) else { return Ok(served) };
            earlier.append(items);
            *more |= earlier.len() > limit;
            if *more || prefixes.peek().is_none() {
                earlier.truncate(limit);
                *items = earlier;
                return Ok(served);
            }
        }
        Err(CausedFault::new(
            dsync_core::Code::Denied,
            "this token has no access to the requested names",
        ))
    }
}

impl Confined for LockRequest {
    fn scope(&self) -> NameScope<'_> {
        scope::lock_request_scope(self)
    }

    async fn send(self, limited: &Limited<'_>) -> Asked<Self> {
        let Self::List { prefix, waiting, after, limit } = self else {
            return own_sessions::send(limited, self).await;
        };
        let request = |prefix| Self::List { prefix, waiting, after: after.clone(), limit };
        limited
            .list(&prefix, limit, request, |reply| {
                if let LockReply::Locks { items, more } = reply {
                    Some((items, more))
                } else {
                    None
                }
            })
            .await
    }

    fn redact(reply: &mut LockReply, limited: &Limited<'_>) {
        redaction::redact_lock_reply(reply, limited);
    }
}

impl Confined for QueueRequest {
    fn scope(&self) -> NameScope<'_> {
        scope::queue_request_scope(self)
    }

    async fn send(self, limited: &Limited<'_>) -> Asked<Self> {
        if let Self::Explain(Explain::All { .. }) = self {
            let prefixes = Some(limited.prefixes.to_vec());
            return limited.send(Self::Explain(Explain::All { prefixes })).await;
        }
        let Self::Read(Query::Queues { prefix, after, limit }) = self else {
            return limited.send(self).await;
        };
        let request = |prefix| Self::Read(Query::Queues { prefix, after: after.clone(), limit });
        limited
            .list(&prefix, limit, request, |reply| {
                let QueueReply::Seen { seen: QueryResult::Queues { items, more }, .. } = reply
                else {
                    return None;
                };
                Some((items, more))
            })
            .await
    }

    fn redact(reply: &mut QueueReply, limited: &Limited<'_>) {
        redaction::redact_queue_reply(reply, limited);
    }
}

impl Confined for CacheRequest {
    fn prefixes(node: &ScopedClient) -> Option<&[String]> {
        node.key_prefixes()
    }

    fn scope(&self) -> NameScope<'_> {
        scope::cache_request_scope(self)
    }

    async fn send(self, limited: &Limited<'_>) -> Asked<Self> {
        let Self::Key(KeyRequest::Keys { of: Selector::Prefix(prefix), after, limit }) = self
        else {
            return limited.send(self).await;
        };
        let request = |prefix| {
            Self::Key(KeyRequest::Keys {
                of: Selector::Prefix(prefix),
                after: after.clone(),
                limit,
            })
        };
        limited
            .list(&prefix, limit, request, |reply| {
                if let CacheReply::Keys { items, more } = reply {
                    Some((items, more))
                } else {
                    None
                }
            })
            .await
    }

    /// Redacts only the per-key errors, because no key refers to another key.
    fn redact(reply: &mut CacheReply, _: &Limited<'_>) {
        let CacheReply::Done(results) = reply else { return };
        for fault in results.iter_mut().filter_map(|result| result.as_mut().err()) {
            *fault = redaction::redact_fault(fault.clone().into()).into();
        }
    }
}

impl Confined for AdminRequest {
    fn scope(&self) -> NameScope<'_> {
        scope::admin_request_scope(self)
    }

    async fn send(self, limited: &Limited<'_>) -> Asked<Self> {
        limited.send(self).await
    }

    fn redact(reply: &mut AdminReply, _: &Limited<'_>) {
        redaction::redact_admin_reply(reply);
    }
}
