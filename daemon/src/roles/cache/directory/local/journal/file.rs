//! Reads, appends to and rewrites the journal file of dirty keys.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dsync_core::cache::losses::Note;

/// Maximum size of the journal file. A larger file cannot have been written by dsync.
const BYTES_MAX: u64 = 1 << 30;

/// The journal file, with one record per line. Its methods block on I/O.
#[derive(Debug)]
pub(super) struct NoteFile {
    path: PathBuf,
    /// `None` until the file has been opened successfully.
    file: Option<File>,
    /// Number of lines in the file.
    written: usize,
    /// Whether the file has been read, so that it may be rewritten.
    known: bool,
    /// Whether the file may end with an incomplete line.
    torn: bool,
    /// Whether the last append failed, so that the error is logged only once.
    failing: bool,
}

impl NoteFile {
    /// Creates a handle without reading or opening the file.
    pub(super) fn new(path: &Path) -> Self {
        let path = path.to_owned();
        Self { path, file: None, written: 0, known: false, torn: true, failing: false }
    }

    /// Returns the number of lines in the file, which decides when it is rewritten.
    pub(super) fn line_count(&self) -> usize {
        self.written
    }

    /// Reads the records, and counts invalid lines.
    ///
    /// # Errors
    /// Any I/O error except for a missing file; `InvalidData` if the file is far too large.
    pub(super) fn read(&mut self) -> io::Result<(Vec<Note>, usize)> {
        let bytes = match fs::metadata(&self.path) {
            Ok(of) if !of.is_file() => {
                return Err(io::Error::other("the path is not a regular file"));
            }
            Ok(of) if of.len() > BYTES_MAX => {
                let why = format!("the file is larger than {BYTES_MAX} bytes: move it elsewhere");
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            Ok(_) => fs::read(&self.path)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        self.known = true;
        let lines = bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let read: Vec<Option<Note>> = lines.map(|line| serde_json::from_slice(line).ok()).collect();
        self.written = read.len();
        let notes: Vec<Note> = read.into_iter().flatten().collect();
        let bad = self.written - notes.len();
        Ok((notes, bad))
    }

    /// Appends records, and returns whether that succeeded.
    pub(super) fn append(&mut self, notes: &[Note]) -> bool {
        let mut bytes = if self.torn { vec![b'\n'] } else { Vec::new() };
        // Do not append to a file that could not be read, because records after the unreadable part
        // would never be found again.
        let known = if self.known {
            Ok(())
        } else {
            Err(io::Error::other("the existing file cannot be read"))
        };
        let done =
            known.and_then(|()| encode_notes(notes, &mut bytes)).and_then(|()| self.write(&bytes));
        match &done {
            Ok(()) => {
                self.written += notes.len();
                if std::mem::take(&mut self.failing) {
                    tracing::info!(
                        path = %self.path.display(),
                        "the file of dirty keys can be written again"
                    );
                }
            }
            Err(error) if !std::mem::replace(&mut self.failing, true) => tracing::error!(
                path = %self.path.display(),
                %error,
                "cannot write the file of dirty keys: using write-through until it works again"
            ),
            Err(_) => {}
        }
        done.is_ok()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(open(&self.path)?),
        };
        // This is one system call unless the disk is full. In that case, the next append first
        // terminates the incomplete line.
        let done = file.write_all(bytes);
        self.torn = done.is_err();
        done
    }

    /// Replaces the content by these records. If that fails, the old content stays.
    pub(super) fn rewrite(&mut self, notes: impl Iterator<Item = Note>) {
        // Reset the count even if the rewrite fails, so that it is not retried on every append.
        self.written = 0;
        if !self.known {
            return;
        }
        let notes: Vec<Note> = notes.collect();
        match self.replace_all(&notes) {
            Ok(file) => {
                self.file = Some(file);
                self.written = notes.len();
                self.torn = false;
            }
            Err(error) => {
                let path = self.path.display();
                tracing::warn!(%path, %error, "cannot rewrite the file of dirty keys");
            }
        }
    }

    fn replace_all(&self, notes: &[Note]) -> io::Result<File> {
        let mut bytes = Vec::new();
        encode_notes(notes, &mut bytes)?;
        let temporary = self.path.with_extension("log.new");
        let mut file = open(&temporary)?;
        file.set_len(0)?;
        file.write_all(&bytes)?;
        fs::rename(&temporary, &self.path)?;
        Ok(file)
    }

    /// Replaces the open file handle with `file`, and returns the previous handle.
    #[cfg(test)]
    pub(super) fn swap_file_handle(&mut self, file: File) -> Option<File> {
        self.file.replace(file)
    }
}

fn open(path: &Path) -> io::Result<File> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

fn encode_notes(notes: &[Note], bytes: &mut Vec<u8>) -> io::Result<()> {
    for note in notes {
        serde_json::to_writer(&mut *bytes, note)?;
        bytes.push(b'\n');
    }
    Ok(())
}
