//! Checks that the cache has free space, or can evict keys to free some.

use super::observations::Observations;
use super::{Check, Subject};
use crate::cache::eviction::{PINNED_PERCENT, PINNED_PERCENT_MAX, Policy, Usage};
use crate::node::Role;

/// A cache that cannot evict is reported once it reaches this percentage of its limit.
const NEARLY_FULL_PERCENT: u64 = 90;
const RAISE_LIMIT_FIX: &str = "raise CACHE_MEMORY_BYTES on all cache nodes";

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let Some(usage) = &observed.cache else { return Vec::new() };
    let about_cache = |check: Check| check.with_subject(Subject::Group(Role::Cache));
    [check_free_space(observed, usage)]
        .into_iter()
        .chain(check_legacy_policy(observed, usage))
        .map(about_cache)
        .collect()
}

fn check_free_space(observed: &Observations, usage: &Usage) -> Check {
    let evicts = usage.policy == Policy::Evict;
    let limit = usage.size.limit;
    let fixed = if evicts {
        usage.pinned_bytes.saturating_mul(100) / PINNED_PERCENT
    } else {
        usage.size.bytes
    };
    let warn = |text: &str| Check::warn("DS-WRITE-008", text).with_evidence(usage.to_string());
    if limit > 0 && fixed >= limit / 100 * NEARLY_FULL_PERCENT {
        return if evicts {
            warn("keys that look like locks (set with NX and a TTL) and fencing tokens cannot be evicted, and use about half of the cache or more")
                .with_evidence("above 50 %, new locks that last over an hour can be evicted, and new fences \
                     are refused")
                .with_evidence(format!("above {PINNED_PERCENT_MAX} %, shorter locks are refused too"))
                .with_fix(format!(
                    "{RAISE_LIMIT_FIX}; or set fewer small values with NX, and use fencing tokens on fewer keys per hour"
                ))
        } else {
            warn("the cache is nearly full, and will refuse writes").with_fix(format!(
                "dsctl cache set-policy evict; or delete keys, or {RAISE_LIMIT_FIX}"
            ))
        };
    }
    let caches = observed.nodes.iter().filter(|node| node.role == Role::Cache);
    let most = caches.filter_map(|node| node.redis.as_ref()?.limit).find(|most| *most > 0);
    if let Some(most) = most.filter(|most| evicts && *most <= limit) {
        return warn("Redis will be full before the cache evicts, and then refuse writes")
            .with_evidence(format!("maxmemory is {most} bytes, CACHE_MEMORY_BYTES {limit}"))
            .with_fix(
                "set CACHE_MEMORY_BYTES on all cache nodes well below maxmemory, or raise \
                 maxmemory",
            );
    }
    Check::pass("DS-WRITE-008", format!("the cache has {usage}"))
}

fn check_legacy_policy(observed: &Observations, usage: &Usage) -> Option<Check> {
    let caches = observed.nodes.iter().filter(|node| node.role == Role::Cache);
    let mut settings = caches.filter_map(|node| node.settings.get("CACHE_MEMORY_BYTES"));
    let limit = settings.next().map_or("unknown", String::as_str);
    (usage.policy == Policy::Legacy).then(|| {
        Check::warn("DS-WRITE-009", "the cache was upgraded, and does not evict yet")
            .with_evidence(format!(
                "its keys take {} bytes, and CACHE_MEMORY_BYTES is {limit}",
                usage.counted_bytes
            ))
            .with_fix(
                "check that CACHE_MEMORY_BYTES is large enough, then: dsctl cache set-policy evict \
                 (or refuse, if no key may ever be dropped)",
            )
    })
}

#[cfg(test)]
mod tests {
    use super::super::Status;
    use super::*;
    use crate::cache::command::Size;

    #[test]
    fn full_cache_is_a_warning_only_if_it_cannot_evict() {
        let found = |policy, bytes, pinned_bytes| -> Vec<(&str, Status)> {
            let size = Size { keys: 1, bytes, limit: 1_000 };
            let cache = Some(Usage { policy, size, pinned_bytes, ..Usage::default() });
            let all = checks(&Observations { cache, ..Observations::default() });
            all.iter().map(|check| (check.id, check.status)).collect()
        };
        let passes = ("DS-WRITE-008", Status::Pass);
        let warns = ("DS-WRITE-008", Status::Warn);
        assert_eq!(found(Policy::Evict, 990, 449), [passes]);
        assert_eq!(found(Policy::Evict, 990, 450), [warns]);
        assert_eq!(found(Policy::Refuse, 899, 0), [passes]);
        assert_eq!(found(Policy::Refuse, 900, 0), [warns]);
        assert_eq!(found(Policy::Legacy, 0, 0), [passes, ("DS-WRITE-009", Status::Warn)]);
    }
}
