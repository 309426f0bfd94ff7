//! A backup that was taken, and waits for its client. Everything here blocks.

use std::io;

use dsync::api::AdminReply;
use dsync::backup::Header;
use dsync_core::Code;
use dsync_core::error::Fault;
use dsync_core::memory::Usage;
use xxhash_rust::xxh3::Xxh3Default;

use super::failed;
use super::transfer_slots::SLOTS;
use crate::raft::chunks::Chunks;
use crate::raft::encode::{self, Each, Encode};
use crate::raft::engine::Core;
use crate::raft::snapshot::Written;
use crate::raft::snapshot_maintenance::Frozen;
use crate::raft::types::SnapshotMeta;

/// Size of a piece on the network: well below the frame limit for clients.
pub(super) const PIECE: usize = 256 * 1024;
/// Stands before the memory of a state, at its end. Earlier versions ignore what follows a state.
const MEMORY: [u8; 8] = *b"DSYNCMEM";

/// Ends a state with the memory that it takes: a restore cannot tell that from its size.
pub(in crate::raft) fn with_memory(state: Encode, memory: u64) -> Encode {
    Box::new(move |to| {
        state(to)?;
        to.write_all([MEMORY, memory.to_le_bytes()].as_flattened())
    })
}

/// The memory that a state in a backup takes. If it does not tell, it may consist of small records.
pub(super) fn memory_of(state: &Chunks) -> u64 {
    let end = state.end::<16>();
    let told = end.as_ref().and_then(|end| end.strip_prefix(&MEMORY)?.try_into().ok());
    told.map_or_else(|| wide(state.len()).saturating_mul(4), u64::from_le_bytes)
}

/// Adds the header and the checksum to a state.
pub(in crate::raft) fn whole(header: &Header, state: Encode) -> Encode {
    let header = header.write();
    Box::new(move |to| {
        let header = header.as_ref().ok_or_else(|| io::Error::other("cannot write the header"))?;
        let mut sum = Xxh3Default::new();
        let mut both = |piece: &[u8]| {
            sum.update(piece);
            to.write_all(piece)
        };
        both(header)?;
        state(&mut Each(both))?;
        to.write_all(&sum.digest().to_le_bytes())
    })
}

fn wide(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// True if every slot can have this backup in memory. An estimate would lack headers, errors and schedules.
fn fits(memory: Usage, backup: &Encode) -> io::Result<bool> {
    Ok(memory.survives(encode::length(backup)?.saturating_mul(wide(SLOTS))))
}

/// The bytes of a backup.
#[derive(Debug)]
pub(super) enum Taken {
    OnDisk(Written),
    /// The disk is full or broken, which is when a backup is wanted most.
    InMemory(Vec<u8>),
}

impl Taken {
    pub(super) fn new(engine: &Core, state: Encode) -> Result<Self, Fault> {
        let estimate = wide(engine.state_bytes());
        let backup = Frozen { meta: SnapshotMeta::default(), state, estimate };
        if let Ok(Ok(written)) = engine.spool(&backup) {
            return Ok(Self::OnDisk(written));
        }
        if !fits(engine.memory(), &backup.state).map_err(|error| failed(&error))? {
            let text = "neither the disk nor the memory of the leader has room for a backup";
            return Err(Fault::new(Code::LimitReached, text).hint(
                "free space on the disk of its DATA_DIR, or stop a node and use `--from DATA_DIR`",
            ));
        }
        encode::to_vec(&backup.state).map(Self::InMemory).map_err(|error| failed(&error))
    }

    fn len(&self) -> u64 {
        match self {
            Self::OnDisk(file) => file.data_bytes(),
            Self::InMemory(bytes) => wide(bytes.len()),
        }
    }

    pub(super) fn is_one_piece(&self) -> bool {
        self.len() <= wide(PIECE)
    }

    /// The piece at that offset, for the transfer with that id.
    pub(super) fn piece(&self, id: u64, offset: u64) -> Result<AdminReply, Fault> {
        let past_end =
            || Fault::new(Code::InvalidArgument, format!("offset {offset} is past the end"));
        let total = self.len();
        let left = total.checked_sub(offset).ok_or_else(past_end)?;
        let length = usize::try_from(left).map_or(PIECE, |left| left.min(PIECE));
        let data = match self {
            Self::OnDisk(file) => {
                file.read(offset, length).map_err(|error| failed(&error.into()))?
            }
            Self::InMemory(bytes) => {
                let start = usize::try_from(offset).map_err(|_| past_end())?;
                bytes.get(start..start + length).ok_or_else(past_end)?.to_vec()
            }
        };
        Ok(AdminReply::Snapshot { id, total, data })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_in_memory_leaves_room_for_one_beside_it() {
        let memory = Usage { used: 400, own: 800, limit: 800 };
        let of = |bytes: usize| fits(memory, &encode::encode_later(vec![7_u8; bytes])).unwrap();
        assert_eq!([of(290), of(400)], [true, false]);
    }
}
