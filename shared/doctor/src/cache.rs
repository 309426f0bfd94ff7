//! Checks that the cache has a Raft group, and has free space or can evict keys to free some.

use dsync_core::cache::eviction::{DATA_PERCENT, Policy, Usage};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;

use super::observations::Observations;
use super::raft::INIT_FIX;
use super::{Check, Subject};

/// Data is reported once it takes this percentage of the limit.
const NEARLY_FULL_PERCENT: u64 = 80;
const INIT_CACHE_FIX: &str = "start every node in JOIN, and run dsctl cluster init: it founds the \
    cache's group, and does not change locks or queues; if each role has its own JOIN, \
    name a cache node with -e";

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let Some(usage) = &observed.cache else { return Vec::new() };
    let about_cache = |check: Check| check.with_subject(Subject::Group(Role::Cache));
    let all = [check_free_space(usage)].into_iter().chain(check_legacy_policy(observed, usage));
    all.map(about_cache).collect()
}

/// Replaces the advice to create a cluster if only the cache's group is missing, as it is after an
/// upgrade from a cache in Redis. An operator would not dare to follow that advice in a cluster that
/// has data.
pub(super) fn explain_missing_group(observed: &Observations, checks: &mut [Check]) {
    let others = observed.nodes.iter().filter(|node| node.role != Role::Cache);
    if others.filter_map(|node| node.latest_raft_state()).all(|raft| raft.voters.is_empty()) {
        return;
    }
    let general = Some(INIT_FIX.into());
    for check in checks {
        if check.subject == Subject::Group(Role::Cache) && check.fix == general {
            check.fix = Some(INIT_CACHE_FIX.into());
        }
    }
}

fn check_free_space(usage: &Usage) -> Check {
    let evicts = usage.policy == Policy::Evict;
    let data = if evicts { usage.kept_bytes() } else { usage.size.bytes };
    let percent = data.saturating_mul(100).checked_div(usage.size.limit).unwrap_or(0);
    if percent < NEARLY_FULL_PERCENT {
        return Check::pass(CheckId::CacheSpace, format!("the cache has {usage}"));
    }
    let text = format!(
        "keys that are never evicted take {percent} % of the cache, which refuses writes from \
         {DATA_PERCENT} %"
    );
    Check::warn(CheckId::CacheSpace, text).with_evidence(usage.to_string()).with_fix(
        "delete keys, drain queues, or give the cache more memory (docs/operate/sizing.md); if a \
         database or prefix holds only a cache, and never jobs: dsctl cache set-policy evict --db N, \
         or --prefix P",
    )
}

fn check_legacy_policy(observed: &Observations, usage: &Usage) -> Option<Check> {
    let caches = observed.nodes.iter().filter(|node| node.role == Role::Cache);
    let mut settings = caches.filter_map(|node| node.settings.get("CACHE_MEMORY_BYTES"));
    let limit = settings.next().map_or("unknown", String::as_str);
    (usage.policy == Policy::Legacy).then(|| {
        Check::warn(CheckId::CachePolicy, "the cache was upgraded, and does not evict yet")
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
    use dsync_core::cache::command::Size;

    #[test]
    fn full_cache_is_a_warning_only_if_it_cannot_evict() {
        let found = |policy, bytes, data_bytes| -> Vec<(CheckId, Status)> {
            let size = Size { keys: 1, bytes, limit: 1_000 };
            let cache = Some(Usage { policy, size, data_bytes, ..Usage::default() });
            let all = checks(&Observations { cache, ..Observations::default() });
            all.iter().map(|check| (check.id, check.status)).collect()
        };
        let passes = (CheckId::CacheSpace, Status::Pass);
        let warns = (CheckId::CacheSpace, Status::Warn);
        assert_eq!(found(Policy::Evict, 990, 799), [passes]);
        assert_eq!(found(Policy::Evict, 990, 800), [warns]);
        assert_eq!(found(Policy::Refuse, 799, 0), [passes]);
        assert_eq!(found(Policy::Refuse, 800, 0), [warns]);
        assert_eq!(found(Policy::Legacy, 0, 0), [passes, (CheckId::CachePolicy, Status::Warn)]);
    }
}
