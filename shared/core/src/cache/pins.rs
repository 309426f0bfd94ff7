//! Decides which keys are *pinned*, which means never evicted.
//!
//! - A small value that was set on condition that the key is missing may be a lock. It is pinned
//!   until an unconditional write replaces it.
//! - So is a token that a script stores with a time to live, after it has found the key missing.
//! - So is a small hash or sorted set of tokens to which a script gives a time to live, after it has
//!   read the key. Symfony and Redisson keep their locks like that.
//! - A counter is pinned while it has no time to live, because a sequence must not start again.
//!
//! Pins have shares of the cache, beyond which new ones are refused: storing a lock without its pin
//! would let it be granted twice. Those without a time to live are *lasting*, and have their own.

use super::collection::{Collection, Hash, SortedSet};
use super::op::Key;

/// Maximum size of a value that may be a lock.
pub const LOCK_BYTES_MAX: usize = 128;
/// Maximum number of elements of a collection that may be a lock, and their total size.
const HOLDERS_MAX: usize = 32;
const HOLDERS_BYTES_MAX: u64 = 4_096;
/// Minimum length of a token in a collection. Rate limiters have shorter names for their fields.
const TOKEN_BYTES_MIN: usize = 16;
/// The substring that identifies Django's session keys. They are not pinned, although Django
/// creates them in the same way as locks and may never write them again.
pub(crate) const SESSION_NAME: &str = "django.contrib.sessions.cache";
/// Minimum TTL of a Django session key. A shorter-lived key may be a lock named after a session.
pub(crate) const SESSION_TTL_MIN_MS: u64 = 3_600_000;
/// Once pinned data uses this percentage of the limit, an evicting cache refuses new fences and
/// long-lived locks.
pub const PINNED_PERCENT: u64 = 50;
/// The same for locks without a time to live. An `EXPIRE` may follow, which cannot be refused
/// because the lock would then be held forever.
const UNTIMED_PERCENT: u64 = 60;
/// The same for short-lived locks in collections. The windows of many rate limiters look the same,
/// and must leave room for other locks.
const COLLECTIONS_PERCENT: u64 = 65;
/// The same for all other short-lived locks.
pub const PINNED_PERCENT_MAX: u64 = 75;
/// Maximum TTL with which a key counts as short-lived for pinning.
pub(crate) const SHORT_TTL_MAX_MS: u64 = 3_600_000;
/// Once lasting pins use this percentage of the limit, an evicting cache refuses new ones.
pub const LASTING_PERCENT: u64 = 50;
/// Once all pins together use this percentage of the limit, only short-lived locks are accepted. The
/// other shares add up to the whole cache, and would leave no room for such locks or for values.
pub(crate) const ALL_PINS_PERCENT: u64 = 85;

/// Why a key is pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pin {
    Lock,
    Counter,
}

/// How a write relates to the previous value of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// Replaces the value unconditionally.
    Overwrite,
    /// Replaces the value whatever it is, in the way in which a lock is renewed.
    Replace,
    /// Creates the key on condition that it is missing.
    Take,
    /// Adds to a number.
    Count,
    /// Stores a value that depends on the previous one.
    Edit,
    /// Changes only the time to live.
    Touch,
    /// Stores a loaded value, which is kept for this many milliseconds after it expires.
    Fill(u64),
}

/// Returns the pin of a key after a write. `small` is its new value, if that may be a lock by its
/// size.
pub(super) fn pin_after(
    method: Method,
    before: Option<Pin>,
    key: &Key,
    small: Option<&[u8]>,
    ttl_ms: Option<u64>,
) -> Option<Pin> {
    let value = small?;
    let counter = ttl_ms.is_none().then_some(Pin::Counter);
    match (method, before) {
        (Method::Count, _) => counter,
        (Method::Take, _) => {
            let is_session =
                ttl_ms >= Some(SESSION_TTL_MIN_MS) && key.as_str().contains(SESSION_NAME);
            (!is_session).then_some(Pin::Lock)
        }
        (Method::Fill(_), _) | (Method::Overwrite, Some(Pin::Lock)) | (_, None) => None,
        // A sequence that is set to another number remains a sequence.
        (_, Some(Pin::Counter)) => counter.filter(|_| is_number(value)),
        (_, Some(Pin::Lock)) => Some(Pin::Lock),
    }
}

/// Returns the percentage of the cache that expiring pins may use for a new lock to be accepted.
pub(super) const fn percent_for_lock(ttl_ms: Option<u64>, is_collection: bool) -> u64 {
    match ttl_ms {
        None => UNTIMED_PERCENT,
        Some(ms) if ms > SHORT_TTL_MAX_MS => PINNED_PERCENT,
        Some(_) if is_collection => COLLECTIONS_PERCENT,
        Some(_) => PINNED_PERCENT_MAX,
    }
}

/// Returns whether a collection may list the holders of a lock.
pub(super) fn may_list_holders(collection: &Collection) -> bool {
    let is_token = |name: &[u8]| name.len() >= TOKEN_BYTES_MIN && !is_count(name);
    let in_hash = |hash: &Hash| hash.iter().any(|(name, _)| is_token(name.as_slice()));
    let in_set = |set: &SortedSet| set.iter_from(0).any(|(name, _)| is_token(name.as_slice()));
    collection.len() <= HOLDERS_MAX
        && collection.data_bytes() <= HOLDERS_BYTES_MAX
        && (collection.as_hash().is_some_and(in_hash)
            || collection.as_sorted_set().is_some_and(in_set))
}

/// Returns whether a value is a number that is too short to be a random token.
pub(super) fn is_count(value: &[u8]) -> bool {
    value.len() <= 24 && is_number(value)
}

fn is_number(value: &[u8]) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| text.parse::<f64>().is_ok())
}
