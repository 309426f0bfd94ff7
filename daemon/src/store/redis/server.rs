//! Information about a Redis server, and whether it is safe for data.

use dsync_core::collections::vec_map::VecMap;
use dsync_core::redis::errors::{KnownError, NOT_REDIS};
use std::collections::BTreeMap;

/// When a server writes its data to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Flush {
    /// The server never calls fsync, and leaves flushing to the operating system.
    Never,
    /// The server flushes after about a second, or its policy is unknown.
    #[default]
    Soon,
    /// The server flushes before it replies, except while it saves a snapshot or rewrites the
    /// append-only file.
    UnlessSaving,
    /// The server flushes before it replies, even while it rewrites the append-only file.
    Always,
}

/// Whether a server is rewriting its append-only file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Rewrite {
    /// No rewrite is running.
    #[default]
    No,
    /// A rewrite is running or scheduled.
    Running,
    /// The append-only file was just enabled, so a restart cannot use it until this rewrite has
    /// ended.
    First,
}

/// The state of the append-only file at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AppendOnlyFile {
    /// The file's size, if no data waits to be written or synced, and no child process is running.
    pub at_rest: Option<u64>,
    /// True unless the server says that no sync runs and that the last one succeeded.
    pub syncing: bool,
    /// How often the server has postponed a sync, because of a slow disk or a rewrite.
    pub delays: u64,
}

/// The settings and state of a Redis server, as far as they are known.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Server {
    /// The Redis version that the server has or is compatible with: major, minor, patch.
    pub version: (u32, u32, u32),
    /// The server's own version, such as `7.0.15` or `9.1.0 (Valkey)`.
    pub release: String,
    /// True if the server is a master.
    pub master: bool,
    /// The NODE_ID, if the server is a dsync node instead of Redis.
    pub dsync_node: Option<String>,
    /// The server mode reported by `INFO`: `standalone`, `cluster` or `sentinel`.
    pub mode: Option<String>,
    /// The server's `maxmemory-policy`.
    pub eviction: String,
    /// True if the server has an append-only file.
    pub aof: bool,
    /// When the server writes its data to disk.
    pub flush: Flush,
    /// Whether the server is rewriting its append-only file.
    pub rewrite: Rewrite,
    /// The state of the append-only file.
    pub file: AppendOnlyFile,
    /// Number of connected replicas.
    pub replicas: u32,
    /// Used memory and memory limit in bytes, if there is a limit.
    pub memory: Option<(u64, u64)>,
    /// Maps the run id, which changes with every restart, to the address. A Redis Cluster has one
    /// entry per master.
    pub runs: BTreeMap<String, String>,
}

/// The oldest Redis version that can run our scripts.
const OLDEST: (u32, u32, u32) = (6, 2, 0);
/// Free bytes at which a full server counts as usable again, unless 1 % of its limit is less.
const FREED: u64 = 1 << 20;

impl Server {
    /// Reads the output of `INFO` and, if it is allowed, `CONFIG GET *appendfsync*`: names and
    /// values alternate.
    pub(super) fn parse(info: &str, config: &[String]) -> Self {
        let fields: VecMap<&str, &str> =
            info.lines().filter_map(|line| line.trim_end().split_once(':')).collect();
        let get = |name: &str| fields.get(name).copied().unwrap_or_default();
        let aof = get("aof_enabled") == "1";
        let bytes = |name: &str| get(name).parse::<u64>().unwrap_or(0);
        // Buffers for replicas and for the append-only file do not count.
        let used = bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict"));
        let limit = bytes("maxmemory");
        let is = |name: &str, value: &str| {
            config
                .chunks(2)
                .any(|pair| matches!(pair, [key, there] if key == name && there == value))
        };
        let rewrites = bytes("aof_rewrite_in_progress") + bytes("aof_rewrite_scheduled") > 0;
        let saves = bytes("rdb_bgsave_in_progress") + bytes("module_fork_in_progress") > 0;
        let syncing = get("aof_pending_bio_fsync") != "0" || get("aof_last_write_status") != "ok";
        let is_at_rest = !(rewrites || saves || syncing) && get("aof_buffer_length") == "0";
        Self {
            version: parse_version(get("redis_version")),
            release: release_from_info(&fields).unwrap_or_default(),
            master: get("role") != "slave",
            mode: fields.get("redis_mode").or(fields.get("server_mode")).map(|it| (*it).to_owned()),
            dsync_node: fields.get("dsync_node").map(|node| (*node).to_owned()),
            eviction: get("maxmemory_policy").to_owned(),
            aof,
            flush: if aof && is("appendfsync", "no") {
                Flush::Never
            } else if !aof || !is("appendfsync", "always") {
                Flush::Soon
            } else if is("no-appendfsync-on-rewrite", "yes") {
                Flush::UnlessSaving
            } else {
                Flush::Always
            },
            rewrite: if rewrites { Rewrite::Running } else { Rewrite::No },
            file: AppendOnlyFile {
                at_rest: is_at_rest.then(|| bytes("aof_current_size")),
                syncing,
                delays: bytes("aof_delayed_fsync").saturating_add(bytes("aof_rewrites")),
            },
            replicas: get("connected_slaves").parse().unwrap_or(0),
            memory: (limit > 0).then_some((used, limit)),
            runs: fields
                .get("run_id")
                .map(|run| ((*run).to_owned(), String::new()))
                .into_iter()
                .collect(),
        }
    }

    /// If the server is a Sentinel, returns the evidence for use in an error message.
    pub(super) fn describe_if_sentinel(&self) -> Option<String> {
        (self.mode.as_deref() == Some("sentinel"))
            .then(|| "INFO has redis_mode:sentinel".to_owned())
    }

    /// If the server is a dsync node, returns its description for use in an error message.
    pub(super) fn describe_if_dsync_node(&self) -> Option<String> {
        self.dsync_node.as_ref().map(|node| format!("this is dsd {node}, {NOT_REDIS}"))
    }

    /// Sets the server's address.
    pub(super) fn at(mut self, address: &str) -> Self {
        for there in self.runs.values_mut() {
            address.clone_into(there);
        }
        self
    }

    /// Marks a running rewrite as the first one if the state `before` implies that. `INFO` does not
    /// distinguish the first rewrite from later ones.
    pub(super) fn infer_first_rewrite(mut self, before: &Self) -> Self {
        if self.rewrite == Rewrite::Running && (!before.aof || before.rewrite == Rewrite::First) {
            self.rewrite = Rewrite::First;
        }
        self
    }

    /// Returns whether the server syncs every write to disk before it replies.
    pub fn syncs_every_write(&self) -> bool {
        self.flush == Flush::Always && self.rewrite != Rewrite::First
    }

    /// Returns the settings that may lose data, each with a fix.
    pub fn unsafe_settings(&self) -> Vec<(KnownError, String)> {
        let mut found = Vec::new();
        if self.version < OLDEST {
            let (major, minor, patch) = self.version;
            let text = format!("its version is {major}.{minor}.{patch}: dsync needs 6.2 or later");
            found.push((KnownError::TooOld, text));
        }
        if !matches!(self.eviction.as_str(), "noeviction" | "") {
            let text = format!(
                "maxmemory-policy is {}: it would evict data when its memory is full; CONFIG SET \
                 maxmemory-policy noeviction",
                self.eviction
            );
            found.push((KnownError::Evicts, text));
        }
        found
    }

    /// Describes all problematic settings, including those that do not make dsync refuse the
    /// server.
    pub fn warnings(&self) -> Vec<String> {
        let mut found: Vec<_> = self.unsafe_settings().into_iter().map(|(_, text)| text).collect();
        if !self.aof {
            found.push(
                "it has no append-only file: if it is killed, everything since its last snapshot \
                 is lost; CONFIG SET appendonly yes"
                    .to_owned(),
            );
        }
        if self.flush == Flush::Never {
            found.push(
                "appendfsync is no: if its machine fails, half a minute of writes is lost; CONFIG \
                 SET appendfsync always"
                    .to_owned(),
            );
        }
        found
    }

    /// Returns whether the server refuses writes that need memory.
    ///
    /// If it `was` full, it counts as full until enough memory is free, because closed connections
    /// free a few bytes that the next write uses up again.
    pub fn is_full(&self, was: bool) -> bool {
        self.memory.is_some_and(|(used, limit)| {
            used > limit || was && limit - used < (limit / 100).min(FREED)
        })
    }

    /// Returns why the server cannot confirm that a write is on disk, and the setting that fixes
    /// it. Returns `None` if it can.
    pub fn fsync_unconfirmable_reason(&self, has_waitaof: bool) -> Option<String> {
        if self.flush == Flush::Never {
            return Some(
                "it has appendfsync no, and cannot tell when a write is on its disk: CONFIG SET \
                 appendfsync always"
                    .to_owned(),
            );
        }
        let can = self.flush == Flush::Always || self.aof && has_waitaof;
        (!can).then(|| {
            format!(
                "this server, version {}, cannot tell when a write is on its disk: it needs \
                 appendonly yes, and either the command WAITAOF (Redis 7.2, Valkey), or \
                 appendfsync always and no-appendfsync-on-rewrite no, which CONFIG GET must show",
                self.release
            )
        })
    }
}

/// Returns the server's own version from the fields of `INFO`, because every Valkey also claims to
/// be Redis 7.2.4.
fn release_from_info(fields: &VecMap<&str, &str>) -> Option<String> {
    let valkey = fields.get("valkey_version").map(|version| format!("{version} (Valkey)"));
    valkey.or_else(|| fields.get("redis_version").map(|version| (*version).to_owned()))
}

pub(super) fn parse_version(text: &str) -> (u32, u32, u32) {
    let mut parts = text.split(['.', ' ']).map(|part| part.parse().unwrap_or(0));
    let mut next = || parts.next().unwrap_or(0);
    (next(), next(), next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_parsed_from_info_and_config() {
        let info = "# Server\r\nredis_version:7.0.15\r\nrun_id:0f3a\r\nrole:master\r\nconnected_slaves:2\r\n\
                    maxmemory_policy:noeviction\r\naof_enabled:1\r\n";
        let server = Server::parse(info, &config("always", "no"));
        assert_eq!(server.version, (7, 0, 15));
        assert!(server.master && server.aof);
        assert!(server.syncs_every_write());
        assert_eq!(server.replicas, 2);
        assert_eq!(server.clone().at("a:1").runs, [("0f3a".to_owned(), "a:1".to_owned())].into());
        assert!(server.unsafe_settings().is_empty());
        assert_eq!(Server::parse(info, &[]).flush, Flush::Soon, "not known is not safe");
    }

    /// The error names each setting that prevents a write from being confirmed.
    #[test]
    fn fsync_confirmation_depends_on_server_settings() {
        let of = |has_waitaof: bool, aof: u8, config: &[String]| {
            Server::parse(&format!("aof_enabled:{aof}\n"), config)
                .fsync_unconfirmable_reason(has_waitaof)
        };
        assert_eq!(of(true, 1, &config("everysec", "no")), None);
        assert_eq!(of(true, 1, &config("always", "yes")), None);
        assert_eq!(of(true, 1, &[]), None);
        assert_eq!(of(false, 1, &config("always", "no")), None);
        for (has_waitaof, aof, config, names) in [
            (false, 1, config("always", "yes"), "no-appendfsync-on-rewrite no"),
            (true, 1, config("no", "no"), "appendfsync no"),
            (true, 0, config("always", "no"), "appendonly yes"),
            (false, 1, config("everysec", "no"), "WAITAOF"),
            (false, 1, Vec::new(), "CONFIG GET"),
        ] {
            let why = of(has_waitaof, aof, &config).unwrap();
            assert!(why.contains(names), "{why}");
        }
    }

    #[test]
    fn newly_enabled_aof_is_not_durable_until_its_first_rewrite_ends() {
        let at = |aof: u8, rewrites: u8| {
            let info = format!("aof_enabled:{aof}\naof_rewrite_in_progress:{rewrites}\n");
            Server::parse(&info, &config("always", "no"))
        };
        let first = at(1, 1).infer_first_rewrite(&at(0, 0));
        assert!(
            !first.syncs_every_write() && !at(1, 1).infer_first_rewrite(&first).syncs_every_write()
        );
        assert!(at(1, 0).infer_first_rewrite(&first).syncs_every_write());
        assert!(at(1, 1).infer_first_rewrite(&at(1, 0)).syncs_every_write(), "a later rewrite");
    }

    #[test]
    fn valkey_version_is_reported_beside_the_redis_version() {
        let server = Server::parse("redis_version:7.2.4\nvalkey_version:9.1.3\n", &[]);
        assert_eq!((server.version, server.release.as_str()), ((7, 2, 4), "9.1.3 (Valkey)"));
        assert_eq!(parse_version(&server.release), (9, 1, 3));
    }

    fn config(appendfsync: &str, on_rewrite: &str) -> Vec<String> {
        let pairs = [["appendfsync", appendfsync], ["no-appendfsync-on-rewrite", on_rewrite]];
        pairs.concat().into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn full_server_stays_full_until_enough_memory_is_free() {
        let at = |used: u64, limit: u64| {
            let kept = format!("mem_not_counted_for_evict:{}\r\n", 1_000);
            let info = format!("used_memory:{}\r\n{kept}maxmemory:{limit}\r\n", used + 1_000);
            Server::parse(&info, &[])
        };
        assert!(at(101, 100).is_full(false) && !at(100, 100).is_full(false));
        assert!(at(99_950, 100_000).is_full(true) && !at(98_000, 100_000).is_full(true));
        assert!(!at(100_000, 0).is_full(true), "without a limit");
    }

    #[test]
    fn settings_that_may_lose_data_are_reported() {
        let info = "redis_version:5.0.3\nrole:slave\nmaxmemory_policy:allkeys-lru\naof_enabled:0\n";
        let server = Server::parse(info, &config("always", "no"));
        assert!(!server.master && server.flush == Flush::Soon);
        let found = server.unsafe_settings().into_iter().map(|(_, text)| text).collect::<String>();
        assert!(found.contains("5.0.3") && found.contains("allkeys-lru"), "{found}");
        assert!(!found.contains("append-only"), "a warning, no reason to refuse");
        let server = Server::parse(info, &[]);
        assert!(server.warnings().join("; ").contains("append-only"));
    }
}
