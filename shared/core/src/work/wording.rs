//! An obstacle as a sentence, and what removes it. Commands stand between backticks, ready to be pasted.

use std::fmt;

use super::{Holder, Obstacle};
use crate::name::Name;
use crate::queue::{DEAD_MAX, DEAD_MS};
use crate::text::{counted, duration, shell_word};

/// "1 job waits", "2 jobs wait".
fn wait(count: u64, noun: &str) -> String {
    format!("{} wait{}", counted(count, noun), if count == 1 { "s" } else { "" })
}

fn dead_letter_limit(dead: u64, oldest_ms: u64, dropped: u64) -> String {
    let loss = match dropped {
        0 => "its oldest dead letters will be deleted when more jobs die".to_owned(),
        _ => format!("it has lost {}", counted(dropped, "dead letter")),
    };
    format!(
        "{loss}: a queue keeps at most {DEAD_MAX} for {}, and it has {dead}, the oldest for {}",
        duration(DEAD_MS),
        duration(oldest_ms)
    )
}

/// A value after some words, or nothing.
fn after(words: &str, value: Option<impl fmt::Display>) -> String {
    value.map(|value| format!("{words}{value}")).unwrap_or_default()
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, held, left) = (&self.id, duration(self.leased_for_ms), duration(self.left_ms));
        match &self.consumer {
            Some(name) => {
                write!(f, "{name} has had job {id} for {held}, with {left} of its lease left")
            }
            None if self.left_ms > 0 => {
                write!(f, "job {id} has failed, and is tried again in {left}")
            }
            None => write!(f, "job {id} is next"),
        }
    }
}

impl Holder {
    /// What frees its place, followed by a word that leads to another fix.
    fn fix(&self, queue: &str) -> String {
        let job = format!("{queue} {}", shell_word(&self.id));
        match &self.consumer {
            Some(name) => format!(
                "if {name} is gone or hangs, `dsctl queue job force-release {job} --reason stuck`, after \
                 `dsctl queue job cancel {job}` if the job would hang again; else "
            ),
            None if self.left_ms > 0 => format!(
                "`dsctl queue job run {job}` tries it now, and `dsctl queue job cancel {job}` gives it up; else "
            ),
            None => String::new(),
        }
    }
}

impl Obstacle {
    /// One sentence, without the name of the queue or lock.
    #[expect(clippy::too_many_lines, reason = "a table with a sentence for each obstacle")]
    pub fn summary(&self) -> String {
        let jobs = |count: &u64| wait(*count, "job");
        let time = |ms: &u64| duration(*ms);
        let first = |holders: &[Holder]| after("; ", holders.first());
        match self {
            Self::Paused { reason, by, for_ms, waiting } => {
                let (by, since) =
                    (after(" by ", by.as_ref()), after(" for ", for_ms.map(duration)));
                format!("{}: it has been paused{since}{by} (reason: {reason})", jobs(waiting))
            }
            Self::MemoryFull { waiting } => {
                format!(
                    "{}: failed and finished jobs fill the memory of the nodes, so only retries are delivered",
                    jobs(waiting)
                )
            }
            Self::NoConsumer { for_ms, waiting, last, unused_queues } => {
                let names: Vec<&str> = unused_queues.iter().map(Name::as_str).collect();
                let names = (!names.is_empty()).then(|| names.join(", "));
                format!(
                    "{}, and no consumer has asked{}{}{}",
                    jobs(waiting),
                    if *for_ms < 1_000 {
                        " that the nodes know of".to_owned()
                    } else {
                        format!(" for at least {}", time(for_ms))
                    },
                    after("; the last one was ", last.as_ref()),
                    after("; consumers wait where no job was ever pushed: ", names)
                )
            }
            Self::Busy { waiting, oldest_ms, is_growing, holders } => format!(
                "{} for a free consumer, the oldest for {}{}{}",
                jobs(waiting),
                time(oldest_ms),
                if *is_growing { ", and more come than are taken" } else { "" },
                first(holders)
            ),
            Self::InFlightLimit { limit, waiting, holders } => {
                format!("{} behind max in flight {limit}{}", jobs(waiting), first(holders))
            }
            Self::RateLimit { rate, waiting, oldest_ms } => format!(
                "{} behind the rate limit of {} in {}, the oldest for {}",
                jobs(waiting),
                rate.jobs,
                duration(rate.per_ms),
                time(oldest_ms)
            ),
            Self::Group { group, limit, waiting, holders } => format!(
                "{} behind max per group {limit}; in group {group}, {}",
                jobs(waiting),
                holders
                    .first()
                    .map_or_else(|| "a lease has not ended yet".to_owned(), Holder::to_string)
            ),
            Self::SilentConsumer { for_ms, holder } => {
                format!("{holder}, and has not been heard of for {}", time(for_ms))
            }
            Self::Full { limit, drops_oldest: true, .. } => {
                format!(
                    "it is full at max jobs {limit}: each push makes its oldest job a dead letter"
                )
            }
            Self::Full { limit, refused, .. } => format!(
                "it is full at max jobs {limit}, and has refused {} lately",
                counted(*refused, "job")
            ),
            Self::JobsDie { dead, last_ms_ago, cause, error } => format!(
                "it has {}; the last one died {} ago ({cause}){}",
                counted(*dead, "dead job"),
                time(last_ms_ago),
                after(": ", error.as_ref())
            ),
            Self::DeadLetterLimit { dead, oldest_ms, dropped } => {
                dead_letter_limit(*dead, *oldest_ms, *dropped)
            }
            Self::JobsFail { in_a_row, error } => format!(
                "the last {in_a_row} deliveries have all failed{}",
                after(": ", Some(error).filter(|error| !error.is_empty()))
            ),
            Self::LeasesRunOut { expired, delivered, late, lease_ms } => format!(
                "{expired} of the last {delivered} deliveries repeat a job whose lease of {} ran out: {}",
                time(lease_ms),
                if *late > 0 {
                    "consumers finish after its end"
                } else {
                    "no consumer reported its end"
                }
            ),
            Self::Duplicates { in_a_row, id } => format!(
                "{} added nothing, because the id was taken; the last id was {id}",
                counted(*in_a_row, "pushed job")
            ),
            Self::NotDue { id, due_ms, attempts: 0 } => {
                format!("job {id} is due in {}", time(due_ms))
            }
            Self::NotDue { id, due_ms, attempts } => format!(
                "job {id} is tried again in {}, after {}",
                time(due_ms),
                counted((*attempts).into(), "attempt")
            ),
            Self::SchedulePaused { schedule } => format!("schedule {schedule} is paused"),
            Self::ScheduleOverdue { schedule, for_ms, problem } => {
                format!(
                    "schedule {schedule} is overdue by {}{}",
                    time(for_ms),
                    after(": ", problem.as_ref())
                )
            }
            Self::ScheduleAhead { schedule, next_in_ms } => format!(
                "schedule {schedule} skips its times for another {}, because the clocks were once ahead",
                time(next_in_ms)
            ),
            Self::LockHeld { owner, held_ms, waiters, first_waiter, waited_ms, .. } => format!(
                "{owner} has held it{}, and {}, for up to {}; {first_waiter} is next",
                after(" for ", held_ms.map(duration)),
                wait(*waiters, "request"),
                time(waited_ms)
            ),
        }
    }

    /// What to do about it at the queue or lock of that name.
    #[expect(clippy::too_many_lines, reason = "a table with a sentence for each obstacle")]
    pub fn fix(&self, name: &Name) -> String {
        let name = shell_word(name.as_str());
        let free =
            |holders: &[Holder]| holders.first().map(|one| one.fix(&name)).unwrap_or_default();
        let raise = |flag: &str, limit: u64| {
            format!(
                "raise the limit: `dsctl queue limit {name} --{flag} {}`",
                limit.saturating_mul(2)
            )
        };
        let cron = |verb, schedule: &str| {
            format!("`dsctl queue cron {verb} {name} {}`", shell_word(schedule))
        };
        match self {
            Self::Paused { .. } => format!("`dsctl queue resume {name}`"),
            Self::MemoryFull { .. } => format!(
                "fix its workers, delete dead letters with `dsctl queue dlq purge {name} --all`, or give the nodes more memory"
            ),
            Self::NoConsumer { .. } => format!(
                "start its workers, or check their queue name, address and token; for a script: \
                 `dsctl queue work {name} -- COMMAND`"
            ),
            Self::Busy { holders, is_growing: false, .. } => {
                format!("{}start more workers", free(holders))
            }
            Self::Busy { .. } => "start more workers, or raise their concurrency".to_owned(),
            Self::InFlightLimit { limit, holders, .. } => {
                free(holders) + &raise("max-in-flight", (*limit).into())
            }
            Self::RateLimit { .. } => {
                format!("raise the rate, or remove it: `dsctl queue limit {name} --rate 0`")
            }
            Self::Group { limit, holders, .. } => format!(
                "{}wait or, if jobs of a group may run side by side, {}",
                free(holders),
                raise("max-per-group", (*limit).into())
            ),
            Self::SilentConsumer { holder, .. } => holder.fix(&name) + "wait for it",
            Self::Full { limit, .. } => format!("work it off, or {}", raise("max-jobs", *limit)),
            Self::JobsDie { .. } | Self::DeadLetterLimit { .. } => format!(
                "mend what `dsctl queue dlq list {name}` or the log of the worker shows; then `dsctl queue dlq redrive {name} --all` \
                 runs them again, and `dsctl queue dlq purge {name} --all` deletes them"
            ),
            Self::JobsFail { .. } => format!(
                "mend the worker, or what it needs; until then, `dsctl queue pause {name}` saves the attempts of its jobs"
            ),
            Self::LeasesRunOut { lease_ms, late, .. } => format!(
                "{}give consumers a lease that outlasts their work (SQS: the visibility timeout); for those \
                 that name none: `dsctl queue defaults {name} --lease {}s`",
                if *late > 0 {
                    ""
                } else {
                    "check that consumers acknowledge, and do not crash; else "
                },
                lease_ms.saturating_mul(10).div_ceil(1_000).min(86_400)
            ),
            Self::Duplicates { .. } => {
                "if they are different jobs, give each an id of its own, or none".to_owned()
            }
            Self::NotDue { id, .. } => {
                format!("wait, or `dsctl queue job run {name} {}`", shell_word(id))
            }
            Self::SchedulePaused { schedule } => cron("resume", schedule),
            Self::ScheduleOverdue { problem: Some(_), .. } => {
                "remove that cause, and it goes on by itself".to_owned()
            }
            Self::ScheduleOverdue { .. } => {
                "it goes on once the queue nodes can write; `dsctl doctor` checks them".to_owned()
            }
            Self::ScheduleAhead { schedule, .. } => format!(
                "note its definition (`dsctl queue cron list {name} -o json`); then {}, and add it again",
                cron("delete", schedule)
            ),
            Self::LockHeld { owner, token, .. } => format!(
                "if {owner} hangs, end it, or `dsctl lock force-release {name} --token {token} --reason stuck`; \
                 a holder with --note or --max-hold counts as holding on purpose"
            ),
        }
    }
}
