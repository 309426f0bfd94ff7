//! Demo step in which two owners request the same lock.

use std::time::Duration;

use dsync::lock::{Acquire, LockError};
use tokio::time::Instant;

use super::narration::since;
use super::{Narrator, Stage, StepError, peers};

const LOCK: &str = "deploy/prod";
const TTL: Duration = Duration::from_secs(15);

pub(super) async fn run_contention_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("Two owners want one lock");
    let alice = stage.session("alice", TTL).await?;
    let bob = stage.session("bob", TTL).await?;
    let begun = Instant::now();
    let held = alice.acquire(LOCK, &Acquire::exclusive()).await?;
    let first = held.token();
    narrator.print_action_result(
        format_args!("alice acquires {LOCK} in {}", since(begun)),
        token(first.0),
    );

    let refused = bob.acquire(LOCK, &Acquire::exclusive().wait(Duration::ZERO)).await;
    let Err(LockError::WouldBlock { holders, .. }) = refused else {
        return Err(StepError::new(format!("bob got the lock that alice holds: {refused:?}")));
    };
    let holder = holders.first().map_or_default(|h| h.owner.to_string());
    narrator.print_action_result(
        "bob asks without waiting",
        format_args!("refused: {holder} holds it"),
    );

    let waiting = tokio::spawn(async move {
        let granted = bob.acquire(LOCK, &Acquire::exclusive()).await;
        (granted, Instant::now(), bob)
    });
    let view = peers::wait_for_waiter_count(stage, LOCK, 1).await?;
    let place =
        view.waiters.first().map(|w| format!("{} is number {} in the queue", w.owner, w.position));
    narrator.print_action_result("bob asks again and waits", place.unwrap_or_default());

    let released = Instant::now();
    held.release().await?;
    let (granted, at, bob) = waiting.await.map_err(|e| StepError::new(e.to_string()))?;
    let granted = granted?;
    let took = at.saturating_duration_since(released).as_micros();
    narrator.print_action_result(
        format_args!(
            "alice releases it; bob gets it {}.{} ms later",
            took / 1_000,
            took % 1_000 / 100
        ),
        token(granted.token().0),
    );
    if granted.token() <= first {
        return Err(StepError::new("bob's fencing token is not greater than alice's"));
    }
    granted.release().await?;
    alice.close().await?;
    bob.close().await?;
    Ok(())
}

/// Formats a fencing token.
pub(super) fn token(number: u64) -> String {
    format!("fencing token {number}")
}
