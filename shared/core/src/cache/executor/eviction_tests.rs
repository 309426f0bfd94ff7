//! Tests of which keys are evicted, and of draining a cache that is full of data.

use crate::cache::command::{Command, CommandResult, Task};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::eviction::Policy;
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, Value};
use crate::cache::places::Places;
use crate::cache::stream::{Refusal, WriteResult};
use crate::cache::testing::{Cache, key, multi, set, through_snapshot};
use crate::compat::format::Format;
use crate::resp::reply::Reply;

const LIMIT: u64 = 50_000;

/// Returns whether the key `k` survives a write that needs its room, and being chosen by a node.
fn survives(mut cache: Cache) -> [bool; 2] {
    cache.machine = through_snapshot(&cache.machine);
    let mut full = cache.clone();
    full.input.limit = full.machine.used_bytes() + 100;
    full.write(full.change("other", 99, plain_set().into()));
    let version = cache.machine.held(0, &key("k")).version;
    cache.execute(Task::Evict(vec![(key("k"), version)]));
    [full, cache].map(|mut cache| cache.run("exists k") == Reply::Integer(1))
}

fn plain_set() -> Edit {
    Edit::new(EditKind::Set(Value { bytes: b"1"[..].into(), ..Value::default() }))
}

#[test]
fn a_key_of_a_redis_client_is_evicted_only_in_a_declared_place() {
    for line in ["set k 1", "setex k 600 1", "set k me nx px 5000", "incr k", "hset k a 1"] {
        for (places, is_kept) in [("", true), ("1,other", true), ("0", false), ("k", false)] {
            for is_declared_first in [true, false] {
                let mut cache = Cache::new(Policy::Evict, LIMIT);
                cache.declare(if is_declared_first { places } else { "0" });
                cache.run(line);
                cache.declare(places);
                assert_eq!(survives(cache), [is_kept; 2], "{line} in {places:?}");
            }
        }
    }
}

#[test]
fn only_a_plain_set_makes_a_cached_value() {
    let plain = plain_set;
    for (edit, is_kept) in [
        (plain(), false),
        (Edit { expiry: Expiry::After(5_000), ..plain() }, false),
        (Edit { expiry: Expiry::Kept, ..plain() }, true),
        (Edit { condition: Condition::Present, ..plain() }, true),
        (Edit { fence: Some(1), ..plain() }, true),
        (Edit::new(EditKind::Increment(1)), true),
        (Edit { expiry: Expiry::After(5_000), ..Edit::new(EditKind::Touch) }, false),
    ] {
        let mut cache = Cache::new(Policy::Evict, LIMIT);
        cache.write(cache.change("k", 1, plain().into()));
        cache.write(cache.change("k", 2, edit.clone().into()));
        assert_eq!(survives(cache), [is_kept; 2], "{edit:?}");
    }
    for line in ["append k 1", "set k 2", "incr k", "persist k"] {
        let mut cache = Cache::new(Policy::Evict, LIMIT);
        cache.write(cache.change("k", 1, Edit { expiry: Expiry::After(5_000), ..plain() }.into()));
        cache.run(line);
        assert_eq!(survives(cache), [true; 2], "{line}");
    }
}

#[test]
fn the_policy_refuse_evicts_nothing() {
    let mut cache = Cache::declared(LIMIT);
    cache.run("set k 1");
    cache.apply(vec![Command::SetPolicy { policy: Policy::Refuse, if_none: false }]);
    assert_eq!(survives(cache), [true; 2]);
}

#[test]
fn a_key_is_safe_as_soon_as_its_place_is_no_longer_declared() {
    let mut cache = Cache::declared(0);
    cache.fill("k", 20_000);
    cache.apply(vec![Command::Declare(Places::default())]);
    let chosen = ["k0", "k9999"].map(|it| (key(it), cache.machine.held(0, &key(it)).version));
    assert_eq!(cache.execute(Task::Evict(chosen.to_vec())), CommandResult::Evicted(0));
    let mut replica = Cache { machine: through_snapshot(&cache.machine), ..cache.clone() };
    for cache in [&mut cache, &mut replica] {
        cache.sweep();
        assert_eq!(cache.machine.usage(0).cached_bytes(), 0);
    }
}

/// Repeats a command until it is refused. Returns how often it ran, and the refusal.
fn fill(cache: &mut Cache, line: impl Fn(i64) -> String) -> (i64, Refusal) {
    let refusal = (0..2_000).find_map(|n| {
        let WriteResult::Refused(why) = cache.write(multi(&[line(n)])) else { return None };
        Some((n, why))
    });
    refusal.unwrap()
}

fn push(number: i64) -> String {
    format!("lpush queue {number:0100}")
}

#[test]
fn cached_values_give_way_to_data_until_none_is_left() {
    let mut cache = Cache::new(Policy::Evict, LIMIT);
    cache.declare("page");
    for n in 0..500 {
        assert_eq!(cache.run(&format!("hset page{n} html {n:0100}")), Reply::Integer(1));
        assert_eq!(cache.run(&format!("expire page{n} 600")), Reply::Integer(1));
    }
    let (count, refusal) = fill(&mut cache, push);
    assert!(matches!(refusal, Refusal::NoRoom(_)), "{refusal:?}");
    assert!(cache.machine.usage(0).data_bytes > LIMIT * 9 / 10);
    cache.fill("page", 200);
    assert_eq!(cache.run("llen queue"), Reply::Integer(count));
    assert!(cache.machine.used_bytes() <= LIMIT);
}

#[test]
fn cached_values_stay_within_their_own_limit_and_data_does_not() {
    let mut cache = Cache::new(Policy::Evict, 10 * LIMIT);
    cache.input.cached_limit = LIMIT;
    cache.declare("page");
    cache.fill("page", 1_000);
    cache.fill("data", 1_000);
    let usage = cache.machine.usage(0);
    assert!((LIMIT * 9 / 10..=LIMIT).contains(&usage.cached_bytes()), "{usage:?}");
    assert_eq!(usage.size.keys - usage.evictable, 1_000);
}

#[test]
fn a_full_cache_can_be_drained() {
    let ways: [&[&str]; 4] = [
        &["rpop queue"],
        &["lmove queue working right left"],
        &["rpoplpush queue working"],
        &["hset unacked job 1", "zadd deadlines 1 job", "rpop queue"],
    ];
    for policy in [Policy::Evict, Policy::Refuse] {
        for (take, has_full_disks) in ways.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let mut cache = Cache::new(policy, LIMIT / 2);
            let (count, _) = fill(&mut cache, push);
            cache.input.is_full = has_full_disks;
            for _ in 0..count {
                for lines in [take, &["lpop working", "hdel unacked job", "zrem deadlines job"]] {
                    let result = cache.write(multi(lines));
                    assert!(matches!(result, WriteResult::Replies(_)), "{lines:?}: {result:?}");
                }
            }
            assert!(count > 10);
            assert_eq!((cache.machine.used_bytes(), cache.machine.evicted), (0, 0), "{take:?}");
        }
    }
}

#[test]
fn a_worker_can_record_its_job_after_producers_have_refilled_the_cache() {
    for policy in [Policy::Evict, Policy::Refuse] {
        let mut cache = Cache::new(policy, LIMIT);
        fill(&mut cache, push);
        cache.run("rpop queue");
        fill(&mut cache, push);
        assert_eq!(cache.run("zadd deadlines 1 job"), Reply::Integer(1));
        assert_eq!(cache.run(&format!("hset unacked job {:0200}", 1)), Reply::Integer(1));
        assert_eq!(fill(&mut cache, push).0, 0);
    }
}

#[test]
fn a_worker_can_record_its_job_in_a_cache_that_hashes_have_filled() {
    let mut cache = Cache::new(Policy::Evict, LIMIT);
    cache.run("rpush queue first second");
    fill(&mut cache, |n| format!("hset records {n} {n:0100}"));
    cache.run("dsync.pop brpop queue 0");
    assert_eq!(cache.run(&format!("hset unacked job {:0500}", 1)), Reply::Integer(1));
}

#[test]
fn draining_cannot_grow_a_cache_without_bound() {
    for policy in [Policy::Evict, Policy::Refuse] {
        let mut cache = Cache::new(policy, LIMIT);
        fill(&mut cache, push);
        for n in 0..30 {
            cache.write(multi(&["rpop queue", &set(&format!("result{n}"), 2_000)]));
        }
        assert!((LIMIT..=LIMIT * 11 / 10).contains(&cache.machine.used_bytes()), "{policy:?}");
    }
}

#[test]
fn a_refused_transaction_changes_no_data_and_evicts_the_cached_values_that_it_outdates() {
    let mut cache = Cache::new(Policy::Evict, LIMIT);
    cache.declare("page");
    cache.run("mset balance 100 page old");
    let result = cache.write(multi(&["set balance 90", "set page new", &set("audit", 60_000)]));
    assert!(result.is_refused(), "{result:?}");
    assert_eq!([cache.run("get balance"), cache.run("get page")], [Reply::bulk("100"), Reply::Nil]);
}

#[test]
fn a_leader_of_format_7_finds_pins_on_locks_and_counters_but_not_on_pages() {
    for (lines, is_pinned) in [
        (&["set k me nx px 5000"][..], true),
        (&["set k me nx px 5000", "set k me xx px 5000"], true),
        (&["incr k"], true),
        (&["setex k 600 page"], false),
        (&["set k new nx ex 600", &set("k", 500)], false),
        (&["hset k html page", "expire k 600"], false),
    ] {
        let mut cache = Cache::new(Policy::Evict, LIMIT);
        cache.machine.set_format(Format(7));
        cache.write(multi(lines));
        assert_eq!(cache.machine.records.traits(&key("k")).is_pinned, is_pinned, "{lines:?}");
        assert_eq!(survives(cache), [true; 2], "{lines:?}");
    }
}

#[test]
fn a_restore_declares_only_what_the_backup_and_the_cluster_both_declare() {
    for (of_backup, own, expected) in
        [("1,2", Some("2,3"), "2"), ("", Some("1"), ""), ("1", Some(""), ""), ("1", None, "1")]
    {
        let [mut old, mut new] = [(); 2].map(|()| Cache::new(Policy::Evict, LIMIT));
        old.declare(of_backup);
        own.inspect(|places| new.declare(places));
        let restored = new.machine.restore_backup(old.machine.backup(0), 0).unwrap();
        assert_eq!(restored.declared_places().to_string(), expected);
    }
}
