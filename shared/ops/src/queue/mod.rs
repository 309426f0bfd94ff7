//! The verbs of job queues.

mod audit;
pub mod dlq;
mod job;
mod limit;
mod list;
mod pause;
mod peek;
mod pop;
mod purge;
mod push;
mod repetition;
mod ring;
pub mod service;
mod settle;
mod stats;

pub use audit::{Audit, QueueAudit};
pub use job::{JobFields, Payload, headers};
pub use limit::{Limit, QueueLimits};
pub use list::{List, QueueList};
pub use pause::{Pause, QueuePause, Resume};
pub use peek::{JobSummary, Peek, QueueJobView, QueueJobViewList, is_truncated};
pub use pop::{Pop, QueueJobList};
pub use purge::{Delete, Purge, QueueChange};
pub use push::{
    Push, PushBatch, QueuePush, QueuePushItem, QueuePushList, durability_not_reached, queue_full,
};
pub use ring::{QueueRing, Ring};
pub use settle::{Ack, Extend, Nack, QueueReceipt, QueueReceiptList, Reject, Release};
pub use stats::{Queue, QueueStats, Rate, Rates, Show, Stats, state_cell};

/// The verbs of `queue`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! queue_verbs {
    ($then:ident) => {
        $then! { queue:
            // verb   dsctl    HTTP
            Push      own      own;
            PushBatch none     derived;
            Pop       own      own;
            Ack       derived  derived;
            Nack      derived  derived;
            Reject    derived  derived;
            Release   derived  derived;
            Extend    derived  derived;
            Work      own      none;
            List      derived  derived;
            Stats     own      derived;
            Show      derived  derived;
            Peek      derived  derived;
            Pause     derived  derived;
            Resume    derived  derived;
            Purge     derived  derived;
            Delete    derived  derived;
            Limit     derived  derived;
            Dlq       own      none;
            Export    own      none;
            Import    own      none;
            Audit     derived  derived;
            Ring      derived  derived;
        }
    };
}
