//! What the errors of Redis mean. Nodes word their faults by this table, and the doctor finds the check and the fix in it.

/// Follows a `CONFIG SET`, which a restart of Redis undoes.
pub const PERSIST: &str = ", and the same in redis.conf or on its command line";

/// A known error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownError {
    /// The codes with which Redis begins it.
    codes: &'static [&'static str],
    /// Other words by which a message is recognised.
    signs: &'static [&'static str],
    /// The check of the doctor that it fails.
    pub check: &'static str,
    /// What it means, after "Redis at host:port".
    pub what: &'static str,
    /// How to fix it; `{cli}` stands for `redis-cli` with the address of the server.
    fix: &'static str,
}

const fn known(
    check: &'static str,
    (codes, signs): (&'static [&'static str], &'static [&'static str]),
    what: &'static str,
    fix: &'static str,
) -> KnownError {
    KnownError { codes, signs, check, what, fix }
}

/// The first entry that matches counts, so the general ones are last.
const KNOWN: &[KnownError] = &[
    known(
        "DS-REDIS-016",
        (&[], &["has lost all its data"]),
        "has lost all its data",
        "if Redis was started in another folder or with another volume, start it with its earlier \
         files (--dir); else restore a backup (\"Back up and restore\" in docs/operations.md); to \
         go on without its data, restart Redis with its present files",
    ),
    known(
        "DS-REDIS-017",
        (&[], &["cannot follow the Sentinel"]),
        "is watched by a Sentinel that the node cannot follow",
        "check that this Sentinel runs, that the nodes reach it, and that they may SUBSCRIBE there",
    ),
    known(
        "DS-REDIS-001",
        (&[], &["of the Redis Cluster does not answer"]),
        "does not answer",
        "start that master, or mend the network to it; if it is gone, promote its replica",
    ),
    known(
        "DS-REDIS-001",
        (&[], &["Sentinel is replacing the master"]),
        "is being replaced",
        "wait for the new master; if it lasts, check the log of Sentinel, and the replica that it \
         promotes: Sentinel gives up after its failover-timeout",
    ),
    known(
        "DS-REDIS-001",
        (&[], &["no sentinel knows the master"]),
        "is unknown to the Sentinels",
        "start the Sentinels, or correct REDIS_SENTINELS and REDIS_SENTINEL_MASTER",
    ),
    known(
        "DS-REDIS-005",
        (&["READONLY"], &["is a replica"]),
        "is now a replica: it accepts no writes",
        "REDIS_HOST must lead to the master, or use REDIS_SENTINELS; if this server should be the \
         master: {cli} REPLICAOF NO ONE",
    ),
    known(
        "DS-REDIS-016",
        (&["REPLACED"], &[]),
        "may have other data now",
        "wait until the node has connected again",
    ),
    known(
        "DS-NET-016",
        (&["DSYNCFORMAT"], &[]),
        "has data of a later format",
        "start the version of the other nodes on this node",
    ),
    known(
        "DS-REDIS-007",
        (&["LOADING"], &["loading its data"]),
        "is still loading its data",
        "wait until it has finished: dsctl doctor cluster redis --wait 60s",
    ),
    known(
        "DS-REDIS-005",
        (&["MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "ASK"], &[]),
        "cannot serve this request now",
        "start the servers of Redis that are down; a Redis Cluster needs a master for every slot \
         ({cli} CLUSTER INFO), and the nodes need REDIS_CLUSTER in place of REDIS_HOST",
    ),
    known(
        "DS-REDIS-005",
        (&[], &["CROSSSLOT", "not allowed in cluster mode"]),
        "is part of a Redis Cluster",
        "set REDIS_CLUSTER in place of REDIS_HOST, or start Redis with cluster-enabled no",
    ),
    known(
        "DS-REDIS-005",
        (&["BUSY"], &[]),
        "is busy with a script from another program",
        "{cli} SCRIPT KILL, and fix the program that started the script",
    ),
    known(
        "DS-REDIS-009",
        (&["MISCONF"], &[]),
        "cannot write to its disk and accepts no writes",
        "free space on the disk of Redis, and let it write to its folder ({cli} CONFIG GET dir)",
    ),
    known(
        "DS-REDIS-008",
        (&["OOM"], &["is out of memory"]),
        "is out of memory (maxmemory) and accepts no writes",
        "raise maxmemory, or delete unneeded data (for queues: let consumers catch up)",
    ),
    known(
        "DS-REDIS-005",
        (&["NOREPLICAS"], &[]),
        "has too few replicas to accept writes",
        "start its replicas, or {cli} CONFIG SET min-replicas-to-write 0",
    ),
    known(
        "DS-REDIS-006",
        (&["NOPERM"], &["ACL failure", "executing the script can't"]),
        "denies this node access",
        "give the user of the nodes (REDIS_USERNAME, or `default`) what the error names, as with \
         {cli} ACL SETUSER USER +@scripting, and the same in its ACL file; ACL LOG shows what was \
         denied, and docs/queues.md lists the rights that it needs",
    ),
    known(
        "DS-REDIS-003",
        (&["NOAUTH", "WRONGPASS"], &["uthentication failed", "without any password configured"]),
        "denies this node access",
        "set REDIS_PASSWORD (and REDIS_USERNAME) as in the requirepass or ACL of that Redis, or \
         neither if it has none, on every node that uses it; then restart these (in a compose \
         file write $$ for $)",
    ),
    known(
        "DS-REDIS-006",
        (&["DENIED"], &[]),
        "is in protected mode",
        "if the nodes have a REDIS_USERNAME, start Redis with the --aclfile that has this user; \
         else set requirepass there, and REDIS_PASSWORD on the nodes",
    ),
    known(
        "DS-REDIS-001",
        (&["NOSCRIPT"], &[]),
        "has forgotten the script",
        "stop the program that keeps sending SCRIPT FLUSH",
    ),
    known(
        "DS-REDIS-006",
        (&[], &["max number of clients"]),
        "accepts no more connections",
        "raise maxclients there ({cli} CONFIG SET maxclients 10000), or stop the programs that \
         have many connections (CLIENT LIST)",
    ),
    known(
        "DS-REDIS-006",
        (&[], &["unknown command", "nknown Redis command"]),
        "lacks a command that this node needs",
        "it was renamed (rename-command), or the hosting service disables it: use a Redis that \
         has it, or STORE=raft, which needs no Redis",
    ),
    known(
        "DS-REDIS-001",
        (&[], &["DB index is out of range", "switch database"]),
        "has no such database",
        "set REDIS_DB to a number below the setting `databases` of Redis",
    ),
    known(
        "DS-REDIS-011",
        (&[], &["maxmemory-policy is"]),
        "evicts data when its memory is full",
        "{cli} CONFIG SET maxmemory-policy noeviction, and the same in redis.conf or on its command line",
    ),
    known("DS-REDIS-012", (&[], &["dsync needs 6.2"]), "is too old", "run Redis 6.2 or later"),
    known(
        "DS-REDIS-001",
        (&[], &["certificate"]),
        "has a certificate that is not trusted",
        "REDIS_TLS_CA must contain the CA that signed its certificate, and the certificate must \
         be valid for REDIS_HOST",
    ),
    known(
        "DS-REDIS-004",
        (&[], &["does not answer like Redis"]),
        "does not answer like Redis",
        "check that REDIS_PORT is the port of redis-server, and that REDIS_TLS matches its settings",
    ),
    known(
        "DS-REDIS-005",
        (&[], &["rejected a command"]),
        "rejects a command",
        "undo what was last changed in Redis: a setting, or a key under dsync: that was written by \
         hand or by another program",
    ),
    known(
        "DS-REDIS-001",
        (&[], &["failed to lookup", "does not resolve", "onnection refused"]),
        "cannot be reached",
        "start Redis (with Compose: the service redis, whose name resolves only while it runs); \
         if it runs, correct REDIS_HOST and REDIS_PORT",
    ),
];

/// What is left if no entry matches.
const SILENT: KnownError = known(
    "DS-REDIS-001",
    (&[], &[]),
    "does not answer",
    "start Redis, or resume it (kill -CONT, {cli} CLIENT UNPAUSE); if it answers {cli} PING, set \
     REDIS_TLS as that server needs it, and open the firewall between it and the nodes",
);

impl KnownError {
    /// The error with that code.
    pub fn of_code(code: &str) -> Option<Self> {
        KNOWN.iter().find(|known| known.codes.contains(&code)).copied()
    }

    /// The error that a message tells of, in the words of Redis or of a node.
    pub fn find(message: &str) -> Option<Self> {
        let words = || message.split(|letter: char| !letter.is_ascii_alphanumeric());
        let matches = |known: &&Self| {
            words().any(|word| known.codes.contains(&word))
                || known.signs.iter().any(|sign| message.contains(sign))
        };
        KNOWN.iter().find(matches).copied()
    }

    /// The same for a message that is known to be about Redis.
    pub fn of(message: &str) -> Self {
        Self::find(message).unwrap_or(SILENT)
    }

    /// True if that fix is of an error that is not in the table.
    pub fn is_general(fix: &str) -> bool {
        SILENT.fix.split('{').next().is_some_and(|start| fix.starts_with(start))
    }

    /// How to fix it at that server.
    pub fn fix(&self, server: &str) -> String {
        self.fix.replace("{cli}", &redis_cli(server))
    }
}

/// Whether a message of a node is about its Redis.
pub fn is_about_redis(message: &str) -> bool {
    ["Redis", "entinel", "maxmemory", "dsync needs 6.2"].iter().any(|word| message.contains(word))
}

/// `redis-cli` for the server at that address: without one, it would change another server.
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
    fn a_code_is_found_as_a_word_anywhere_in_a_message() {
        for known in KNOWN {
            assert!(crate::doctor::entry(known.check).is_some(), "{known:?}");
            for code in known.codes {
                assert_eq!(KnownError::of(&format!("@user_script:7: -{code} why")), *known);
                assert_eq!(KnownError::find(&format!("Redis at {code}S:1")), None);
            }
            assert!(known.signs.iter().all(|sign| KnownError::of(sign) == *known), "{known:?}");
        }
    }

    #[test]
    fn a_fix_names_its_server() {
        let fix = |server| KnownError::of("BUSY").fix(server);
        assert!(fix("r:6380").starts_with("redis-cli -h r -p 6380 SCRIPT KILL"));
        assert!(fix("a:1,b:2").starts_with("redis-cli -h HOST SCRIPT KILL"));
    }
}
