//! Random batches of ordered writes.

use dsync_core::cache::command::{Command, Task};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::{Action, Op};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::stream::{Late, Request, SenderId, Transaction, Write, WriteBatch};
use dsync_core::protocol::name::Name;
use dsync_core::resp::call::Call;

use super::version;
use crate::cache::Random;
use crate::released::covered::EPOCH_MS;

/// Redis commands with every kind of effect on strings. `KEY` stands for a random key.
const COMMANDS: [&str; 20] = [
    "GET KEY",
    "SET KEY 1",
    "SET KEY 2 NX PX 300",
    "SET KEY 3 XX KEEPTTL GET",
    "SET KEY 4 IFEQ 3 PXAT 1800000100000",
    "SETNX KEY 5",
    "MSET KEY 6 KEY 7",
    "MSETNX KEY 8 KEY 9",
    "DEL KEY KEY",
    "DELEX KEY IFNE 1",
    "GETDEL KEY",
    "GETEX KEY EX 3",
    "INCRBY KEY 300",
    "INCRBYFLOAT KEY 0.5",
    "APPEND KEY 0",
    "SETRANGE KEY 1 7",
    "PEXPIRE KEY 300 NX",
    "PEXPIRE KEY 400 XX GT",
    "PEXPIRE KEY 200 LT",
    "PERSIST KEY",
];

/// Commands of collections and pub/sub. They run in database 1.
const COLLECTION_COMMANDS: [&str; 17] = [
    "HSET hash KEY 1 KEY 2",
    "HDEL hash KEY KEY",
    "SADD set KEY KEY",
    "SPOP set",
    "ZINCRBY zset 0.5 KEY",
    "ZREM zset KEY",
    "ZPOPMIN zset",
    "ZUNIONSTORE KEY 2 zset set",
    "LPUSH list KEY KEY",
    "LSET list -1 KEY",
    "LREM list 0 KEY",
    "RPOPLPUSH list KEY",
    "RENAME list KEY",
    "COPY hash KEY REPLACE",
    "PEXPIRE zset 300",
    "DEL KEY KEY",
    "PUBLISH KEY KEY",
];

/// A node that sends batches, some of them twice or too late.
#[derive(Debug)]
pub(super) struct Sender {
    number: u64,
}

impl Default for Sender {
    fn default() -> Self {
        Self { number: 1 }
    }
}

impl Sender {
    /// Returns a batch, sometimes after a change of a lease.
    pub(super) fn tasks(&mut self, random: &mut Random, machine: &BackingMachine) -> Vec<Task> {
        let mut tasks = Vec::new();
        if random.chance(20) {
            let holder = SenderId { node: 1 + random.below(2), incarnation: random.below(3) };
            tasks.push(Task::Log(Command::RecordLease { holder, lease_ms: random.below(2_000) }));
        }
        self.number += 1;
        let request = |_| Request {
            age_ms: random.below(500),
            late: random.chance(30).then(|| Late {
                known: machine.latest_version().saturating_sub(random.below(20)),
                is_in_order: random.chance(50),
            }),
            reply_bytes: 0,
            writes: (0..=random.below(3)).map(|_| random_write(random, machine)).collect(),
        };
        let requests = (0..2).map(request).collect();
        tasks.push(Task::Write(WriteBatch {
            sender: SenderId { node: 1 + random.below(2), incarnation: 1 },
            number: self.number - random.below(2),
            received_ms: machine.now_ms(),
            requests,
        }));
        tasks
    }
}

fn random_write(random: &mut Random, machine: &BackingMachine) -> Write {
    let change = |key, op: Op| {
        let seen = machine.state_before_change(&key, op.request);
        Write::Change(key, op, seen)
    };
    match random.below(20) {
        0 => {
            let scope =
                Scope::new(vec![random.selector()], random.chance(30).then(|| "a".to_owned()));
            let by = Name::parse("node", "n").expect("a valid name");
            Write::Remove { id: random.below(1_000), by, scope, is_counted: random.chance(50) }
        }
        1..=12 => {
            let wall_ms = EPOCH_MS + machine.now_ms();
            let (key, op) = random.change(wall_ms, |key| version(machine, key));
            change(key, op)
        }
        // These few request ids repeat, as those of retries do.
        13 | 14 => {
            let op = Op { request: random.below(5).into(), action: Action::Increment { by: 1 } };
            change(random.key(), op)
        }
        kind => {
            let (db, commands) =
                if kind < 18 { (0, &COMMANDS[..]) } else { (1, &COLLECTION_COMMANDS[..]) };
            let calls: Vec<_> =
                (0..=random.below(4)).map(|_| random_call(random, db, commands)).collect();
            Write::Transaction(Transaction::new(calls))
        }
    }
}

fn random_call(random: &mut Random, db: u8, commands: &[&str]) -> Call {
    let word = |word: &str, random: &mut Random| {
        if word == "KEY" { random.key().to_string() } else { word.to_owned() }
    };
    let words: Vec<_> = random.pick(commands).split(' ').map(|it| word(it, random)).collect();
    Call::new(db, &words.iter().map(String::as_bytes).collect::<Vec<_>>())
}
