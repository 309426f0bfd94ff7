//! The public view of queues.

use serde::{Deserialize, Serialize};

use super::limits::Limits;
use super::{BATCH_BYTES_MAX, JobView};
use crate::protocol::name::Name;

/// One queue: the number of jobs in each state, and counters since its creation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The queue's name.
    pub queue: Name,
    /// Jobs that can be delivered.
    pub ready: u64,
    /// Jobs that are not due yet.
    pub delayed: u64,
    /// Jobs that are leased.
    pub leased: u64,
    /// Dead letters.
    pub dead: u64,
    /// Age of the oldest ready job.
    pub oldest_ms: Option<u64>,
    /// Bytes of all payloads.
    pub bytes: u64,
    /// The reason, if the queue is paused.
    pub paused: Option<String>,
    /// The queue's limits.
    pub limits: Limits,
    /// Counters since the queue was created.
    pub totals: Totals,
}

/// Counts of the job events that commands or expiry caused in one batch or script call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobEventCounts {
    /// Acknowledged jobs, including those of a pop with `ack`.
    pub acked: u64,
    /// Expired leases.
    pub expired: u64,
    /// Jobs that moved to the dead letters.
    pub died: u64,
    /// Jobs that moved to the dead letters because their TTL expired. `died` includes them.
    pub outlived: u64,
}

impl JobEventCounts {
    /// Returns the difference between two readings of the counters, or zeros if they were reset.
    /// `outlived` is passed separately, because the counters do not track expired TTLs.
    pub(super) fn between(before: &Totals, after: &Totals, outlived: u64) -> Self {
        Self {
            acked: after.acked.saturating_sub(before.acked),
            expired: after.expired.saturating_sub(before.expired),
            died: after.died.saturating_sub(before.died),
            outlived,
        }
    }

    pub(super) fn add(&mut self, more: Self) {
        self.acked += more.acked;
        self.expired += more.expired;
        self.died += more.died;
        self.outlived += more.outlived;
    }
}

/// Returns as many jobs as fit into one reply, but at least one, and whether more follow.
pub(super) fn take_fitting_jobs(
    jobs: impl Iterator<Item = JobView>,
    mut more: bool,
) -> (Vec<JobView>, bool) {
    let mut items = Vec::new();
    let mut bytes = 0;
    for job in jobs {
        // Add an overhead per header: in memory, a short header can use ten times its length.
        bytes += job.size() + job.headers.len() * 64;
        if bytes > BATCH_BYTES_MAX && !items.is_empty() {
            more = true;
            break;
        }
        items.push(job);
    }
    (items, more)
}

impl JobView {
    /// Returns the approximate size of this view in a reply.
    pub(super) fn size(&self) -> usize {
        let texts = self.errors.iter().chain(&self.cause).map(|text| text.len() + 4);
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len() + 8);
        256 + self.payload.len() + texts.chain(headers).sum::<usize>()
    }
}

/// Counters of a queue since its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Totals {
    /// Jobs pushed.
    pub pushed: u64,
    /// Pushes with an id that was already used.
    pub duplicates: u64,
    /// Pushes refused because the queue was full.
    pub refused: u64,
    /// Deliveries.
    pub delivered: u64,
    /// Acknowledged jobs.
    pub acked: u64,
    /// Deliveries that failed: nacked, rejected or expired.
    pub failed: u64,
    /// Expired leases.
    pub expired: u64,
    /// Jobs that moved to the dead letters.
    pub died: u64,
    /// Dead letters that were put back into the queue.
    pub redriven: u64,
    /// Jobs that were removed by a purge of the queue or of its dead letters.
    pub purged: u64,
}
