//! The five commands that acquire locks in formats 1 to 3, translated to and from [`Acquire`].
//!
//! Nodes translate a command when it arrives and when they apply the log, so the locking rules only
//! handle [`Acquire`]. Commands are translated back for a node or a log of an earlier format. Both
//! directions are lossless.

use std::borrow::Cow;

use super::{Acquire, Command, NewSession, Requester};
use crate::compat::format::{Format, Rule};

/// Expands to a pattern that matches every command that [`Command::into_current`] translates.
#[macro_export]
#[doc(hidden)]
macro_rules! superseded_lock_command {
    () => {
        $crate::lock::Command::Acquire { .. }
            | $crate::lock::Command::AcquireWith { .. }
            | $crate::lock::Command::Take { .. }
            | $crate::lock::Command::TakeAndKeep { .. }
            | $crate::lock::Command::TakeInSession { .. }
    };
}

impl Command {
    /// Translates a superseded acquire command to [`Command::Lock`]. Other commands are unchanged.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "new commands need no translation")]
    #[doc(hidden)]
    pub fn into_current(self) -> Self {
        let is_kept = matches!(self, Self::TakeAndKeep { .. });
        Self::from(match self {
            Self::Acquire { wants, owner, wait_ms, policy, age, max_hold_ms } => {
                let plain = Acquire::new(wants, Requester::Owner { owner, age });
                Acquire { wait_ms, policy, max_hold_ms, ..plain }
            }
            Self::AcquireWith {
                wants,
                owner,
                wait_ms,
                policy,
                age,
                max_hold_ms,
                note,
                waiting_ttl_ms,
            } => {
                let plain = Acquire::new(wants, Requester::Owner { owner, age });
                Acquire { wait_ms, policy, max_hold_ms, waiting_ttl_ms, note, ..plain }
            }
            Self::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line }
            | Self::TakeAndKeep {
                wants,
                owner,
                meta,
                ttl_ms,
                waiting_ttl_ms,
                wait_ms,
                policy,
                line,
            } => {
                let session = Some(NewSession { owner, meta, ttl_ms });
                let requester = Requester::Take { session, line, self_renewing: is_kept };
                Acquire { wait_ms, policy, waiting_ttl_ms, ..Acquire::new(wants, requester) }
            }
            Self::TakeInSession {
                wants,
                waiting_ttl_ms,
                wait_ms,
                policy,
                line,
                self_renewing,
                max_hold_ms,
                note,
            } => {
                let plain =
                    Acquire::new(wants, Requester::Take { session: None, line, self_renewing });
                Acquire { wait_ms, policy, max_hold_ms, waiting_ttl_ms, note, ..plain }
            }
            current => return current,
        })
    }

    /// Like [`Self::into_current`], but borrows the command, and clones it only to translate it.
    #[doc(hidden)]
    pub fn current(&self) -> Cow<'_, Self> {
        if matches!(self, superseded_lock_command!()) {
            Cow::Owned(self.clone().into_current())
        } else {
            Cow::Borrowed(self)
        }
    }

    /// Translates the command to the variant that a node or a log of `format` understands. The
    /// caller must have checked with `spec().since` that the format supports the command.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have only one form")]
    #[doc(hidden)]
    pub fn encoded_for(self, format: Format) -> Self {
        match self {
            Self::Lock(request)
                if !format.has(Rule::Records)
                    && request.required_format() < Rule::Records.since() =>
            {
                to_legacy_acquire_command(*request)
            }
            other => other,
        }
    }
}

fn to_legacy_acquire_command(request: Acquire) -> Command {
    let Acquire { wants, requester, wait_ms, policy, max_hold_ms, waiting_ttl_ms, .. } = request;
    let note = request.note;
    match requester {
        Requester::Owner { owner, age } if waiting_ttl_ms == 0 && note.is_empty() => {
            Command::Acquire { wants, owner, wait_ms, policy, age, max_hold_ms }
        }
        Requester::Owner { owner, age } => Command::AcquireWith {
            wants,
            owner,
            wait_ms,
            policy,
            age,
            max_hold_ms,
            note,
            waiting_ttl_ms,
        },
        Requester::Take { session: None, line, self_renewing } => Command::TakeInSession {
            wants,
            waiting_ttl_ms,
            wait_ms,
            policy,
            line,
            self_renewing,
            max_hold_ms,
            note,
        },
        Requester::Take {
            session: Some(NewSession { owner, meta, ttl_ms }),
            line,
            self_renewing: true,
        } => Command::TakeAndKeep {
            wants,
            owner,
            meta,
            ttl_ms,
            waiting_ttl_ms,
            wait_ms,
            policy,
            line,
        },
        Requester::Take { session: Some(NewSession { owner, meta, ttl_ms }), line, .. } => {
            Command::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line }
        }
    }
}
