//! The doctor's test writes to the Raft logs, and its probes, which use each role as a client
//! would.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{AdminReply, AdminRequest, CacheReply, CacheRequest};
use dsync::cache::Usage;
use dsync_core::node::Role;
use dsync_core::problem::ProbeRequest;
use dsync_core::{Code, Fault};
use dsync_doctor::{
    ClientProbe, ForwardedWrite, NodeObservation, ProbeObservation, SLOW_PROBE_MS, WriteObservation,
};
use futures::future::join_all;
use tokio::time::Instant;

use super::node_client::{ReachedNode, call_options};
use super::observe::EACH;
use crate::ctx::Ctx;
use crate::output::human;

/// Number of test writes.
const TEST_WRITE_COUNT: usize = 3;
/// Timeout of a test write: on a slow disk, a successful write may take this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a probe. It exceeds a node's timeout for Redis, because the Redis error is more
/// informative.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_600);
/// Extra time for the reply to arrive after a probe has used its whole timeout.
const REPLY_MARGIN: Duration = Duration::from_millis(300);

/// Probes every running role through every node. With a read-only token the probes are denied, and
/// yield no results.
pub(super) async fn probe_roles(
    ctx: &Ctx,
    met: &[ReachedNode],
    until: Instant,
) -> Vec<ClientProbe> {
    let within = PROBE_TIMEOUT.min(until.saturating_duration_since(Instant::now() + REPLY_MARGIN));
    if within < EACH / 2 {
        return Vec::new();
    }
    let runs = |role: &Role| met.iter().any(|one| one.info.role == *role);
    let roles = [Role::Lock, Role::Queue, Role::Cache].into_iter().filter(runs);
    let all = roles.flat_map(|role| met.iter().map(move |one| (one, role)));
    let all = all.filter(|(one, role)| one.route.role.is_none_or(|its| its == *role));
    let probes = all.map(async |(one, role)| {
        let first = probe_role(ctx, one, role, within).await?;
        let left = within.min(until.saturating_duration_since(Instant::now() + REPLY_MARGIN));
        if first.fault.is_some() || first.took_ms < SLOW_PROBE_MS || left < EACH {
            return Some(first);
        }
        // One slow probe may only have met an election.
        let second = probe_role(ctx, one, role, left).await;
        Some(second.filter(|it| it.fault.is_none() && it.took_ms < first.took_ms).unwrap_or(first))
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// Runs one probe. Returns `None` if the node refuses it.
async fn probe_role(
    ctx: &Ctx,
    one: &ReachedNode,
    role: Role,
    within: Duration,
) -> Option<ClientProbe> {
    let begun = Instant::now();
    let request =
        AdminRequest::ClientProbe(ProbeRequest { role, within_ms: human::millis(within) });
    let (fault, is_hurried) = match one.route.ask(ctx, request, within + REPLY_MARGIN).await {
        Ok(AdminReply::ClientProbe(report)) => (report.into_fault(), within < PROBE_TIMEOUT),
        // The node has not said what failed, so the result is unknown.
        Err(fault) if begun.elapsed() >= within => {
            (Some(Fault { code: Code::Timeout, ..fault }.into()), true)
        }
        Ok(_) | Err(_) => return None,
    };
    let took_ms = human::millis(begun.elapsed());
    Some(ClientProbe { by: one.info.node.clone(), role, fault, is_hurried, took_ms })
}

/// Asks a cache node that is serving how full the cache is.
pub(super) async fn cache_usage(ctx: &Ctx, met: &[ReachedNode]) -> Option<Usage> {
    let serves = |one: &&ReachedNode| one.info.role == Role::Cache && one.info.state == "serving";
    let client = &met.iter().find(serves)?.route.client;
    let asked = client.cache(CacheRequest::Usage, call_options(ctx, EACH, None));
    let reply = tokio::time::timeout(EACH, asked).await.ok()?.ok()?.result.ok()?;
    if let CacheReply::Usage(usage) = reply { Some(usage) } else { None }
}

/// Measures some test writes, at each leader and through its followers.
pub(super) async fn measure_test_writes(
    ctx: &Ctx,
    met: &[ReachedNode],
    nodes: &[NodeObservation],
    until: Instant,
) -> Option<WriteObservation> {
    let leads =
        |node: &NodeObservation| node.raft.last().is_some_and(|raft| raft.state == "leader");
    let (leaders, others): (Vec<_>, Vec<_>) =
        met.iter().zip(nodes).partition(|(_, node)| leads(node));
    let leaders: Vec<&ReachedNode> = leaders.into_iter().map(|(one, _)| one).collect();
    let timeout_ms = human::millis(ctx.settings.timeout);
    let mut write = WriteObservation { timeout_ms, ..WriteObservation::default() };
    if leaders.is_empty() {
        write.failures.push("no leader accepts writes".to_owned());
        return nodes.iter().any(|node| !node.raft.is_empty()).then_some(write);
    }
    let timed = leaders.iter().map(|leader| time_writes(ctx, leader, until));
    for (probes, failure) in join_all(timed).await {
        write.probes.extend(probes);
        match failure {
            Some(fault) if fault.code == Code::Denied => write.denied = true,
            Some(fault) => write.failures.push(fault.message),
            None => {}
        }
    }
    // If the leader itself is slow, writes through another node show nothing new.
    if write.denied || !write.failures.is_empty() || write.probes.iter().any(is_slow) {
        return Some(write);
    }
    // Use only followers that are reached directly. A write that passes through a third node would
    // not measure the follower's own connection.
    let near = others.into_iter().filter(|(by, _)| by.route.target.is_none());
    let ways = near.filter_map(|(by, node)| {
        let follows = node.raft.last()?.leader.as_ref()?;
        Some((
            by,
            *leaders
                .iter()
                .find(|leader| leader.info.node == *follows && leader.info.role == node.role)?,
        ))
    });
    write.handed =
        join_all(ways.map(|(by, leader)| measure_forwarded_write(ctx, by, leader))).await;
    Some(write)
}

/// Returns whether a test write took more than half of the request timeout.
fn is_slow(probe: &ProbeObservation) -> bool {
    probe.trip_us > human::micros(EACH / 2)
}

/// Times test writes at a leader, and stops early after two slow ones or at the deadline. Also
/// returns the error if a write fails.
async fn time_writes(
    ctx: &Ctx,
    leader: &ReachedNode,
    until: Instant,
) -> (Vec<ProbeObservation>, Option<Fault>) {
    let name = &leader.info.node;
    let mut probes: Vec<ProbeObservation> = Vec::new();
    while probes.len() < TEST_WRITE_COUNT
        && probes.iter().filter(|one| is_slow(one)).count() < 2
        && Instant::now() + EACH < until
    {
        let begun = Instant::now();
        // Ignore the configured timeout, so that slow writes are measured instead of failing.
        let options = CallOptions {
            timeout: WRITE_TIMEOUT.min(until - begun),
            request_id: ctx.request_id,
            target: leader.route.admin_target(),
        };
        let asked = leader.route.client.admin(AdminRequest::RaftProbe, options).await;
        match asked.map(|answer| answer.result) {
            Ok(Ok(AdminReply::Probe(probe))) => probes.push(ProbeObservation {
                leader: name.clone(),
                trip_us: human::micros(begun.elapsed()),
                flushed_us: probe.flushed_us,
                acked_us: probe.acked_us,
                committed_us: probe.committed_us,
                applied_us: probe.applied_us,
            }),
            Ok(Ok(_)) => {
                let text = format!("{name} sent an unexpected reply");
                return (probes, Some(Fault::new(Code::Internal, text)));
            }
            Ok(Err(fault)) | Err(fault) => {
                let message = format!("{name}: {fault}");
                return (probes, Some(Fault { message, ..fault }));
            }
        }
    }
    (probes, None)
}

/// Measures one write that a node forwards to its leader.
async fn measure_forwarded_write(
    ctx: &Ctx,
    by: &ReachedNode,
    leader: &ReachedNode,
) -> ForwardedWrite {
    let begun = Instant::now();
    let options = call_options(
        ctx,
        EACH,
        by.route.clone().forwarding_to(&leader.info.address).admin_target(),
    );
    let asked = by.route.client.admin(AdminRequest::RaftProbe, options).await;
    let trip_us = match asked.map(|answer| answer.result) {
        Ok(Ok(_)) => Ok(human::micros(begun.elapsed())),
        Ok(Err(fault)) | Err(fault) => Err(fault.to_string()),
    };
    ForwardedWrite { by: by.info.node.clone(), leader: leader.info.node.clone(), trip_us }
}
