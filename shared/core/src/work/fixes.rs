//! What removes each obstacle.
//!
//! Names that users have chosen appear only as arguments of [`dsctl_command`], so they cannot pose as a command.

use super::{Holder, Obstacle};
use crate::name::Name;
use crate::text::{dsctl_command, shell_word};

impl Holder {
    /// How to free its place, followed by a word that leads to another fix.
    fn fix(&self, queue: &str) -> String {
        let job =
            |verb, flags| dsctl_command(&format!("queue job {verb}"), &[queue, &self.id], flags);
        let cancel = job("cancel", "");
        match &self.consumer {
            Some(_) => format!(
                "if the job's consumer is gone or hangs, {}, after {cancel} if the job would hang again; else ",
                job("force-release", "--reason stuck")
            ),
            None if self.left_ms > 0 => {
                format!("{} tries it now, and {cancel} gives it up; else ", job("run", ""))
            }
            None => String::new(),
        }
    }
}

impl Obstacle {
    /// What to do about it at the queue or lock of that name.
    #[expect(clippy::too_many_lines, reason = "a table with a sentence for each obstacle")]
    pub fn fix(&self, name: &Name) -> String {
        let name = name.as_str();
        let queue =
            |verb: &str, flags: &str| dsctl_command(&format!("queue {verb}"), &[name], flags);
        let item = |verb: &str, id: &str| dsctl_command(&format!("queue {verb}"), &[name, id], "");
        let free =
            |holders: &[Holder]| holders.first().map(|one| one.fix(name)).unwrap_or_default();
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
            Self::MemoryFull { .. } => format!(
                "fix its workers, delete dead letters with {}, or give the nodes more memory",
                queue("dlq purge", "--all")
            ),
            Self::NoConsumer { .. } => format!(
                "start its workers, or check their queue name, address and token; for a script: \
                 `dsctl queue work {} -- COMMAND`",
                shell_word(name)
            ),
            Self::Busy { holders, is_growing: false, .. } => free(holders) + "start more workers",
            Self::Busy { .. } => "start more workers, or raise their concurrency".to_owned(),
            Self::InFlightLimit { limit, holders, .. } => {
                free(holders) + &raise("max-in-flight", (*limit).into())
            }
            Self::RateLimit { .. } => {
                format!("raise the rate, or remove it: {}", queue("limit", "--rate 0"))
            }
            Self::Group { limit, holders, .. } => format!(
                "{}wait or, if jobs of a group may run side by side, {}",
                free(holders),
                raise("max-per-group", (*limit).into())
            ),
            Self::SilentConsumer { holder, .. } => holder.fix(name) + "wait for it",
            Self::Full { limit, .. } => {
                format!("start more workers, or {}", raise("max-jobs", *limit))
            }
            Self::JobsDie { .. } | Self::DeadLetterLimit { .. } => format!(
                "fix the error that {} or the worker's log shows; then {} runs the jobs again, and {} deletes them",
                queue("dlq list", ""),
                queue("dlq redrive", "--all"),
                queue("dlq purge", "--all")
            ),
            Self::JobsFail { .. } => format!(
                "fix the worker or the service that it needs; until then, {} saves the attempts of its jobs",
                queue("pause", "")
            ),
            Self::LeasesRunOut { lease_ms, late, .. } => {
                let seconds = lease_ms.saturating_mul(10).div_ceil(1_000).min(86_400);
                let first = if *late > 0 {
                    ""
                } else {
                    "check that consumers acknowledge, and do not crash; else "
                };
                format!(
                    "{first}give consumers a lease that outlasts their work (SQS: the visibility timeout); for those \
                     that name none: {}",
                    queue("defaults", &format!("--lease {seconds}s"))
                )
            }
            Self::Duplicates { .. } => {
                "if they are different jobs, give each an id of its own, or none".to_owned()
            }
            Self::DeadDuplicates { id, .. } => format!(
                "run the dead letter again with {}, or delete it with {}",
                item("dlq redrive", id),
                item("dlq purge", id)
            ),
            Self::NotDue { id, .. } => format!("wait, or {}", item("job run", id)),
            Self::SchedulePaused { schedule } => item("cron resume", schedule),
            Self::ScheduleOverdue { problem: Some(_), .. } => {
                "remove that cause, and it goes on by itself".to_owned()
            }
            Self::ScheduleOverdue { .. } => {
                "it goes on once the queue nodes can write; `dsctl doctor` checks them".to_owned()
            }
            Self::ScheduleAhead { schedule, .. } => format!(
                "note its definition ({}); then {}, and add it again",
                queue("cron list", "-o json"),
                item("cron delete", schedule)
            ),
            Self::LockSkipped { token, .. } => format!(
                "if the lock was forgotten or its holder hangs, {}; a holder with --max-hold counts as holding on purpose",
                force_release(token)
            ),
            Self::LockHeld { token, .. } => format!(
                "if its holder hangs, end it, or {}; a holder with --note or --max-hold counts as \
                 holding on purpose",
                force_release(token)
            ),
        }
    }
}
