//! Commands on keys, and which of them the directory carries out side by side.
//!
//! A change takes a round trip to the store, so a pipeline would be slow if each waited for the one before. But a
//! client may rely on the order: it takes a lock and reads, or writes and releases. So only neighbours of one
//! [`Class`] form a batch. Within it, the steps on one key keep their order.

use std::collections::BTreeMap;

use super::plan::replaces;
use super::reply::{Failure, Reply};
use super::step::{SetReply, Step, When};
use crate::cache::op::Key;

/// How the replies for the keys of a command become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gather {
    /// It has one key.
    Only,
    /// `MGET`.
    List,
    /// `DEL` and `EXISTS`.
    Sum,
    /// `MSET`.
    Status,
    /// `MSETNX` of several keys, which can only find that one exists.
    NoneSet,
}

/// A command on keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCommand {
    /// What it does to each.
    pub steps: Vec<(Key, Step)>,
    /// How it answers.
    pub gather: Gather,
}

/// The kinds of steps that do not overtake each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// It changes nothing.
    Read,
    /// It stores a value or a time, without a condition.
    Write,
    /// `DEL`.
    Delete,
    /// It takes something, or depends on the value.
    Conditional,
    /// A script, which may release a lock.
    Script,
}

impl Class {
    fn of(step: &Step) -> Self {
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
    /// Its class.
    pub fn class(&self) -> Class {
        self.steps.first().map_or(Class::Read, |(_, step)| Class::of(step))
    }

    /// Returns whether it removes a value unconditionally.
    pub fn removes(&self) -> bool {
        self.steps.iter().any(|(_, step)| step.is_removal())
    }

    /// Returns its result if the request that carried it has failed. A read has no effect anyway.
    ///
    /// # Errors
    /// Always.
    pub fn failed(&self, failure: &Failure) -> Result<Reply, Failure> {
        let failure = failure.clone();
        Err(if self.class() == Class::Read { failure.of_read() } else { failure })
    }

    /// Its keys.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().map(|(key, _)| key)
    }
}

/// The steps of a batch on one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeySteps {
    /// The steps, in their order.
    pub steps: Vec<Step>,
    /// The place of each among all steps of the batch.
    pub places: Vec<usize>,
}

impl KeySteps {
    /// Whether they cost less as one change than one by one, and cannot lose a race that way.
    pub fn are_better_together(&self) -> bool {
        let is_plain = |step: &Step| replaces(step) || matches!(step, Step::Expire(..));
        (self.steps.first().is_some_and(replaces) && self.steps.iter().all(is_plain))
            || self.steps.iter().all(|step| Class::of(step) == Class::Read)
    }
}

/// Commands that are carried out side by side.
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
    /// Whether it has no command.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Number of its steps.
    pub const fn steps(&self) -> usize {
        self.steps
    }

    /// Whether this command of a pipeline need not wait for the batch.
    pub fn admits(&self, command: &KeyCommand) -> bool {
        self.commands.last().is_none_or(|(_, class, _)| *class == command.class())
    }

    /// The same in a transaction, whose changes are made in their order. But a time to live joins the value that it
    /// is for: otherwise a fault between the two would leave a key that never expires.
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

    /// The work for each key, and the commands that wait for it.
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

    /// The result of each command, from those of all steps in their order.
    pub fn results(
        self,
        steps: impl IntoIterator<Item = Result<Reply, Failure>>,
    ) -> Vec<Result<Reply, Failure>> {
        let mut steps = steps.into_iter();
        let of = |(gather, class, count)| gathered(gather, class, steps.by_ref().take(count));
        self.0.into_iter().map(of).collect()
    }
}

fn gathered(
    gather: Gather,
    class: Class,
    steps: impl Iterator<Item = Result<Reply, Failure>>,
) -> Result<Reply, Failure> {
    let mut replies = Vec::new();
    let mut failed = None;
    for step in steps {
        match step {
            Ok(reply) => replies.push(reply),
            // A doubt about any key is a doubt about the command.
            Err(failure) if failed.is_none() || matches!(failure, Failure::Unknown(_)) => {
                failed = Some(failure);
            }
            Err(_) => {}
        }
    }
    if let Some(failure) = failed {
        let is_untouched = class == Class::Read || replies.is_empty();
        return Err(if is_untouched { failure } else { failure.in_part() });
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
