//! Checks of jobs, locks and clients.

use super::Category::Work;
use super::{Entry, check};

pub(super) const CHECKS: &[Entry] = &[
    check(
        "DS-WORK-001",
        Work,
        55,
        "queues deliver their jobs",
        "Jobs have stood still for two minutes, or their backlog keeps growing: the queue is paused, has no \
         free consumer, or a limit holds them back. `dsctl queue show Q` says so at once. If that is as it \
         should be, `dsctl queue limit Q --warn-after 1h` allows more time, and 0 ends all warnings on the queue.",
    ),
    check(
        "DS-WORK-002",
        Work,
        55,
        "queues have room",
        "A queue is at its max jobs, and has refused or dropped several jobs in the last minutes.",
    ),
    check(
        "DS-WORK-003",
        Work,
        55,
        "jobs end within their leases",
        "A fifth of the latest deliveries repeat a job whose lease ran out, or one in a hundred ends after it, so work is done twice. Or a \
         consumer with a long lease has fallen silent, and its job waits for the end of that lease.",
    ),
    check(
        "DS-WORK-004",
        Work,
        55,
        "jobs succeed",
        "A fifth of the jobs are dead letters, of the last minutes or of all; or the last job died, and none \
         has succeeded since; or ten deliveries in a row have failed.",
    ),
    check(
        "DS-WORK-005",
        Work,
        55,
        "schedules push their jobs",
        "The time of a schedule has come, and its job could not be pushed. Or the clocks were ahead for a \
         while: a schedule never goes back, so it waits until that time has come.",
    ),
    check(
        "DS-WORK-006",
        Work,
        55,
        "locks are released",
        "A lock has been held for two minutes, and others wait for it or keep giving up. A holder with a note or a max hold is taken to hold \
         on purpose, as a leader does.",
    ),
    check(
        "DS-WORK-007",
        Work,
        55,
        "clients are served",
        "A node has refused the same kind of request 20 times, or 5 times over 10 seconds or more: for its \
         token, its protocol, its size, a command that dsync does not have, or a lock that it has lost. Many \
         programs swallow such errors. The finding ends a minute after the last refusal, or later if they were rare.",
    ),
    check(
        "DS-WORK-008",
        Work,
        55,
        "the cache keeps values until they are read",
        "Within minutes, the cache has evicted as much as it holds, and hardly any of its keys had been read.",
    ),
];
