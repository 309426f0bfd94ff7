//! Commands on keys, and how the results of their steps are combined into replies.

use super::reply::{Failure, Reply};
use super::step::Step;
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

impl KeyCommand {
    /// Returns whether the command changes no key. Its steps are all reads, or all writes.
    pub fn is_read(&self) -> bool {
        self.steps.first().is_none_or(|(_, step)| step.is_read())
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
        Err(if self.is_read() { failure.for_read_command() } else { failure })
    }

    /// Returns the keys of the command.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().map(|(key, _)| key)
    }
}

/// Commands that wait for the results of their steps.
#[derive(Debug)]
pub struct Pending(Vec<Shape>);

#[derive(Debug, Clone, Copy)]
struct Shape {
    gather: Gather,
    is_read: bool,
    steps: usize,
}

impl Pending {
    /// Separates the steps of commands, in their order, from what is needed to reply to them.
    pub fn split(commands: impl IntoIterator<Item = KeyCommand>) -> (Vec<(Key, Step)>, Self) {
        let (mut steps, mut shapes) = (Vec::new(), Vec::new());
        for command in commands {
            let (gather, is_read) = (command.gather, command.is_read());
            shapes.push(Shape { gather, is_read, steps: command.steps.len() });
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
        let of = |shape: Shape| combine_step_results(shape, steps.by_ref().take(shape.steps));
        self.0.into_iter().map(of).collect()
    }
}

fn combine_step_results(
    Shape { gather, is_read, .. }: Shape,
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
        let is_untouched = is_read || replies.is_empty();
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
