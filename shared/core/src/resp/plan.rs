//! Turns the steps on one key into one change of the cache.
//!
//! With ordered writes, the state machine has the key and calls [`in_store`]. The other functions
//! are for the directory. If the cache supports the change natively, or the steps do not depend on
//! the key's value, the change is sent immediately ([`plan_without_read`]). Otherwise the key is
//! read, and the result is written only if the version is unchanged ([`plan_after_read`]). The caller
//! retries if another write came first.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::number::parse_strict_integer;
use super::reply::{Failure, Reply};
use super::script::{Increment, Meaning, ScriptCall};
use super::step::{End, IfTtl, SetReply, Slot, Step, When, Written};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, Outcome, TTL_STORED_MAX_MS, VALUE_MAX, Value};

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

/// The single change that implements all steps on one key, and how to derive the reply to each
/// step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The change, if there is one.
    pub edit: Option<Edit>,
    /// When the key expires after the change, if a client has set an absolute time.
    pub moment: Option<i64>,
    /// The total size of the values that the steps computed, in bytes.
    computed: usize,
    replies: Replies,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Replies {
    /// The replies to all steps, which are valid if the change is applied.
    Known(Vec<Reply>),
    /// The outcome of the change is the reply to the only step.
    OfOutcome(SetReply),
    /// Two replies, if the key holds a number: the result of `INCRBY`, then this integer for the
    /// following step.
    OfCounter(i64),
    /// The replies to `INCRBY` and `EXPIRE NX`. If `INCRBY` returns this value, the key is new, so
    /// `EXPIRE NX` reports that it set a TTL.
    OfWindow(Option<i64>),
    /// The reply to django-redis' `incr` script: the new value, or nil if the key is missing.
    OfSum,
    /// The reply to a rate limiter's counter script.
    OfScript(Increment),
    /// The steps are refused, because they compute too much data.
    TooLarge,
}

impl Plan {
    /// Returns the approximate memory used by the plan's replies and its computed value.
    pub fn bytes(&self) -> usize {
        let replies = if let Replies::Known(all) = &self.replies { &all[..] } else { &[] };
        self.computed.min(VALUE_MAX) + Reply::deduplicated_bytes(replies)
    }

    /// Returns the replies to the steps, given the outcome of the change. Returns `None` if nothing
    /// was done, and the key must be read.
    ///
    /// # Errors
    /// The store has refused the change.
    pub fn replies(self, outcome: Option<Outcome>) -> Result<Option<Vec<Reply>>, Failure> {
        let reply = match (self.replies, outcome) {
            (Replies::Known(all), None | Some(Outcome::Set | Outcome::Deleted(_))) => {
                return Ok(Some(all));
            }
            (Replies::OfScript(increment), Some(Outcome::Number(sum))) => increment.reply(sum),
            (Replies::OfCounter(second), Some(Outcome::Number(sum))) => {
                return Ok(Some(vec![Reply::Integer(sum), Reply::Integer(second)]));
            }
            (Replies::OfWindow(first_sum), Some(Outcome::Number(sum))) => {
                return Ok(Some(vec![Reply::Integer(sum), Reply::count(first_sum == Some(sum))]));
            }
            (Replies::OfSum, Some(Outcome::Unmet(_))) => Reply::Nil,
            (Replies::Known(_), Some(Outcome::Unmet(_)))
            | (
                Replies::OfCounter(_) | Replies::OfWindow(_) | Replies::OfSum,
                Some(Outcome::NotANumber | Outcome::Overflow),
            ) => {
                return Ok(None);
            }
            (Replies::TooLarge, _) => {
                return Err(Failure::Refused(format!(
                    "the transaction rewrites its value too often: at most {COMPUTED_MAX} bytes may be written in total"
                )));
            }
            (Replies::OfOutcome(reply), Some(Outcome::Set)) => reply.into_reply(true, None),
            (Replies::OfOutcome(reply), Some(Outcome::Unmet(_))) => reply.into_reply(false, None),
            (_, Some(Outcome::Deleted(existed))) => Reply::count(existed),
            (_, Some(Outcome::Number(sum))) => Reply::Integer(sum),
            (_, Some(Outcome::NotANumber)) => Reply::not_an_integer(),
            (_, Some(Outcome::Overflow)) => Reply::overflow_error(),
            (_, Some(Outcome::Full { .. } | Outcome::NoRoom(_) | Outcome::PinsFull)) => {
                return Err(Failure::Full);
            }
            (
                _,
                None | Some(Outcome::StaleFence(_) | Outcome::Superseded | Outcome::BeingRemoved),
            )
            | (
                Replies::OfCounter(_)
                | Replies::OfWindow(_)
                | Replies::OfSum
                | Replies::OfScript(_),
                Some(Outcome::Set | Outcome::Unmet(_)),
            ) => {
                return Err(Failure::Unknown(format!(
                    "unexpected reply from the cache: {outcome:?}"
                )));
            }
        };
        Ok(Some(vec![reply]))
    }
}

/// Returns whether neither the result nor the reply of `step` depends on the key's previous state.
pub(super) fn is_blind_write(step: &Step) -> bool {
    matches!(step, Step::Set(_, When::Always, end, SetReply::Status) if *end != End::Kept)
}

/// Returns whether `edit` unconditionally replaces both the value and the expiry of its key.
pub fn is_full_overwrite(edit: &Edit) -> bool {
    let is_new_end = matches!(edit.expiry, Expiry::Never | Expiry::After(_));
    matches!(edit.kind, EditKind::Set(_)) && edit.condition == Condition::Always && is_new_end
}

/// Plans the steps without reading the key. Returns `None` if the key must be read first. `now_ms`
/// is the time since 1970.
pub fn plan_without_read(steps: &[Step], now_ms: i64) -> Option<Plan> {
    match steps {
        [first, ..] if is_blind_write(first) || matches!(steps, [Step::TooLong(_)]) => {
            Some(evaluate(steps, Held::default(), Condition::Always, now_ms))
        }
        // This is a rate limiter. With a read and a conditional write, its clients would constantly
        // lose races.
        [Step::Add(by), expire @ Step::Expire(..)] => {
            let plan = plan_native_edit(expire, now_ms).filter(|plan| plan.moment.is_none())?;
            let edit = plan.edit.map(|edit| Edit { kind: EditKind::Increment(*by), ..edit });
            Some(Plan { edit, moment: None, computed: 0, replies: Replies::OfCounter(1) })
        }
        [Step::Script(call)] => Increment::from_call(call, now_ms)
            .filter(|it| !it.needs_read())
            .map(plan_increment)
            .or_else(|| plan_incr_script(call)),
        [only] => plan_native_edit(only, now_ms),
        _ => None,
    }
}

/// Plans django-redis' `incr` script as a native increment. A read followed by a conditional write
/// would constantly lose races between clients.
fn plan_incr_script(call: &ScriptCall) -> Option<Plan> {
    let Meaning::Increment(must_exist) = call.meaning else { return None };
    let by = parse_strict_integer(call.arguments.first()?.as_slice())?;
    let condition = if must_exist { Condition::Present } else { Condition::Always };
    let edit = Some(Edit { condition, ..Edit::new(EditKind::Increment(by)) });
    Some(Plan { edit, moment: None, computed: 0, replies: Replies::OfSum })
}

fn plan_native_edit(step: &Step, now_ms: i64) -> Option<Plan> {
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
    let plan = Plan {
        edit,
        moment: end.absolute_expiry_ms(),
        computed: 0,
        replies: Replies::OfOutcome(reply),
    };
    (reply != SetReply::Previous).then_some(plan)
}

/// Returns the plan for steps on a key that was read. `now_ms` is the time since 1970.
pub fn plan_after_read(steps: &[Step], held: Held, now_ms: i64) -> Plan {
    let condition = held.unchanged_condition();
    evaluate(steps, held, condition, now_ms)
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
    let plan = if steps.first().is_some_and(is_blind_write) {
        evaluate(steps, Held::default(), Condition::Always, now_ms)
    } else {
        plan_after_read(steps, held, now_ms)
    };
    let Replies::Known(replies) = plan.replies else { return None };
    let exact =
        plan.edit.as_ref().zip(plan.moment).and_then(|(it, at)| with_absolute_expiry(it, at));
    // An attempt to change a missing key cancels its load, because the source has changed.
    let cancel_load = (is_missing && steps.iter().any(Step::may_store_value))
        .then(|| Edit::new(EditKind::Delete));
    let overwrites =
        steps.iter().any(|step| matches!(step, Step::Set(_, When::Always | When::Present, ..)));
    let edit = exact.or(plan.edit).or(cancel_load);
    Some(Evaluation { edit, overwrites, replies, computed: plan.computed })
}

/// Like [`plan_after_read`], for a key that is not under `WATCH`. Where possible, a rate limiter's
/// counter is then incremented without a version check, so that it cannot lose a race.
pub fn plan_for_unwatched_key(steps: &[Step], held: Held, now_ms: i64) -> Plan {
    plan_rate_limiter(steps, &held, now_ms).unwrap_or_else(|| plan_after_read(steps, held, now_ms))
}

fn plan_rate_limiter(steps: &[Step], held: &Held, now_ms: i64) -> Option<Plan> {
    let number = || {
        held.value.as_ref().map_or(Some(0), |value| parse_strict_integer(value.bytes.as_slice()))
    };
    match steps {
        [Step::Script(call)] => {
            let mut increment = Increment::from_call(call, now_ms)?;
            if held.value.is_some() {
                // The scripts differ in how they treat a key without a TTL, so such a key falls
                // back to `plan_after_read`.
                increment.seen = Some((number()?, held.ttl_ms?));
            }
            Some(plan_increment(increment))
        }
        [Step::Add(by), Step::Expire(end @ End::In(1..), conditions)]
            if conditions == &[IfTtl::None] && held.value.is_some() == held.ttl_ms.is_some() =>
        {
            let before = number().filter(|before| before.checked_add(*by).is_some())?;
            let expiry = Expiry::AfterIfNone(end.ttl_ms(now_ms)?);
            let edit = Some(Edit { expiry, ..Edit::new(EditKind::Increment(*by)) });
            let first_sum = (held.value.is_none() || before != 0).then_some(*by);
            Some(Plan { edit, moment: None, computed: 0, replies: Replies::OfWindow(first_sum) })
        }
        // The rate-limiter-flexible library sends these steps for a limit without a window.
        [add @ Step::Add(by), Step::TimeLeft(_)] if held.ttl_ms.is_none() => {
            number()?.checked_add(*by)?;
            Some(Plan { replies: Replies::OfCounter(-1), ..plan_native_edit(add, now_ms)? })
        }
        _ => None,
    }
}

fn plan_increment(increment: Increment) -> Plan {
    let edit = Edit { expiry: increment.expiry, ..Edit::new(EditKind::Increment(increment.by)) };
    Plan { edit: Some(edit), moment: None, computed: 0, replies: Replies::OfScript(increment) }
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
            return Plan { edit: None, moment: None, computed: 0, replies: Replies::TooLarge };
        }
    }
    let expiry = match slot.ttl_ms {
        None => Expiry::Never,
        Some(ms) if slot.has_new_end => Expiry::After(ms),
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
    Plan { edit, moment: slot.moment, computed: slot.computed, replies: Replies::Known(replies) }
}

/// Returns the change that removes the old value, if these steps were meant to replace or delete it
/// and have failed.
pub fn stale_value_cleanup(steps: &[Step], failure: Option<&Failure>) -> Option<Edit> {
    let last = steps.iter().rfind(|step| step.replaces_or_removes_value())?;
    let evict = Edit::new(EditKind::Remove { up_to: u64::MAX, if_evictable: true });
    let is_too_long = matches!(last, Step::TooLong(_));
    let Some(failure) = failure else { return is_too_long.then_some(evict) };
    if !failure.is_outage() {
        return (*failure == Failure::Full).then_some(evict);
    }
    // An unconditional delete needs no cleanup, because the cache finishes it automatically.
    if steps == [Step::Delete(When::Always)] || !steps.iter().any(Step::is_removal) {
        return None;
    }
    let ends_with_delete = steps.last().is_some_and(Step::is_removal) && !is_too_long;
    Some(if ends_with_delete { Edit::new(EditKind::Delete) } else { evict })
}

/// Returns `edit` with its relative TTL replaced by the absolute expiry time `moment`, or `None` if
/// it has no relative TTL or `moment` is out of range.
pub fn with_absolute_expiry(edit: &Edit, moment: i64) -> Option<Edit> {
    let moment = u64::try_from(moment).ok().filter(|moment| *moment <= TTL_STORED_MAX_MS)?;
    matches!(edit.expiry, Expiry::After(_))
        .then(|| Edit { expiry: Expiry::At(moment), ..edit.clone() })
}
