//! The suggested fix for each obstacle.
//!
//! User-chosen names appear only as command arguments (see [`dsctl_command`]), so a name cannot be
//! mistaken for a suggested command.

use super::{Holder, Obstacle};
use crate::protocol::name::Name;
use crate::queue::EXPIRED;
use crate::text::{dsctl_command, shell_word};

/// A job that has run for less than this is not suggested for a forced release.
const SUSPECT_RUN_MS: u64 = 1_000;

impl Holder {
    /// Returns advice on freeing the slot that this job occupies. Unless it is empty, the text ends
    /// with "otherwise ", so that the caller can append an alternative.
    fn fix(&self, queue: &str) -> String {
        let job =
            |verb, flags| dsctl_command(&format!("queue job {verb}"), &[queue, &self.id], flags);
        let cancel = job("cancel", "");
        match &self.consumer {
            Some(_) => format!(
                "if the job's consumer is gone or hangs, run {} (first run {cancel} if the job \
                 would hang again); otherwise ",
                job("force-release", "--reason stuck")
            ),
            None if self.left_ms > 0 => {
                format!(
                    "retry the job now with {}, or cancel it with {cancel}; otherwise ",
                    job("run", "")
                )
            }
            None => String::new(),
        }
    }
}

impl Obstacle {
    /// Returns advice on removing this obstacle from the queue or lock called `name`.
    #[expect(clippy::too_many_lines, reason = "a table with a sentence for each obstacle")]
    pub fn fix(&self, name: &Name) -> String {
        let name = name.as_str();
        let queue =
            |verb: &str, flags: &str| dsctl_command(&format!("queue {verb}"), &[name], flags);
        let item = |verb: &str, id: &str| dsctl_command(&format!("queue {verb}"), &[name, id], "");
        let free = |holders: &[Holder]| holders.first().map_or_default(|one| one.fix(name));
        let raise = |flag: &str, limit: u64| {
            format!(
                "raise the limit: {}",
                queue("limit", &format!("--{flag} {}", limit.saturating_mul(2)))
            )
        };
        let force_release = |token: &str| {
            dsctl_command("lock force-release", &[name], &format!("--token {token} --reason stuck"))
        };
        match self {
            Self::Paused { .. } => queue("resume", ""),
            Self::NoConsumer { .. } => {
                let start = "start its workers, or check their queue name, address and token";
                // `queue work` uses `--` to introduce the command, so it cannot accept a queue name
                // that starts with a dash.
                if name.starts_with('-') {
                    return start.to_owned();
                }
                format!("{start}; for a script: `dsctl queue work {} -- COMMAND`", shell_word(name))
            }
            Self::Busy { holders, is_growing: false, .. }
                if holders.first().is_some_and(|one| one.leased_for_ms >= SUSPECT_RUN_MS) =>
            {
                format!(
                    "if the running jobs wait for other jobs of this queue, give those a queue of \
                     their own; {}start more workers",
                    free(holders)
                )
            }
            Self::Busy { .. } => "start more workers, or raise their concurrency; jobs with a low \
                priority run only when no job with a higher one is ready"
                .to_owned(),
            Self::InFlightLimit { limit, holders, .. } => {
                free(holders) + &raise("max-in-flight", (*limit).into())
            }
            Self::RateLimit { .. } => {
                format!("raise the rate limit, or remove it: {}", queue("limit", "--rate 0"))
            }
            Self::Group { limit, holders, .. } => format!(
                "{}wait or, if jobs of a group may run concurrently, {}",
                free(holders),
                raise("max-per-group", (*limit).into())
            ),
            Self::SilentConsumer { holder: Holder { consumer: Some(consumer), .. }, jobs: 2.., .. } => {
                let release = dsctl_command(
                    "queue job force-release-all",
                    &[name, consumer.as_str()],
                    "--reason stuck",
                );
                format!("if the consumer is gone or hangs, run {release}; otherwise wait for it")
            }
            Self::JobReturns { id, is_dead: true, .. } => format!(
                "look for a crash or an OOM kill in the worker's log; {} shows the job, and {} runs it \
                 again",
                item("job show", id),
                item("dlq redrive", id)
            ),
            Self::JobReturns { id, expired: 0, error: None, .. } => {
                format!("let a worker run long enough to finish it; {} shows the job", item("job show", id))
            }
            Self::JobReturns { id, expired, .. } => format!(
                "{}{} shows the job and its errors, and {} removes it",
                if *expired > 0 { "look for a crash or an OOM kill in the worker's log; " } else { "" },
                item("job show", id),
                item("job cancel", id)
            ),
            Self::PassedOver { .. } => "start more workers, or give the jobs of a low priority a queue \
                and workers of their own"
                .to_owned(),
            Self::SilentConsumer { holder, .. } => holder.fix(name) + "wait for the consumer",
            Self::Full { limit, .. } => {
                format!("start more workers, or {}", raise("max-jobs", *limit))
            }
            Self::JobsDie { cause, error: None, .. } if cause == EXPIRED => format!(
                "the jobs waited longer than their time to live: start more workers, or push them \
                 with a longer --ttl; {} deletes all dead jobs",
                queue("dlq purge", "--all")
            ),
            Self::JobsDie { .. } => format!(
                "fix the error that {} or the worker's log shows; then {} runs the jobs again, and {} deletes them",
                queue("dlq list", ""),
                queue("dlq redrive", "--all"),
                queue("dlq purge", "--all")
            ),
            Self::JobsFail { .. } => format!(
                "fix the worker or the service that it needs; until then, {} keeps jobs from \
                 using up their attempts",
                queue("pause", "")
            ),
            Self::WorkerFails { .. } => {
                "stop that worker, because it uses up the attempts of good jobs; then compare its \
                 code, settings and machine with those of the others. This warning ends two minutes \
                 after the worker has stopped"
                    .to_owned()
            }
            Self::LongJob { holder, .. } => format!(
                "{}allow longer jobs with {}",
                holder.fix(name),
                queue("limit", "--warn-after 1h")
            ),
            Self::NoProgress { .. } => format!(
                "more workers would not help; the workers' logs show why the jobs come back, and {} lists the jobs",
                queue("peek", "--state delayed")
            ),
            Self::LeasesRunOut { lease_ms, late, .. } => {
                let seconds = lease_ms.saturating_mul(10).div_ceil(1_000).min(86_400);
                let first = if *late > 0 {
                    ""
                } else {
                    "check that consumers acknowledge, and do not crash; otherwise "
                };
                format!(
                    "{first}give consumers a lease that outlasts their work (SQS: the visibility \
                     timeout); for consumers that do not ask for a lease of their own: {}",
                    queue("defaults", &format!("--lease {seconds}s"))
                )
            }
            Self::Duplicates { .. } => {
                "if they are different jobs, give each a unique id, or omit the id".to_owned()
            }
            Self::DeadDuplicates { id, .. } => format!(
                "run the dead letter again with {}, or push the job again after the dedup window",
                item("dlq redrive", id)
            ),
            Self::NotDue { id, .. } => {
                format!("wait, or run the job now with {}", item("job run", id))
            }
            Self::SchedulePaused { schedule } => item("cron resume", schedule),
            Self::ScheduleOverdue { problem: Some(_), .. } => {
                "fix that error; the schedule then resumes automatically".to_owned()
            }
            Self::ScheduleOverdue { .. } => {
                "the schedule resumes once the queue nodes can write; `dsctl doctor` checks them"
                    .to_owned()
            }
            Self::ScheduleAhead { schedule, .. } => format!(
                "save the schedule's definition ({}), delete the schedule with {}, and add it again",
                queue("cron list", "-o json"),
                item("cron delete", schedule)
            ),
            Self::LockSkipped { token, .. } => format!(
                "if the lock was forgotten or its holder hangs, run {}; a holder with --max-hold \
                 does not cause this warning",
                force_release(token)
            ),
            Self::LockHeld { token, .. } => format!(
                "if the holder hangs, stop it or run {}; a holder with --max-hold, or with \
                 --note and a short lease, does not cause this warning",
                force_release(token)
            ),
        }
    }
}
