//! The first bytes of a snapshot, which have its format.

use std::io;

use dsync_core::format::Format;

use super::{Chunks, Restoring, invalid};

/// Refuses a snapshot by its first bytes if its format is not supported.
///
/// # Errors
/// The format, and what to do.
pub(in crate::raft) fn check_format(bytes: &[u8]) -> io::Result<()> {
    // If it is not a snapshot at all, another check reports it.
    let format = after_preface(bytes).map_or(Format::FIRST, |(format, _)| format);
    format.check().map(drop).map_err(invalid)
}

/// An id that no restore uses: a preface starts with it.
pub(super) const NO_RESTORE: u64 = u64::MAX;
/// Nodes of the first format read these zeros as an empty state of any machine.
const EMPTY_STATE: [u8; 64] = [0; 64];

/// The start of a snapshot, by which nodes of the first format refuse it. They read it as an empty
/// restore, the version of the machine's snapshot, and an empty state, and ignore the rest.
pub(super) fn preface(format: Format) -> io::Result<Vec<u8>> {
    if format == Format::FIRST {
        return Ok(Vec::new());
    }
    let none = Restoring { id: NO_RESTORE, pieces: Chunks::default() };
    let mut bytes = Vec::new();
    none.write(&mut bytes)?;
    let mut bytes = postcard::to_extend(&format, bytes).map_err(io::Error::other)?;
    bytes.extend(EMPTY_STATE);
    Ok(bytes)
}

/// The format of a snapshot, and the data after the preface.
pub(super) fn after_preface(bytes: &[u8]) -> io::Result<(Format, &[u8])> {
    let ((id, _), rest): ((u64, &[u8]), _) = postcard::take_from_bytes(bytes).map_err(invalid)?;
    if id != NO_RESTORE {
        return Ok((Format::FIRST, bytes));
    }
    let (format, rest): (Format, _) = postcard::take_from_bytes(rest).map_err(invalid)?;
    let rest =
        rest.strip_prefix(&EMPTY_STATE).ok_or_else(|| invalid("its beginning is damaged"))?;
    Ok((format, rest))
}
