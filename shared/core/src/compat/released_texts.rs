//! Message texts that earlier versions parse, and parsers for the messages of those versions.
//!
//! Up to format 3, errors had no [`Cause`], and programs recognised them by their text. These texts
//! must therefore not change. An error from such a node is assigned its cause here when it arrives.
//! All other messages may be reworded.

pub mod doctor;

use std::fmt;

use crate::access::Right;
use crate::compat::format::Format;
use crate::protocol::error::Cause;
use crate::protocol::fault::{Code, Fault};
use crate::redis::errors::{KnownError, RedisFailure};

/// The text after the node name when a node is cut off. Gateways do not retry such errors.
pub(crate) const CUT_OFF: &str = "has no connection to a majority";
/// The text after the number of deleted keys in a partial invalidation. `dsctl` continues as long
/// as that number grows.
pub(crate) const DELETED_THEN: &str = " keys were deleted, then";
/// The hint shown when it is unknown whether a format was activated.
pub(crate) const IN_DOUBT: &str = "the format may still become active, so going back to the earlier \
    version is no longer safe: start what is down with this version, and finish the upgrade again";
/// The start of the error message for an interrupted restore.
pub(crate) const RESTORE_INTERRUPTED: &str =
    "the restore was interrupted, and nothing was restored";
/// The text before the quoted name of an unknown parameter. When the Python client sees it, the
/// client omits the parameter if it is optional.
pub(crate) const UNKNOWN_PARAMETER: &str = "unknown parameter ";
/// The text before the path in an unknown-route error. The Python client searches that path for the
/// prefix of its address.
pub(crate) const NO_ROUTE: &str = "there is no ";
/// The text after the format number when a format upgrade is in a node's log but not committed.
const PENDING: &str = " is in the log, but not committed: it becomes active when a majority has \
    it, so going back to the earlier version is no longer safe";

/// The phrase with which a node identifies itself to Redis clients.
pub const NOT_REDIS: &str = "a dsync node, not Redis";
/// The error that a node with a secret returns to a Redis client that connects without TLS.
pub const CLOSED: &str =
    "this cluster is closed: connect by TLS (rediss://), with a token as password";

/// The text before the server address in most Redis errors. Gateways hide such errors from tokens
/// that are limited to a prefix.
pub const REDIS_AT: &str = "Redis at ";
/// The Redis errors that the doctor recognises by dsync's wording, each with the text before and
/// after the server address.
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
/// The text before the policy name when Redis is configured to evict data.
pub const REDIS_EVICTS: &str = "maxmemory-policy is";
/// The text after the version number when Redis is too old.
pub const REDIS_TOO_OLD: &str = "dsync needs 6.2";
/// The text before a node's highest supported format when the node encounters a newer one.
const LATER_FORMAT: &str = "supports formats up to";
/// Further phrases that identify an error from an earlier release as a Redis error.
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
            None => write!(f, "{REDIS_AT}{server} {}", kind.description()),
        }
    }
}

/// Infers the cause of an error from its text, for nodes of format 3 or lower.
pub fn infer_cause_from_text(fault: &Fault) -> Option<Cause> {
    let message = fault.message.as_str();
    // Errors with other codes quote the caller's input, which could match a phrase by accident.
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
        .or_else(|| parse_redis_failure(message).map(Cause::Redis))
}

/// Parses a message from an earlier release as a Redis failure. Returns `None` for other errors.
pub fn parse_redis_failure(message: &str) -> Option<RedisFailure> {
    let kind = match_redis_phrase(message)?;
    let kind = if message.contains(LATER_FORMAT) { KnownError::LaterFormat } else { kind };
    let server = message.split_once(REDIS_AT).and_then(|(_, rest)| rest.split(' ').next());
    // If two kinds match, use the one declared first, as earlier versions do.
    let kind = KnownError::find(message).map_or(kind, |quoted| quoted.min(kind));
    Some(kind.at(server.unwrap_or_default().trim_end_matches([':', ','])))
}

fn match_redis_phrase(message: &str) -> Option<KnownError> {
    let phrases = REDIS_PHRASES.iter().filter(|(_, before, after)| {
        message.split_once(before).is_some_and(|(_, rest)| rest.contains(after))
    });
    let others = REDIS_OTHERS.iter().filter(|(_, words)| message.contains(words));
    phrases.map(|(kind, ..)| *kind).chain(others.map(|(kind, _)| *kind)).min()
}

/// Returns whether this RESP error contains a phrase that identifies the server as a dsync node.
pub fn is_error_from_dsync_node(message: &str) -> bool {
    message.contains(NOT_REDIS) || message.contains(CLOSED)
}

/// Returns the problem that a node reports while the upgrade to `format` is in its log but not
/// committed.
pub fn pending_upgrade_message(format: Format) -> String {
    format!("format {format}{PENDING}")
}

/// Extracts the format from a message built by [`pending_upgrade_message`].
pub fn parse_pending_upgrade(problem: &str) -> Option<Format> {
    problem.strip_prefix("format ")?.strip_suffix(PENDING)?.parse().ok().map(Format)
}

/// Returns the caller identity for the token called `name`. Nodes of all versions derive request
/// ids and session owners from this text.
pub fn named_token_identity(name: impl fmt::Display) -> String {
    format!("token {name}")
}

/// Returns the caller identity for a token that is derived from the cluster's secret.
pub fn derived_token_identity(right: Right) -> String {
    format!("the cluster's {right} token")
}

/// Returns the error stored with a job that exceeded its time limit. The Django backend recognises
/// this text.
pub fn time_limit_message(limit_ms: u64) -> String {
    format!("the time limit of {limit_ms} ms was exceeded")
}

/// Formats the reply to a restore of log index `index`. `what` names the unit of `count`, such as
/// "jobs".
pub fn format_restore_reply(index: u64, count: u64, what: &str) -> String {
    format!("restored the state of log index {index}: {count} {what} came back")
}

/// Extracts the count from a reply built by [`format_restore_reply`]. Returns `None` if the reply
/// is from a version that reports no count.
pub fn parse_restored_count(reply: &str) -> Option<u64> {
    reply.split_once(": ")?.1.split_once(' ')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn infer_cause_of_message(message: &str) -> Option<Cause> {
        infer_cause_from_text(&Fault::unavailable(message))
    }

    #[test]
    fn causes_are_inferred_from_error_texts_of_released_nodes() {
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
            assert_eq!(infer_cause_of_message(message), Some(cause), "{message}");
        }
        let in_doubt = Fault::unknown("no answer").hint(IN_DOUBT);
        assert_eq!(infer_cause_from_text(&in_doubt), Some(Cause::FormatInDoubt));
    }

    /// An error between two current nodes may pass through an older node, which keeps only the
    /// text.
    #[test]
    fn cause_round_trips_through_its_text() {
        let cut_off = Cause::CutOff { node: "n-2".to_owned() };
        for cause in [cut_off, Cause::PartlyInvalidated { deleted: 7 }, Cause::RestoreInterrupted] {
            assert_eq!(infer_cause_of_message(&cause.to_string()), Some(cause));
        }
        for (kind, ..) in REDIS_PHRASES {
            let failure = parse_redis_failure(&kind.at("r:1").to_string());
            assert_eq!(failure.map(|failure| failure.kind), Some(kind));
        }
        assert_eq!(parse_pending_upgrade(&pending_upgrade_message(Format(3))), Some(Format(3)));
        assert_eq!(parse_restored_count(&format_restore_reply(7, 12, "jobs")), Some(12));
        assert_eq!(parse_restored_count("restored the state of log index 7"), None);
    }

    #[test]
    fn node_and_lock_names_are_not_mistaken_for_causes() {
        assert_eq!(
            infer_cause_of_message("sentinel-1 cannot reach sentinel-2:8001: connection refused"),
            None
        );
        assert_eq!(
            infer_cause_of_message("Redis-1 forwarded the request to maxmemory:8001: no reply"),
            None
        );
        let refusal = Fault::new(Code::NotOwner, format!("the lock \"n {CUT_OFF}\" is held"));
        assert_eq!(infer_cause_from_text(&refusal), None);
    }
}
