//! What is wrong and how to fix it, as data. Rules decide by [`Condition`] and [`FixKind`], never by the texts.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::node::ClusterId;
use crate::record::Record;
use crate::released_texts::doctor::{BEFORE_FIX, PERSIST};

/// The conditions that some rule tells from the others. Append only: these are sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Any other, also one of a later version.
    #[default]
    Other,
    /// The node was asked to stop.
    Stopped,
    /// It cannot listen at its address.
    CannotListen {
        /// Another process has the port.
        is_in_use: bool,
    },
    /// Another process has its DATA_DIR.
    DataDirInUse,
    /// Its DATA_DIR has the data of another node.
    DataDirOfNode {
        /// The NODE_ID in it.
        node: String,
    },
    /// A system call on a file in its DATA_DIR has failed.
    FileError {
        /// The process lacks the permission.
        is_denied: bool,
    },
    /// It began empty, although its data is still in another folder.
    DataLeftBehind {
        /// The cluster of that data.
        cluster: ClusterId,
    },
    /// Its log or its state is not that of the majority.
    Diverged,
    /// Its state differs from that of another member.
    StateDiffers {
        /// The NODE_ID of that member.
        member: String,
    },
    /// Its Redis does not answer, for no known reason.
    StoreSilent,
    /// It has problems that the caller may not see.
    Hidden,
    /// It has met two clusters of one role.
    TwoClusters,
    /// It was removed from its Raft group.
    Removed,
}

impl Condition {
    /// True if another process had the node's port or its DATA_DIR.
    pub const fn is_displaced(&self) -> bool {
        matches!(self, Self::CannotListen { .. } | Self::DataDirInUse)
    }
}

/// How the action of a fix takes effect, which differs in a container. Append only: these are sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FixKind {
    /// The action says all.
    #[default]
    Complete,
    /// It changes a setting of a node that runs.
    Restart,
    /// It mends a node that has ended.
    Start,
    /// It changes something in Redis.
    InRedis,
    /// It changes one setting of Redis, until Redis is restarted.
    RedisSetting {
        /// `maxmemory-policy`.
        name: String,
        /// `noeviction`.
        value: String,
    },
}

/// How to fix something.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Fix {
    /// What to do.
    pub action: String,
    /// How that takes effect.
    #[record(tag = 1, since = 4)]
    pub kind: FixKind,
    /// When to do something else instead.
    #[record(tag = 2, since = 4)]
    pub caveat: String,
}

impl Fix {
    /// Creates a fix.
    pub fn new(kind: FixKind, action: impl Into<String>) -> Self {
        Self { action: action.into(), kind, caveat: String::new() }
    }

    /// A change of a setting, after which the node must be restarted.
    pub fn restart(action: impl Into<String>) -> Self {
        Self::new(FixKind::Restart, action)
    }

    /// A change after which a node that has ended can be started.
    pub fn start(action: impl Into<String>) -> Self {
        Self::new(FixKind::Start, action)
    }

    /// The same, with the name of its node.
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
            FixKind::RedisSetting { .. } => PERSIST,
        })?;
        if self.caveat.is_empty() { Ok(()) } else { write!(f, " ({})", self.caveat) }
    }
}

/// What is wrong with a node: a problem, or why it ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record, thiserror::Error)]
#[record(reply)]
#[error("{message}")]
pub struct Explanation {
    /// The whole text, as it is logged and as released programs get it.
    pub message: String,
    /// What is wrong, without details and advice.
    pub summary: String,
    /// What rules know of it.
    #[record(tag = 1, since = 4)]
    pub condition: Condition,
    /// How to fix it, if that is known here.
    #[record(tag = 2, since = 4, nested)]
    pub fix: Option<Fix>,
}

impl Explanation {
    /// Creates one that has only a summary.
    pub fn new(summary: impl Into<String>) -> Self {
        let summary = summary.into();
        Self { message: summary.clone(), summary, condition: Condition::Other, fix: None }
    }

    /// Sets the condition.
    #[must_use]
    pub fn of(self, condition: Condition) -> Self {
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

    /// Sets the fix, and ends the message with it.
    #[must_use]
    pub fn advise(self, fix: impl Into<Fix>) -> Self {
        let fix = fix.into();
        let message = format!("{}{BEFORE_FIX}{}", self.message, fix.action);
        Self { message, fix: Some(fix), ..self }
    }

    /// Begins it with its consequence: "raft has stopped: …".
    #[must_use]
    pub fn leading_to(self, consequence: &str) -> Self {
        let message = format!("{consequence}: {}", self.message);
        Self { message, summary: format!("{consequence}: {}", self.summary), ..self }
    }

    /// Its bytes as on the wire.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_allocvec(self).unwrap_or_default()
    }

    /// Reads [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Edits every text in it, to mask or to shorten them.
    #[must_use]
    pub fn map_texts(mut self, edit: impl Fn(&str) -> String) -> Self {
        let mut texts = vec![&mut self.message, &mut self.summary];
        if let Condition::DataDirOfNode { node: name } | Condition::StateDiffers { member: name } =
            &mut self.condition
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
