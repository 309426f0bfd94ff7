//! Runs schedules with Redis.
//!
//! Every script call returns its queue's alarm (the next due time), and any node that has seen an
//! alarm acts on it. A queue's owner learns all its alarms when it checks its queues.

use std::time::Duration;

use dsync::api::{NodeAnswer, QueueReply, QueueRequest, RequestHeader};
use dsync_core::Effect;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Query, QueryResult, partition_of};
use dsync_core::schedule::ScheduleRequest;
use futures::FutureExt as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::dispatch::Dispatch;
use super::{MAINTAIN_BATCH, MAINTAIN_PAUSE, OWNER_TIMEOUT, RedisQueues};
use crate::roles::queue::schedules::{self, ScheduleHost};
use crate::roles::queue::serve::QueueService;
use crate::roles::queue::time_of_day::{OtherClocks, Reading, TimeOfDay, read_node_clock};

/// Alarms are read again after this time, so that those of deleted schedules do not pile up.
const RENEW: Duration = Duration::from_secs(300);

impl RedisQueues {
    /// Executes a schedule request on the queue's owner, or on this node if the owner does not
    /// reply.
    pub(super) async fn schedule(
        &self,
        head: &RequestHeader,
        queue: Name,
        request: ScheduleRequest,
        until: Instant,
    ) -> NodeAnswer<QueueReply> {
        let owner = self.members.remote_owner(partition_of(&queue)).filter(|_| head.hops == 0);
        let mut is_in_doubt = false;
        if let Some((_, address)) = owner {
            let whole = QueueRequest::Schedule { queue: queue.clone(), request: request.clone() };
            let patient = until.min(Instant::now() + OWNER_TIMEOUT * 2);
            let sent = self.forwarder.forward_request(&address, head, whole, patient).await;
            let answer = sent.unwrap_or_else(|fault| self.forwarder.wrap_local_result(Err(fault)));
            match &answer.result {
                Err(fault) if fault.retryable => is_in_doubt = fault.effect == Effect::Unknown,
                Ok(_) | Err(_) => return answer,
            }
        }
        let here = async {
            self.check_format(request.spec())?;
            let until = head.expiry.instant().map_or(until, |expires| expires.min(until));
            schedules::handle_schedule_request(self, &queue, &request, head.request_id, until).await
        };
        let doubted = |fault: CausedFault| {
            let effect =
                if is_in_doubt && fault.retryable { Effect::Unknown } else { fault.effect };
            CausedFault { effect, ..fault }
        };
        self.forwarder.wrap_local_result(here.await.map_err(doubted))
    }

    pub(super) async fn run_alarm_refresh_loop(self) {
        loop {
            sleep(RENEW).await;
            for some in self.alarms(usize::MAX).chunks(MAINTAIN_BATCH) {
                for (_, queue) in some {
                    self.refresh_alarm(queue);
                }
                sleep(MAINTAIN_PAUSE).await;
            }
        }
    }
}

impl OtherClocks for RedisQueues {
    fn other_clocks(&self) -> Vec<Reading<'_>> {
        // A script call for any queue returns Redis's time, and does not create the queue.
        let redis = async { self.sweep(&Name::parse("queue", "clock").ok()?).await.ok().flatten() };
        let view = self.members.watch_view();
        let view = view.borrow();
        let others = view
            .beats
            .iter()
            .filter(|beat| beat.is_live() && beat.node.as_str() != self.forwarder.node());
        let nodes = others.map(|beat| read_node_clock(&self.forwarder, beat.address.clone()));
        nodes.chain([redis.boxed()]).collect()
    }
}

impl ScheduleHost for RedisQueues {
    type Store = Dispatch;

    fn service(&self) -> &QueueService<Dispatch> {
        &self.service
    }

    fn time_of_day(&self) -> &TimeOfDay {
        &self.time_of_day
    }

    async fn query(&self, query: &Query, until: Instant) -> Result<QueryResult, CausedFault> {
        let seen = timeout_at(until, Box::pin(self.read(query))).await;
        let late =
            || self.link.unresponsive_fault(CausedFault::unavailable, "did not answer in time");
        seen.unwrap_or_else(|_| Err(late()))
    }

    /// Always succeeds, because the script itself refuses jobs while Redis is full.
    fn check_capacity(&self, _: &Name) -> Result<(), CausedFault> {
        Ok(())
    }

    fn alarms(&self, max: usize) -> Vec<(u64, Name)> {
        self.service.store.alarms().lock().first(max)
    }

    /// Forgets the alarm and triggers a check, which the dispatcher retries until Redis has
    /// returned the new alarm.
    fn refresh_alarm(&self, queue: &Name) {
        self.service.store.alarms().lock().forget(queue);
        self.service.store.check_deadlines(queue);
    }
}
