//! The file of `dsctl backup`: a tar archive, so that `tar` can take out one part for `raft snapshot restore`.
//!
//! It has `ROLE.snap` for each role on Raft, `tokens` if the cluster is closed, and last `contents`, with the size and
//! the checksum of each. So a file that is cut between two parts is not taken for a whole one.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use dsync_core::node::Role;
use tempfile::NamedTempFile;
use xxhash_rust::xxh3::Xxh3;

use crate::output::human;

const CONTENTS: &str = "contents";
const FIRST_LINE: &str = "dsync backup 1\n";
const BLOCK: u64 = 512;
/// A snapshot ends with a checksum of this size.
const TRAILER: u64 = 8;

/// What a part of the archive has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The state of a role.
    State(Role),
    /// The tokens of the cluster, and all revocations.
    Tokens,
}

impl Kind {
    pub(super) const fn as_str(self) -> &'static str {
        if let Self::State(role) = self { role.as_str() } else { "tokens" }
    }

    fn file_name(self) -> String {
        if let Self::State(role) = self { format!("{role}.snap") } else { self.as_str().to_owned() }
    }

    fn line(self, size: u64, hash: &Xxh3) -> String {
        format!("{} {size} {:016x}\n", self.file_name(), hash.digest())
    }
}

/// A part that was checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) kind: Kind,
    /// When it was saved, in seconds since 1970.
    pub(super) saved_at: u64,
    /// Where its bytes begin.
    pub(super) offset: u64,
    pub(super) size: u64,
}

/// An archive that is being written beside its place, for its owner only. It is removed if it is dropped.
pub(super) struct Draft {
    file: NamedTempFile,
    contents: String,
    /// Where the header of the open part belongs.
    begin: u64,
    size: u64,
    hash: Xxh3,
}

impl Draft {
    pub(super) fn beside(place: &Path) -> io::Result<Self> {
        let file = tempfile::Builder::new().prefix(".dsync-backup-").tempfile_in(folder(place))?;
        Ok(Self { file, contents: FIRST_LINE.to_owned(), begin: 0, size: 0, hash: Xxh3::new() })
    }

    /// Adds to the open part.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(self.begin + BLOCK + self.size))?;
        self.hash.update(bytes);
        self.size += u64::try_from(bytes.len()).map_err(io::Error::other)?;
        self.file.write_all(bytes)
    }

    /// Ends the open part.
    pub(super) fn end(&mut self, kind: Kind) -> io::Result<()> {
        self.contents.push_str(&kind.line(self.size, &self.hash));
        self.write_header(&kind.file_name())
    }

    fn write_header(&mut self, name: &str) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
        header.set_size(self.size);
        header.set_mode(0o600);
        header.set_mtime(human::since_1970().as_secs());
        header.set_cksum();
        self.file.seek(SeekFrom::Start(self.begin))?;
        self.file.write_all(header.as_bytes())?;
        self.begin += BLOCK + self.size.next_multiple_of(BLOCK);
        (self.size, self.hash) = (0, Xxh3::new());
        Ok(())
    }

    /// Reads it back from the disk, and only then puts it in its place.
    pub(super) fn finish(mut self, place: &Path) -> io::Result<Vec<Part>> {
        let contents = std::mem::take(&mut self.contents);
        self.write(contents.as_bytes())?;
        self.write_header(CONTENTS)?;
        // Two empty blocks end an archive.
        self.file.as_file().set_len(self.begin + 2 * BLOCK)?;
        self.file.as_file().sync_all()?;
        let parts = read(&self.file.reopen()?)?;
        self.file.persist(place)?;
        File::open(folder(place))?.sync_all()?;
        Ok(parts)
    }
}

fn folder(place: &Path) -> &Path {
    place.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn damaged(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Checks every byte of every part.
///
/// # Errors
/// It cannot be read, is no such archive, or is damaged.
pub(super) fn read(file: &File) -> io::Result<Vec<Part>> {
    let (mut archive, mut parts) = (tar::Archive::new(file), Vec::new());
    let mut contents = FIRST_LINE.to_owned();
    let foreign = |parts: &[Part]| {
        damaged(if parts.is_empty() {
            "it is not a dsync backup"
        } else {
            "it is damaged or truncated"
        })
    };
    for entry in archive.entries()? {
        let mut entry = entry.map_err(|_| foreign(&parts))?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if name == CONTENTS {
            let mut stated = Vec::new();
            entry.take(8 * BLOCK).read_to_end(&mut stated)?;
            if stated != contents.as_bytes() {
                return Err(damaged(
                    "it is damaged, or from a later version: its checksums do not match",
                ));
            }
            return Ok(parts);
        }
        let mut kinds = Role::ALL.map(Kind::State).into_iter().chain([Kind::Tokens]);
        let kind = kinds.find(|kind| kind.file_name() == name).ok_or_else(|| foreign(&parts))?;
        let saved_at = entry.header().mtime().unwrap_or(0);
        let part = Part { kind, saved_at, offset: entry.raw_file_position(), size: entry.size() };
        contents.push_str(&kind.line(part.size, &hash_of(&mut entry, part)?));
        parts.push(part);
    }
    Err(foreign(&parts))
}

/// The hash of a part. A snapshot also has the checksum that its node made.
fn hash_of(bytes: &mut impl Read, Part { kind, size, .. }: Part) -> io::Result<Xxh3> {
    let (mut hash, mut buffer, mut trailer) = (Xxh3::new(), vec![0; 256 * 1024], Vec::new());
    let mut body = bytes.by_ref().take(size.saturating_sub(TRAILER));
    while let count @ 1.. = body.read(&mut buffer)? {
        hash.update(buffer.get(..count).unwrap_or_default());
    }
    bytes.read_to_end(&mut trailer)?;
    if kind != Kind::Tokens && trailer != hash.digest().to_le_bytes() {
        return Err(damaged(format!("its {} part is damaged or truncated", kind.as_str())));
    }
    hash.update(&trailer);
    Ok(hash)
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn no_cut_and_no_changed_byte_of_a_part_goes_unnoticed() {
        let folder = tempfile::tempdir().unwrap();
        let place = folder.path().join("backup");
        let mut draft = Draft::beside(&place).unwrap();
        draft.write(b"state").unwrap();
        draft.write(&xxh3_64(b"state").to_le_bytes()).unwrap();
        draft.end(Kind::State(Role::Queue)).unwrap();
        draft.write(b"some tokens").unwrap();
        draft.end(Kind::Tokens).unwrap();
        let parts = draft.finish(&place).unwrap();
        assert_eq!(
            parts.iter().map(|it| (it.offset, it.size)).collect::<Vec<_>>(),
            [(512, 13), (1_536, 11)]
        );
        let whole = std::fs::read(&place).unwrap();
        let opens = |bytes: &[u8]| {
            std::fs::write(&place, bytes).unwrap();
            read(&File::open(&place).unwrap()).is_ok()
        };
        assert!(opens(&whole));
        for at in (512..525).chain(1_536..1_547).chain([0, 1_024, 2_048, 2_560]) {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(!opens(&changed) && !opens(&whole[..at]), "at {at}");
        }
    }

    #[test]
    fn a_snapshot_that_has_arrived_damaged_replaces_no_backup() {
        let folder = tempfile::tempdir().unwrap();
        let place = folder.path().join("backup");
        let mut draft = Draft::beside(&place).unwrap();
        draft.write(b"no checksum at its end").unwrap();
        draft.end(Kind::State(Role::Lock)).unwrap();
        assert!(draft.finish(&place).unwrap_err().to_string().contains("its lock part"));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
