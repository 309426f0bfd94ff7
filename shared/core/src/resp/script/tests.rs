//! Runs the known scripts through the executor.

use super::{Script, recognise};
use crate::cache::eviction::Policy;
use crate::cache::stream::{Transaction, Write, WriteResult};
use crate::cache::testing::{Cache, key};
use crate::migrate::cache::ordered::script::{Counter, Meaning, Start, Word};
use crate::resp::call::Call;
use crate::resp::reply::Reply;

const FLEXIBLE: Meaning = Meaning::Count(Counter::rate_limiter_flexible(Start::IfNoTtl));
const EXPRESS: Meaning =
    Meaning::Count(Counter::express_rate_limit(Start::ResetIfNoTtlOrRequested));
const LIMITS: Meaning = Meaning::Count(Counter::LIMITS);

/// The state of the key after a script, and the script's reply.
#[derive(Debug)]
struct Done {
    reply: Reply,
    ttl_ms: Option<u64>,
    is_changed: bool,
    is_pinned: bool,
}

/// Runs a script on a key that was set with the arguments `before`, or is missing if they are empty.
fn run(meaning: Meaning, arguments: &str, before: &str) -> Done {
    let mut cache = Cache::new(Policy::Evict, 0);
    if !before.is_empty() {
        cache.run(&format!("set k {before}"));
    }
    let version = cache.machine.latest_version();
    let meaning = postcard::to_stdvec(&meaning).unwrap();
    let mut words: Vec<&[u8]> = vec![b"dsync.known", b"k", &meaning];
    words.extend(arguments.split_whitespace().map(str::as_bytes));
    let result = cache.write(Write::Transaction(Transaction::new([Call::new(0, &words)])));
    let WriteResult::Replies(mut replies) = result else { panic!("{result:?}") };
    Done {
        reply: replies.remove(0),
        ttl_ms: cache.machine.held(0, &key("k")).ttl_ms,
        is_changed: cache.machine.latest_version() > version,
        is_pinned: cache.machine.pinned_bytes() > 0,
    }
}

fn pair(sum: i64, left: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(sum), Reply::Integer(left)])
}

#[test]
fn counter_starts_its_window_only_when_its_script_does() {
    let cashews = Meaning::Count(Counter::CASHEWS);
    let running = "4 px 500";
    for (meaning, arguments, before, ttl_ms, reply) in [
        (LIMITS, "60 2", "", Some(60_000), Reply::Integer(2)),
        (LIMITS, "60 2", running, Some(500), Reply::Integer(6)),
        (cashews, "1 60", "", Some(60), Reply::Integer(1)),
        (cashews, "2 60", "", None, Reply::Integer(2)),
        (FLEXIBLE, "2 60", "", Some(60_000), pair(2, 60_000)),
        (FLEXIBLE, "2 60", running, Some(500), pair(6, 500)),
        (EXPRESS, "1 900", running, Some(900), pair(5, 900)),
    ] {
        let done = run(meaning, arguments, before);
        assert_eq!((done.ttl_ms, done.reply), (ttl_ms, reply), "{meaning:?} {arguments}");
    }
}

#[test]
fn counter_with_an_invalid_argument_changes_nothing() {
    for arguments in ["soon 1", "60 one", "60", "9223372036854775807 1"] {
        let done = run(LIMITS, arguments, "");
        assert!(!done.is_changed && matches!(done.reply, Reply::Error(_)), "{arguments}: {done:?}");
    }
}

#[test]
fn a_lock_is_pinned_but_a_counter_with_a_window_is_not() {
    for (meaning, arguments) in [(FLEXIBLE, "1 60"), (EXPRESS, "0 60000"), (LIMITS, "60 1")] {
        let done = run(meaning, arguments, "");
        assert_eq!((done.ttl_ms, done.is_pinned), (Some(60_000), false), "{meaning:?}");
    }
    assert!(run(Meaning::Take, "me 50", "").is_pinned);
    assert!(run(Meaning::SetAgain, "me 50", "me nx px 100").is_pinned);
}

#[test]
fn counter_without_a_ttl_is_reset_only_by_scripts_that_do_so() {
    for (meaning, arguments, sum) in [(EXPRESS, "0 60000", 1), (FLEXIBLE, "1 60", 0)] {
        assert_eq!(run(meaning, arguments, "-1").reply, pair(sum, 60_000));
    }
}

#[test]
fn lock_script_changes_a_key_only_for_its_owner() {
    let mine = "me px 100";
    for (meaning, ms) in [
        (Meaning::Extend(true), 150),
        (Meaning::RenewOrTake, 50),
        (Meaning::RenewIfPositive, 50),
        (Meaning::RenewOrPersist, 50_000),
        (Meaning::StatusIfOwned(Word::Pexpire), 50),
    ] {
        assert_eq!(run(meaning, "me 50 0", mine).ttl_ms, Some(ms), "{meaning:?}");
        assert!(!run(meaning, "you 50 0", mine).is_changed, "{meaning:?}");
    }
    for meaning in [Meaning::Take, Meaning::TakeOrReenter, Meaning::ReleaseOrMissing, Meaning::Swap]
    {
        assert!(!run(meaning, "you 50 0", mine).is_changed, "{meaning:?}");
    }
}

#[test]
fn redis_manual_counter_is_recognised_with_any_name_and_window() {
    let text = "local n = redis.call('INCR', KEYS[1]) \
                if n == 1 then redis.call('EXPIRE', KEYS[1], 30) end return n";
    let run = |text: String| {
        let Script::OnKey(meaning) = recognise(text.as_bytes())? else { return None };
        let done = run(meaning, "5", "");
        Some((done.ttl_ms, done.reply))
    };
    for (from, to, ms, reply) in [
        ("local n", "local n n", 30_000, Reply::Integer(1)),
        ("if n", "if tonumber(n)", 30_000, Reply::Integer(1)),
        ("30", "ARGV[1]", 5_000, Reply::Integer(1)),
        ("EXPIRE", "PEXPIRE", 30, Reply::Integer(1)),
        ("return n", "", 30_000, Reply::Nil),
    ] {
        assert_eq!(run(text.replace(from, to)), Some((Some(ms), reply)), "{to}");
    }
    let always = text.replace("if n == 1 then", "").replace("end", "");
    assert_eq!(run(always), Some((Some(30_000), Reply::Integer(1))));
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
    let (mine, missing) = ("me px 100", "");
    let both = Reply::Array(vec![Reply::bulk("me"), Reply::Integer(100)]);
    for (meaning, arguments, before, new_ttl_ms, reply) in [
        (Meaning::TakeOrSetAgain, "me 50 yes", missing, Some(50), Reply::OK),
        (Meaning::TakeOrSetAgain, "me 50 no", missing, None, Reply::Nil),
        (Meaning::TakeOrSetAgain, "me 50 no", mine, Some(50), Reply::OK),
        (Meaning::TakeOrSetAgain, "you 50 yes", mine, None, Reply::Nil),
        (Meaning::TakeWithStatus, "me 50", missing, Some(50), Reply::OK),
        (Meaning::TakeWithStatus, "me 50", mine, None, Reply::Nil),
        (Meaning::SetAgain, "me 50", mine, Some(50), Reply::Integer(1)),
        (Meaning::Prolong, "me 50", mine, Some(150), Reply::Integer(1)),
        (Meaning::Prolong, "you 50", mine, None, Reply::Integer(0)),
        (Meaning::TimeLeftOr(-3), "me", mine, None, Reply::Integer(100)),
        (Meaning::TimeLeftOr(-3), "you", mine, None, Reply::Integer(-3)),
        (Meaning::ValueAndTime, "", mine, None, both),
    ] {
        let done = run(meaning, arguments, before);
        let found = (done.is_changed.then_some(done.ttl_ms), done.reply);
        assert_eq!(found, (new_ttl_ms.map(Some), reply), "{meaning:?} {arguments}");
    }
}
