//! Tests of what the model does not cover: the dependencies of results on the real machine, lag,
//! and the lengths of leases.

use super::grantor::{LAG_MS, PROBATION_MS};
use super::{Changes, DEFAULT_LEASE_MS, Grantor, LeaseLengths, Reader, Time};
use crate::cache::command::{Command, Query, QueryResult, Selector, Task};
use crate::cache::eviction::Policy;
use crate::cache::executor::{Input, Pace, Source, execute};
use crate::cache::machine::{BackingMachine, Batch};
use crate::cache::op::Value;
use crate::cache::removal::Scope;
use crate::cache::stream::{Outbox, SenderId, Write};
use crate::cache::testing::{key, multi};
use crate::cache::uses::hash_of;
use crate::limits::tunable_limit::override_limits_from_seed;
use crate::protocol::name::Name;
use crate::raft::LogPosition;

const SENDER: SenderId = SenderId { node: 2, incarnation: 1 };
const KEYS: [&str; 4] = ["a1", "a2", "b1", "b2"];

/// One replica, with all of its earlier states.
struct History {
    states: Vec<BackingMachine>,
    changes: Changes,
    stable: u64,
    outbox: Outbox,
}

/// Returns the value as of the machine's last entry.
fn value_at_leader(machine: &BackingMachine, name: &str) -> Option<Value> {
    let found = machine.execute_query(0, &Query::Items(vec![key(name)]));
    let QueryResult::Items(items) = found else { panic!("{found:?}") };
    items.into_iter().next().unwrap().value
}

impl History {
    fn new() -> Self {
        let states = vec![BackingMachine::new()];
        let outbox = Outbox::new(SENDER);
        let mut history = Self { states, changes: Changes::default(), stable: 0, outbox };
        history.apply(
            vec![Command::SetPolicy { policy: Policy::Evict, if_none: false }, Command::Open],
            0,
        );
        history
    }

    fn machine(&self) -> &BackingMachine {
        self.states.last().unwrap()
    }

    fn apply(&mut self, commands: Vec<Command>, elapsed_ms: u64) {
        let mut machine = self.machine().clone();
        let index = machine.index() + 1;
        let t_ms = machine.now_ms() + elapsed_ms;
        machine.apply(LogPosition { index, term: 1, t_ms }, &Batch { commands, limit: 0 });
        self.changes.record_entry(&machine, self.stable);
        self.states.push(machine);
    }

    fn write(&mut self, write: Write) {
        self.outbox.submit(0, vec![write], 0, 0);
        let batch = self.outbox.send(0).unwrap();
        self.outbox.abandon_batch();
        self.execute(Task::Write(batch));
    }

    fn execute(&mut self, task: Task) {
        let machine = self.machine();
        let (now_ms, limit) = (machine.now_ms(), u64::MAX);
        let wall_ms = now_ms + machine.records.clock;
        let input = Input { term: 1, now_ms, wall_ms, limit, ..Input::default() };
        for entry in execute(Source::Held(machine), input, &[task], Pace::Slow).unwrap().entries {
            self.apply(entry.commands, 0);
        }
    }

    /// Replaces the last state, as a snapshot or a restore does.
    fn replace(&mut self, machine: BackingMachine) {
        self.changes.record_replacement(&machine);
        *self.states.last_mut().unwrap() = machine;
    }

    fn random_step(&mut self, random: u64) {
        let name = KEYS[usize::try_from(random >> 62).unwrap()];
        let index = self.machine().index();
        let other = (random >> 8) % (index + 1);
        match random % 20 {
            0..=2 => self.write(multi(&[format!("set {name} {index}")])),
            3..=7 => self.write(multi(&[format!("set {name} {index} px 100")])),
            8 => self.write(multi(&[format!("del {name}")])),
            9 => {
                let scope = Scope::new(vec![Selector::Prefix("a".to_owned())], None);
                let by = Name::parse("node", "n").unwrap();
                self.write(Write::Remove { id: index, by, scope, is_counted: false });
            }
            10 => {
                let version =
                    self.machine().read_unexpired(Time::default(), name).map(|it| it.version);
                let keys = vec![(key(name), version.unwrap_or(0))];
                self.execute(Task::Evict(keys));
            }
            12 => {
                self.apply(Vec::new(), 0);
                let backup = self.states[usize::try_from(other).unwrap()].backup(0);
                self.replace(self.machine().restore_backup(backup, 0).unwrap());
            }
            13 => self.replace(BackingMachine::restore(self.machine().take_snapshot()).unwrap()),
            14..=16 => self.apply(Vec::new(), 100),
            _ => self.stable = index.saturating_sub(other % 3).max(self.stable),
        }
    }

    /// Returns the states that a node with a lease can have once `dependency` is stable.
    fn possible_states(&self, dependency: u64) -> &[BackingMachine] {
        &self.states[usize::try_from(dependency.max(self.stable)).unwrap()..]
    }
}

#[test]
fn no_holder_contradicts_a_result_whose_index_is_stable() {
    let (mut local_reads, mut unaffected_reads) = (0, 0);
    for seed in 0..300 {
        let _limits = override_limits_from_seed(seed);
        let mut history = History::new();
        for number in 0..60 {
            history.random_step(hash_of(seed, &number));
            let machine = history.machine();
            let changes = &history.changes;
            for name in KEYS {
                let expected = value_at_leader(machine, name);
                let mut dependency =
                    changes.dependency_of_query(machine, &Query::Items(vec![key(name)]));
                if let Some(held) = machine.read_unexpired(Time::default(), name) {
                    assert_eq!(held.value, expected, "seed {seed}, step {number}: {name}");
                    dependency = dependency.min(changes.dependency_of_unexpired_key(name));
                    local_reads += 1;
                }
                unaffected_reads += u32::from(dependency.max(history.stable) < machine.index());
                for state in history.possible_states(dependency) {
                    let found = value_at_leader(state, name);
                    assert_eq!(found, expected, "R2: seed {seed}, step {number}: {name}");
                }
            }
        }
    }
    assert!(local_reads > 10_000 && unaffected_reads > 10_000, "{local_reads} {unaffected_reads}");
}

#[test]
fn replica_does_not_answer_reads_of_possibly_expired_keys() {
    let mut history = History::new();
    history.write(multi(&["set relative 1 px 100"]));
    history.apply(vec![Command::SetClock(5_000)], 0);
    history.write(multi(&["set absolute 1 pxat 5100"]));
    let ttl = |name, cluster_ms, unix_ms| {
        history.machine().read_unexpired(Time { cluster_ms, unix_ms }, name).map(|held| held.ttl_ms)
    };
    assert_eq!([ttl("relative", 99, 9_000), ttl("relative", 100, 0)], [Some(Some(1)), None]);
    assert_eq!([ttl("absolute", 900, 5_099), ttl("absolute", 0, 5_100)], [Some(Some(1)), None]);
}

#[test]
fn a_node_that_lags_gets_no_lease_until_it_has_kept_up() {
    let mut grantor = Grantor::new(1, 1, None, 0);
    let mut reader = Reader::new(SENDER);
    let mut ask = |grantor: &mut Grantor, applied, now| {
        grantor.admit(
            &reader.request_lease(applied, DEFAULT_LEASE_MS, now).0,
            DEFAULT_LEASE_MS,
            now,
        )
    };
    grantor.record_applied(1, 1, 0);
    assert!(ask(&mut grantor, 1, 0));
    grantor.record_applied(1, 2, 100);
    assert!(ask(&mut grantor, 1, 100 + LAG_MS));
    assert!(!ask(&mut grantor, 1, 200));
    // The node never hears of the refusal, and does not release its lease.
    let end = grantor.next_expiry(200).unwrap();
    assert_eq!((end, grantor.stable(end - 1), grantor.stable(end)), (675, 1, 2));
    assert!(!ask(&mut grantor, 2, 199 + PROBATION_MS));
    assert!(ask(&mut grantor, 2, 200 + PROBATION_MS));
}

#[test]
fn a_long_lease_is_granted_only_while_its_length_is_logged() {
    let mut lengths = LeaseLengths::default();
    let restarted = SenderId { incarnation: 2, ..SENDER };
    assert_eq!(
        (lengths.allowed_lease_ms(SENDER, 100), lengths.command_to_record_length(SENDER, 100)),
        (100, None)
    );
    assert_eq!(lengths.allowed_lease_ms(SENDER, 5_000), DEFAULT_LEASE_MS);
    assert!(lengths.command_to_record_length(SENDER, 5_000).is_some());
    lengths.record(SENDER, 5_000);
    assert_eq!(
        (lengths.allowed_lease_ms(SENDER, 5_000), lengths.command_to_record_length(SENDER, 5_000)),
        (5_000, None)
    );
    assert_eq!(lengths.allowed_lease_ms(restarted, 5_000), DEFAULT_LEASE_MS);
    lengths.record(restarted, 9_000);
    lengths.record(SENDER, 100);
    assert_eq!(lengths.longest_of(SENDER.node), 9_000, "a delayed command of the earlier run");
    assert_eq!(
        [
            lengths.command_to_forget_removed_node(&[2], 60_000),
            lengths.command_to_forget_removed_node(&[1], 9_000)
        ],
        [None, None]
    );
    let Some(Command::RecordLease { holder, lease_ms }) =
        lengths.command_to_forget_removed_node(&[1], 60_000)
    else {
        panic!("the removed node is not forgotten")
    };
    lengths.record(holder, lease_ms);
    assert_eq!(lengths, LeaseLengths::default());
}
