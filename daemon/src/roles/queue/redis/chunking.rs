//! Splits commands that move many jobs: while Redis executes a call, it does nothing else, so one
//! call moves about half a megabyte between jobs and dead letters.

use dsync_core::Effect;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::SETTLED_TOGETHER;
use dsync_core::queue::{Command, Outcome};
use tokio::time::Instant;

use super::backlog::Timing;
use super::dispatch::Dispatch;
use crate::roles::queue::pops::{Pop, Store};

impl Store for Dispatch {
    async fn submit_before(
        &self,
        queue: Name,
        command: Command,
        expires: Option<Instant>,
    ) -> Result<Outcome, CausedFault> {
        let timing = Timing { deadline: None, expires };
        if let Some(settled) = settle_deliveries_in_chunks(self, &queue, &command, timing).await? {
            return Ok(settled);
        }
        if matches!(command, Command::GiveBack { .. } | Command::Abandon(_)) {
            return requeue_popped_jobs(self, &queue, &command, timing).await;
        }
        self.execute(&queue, command, None, timing).await.map(|(outcome, _)| outcome)
    }

    async fn pop(&self, pop: Pop) -> Result<Outcome, CausedFault> {
        let timing = Timing { deadline: Some(pop.deadline), expires: Some(pop.expires) };
        self.execute(&pop.queue, pop.command, None, timing).await.map(|(outcome, _)| outcome)
    }

    fn timeout_fault(&self) -> CausedFault {
        self.link().unresponsive_fault(CausedFault::unknown, "did not confirm the command in time")
    }
}

/// Gives back the jobs of a pop, as many at a time as one call settles.
async fn requeue_popped_jobs(
    dispatch: &Dispatch,
    queue: &Name,
    command: &Command,
    timing: Timing,
) -> Result<Outcome, CausedFault> {
    let mut moved = 0;
    loop {
        let (outcome, _) = dispatch.execute(queue, command.clone(), None, timing).await?;
        let Outcome::Moved(some) = outcome else { return Ok(outcome) };
        moved += some;
        if usize::try_from(some).is_ok_and(|some| some < SETTLED_TOGETHER) {
            return Ok(Outcome::Moved(moved));
        }
    }
}

/// Settles deliveries in chunks. Returns `None` if the command settles none. A call that has moved
/// enough leaves the remaining receipts unanswered and unchanged.
///
/// Jobs return to the head of the queue, so the last chunk is sent first to preserve their order.
async fn settle_deliveries_in_chunks(
    dispatch: &Dispatch,
    queue: &Name,
    command: &Command,
    timing: Timing,
) -> Result<Option<Outcome>, CausedFault> {
    let count = command.items();
    let mut pieces = Vec::new();
    for first in (0..count).step_by(SETTLED_TOGETHER).rev() {
        let last = count.min(first + SETTLED_TOGETHER);
        let mut piece = Vec::new();
        while let Some(rest) = command.part(first + piece.len()..last) {
            match dispatch.execute(queue, rest, None, timing).await {
                Ok((Outcome::Settled(some), _)) => piece.extend(some),
                Ok((other, _)) => return Ok(Some(other)),
                Err(fault) if pieces.is_empty() && piece.is_empty() => return Err(fault),
                Err(fault) => return Err(CausedFault { effect: Effect::Unknown, ..fault }),
            }
        }
        pieces.push(piece);
    }
    let settled: Vec<_> = pieces.into_iter().rev().flatten().collect();
    Ok((!settled.is_empty()).then_some(Outcome::Settled(settled)))
}
