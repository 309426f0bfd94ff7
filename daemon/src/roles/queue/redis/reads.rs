//! Answers queries from Redis.

use dsync_core::Code;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{
    Call, Calls, Reply, decode, decode_query, encode_query, follow_up_call,
};
use dsync_core::queue::{Query, QueryResult};
use futures::future::join_all;

use super::RedisQueues;
use crate::roles::queue::without_effect;
use crate::store::redis::Script;

/// Maximum number of calls in parallel for one query, so that other requests are not delayed.
const READ_CONCURRENCY: usize = 8;

impl RedisQueues {
    /// Processes the expired leases and delays of a queue. Returns the current Redis time.
    pub(super) async fn sweep(&self, queue: &Name) -> Result<Option<u64>, CausedFault> {
        let sweep = Calls::new(queue, &[]).call(None);
        let swept = self.link.run(&self.reads.0, &sweep).await.map_err(without_effect)?;
        let done = decode(&[], swept)
            .inspect(|done| self.service.metrics.record_store_job_events(&done.happened));
        Ok(done.ok().map(|done| done.now_ms))
    }

    pub(super) async fn read(&self, query: &Query) -> Result<QueryResult, CausedFault> {
        self.check_format(query.spec())?;
        if let Some(queue) = query.queue() {
            self.sweep(queue).await?;
        }
        let reads = &self.reads.1;
        let calls = encode_query(query, None);
        let mut replies = Vec::with_capacity(calls.len());
        for some in calls.chunks(READ_CONCURRENCY) {
            for parts in join_all(some.iter().map(|call| self.read_all(reads, call))).await {
                replies.extend(parts.map_err(without_effect)?);
            }
        }
        decode_query(query, replies).map_err(|why| CausedFault::new(Code::Internal, why))
    }

    /// Executes one call and its follow-up calls.
    async fn read_all(&self, reads: &Script, call: &Call) -> Result<Vec<Reply>, CausedFault> {
        let mut replies = Vec::new();
        let mut next = Some(call.clone());
        while let Some(call) = next {
            let reply = self.link.run(reads, &call).await?;
            next = follow_up_call(&call, &reply);
            replies.push(reply);
        }
        Ok(replies)
    }
}
