//! Each known error: how Redis reports it, what it means, and how to fix it.

use super::KnownError;
use crate::problem::CheckId;

pub(super) struct Entry {
    pub(super) kind: KnownError,
    /// The id of the doctor check that reports this error.
    pub(super) check: CheckId,
    /// The Redis error codes that identify this error.
    pub(super) codes: &'static [&'static str],
    /// Phrases that identify this error in messages from Redis, the client library or the system.
    pub(super) phrases: &'static [&'static str],
    /// A description of the error, worded to follow "Redis at host:port".
    pub(super) what: &'static str,
    /// How to fix the error. `{cli}` is replaced by `redis-cli` with the address of the server.
    pub(super) fix: &'static str,
}

const fn entry(
    kind: KnownError,
    check: CheckId,
    codes: &'static [&'static str],
    phrases: &'static [&'static str],
    what: &'static str,
    fix: &'static str,
) -> Entry {
    Entry { kind, check, codes, phrases, what, fix }
}

/// The known Redis errors. The first match wins, so the more general entries come last.
pub(super) const KNOWN: &[Entry] = &[
    entry(
        KnownError::DataLost,
        CheckId::RedisData,
        &[],
        &[],
        "has lost all its data",
        "if Redis was started in another folder or with another volume, start it with its earlier \
         files (--dir); otherwise restore a backup (\"Back up and restore\" in \
         docs/operate/backup.md); to continue without the lost data, restart Redis with its \
         current files",
    ),
    entry(
        KnownError::SentinelRefuses,
        CheckId::Sentinels,
        &[],
        &[],
        "is monitored by a Sentinel whose failover events the node cannot subscribe to",
        "check that this Sentinel is running, that the nodes can reach it, and that they are \
         allowed to SUBSCRIBE",
    ),
    entry(
        KnownError::MasterDown,
        CheckId::RedisAnswers,
        &[],
        &[],
        "does not answer",
        "start that master, or fix the network connection to it; if it is gone, promote its \
         replica",
    ),
    entry(
        KnownError::Failover,
        CheckId::RedisAnswers,
        &[],
        &[],
        "is being replaced as master in a failover",
        "wait for the new master; if the failover does not finish, check the Sentinel log and the \
         replica being promoted: Sentinel gives up after its failover-timeout",
    ),
    entry(
        KnownError::NoMaster,
        CheckId::RedisAnswers,
        &[],
        &[],
        "is unknown to the Sentinels",
        "start the Sentinels, or correct REDIS_SENTINELS and REDIS_SENTINEL_MASTER",
    ),
    entry(
        KnownError::Replica,
        CheckId::RedisAcceptsWrites,
        &["READONLY"],
        &[],
        "is a replica: it accepts no writes",
        "REDIS_HOST must point to the master ({cli} ROLE names it), or use REDIS_SENTINELS; only if \
         that master is gone for good: {cli} REPLICAOF NO ONE",
    ),
    entry(
        KnownError::Replaced,
        CheckId::RedisData,
        &["REPLACED"],
        &[],
        "may have had its data replaced",
        "wait until the node has reconnected",
    ),
    entry(
        KnownError::RolledBack,
        CheckId::RedisData,
        &["ROLLEDBACK"],
        &[],
        "was rolled back to older data",
        "wait until the node has reconnected",
    ),
    entry(
        KnownError::LaterFormat,
        CheckId::UpgradeFinished,
        &["DSYNCFORMAT"],
        &[],
        "has data of a later format",
        "start this node with the same dsd version as the other nodes",
    ),
    entry(
        KnownError::EarlierFormat,
        CheckId::UpgradeFinished,
        &[crate::redis::fence::UNFENCED],
        &[],
        "does not have the format of this version yet",
        "upgrade or stop every queue and cache node of an earlier version that uses this Redis; \
         the upgraded nodes then raise its format by themselves",
    ),
    entry(
        KnownError::Loading,
        CheckId::RedisLoaded,
        &["LOADING"],
        &[],
        "is still loading its data",
        "wait until it has finished: dsctl doctor cluster redis --wait 60s",
    ),
    entry(
        KnownError::CannotServe,
        CheckId::RedisAcceptsWrites,
        &["MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "ASK"],
        &[],
        "cannot serve this request now",
        "start the Redis servers that are down; a Redis Cluster needs a master for every slot \
         ({cli} CLUSTER INFO), an interrupted move of a slot must be finished (redis-cli \
         --cluster fix ADDRESS), and the nodes need REDIS_CLUSTER in place of REDIS_HOST",
    ),
    entry(
        KnownError::ClusterMode,
        CheckId::RedisAcceptsWrites,
        &[],
        &["CROSSSLOT", "not allowed in cluster mode"],
        "is part of a Redis Cluster",
        "set REDIS_CLUSTER in place of REDIS_HOST, or start Redis with cluster-enabled no",
    ),
    entry(
        KnownError::Sentinel,
        CheckId::RedisAcceptsWrites,
        &[],
        &["redis_mode:sentinel"],
        "is a Sentinel, which holds no data",
        "set REDIS_SENTINELS and REDIS_SENTINEL_MASTER in place of REDIS_HOST and REDIS_PORT",
    ),
    entry(
        KnownError::Busy,
        CheckId::RedisAcceptsWrites,
        &["BUSY"],
        &[],
        "is busy with a script from another program",
        "{cli} SCRIPT KILL, and fix the program that started the script",
    ),
    entry(
        KnownError::DiskFull,
        CheckId::RedisDisk,
        &["MISCONF"],
        &[],
        "cannot write to its disk and accepts no writes",
        "free space on the Redis server's disk, and check that Redis can write to its directory \
         ({cli} CONFIG GET dir)",
    ),
    entry(
        KnownError::OutOfMemory,
        CheckId::RedisMemory,
        &["OOM"],
        &[],
        "is out of memory (maxmemory) and accepts no writes",
        "raise maxmemory, or delete unneeded data (for queues: let consumers catch up)",
    ),
    entry(
        KnownError::TooFewReplicas,
        CheckId::RedisAcceptsWrites,
        &["NOREPLICAS"],
        &[],
        "has too few replicas to accept writes",
        "start its replicas, or {cli} CONFIG SET min-replicas-to-write 0",
    ),
    entry(
        KnownError::Forbidden,
        CheckId::RedisAccess,
        &["NOPERM"],
        &["ACL failure", "executing the script can't"],
        "denies this node access",
        "give the nodes' Redis user (REDIS_USERNAME, or `default`) the permission named in the \
         error, for example with {cli} ACL SETUSER USER +@scripting, and add it to the ACL file; \
         ACL LOG shows what was denied, and docs/operate/redis.md lists the required permissions",
    ),
    entry(
        KnownError::Unauthenticated,
        CheckId::RedisPassword,
        &["NOAUTH", "WRONGPASS"],
        &["uthentication failed", "without any password configured"],
        "denies this node access",
        "set REDIS_PASSWORD (and REDIS_USERNAME) on every node that uses this Redis to match its \
         requirepass or ACL, or unset both if it has no password; then restart those nodes (in a \
         compose file write $$ for $)",
    ),
    entry(
        KnownError::ProtectedMode,
        CheckId::RedisAccess,
        &["DENIED"],
        &[],
        "is in protected mode",
        "if the nodes have a REDIS_USERNAME, start Redis with the --aclfile that has this user; \
         otherwise set requirepass in Redis, and REDIS_PASSWORD on the nodes",
    ),
    entry(
        KnownError::NoScript,
        CheckId::RedisAnswers,
        &["NOSCRIPT"],
        &[],
        "no longer has the script in its cache",
        "stop the program that keeps sending SCRIPT FLUSH",
    ),
    entry(
        KnownError::TooManyClients,
        CheckId::RedisAccess,
        &[],
        &["max number of clients"],
        "accepts no more connections",
        "raise maxclients in Redis ({cli} CONFIG SET maxclients 10000), or stop the programs that \
         have many connections (CLIENT LIST)",
    ),
    entry(
        KnownError::MissingCommand,
        CheckId::RedisAccess,
        &[],
        &["unknown command", "nknown Redis command"],
        "lacks a command that this node needs",
        "the command was renamed (rename-command) or disabled by the hosting service: use a Redis \
         that supports it, or STORE=raft, which needs no Redis",
    ),
    entry(
        KnownError::NoDatabase,
        CheckId::RedisAnswers,
        &[],
        &["DB index is out of range", "switch database"],
        "has no such database",
        "set REDIS_DB to a number below the setting `databases` of Redis",
    ),
    entry(
        KnownError::Evicts,
        CheckId::RedisEviction,
        &[],
        &[],
        "evicts data when its memory is full",
        "{cli} CONFIG SET maxmemory-policy noeviction, and the same in redis.conf or on its command line",
    ),
    entry(
        KnownError::TooOld,
        CheckId::RedisVersion,
        &[],
        &[],
        "is too old",
        "run Redis 6.2 or later",
    ),
    entry(
        KnownError::Certificate,
        CheckId::RedisAnswers,
        &[],
        &["certificate"],
        "has a certificate that is not trusted",
        "REDIS_TLS_CA must contain the CA that signed its certificate, and the certificate must \
         be valid for REDIS_HOST",
    ),
    entry(
        KnownError::Foreign,
        CheckId::ServerIsRedis,
        &[],
        &[],
        "does not answer like Redis",
        "check that REDIS_PORT is the port of redis-server, and that REDIS_TLS matches its settings",
    ),
    entry(
        KnownError::Rejected,
        CheckId::RedisAcceptsWrites,
        &[],
        &[],
        "rejects a command",
        "undo the most recent change to Redis, such as a changed setting, or a dsync:* key that \
         was written manually or by another program",
    ),
    entry(
        KnownError::Unreachable,
        CheckId::RedisAnswers,
        &[],
        &["failed to lookup", "onnection refused"],
        "cannot be reached",
        "start Redis (with Compose: the service redis, whose name resolves only while it runs); \
         if it runs, correct REDIS_HOST and REDIS_PORT",
    ),
];

/// The fallback for errors that match no entry in `KNOWN`.
pub(super) const SILENT: Entry = entry(
    KnownError::Silent,
    CheckId::RedisAnswers,
    &[],
    &[],
    "does not answer",
    "start Redis, or resume it (kill -CONT, {cli} CLIENT UNPAUSE); if it answers {cli} PING, set \
     REDIS_TLS to match the server, and open the firewall between it and the nodes",
);
