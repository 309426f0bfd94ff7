//! Tests of [provisional pops](crate::cache::pops).

use crate::cache::command::Task;
use crate::cache::eviction::Policy;
use crate::cache::pops::RETURN_AFTER_MS;
use crate::cache::testing::{Cache, multi, set, through_snapshot};
use crate::resp::reply::Reply;

/// Pops provisionally, and returns the id of the pop.
fn pop(cache: &mut Cache, line: &str) -> i64 {
    let reply = cache.run(&format!("dsync.pop {line}"));
    let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
    let Reply::Integer(id) = parts[0] else { panic!("{reply:?}") };
    id
}

fn let_pops_expire(cache: &mut Cache) {
    cache.wait(RETURN_AFTER_MS);
    cache.execute(Task::ReturnPops);
    assert_eq!(cache.machine.next_pop_deadline(), None);
}

fn with_jobs() -> Cache {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.write(multi(&["rpush list a b c", "zadd zset 1 a 2 b"]));
    cache
}

fn contents(cache: &mut Cache) -> [Reply; 2] {
    ["lrange list 0 -1", "zrange zset 0 -1 withscores"].map(|line| cache.run(line))
}

#[test]
fn the_leader_returns_the_elements_of_a_pop_that_nobody_confirms() {
    for line in
        ["blpop list 0", "brpop none list 0", "blmpop 0 1 list left count 9", "bzpopmax zset 0"]
    {
        let mut cache = with_jobs();
        let before = contents(&mut cache);
        pop(&mut cache, line);
        cache.machine = through_snapshot(&cache.machine);
        cache.wait(RETURN_AFTER_MS - 1);
        cache.execute(Task::ReturnPops);
        assert_ne!(contents(&mut cache), before, "{line}");
        let_pops_expire(&mut cache);
        assert_eq!(contents(&mut cache), before, "{line}");
    }
}

#[test]
fn a_pop_ends_once() {
    for (ends, length) in
        [(["confirm", "return"], 2), (["return", "return"], 3), (["return", "confirm"], 3)]
    {
        for is_one_entry in [true, false] {
            let mut cache = with_jobs();
            let id = pop(&mut cache, "brpop list 0");
            let writes = ends.map(|end| multi(&[format!("dsync.{end} {id}")]));
            for writes in writes.chunks(if is_one_entry { 2 } else { 1 }) {
                cache.request(writes.to_vec());
            }
            let_pops_expire(&mut cache);
            assert_eq!(cache.run("llen list"), Reply::Integer(length), "{ends:?}");
        }
    }
}

#[test]
fn a_full_cache_takes_elements_back() {
    let mut cache = with_jobs();
    pop(&mut cache, "blmpop 0 1 list left count 3");
    cache.run(&set("large", 10_000));
    (cache.input.limit, cache.input.is_full) = (1_000, true);
    let_pops_expire(&mut cache);
    assert_eq!(cache.run("llen list"), Reply::Integer(3));
}

#[test]
fn a_flush_or_a_restore_drops_the_pops() {
    let ways: [fn(&mut Cache); 2] = [
        |cache| drop(cache.run("flushdb")),
        |cache| {
            let empty = Cache::new(Policy::Evict, 0).machine.backup(0);
            cache.machine = cache.machine.restore_backup(empty, 0).unwrap();
        },
    ];
    for way in ways {
        let mut cache = with_jobs();
        pop(&mut cache, "brpop list 0");
        way(&mut cache);
        let_pops_expire(&mut cache);
        assert_eq!(cache.run("exists list"), Reply::Integer(0));
    }
}

#[test]
fn a_returned_element_brings_its_time_to_live_only_if_its_key_is_missing() {
    for (meanwhile, has_ttl) in [("set other 1", true), ("rpush list new", false)] {
        let mut cache = with_jobs();
        cache.run("expire list 60");
        pop(&mut cache, "blmpop 0 1 list left count 3");
        cache.run(meanwhile);
        let_pops_expire(&mut cache);
        assert_eq!(cache.run("persist list"), Reply::Integer(has_ttl.into()), "{meanwhile}");
    }
}

#[test]
fn a_job_comes_back_if_there_is_no_room_to_record_it() {
    let mut cache = with_jobs();
    cache.input.limit = cache.machine.used_bytes();
    let id = pop(&mut cache, "brpop list 0");
    assert!(cache.write(multi(&[format!("hset unacked job {:01000}", 1)])).is_refused());
    cache.run(&format!("dsync.confirm {id}"));
    assert_eq!(cache.run("llen list"), Reply::Integer(3));
}
