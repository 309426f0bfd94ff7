//! Tests of ordered writes that the model does not cover: a full cache, removals and limits.

use super::{Outbox, Refusal, SenderId, Transaction, Watch, Write, WriteResult, late};
use crate::cache::command::{Command, CommandResult, Query, QueryResult, Selector, Task};
use crate::cache::eviction::Policy;
use crate::cache::op::{Action, Outcome, VALUE_MAX};
use crate::cache::removal::Scope;
use crate::cache::testing::{Cache, key, multi, set, through_snapshot, transaction};
use crate::migrate::cache::View;
use crate::protocol::name::Name;
use crate::resp::reply::Reply;

fn remove(id: u64, prefix: &str) -> Write {
    let scope = Scope::new(vec![Selector::Prefix(prefix.to_owned())], None);
    Write::Remove { id, by: Name::parse("node", "n").unwrap(), scope, is_counted: true }
}

#[test]
fn a_transaction_that_does_not_fit_changes_no_key() {
    let mut cache = Cache::new(Policy::Refuse, 10_000);
    cache.run("mset kept 1 deleted 1");
    let used = cache.machine.used_bytes();
    let result =
        cache.write(multi(&["set kept 22", "set new 1", "del deleted", &set("large", 9_500)]));
    assert_eq!(result, WriteResult::Refused(Refusal::Full { used, limit: 10_000 }));
    let lengths = ["kept", "new", "deleted", "large"].map(|name| cache.length(name));
    assert_eq!((lengths, cache.machine.used_bytes()), ([Some(1), None, Some(1), None], used));
}

#[test]
fn transaction_never_evicts_its_own_keys() {
    let mut cache = Cache::declared(10_000);
    cache.fill("k", 30);
    let survivor =
        (0..30).map(|n| format!("k{n}")).rfind(|name| cache.length(name).is_some()).unwrap();
    let result = cache.write(multi(&[set("large", 8_000), format!("append {survivor} y")]));
    assert_eq!(result, WriteResult::Replies(vec![Reply::OK, Reply::Integer(2)]));
    assert_eq!([cache.length("large"), cache.length(&survivor)], [Some(8_000), Some(2)]);
    assert!(cache.machine.used_bytes() <= 10_000);
}

#[test]
fn a_removal_hides_its_keys_at_once_and_counts_them_later() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.fill("k", 5_000);
    cache.fill("other", 1);
    let increment = cache.change("k999", 7, Action::Increment { by: 1 });
    let results = cache.request(vec![remove(1, "k"), increment]);
    assert!(matches!(
        results[..],
        [WriteResult::Hidden, WriteResult::Changed(Outcome::Number(1), _)]
    ));
    assert!(cache.machine.keys() > 3_000 && cache.length("k998").is_none());
    let all = Query::Keys { of: Selector::Prefix("k99".to_owned()), after: None, limit: 100 };
    assert!(
        matches!(cache.machine.execute_query(0, &all), QueryResult::Keys { keys, .. } if keys.len() == 1)
    );

    assert_eq!(through_snapshot(&cache.machine).take_snapshot(), cache.machine.take_snapshot());
    cache.sweep();
    cache.write(remove(1, "k"));
    assert_eq!(cache.machine.keys(), 2, "a repetition removes nothing");
    cache.write(remove(2, "k"));
    let progress = [1, 2].map(|id| cache.machine.removal_progress(id));
    assert_eq!(progress, [(5_000, true), (1, true)]);
}

#[test]
fn opening_after_write_back_skips_its_versions_and_finishes_its_removals() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.fill("k", 5_000);
    let view = View { epoch: 1, back: true, ..View::default() };
    let Write::Remove { id, by, scope, .. } = remove(1, "k") else { unreachable!() };
    cache.apply(vec![
        Command::Replace { epoch: 0, view },
        Command::TakeOver { epoch: 1, skip: 0 },
        Command::BeginRemoval { id, by, scope },
    ]);
    assert!(!cache.machine.is_open());
    let before = cache.machine.latest_version();
    cache.apply(vec![Command::Open, Command::Open, Command::EndRemoval(id)]);
    assert_eq!(cache.machine.latest_version(), before + (1 << 20));
    assert_eq!(cache.length("k999"), None);
    cache.sweep();
    assert_eq!(cache.machine.keys(), 0);
}

#[test]
fn a_full_leader_evicts_nothing_for_a_transaction_whose_watch_has_failed() {
    let mut cache = Cache::declared(0);
    cache.run("set lock 1");
    let watched = vec![Watch { key: key("lock"), version: 0, existed: false }];
    let renewal = Transaction { watched, ..transaction(&["set lock 22"]) };
    cache.input.is_full = true;
    assert_eq!(cache.write(Write::Transaction(renewal)), WriteResult::WatchFailed);
    assert_eq!(cache.length("lock"), Some(1));
}

#[test]
fn hidden_keys_make_room_even_if_the_cache_may_not_evict() {
    let mut cache = Cache::new(Policy::Refuse, 1_000_000);
    cache.fill("k", 5_000);
    let results = cache.request(vec![remove(1, ""), multi(&[set("large", VALUE_MAX)])]);
    assert_eq!(results.last(), Some(&WriteResult::Replies(vec![Reply::OK])));
}

#[test]
fn a_reply_that_is_too_long_stops_its_request_before_any_change() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.run(&set("large", VALUE_MAX));
    let get = format!("mget{}", " large".repeat(16));
    let results = cache.request(vec![multi(&["set a 1", &get]), multi(&["set b 1"])]);
    assert_eq!(results, [WriteResult::Refused(Refusal::RepliesTooLong), WriteResult::Deferred]);
    assert_eq!([cache.length("a"), cache.length("b")], [None, None]);
}

#[test]
fn long_replies_defer_the_rest_of_a_request_unless_its_caller_has_gone() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.run(&set("large", VALUE_MAX));
    cache.run("set a 1");
    let writes = vec![multi(&["get large"]), multi(&["del a"])];
    assert_eq!(cache.request(writes.clone())[1], WriteResult::Deferred);
    assert_eq!(cache.length("a"), Some(1));

    let ticket = cache.outbox.submit(0, writes, cache.machine.latest_version(), 0);
    let batch = cache.outbox.send(0).unwrap();
    cache.execute(Task::Write(batch));
    cache.outbox.abandon(ticket);
    cache.send_all();
    assert_eq!(cache.length("a"), None);
}

#[test]
fn a_full_leader_still_answers_a_repeated_batch_with_its_results() {
    let mut cache = Cache::declared(0);
    cache.outbox.submit(0, vec![multi(&["set a 1"])], 0, 0);
    let batch = cache.outbox.send(0).unwrap();
    assert!(matches!(cache.execute(Task::Write(batch)), CommandResult::Executed(_)));
    cache.input.is_full = true;
    assert_eq!(cache.send_all(), [WriteResult::Replies(vec![Reply::OK])]);
    assert_eq!(cache.length("a"), Some(1));
    assert_eq!(cache.write(multi(&["set a 1"])), WriteResult::Refused(Refusal::NodesFull));
    assert_eq!(cache.length("a"), None, "a refused write evicts the value that it has outdated");
}

#[test]
fn late_writes_beyond_the_limits_evict_or_are_dropped() {
    let mut cache = Cache::declared(0);
    cache.fill("k", 41);
    let known = cache.machine.latest_version();
    for n in 0..40 {
        let ticket =
            cache.outbox.submit(n, vec![multi(&[set(&format!("k{n}"), VALUE_MAX)])], known, 0);
        cache.outbox.abandon(ticket);
    }
    cache.send_all();
    assert_eq!([cache.length("k0"), cache.length("k39")], [Some(VALUE_MAX), None]);

    let ticket = cache.outbox.submit(0, vec![multi(&[set("k40", 2)])], known, 0);
    cache.outbox.abandon(ticket);
    cache.wait(late::AGE_MAX_MS + 1);
    cache.send_all();
    assert_eq!((cache.length("k40"), cache.outbox.take_dropped()), (Some(1), 1));
    assert!(!cache.outbox.has_late_writes());
}

#[test]
fn repeated_flushes_do_not_pile_up() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.fill("k", 20_000);
    cache.fill("~1:", 20_000);
    let by = Name::parse("node", "n").unwrap();
    let scope = Scope::new(Vec::new(), Some("~".into()));
    let flush = |id| Write::Remove { id, by: by.clone(), scope: scope.clone(), is_counted: false };
    let before = cache.machine.index();
    cache.request((0..100).map(flush).collect());
    assert!(cache.machine.removals.len() <= 1);
    cache.sweep();
    assert!(cache.machine.index() - before < 25, "the other database is not scanned");
    assert_eq!(cache.machine.keys(), 20_000);
}

#[test]
fn late_write_keeps_a_value_from_another_node_despite_a_local_edit() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    let append = multi(&["append k y"]);
    let known = cache.machine.latest_version();
    cache.outbox.submit(0, vec![append], known, 0);
    let late = cache.outbox.submit(0, vec![multi(&[set("k", 1)])], known, 0);
    cache.outbox.abandon(late);
    let other_node = Outbox::new(SenderId { node: 2, incarnation: 1 });
    let first_node = std::mem::replace(&mut cache.outbox, other_node);
    cache.run(&set("k", 5));
    cache.outbox = first_node;
    cache.send_all();
    assert_eq!(cache.length("k"), Some(6));
}
