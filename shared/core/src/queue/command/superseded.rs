//! Translates the pushes and acks of formats 1 to 3, which old logs contain.

use std::borrow::Cow;

use super::Command;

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
}
