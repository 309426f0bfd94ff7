//! Demo steps in which the leader is killed and restarted.

use std::time::Duration;

use dsync::api::RaftStatus;
use dsync::lock::{Acquire, LockError, LockGuard, Session};
use tokio::time::{Instant, sleep};

use super::contend::token;
use super::narration::since;
use super::{Narrator, Stage, StepError};

const LOCK: &str = "db/migrate";
const TTL: Duration = Duration::from_secs(10);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The killed node and the lock that is still held, which the restart step needs.
pub(super) struct Killed {
    number: usize,
    name: String,
    holder: Session,
    held: LockGuard,
}

pub(super) async fn run_leader_kill_step(
    stage: &mut Stage,
    narrator: &mut Narrator,
) -> Result<Killed, StepError> {
    narrator.begin_step("The leader is killed, and the lock survives");
    let holder = stage.session("carol", TTL).await?;
    let held = holder.acquire(LOCK, &Acquire::exclusive()).await?;
    narrator.print_action_result(format_args!("carol acquires {LOCK}"), token(held.token().0));
    let before = stage.cluster.wait_for_leader().await?;
    let number = stage.cluster.node_index(&before.node)?;

    let begun = Instant::now();
    stage.cluster.kill(number).await?;
    narrator.say(format_args!(
        "kill {}, the leader of term {}, without a shutdown",
        before.node, before.term
    ));
    let found = holder.validate(LOCK, held.token()).await?;
    let answered = since(begun);
    let after = stage.cluster.wait_for_leader().await?;
    narrator.print_action_result(
        format_args!("{} leads, in term {}", after.node, after.term),
        format_args!("{answered} after the kill"),
    );
    let Some(found) = found else {
        return Err(StepError::new("carol lost her lock when the leader was killed"));
    };
    narrator.print_action_result(
        format_args!("{} knows that {} holds {LOCK}", after.node, found.owner),
        format_args!("the same {}", token(found.token.0)),
    );
    let refused = stage
        .session("mallory", TTL)
        .await?
        .acquire(LOCK, &Acquire::exclusive().wait(Duration::ZERO))
        .await;
    let Err(LockError::WouldBlock { .. }) = &refused else {
        return Err(StepError::new(format!(
            "mallory was not refused the lock that carol holds: {refused:?}"
        )));
    };
    narrator.print_action_result(
        "mallory tries to take it",
        refused.err().map_or_default(|error| error.to_string()),
    );
    if after.node == before.node || after.term <= before.term || !held.is_valid() {
        return Err(StepError::new("no other node took over, or carol's lease ended early"));
    }
    Ok(Killed { number, name: before.node, holder, held })
}

pub(super) async fn run_restart_step(
    stage: &mut Stage,
    narrator: &mut Narrator,
    killed: Killed,
) -> Result<(), StepError> {
    narrator.begin_step("The killed node comes back");
    let begun = Instant::now();
    let Killed { number, name, holder, held } = killed;
    let start = stage.cluster.start_node(number).await;
    start.map_err(|error| StepError::new(error.what.message))?;
    narrator
        .print_action_result(format_args!("{name} restarts with its existing data"), since(begun));
    let leader = stage.cluster.wait_for_leader().await?;
    let back = wait_until_caught_up(stage, number, leader.committed).await?;
    narrator.print_action_result(
        format_args!("it follows {}", back.leader.clone().unwrap_or_default()),
        format_args!("all {} entries applied {} after the start", back.applied, since(begun)),
    );
    let found = holder.validate(LOCK, held.token()).await?;
    let Some(found) = found else { return Err(StepError::new("carol lost her lock")) };
    narrator.print_action_result(
        format_args!("{} still holds {LOCK}", found.owner),
        token(found.token.0),
    );
    held.release().await?;
    holder.close().await?;
    Ok(())
}

/// Waits until node `number` is a follower and has applied `index`.
async fn wait_until_caught_up(
    stage: &Stage,
    number: usize,
    index: u64,
) -> Result<RaftStatus, StepError> {
    loop {
        let said = stage.cluster.fetch_raft_statuses().await.into_iter().nth(number);
        if let Some(Ok(status)) = said
            && status.state == "follower"
            && status.leader.is_some()
            && status.applied >= index
        {
            return Ok(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}
