//! Input from an argument, a file or stdin.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::os::fd::AsFd as _;
use std::path::Path;

use clap::Args;
use dsync_core::Code;

use crate::error::{Failure, Result};
use crate::exit::Exit;

/// The maximum number of bytes read from a file or stdin. Oversized input is read up to this limit
/// so that the error can report its size.
const READ_MAX: u64 = 64 * 1024 * 1024;

/// The flags that say how to interpret the argument with a payload or a value.
// `--file` takes no value, so that a single untrusted argument, `--file=PATH`, cannot read a file.
#[derive(Debug, Clone, Copy, Default, Args)]
#[group(skip)]
pub(crate) struct InputFlags {
    /// Read the data from the file that the argument names
    #[arg(long, conflicts_with = "literal")]
    pub(crate) file: bool,
    /// Take the argument as text, even if it is - or begins with @
    #[arg(long)]
    pub(crate) literal: bool,
}

/// The source of the input.
pub(crate) enum Source<'a> {
    Text(&'a str),
    Stdin,
    File(&'a str),
}

impl<'a> Source<'a> {
    /// Determines the source from an argument that is data, unless `flags` say otherwise. `what`
    /// names the input in errors.
    pub(crate) fn from_argument(
        given: Option<&'a str>,
        flags: InputFlags,
        what: &str,
    ) -> Result<Self> {
        match given {
            None if flags.file => Err(Failure::usage("--file needs the name of a file")),
            None if flags.literal || io::stdin().is_terminal() => {
                Err(Failure::usage(format!("a {what} is missing"))
                    .hint("pass the data as an argument, with --file FILE, or on stdin (-)"))
            }
            Some(text) if flags.literal => Ok(Self::Text(text)),
            None | Some("-") => Ok(Self::Stdin),
            Some(file) if flags.file => Ok(Self::File(file)),
            // Scripts that mean a file, as in curl, must not silently store its name.
            Some(text) if text.starts_with('@') => Err(Failure::usage(format!(
                "the {what} begins with @, which is ambiguous"
            ))
            .hint("use --file, without the @, to read a file, or --literal to keep the text")),
            Some(text) => Ok(Self::Text(text)),
        }
    }

    /// Determines the source from an argument that is never data, so that a leading `@` is not
    /// ambiguous.
    pub(crate) fn from_file_argument(given: &'a str) -> Self {
        if given == "-" {
            Self::Stdin
        } else {
            Self::File(given.strip_prefix('@').unwrap_or(given))
        }
    }
}

/// Returns a warning if the input defaulted to stdin because no argument was given, and stdin was
/// empty.
pub(crate) fn empty_stdin_warning(given: Option<&str>, bytes: &[u8], what: &str) -> Option<String> {
    (given.is_none() && bytes.is_empty())
        .then(|| format!("the {what} is empty: no argument was given, and stdin is empty"))
}

/// Opens a file for reading, or stdin.
pub(crate) fn open(file: Option<&Path>) -> Result<File> {
    let (name, opened) = match file.filter(|file| *file != Path::new("-")) {
        Some(file) => (file.to_string_lossy(), File::open(file)),
        None => ("stdin".into(), io::stdin().as_fd().try_clone_to_owned().map(File::from)),
    };
    opened.map_err(|error| unreadable_input_error(&name, &error))
}

/// Reads the whole input. Fails with `too_large_hint` if the input exceeds `max_bytes`.
pub(crate) fn bytes(
    source: &Source<'_>,
    what: &str,
    max_bytes: usize,
    too_large_hint: &str,
) -> Result<Vec<u8>> {
    let bytes = match *source {
        Source::Text(text) => text.as_bytes().to_vec(),
        Source::Stdin => read_up_to_limit(io::stdin().lock(), "stdin")?,
        Source::File(file) => read_up_to_limit(open(Some(Path::new(file)))?, file)?,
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
