//! What the errors of Redis mean. This is the only module that reads their texts.

mod table;

use serde::{Deserialize, Serialize};

use self::table::{Entry, KNOWN, SILENT};
use crate::record::Record;

/// Why a node cannot use Redis. Append only: the variant's number is sent, and HTTP shows its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KnownError {
    /// It has lost all its data.
    DataLost,
    /// A Sentinel refuses the node, which still serves.
    SentinelRefuses,
    /// One master of a Redis Cluster does not answer.
    MasterDown,
    /// A Sentinel is replacing the master.
    Failover,
    /// No Sentinel knows the master.
    NoMaster,
    /// It is a replica.
    Replica,
    /// It was a replica since the node connected.
    Replaced,
    /// Its data is older than what the node has seen there.
    RolledBack,
    /// Its data has a later format.
    LaterFormat,
    /// It is loading its data.
    Loading,
    /// A master is missing, or a slot is elsewhere.
    CannotServe,
    /// It is part of a Redis Cluster, which the node does not expect.
    ClusterMode,
    /// It runs a long script.
    Busy,
    /// It cannot write to its disk.
    DiskFull,
    /// It has reached `maxmemory`.
    OutOfMemory,
    /// It has fewer replicas than `min-replicas-to-write`.
    TooFewReplicas,
    /// The user lacks a right.
    Forbidden,
    /// The password is missing or wrong.
    Unauthenticated,
    /// It is in protected mode.
    ProtectedMode,
    /// It has forgotten a script.
    NoScript,
    /// It has reached `maxclients`.
    TooManyClients,
    /// A command is renamed or disabled.
    MissingCommand,
    /// It has no database of that number.
    NoDatabase,
    /// It evicts data when its memory is full.
    Evicts,
    /// Its version is too old.
    TooOld,
    /// Its certificate is not trusted.
    Certificate,
    /// What answers is not Redis.
    Foreign,
    /// It rejects a command for another reason.
    Rejected,
    /// Its name does not resolve, or it refuses connections.
    Unreachable,
    /// It does not answer, or nothing more is known.
    Silent,
    /// It is a Sentinel, which holds no data.
    Sentinel,
}

/// An error of one Redis. Its text is in [`released_texts`](crate::released_texts).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Record)]
#[record(reply)]
pub struct RedisFailure {
    /// What is wrong.
    pub kind: KnownError,
    /// Usually `host:port`; else the servers of a Redis Cluster, or the name of a master.
    pub server: String,
}

/// Messages of commands in scripts, with the code that the command alone would have.
const IN_SCRIPTS: [(&str, &str); 4] = [
    ("ACL failure in script", "NOPERM"),
    ("executing the script can't", "NOPERM"),
    ("non local key in a cluster", "MOVED"),
    ("Script attempted to access keys that do not hash to the same slot", "TRYAGAIN"),
];

/// The code of an error reply that begins with `outer`. Before Redis 7, the code of a command in a
/// script is inside the text: `ERR Error running script (…): @user_script:7: -OOM command not allowed …`.
pub fn code_of<'a>(outer: &'a str, detail: &'a str) -> &'a str {
    if outer != "ERR" {
        return outer;
    }
    let known = IN_SCRIPTS.iter().find(|(words, _)| detail.contains(words)).map(|(_, code)| *code);
    let inner = || detail.split_once(": -")?.1.split_whitespace().next();
    let is_code = |word: &&str| word.bytes().all(|byte| byte.is_ascii_uppercase());
    known.or_else(|| inner().filter(is_code)).unwrap_or(outer)
}

impl KnownError {
    /// The error with that code.
    pub fn of_code(code: &str) -> Option<Self> {
        KNOWN.iter().find(|entry| entry.codes.contains(&code)).map(|entry| entry.kind)
    }

    /// The error that Redis or the system reports without a code of its own.
    pub fn of_words(said: &str) -> Option<Self> {
        KNOWN.iter().find(|entry| has_sign(entry, said)).map(|entry| entry.kind)
    }

    /// The error in a text of Redis or of the system, in which a code may stand anywhere.
    pub fn find(said: &str) -> Option<Self> {
        let words = || said.split(|letter: char| !letter.is_ascii_alphanumeric());
        let matches = |entry: &&Entry| {
            words().any(|word| entry.codes.contains(&word)) || has_sign(entry, said)
        };
        KNOWN.iter().find(matches).map(|entry| entry.kind)
    }

    /// The same for a text that is known to report an error.
    pub fn of(said: &str) -> Self {
        Self::find(said).unwrap_or(Self::Silent)
    }

    /// This error at that server.
    pub fn at(self, server: impl Into<String>) -> RedisFailure {
        RedisFailure { kind: self, server: server.into() }
    }

    /// The check of the doctor that it fails.
    pub fn check(self) -> &'static str {
        self.entry().check
    }

    /// What it means, after "Redis at host:port".
    pub fn what(self) -> &'static str {
        self.entry().what
    }

    /// How to fix it at that server.
    pub fn fix(self, server: &str) -> String {
        self.entry().fix.replace("{cli}", &redis_cli(server))
    }

    fn entry(self) -> &'static Entry {
        KNOWN.iter().find(|entry| entry.kind == self).unwrap_or(&SILENT)
    }
}

fn has_sign(entry: &Entry, said: &str) -> bool {
    entry.signs.iter().any(|sign| said.contains(sign))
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
    fn every_error_has_an_entry_and_a_check() {
        let all = (0..).map_while(|number| postcard::from_bytes::<KnownError>(&[number]).ok());
        let checked = all.inspect(|kind| {
            assert_eq!(kind.entry().kind, *kind);
            assert!(crate::doctor::entry(kind.check()).is_some(), "{kind:?}");
        });
        assert_eq!(checked.count(), KNOWN.len() + 1);
    }

    #[test]
    fn a_code_is_found_as_a_word_anywhere_in_a_message() {
        for Entry { kind, codes, signs, .. } in KNOWN {
            for code in *codes {
                assert_eq!(KnownError::of(&format!("@user_script:7: -{code} why")), *kind);
                assert_eq!(KnownError::find(&format!("Redis at {code}S:1")), None);
                assert_eq!(KnownError::of_words(&format!("wrong type of the key {code}")), None);
            }
            assert!(signs.iter().all(|sign| KnownError::of(sign) == *kind), "{kind:?}");
        }
    }

    #[test]
    fn a_fix_names_its_server() {
        let fix = |server| KnownError::Busy.fix(server);
        assert!(fix("r:6380").starts_with("redis-cli -h r -p 6380 SCRIPT KILL"));
        assert!(fix("a:1,b:2").starts_with("redis-cli -h HOST SCRIPT KILL"));
    }
}
