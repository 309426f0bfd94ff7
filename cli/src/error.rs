//! Failures of commands, with the exit code of the process.

use std::num::NonZero;

use dsync_core::protocol::error::{self, Cause};
use dsync_core::{Code, Effect, Fault};
use dsync_ops::{Error, Reason};
use serde_json::{Value, json};

use crate::exit::Exit;
use dsync_ops::documents::ids::hex_id;

/// A failure of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The underlying error, with its code and message.
    pub(crate) fault: Fault,
    /// The machine-readable cause of the error, if known.
    pub(crate) cause: Option<Box<Cause>>,
    /// The exit code of the process.
    pub(crate) exit: Exit,
    /// The error's name in JSON output, if it is more specific than the error code.
    pub(crate) name: Option<&'static str>,
    /// Whether to print the failure to stderr in every format, because stdout is used for other
    /// output.
    pub(crate) stderr: bool,
    /// The request id. If the outcome is unknown, it is set only if the request can be repeated
    /// safely.
    pub(crate) request_id: Option<NonZero<u128>>,
    /// For a bulk push, the number of jobs that were pushed before the failure. Boxed to keep
    /// `Result` values small.
    pub(crate) pushed: Option<Box<u64>>,
    /// Whether a request for several keys changed some of them before it failed.
    pub(crate) part: bool,
    /// Whether the request failed because other clients held the lock for the whole wait.
    pub(crate) busy: bool,
}

/// Hint for a request with an unknown outcome that cannot be repeated by its id.
const CHECK_FIRST_HINT: &str = "check whether the request took effect before you repeat it";

/// Result of a command.
pub(crate) type Result<T> = std::result::Result<T, Failure>;

impl AsRef<Fault> for Failure {
    fn as_ref(&self) -> &Fault {
        &self.fault
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        error::CausedFault::from(fault).into()
    }
}

impl From<error::CausedFault> for Failure {
    fn from(fault: error::CausedFault) -> Self {
        let (fault, cause) = fault.split();
        let exit = Exit::for_error_code(fault.code);
        Self {
            fault,
            cause,
            exit,
            name: None,
            stderr: false,
            request_id: None,
            pushed: None,
            part: false,
            busy: false,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let error = error.into_details();
        let name = error.reason.map(Reason::as_str);
        let failure = Self {
            request_id: error.request_id.and_then(NonZero::new),
            cause: error.cause,
            part: error.is_partial,
            busy: error.fault.code == Code::WouldBlock || error.reason == Some(Reason::NotGranted),
            ..error.fault.into()
        };
        match error.reason {
            // This is a data error, not a usage error.
            Some(Reason::TooLarge) => failure.with_exit_code(Exit::Data),
            // Keep the error name `wrong_role`.
            Some(Reason::NoRaftGroup) => failure,
            Some(Reason::NotANumber | Reason::Overflow | Reason::ResultNotKept) => {
                Self { name, ..failure }.with_exit_code(Exit::Data)
            }
            Some(Reason::JobDead) => Self { name, ..failure }.with_exit_code(Exit::JobDead),
            Some(Reason::JobCancelled) => {
                Self { name, ..failure }.with_exit_code(Exit::JobCancelled)
            }
            Some(
                Reason::RequestIdReused
                | Reason::JobExists
                | Reason::WrongState
                | Reason::NotGranted
                | Reason::QueueFull
                | Reason::StaleReceipt
                | Reason::DurabilityNotReached
                | Reason::ConditionUnmet
                | Reason::StaleFence
                | Reason::Superseded
                | Reason::MemoryFull,
            )
            | None => Self { name, ..failure },
        }
    }
}

impl Failure {
    /// Creates a failure with this error code.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Fault::new(code, message).into()
    }

    /// Creates a usage error, for an invalid argument.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// Adds a hint for the user.
    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.fault.hint = Some(hint.into());
        self
    }

    /// Replaces the exit code, which otherwise follows from the error code.
    #[must_use]
    pub(crate) fn with_exit_code(mut self, exit: Exit) -> Self {
        self.exit = exit;
        self
    }

    /// Sets the error's name in JSON output, for errors that need a more specific name than their
    /// error code.
    #[must_use]
    pub(crate) fn with_error_name(mut self, name: &'static str) -> Self {
        self.name = Some(name);
        self
    }

    /// Makes the failure print to stderr in every output format.
    #[must_use]
    pub(crate) fn on_stderr(mut self) -> Self {
        self.stderr = true;
        self
    }

    /// Records the id of the request that failed.
    #[must_use]
    pub(crate) fn with_request_id(mut self, id: u128) -> Self {
        self.request_id = NonZero::new(id);
        self
    }

    /// Records how many jobs were pushed before the failure. A retry with the same request id
    /// pushes only the remaining jobs.
    #[must_use]
    pub(crate) fn with_pushed_jobs(mut self, jobs: u64, request_id: u128) -> Self {
        self.request_id = NonZero::new(request_id);
        self.pushed = Some(Box::new(jobs));
        if jobs == 0 {
            return self;
        }
        if self.fault.effect == Effect::None {
            self.fault.effect = Effect::Done;
        }
        let repeat = format!(
            "repeat with --request-id {}: lines already pushed are not duplicated, unless their \
             jobs have been done for longer than the dedup window (2m by default)",
            hex_id(request_id)
        );
        self.fault.hint = Some(match self.fault.hint {
            Some(hint) => format!("{hint}; {repeat}"),
            None => format!("fix the problem and {repeat}"),
        });
        self
    }

    /// Marks the request as unsafe to retry if its outcome is unknown, because the nodes would not
    /// recognise a retry and could apply it twice.
    #[must_use]
    pub(crate) fn mark_unsafe_to_retry(mut self) -> Self {
        if self.fault.effect == Effect::Unknown {
            self.request_id = None;
            self.fault.hint = Some(CHECK_FIRST_HINT.to_owned());
        }
        self
    }

    /// Returns the failure as a JSON document, without the version and kind fields.
    pub(crate) fn document(&self) -> Value {
        let mut error = json!({
            "code": self.name.unwrap_or_else(|| self.fault.code.as_str()),
            "exit": self.exit.number(),
            "message": self.fault.message,
            "hint": self.fault.hint,
            "retryable": self.fault.retryable,
            "outcome": outcome_name(self.fault.effect),
            "request_id": self.request_id.map(|id| hex_id(id.get())),
        });
        if let (Some(pushed), Some(fields)) =
            (self.pushed.as_deref().copied(), error.as_object_mut())
        {
            fields.insert("pushed".to_owned(), pushed.into());
        }
        json!({ "error": error })
    }

    /// Returns the human-readable lines: the error, whether the request took effect, and the hint.
    pub(crate) fn message_lines(&self) -> Vec<String> {
        let mut lines = vec![format!("error: {}", self.fault.message)];
        match (self.fault.effect, self.request_id) {
            (Effect::None, _) => {}
            (Effect::Done, _) if self.part || self.pushed.is_some() => {
                lines.push("outcome: part of the request was carried out".to_owned());
            }
            (Effect::Done, _) => lines.push("outcome: the request was carried out".to_owned()),
            (Effect::Unknown, None) => {
                lines.push("outcome: unknown, the request may have been carried out".to_owned());
            }
            (Effect::Unknown, Some(id)) => lines.push(format!(
                "outcome: unknown, the request may have been carried out; it is safe to repeat it \
                 with --request-id {}",
                hex_id(id.get())
            )),
        }
        if let Some(hint) = &self.fault.hint {
            lines.push(format!("hint: {hint}"));
        }
        lines
    }
}

/// Returns the name under which JSON output reports whether a request took effect.
const fn outcome_name(effect: Effect) -> &'static str {
    match effect {
        Effect::None => "none",
        Effect::Done => "done",
        Effect::Unknown => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_bulk_push_reports_the_jobs_already_pushed() {
        let broken = Failure::usage("line 3: it is not a JSON object");
        let none = broken.clone().with_pushed_jobs(0, 0xabc);
        assert_eq!((none.fault.effect, none.fault.hint.as_deref()), (Effect::None, None));
        let some = broken.with_pushed_jobs(2, 0xabc);
        let error = &some.document()["error"];
        assert_eq!((&error["outcome"], &error["pushed"]), (&"done".into(), &2.into()));
        assert_eq!(error["request_id"], hex_id(0xabc));
        let hint = error["hint"].as_str().unwrap();
        assert!(hint.starts_with("fix the problem and repeat with --request-id 0000"), "{hint}");
        assert!(
            some.message_lines()[1].contains("part of the request"),
            "{:?}",
            some.message_lines()
        );
        let lost =
            Failure::from(Fault::unknown("no answer").hint("wait")).with_pushed_jobs(2, 0xabc);
        assert_eq!(lost.fault.effect, Effect::Unknown);
        assert!(lost.fault.hint.unwrap().starts_with("wait; repeat with"));
    }

    #[test]
    fn retry_by_request_id_is_suggested_only_when_it_is_safe() {
        let unknown =
            Failure::from(Fault::unknown("no answer").hint("repeat it")).with_request_id(0xabc);
        assert!(unknown.message_lines().iter().any(|line| line.contains("--request-id")));
        let once = unknown.mark_unsafe_to_retry();
        let lines = once.message_lines().join("\n");
        assert!(!lines.contains("--request-id") && !lines.contains("hint: repeat"), "{lines}");
        assert!(lines.contains("outcome: unknown") && lines.contains(CHECK_FIRST_HINT), "{lines}");
        assert_eq!(once.document()["error"]["request_id"], Value::Null);
        let none = Failure::from(Fault::unavailable("no leader"))
            .with_request_id(0xabc)
            .mark_unsafe_to_retry();
        assert_eq!(none.request_id, NonZero::new(0xabc));
    }
}
