//! Each known error: how Redis reports it, what it means, and how to fix it.

use super::KnownError;

pub(super) struct Entry {
    pub(super) kind: KnownError,
    /// The check of the doctor that it fails.
    pub(super) check: &'static str,
    /// The codes with which Redis begins it.
    pub(super) codes: &'static [&'static str],
    /// Other words of Redis, its client library or the system by which it is recognised.
    pub(super) signs: &'static [&'static str],
    /// What it means, after "Redis at host:port".
    pub(super) what: &'static str,
    /// How to fix it; `{cli}` stands for `redis-cli` with the address of the server.
    pub(super) fix: &'static str,
}

const fn entry(
    kind: KnownError,
    check: &'static str,
    (codes, signs): (&'static [&'static str], &'static [&'static str]),
    what: &'static str,
    fix: &'static str,
) -> Entry {
    Entry { kind, check, codes, signs, what, fix }
}

/// The first entry that matches counts, so the general ones are last.
pub(super) const KNOWN: &[Entry] = &[
    entry(
        KnownError::DataLost,
        "DS-REDIS-016",
        (&[], &[]),
        "has lost all its data",
        "if Redis was started in another folder or with another volume, start it with its earlier \
         files (--dir); else restore a backup (\"Back up and restore\" in docs/operate/backup.md); to \
         go on without its data, restart Redis with its present files",
    ),
    entry(
        KnownError::SentinelRefuses,
        "DS-REDIS-017",
        (&[], &[]),
        "is watched by a Sentinel that the node cannot follow",
        "check that this Sentinel runs, that the nodes reach it, and that they may SUBSCRIBE there",
    ),
    entry(
        KnownError::MasterDown,
        "DS-REDIS-001",
        (&[], &[]),
        "does not answer",
        "start that master, or mend the network to it; if it is gone, promote its replica",
    ),
    entry(
        KnownError::Failover,
        "DS-REDIS-001",
        (&[], &[]),
        "is being replaced",
        "wait for the new master; if it lasts, check the log of Sentinel, and the replica that it \
         promotes: Sentinel gives up after its failover-timeout",
    ),
    entry(
        KnownError::NoMaster,
        "DS-REDIS-001",
        (&[], &[]),
        "is unknown to the Sentinels",
        "start the Sentinels, or correct REDIS_SENTINELS and REDIS_SENTINEL_MASTER",
    ),
    entry(
        KnownError::Replica,
        "DS-REDIS-005",
        (&["READONLY"], &[]),
        "is a replica: it accepts no writes",
        "REDIS_HOST must lead to the master, or use REDIS_SENTINELS; if this server should be the \
         master: {cli} REPLICAOF NO ONE",
    ),
    entry(
        KnownError::Replaced,
        "DS-REDIS-016",
        (&["REPLACED"], &[]),
        "may have other data now",
        "wait until the node has connected again",
    ),
    entry(
        KnownError::RolledBack,
        "DS-REDIS-016",
        (&["ROLLEDBACK"], &[]),
        "has older data than it had",
        "wait until the node has connected again",
    ),
    entry(
        KnownError::LaterFormat,
        "DS-NET-016",
        (&["DSYNCFORMAT"], &[]),
        "has data of a later format",
        "start the version of the other nodes on this node",
    ),
    entry(
        KnownError::Loading,
        "DS-REDIS-007",
        (&["LOADING"], &[]),
        "is still loading its data",
        "wait until it has finished: dsctl doctor cluster redis --wait 60s",
    ),
    entry(
        KnownError::CannotServe,
        "DS-REDIS-005",
        (&["MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "ASK"], &[]),
        "cannot serve this request now",
        "start the servers of Redis that are down; a Redis Cluster needs a master for every slot \
         ({cli} CLUSTER INFO), and the nodes need REDIS_CLUSTER in place of REDIS_HOST",
    ),
    entry(
        KnownError::ClusterMode,
        "DS-REDIS-005",
        (&[], &["CROSSSLOT", "not allowed in cluster mode"]),
        "is part of a Redis Cluster",
        "set REDIS_CLUSTER in place of REDIS_HOST, or start Redis with cluster-enabled no",
    ),
    entry(
        KnownError::Sentinel,
        "DS-REDIS-005",
        (&[], &["redis_mode:sentinel"]),
        "is a Sentinel, which holds no data",
        "set REDIS_SENTINELS and REDIS_SENTINEL_MASTER in place of REDIS_HOST and REDIS_PORT",
    ),
    entry(
        KnownError::Busy,
        "DS-REDIS-005",
        (&["BUSY"], &[]),
        "is busy with a script from another program",
        "{cli} SCRIPT KILL, and fix the program that started the script",
    ),
    entry(
        KnownError::DiskFull,
        "DS-REDIS-009",
        (&["MISCONF"], &[]),
        "cannot write to its disk and accepts no writes",
        "free space on the disk of Redis, and let it write to its folder ({cli} CONFIG GET dir)",
    ),
    entry(
        KnownError::OutOfMemory,
        "DS-REDIS-008",
        (&["OOM"], &[]),
        "is out of memory (maxmemory) and accepts no writes",
        "raise maxmemory, or delete unneeded data (for queues: let consumers catch up)",
    ),
    entry(
        KnownError::TooFewReplicas,
        "DS-REDIS-005",
        (&["NOREPLICAS"], &[]),
        "has too few replicas to accept writes",
        "start its replicas, or {cli} CONFIG SET min-replicas-to-write 0",
    ),
    entry(
        KnownError::Forbidden,
        "DS-REDIS-006",
        (&["NOPERM"], &["ACL failure", "executing the script can't"]),
        "denies this node access",
        "give the user of the nodes (REDIS_USERNAME, or `default`) what the error names, as with \
         {cli} ACL SETUSER USER +@scripting, and the same in its ACL file; ACL LOG shows what was \
         denied, and docs/operate/redis.md lists the rights that it needs",
    ),
    entry(
        KnownError::Unauthenticated,
        "DS-REDIS-003",
        (&["NOAUTH", "WRONGPASS"], &["uthentication failed", "without any password configured"]),
        "denies this node access",
        "set REDIS_PASSWORD (and REDIS_USERNAME) as in the requirepass or ACL of that Redis, or \
         neither if it has none, on every node that uses it; then restart these (in a compose \
         file write $$ for $)",
    ),
    entry(
        KnownError::ProtectedMode,
        "DS-REDIS-006",
        (&["DENIED"], &[]),
        "is in protected mode",
        "if the nodes have a REDIS_USERNAME, start Redis with the --aclfile that has this user; \
         else set requirepass there, and REDIS_PASSWORD on the nodes",
    ),
    entry(
        KnownError::NoScript,
        "DS-REDIS-001",
        (&["NOSCRIPT"], &[]),
        "has forgotten the script",
        "stop the program that keeps sending SCRIPT FLUSH",
    ),
    entry(
        KnownError::TooManyClients,
        "DS-REDIS-006",
        (&[], &["max number of clients"]),
        "accepts no more connections",
        "raise maxclients there ({cli} CONFIG SET maxclients 10000), or stop the programs that \
         have many connections (CLIENT LIST)",
    ),
    entry(
        KnownError::MissingCommand,
        "DS-REDIS-006",
        (&[], &["unknown command", "nknown Redis command"]),
        "lacks a command that this node needs",
        "it was renamed (rename-command), or the hosting service disables it: use a Redis that \
         has it, or STORE=raft, which needs no Redis",
    ),
    entry(
        KnownError::NoDatabase,
        "DS-REDIS-001",
        (&[], &["DB index is out of range", "switch database"]),
        "has no such database",
        "set REDIS_DB to a number below the setting `databases` of Redis",
    ),
    entry(
        KnownError::Evicts,
        "DS-REDIS-011",
        (&[], &[]),
        "evicts data when its memory is full",
        "{cli} CONFIG SET maxmemory-policy noeviction, and the same in redis.conf or on its command line",
    ),
    entry(KnownError::TooOld, "DS-REDIS-012", (&[], &[]), "is too old", "run Redis 6.2 or later"),
    entry(
        KnownError::Certificate,
        "DS-REDIS-001",
        (&[], &["certificate"]),
        "has a certificate that is not trusted",
        "REDIS_TLS_CA must contain the CA that signed its certificate, and the certificate must \
         be valid for REDIS_HOST",
    ),
    entry(
        KnownError::Foreign,
        "DS-REDIS-004",
        (&[], &[]),
        "does not answer like Redis",
        "check that REDIS_PORT is the port of redis-server, and that REDIS_TLS matches its settings",
    ),
    entry(
        KnownError::Rejected,
        "DS-REDIS-005",
        (&[], &[]),
        "rejects a command",
        "undo what was last changed in Redis: a setting, or a key under dsync: that was written by \
         hand or by another program",
    ),
    entry(
        KnownError::Unreachable,
        "DS-REDIS-001",
        (&[], &["failed to lookup", "onnection refused"]),
        "cannot be reached",
        "start Redis (with Compose: the service redis, whose name resolves only while it runs); \
         if it runs, correct REDIS_HOST and REDIS_PORT",
    ),
];

/// What is left if no entry matches.
pub(super) const SILENT: Entry = entry(
    KnownError::Silent,
    "DS-REDIS-001",
    (&[], &[]),
    "does not answer",
    "start Redis, or resume it (kill -CONT, {cli} CLIENT UNPAUSE); if it answers {cli} PING, set \
     REDIS_TLS as that server needs it, and open the firewall between it and the nodes",
);
