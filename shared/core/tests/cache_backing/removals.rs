//! Tests of what format 4 adds: version-bounded deletes, bulk removals, absolute expiry times and
//! unpinning.

use dsync_core::cache::command::{Command, CommandResult, Selector};
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Action, Condition, Outcome};
use dsync_core::cache::removal::Scope;
use dsync_core::compat::format::Format;
use dsync_core::migrate::cache::Writer;

use crate::bench::{Bench, name, set, value, write_command};

/// Changes the key, and checks that the resulting state survives a snapshot.
fn change(bench: &mut Bench, action: impl Into<Action>) -> Outcome {
    let done =
        bench.run(write_command("k", Writer::Home(1), bench.machine.index().into(), action.into()));
    assert_eq!(bench.restore_from_own_snapshot(), bench.machine);
    let CommandResult::Written { outcome: Some(outcome), .. } = done else { panic!("{done:?}") };
    outcome
}

fn unconditional_set() -> Action {
    set(value("1", &[]), Condition::Always, Some(9_000))
}

#[test]
fn late_delete_removes_edits_of_its_value_but_not_an_overwrite() {
    let mut bench = Bench::with_writable_epoch(1);
    let late = || Edit::new(EditKind::Remove { up_to: 1, if_evictable: false });
    change(&mut bench, unconditional_set());
    change(&mut bench, Edit::new(EditKind::Touch));
    change(&mut bench, Action::Increment { by: 1 });
    assert_eq!(change(&mut bench, late()), Outcome::Deleted(true));
    change(&mut bench, unconditional_set());
    assert_eq!(change(&mut bench, late()), Outcome::Unmet(Some(5)));
}

#[test]
fn increment_of_a_value_under_removal_is_refused() {
    let mut bench = Bench::with_writable_epoch(1);
    let add = || Action::Increment { by: 1 };
    let scope = Scope::new(vec![Selector::Prefix("k".to_owned())], None);
    let begin = Command::BeginRemoval { id: 1, by: name("n"), scope };
    change(&mut bench, unconditional_set());
    assert_eq!(bench.run(begin.clone()), CommandResult::Claimed(1));
    assert_eq!(change(&mut bench, add()), Outcome::BeingRemoved);
    assert_eq!(change(&mut bench, unconditional_set()), Outcome::Set);
    assert_eq!(bench.run(begin), CommandResult::Claimed(1), "a repetition");
    assert_eq!(change(&mut bench, add()), Outcome::Number(2));
}

#[test]
fn absolute_expiry_follows_the_wall_clock_after_a_restore() {
    let mut bench = Bench::with_writable_epoch(1);
    assert_eq!(bench.machine.clock_correction(0, 50_000), None);
    bench.run(Command::SetClock(50_000));
    change(&mut bench, Edit { expiry: Expiry::At(53_000), ..unconditional_set().edit() });
    bench.machine = bench.machine.restore_backup(bench.machine.backup(1_000), 0).unwrap();
    for (wall_ms, keys) in [(52_900, 1), (53_000, 0)] {
        bench.run(bench.machine.clock_correction(0, wall_ms).unwrap());
        assert_eq!(bench.machine.keys(), keys);
    }
}

fn keeps_all_keys(bench: &mut Bench) -> bool {
    bench.run(Command::SetPolicy { policy: Policy::Evict, if_none: false });
    super::marks::evict_all(bench) == CommandResult::Evicted(0)
}

#[test]
fn unconditional_write_unpins_a_key_from_format_4_on() {
    for (format, condition, stays) in
        [(3, Condition::Always, true), (4, Condition::Always, false), (4, Condition::Present, true)]
    {
        let mut bench = Bench::with_writable_epoch(1);
        bench.machine.set_format(Format(format));
        for condition in [Condition::Absent, condition] {
            change(&mut bench, set(value("1", &[]), condition, Some(9_000)));
        }
        assert_eq!(keeps_all_keys(&mut bench), stays, "{format}, {condition:?}");
    }
}

#[test]
fn locks_are_pinned_for_any_ttl_but_django_sessions_are_not() {
    let session = ":1:django.contrib.sessions.cacheabc";
    let day = 86_400_000;
    for (format, key, ttl_ms, is_pinned) in [
        (4, "monthly", 30 * day, true),
        (4, session, day, false),
        (4, session, 30_000, true),
        (3, session, day, true),
    ] {
        let mut bench = Bench::with_writable_epoch(1);
        bench.machine.set_format(Format(format));
        let take = set(value("1", &[]), Condition::Absent, Some(ttl_ms));
        bench.run(write_command(key, Writer::Home(1), 1, take));
        assert_eq!(keeps_all_keys(&mut bench), is_pinned, "{format}, {key}, {ttl_ms}");
    }
}

#[test]
fn an_abandoned_delete_removes_any_old_value_and_an_abandoned_write_only_evicts() {
    let (delete, write) = (false, true);
    for (if_evictable, format, policy, fence, bound, keys_left) in [
        (delete, 5, Policy::Refuse, Some(7), 1, 0),
        (delete, 5, Policy::Evict, None, 0, 1),
        (write, 5, Policy::Evict, None, 1, 0),
        (write, 5, Policy::Evict, None, 0, 1),
        (write, 5, Policy::Evict, Some(7), 1, 1),
        (write, 5, Policy::Refuse, None, 1, 1),
        (write, 4, Policy::Evict, None, 1, 1),
    ] {
        let mut bench = Bench::with_writable_epoch(1);
        bench.machine.set_format(Format(format));
        bench.run(Command::SetPolicy { policy, if_none: false });
        change(
            &mut bench,
            Edit { fence, condition: Condition::Absent, ..unconditional_set().edit() },
        );
        change(&mut bench, Edit::new(EditKind::Remove { up_to: bound, if_evictable }));
        assert_eq!(
            bench.machine.keys(),
            keys_left,
            "{if_evictable}, {format}, {policy:?}, {fence:?}, {bound}"
        );
    }
}
