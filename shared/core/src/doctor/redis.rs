//! Redis, as each node sees it.

use super::network::is_contained;
use super::observations::{NodeObservation, Observations, RedisClass, RedisObservation};
use super::{Check, list, off};
use crate::vec_map::VecMap;

/// Clock differences above this are reported.
const SKEW_MS: u64 = 1_000;
/// Percentage of maxmemory above which memory is low.
const FULL_PERCENT: u128 = 90;
/// Minimum version.
const OLDEST: (u32, u32) = (6, 2);

/// Part of a node's message if Redis does not sync its file.
pub const UNSYNCED: &str = "; appendfsync no";
/// Follows the version of a server that is a Valkey.
pub const VALKEY: &str = " (Valkey)";

/// All checks of Redis.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let users: Vec<(&NodeObservation, &RedisObservation)> = observed
        .nodes
        .iter()
        .filter_map(|node| node.redis.as_ref().map(|redis| (node, redis)))
        .collect();
    let uses =
        |node: &&NodeObservation| node.settings.get("STORE").is_some_and(|store| store == "redis");
    let silent = observed.nodes.iter().filter(uses).filter(|node| node.redis.is_none());
    let silent: Vec<String> = silent.map(|node| node.node.clone()).collect();
    let mut found: Vec<Check> = Vec::new();
    for check in observed.nodes.iter().flat_map(reported) {
        merge(&mut found, check);
    }
    if !silent.is_empty() {
        let text = format!("the Redis of {} was not checked: no answer in time", list(&silent));
        found.push(Check::unknown("DS-REDIS-001", text));
    } else if users.is_empty() && !observed.nodes.is_empty() {
        found.push(Check::skip("DS-REDIS-001", "no node that answers uses Redis"));
    }
    if users.is_empty() {
        return found;
    }
    for (node, redis) in &users {
        let of_node = match redis.class {
            RedisClass::Ok => of_server(node, redis),
            // The finding names the server that is at fault, which is not the one in the settings.
            RedisClass::Refused | RedisClass::Timeout | RedisClass::Other
                if is_explained(redis, &users) =>
            {
                Vec::new()
            }
            RedisClass::Dns
            | RedisClass::Refused
            | RedisClass::Timeout
            | RedisClass::Foreign
            | RedisClass::Auth
            | RedisClass::Protected
            | RedisClass::Denied
            | RedisClass::Loading
            | RedisClass::Other => vec![unreached(node, redis, &users)],
        };
        for check in of_node {
            merge(&mut found, check);
        }
    }
    found.extend(several(&users));
    let good = users.iter().filter(|(_, redis)| redis.class == RedisClass::Ok);
    let (count, all) = (good.clone().count(), users.len());
    if count == all && found.iter().all(|check| check.id != "DS-REDIS-001") {
        let valkey =
            good.clone().find_map(|(_, redis)| redis.version.as_deref()?.strip_suffix(VALKEY));
        let valkey = valkey.map_or(String::new(), |version| format!(" (Valkey {version})"));
        let ping = good.filter_map(|(_, redis)| redis.ping_us).max();
        let ping = ping.map_or(String::new(), |us| format!("; a PING takes {us} µs at most"));
        found.push(Check::pass(
            "DS-REDIS-001",
            format!("Redis{valkey} answers all {all} nodes that use it{ping}"),
        ));
    }
    found
}

/// Merges the same finding from several nodes, with all evidence.
fn merge(found: &mut Vec<Check>, check: Check) {
    match found.iter_mut().find(|old| old.id == check.id && old.summary == check.summary) {
        Some(old) => {
            old.status = old.status.max(check.status);
            old.evidence.extend(check.evidence);
        }
        None => found.push(check),
    }
}

/// What a node has found out by itself about single servers, while it used them.
fn reported(node: &NodeObservation) -> Vec<Check> {
    let detail = node.redis.iter().map(|redis| &redis.detail);
    let mut found: Vec<Check> = Vec::new();
    for said in node.problems.iter().chain(detail) {
        let is_new = |new: &Check| found.iter().all(|old| old.summary != new.summary);
        if let Some(check) = problem(said).filter(is_new) {
            found.push(check.at(&node.node).because(format!("{}: {said}", node.node)));
        }
    }
    found
}

/// The finding for a problem in the words of a node.
fn problem(said: &str) -> Option<Check> {
    let before = |words: &str| said.split_once(words)?.0.rsplit(' ').next();
    let after = |words: &str| {
        Some(said.split_once(words)?.1.split(' ').next()?.trim_end_matches([':', ',', ';']))
    };
    if let Some(at) = after("cannot follow the Sentinel at ") {
        let text = format!("failovers of the Sentinel at {at} are not heard in time");
        return Some(Check::warn("DS-REDIS-017", text).fix(format!(
            "check that the Sentinel at {at} runs, that the nodes reach it, and that they may \
             SUBSCRIBE there"
        )));
    }
    if let Some(at) = before(" has lost all its data") {
        let text = format!("the Redis at {at} has lost all its data");
        return Some(Check::fail("DS-REDIS-016", text).fix(format!(
            "restore a backup of {at} (\"Back up and restore\" in docs/operations.md); to go on \
             without its data, restart it with its present files"
        )));
    }
    if let Some(at) = before(" of the Redis Cluster does not answer") {
        let text = format!("the master {at} of the Redis Cluster does not answer");
        return Some(Check::fail("DS-REDIS-001", text).fix(format!(
            "start the Redis at {at}, or check its log and the network to it; if it is gone, \
             promote its replica"
        )));
    }
    let at = after("Sentinel is replacing the master at ")?;
    let text = format!("Sentinel has not finished replacing the master at {at}");
    Some(Check::fail("DS-REDIS-001", text).fix(
        "if it lasts, check the log of Sentinel, and the replica that it promotes; Sentinel gives \
         up after its failover-timeout",
    ))
}

/// A node that uses this Redis has reported which server keeps it from answering.
fn is_explained(redis: &RedisObservation, users: &[(&NodeObservation, &RedisObservation)]) -> bool {
    let same = users.iter().filter(|(_, other)| other.address == redis.address);
    same.flat_map(|(node, _)| reported(node)).any(|check| check.id == "DS-REDIS-001")
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// A single node with wrong settings: others of its type can use their Redis.
fn alone(
    node: &NodeObservation,
    redis: &RedisObservation,
    users: &[(&NodeObservation, &RedisObservation)],
) -> Option<Check> {
    let gets_on = |(other, observed): &&(&NodeObservation, &RedisObservation)| {
        other.role == node.role && other.node != node.node && observed.class == RedisClass::Ok
    };
    let (other, theirs) = users.iter().find(gets_on)?;
    let (name, other) = (&node.node, &other.node);
    let (at, there) = (&redis.address, &theirs.address);
    let (id, text, keys) = if at != there {
        let id = if redis.class == RedisClass::Foreign { "DS-REDIS-004" } else { "DS-REDIS-001" };
        (
            id,
            format!("{name} uses the Redis at {at}, but {other} uses the one at {there}"),
            if node.addresses("REDIS_CLUSTER").is_empty() {
                "REDIS_HOST and REDIS_PORT"
            } else {
                "REDIS_CLUSTER"
            },
        )
    } else if redis.class == RedisClass::Auth {
        let text =
            format!("the Redis at {at} accepts the password of {other}, but not that of {name}");
        ("DS-REDIS-003", text, "REDIS_USERNAME and REDIS_PASSWORD")
    } else {
        // The server itself reports why it refuses the node.
        if matches!(redis.class, RedisClass::Protected | RedisClass::Denied | RedisClass::Loading) {
            return None;
        }
        let text = format!("{name} cannot reach the Redis at {at}, but {other} can");
        let fix = format!("check the network between {name} and {at}, and REDIS_TLS of {name}");
        return Some(Check::fail("DS-REDIS-001", text).at(name).fix(fix));
    };
    Some(Check::fail(id, text).at(name).fix(format!("set {keys} of {name} as on {other}")))
}

fn unreached(
    node: &NodeObservation,
    redis: &RedisObservation,
    users: &[(&NodeObservation, &RedisObservation)],
) -> Check {
    let said = format!("{}: {}: {}", node.node, redis.address, redis.detail);
    let at = &redis.address;
    let inward = matches!(host(at), "localhost" | "127.0.0.1" | "[::1]" | "::1");
    if is_contained(node) && inward {
        return Check::fail(
            "DS-REDIS-002",
            format!("{} looks for Redis inside its own container", node.node),
        )
        .at(&node.node)
        .because(said)
        .fix("REDIS_HOST=redis, the name of the service");
    }
    if let Some(check) = alone(node, redis, users) {
        return check.because(said);
    }
    let check = match redis.class {
        RedisClass::Auth => Check::fail("DS-REDIS-003", format!(
            "the Redis at {at} does not accept the password"))
            .fix("set REDIS_PASSWORD (and REDIS_USERNAME) as in its requirepass or ACL; in a compose file write $$ for $"),
        RedisClass::Foreign => Check::fail("DS-REDIS-004", format!(
            "another program answers at {at} instead of Redis"))
            .fix("correct REDIS_HOST and REDIS_PORT"),
        RedisClass::Protected => Check::fail("DS-REDIS-006", format!("the Redis at {at} is in protected mode"))
            .fix("set requirepass there and REDIS_PASSWORD here; or bind it to a private address with protected-mode no"),
        RedisClass::Denied => Check::fail("DS-REDIS-006", format!(
            "the Redis at {at} denies this user a needed command"))
            .fix("grant the user ~dsync:* +@all -@dangerous +info +config|get +time +cluster|slots"),
        RedisClass::Loading => Check::fail("DS-REDIS-007", format!(
            "the Redis at {at} is loading its data from disk"))
            .fix("wait until it has finished: dsctl doctor cluster redis --wait 60s"),
        RedisClass::Dns => Check::fail("DS-REDIS-001", format!("the name in {at} does not resolve"))
            .fix("correct REDIS_HOST; under Compose it is redis"),
        RedisClass::Refused => Check::fail("DS-REDIS-001", format!("no Redis listens at {at}"))
            .fix("start Redis, or correct REDIS_HOST and REDIS_PORT"),
        RedisClass::Other if redis.detail.contains("max number of clients") => {
            Check::fail("DS-REDIS-006", format!("the Redis at {at} accepts no more connections"))
                .fix(format!(
                    "raise maxclients there ({} CONFIG SET maxclients 10000), or stop the programs \
                     that have many connections (CLIENT LIST)", redis_cli(at)))
        }
        RedisClass::Other if redis.detail.contains("BUSY") => {
            Check::fail("DS-REDIS-005", format!(
                "the Redis at {at} is busy with a script from another program"))
                .fix(format!(
                    "{} SCRIPT KILL, and fix the program that started the script", redis_cli(at)))
        }
        RedisClass::Timeout | RedisClass::Other | RedisClass::Ok => {
            Check::fail("DS-REDIS-001", format!("the Redis at {at} does not answer correctly"))
                .fix("check the log of Redis, and the network between Redis and the nodes")
        }
    };
    check.at(&node.node).because(said)
}

fn of_server(node: &NodeObservation, redis: &RedisObservation) -> Vec<Check> {
    let found = [
        writes(redis),
        memory(redis),
        disk(redis),
        keeping(redis),
        version(redis),
        clock(node, redis),
    ];
    // With this setting, the node only warns too.
    let accepts = node.settings.get("REDIS_ALLOW_UNSAFE").is_some_and(|value| value == "true");
    let is_accepted =
        |check: &Check| accepts && matches!(check.id, "DS-REDIS-011" | "DS-REDIS-012");
    let name = &node.node;
    let of_node = |(check, said): (Check, String)| {
        let check = if is_accepted(&check) { check.only_warns() } else { check };
        check.at(name).because(format!("{name}: {said}"))
    };
    found.into_iter().flatten().map(of_node).collect()
}

/// A finding with its evidence.
type RedisFinding = Option<(Check, String)>;

fn writes(redis: &RedisObservation) -> RedisFinding {
    let at = &redis.address;
    if redis.replica == Some(true) {
        let check = Check::fail(
            "DS-REDIS-005",
            format!("the Redis at {at} is a replica: it accepts no writes"),
        )
        .fix("REDIS_HOST must lead to the master, or use REDIS_SENTINELS");
        return Some((check, "role:slave".to_owned()));
    }
    let why = redis.refuses_writes.as_ref()?;
    let (id, fix) = if why.contains("OOM") {
        ("DS-REDIS-008", "raise maxmemory, or delete unneeded data")
    } else if why.contains("MISCONF") {
        ("DS-REDIS-009", "free space on the disk of Redis, and check its log")
    } else {
        ("DS-REDIS-005", "check the log of Redis")
    };
    let check = Check::fail(id, format!("the Redis at {at} refuses writes")).fix(fix);
    Some((check, why.clone()))
}

fn memory(redis: &RedisObservation) -> RedisFinding {
    let (used, limit) = (redis.used?, redis.limit.filter(|limit| *limit > 0)?);
    let percent = u128::from(used) * 100 / u128::from(limit);
    if percent < FULL_PERCENT || redis.refuses_writes.is_some() {
        return None;
    }
    let check = Check::warn(
        "DS-REDIS-008",
        format!("the Redis at {} is almost out of memory", redis.address),
    )
    .fix("raise maxmemory, or delete unneeded data");
    Some((check, format!("used_memory {used} of maxmemory {limit}: {percent} %")))
}

fn disk(redis: &RedisObservation) -> RedisFinding {
    let why = redis.disk_fault.clone()?;
    let check = Check::fail(
        "DS-REDIS-009",
        format!("the Redis at {} cannot write to its disk", redis.address),
    )
    .fix("free space on the disk of Redis, and check its log");
    Some((check, why))
}

/// `redis-cli` for the server at that address: without one, it would change another server.
fn redis_cli(at: &str) -> String {
    match at.rsplit_once(':').filter(|_| !at.contains(',')) {
        Some((host, port)) => format!("redis-cli -h {host} -p {port}"),
        None => "redis-cli -h HOST".to_owned(),
    }
}

fn setting(at: &str, what: &str) -> String {
    format!("{} CONFIG SET {what}, and the same in redis.conf", redis_cli(at))
}

fn keeping(redis: &RedisObservation) -> RedisFinding {
    let at = &redis.address;
    if let Some(policy) = redis.eviction.as_deref().filter(|policy| *policy != "noeviction") {
        let check = Check::fail(
            "DS-REDIS-011",
            format!("the Redis at {at} evicts data when its memory is full"),
        )
        .fix(setting(at, "maxmemory-policy noeviction"));
        return Some((check, format!("maxmemory_policy:{policy}")));
    }
    if redis.detail.ends_with(UNSYNCED) {
        let text = format!("the Redis at {at} does not flush its append-only file");
        let check = Check::warn("DS-REDIS-010", text).fix(setting(at, "appendfsync everysec"));
        return Some((check, "appendfsync no".to_owned()));
    }
    (redis.aof == Some(false)).then(|| {
        let check =
            Check::warn("DS-REDIS-010", format!("the Redis at {at} keeps no append-only file"))
                .fix(setting(at, "appendonly yes"));
        (check, "aof_enabled:0".to_owned())
    })
}

fn version(redis: &RedisObservation) -> RedisFinding {
    let version = redis.version.as_deref().filter(|version| is_old(version))?;
    let check = Check::fail("DS-REDIS-012", format!("the Redis at {} is too old", redis.address))
        .fix("run Redis 6.2 or later");
    Some((check, format!("redis_version:{version}")))
}

fn clock(node: &NodeObservation, redis: &RedisObservation) -> RedisFinding {
    let ahead = redis.clock_ahead_ms.filter(|ahead| ahead.unsigned_abs() > SKEW_MS)?;
    let text =
        format!("the clock of the Redis at {} does not agree with {}", redis.address, node.node);
    let check = Check::warn("DS-REDIS-014", text)
        .fix("synchronise the clocks of both machines (for example with chrony)");
    Some((check, format!("it is {} that of {}", off(ahead), node.node)))
}

fn is_old(version: &str) -> bool {
    let mut parts = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0)) < OLDEST
}

/// Nodes of one type that use different servers.
fn several(users: &[(&NodeObservation, &RedisObservation)]) -> Vec<Check> {
    let mut found = Vec::new();
    let mut by_role: VecMap<&str, VecMap<String, Vec<&NodeObservation>>> = VecMap::new();
    for (node, redis) in users {
        if let Some(run) = redis.run_id.as_deref().filter(|run| !run.is_empty()) {
            // Each database is a separate store.
            let db = node.settings.get("REDIS_DB").filter(|db| *db != "0");
            let store = db.map_or_else(|| run.to_owned(), |db| format!("{run}, REDIS_DB={db}"));
            by_role.get_or_default(node.role.as_str()).get_or_default(store).push(node);
        }
    }
    for (role, runs) in by_role {
        if runs.len() < 2 {
            continue;
        }
        // The server with the fewest nodes is probably wrong.
        let odd = runs.values().min_by_key(|nodes| nodes.len()).and_then(|nodes| nodes.first());
        let Some(odd) = odd else { continue };
        let evidence = runs.iter().map(|(run, nodes)| {
            let names: Vec<String> = nodes
                .iter()
                .map(|node| {
                    format!(
                        "{} ({})",
                        node.node,
                        node.redis.as_ref().map_or("", |redis| &redis.address)
                    )
                })
                .collect();
            format!("run_id {run}: {}", list(&names))
        });
        let text = format!(
            "the {role} nodes use {} different Redis servers or databases: {} differs from the \
             others",
            runs.len(),
            odd.node
        );
        found.push(Check::fail("DS-REDIS-013", text).at(&odd.node).evidence(evidence).fix(
            format!("give {} the same REDIS_HOST, REDIS_PORT and REDIS_DB as the others", odd.node),
        ));
    }
    found
}
