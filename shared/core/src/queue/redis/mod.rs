//! The queue in Redis: the rules of [`QueueMachine`](super::QueueMachine), executed by two Lua
//! scripts. Pure: this module encodes requests and decodes replies, and opens no connections.
//!
//! # Consistency
//! Each call of the command script is one atomic step on one queue, at a single point in time.
//! Whichever node makes the call, the result is as if the state machine had executed the same
//! commands at that time. A test compares the two on random histories. The differences are:
//! - A token is at least the time in microseconds, so that Redis does not reuse tokens after it has
//!   lost its last writes.
//! - Time comes from the Redis clock, which may go backwards. Leases and delays then get longer by
//!   that amount, but never shorter.
//! - A call does a few milliseconds of work, and [`Calls`] makes further calls for the rest. A push
//!   that drops many jobs therefore takes several steps, and a sweep takes more than in the state
//!   machine. Expired leases are ended latest first, so that their jobs keep their order.
//! - A partition holds [`PARTITION_QUEUES_MAX`] queues; the machine counts all queues together.
//! - Absolute due times follow the Redis clock. A pop returns at most 250 jobs if the queue has a
//!   group limit.
//! - A ready job that expires, or is cancelled, replaced or rescheduled, leaves a stale entry in
//!   its list. A call skips at most 2 000 of them. At that limit, a pop returns the jobs that it
//!   has found or, if there are none, tells the caller to retry immediately. A push that would drop
//!   the oldest job of a full queue may be refused.
//! - A call may set a deadline for its pops. After it, they return no jobs and tell the caller to
//!   retry immediately.
//! - A call may have an [expiry](crate::protocol::expiry), from which on it does nothing. With Raft,
//!   the leader checks the expiry before it appends the command.
//!
//! # Keys
//! See `lua/common.lua`. All keys of a partition have the same hash tag, so that a call affects
//! only one node of a Redis Cluster.

mod backup;
mod calls;
mod coalesce;
mod decode;
mod encode;
mod lookup;
mod members;
mod options;
mod query;
mod record;

use std::sync::LazyLock;

pub use backup::{BACKUP, BACKUP_LIFE_MS, BackupStep};
pub use calls::{Calls, StoredAnswers};
pub use coalesce::Kind;
pub use decode::{ScriptResult, decode};
pub use encode::{encode, is_long};
pub use members::{HEARTBEAT_KEYS, MEMBERS, decode_heartbeats, encode_heartbeat};
pub use query::{decode_query, encode_query, follow_up_call};

pub use crate::redis::{Call, Reply};

use super::{PARTITIONS, partition_of};
use crate::protocol::name::Name;

/// Maximum number of queues in one partition. With ten thousand queues, no partition comes close to
/// it.
pub const PARTITION_QUEUES_MAX: usize = 256;

/// Maximum number of receipts of a nack, reject, release or extend that one call settles.
pub const SETTLED_TOGETHER: usize = 125;

/// The command script. Redis identifies it by its SHA-1.
pub static COMMANDS: LazyLock<String> = LazyLock::new(|| {
    crate::redis::rules::resolve(concat!(
        include_str!("../../redis/lua/format.lua"),
        include_str!("../../redis/lua/served.lua"),
        include_str!("lua/names.lua"),
        include_str!("lua/common.lua"),
        include_str!("lua/state.lua"),
        include_str!("lua/dead.lua"),
        include_str!("lua/window.lua"),
        include_str!("lua/once.lua"),
        include_str!("lua/settle.lua"),
        include_str!("lua/groups.lua"),
        include_str!("lua/extra.lua"),
        include_str!("lua/options.lua"),
        include_str!("lua/push.lua"),
        include_str!("lua/pop.lua"),
        include_str!("lua/set.lua"),
        include_str!("lua/reserve.lua"),
        include_str!("lua/memory.lua"),
        include_str!("lua/single.lua"),
        include_str!("lua/main.lua"),
    ))
});

/// The read script. It writes nothing.
pub const READS: &str = concat!(
    include_str!("../../redis/lua/format.lua"),
    include_str!("../../redis/lua/served.lua"),
    include_str!("lua/names.lua"),
    include_str!("lua/none.lua"),
    include_str!("lua/common.lua"),
    include_str!("lua/read.lua"),
    include_str!("lua/lookup.lua"),
);

fn partition(queue: &Name) -> u16 {
    u16::from(partition_of(queue))
}

/// Returns the prefix of a partition's keys.
fn prefix(partition: u16) -> String {
    format!("dsync:{{p{partition:03}}}:")
}

/// Returns the key that lists the names of a partition's queues before format 3.
pub(crate) fn names_key(partition: u16) -> Vec<u8> {
    // The keys of a queue have one more colon, so they cannot conflict with this one.
    format!("{}queues", prefix(partition)).into_bytes()
}

/// Returns the marker key that nodes keep in each partition of a Redis Cluster. If the key is
/// missing, its server has lost its data.
pub fn data_loss_marker_key(partition: u16) -> String {
    format!("{}mark", prefix(partition))
}

/// Returns the key of a queue, from which the scripts derive its other keys. No suffix contains a
/// colon, so two queues never share a key, whatever their names are.
fn queue_key(queue: &Name) -> Vec<u8> {
    format!("{}{queue}:c", prefix(partition(queue))).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_key_names_are_stable() {
        let seen = |text: &str| {
            let name = Name::parse("queue", text).unwrap();
            let keys = [queue_key(&name), names_key(partition(&name))];
            keys.map(|key| String::from_utf8(key).unwrap())
        };
        assert_eq!(seen("mail"), ["dsync:{p063}:mail:c", "dsync:{p063}:queues"]);
        assert_eq!(seen("a:b"), ["dsync:{p089}:a:b:c", "dsync:{p089}:queues"]);
        assert_eq!(seen("übung {x}"), ["dsync:{p139}:übung {x}:c", "dsync:{p139}:queues"]);
        assert_eq!(
            data_loss_marker_key(63),
            "dsync:{p063}:mark",
            "which is no key of a queue either"
        );
    }

    #[test]
    fn every_partition_is_used() {
        let mut seen = [0; 256];
        for n in 0..10_000 {
            let name = Name::parse("queue", &format!("queue-{n}")).unwrap();
            seen[usize::from(partition(&name))] += 1;
        }
        assert!(seen.iter().all(|count| (1..PARTITION_QUEUES_MAX / 2).contains(count)), "{seen:?}");
    }

    #[test]
    fn lua_constants_match_the_rust_constants() {
        use crate::queue::{
            BATCH_BYTES_MAX, DEDUP_MS, ERRORS_KEPT, PEEK_BYTES, POP_MEMORY_MS, SWEEP_MAX,
        };
        for line in [
            format!("DEFAULT_DEDUP = {DEDUP_MS}\n"),
            format!("NAMES_MAX = {PARTITION_QUEUES_MAX}\n"),
            format!("SWEEP_MAX = {}\n", SWEEP_MAX.get()),
            format!("BATCH_BYTES_MAX = {BATCH_BYTES_MAX}\n"),
            format!("HEADER_WEIGHT = {}\n", crate::queue::pop::HEADER_WEIGHT),
            format!("ERRORS_KEPT = {ERRORS_KEPT}\n"),
            format!("MOVED_JOBS = {SETTLED_TOGETHER}\n"),
            format!("POP_MEMORY_MS = {POP_MEMORY_MS}\n"),
            format!("SLICE_MS = {}\n", crate::queue::reply_cache::SLICE_MS),
            format!("DEFAULT_LEASE = {}\n", crate::queue::DEFAULT_LEASE_MS),
            format!("DEFAULT_RETENTION = {}\n", crate::queue::DEFAULT_RETENTION_MS),
            format!("RECEIPT_MS = {}\n", crate::queue::ends::RECEIPT_MS),
            format!("ADMITTED_MAX = {}\n", crate::queue::groups::ADMITTED_MAX),
            format!("READMITTED_MAX = {}\n", crate::queue::groups::READMITTED_MAX),
            format!("BEGUN = {}\n", crate::queue::groups::BEGUN),
            format!("AWAITED_MS = {}\n", crate::queue::trim::AWAITED_MS),
            format!("RECENT_MS = {}\n", crate::queue::trim::RECENT_MS),
            format!("SHORT_ERROR_BYTES = {}\n", crate::queue::trim::SHORT_ERROR_BYTES),
            format!("SUMMARY_BYTES = {}\n", crate::queue::trim::SUMMARY_BYTES),
            format!("DROPPED = '{}'\n", crate::queue::push::DROPPED),
            format!("DEFAULT_LIMIT = {}\n", crate::queue::retries::AttemptLimit::DEFAULT.0),
            format!("DEFAULT_ATTEMPTS = {}\n", crate::queue::DEFAULT_ATTEMPTS),
            format!("EXPIRED_LEASES_MAX = {}\n", crate::queue::EXPIRED_LEASES_MAX),
            format!("SUSPECT_FROM = {}\n", crate::queue::retries::SUSPECT_FROM),
            format!("RENAMED = '{}'\n", crate::queue::id::RENAMED),
            format!("ID_MAX = {}\n", crate::queue::ID_MAX),
            format!(
                "PRIMES = {{ {} }}\n",
                crate::queue::id::PRIMES.map(|it| it.to_string()).join(", ")
            ),
            format!("FENCES_MAX = {}\n", crate::queue::FENCES_MAX),
            format!("SCHEDULES_MAX = {}\n", crate::queue::SCHEDULES_MAX),
        ] {
            assert!(COMMANDS.contains(&line), "{line}");
        }
        for line in [
            format!("PEEK_BYTES = {PEEK_BYTES}\n"),
            format!("CENSUS_PAGE = {}\n", crate::queue::CENSUS_PAGE.get()),
            format!("SCAN_PAGE = {}\n", crate::queue::lookup::SCAN_PAGE),
            format!("SCAN_BYTES = {}\n", crate::queue::lookup::SCAN_BYTES),
            format!("SCAN_BYTES = {}\n", crate::queue::schedules::SCHEDULES_PAGE_BYTES),
            format!("SCHEDULES_PAGE = {}\n", crate::queue::schedules::SCHEDULES_PAGE),
        ] {
            assert!(READS.contains(&line), "{line}");
        }
    }
}
