//! Turns the steps on one key into one change of the cache.

use super::step::{End, SetReply, Slot, Step, When, Written};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::{Expiry, Held};
use crate::cache::op::{Condition, TTL_STORED_MAX_MS, Value};
use crate::resp::reply::Reply;

/// Maximum total size of the values that the steps of one change may compute, because the node does
/// nothing else meanwhile.
pub(crate) const COMPUTED_MAX: usize = 16 * 1024 * 1024;

/// The single change that implements all steps on one key, and the reply to each step.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Plan {
    /// The change, if there is one.
    edit: Option<Edit>,
    /// The total size of the values that the steps computed, in bytes.
    computed: usize,
    /// `None` if the steps are refused, because they compute too much data.
    replies: Option<Vec<Reply>>,
}

/// Returns whether neither the result nor the reply of `step` depends on the key's previous state.
fn is_blind_write(step: &Step) -> bool {
    matches!(step, Step::Set(_, When::Always, end, SetReply::Status) if *end != End::Kept)
}

/// The effect of steps on a key that cannot change concurrently.
#[derive(Debug)]
pub(crate) struct Evaluation {
    /// The change, if there is one.
    pub(crate) edit: Option<Edit>,
    /// Whether the new value does not depend on the old one.
    pub(crate) overwrites: bool,
    /// The reply to each step.
    pub(crate) replies: Vec<Reply>,
    /// The total size of the values that the steps computed, in bytes.
    pub(crate) computed: usize,
}

/// Evaluates steps on a key in the store. Returns `None` if the values that they compute exceed
/// `COMPUTED_MAX`.
pub(crate) fn in_store(steps: &[Step], held: Held, now_ms: i64) -> Option<Evaluation> {
    let is_missing = held.value.is_none();
    let plan = if steps.first().is_some_and(is_blind_write) {
        evaluate(steps, Held::default(), Condition::Always, now_ms)
    } else {
        let condition = held.unchanged_condition();
        evaluate(steps, held, condition, now_ms)
    };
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
