//! The verbs of job queues.

mod audit;
pub mod cron;
mod defaults;
mod django_id;
pub mod dlq;
mod fence;
mod job;
pub mod jobs;
mod kind;
mod limit;
mod list;
mod memory;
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

pub use self::memory::fill_in_memory_usage;
pub use audit::{Audit, QueueAudit};
pub use defaults::{Create, Defaults, QueueDefaults};
pub use fence::{ClearFence, QueueFence};
pub use job::{IfExistsArg, JobFields, JobFlags, Payload, blank_job, delay_until, headers_to_json};
pub use kind::CeleryTask;
pub use limit::{Limit, QueueLimits, effective_rate_limit};
pub use list::{List, QueueList};
pub use pause::{Pause, QueuePause, Resume};
pub use peek::{JobSummary, Peek, QueueJobView, QueueJobViewList};
pub use pop::{Pop, QueueJobList};
pub use purge::{Delete, Purge, QueueChange};
pub use push::{Push, PushBatch};
pub use pushed::{
    QueuePush, QueuePushItem, QueuePushList, SentJob, durability_error, queue_full_error,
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
            // verb   dsctl    HTTP     effect    unknown name
            Push      own      own      Creates   New;
            PushBatch none     derived  Creates   New;
            Pop       own      own      Changes   Fails;
            Ack       derived  derived  Changes   Fails;
            Nack      derived  derived  Changes   Fails;
            Reject    derived  derived  Changes   Fails;
            Release   derived  derived  Changes   Fails;
            Extend    derived  derived  Changes   Fails;
            Progress  derived  derived  Changes   Fails;
            Job       own      none     Reads     Unnamed;
            Work      own      none     Changes   Remark;
            List      derived  derived  Reads     Unnamed;
            Stats     own      derived  Reads     Fails;
            Show      derived  derived  Reads     Fails;
            Peek      derived  derived  Reads     Fails;
            Search    none     derived  Reads     Fails;
            Create    derived  derived  Creates   New;
            Defaults  derived  derived  Creates   Remark;
            Pause     derived  derived  Creates   Remark;
            Resume    derived  derived  Changes   Remark;
            Purge     derived  derived  Destroys  Fails;
            Delete    derived  derived  Destroys  Fails;
            Limit     derived  derived  Creates   Remark;
            Cron      own      none     Reads     Unnamed;
            ClearFence derived derived  Changes   Remark;
            Dlq       own      none     Reads     Unnamed;
            Export    own      none     Reads     Fails;
            Import    own      none     Creates   New;
            Audit     derived  derived  Reads     Fails;
            Ring      derived  derived  Reads     Unnamed;
        }
    };
}
