//! Demo step in which shared and exclusive locks are granted in request order.

use std::time::Duration;

use dsync::lock::{Acquire, LockGuard, Session};
use tokio::task::JoinHandle;

use super::contend::token;
use super::{Narrator, Stage, StepError, peers};

const LOCK: &str = "config/main";
const TTL: Duration = Duration::from_secs(15);

pub(super) async fn run_shared_lock_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator
        .begin_step("Readers share a lock, a writer holds it alone, and nobody jumps the queue");
    let early = stage.session("reader-1", TTL).await?;
    let also = stage.session("reader-2", TTL).await?;
    let first = early.acquire(LOCK, &Acquire::shared()).await?;
    let second = also.acquire(LOCK, &Acquire::shared()).await?;
    let view = peers::wait_for_waiter_count(stage, LOCK, 0).await?;
    narrator.print_action_result(
        format_args!("reader-1 and reader-2 share {LOCK}"),
        format_args!("{} holders", view.holders.len()),
    );
    if view.holders.len() != 2 {
        return Err(StepError::new("the two readers do not share the lock"));
    }

    let writer = spawn_acquire(stage.session("writer", TTL).await?, Acquire::exclusive());
    peers::wait_for_waiter_count(stage, LOCK, 1).await?;
    let late = spawn_acquire(stage.session("reader-3", TTL).await?, Acquire::shared());
    let view = peers::wait_for_waiter_count(stage, LOCK, 2).await?;
    let queue: Vec<String> =
        view.waiters.iter().map(|w| format!("{}. {}", w.position, w.owner)).collect();
    narrator
        .print_action_result("a writer asks for it, then reader-3; both wait", queue.join("  "));

    first.release().await?;
    second.release().await?;
    let wrote = writer.await.map_err(|e| StepError::new(e.to_string()))??;
    let view = peers::wait_for_waiter_count(stage, LOCK, 1).await?;
    let still = view.waiters.first().map_or_default(|w| w.owner.to_string());
    narrator.print_action_result(
        "both readers release it: the writer gets it, alone",
        format_args!("{}; {still} keeps waiting", token(wrote.token().0)),
    );
    let written = wrote.token();
    wrote.release().await?;
    let read = late.await.map_err(|e| StepError::new(e.to_string()))??;
    narrator.print_action_result("the writer releases it: reader-3 gets it", token(read.token().0));
    if view.holders.len() != 1 || still != "reader-3" || read.token() <= written {
        return Err(StepError::new("reader-3 overtook the writer"));
    }
    read.release().await?;
    Ok(())
}

type Waiting = JoinHandle<Result<LockGuard, dsync::lock::LockError>>;

fn spawn_acquire(session: Session, how: Acquire) -> Waiting {
    tokio::spawn(async move { session.acquire(LOCK, &how).await })
}
