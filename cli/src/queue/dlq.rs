//! `dsctl queue dlq list|show|redrive|purge`.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync_core::Code;
use dsync_core::name::Name;
use dsync_core::queue::{BATCH_MAX, Command, JobId, Outcome, State, Stats};

use crate::error::{Failure, Result};
use crate::exit::Exit;

use super::args::{Dlq, DlqIds};
use super::{Ctx, How, change_how, get, peek, refused, stats_view, view};

/// Maximum number of dead letters in one request.
const BATCH: u32 = 1_000;

/// Up to this many are moved one by one, to report which ids are not dead letters.
const BY_HAND: usize = 100;

/// Runs a subcommand.
pub(super) async fn run(verb: Dlq, ctx: &Ctx) -> Result<Exit> {
    match verb {
        Dlq::List(args) => {
            get(ctx, &args.queue).await?;
            let jobs = peek::some(ctx, &args.queue, State::Dead, args.max).await?;
            ctx.out.show(&view::dead(&args.queue, &jobs))?;
            Ok(Exit::Done)
        }
        Dlq::Show(args) => {
            let job = peek::one(ctx, &args.queue, &args.id).await?;
            if job.state != State::Dead {
                let (id, queue) = (&args.id, &args.queue);
                let said =
                    format!("{id} is not a dead letter of {queue}: it is {}", job.state.as_str());
                let failure = Failure::new(Code::NotFound, said);
                return Err(failure.hint("`dsctl queue peek QUEUE --id ID` shows it"));
            }
            ctx.out.show(&view::job(&args.queue, &job))?;
            Ok(Exit::Done)
        }
        Dlq::Redrive(args) => {
            move_all(ctx, args, "redriven", |ids, max| Command::Redrive { ids, max }).await
        }
        Dlq::Purge(args) => {
            move_all(ctx, args, "removed", |ids, max| Command::PurgeDead { ids, max }).await
        }
    }
}

/// Moves the named dead letters, or all that exist now. Later ones are not moved.
async fn move_all(
    ctx: &Ctx,
    mut args: DlqIds,
    what: &'static str,
    command: impl Fn(Vec<JobId>, u32) -> Command,
) -> Result<Exit> {
    let mut seen = BTreeSet::new();
    args.ids.retain(|id| seen.insert(id.clone()));
    if args.ids.is_empty() && !args.all {
        let failure = Failure::usage("no dead letter was given");
        return Err(failure.hint("give the ids that `queue dlq list` shows, or --all"));
    }
    let before = get(ctx, &args.queue).await?.stats;
    let (mut moved, mut missed) = (0, Vec::new());
    if args.all {
        moved = move_oldest(ctx, &before, |max| command(Vec::new(), max)).await?;
    } else {
        let single = args.ids.len() <= BY_HAND;
        for ids in args.ids.chunks(if single { 1 } else { BATCH_MAX }) {
            let some = step(ctx, &args.queue, command(ids.to_vec(), BATCH), 0).await?;
            moved += some;
            if single && some == 0 {
                missed.extend(ids.first());
            }
        }
    }
    let wanted = u64::try_from(args.ids.len()).unwrap_or(u64::MAX);
    if moved < wanted {
        return Err(missing(&args, what, moved, &missed));
    }
    ctx.out.show(&stats_view::moved(&args.queue, what, moved))?;
    Ok(Exit::Done)
}

/// Moves as many of the oldest dead letters as there were `before`. Under an id of the user the commands
/// must not depend on that number, or a repetition would be another request: then the last one may also
/// move letters that have come since.
async fn move_oldest(ctx: &Ctx, before: &Stats, command: impl Fn(u32) -> Command) -> Result<u64> {
    let is_named = ctx.settings.request_id.is_some();
    let gone = |stats: &Stats| stats.totals.redriven + stats.totals.purged;
    let mut moved = 0;
    for number in 0..u128::MAX {
        let left = u32::try_from(before.dead.saturating_sub(moved)).unwrap_or(u32::MAX);
        let max = if is_named { BATCH } else { left.min(BATCH) };
        if max == 0 {
            break;
        }
        let some = step(ctx, &before.queue, command(max), number).await?;
        moved += some;
        if some == 0 || is_named && some < u64::from(max) {
            break;
        }
        // The answers to a repetition count letters that were gone before.
        if is_named
            && gone(&get(ctx, &before.queue).await?.stats) >= gone(before) + before.dead.max(1)
        {
            break;
        }
    }
    Ok(moved)
}

/// Sends one command. Equal commands of a run have different numbers.
async fn step(ctx: &Ctx, queue: &Name, command: Command, number: u128) -> Result<u64> {
    ctx.renew_time();
    let id = ctx.request_id ^ (number << 96);
    let how = How { id, wait: Duration::ZERO, durability: None };
    let done = change_how(ctx, queue, command, how).await?;
    match done.outcome {
        Outcome::Moved(jobs) => Ok(jobs),
        other => Err(refused(&other, &done.served_by)),
    }
}

/// The failure if some ids were not dead letters; `missed` lists them if they are known.
fn missing(args: &DlqIds, what: &str, moved: u64, missed: &[&JobId]) -> Failure {
    let queue = &args.queue;
    let names = |ids: &[&JobId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let done: Vec<&JobId> = args.ids.iter().filter(|id| !missed.contains(id)).collect();
    let message = match (args.ids.as_slice(), missed) {
        ([one], _) => format!("{queue} has no dead letter {one}"),
        (several, []) => {
            let all = several.len();
            format!("{queue}: {moved} of {all} were {what}; the others are not dead letters")
        }
        (_, missed) if moved == 0 => format!("{queue} has no dead letters {}", names(missed)),
        (_, missed) => {
            let were = if done.len() == 1 { "was" } else { "were" };
            let no =
                if missed.len() == 1 { "is not a dead letter" } else { "are not dead letters" };
            format!("{queue}: {} {were} {what}; {} {no}", names(&done), names(missed))
        }
    };
    let mut failure = Failure::new(Code::NotFound, message)
        .hint("`dsctl queue dlq list QUEUE` lists the dead letters");
    if moved > 0 {
        failure.fault.effect = dsync_core::Effect::Done;
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_were_moved_and_which_were_not_is_said() {
        let id = |text: &str| JobId::parse(text).unwrap();
        let args = |ids: &[&str]| DlqIds {
            queue: Name::parse("queue", "q").unwrap(),
            ids: ids.iter().map(|text| id(text)).collect(),
            all: false,
        };
        let said = |ids: &[&str], missed: &[&str]| {
            let missed: Vec<JobId> = missed.iter().map(|text| id(text)).collect();
            let moved = u64::try_from(ids.len() - missed.len()).unwrap();
            let missed: Vec<&JobId> = missed.iter().collect();
            missing(&args(ids), "redriven", moved, &missed)
        };
        let some = said(&["a", "j1", "zz"], &["j1"]);
        assert_eq!(some.fault.message, "q: a, zz were redriven; j1 is not a dead letter");
        assert_eq!(some.fault.effect, dsync_core::Effect::Done);
        let one = said(&["a", "j1", "zz"], &["j1", "zz"]).fault.message;
        assert_eq!(one, "q: a was redriven; j1, zz are not dead letters");
        assert_eq!(said(&["a", "b"], &["a", "b"]).fault.message, "q has no dead letters a, b");
        assert_eq!(said(&["a"], &["a"]).fault.message, "q has no dead letter a");
    }
}
