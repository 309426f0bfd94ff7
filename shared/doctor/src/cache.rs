//! Checks that the cache has a Raft group, and has free space or can evict keys to free some.

use dsync_core::cache::eviction::{Policy, Usage};
use dsync_core::cache::exempt::EXEMPT_PERCENT;
use dsync_core::cache::op::Key;
use dsync_core::cache::pins::{LASTING_PERCENT, PINNED_PERCENT, PINNED_PERCENT_MAX};
use dsync_core::cache::statistics::CommonPrefix;
use dsync_core::node::Role;
use dsync_core::problem::CheckId;

use super::observations::Observations;
use super::raft::INIT_FIX;
use super::{Check, Subject};

/// A cache that cannot evict is reported once it reaches this percentage of its limit.
const NEARLY_FULL_PERCENT: u64 = 90;
const RAISE_LIMIT_FIX: &str = "raise CACHE_MEMORY_BYTES on all cache nodes";
const INIT_CACHE_FIX: &str = "start every node in JOIN, and run dsctl cluster init: it founds the \
    cache's group, and does not change locks or queues; if each role has its own JOIN, \
    name a cache node with -e";

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let Some(usage) = &observed.cache else { return Vec::new() };
    let about_cache = |check: Check| check.with_subject(Subject::Group(Role::Cache));
    let exempt = check_exempt_databases(usage, &observed.exempting_collections);
    // A cache that its exempt databases fill may have neither free space nor keys to evict.
    let space = Some(check_free_space(usage)).filter(|it| it.is_finding() || exempt.is_none());
    space
        .into_iter()
        .chain(exempt)
        .chain(check_legacy_policy(observed, usage))
        .chain(check_lasting_pins(usage, &observed.lasting_prefixes))
        .map(about_cache)
        .collect()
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
    let limit = usage.size.limit;
    let fixed = if evicts {
        usage.pinned_bytes.saturating_sub(usage.lasting_bytes).saturating_mul(100) / PINNED_PERCENT
    } else {
        usage.size.bytes
    };
    let warn = |text: &str| Check::warn(CheckId::CacheSpace, text).with_evidence(usage.to_string());
    if limit > 0 && fixed >= limit / 100 * NEARLY_FULL_PERCENT {
        return if evicts {
            warn("keys that look like locks (set with NX and a TTL) and fencing tokens cannot be evicted, and use about half of the cache or more")
                .with_evidence("above 50 %, new fences and new locks that last over an hour are refused")
                .with_evidence(format!("other locks follow, until all are refused at {PINNED_PERCENT_MAX} %"))
                .with_fix(format!(
                    "{RAISE_LIMIT_FIX}; or delete such keys that are not locks with dsctl cache invalidate --prefix PREFIX, \
                     set fewer small values with NX, and use fencing tokens on fewer keys per hour"
                ))
        } else {
            // Eviction would free little, because it spares the exempt databases.
            let evict =
                if usage.is_near_exempt_limit() { "" } else { "dsctl cache set-policy evict; or " };
            warn("the cache is nearly full, and will refuse writes")
                .with_fix(format!("{evict}delete keys, or {RAISE_LIMIT_FIX}"))
        };
    }
    Check::pass(CheckId::CacheSpace, format!("the cache has {usage}"))
}

fn check_lasting_pins(usage: &Usage, prefixes: &[CommonPrefix]) -> Option<Check> {
    let percent = usage.lasting_bytes.saturating_mul(100).checked_div(usage.size.limit)?;
    let describe = |CommonPrefix { prefix, percent }: &CommonPrefix| {
        format!("about {percent} % of these keys begin with {prefix:?}")
    };
    usage.is_near_lasting_limit().then(|| {
        let text = format!(
            "counters and NX keys without a time to live are never evicted, and use {percent} % of \
             the cache"
        );
        Check::warn(CheckId::CacheCounters, text)
            .with_evidence(format!("at {LASTING_PERCENT} %, new ones are refused"))
            .with_evidence_lines(prefixes.iter().map(describe))
            .with_fix(format!(
                "give such keys a time to live, and delete those that are not needed; or \
                 {RAISE_LIMIT_FIX}"
            ))
    })
}

fn check_exempt_databases(usage: &Usage, collections: &[(u8, Key)]) -> Option<Check> {
    let percent = |bytes: u64| bytes.saturating_mul(100).checked_div(usage.size.limit);
    let (exempt, pinned) = (percent(usage.exempt_bytes)?, percent(usage.pinned_bytes)?);
    let describe = |(db, key): &(u8, Key)| {
        format!("database {db} holds the collection {:?}, which has no time to live", key.as_str())
    };
    (usage.policy == Policy::Evict && usage.is_near_exempt_limit()).then(|| {
        let text = format!(
            "Redis databases that hold a collection without a time to live are never evicted, and \
             use {exempt} % of the cache"
        );
        Check::warn(CheckId::CacheCollections, text)
            .with_evidence_lines(collections.iter().map(describe))
            .with_evidence(format!(
                "pinned keys use {pinned} %; at {EXEMPT_PERCENT} % together, these databases can be \
                 drained, but cannot grow"
            ))
            .with_fix(format!(
                "keep cached values in another Redis database than queues, and delete those that \
                 are in this one (dsctl cluster usage lists their prefixes); or drain the queues, or \
                 {RAISE_LIMIT_FIX}"
            ))
    })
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
    fn lasting_pins_have_their_own_warning_before_they_are_refused() {
        let warnings = |policy, lasting_bytes| -> Vec<CheckId> {
            let size = Size { keys: 1, bytes: 500, limit: 1_000 };
            let pinned_bytes = lasting_bytes;
            let usage = Usage { policy, size, pinned_bytes, lasting_bytes, ..Usage::default() };
            let all = checks(&Observations { cache: Some(usage), ..Observations::default() });
            all.iter().filter(|check| check.status == Status::Warn).map(|check| check.id).collect()
        };
        assert_eq!(warnings(Policy::Evict, 399), []);
        assert_eq!(warnings(Policy::Evict, 400), [CheckId::CacheCounters]);
        assert_eq!(warnings(Policy::Evict, 500), [CheckId::CacheCounters]);
        assert_eq!(warnings(Policy::Refuse, 500), []);
    }

    #[test]
    fn exempt_databases_have_their_own_warning_before_they_are_refused() {
        let found = |policy, exempt_bytes, pinned_bytes| {
            let size = Size { keys: 1, bytes: 950.max(exempt_bytes), limit: 1_000 };
            let usage = Usage { policy, size, pinned_bytes, ..Usage::default() };
            checks(&Observations {
                cache: Some(Usage { exempt_bytes, exempt_databases: 1 << 3, ..usage }),
                exempting_collections: vec![(3, Key::parse("key", "~3:celery").unwrap())],
                ..Observations::default()
            })
        };
        let ids = |all: Vec<Check>| all.iter().map(|it| (it.id, it.status)).collect::<Vec<_>>();
        assert_eq!(ids(found(Policy::Evict, 699, 100)), [(CheckId::CacheSpace, Status::Pass)]);
        // A cache that is being drained may exceed its limit.
        for exempt_bytes in [700, 1_080] {
            let all = found(Policy::Evict, exempt_bytes, 100);
            assert!(
                all[0].evidence[0].starts_with("database 3 holds the collection \"~3:celery\"")
            );
            assert_eq!(ids(all), [(CheckId::CacheCollections, Status::Warn)]);
        }
        let advises_eviction =
            |bytes| format!("{:?}", found(Policy::Refuse, bytes, 0)).contains("set-policy");
        assert_eq!([100, 900].map(advises_eviction), [true, false]);
        assert_eq!(ids(found(Policy::Refuse, 900, 0)), [(CheckId::CacheSpace, Status::Warn)]);
    }

    #[test]
    fn full_cache_is_a_warning_only_if_it_cannot_evict() {
        let found = |policy, bytes, pinned_bytes| -> Vec<(CheckId, Status)> {
            let size = Size { keys: 1, bytes, limit: 1_000 };
            let cache = Some(Usage { policy, size, pinned_bytes, ..Usage::default() });
            let all = checks(&Observations { cache, ..Observations::default() });
            all.iter().map(|check| (check.id, check.status)).collect()
        };
        let passes = (CheckId::CacheSpace, Status::Pass);
        let warns = (CheckId::CacheSpace, Status::Warn);
        assert_eq!(found(Policy::Evict, 990, 449), [passes]);
        assert_eq!(found(Policy::Evict, 990, 450), [warns]);
        assert_eq!(found(Policy::Refuse, 899, 0), [passes]);
        assert_eq!(found(Policy::Refuse, 900, 0), [warns]);
        assert_eq!(found(Policy::Legacy, 0, 0), [passes, (CheckId::CachePolicy, Status::Warn)]);
    }
}
