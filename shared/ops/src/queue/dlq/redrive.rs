//! `queue dlq redrive` and `queue dlq purge`: take jobs out of the dead letters.

use std::collections::BTreeSet;

use clap::Args;
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{BATCH_MAX, Command, JobId, JobView, State, Stats};

use super::filter::Filter;
use crate::queue::search::scan_jobs;
use crate::queue::service::{execute_with_options, get};
use crate::queue::{QueueChange, django_id};
use crate::{Backend, Call, Error, Operation, Parameters, Result, Route, parse};

/// Maximum number of dead letters in one request.
const BATCH: u32 = 1_000;
/// Up to this many dead letters are moved one at a time, so that the error can say which ids are
/// not dead letters.
const ONE_BY_ONE: usize = 100;
/// Maximum number of renamed dead letters that an error names.
const NAMED_MAX: usize = 5;
/// The action in the answer to a redrive.
const REDRIVEN: &str = "redriven";

/// Put dead letters back into the queue, with their attempts reset
///
/// This ignores `queue limit --max-jobs`. A dead letter whose id a newer job has taken is redriven
/// only if you give its new id, `ID~dead-NUMBER`.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue dlq redrive mails --all")]
pub struct Redrive {
    #[command(flatten)]
    of: DeadLetters,
}

impl Operation for Redrive {
    const ROUTE: Route = Route::post("/v1/queue/dlq-redrive/{name}")
        .alias("/v1/queue/dlq/redrive/{name}")
        .without_idempotency_key();
    type Answer = QueueChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueChange> {
        self.of.redrive_or_purge(backend, REDRIVEN, |ids, max| Command::Redrive { ids, max }).await
    }
}

/// Remove dead letters for good
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue dlq purge mails order-17 order-18")]
pub struct Purge {
    #[command(flatten)]
    of: DeadLetters,
}

impl Operation for Purge {
    const ROUTE: Route = Route::post("/v1/queue/dlq-purge/{name}")
        .alias("/v1/queue/dlq/purge/{name}")
        .without_idempotency_key();
    type Answer = QueueChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueChange> {
        self.of
            .redrive_or_purge(backend, "removed", |ids, max| Command::PurgeDead { ids, max })
            .await
    }
}

/// Builds the command for the given ids. With no ids, the command applies to the oldest dead
/// letters, up to the given number.
type MakeCommand = fn(Vec<JobId>, u32) -> Command;

/// Some or all dead letters of a queue.
#[derive(Debug, Args, Parameters)]
struct DeadLetters {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Ids of the jobs, or --all
    #[arg(value_name = "ID", value_parser = parse::job_id)]
    #[param(name = "id", about = "Ids of the jobs, at most 1000")]
    ids: Vec<JobId>,
    /// All dead letters
    #[arg(long, conflicts_with = "ids")]
    #[param(about = "The oldest 1000 dead letters, in place of ids")]
    all: bool,
    #[command(flatten)]
    filter: Filter,
    /// With `kind` or `error`: the `next` of the previous response
    #[arg(skip)]
    #[param(default = "0")]
    skip: u32,
}

impl DeadLetters {
    /// Redrives or purges the selected dead letters: those that match the filter, those named by
    /// id, or all that exist now.
    async fn redrive_or_purge(
        mut self,
        backend: &dyn Backend,
        action: &'static str,
        command: MakeCommand,
    ) -> Result<QueueChange> {
        if self.filter.is_set() {
            return self.redrive_or_purge_matching(backend, action, command).await;
        }
        if self.skip > 0 {
            return Err(Error::usage("the skip parameter requires a kind or error filter"));
        }
        for id in &mut self.ids {
            *id = django_id::resolve(backend, &self.queue, id).await?;
        }
        let mut seen = BTreeSet::new();
        self.ids.retain(|id| seen.insert(id.clone()));
        if self.ids.is_empty() != self.all {
            let all = backend.spell("all");
            let text = if self.all {
                format!("ids and {all} are both given: use one")
            } else {
                format!("no dead letter was given: give their ids, or {all}")
            };
            return Err(Error::usage(text)
                .hint("`dsctl queue dlq list QUEUE` lists the dead letters")
                .http_hint("GET /v1/queue/dlq-list/QUEUE lists the dead letters"));
        }
        let before = get(backend, &self.queue).await?.found;
        if self.all {
            let moved = move_oldest(backend, &before, command).await?;
            let mut answer = QueueChange::new(&self.queue, action, moved);
            if action == REDRIVEN && moved < before.dead {
                let skipped = count_skipped(backend, &self.queue)
                    .await
                    .map_err(|error| if moved > 0 { error.with_effect_done() } else { error })?;
                answer.skipped = (skipped > 0).then_some(skipped);
            }
            return Ok(answer);
        }
        let size = match self.ids.len() {
            _ if backend.is_paged() => usize::MAX,
            ..=ONE_BY_ONE => 1,
            _ => BATCH_MAX,
        };
        let mut moved = 0;
        let mut missed = Vec::new();
        for ids in self.ids.chunks(size) {
            let some =
                send_move_command(backend, &self.queue, command(ids.to_vec(), BATCH), 0).await?;
            moved += some;
            if size == 1 && some == 0 {
                missed.extend(ids.first());
            }
        }
        let mut answer = QueueChange::new(&self.queue, action, moved);
        let failed = u64::try_from(self.ids.len()).unwrap_or(u64::MAX).saturating_sub(moved);
        answer.failed = Some(failed);
        if failed > 0 {
            let error = self.missing_ids_error(action, moved, &missed);
            answer.missing = Some(self.hint_at_renamed(backend, error).await);
        }
        Ok(answer)
    }

    /// Redrives or purges the dead letters that match the filter. All ids are collected first, so
    /// that a redriven job that dies again meanwhile is not redriven twice.
    async fn redrive_or_purge_matching(
        self,
        backend: &dyn Backend,
        action: &'static str,
        command: MakeCommand,
    ) -> Result<QueueChange> {
        if !self.ids.is_empty() {
            let kind = backend.spell("kind");
            let error = backend.spell("error");
            return Err(Error::usage(format!("ids cannot be combined with {kind} or {error}")));
        }
        let mut ids = Vec::new();
        let mut skipped = 0;
        let accept = |job: &JobView| {
            if action == REDRIVEN && job.id.is_renamed() {
                skipped += 1;
            } else {
                ids.push(job.id.clone());
            }
            true
        };
        let next = self.filter.scan(backend, &self.queue, self.skip, accept).await?;
        if ids.is_empty() {
            check_permission(backend, &self.queue, command).await?;
        }
        let mut moved = 0;
        for batch in ids.chunks(BATCH_MAX) {
            moved +=
                send_move_command(backend, &self.queue, command(batch.to_vec(), BATCH), 0).await?;
        }
        let mut answer = QueueChange::new(&self.queue, action, moved);
        answer.skipped = (skipped > 0).then_some(skipped);
        // The matching jobs were removed from the dead letters, so the positions of the remaining
        // ones have shifted down.
        let removed = u32::try_from(ids.len()).unwrap_or(u32::MAX);
        answer.next = next.map(|position| position.saturating_sub(removed));
        Ok(answer)
    }

    /// Replaces the hint of `error` if any of the oldest 1 000 dead letters was renamed from one of
    /// the ids.
    async fn hint_at_renamed(&self, backend: &dyn Backend, error: Error) -> Error {
        let ids: BTreeSet<&str> = self.ids.iter().map(JobId::as_str).collect();
        let mut renamed = Vec::new();
        let look = |job: &JobView| {
            if job.id.is_renamed() && ids.contains(job.id.original()) {
                renamed.push(job.id.to_string());
            }
            renamed.len() < NAMED_MAX
        };
        // A failure to find a better hint must not hide the error.
        let scanned = scan_jobs(backend, &self.queue, State::Dead, 0, false, look).await;
        if scanned.is_err() || renamed.is_empty() {
            return error;
        }
        error.hint(format!(
            "a dead letter is renamed when a newer job takes its id; use the new id: {}",
            renamed.join(", ")
        ))
    }

    /// Returns the error for ids that were not dead letters. `missed` lists those ids if they are
    /// known.
    fn missing_ids_error(&self, action: &str, moved: u64, missed: &[&JobId]) -> Error {
        let queue = &self.queue;
        let names =
            |ids: &[&JobId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let done: Vec<&JobId> = self.ids.iter().filter(|id| !missed.contains(id)).collect();
        let message = match (self.ids.as_slice(), missed) {
            ([one], _) => format!("{queue} has no dead letter {one}"),
            (several, []) => {
                let all = several.len();
                format!("{queue}: {moved} of {all} were {action}; the others are not dead letters")
            }
            (_, missed) if moved == 0 => format!("{queue} has no dead letters {}", names(missed)),
            (_, missed) => {
                let were = if done.len() == 1 { "was" } else { "were" };
                let no =
                    if missed.len() == 1 { "is not a dead letter" } else { "are not dead letters" };
                format!("{queue}: {} {were} {action}; {} {no}", names(&done), names(missed))
            }
        };
        let error = Error::new(Code::NotFound, message)
            .hint("`dsctl queue dlq list QUEUE` lists the dead letters")
            .http_hint("GET /v1/queue/dlq-list/QUEUE lists the dead letters");
        if moved > 0 { error.with_effect_done() } else { error }
    }
}

/// Counts the renamed dead letters that a redrive has skipped, which are now the oldest ones.
async fn count_skipped(backend: &dyn Backend, queue: &Name) -> Result<u64> {
    let mut count = 0;
    let accept = |job: &JobView| {
        count += u64::from(job.id.is_renamed());
        job.id.is_renamed()
    };
    Filter::NONE.scan(backend, queue, 0, accept).await?;
    Ok(count)
}

/// Moves the oldest dead letters, up to the number that existed in `before`.
///
/// If the caller chose the request id, the commands must not depend on that number, or a retry
/// would be a different request. In that case the last command may also move dead letters that
/// arrived later.
async fn move_oldest(backend: &dyn Backend, before: &Stats, command: MakeCommand) -> Result<u64> {
    let is_chosen = backend.has_chosen_id();
    let gone = |stats: &Stats| stats.totals.redriven + stats.totals.purged;
    let mut moved = 0;
    for number in 0..u128::MAX {
        let left = u32::try_from(before.dead.saturating_sub(moved)).unwrap_or(u32::MAX);
        let max = if is_chosen || backend.is_paged() { BATCH } else { left.min(BATCH) };
        if max == 0 {
            if number == 0 {
                check_permission(backend, &before.queue, command).await?;
            }
            break;
        }
        let some =
            send_move_command(backend, &before.queue, command(Vec::new(), max), number).await?;
        moved += some;
        if some == 0 || backend.is_paged() || is_chosen && some < u64::from(max) {
            break;
        }
        // `before` also counts the dead letters that a redrive skips. Jobs that have died again must
        // not be moved in their place.
        if some < u64::from(max)
            && count_skipped(backend, &before.queue).await? + moved >= before.dead
        {
            break;
        }
        // On a retry, the stored replies count dead letters that were already moved, so use the
        // queue's totals to decide when to stop.
        if is_chosen
            && gone(&get(backend, &before.queue).await?.found) >= gone(before) + before.dead.max(1)
        {
            break;
        }
    }
    Ok(moved)
}

/// Checks the caller's permission by sending the command for an id that no job has.
///
/// Only the node knows the caller's role, so otherwise an unauthorized caller would succeed
/// whenever there is nothing to change.
async fn check_permission(backend: &dyn Backend, queue: &Name, command: MakeCommand) -> Result<()> {
    let unused = JobId::parse(&format!("unused-{:032x}", backend.request_id()))?;
    send_move_command(backend, queue, command(vec![unused], 1), 0).await.map(drop)
}

/// Sends one command and returns the number of moved jobs. `number` gives otherwise identical
/// commands of one run different request ids.
async fn send_move_command(
    backend: &dyn Backend,
    queue: &Name,
    command: Command,
    number: u128,
) -> Result<u64> {
    backend.renew_time();
    let call = Call::with_id(backend.request_id() ^ (number << 96));
    execute_with_options(backend, queue, command, call, None).await?.moved_count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_ids_error_lists_the_moved_and_the_missing_ids() {
        let parsed = |ids: &[&str]| ids.iter().map(|id| JobId::parse(id).unwrap()).collect();
        let said = |ids: &[&str], missed: &[&str]| {
            let queue = Name::parse("queue", "q").unwrap();
            let moved = u64::try_from(ids.len() - missed.len()).unwrap();
            let missed: Vec<JobId> = parsed(missed);
            let letters =
                DeadLetters { queue, ids: parsed(ids), all: false, filter: Filter::NONE, skip: 0 };
            letters
                .missing_ids_error("redriven", moved, &missed.iter().collect::<Vec<_>>())
                .into_fault()
        };
        let some = said(&["a", "j1", "zz"], &["j1"]);
        assert_eq!(some.message, "q: a, zz were redriven; j1 is not a dead letter");
        assert_eq!(some.effect, dsync_core::Effect::Done);
        let one = said(&["a", "j1", "zz"], &["j1", "zz"]).message;
        assert_eq!(one, "q: a was redriven; j1, zz are not dead letters");
        assert_eq!(said(&["a", "b"], &["a", "b"]).message, "q has no dead letters a, b");
        assert_eq!(said(&["a"], &["a"]).message, "q has no dead letter a");
    }
}
