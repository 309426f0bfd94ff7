//! Reads the members' wall clocks, and holds reads and writes back until the time that passed in an
//! outage is in the log. [`dsync_core::raft::downtime`] decides.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{RaftCall, RaftReply};
use dsync_core::node::RaftId;
use dsync_core::raft::downtime::{ClockRecord, ClockRun, WallOffset};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Core, ProposeError};
use crate::raft::state::replica::{Kind, encode};
use crate::raft::types::RaftNode;

/// How often a serving leader reads the clocks. If they are set less than this before an outage, the
/// step counts as part of the outage.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for connecting to a member, and for its reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the replies of a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for further clocks once a majority has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(250);
/// How often the clocks are read after an outage before the leader serves without them.
const READ_ATTEMPTS: usize = 3;
/// Pause after a failed attempt, and between two checks of a waiting request.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Tracks whether this leader has accounted for all time that its clock has missed.
#[derive(Debug)]
pub(super) struct Downtime {
    /// False for a state machine that only uses cluster time.
    is_counted: bool,
    /// The latest run of the clock whose preceding outage is accounted for.
    corrected: watch::Sender<Option<ClockRun>>,
    /// Notified when a request waits for a correction.
    wanted: Notify,
}

impl Downtime {
    pub(super) fn new(is_counted: bool) -> Self {
        Self { is_counted, corrected: watch::Sender::new(None), wanted: Notify::new() }
    }

    fn is_corrected(&self, run: ClockRun) -> bool {
        self.corrected.borrow().is_some_and(|corrected| run.continues(corrected))
    }
}

impl Core {
    /// Waits until the applied state includes the time that has passed in outages, so that nothing
    /// is served that has expired in one.
    ///
    /// # Errors
    /// [`ProposeError::NotAppended`] if this node is not the leader.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_downtime_correction(&self) -> Result<(), ProposeError> {
        let downtime = &self.inner.downtime;
        while downtime.is_counted && self.stores_downtime() {
            if downtime.is_corrected(self.inner.clock_run().ok_or(ProposeError::NotAppended)?) {
                break;
            }
            let mut corrected = downtime.corrected.subscribe();
            downtime.wanted.notify_one();
            // Poll as well, because the end of the leadership is not announced here. The timer is
            // boxed to keep the future of every request small.
            drop(Box::pin(timeout(RETRY_PAUSE, corrected.changed())).await);
        }
        Ok(())
    }

    /// Keeps the offset of the wall clocks in the log current whenever this node leads. Never
    /// returns.
    pub(crate) async fn track_downtime(&self) {
        let downtime = &self.inner.downtime;
        if !downtime.is_counted {
            return std::future::pending().await;
        }
        loop {
            let result = match self.inner.clock_run().filter(|_| self.stores_downtime()) {
                Some(run) if downtime.is_corrected(run) => tokio::select! {
                    biased;
                    () = downtime.wanted.notified() => continue,
                    result = self.follow_wall_clocks() => result,
                },
                Some(_) => self.correct_downtime().await,
                None => Ok(()),
            };
            if let Err(error) = result {
                tracing::debug!(%error, "the offset of the wall clocks was not recorded");
                sleep(RETRY_PAUSE).await;
            }
            drop(timeout(READ_INTERVAL, downtime.wanted.notified()).await);
        }
    }

    /// Logs the time that cluster time has missed, and releases the waiting requests.
    async fn correct_downtime(&self) -> Result<(), ProposeError> {
        // Applying the entries of earlier terms may still advance the clock and change the offset.
        self.confirm_leadership(MAJORITY_TIMEOUT).await?;
        let run = self.inner.clock_run().ok_or(ProposeError::NotLeader)?;
        let mut offset = None;
        for _ in 0..READ_ATTEMPTS {
            offset = self.read_wall_clocks(true).await;
            if !self.inner.clock_run().is_some_and(|now| now.continues(run)) {
                return Err(ProposeError::NotLeader);
            }
            if offset.is_some() {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        if offset.is_none() {
            tracing::warn!(
                "cannot read the clocks of a majority: times to live and delays do not include the \
                 time without a leader"
            );
        }
        self.log_clocks(ClockRecord { offset, follows_outage: true }).await?;
        self.inner.downtime.corrected.send_replace(Some(run));
        Ok(())
    }

    /// Logs the offset if the wall clocks were set, so that the step is not taken for an outage.
    async fn follow_wall_clocks(&self) -> Result<(), ProposeError> {
        let offset = self.read_wall_clocks(false).await;
        // If cluster time has stopped meanwhile, this record would hide that outage.
        if !self.inner.clock_run().is_some_and(|run| self.inner.downtime.is_corrected(run)) {
            return Ok(());
        }
        self.log_clocks(ClockRecord { offset, follows_outage: false }).await
    }

    async fn log_clocks(&self, record: ClockRecord) -> Result<(), ProposeError> {
        if !record.is_needed(self.inner.shared.machine.lock().machine.wall_offset()) {
            return Ok(());
        }
        // This entry cannot queue behind other proposals, because they may be waiting for it.
        self.append_now(encode(Kind::Clocks, &record)?, false, None).await.map(drop)
    }

    /// Returns the median offset of the voters' clocks, or `None` if no majority answers. If
    /// `is_urgent`, returns as soon as a majority agrees.
    async fn read_wall_clocks(&self, is_urgent: bool) -> Option<WallOffset> {
        let membership = self.metrics().membership_config;
        let voters: Vec<_> = membership.voter_ids().collect();
        let voters = voters.iter().filter_map(|id| Some((*id, membership.get_node(id)?)));
        // A node that replaces a lost disk is two voters for a moment, but has only one clock.
        let count = voters.clone().map(|(_, member)| &member.node).collect::<BTreeSet<_>>().len();
        let mut asked: FuturesUnordered<_> =
            voters.map(|(id, member)| self.read_wall_clock(id, member)).collect();
        let mut readings = Vec::new();
        let mut until = Instant::now() + MAJORITY_TIMEOUT;
        while let Ok(Some(reading)) = timeout_at(until, asked.next()).await {
            readings.extend(reading);
            if is_urgent && WallOffset::has_agreement(&readings, count) {
                break;
            }
            if readings.len() > count / 2 {
                until = until.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
        WallOffset::median(&readings, count)
    }

    async fn read_wall_clock(&self, id: RaftId, member: &RaftNode) -> Option<WallOffset> {
        let transport = self.transport();
        if id == transport.raft_id() {
            return self.measure(async { Some(transport.wall_ms()) }).await;
        }
        if let Some(link) = transport.links().get(id)
            && let Some(offset) = self.measure(self.ask_wall_clock(id, &link)).await
        {
            return Some(offset);
        }
        let link = transport.dial(id, member, false, REQUEST_TIMEOUT).await.ok()?;
        self.measure(self.ask_wall_clock(id, &link)).await
    }

    async fn ask_wall_clock(&self, id: RaftId, link: &PeerConnection) -> Option<u64> {
        let to = self.transport().destination(id).ok()?;
        let reply = link.raft(to, RaftCall::Clock, REQUEST_TIMEOUT).await.ok()?.ok()?;
        if let RaftReply::Clock(wall_ms) = reply { Some(wall_ms) } else { None }
    }

    /// Compares the Unix time that `read` returns with cluster time.
    async fn measure(&self, read: impl Future<Output = Option<u64>>) -> Option<WallOffset> {
        let (_, asked_ms) = self.leader_time()?;
        let wall_ms = read.await?;
        let (_, answered_ms) = self.leader_time()?;
        Some(WallOffset::of_reading(wall_ms, asked_ms, answered_ms))
    }
}
