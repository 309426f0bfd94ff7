//! The last lines of a node's log.

use serde::{Deserialize, Serialize};

/// Maximum wait for new lines in milliseconds.
pub const LOGS_WAIT_MAX_MS: u64 = 5_000;
/// Maximum number of lines in one reply.
pub const LOGS_MAX: u32 = 1_000;

/// Log levels, the most severe first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LogLevel {
    /// Errors.
    Error,
    /// Warnings.
    Warn,
    /// Information about normal operation.
    Info,
    /// Details for debugging.
    Debug,
    /// Everything.
    Trace,
}

impl LogLevel {
    /// Returns `error`, `warn`, `info`, `debug` or `trace`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}

/// One line of a log. Control characters are escaped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The sequence number of the line in this run of the process. Numbers increase, with possible
    /// gaps.
    pub seq: u64,
    /// When the line was logged, in milliseconds since 1970 on the node's wall clock.
    pub at_ms: u64,
    /// The severity.
    pub level: LogLevel,
    /// The module that logged it.
    pub target: String,
    /// The message.
    pub message: String,
    /// The structured fields of the line, as pairs of name and value.
    pub fields: Vec<(String, String)>,
}

impl LogLine {
    /// Returns the name of the event that this line reports, if any.
    pub fn event(&self) -> Option<&str> {
        self.fields.iter().find(|(name, _)| name == "event").map(|(_, value)| value.as_str())
    }
}

/// Lines of a log, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LogPage {
    /// Identifies the current run of the node's process. If it has changed, the line numbers start
    /// again: continue from 0.
    pub incarnation: u64,
    /// The lines.
    pub lines: Vec<LogLine>,
    /// The line number to continue from.
    pub next: u64,
    /// Whether some lines after the requested position are no longer stored.
    pub missed: bool,
}
