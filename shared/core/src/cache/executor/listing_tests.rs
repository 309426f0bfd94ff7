//! Tests of the commands with which the gateway counts and lists keys.

use super::{Pace, read};
use crate::cache::eviction::Policy;
use crate::cache::readers::Time;
use crate::cache::stream::{Transaction, WriteResult};
use crate::cache::testing::{Cache, multi, transaction};
use crate::resp::call::Call;
use crate::resp::reply::Reply;

/// Runs a read that must be short enough for an event loop.
fn read_quickly(cache: &Cache, prefix: Option<&str>, words: &[&[u8]]) -> Reply {
    let mut transaction = Transaction::new([Call::new(0, words)]);
    transaction.rights.prefixes = prefix.map(|prefix| [prefix.to_owned()].into());
    let time = Time { cluster_ms: cache.input.now_ms, unix_ms: cache.input.wall_ms };
    let mut done = read(&cache.machine, time, &[transaction], 0, Pace::Quick).unwrap();
    let Some(WriteResult::Replies(mut replies)) = done.results.pop() else { panic!("{done:?}") };
    replies.remove(0)
}

#[test]
fn keys_are_counted_without_a_listing_and_without_expired_ones() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.fill("k", 10_000);
    for line in ["set short 1 px 100", "set long 1 px 200", "set moved 1", "move moved 3"] {
        cache.run(line);
    }
    let counts =
        |cache: &Cache| [&b"dsync.count"[..], b"dbsize"].map(|it| read_quickly(cache, None, &[it]));
    assert_eq!(counts(&cache), [10_002, 10_002].map(Reply::Integer));
    cache.wait(100);
    assert_eq!(counts(&cache), [10_001, 10_001].map(Reply::Integer));
    assert_eq!(read_quickly(&cache, Some("k"), &[b"dsync.count"]), Reply::Nil);
}

#[test]
fn a_slow_read_and_a_transaction_with_changes_count_keys_too() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.fill("k", 10);
    let (copy, time) = (cache.machine.clone_for_reads(), Time { cluster_ms: 0, unix_ms: 0 });
    let slow = read(&copy, time, &[transaction(&["dbsize"])], 0, Pace::Slow).unwrap();
    assert_eq!(slow.results, [WriteResult::Replies(vec![Reply::Integer(10)])]);

    cache.request(["a", "b", "c"].map(|key| multi(&[format!("set {key} 1 px 100")])).into());
    cache.wait(100);
    let lines = ["set a 2", "get b", "set k1 2", "del k2 k3", "set new 1", "move k4 1", "dbsize"];
    let WriteResult::Replies(replies) = cache.write(multi(&lines)) else { panic!("refused") };
    assert_eq!(replies.last(), Some(&Reply::Integer(9)));
}

#[test]
fn pages_return_each_match_once_and_name_no_key_outside_the_prefixes() {
    let mut cache = Cache::new(Policy::Evict, 0);
    for prefix in ["a", "m", "z"] {
        cache.fill(prefix, 6_000);
    }
    let (mut after, mut found, mut pages) = (Vec::new(), Vec::new(), 0);
    loop {
        let reply = read_quickly(&cache, Some("m"), &[b"dsync.page", b"*77", &after]);
        let Reply::Array(parts) = reply else { panic!("{reply:?}") };
        let [last, Reply::Array(names)] = &parts[..] else { panic!("{parts:?}") };
        found.extend_from_slice(names);
        pages += 1;
        let Reply::Bulk(last) = last else { break };
        after = last.as_slice().to_vec();
        assert!(after.starts_with(b"m"));
    }
    let mut expected: Vec<_> = (77..6_000).step_by(100).map(|n| format!("m{n}")).collect();
    expected.sort();
    assert_eq!((found, pages), (expected.iter().map(Reply::bulk).collect(), 2));
}
