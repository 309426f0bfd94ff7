//! Checks of jobs, locks and clients.

use dsync_core::problem::CheckId;

use super::Category::Work;
use super::{Entry, define_check};

pub(super) const CHECKS: &[Entry] = &[
    define_check(
        CheckId::JobsDelivered,
        Work,
        55,
        "queues deliver their jobs",
        "Jobs have been stalled for two minutes, or their backlog keeps growing: the queue is \
         paused, has no free consumer, finishes no job, or a limit or jobs of a higher priority \
         hold them back. `dsctl queue show Q` shows the \
         reason immediately. If the wait is intended, `dsctl queue limit Q --warn-after 1h` \
         allows more time, and 0 disables all warnings for the queue. This check also reports a \
         Redis list that has only grown for two minutes, if its name contains `queue`, `celery` or \
         `dramatiq`.",
    ),
    define_check(
        CheckId::QueueFull,
        Work,
        55,
        "queues are not full",
        "A queue has reached its max-jobs limit, and has refused or dropped several jobs in the \
         last few minutes.",
    ),
    define_check(
        CheckId::JobLeases,
        Work,
        55,
        "jobs finish before their leases expire",
        "Work is done twice: a fifth of the recent deliveries were redeliveries after an expired \
         lease, or one in a hundred was acknowledged too late. This check also reports a \
         job whose lease has expired three times, an inactive consumer whose jobs are blocked until \
         their long leases expire, and a \
         job that has run for five minutes, and ten times as long as any before it.",
    ),
    define_check(
        CheckId::JobsSucceed,
        Work,
        55,
        "jobs succeed",
        "A fifth of the recent jobs, or of all jobs, became dead letters; or ten recent jobs \
         and one in a hundred did; or the last job died, and none has succeeded since; or ten \
         deliveries in a row have failed; or one worker has failed ten jobs in a row while others \
         succeed; or one job is two minutes old, and has come back five times without using \
         up a limit of attempts.",
    ),
    define_check(
        CheckId::Schedules,
        Work,
        55,
        "schedules push their jobs",
        "A schedule is due, but its job could not be pushed. Or the clocks were ahead for a \
         while: a schedule never moves backwards, so it waits for the run time that it computed \
         then.",
    ),
    define_check(
        CheckId::LocksReleased,
        Work,
        55,
        "locks are released",
        "A lock has been held for two minutes, and others wait for it or keep giving up. A \
         holder with a max hold, or with a note and at most ten minutes of lease, is assumed to hold the lock intentionally, as an \
         elected leader does.",
    ),
    define_check(
        CheckId::ClientsRefused,
        Work,
        55,
        "clients are served",
        "A node has refused the same kind of request 20 times, or 5 times over 10 seconds or \
         more. The reason is the request's token, protocol or size, an unsupported command, or a \
         lock that the client has lost. Many programs swallow such errors. The finding clears a \
         minute after the last refusal, or later if the refusals were infrequent.",
    ),
    define_check(
        CheckId::EarlyEviction,
        Work,
        55,
        "the cache does not evict values early",
        "Within two minutes, the cache has evicted a tenth of its keys in the first twentieth of \
         their time to live, and spared the prefix that takes the most memory. Or it has evicted as \
         much as it holds within minutes, and hardly any of its keys had been read.",
    ),
];
