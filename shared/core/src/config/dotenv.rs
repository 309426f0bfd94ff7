//! Preparation of `.env` files for their parser.
//!
//! The parser (dotenvy 0.15) would expand `$NAME` outside single quotes, continue a quoted value on
//! the next line, stop at a space in an unquoted value, and treat `KEY=#x` as an empty value. To
//! get what the author meant, this module checks each line, and passes it on with the value in
//! double quotes and with `$`, `"` and `\` escaped. `dsd`, `dsctl` and its doctor read all `.env`
//! files this way.

use super::problem::{Problem, escape_to_one_line, quote_value};
use super::{EnvFile, EnvLine, Key};
use crate::text::{NotText, decode, line_content};

/// Maximum length of a line in bytes: enough for 64 addresses with the longest names.
pub const LINE_MAX: usize = 32 * 1024;
/// Maximum size of a file. Callers read at most one byte more, so that a huge file does not fill
/// the memory.
pub const FILE_MAX: usize = 4 * 1024 * 1024;
/// Number of problems after which the rest of a file is not checked.
const PROBLEMS_MAX: usize = 20;
/// Maximum number of assignments in a file.
const ASSIGNMENTS_MAX: usize = 1_024;

/// An assignment, ready for the parser.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepared {
    /// Line number, from 1.
    pub number: usize,
    /// `KEY="value"`, escaped.
    pub text: String,
}

/// Reads the text of the file `name`, and returns its assignments and the problems of invalid
/// lines. `parse` is the parser for a single line.
pub fn read(
    name: &str,
    bytes: &[u8],
    parse: impl Fn(&str) -> Option<(String, String)>,
) -> (EnvFile, Vec<Problem>) {
    let (prepared, mut problems) = prepare(name, bytes);
    let mut file = EnvFile { name: name.to_owned(), lines: Vec::new() };
    for Prepared { number, text } in prepared {
        match convert_parser_result(name, number, parse(&text)) {
            Ok(line) => file.lines.push(line),
            Err(problem) => problems.push(problem),
        }
    }
    (file, problems)
}

/// Checks the lines of the file `name` and prepares its assignments.
///
/// # Limits
/// Files of 4 MiB, lines of 32 KiB, 1 024 assignments; after 20 problems, the rest is not checked.
pub fn prepare(name: &str, bytes: &[u8]) -> (Vec<Prepared>, Vec<Problem>) {
    let mut lines = Vec::new();
    let mut problems = Vec::new();
    if bytes.len() > FILE_MAX {
        let message = format!("the file has more than {FILE_MAX} bytes");
        let problem =
            Problem::new(escape_to_one_line(name), message, "use the .env file of one node");
        return (lines, vec![problem]);
    }
    let text = match decode(bytes) {
        Ok(text) => text,
        Err(NotText { line, cause }) => {
            let problem = Problem::new(format_location(name, line), cause.to_string(), cause.fix());
            return (lines, vec![problem]);
        }
    };
    for (index, raw) in text.lines().enumerate() {
        let number = index + 1;
        let here = format_location(name, number);
        match prepare_line(raw) {
            Ok(None) => {}
            Ok(Some(_)) if lines.len() >= ASSIGNMENTS_MAX => {
                let message = format!("more than {ASSIGNMENTS_MAX} assignments in one file");
                problems.push(Problem::new(here, message, "use the .env file of one node"));
                break;
            }
            Ok(Some(text)) => lines.push(Prepared { number, text }),
            Err(_) if problems.len() >= PROBLEMS_MAX => {
                let message = "the rest of the file was not checked";
                problems.push(Problem::new(here, message, "is this a .env file?"));
                break;
            }
            Err((message, fix)) => problems.push(Problem::new(here, message, fix)),
        }
    }
    (lines, problems)
}

/// Converts the parser's result for a prepared line. The parser's own error message is not used,
/// because it would reveal the value.
pub(super) fn convert_parser_result(
    name: &str,
    number: usize,
    result: Option<(String, String)>,
) -> Result<EnvLine, Problem> {
    match result {
        Some((key, value)) => Ok(EnvLine { number, key, value }),
        None => Err(Problem::new(
            format_location(name, number),
            "the value in double quotes has an escape that is not one of \\\\ \\\" \\' \\$ \\n",
            "put the value in single quotes, where a backslash is a backslash",
        )),
    }
}

/// Creates the problem to report for a file that cannot be read.
pub fn unreadable_file_problem(name: &str, why: impl std::fmt::Display) -> Problem {
    let fix = "use a .env file that this user can read; there are examples in envs/";
    Problem::new(escape_to_one_line(name), format!("cannot be read: {why}"), fix)
}

fn format_location(name: &str, number: usize) -> String {
    format!("{}:{number}", escape_to_one_line(name))
}

type LineError = (String, String);

fn line_error<T>(message: impl Into<String>, fix: impl Into<String>) -> Result<T, LineError> {
    Err((message.into(), fix.into()))
}

fn prepare_line(raw: &str) -> Result<Option<String>, LineError> {
    let raw = line_content(raw).or_else(|cause| line_error(cause.to_string(), cause.fix()))?;
    if raw.len() > LINE_MAX {
        let message = format!("the line has {} bytes, the limit is {LINE_MAX}", raw.len());
        return line_error(message, "shorten it; is this a .env file?");
    }
    let line = raw.trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    if let Some(control) = line.chars().find(|c| c.is_control() && *c != '\t') {
        return line_error(
            format!("the line contains the control character {control:?}"),
            "remove it",
        );
    }
    let assignment = match line.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) && !rest.trim_start().starts_with('=') => {
            rest.trim_start()
        }
        _ => line,
    };
    let Some((key, value)) = assignment.split_once('=') else {
        return report_missing_equals(assignment);
    };
    let key = key.trim_end();
    if !is_key(key) {
        return report_missing_equals(key);
    }
    let value = match value.trim_start().split_at_checked(1) {
        Some((quote @ ("'" | "\""), inside)) => parse_quoted(key, quote, inside)?,
        _ => parse_unquoted(key, value)?,
    };
    Ok(Some(format!("{key}=\"{value}\"")))
}

fn is_key(key: &str) -> bool {
    key.len() <= 64
        && key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && key.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.'))
}

/// Reports a line without `=`. Shows its beginning only if it looks like a key, because anything
/// else may be part of a secret.
fn report_missing_equals(line: &str) -> Result<Option<String>, LineError> {
    let end = line.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(line.len());
    let word = line.get(..end).unwrap_or_default();
    match Key::nearest(word) {
        Some(key) => line_error(
            format!("there is no = right after {}", quote_value(word)),
            format!("write {}=value", key.name()),
        ),
        None => line_error(
            "the line does not have the form KEY=value",
            "write KEY=value, or begin the line with #",
        ),
    }
}

const QUOTE_FIX: &str = "put the whole value in single quotes";

/// Parses an unquoted value after the `=`.
fn parse_unquoted(key: &str, text: &str) -> Result<String, LineError> {
    if text.starts_with('#') {
        return line_error(format!("the value of {key} begins with #"), QUOTE_FIX);
    }
    let comment = [" #", "\t#"].into_iter().filter_map(|start| text.find(start)).min();
    let value = comment.and_then(|at| text.get(..at)).unwrap_or(text);
    let ambiguity = value.chars().find_map(|c| match c {
        '\'' | '"' => Some("has a quote inside".to_owned()),
        '\\' => Some("has a bare backslash".to_owned()),
        ' ' | '\t' => None,
        _ => c.is_whitespace().then(|| format!("contains the space {c:?}")),
    });
    match ambiguity {
        Some(why) => line_error(format!("the value of {key} {why}"), QUOTE_FIX),
        None => Ok(escape(value.trim())),
    }
}

/// Parses what follows an opening `quote`. A value in single quotes is literal. In double quotes,
/// the parser resolves the escapes, and only `$` is made literal.
fn parse_quoted(key: &str, quote: &str, inside: &str) -> Result<String, LineError> {
    let has_escapes = quote == "\"";
    // Blanks of the same length hide an escaped quote, and keep the offsets.
    let blanked = has_escapes.then(|| inside.replace(r"\\", "  ").replace("\\\"", "  "));
    let end = blanked.as_deref().unwrap_or(inside).find(quote);
    let Some((value, rest)) = end.and_then(|end| inside.get(..end).zip(inside.get(end + 1..)))
    else {
        let message = format!("the quote before the value of {key} is never closed");
        return line_error(message, QUOTE_FIX);
    };
    let is_comment = rest.starts_with([' ', '\t']) && rest.trim_start().starts_with('#');
    if !rest.is_empty() && !is_comment {
        let message = format!("unexpected text after the closing quote of the value of {key}");
        return line_error(message, QUOTE_FIX);
    }
    if !has_escapes {
        return Ok(escape(value));
    }
    // A `$` may be escaped already, but not by the second half of `\\`.
    let parts = value.split(r"\\").map(|part| part.replace(r"\$", "$").replace('$', r"\$"));
    Ok(parts.collect::<Vec<_>>().join(r"\\"))
}

fn escape(literal: &str) -> String {
    literal.replace('\\', r"\\").replace('"', "\\\"").replace('$', r"\$")
}
