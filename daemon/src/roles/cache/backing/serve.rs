//! Serves the requests to the store at the leader.

use std::sync::atomic::Ordering;

use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest, Task,
};
use dsync_core::cache::elements::Contents;
use dsync_core::cache::executor::{Expired, Read};
use dsync_core::cache::readers::Time;
use dsync_core::cache::stream::{BatchResult, Transaction, WriteBatch};
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use tokio::time::{Instant, timeout_at};

use super::state::BackingState;
use super::{RaftBacking, Reading, closed_fault};
use crate::roles::leader::{no_leader_fault, node_stopping_fault, read_fault};

impl RaftBacking {
    /// Synchronises the store's clock with the leader's wall clock, if any stored key has an
    /// absolute expiry time.
    async fn sync_clock(&self, until: Instant) -> Result<(), CausedFault> {
        let engine = self.engine();
        let leader_time = || engine.leader_time().ok_or_else(|| no_leader_fault(Role::Cache));
        let (term, _) = leader_time()?;
        if self.caught_up_term.load(Ordering::Relaxed) != term {
            let within = until.saturating_duration_since(Instant::now());
            engine.read(within, |_| ()).await.map_err(read_fault)?;
            self.caught_up_term.store(term, Ordering::Relaxed);
        }
        let (_, now) = leader_time()?;
        let wall_ms = self.to_leader.forwarder().wall_ms();
        let correction = engine.peek(|state| state.machine.clock_correction(now, wall_ms));
        let Some(command) = correction else { return Ok(()) };
        let done = self.execute_task(Task::Log(command), until).await;
        done.map(drop).map_err(|fault| CausedFault::unavailable(fault.message))
    }

    /// Serves a request at this node, which is the leader.
    ///
    /// # Cancel safety
    /// If the future is dropped, a `Do` may or may not take effect.
    pub(crate) async fn serve_locally(
        &self,
        ask: &StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        let received_ms = self.now_ms();
        // A lease renewal must not wait for a log write.
        if !matches!(ask, StoreRequest::Report(_)) {
            self.sync_clock(until).await?;
        }
        let opens = matches!(ask, StoreRequest::Do(Task::Log(Command::Open | Command::Import(_))));
        if !opens && !self.published.is_open() {
            return Err(closed_fault());
        }
        match ask {
            StoreRequest::Do(Task::Write(batch)) => {
                self.execute_batch(WriteBatch { received_ms, ..batch.clone() }, until).await
            }
            StoreRequest::Read(transactions) => {
                Box::pin(self.answer_read(transactions, until)).await.map(StoreReply::Read)
            }
            StoreRequest::Do(task) => {
                let reply = StoreReply::Done(self.execute_task(task.clone(), until).await?);
                let index =
                    self.engine().peek(|it| it.changes().dependency_of_task(&it.machine, task));
                let stable = self.wait_until_stable(index, until).await;
                stable.map(|()| reply).map_err(|fault| CausedFault::unknown(fault.message))
            }
            StoreRequest::Report(report) => {
                self.answer_report(report, until).await.map(StoreReply::Reported)
            }
            StoreRequest::Look(query) => {
                self.answer_query(query, until).await.map(StoreReply::Found)
            }
        }
    }

    async fn execute_batch(
        &self,
        batch: WriteBatch,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        let CommandResult::Executed(result) = self.execute_task(Task::Write(batch), until).await?
        else {
            return Err(CausedFault::unknown("the leader got an unexpected result"));
        };
        if let BatchResult::Done { index, .. } = &result {
            // Holding the reply usually saves the requesting node a separate call for the stable
            // index.
            self.hold_reply_until_stable(*index).await;
        }
        Ok(StoreReply::Executed(result, self.stable.known()))
    }

    async fn execute_task(&self, task: Task, until: Instant) -> Result<CommandResult, CausedFault> {
        let Ok(done) = timeout_at(until, self.proposer.submit(Some(task))).await else {
            return Err(CausedFault::unknown("the quorum did not answer in time"));
        };
        done?.ok_or_else(|| {
            CausedFault::unavailable("the cache changed while the write was prepared")
        })
    }

    /// Logs an entry that advances the time. It goes through the proposer, because any other entry
    /// makes the writes in flight fail their guard.
    async fn log_time(&self, until: Instant) -> Result<(), CausedFault> {
        match timeout_at(until, self.proposer.submit(None)).await {
            Ok(done) => done
                .map(drop)
                .map_err(|why| CausedFault::unavailable(CausedFault::from(why).message)),
            Err(_) => Err(CausedFault::unavailable("the quorum did not answer in time")),
        }
    }

    /// Runs Redis commands that only read. Expired keys are treated as in [`Self::answer_query`].
    async fn answer_read(
        &self,
        transactions: &[Transaction],
        until: Instant,
    ) -> Result<Read, CausedFault> {
        let engine = self.engine();
        loop {
            let within = until.saturating_duration_since(Instant::now());
            let cluster_ms = engine.leader_time().map_or(0, |(_, t)| t);
            let begin = |state: &BackingState| {
                let time = Time {
                    cluster_ms,
                    unix_ms: state
                        .machine
                        .unix_ms(cluster_ms, self.to_leader.forwarder().wall_ms()),
                };
                Reading::begin(state, time, transactions)
            };
            let reading = engine.read(within, begin).await.map_err(read_fault)?;
            let (read, index) =
                reading.finish(engine, transactions).await.ok_or_else(node_stopping_fault)?;
            if read.expiry != Expired::ByClock {
                return self.wait_until_stable(index, until).await.map(|()| read);
            }
            self.log_time(until).await?;
        }
    }

    /// Reads a key. If a value has expired by this leader's clock but not yet by the log, an entry
    /// removes it before the read is answered. Otherwise it would reappear with the next leader,
    /// whose clock starts at the end of the log.
    async fn answer_query(
        &self,
        query: &Query,
        until: Instant,
    ) -> Result<QueryResult, CausedFault> {
        let mut query = query.clone();
        loop {
            let (found, index) = self.query_state(&query, until).await?;
            match found {
                Ok((found, false)) => {
                    return self.wait_until_stable(index, until).await.map(|()| found);
                }
                Ok((_, true)) => {}
                Err(rest) => {
                    query = rest;
                    continue;
                }
            }
            self.log_time(until).await?;
        }
    }

    /// Returns the result of [`run_query`], and the index that it depends on.
    async fn query_state(
        &self,
        query: &Query,
        until: Instant,
    ) -> Result<(Result<(QueryResult, bool), Query>, u64), CausedFault> {
        let within = until.saturating_duration_since(Instant::now());
        let now = self.engine().leader_time().map_or(0, |(_, t)| t);
        let look = |state: &BackingState| {
            (
                run_query(state, now, query),
                state.changes().dependency_of_query(&state.machine, query),
            )
        };
        self.engine().read(within, look).await.map_err(read_fault)
    }
}

/// Runs `query` at time `now`. The returned flag is true if a value has expired by `now`, but not
/// yet by the time of the last log entry. `Err` holds the query to continue with.
fn run_query(state: &BackingState, now: u64, query: &Query) -> Result<(QueryResult, bool), Query> {
    let found = state.machine.execute_query_bounded(now, query)?;
    let missing = missing_keys(&found);
    let over =
        missing.contains(&true) && missing_keys(&state.machine.execute_query(0, query)) != missing;
    Ok((found, over))
}

/// Returns for each key in a result whether it is missing.
fn missing_keys(found: &QueryResult) -> Vec<bool> {
    if let QueryResult::Items(items) = found {
        return items.iter().map(|held| held.value.is_none()).collect();
    }
    if let QueryResult::Elements(contents) = found {
        return vec![*contents == Contents::Missing];
    }
    let QueryResult::Item { item, .. } = found else { return Vec::new() };
    vec![item.value.is_none()]
}
