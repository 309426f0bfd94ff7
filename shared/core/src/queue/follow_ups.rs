//! Remembers the tasks that could not send their follow-up.
//!
//! If Celery cannot send a task's retry or the next task of its chain, it logs the error and
//! deletes the task's message, which is the only record of the remaining work. The SQS gateway
//! makes that message a dead letter instead. The send and the deletion may reach different nodes,
//! and the store may be full or down, so each node keeps this table and tells the others of changes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::text::abridged;

/// How long a refusal is remembered. A worker deletes the message as soon as its task has failed.
const KEPT_MS: u64 = 600_000;
/// Maximum number of refusals. Beyond it, the oldest is forgotten.
const KEPT_MAX: usize = 10_000;
/// Maximum size of the reason for a refusal.
const REASON_MAX: usize = 400;

/// A hash of the id that an application has given a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskKey(u64);

impl TaskKey {
    /// Hashes the id of a task.
    pub fn new(id: &str) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(id.as_bytes()))
    }
}

/// A message that a running task sends. For a retry, both tasks are the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowUp {
    /// The running task.
    pub sender: TaskKey,
    /// The task in the message.
    pub task: TaskKey,
}

/// A change to the [`RefusedFollowUps`] of every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowUpNews {
    /// A follow-up was refused for this reason.
    Refused(FollowUp, String),
    /// The remaining work of this task is no longer at risk.
    Safe(TaskKey),
}

impl FollowUpNews {
    /// Reports a refusal, and shortens its reason.
    pub fn refused(follow_up: FollowUp, reason: &str) -> Self {
        Self::Refused(follow_up, abridged(reason, REASON_MAX))
    }
}

#[derive(Debug)]
struct Refusal {
    at_ms: u64,
    task: TaskKey,
    reason: String,
}

/// The latest refused follow-up of each task.
#[derive(Debug, Default)]
pub struct RefusedFollowUps {
    by_sender: BTreeMap<TaskKey, Refusal>,
    by_age: BTreeSet<(u64, TaskKey)>,
}

impl RefusedFollowUps {
    /// Applies a change.
    pub fn apply(&mut self, now_ms: u64, news: FollowUpNews) {
        match news {
            FollowUpNews::Refused(FollowUp { sender, task }, reason) => {
                self.remove(sender);
                self.by_sender.insert(sender, Refusal { at_ms: now_ms, task, reason });
                self.by_age.insert((now_ms, sender));
            }
            FollowUpNews::Safe(sender) => self.remove(sender),
        }
        self.expire(now_ms);
    }

    /// Forgets the refusals that are too old or too many.
    pub fn expire(&mut self, now_ms: u64) {
        while let Some(&(at_ms, sender)) = self.by_age.first()
            && (now_ms.saturating_sub(at_ms) > KEPT_MS || self.by_age.len() > KEPT_MAX)
        {
            self.remove(sender);
        }
    }

    fn remove(&mut self, sender: TaskKey) {
        if let Some(refusal) = self.by_sender.remove(&sender) {
            self.by_age.remove(&(refusal.at_ms, sender));
        }
    }

    /// Returns whether no refusal is remembered.
    pub fn is_empty(&self) -> bool {
        self.by_sender.is_empty()
    }

    /// Returns why a follow-up of this task was refused, if one was.
    pub fn reason(&self, sender: TaskKey) -> Option<&str> {
        self.by_sender.get(&sender).map(|refusal| refusal.reason.as_str())
    }

    /// Returns whether an accepted follow-up makes up for its sender's refusal: it is the refused
    /// one, or a retry, which will run the sender again.
    pub fn is_resolved_by(&self, FollowUp { sender, task }: FollowUp) -> bool {
        self.by_sender.get(&sender).is_some_and(|refusal| task == refusal.task || task == sender)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follow_up(sender: &str, task: &str) -> FollowUp {
        FollowUp { sender: TaskKey::new(sender), task: TaskKey::new(task) }
    }

    #[test]
    fn only_the_refused_task_or_a_retry_resolves_a_refusal() {
        let mut refused = RefusedFollowUps::default();
        refused.apply(0, FollowUpNews::refused(follow_up("charge", "receipt"), "full"));
        assert_eq!(refused.reason(TaskKey::new("charge")), Some("full"));
        assert!(refused.is_resolved_by(follow_up("charge", "receipt")));
        assert!(refused.is_resolved_by(follow_up("charge", "charge")));
        assert!(!refused.is_resolved_by(follow_up("charge", "error callback")));
        assert!(!refused.is_resolved_by(follow_up("other", "receipt")));
        refused.apply(1, FollowUpNews::Safe(TaskKey::new("charge")));
        assert!(refused.is_empty());
    }

    #[test]
    fn refusals_are_forgotten_by_age_and_by_count() {
        let mut refused = RefusedFollowUps::default();
        for (at_ms, sender) in (0..).zip(0..=KEPT_MAX) {
            refused.apply(at_ms, FollowUpNews::refused(follow_up(&sender.to_string(), "t"), ""));
        }
        let has = |refused: &RefusedFollowUps, id| refused.reason(TaskKey::new(id)).is_some();
        assert!(!has(&refused, "0") && has(&refused, "1"));
        refused.apply(KEPT_MS, FollowUpNews::refused(follow_up("1", "t"), "again"));
        refused.expire(2 * KEPT_MS);
        assert!(has(&refused, "1") && !has(&refused, "2"));
    }
}
