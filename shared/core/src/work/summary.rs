//! One-sentence descriptions of the obstacles that block a queue, job or lock.

use std::fmt;

use super::{Holder, Obstacle};
use crate::protocol::name::Name;
use crate::text::{count_with_noun, duration};

/// Formats a count with its noun and verb, such as "1 job waits" or "2 jobs wait".
fn format_waiting_count(count: u64, noun: &str) -> String {
    format!("{} wait{}", count_with_noun(count, noun), if count == 1 { "s" } else { "" })
}

/// Returns `words` followed by `value`, or an empty string if `value` is `None`.
fn prefix_if_some(words: &str, value: Option<impl fmt::Display>) -> String {
    value.map_or_default(|value| format!("{words}{value}"))
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = &self.id;
        let held = duration(self.leased_for_ms);
        let left = duration(self.left_ms);
        match &self.consumer {
            Some(name) => {
                write!(f, "{name} has had job {id} for {held}, with {left} of its lease left")
            }
            None if self.left_ms > 0 => {
                write!(f, "job {id} has failed, and will be retried in {left}")
            }
            None => write!(f, "job {id} is next"),
        }
    }
}

impl Obstacle {
    /// Describes the obstacle in one sentence, without the name of the queue or lock.
    #[expect(clippy::too_many_lines, reason = "a table with a sentence for each obstacle")]
    pub fn summary(&self) -> String {
        let jobs = |count: &u64| format_waiting_count(*count, "job");
        let time = |ms: &u64| duration(*ms);
        let first = |holders: &[Holder]| prefix_if_some("; ", holders.first());
        match self {
            Self::Paused { reason, by, for_ms, waiting } => {
                let by = prefix_if_some(" by ", by.as_ref());
                let since = prefix_if_some(" for ", for_ms.map(duration));
                format!(
                    "{}: the queue has been paused{since}{by} (reason: {reason})",
                    jobs(waiting)
                )
            }
            Self::NoConsumer { for_ms, waiting, last, unused_queues } => {
                let names: Vec<&str> = unused_queues.iter().map(Name::as_str).collect();
                let names = (!names.is_empty()).then(|| names.join(", "));
                format!(
                    "{}, and no consumer has polled{}{}{}",
                    jobs(waiting),
                    if *for_ms < 1_000 {
                        " as far as the nodes know".to_owned()
                    } else {
                        format!(" for at least {}", time(for_ms))
                    },
                    prefix_if_some("; the last one was ", last.as_ref()),
                    prefix_if_some("; consumers are polling queues that never had a job: ", names)
                )
            }
            Self::Busy { waiting, oldest_ms, is_growing, holders } => format!(
                "{} for a free consumer, the oldest for {}{}{}",
                jobs(waiting),
                time(oldest_ms),
                if *is_growing { ", and jobs arrive faster than they are consumed" } else { "" },
                first(holders)
            ),
            Self::InFlightLimit { limit, waiting, holders } => {
                format!(
                    "{} because of the max-in-flight limit of {limit}{}",
                    jobs(waiting),
                    first(holders)
                )
            }
            Self::RateLimit { rate, waiting, oldest_ms } => format!(
                "{} because of the rate limit of {} in {}, the oldest for {}",
                jobs(waiting),
                rate.jobs,
                duration(rate.per_ms),
                time(oldest_ms)
            ),
            Self::Group { group, limit, waiting, holders } => format!(
                "{} because of the max-per-group limit of {limit}, counting all groups; in group {group}, {}",
                jobs(waiting),
                holders
                    .first()
                    .map_or_else(|| "a lease has not ended yet".to_owned(), Holder::to_string)
            ),
            Self::SilentConsumer { for_ms, holder, jobs } => format!(
                "{holder}, and has been inactive for {}{}",
                time(for_ms),
                prefix_if_some("; it holds ", (*jobs > 1).then(|| format!("{jobs} jobs in all")))
            ),
            Self::JobReturns { id, expired: expired @ 1.., returns, age_ms, is_dead, .. }
                if 2 * expired > *returns =>
            {
                format!(
                    "job {id} has lost its worker {} in {}{}: it may crash the worker, hang, or run \
                 beside a job that does",
                    count_with_noun(*expired, "time"),
                    time(age_ms),
                    if *is_dead { ", and is now a dead letter" } else { "" }
                )
            }
            Self::JobReturns { id, returns, age_ms, error, .. } => format!(
                "job {id} has failed or been released {returns} times in {}{}",
                time(age_ms),
                prefix_if_some(": ", error.as_ref())
            ),
            Self::PassedOver { waiting, oldest_ms, others_ms } => format!(
                "{}, the oldest for {}, because jobs of a higher priority keep overtaking it; those \
                 wait only {}",
                jobs(waiting),
                time(oldest_ms),
                time(others_ms)
            ),
            Self::Full { limit, drops_oldest: true, .. } => {
                format!(
                    "the queue is full (max jobs {limit}): each push turns the oldest job into a \
                     dead letter"
                )
            }
            Self::Full { limit, refused, .. } => format!(
                "the queue is full (max jobs {limit}), and has refused {} recently",
                count_with_noun(*refused, "job")
            ),
            Self::JobsDie { dead, last_ms_ago, cause, error } => format!(
                "the queue has {}; the last one died {} ago ({cause}){}",
                count_with_noun(*dead, "dead job"),
                time(last_ms_ago),
                prefix_if_some(": ", error.as_ref())
            ),
            Self::JobsFail { in_a_row, error } => format!(
                "the last {in_a_row} deliveries have all failed{}",
                prefix_if_some(": ", Some(error).filter(|error| !error.is_empty()))
            ),
            Self::WorkerFails { consumer, in_a_row, others_done, error } => format!(
                "worker {consumer} has failed its last {in_a_row} jobs, while the other workers \
                 finished {others_done}{}",
                prefix_if_some(": ", Some(error).filter(|error| !error.is_empty()))
            ),
            Self::LongJob { holder, longest_ms } => {
                format!("{holder}; no finished job took longer than {}", time(longest_ms))
            }
            Self::NoProgress { waiting, deliveries, for_ms } => format!(
                "{}, and none has finished for {}: the last {deliveries} deliveries all failed, \
                 expired or were postponed",
                jobs(waiting),
                time(for_ms)
            ),
            Self::LeasesRunOut { expired, delivered, late, lease_ms } => format!(
                "{expired} of the last {delivered} deliveries were redeliveries of a job whose lease of {} ran out: {}",
                time(lease_ms),
                if *late > 0 {
                    "consumers finish after the lease has expired"
                } else {
                    "no consumer acknowledged the job or reported a failure"
                }
            ),
            Self::Duplicates { in_a_row, id } => format!(
                "{} had no effect, because the id was already in use; the last id was {id}",
                count_with_noun(*in_a_row, "pushed job")
            ),
            Self::DeadDuplicates { count, id } => format!(
                "dead letter {id} has blocked {} with the same id",
                count_with_noun(*count, "new job")
            ),
            Self::LockSkipped { owner, held_ms, tries, last_ms_ago, .. } => format!(
                "{owner} has held the lock for {}, and {} failed to acquire it, the last one {} \
                 ago",
                time(held_ms),
                count_with_noun(*tries, "request"),
                time(last_ms_ago)
            ),
            Self::NotDue { id, due_ms, attempts: 0 } => {
                format!("job {id} is due in {}", time(due_ms))
            }
            Self::NotDue { id, due_ms, attempts } => format!(
                "job {id} will be retried in {}, after {}",
                time(due_ms),
                count_with_noun((*attempts).into(), "attempt")
            ),
            Self::SchedulePaused { schedule } => format!("schedule {schedule} is paused"),
            Self::ScheduleOverdue { schedule, for_ms, problem } => {
                format!(
                    "schedule {schedule} is overdue by {}{}",
                    time(for_ms),
                    prefix_if_some(": ", problem.as_ref())
                )
            }
            Self::ScheduleAhead { schedule, next_in_ms } => format!(
                "schedule {schedule} will not run for another {}, because its next run was \
                 computed while the clocks were ahead",
                time(next_in_ms)
            ),
            Self::LockHeld { owner, held_ms, waiters, first_waiter, waited_ms, .. } => format!(
                "{owner} has held the lock{}, and {}, for up to {}; {first_waiter} is next",
                prefix_if_some(" for ", held_ms.map(duration)),
                format_waiting_count(*waiters, "request"),
                time(waited_ms)
            ),
        }
    }
}
