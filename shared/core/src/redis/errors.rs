//! Classifies Redis errors by their codes and messages.

mod table;

use std::fmt;

use serde::{Deserialize, Serialize};

use self::table::{Entry, KNOWN, SILENT};
use crate::compat::record::Record;
use crate::problem::CheckId;

/// A known kind of Redis failure. Only append variants, because the variant index is sent over the
/// network and the name appears in HTTP responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KnownError {
    /// Redis has lost all its data.
    DataLost,
    /// A Sentinel denies the node access. The node still serves requests.
    SentinelRefuses,
    /// One master of a Redis Cluster does not answer.
    MasterDown,
    /// A Sentinel is replacing the master.
    Failover,
    /// No Sentinel knows the master.
    NoMaster,
    /// The server is a replica.
    Replica,
    /// The server has been a replica at some point since the node connected.
    Replaced,
    /// The data in Redis is older than data that the node has already seen there.
    RolledBack,
    /// The data in Redis has a newer format than this node supports.
    LaterFormat,
    /// Redis is still loading its data.
    Loading,
    /// A master is down, or the hash slot is on a different server.
    CannotServe,
    /// The server is part of a Redis Cluster, but the node is not configured for one.
    ClusterMode,
    /// Redis is busy with a long-running script.
    Busy,
    /// Redis cannot write to its disk.
    DiskFull,
    /// Redis has reached `maxmemory`.
    OutOfMemory,
    /// Redis has fewer replicas than `min-replicas-to-write`.
    TooFewReplicas,
    /// The Redis user lacks an ACL permission.
    Forbidden,
    /// The password is missing or wrong.
    Unauthenticated,
    /// Redis is in protected mode.
    ProtectedMode,
    /// A script is missing from the server's script cache.
    NoScript,
    /// Redis has reached `maxclients`.
    TooManyClients,
    /// A command is renamed or disabled.
    MissingCommand,
    /// The configured database number does not exist.
    NoDatabase,
    /// Redis is configured to evict data when its memory is full.
    Evicts,
    /// The Redis version is too old.
    TooOld,
    /// The server's certificate is not trusted.
    Certificate,
    /// The server at this address is not Redis.
    Foreign,
    /// Redis rejected a command for a reason that no other variant covers.
    Rejected,
    /// The host name does not resolve, or the server refuses connections.
    Unreachable,
    /// Redis does not respond, or the reason for the failure is unknown.
    Silent,
    /// The server is a Sentinel, which holds no data.
    Sentinel,
    /// The data in Redis has a format that this node does not serve, and has not been raised yet.
    EarlierFormat,
}

/// A failure of a specific Redis server.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Record)]
#[record(reply)]
pub struct RedisFailure {
    /// The kind of failure.
    pub kind: KnownError,
    /// The affected server, usually as `host:port`. May also be the server list of a Redis Cluster,
    /// or the name of a master.
    pub server: String,
}

impl fmt::Display for RedisFailure {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most kinds use their description")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, server } = self;
        match kind {
            KnownError::DataLost => write!(f, "Redis at {server} has lost all its data"),
            KnownError::SentinelRefuses => write!(f, "cannot follow the Sentinel at {server}"),
            KnownError::MasterDown => {
                write!(f, "the master {server} of the Redis Cluster does not answer")
            }
            KnownError::Failover => write!(f, "Sentinel is replacing the master at {server}"),
            KnownError::NoMaster => write!(f, "no sentinel knows the master \"{server}\""),
            KnownError::Replica => {
                write!(f, "Redis at {server} is a replica: it accepts no writes")
            }
            KnownError::Loading => write!(f, "Redis at {server} is still loading its data"),
            KnownError::OutOfMemory => {
                write!(f, "Redis at {server} is out of memory (maxmemory) and accepts no writes")
            }
            KnownError::Foreign => write!(f, "the server at {server} does not answer like Redis"),
            KnownError::Rejected => write!(f, "Redis at {server} rejected a command"),
            _ => write!(f, "Redis at {server} {}", kind.description()),
        }
    }
}

/// The phrase with which a node identifies itself to Redis clients.
pub const NOT_REDIS: &str = "a dsync node, not Redis";
/// The error that a node with a secret returns to a Redis client that connects without TLS.
pub const TLS_REQUIRED: &str =
    "this cluster is closed: connect by TLS (rediss://), with a token as password";

/// Returns whether this RESP error contains a phrase that identifies the server as a dsync node.
pub fn is_error_from_dsync_node(message: &str) -> bool {
    message.contains(NOT_REDIS) || message.contains(TLS_REQUIRED)
}

/// Maps the error messages of commands inside scripts to the codes that they have outside a script.
const SCRIPT_ERROR_CODES: [(&str, &str); 4] = [
    ("ACL failure in script", "NOPERM"),
    ("executing the script can't", "NOPERM"),
    ("non local key in a cluster", "MOVED"),
    ("Script attempted to access keys that do not hash to the same slot", "TRYAGAIN"),
];

/// Returns the effective error code of a reply whose first word is `outer`. Before Redis 7, the
/// code of a command that fails in a script is embedded in the message:
/// `ERR Error running script (…): @user_script:7: -OOM command not allowed …`.
pub fn effective_error_code<'a>(outer: &'a str, detail: &'a str) -> &'a str {
    if outer != "ERR" {
        return outer;
    }
    let known =
        SCRIPT_ERROR_CODES.iter().find(|(words, _)| detail.contains(words)).map(|(_, code)| *code);
    let inner = || detail.split_once(": -")?.1.split_whitespace().next();
    let is_code = |word: &&str| word.bytes().all(|byte| byte.is_ascii_uppercase());
    known.or_else(|| inner().filter(is_code)).unwrap_or(outer)
}

impl KnownError {
    /// Returns the kind of error that a Redis error code stands for.
    pub fn from_code(code: &str) -> Option<Self> {
        KNOWN.iter().find(|entry| entry.codes.contains(&code)).map(|entry| entry.kind)
    }

    /// Recognizes a Redis or system error that has no code of its own by phrases in its message.
    pub fn from_phrase(message: &str) -> Option<Self> {
        KNOWN.iter().find(|entry| matches_phrase(entry, message)).map(|entry| entry.kind)
    }

    /// Recognizes a Redis or system error by a known code or phrase anywhere in its message.
    pub fn find(message: &str) -> Option<Self> {
        let words = || message.split(|letter: char| !letter.is_ascii_alphanumeric());
        let matches = |entry: &&Entry| {
            words().any(|word| entry.codes.contains(&word)) || matches_phrase(entry, message)
        };
        KNOWN.iter().find(matches).map(|entry| entry.kind)
    }

    /// Classifies an error message like [`Self::find`], but falls back to [`Self::Silent`].
    pub fn classify(message: &str) -> Self {
        Self::find(message).unwrap_or(Self::Silent)
    }

    /// Returns a failure of this kind on `server`.
    pub fn at(self, server: impl Into<String>) -> RedisFailure {
        RedisFailure { kind: self, server: server.into() }
    }

    /// Returns the id of the doctor check that reports this error.
    pub fn check_id(self) -> CheckId {
        self.entry().check
    }

    /// Returns a description of the error, worded to follow "Redis at host:port".
    pub fn description(self) -> &'static str {
        self.entry().what
    }

    /// Returns advice on how to fix this error at `server`.
    pub fn fix(self, server: &str) -> String {
        self.entry().fix.replace("{cli}", &redis_cli(server))
    }

    fn entry(self) -> &'static Entry {
        KNOWN.iter().find(|entry| entry.kind == self).unwrap_or(&SILENT)
    }
}

fn matches_phrase(entry: &Entry, message: &str) -> bool {
    entry.phrases.iter().any(|phrase| message.contains(phrase))
}

/// Returns a `redis-cli` command line for `server`. It always names a host, because the default
/// could be a different server.
pub fn redis_cli(server: &str) -> String {
    match server.rsplit_once(':').filter(|_| !server.contains([',', ' '])) {
        Some((host, port)) => format!("redis-cli -h {host} -p {port}"),
        None => "redis-cli -h HOST".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_an_entry() {
        let all = (0..).map_while(|number| postcard::from_bytes::<KnownError>(&[number]).ok());
        let checked = all.inspect(|kind| {
            assert_eq!(kind.entry().kind, *kind);
        });
        assert_eq!(checked.count(), KNOWN.len() + 1);
    }

    #[test]
    fn a_code_is_found_as_a_word_anywhere_in_a_message() {
        for Entry { kind, codes, phrases, .. } in KNOWN {
            for code in *codes {
                assert_eq!(KnownError::classify(&format!("@user_script:7: -{code} why")), *kind);
                assert_eq!(KnownError::find(&format!("Redis at {code}S:1")), None);
                assert_eq!(KnownError::from_phrase(&format!("wrong type of the key {code}")), None);
            }
            assert!(phrases.iter().all(|phrase| KnownError::classify(phrase) == *kind), "{kind:?}");
        }
    }

    #[test]
    fn fix_includes_the_address_of_the_server() {
        let fix = |server| KnownError::Busy.fix(server);
        assert!(fix("r:6380").starts_with("redis-cli -h r -p 6380 SCRIPT KILL"));
        assert!(fix("a:1,b:2").starts_with("redis-cli -h HOST SCRIPT KILL"));
    }
}
