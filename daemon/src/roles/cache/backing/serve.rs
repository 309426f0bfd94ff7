//! Serves the requests to the store at the leader.

use std::sync::atomic::Ordering;

use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest,
};
use dsync_core::cache::stream::{BatchResult, WriteBatch};
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use tokio::time::Instant;

use super::state::{BackingState, noop};
use super::{RaftBacking, closed_fault};
use crate::roles::leader::{no_leader_fault, read_fault};

impl RaftBacking {
    /// Synchronises the store's clock with the leader's wall clock, if `request` or any stored key
    /// use an absolute expiry time.
    async fn sync_clock(&self, request: &StoreRequest, until: Instant) -> Result<(), CausedFault> {
        let engine = self.engine();
        let leader_time = || engine.leader_time().ok_or_else(|| no_leader_fault(Role::Cache));
        let (term, _) = leader_time()?;
        if self.caught_up_term.load(Ordering::Relaxed) != term {
            let within = until.saturating_duration_since(Instant::now());
            engine.read(within, |_| ()).await.map_err(read_fault)?;
            self.caught_up_term.store(term, Ordering::Relaxed);
        }
        let sets_absolute_expiry =
            matches!(request, StoreRequest::Do(command) if command.uses_wall_clock());
        let (_, now) = leader_time()?;
        let wall_ms = self.to_leader.forwarder().wall_ms();
        let correction =
            engine.peek(|state| state.machine.clock_correction(now, wall_ms, sets_absolute_expiry));
        let Some(command) = correction else { return Ok(()) };
        let done = self.execute_command(command, until).await;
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
            self.sync_clock(ask, until).await?;
        }
        let opens = matches!(ask, StoreRequest::Do(Command::Open | Command::Import(_)));
        if !opens && !self.published.is_open() {
            return Err(closed_fault());
        }
        match ask {
            StoreRequest::Do(Command::Batch(batch)) => {
                self.execute_batch(WriteBatch { received_ms, ..batch.clone() }, until).await
            }
            StoreRequest::Do(command) => {
                let reply = self.execute_command(command.clone(), until).await?;
                let index = self
                    .engine()
                    .peek(|it| it.changes().dependency_of_command(&it.machine, command));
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
        mut batch: WriteBatch,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if self.engine().check_room().is_err() {
            batch.refuse_new_data();
        }
        let reply = self.execute_command(Command::Batch(batch), until).await?;
        let StoreReply::Done(CommandResult::Batch(result)) = reply else { return Ok(reply) };
        if let BatchResult::Done { index, .. } = &result {
            // Holding the reply usually saves the requesting node a separate call for the stable
            // index.
            self.hold_reply_until_stable(*index).await;
        }
        Ok(StoreReply::Executed(result, self.stable.known()))
    }

    /// Returns the result with which to refuse new data if the disks or the memory are full.
    fn refusal_if_full(&self) -> Option<CommandResult> {
        self.engine().check_room().err()?;
        // Report a full disk or full memory as a full cache, because to the caller they all mean
        // that no further value fits.
        let used = self.engine().peek(|state| state.machine.used_bytes());
        Some(CommandResult::Full { used, limit: used })
    }

    async fn execute_command(
        &self,
        command: Command,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if matches!(command, Command::Claim { .. })
            && let Some(full) = self.refusal_if_full()
        {
            return Ok(StoreReply::Done(full));
        }
        let proposed = self.proposer.submit(command);
        match tokio::time::timeout_at(until, proposed).await {
            Ok(done) => Ok(StoreReply::Done(done?)),
            Err(_) => Err(CausedFault::unknown("the quorum did not answer in time")),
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
            let entry = noop(self.limit.bytes());
            match tokio::time::timeout_at(until, self.engine().propose(&entry)).await {
                Ok(dropped) => drop(dropped.map_err(read_fault)?),
                Err(_) => {
                    return Err(CausedFault::unavailable("the quorum did not answer in time"));
                }
            }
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
    let QueryResult::Item { item, .. } = found else { return Vec::new() };
    vec![item.value.is_none()]
}
