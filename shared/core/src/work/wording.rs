//! An obstacle as a sentence.

use std::fmt;

use super::{Holder, Obstacle};
use crate::name::Name;
use crate::queue::{DEAD_MAX, DEAD_MS};
use crate::text::{counted, duration};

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
                    "no consumer acknowledged the job or reported a failure"
                }
            ),
            Self::Duplicates { in_a_row, id } => format!(
                "{} added nothing, because the id was taken; the last id was {id}",
                counted(*in_a_row, "pushed job")
            ),
            Self::DeadDuplicates { count, id } => format!(
                "dead letter {id} has blocked {} with the same id",
                counted(*count, "new job")
            ),
            Self::LockSkipped { owner, held_ms, tries, last_ms_ago, .. } => format!(
                "{owner} has held it for {}, and {} did not get it, the last one {} ago",
                time(held_ms),
                counted(*tries, "request"),
                time(last_ms_ago)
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
}
