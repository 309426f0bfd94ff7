//! Wall-clock time with Raft.
//!
//! The leader runs all schedules, and records the offset between wall-clock time and cluster time
//! in the log. Jobs that were pushed for an absolute time become due according to that offset.

use std::time::Duration;

use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Query, QueryResult};
use tokio::time::Instant;

use super::{QueueState, RaftQueues};
use crate::raft::ProposeError;
use crate::roles::leader::read_fault;
use crate::roles::proposer::Proposer;
use crate::roles::queue::BUDGET;
use crate::roles::queue::schedules::ScheduleHost;
use crate::roles::queue::serve::QueueService;
use crate::roles::queue::time_of_day::{OtherClocks, Reading, TimeOfDay, read_node_clock};

/// The clock offset in the log is updated when its error exceeds this value.
const OFFSET_ERROR_MAX_MS: u64 = 200;
/// Interval between checks of the clock offset.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl RaftQueues {
    /// Keeps the clock offset accurate while jobs depend on it. The offset drifts because cluster
    /// time stops while there is no leader.
    pub(super) async fn run_clock_sync_loop(self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let leads = self.engine().leader_time().is_some();
            if leads
                && self.engine().peek(|state| state.machine.has_instants())
                && let Err(fault) = self.update_clock_offset(Instant::now() + BUDGET).await
            {
                tracing::debug!(
                    "cannot synchronise the queue clock with the wall clock: {}",
                    fault.message
                );
            }
        }
    }

    /// Writes the current clock offset to the log, if the logged offset is too inaccurate.
    pub(super) async fn update_clock_offset(&self, until: Instant) -> Result<(), CausedFault> {
        let now_ms = self.time_of_day.now_ms(self).await?;
        let deposed = || read_fault(ProposeError::NotLeader);
        let (_, cluster_ms) = self.engine().leader_time().ok_or_else(deposed)?;
        let offset_ms = now_ms.wrapping_sub(cluster_ms).cast_signed();
        let logged_ms = self.engine().peek(|state| state.machine.clock_offset_ms());
        if logged_ms.abs_diff(offset_ms) <= OFFSET_ERROR_MAX_MS {
            return Ok(());
        }
        let any = Name::parse("queue", "clock")?;
        let command = Command::SetClock { offset_ms };
        let set = self.service.execute_command(&any, &command, None, Duration::ZERO, until);
        set.await.map(drop).map_err(crate::roles::queue::without_effect)
    }
}

impl OtherClocks for RaftQueues {
    fn other_clocks(&self) -> Vec<Reading<'_>> {
        let forwarder = self.to_leader.forwarder();
        // Deduplicate by name: a node that replaces a lost disk is temporarily listed as two
        // members, but has only one clock.
        let mut names = std::collections::BTreeSet::from([forwarder.node().to_owned()]);
        let members = self.engine().members().into_iter();
        let others = members.filter(|(member, _)| names.insert(member.node.clone()));
        others
            .map(|(member, _)| read_node_clock(forwarder, forwarder.address_of(&member)))
            .collect()
    }
}

impl ScheduleHost for RaftQueues {
    type Store = Proposer<QueueState>;

    fn service(&self) -> &QueueService<Self::Store> {
        &self.service
    }

    fn time_of_day(&self) -> &TimeOfDay {
        &self.time_of_day
    }

    async fn query(&self, query: &Query, until: Instant) -> Result<QueryResult, CausedFault> {
        let within = until.saturating_duration_since(Instant::now());
        let now = self.engine().leader_time().map_or(0, |(_, t)| t);
        let look = |state: &QueueState| state.machine.query(now, query);
        self.engine().read(within, look).await.map_err(read_fault)
    }

    fn check_capacity(&self, queue: &Name) -> Result<(), CausedFault> {
        self.admit_push(queue, 0, false).map(drop)
    }

    fn alarms(&self, max: usize) -> Vec<(u64, Name)> {
        if self.engine().leader_time().is_none() {
            return Vec::new();
        }
        let own = |(at, queue): (u64, &Name)| (at, queue.clone());
        self.engine().peek(|state| state.machine.alarms().take(max).map(own).collect())
    }

    /// Does nothing, because the state machine always has the current alarms.
    fn refresh_alarm(&self, _: &Name) {}
}
