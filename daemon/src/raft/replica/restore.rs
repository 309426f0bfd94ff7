//! A backup that comes through the log, in pieces.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dsync_core::unique_numbers::{self, SECOND_BITS};
use serde::{Deserialize, Serialize};

use super::{AnyState, Chunks, Kind, Read, Source, invalid, write};
use crate::raft::types::{Entry, EntryPayload, Proposal};

/// The id of a restore has so many random bits below the number of the clock.
pub(super) const RANDOM_BITS: u32 = 32 - SECOND_BITS;

/// The id of a restore that begins `wall_ms` after 1970.
pub(in crate::raft) fn restore_id(wall_ms: u64, random: u64) -> u64 {
    unique_numbers::of_clock(wall_ms) << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS)
}

/// A piece of a backup in the log. The default is an empty beginning, which drops all earlier pieces.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Piece {
    /// See `restore_id`. Before format 3, only its whole seconds are taken for the time.
    pub id: u64,
    /// Position of the piece; 0 starts a new restore.
    pub offset: u64,
    /// The piece.
    pub data: Bytes,
    /// In the last piece: xxh3 of the whole backup.
    pub done: Option<u64>,
}

/// A [`Piece`] in a log entry.
#[derive(Deserialize)]
pub(super) struct PieceRef<'a> {
    pub(super) id: u64,
    pub(super) offset: u64,
    pub(super) data: &'a [u8],
    pub(super) done: Option<u64>,
}

/// True if the entry has the last piece of a backup.
pub(in crate::raft) fn ends_restore(entry: &Entry) -> bool {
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

/// The pieces received so far: replicated state, like the machine itself.
#[derive(Debug, Clone, Default)]
pub(super) struct Restoring {
    pub(super) id: u64,
    pub(super) pieces: Chunks,
}

impl Restoring {
    /// Appends the id, and all pieces as one byte string.
    pub(super) fn write(&self, to: &mut dyn io::Write) -> io::Result<()> {
        write(&(self.id, self.pieces.len()), to)?;
        self.pieces.iter().try_for_each(|piece| to.write_all(piece))
    }

    /// Reads the pieces that follow an id and a size.
    pub(super) fn read((id, bytes): (u64, usize), from: &mut Source) -> io::Result<Self> {
        let mut pieces = Chunks::default();
        while pieces.len() < bytes {
            match from.take(bytes - pieces.len())? {
                [] => return Err(invalid("it ends in the pieces of a backup")),
                piece => pieces.push(Bytes::copy_from_slice(piece)),
            }
        }
        Ok(Self { id, pieces })
    }
}

/// A backup whose last piece has arrived. It is read without the machine, which is in use meanwhile.
pub(in crate::raft) struct Backup {
    pub(super) before: Arc<Restoring>,
    pub(super) last: Bytes,
    pub(super) checksum: u64,
    pub(super) read: Read<(AnyState, u64)>,
}

impl Backup {
    /// Decodes its state, and counts the restored items.
    pub(in crate::raft) fn read(self) -> Result<(AnyState, u64), String> {
        let mut pieces = Arc::unwrap_or_clone(self.before).pieces;
        pieces.push(self.last);
        if pieces.checksum() != self.checksum {
            return Err("the backup was damaged during the transfer".to_owned());
        }
        (self.read)(&mut pieces.into_source()).map_err(|error| error.to_string())
    }
}
