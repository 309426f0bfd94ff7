//! The verbs of job queues.

mod audit;
pub mod cron;
mod defaults;
pub mod dlq;
mod fence;
mod job;
pub mod jobs;
mod limit;
mod list;
mod pause;
mod peek;
mod pop;
mod purge;
mod push;
mod pushed;
mod reader;
mod repetition;
mod ring;
mod search;
pub mod service;
mod settle;
mod stats;

pub use audit::{Audit, QueueAudit};
pub use defaults::{Create, Defaults, QueueDefaults};
pub use fence::{ClearFence, QueueFence};
pub use job::{IfExistsArg, JobFields, JobFlags, Payload, blank, delay_until, headers};
pub use limit::{Limit, QueueLimits, rate_of};
pub use list::{List, QueueList};
pub use pause::{Pause, QueuePause, Resume};
pub use peek::{JobSummary, Peek, QueueJobView, QueueJobViewList, is_truncated};
pub use pop::{Pop, QueueJobList};
pub use purge::{Delete, Purge, QueueChange};
pub use push::{Push, PushBatch};
pub use pushed::{
    QueuePush, QueuePushItem, QueuePushList, SentJob, durability_not_reached, queue_full,
};
pub use reader::read_job;
pub use ring::{QueueRing, Ring};
pub use search::{QueueJobMatches, Search};
pub use settle::{Ack, Extend, Nack, Progress, QueueReceipt, QueueReceiptList, Reject, Release};
pub use stats::{Counts, Queue, QueueStats, Rate, Rates, Show, Stats, state_cell};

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
            Progress  derived  derived;
            Job       own      none;
            Work      own      none;
            List      derived  derived;
            Stats     own      derived;
            Show      derived  derived;
            Peek      derived  derived;
            Search    none     derived;
            Create    derived  derived;
            Defaults  derived  derived;
            Pause     derived  derived;
            Resume    derived  derived;
            Purge     derived  derived;
            Delete    derived  derived;
            Limit     derived  derived;
            Cron      own      none;
            ClearFence derived derived;
            Dlq       own      none;
            Export    own      none;
            Import    own      none;
            Audit     derived  derived;
            Ring      derived  derived;
        }
    };
}
