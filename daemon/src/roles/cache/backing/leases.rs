//! The leader's side of the leases for reads from the replica. [`dsync_core::cache::readers`]
//! specifies them, and its [`Grantor`] decides.

use std::time::Duration;

use dsync_core::cache::command::Task;
use dsync_core::cache::readers::{Grant, Grantor, Inheritance, Report, ReportReply, Time, Wish};
use dsync_core::node::{RaftId, Role};
use dsync_core::protocol::error::CausedFault;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::RaftBacking;
use super::state::BackingState;
use crate::roles::leader::{no_leader_fault, read_fault};

/// Maximum time that the leader holds a reply while its index is not stable. A node sends one
/// progress report and one batch of writes at a time, so a longer hold would make its next ones
/// wait for the lease of a dead node.
const REPLY_HOLD_MAX: Duration = Duration::from_millis(20);

/// The state that this node needs to grant read leases while it is the leader.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// Tracks the lease holders. It is set once this node has applied the first entry of a term
    /// that it leads.
    grantor: Option<Grantor>,
    members: Vec<RaftId>,
    /// The index of the last change of the membership, and when this node noticed it.
    members_changed: Option<(Option<u64>, u64)>,
}

impl Leases {
    fn members_changed_at(&self) -> u64 {
        self.members_changed.map_or(0, |(_, at)| at)
    }
}

impl RaftBacking {
    /// Advances the stable index as entries are applied and leases end, until the engine stops.
    pub(super) async fn track_stable_index(self) {
        let mut applied = self.engine().watch_applied();
        let mut leadership = self.to_leader.leadership();
        let mut peers = self.engine().transport().applied_by_peers().watch();
        loop {
            let until_expiry = self.with_grantor(|grantor, now| {
                for (node, applied) in peers.borrow().iter() {
                    grantor.record_progress(*node, *applied);
                }
                Some(grantor.next_expiry(now)? - now)
            });
            let pause = until_expiry.flatten().map(Duration::from_millis);
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                changed = applied.changed() => if changed.is_err() { return },
                changed = peers.changed() => if changed.is_err() { return },
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
        }
    }

    /// Brings the grantor up to date, calls `act` with it and the local time, and publishes the
    /// stable index. Returns `None` unless this node led the term of its last applied entry.
    fn with_grantor<T>(&self, act: impl FnOnce(&mut Grantor, u64) -> T) -> Option<T> {
        let mut leases = self.leases.lock();
        let (term, index) = self.track_membership(&mut leases)?;
        let now = self.now_ms();
        if leases.grantor.as_ref().is_none_or(|grantor| grantor.term() != term) {
            leases.grantor = self.begin_term(&leases, term, now);
        }
        let grantor = leases.grantor.as_mut()?;
        grantor.record_applied(term, index, now);
        let result = act(grantor, now);
        self.stable.advance(grantor.stable(now));
        Some(result)
    }

    /// Records changes of the membership, and returns the term and index of the last applied entry.
    fn track_membership(&self, leases: &mut Leases) -> Option<(u64, u64)> {
        let applied = self.engine().watch_applied();
        let applied = applied.borrow();
        let changed_index = applied.membership_index();
        if leases.members_changed.is_none_or(|(known, _)| known != changed_index) {
            leases.members = applied.membership.nodes().map(|(id, _)| *id).collect();
            leases.members_changed = Some((changed_index, self.now_ms()));
        }
        applied.last.map(|id| (id.committed_leader_id().term, id.index()))
    }

    fn begin_term(&self, leases: &Leases, term: u64, now: u64) -> Option<Grantor> {
        let engine = self.engine();
        engine.leader_time().filter(|(led, _)| *led == term)?;
        let members = &leases.members;
        let members_changed_at = leases.members_changed_at();
        let begin = |state: &mut BackingState| {
            let lengths = state.machine.lease_lengths();
            let inherited =
                lengths.map(|lengths| Inheritance { members, members_changed_at, lengths });
            Grantor::new(term, engine.transport().raft_id(), inherited, now)
        };
        engine.read_state_unless_loading(begin).ok()
    }

    /// Answers a node's report of how far it has applied the log. The report also requests a lease,
    /// releases one, or asks for the stable index.
    pub(super) async fn answer_report(
        &self,
        report: &Report,
        until: Instant,
    ) -> Result<ReportReply, CausedFault> {
        let term = self.with_grantor(|grantor, _| {
            grantor.record_report(report);
            grantor.term()
        });
        let term = term.ok_or_else(|| no_leader_fault(Role::Cache))?;
        let mut grant = None;
        match report.wish {
            Wish::Stable(index) => self.hold_reply_until_stable(index).await,
            Wish::Lease { lease_ms, .. } => grant = self.grant(report, lease_ms, until).await?,
            Wish::Release { .. } => {}
        }
        Ok(ReportReply { term, stable: self.stable.known(), grant })
    }

    pub(super) async fn hold_reply_until_stable(&self, index: u64) {
        if index > self.stable.known() {
            drop(timeout(REPLY_HOLD_MAX, self.stable.wait_without_requesting(index)).await);
        }
    }

    /// Returns a lease, or `None` if the node must not have one.
    async fn grant(
        &self,
        report: &Report,
        requested_ms: u64,
        until: Instant,
    ) -> Result<Option<Grant>, CausedFault> {
        let Some(lease_ms) = self.allowed_length(report, requested_ms) else { return Ok(None) };
        let admit =
            |grantor: &mut Grantor, now| (grantor.term(), grantor.admit(report, lease_ms, now));
        let (term, is_admitted) =
            self.with_grantor(admit).ok_or_else(|| no_leader_fault(Role::Cache))?;
        if !is_admitted {
            return Ok(None);
        }
        let within = until.saturating_duration_since(Instant::now());
        self.engine().wait_for_read_barrier(within).await.map_err(read_fault)?;
        // The holder was recorded for `term` only, so grant nothing if the term has changed since.
        let led = self.engine().leader_time().filter(|(led, _)| *led == term);
        let (_, cluster_ms) = led.ok_or_else(|| no_leader_fault(Role::Cache))?;
        let time = Time { cluster_ms, unix_ms: self.to_leader.forwarder().wall_ms() };
        let mut leases = self.leases.lock();
        let index = self.track_membership(&mut leases).map_or(0, |(_, index)| index);
        // A node that has applied more than a confirmed leader must have a different log.
        let is_member = leases.members.contains(&report.sender.node) && report.applied <= index;
        Ok(is_member.then_some(Grant { index, lease_ms, time }))
    }

    /// Returns the length of the lease that the node may get now, or `None` if it may get none.
    /// Also proposes a log entry with the requested length, so that a later renewal can get it in
    /// full.
    fn allowed_length(&self, report: &Report, requested_ms: u64) -> Option<u64> {
        let leases = self.leases.lock();
        if !leases.members.contains(&report.sender.node) {
            return None;
        }
        let unchanged_ms = self.now_ms().saturating_sub(leases.members_changed_at());
        let (allowed, command) = self.engine().peek(|state| {
            let lengths = state.machine.lease_lengths().filter(|_| state.machine.is_open())?;
            let update = lengths.command_to_record_length(report.sender, requested_ms);
            let command = update
                .or_else(|| lengths.command_to_forget_removed_node(&leases.members, unchanged_ms));
            Some((lengths.allowed_lease_ms(report.sender, requested_ms), command))
        })?;
        if let Some(command) = command {
            // Do not wait for the proposal, because a lease renewal must not wait for the disks.
            // The next renewal proposes the command again if necessary.
            drop(self.proposer.enqueue(Some(Task::Log(command)), None));
        }
        Some(allowed)
    }

    /// Waits until an index is stable.
    ///
    /// # Errors
    /// `Unavailable` with effect `None` at `until`.
    pub(crate) async fn wait_until_stable(
        &self,
        index: u64,
        until: Instant,
    ) -> Result<(), CausedFault> {
        if index <= self.stable.known() {
            return Ok(());
        }
        let stable = timeout_at(until, self.stable.wait_for(index)).await;
        stable.map_err(|_| CausedFault::unavailable(NOT_STABLE))
    }
}

/// The error text for a result that the leader holds back because its index is not stable yet.
pub(crate) const NOT_STABLE: &str =
    "a cache node has not confirmed the latest change, and its lease has not ended yet";
