//! Input from an argument, a file or stdin.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use dsync_core::Code;

use crate::error::{Failure, Result};
use crate::exit::Exit;

/// The maximum number of bytes read from a file or stdin. Oversized input is read up to this limit
/// so that the error can report its size.
const READ_MAX: u64 = 64 * 1024 * 1024;

/// The source of the input.
enum Source {
    Text(String),
    Stdin,
    File(String),
}

impl Source {
    /// Determines the source from the argument. `what` names the input in the error if it is
    /// missing.
    fn from_argument(given: Option<&str>, what: &str) -> Result<Self> {
        match given {
            None if io::stdin().is_terminal() => {
                Err(Failure::usage(format!("a {what} is missing"))
                    .hint("pass the data as an argument, as @FILE, or on stdin (-)"))
            }
            None | Some("-") => Ok(Self::Stdin),
            Some(text) => Ok(match text.strip_prefix('@') {
                Some(file) => Self::File(file.to_owned()),
                None => Self::Text(text.to_owned()),
            }),
        }
    }
}

/// Opens the input for streaming.
pub(crate) fn open(given: Option<&str>, what: &str) -> Result<Box<dyn Read + Send>> {
    Ok(match Source::from_argument(given, what)? {
        Source::Text(text) => Box::new(io::Cursor::new(text)),
        Source::Stdin => Box::new(io::stdin()),
        Source::File(file) => open_file_argument(&file)?,
    })
}

fn open_file_argument(file: &str) -> Result<Box<dyn Read + Send>> {
    let hint =
        "a value that begins with @ names a file; to use such a value literally, pass it on stdin";
    open_file(Path::new(file)).map_err(|failure| failure.hint(hint))
}

/// Returns a warning if the input defaulted to stdin because no argument was given, and stdin was
/// empty.
pub(crate) fn empty_stdin_warning(given: Option<&str>, bytes: &[u8], what: &str) -> Option<String> {
    (given.is_none() && bytes.is_empty())
        .then(|| format!("the {what} is empty: no argument was given, and stdin is empty"))
}

/// Opens a file for reading.
pub(crate) fn open_file(file: &Path) -> Result<Box<dyn Read + Send>> {
    Ok(Box::new(
        File::open(file)
            .map_err(|error| unreadable_input_error(&file.display().to_string(), &error))?,
    ))
}

/// Reads the whole input. Fails with `too_large_hint` if the input exceeds `max_bytes`.
pub(crate) fn bytes(
    given: Option<&str>,
    what: &str,
    max_bytes: usize,
    too_large_hint: &str,
) -> Result<Vec<u8>> {
    let bytes = match Source::from_argument(given, what)? {
        Source::Text(text) => text.into_bytes(),
        Source::Stdin => read_up_to_limit(io::stdin().lock(), "stdin")?,
        Source::File(file) => read_up_to_limit(open_file_argument(&file)?, &file)?,
    };
    if bytes.len() > max_bytes {
        // If reading stopped at the limit, the input may be larger still.
        let more = if u64::try_from(bytes.len()) == Ok(READ_MAX) { "more than " } else { "" };
        let text = format!("the {what} has {more}{} bytes, the limit is {max_bytes}", bytes.len());
        return Err(bad_data_error(text).hint(too_large_hint));
    }
    Ok(bytes)
}

fn read_up_to_limit(from: impl Read, what: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = from.take(READ_MAX).read_to_end(&mut bytes);
    read.map_err(|error| unreadable_input_error(what, &error))?;
    Ok(bytes)
}

/// Returns the error for invalid input data, which exits with code 65.
pub(crate) fn bad_data_error(message: String) -> Failure {
    Failure::new(Code::InvalidArgument, message)
        .with_error_name("bad_data")
        .with_exit_code(Exit::Data)
}

/// Returns the error for an input that cannot be read.
pub(crate) fn unreadable_input_error(what: &str, error: &io::Error) -> Failure {
    let failure = bad_data_error(format!("cannot read {what}: {error}"));
    match error.kind() {
        io::ErrorKind::NotFound => failure.with_exit_code(Exit::NotFound),
        _ => failure,
    }
}
