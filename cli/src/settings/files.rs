//! Small files that are written atomically.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use dsync_core::{Code, text};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::NamedTempFile;

use crate::error::{Failure, Result};
use crate::exit::Exit;

/// Who may read a newly created file. A replaced file keeps its owner and mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileMode<'a> {
    /// Only the file's owner may read it.
    Owner,
    /// Only the owner of the given file may read the new file. This is needed because nodes may run
    /// as a different user than `dsctl`.
    OwnerOf(&'a Path),
    /// Every user on this machine may read the file.
    Everyone,
}

impl FileMode<'_> {
    const fn mode(self) -> u32 {
        match self {
            Self::Owner | Self::OwnerOf(_) => 0o600,
            Self::Everyone => 0o644,
        }
    }
}

/// A lock that prevents other runs of this program from changing the same file. Dropping it
/// releases the lock.
#[derive(Debug)]
pub(crate) struct FileLock(#[expect(dead_code, reason = "held for its lock")] File);

/// Takes the exclusive lock for `file`, waiting if necessary. It locks a separate file, because
/// `file` itself gets replaced.
pub(crate) fn lock_file(file: &Path) -> Result<FileLock> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let beside = file.with_file_name(format!(".{name}.lock"));
    let held = fs::create_dir_all(parent_dir(file)).and_then(|()| {
        let mut options = File::options();
        let lock = options.write(true).create(true).truncate(false).mode(0o600).open(&beside)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
        Ok(FileLock(lock))
    });
    held.map_err(|error| file_error("written", file, &error))
}

/// Resolves symbolic links in a path. Returns the path unchanged if that fails.
pub(crate) fn resolve_symlinks(file: &Path) -> PathBuf {
    fs::canonicalize(file).unwrap_or_else(|_| file.to_owned())
}

fn parent_dir(file: &Path) -> &Path {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    folder.unwrap_or_else(|| Path::new("."))
}

/// Reads a file as text. Returns `None` if it does not exist.
pub(crate) fn read(file: &Path) -> Result<Option<String>> {
    let text = |bytes: Vec<u8>| text::decode(&bytes).map_err(io::Error::other);
    match fs::read(file).and_then(text) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error("read", file, &error)),
    }
}

/// Creates a file with this text. An existing file is kept.
pub(crate) fn create(file: &Path, text: &str, file_mode: FileMode<'_>) -> Result<()> {
    let made = write_temp_file(file, text, file_mode).and_then(|draft| {
        match draft.persist_noclobber(file) {
            Err(error) if error.error.kind() != io::ErrorKind::AlreadyExists => Err(error.error),
            _ => Ok(()),
        }
    });
    made.map_err(|error| file_error("written", file, &error))
}

/// Replaces the text of a file.
pub(crate) fn replace(file: &Path, text: &str, file_mode: FileMode<'_>) -> Result<()> {
    let made = write_temp_file(file, text, file_mode)
        .and_then(|draft| draft.persist(file).map_err(|error| error.error));
    made.map(drop).map_err(|error| file_error("written", file, &error))
}

/// Swaps two files atomically, so that both exist at any time.
pub(crate) fn swap(one: &Path, other: &Path) -> Result<()> {
    renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)
        .map_err(|error| file_error("exchanged", one, &error.into()))
}

/// Writes `text` to a temporary file next to `file`. Its name is random, because other users may be
/// able to write to the directory.
fn write_temp_file(file: &Path, text: &str, file_mode: FileMode<'_>) -> io::Result<NamedTempFile> {
    let folder = parent_dir(file);
    fs::create_dir_all(folder)?;
    let old = fs::metadata(file).ok();
    let mode = old.as_ref().map_or_else(|| file_mode.mode(), |old| old.mode() & 0o777);
    let mut draft = NamedTempFile::new_in(folder)?;
    let other =
        if let FileMode::OwnerOf(other) = file_mode { fs::metadata(other).ok() } else { None };
    if let Some(like) = old.or(other) {
        copy_ownership(&like, draft.as_file())?;
    }
    // Set the mode explicitly after creation. Otherwise the umask could hide a tokens file from
    // nodes that run as another user.
    draft.as_file().set_permissions(fs::Permissions::from_mode(mode))?;
    draft.write_all(text.as_bytes())?;
    draft.as_file().sync_all()?;
    Ok(draft)
}

/// Gives a new file the owner and group of another one.
fn copy_ownership(other: &Metadata, new: &File) -> io::Result<()> {
    let made = new.metadata()?;
    if made.gid() != other.gid() {
        // Only members of a group may assign a file to it. Ignore a failure, because the owner can
        // still read the file.
        fchown(new, None, Some(other.gid())).unwrap_or_default();
    }
    if made.uid() == other.uid() {
        return Ok(());
    }
    fchown(new, Some(other.uid()), None).map_err(|_| {
        let text = format!(
            "user {} would no longer be able to read the file: run this command as that user, or \
             as root",
            other.uid()
        );
        io::Error::new(io::ErrorKind::PermissionDenied, text)
    })
}

fn file_error(what: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::new(Code::Unavailable, format!("{} cannot be {what}: {error}", file.display()))
        .with_exit_code(Exit::Config)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes may run as another user, who must be able to read what root changes.
    #[test]
    fn a_file_that_is_replaced_keeps_its_owner_and_mode() {
        let folder = tempfile::tempdir().unwrap();
        let [secret, token] = ["secret", "token"].map(|name| folder.path().join(name));
        create(&secret, "one", FileMode::Owner).unwrap();
        fs::set_permissions(&secret, fs::Permissions::from_mode(0o640)).unwrap();
        let is_root = rustix::process::geteuid().is_root();
        let owner = if is_root { 65_534 } else { rustix::process::geteuid().as_raw() };
        if is_root {
            std::os::unix::fs::chown(&secret, Some(owner), None).unwrap();
        }
        replace(&secret, "two", FileMode::Owner).unwrap();
        create(&token, "three", FileMode::OwnerOf(&secret)).unwrap();
        let seen = [&secret, &token].map(|file| {
            let data = fs::metadata(file).unwrap();
            (fs::read_to_string(file).unwrap(), data.uid(), data.mode() & 0o777)
        });
        assert_eq!(seen, [("two".to_owned(), owner, 0o640), ("three".to_owned(), owner, 0o600)]);
    }
}
