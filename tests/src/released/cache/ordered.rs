//! Random batches of ordered writes.

use dsync_core::cache::command::{Command, Selector};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::op::{Action, Op};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::stream::{Late, Request, SenderId, Transaction, Write, WriteBatch};
use dsync_core::cache::view::{ORDERED_RUN, View};
use dsync_core::protocol::name::Name;
use dsync_core::resp::step::Step;

use crate::cache::{Random, steps};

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
    /// Returns a batch, usually after the commands that switch to the ordered mode.
    pub(super) fn commands(
        &mut self,
        random: &mut Random,
        machine: &BackingMachine,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let epoch = machine.view().epoch;
        if !machine.is_ordered() && random.chance(50) {
            let view = View { epoch: epoch + 1, run: ORDERED_RUN.to_owned(), ..View::default() };
            commands.push(Command::Replace { epoch, view });
            commands.push(Command::TakeOver { epoch: epoch + 1, skip: 0 });
        }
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
            writes: (0..=random.below(3)).map(|_| self.random_write(random)).collect(),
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

    fn random_write(&self, random: &mut Random) -> Write {
        match random.below(20) {
            0 => {
                let scope = Scope::new(vec![Selector::Prefix(random.key().to_string())], None);
                let by = Name::parse("node", "n").expect("a valid name");
                Write::Remove { id: random.below(1_000), by, scope, is_counted: random.chance(50) }
            }
            1 => Write::Refused(vec![random.key()]),
            2..=4 => {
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
