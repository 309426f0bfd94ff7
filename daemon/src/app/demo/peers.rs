//! Prints the state of the cluster.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{LockReply, LockRequest, RaftStatus};
use dsync_core::lock::LockView;
use dsync_core::protocol::name::Name;
use tokio::time::sleep;

use super::{Narrator, Stage, StepError};

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Prints the status of every node, and checks that all have computed the same state.
pub(super) async fn run_cluster_status_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("The state of the cluster");
    let all = wait_for_same_index(stage).await?;
    narrator.say(format_args!(
        "{:<12} {:<16} {:<9} {:>4} {:>6} {:>9} {:>7}  STATE HASH",
        "NODE", "ADDRESS", "STATE", "TERM", "LOG", "COMMITTED", "APPLIED"
    ));
    for one in &all {
        narrator.say(format_args!(
            "{:<12} {:<16} {:<9} {:>4} {:>6} {:>9} {:>7}  {:016x}",
            one.node,
            one.address,
            one.state,
            one.term,
            one.last_log_index,
            one.committed,
            one.applied,
            one.state_hash
        ));
    }
    let leaders = all.iter().filter(|one| one.state == "leader").count();
    let hashes: Vec<u64> = all.iter().map(|one| one.state_hash).collect();
    if leaders != 1 || hashes.array_windows().any(|[one, next]| one != next) {
        return Err(StepError::new(
            "expected exactly one leader and the same state hash on every node",
        ));
    }
    narrator.say("One leader, and the same state on every node.");
    Ok(())
}

/// Waits until all nodes have applied the same entries, and returns their statuses.
async fn wait_for_same_index(stage: &Stage) -> Result<Vec<RaftStatus>, StepError> {
    loop {
        let all: Result<Vec<_>, _> =
            stage.cluster.fetch_raft_statuses().await.into_iter().collect();
        if let Ok(all) = all {
            let first = all.first().map(|one| one.applied);
            if all.iter().all(|one| Some(one.applied) == first) {
                return Ok(all);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `lock` has exactly `waiters` waiters, and returns its state.
pub(super) async fn wait_for_waiter_count(
    stage: &Stage,
    lock: &str,
    waiters: usize,
) -> Result<LockView, StepError> {
    let name = Name::parse("lock", lock)?;
    loop {
        let request = LockRequest::Get { lock: name.clone() };
        let reply = stage.client.lock(request, CallOptions::default()).await?.result?;
        if let LockReply::Lock(Some(view)) = reply
            && view.waiters.len() == waiters
        {
            return Ok(view);
        }
        sleep(POLL_INTERVAL).await;
    }
}
