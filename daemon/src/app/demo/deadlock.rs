//! Demo step in which two owners would wait for each other forever.

use std::time::Duration;

use dsync::lock::{Acquire, LockError};
use tokio::time::Instant;

use super::contend::token;
use super::narration::since;
use super::{Narrator, Stage, StepError, peers};

const FIRST: &str = "account/1";
const SECOND: &str = "account/2";
const TTL: Duration = Duration::from_secs(15);

pub(super) async fn run_deadlock_step(
    stage: &Stage,
    narrator: &mut Narrator,
) -> Result<(), StepError> {
    narrator.begin_step("A request that would cause a deadlock is refused, with the reason");
    let alice = stage.session("alice", TTL).await?;
    let bob = stage.session("bob", TTL).await?;
    let [as_alice, as_bob] = ["alice", "bob"].map(|name| Acquire::exclusive().owner(name));
    let of_alice = alice.acquire(FIRST, &as_alice).await?;
    let of_bob = bob.acquire(SECOND, &as_bob).await?;
    narrator.say(format_args!("alice holds {FIRST}, bob holds {SECOND}"));
    let waiting = tokio::spawn({
        let alice = alice.clone();
        async move { alice.acquire(SECOND, &as_alice).await }
    });
    peers::wait_for_waiter_count(stage, SECOND, 1).await?;
    narrator.say(format_args!("alice waits for {SECOND}"));

    let begun = Instant::now();
    let refused = bob.acquire(FIRST, &as_bob).await;
    let Err(LockError::Deadlock(cycle)) = refused else {
        return Err(StepError::new(format!("bob was not refused: {refused:?}")));
    };
    narrator.print_action_result(
        format_args!("bob asks for {FIRST}"),
        format_args!("refused in {}:", since(begun)),
    );
    for step in &cycle {
        let waiter = &step.waiter;
        let lock = &step.lock;
        let holder = &step.holder;
        narrator.say(format_args!("    {waiter} waits for {lock}, which {holder} holds"));
    }
    if cycle.len() != 2 {
        return Err(StepError::new(format!("the cycle has {} steps, not 2", cycle.len())));
    }
    of_bob.release().await?;
    let granted = waiting.await.map_err(|e| StepError::new(e.to_string()))??;
    narrator.print_action_result(
        format_args!("bob releases {SECOND}: alice gets it"),
        format_args!("tokens {} and {}", of_alice.token().0, granted.token().0),
    );
    if granted.token() <= of_alice.token() {
        return Err(StepError::new(format!(
            "expected a token above {}",
            token(of_alice.token().0)
        )));
    }
    alice.close().await?;
    bob.close().await?;
    Ok(())
}
