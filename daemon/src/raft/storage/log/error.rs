//! Errors of the log.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use dsync_core::problem::Explanation;

/// Why the log cannot be opened or written.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.explanation())]
pub enum LogError {
    /// A system call failed.
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The content of a file is not what was written.
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// What is wrong with the file.
        detail: String,
    },
    /// The log is shorter than before, or has different content.
    Shorter {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        what: String,
        /// The number of bytes that the file is known to have had.
        wanted: usize,
    },
    /// Written entries are missing.
    Missing {
        /// The oldest existing file.
        path: PathBuf,
        /// The first missing entry.
        first: u64,
        /// The last missing entry.
        last: u64,
    },
    /// A later version wrote the file.
    Format {
        /// The file.
        path: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// The format found in the file.
        format: u8,
        /// The supported format.
        known: u8,
    },
    /// Another process is using the log.
    InUse {
        /// The lock file.
        path: PathBuf,
    },
    /// An entry is too large.
    TooLarge {
        /// Index of the rejected entry.
        index: u64,
        /// Size of the entry in bytes.
        size: usize,
        /// The maximum size in bytes.
        max: usize,
    },
    /// The entry does not follow the last one.
    Hole {
        /// Index of the rejected entry.
        index: u64,
        /// The index of the last entry.
        last: u64,
    },
    /// A record cannot be encoded.
    Encode(postcard::Error),
}

impl LogError {
    /// Creates the error for a failed system call on a file.
    pub(super) fn io(doing: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { doing, path: path.to_path_buf(), source }
    }

    pub(super) fn damaged(path: &Path, offset: usize, detail: impl Into<String>) -> Self {
        let offset = u64::try_from(offset).unwrap_or(u64::MAX);
        Self::Damaged { path: path.to_path_buf(), offset, detail: detail.into() }
    }

    /// Returns the corresponding I/O error kind.
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Io { source, .. } => source.kind(),
            Self::Damaged { .. } | Self::Shorter { .. } | Self::Missing { .. } => {
                io::ErrorKind::InvalidData
            }
            Self::Format { .. } => io::ErrorKind::Unsupported,
            Self::InUse { .. } => io::ErrorKind::WouldBlock,
            Self::TooLarge { .. } | Self::Hole { .. } | Self::Encode(_) => {
                io::ErrorKind::InvalidInput
            }
        }
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        Self::new(error.kind(), error)
    }
}

/// Why the log stopped permanently; all later calls return this error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFailure {
    kind: io::ErrorKind,
    what: Box<Explanation>,
}

impl LogFailure {
    pub(super) fn new(error: &LogError) -> Self {
        Self::from_explanation(error.kind(), error.explanation())
    }

    pub(super) fn writer_stopped() -> Self {
        Self::from_explanation(
            io::ErrorKind::BrokenPipe,
            "the writer of the Raft log has stopped".into(),
        )
    }

    fn from_explanation(kind: io::ErrorKind, what: Explanation) -> Self {
        Self { kind, what: Box::new(what.with_consequence("the Raft log has stopped")) }
    }

    /// Returns the explanation that the node reports when it exits.
    pub fn explanation(&self) -> Explanation {
        (*self.what).clone()
    }

    /// Converts the failure to an I/O error.
    pub fn to_io(&self) -> io::Error {
        io::Error::new(self.kind, self.clone())
    }
}

impl fmt::Display for LogFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.what.fmt(f)
    }
}

impl std::error::Error for LogFailure {}
