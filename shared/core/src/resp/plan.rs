//! Turns the steps on one key into one change of the cache.
//!
//! The state machine has the key, and calls [`in_store`]. Steps that are too large for a log entry
//! are planned by the node that received them, which sends only the resulting edit. That edit is
//! conditional on the version that the node has read, unless the steps do not depend on it.

use serde::{Deserialize, Serialize};

use super::reply::{Failure, Reply};
use super::step::{End, SetReply, Slot, Step, When, Written};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, TTL_STORED_MAX_MS, VALUE_MAX, Value};

/// Maximum total size of the values that the steps of one change may compute, because the node does
/// nothing else meanwhile.
pub(crate) const COMPUTED_MAX: usize = 16 * 1024 * 1024;

/// The state of a key at the time it was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Held {
    /// The value, if the key exists.
    pub value: Option<Value>,
    /// The version of the key.
    pub version: u64,
    /// The remaining time to live, if the key expires.
    pub ttl_ms: Option<u64>,
    /// When the key expires, in milliseconds since 1970, if a client has set an absolute time.
    pub moment: Option<i64>,
}

impl Held {
    /// Returns the approximate size in a reply.
    pub fn size(&self) -> usize {
        const OVERHEAD: usize = 64;
        OVERHEAD
            + self.value.as_ref().map_or(0, |value| {
                let tags: usize = value.tags.iter().map(|tag| tag.as_str().len() + 4).sum();
                value.bytes.as_slice().len() + tags
            })
    }

    /// Returns the condition that the key has not changed since it was read.
    pub const fn unchanged_condition(&self) -> Condition {
        if self.value.is_some() { Condition::Version(self.version) } else { Condition::Absent }
    }
}

/// The single change that implements all steps on one key, and the reply to each step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The change, if there is one.
    pub edit: Option<Edit>,
    /// The total size of the values that the steps computed, in bytes.
    computed: usize,
    /// `None` if the steps are refused, because they compute too much data.
    replies: Option<Vec<Reply>>,
}

impl Plan {
    /// Returns the approximate memory used by the plan's replies and its computed value.
    pub fn bytes(&self) -> usize {
        let replies = self.replies.as_deref().unwrap_or_default();
        self.computed.min(VALUE_MAX) + Reply::deduplicated_bytes(replies)
    }

    /// Returns the replies to the steps, which are valid if the change is applied.
    ///
    /// # Errors
    /// The steps compute too much data. The plan then has no change.
    pub fn replies(self) -> Result<Vec<Reply>, Failure> {
        self.replies.ok_or_else(|| {
            Failure::Refused(format!(
                "the transaction rewrites its value too often: at most {COMPUTED_MAX} bytes may be written in total"
            ))
        })
    }
}

/// Returns whether neither the result nor the reply of `step` depends on the key's previous state.
fn is_blind_write(step: &Step) -> bool {
    matches!(step, Step::Set(_, When::Always, end, SetReply::Status) if *end != End::Kept)
}

/// Returns the plan for steps on a key that was read. `now_ms` is the time since 1970.
pub fn plan_after_read(steps: &[Step], held: Held, now_ms: i64) -> Plan {
    let condition = held.unchanged_condition();
    evaluate(steps, held, condition, now_ms)
}

/// Like [`plan_after_read`], for a key that is not under `WATCH`. If the first step overwrites the
/// key, the change is unconditional, so that it cannot lose a race.
pub fn plan_for_unwatched_key(steps: &[Step], held: Held, now_ms: i64) -> Plan {
    if steps.first().is_some_and(is_blind_write) {
        evaluate(steps, Held::default(), Condition::Always, now_ms)
    } else {
        plan_after_read(steps, held, now_ms)
    }
}

/// The effect of steps on a key that cannot change concurrently.
#[derive(Debug)]
pub struct Evaluation {
    /// The change, if there is one.
    pub edit: Option<Edit>,
    /// Whether the new value does not depend on the old one.
    pub overwrites: bool,
    /// The reply to each step.
    pub replies: Vec<Reply>,
    /// The total size of the values that the steps computed, in bytes.
    pub computed: usize,
}

/// Evaluates steps on a key in the store. Returns `None` if the values that they compute exceed
/// `COMPUTED_MAX`.
pub fn in_store(steps: &[Step], held: Held, now_ms: i64) -> Option<Evaluation> {
    let is_missing = held.value.is_none();
    let plan = plan_for_unwatched_key(steps, held, now_ms);
    let replies = plan.replies?;
    // An attempt to change a missing key cancels its load, because the source has changed.
    let cancel_load = (is_missing && steps.iter().any(Step::may_store_value))
        .then(|| Edit::new(EditKind::Delete));
    let overwrites =
        steps.iter().any(|step| matches!(step, Step::Set(_, When::Always | When::Present, ..)));
    let edit = plan.edit.or(cancel_load);
    Some(Evaluation { edit, overwrites, replies, computed: plan.computed })
}

fn evaluate(steps: &[Step], held: Held, condition: Condition, now_ms: i64) -> Plan {
    let Held { value, ttl_ms, moment, .. } = held;
    let (bytes, tags) = value.map(|value| (value.bytes, value.tags)).unzip();
    // A key that is read in the last millisecond of its TTL has not expired yet.
    let ttl_ms = ttl_ms.filter(|_| bytes.is_some()).map(|ms| ms.max(1));
    let mut slot = Slot { value: bytes, ttl_ms, moment, now_ms, ..Slot::default() };
    let mut replies = Vec::with_capacity(steps.len());
    for step in steps {
        replies.push(slot.apply(step).unwrap_or_else(|error| error));
        if slot.computed > COMPUTED_MAX {
            return Plan { edit: None, computed: 0, replies: None };
        }
    }
    let moment = slot.moment.and_then(|at| u64::try_from(at).ok());
    let moment = moment.filter(|at| *at <= TTL_STORED_MAX_MS);
    let expiry = match slot.ttl_ms {
        None => Expiry::Never,
        Some(ms) if slot.has_new_end => moment.map_or(Expiry::After(ms), Expiry::At),
        Some(_) => Expiry::Kept,
    };
    let kind = match (slot.value, slot.written) {
        (None, Written::Nothing) => None,
        // Delete even a missing key, because that cancels its load.
        (None, _) => Some(EditKind::Delete),
        (Some(_), Written::Nothing) => slot.has_new_end.then_some(EditKind::Touch),
        (Some(bytes), written) => {
            let tags = tags.filter(|_| written == Written::Edited).unwrap_or_default();
            let looks_like_a_lock = condition == Condition::Absent && expiry != Expiry::Never;
            let kind =
                if looks_like_a_lock && !slot.is_taken { EditKind::Store } else { EditKind::Set };
            Some(kind(Value { bytes, tags }))
        }
    };
    let edit = kind.map(|kind| Edit { kind, condition, expiry, fence: None });
    Plan { edit, computed: slot.computed, replies: Some(replies) }
}

/// Returns the step that removes the old value, if `steps` were meant to replace or delete it and
/// have failed.
pub fn stale_value_cleanup(steps: &[Step], failure: Option<&Failure>) -> Option<Step> {
    const EVICT: Step = Step::TooLong(0);
    let last = steps.iter().rfind(|step| step.replaces_or_removes_value())?;
    let is_too_long = matches!(last, Step::TooLong(_));
    let Some(failure) = failure else { return is_too_long.then_some(EVICT) };
    if !failure.is_outage() {
        return (*failure == Failure::Full).then_some(EVICT);
    }
    let ends_with_delete = steps.last().is_some_and(Step::is_removal) && !is_too_long;
    Some(if ends_with_delete { Step::Delete(When::Always) } else { EVICT })
}
