use super::counter::{Counter, Start};
use super::{Meaning, Script, ScriptCall, recognise};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, Outcome, Value};
use crate::resp::plan::{Held, Plan, plan_after_read, plan_for_unwatched_key, plan_without_read};
use crate::resp::reply::Reply;
use crate::resp::step::Step;

const FLEXIBLE: Meaning = Meaning::Count(Counter::rate_limiter_flexible(Start::IfNoTtl));
const EXPRESS: Meaning =
    Meaning::Count(Counter::express_rate_limit(Start::ResetIfNoTtlOrRequested));
const LIMITS: Meaning = Meaning::Count(Counter::LIMITS);

fn call(meaning: Meaning, arguments: &str) -> [Step; 1] {
    let arguments = arguments.split_whitespace().map(|word| word.as_bytes().into()).collect();
    [Step::Script(ScriptCall { meaning, arguments })]
}

fn value(text: &str) -> Value {
    Value { bytes: text.as_bytes().into(), ..Value::default() }
}

fn existing_key(text: &str, ttl_ms: Option<u64>) -> Held {
    Held { value: Some(value(text)), version: 7, ttl_ms, ..Held::default() }
}

fn increment(by: i64, expiry: Expiry) -> Edit {
    Edit { expiry, ..Edit::new(EditKind::Increment(by)) }
}

fn reply(plan: Plan, outcome: Outcome) -> Reply {
    plan.replies(Some(outcome)).unwrap().unwrap().remove(0)
}

fn pair(sum: i64, left: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(sum), Reply::Integer(left)])
}

#[test]
fn a_counter_that_returns_its_sum_needs_no_read() {
    for (counter, arguments, edit) in [
        (Counter::LIMITS, "60 2", increment(2, Expiry::AfterIfNone(60_000))),
        (Counter::CASHEWS, "1 60", increment(1, Expiry::AfterIfNone(60))),
        (Counter::CASHEWS, "2 60", increment(2, Expiry::Kept)),
    ] {
        let plan = plan_without_read(&call(Meaning::Count(counter), arguments), 0).unwrap();
        assert_eq!(plan.edit, Some(edit));
        assert_eq!(reply(plan.clone(), Outcome::NotANumber), Reply::not_an_integer());
        assert_eq!(reply(plan, Outcome::Number(9)), Reply::Integer(9));
    }
    for arguments in ["0 1", "-1 1", "soon 1", "60 one", "60", "9223372036854775807 1"] {
        assert_eq!(plan_without_read(&call(LIMITS, arguments), 0), None, "{arguments}");
    }
}

#[test]
fn counter_that_returns_its_ttl_is_incremented_without_a_version_check() {
    let steps = call(FLEXIBLE, "2 60");
    assert_eq!(plan_without_read(&steps, 0), None);
    for (read, sum, left) in [
        (Held::default(), 8, 60_000),
        (existing_key("4", Some(500)), 8, 500),
        (existing_key("4", Some(500)), 2, 60_000),
        (existing_key("0", Some(500)), 2, 500),
    ] {
        let plan = plan_for_unwatched_key(&steps, read, 0);
        assert_eq!(plan.edit, Some(increment(2, Expiry::AfterIfNone(60_000))));
        assert_eq!(reply(plan, Outcome::Number(sum)), pair(sum, left));
    }
    let renewed = plan_for_unwatched_key(&call(EXPRESS, "1 900"), existing_key("4", Some(500)), 0);
    assert_eq!(renewed.edit, Some(increment(1, Expiry::After(900))));
    assert_eq!(reply(renewed, Outcome::Number(5)), pair(5, 900));

    let endless =
        plan_for_unwatched_key(&[Step::Add(2), Step::TimeLeft(1)], existing_key("4", None), 0);
    assert_eq!(endless.edit, Some(increment(2, Expiry::Kept)));
    let replies = endless.replies(Some(Outcome::Number(8))).unwrap().unwrap();
    assert_eq!(Reply::Array(replies), pair(8, -1));
}

#[test]
fn watched_counter_keeps_its_version_check_and_is_not_stored_as_a_lock() {
    for steps in [call(FLEXIBLE, "1 60"), call(EXPRESS, "0 60000"), call(LIMITS, "60 1")] {
        let edit = plan_after_read(&steps, existing_key("4", Some(500)), 0).edit.unwrap();
        assert_eq!((edit.condition, edit.expiry), (Condition::Version(7), Expiry::Kept));
        let edit = plan_after_read(&steps, Held::default(), 0).edit.unwrap();
        assert_eq!((edit.kind, edit.expiry), (EditKind::Store(value("1")), Expiry::After(60_000)));
    }
}

#[test]
fn counter_without_a_ttl_is_reset_only_by_scripts_that_do_so() {
    for (steps, sum) in [(call(EXPRESS, "0 60000"), 1), (call(FLEXIBLE, "1 60"), 0)] {
        let plan = plan_for_unwatched_key(&steps, existing_key("-1", None), 0);
        assert_eq!(reply(plan, Outcome::Set), pair(sum, 60_000));
    }
}

#[test]
fn redis_manual_counter_is_recognised_with_any_name_and_window() {
    let text = "local n = redis.call('INCR', KEYS[1]) \
                if n == 1 then redis.call('EXPIRE', KEYS[1], 30) end return n";
    let run = |text: String| {
        let Script::OnKey(meaning) = recognise(text.as_bytes())? else { return None };
        let plan = plan_without_read(&call(meaning, "5"), 0).unwrap();
        Some((plan.edit.clone().unwrap().expiry, reply(plan, Outcome::Number(3))))
    };
    for (from, to, ms, reply) in [
        ("local n", "local n n", 30_000, Reply::Integer(3)),
        ("if n", "if tonumber(n)", 30_000, Reply::Integer(3)),
        ("30", "ARGV[1]", 5_000, Reply::Integer(3)),
        ("EXPIRE", "PEXPIRE", 30, Reply::Integer(3)),
        ("return n", "", 30_000, Reply::Nil),
    ] {
        assert_eq!(run(text.replace(from, to)), Some((Expiry::AfterIfNone(ms), reply)), "{to}");
    }
    let always = text.replace("if n == 1 then", "").replace("end", "");
    assert_eq!(run(always), Some((Expiry::After(30_000), Reply::Integer(3))));
    for (from, to) in [
        ("== 1", "== 2"),
        ("if n", "if m"),
        ("30", "30 * 2"),
        ("30", "30, 'XX'"),
        ("[1], 30", "[2], 30"),
        ("return n", "return n > 5"),
        ("end return n", "return n end"),
    ] {
        assert_eq!(run(text.replace(from, to)), None, "{to}");
    }
}

#[test]
fn a_lock_is_taken_if_missing_and_renewed_only_by_its_owner() {
    let mine = || existing_key("me", Some(100));
    let missing = Held::default;
    let taken = || Some((EditKind::Set(value("me")), Expiry::After(50)));
    let renewed = |ms| Some((EditKind::Touch, Expiry::After(ms)));
    let both = Reply::Array(vec![Reply::bulk("me"), Reply::Integer(100)]);
    for (meaning, arguments, read, change, answer) in [
        (Meaning::TakeOrSetAgain, "me 50 yes", missing(), taken(), Reply::OK),
        (Meaning::TakeOrSetAgain, "me 50 no", missing(), None, Reply::Nil),
        (Meaning::TakeOrSetAgain, "me 50 no", mine(), renewed(50), Reply::OK),
        (Meaning::TakeOrSetAgain, "you 50 yes", mine(), None, Reply::Nil),
        (Meaning::TakeWithStatus, "me 50", missing(), taken(), Reply::OK),
        (Meaning::TakeWithStatus, "me 50", mine(), None, Reply::Nil),
        (Meaning::SetAgain, "me 50", mine(), renewed(50), Reply::Integer(1)),
        (Meaning::Prolong, "me 50", mine(), renewed(150), Reply::Integer(1)),
        (Meaning::Prolong, "you 50", mine(), None, Reply::Integer(0)),
        (Meaning::TimeLeftOr(-3), "me", mine(), None, Reply::Integer(100)),
        (Meaning::TimeLeftOr(-3), "you", mine(), None, Reply::Integer(-3)),
        (Meaning::ValueAndTime, "", mine(), None, both),
    ] {
        let plan = plan_after_read(&call(meaning, arguments), read, 0);
        let edit = plan.edit.clone().map(|edit| (edit.kind, edit.expiry));
        assert_eq!((edit, reply(plan, Outcome::Set)), (change, answer), "{meaning:?} {arguments}");
    }
}
