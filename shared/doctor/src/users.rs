//! Names who causes a finding about memory or speed: the largest producers, keys, clients and
//! scripts, or another application that shares Redis.

use dsync_core::cache::statistics::first_prefix;
use dsync_core::node::Role;
use dsync_core::problem::{CheckId, Fix};
use dsync_core::text::{bytes, duration};
use dsync_core::work::usage::{ClientUsage, LargeKey, PrefixUsage, ProducerUsage, UsageReport};

use super::observations::Observations;
use super::{Check, Subject, format_list};

/// The number of users of each kind that a finding names.
const NAMED_MAX: usize = 2;

/// Attaches the largest users to the findings that they may cause.
pub(super) fn name_largest_users(observed: &Observations, checks: &mut [Check]) {
    let usage = &observed.usage;
    for check in checks.iter_mut().filter(|check| check.is_finding()) {
        let lines = if check.id == CheckId::RedisMemory && blame_other_data(observed, check) {
            continue;
        } else if [CheckId::RedisMemory, CheckId::QueueFull].contains(&check.id)
            || check.id == CheckId::NodeMemory && is_short_of_memory(observed, Role::Queue)
        {
            blame_producer(usage, check)
        } else if OF_CACHE.contains(&check.id)
            || check.id == CheckId::NodeMemory && is_short_of_memory(observed, Role::Cache)
        {
            describe_keys(usage)
        } else if OF_LOAD.contains(&check.id) {
            describe_load(usage)
        } else {
            continue;
        };
        // The root cause shows only its first lines.
        let at = check.evidence.len().min(1);
        check.evidence.splice(at..at, lines);
    }
}

const COMMON_KEYS: u64 = 100;
const OF_CACHE: [CheckId; 2] = [CheckId::CacheSpace, CheckId::EarlyEviction];
const OF_LOAD: [CheckId; 6] = [
    CheckId::Stalls,
    CheckId::Cpu,
    CheckId::DiskSpeed,
    CheckId::LeaderDisk,
    CheckId::ClientRequests,
    CheckId::NodeMemory,
];

fn is_short_of_memory(observed: &Observations, role: Role) -> bool {
    let nodes = observed.nodes.iter().filter(|node| node.role == role);
    nodes.flat_map(|node| &node.problems).any(|it| it.check_id() == CheckId::NodeMemory)
}

/// Describes the largest producers. If one sends most of the data, the fix begins with it, because
/// it would fill any memory that is freed.
fn blame_producer(usage: &UsageReport, check: &mut Check) -> Vec<String> {
    let concerns = |one: &&ProducerUsage| match &check.subject {
        Subject::Queue(queue) => *queue == one.queue,
        Subject::Node(_)
        | Subject::Store(_)
        | Subject::Group(_)
        | Subject::Lock(_)
        | Subject::Whole => true,
    };
    let producers: Vec<&ProducerUsage> = usage.producers.iter().filter(concerns).collect();
    let all: u64 = producers.iter().map(|one| one.pushed.total).sum();
    let largest = producers.first().filter(|one| one.pushed.total > all / 2);
    if let Some((ProducerUsage { client, queue, .. }, fix)) = largest.zip(check.fix.as_mut())
        && check.id != CheckId::QueueFull
    {
        fix.action = format!(
            "if {client} should not push so much to {queue}, stop it first; {}",
            fix.action
        );
    }
    let describe = |ProducerUsage { client, queue, pushed }: &ProducerUsage| {
        let (jobs, size) = (pushed.count, bytes(pushed.total));
        format!("{client} has pushed {jobs} jobs ({size}) to {queue} in the last minute")
    };
    producers.into_iter().take(NAMED_MAX).map(describe).collect()
}

fn describe_keys(usage: &UsageReport) -> Vec<String> {
    let prefixes = usage.prefixes.iter().take(NAMED_MAX).map(|it| {
        let PrefixUsage { prefix, keys, bytes: size } = it;
        // The prefix of a few keys may include the secret of their session.
        let shown = if *keys < COMMON_KEYS { first_prefix(prefix).unwrap_or("") } else { prefix };
        (*size, format!("about {keys} keys with the prefix {shown:?} take {}", bytes(*size)))
    });
    let keys = usage.keys.iter().take(1).map(|LargeKey { key, kind, bytes: size }| {
        // People paste the report into tickets, and a whole key may be a session's secret.
        let prefix =
            first_prefix(key).map_or_default(|prefix| format!(" with the prefix {prefix:?}"));
        (*size, format!("the largest key is a {kind}{prefix}, and takes {}", bytes(*size)))
    });
    let mut all: Vec<_> = prefixes.chain(keys).collect();
    all.sort_by_key(|(size, _)| std::cmp::Reverse(*size));
    let databases = usage.databases.iter().take(NAMED_MAX);
    let databases: Vec<_> =
        databases.map(|(db, size)| format!("{} in database {db}", bytes(*size))).collect();
    let databases =
        (!databases.is_empty()).then(|| format!("data takes {}", databases.join(", and ")));
    all.into_iter().map(|(_, line)| line).chain(databases).collect()
}

fn describe_load(usage: &UsageReport) -> Vec<String> {
    /// Fewer requests than this in a minute are no load.
    const REQUESTS_MIN: u64 = 1_000;
    let scripts = usage.scripts.iter().take(1).map(|script| {
        let (runs, time) = (script.runs.count, duration(script.runs.total / 1_000));
        format!(
            "the script {} has run slowly {runs} times in the last minute, for {time}",
            script.digest
        )
    });
    let busy = usage.clients.iter().take(NAMED_MAX).filter(|it| it.sent.count >= REQUESTS_MIN);
    let clients = busy.map(|ClientUsage { client, sent, .. }| {
        format!(
            "{client} has sent {} requests ({}) in the last minute",
            sent.count,
            bytes(sent.total)
        )
    });
    scripts.chain(clients).collect()
}

/// Rewrites the finding about a full Redis if dsync's queues take less than half of its memory.
/// Returns whether they do.
fn blame_other_data(observed: &Observations, check: &mut Check) -> bool {
    let Some(Ok(survey)) = &observed.work.queues else { return false };
    let mut servers = observed.nodes.iter().filter_map(|node| node.redis.as_ref());
    // The queues of a Redis Cluster are spread over servers, of which only the fullest is known.
    let Some((redis, used)) = servers.find_map(|it| Some((it, it.used?))) else { return false };
    let is_shared = !redis.foreign_prefixes.is_empty() || redis.databases.len() > 1;
    // An empty Redis takes a megabyte or two by itself.
    let others = used.saturating_sub(survey.memory_bytes);
    if survey.unchecked > 0 || survey.memory_bytes >= used / 2 || !is_shared && others < 8 << 20 {
        return false;
    }
    let (ours, all) = (bytes(survey.memory_bytes), bytes(used));
    check.summary = format!(
        "other data fills the Redis at {}: dsync's queues take only {ours} of its {all}",
        redis.address
    );
    let prefixes: Vec<String> = redis.foreign_prefixes.iter().map(|it| format!("{it:?}")).collect();
    let databases = redis.databases.iter().map(|(db, keys)| format!("{keys} in database {db}"));
    let lines = [
        (!prefixes.is_empty()).then(|| format!("other keys begin with {}", format_list(&prefixes))),
        Some(format!("keys: {}", format_list(&databases.collect::<Vec<_>>()))),
    ];
    check.evidence.splice(..0, lines.into_iter().flatten());
    check.fix = Some(Fix::from(format!(
        "raise maxmemory, or delete data of the other application ({} --memkeys lists its largest \
         keys); then give dsync a Redis of its own",
        dsync_core::redis::errors::redis_cli(&redis.address)
    )));
    true
}
