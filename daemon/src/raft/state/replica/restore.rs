//! Restores a backup that is replicated through the log in pieces.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dsync_core::protocol::unique_numbers::{self, SECOND_BITS};
use serde::{Deserialize, Serialize};

use super::{AnyState, Chunks, Kind, Read, Source, invalid_data_error, write};
use crate::raft::types::{Entry, EntryPayload, Proposal};

/// Number of random low bits in a restore id. The high bits come from the clock.
pub(super) const RANDOM_BITS: u32 = 32 - SECOND_BITS;

/// Returns the id for a restore that starts at Unix time `wall_ms`.
pub(crate) fn restore_id(wall_ms: u64, random: u64) -> u64 {
    unique_numbers::clock_value_from_wall_ms(wall_ms) << RANDOM_BITS
        | random >> (u64::BITS - RANDOM_BITS)
}

/// A piece of a backup in the log. The default value starts an empty restore, which discards all
/// earlier pieces.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Piece {
    /// The id from `restore_id`. Before format 3, only the whole seconds of its timestamp are used.
    pub id: u64,
    /// Byte offset of the piece; 0 starts a new restore.
    pub offset: u64,
    /// The bytes of this piece.
    pub data: Bytes,
    /// The xxh3 checksum of all pieces together. Set only in the last piece.
    pub done: Option<u64>,
}

/// A [`Piece`] that borrows its data from a log entry.
#[derive(Deserialize)]
pub(super) struct PieceRef<'a> {
    pub(super) id: u64,
    pub(super) offset: u64,
    pub(super) data: &'a [u8],
    pub(super) done: Option<u64>,
}

/// Returns whether the entry has the last piece of a backup.
pub(crate) fn is_last_restore_entry(entry: &Entry) -> bool {
    let EntryPayload::Normal(Proposal { data, .. }) = &entry.payload else { return false };
    is_piece(data)
        && matches!(
            postcard::from_bytes::<(Kind, _)>(data),
            Ok((_, PieceRef { done: Some(_), .. }))
        )
}

pub(super) fn is_piece(data: &[u8]) -> bool {
    matches!(postcard::take_from_bytes(data), Ok((Kind::Restore, _)))
}

/// The pieces of a restore received so far. They are part of the replicated state.
#[derive(Debug, Clone, Default)]
pub(super) struct Restoring {
    pub(super) id: u64,
    pub(super) pieces: Chunks,
}

impl Restoring {
    /// Writes the restore id, followed by all pieces as one byte string.
    pub(super) fn write(&self, to: &mut dyn io::Write) -> io::Result<()> {
        write(&(self.id, self.pieces.len()), to)?;
        self.pieces.iter().try_for_each(|piece| to.write_all(piece))
    }

    /// Reads `bytes` bytes of pieces for restore `id`.
    pub(super) fn read(id: u64, bytes: usize, from: &mut Source) -> io::Result<Self> {
        let mut pieces = Chunks::default();
        while pieces.len() < bytes {
            match from.take(bytes - pieces.len())? {
                [] => {
                    return Err(invalid_data_error(
                        "the snapshot is truncated within the data of an unfinished restore",
                    ));
                }
                piece => pieces.push(Bytes::copy_from_slice(piece)),
            }
        }
        Ok(Self { id, pieces })
    }
}

/// A backup whose last piece has arrived. Decoding it does not need the machine, which stays in use
/// in the meantime.
pub(crate) struct Backup {
    pub(super) before: Arc<Restoring>,
    pub(super) last: Bytes,
    pub(super) checksum: u64,
    pub(super) read: Read<(AnyState, u64)>,
}

impl Backup {
    /// Verifies and decodes the backup. Returns the state and the number of restored items.
    pub(crate) fn read(self) -> Result<(AnyState, u64), String> {
        let mut pieces = Arc::unwrap_or_clone(self.before).pieces;
        pieces.push(self.last);
        if pieces.checksum() != self.checksum {
            return Err("the backup was damaged during the transfer".to_owned());
        }
        (self.read)(&mut pieces.into_source()).map_err(|error| error.to_string())
    }
}
