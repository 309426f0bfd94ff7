//! Random batches of ordered writes.

use dsync_core::cache::command::Command;
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::{Action, Op};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::stream::{Late, Request, SenderId, Transaction, Write, WriteBatch};
use dsync_core::protocol::name::Name;
use dsync_core::resp::step::Step;

use super::version;
use crate::cache::{Random, steps};
use crate::released::covered::EPOCH_MS;

/// A node that sends batches, some of them twice or too late.
#[derive(Debug)]
pub(super) struct Sender {
    number: u64,
    steps: Vec<Step>,
}

impl Default for Sender {
    fn default() -> Self {
        Self { number: 1, steps: steps::samples() }
    }
}

impl Sender {
    /// Returns a batch, sometimes after a change of a lease.
    pub(super) fn commands(
        &mut self,
        random: &mut Random,
        machine: &BackingMachine,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        if random.chance(20) {
            let holder = SenderId { node: 1 + random.below(2), incarnation: random.below(3) };
            commands.push(Command::RecordLease { holder, lease_ms: random.below(2_000) });
        }
        self.number += 1;
        let request = |_| Request {
            age_ms: random.below(500),
            late: random.chance(30).then(|| Late {
                known: machine.latest_version().saturating_sub(random.below(20)),
                is_in_order: random.chance(50),
            }),
            reply_bytes: 0,
            writes: (0..=random.below(3)).map(|_| self.random_write(random, machine)).collect(),
        };
        let requests = (0..2).map(request).collect();
        commands.push(Command::Batch(WriteBatch {
            sender: SenderId { node: 1 + random.below(2), incarnation: 1 },
            number: self.number - random.below(2),
            received_ms: machine.now_ms(),
            requests,
        }));
        commands
    }

    fn random_write(&self, random: &mut Random, machine: &BackingMachine) -> Write {
        match random.below(20) {
            0 => {
                let scope =
                    Scope::new(vec![random.selector()], random.chance(30).then(|| "a".to_owned()));
                let by = Name::parse("node", "n").expect("a valid name");
                Write::Remove { id: random.below(1_000), by, scope, is_counted: random.chance(50) }
            }
            1 => Write::Refused(vec![random.key()]),
            2..=12 => {
                let wall_ms = EPOCH_MS + machine.now_ms();
                let (key, op) = random.change(wall_ms, |key| version(machine, key));
                Write::Change(key, op)
            }
            // These few request ids repeat, as those of retries do.
            13 | 14 => {
                let op =
                    Op { request: random.below(5).into(), action: Action::Increment { by: 1 } };
                Write::Change(random.key(), op)
            }
            _ => {
                let count = random.below(4);
                let step = |_| {
                    let at = random.below(self.steps.len().try_into().ok()?);
                    Some((random.key(), self.steps.get(usize::try_from(at).ok()?)?.clone()))
                };
                Write::Transaction(Transaction::new((0..=count).filter_map(step).collect()))
            }
        }
    }
}
