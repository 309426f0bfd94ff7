//! Tests of individual rules of the backing store.

use dsync_core::cache::command::{Command, CommandResult, Query, QueryResult, Selector};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::{Action, Condition, Outcome};
use dsync_core::migrate::cache::{Member, View, Writer};

use crate::bench::{Bench, name, set, value, write_command};

fn put(bench: &mut Bench, key: &str, id: u128, text: &str, ttl: Option<u64>) -> CommandResult {
    bench.run(write_command(
        key,
        Writer::Home(1),
        id,
        set(value(text, &["t"]), Condition::Always, ttl),
    ))
}

fn delete(key: &str, id: u128) -> Command {
    write_command(key, Writer::Home(1), id, Action::Delete { condition: Condition::Always })
}

fn size(bench: &Bench) -> (u64, u64) {
    match bench.run_query(&Query::Size) {
        QueryResult::Size(size) => (size.keys, size.bytes),
        other => panic!("{other:?}"),
    }
}

#[test]
fn write_beyond_the_limit_is_refused_and_can_be_retried() {
    let mut bench = Bench::with_writable_epoch(1);
    bench.limit = 1_000;
    put(&mut bench, "a", 1, &"x".repeat(300), None);
    let (_, used) = size(&bench);
    assert_eq!(
        put(&mut bench, "b", 2, &"x".repeat(300), None),
        CommandResult::Full { used, limit: 1_000 }
    );
    assert_eq!(size(&bench), (1, used));
    assert_eq!(
        put(&mut bench, "a", 3, &"x".repeat(800), None),
        CommandResult::Full { used, limit: 1_000 }
    );
    assert!(
        matches!(put(&mut bench, "a", 4, "x", None), CommandResult::Written { .. }),
        "it shrinks"
    );
    let CommandResult::Written { outcome, item, .. } =
        put(&mut bench, "b", 2, &"x".repeat(300), None)
    else {
        panic!("there is room now")
    };
    assert_eq!((outcome, item.version), (Some(Outcome::Set), 3));
    bench.limit = 10;
    assert!(
        matches!(put(&mut bench, "a", 5, "y", None), CommandResult::Written { .. }),
        "no growth"
    );
    assert!(matches!(bench.run(delete("a", 6)), CommandResult::Written { .. }));
    bench.run(delete("b", 7));
    assert_eq!(size(&bench), (0, 0));
}

/// One log entry removes only some of many expired keys. The remaining ones must not cause a write
/// to be refused.
#[test]
fn expired_keys_are_removed_to_make_room_for_a_write() {
    let mut bench = Bench::with_writable_epoch(1);
    for id in 0..2_000 {
        put(&mut bench, &format!("k{id}"), id + 1, "x", Some(1_000));
    }
    (bench.limit, bench.now) = (size(&bench).1, 1_000);
    let large = "x".repeat(400_000);
    let limit = bench.limit;
    assert!(matches!(put(&mut bench, "large", 9_000, &large, None), CommandResult::Written { .. }));
    assert!(size(&bench).1 <= limit);
    let done = put(&mut bench, "larger", 9_001, &large, None);
    assert!(matches!(done, CommandResult::Full { .. }), "what lives is not displaced");
}

#[test]
fn retry_is_deduplicated_until_another_write_changes_the_key() {
    let mut bench = Bench::with_writable_epoch(1);
    let add = || write_command("n", Writer::Home(1), 1, Action::Increment { by: 5 });
    let sum = |done| match done {
        CommandResult::Written { outcome: Some(Outcome::Number(sum)), .. } => sum,
        other => panic!("{other:?}"),
    };
    assert_eq!(sum(bench.run(add())), 5);
    let unmet =
        write_command("n", Writer::Home(1), 2, set(value("x", &[]), Condition::Absent, None));
    assert!(matches!(
        bench.run(unmet),
        CommandResult::Written { outcome: Some(Outcome::Unmet(Some(_))), .. }
    ));
    assert_eq!(sum(bench.run(add())), 5, "its answer was lost, and it is asked again");
    bench.run(write_command("n", Writer::Home(1), 3, Action::Increment { by: 1 }));
    assert_eq!(sum(bench.run(add())), 11, "another change came between");
}

#[test]
fn expired_keys_are_swept_256_per_log_entry() {
    let mut bench = Bench::with_writable_epoch(1);
    for n in 0..600_u128 {
        put(&mut bench, &format!("k{n:03}"), n + 1, "x", Some(1_000));
    }
    put(&mut bench, "stays", 1_000, "x", None);
    bench.now = 1_000;
    assert_eq!(size(&bench).0, 1, "it is not seen any more");
    let mut steps = 0;
    while size(&bench).1 > 300 {
        bench.apply(Vec::new());
        steps += 1;
    }
    assert_eq!(steps, 3, "256 at a time");
    let all = Query::Keys { of: Selector::Tag(name("t")), after: None, limit: 10 };
    let QueryResult::Keys { keys, more } = bench.run_query(&all) else { panic!() };
    assert_eq!((keys.len(), more), (1, false));
}

/// A query must be short, because no other request is served while it runs.
#[test]
fn listing_skips_a_bounded_number_of_expired_keys_per_call() {
    let mut bench = Bench::with_writable_epoch(1);
    for n in 0..10_000_u128 {
        put(&mut bench, &format!("k{n:05}"), n + 1, "x", Some(1_000));
    }
    put(&mut bench, "last", 20_000, "x", None);
    let mut query = Query::Keys { of: Selector::Prefix(String::new()), after: None, limit: 10 };
    let mut looks = 1;
    let mut last = None;
    let found = loop {
        match bench.machine.execute_query_bounded(1_000, &query) {
            Ok(found) => break found,
            Err(rest) => query = rest,
        }
        let Query::Keys { after, .. } = &query else { panic!("{query:?}") };
        assert!(*after > last, "it goes on");
        (looks, last) = (looks + 1, after.clone());
    };
    let QueryResult::Keys { keys, more } = found else { panic!("{found:?}") };
    assert_eq!((looks, keys.len(), more), (3, 1, false), "4 096 at a time");
    bench.now = 1_000;
    assert_eq!(size(&bench).0, 1);
}

#[test]
fn listing_pages_respect_the_byte_limit() {
    let mut bench = Bench::with_writable_epoch(1);
    let long: Vec<String> = (0..16).map(|n| format!("{n:02}{}", "t".repeat(250))).collect();
    let tags: Vec<&str> = long.iter().map(String::as_str).collect();
    for n in 0..1_000_u128 {
        let action = set(value("x", &tags), Condition::Always, None);
        bench.run(write_command(&format!("k{n:03}"), Writer::Home(1), n + 1, action));
    }
    let mut after = None;
    let mut result = 0;
    let mut pages = 0;
    loop {
        let of = Selector::Prefix("k".to_owned());
        let query = Query::Keys { of, after: after.clone(), limit: 1_000 };
        let QueryResult::Keys { keys, more } = bench.run_query(&query) else { panic!() };
        result += keys.len();
        pages += 1;
        after = keys.last().map(|one| one.key.clone());
        if !more {
            break;
        }
    }
    assert_eq!((result, pages), (1_000, 8));
}

#[test]
fn retried_delete_is_deduplicated_for_a_minute() {
    let mut bench = Bench::with_writable_epoch(1);
    put(&mut bench, "a", 1, "x", None);
    let done = |done: CommandResult| match done {
        CommandResult::Written { item, outcome, .. } => (item.version, outcome.unwrap()),
        other => panic!("{other:?}"),
    };
    assert_eq!(done(bench.run(delete("a", 2))), (2, Outcome::Deleted(true)));
    put(&mut bench, "b", 3, "x", None);
    assert_eq!(done(bench.run(delete("a", 2))), (3, Outcome::Deleted(true)));
    bench.now = 60_000;
    assert_eq!(done(bench.run(delete("a", 2))), (3, Outcome::Deleted(false)));
}

fn member(node: &str, incarnation: u64) -> Member {
    let node = name(node);
    let address = "a:1".to_owned();
    Member { node, incarnation, address, lease_ms: 2_000, writes_back: false }
}

#[test]
fn restored_store_refuses_writes_from_earlier_epochs() {
    let mut bench = Bench::with_writable_epoch(1);
    put(&mut bench, "a", 1, "old", None);
    let bytes = postcard::to_stdvec(&bench.machine.take_snapshot()).unwrap();
    let members = vec![member("n1", 1), member("n2", 1)];
    let silent = vec![member("n3", 1)];
    let view =
        View { epoch: 5, run: "raft".to_owned(), members: members.clone(), silent, back: true };
    bench.run(Command::Replace { epoch: 1, view });
    bench.run(Command::TakeOver { epoch: 5, skip: 0 });
    let action = || set(value("new", &[]), Condition::Always, None);
    bench.run(write_command("a", Writer::Home(5), 2, action()));
    let backup = postcard::from_bytes(&bytes).unwrap();
    bench.machine = bench.machine.restore_backup(backup, 0).unwrap();
    let view = bench.machine.directory().view.clone();
    assert_eq!((view.epoch, view.run.as_str(), &view.members), (6, "raft", &members));
    assert_eq!(view.silent, [member("n1", 1), member("n2", 1), member("n3", 1)]);
    assert!(view.back, "as before");
    assert_eq!(bench.machine.directory().serving, 0);
    assert_eq!(bench.run(write_command("a", Writer::Home(5), 3, action())), CommandResult::Fenced);
    assert_eq!(bench.run(Command::TakeOver { epoch: 5, skip: 0 }), CommandResult::Is(false));
    assert_eq!(bench.run(Command::TakeOver { epoch: 6, skip: 0 }), CommandResult::Is(true));
    let CommandResult::Written { item, .. } =
        bench.run(write_command("a", Writer::Home(6), 4, action()))
    else {
        panic!()
    };
    assert_eq!(item.version, 1_000_000_003);
}

/// The first cluster restored from the backup is lost, but its clients still have the versions that
/// it assigned.
#[test]
fn a_backup_that_is_restored_in_two_clusters_gives_no_version_twice() {
    let mut bench = Bench::with_writable_epoch(1);
    put(&mut bench, "a", 1, "old", None);
    let bytes = postcard::to_stdvec(&bench.machine.take_snapshot()).unwrap();
    let version_after = |floor| {
        let mut cluster = Bench::with_writable_epoch(1);
        let backup = postcard::from_bytes(&bytes).unwrap();
        cluster.machine = cluster.machine.restore_backup(backup, floor).unwrap();
        let epoch = cluster.machine.directory().view.epoch;
        cluster.run(Command::TakeOver { epoch, skip: 0 });
        let action = set(value("new", &[]), Condition::Always, None);
        let done = cluster.run(write_command("a", Writer::Home(epoch), 2, action));
        let CommandResult::Written { item, .. } = done else { panic!("{done:?}") };
        item.version
    };
    let first = 1 << 50;
    let second = (1 << 50) + (1 << 20);
    assert_eq!([version_after(first), version_after(second)], [first + 1, second + 1]);
}

#[test]
fn snapshot_with_an_unknown_version_is_refused() {
    let mut bytes = postcard::to_stdvec(&BackingMachine::new().take_snapshot()).unwrap();
    if let Some(version) = bytes.first_mut() {
        *version = 9;
    }
    assert!(BackingMachine::restore(postcard::from_bytes(&bytes).unwrap()).is_err());
}
