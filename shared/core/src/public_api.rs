//! The public API of this crate: the items that the crate `dsync` exports to its users.
//!
//! `dsync` re-exports only from here, so this is the complete list. All other paths of this crate
//! are internal to this repository and may change.

pub use crate::access::{Member, Right};
pub use crate::node::{ClusterId, Role};
pub use crate::protocol::fault::{Code, Effect, Fault};
pub use crate::protocol::name::Name;

/// Locks.
pub mod lock {
    pub use crate::lock::{
        CycleStep, Delay, Grant, Holder, HolderDetails, LockView, Mode, Policy, SessionId, Token,
        Waiter,
    };
}

/// Job queues.
pub mod queue {
    pub use crate::queue::{
        Backoff, IfExists, JobDetails, JobEnd, JobId, JobLookup, JobResult, JobView, NewJob, Rate,
        Receipt, Settings, SqsSettings, State, Stats, Totals,
    };
    pub use crate::schedule::{Missed, Schedule, ScheduleStatus, ScheduleView, Timing};
}

/// The cache.
pub mod cache {
    pub use crate::cache::command::{Selector, Size};
    pub use crate::cache::eviction::{Policy, Usage};
    pub use crate::cache::op::{
        Bytes, KEY_MAX, Key as LongKey, TAGS_MAX, TTL_MAX_MS, Tag, VALUE_MAX,
    };

    /// Prefer [`LongKey`]; this type holds only keys of up to 255 bytes, which all versions read.
    pub type Key = crate::protocol::name::Name;
    /// A [`LongKey`] in a list.
    pub type LongKeyView = crate::cache::command::KeyView;
}
