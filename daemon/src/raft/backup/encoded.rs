//! An encoded backup that is waiting to be downloaded. Creating and reading it use blocking I/O.

use std::io;

use dsync::api::AdminReply;
use dsync::backup::Header;
use dsync_core::Code;
use dsync_core::limits::memory::Usage;
use dsync_core::node::ClusterId;
use dsync_core::protocol::error::CausedFault;
use xxhash_rust::xxh3::Xxh3Default;

use super::internal_error;
use super::transfer_slots::SLOTS;
use crate::raft::engine::Core;
use crate::raft::state::encode::{self, Encode, FnWriter};
use crate::raft::storage::snapshot::Written;
use crate::raft::storage::snapshot_maintenance::Frozen;
use crate::raft::types::SnapshotMeta;

/// Size of a piece on the network: well below the frame limit for clients.
pub(super) const PIECE: usize = 256 * 1024;
/// Marks the trailer that records the memory usage of a state. Earlier versions ignore any bytes
/// after the state.
const MEMORY_TRAILER_MAGIC: [u8; 8] = *b"DSYNCMEM";
/// Marks the trailer that records the memory limit of the nodes.
const LIMIT_TRAILER_MAGIC: [u8; 8] = *b"DSYNCLIM";
/// The size of all trailers: the limit, the cluster and the memory usage, in this order.
pub(super) const TRAILERS_SIZE: usize = 48;

/// Appends the memory limit of the nodes, so that equal nodes accept a state that exceeds it.
pub(crate) fn with_limit_trailer(state: Encode, limit: u64) -> Encode {
    Box::new(move |to| {
        state(to)?;
        to.write_all([LIMIT_TRAILER_MAGIC, limit.to_le_bytes()].as_flattened())
    })
}

/// Returns the memory limit of the nodes that wrote a state, if its last bytes record it.
pub(super) fn source_limit(end: Option<[u8; TRAILERS_SIZE]>) -> Option<u64> {
    let end = end?;
    let limit = end.rchunks(16).find_map(|trailer| trailer.strip_prefix(&LIMIT_TRAILER_MAGIC))?;
    limit.try_into().ok().map(u64::from_le_bytes)
}

/// Appends the id of the cluster, so that `dsctl` does not replace the backup of one cluster with
/// that of another.
pub(crate) fn with_cluster_trailer(state: Encode, cluster: Option<ClusterId>) -> Encode {
    let Some(ClusterId(id)) = cluster else { return state };
    Box::new(move |to| {
        state(to)?;
        to.write_all([ClusterId::BACKUP_MAGIC, id.to_le_bytes()].as_flattened())
    })
}

/// Appends a trailer with the memory usage of the state, because a restore cannot derive that from
/// the encoded size.
pub(crate) fn with_memory_trailer(state: Encode, memory: u64) -> Encode {
    Box::new(move |to| {
        state(to)?;
        to.write_all([MEMORY_TRAILER_MAGIC, memory.to_le_bytes()].as_flattened())
    })
}

/// Returns the memory needed by the state in a backup, given its last bytes. Without a trailer,
/// assumes four times the encoded size, because the state may consist of small records.
pub(super) fn memory_needed_for(end: Option<[u8; 16]>, length: usize) -> u64 {
    let recorded =
        end.as_ref().and_then(|end| end.strip_prefix(&MEMORY_TRAILER_MAGIC)?.try_into().ok());
    recorded.map_or_else(|| to_u64(length).saturating_mul(4), u64::from_le_bytes)
}

/// Adds the header and the checksum to a state.
pub(crate) fn with_header_and_checksum(header: &Header, state: Encode) -> Encode {
    let header = header.write();
    Box::new(move |to| {
        let header = header.as_ref().ok_or_else(|| io::Error::other("cannot write the header"))?;
        let mut sum = Xxh3Default::new();
        let mut both = |piece: &[u8]| {
            sum.update(piece);
            to.write_all(piece)
        };
        both(header)?;
        state(&mut FnWriter(both))?;
        to.write_all(&sum.digest().to_le_bytes())
    })
}

fn to_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Returns whether there is enough memory for one copy of this backup per transfer slot. Measures
/// the exact size, because the state's own estimate omits job headers, job errors and schedules.
fn fits_in_memory(memory: Usage, backup: &Encode) -> io::Result<bool> {
    Ok(memory.fits_hard_limit(encode::length(backup)?.saturating_mul(to_u64(SLOTS))))
}

/// The bytes of a backup.
#[derive(Debug)]
pub(super) enum EncodedBackup {
    OnDisk(Written),
    /// The fallback for a full or broken disk, which is when a backup is needed most.
    InMemory(Vec<u8>),
}

impl EncodedBackup {
    pub(super) fn new(engine: &Core, state: Encode) -> Result<Self, CausedFault> {
        let estimate = to_u64(engine.state_bytes());
        let backup = Frozen { meta: SnapshotMeta::default(), state, estimate };
        if let Ok(Ok(written)) = engine.write_backup_file(&backup) {
            return Ok(Self::OnDisk(written));
        }
        if !fits_in_memory(engine.memory(), &backup.state)
            .map_err(|error| internal_error(&error))?
        {
            let text = "the leader has neither enough disk space nor enough memory for a backup";
            return Err(CausedFault::new(Code::LimitReached, text).hint(
                "free space on the disk of its DATA_DIR, or stop a node and use `--from DATA_DIR`",
            ));
        }
        encode::to_vec(&backup.state).map(Self::InMemory).map_err(|error| internal_error(&error))
    }

    fn len(&self) -> u64 {
        match self {
            Self::OnDisk(file) => file.data_bytes(),
            Self::InMemory(bytes) => to_u64(bytes.len()),
        }
    }

    pub(super) fn fits_in_one_reply(&self) -> bool {
        self.len() <= to_u64(PIECE)
    }

    /// Returns the reply that carries the piece at `offset` for transfer `id`.
    pub(super) fn read_piece(&self, id: u64, offset: u64) -> Result<AdminReply, CausedFault> {
        let past_end =
            || CausedFault::new(Code::InvalidArgument, format!("offset {offset} is past the end"));
        let total = self.len();
        let left = total.checked_sub(offset).ok_or_else(past_end)?;
        let length = usize::try_from(left).map_or(PIECE, |left| left.min(PIECE));
        let data = match self {
            Self::OnDisk(file) => {
                file.read(offset, length).map_err(|error| internal_error(&error.into()))?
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
    fn in_memory_backup_requires_room_for_a_second_backup() {
        let memory = Usage { used: 400, own: 800, limit: 800 };
        let of = |bytes: usize| {
            fits_in_memory(memory, &encode::encode_later(vec![7_u8; bytes])).unwrap()
        };
        assert_eq!([of(290), of(400)], [true, false]);
    }
}
