//! With Redis any node may serve a consumer, so an explanation asks all of them what they have seen.

use std::time::Duration;

use dsync::api::{
    Explain, Explained, QueueReply, QueueRequest, RequestHeader, ServiceRequest as _,
};
use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::work::ActivityReport;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};

use super::RedisQueues;
use crate::roles::queue::explain::{Explains, answer};

/// How long another node has to answer.
const ANSWER: Duration = Duration::from_millis(900);

impl RedisQueues {
    pub(super) async fn explain(
        &self,
        request: Explain,
        until: Instant,
    ) -> Result<QueueReply, Fault> {
        self.check_format(QueueRequest::Explain(request.clone()).spec())?;
        answer(self, &request, until).await
    }

    async fn activity_at(&self, address: String, queues: &[Name]) -> Option<ActivityReport> {
        let (head, until) = (RequestHeader::default(), Instant::now() + ANSWER);
        let request = QueueRequest::Explain(Explain::Activity(queues.to_vec()));
        let asking = self.forwarder.forward_request(&address, &head, request, until);
        let reply = timeout_at(until, asking).await.ok()?.ok()?.result.ok()?;
        if let QueueReply::Explained(Explained::Activity(seen)) = reply { Some(seen) } else { None }
    }
}

impl Explains for RedisQueues {
    fn activity_elsewhere<'a>(
        &'a self,
        queues: &'a [Name],
    ) -> BoxFuture<'a, Vec<Option<ActivityReport>>> {
        let members = self.ring(None).members.into_iter();
        let others = members.filter(|one| one.live && one.node != self.forwarder.node());
        Box::pin(join_all(others.map(|one| self.activity_at(one.address, queues))))
    }

    fn is_memory_full(&self, _: &Name) -> bool {
        false
    }

    fn has_figures(&self) -> bool {
        self.members.owner_elsewhere(0).is_none()
    }
}
