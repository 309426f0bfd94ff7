//! The performance of writes.

use dsync_core::problem::{CheckId, Fix};

use super::Check;
use super::all_roles::merge_node_findings;
use super::observations::{
    ForwardedWrite, NodeObservation, Observations, ProbeObservation, RaftObservation,
    WriteObservation,
};

/// Writes that take longer than this are slow.
const SLOW_US: u64 = 500_000;
/// Recommended client timeout, as a multiple of the p99.
const TIMEOUT_FACTOR: u64 = 3;
/// Acceptable number of committed entries that are not applied yet.
const MAX_APPLY_LAG: u64 = 1_000;

/// Checks the results of the test writes, and that nodes apply committed entries.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let mut found = check_apply_progress(observed);
    let tried = |write: &&WriteObservation| !write.probes.is_empty() || !write.failures.is_empty();
    let Some(write) = observed.write.as_ref().filter(tried) else {
        if !observed.nodes.is_empty() {
            let skip = |text| Check::skip(CheckId::WriteCommits, text);
            found.push(match &observed.write {
                Some(write) if write.denied => {
                    skip("no write was tried: that needs a token with more rights")
                }
                Some(_) => {
                    let text =
                        "no write was tried: the nodes took too long to answer the earlier checks";
                    Check::unknown(CheckId::WriteCommits, text)
                }
                None => skip("no write was tried"),
            });
        }
        return found;
    };
    if !write.failures.is_empty() {
        let leads = |raft: &RaftObservation| raft.state == "leader";
        let text =
            if observed.nodes.iter().filter_map(NodeObservation::latest_raft_state).any(leads) {
                "a write did not finish"
            } else {
                "no write was tried: there is no leader"
            };
        found.push(Check::fail(CheckId::WriteCommits, text).with_evidence_lines(write.failures.iter().cloned()).with_fix(
            "restart the leader (dsctl raft leader); repeat a write whose outcome is unknown with its \
             --request-id",
        ));
    }
    // Judge each leader by its fastest write, because a single slow write only shows a busy
    // machine. Then report the slowest leader.
    let is_fastest = |one: &&ProbeObservation| {
        write.probes.iter().all(|other| other.leader != one.leader || other.trip_us >= one.trip_us)
    };
    let fastest = write.probes.iter().filter(is_fastest);
    let Some(slowest) = fastest.max_by_key(|probe| probe.trip_us) else { return found };
    if write.failures.is_empty() {
        found.push(Check::pass(
            CheckId::WriteCommits,
            format!("a write is committed and applied: {}", format_stages(slowest)),
        ));
    }
    if slowest.trip_us > SLOW_US {
        found.extend(check_slow_stage(slowest));
    }
    found.extend(check_forwarding(write));
    let needs = slowest.trip_us / 1_000 * TIMEOUT_FACTOR;
    if slowest.trip_us / 1_000 > write.timeout_ms {
        found.push(
            Check::warn(
                CheckId::ClientTimeout,
                format!("writes take longer than the client's timeout of {} ms", write.timeout_ms),
            )
            .with_evidence(format_stages(slowest))
            .with_fix(format!("--timeout {needs}ms, or DSCTL_TIMEOUT={needs}ms")),
        );
    }
    found
}

fn format_ms(us: u64) -> String {
    format!("{}.{} ms", us / 1_000, us % 1_000 / 100)
}

/// Checks that writes through nodes other than the leader succeed, and are not much slower.
fn check_forwarding(write: &WriteObservation) -> Vec<Check> {
    let direct = |leader: &str| {
        write.probes.iter().filter(|probe| probe.leader == leader).map(|probe| probe.trip_us).max()
    };
    let late = |one: &ForwardedWrite| {
        let direct = direct(&one.leader)?;
        let (text, said) = match &one.trip_us {
            Ok(trip) if *trip <= SLOW_US || trip / 2 <= direct => return None,
            Ok(trip) => (
                format!("{} forwards writes slowly", one.by),
                format!("after {}", format_ms(*trip)),
            ),
            Err(why) => (format!("{} does not forward writes", one.by), why.clone()),
        };
        Some(
            Check::warn(CheckId::Forwarding, text)
                .at(&one.by)
                .with_evidence(format!("through {}: {said}", one.by))
                .with_evidence(format!("directly at {}: after {}", one.leader, format_ms(direct)))
                .with_fix(format!(
                    "check the CPU load of {}, and the network between it and {}",
                    one.by, one.leader
                )),
        )
    };
    let found: Vec<Check> = write.handed.iter().filter_map(late).collect();
    let trips = write.handed.iter().filter_map(|one| Some((one.trip_us.as_ref().ok()?, &one.by)));
    match trips.max().filter(|_| found.is_empty()) {
        Some((trip, by)) => {
            let text = format!("other nodes forward writes: {by} within {}", format_ms(*trip));
            vec![Check::pass(CheckId::Forwarding, text)]
        }
        None => found,
    }
}

/// Formats the time after which each stage of a write had finished.
fn format_stages(probe: &ProbeObservation) -> String {
    let mut parts =
        vec![format!("on the disk of {} after {}", probe.leader, format_ms(probe.flushed_us))];
    parts.extend(
        probe
            .acked_us
            .iter()
            .map(|(node, us)| format!("acknowledged by {node} after {}", format_ms(*us))),
    );
    parts.push(format!("committed after {}", format_ms(probe.committed_us)));
    parts.push(format!("applied after {}", format_ms(probe.applied_us)));
    parts.push(format!("answered after {}", format_ms(probe.trip_us)));
    parts.join(", ")
}

/// Reports the stage that took at least half of a slow write's time, if there is one.
fn check_slow_stage(probe: &ProbeObservation) -> Option<Check> {
    let half = probe.trip_us / 2;
    let leader = &probe.leader;
    if probe.flushed_us >= half {
        let text = format!("the disk of {leader} is slow");
        return Some(Check::warn(CheckId::LeaderDisk, text).at(leader).with_evidence(format_stages(probe)).with_fix(
            Fix::restart(format!(
                "while the other nodes are up, stop {leader} and move its DATA_DIR to its own disk"
            )),
        ));
    }
    if probe.committed_us.saturating_sub(probe.flushed_us) >= half {
        let slowest = probe.acked_us.iter().min_by_key(|(_, us)| *us);
        let who = slowest.map_or("a follower", |(node, _)| node.as_str());
        return Some(
            Check::warn(
                CheckId::FollowerAcks,
                format!("followers are slow to acknowledge writes: the fastest is {who}"),
            )
            .at(who)
            .with_evidence(format_stages(probe))
            .with_fix(format!("check the disk, CPU and network of {who}")),
        );
    }
    if probe.applied_us.saturating_sub(probe.committed_us) >= half {
        return Some(
            Check::fail(CheckId::EntriesApplied, format!("{leader} applies entries slowly"))
                .at(leader)
                .with_evidence(format_stages(probe))
                .with_fix(format!("restart {leader}; nothing is lost")),
        );
    }
    None
}

/// Reports nodes that do not apply committed entries.
fn check_apply_progress(observed: &Observations) -> Vec<Check> {
    let gap = |raft: &RaftObservation| raft.committed.saturating_sub(raft.applied);
    let is_stalled = |node: &&NodeObservation| {
        let [first, .., last] = &node.raft[..] else { return false };
        let moved = last.applied > first.applied;
        gap(last) > 0 && !moved && gap(first) > 0
            || gap(last) > MAX_APPLY_LAG && gap(last) > gap(first)
    };
    let stalled = observed.nodes.iter().filter(is_stalled);
    let found = stalled.map(|node| {
            let raft = node.latest_raft_state();
            let (committed, applied) = raft.map_or((0, 0), |raft| (raft.committed, raft.applied));
            let check = Check::fail(CheckId::EntriesApplied, format!("{} does not apply committed entries", node.node))
                .at(&node.node)
                .with_evidence(format!("committed index {committed}, applied index {applied}; the node did not catch up between two samples"))
                .with_fix(format!("restart {}; nothing is lost", node.node));
            (node.role, check)
        });
    merge_node_findings(observed, found.collect())
}
