//! Runs the commands of Redis clients.

use std::sync::atomic::AtomicU64;

use dsync_core::cache::executor::Read;
use dsync_core::cache::stream::{PipelineId, Transaction, Write, WriteResult};
use dsync_core::protocol::error::CausedFault;
use dsync_core::resp::table::Intent;
use tokio::time::Instant;

use super::Cache;

impl Cache {
    /// Executes transactions in order, and returns the results of the first ones.
    pub(super) async fn run_transactions(
        &self,
        pipeline: PipelineId,
        transactions: Vec<Transaction>,
        late: Option<u64>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        if transactions.iter().all(Transaction::is_read_only) {
            return self.read_transactions(transactions, until).await;
        }
        for call in transactions.iter().flat_map(|it| it.calls.iter()).filter(|it| !it.is_read()) {
            let (keys, is_use) = (call.keys(), call.intent() != Intent::Remove);
            for key in &keys {
                self.count_write(key, call.size() / keys.len(), is_use);
            }
        }
        let writes: Vec<Write> = transactions.into_iter().map(Write::Transaction).collect();
        if let Some(known) = late {
            let results = vec![WriteResult::Late; writes.len()];
            self.replica.queue_abandoned_writes(pipeline, writes, known);
            return Ok(results);
        }
        self.write_at_leader(pipeline, writes, until).await
    }

    async fn read_transactions(
        &self,
        transactions: Vec<Transaction>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        let late = |_| self.no_answer_fault();
        if let Some(read) = self.replica.run_locally(&transactions, until).await.map_err(late)? {
            return Ok(self.count_reads(read, &self.counters.local));
        }
        let read = Box::pin(self.replica.run_at_leader(transactions, until)).await.map_err(late)?;
        Ok(self.count_reads(read, &self.counters.forwarded))
    }

    /// Runs a transaction that only reads on the replica, if the node can do so at once.
    pub(in crate::roles::cache) fn run_at_once(
        &self,
        transaction: &Transaction,
    ) -> Option<WriteResult> {
        self.count_reads(self.replica.try_run_immediately(transaction)?, &self.counters.local).pop()
    }

    fn count_reads(&self, read: Read, source: &AtomicU64) -> Vec<WriteResult> {
        for (key, is_found) in &read.keys {
            self.count_read(key.as_str(), *is_found, source);
        }
        read.results
    }
}
