//! The texts that released programs parse, and the only code that parses those of released nodes.
//!
//! Up to format 3, errors had no [`Cause`], and programs recognised them by their words. So these
//! texts must stay word for word, and what such a node sends is given its cause here, as it arrives.
//! All other messages may be reworded.

pub mod doctor;

use std::fmt;

use crate::access::Right;
use crate::error::Cause;
use crate::fault::{Code, Fault};
use crate::format::Format;
use crate::redis::errors::{KnownError, RedisFailure};

/// Follows the name of a node that is cut off. Gateways do not retry then.
pub(crate) const CUT_OFF: &str = "has no connection to a majority";
/// Follows the number of keys that an invalidation has deleted. `dsctl` goes on while it grows.
pub(crate) const DELETED_THEN: &str = " keys were deleted, then";
/// The hint if it is unknown whether a format was activated.
pub(crate) const IN_DOUBT: &str = "the format may still become active, so going back to the earlier \
    version is no longer safe: start what is down with this version, and finish the upgrade again";
/// Begins the error of an interrupted restore.
pub(crate) const RESTORE_INTERRUPTED: &str =
    "the restore was interrupted, and nothing was restored";
/// Precedes the quoted name. The Python client then leaves out an optional parameter.
pub(crate) const UNKNOWN_PARAMETER: &str = "unknown parameter ";
/// Precedes the path, in which the Python client looks for the prefix of its address.
pub(crate) const NO_ROUTE: &str = "there is no ";
/// Follows the format in the problem of a node whose log has a raise that is not committed.
const PENDING: &str = " is in the log, but not committed: it becomes active when a majority has \
    it, so going back to the earlier version is no longer safe";

/// What a node tells Redis clients that it is.
pub const NOT_REDIS: &str = "a dsync node, not Redis";
/// What a node with a secret says to a Redis client without TLS.
pub const CLOSED: &str =
    "this cluster is closed: connect by TLS (rediss://), with a token as password";

/// Precedes the server in most errors of Redis. Gateways hide such errors from tokens with a prefix.
pub const REDIS_AT: &str = "Redis at ";
/// The errors of Redis that the doctor knows by our words: those before and after the server.
const REDIS_PHRASES: [(KnownError, &str, &str); 10] = [
    (KnownError::DataLost, REDIS_AT, " has lost all its data"),
    (KnownError::SentinelRefuses, "cannot follow the Sentinel at ", ""),
    (KnownError::MasterDown, "the master ", " of the Redis Cluster does not answer"),
    (KnownError::Failover, "Sentinel is replacing the master at ", ""),
    (KnownError::NoMaster, "no sentinel knows the master \"", "\""),
    (KnownError::Replica, REDIS_AT, " is a replica: it accepts no writes"),
    (KnownError::Loading, REDIS_AT, " is still loading its data"),
    (KnownError::OutOfMemory, REDIS_AT, " is out of memory (maxmemory) and accepts no writes"),
    (KnownError::Foreign, "the server at ", " does not answer like Redis"),
    (KnownError::Rejected, REDIS_AT, " rejected a command"),
];
/// Precedes a policy of Redis that evicts data.
pub const REDIS_EVICTS: &str = "maxmemory-policy is";
/// Follows a version of Redis that is too old.
pub const REDIS_TOO_OLD: &str = "dsync needs 6.2";
/// Precedes the latest format of a node that has met a later one.
const LATER_FORMAT: &str = "supports formats up to";
/// The other words by which an error of a released node is about Redis.
const REDIS_OTHERS: [(KnownError, &str); 9] = [
    (KnownError::Evicts, REDIS_EVICTS),
    (KnownError::TooOld, REDIS_TOO_OLD),
    (KnownError::Silent, REDIS_AT),
    (KnownError::Silent, "Redis Cluster "),
    (KnownError::Silent, "Redis has not been reached"),
    (KnownError::Silent, "Redis did not accept"),
    (KnownError::Silent, "Redis sent an unexpected reply"),
    (KnownError::Silent, "this Redis has no"),
    (KnownError::Silent, "waiting for Redis"),
];

impl fmt::Display for RedisFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, server } = self;
        match REDIS_PHRASES.iter().find(|(known, ..)| known == kind) {
            Some((_, before, after)) => write!(f, "{before}{server}{after}"),
            None => write!(f, "{REDIS_AT}{server} {}", kind.what()),
        }
    }
}

/// The cause of an error that a node of format 3 or lower has sent.
pub fn cause_of(fault: &Fault) -> Option<Cause> {
    let message = fault.message.as_str();
    // The other errors quote what the caller has sent, which may be any words.
    if !matches!(fault.code, Code::Unavailable | Code::Timeout | Code::Internal) {
        return None;
    }
    let word_before = |words| message.split_once(words)?.0.trim_end().rsplit(' ').next();
    let deleted = word_before(DELETED_THEN).and_then(|count| count.parse().ok());
    deleted
        .map(|deleted| Cause::PartlyInvalidated { deleted })
        .or_else(|| word_before(CUT_OFF).map(|node| Cause::CutOff { node: node.to_owned() }))
        .or_else(|| message.starts_with(RESTORE_INTERRUPTED).then_some(Cause::RestoreInterrupted))
        .or_else(|| (fault.hint.as_deref() == Some(IN_DOUBT)).then_some(Cause::FormatInDoubt))
        .or_else(|| redis_failure(message).map(Cause::Redis))
}

/// The error of Redis that a released node reports with this message, if it is one.
pub fn redis_failure(message: &str) -> Option<RedisFailure> {
    let kind = redis_error_in_our_words(message)?;
    let kind = if message.contains(LATER_FORMAT) { KnownError::LaterFormat } else { kind };
    let server = message.split_once(REDIS_AT).and_then(|(_, rest)| rest.split(' ').next());
    // The variants are in the order in which released programs look for them.
    let kind = KnownError::find(message).map_or(kind, |quoted| quoted.min(kind));
    Some(kind.at(server.unwrap_or_default().trim_end_matches([':', ','])))
}

fn redis_error_in_our_words(message: &str) -> Option<KnownError> {
    let phrases = REDIS_PHRASES.iter().filter(|(_, before, after)| {
        message.split_once(before).is_some_and(|(_, rest)| rest.contains(after))
    });
    let others = REDIS_OTHERS.iter().filter(|(_, words)| message.contains(words));
    phrases.map(|(kind, ..)| *kind).chain(others.map(|(kind, _)| *kind)).min()
}

/// Whether a node of dsync, of any version, has sent this error of the Redis protocol.
pub fn is_refusal_by_node(said: &str) -> bool {
    said.contains(NOT_REDIS) || said.contains(CLOSED)
}

/// The problem that a node reports while the raise to this format is in its log, but not committed.
pub fn format_pending(format: Format) -> String {
    format!("format {format}{PENDING}")
}

/// The format that a problem is about, if it is one of [`format_pending`].
pub fn format_pending_in(problem: &str) -> Option<Format> {
    problem.strip_prefix("format ")?.strip_suffix(PENDING)?.parse().ok().map(Format)
}

/// The caller with a token of this name. Nodes of all versions derive request ids and the owners of
/// sessions from it.
pub fn listed_token(name: impl fmt::Display) -> String {
    format!("token {name}")
}

/// The same for a token that is derived from the cluster's secret.
pub fn derived_token(right: Right) -> String {
    format!("the cluster's {right} token")
}

/// The error that is stored with a job whose time is up. The Django backend recognises it.
pub fn time_limit_exceeded(limit_ms: u64) -> String {
    format!("the time limit of {limit_ms} ms was exceeded")
}

/// The reply to a restore of that log index, which has brought back `count` of `what`.
pub fn restored(index: u64, count: u64, what: &str) -> String {
    format!("restored the state of log index {index}: {count} {what} came back")
}

/// The count in a reply of [`restored`]; `None` in that of a release that does not count.
pub fn restored_count(reply: &str) -> Option<u64> {
    reply.split_once(": ")?.1.split_once(' ')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(message: &str) -> Option<Cause> {
        cause_of(&Fault::unavailable(message))
    }

    #[test]
    fn the_errors_of_released_nodes_get_their_causes() {
        let redis = |kind: KnownError| Cause::Redis(kind.at("r:1"));
        for (message, cause) in [
            (
                "the lock nodes have no leader at the moment; n-2 has no connection to a majority",
                Cause::CutOff { node: "n-2".to_owned() },
            ),
            (
                "12 keys were deleted, then: Redis at r:1 did not answer: timed out",
                Cause::PartlyInvalidated { deleted: 12 },
            ),
            (
                "the restore was interrupted, and nothing was restored: the leader changed",
                Cause::RestoreInterrupted,
            ),
            ("Redis at r:1 did not answer: timed out", redis(KnownError::Silent)),
            ("Redis at r:1 cannot be reached: Connection refused", redis(KnownError::Unreachable)),
            ("Redis at r:1 denies this node access: NOPERM no", redis(KnownError::Forbidden)),
            (
                "Redis at r:1: the cluster uses format 4, but this version of dsd supports formats up to 3",
                redis(KnownError::LaterFormat),
            ),
            ("Redis at r:1 is full: OOM command not allowed", redis(KnownError::OutOfMemory)),
            ("Redis at r:1 may lose data: maxmemory-policy is lru", redis(KnownError::Evicts)),
            (
                "Redis at r:1 rejected a command of this node: CROSSSLOT Keys in request",
                redis(KnownError::ClusterMode),
            ),
            (
                "no sentinel knows the master \"m\": s:1: Connection refused",
                Cause::Redis(KnownError::NoMaster.at("")),
            ),
        ] {
            assert_eq!(read(message), Some(cause), "{message}");
        }
        let in_doubt = Fault::unknown("no answer").hint(IN_DOUBT);
        assert_eq!(cause_of(&in_doubt), Some(Cause::FormatInDoubt));
    }

    /// A released node may stand between two of today's.
    #[test]
    fn the_text_of_a_cause_is_read_back() {
        let cut_off = Cause::CutOff { node: "n-2".to_owned() };
        for cause in [cut_off, Cause::PartlyInvalidated { deleted: 7 }, Cause::RestoreInterrupted] {
            assert_eq!(read(&cause.to_string()), Some(cause));
        }
        for (kind, ..) in REDIS_PHRASES {
            let failure = redis_failure(&kind.at("r:1").to_string());
            assert_eq!(failure.map(|failure| failure.kind), Some(kind));
        }
        assert_eq!(format_pending_in(&format_pending(Format(3))), Some(Format(3)));
        assert_eq!(restored_count(&restored(7, 12, "jobs")), Some(12));
        assert_eq!(restored_count("restored the state of log index 7"), None);
    }

    #[test]
    fn names_are_not_taken_for_causes() {
        assert_eq!(read("sentinel-1 cannot reach sentinel-2:8001: connection refused"), None);
        assert_eq!(read("Redis-1 forwarded the request to maxmemory:8001: no reply"), None);
        let refusal = Fault::new(Code::NotOwner, format!("the lock \"n {CUT_OFF}\" is held"));
        assert_eq!(cause_of(&refusal), None);
    }
}
