//! Structured descriptions of problems and their fixes.
//!
//! The doctor's rules match on [`Condition`] and [`FixKind`], so that messages can be reworded.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::phrases::BEFORE_FIX;
use crate::compat::record::Record;
use crate::node::ClusterId;

/// The node conditions that the doctor's rules need to distinguish.
///
/// This enum is sent over the wire, so only append variants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Any other condition, including one added by a later version.
    #[default]
    Other,
    /// The node was asked to stop.
    Stopped,
    /// The node cannot listen on its address.
    CannotListen {
        /// Whether another process is using the port.
        is_in_use: bool,
    },
    /// Another process is using the node's DATA_DIR.
    DataDirInUse,
    /// The node's DATA_DIR contains another node's data.
    DataDirOfNode {
        /// The NODE_ID stored in the directory.
        node: String,
    },
    /// A system call on a file in the node's DATA_DIR failed.
    FileError {
        /// Whether the error was "permission denied".
        is_denied: bool,
    },
    /// The node started empty, although its data still exists in another directory.
    DataLeftBehind {
        /// The cluster that the old data belongs to.
        cluster: ClusterId,
    },
    /// The node's log or state differs from the majority's.
    Diverged,
    /// The node's state differs from another member's.
    StateDiffers {
        /// The NODE_ID of the other member.
        member: String,
    },
    /// Redis does not answer the node, and the reason is unknown.
    StoreSilent,
    /// The node has problems that the caller is not allowed to see.
    Hidden,
    /// The node has encountered two different clusters for the same role.
    TwoClusters,
    /// The node was removed from its Raft group.
    Removed,
    /// Packets between the node and another member are lost.
    LosesPackets {
        /// The NODE_ID of the other member.
        member: String,
    },
}

impl Condition {
    /// Returns whether the node could not bind its address or found its DATA_DIR in use.
    pub const fn is_address_or_data_dir_unavailable(&self) -> bool {
        matches!(self, Self::CannotListen { .. } | Self::DataDirInUse)
    }
}

/// How a fix takes effect. The doctor uses this to adapt the instructions to containers.
///
/// This enum is sent over the wire, so only append variants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FixKind {
    /// The action needs no follow-up step.
    #[default]
    Complete,
    /// The action changes a setting of a running node, which must then be restarted.
    Restart,
    /// The action repairs a node that has exited, which must then be started.
    Start,
    /// The action is performed on the Redis server.
    InRedis,
    /// The action changes one Redis setting, and the change lasts only until Redis restarts.
    RedisSetting {
        /// The name of the setting, such as `maxmemory-policy`.
        name: String,
        /// The new value, such as `noeviction`.
        value: String,
    },
}

/// Instructions for fixing a problem.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Fix {
    /// The action that the operator should take.
    pub action: String,
    /// How the action takes effect.
    #[record(tag = 1, since = 4)]
    pub kind: FixKind,
    /// A note shown in parentheses after the action, such as when it does not apply. May be empty.
    #[record(tag = 2, since = 4)]
    pub caveat: String,
}

impl Fix {
    /// Creates a fix.
    pub fn new(kind: FixKind, action: impl Into<String>) -> Self {
        Self { action: action.into(), kind, caveat: String::new() }
    }

    /// Creates a fix that changes a setting and requires a restart of the node.
    pub fn restart(action: impl Into<String>) -> Self {
        Self::new(FixKind::Restart, action)
    }

    /// Creates a fix for a node that has exited and must be started afterwards.
    pub fn start(action: impl Into<String>) -> Self {
        Self::new(FixKind::Start, action)
    }

    /// Prefixes the action with the name of the node that it applies to.
    #[must_use]
    pub fn at(self, node: &str) -> Self {
        Self { action: format!("{node}: {}", self.action), ..self }
    }
}

impl From<String> for Fix {
    fn from(action: String) -> Self {
        Self::new(FixKind::Complete, action)
    }
}

impl From<&str> for Fix {
    fn from(action: &str) -> Self {
        Self::new(FixKind::Complete, action)
    }
}

impl fmt::Display for Fix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.action)?;
        f.write_str(match self.kind {
            FixKind::Complete | FixKind::InRedis => "",
            FixKind::Restart => "; then restart it",
            FixKind::Start => "; then start it",
            FixKind::RedisSetting { .. } => ", and the same in redis.conf or on its command line",
        })?;
        if self.caveat.is_empty() { Ok(()) } else { write!(f, " ({})", self.caveat) }
    }
}

/// Describes a node's problem, or the reason why the node exits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record, thiserror::Error)]
#[record(reply)]
#[error("{message}")]
pub struct Explanation {
    /// The full message, as it is logged.
    pub message: String,
    /// A short description of the problem, without details or advice.
    pub summary: String,
    /// The machine-readable condition that the doctor's rules match on.
    #[record(tag = 1, since = 4)]
    pub condition: Condition,
    /// The suggested fix, if one is known.
    #[record(tag = 2, since = 4, nested)]
    pub fix: Option<Fix>,
}

impl Explanation {
    /// Creates an explanation that has only a summary.
    pub fn new(summary: impl Into<String>) -> Self {
        let summary = summary.into();
        Self { message: summary.clone(), summary, condition: Condition::Other, fix: None }
    }

    /// Sets the machine-readable condition that the doctor's rules match on.
    #[must_use]
    pub fn with_condition(self, condition: Condition) -> Self {
        Self { condition, ..self }
    }

    /// Adds a sentence to the message.
    #[must_use]
    pub fn detail(self, sentence: &str) -> Self {
        Self { message: format!("{}. {sentence}", self.message), ..self }
    }

    /// Sets the fix, which only the doctor shows.
    #[must_use]
    pub fn fix(self, fix: impl Into<Fix>) -> Self {
        Self { fix: Some(fix.into()), ..self }
    }

    /// Sets the fix, and appends its action to the message.
    #[must_use]
    pub fn with_fix_in_message(self, fix: impl Into<Fix>) -> Self {
        let fix = fix.into();
        let message = format!("{}{BEFORE_FIX}{}", self.message, fix.action);
        Self { message, fix: Some(fix), ..self }
    }

    /// Prefixes the message and the summary with a consequence, as in "raft has stopped: …".
    #[must_use]
    pub fn with_consequence(self, consequence: &str) -> Self {
        let message = format!("{consequence}: {}", self.message);
        Self { message, summary: format!("{consequence}: {}", self.summary), ..self }
    }

    /// Serializes the explanation in its wire format.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).unwrap_or_default()
    }

    /// Deserializes the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Applies `edit` to every string in the explanation, for example to mask or truncate them.
    #[must_use]
    pub fn map_texts(mut self, edit: impl Fn(&str) -> String) -> Self {
        let mut texts = vec![&mut self.message, &mut self.summary];
        if let Condition::DataDirOfNode { node: name }
        | Condition::StateDiffers { member: name }
        | Condition::LosesPackets { member: name } = &mut self.condition
        {
            texts.push(name);
        }
        if let Some(Fix { action, kind, caveat }) = &mut self.fix {
            texts.extend([action, caveat]);
            if let FixKind::RedisSetting { name, value } = kind {
                texts.extend([name, value]);
            }
        }
        for text in texts {
            *text = edit(text);
        }
        self
    }
}

impl From<String> for Explanation {
    fn from(summary: String) -> Self {
        Self::new(summary)
    }
}

impl From<&str> for Explanation {
    fn from(summary: &str) -> Self {
        Self::new(summary)
    }
}
