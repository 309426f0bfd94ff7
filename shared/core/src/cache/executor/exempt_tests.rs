//! Tests of the databases that are [exempt](crate::cache::exempt) from eviction, and of draining a
//! full cache.

use crate::cache::command::{CommandResult, Task};
use crate::cache::eviction::Policy;
use crate::cache::records::{Record, Records, Traits};
use crate::cache::stream::{Refusal, Transaction, Write, WriteResult};
use crate::cache::testing::{Cache, key, multi, set, through_snapshot};
use crate::cache::uses::hash_of;
use crate::resp::call::Call;
use crate::resp::keys::encode_cache_key;
use crate::resp::reply::Reply;

const LIMIT: u64 = 50_000;

fn in_database(db: u8, line: &str) -> Write {
    let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    Write::Transaction(Transaction::new([Call::new(db, &words)]))
}

/// Repeats a command until it is refused, which takes seconds. Returns how often it ran, and the
/// refusal.
fn fill(cache: &mut Cache, line: impl Fn(i64) -> String) -> (i64, Refusal) {
    let refusal = (0..2_000).find_map(|n| {
        cache.wait(20);
        let WriteResult::Refused(why) = cache.write(multi(&[line(n)])) else { return None };
        Some((n, why))
    });
    refusal.unwrap()
}

fn push(number: i64) -> String {
    format!("lpush queue {number:0100}")
}

#[test]
fn an_exempt_database_loses_nothing_and_stops_growing_at_its_share() {
    let mut cache = Cache::new(Policy::Evict, LIMIT);
    cache.write(multi(&["rpush queue a", "sadd expiring a", "expire expiring 100"]));
    let (count, refusal) = fill(&mut cache, |n| set(&format!("job{n}"), 100));
    let full = Refusal::ExemptFull(Some(key("queue")));
    assert_eq!(refusal, full);
    assert!((LIMIT * 89 / 100..=LIMIT * 90 / 100).contains(&cache.machine.used_bytes()));

    cache.machine = through_snapshot(&cache.machine);
    assert_eq!(fill(&mut cache, push).1, full);
    // Elsewhere, a refused write evicts the value that it outdates.
    assert_eq!(cache.write(multi(&[set("job0", 5_000)])), WriteResult::Refused(full));
    let chosen = vec![(key("job0"), cache.machine.held(0, &key("job0")).version)];
    assert_eq!(cache.execute(Task::Evict(chosen)), CommandResult::Evicted(0));
    assert_eq!(cache.machine.records.sample(&[(0, 100)]), []);
    assert_eq!(cache.run(&set("job1", 100)), Reply::OK);
    assert_eq!((cache.run("dbsize"), cache.machine.evicted), (Reply::Integer(count + 2), 0));
}

#[test]
fn other_databases_still_evict_and_give_way_to_an_exempt_one() {
    let mut cache = Cache::new(Policy::Evict, LIMIT);
    let fill_other = |cache: &mut Cache| {
        for n in 0..200 {
            let result = cache.write(in_database(1, &set(&format!("page{n}"), 100)));
            assert_eq!(result, WriteResult::Replies(vec![Reply::OK]));
        }
    };
    cache.write(multi(&["set job 1", &push(0)]));
    fill_other(&mut cache);
    let (count, refusal) = fill(&mut cache, push);
    assert_eq!(refusal, Refusal::ExemptFull(Some(key("queue"))));
    assert!(cache.machine.usage(0).exempt_bytes > LIMIT * 85 / 100);
    fill_other(&mut cache);
    assert!(cache.machine.evicted > 350 && cache.machine.used_bytes() <= LIMIT);
    assert_eq!(cache.run("llen queue"), Reply::Integer(count + 1));
    assert_eq!(cache.length("job"), Some(1));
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
    let mut cache = Cache::new(Policy::Evict, LIMIT);
    fill(&mut cache, push);
    cache.run("rpop queue");
    fill(&mut cache, push);
    assert_eq!(cache.run("zadd deadlines 1 job"), Reply::Integer(1));
    assert_eq!(cache.run(&format!("hset unacked job {:0200}", 1)), Reply::Integer(1));
    assert_eq!(fill(&mut cache, push).0, 0);
}

#[test]
fn a_collection_can_get_its_time_to_live_later_in_a_full_cache() {
    let mut cache = Cache::new(Policy::Evict, 4 * LIMIT);
    let mut pages = 0;
    while cache.machine.used_bytes() < 4 * LIMIT * 93 / 100 {
        pages += 1;
        cache.run(&set(&format!("page{pages}"), 100));
    }
    assert_eq!(cache.run("hset session user 7"), Reply::Integer(1));
    assert_eq!(cache.run("expire session 60"), Reply::Integer(1));
    assert_eq!(cache.run(&set("another", 100)), Reply::OK);

    // Other clients write between the commands of the first one.
    cache.wait(5_000);
    assert_eq!(cache.run("lpush recent a"), Reply::Integer(1));
    assert_eq!(cache.run(&set("meanwhile", 1)), Reply::OK);
    assert_eq!(cache.run("lpush recent b"), Reply::Integer(2));
    cache.wait(5_000);
    let full = WriteResult::Refused(Refusal::ExemptFull(Some(key("recent"))));
    assert_eq!(cache.write(multi(&["lpush recent c"])), full, "it is a queue after all");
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
fn the_exemption_ends_with_the_last_collection_without_a_time_to_live() {
    for end in ["del b", "spop b", "expire b 100", "set b 1", "move b 1", "rename job b"] {
        let mut cache = Cache::new(Policy::Evict, LIMIT);
        cache.write(multi(&["rpush a 1", "sadd b 1", "set job 1", "lpop a"]));
        let (_, refusal) = fill(&mut cache, |n| set(&format!("old{n}"), 100));
        assert_eq!(refusal, Refusal::ExemptFull(Some(key("b"))));
        cache.run(end);
        cache.fill("new", 200);
        assert_eq!(cache.length("new199"), Some(1), "{end}");
        assert!(cache.machine.evicted > 0, "{end}");
    }
}

/// The logs of old formats evict by this order.
#[test]
fn the_merged_eviction_order_equals_a_plain_sort() {
    for (databases, versions) in [(1, 1_000), (3, 5), (16, 1_000), (16, u64::MAX)] {
        let mut records = Records::default();
        let mut sorted = Vec::new();
        for n in 0..150_u64 {
            let db = u8::try_from(hash_of(1, &n) % databases).unwrap();
            let key = encode_cache_key(db, n.to_string().as_bytes()).unwrap();
            let version = hash_of(2, &n) % versions;
            let record = Record { version, ..Record::default() };
            records.put(key.clone(), &record, Traits::default());
            sorted.push((version, key));
        }
        sorted.sort();
        for rank in 0..sorted.len() + 2 {
            let merged = records.evictable.merged_from(rank.try_into().unwrap());
            let expected = sorted.iter().skip(rank).map(|(_, key)| key);
            assert!(merged.eq(expected), "rank {rank} of {databases} databases");
        }
    }
}
