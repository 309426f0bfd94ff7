//! Updates metrics and readiness from the state of Raft and the role.

use std::time::Duration;

use dsync::api::AdminReply;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::environment::resident_memory;
use crate::node::{Parts, RoleService, RunningRole};
use crate::raft::{EngineStats, Leadership};
use crate::telemetry::{HeldBack, Plane, RaftState, TurnedAway, wall_ms};

/// Interval between updates of the metrics and readiness.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for collecting the metrics of all queues.
const QUEUE_METRICS_TIMEOUT: Duration = Duration::from_secs(10);

impl RoleService {
    /// Records the time of a backup if `reply`, which starts at `offset`, is its last piece.
    pub(super) fn record_backup_if_complete(&self, offset: u64, reply: &AdminReply) {
        if let AdminReply::Snapshot { total, data, .. } = reply
            && u64::try_from(data.len()).is_ok_and(|length| offset + length >= *total)
        {
            self.parts().telemetry.metrics.process.last_backup.set(Some(wall_ms() / 1_000));
        }
    }
}

/// Updates the node's metrics and readiness until it stops.
pub async fn run_metrics_updater(
    service: RoleService,
    mut leadership: watch::Receiver<Leadership>,
    stop: CancellationToken,
) {
    let mut leader = None;
    let mut follows = true;
    while !stop.is_cancelled() {
        let now = leadership.borrow_and_update().clone();
        let id = now.leader.as_ref().map(|(id, _)| *id);
        if id.is_some() && id != leader {
            // Only the new leader counts the leader change, so the sum over all nodes is correct.
            let is_mine = id == Some(service.parts().me.raft_id);
            service.parts().telemetry.metrics.raft_leader_changes.inc_by(u64::from(is_mine));
            leader = id;
        }
        update_metrics_and_readiness(&service, &now).await;
        tokio::select! {
            // After Raft has ended, there are no more changes, but metrics are still needed.
            changed = leadership.changed(), if follows => follows = changed.is_ok(),
            () = tokio::time::sleep(UPDATE_INTERVAL) => {}
            () = stop.cancelled() => {}
        }
    }
}

/// Computes the queue and lock metrics on each scrape, so that they cost nothing on a node that is
/// not scraped.
pub async fn update_metrics_on_each_scrape(service: RoleService) {
    let Parts { role, telemetry, security, me, .. } = service.parts();
    let metrics = &telemetry.metrics.work;
    let mut scrapes = telemetry.metrics.work.subscribe_to_scrapes();
    let start_time = (wall_ms() / 1_000).saturating_sub(me.started.elapsed().as_secs());
    while scrapes.changed().await.is_ok() {
        let begun = Instant::now();
        let (queues, locks) = match role {
            RunningRole::Lock(role) => (None, role.collect_gauges()),
            RunningRole::Queue(role) => {
                (role.collect_queue_metrics(begun + QUEUE_METRICS_TIMEOUT).await, None)
            }
            RunningRole::Cache(_) => (None, None),
        };
        if me.config.runs_process_wide_tasks()
            && let Some(left) =
                security.as_ref().and_then(|it| it.seconds_until_certificate_expiry())
        {
            metrics.set_certificate_expiry(me.config.security.tls.is_some(), left);
        }
        if me.config.runs_process_wide_tasks() {
            update_process_metrics(&service, start_time).await;
        }
        metrics.publish(&queues.unwrap_or_default(), locks.unwrap_or_default());
        // Pause for as long as the scrape took, so that frequent scrapes cannot starve other work.
        tokio::time::sleep(begun.elapsed()).await;
    }
}

async fn update_process_metrics(service: &RoleService, start_time: u64) {
    let parts = service.parts();
    let space = service.disk_facts().await.space;
    let process = &parts.telemetry.metrics.process;
    process.resident_memory.set(resident_memory());
    process.start_time.set(Some(start_time));
    process.memory_budget.set(parts.me.config.limits.memory_bytes);
    process.disk_free.set(space.map(|space| space.free));
    process.disk_size.set(space.map(|space| space.total));
    process.connections_limit.set(u64::try_from(parts.clients_max).ok());
}

fn update_connection_metrics(parts: &Parts) {
    let metrics = &parts.telemetry.metrics;
    let connections = parts.counters.read();
    metrics.set_open_connections(Plane::Client, connections.clients);
    metrics.set_open_connections(Plane::Peer, connections.peers);
    for (why, total) in [
        (TurnedAway::Limit, connections.refused),
        (TurnedAway::Evicted, connections.evicted),
        (TurnedAway::Silent, connections.silent),
        (TurnedAway::Foreign, connections.foreign),
        (TurnedAway::Greeting, connections.malformed),
        (TurnedAway::Stranger, connections.strangers),
        (TurnedAway::Stalled, connections.stalled),
        (TurnedAway::Frame, connections.bad_frames),
    ] {
        metrics.set_rejected_connections(why, total);
    }
    metrics.set_delayed_requests(HeldBack::InFlight, connections.full);
    metrics.set_delayed_requests(HeldBack::Arriving, connections.waited);
    let denied = connections.denied.saturating_sub(metrics.denied_requests.get());
    metrics.denied_requests.inc_by(denied);
    for ((protocol, reason), total) in parts.counters.refusals.totals() {
        metrics.work.set_refusal_total(protocol, reason, total);
    }
}

async fn update_metrics_and_readiness(service: &RoleService, now: &Leadership) {
    let parts = service.parts();
    let metrics = &parts.telemetry.metrics;
    drop(service.problems_with_ages());
    if parts.me.config.runs_process_wide_tasks() {
        update_connection_metrics(parts);
    }
    let mut is_refused = false;
    match &parts.role {
        RunningRole::Lock(_) => {}
        RunningRole::Queue(role) => {
            is_refused = role.write_refusal().is_some();
            metrics.consumers.set(u64::try_from(role.waiting_consumer_count()).unwrap_or(u64::MAX));
        }
        RunningRole::Cache(role) => role.update_metrics(&metrics.cache),
    }
    let initialized = parts.storage.is_initialized().await;
    let raft =
        parts.storage.raft().map_or(EngineStats::NONE, |raft| raft.engine_stats(initialized));
    metrics.raft_term.set(raft.term);
    metrics.raft_committed.set(raft.committed);
    metrics.raft_applied.set(raft.applied);
    metrics.raft_compared.set(raft.compared);
    metrics.raft_differing.set(u64::try_from(raft.differing).unwrap_or(u64::MAX));
    metrics.raft_voters.set(u64::try_from(raft.voters).unwrap_or(u64::MAX));
    metrics.raft_changing.set(u64::from(raft.is_changing));
    metrics.raft_pending_write.set(raft.pending_write.as_secs());
    metrics.raft_memory.set(raft.memory.map_or(0, |usage| usage.used));
    metrics.raft_memory_limit.set(raft.memory.map_or(0, |usage| usage.own.min(usage.limit)));
    metrics.set_raft_state(raft.state);
    let redis_up = parts.storage.redis().is_some_and(|link| link.problem().is_none());
    let takes_writes = parts.storage.redis().is_some_and(|link| !link.is_full()) && !is_refused;
    metrics.redis_up.set(u64::from(redis_up));
    metrics.redis_takes_writes.set(u64::from(redis_up && takes_writes));
    let readiness = &parts.telemetry.readiness;
    let waiting = parts.storage.waiting_reason();
    if readiness.is_stopping() {
        return;
    }
    match (&now.stopped, initialized, parts.storage.is_available()) {
        (Some(why), _, _) => readiness.set_not_ready(format!("raft has stopped: {why}")),
        (None, false, _) => {
            readiness.set_not_ready(format!("the cluster has not formed yet: {waiting}"));
        }
        (None, true, false) if raft.state == RaftState::None || !waiting.is_empty() => {
            readiness.set_not_ready(waiting);
        }
        (None, true, false) => readiness.set_not_ready("no leader with a quorum"),
        (None, true, true) if !parts.storage.has_caught_up() => {
            readiness.set_not_ready("the node is still receiving the log that it missed");
        }
        (None, true, true) => match parts.role.not_ready_reason() {
            Some(why) => readiness.set_not_ready(why),
            // Reads and commands that free memory still work, so load balancers must not exclude
            // the node.
            None if redis_up && !takes_writes => readiness.set_degraded(
                "its Redis accepts no writes: `dsctl doctor cluster redis` shows the reason",
            ),
            None => readiness.set_ready(),
        },
    }
}
