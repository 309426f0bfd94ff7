use super::counter::{Counter, Start};
use super::{Meaning, Script, ScriptCall, recognise};
use crate::cache::edit::EditKind;
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, Value};
use crate::resp::plan::{Held, Plan, plan_after_read};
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

fn reply(plan: Plan) -> Reply {
    plan.replies().unwrap().remove(0)
}

fn pair(sum: i64, left: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(sum), Reply::Integer(left)])
}

#[test]
fn counter_starts_its_window_only_when_its_script_does() {
    let cashews = Meaning::Count(Counter::CASHEWS);
    let running = || existing_key("4", Some(500));
    for (meaning, arguments, read, expiry, answer) in [
        (LIMITS, "60 2", Held::default(), Expiry::After(60_000), Reply::Integer(2)),
        (LIMITS, "60 2", running(), Expiry::Kept, Reply::Integer(6)),
        (cashews, "1 60", Held::default(), Expiry::After(60), Reply::Integer(1)),
        (cashews, "2 60", Held::default(), Expiry::Never, Reply::Integer(2)),
        (FLEXIBLE, "2 60", Held::default(), Expiry::After(60_000), pair(2, 60_000)),
        (FLEXIBLE, "2 60", running(), Expiry::Kept, pair(6, 500)),
        (EXPRESS, "1 900", running(), Expiry::After(900), pair(5, 900)),
    ] {
        let plan = plan_after_read(&call(meaning, arguments), read, 0);
        let changed = plan.edit.as_ref().map(|edit| edit.expiry);
        assert_eq!((changed, reply(plan)), (Some(expiry), answer), "{meaning:?} {arguments}");
    }
}

#[test]
fn counter_with_an_invalid_argument_changes_nothing() {
    for arguments in ["soon 1", "60 one", "60", "9223372036854775807 1"] {
        let plan = plan_after_read(&call(LIMITS, arguments), Held::default(), 0);
        assert_eq!(plan.edit, None, "{arguments}");
        assert!(matches!(reply(plan), Reply::Error(_)), "{arguments}");
    }
}

#[test]
fn counter_keeps_its_version_check_and_is_not_stored_as_a_lock() {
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
        let plan = plan_after_read(&steps, existing_key("-1", None), 0);
        assert_eq!(reply(plan), pair(sum, 60_000));
    }
}

#[test]
fn redis_manual_counter_is_recognised_with_any_name_and_window() {
    let text = "local n = redis.call('INCR', KEYS[1]) \
                if n == 1 then redis.call('EXPIRE', KEYS[1], 30) end return n";
    let run = |text: String| {
        let Script::OnKey(meaning) = recognise(text.as_bytes())? else { return None };
        let plan = plan_after_read(&call(meaning, "5"), Held::default(), 0);
        Some((plan.edit.clone().unwrap().expiry, reply(plan)))
    };
    for (from, to, ms, reply) in [
        ("local n", "local n n", 30_000, Reply::Integer(1)),
        ("if n", "if tonumber(n)", 30_000, Reply::Integer(1)),
        ("30", "ARGV[1]", 5_000, Reply::Integer(1)),
        ("EXPIRE", "PEXPIRE", 30, Reply::Integer(1)),
        ("return n", "", 30_000, Reply::Nil),
    ] {
        assert_eq!(run(text.replace(from, to)), Some((Expiry::After(ms), reply)), "{to}");
    }
    let always = text.replace("if n == 1 then", "").replace("end", "");
    assert_eq!(run(always), Some((Expiry::After(30_000), Reply::Integer(1))));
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
        assert_eq!((edit, reply(plan)), (change, answer), "{meaning:?} {arguments}");
    }
}
