//! Queue diagnostics for Redis. Any node may serve a consumer, so activity is collected from all
//! nodes.

use std::time::Duration;

use dsync::api::{
    Explain, Explained, QueueReply, QueueRequest, RequestHeader, ServiceRequest as _,
};
use dsync_core::protocol::error::CausedFault;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};

use super::RedisQueues;
use crate::roles::queue::explain::{Explains, handle_explain_request};

/// Timeout for fetching another node's activity report.
const PEER_TIMEOUT: Duration = Duration::from_millis(900);

impl RedisQueues {
    pub(super) async fn explain(
        &self,
        request: Explain,
        until: Instant,
    ) -> Result<QueueReply, CausedFault> {
        self.check_format(QueueRequest::Explain(request.clone()).spec())?;
        handle_explain_request(self, &request, until).await
    }

    async fn ask_peer(&self, address: String, request: Explain) -> Option<Explained> {
        let head = RequestHeader::default();
        let until = Instant::now() + PEER_TIMEOUT;
        let request = QueueRequest::Explain(request);
        let asking = self.forwarder.forward_request(&address, &head, request, until);
        let reply = timeout_at(until, asking).await.ok()?.ok()?.result.ok()?;
        if let QueueReply::Explained(seen) = reply { Some(seen) } else { None }
    }
}

impl Explains for RedisQueues {
    fn ask_peers(&self, request: Explain) -> BoxFuture<'_, Vec<Option<Explained>>> {
        let members = self.ring(None).members.into_iter();
        let others = members.filter(|one| one.live && one.node != self.forwarder.node());
        Box::pin(join_all(others.map(|one| self.ask_peer(one.address, request.clone()))))
    }

    fn exports_metrics(&self) -> bool {
        self.members.remote_owner(0).is_none()
    }
}
