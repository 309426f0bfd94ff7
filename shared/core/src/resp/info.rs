//! Builds the replies to `INFO` and `CONFIG GET`.

use super::commands::is_keyword;
use super::glob;
use super::keys::DATABASES;
use super::reply::Reply;
use crate::cache::eviction::{Policy, Usage};
use crate::cache::statistics::{KeyCounts, Statistics};

/// The Redis version that a node reports. Libraries choose their commands by it: they use
/// `EXPIRE … NX` from 7.0 on, and `CLIENT TRACKING` from 7.4 on.
pub const REDIS_VERSION: &str = "7.2.4";

/// The facts about a node that `INFO` reports.
#[derive(Debug, Clone, Copy)]
pub struct About<'a> {
    /// The node's NODE_ID.
    pub node: &'a str,
    /// The version of dsd.
    pub version: &'a str,
    /// A random number that identifies this run of the node.
    pub run_id: u128,
    /// The id of the node's process.
    pub process_id: u32,
    /// The port on which the node accepted the connection.
    pub port: u16,
    /// The database that the connection has selected.
    pub db: u8,
    /// Number of connected Redis clients.
    pub clients: u64,
    /// Number of clients that wait in a blocking pop.
    pub blocked: usize,
    /// Maximum number of connected clients.
    pub clients_max: usize,
    /// Number of connections that the node has refused because it was full or stopping.
    pub refused: u64,
    /// Number of connections since the node started.
    pub connections: u64,
    /// Number of requests since the node started.
    pub requests: u64,
    /// Seconds since the node started.
    pub uptime: u64,
    /// The number of reads by Redis clients that found a value, and the number that did not.
    pub lookups: [u64; 2],
    /// The number of bytes received from Redis clients, and the number sent to them.
    pub traffic: [u64; 2],
    /// The statistics of the whole cache, if there is one and it has answered.
    pub cache: Option<&'a Statistics>,
}

/// Returns the Redis eviction policy that is closest to how the store treats a database.
fn redis_eviction_policy(usage: &Usage, db: u8) -> &'static str {
    let evicts = usage.policy == Policy::Evict && usage.undeclared_databases >> db & 1 == 0;
    if evicts { "allkeys-lfu" } else { "noeviction" }
}

fn is_wanted(section: &str, wanted: &[Vec<u8>]) -> bool {
    let names = |word: &Vec<u8>| {
        [section, "all", "default", "everything"].iter().any(|it| is_keyword(word, it))
    };
    wanted.is_empty() || wanted.iter().any(names)
}

/// Returns whether the reply to `INFO` for these sections needs the usage of the backing store.
pub fn needs_usage(wanted: &[Vec<u8>]) -> bool {
    ["memory", "stats", "keyspace"].iter().any(|section| is_wanted(section, wanted))
}

/// Returns whether the reply to `INFO` for these sections has the numbers of keys.
pub fn counts_keys(wanted: &[Vec<u8>]) -> bool {
    is_wanted("keyspace", wanted)
}

fn format_server_section(about: &About<'_>) -> String {
    let About { node, version, run_id, process_id, port, uptime, .. } = about;
    let os = if cfg!(target_os = "macos") { "Darwin" } else { "Linux" };
    format!(
        "redis_version:{REDIS_VERSION}\nredis_mode:standalone\nserver_name:dsync\n\
         dsync_version:{version}\ndsync_node:{node}\nos:{os}\narch_bits:{}\n\
         process_id:{process_id}\nrun_id:{run_id:040x}\ntcp_port:{port}\n\
         uptime_in_seconds:{uptime}\nuptime_in_days:{}\n",
        usize::BITS,
        uptime / (24 * 60 * 60)
    )
}

/// Formats a size as Redis does in its `_human` fields, such as `1.50M`.
fn format_size(bytes: u64) -> String {
    let units = [(40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')];
    let Some((shift, unit)) = units.into_iter().find(|(shift, _)| bytes >> shift > 0) else {
        return format!("{bytes}B");
    };
    let hundredths = (u128::from(bytes) * 100 + (1 << (shift - 1))) >> shift;
    format!("{}.{:02}{unit}", hundredths / 100, hundredths % 100)
}

fn format_memory_section(usage: &Usage, db: u8) -> String {
    let (used, limit) = (usage.size.bytes, usage.size.limit);
    format!(
        "used_memory:{used}\nused_memory_human:{}\nmaxmemory:{limit}\nmaxmemory_human:{}\n\
         maxmemory_policy:{}\nused_memory_data:{}\nused_memory_cached:{}\n",
        format_size(used),
        format_size(limit),
        redis_eviction_policy(usage, db),
        usage.kept_bytes(),
        usage.cached_bytes()
    )
}

fn format_stats_section(about: &About<'_>) -> String {
    let About {
        connections,
        refused,
        requests,
        cache,
        lookups: [hits, misses],
        traffic: [input, output],
        ..
    } = about;
    let removed = cache.map(|cache| {
        format!("expired_keys:{}\nevicted_keys:{}\n", cache.expired, cache.usage.evicted)
    });
    format!(
        "total_connections_received:{connections}\ntotal_commands_processed:{requests}\n\
         total_net_input_bytes:{input}\ntotal_net_output_bytes:{output}\n\
         rejected_connections:{refused}\n\
         {}keyspace_hits:{hits}\nkeyspace_misses:{misses}\n",
        removed.unwrap_or_default()
    )
}

fn format_keyspace_section(cache: &Statistics) -> String {
    let used = cache.databases.iter().enumerate().filter(|(_, counts)| counts.keys > 0);
    let line = |(db, KeyCounts { keys, expiring }): (usize, &KeyCounts)| {
        format!("db{db}:keys={keys},expires={expiring},avg_ttl=0\n")
    };
    used.map(line).collect()
}

/// Returns the reply to `ROLE`.
pub fn role() -> Reply {
    Reply::Array(vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())])
}

/// Returns the reply to `INFO` for the `wanted` sections.
pub fn info(about: About<'_>, wanted: &[Vec<u8>]) -> Reply {
    let About { clients, blocked, clients_max, cache, .. } = about;
    let memory = cache.map(|cache| format_memory_section(&cache.usage, about.db));
    let sections = [
        ("Server", format_server_section(&about)),
        (
            "Clients",
            format!(
                "connected_clients:{clients}\nmaxclients:{clients_max}\nblocked_clients:{blocked}\n"
            ),
        ),
        ("Memory", memory.unwrap_or_default()),
        ("Persistence", "loading:0\naof_enabled:0\n".to_owned()),
        ("Stats", format_stats_section(&about)),
        ("Replication", "role:master\nconnected_slaves:0\nmaster_repl_offset:0\n".to_owned()),
        ("Cluster", "cluster_enabled:0\n".to_owned()),
        ("Keyspace", cache.map_or_default(format_keyspace_section)),
    ];
    let sections = sections.iter().filter(|(name, _)| is_wanted(name, wanted));
    let texts: Vec<_> = sections.map(|(name, lines)| format!("# {name}\n{lines}")).collect();
    Reply::Text(texts.join("\n").replace('\n', "\r\n"))
}

fn matches_any_pattern(name: &str, patterns: &[Vec<u8>]) -> bool {
    patterns.iter().any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
}

/// Returns whether the reply to `CONFIG GET` for these patterns needs the usage of the backing
/// store.
pub fn config_needs_usage(patterns: &[Vec<u8>]) -> bool {
    matches_any_pattern("maxmemory", patterns) || matches_any_pattern("maxmemory-policy", patterns)
}

/// Returns the reply to `CONFIG GET` on a connection that has selected the database `db`.
pub fn config(usage: Option<&Usage>, db: u8, patterns: &[Vec<u8>]) -> Reply {
    let settings = [
        ("save", Some(String::new())),
        ("appendonly", Some("no".to_owned())),
        ("databases", Some(DATABASES.to_string())),
        ("maxmemory", usage.map(|usage| usage.size.limit.to_string())),
        ("maxmemory-policy", usage.map(|usage| redis_eviction_policy(usage, db).to_owned())),
        ("timeout", Some("0".to_owned())),
    ];
    let named = settings.into_iter().filter(|(name, _)| matches_any_pattern(name, patterns));
    Reply::map(named.filter_map(|(name, value)| Some((name, Reply::bulk(value?)))))
}

#[cfg(test)]
mod tests {
    use super::format_size;

    #[test]
    fn sizes_have_two_decimals_and_a_binary_unit() {
        let sizes = [0, 1_023, 1_024, 1_100, 3 << 19, 5 << 30].map(format_size);
        assert_eq!(sizes, ["0B", "1023B", "1.00K", "1.07K", "1.50M", "5.00G"]);
    }
}
