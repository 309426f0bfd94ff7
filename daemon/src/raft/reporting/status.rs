//! The status of Raft, as seen by one node.

use std::time::Duration;

use dsync::api::{Probe, RaftStatus, Replication};
use dsync_core::Code;
use dsync_core::node::{Hello, RaftId};
use dsync_core::problem::{About, CheckId, Explanation, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_ops::human::{micros, millis};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use super::problems::FREE_SPACE;
use crate::raft::engine::{Core, Metrics, ProposeError};
use crate::raft::types::LogId;

/// A flush that takes longer than this counts as hanging, not as slow.
const DISK_HANG_THRESHOLD: Duration = Duration::from_secs(2);

fn flushed_index(engine: &Core) -> u64 {
    index(engine.log().status().flushed.as_ref())
}

fn index(id: Option<&LogId>) -> u64 {
    id.map_or(0, LogId::index)
}

/// Returns the metrics of openraft, corrected for a deposed leader that cannot publish them because
/// its disk hangs.
fn current_metrics(engine: &Core) -> Metrics {
    let mut metrics = engine.metrics();
    if metrics.state == ServerState::Leader && engine.log().has_term_ended(metrics.current_term) {
        metrics.state = ServerState::Follower;
        (metrics.current_leader, metrics.replication) = (None, None);
    }
    metrics
}

/// Builds this node's Raft status report.
pub fn status(engine: &Core, me: &Hello, waiting_for: &str) -> RaftStatus {
    let (applied, state_hash) = engine.state_hash();
    let m = current_metrics(engine);
    let membership = m.membership_config.membership();
    let transport = engine.transport();
    let member = |id: RaftId| {
        let node = membership.get_node(&id);
        (node.map_or_default(|n| n.node.clone()), node.map_or_default(|n| n.address.clone()), id)
    };
    let flush = engine.log().sync_latency();
    let vote = m.vote;
    RaftStatus {
        node: me.node.to_string(),
        address: me.address.clone(),
        id: me.raft_id,
        cluster: transport.cluster(),
        state: state_name(&m, me.initialized).to_owned(),
        term: m.current_term,
        vote: (m.current_term > 0).then(|| (vote.leader_id().voted_for, vote.is_committed())),
        leader: m.current_leader.map(|id| transport.name_of(id)),
        last_log_index: m.last_log_index.unwrap_or(0),
        flushed: flushed_index(engine),
        committed: index(m.local_committed.as_ref()),
        applied,
        snapshot: index(m.snapshot.as_ref()),
        purged: index(m.purged.as_ref()),
        voters: membership.voter_ids().map(member).collect(),
        learners: membership.non_write_voter_ids().map(member).collect(),
        joint: membership.get_joint_config().len() > 1,
        quorum_ack_age_ms: engine.quorum_ack_age().map(millis),
        leader_contact_age_ms: (m.state != ServerState::Leader)
            .then(|| transport.last_leader_contact().map(|(_, at)| millis(at.elapsed())))
            .flatten(),
        replication: follower_replication_status(engine, &m),
        fsync_p50_us: micros(flush.p50),
        fsync_p99_us: micros(flush.p99),
        elections_last_minute: transport.elections().count_in_last_minute(),
        last_election: transport.elections().describe_latest(),
        fingerprint: me.fingerprint,
        state_hash,
        election_timeout_ms: (engine.timers().election_min_ms, engine.timers().election_max_ms),
        problems: problems(engine, waiting_for).into_iter().map(|one| one.what.message).collect(),
    }
}

/// Returns the name of the state in tables, JSON and metrics.
fn state_name(m: &Metrics, initialized: bool) -> &'static str {
    if m.running_state.is_err() {
        return "stopped";
    }
    match m.state {
        ServerState::Leader => "leader",
        ServerState::Candidate => "candidate",
        ServerState::Follower => "follower",
        ServerState::Learner | ServerState::Shutdown if !initialized => "forming",
        ServerState::Learner | ServerState::Shutdown => "learner",
    }
}

fn follower_replication_status(engine: &Core, m: &Metrics) -> Vec<Replication> {
    let Some(matched) = &m.replication else { return Vec::new() };
    let last = m.last_log_index.unwrap_or(0);
    let me = engine.transport().raft_id();
    let peers = matched.iter().filter(|(id, _)| **id != me);
    peers
        .map(|(id, matched)| {
            let matched = matched.as_ref().map(LogId::index);
            let heard = m.heartbeat.as_ref().and_then(|h| h.get(id)).and_then(|at| at.as_ref());
            Replication {
                id: *id,
                node: engine.transport().name_of(*id),
                matched,
                lag: last.saturating_sub(matched.unwrap_or(0)),
                heartbeat_age_ms: heard.map(|at| millis(at.elapsed())),
            }
        })
        .collect()
}

/// Returns this node's current Raft problems.
pub fn problems(engine: &Core, waiting_for: &str) -> Vec<Problem> {
    let m = &current_metrics(engine);
    let mut found = Vec::new();
    if let Err(fatal) = &m.running_state {
        found.push(Problem::failure(
            CheckId::NodeExited,
            engine.stop_reason(fatal).with_consequence("raft has stopped"),
        ));
    }
    if !waiting_for.is_empty() {
        found.push(Problem::waiting(waiting_for));
    }
    if let Some(since) = engine.log().status().syncing.filter(|since| *since > DISK_HANG_THRESHOLD)
    {
        let cause = format!("its disk hangs: a write has not finished after {} ms", millis(since));
        let fix =
            "check the disk of its DATA_DIR (dmesg, its mount); if it does not recover, stop it";
        found.push(Problem::failure(CheckId::DiskHangs, cause).fix(fix));
    }
    if engine.is_disk_low() {
        let cause = Explanation::new("its disk is nearly full")
            .with_fix_in_message("free space on the disk of DATA_DIR");
        found.push(Problem::failure(CheckId::DiskSpace, cause).fix(FREE_SPACE));
    }
    found.extend(engine.active_problems().list().into_iter().chain(engine.memory_problem()));
    let differs = |cause| Problem::failure(CheckId::ReplicasAgree, cause).about(About::Group);
    found.extend(engine.divergence_problems().into_iter().map(differs));
    let patience = Duration::from_millis(2 * engine.timers().election_max_ms);
    if m.state == ServerState::Leader {
        if let Some(age) = engine.quorum_ack_age()
            && age > patience
        {
            found.push(Problem::waiting(format!(
                "leads, but its last quorum acknowledgement is {} ms old",
                millis(age)
            )));
        }
    } else if waiting_for.is_empty() && m.current_leader.is_none() {
        found.push(Problem::waiting("knows no leader"));
    }
    let heard = engine.transport().last_leader_contact();
    if let (ServerState::Follower, Some((leader, at))) = (m.state, heard)
        && at.elapsed() > patience
    {
        let name = engine.transport().name_of(leader);
        let cause = format!("heard nothing of {name} for {} ms", millis(at.elapsed()));
        found.push(Problem::waiting(cause));
    }
    found
}

/// Writes `noop`, an entry without effect, to the log and measures its stages.
///
/// # Errors
/// `Unavailable` if this node is not the leader, or there is no quorum in time.
pub async fn probe(
    engine: &Core,
    noop: Result<Vec<u8>, ProposeError>,
    within: Duration,
) -> Result<Probe, CausedFault> {
    let begun = Instant::now();
    let since = || micros(begun.elapsed());
    let (term, _) = engine
        .leader_time()
        .ok_or_else(|| CausedFault::unavailable("this node is not the leader: ask the leader"))?;
    let before = engine.metrics().last_log_index.unwrap_or(0);
    let index = before + 1;
    let mut flushed_us = None;
    let mut committed_us = None;
    let mut acked_us: Vec<(String, u64)> = Vec::new();
    let proposed = async { engine.write(noop?).await };
    tokio::pin!(proposed);
    let mut changes = engine.raft().metrics();
    let deadline = begun + within;
    let applied_us = loop {
        tokio::select! {
            biased;
            done = &mut proposed => {
                done.map_err(|e| CausedFault { code: Code::Unavailable, ..CausedFault::unknown(e.to_string()) })?;
                break since();
            }
            _ = changes.changed() => {}
            () = tokio::time::sleep(Duration::from_millis(1)) => {}
        }
        let m = engine.metrics();
        if flushed_index(engine) >= index {
            flushed_us.get_or_insert_with(since);
        }
        record_new_acks(engine, &m, index, since(), &mut acked_us);
        if m.cluster_committed.as_ref().is_some_and(|id| id.index() >= index) {
            committed_us.get_or_insert_with(since);
        }
        if Instant::now() >= deadline {
            return Err(probe_timeout(index, flushed_us, &acked_us, committed_us));
        }
    };
    record_new_acks(engine, &engine.metrics(), index, applied_us, &mut acked_us);
    Ok(Probe {
        index,
        term,
        flushed_us: flushed_us.unwrap_or(applied_us),
        acked_us,
        committed_us: committed_us.unwrap_or(applied_us),
        applied_us,
    })
}

fn record_new_acks(
    engine: &Core,
    m: &Metrics,
    index: u64,
    now_us: u64,
    acked: &mut Vec<(String, u64)>,
) {
    for peer in follower_replication_status(engine, m) {
        let has_it = peer.matched.is_some_and(|matched| matched >= index);
        if has_it && !acked.iter().any(|(node, _)| *node == peer.node) {
            acked.push((peer.node, now_us));
        }
    }
}

/// Describes the stage that a probe did not reach.
fn probe_timeout(
    index: u64,
    flushed: Option<u64>,
    acked: &[(String, u64)],
    committed: Option<u64>,
) -> CausedFault {
    let stage = match (flushed, committed) {
        (None, _) => "not yet on the leader's own disk".to_owned(),
        (_, None) => format!("on the leader's disk, acknowledged by {} followers", acked.len()),
        (_, Some(_)) => "committed, not applied".to_owned(),
    };
    CausedFault::unknown(format!("the probe at index {index} did not finish: {stage}"))
}
