//! Tests of limits, `WATCH`, request ids and making room. The helper also checks for every
//! write that both paces give the same proposal.

use super::{Pace, Source, TooSlow, execute};
use crate::cache::command::{Command, CommandResult, Task};
use crate::cache::eviction::Policy;
use crate::cache::op::{Action, Outcome, VALUE_MAX};
use crate::cache::stream::{Refusal, Transaction, Watch, Write, WriteResult};
use crate::cache::testing::{Cache, key, multi, set, through_snapshot, transaction};
use crate::resp::reply::Reply;

const LIMIT: u64 = 100_000;
const ADD: Action = Action::Increment { by: 1 };
/// Longer than request ids are remembered.
const FORGOTTEN_MS: u64 = 30_000;

#[test]
fn one_request_id_changes_each_key_once() {
    let mut cache = Cache::new(Policy::Evict, 0);
    for name in ["a", "b", "a", "b"] {
        cache.write(cache.change(name, 7, ADD));
    }
    assert_eq!([cache.run("get a"), cache.run("get b")], [Reply::bulk("1"), Reply::bulk("1")]);
}

#[test]
fn a_value_that_can_never_fit_evicts_no_other_key() {
    let mut cache = Cache::declared(LIMIT);
    cache.fill("k", 100);
    let results = cache.request(vec![multi(&["set a 1"]), multi(&[set("large", 200_000)])]);
    assert!(matches!(results[1], WriteResult::Refused(Refusal::NoRoom(_))), "{results:?}");
    assert_eq!(cache.machine.keys(), 101);
}

#[test]
fn a_refused_transaction_keeps_the_value_that_it_reads_and_deletes() {
    let mut cache = Cache::new(Policy::Evict, 0);
    for _ in 0..20 {
        cache.run(&format!("rpush buffer {}", "x".repeat(VALUE_MAX)));
    }
    cache.run("expire buffer 600");
    let result = cache.write(multi(&["lrange buffer 0 -1", "del buffer"]));
    assert_eq!(result, WriteResult::Refused(Refusal::RepliesTooLong));
    assert_eq!(cache.run("llen buffer"), Reply::Integer(20));
}

#[test]
fn a_large_transaction_is_invisible_until_its_last_piece() {
    let mut cache = Cache::new(Policy::Evict, 0);
    let lines: Vec<_> = (0..5).map(|n| set(&format!("k{n}"), VALUE_MAX)).collect();
    cache.outbox.submit(0, vec![multi(&lines)], 0, 0);
    let batch = cache.outbox.send(0).unwrap();
    let entries = cache.propose(&[Task::Write(batch)]).entries;
    let keys = entries.into_iter().map(|entry| {
        cache.apply(entry.commands);
        cache.machine = through_snapshot(&cache.machine);
        cache.machine.keys()
    });
    assert_eq!(keys.collect::<Vec<_>>(), [0, 0, 5]);
}

#[test]
fn a_key_that_a_large_transaction_renews_does_not_expire_between_its_pieces() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.run("set lock me px 100");
    let mut lines: Vec<_> = (0..5).map(|n| set(&format!("k{n}"), VALUE_MAX)).collect();
    lines.push("pexpire lock 60000".to_owned());
    cache.outbox.submit(0, vec![multi(&lines)], 0, 0);
    let batch = cache.outbox.send(0).unwrap();
    let entries = cache.propose(&[Task::Write(batch)]).entries;
    cache.wait(200);
    for entry in entries {
        cache.apply(entry.commands);
        assert!(!cache.machine.has_expired_record(&key("lock")));
    }
}

#[test]
fn a_transaction_beyond_a_limit_is_undone_but_the_writes_around_it_are_not() {
    let too_many_bytes = (0..33).map(|n| set(&format!("k{n}"), VALUE_MAX)).collect();
    let too_much_work = vec![format!("setrange large {} x", VALUE_MAX - 1); 1_000];
    for mut lines in [too_many_bytes, too_much_work] {
        let mut cache = Cache::new(Policy::Refuse, 0);
        cache.run("mset edited 1 deleted 1");
        lines.splice(0..0, ["append edited 2", "del deleted", "flushall"].map(String::from));
        let append = || multi(&["append edited 3"]);
        let results = cache.request(vec![append(), multi(&lines), append()]);
        assert!(
            matches!(results[1], WriteResult::Refused(Refusal::Aborted(_))),
            "{:?}",
            results[1]
        );
        // The gateway submits it again, unless it was in a later batch anyway.
        if results[2] == WriteResult::Deferred {
            cache.write(append());
        }
        assert_eq!(cache.run("get edited"), Reply::bulk("133"));
        assert_eq!(cache.machine.keys(), 2);
    }
}

#[test]
fn an_error_of_a_command_undoes_nothing_but_a_forbidden_key_undoes_all() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.write(multi(&["set a x", "incr a", "set b 1"]));
    let mut limited = transaction(&["set a yy", "set b 22"]);
    limited.rights.prefixes = Some(["a".to_owned()].into());
    let result = cache.write(Write::Transaction(limited));
    assert!(matches!(result, WriteResult::Refused(Refusal::Denied(_))), "{result:?}");
    assert_eq!([cache.length("a"), cache.length("b")], [Some(1), Some(1)]);
}

#[test]
fn a_long_transaction_needs_the_slow_pace() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.outbox.submit(0, vec![multi(&vec!["incr n"; 5_000])], 0, 0);
    let tasks = [Task::Write(cache.outbox.send(0).unwrap())];
    let quick = execute(Source::Held(&cache.machine), cache.input, &tasks, Pace::Quick);
    assert_eq!(quick.err(), Some(TooSlow));
    cache.send_all();
    assert_eq!(cache.run("get n"), Reply::bulk("5000"));
}

/// Returns a transaction that sets another key, and watches these keys from now on.
fn watching(cache: &Cache, names: &[&str]) -> Write {
    let watch = |name: &&str| {
        let held = cache.machine.held(cache.input.now_ms, &key(name));
        Watch { key: key(name), version: held.version, existed: held.value.is_some() }
    };
    let watched = names.iter().map(watch).collect();
    Write::Transaction(Transaction { watched, ..transaction(&["set result 1"]) })
}

#[test]
fn watch_notices_exactly_the_changes_of_its_keys() {
    for (lines, is_changed) in [
        (&["set other 1", "del other"][..], false),
        (&["del missing", "set a 2 nx", "persist b", "get a"], false),
        (&["set missing 1"], true),
        (&["set missing 1", "del missing"], true),
        (&["set a 1"], true),
        (&["expire b 5"], true),
        (&["del b"], true),
        (&["flushall"], true),
    ] {
        for is_same_entry in [false, true] {
            let mut cache = Cache::new(Policy::Evict, 0);
            cache.run("mset a 1 b 1 missing 1");
            cache.run("del missing");
            let watched = watching(&cache, &["a", "missing", "b"]);
            let mut writes: Vec<_> = lines.iter().map(|line| multi(&[line])).collect();
            if !is_same_entry {
                cache.request(std::mem::take(&mut writes));
            }
            writes.push(watched);
            let has_failed = cache.request(writes).pop() == Some(WriteResult::WatchFailed);
            let found = (has_failed, cache.length("result").is_none());
            assert_eq!(found, (is_changed, is_changed), "{lines:?}, {is_same_entry}");
        }
    }
}

#[test]
fn watch_notices_a_missing_key_that_was_set_and_has_vanished_in_any_way() {
    let ways: [fn(&mut Cache); 4] = [
        |cache| cache.wait(100),
        |cache| {
            cache.wait(1_000);
            cache.sweep();
        },
        |cache| drop(cache.run("flushall")),
        |cache| {
            cache.run("del k");
            cache.machine = through_snapshot(&cache.machine);
        },
    ];
    for (way, vanish) in ways.into_iter().enumerate() {
        let mut cache = Cache::new(Policy::Evict, 0);
        let watched = watching(&cache, &["k"]);
        cache.run("set k 1 px 100");
        vanish(&mut cache);
        assert_eq!(cache.write(watched), WriteResult::WatchFailed, "{way}");
    }
}

#[test]
fn a_repeated_change_gets_its_first_result_despite_other_changes() {
    let mut cache = Cache::new(Policy::Evict, 0);
    let writes = [1, 1, 2, 1].map(|id| cache.change("n", id, ADD));
    let expected =
        [1_u8, 1, 2, 1].map(|n| WriteResult::Changed(Outcome::Number(n.into()), n.into()));
    assert_eq!(cache.request(writes.to_vec()), expected);
    cache.wait(19_000);
    cache.run("del n");
    cache.machine = through_snapshot(&cache.machine);
    assert_eq!(cache.request(writes.to_vec()), expected);
    assert_eq!(cache.length("n"), None);
}

#[test]
fn a_delayed_change_runs_only_if_no_copy_can_have_been_forgotten() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.run("set untouched 0");
    let [copy, first_copy] =
        [("n", 1), ("untouched", 3)].map(|(name, id)| cache.change(name, id, ADD));
    cache.request(vec![copy.clone(), cache.change("n", 2, ADD)]);
    cache.wait(FORGOTTEN_MS);
    cache.sweep();
    assert_eq!(cache.machine.request_id_bytes(), 0);
    assert_eq!(cache.write(copy), WriteResult::Refused(Refusal::Expired));
    assert!(matches!(cache.write(first_copy), WriteResult::Changed(Outcome::Number(1), _)));
    let new = cache.change("n", 4, ADD);
    assert!(matches!(cache.write(new), WriteResult::Changed(Outcome::Number(3), _)));
}

/// Returns a full cache with 100 lasting keys, and 10 000 that have expired and are not swept yet.
fn full_of_expired_keys(policy: Policy) -> Cache {
    let mut cache = Cache::declared(0);
    cache.apply(vec![Command::SetPolicy { policy, if_none: false }]);
    cache.fill("lasting", 100);
    cache.request((0..10_000).map(|n| multi(&[format!("set k{n} 1 px 200")])).collect());
    cache.input.limit = cache.machine.used_bytes();
    cache.wait(200);
    cache
}

#[test]
fn expired_keys_make_room_before_any_key_is_evicted() {
    for policy in [Policy::Evict, Policy::Refuse] {
        let mut cache = full_of_expired_keys(policy);
        // This needs more expired keys than one transaction may remove, so it waits for the sweep.
        let lines: Vec<_> = (0..4).map(|n| set(&format!("large{n}"), VALUE_MAX)).collect();
        assert_eq!(cache.write(multi(&lines)), WriteResult::Replies(vec![Reply::OK; 4]));
        cache.fill("new", 1_000);
        assert_eq!((cache.machine.keys(), cache.machine.evicted), (1_104, 0));
        assert!(cache.machine.used_bytes() <= cache.input.limit);
    }
}

#[test]
fn chosen_keys_are_evicted_only_if_expired_keys_do_not_free_as_much() {
    let mut cache = full_of_expired_keys(Policy::Evict);
    let chosen = ["lasting0", "lasting1", "lasting2"]
        .map(|name| (key(name), cache.machine.held(0, &key(name)).version));
    assert_eq!(cache.execute(Task::Evict(chosen.to_vec())), CommandResult::Evicted(0));
    cache.wait(1_000);
    cache.sweep();
    cache.run("set lasting2 new");
    assert_eq!(cache.execute(Task::Evict(chosen.to_vec())), CommandResult::Evicted(2));
    assert_eq!((cache.machine.keys(), cache.length("lasting2")), (98, Some(3)));
}

#[test]
fn a_restore_ends_the_loads_in_its_backup() {
    let mut cache = Cache::new(Policy::Evict, 0);
    let claim = |id| Task::Claim { key: key("k"), id, lease_ms: 5_000 };
    let CommandResult::Claimed(old) = cache.execute(claim(1)) else { panic!("not claimed") };
    cache.machine = cache.machine.restore_backup(cache.machine.backup(0), 0).unwrap();
    let renew = Task::RenewLoad { key: key("k"), ticket: old, lease_ms: 5_000 };
    assert_eq!(cache.execute(renew), CommandResult::Is(false));
    assert!(matches!(cache.execute(claim(2)), CommandResult::Claimed(new) if new > old));
}
