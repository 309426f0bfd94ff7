//! Fills a cache with lock keys, until it refuses them.

use dsync_core::cache::command::Command;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::op::{Action, Bytes, Condition, Key, Op, Outcome, Value, normalize_tags};
use dsync_core::cache::pins::PINNED_PERCENT;
use dsync_core::cache::stream::{Refusal, Write, WriteResult};

use super::{execute_write, version};
use crate::released::script::Script;

/// The longest time to live with which a lock key may use the reserve.
const SHORT_TTL_MS: u64 = 3_600_000;
/// Bounds the loops in case the cache never fills up.
const KEYS_MAX: u32 = 1_000;

pub(super) fn fill_with_locks(script: &mut Script<'_, BackingMachine>) {
    // Leave enough capacity that the keys of the random clients cannot cause an eviction.
    let limit = 8 * script.machine().memory_bytes() + 20_000;
    let commands = vec![Command::SetPolicy { policy: Policy::Evict, if_none: false }];
    script.apply(&Batch { commands, limit });

    let mut keys = (0..KEYS_MAX).map(key);
    while pinned_bytes(script) < limit / 100 * PINNED_PERCENT
        && let Some(next) = keys.next()
    {
        write(script, next, lock(SHORT_TTL_MS));
    }
    let half = pinned_bytes(script);
    let outcome = write(script, key(KEYS_MAX), lock(SHORT_TTL_MS + 1));
    let is_refused = outcome == Some(WriteResult::Refused(Refusal::PinsFull));
    script.require("a long-lived lock key is refused", is_refused);

    let is_full = keys.any(|next| {
        write(script, next, lock(SHORT_TTL_MS)) == Some(WriteResult::Refused(Refusal::PinsFull))
    });
    let full = pinned_bytes(script);
    script.require("short-lived lock keys use up the reserve", is_full && full > half);

    let remove = EditKind::Remove { up_to: version(script.machine(), &key(0)), if_evictable: true };
    let outcome = write(script, key(0), Edit::new(remove).into());
    let is_evicted = matches!(outcome, Some(WriteResult::Changed(Outcome::Deleted(true), _)))
        && pinned_bytes(script) < full;
    script.require("an outdated pinned key is evicted", is_evicted);
}

fn pinned_bytes(script: &Script<'_, BackingMachine>) -> u64 {
    script.machine().usage(script.machine().now_ms()).pinned_bytes
}

fn key(number: u32) -> Key {
    format!("pin:{number}").try_into().expect("the key is valid")
}

fn lock(ttl_ms: u64) -> Action {
    let value = Value { bytes: Bytes::from(b"owner".to_vec()), tags: normalize_tags(Vec::new()) };
    Action::Set { value, condition: Condition::Absent, ttl_ms: Some(ttl_ms) }
}

fn write(script: &mut Script<'_, BackingMachine>, key: Key, action: Action) -> Option<WriteResult> {
    let machine = script.machine();
    let number = machine.index();
    let op = Op { request: number.into(), action };
    let seen = machine.state_before_change(&key, number.into());
    execute_write(script, Write::Change(key, op, seen))
}
