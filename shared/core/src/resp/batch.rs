//! Commands on keys, and the batches in which the directory executes them concurrently.
//!
//! Each change takes a round trip to the store, so a pipeline would be slow if every command waited
//! for the previous one. However, a client may rely on the order, for example when it takes a lock
//! and then reads, or writes and then releases. So only adjacent commands of the same [`Class`]
//! form a batch. Within a batch, the steps on one key keep their order.

use std::collections::BTreeMap;

use super::plan::is_blind_write;
use super::reply::{Failure, Reply};
use super::step::{SetReply, Step, When};
use crate::cache::op::Key;

/// How the replies for the individual keys are combined into the reply to a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gather {
    /// The command has a single key, whose reply is returned.
    Only,
    /// The replies form an array, as for `MGET`.
    List,
    /// The reply is the number of keys whose step returned 1, as for `DEL` and `EXISTS`.
    Sum,
    /// The reply is `OK` if all keys reply `OK`, as for `MSET`.
    Status,
    /// For `MSETNX` of several keys: the reply is 0 if any key exists, and otherwise an error.
    NoneSet,
}

/// A command on keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCommand {
    /// The step that the command applies to each key.
    pub steps: Vec<(Key, Step)>,
    /// How the replies for the keys are combined.
    pub gather: Gather,
}

/// A class of steps. In a pipeline, steps of different classes never overtake each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The step changes nothing.
    Read,
    /// The step stores a value or an expiry time, without a condition on the value.
    Write,
    /// The step deletes the key.
    Delete,
    /// A conditional `SET`, such as taking a lock, or a write that returns the previous value.
    Conditional,
    /// A script, which may release a lock.
    Script,
}

impl Class {
    fn from_step(step: &Step) -> Self {
        match step {
            Step::Get
            | Step::Exists
            | Step::Length
            | Step::Type
            | Step::Range(..)
            | Step::TimeLeft(_)
            | Step::EndTime(_) => Self::Read,
            Step::Set(_, When::Always, _, SetReply::Status)
            | Step::TooLong(_)
            | Step::Add(_)
            | Step::AddFloat(_)
            | Step::Append(_)
            | Step::Overwrite(..)
            | Step::Expire(..)
            | Step::Persist => Self::Write,
            Step::Delete(_) | Step::Take => Self::Delete,
            Step::Set(..) | Step::GetAndExpire(_) => Self::Conditional,
            Step::Script(_) => Self::Script,
        }
    }
}

impl KeyCommand {
    /// Returns the class of the command's first step.
    pub fn class(&self) -> Class {
        self.steps.first().map_or(Class::Read, |(_, step)| Class::from_step(step))
    }

    /// Returns whether the command removes a value unconditionally.
    pub fn is_unconditional_removal(&self) -> bool {
        self.steps.iter().any(|(_, step)| step.is_removal())
    }

    /// Returns the command's result if the request that carried it has failed. A read never has an
    /// unknown outcome, because it has no effect.
    ///
    /// # Errors
    /// Always.
    pub fn result_for_failure(&self, failure: &Failure) -> Result<Reply, Failure> {
        let failure = failure.clone();
        Err(if self.class() == Class::Read { failure.for_read_command() } else { failure })
    }

    /// Returns the keys of the command.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().map(|(key, _)| key)
    }
}

/// The steps of a batch on one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySteps {
    /// The steps, in their order.
    pub steps: Vec<Step>,
    /// The index of each step among all steps of the batch.
    pub places: Vec<usize>,
}

impl KeySteps {
    /// Returns whether the steps should be merged into one change, because that is cheaper and
    /// cannot conflict with a concurrent write.
    pub fn should_merge_into_one_change(&self) -> bool {
        let is_plain = |step: &Step| is_blind_write(step) || matches!(step, Step::Expire(..));
        (self.steps.first().is_some_and(is_blind_write) && self.steps.iter().all(is_plain))
            || self.steps.iter().all(|step| Class::from_step(step) == Class::Read)
    }
}

/// Commands that are executed concurrently.
#[derive(Debug, Default)]
pub struct Batch {
    keys: BTreeMap<Key, KeySteps>,
    commands: Vec<(Gather, Class, usize)>,
    steps: usize,
    has_changes: bool,
}

/// The commands of a batch, waiting for the results of their steps.
#[derive(Debug)]
pub struct Pending(Vec<(Gather, Class, usize)>);

impl Batch {
    /// Returns whether the batch has no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns the number of steps in the batch.
    pub const fn step_count(&self) -> usize {
        self.steps
    }

    /// Returns whether a pipelined command can join the batch instead of waiting for it.
    pub fn admits(&self, command: &KeyCommand) -> bool {
        self.commands.last().is_none_or(|(_, class, _)| *class == command.class())
    }

    /// Returns whether a command of a transaction can join the batch, given that changes must be
    /// applied in order.
    ///
    /// An `EXPIRE` always joins the write of its key. Otherwise a failure between the two would
    /// leave a key that never expires.
    pub fn admits_in_order(&self, command: &KeyCommand) -> bool {
        let joins = |(key, step): &(Key, Step)| {
            self.keys.contains_key(key)
                && (self.keys.len() == 1 || matches!(step, Step::Expire(..)))
        };
        self.is_empty()
            || command.steps.iter().all(joins)
            || (command.class() == Class::Read && !self.has_changes)
    }

    /// Adds a command.
    pub fn push(&mut self, command: KeyCommand) {
        self.has_changes |= command.class() != Class::Read;
        self.commands.push((command.gather, command.class(), command.steps.len()));
        for (key, step) in command.steps {
            // Most keys have one step, but an empty `Vec` would allocate capacity for four.
            let new = || KeySteps { steps: Vec::with_capacity(1), places: Vec::with_capacity(1) };
            let of_key = self.keys.entry(key).or_insert_with(new);
            of_key.steps.push(step);
            of_key.places.push(self.steps);
            self.steps += 1;
        }
    }

    /// Splits the batch into the steps for each key, and the commands that wait for their results.
    pub fn split(self) -> (BTreeMap<Key, KeySteps>, Pending) {
        (self.keys, Pending(self.commands))
    }
}

impl FromIterator<KeyCommand> for Batch {
    fn from_iter<I: IntoIterator<Item = KeyCommand>>(commands: I) -> Self {
        let mut batch = Self::default();
        commands.into_iter().for_each(|command| batch.push(command));
        batch
    }
}

impl Pending {
    /// Separates the steps of commands, in their order, from what is needed to reply to them.
    pub fn split(commands: impl IntoIterator<Item = KeyCommand>) -> (Vec<(Key, Step)>, Self) {
        let (mut steps, mut shapes) = (Vec::new(), Vec::new());
        for command in commands {
            shapes.push((command.gather, command.class(), command.steps.len()));
            steps.extend(command.steps);
        }
        (steps, Self(shapes))
    }

    /// Combines the results of all steps, given in their order, into the result of each command.
    pub fn results(
        self,
        steps: impl IntoIterator<Item = Result<Reply, Failure>>,
    ) -> Vec<Result<Reply, Failure>> {
        let mut steps = steps.into_iter();
        let of = |(gather, class, count)| {
            combine_step_results(gather, class, steps.by_ref().take(count))
        };
        self.0.into_iter().map(of).collect()
    }
}

fn combine_step_results(
    gather: Gather,
    class: Class,
    steps: impl Iterator<Item = Result<Reply, Failure>>,
) -> Result<Reply, Failure> {
    let mut replies = Vec::new();
    let mut failed = None;
    for step in steps {
        match step {
            Ok(reply) => replies.push(reply),
            // If the outcome for any key is unknown, so is the outcome of the command.
            Err(failure) if failed.is_none() || matches!(failure, Failure::Unknown(_)) => {
                failed = Some(failure);
            }
            Err(_) => {}
        }
    }
    if let Some(failure) = failed {
        let is_untouched = class == Class::Read || replies.is_empty();
        return Err(if is_untouched { failure } else { failure.mark_partially_applied() });
    }
    let ones = replies.iter().filter(|reply| **reply == Reply::Integer(1)).count();
    Ok(match gather {
        Gather::Only => replies.pop().unwrap_or(Reply::Nil),
        Gather::List => Reply::Array(replies),
        Gather::Sum => Reply::count(ones),
        Gather::Status => {
            replies.into_iter().find(|reply| *reply != Reply::OK).unwrap_or(Reply::OK)
        }
        Gather::NoneSet if ones > 0 => Reply::Integer(0),
        Gather::NoneSet => Reply::error("MSETNX of several keys is not supported"),
    })
}
