//! Writes the archive: it is packed in memory, and then written atomically.

use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use dsync_core::Code;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::error::{Failure, Result};
use crate::exit::Exit;

/// Fails if `file` already exists. Called before any data is collected.
pub(super) fn check_file_does_not_exist(file: &Path) -> Result<()> {
    // A broken symbolic link counts too.
    if file.symlink_metadata().is_ok() { Err(already_exists_error(file)) } else { Ok(()) }
}

/// Packs `files` into a compressed tar archive, under the directory `folder`.
pub(super) fn pack(folder: &str, at_s: u64, files: &[(String, Vec<u8>)]) -> Result<Vec<u8>> {
    let packed = || -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, bytes) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
            header.set_mode(0o600);
            header.set_mtime(at_s);
            archive.append_data(&mut header, format!("{folder}/{name}"), bytes.as_slice())?;
        }
        archive.into_inner()?.finish()
    };
    packed()
        .map_err(|error| Failure::new(Code::Internal, format!("cannot pack the files: {error}")))
}

/// Writes a file that only its owner may read. Fails if the file already exists.
pub(super) fn write(file: &Path, bytes: &[u8]) -> Result<()> {
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    let cannot = |error: &io::Error| {
        let text = format!("cannot write {}: {error}", file.display());
        let failure = Failure::new(Code::Internal, text);
        if error.kind() == ErrorKind::NotFound {
            failure.with_exit_code(Exit::NotFound)
        } else {
            failure
        }
    };
    // The temporary file has mode 0600, and is removed on error.
    let mut draft = tempfile::Builder::new()
        .prefix(".dsync-debug-")
        .tempfile_in(folder.unwrap_or(Path::new(".")))
        .map_err(|error| cannot(&error))?;
    let written = draft.write_all(bytes).and_then(|()| draft.as_file().sync_all());
    written.map_err(|error| cannot(&error))?;
    match draft.persist_noclobber(file) {
        Ok(_) => Ok(()),
        Err(refused) if refused.error.kind() == ErrorKind::AlreadyExists => {
            Err(already_exists_error(file))
        }
        Err(refused) => Err(cannot(&refused.error)),
    }
}

fn already_exists_error(file: &Path) -> Failure {
    Failure::new(Code::Conflict, format!("{} already exists", file.display()))
        .hint("remove it, or choose another file with --file")
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn packed_archive_contains_all_files() {
        let files = [("a/b.txt".to_owned(), b"text".to_vec()), ("c".to_owned(), Vec::new())];
        let bytes = pack("folder", 7, &files).unwrap();
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(bytes.as_slice()));
        let mut found = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            found.push((entry.path().unwrap().display().to_string(), text));
        }
        let wanted = [("folder/a/b.txt", "text"), ("folder/c", "")];
        assert_eq!(found, wanted.map(|(name, text)| (name.to_owned(), text.to_owned())));
    }

    #[test]
    fn bundle_is_private_and_never_overwrites_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("x.tar.gz");
        check_file_does_not_exist(&file).unwrap();
        write(&file, b"first").unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(check_file_does_not_exist(&file).unwrap_err().exit, Exit::Conflict);
        assert_eq!(write(&file, b"second").unwrap_err().exit, Exit::Conflict);
        assert_eq!(std::fs::read(&file).unwrap(), b"first");
        assert_eq!(folder.path().read_dir().unwrap().count(), 1, "no draft is left");
        let nowhere = folder.path().join("no/x");
        assert_eq!(write(&nowhere, b"x").unwrap_err().exit, Exit::NotFound);
    }
}
