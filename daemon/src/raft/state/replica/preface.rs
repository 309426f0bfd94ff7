//! The preface of a snapshot, which identifies its format.

use std::io;

use bytes::Bytes;
use dsync_core::compat::format::Format;
use dsync_core::migrate::Replay;

use super::{Chunks, Restoring, Source, invalid_data_error};

/// Checks from the first bytes of a snapshot that this version supports its format.
///
/// # Errors
/// Fails if the format is not supported. The message names the format and the fix.
pub(crate) fn check_format(bytes: Bytes) -> io::Result<()> {
    // If it is not a snapshot at all, another check reports it.
    let format = read_preface(&mut bytes.into()).map_or(Format::FIRST, |(format, _)| format);
    format.check().map(drop).map_err(invalid_data_error)
}

/// Reads the format of a snapshot.
pub(crate) fn snapshot_format(mut from: Source) -> io::Result<Format> {
    read_preface(&mut from).map(|(format, _)| format)
}

/// A reserved restore id that marks the start of a preface.
pub(super) const NO_RESTORE: u64 = u64::MAX;
/// Padding, which every snapshot since format 2 has.
const PADDING: [u8; 64] = [0; 64];

/// Encodes the preface. Snapshots of format 1 have none, so it begins with an empty restore whose
/// id they never contain.
pub(super) fn preface(format: Format) -> io::Result<Vec<u8>> {
    if !format.has(Replay::FormatInLog) {
        return Ok(Vec::new());
    }
    let none = Restoring { id: NO_RESTORE, pieces: Chunks::default() };
    let mut bytes = Vec::new();
    none.write(&mut bytes)?;
    let mut bytes = postcard::to_extend(&format, bytes).map_err(io::Error::other)?;
    bytes.extend(PADDING);
    Ok(bytes)
}

/// Reads the format of a snapshot, and the id and size of its unfinished restore. The pieces of
/// that restore come next in `from`.
pub(super) fn read_preface(from: &mut Source) -> io::Result<(Format, (u64, usize))> {
    let first: (u64, usize) = from.decode("snapshot")?;
    if first.0 != NO_RESTORE {
        return Ok((Format::FIRST, first));
    }
    let (format, empty): (Format, [[u8; PADDING.len() / 2]; 2]) = from.decode("snapshot")?;
    if first.1 != 0 || empty.as_flattened() != PADDING {
        return Err(invalid_data_error("the snapshot's format header is damaged"));
    }
    // Stop reading if the format is unsupported, because the remaining layout is unknown.
    Ok((format, if format.check().is_ok() { from.decode("snapshot")? } else { (0, 0) }))
}
