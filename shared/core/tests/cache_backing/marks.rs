//! Tests of fences, loads and locks over time and across snapshots. Other tests compare their
//! remaining rules with Redis, using random histories.

use dsync_core::cache::command::{Command, CommandResult, Query, QueryResult, Selector};
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::item::Expiry;
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::marks::{FENCE_MS, INVALIDATIONS_MAX};
use dsync_core::cache::op::{Condition, Outcome};
use dsync_core::compat::format::Format;
use dsync_core::migrate::cache::Writer;

use crate::bench::{Bench, name, value, write_command};

fn evicting_bench() -> Bench {
    let mut bench = Bench::with_writable_epoch(1);
    bench.run(Command::SetPolicy { policy: Policy::Evict, if_none: false });
    bench
}

fn edit(bench: &mut Bench, key: &str, edit: Edit) -> Outcome {
    let id = u128::from(bench.machine.index());
    let done = bench.run(write_command(key, Writer::Home(1), id, edit.into()));
    assert_eq!(bench.restore_from_own_snapshot(), bench.machine);
    let CommandResult::Written { outcome, .. } = done else { panic!("{done:?}") };
    outcome.unwrap()
}

fn set(expiry: Expiry, fence: Option<u64>) -> Edit {
    Edit { expiry, fence, ..Edit::new(EditKind::Set(value("1", &[]))) }
}

/// Asks the machine to evict all keys. The result has the number of those without a pin.
pub(super) fn evict_all(bench: &mut Bench) -> CommandResult {
    let query = Query::Keys { of: Selector::Prefix(String::new()), after: None, limit: 100 };
    let QueryResult::Keys { keys: all, .. } = bench.run_query(&query) else { panic!() };
    let keys = all.into_iter().map(|one| (one.key, one.version)).collect();
    bench.run(Command::Evict { by: Writer::Home(1), keys })
}

fn claim(bench: &mut Bench, id: u128) -> Option<u64> {
    let done = bench.run(Command::Claim { key: name("k"), id, lease_ms: 1_000 });
    if let CommandResult::Claimed(ticket) = done { Some(ticket) } else { None }
}

fn fill(ticket: u64) -> Edit {
    let kind = EditKind::Fill { value: value("loaded", &["t"]), ticket, stale_ms: 500 };
    Edit { expiry: Expiry::After(100), ..Edit::new(kind) }
}

#[test]
fn fence_lasts_an_hour_after_its_key_is_deleted_expired_or_evicted() {
    for end in ["delete", "expiry", "eviction"] {
        let mut bench = evicting_bench();
        edit(&mut bench, "k", set(Expiry::Never, Some(7)));
        bench.now += 5 * FENCE_MS;
        assert_eq!(edit(&mut bench, "k", set(Expiry::Never, Some(6))), Outcome::StaleFence(7));
        match end {
            "delete" => drop(edit(&mut bench, "k", Edit::new(EditKind::Delete))),
            "eviction" => assert_eq!(evict_all(&mut bench), CommandResult::Evicted(1)),
            _ => {
                edit(&mut bench, "k", set(Expiry::After(10), None));
                bench.now += 10;
            }
        }
        bench.now += FENCE_MS - 1;
        let late = set(Expiry::Never, Some(6));
        assert_eq!(edit(&mut bench, "k", late.clone()), Outcome::StaleFence(7), "{end}");
        bench.now += 1;
        bench.apply(Vec::new());
        assert_eq!(bench.machine.used_bytes(), 0, "{end}");
        assert_eq!(edit(&mut bench, "k", late), Outcome::Set, "{end}");
    }
}

#[test]
fn renewed_lock_stays_pinned() {
    let mut bench = evicting_bench();
    let hour = Expiry::After(3_600_000);
    edit(&mut bench, "lock", Edit { condition: Condition::Absent, ..set(hour, None) });
    let touch = |expiry| Edit { expiry, ..Edit::new(EditKind::Touch) };
    let again = |expiry| Edit { condition: Condition::Present, ..set(expiry, None) };
    let renewals =
        [touch(hour), again(hour), again(Expiry::Kept), Edit::new(EditKind::Increment(1))];
    for renewal in renewals {
        edit(&mut bench, "lock", renewal);
        assert_eq!(evict_all(&mut bench), CommandResult::Evicted(0));
    }
    edit(&mut bench, "lock", touch(Expiry::Never));
    assert_eq!(evict_all(&mut bench), CommandResult::Evicted(1), "it has no time any more");
}

#[test]
fn possible_lock_from_format_2_is_pinned_in_both_log_and_snapshot() {
    let mut bench = Bench::with_writable_epoch(1);
    bench.machine.set_format(Format(2));
    bench.run(write_command("lock", Writer::Home(1), 1, set(Expiry::After(9_000), None).into()));
    bench.run(write_command("plain", Writer::Home(1), 2, set(Expiry::Never, None).into()));
    assert_eq!(bench.restore_from_own_snapshot(), bench.machine);
    bench.machine.set_format(Format(3));
    assert_eq!(evict_all(&mut bench), CommandResult::Evicted(0), "nobody has asked for it");
    bench.run(Command::SetPolicy { policy: Policy::Evict, if_none: false });
    assert_eq!(evict_all(&mut bench), CommandResult::Evicted(1));
}

#[test]
fn restore_uses_the_eviction_policy_of_the_backup() {
    let mut old = BackingMachine::new();
    old.set_format(Format(2));
    let mut refusing = Bench::with_writable_epoch(1);
    refusing.run(Command::SetPolicy { policy: Policy::Refuse, if_none: false });
    for (saved, policy) in [(old, Policy::Legacy), (refusing.machine, Policy::Refuse)] {
        let restored = evicting_bench().machine.restore_backup(saved.take_snapshot(), 0).unwrap();
        assert_eq!(restored.usage(0).policy, policy);
    }
}

#[test]
fn a_restore_ends_the_loads_of_its_backup() {
    let mut bench = evicting_bench();
    let ticket = claim(&mut bench, 1).unwrap();
    bench.machine = bench.machine.restore_backup(bench.machine.take_snapshot(), 0).unwrap();
    bench.run(Command::TakeOver { epoch: 2, skip: 0 });
    let done = bench.run(write_command("k", Writer::Home(2), 9, fill(ticket).into()));
    let is_refused =
        matches!(done, CommandResult::Written { outcome: Some(Outcome::Superseded), .. });
    assert!(is_refused, "{done:?}");
}

#[test]
fn expired_load_is_superseded_by_a_new_claim() {
    let mut bench = evicting_bench();
    let first = claim(&mut bench, 1).unwrap();
    assert_eq!((claim(&mut bench, 1), claim(&mut bench, 2)), (Some(first), None));
    bench.now += 1_000;
    let second = claim(&mut bench, 2).unwrap();
    assert_eq!(edit(&mut bench, "k", fill(first)), Outcome::Superseded);
    assert_eq!(edit(&mut bench, "k", fill(second)), Outcome::Set);
}

#[test]
fn stale_value_is_visible_only_to_load_waiters_until_deleted_or_too_old() {
    for (waited, deletes, age) in [(150, false, Some(50)), (600, false, None), (150, true, None)] {
        let mut bench = evicting_bench();
        let ticket = claim(&mut bench, 1).unwrap();
        edit(&mut bench, "k", fill(ticket));
        bench.now += waited;
        if deletes {
            assert_eq!(edit(&mut bench, "k", Edit::new(EditKind::Delete)), Outcome::Deleted(false));
        }
        let QueryResult::Item { item, .. } = bench.run_query(&Query::Get(name("k"))) else {
            panic!()
        };
        assert_eq!(item.value, None);
        let QueryResult::Loading { expired, .. } = bench.run_query(&Query::Loading(name("k")))
        else {
            panic!()
        };
        assert_eq!(expired.map(|(_, age)| age), age);
    }
}

#[test]
fn a_load_that_outlasts_the_remembered_invalidations_is_not_stored() {
    for (count, outcome) in
        [(INVALIDATIONS_MAX, Outcome::Set), (INVALIDATIONS_MAX + 1, Outcome::Superseded)]
    {
        let mut bench = evicting_bench();
        let ticket = claim(&mut bench, 1).unwrap();
        for number in 0..count {
            bench.run(Command::Invalidating(Selector::Prefix(format!("other{number}"))));
        }
        assert_eq!(edit(&mut bench, "k", fill(ticket)), outcome);
    }
}
