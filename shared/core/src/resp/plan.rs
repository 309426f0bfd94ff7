//! Turns the steps on one key into one change of the cache.
//!
//! If the cache has the change itself, or the steps do not depend on what the key holds, it is sent at once:
//! [`without_reading`]. Otherwise the key is read, and the result is written on condition of the version that was
//! read: [`after_reading`]. The caller tries again if somebody was faster.

use std::sync::Arc;

use super::reply::{Failure, Reply};
use super::step::{End, SetReply, Slot, Step, When, Written};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, Outcome, Value};

/// A key, as it was read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Held {
    /// Its value, if it exists.
    pub value: Option<Value>,
    /// Its version.
    pub version: u64,
    /// Its time to live.
    pub ttl_ms: Option<u64>,
    /// When it expires, in milliseconds since 1970, if a client has named that moment.
    pub moment: Option<i64>,
}

impl Held {
    /// The condition that the key is still as it was read.
    pub const fn unchanged(&self) -> Condition {
        if self.value.is_some() { Condition::Version(self.version) } else { Condition::Absent }
    }
}

/// What steps come to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The change, if there is one.
    pub edit: Option<Edit>,
    /// When the key expires after it, if a client has named that moment.
    pub moment: Option<i64>,
    replies: Replies,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Replies {
    /// Those of all steps, if the change is made.
    Known(Vec<Reply>),
    /// The outcome of the change is the reply to the only step.
    OfOutcome(SetReply),
}

impl Plan {
    /// The replies to the steps, given the outcome of the change; `None`: the key was changed since it was read.
    ///
    /// # Errors
    /// The store has refused the change.
    pub fn replies(self, outcome: Option<Outcome>) -> Result<Option<Vec<Reply>>, Failure> {
        let reply = match (self.replies, outcome) {
            (Replies::Known(all), None | Some(Outcome::Set | Outcome::Deleted(_))) => {
                return Ok(Some(all));
            }
            (Replies::Known(_), Some(Outcome::Unmet(_))) => return Ok(None),
            (Replies::OfOutcome(reply), Some(Outcome::Set)) => reply.of(true, None),
            (Replies::OfOutcome(reply), Some(Outcome::Unmet(_))) => reply.of(false, None),
            (_, Some(Outcome::Deleted(existed))) => Reply::count(existed),
            (_, Some(Outcome::Number(sum))) => Reply::Integer(sum),
            (_, Some(Outcome::NotANumber)) => Reply::not_an_integer(),
            (_, Some(Outcome::Overflow)) => Reply::overflow(),
            (_, Some(Outcome::Full { .. } | Outcome::NoRoom(_))) => return Err(Failure::Full),
            (_, None | Some(Outcome::StaleFence(_) | Outcome::Superseded)) => {
                return Err(Failure::Unknown(format!("the cache has answered {outcome:?}")));
            }
        };
        Ok(Some(vec![reply]))
    }
}

/// Whether this step leaves a key the same whatever it held, and answers the same.
pub(super) fn replaces(step: &Step) -> bool {
    matches!(step, Step::Set(_, When::Always, end, SetReply::Status) if *end != End::Kept)
}

/// The plan for steps that need no read. `now_ms`: the time since 1970.
pub fn without_reading(steps: &[Step], now_ms: i64) -> Option<Plan> {
    match steps {
        [first, ..] if replaces(first) => {
            let mut plan = after_reading(steps, Held::default(), now_ms);
            let edit = plan.edit.take().unwrap_or_else(|| Edit::new(EditKind::Delete));
            Some(Plan { edit: Some(Edit { condition: Condition::Always, ..edit }), ..plan })
        }
        [only] => native(only, now_ms),
        _ => None,
    }
}

fn native(step: &Step, now_ms: i64) -> Option<Plan> {
    let (kind, when, end, reply) = if let Step::Set(bytes, when, end, reply) = step {
        let value = Value { bytes: bytes.clone(), tags: Arc::default() };
        (EditKind::Set(value), when, *end, *reply)
    } else if let Step::Delete(when) = step {
        (EditKind::Delete, when, End::Kept, SetReply::Number)
    } else if let Step::Add(by) = step {
        (EditKind::Increment(*by), &When::Always, End::Kept, SetReply::Number)
    } else if let Step::Expire(end, conditions) = step
        && conditions.is_empty()
    {
        (EditKind::Touch, &When::Always, *end, SetReply::Number)
    } else {
        return None;
    };
    let condition = match when {
        When::Always => Condition::Always,
        When::Absent => Condition::Absent,
        When::Present => Condition::Present,
        When::Equal(_) | When::Different(_) => return None,
    };
    let expiry = match end.ttl_ms(now_ms) {
        Some(0) => return None,
        Some(ms) => Expiry::After(ms),
        None if end == End::Kept => Expiry::Kept,
        None => Expiry::Never,
    };
    let edit = Some(Edit { kind, condition, expiry, fence: None });
    let plan = Plan { edit, moment: end.moment(), replies: Replies::OfOutcome(reply) };
    (reply != SetReply::Previous).then_some(plan)
}

/// The plan for steps on a key that was read. `now_ms`: the time since 1970.
pub fn after_reading(steps: &[Step], held: Held, now_ms: i64) -> Plan {
    let condition = held.unchanged();
    let Held { value, ttl_ms, moment, .. } = held;
    let (bytes, tags) = value.map(|value| (value.bytes, value.tags)).unzip();
    // A key that is read in its last millisecond is still there.
    let ttl_ms = ttl_ms.filter(|_| bytes.is_some()).map(|ms| ms.max(1));
    let mut slot = Slot { value: bytes, ttl_ms, moment, now_ms, ..Slot::default() };
    let replies = steps.iter().map(|step| slot.apply(step).unwrap_or_else(|error| error)).collect();
    let expiry = match slot.ttl_ms {
        None => Expiry::Never,
        Some(ms) if slot.has_new_end => Expiry::After(ms),
        Some(_) => Expiry::Kept,
    };
    let kind = match (slot.value, slot.written) {
        (None, _) => tags.map(|_| EditKind::Delete),
        (Some(_), Written::Nothing) => slot.has_new_end.then_some(EditKind::Touch),
        (Some(bytes), written) => {
            let tags = tags.filter(|_| written == Written::Edited).unwrap_or_default();
            Some(EditKind::Set(Value { bytes, tags }))
        }
    };
    let edit = kind.map(|kind| Edit { kind, condition, expiry, fence: None });
    Plan { edit, moment: slot.moment, replies: Replies::Known(replies) }
}
