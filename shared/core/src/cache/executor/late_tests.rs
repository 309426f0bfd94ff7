//! Tests of the [rule for late writes](crate::cache::stream::late), with commands of every kind.

use crate::cache::eviction::Policy;
use crate::cache::testing::{Cache, multi};
use crate::resp::reply::Reply;

/// Returns a cache with a string, a hash and a list, and the cached value `page`.
fn with_keys() -> Cache {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.declare("page");
    cache.write(multi(&["mset a 1 b 1 page old", "hset order state new", "rpush list x y"]));
    cache
}

fn contents(cache: &mut Cache) -> [Reply; 5] {
    ["mget a b page new", "hgetall order", "lrange list 0 -1", "pttl order", "dbsize"]
        .map(|line| cache.run(line))
}

/// Returns whether a late transaction has run. Fails if only a part of it has.
fn runs_late(meanwhile: &[&str], lines: &[&str]) -> bool {
    let (mut late, mut without) = (with_keys(), with_keys());
    late.run_late(meanwhile, vec![multi(lines)]);
    without.wait(10);
    for line in meanwhile {
        without.run(line);
    }
    let mut on_time = without.clone();
    on_time.write(multi(lines));
    let [late, without, on_time] = [&mut late, &mut without, &mut on_time].map(contents);
    assert_ne!(without, on_time, "{lines:?} changes nothing");
    assert!(late == without || late == on_time, "{lines:?} after {meanwhile:?}: {late:?}");
    late == on_time
}

#[test]
fn a_late_transaction_runs_whole_if_its_keys_are_unchanged() {
    for lines in [
        &["hset order state paid", "rpush list z", "expire order 600"][..],
        &["set a 90", "set b 110", "publish news 1"],
        &["del a", "del order"],
        &["rpush new job"],
        &["incr a"],
        &["rename a new"],
        &["hdel order state"],
        &["flushdb"],
    ] {
        assert!(runs_late(&[], lines), "{lines:?}");
    }
    assert!(runs_late(&["set b 2", "expire a 600"], &["set a 3", "rpush list z"]));
}

#[test]
fn a_late_transaction_is_skipped_whole_if_one_key_has_changed() {
    for meanwhile in ["set b 2", "incr b", "del b", "rename a b"] {
        for lines in [&["set a 90", "set b 110"][..], &["del order", "append b 0"]] {
            assert!(!runs_late(&[meanwhile], lines), "{lines:?} after {meanwhile}");
        }
    }
    assert!(!runs_late(&["hset order state sent"], &["set a 2", "expire order 600"]));
    assert!(!runs_late(&["set b 2"], &["del a", "del b"]));
}

#[test]
fn a_late_write_brings_back_no_key_that_was_deleted_after_it() {
    for meanwhile in [&["del a"][..], &["flushdb"], &["del a", "set b 2", "del b"]] {
        assert!(!runs_late(meanwhile, &["set a 2"]), "{meanwhile:?}");
    }
    // A logout overtakes the request that creates its session.
    for meanwhile in ["del new", "flushdb"] {
        assert!(!runs_late(&[meanwhile], &["set new session"]), "{meanwhile}");
    }
}

#[test]
fn a_late_write_takes_nothing_for_its_caller() {
    for lines in [
        &["rpop list"][..],
        &["lmove list new left left"],
        &["getdel a"],
        &["get a", "del a"],
        &["lrange list 0 -1", "del list"],
        &["set new me nx px 5000"],
        &["set a 2", "dsync.pop blpop list 0"],
    ] {
        assert!(!runs_late(&[], lines), "{lines:?}");
    }
}

#[test]
fn a_late_pipeline_stops_at_the_first_command_that_is_skipped() {
    let mut cache = with_keys();
    cache.run_late(&["set b 2"], ["set a 3", "set b 3", "del a"].map(|it| multi(&[it])).into());
    assert_eq!([cache.run("get a"), cache.run("get b")], [Reply::bulk("3"), Reply::bulk("2")]);
}

#[test]
fn a_skipped_write_evicts_a_cached_value_unless_that_is_newer() {
    for (meanwhile, page) in
        [("set a 2", Reply::Nil), ("mset a 2 page newer", Reply::bulk("newer"))]
    {
        let mut cache = with_keys();
        cache.run_late(&[meanwhile], vec![multi(&["set a 3", "set page late"])]);
        assert_eq!([cache.run("get a"), cache.run("get page")], [Reply::bulk("2"), page]);
    }
}

#[test]
fn on_a_value_of_unknown_age_only_a_plain_delete_runs() {
    for (line, left) in [("del a", Reply::Nil), ("set a 3", Reply::bulk("2"))] {
        let mut cache = with_keys();
        let known = cache.machine.latest_version();
        cache.run("set a 2");
        // The next leader has another clock.
        cache.input.term += 1;
        cache.outbox.submit_late(1, vec![multi(&[line])], known, 0);
        cache.send_all();
        assert_eq!(cache.run("get a"), left, "{line}");
    }
}
