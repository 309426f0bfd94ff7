//! The file format of `dsctl backup`. It is a tar archive, so that users can extract a single part
//! with `tar` for `raft snapshot restore`.
//!
//! The archive contains `ROLE.snap` for each role on Raft, `queues.jsonl` if the queues are in Redis,
//! and `tokens` if the cluster can store tokens. The last entry, `contents`, lists the size and
//! checksum of each part, so truncation is detected even between two parts.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::Path;

use dsync_core::node::Role;
use tempfile::NamedTempFile;
use xxhash_rust::xxh3::Xxh3;

use crate::output::{human, parent_dir, sync_parent_dir};
use crate::raft::snapshot::hash_snapshot;

const CONTENTS: &str = "contents";
const FIRST_LINE: &str = "dsync backup 1\n";
const BLOCK_SIZE: u64 = 512;

/// The kind of data in one part of the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The Raft snapshot of a role.
    State(Role),
    /// The exports of all queues.
    Queues,
    /// The tokens of the cluster, and all revocations.
    Tokens,
}

impl Kind {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::State(role) => role.as_str(),
            Self::Queues => Role::Queue.as_str(),
            Self::Tokens => "tokens",
        }
    }

    pub(super) const fn role(self) -> Option<Role> {
        match self {
            Self::State(role) => Some(role),
            Self::Queues => Some(Role::Queue),
            Self::Tokens => None,
        }
    }

    fn file_name(self) -> String {
        match self {
            Self::State(role) => format!("{role}.snap"),
            Self::Queues => "queues.jsonl".to_owned(),
            Self::Tokens => self.as_str().to_owned(),
        }
    }

    fn from_file_name(name: &[u8]) -> Option<Self> {
        let mut all = Role::ALL.map(Self::State).into_iter().chain([Self::Queues, Self::Tokens]);
        all.find(|kind| kind.file_name().as_bytes() == name)
    }

    fn checksum_line(self, size: u64, hash: &Xxh3) -> String {
        format!("{} {size} {:016x}\n", self.file_name(), hash.digest())
    }
}

/// The metadata of one archive entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) kind: Kind,
    /// When the part was saved, in seconds since the Unix epoch.
    pub(super) saved_at: u64,
    /// The byte offset of the part's data in the archive.
    pub(super) offset: u64,
    pub(super) size: u64,
}

impl Part {
    pub(super) const fn range(self) -> Range<u64> {
        self.offset..self.offset + self.size
    }
}

/// An unfinished archive, in a temporary file next to its destination that only the owner can read.
/// The file is deleted on drop.
pub(super) struct Draft {
    file: NamedTempFile,
    contents: String,
    /// The byte offset at which the tar header of the current part will be written.
    header_offset: u64,
    size: u64,
    hash: Xxh3,
}

impl Draft {
    pub(super) fn create_next_to(destination: &Path) -> io::Result<Self> {
        let file = tempfile::Builder::new()
            .prefix(".dsync-backup-")
            .tempfile_in(parent_dir(destination))?;
        Ok(Self {
            file,
            contents: FIRST_LINE.to_owned(),
            header_offset: 0,
            size: 0,
            hash: Xxh3::new(),
        })
    }

    /// Appends bytes to the current part.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(self.header_offset + BLOCK_SIZE + self.size))?;
        self.hash.update(bytes);
        self.size += u64::try_from(bytes.len()).map_err(io::Error::other)?;
        self.file.write_all(bytes)
    }

    /// Finishes the current part: records its checksum and writes its tar header.
    pub(super) fn finish_part(&mut self, kind: Kind) -> io::Result<()> {
        self.contents.push_str(&kind.checksum_line(self.size, &self.hash));
        self.write_header(&kind.file_name())
    }

    fn write_header(&mut self, name: &str) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
        header.set_size(self.size);
        header.set_mode(0o600);
        header.set_mtime(human::since_1970().as_secs());
        header.set_cksum();
        self.file.seek(SeekFrom::Start(self.header_offset))?;
        self.file.write_all(header.as_bytes())?;
        self.header_offset += BLOCK_SIZE + self.size.next_multiple_of(BLOCK_SIZE);
        (self.size, self.hash) = (0, Xxh3::new());
        Ok(())
    }

    /// Completes the archive, verifies it by reading it back, and then renames it to `destination`.
    pub(super) fn finish(mut self, destination: &Path) -> io::Result<Vec<Part>> {
        let contents = std::mem::take(&mut self.contents);
        self.write(contents.as_bytes())?;
        self.write_header(CONTENTS)?;
        // A tar archive ends with two zero-filled blocks.
        self.file.as_file().set_len(self.header_offset + 2 * BLOCK_SIZE)?;
        self.file.as_file().sync_all()?;
        let parts = read_and_verify_parts(&self.file.reopen()?)?;
        self.file.persist(destination)?;
        sync_parent_dir(destination)?;
        Ok(parts)
    }
}

fn invalid_data_error(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Reads the whole archive, verifies all checksums, and returns the list of parts.
///
/// # Errors
/// Fails if the file cannot be read, is not a dsync backup, or is damaged.
pub(super) fn read_and_verify_parts(file: &File) -> io::Result<Vec<Part>> {
    let mut archive = tar::Archive::new(file);
    let mut parts = Vec::new();
    let mut contents = FIRST_LINE.to_owned();
    let foreign = |parts: &[Part]| {
        invalid_data_error(if parts.is_empty() {
            "the file is not a dsync backup"
        } else {
            "the file is damaged or truncated"
        })
    };
    for entry in archive.entries()? {
        let mut entry = entry.map_err(|_| foreign(&parts))?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if name == CONTENTS {
            let mut stated = Vec::new();
            entry.take(8 * BLOCK_SIZE).read_to_end(&mut stated)?;
            if stated != contents.as_bytes() {
                return Err(invalid_data_error(
                    "the file is damaged, or from a later version: its checksums do not match",
                ));
            }
            return Ok(parts);
        }
        let kind = Kind::from_file_name(name.as_bytes()).ok_or_else(|| foreign(&parts))?;
        let saved_at = entry.header().mtime().unwrap_or(0);
        let part = Part { kind, saved_at, offset: entry.raw_file_position(), size: entry.size() };
        contents.push_str(&kind.checksum_line(part.size, &hash_and_verify_part(&mut entry, part)?));
        parts.push(part);
    }
    Err(foreign(&parts))
}

/// Returns where the data of each role is in an archive, without reading it. Returns `None` if the
/// file is not a tar archive.
pub(super) fn role_ranges(file: &File) -> Option<Vec<(Kind, Range<u64>)>> {
    let mut ranges = Vec::new();
    for entry in tar::Archive::new(file).entries_with_seek().ok()? {
        let entry = entry.ok()?;
        if let Some(kind) =
            Kind::from_file_name(&entry.path_bytes()).filter(|it| *it != Kind::Tokens)
        {
            let start = entry.raw_file_position();
            ranges.push((kind, start..start.checked_add(entry.size())?));
        }
    }
    Some(ranges)
}

/// Computes the hash of a part. For a snapshot, also verifies the trailing checksum that the node
/// wrote.
fn hash_and_verify_part(bytes: &mut impl Read, Part { kind, size, .. }: Part) -> io::Result<Xxh3> {
    let (hash, is_intact) = hash_snapshot(bytes, size)?;
    if matches!(kind, Kind::State(_)) && !is_intact {
        return Err(invalid_data_error(format!(
            "the {} part is damaged or truncated",
            kind.as_str()
        )));
    }
    Ok(hash)
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn truncated_or_corrupted_archives_are_detected() {
        let folder = tempfile::tempdir().unwrap();
        let destination = folder.path().join("backup");
        let mut draft = Draft::create_next_to(&destination).unwrap();
        draft.write(b"state").unwrap();
        draft.write(&xxh3_64(b"state").to_le_bytes()).unwrap();
        draft.finish_part(Kind::State(Role::Queue)).unwrap();
        draft.write(b"some tokens").unwrap();
        draft.finish_part(Kind::Tokens).unwrap();
        let parts = draft.finish(&destination).unwrap();
        assert_eq!(
            parts.iter().map(|it| (it.offset, it.size)).collect::<Vec<_>>(),
            [(512, 13), (1_536, 11)]
        );
        let whole = std::fs::read(&destination).unwrap();
        let opens = |bytes: &[u8]| {
            std::fs::write(&destination, bytes).unwrap();
            read_and_verify_parts(&File::open(&destination).unwrap()).is_ok()
        };
        assert!(opens(&whole));
        for at in (512..525).chain(1_536..1_547).chain([0, 1_024, 2_048, 2_560]) {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(!opens(&changed) && !opens(&whole[..at]), "at {at}");
        }
    }

    #[test]
    fn damaged_snapshot_fails_the_backup_and_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let destination = folder.path().join("backup");
        let mut draft = Draft::create_next_to(&destination).unwrap();
        draft.write(b"no checksum at its end").unwrap();
        draft.finish_part(Kind::State(Role::Lock)).unwrap();
        assert!(draft.finish(&destination).unwrap_err().to_string().contains("the lock part"));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
