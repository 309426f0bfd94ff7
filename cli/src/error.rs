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
    /// The error.
    pub(crate) fault: Fault,
    /// The machine-readable cause of the error, if known.
    pub(crate) cause: Option<Box<Cause>>,
    /// How the process ends.
    pub(crate) exit: Exit,
    /// Its name in JSON, if it is more specific than that of the error code.
    pub(crate) name: Option<&'static str>,
    /// Print it to stderr in every format, because stdout belongs to a child process.
    pub(crate) stderr: bool,
    /// The request id. If the outcome is unknown, it is set only if the request can be repeated
    /// safely.
    pub(crate) request_id: Option<NonZero<u128>>,
    /// For a bulk push, the number of jobs that were pushed before the failure. Boxed to keep
    /// `Result` values small.
    pub(crate) pushed: Option<Box<u64>>,
    /// For several keys: some were changed.
    pub(crate) part: bool,
    /// Others had the lock for as long as the request could wait.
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
        let exit = Exit::of(fault.code);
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
            // The data is bad, not the usage.
            Some(Reason::TooLarge) => failure.exit(Exit::Data),
            // Its name stays `wrong_role`.
            Some(Reason::NoRaftGroup) => failure,
            Some(Reason::NotANumber | Reason::Overflow) => {
                Self { name, ..failure }.exit(Exit::Data)
            }
            Some(Reason::JobDead) => Self { name, ..failure }.exit(Exit::JobDead),
            Some(Reason::JobCancelled) => Self { name, ..failure }.exit(Exit::JobCancelled),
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
    /// A failure with this error code.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Fault::new(code, message).into()
    }

    /// An invalid argument.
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
    pub(crate) fn exit(mut self, exit: Exit) -> Self {
        self.exit = exit;
        self
    }

    /// Sets a more specific name in JSON.
    #[must_use]
    pub(crate) fn named(mut self, name: &'static str) -> Self {
        self.name = Some(name);
        self
    }

    /// Prints it to stderr only.
    #[must_use]
    pub(crate) fn on_stderr(mut self) -> Self {
        self.stderr = true;
        self
    }

    /// Adds the request id.
    #[must_use]
    pub(crate) fn of_request(mut self, id: u128) -> Self {
        self.request_id = NonZero::new(id);
        self
    }

    /// Marks that this many jobs were pushed. A repetition with the same request id pushes only the
    /// others.
    #[must_use]
    pub(crate) fn after_pushing(mut self, jobs: u64, request_id: u128) -> Self {
        self.request_id = NonZero::new(request_id);
        self.pushed = Some(Box::new(jobs));
        if jobs == 0 {
            return self;
        }
        if self.fault.effect == Effect::None {
            self.fault.effect = Effect::Done;
        }
        let repeat = format!(
            "repeat with --request-id {}: lines already pushed are not duplicated",
            hex_id(request_id)
        );
        self.fault.hint = Some(match self.fault.hint {
            Some(hint) => format!("{hint}; {repeat}"),
            None => format!("fix the problem and {repeat}"),
        });
        self
    }

    /// Marks a request that nodes do not recognise: if its outcome is unknown, repeating it may
    /// have a second effect.
    #[must_use]
    pub(crate) fn once_only(mut self) -> Self {
        if self.fault.effect == Effect::Unknown {
            self.request_id = None;
            self.fault.hint = Some(CHECK_FIRST_HINT.to_owned());
        }
        self
    }

    /// The JSON document, without version and kind.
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

    /// The lines for people: the error, whether the request took effect, and the hint.
    pub(crate) fn lines(&self) -> Vec<String> {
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

/// The effect's name in JSON.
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
    fn what_was_pushed_before_a_failure_is_done() {
        let broken = Failure::usage("line 3: it is not a JSON object");
        let none = broken.clone().after_pushing(0, 0xabc);
        assert_eq!((none.fault.effect, none.fault.hint.as_deref()), (Effect::None, None));
        let some = broken.after_pushing(2, 0xabc);
        let error = &some.document()["error"];
        assert_eq!((&error["outcome"], &error["pushed"]), (&"done".into(), &2.into()));
        assert_eq!(error["request_id"], hex_id(0xabc));
        let hint = error["hint"].as_str().unwrap();
        assert!(hint.starts_with("fix the problem and repeat with --request-id 0000"), "{hint}");
        assert!(some.lines()[1].contains("part of the request"), "{:?}", some.lines());
        let lost = Failure::from(Fault::unknown("no answer").hint("wait")).after_pushing(2, 0xabc);
        assert_eq!(lost.fault.effect, Effect::Unknown);
        assert!(lost.fault.hint.unwrap().starts_with("wait; repeat with"));
    }

    #[test]
    fn a_request_is_to_be_repeated_by_its_id_only_where_nodes_know_it_again() {
        let unknown =
            Failure::from(Fault::unknown("no answer").hint("repeat it")).of_request(0xabc);
        assert!(unknown.lines().iter().any(|line| line.contains("--request-id")));
        let once = unknown.once_only();
        let lines = once.lines().join("\n");
        assert!(!lines.contains("--request-id") && !lines.contains("hint: repeat"), "{lines}");
        assert!(lines.contains("outcome: unknown") && lines.contains(CHECK_FIRST_HINT), "{lines}");
        assert_eq!(once.document()["error"]["request_id"], Value::Null);
        let none = Failure::from(Fault::unavailable("no leader")).of_request(0xabc).once_only();
        assert_eq!(none.request_id, NonZero::new(0xabc));
    }
}
