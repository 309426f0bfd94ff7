//! What nodes report of themselves: their problems, and why other nodes have ended. Append only: these are sent.

use serde::{Deserialize, Serialize};

use crate::node::Role;
use crate::redis::errors::{KnownError, RedisFailure};
use crate::released_texts::redis_failure;

/// The check of a node that does not serve for a reason that has no check of its own.
pub const NOT_SERVING: &str = "DS-NET-014";

/// What a problem is about, seen from the node that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum About {
    /// The node itself.
    Node,
    /// Its Redis.
    Store,
    /// The nodes of its role.
    Group,
}

/// A problem with which a node keeps running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProblem {
    /// The check that it fails: `DS-RAFT-009`.
    pub check: String,
    /// Its subject.
    pub about: About,
    /// Something does not work; otherwise it is a warning.
    pub is_failure: bool,
    /// What is wrong, in the words of the part that has found it.
    pub cause: String,
    /// How to fix it; empty if the cause says so, or the fault is elsewhere.
    pub fix: String,
    /// For how long the node has had it.
    pub since_ms: u64,
}

impl NodeProblem {
    /// A failure of the node itself.
    #[doc(hidden)]
    pub fn failure(check: &str, cause: impl Into<String>, fix: impl Into<String>) -> Self {
        let (check, cause, fix) = (check.to_owned(), cause.into(), fix.into());
        Self { check, about: About::Node, is_failure: true, cause, fix, since_ms: 0 }
    }

    /// A warning about the node itself.
    #[doc(hidden)]
    pub fn warning(check: &str, cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { is_failure: false, ..Self::failure(check, cause, fix) }
    }

    /// The same about another subject.
    #[must_use]
    #[doc(hidden)]
    pub fn about(self, about: About) -> Self {
        Self { about, ..self }
    }

    /// Why the node waits for the other nodes of its role.
    #[doc(hidden)]
    pub fn waiting(cause: impl Into<String>) -> Self {
        Self::failure(NOT_SERVING, cause, "").about(About::Group)
    }

    /// A problem of which there is only a message: one of Redis, or of a node of an earlier version.
    #[doc(hidden)]
    pub fn of_message(message: &str) -> Self {
        if message.contains("another store") {
            return Self::failure("DS-REDIS-013", message, "").about(About::Group);
        }
        if message.contains("unique NODE_ID") {
            return Self::failure("DS-NET-006", message, "").about(About::Group);
        }
        redis_failure(message)
            .map_or_else(|| Self::waiting(message), |failure| Self::of_redis(&failure, message))
    }

    /// An error of Redis, with the message of the part that has met it.
    #[doc(hidden)]
    pub fn of_redis(failure: &RedisFailure, message: &str) -> Self {
        let RedisFailure { kind, server } = failure;
        let problem = Self::failure(kind.check(), message, kind.fix(server));
        // Without one of its Sentinels the node still serves.
        Self { is_failure: *kind != KnownError::SentinelRefuses, ..problem.about(About::Store) }
    }
}

/// Why a node has ended, or could not start, as it said itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Its NODE_ID, or `unnamed`.
    pub node: String,
    /// Its role.
    pub role: Role,
    /// The address that it had, or would have had.
    pub address: String,
    /// The reason, usually followed by advice.
    pub why: String,
    /// The time since.
    pub ms_ago: u64,
}

impl Departure {
    /// The name of a node whose NODE_ID is missing or not valid.
    #[doc(hidden)]
    pub const UNNAMED: &str = "unnamed";
    /// Precedes the reason in what other nodes say about the address.
    #[doc(hidden)]
    pub const ENDED: &str = "it ended";

    /// True if another process had its port or its DATA_DIR.
    #[doc(hidden)]
    pub fn is_displaced(why: &str) -> bool {
        ["cannot listen on", "is in use by another process"].iter().any(|text| why.contains(text))
    }
}

/// All that a node reports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SelfReport {
    /// Its present problems.
    pub problems: Vec<NodeProblem>,
    /// The last words of nodes that have not come back.
    pub departures: Vec<Departure>,
}

/// The words with which the advice in a message begins, in lower case.
const ADVICE: [&str; 19] = [
    "mount ",
    "set ",
    "stop ",
    "start ",
    "restore ",
    "free ",
    "give ",
    "check ",
    "raise ",
    "remove ",
    "change ",
    "run ",
    "save ",
    "chmod ",
    "config set ",
    "to move ",
    "if the other nodes ",
    "redis_host must ",
    "\"back up",
];

/// Splits a message into what is wrong and what to do. All messages of dsync have the two in that order.
pub fn cause_and_advice(message: &str) -> (&str, Option<&str>) {
    if let Some((cause, advice)) = message.split_once("; fix: ") {
        return (cause, Some(advice));
    }
    let split = message.char_indices().find_map(|(at, _)| {
        let (cause, rest) = message.split_at(at);
        let mark = ["; ", ": ", ". ", " ("].into_iter().find(|mark| rest.starts_with(mark))?;
        let advice = rest.get(mark.len()..)?;
        let begins = |word: &&str| {
            advice.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        let advice = if mark == " (" { advice.strip_suffix(')').unwrap_or(advice) } else { advice };
        ADVICE.iter().any(begins).then_some((cause, advice))
    });
    let (cause, advice) = split.map_or((message, None), |(cause, advice)| (cause, Some(advice)));
    (cause.split(". ").next().unwrap_or(cause), advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_split_from_the_cause() {
        for (message, cause, advice) in [
            ("knows no leader", "knows no leader", None),
            ("a: b (os error 28) (free space)", "a: b (os error 28)", Some("free space")),
            ("in use: stop it, or set X", "in use", Some("stop it, or set X")),
            ("damaged. Nothing was changed. Check it.", "damaged", Some("Check it.")),
            ("f:1: X: set twice; fix: keep one", "f:1: X: set twice", Some("keep one")),
            ("größe: ändern", "größe: ändern", None),
        ] {
            assert_eq!(cause_and_advice(message), (cause, advice));
        }
    }
}
