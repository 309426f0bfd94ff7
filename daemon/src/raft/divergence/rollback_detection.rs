//! Nodes remember the log positions of each other, to detect a node that comes back with older
//! data.
//!
//! A committed entry on a node's disk never disappears. So in every discovery round, each member
//! reports its position to the others, and learns which position they remember. A node that was
//! restored from a disk image, a virtual machine snapshot or a copy of its data has fewer entries,
//! and could help to elect a leader that lacks acknowledged entries. Such a node therefore stops,
//! and the others ignore its votes.
//!
//! After a start, a node gives its vote only to candidates that have confirmed its position. Nodes
//! store the positions of the others as they learn them, because images are restored after crashes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dsync::peer::{LogRange, RaftCall, RaftReply};
use dsync::{PeerConnection, peer};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::RaftId;
use dsync_core::raft::disk_space::VoterDiskSpace;
use dsync_core::raft::replicas::{Contradictions, Terms};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::halt::Halt;
use crate::raft::engine::Core;
use crate::raft::storage::identity::Identity;
use crate::raft::types::{LogId, RaftNode};
use crate::task::{join_few, spawn};

/// Timeout for reporting this node's position to one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for reporting to all members at once. It is short because a vote waits for the replies.
const REPORT_ALL_TIMEOUT: Duration = Duration::from_millis(200);
/// Once a node has been running for this long, it votes even if no member has confirmed its log
/// position.
const VOTE_UNCONFIRMED_AFTER: Duration = Duration::from_secs(10);
/// Delay before asking a leader again to confirm this node's log position, after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The last report of a member.
#[derive(Debug, Clone, Copy)]
struct PeerReport {
    kept: LogRange,
    /// Whether the member's disk was nearly full, and when it reported that. `None` if it has not
    /// reported since this node started.
    short: Option<(bool, Instant)>,
}

/// The log positions, disk space and conflicts that this node tracks for its group.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    reports: Mutex<VecMap<RaftId, PeerReport>>,
    /// Members that have confirmed this node's position since it started.
    confirmed_by: Mutex<BTreeSet<RaftId>>,
    /// The leader that most recently passed the position check. Cached because most calls come from
    /// the leader.
    last: AtomicU64,
    /// When a leader last failed to confirm this node's position. A leader may be able to reach
    /// this node while this node cannot reach the leader.
    confirm_failed_at: Mutex<Option<Instant>>,
    /// Since when this node's disk is nearly full.
    short: Mutex<Option<Instant>>,
    /// Notified when this node's disk becomes nearly full, or has enough space again.
    pub(crate) space_changed: tokio::sync::Notify,
    /// The disk space of all voters, with the time of the last check.
    pub(crate) disk_space: Mutex<Option<(Instant, VoterDiskSpace)>>,
    /// Cancelled when another node reports that this one was removed.
    pub(crate) removal: CancellationToken,
    /// Members whose logs conflict with this node's committed entries.
    pub(crate) contradictions: Mutex<Contradictions>,
    /// The first and last log position that this node has seen committed in each recent term.
    pub(crate) terms: Mutex<Terms>,
    /// The identity file, which stores the peers' positions. The reference is weak because
    /// `Identity` holds the DATA_DIR lock, which must be released when the node stops.
    identity: OnceLock<Weak<Mutex<Identity>>>,
    /// Held while the peers' positions are written to disk.
    storing: tokio::sync::Mutex<()>,
    /// Whether a background task is already waiting to store the positions.
    is_queued: AtomicBool,
}

/// Returns whether `has` has a lower term or index than the earlier position `before`.
pub(crate) fn is_behind(has: LogRange, before: LogRange) -> bool {
    has.term < before.term || has.index < before.index
}

fn max_position(one: LogRange, other: LogRange) -> LogRange {
    LogRange { term: one.term.max(other.term), index: one.index.max(other.index) }
}

impl PeerReports {
    /// Loads the stored positions from `identity`, and uses it to store future updates.
    pub(crate) fn attach_identity(&self, identity: &Arc<Mutex<Identity>>) {
        self.identity.get_or_init(|| Arc::downgrade(identity));
        self.load_positions(identity.lock().peer_log_positions());
        *self.terms.lock() = identity.lock().committed_positions_by_term().clone();
    }

    fn load_positions(&self, seen: &VecMap<RaftId, LogRange>) {
        let reports = seen.iter().map(|(id, kept)| (*id, PeerReport { kept: *kept, short: None }));
        self.reports.lock().extend(reports);
    }

    pub(crate) fn identity(&self) -> Option<Arc<Mutex<Identity>>> {
        self.identity.get()?.upgrade()
    }

    /// Returns the known log positions of the nodes that satisfy `is_member`.
    fn positions_of(&self, is_member: impl Fn(&RaftId) -> bool) -> VecMap<RaftId, LogRange> {
        let reports = self.reports.lock();
        let of_member = reports.iter().filter(|(id, _)| is_member(id));
        of_member.map(|(id, reports)| (*id, reports.kept)).collect()
    }

    /// Refuses a candidate or a voter whose log ends before a position that it has reported.
    ///
    /// # Errors
    /// Fails if the node's data is an older copy. The message contains both positions.
    pub(crate) fn check_peer_log_not_rolled_back(
        &self,
        id: RaftId,
        last: Option<peer::LogId>,
    ) -> Result<(), String> {
        let known = self.reports.lock().get(&id).map_or(0, |one| one.kept.index);
        let has = last.map_or(0, |last| last.index);
        if has >= known {
            return Ok(());
        }
        Err(format!(
            "its log ends at entry {has}, but it once had entry {known}: its data is an older copy"
        ))
    }

    /// Returns whether this node's disk is nearly full.
    pub(crate) fn is_disk_low(&self) -> bool {
        self.short.lock().is_some()
    }

    /// Sets whether the disk is nearly full; returns true if that changed.
    pub(crate) fn set_disk_low(&self, short: bool) -> bool {
        let mut since = self.short.lock();
        let news = since.is_some() != short;
        if news {
            *since = short.then(Instant::now);
            self.space_changed.notify_one();
        }
        news
    }

    /// Counts the voters whose disks are nearly full. Similar disks fill up together, so a report
    /// from before this node's own disk became nearly full counts as unsure.
    pub(crate) fn disk_space(
        &self,
        me: RaftId,
        voters: &VecMap<RaftId, RaftNode>,
    ) -> VoterDiskSpace {
        let reports = self.reports.lock();
        let mine = *self.short.lock();
        let mut disk_space = VoterDiskSpace { voters: voters.len(), short: 0, unsure: 0 };
        for id in voters.keys() {
            match reports.get(id).and_then(|one| one.short) {
                _ if *id == me => disk_space.short += usize::from(mine.is_some()),
                Some((_, at)) if mine.is_some_and(|since| at < since) => disk_space.unsure += 1,
                Some((short, _)) => disk_space.short += usize::from(short),
                None => {}
            }
        }
        disk_space
    }
}

impl Core {
    /// Returns the end of this node's log, and the end of the part that is both committed and on
    /// disk.
    pub(crate) fn log_positions(&self) -> (LogRange, LogRange) {
        let log = self.log().status();
        let term = log.vote.map_or(0, |vote| vote.leader_id().term);
        let index = |id: Option<&LogId>| id.map_or(0, LogId::index);
        let committed = index(self.metrics().local_committed.as_ref());
        let kept = index(log.flushed.as_ref()).min(committed);
        // Right after a snapshot was installed, it may cover more than the log has.
        let last = index(log.last.as_ref()).max(self.log_progress().applied);
        (LogRange { term, index: last }, LogRange { term, index: kept })
    }

    /// Returns the highest log position that member `id` is known to have had.
    pub(crate) fn known_position_of(&self, id: RaftId) -> LogRange {
        let reports = self.peer_reports().reports.lock().get(&id).map_or_default(|one| one.kept);
        let metrics = self.metrics();
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&id)?.as_ref());
        let committed = metrics.local_committed.as_ref().map_or(0, LogId::index);
        let acknowledged = matched.map_or(0, LogId::index).min(committed);
        LogRange { index: reports.index.max(acknowledged), ..reports }
    }

    /// Copies the followers' log positions from the leader's replication metrics, so that they are
    /// still known after this node stops leading.
    pub(crate) fn record_follower_positions(&self) {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        for (id, _) in membership.nodes().filter(|(id, _)| **id != self.transport().raft_id()) {
            let kept = self.known_position_of(*id);
            let mut reports = self.peer_reports().reports.lock();
            reports.get_or_insert_with(*id, || PeerReport { kept, short: None }).kept = kept;
        }
    }

    /// Stores the positions of the members, if they have changed.
    pub(crate) async fn save_peer_log_positions(&self) {
        let peer_reports = self.peer_reports();
        let _turn = peer_reports.storing.lock().await;
        peer_reports.is_queued.store(false, Ordering::Relaxed);
        let membership = self.metrics().membership_config;
        // Right after a start, openraft has published no members yet.
        let is_known = membership.log_id().is_some();
        let Some(identity) = peer_reports.identity().filter(|_| is_known) else { return };
        let seen = peer_reports.positions_of(|id| membership.get_node(id).is_some());
        if let Some(last) = self.last_applied() {
            peer_reports.terms.lock().record_committed((last.term, last.index));
        }
        let terms = peer_reports.terms.lock().clone();
        if let Ok(Err(error)) =
            self.run_blocking(move || identity.lock().save_peer_log_positions(seen, terms)).await
        {
            tracing::debug!(%error, "cannot save the log positions of the other nodes");
        }
    }

    /// Stores the members' positions in a background task, so that a slow disk cannot delay an
    /// election.
    fn save_peer_log_positions_in_background(&self) {
        if !self.peer_reports().is_queued.swap(true, Ordering::Relaxed) {
            let engine = self.clone();
            spawn(async move { engine.save_peer_log_positions().await });
        }
    }

    /// Reports this node's final position when it stops.
    pub(crate) async fn report_final_position(&self) {
        let metrics = self.metrics();
        let confirmed_by = self.peer_reports().confirmed_by.lock().clone();
        let members = metrics.membership_config.membership().nodes();
        let reports = members.filter(|(id, _)| confirmed_by.contains(id));
        let reports = reports.map(|(id, member)| self.report_position_to(*id, member));
        drop(tokio::time::timeout(REPORT_ALL_TIMEOUT, join_few(reports)).await);
    }

    /// Records a member's log position and disk space. Returns its previously known position.
    pub(crate) fn record_peer_report(&self, id: RaftId, kept: LogRange, short: bool) -> LogRange {
        let known = self.known_position_of(id);
        let is_member = self.metrics().membership_config.membership().get_node(&id).is_some();
        if is_member {
            let reports = PeerReport {
                kept: max_position(kept, known),
                short: Some((short, Instant::now())),
            };
            self.peer_reports().reports.lock().insert(id, reports);
            self.save_peer_log_positions_in_background();
        }
        known
    }

    /// Asks the members to confirm that this node's log was not rolled back. A restarted node does
    /// this before it votes for or follows node `by`.
    ///
    /// # Errors
    /// Fails if this node has just started and no member answers, or if this node has stopped.
    pub(crate) async fn confirm_own_position(&self, by: RaftId) -> Result<(), String> {
        if self.peer_reports().confirmed_by.lock().contains(&by) {
            return Ok(());
        }
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        if membership.get_node(&by).is_none() {
            // A node that is not a known member has no earlier position to compare with.
            return Ok(());
        }
        // Ask all members, because the best source is a node that received this node's earlier
        // reports, which is usually the last leader.
        let me = self.transport().raft_id();
        let others = membership.nodes().filter(|(id, _)| **id != me);
        let asked = others.map(|(id, member)| {
            // Slower answers are still processed, before the next election.
            let engine = self.clone();
            let id = *id;
            let member = member.clone();
            spawn(async move { engine.report_position_to(id, &member).await })
        });
        drop(tokio::time::timeout(REPORT_ALL_TIMEOUT, join_few(asked)).await);
        if let Some(why) = self.failure_reason() {
            return Err(why.message.clone());
        }
        // The connection to `by` may work in only one direction, so accept a confirmation from any
        // member. After a timeout, electing a leader matters more than the check.
        let is_heard = !self.peer_reports().confirmed_by.lock().is_empty();
        if is_heard || self.uptime() > VOTE_UNCONFIRMED_AFTER {
            return Ok(());
        }
        Err("this node has just started, and cannot reach a node that knows the end of its log"
            .to_owned())
    }

    /// Asks for confirmation of this node's log position before it follows `leader`, whose entries
    /// would hide a rollback.
    ///
    /// A leader that cannot be reached is still followed, because it sends nothing to a node that
    /// lacks entries that it has acknowledged.
    ///
    /// # Errors
    /// Fails if this node has stopped.
    pub(crate) async fn confirm_before_following(&self, leader: RaftId) -> Result<(), String> {
        let peer_reports = self.peer_reports();
        let confirm_failed_at =
            || peer_reports.confirm_failed_at.lock().is_some_and(|at| at.elapsed() < RETRY_PAUSE);
        if peer_reports.last.load(Ordering::Relaxed) == leader || confirm_failed_at() {
            return Ok(());
        }
        let asked = self.confirm_own_position(leader).await;
        if let Some(why) = self.failure_reason() {
            return Err(why.message.clone());
        }
        if asked.is_ok() {
            peer_reports.last.store(leader, Ordering::Relaxed);
        } else {
            *peer_reports.confirm_failed_at.lock() = Some(Instant::now());
        }
        Ok(())
    }

    /// Reports this node's position to all reachable members, and compares their states with its
    /// own. `reachable` names the nodes that have answered their last hello.
    pub(crate) async fn report_position_to_all(&self, reachable: &[&str]) {
        self.record_follower_positions();
        self.save_peer_log_positions_in_background();
        self.hash_state();
        let metrics = self.metrics();
        let me = self.transport().raft_id();
        let members = metrics.membership_config.membership().nodes();
        let others =
            members.filter(|(id, member)| **id != me && reachable.contains(&member.node.as_str()));
        let all = others.map(|(id, member)| async move {
            let calls = async {
                let link = self.report_position_to(*id, member).await?;
                self.compare_hashes_with(*id, &link).await?;
                self.fetch_memory_limit(*id, &link).await
            };
            if let Err(why) = calls.await {
                tracing::debug!(node = %member.node, why, "cannot compare logs and states");
            }
        });
        join_few(all).await;
    }

    /// Returns whether the cluster appears to have continued with this node and without member
    /// `without`, which reports that this node's data was rolled back.
    ///
    /// It is then too late to halt this node: the others would lose their majority, and `without`
    /// is now the node that differs.
    fn majority_continued_without(&self, without: RaftId) -> bool {
        let serves =
            self.is_in_contact_with_majority() && self.leader().is_none_or(|(id, _)| id != without);
        (serves || self.has_log_conflict_with(without)) && !self.is_only_voter()
    }

    /// Reports this node's log position to one member, and halts this node if the reply shows that
    /// its data was rolled back. Returns the connection to the member.
    async fn report_position_to(
        &self,
        id: RaftId,
        member: &RaftNode,
    ) -> Result<PeerConnection, String> {
        let link = match self.transport().links().get(id) {
            Some(link) => link,
            None => self.transport().dial(id, member, false, REQUEST_TIMEOUT).await?,
        };
        let (has, kept) = self.log_positions();
        let short = self.peer_reports().is_disk_low();
        let call = RaftCall::Standing { has, kept, short };
        let reports = link.raft(self.transport().destination(id)?, call, REQUEST_TIMEOUT).await;
        let reports =
            reports.map_err(|error| error.to_string())?.map_err(|fault| fault.to_string())?;
        let RaftReply::Known(before) = reports else {
            return Err("unexpected reply".to_owned());
        };
        // Entries may have been added and acknowledged while the request was in flight.
        let (has, _) = self.log_positions();
        if is_behind(has, before) || !self.peer_reports().confirmed_by.lock().contains(&id) {
            self.compare_last_committed_entry(id, &link).await?;
        }
        if is_behind(has, before) && !self.majority_continued_without(id) {
            self.halt(Halt::OlderCopy(format!(
                "it ends at entry {} in term {}, but {} knows that it had entry {} in term {}",
                has.index, has.term, member.node, before.index, before.term
            )));
            return Err("this node's data is an older copy".to_owned());
        }
        self.transport().links().keep(id, link.clone());
        self.peer_reports().confirmed_by.lock().insert(id);
        Ok(link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_behind_if_its_index_or_term_is_lower() {
        let at = |term, index| LogRange { term, index };
        assert!(!is_behind(at(3, 10), at(3, 10)) && !is_behind(at(4, 11), at(3, 10)));
        assert!(is_behind(at(4, 9), at(3, 10)) && is_behind(at(2, 11), at(3, 10)));
        assert_eq!(max_position(at(4, 9), at(3, 10)), at(4, 10));
    }

    #[test]
    fn only_members_count_for_stored_positions_and_disk_space() {
        let peer_reports = PeerReports::default();
        let kept = LogRange { term: 1, index: 5 };
        peer_reports.load_positions(&VecMap::from_iter([(1, kept), (2, kept), (9, kept)]));
        let member = |node: &str| RaftNode { node: node.to_owned(), address: String::new() };
        let voters = VecMap::from_iter([(1, member("a")), (2, member("b")), (3, member("c"))]);
        assert_eq!(
            peer_reports.positions_of(|id| voters.contains_key(id)),
            VecMap::from_iter([(1, kept), (2, kept)])
        );
        let ends_at = |index| {
            peer_reports.check_peer_log_not_rolled_back(1, Some(peer::LogId { term: 1, index }))
        };
        assert!(ends_at(4).is_err() && ends_at(5).is_ok());
        assert_eq!(
            peer_reports.disk_space(3, &voters),
            VoterDiskSpace { voters: 3, short: 0, unsure: 0 }
        );
        let tell = |id, short| {
            let short = Some((short, Instant::now()));
            peer_reports.reports.lock().insert(id, PeerReport { kept, short });
        };
        tell(1, false);
        assert!(peer_reports.set_disk_low(true) && !peer_reports.set_disk_low(true));
        let disk_space = peer_reports.disk_space(3, &voters);
        assert_eq!((disk_space.short, disk_space.unsure), (1, 1), "what it said before is old");
        tell(1, false);
        assert_eq!(peer_reports.disk_space(3, &voters), VoterDiskSpace { unsure: 0, ..disk_space });
        tell(1, true);
        assert_eq!(
            (peer_reports.disk_space(3, &voters).short, peer_reports.disk_space(7, &voters).short),
            (2, 1)
        );
    }
}
