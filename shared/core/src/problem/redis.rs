//! What a node observes of its Redis, and the fixes for known errors.

use serde::{Deserialize, Serialize};

use super::{Fix, FixKind};
use crate::redis::errors::{KnownError, redis_cli};

/// The result of a check of Redis. It is sent by name.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(from = "String", into = "&'static str")]
pub enum RedisClass {
    /// The name does not resolve.
    Dns,
    /// The connection was refused: nothing listens there.
    Refused,
    /// No answer in time.
    Timeout,
    /// Another program answers.
    Foreign,
    /// A password is required, or the given one is wrong.
    Auth,
    /// Protected mode: Redis accepts only connections from its own machine.
    Protected,
    /// The user lacks a needed permission.
    Denied,
    /// Redis is loading its data.
    Loading,
    /// Any other unexpected answer.
    #[default]
    Other,
    /// Redis works.
    Ok,
}

impl From<RedisClass> for &'static str {
    fn from(class: RedisClass) -> Self {
        class.as_str()
    }
}

impl From<String> for RedisClass {
    fn from(word: String) -> Self {
        Self::parse(&word)
    }
}

impl RedisClass {
    /// Returns the name used on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Dns => "dns",
            Self::Refused => "refused",
            Self::Timeout => "timeout",
            Self::Foreign => "foreign",
            Self::Auth => "auth",
            Self::Protected => "protected",
            Self::Denied => "denied",
            Self::Loading => "loading",
            Self::Other => "other",
            Self::Ok => "ok",
        }
    }

    /// Finds a value by its name; unknown names become `Other`.
    pub fn parse(word: &str) -> Self {
        const ALL: [RedisClass; 10] = [
            RedisClass::Dns,
            RedisClass::Refused,
            RedisClass::Timeout,
            RedisClass::Foreign,
            RedisClass::Auth,
            RedisClass::Protected,
            RedisClass::Denied,
            RedisClass::Loading,
            RedisClass::Other,
            RedisClass::Ok,
        ];
        ALL.into_iter().find(|class| class.as_str() == word).unwrap_or(Self::Other)
    }
}

/// Redis as seen by one node. Values that are not known are `None`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RedisObservation {
    /// The address of the Redis server.
    pub address: String,
    /// The classification of the node's attempt to use Redis.
    pub class: RedisClass,
    /// A description of the check's result.
    pub detail: String,
    /// The kind of failure, if the node knows more about it than `class` says.
    pub error: Option<KnownError>,
    /// Run id of the server.
    pub run_id: Option<String>,
    /// The server's version, such as `7.0.15`.
    pub version: Option<String>,
    /// The server's own version if it is Valkey, which always claims to be Redis 7.2.4.
    pub valkey_version: Option<String>,
    /// Whether the server is a replica.
    pub replica: Option<bool>,
    /// The host and port of its master, if it is a replica and is connected to that master.
    pub master: Option<(String, u16)>,
    /// Whether the server keeps an append-only file.
    pub aof: Option<bool>,
    /// Whether the server is configured with `appendfsync no`.
    pub never_syncs: bool,
    /// Why the server's last write to its append-only file or snapshot failed.
    pub disk_fault: Option<String>,
    /// The server's `maxmemory-policy`.
    pub eviction: Option<String>,
    /// Bytes in use, or reserved for the failures of waiting jobs.
    pub used: Option<u64>,
    /// Memory limit in bytes; 0: none.
    pub limit: Option<u64>,
    /// How far the server's clock is ahead of the node's clock.
    pub clock_ahead_ms: Option<i64>,
    /// The error with which the server refuses writes, if it does.
    pub refuses_writes: Option<String>,
    /// Duration of a PING.
    pub ping_us: Option<u64>,
    /// If the memory is nearly full, the common prefixes of the keys that are not dsync's.
    pub foreign_prefixes: Vec<String>,
    /// The databases that have keys, each with their number.
    pub databases: Vec<(u8, u64)>,
}

/// Returns the fix for a known error of the Redis at `server`.
pub fn suggest_fix_for_redis_error(known: KnownError, server: &str) -> Fix {
    if known == KnownError::Evicts {
        return suggest_redis_config_set(server, "maxmemory-policy", "noeviction");
    }
    let is_in_redis = matches!(
        known,
        KnownError::DataLost
            | KnownError::Replica
            | KnownError::CannotServe
            | KnownError::Busy
            | KnownError::DiskFull
            | KnownError::OutOfMemory
            | KnownError::TooFewReplicas
            | KnownError::Forbidden
            | KnownError::ProtectedMode
            | KnownError::TooManyClients
            | KnownError::Silent
    );
    Fix::new(if is_in_redis { FixKind::InRedis } else { FixKind::Complete }, known.fix(server))
}

/// Returns the fix that changes a setting of the Redis at `at`.
pub fn suggest_redis_config_set(at: &str, name: &str, value: &str) -> Fix {
    let action = format!("{} CONFIG SET {name} {value}", redis_cli(at));
    Fix::new(FixKind::RedisSetting { name: name.to_owned(), value: value.to_owned() }, action)
}
