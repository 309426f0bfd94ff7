//! The configuration as used by the rest of the daemon.

use std::fmt;

use super::address::format_host_port;
use super::{CacheConfig, LimitsConfig, Security};
use crate::node::{ALL_ROLES, Role};
use crate::protocol::unique_numbers::CountFrom;

/// Where a role stores its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// The state is stored in a Raft log, so no other server is needed.
    Raft,
    /// The state is stored in a Redis server.
    Redis,
}

impl Store {
    /// Returns the name of the store, as used in the configuration and in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Redis => "redis",
        }
    }
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Log lines are plain text, for people to read.
    Text,
    /// Log lines are JSON, for programs to parse.
    Json,
}

impl LogFormat {
    /// Returns the name of the log format, as used in the configuration.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// Timers of Raft, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_field_names, reason = "the unit is part of the name")]
pub struct Timers {
    /// Heartbeat interval.
    pub heartbeat_ms: u64,
    /// Minimum election timeout.
    pub election_min_ms: u64,
    /// Maximum election timeout.
    pub election_max_ms: u64,
}

impl Default for Timers {
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 600 }
    }
}

/// A value that never appears in logs, reports or debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the secret in plain text, for the code that must send it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(****)")
    }
}

/// Settings of the connection to Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redis {
    /// `REDIS_HOST`: a host name or an IP address, IPv6 without brackets.
    pub host: String,
    /// `REDIS_PORT`: the port of the Redis server.
    pub port: u16,
    /// `REDIS_USERNAME`: the user to authenticate as.
    pub username: Option<String>,
    /// `REDIS_PASSWORD`: the password to authenticate with.
    pub password: Option<Secret>,
    /// `REDIS_DB`: the number of the Redis database.
    pub db: u16,
    /// `REDIS_TLS`: whether to connect over TLS.
    pub tls: bool,
    /// `REDIS_TLS_CA`: PEM file with the trusted CAs, instead of those of the system.
    pub tls_ca: Option<String>,
    /// `REDIS_SENTINELS`: Sentinels that know the master; then `host` and `port` are not used.
    pub sentinels: Vec<String>,
    /// `REDIS_SENTINEL_MASTER`: name of the master in Sentinel.
    pub sentinel_master: String,
    /// `REDIS_CLUSTER`: some nodes of a Redis Cluster; then `host` and `port` are not used.
    pub cluster: Vec<String>,
    /// `REDIS_ALLOW_UNSAFE`: only warn about settings of Redis that may lose data.
    pub allow_unsafe: bool,
    /// The host names in the Redis settings that are written with a trailing dot.
    pub absolute_names: Vec<String>,
}

impl Redis {
    /// Describes the location of Redis, for use in messages.
    pub fn describe_location(&self) -> String {
        if !self.cluster.is_empty() {
            return format!("Redis Cluster {}", self.cluster.join(","));
        }
        let db = if self.db == 0 { String::new() } else { format!(", database {}", self.db) };
        if !self.sentinels.is_empty() {
            return format!("Redis {} of {}{db}", self.sentinel_master, self.sentinels.join(","));
        }
        format!("Redis at {}:{}{db}", self.host, self.port)
    }
}

/// A valid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// NODE_ID: 1 to 64 letters, digits, `.`, `_` and `-`; safe as a directory name and in log
    /// lines.
    pub node_id: String,
    /// The role of the node. With `NODE_TYPE=all`, this is `Lock` until [`Self::roles`]
    /// splits the configuration by role.
    pub role: Role,
    /// True for `NODE_TYPE=all`. Each role then gets its own configuration from
    /// [`Self::roles`].
    pub has_all_roles: bool,
    /// NODE_HOST: the address to listen on, IPv6 without brackets.
    pub host: String,
    /// NODE_PORT: the port to listen on.
    pub port: u16,
    /// NODE_ADVERTISE: the address that others use to reach this node, `host:port`.
    pub advertise: String,
    /// `RESP_PUBLIC_ADDRESS`: the address at which Redis clients from other networks reach this
    /// node.
    pub resp_public_address: Option<String>,
    /// `JOIN`: sorted addresses of nodes of any role, possibly including this node. If it is set,
    /// the node never founds a cluster automatically.
    pub join: Vec<String>,
    /// PEER_ADDRESSES: the other nodes of this role, `host:port` each.
    pub peers: Vec<String>,
    /// CLUSTER_ADDRESSES: some nodes of other roles.
    pub cluster: Vec<String>,
    /// The host names in the settings above that were written with a trailing dot. The dot matters
    /// for DNS lookups, but is removed from the addresses, because nodes compare them.
    pub absolute_names: Vec<String>,
    /// DATA_DIR: the directory for the node's files.
    pub data_dir: String,
    /// Where the role stores its state. Only queues can use Redis.
    pub store: Store,
    /// Whether `STORE` is set. Otherwise the store follows from the settings of Redis.
    pub is_store_explicit: bool,
    /// Whether an earlier release kept the cache in Redis with these settings. A new cache group
    /// then imports its values from there.
    pub imports_cache: bool,
    /// `COUNT_FROM`: the starting point of fencing tokens and versions, if this node founds a
    /// cluster.
    pub count_from: CountFrom,
    /// Redis, if `REDIS_HOST`, `REDIS_SENTINELS` or `REDIS_CLUSTER` is set. Lock nodes do not use
    /// it.
    pub redis: Option<Redis>,
    /// Raft's timers.
    pub timers: Timers,
    /// LOCK_DELAY_MS: delay before a lock is granted again after it expired or was taken by force.
    pub lock_delay_ms: u64,
    /// `LOCK_WOUND_GRACE_MS`: time for a wounded holder to release its lock.
    pub lock_wound_grace_ms: u64,
    /// LOG_FORMAT: text or JSON.
    pub log_format: LogFormat,
    /// LOG_LEVEL: a filter as tracing-subscriber's `Targets` reads it.
    pub log_level: String,
    /// Configuration of the cache role.
    pub cache: CacheConfig,
    /// METRICS_ADDR: address of `/metrics`, `/livez` and `/readyz`, if any.
    pub metrics_addr: Option<String>,
    /// The access control settings.
    pub security: Security,
    /// Limits of connections.
    pub limits: LimitsConfig,
}

impl NodeConfig {
    /// Returns the configuration of each role in the process. With several roles, each gets its own
    /// subdirectory of DATA_DIR.
    pub fn roles(&self) -> Vec<Self> {
        if !self.has_all_roles {
            return vec![self.clone()];
        }
        let of = |role| Self {
            role,
            store: if role == Role::Queue { self.store } else { Store::Raft },
            imports_cache: role == Role::Cache && self.imports_cache,
            data_dir: format!("{}/{role}", self.data_dir.trim_end_matches('/')),
            ..self.clone()
        };
        Role::ALL.map(of).into()
    }

    /// Returns the value of `NODE_TYPE`.
    pub const fn node_type(&self) -> &'static str {
        if self.has_all_roles { ALL_ROLES } else { self.role.as_str() }
    }

    /// Returns whether this role runs the tasks that are needed only once per process. With
    /// `NODE_TYPE=all`, the lock role runs them.
    pub fn runs_process_wide_tasks(&self) -> bool {
        !self.has_all_roles || self.role == Role::Lock
    }

    /// The address to listen on, `host:port`, with IPv6 in brackets. `localhost` becomes
    /// `127.0.0.1`: on machines where it resolves to `::1` first, the default endpoints could
    /// otherwise not reach the node.
    pub fn listen_address(&self) -> String {
        let host = if self.host == "localhost" { "127.0.0.1" } else { &self.host };
        format_host_port(host, self.port)
    }

    /// The address at which this machine can reach the node, `host:port`.
    pub fn local_dial_address(&self) -> String {
        match self.host.as_str() {
            "0.0.0.0" => format_host_port("127.0.0.1", self.port),
            "::" => format_host_port("::1", self.port),
            _ => self.listen_address(),
        }
    }

    /// Returns whether `JOIN` is set.
    pub const fn has_join_addresses(&self) -> bool {
        !self.join.is_empty()
    }

    /// Returns the addresses in `JOIN`, excluding this node's advertised address.
    pub fn seed_addresses(&self) -> impl Iterator<Item = &String> {
        let own = normalize_member_address(&self.advertise);
        self.join.iter().filter(move |address| **address != own)
    }

    /// Returns the sorted member addresses: `JOIN` if it is set, otherwise this node and its peers.
    /// `localhost` is replaced by `127.0.0.1`, so that nodes compute the same list even if their
    /// files spell it differently.
    pub fn member_addresses(&self) -> Vec<String> {
        if self.has_join_addresses() {
            return self.join.clone();
        }
        let mut all: Vec<String> = std::iter::once(&self.advertise)
            .chain(&self.peers)
            .map(|address| normalize_member_address(address))
            .collect();
        all.sort();
        all.dedup();
        all
    }
}

/// Normalises an address for member lists, by replacing `localhost` with `127.0.0.1`.
pub fn normalize_member_address(address: &str) -> String {
    match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    }
}
