//! Checks Redis from the point of view of each node.

use dsync_core::node::is_loopback;
use dsync_core::problem::slow_redis::slow_redis_fix;
use dsync_core::problem::{
    About, CheckId, Fix, FixKind, RedisClass, RedisObservation, suggest_fix_for_redis_error,
    suggest_redis_config_set,
};
use dsync_core::redis::errors::KnownError;

use super::network::{add_container_state, is_isolated_in_container};
use super::observations::{NodeObservation, Observations};
use super::settings::Settings;
use super::{
    Check, Status, Subject, add_or_merge_check, format_clock_offset, format_list, reported,
};

/// Clock differences above this are reported.
const SKEW_MS: u64 = 1_000;
/// Percentage of maxmemory above which memory is low.
const FULL_PERCENT: u128 = 90;
/// The oldest supported Redis version, as its major and minor number.
const MIN_VERSION: (u32, u32) = (6, 2);

/// Runs the Redis checks for all nodes that use Redis.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let users: Vec<(&NodeObservation, String)> =
        observed.nodes.iter().filter_map(|node| Some((node, node.redis_address()?))).collect();
    if users.is_empty() {
        let unused = Check::pass(CheckId::RedisAnswers, "no node that answers needs Redis");
        return observed.nodes.first().map(|_| unused).into_iter().collect();
    }
    let mut found: Vec<Check> = Vec::new();
    for (node, store) in &users {
        for check in findings_of_node(node) {
            let check = check.at(&node.node).with_subject(Subject::Store(store.clone()));
            add_or_merge_check(&mut found, attribute_failure(observed, node, check));
        }
    }
    point_to_master(observed, &mut found);
    if found.iter().all(|check| check.id != CheckId::RedisAnswers) {
        found.extend(summarize_connectivity(
            &users.iter().map(|(node, _)| *node).collect::<Vec<_>>(),
        ));
    }
    found
}

/// Names the master of a server that was demoted. Promoting the replica again would leave two.
fn point_to_master(observed: &Observations, found: &mut [Check]) {
    for node in observed.nodes.iter().filter(|node| !node.setting("REDIS_HOST").is_empty()) {
        let Some(RedisObservation { address, master: Some((host, port)), .. }) = &node.redis else {
            continue;
        };
        let store = node.redis_address().map(Subject::Store);
        let is_it = |check: &&mut Check| {
            check.id == CheckId::RedisAcceptsWrites && Some(&check.subject) == store.as_ref()
        };
        for check in found.iter_mut().filter(is_it) {
            check.summary =
                format!("Redis at {address} is a replica of {host}:{port}, and accepts no writes");
            check.fix = Some(Fix::from(format!(
                "set REDIS_HOST={host} and REDIS_PORT={port} on every node that uses {address}, and \
                 restart them; with REDIS_SENTINELS, they follow the next failover by themselves"
            )));
        }
    }
}

/// Returns whether the node reports that its existing connection to Redis works.
fn is_connected(node: &NodeObservation) -> bool {
    let mut problems = node.problems.iter();
    node.state == "serving" && !problems.any(|one| one.about == About::Store && one.is_failure)
}

/// Returns the result of the node's Redis check, which uses a new connection. A timeout is no failure
/// while the existing connection works.
fn redis_check_result(node: &NodeObservation) -> Option<&RedisObservation> {
    node.redis.as_ref().filter(|redis| redis.class != RedisClass::Timeout || !is_connected(node))
}

fn summarize_connectivity(users: &[&NodeObservation]) -> Option<Check> {
    if users.iter().any(|node| node.is_restricted) {
        let text = "Redis was not examined: that needs a token without a prefix";
        return Some(Check::skip(CheckId::RedisAnswers, text));
    }
    let late = users.iter().filter(|node| node.redis.is_none());
    let late: Vec<String> = late.map(|node| node.node.clone()).collect();
    if !late.is_empty() {
        let text =
            format!("the Redis of {} was not examined: the request timed out", format_list(&late));
        return Some(Check::unknown(CheckId::RedisAnswers, text));
    }
    let all = users.iter().filter_map(|node| redis_check_result(node));
    let valkey = all.clone().find_map(|redis| redis.valkey_version.as_deref());
    let valkey = valkey.map_or(String::new(), |version| format!(" (Valkey {version})"));
    let ping = all.clone().filter_map(|redis| redis.ping_us).max();
    let ping = ping.map_or(String::new(), |us| format!("; a PING takes {us} µs at most"));
    let text = format!("Redis{valkey} answers all {} nodes that use it{ping}", users.len());
    let answers = |node: &&NodeObservation| {
        node.redis.as_ref().is_some_and(|redis| redis.class == RedisClass::Ok)
    };
    users.iter().all(answers).then(|| Check::pass(CheckId::RedisAnswers, text))
}

/// Returns one node's Redis findings: first those of its existing connection, then those of a new
/// one.
fn findings_of_node(node: &NodeObservation) -> Vec<Check> {
    let problems = node.problems.iter().filter(|problem| problem.about == About::Store);
    let mut found: Vec<Check> =
        problems.map(|problem| reported::problem_finding(node, problem)).collect();
    match redis_check_result(node) {
        Some(redis) if redis.class == RedisClass::Ok => found.extend(check_server(node, redis)),
        Some(redis) => found.push(failed_check_finding(node, redis)),
        None => found.extend(node.redis.as_ref().map(|redis| slow_check_finding(node, redis))),
    }
    found
}

/// Creates the finding for a Redis that serves the node, but did not answer the doctor in time.
fn slow_check_finding(node: &NodeObservation, redis: &RedisObservation) -> Check {
    let at = &redis.address;
    let check = Check::warn(CheckId::RedisSpeed, format!("Redis at {at} is slow"))
        .with_evidence(format!("{}: {}", node.node, redis.detail));
    Check { is_vague: true, ..check }.with_fix(slow_redis_fix(at))
}

/// Attributes a Redis failure to the node itself if another node of its role can use Redis.
/// Otherwise, adds the state of the Redis container if the server is unreachable.
fn attribute_failure(observed: &Observations, node: &NodeObservation, check: Check) -> Check {
    let has_access = |one: &NodeObservation| {
        redis_check_result(one).is_some_and(|redis| redis.class == RedisClass::Ok)
    };
    let works = |other: &&NodeObservation| {
        other.role == node.role && has_access(other) && is_connected(other)
    };
    let is_shared = has_access(node) && is_connected(node) || check.status != Status::Fail;
    let Some(other) = observed.nodes.iter().find(works).filter(|_| !is_shared) else {
        let is_away = check.id == CheckId::RedisAnswers;
        let address = node.redis_address().filter(|_| is_away).unwrap_or_default();
        return add_container_state(observed, &address, check);
    };
    let siblings = observed.nodes.iter().filter(|other| other.role == node.role);
    let file = node.setting("REDIS_PASSWORD_FILE");
    let name = &node.node;
    let usual = &other.node;
    let suspected =
        Settings::of(node).add_differing_settings(&Settings::of(other), &["REDIS_"], check.clone());
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other check has advice of its own")]
    let fix = match check.id {
        _ if suspected.fix != check.fix => suspected.fix.clone().unwrap_or_default(),
        // This node started later, so it may have read a changed password that the others have not.
        CheckId::RedisPassword if !file.is_empty() && node.uptime_ms < other.uptime_ms => format!(
            "if the password in {file} was changed, restart Redis, so that it loads its users \
             again; if not, copy that file from {usual} to {name}, and restart that node"
        )
        .into(),
        // Most nodes have this failure, so the remaining ones will probably have it soon.
        _ if 2 * siblings.clone().filter(works).count() < siblings.count() => return check,
        // Secrets are not sent, so they cannot be compared.
        CheckId::RedisPassword => {
            Fix::restart(format!("set REDIS_PASSWORD of {name} as on {usual}"))
        }
        CheckId::RedisAnswers if !has_access(node) => {
            format!("let {name} reach Redis like {usual}: check its firewall, routes and DNS")
                .into()
        }
        _ => return check,
    };
    let summary = format!("{name} cannot use Redis, but {usual} can: {}", check.summary);
    Check { summary, is_vague: false, ..suspected }.at(name).with_fix(fix)
}

/// Creates the finding for the first step of the Redis check that failed.
fn failed_check_finding(node: &NodeObservation, redis: &RedisObservation) -> Check {
    let at = &redis.address;
    let detail = &redis.detail;
    let said = format!("{}: {at}: {detail}", node.node);
    if is_isolated_in_container(node) && is_loopback(at) {
        let text = format!("{} looks for Redis inside its own container", node.node);
        let check = Check::fail(CheckId::RedisHostInContainer, text).with_evidence(said);
        return check.with_fix(Fix::restart("REDIS_HOST=redis, the name of the service"));
    }
    let known = match redis.class {
        RedisClass::Dns | RedisClass::Refused => KnownError::Unreachable,
        RedisClass::Foreign => KnownError::Foreign,
        RedisClass::Auth => KnownError::Unauthenticated,
        RedisClass::Protected => KnownError::ProtectedMode,
        RedisClass::Denied => KnownError::Forbidden,
        RedisClass::Loading => KnownError::Loading,
        RedisClass::Timeout | RedisClass::Other | RedisClass::Ok => {
            redis.error.unwrap_or_else(|| KnownError::classify(detail))
        }
    };
    known_error_finding(at, known, detail).with_evidence(said)
}

fn known_error_finding(at: &str, known: KnownError, said: &str) -> Check {
    let check =
        Check::fail(known.check_id(), format!("Redis at {at} {}: {said}", known.description()));
    // "No answer" is marked as vague, so that any more specific finding about the server wins.
    Check { is_vague: known == KnownError::Silent, ..check }
        .with_fix(suggest_fix_for_redis_error(known, at))
}

fn check_server(node: &NodeObservation, redis: &RedisObservation) -> Vec<Check> {
    let found = [
        check_accepts_writes(redis),
        check_memory(redis),
        check_disk(redis),
        check_eviction_and_persistence(redis),
        check_version(redis),
        check_clock(node, redis),
    ];
    // With `REDIS_ALLOW_UNSAFE`, the node itself only warns about these problems, so do the same.
    let accepts = node.settings.get("REDIS_ALLOW_UNSAFE").is_some_and(|value| value == "true");
    let is_accepted = |check: &Check| {
        accepts && matches!(check.id, CheckId::RedisEviction | CheckId::RedisVersion)
    };
    let name = &node.node;
    let of_node = |(check, said): (Check, String)| {
        let check = if is_accepted(&check) { check.downgrade_to_warning() } else { check };
        check.with_evidence(format!("{name}: {said}"))
    };
    found.into_iter().flatten().map(of_node).collect()
}

/// A finding with its evidence.
type RedisFinding = Option<(Check, String)>;

fn check_accepts_writes(redis: &RedisObservation) -> RedisFinding {
    let at = &redis.address;
    let replica = (redis.replica == Some(true)).then_some("READONLY role:slave");
    let said = replica.or(redis.refuses_writes.as_deref())?;
    let check = KnownError::find(said).map_or_else(
        || {
            Check::fail(
                CheckId::RedisAcceptsWrites,
                format!("Redis at {at} refuses writes: {said}"),
            )
            .with_fix("change the setting of Redis that this error names")
        },
        |known| known_error_finding(at, known, said),
    );
    Some((check, said.to_owned()))
}

fn check_memory(redis: &RedisObservation) -> RedisFinding {
    let used = redis.used?;
    let limit = redis.limit.filter(|limit| *limit > 0)?;
    let percent = u128::from(used) * 100 / u128::from(limit);
    if percent < FULL_PERCENT || redis.refuses_writes.is_some() {
        return None;
    }
    let check = Check::warn(
        CheckId::RedisMemory,
        format!("the Redis at {} is almost out of memory", redis.address),
    )
    .with_fix(Fix::new(FixKind::InRedis, "raise maxmemory, or delete unneeded data"));
    Some((check, format!("{used} bytes used or reserved, of maxmemory {limit}: {percent} %")))
}

fn check_disk(redis: &RedisObservation) -> RedisFinding {
    let why = redis.disk_fault.clone()?;
    let check = Check::fail(
        CheckId::RedisDisk,
        format!("the Redis at {} cannot write to its disk", redis.address),
    )
    .with_fix(suggest_fix_for_redis_error(KnownError::DiskFull, &redis.address));
    Some((check, why))
}

fn check_eviction_and_persistence(redis: &RedisObservation) -> RedisFinding {
    let at = &redis.address;
    if let Some(policy) = redis.eviction.as_deref().filter(|policy| *policy != "noeviction") {
        let check = Check::fail(
            CheckId::RedisEviction,
            format!("the Redis at {at} evicts data when its memory is full"),
        )
        .with_fix(suggest_fix_for_redis_error(KnownError::Evicts, at));
        return Some((check, format!("maxmemory_policy:{policy}")));
    }
    if redis.never_syncs {
        let text = format!("the Redis at {at} does not flush its append-only file");
        let check = Check::warn(CheckId::RedisPersistence, text)
            .with_fix(suggest_redis_config_set(at, "appendfsync", "always"));
        return Some((check, "appendfsync no".to_owned()));
    }
    (redis.aof == Some(false)).then(|| {
        let check = Check::warn(
            CheckId::RedisPersistence,
            format!("the Redis at {at} keeps no append-only file"),
        )
        .with_fix(suggest_redis_config_set(at, "appendonly", "yes"));
        (check, "aof_enabled:0".to_owned())
    })
}

fn check_version(redis: &RedisObservation) -> RedisFinding {
    let version = redis.version.as_deref().filter(|version| is_below_min_version(version))?;
    let check =
        Check::fail(CheckId::RedisVersion, format!("the Redis at {} is too old", redis.address))
            .with_fix("run Redis 6.2 or later");
    Some((check, format!("redis_version:{version}")))
}

fn check_clock(node: &NodeObservation, redis: &RedisObservation) -> RedisFinding {
    let ahead = redis.clock_ahead_ms.filter(|ahead| ahead.unsigned_abs() > SKEW_MS)?;
    let text =
        format!("the clock of the Redis at {} does not agree with {}", redis.address, node.node);
    let check = Check::warn(CheckId::RedisClock, text)
        .with_fix("synchronise the clocks of both machines (for example with chrony)");
    Some((check, format!("it is {} that of {}", format_clock_offset(ahead), node.node)))
}

fn is_below_min_version(version: &str) -> bool {
    let mut parts = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0)) < MIN_VERSION
}
