//! Tests of ordered writes that the model does not cover: a full cache, removals and limits.

use super::{BatchResult, Outbox, SenderId, Transaction, Write, WriteResult, late};
use crate::cache::command::{Command, CommandResult, Query, QueryResult, Selector};
use crate::cache::eviction::Policy;
use crate::cache::machine::{BackingMachine, Batch};
use crate::cache::op::{Action, Condition, Key, Op, Outcome, VALUE_MAX};
use crate::cache::removal::Scope;
use crate::migrate::cache::View;
use crate::protocol::name::Name;
use crate::raft::LogPosition;
use crate::resp::step::{End, SetReply, Step, When};
use crate::resp::step_result::StepResult;

/// A machine with one node, whose batches are answered at once.
struct Cache {
    machine: BackingMachine,
    outbox: Outbox,
    limit: u64,
}

fn key(name: &str) -> Key {
    Key::parse("key", name).unwrap()
}

fn set(name: &str, bytes: usize) -> (Key, Step) {
    (key(name), Step::Set(vec![b'x'; bytes].into(), When::Always, End::Never, SetReply::Status))
}

fn transaction(steps: impl IntoIterator<Item = (Key, Step)>) -> Write {
    Write::Transaction(Transaction::new(steps.into_iter().collect()))
}

fn remove(id: u64, prefix: &str) -> Write {
    let scope = Scope::new(vec![Selector::Prefix(prefix.to_owned())], None);
    Write::Remove { id, by: Name::parse("node", "n").unwrap(), scope, is_counted: true }
}

impl Cache {
    fn new(policy: Policy, limit: u64) -> Self {
        let outbox = Outbox::new(SenderId { node: 1, incarnation: 1 });
        let mut cache = Self { machine: BackingMachine::new(), outbox, limit };
        cache.apply(vec![Command::SetPolicy { policy, if_none: false }, Command::Open]);
        cache
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandResult> {
        let at = LogPosition { index: self.machine.index() + 1, term: 1, t_ms: 0 };
        self.machine.apply(at, &Batch { commands, limit: self.limit })
    }

    /// Sends batches until the outbox is empty, and returns the results of the last request.
    fn send_all(&mut self, now_ms: u64) -> Vec<WriteResult> {
        let mut last = Vec::new();
        while let Some(batch) = self.outbox.send(now_ms) {
            let result = self.apply(vec![Command::Batch(batch)]).pop();
            let Some(CommandResult::Batch(BatchResult::Done { results, .. })) = result else {
                panic!("{result:?}")
            };
            last = self
                .outbox
                .handle_batch_results(&results)
                .pop()
                .map_or(last, |(_, results)| results);
        }
        last
    }

    fn run(&mut self, writes: Vec<Write>) -> Vec<WriteResult> {
        self.outbox.submit(writes, 0, 0);
        self.send_all(0)
    }

    fn fill(&mut self, prefix: &str, count: usize) {
        self.run((0..count).map(|n| transaction([set(&format!("{prefix}{n}"), 1)])).collect());
    }

    fn length(&self, name: &str) -> Option<usize> {
        let QueryResult::Item { item, .. } = self.machine.execute_query(0, &Query::Get(key(name)))
        else {
            return None;
        };
        Some(item.value?.bytes.as_slice().len())
    }
}

#[test]
fn a_transaction_that_does_not_fit_changes_no_key() {
    let mut cache = Cache::new(Policy::Refuse, 10_000);
    cache.run(vec![transaction([set("kept", 1), set("deleted", 1)])]);
    let used = cache.machine.used_bytes();
    let delete = (key("deleted"), Step::Delete(When::Always));
    let results =
        cache.run(vec![transaction([set("kept", 2), set("new", 1), delete, set("large", 9_500)])]);
    assert!(matches!(results[..], [WriteResult::Changed(Outcome::Full { .. }, _)]), "{results:?}");
    let lengths = ["kept", "new", "deleted", "large"].map(|name| cache.length(name));
    assert_eq!((lengths, cache.machine.used_bytes()), ([Some(1), None, Some(1), None], used));
}

#[test]
fn transaction_never_evicts_its_own_keys() {
    let mut cache = Cache::new(Policy::Evict, 10_000);
    cache.fill("k", 30);
    let survivor =
        (0..30).map(|n| format!("k{n}")).rfind(|name| cache.length(name).is_some()).unwrap();
    let append = (key(&survivor), Step::Append(b"y".as_slice().into()));
    let results = cache.run(vec![transaction([set("large", 8_000), append])]);
    assert_eq!(results, [WriteResult::Steps(vec![StepResult::Ok, StepResult::Integer(2)])]);
    assert_eq!([cache.length("large"), cache.length(&survivor)], [Some(8_000), Some(2)]);
    assert!(cache.machine.used_bytes() <= 10_000);
}

#[test]
fn a_removal_hides_its_keys_at_once_and_counts_them_later() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.fill("k", 5_000);
    cache.fill("other", 1);
    let increment =
        Write::Change(key("k999"), Op { request: 7, action: Action::Increment { by: 1 } });
    let results = cache.run(vec![remove(1, "k"), increment]);
    assert!(matches!(
        results[..],
        [WriteResult::Removed(None), WriteResult::Changed(Outcome::Number(1), _)]
    ));
    assert!(cache.machine.keys() > 4_000 && cache.length("k998").is_none());
    let all = Query::Keys { of: Selector::Prefix("k99".to_owned()), after: None, limit: 100 };
    assert!(
        matches!(cache.machine.execute_query(0, &all), QueryResult::Keys { keys, .. } if keys.len() == 1)
    );

    let copy = BackingMachine::restore(
        postcard::from_bytes(&postcard::to_stdvec(&cache.machine.take_snapshot()).unwrap())
            .unwrap(),
    );
    assert_eq!(copy.unwrap().take_snapshot(), cache.machine.take_snapshot());
    while cache.machine.next_deadline().is_some() {
        cache.apply(Vec::new());
    }
    assert_eq!(cache.machine.keys(), 2);
    assert_eq!(
        cache.run(vec![remove(1, "k")]),
        [WriteResult::Removed(Some(5_000))],
        "a repetition"
    );
    assert_eq!(cache.run(vec![remove(2, "k")]), [WriteResult::Removed(Some(1))]);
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
    cache.outbox.submit(vec![transaction([set("other", 1)])], 0, 0);
    let batch = Command::Batch(cache.outbox.send(0).unwrap());
    assert_eq!(cache.apply(vec![batch]), [CommandResult::Batch(BatchResult::Closed)]);
    let before = cache.machine.latest_version();
    cache.apply(vec![Command::Open, Command::Open, Command::EndRemoval(id)]);
    assert_eq!(cache.machine.latest_version(), before + (1 << 20));
    assert_eq!(cache.length("k999"), None);
    while cache.machine.next_deadline().is_some() {
        cache.apply(Vec::new());
    }
    assert_eq!(cache.machine.keys(), 0);
}

#[test]
fn a_full_leader_evicts_nothing_for_a_transaction_under_watch() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.run(vec![transaction([set("lock", 1)])]);
    let watched = Some((key("lock"), Condition::Absent));
    let renewal = Transaction { steps: vec![set("lock", 2)], watched };
    cache.outbox.submit(vec![Write::Transaction(renewal)], 0, 0);
    let mut batch = cache.outbox.send(0).unwrap();
    batch.refuse_new_data();
    cache.apply(vec![Command::Batch(batch)]);
    assert_eq!(cache.length("lock"), Some(1));
}

#[test]
fn hidden_keys_make_room_even_if_the_cache_may_not_evict() {
    let mut cache = Cache::new(Policy::Refuse, 1_000_000);
    cache.fill("k", 5_000);
    let results = cache.run(vec![remove(1, ""), transaction([set("large", VALUE_MAX)])]);
    assert_eq!(results.last(), Some(&WriteResult::Steps(vec![StepResult::Ok])));
}

#[test]
fn a_reply_that_is_too_long_stops_its_request_before_any_change() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    cache.run(vec![transaction([set("large", VALUE_MAX)])]);
    let get = (key("large"), Step::Get);
    let writes = vec![
        transaction([get.clone()]),
        transaction([set("a", 1), get]),
        transaction([set("b", 1)]),
    ];
    assert!(matches!(cache.run(writes)[..], [WriteResult::Steps(_), WriteResult::TooLarge]));
    assert_eq!([cache.length("a"), cache.length("b")], [None, None]);
}

#[test]
fn a_full_leader_still_answers_a_repeated_batch_with_its_results() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.outbox.submit(vec![transaction([set("a", 1)])], 0, 0);
    let mut batch = cache.outbox.send(0).unwrap();
    let first = cache.apply(vec![Command::Batch(batch.clone())]);
    batch.refuse_new_data();
    assert_eq!(cache.apply(vec![Command::Batch(batch.clone())]), first);
    assert_eq!(cache.length("a"), Some(1));
    batch.number += 1;
    cache.apply(vec![Command::Batch(batch)]);
    assert_eq!(cache.length("a"), None, "a refused write evicts the value that it has outdated");
}

#[test]
fn late_writes_beyond_the_limits_evict_or_are_dropped() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.fill("k", 41);
    let known = cache.machine.latest_version();
    for n in 0..40 {
        let ticket =
            cache.outbox.submit(vec![transaction([set(&format!("k{n}"), VALUE_MAX)])], known, 0);
        cache.outbox.abandon(ticket);
    }
    cache.send_all(0);
    assert_eq!([cache.length("k0"), cache.length("k39")], [Some(VALUE_MAX), None]);

    let ticket = cache.outbox.submit(vec![transaction([set("k40", 2)])], known, 0);
    cache.outbox.abandon(ticket);
    cache.send_all(late::AGE_MAX_MS + 1);
    assert_eq!((cache.length("k40"), cache.outbox.take_dropped()), (Some(1), 1));
    assert!(!cache.outbox.has_late_writes());
}

#[test]
fn a_late_transaction_with_a_missing_key_is_never_half_applied() {
    let append = |name| (key(name), Step::Append(b"y".as_slice().into()));
    let delete = |name| (key(name), Step::Delete(When::Always));
    // The lengths of `k0` and of the missing key afterwards, with the policies evict and refuse.
    let cases = [
        (vec![set("k0", 2), set("missing", 2)], [Some(2), None], [Some(1), None]),
        (vec![append("k0"), append("missing")], [Some(1), None], [Some(1), None]),
        (vec![set("missing", 2), delete("k0")], [None, None], [Some(1), None]),
        (vec![set("k1", 2), delete("k0")], [None, None], [Some(1), None]),
        (vec![set("missing", 2)], [Some(1), None], [Some(1), None]),
    ];
    for (steps, evicting, refusing) in cases {
        for (policy, expected) in [(Policy::Evict, evicting), (Policy::Refuse, refusing)] {
            let mut cache = Cache::new(policy, 0);
            cache.fill("k", 2);
            let known = cache.machine.latest_version();
            cache.run(vec![transaction([delete("k1")])]);
            cache.outbox.submit_late(vec![transaction(steps.clone())], known, 0);
            cache.send_all(0);
            let lengths = [cache.length("k0"), cache.length("missing")];
            assert_eq!((lengths, cache.length("k1")), (expected, None), "{policy:?}: {steps:?}");
        }
    }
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
    cache.run((0..100).map(flush).collect());
    assert!(cache.machine.removals.len() <= 1);
    while cache.machine.next_deadline().is_some() {
        cache.apply(Vec::new());
    }
    assert!(cache.machine.index() - before < 25, "the other database is not scanned");
    assert_eq!(cache.machine.keys(), 20_000);
}

#[test]
fn late_write_from_a_stalled_pipeline_evicts_instead_of_overwriting() {
    let mut cache = Cache::new(Policy::Evict, 0);
    cache.fill("k", 1);
    let known = cache.machine.latest_version();
    cache.run(vec![transaction([set("k0", 3)])]);
    cache.outbox.submit_late(vec![transaction([set("k0", 2)])], known, 0);
    cache.send_all(0);
    assert_eq!(cache.length("k0"), None);
}

#[test]
fn late_write_keeps_a_value_from_another_node_despite_a_local_edit() {
    let mut cache = Cache::new(Policy::Refuse, 0);
    let append = transaction([(key("k"), Step::Append(b"y".as_slice().into()))]);
    let known = cache.machine.latest_version();
    cache.outbox.submit(vec![append], known, 0);
    let late = cache.outbox.submit(vec![transaction([set("k", 1)])], known, 0);
    cache.outbox.abandon(late);
    let other_node = Outbox::new(SenderId { node: 2, incarnation: 1 });
    let first_node = std::mem::replace(&mut cache.outbox, other_node);
    cache.run(vec![transaction([set("k", 5)])]);
    cache.outbox = first_node;
    cache.send_all(0);
    assert_eq!(cache.length("k"), Some(6));
}
