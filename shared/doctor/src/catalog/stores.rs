//! Checks of Redis, writes and queues.

use dsync_core::problem::CheckId;

use super::Category::{Queue, Redis, Write};
use super::{Entry, define_check};

pub(super) const CHECKS: &[Entry] = &[
    define_check(
        CheckId::RedisAnswers,
        Redis,
        25,
        "Redis answers",
        "Redis does not answer at the REDIS_HOST and REDIS_PORT of the node.",
    ),
    define_check(
        CheckId::RedisHostInContainer,
        Redis,
        6,
        "REDIS_HOST does not point to the container itself",
        "Inside a container, localhost is the container itself. With Compose, set REDIS_HOST to \
         `redis`.",
    ),
    define_check(
        CheckId::RedisPassword,
        Redis,
        21,
        "Redis accepts the password",
        "Redis requires a password, or a different one than REDIS_PASSWORD. In a node file a \
         value is literal, but Compose and shells expand `$`: write `$$` in a compose file.",
    ),
    define_check(
        CheckId::ServerIsRedis,
        Redis,
        16,
        "the server at REDIS_HOST is Redis",
        "Something other than Redis answers at REDIS_HOST and REDIS_PORT.",
    ),
    define_check(
        CheckId::RedisAcceptsWrites,
        Redis,
        22,
        "Redis accepts writes",
        "Redis is a replica, or refuses writes for another reason.",
    ),
    define_check(
        CheckId::RedisAccess,
        Redis,
        23,
        "Redis allows access to the nodes",
        "In protected mode, Redis accepts only connections from its own machine; an ACL can also \
         forbid commands.",
    ),
    define_check(
        CheckId::RedisLoaded,
        Redis,
        24,
        "Redis has loaded its data",
        "After a start, Redis loads its data, and answers no other request meanwhile. Wait until \
         it has finished.",
    ),
    define_check(
        CheckId::RedisMemory,
        Redis,
        26,
        "Redis has free memory",
        "At maxmemory, Redis refuses writes. Pushes are refused earlier, because waiting jobs \
         reserve memory for their failures. Raise maxmemory, or remove unneeded data: see `dsctl \
         queue stats`.",
    ),
    define_check(
        CheckId::RedisDisk,
        Redis,
        27,
        "Redis can write to its disk",
        "The last write of its append-only file or its snapshot failed: if Redis stops now, \
         recent writes are lost. The usual cause is a full disk.",
    ),
    define_check(
        CheckId::RedisPersistence,
        Redis,
        80,
        "Redis keeps an append-only file",
        "Without it, if Redis is killed, all changes of jobs since its last snapshot are lost.",
    ),
    define_check(
        CheckId::RedisEviction,
        Redis,
        28,
        "Redis evicts no data",
        "If maxmemory-policy is not noeviction, Redis deletes jobs when its memory is full. With \
         REDIS_ALLOW_UNSAFE=true, this is only a warning.",
    ),
    define_check(
        CheckId::RedisVersion,
        Redis,
        33,
        "the version of Redis is supported",
        "dsync needs Redis 6.2 or later. With REDIS_ALLOW_UNSAFE=true, an older one is only a \
         warning.",
    ),
    define_check(
        CheckId::SameRedis,
        Redis,
        17,
        "nodes of one type use the same Redis",
        "Nodes of one type use different Redis servers or databases, or some use Raft \
         (STORE=raft): data written through one node is missing at another.",
    ),
    define_check(
        CheckId::RedisClock,
        Redis,
        81,
        "the clocks of Redis and the nodes agree",
        "The leases, delays and lifetimes of jobs use the clock of the Redis host: if it jumps \
         forward, leases end early and jobs run twice. Locks and the cache do not depend on it.",
    ),
    define_check(
        CheckId::SharedRedisDatabase,
        Redis,
        18,
        "each cluster has its own Redis database",
        "Nodes of different clusters use the same database, so they share queues and keys, and \
         take each other's jobs. Give each cluster its own REDIS_DB, or its own Redis.",
    ),
    define_check(
        CheckId::RedisData,
        Redis,
        29,
        "Redis has its data",
        "A node found that all its data in Redis is gone: the server was emptied, started \
         without its files, or is a different server. Run `dsctl restore FILE --role queue`; until \
         then, `dsctl backup` fails. The finding clears after a restore, or when that server is restarted.",
    ),
    define_check(
        CheckId::Sentinels,
        Redis,
        79,
        "the nodes follow the Sentinels",
        "A node cannot subscribe to a Sentinel, so it learns late of a failover that this \
         Sentinel leads: writes that the old master acknowledges meanwhile are lost.",
    ),
    define_check(
        CheckId::RedisSpeed,
        Redis,
        30,
        "Redis answers quickly",
        "Redis has repeatedly taken over half a second to answer a node. It runs one command at a \
         time, so a slow command of any application, such as KEYS, delays every job. A slow disk \
         under `appendfsync always` has the same effect.",
    ),
    define_check(
        CheckId::WriteCommits,
        Write,
        55,
        "a write is committed and applied",
        "A write did not finish within the timeout of the client. Its outcome is unknown: repeat \
         it with the same --request-id.",
    ),
    define_check(
        CheckId::LeaderDisk,
        Write,
        51,
        "the leader's disk is fast",
        "Most of the time of a write is spent on flushing the leader's log.",
    ),
    define_check(
        CheckId::FollowerAcks,
        Write,
        52,
        "followers acknowledge in time",
        "Most of the time of a write is spent waiting for a majority of the followers.",
    ),
    define_check(
        CheckId::EntriesApplied,
        Write,
        42,
        "committed entries are applied",
        "Entries are committed but not applied: the state machine of the node hangs. Restart the \
         node; nothing is lost, because its log has all entries.",
    ),
    define_check(
        CheckId::ClientTimeout,
        Write,
        56,
        "the client timeout is long enough",
        "The timeout of the client is shorter than the time that writes take.",
    ),
    define_check(
        CheckId::Forwarding,
        Write,
        54,
        "nodes forward writes in time",
        "Any node accepts a write and forwards it to the leader. Here forwarding is slow or \
         fails, although the leader itself accepts writes; or a node cannot reach the nodes of \
         another type, which it finds by its JOIN or CLUSTER_ADDRESSES.",
    ),
    define_check(
        CheckId::ClientRequests,
        Write,
        58,
        "the requests of clients succeed",
        "At every node, the doctor acquires and releases a lock, pushes, pops and \
         acknowledges a job, or sets and gets a key. One of these failed; the finding has the \
         error that a client would get.",
    ),
    define_check(
        CheckId::CacheSpace,
        Write,
        57,
        "the cache has free space or can evict keys",
        "Data takes 80 % of the cache or more. It is never evicted, so writes are refused from \
         95 %. The finding names the largest databases and prefixes, and `dsctl cache policy` shows \
         the figures.",
    ),
    define_check(
        CheckId::CachePolicy,
        Write,
        90,
        "an upgraded cache has been given a policy",
        "A cache from before format 3 refuses writes when it is full, and counts less memory than \
         it uses, until `dsctl cache set-policy` is run.",
    ),
    define_check(
        CheckId::QueueCounts,
        Queue,
        57,
        "the counts of queues match their jobs",
        "The counts of a queue do not match its jobs: a job may be missing or duplicated. Either \
         Redis has lost some of its data, or somebody changed keys by hand. `dsctl queue audit Q` \
         checks again.",
    ),
];
