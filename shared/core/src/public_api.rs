//! The public API of this crate: the items that the crate `dsync` exports to its users.
//!
//! `dsync` re-exports only from here, so this is the complete list. All other paths of this crate
//! are internal to this repository and may change.

pub use crate::access::{Member, Right};
pub use crate::compat::format::{Format, Member as Upgrading, Upgrade};
/// Use [`RedisObservation`] instead; this is its former name.
pub use crate::doctor::RedisObservation as RedisSeen;
pub use crate::doctor::{
    Departure, DialClass as Class, NodeProblem, RedisClass, RedisObservation, SelfReport,
};
pub use crate::node::{ClusterId, DirectoryEntry, RaftId, Role};
pub use crate::problem::About;
pub use crate::protocol::fault::{Code, Effect, Fault};
pub use crate::protocol::name::Name;
pub use crate::raft::change::{MemberList, MemberRequest, MemberState, MemberView};

/// Locks.
pub mod lock {
    /// Use [`GrantStatus`] instead; this is its former name.
    pub use crate::lock::GrantStatus as Holding;
    /// Use [`LockSpec`] instead; this is its former name.
    pub use crate::lock::LockSpec as Want;
    pub use crate::lock::{
        Command, CycleStep, Delay, Event, EventKind, Grant, GrantStatus, Holder, HolderDetails,
        LockSpec, LockView, Lookup, Mode, Outcome, Policy, Request, RequestKey, SessionId,
        SessionView, Token, Waiter,
    };
}

/// Job queues.
pub mod queue {
    /// Use [`QueryResult`] instead; this is its former name.
    pub use crate::queue::QueryResult as Seen;
    pub use crate::queue::{
        Backoff, Command, Delivery, Fence, History, IfExists, JobChange, JobDetails, JobEnd, JobId,
        JobLookup, JobOptions, JobResult, JobView, Limits, NewJob, Outcome, Overflow, Popped,
        Pushed, Query, QueryResult, QueueDetails, Rate, Receipt, ScheduleFilter, ScheduleSwap,
        Settings, Settled, SqsSettings, State, Stats, StoredSchedule, Submission, Totals,
    };
    pub use crate::schedule::{
        Missed, NewSchedule, Schedule, ScheduleChange, ScheduleReply, ScheduleRequest,
        ScheduleStatus, ScheduleView, Timing,
    };
}

/// The cache.
pub mod cache {
    pub use crate::cache::command::{Selector, Size};
    pub use crate::cache::edit::{Edit, EditKind};
    pub use crate::cache::eviction::{Policy, Usage};
    pub use crate::cache::item::Expiry;
    pub use crate::cache::losses::LostKey;
    pub use crate::cache::op::{
        Action, Bytes, Condition, KEY_MAX, Key as LongKey, Outcome, TAGS_MAX, TTL_MAX_MS, Tag,
        VALUE_MAX, Value,
    };

    /// Prefer [`LongKey`]; this type holds only keys of up to 255 bytes, which all versions read.
    pub type Key = crate::protocol::name::Name;
    /// Use [`LongKeyView`] instead; this list entry holds only keys of up to 255 bytes.
    pub type KeyView = crate::cache::command::KeyView<Key>;
    /// A [`LongKey`] in a list.
    pub type LongKeyView = crate::cache::command::KeyView<LongKey>;
}
