//! Tests that collections have the guarantees of strings: snapshots, backups, expiry, atomic
//! transactions, fences, and the rule for late writes.

use std::sync::Arc;

use crate::cache::collection::Collection;
use crate::cache::edit::{Edit, EditKind};
use crate::cache::eviction::Policy;
use crate::cache::machine::BackingMachine;
use crate::cache::op::{Outcome, Value};
use crate::cache::stream::{Refusal, Write, WriteResult};
use crate::cache::testing::{Cache, key, multi, through_snapshot, transaction};
use crate::resp::reply::Reply;

const NAMES: [&str; 4] = ["hash", "set", "zset", "list"];
const ADD: [&str; 4] = ["hset hash new 1", "sadd set new", "zadd zset 1 new", "rpush list new"];
const REMOVE: [&str; 4] = ["hdel hash e1", "srem set e1", "zpopmin zset", "lpop list"];

/// Returns a cache with one collection of each type, each with `count` elements.
fn with_collections(policy: Policy, count: usize) -> Cache {
    let mut cache = Cache::new(policy, 0);
    for n in (0..count).rev() {
        cache.write(multi(&[
            format!("hset hash e{n} {n}"),
            format!("sadd set e{n}"),
            format!("zadd zset {} e{n}", n % 7),
            format!("rpush list e{n}"),
        ]));
    }
    cache
}

fn stored(cache: &Cache, name: &str) -> Option<Arc<Collection>> {
    cache.machine.records.by_key.get(&key(name))?.collection.clone()
}

fn contents(cache: &mut Cache) -> [Reply; 4] {
    ["hgetall hash", "smembers set", "zrange zset 0 -1 withscores", "lrange list 0 -1"]
        .map(|line| cache.run(line))
}

fn encoded(machine: &BackingMachine) -> Vec<u8> {
    postcard::to_stdvec(&machine.take_snapshot()).unwrap()
}

#[test]
fn a_replica_from_a_snapshot_stays_equal_byte_for_byte() {
    for count in [3, 300] {
        let mut cache = with_collections(Policy::Evict, count);
        cache.write(multi(&["copy zset shared", "pexpire set 5000", "set string 1"]));
        let mut replica = Cache { machine: through_snapshot(&cache.machine), ..cache.clone() };
        // The replica's trees were built in another order, which later changes must not reveal.
        for line in REMOVE.into_iter().chain(ADD).chain(["spop set", "hscan hash 0"]) {
            assert_eq!(replica.run(line), cache.run(line), "{line}");
            assert_eq!(encoded(&replica.machine), encoded(&cache.machine), "{line}");
            assert_eq!(replica.machine.usage(0), cache.machine.usage(0), "{line}");
        }
        assert_eq!(contents(&mut replica), contents(&mut cache));
    }
}

#[test]
fn a_backup_has_the_elements_and_the_time_to_live_of_its_moment() {
    let mut cache = with_collections(Policy::Evict, 300);
    cache.run("pexpire list 5000");
    let (before, backup) = (contents(&mut cache), cache.machine.backup(1_000));
    cache.request(vec![multi(&ADD), multi(&REMOVE), multi(&["del zset"])]);
    let backup = postcard::from_bytes(&postcard::to_stdvec(&backup).unwrap()).unwrap();

    let mut other = Cache::new(Policy::Evict, 0);
    other.wait(60_000);
    other.run("rpush replaced a");
    other.machine = other.machine.restore_backup(backup, 0).unwrap();
    assert_eq!(contents(&mut other), before);
    assert_eq!(other.run("pttl list"), Reply::Integer(4_000));
    assert_eq!(other.machine.keys(), 4);
}

#[test]
fn a_change_keeps_the_time_to_live_and_never_revives_expired_elements() {
    for (name, add) in NAMES.into_iter().zip(ADD) {
        for is_swept in [false, true] {
            let mut cache = with_collections(Policy::Evict, 3);
            cache.write(multi(&[&format!("pexpire {name} 1000"), add]));
            cache.wait(999);
            assert_eq!(cache.run(&format!("pttl {name}")), Reply::Integer(1));
            cache.wait(1);
            if is_swept {
                cache.sweep();
                assert_eq!(stored(&cache, name), None);
                assert_eq!(cache.machine.take_dropped().len(), 1, "the caller frees it");
            }
            assert_eq!(cache.run(add), Reply::Integer(1), "{add}");
            assert_eq!(stored(&cache, name).unwrap().len(), 1);
            assert_eq!(cache.run(&format!("pttl {name}")), Reply::Integer(-1));
        }
    }
}

#[test]
fn a_removed_collection_is_handed_to_the_caller_to_be_freed() {
    for line in ["del list", "set list 1", "rename set list", "ltrim list 1 0", "flushall"] {
        let mut cache = with_collections(Policy::Evict, 3);
        let list = stored(&cache, "list").unwrap();
        cache.run(line);
        assert!(cache.machine.take_dropped().iter().any(|it| Arc::ptr_eq(it, &list)), "{line}");
    }
}

#[test]
fn copies_share_their_elements_until_one_changes() {
    for (name, add) in NAMES.into_iter().zip(ADD) {
        let mut cache = with_collections(Policy::Evict, 3);
        let original = stored(&cache, name).unwrap();
        cache.run(&format!("pexpire {name} 500"));
        cache.write(multi(&[&format!("copy {name} copy"), "rename copy renamed", add]));
        assert!(Arc::ptr_eq(&stored(&cache, "renamed").unwrap(), &original), "{name}");
        assert_eq!((original.len(), stored(&cache, name).unwrap().len()), (3, 4));
        assert_eq!(cache.run("pttl renamed"), Reply::Integer(500));
        assert_eq!(stored(&cache, "copy"), None);
    }
}

#[test]
fn a_refused_transaction_is_undone_but_the_writes_around_it_are_not() {
    let moves = ["lmove list new left left", "rename hash set", "del zset", "ltrim list 1 0"];
    let mut refused = transaction(&[&ADD[..], &REMOVE, &moves, &["flushall"]].concat());
    refused.rights.prefixes = Some(["h", "s", "z", "l", "n"].map(String::from).into());
    let forbidden = transaction(&["rpush forbidden a"]).calls;
    refused.calls = refused.calls.iter().chain(forbidden.iter()).cloned().collect();

    let mut cache = with_collections(Policy::Evict, 100);
    let mut expected = cache.clone();
    expected.request(vec![multi(&ADD), multi(&REMOVE)]);
    let results = cache.request(vec![multi(&ADD), Write::Transaction(refused), multi(&REMOVE)]);
    assert!(matches!(results[1], WriteResult::Refused(Refusal::Denied(_))), "{results:?}");
    assert_eq!(cache.machine.records.by_key, expected.machine.records.by_key);
    assert_eq!(cache.machine.records.sizes, expected.machine.records.sizes);
}

#[test]
fn a_fence_protects_a_collection_through_changes_and_snapshots() {
    let mut cache = with_collections(Policy::Evict, 3);
    let mut id = 0;
    let mut fenced = |cache: &mut Cache, kind, fence| {
        id += 1;
        let edit = Edit { fence: Some(fence), ..Edit::new(kind) };
        let result = cache.write(cache.change("list", id, edit.into()));
        let WriteResult::Changed(outcome, _) = result else { panic!("{result:?}") };
        outcome
    };
    assert_eq!(fenced(&mut cache, EditKind::Touch, 5), Outcome::Set);
    cache.run("rpush list new");
    cache.machine = through_snapshot(&cache.machine);
    for kind in [EditKind::Delete, EditKind::Set(Value::default())] {
        assert!(matches!(fenced(&mut cache, kind, 4), Outcome::StaleFence { .. }));
    }
    assert_eq!(cache.run("llen list"), Reply::Integer(4));
    assert_eq!(fenced(&mut cache, EditKind::Delete, 5), Outcome::Deleted(true));
    assert_eq!(stored(&cache, "list"), None);
}

#[test]
fn a_late_delete_removes_a_collection_only_if_it_has_no_newer_elements() {
    for policy in [Policy::Evict, Policy::Refuse] {
        for late in ["del list", "pexpire list 0", "set list 1"] {
            for (meanwhile, length) in [
                (&[][..], None),
                (&["rpush list new"], Some(4)),
                (&["del list", "rpush list new"], Some(1)),
                (&["rename set list"], Some(3)),
            ] {
                let mut cache = with_collections(policy, 3);
                cache.run_late(meanwhile, vec![multi(&[late])]);
                let found = stored(&cache, "list").map(|it| it.len());
                assert_eq!(found, length, "{late} after {meanwhile:?}, {policy:?}");
            }
        }
    }
}

#[test]
fn a_late_delete_of_several_keys_is_not_torn_by_a_collection_that_must_stay() {
    for policy in [Policy::Evict, Policy::Refuse] {
        for (meanwhile, left) in [(&[][..], 0), (&["rpush list new"], 3)] {
            let mut cache = with_collections(policy, 3);
            cache.run("set job 1");
            cache.run_late(meanwhile, vec![multi(&["del job hash", "del list"])]);
            let found = cache.run("exists job hash list");
            assert_eq!(found, Reply::Integer(left), "{meanwhile:?}, {policy:?}");
        }
    }
}
