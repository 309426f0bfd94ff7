//! The last part of a snapshot of format 3, which lists the fields that this format added.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::name::Name;
use crate::queue::extra::{Extra, QueueExtra};
use crate::queue::state::{JobNo, Queue};

/// The extra fields of one queue and its jobs, as stored in a format 3 snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Additions {
    queue: QueueExtra,
    /// The number, lease start time and extra fields of each job that has either.
    jobs: Vec<(JobNo, Option<u64>, Option<Box<Extra>>)>,
}

impl Additions {
    /// Collects the extra fields of all queues that have any.
    pub(crate) fn collect(queues: &BTreeMap<Name, Queue>) -> BTreeMap<&Name, Self> {
        let of_queue = |queue: &Queue| {
            let jobs = queue.jobs.iter();
            let jobs = jobs.filter(|(_, job)| job.rare.leased_ms.is_some() || job.extra.is_some());
            let jobs: Vec<_> =
                jobs.map(|(no, job)| (*no, job.rare.leased_ms, job.extra.clone())).collect();
            (!jobs.is_empty() || queue.extra != QueueExtra::default())
                .then(|| Self { queue: queue.extra.clone(), jobs })
        };
        queues.iter().filter_map(|(name, queue)| Some((name, of_queue(queue)?))).collect()
    }

    /// Copies the extra fields back into `queue`. Call this before the indexes are rebuilt.
    pub(crate) fn restore(self, queue: &mut Queue) {
        queue.extra = self.queue;
        for (no, leased_ms, extra) in self.jobs {
            if let Some(job) = queue.jobs.get_mut(no) {
                job.set_format3_fields(leased_ms, extra);
            }
        }
    }
}
