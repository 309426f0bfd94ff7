//! Configuration errors: where the value was set, the value, and the fix.

use std::fmt;

use super::Key;
use crate::problem::phrases::FIX_IN_LIST;
use crate::problem::{Explanation, Fix};
use crate::text::is_deceptive;

/// A reason to refuse a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Where the value was set: `file:line`, `flag --x`, `environment`, or `not set`.
    pub place: String,
    /// A description of the problem, including the key and the value.
    pub message: String,
    /// The suggested fix, usually an example of a correct value.
    pub fix: String,
    /// The required key that is not set, if that is the problem.
    pub missing: Option<Key>,
}

impl Problem {
    /// Creates a problem.
    pub fn new(
        place: impl Into<String>,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self { place: place.into(), message: message.into(), fix: fix.into(), missing: None }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}

/// A suspicious setting that is still valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// Where the value was set, in the same form as in [`Problem`].
    pub place: String,
    /// A description of the suspicious setting, and advice on what to do.
    pub message: String,
    /// Whether the setting is very likely a mistake. The doctor reports such warnings for as long
    /// as the node runs.
    pub is_mistake: bool,
    /// The key that the warning is about, for callers that check this key themselves.
    pub key: Option<Key>,
}

impl Warning {
    /// Creates a warning.
    pub fn new(place: impl Into<String>, message: impl Into<String>) -> Self {
        Self { place: place.into(), message: message.into(), is_mistake: false, key: None }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}

/// All problems of a configuration. Its `Display` is the report for users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Refused {
    /// The problems that were found. Never empty.
    pub problems: Vec<Problem>,
    /// Warnings, which often show the cause, such as a misspelled key.
    pub warnings: Vec<Warning>,
}

impl Refused {
    /// Summarizes the first problem and its fix in one line, to be sent to other nodes. The
    /// rejected value is omitted, because it may be a misplaced secret.
    pub fn redacted_summary(&self) -> Explanation {
        let Some(Problem { place, message, fix, .. }) = self.problems.first() else {
            return Explanation::default();
        };
        let message = match message.split_once('"').zip(message.rsplit_once('"')) {
            Some(((before, _), (_, after))) => format!("{before}\"…\"{after}"),
            None => message.clone(),
        };
        let typo = self.warnings.iter().find(|warning| warning.is_mistake);
        let typo = typo.map_or(String::new(), |warning| format!(" ({warning})"));
        let more = match self.problems.len() - 1 {
            0 => String::new(),
            _ => ", and correct the other problems that `dsd --env-file FILE --check-config` lists"
                .to_owned(),
        };
        Explanation::new(format!("its configuration is not valid: {place}: {message}{typo}"))
            .with_fix_in_message(Fix::start(format!("{fix}{more}")))
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.problems.len();
        let problems = if count == 1 { "problem" } else { "problems" };
        write!(f, "{count} {problems} in the configuration; nothing was started")?;
        for (index, problem) in self.problems.iter().enumerate() {
            let number = index + 1;
            write!(f, "\n{number:>3}. {problem}\n     {FIX_IN_LIST}{}", problem.fix)?;
        }
        for warning in &self.warnings {
            write!(f, "\nwarning: {warning}")?;
        }
        Ok(())
    }
}

/// Escapes control characters and direction marks in a file name, so that it prints on one line.
pub(super) fn escape_to_one_line(name: &str) -> String {
    let mut text = String::new();
    for c in name.chars() {
        if is_deceptive(c) {
            text.extend(c.escape_default());
        } else {
            text.push(c);
        }
    }
    text
}

/// Quotes a value for an error message. Escapes control characters, truncates the value to 64
/// characters, and omits everything before an `@`, which may be a password.
pub(super) fn quote_value(value: &str) -> String {
    let (cut, value) = match value.rsplit_once('@') {
        Some((_, rest)) => ("…@", rest),
        None => ("", value),
    };
    let mut text = String::from("\"");
    text.push_str(cut);
    for (index, c) in value.chars().enumerate() {
        if index == 64 {
            text.push('…');
            break;
        }
        if c == '"' || c == '\'' {
            text.push(c);
        } else {
            text.extend(c.escape_debug());
        }
    }
    text.push('"');
    text
}
