//! The backing store in Redis: the rules of [`BackingMachine`](super::machine::BackingMachine),
//! executed by two Lua scripts. Pure: this module encodes requests and decodes replies.
//!
//! # Consistency
//! Each call is one atomic step. The result is the same as if the machine had executed the same
//! commands; a test compares the two with random histories. The differences are:
//! - Redis can lose acknowledged writes. Each run of the server has an id, and the caller must make
//!   sure that no request of an epoch reaches another run than that of the epoch's view.
//! - Redis's clock is used. It only determines when keys expire and repeated requests are
//!   forgotten.
//! - `Full` is also returned when Redis reports that its memory is full. Then only writes with a
//!   value are refused.
//! - Keys count for the memory that they take in Redis, against the limit of the node that writes.
//! - Versions and epochs are exact up to 2^53.
//!
//! # Keys
//! See `lua/common.lua`. All keys have the same hash tag.

mod decode;
mod encode;
mod gather;
mod record;

use std::sync::LazyLock;

pub use decode::{decode, next_page_request};
pub use encode::encode;
pub use gather::{Gathered, split_batch_reply};

use super::command::StoreRequest;
use super::view::Member;

/// The script for commands and heartbeats.
pub static COMMANDS: LazyLock<String> = LazyLock::new(|| {
    crate::redis::rules::resolve(concat!(
        include_str!("../../redis/lua/format.lua"),
        include_str!("../../redis/lua/served.lua"),
        include_str!("lua/common.lua"),
        include_str!("lua/lists.lua"),
        include_str!("lua/marks.lua"),
        include_str!("lua/write.lua"),
        include_str!("lua/loads.lua"),
        include_str!("lua/room.lua"),
        include_str!("lua/main.lua"),
    ))
});

/// A prelude to [`COMMANDS`] that takes one more argument. It fails with the code `ROLLEDBACK` if
/// the store has reverted to older data.
pub const ROLLBACK: &str = include_str!("lua/rollback.lua");

/// The script for reads. It writes nothing.
pub const READS: &str = concat!(
    include_str!("../../redis/lua/format.lua"),
    include_str!("../../redis/lua/served.lua"),
    include_str!("lua/common.lua"),
    include_str!("lua/read.lua")
);

/// The Redis key from which the names of all other Redis keys of the cache are derived.
pub const KEY: &str = "dsync:{dsync-cache}:s";

/// The Redis key that holds the heartbeats before format 3.
pub const HEARTBEAT_KEYS: &str = "dsync:{dsync-cache}:b";

/// Decodes the member from a stored heartbeat. Returns `None` if the heartbeat is malformed.
pub(crate) fn decode_heartbeat_member(value: &[u8]) -> Option<Member> {
    // Skip the time and the counter, each of which is followed by a space.
    let of = value.splitn(3, |byte| *byte == b' ').nth(2)?;
    record::decode_member(of).ok()
}

/// Returns the script for the call that [`encode`] creates.
pub fn script(request: &StoreRequest) -> &'static str {
    match request {
        StoreRequest::Do(_) | StoreRequest::Live(_) | StoreRequest::Report(_) => COMMANDS.as_str(),
        StoreRequest::Look(_) => READS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::eviction::{
        LOCK_BYTES_MAX, PINNED_PERCENT, PINNED_PERCENT_MAX, SESSION_NAME, SESSION_TTL_MIN_MS,
        SHORT_TTL_MAX_MS,
    };
    use crate::cache::marks::{FENCE_MS, INVALIDATIONS_MAX};
    use crate::cache::records::GONE_MS;
    use crate::cache::removal::REMOVALS_MAX;
    use crate::redis::errors::KnownError;

    #[test]
    fn lua_constants_match_the_rust_constants() {
        assert!(KnownError::find(ROLLBACK) == Some(KnownError::RolledBack));
        for line in [
            format!("PINNED_PERCENT = {PINNED_PERCENT}\n"),
            format!("PINNED_PERCENT_MAX = {PINNED_PERCENT_MAX}\n"),
            format!("SHORT_TTL_MAX_MS = {SHORT_TTL_MAX_MS}\n"),
            format!("REMOVALS_MAX = {REMOVALS_MAX}\n"),
            format!("SESSION_NAME = '{SESSION_NAME}'\n"),
            format!("SESSION_TTL_MIN_MS = {SESSION_TTL_MIN_MS}\n"),
            format!("GONE_MS = {GONE_MS}\n"),
            format!("FENCE_MS = {FENCE_MS}\n"),
            format!("INVALIDATIONS_MAX = {INVALIDATIONS_MAX}\n"),
            format!("LOCK_BYTES_MAX = {LOCK_BYTES_MAX}\n"),
        ] {
            assert!(COMMANDS.contains(&line), "{line}");
        }
    }
}
