//! The pushes and acks of formats 1 to 3, translated to and from [`Push`] and [`Ack`].
//!
//! Nodes translate a command when it arrives and when they apply the log, so the queue logic never
//! sees the four old variants. Commands are translated back for a node or log of an older format.
//! Both directions are lossless.

use std::borrow::Cow;

use super::{Ack, Command, Push};
use crate::compat::format::{Format, Rule};
use crate::compat::record::Record;

/// Expands to a pattern that matches every variant that [`Command::into_current`] replaces.
#[macro_export]
#[doc(hidden)]
macro_rules! superseded_queue_command {
    () => {
        $crate::queue::Command::Push { .. }
            | $crate::queue::Command::Submit { .. }
            | $crate::queue::Command::Ack { .. }
            | $crate::queue::Command::Complete { .. }
    };
}

impl Command {
    /// Converts a superseded variant to its current equivalent. Other commands are unchanged.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new command is in today's form")]
    #[doc(hidden)]
    pub fn into_current(self) -> Self {
        match self {
            Self::Push { jobs } => Self::basic_push(jobs),
            Self::Submit { jobs } => Self::push(jobs),
            Self::Ack { receipts } => Self::ack(receipts),
            Self::Complete { receipt, result } => Self::ack_with_result(receipt, result),
            Self::Once { key, command } if command.is_superseded() => {
                Self::Once { key, command: Box::new(command.into_current()) }
            }
            current => current,
        }
    }

    const fn is_superseded(&self) -> bool {
        matches!(self, superseded_queue_command!())
    }

    /// Like [`Self::into_current`], but borrows the command if it needs no conversion.
    #[doc(hidden)]
    pub fn current(&self) -> Cow<'_, Self> {
        if self.plain().is_superseded() {
            Cow::Owned(self.clone().into_current())
        } else {
            Cow::Borrowed(self)
        }
    }

    /// Applies [`Self::into_current`] to a slice, cloning it only if a command needs conversion.
    pub(in crate::queue) fn upgrade_legacy_commands(commands: &[Self]) -> Cow<'_, [Self]> {
        if commands.iter().any(|command| command.plain().is_superseded()) {
            commands.iter().cloned().map(Self::into_current).collect()
        } else {
            Cow::Borrowed(commands)
        }
    }

    /// Converts the command to the variant that nodes and logs of `format` use. The caller must
    /// have checked `spec().since` to ensure that `format` supports the command.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have only one form")]
    #[doc(hidden)]
    pub fn encoded_for(self, format: Format) -> Self {
        match self {
            current if format.has(Rule::Records) => current,
            Self::Enqueue(push) if push.since() < Rule::Records.since() => {
                to_legacy_push_command(push)
            }
            Self::Finish(ack) if ack.since() < Rule::Records.since() => to_legacy_ack_command(ack),
            Self::Once { key, command } => {
                Self::Once { key, command: Box::new(command.encoded_for(format)) }
            }
            other => other,
        }
    }
}

fn to_legacy_push_command(push: Push) -> Command {
    let jobs = push.jobs.into_iter().map(|item| item.submission);
    if push.is_basic {
        Command::Push { jobs: jobs.map(|one| one.job).collect() }
    } else {
        Command::Submit { jobs: jobs.collect() }
    }
}

fn to_legacy_ack_command(ack: Ack) -> Command {
    match (ack.result, ack.receipts.first()) {
        (Some(result), Some(receipt)) => Command::Complete { receipt: receipt.clone(), result },
        _ => Command::Ack { receipts: ack.receipts },
    }
}
